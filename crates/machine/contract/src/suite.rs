//! The conformance tests that every [`StateMachine`] must pass. Implement [`Subject`], and call
//! [`run`] from a test.

use alloc::vec::Vec;
use core::cell::{Cell, RefCell};
use core::fmt::Debug;

use bytes::Bytes;
use node::{Marker, Verdict};
use units::{Entry, EntryKind, Index, NodeId, Term, Time};

use crate::contract::{BasicContext, StateMachine, Verdicts};
use crate::kit::{Command, bootstrap_entries};

/// The test fixture for a state machine: the storage and the context of one member.
pub trait Subject {
    /// The state machine under test.
    type Machine: StateMachine<Error: Debug>;
    /// The state that readers see, or a hash of it.
    type State: Debug + PartialEq;

    /// Creates a member with empty storage.
    fn create() -> Self;

    /// Returns a log that starts at index 1, and contains every kind of command. A few dozen
    /// entries are enough; the test time is quadratic in their number.
    fn log() -> Vec<Entry>;

    /// Opens the machine on the member's storage.
    fn open(&mut self) -> Self::Machine;

    /// Returns the machine's context.
    fn context(&self) -> &<Self::Machine as StateMachine>::Context;

    /// Returns the state that the machine has published.
    fn state(&self) -> Self::State;

    /// Removes and returns the responses since the last call, in order. Each is a request ID and an
    /// outcome in any encoding. By default, responses are not compared.
    fn take_answers(&self) -> Vec<(u64, Bytes)> {
        Vec::new()
    }

    /// Returns the highest index that the member has reported as durable.
    fn durable(&self) -> Index;

    /// Returns the number of unsynced writes: those that [`crash`](Self::crash) can either lose or
    /// keep.
    fn unsynced(&self) -> usize;

    /// Simulates a power failure. Only the first `survivors` of the unsynced writes are kept.
    fn crash(&mut self, machine: Self::Machine, survivors: usize);
}

/// Runs all tests.
///
/// # Panics
///
/// Panics if the machine violates the contract.
pub fn run<S: Subject>() {
    let reference = ReferenceRun::<S>::record();
    reference.replay_gives_the_same_state();
    reference.any_grouping_gives_the_same_state();
    reference.a_snapshot_gives_the_same_state();
    reference.a_crash_and_replay_give_the_same_state();
}

/// Builds a log for a machine with a [`BasicContext`]: three voters, a leader's empty entry, and
/// the commands. Each request ID is the index of its entry.
pub fn basic_log(commands: impl IntoIterator<Item = Vec<u8>>) -> Vec<Entry> {
    let mut log = bootstrap_entries(&[NodeId(1), NodeId(2), NodeId(3)]);
    for command in core::iter::once(None).chain(commands.into_iter().map(Some)) {
        let index = Index(log.len() as u64).next();
        let data = command.map_or_else(Bytes::new, |data| Command::encode(index.0, &data));
        log.push(Entry { kind: EntryKind::Normal, term: Term(2), index, data });
    }
    log
}

/// A [`BasicContext`] for tests. Its clock is fixed, and it drops proposals.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct RecordingContext {
    /// The request ID and the outcome of each response, in order.
    pub answers: RefCell<Vec<(u64, Bytes)>>,
    /// The highest index that was reported as durable.
    pub durable: Cell<Index>,
}

impl BasicContext for RecordingContext {
    fn now(&self) -> Time {
        Time::ZERO
    }

    fn answer(&self, request: u64, outcome: Bytes) {
        self.answers.borrow_mut().push((request, outcome));
    }

    fn propose(&self, _: Term, _: &[u8]) {}

    fn report_durable(&self, index: Index) {
        self.durable.set(self.durable.get().max(index));
    }
}

/// The expected results, recorded from a member that applies the log one entry at a time.
struct ReferenceRun<S: Subject> {
    log: Vec<Entry>,
    /// The marker and the state after each log index. Element 0 is the initial state.
    states: Vec<(Marker, S::State)>,
    /// The responses to each entry.
    responses: Vec<Vec<(u64, Bytes)>>,
    verdicts: Verdicts,
}

impl<S: Subject> ReferenceRun<S> {
    fn record() -> Self {
        let log = S::log();
        let mut member = TestMember::<S>::create();
        let mut states = alloc::vec![member.state()];
        let mut responses = Vec::new();
        for entry in log.chunks(1) {
            member.apply(entry);
            states.push(member.state());
            responses.push(member.subject.take_answers());
        }
        assert!(
            states.iter().any(|state| state.1 != states[0].1),
            "the test log must change the state"
        );
        let changes = log.iter().filter(|entry| entry.kind != EntryKind::Normal);
        let verdict_indexes = member.verdicts.iter().map(|(index, _)| *index);
        assert!(
            verdict_indexes.eq(changes.map(|entry| entry.index)),
            "each configuration change must have exactly one verdict"
        );
        for (index, verdict) in &member.verdicts {
            let [before, after] =
                [1_usize, 0].map(|offset| &states[entry_count(*index) - offset].0.conf_state);
            assert!(
                *verdict == Verdict::Accepted || before == after,
                "the rejected change at index {index} must not alter the configuration"
            );
        }
        Self { log, states, responses, verdicts: member.verdicts }
    }

    fn replay_gives_the_same_state(&self) {
        let mut member = TestMember::<S>::create();
        self.verify_remaining(&mut member, 1, "a replay");
    }

    fn any_grouping_gives_the_same_state(&self) {
        for group_size in 2..=self.log.len() {
            let mut member = TestMember::<S>::create();
            self.verify_remaining(&mut member, group_size, "larger groups");
            assert_eq!(member.verdicts, self.verdicts, "the verdicts in groups of {group_size}");
        }
    }

    fn a_snapshot_gives_the_same_state(&self) {
        for end in 1..=self.log.len() {
            let mut sender = TestMember::<S>::create();
            let mut receiver = TestMember::<S>::create();
            sender.apply(&self.log[..end]);
            receiver.apply(&self.log[..end / 2]);
            let mut snapshot = sender.machine.snapshot();
            // The snapshot is read after the sender has applied more entries.
            sender.apply(&self.log[end..]);
            let context = receiver.subject.context();
            let group = receiver
                .machine
                .install(context, &mut *snapshot)
                .expect("the state machine must not fail");
            receiver.machine.publish(context, group).expect("the state machine must not fail");
            assert_eq!(receiver.state(), self.states[end], "after a snapshot at {end}");
            // Test both a receiver that keeps running and one that restarts.
            if end.is_multiple_of(2) {
                receiver = receiver.restart(0);
                assert_eq!(
                    receiver.state(),
                    self.states[end],
                    "a snapshot at {end} must be durable"
                );
            }
            self.verify_remaining(&mut receiver, 3, "a snapshot");
        }
    }

    fn a_crash_and_replay_give_the_same_state(&self) {
        for end in 0..=self.log.len() {
            let mut survivors = 0;
            let mut unsynced = 0;
            while survivors <= unsynced {
                let mut member = TestMember::<S>::create();
                self.log[..end].chunks(2).for_each(|group| member.apply(group));
                unsynced = member.subject.unsynced();
                let durable = member.subject.durable();
                let mut member = member.restart(survivors);
                let applied = member.machine.applied();
                assert!(
                    applied >= durable,
                    "index {durable} was reported as durable, but only index {applied} survived \
                     the crash"
                );
                self.verify_remaining(&mut member, self.log.len(), "a crash");
                survivors += 1;
            }
        }
    }

    /// Applies the rest of the log in groups of `group_size`. Checks the initial state, and the
    /// state and responses after each group. `scenario` describes the test in failure messages.
    fn verify_remaining(&self, member: &mut TestMember<S>, group_size: usize, scenario: &str) {
        let mut applied_count = entry_count(member.machine.applied());
        assert_eq!(
            member.state(),
            self.states[applied_count],
            "at {applied_count}, after {scenario}"
        );
        drop(member.subject.take_answers());
        for group in self.log[applied_count..].chunks(group_size) {
            member.apply(group);
            let responses = self.responses[applied_count..applied_count + group.len()].concat();
            assert_eq!(
                member.subject.take_answers(),
                responses,
                "responses from {applied_count}, after {scenario}"
            );
            applied_count += group.len();
            assert_eq!(
                member.state(),
                self.states[applied_count],
                "at {applied_count}, after {scenario}"
            );
        }
    }
}

struct TestMember<S: Subject> {
    machine: S::Machine,
    subject: S,
    verdicts: Verdicts,
}

impl<S: Subject> TestMember<S> {
    fn create() -> Self {
        Self::open(S::create())
    }

    fn open(mut subject: S) -> Self {
        Self { machine: subject.open(), subject, verdicts: Verdicts::new() }
    }

    fn restart(self, survivors: usize) -> Self {
        let Self { machine, mut subject, .. } = self;
        subject.crash(machine, survivors);
        Self::open(subject)
    }

    /// Applies one batch of entries, with the same sequence of calls that a real member makes.
    fn apply(&mut self, mut entries: &[Entry]) {
        let machine = &mut self.machine;
        let context = self.subject.context();
        while let Some(first) = entries.first() {
            let group = machine
                .apply(context, entries, &mut self.verdicts)
                .expect("the state machine must not fail");
            machine.publish(context, group).expect("the state machine must not fail");
            let applied = machine.applied();
            assert!(applied >= first.index, "a group must have at least one entry");
            assert_eq!(
                machine.marker().position.index,
                applied,
                "the marker must have the applied index"
            );
            entries = &entries[entries.partition_point(|entry| entry.index <= applied)..];
        }
        machine.end_batch(context).expect("the state machine must not fail");
        machine.handle_timeout(context).expect("the state machine must not fail");
    }

    fn state(&self) -> (Marker, S::State) {
        (self.machine.marker(), self.subject.state())
    }
}

/// Returns the number of entries up to and including `index`.
fn entry_count(index: Index) -> usize {
    usize::try_from(index.0).expect("a test log's index must fit in usize")
}
