//! The pipeline stage that owns the state machine, and applies committed entries to it.
//!
//! The orderer sends work to this stage, and receives the completion reports. At low load, it runs
//! this stage inline. The state machine can classify a request as *urgent*. Such a request may
//! overtake queued entries that cannot change its result.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;

use machine::{StateMachine, Verdicts};
use node::{Event, Marker, SpoolTicket};
use units::{Entry, NodeId, Position, Term, Time};

use crate::environment::Environment;
use crate::order;
use crate::queue::{Owner, OwnerQueue, take_selected};

/// The maximum size of the commands that the orderer's thread applies inline. Applying this much
/// takes a fraction of a millisecond.
const INLINE_BYTES_MAX: usize = 64 << 10;

/// The size at which a batch of entries is split, so that urgent requests wait only a few
/// milliseconds. It is more than 1,000 small puts, because those are still best applied in large
/// batches.
const BATCH_BYTES_MAX: usize = 512 << 10;

/// While a slow entry is being applied, an urgent request is checked for conflicts with at most
/// this many pending entries. That takes a fraction of a millisecond.
const CONFLICT_CHECKS_MAX: usize = 256;

/// Passes committed entries, snapshots and requests to the state machine.
pub struct Applier<M> {
    /// Boxed, because the applier is moved whenever a thread takes it from its queue.
    machine: Box<M>,
    /// The [replication floor](StateMachine::floor) that was last reported to the node. Entries up
    /// to the floor must not be replicated, so a peer that lacks them receives a snapshot.
    reported_floor: Option<Position>,
}

/// Work for a state machine whose [requests](StateMachine::Request) have the type `R`.
#[derive(Debug)]
pub enum StateWork<R> {
    /// Apply committed entries.
    Entries(Vec<Entry>),
    /// This member is not the leader.
    StopLeading,
    /// Replace the state with a received snapshot.
    Install {
        /// The snapshot.
        spool: SpoolTicket,
        /// The snapshot's last position and configuration.
        marker: Marker,
    },
    /// This member leads the term, and has applied all entries of earlier terms.
    StartLeading {
        /// The term.
        term: Term,
    },
    /// See [`StateMachine::handle`].
    Request(R),
    /// Take a snapshot for a peer.
    TakeSnapshot {
        /// The peer.
        to: NodeId,
    },
}

impl<R> StateWork<R> {
    /// Returns whether all this work is short enough to run on the orderer's thread.
    pub(crate) fn can_run_inline(items: &[Self]) -> bool {
        let bytes = items.iter().map(|work| match work {
            Self::Entries(entries) => {
                Some(entries.iter().map(|entry| entry.data.len()).sum::<usize>())
            }
            Self::TakeSnapshot { .. } => Some(0),
            _ => None,
        });
        bytes.sum::<Option<usize>>().is_some_and(|bytes| bytes <= INLINE_BYTES_MAX)
    }
}

impl<M: StateMachine> Applier<M> {
    /// Creates the applier for a newly opened state machine.
    #[must_use]
    pub fn new(machine: M) -> Self {
        Self { machine: Box::new(machine), reported_floor: None }
    }

    /// Returns the state machine.
    #[must_use]
    pub fn machine(&self) -> &M {
        &self.machine
    }

    /// Returns the state machine, for changes that the node does not need to know about.
    pub fn machine_mut(&mut self) -> &mut M {
        &mut self.machine
    }

    /// Does the work, merging adjacent batches of entries. Returns the completion reports for the
    /// node.
    pub(crate) fn run<E: Environment<Machine = M>>(
        &mut self,
        environment: &E,
        work: impl IntoIterator<Item = StateWork<M::Request>>,
    ) -> Result<Vec<order::OrderWork>, E::StopReason> {
        let mut reports = Vec::new();
        let mut work: VecDeque<_> = work.into_iter().collect();
        while let Some(item) = work.pop_front() {
            reports.extend(self.report_floor_change());
            reports.extend(self.process(environment, item, &mut work)?);
        }
        reports.extend(self.report_floor_change());
        self.machine.end_batch(environment.machine_context()).map_err(E::machine_failed)?;
        Ok(reports)
    }

    /// Handles the state machine's timers, and does one step of its background work.
    pub(crate) fn run_background_step<E: Environment<Machine = M>>(
        &mut self,
        environment: &E,
    ) -> Result<(), E::StopReason> {
        self.machine.handle_timeout(environment.machine_context()).map_err(E::machine_failed)
    }

    /// Returns a report of the state machine's replication floor, if the floor has changed. It must
    /// directly follow the `Applied` report. Any report in between could make the node replicate
    /// entries below the new floor.
    fn report_floor_change(&mut self) -> Option<order::OrderWork> {
        let position = self.machine.floor().filter(|floor| self.reported_floor != Some(*floor))?;
        self.reported_floor = Some(position);
        Some(order::OrderWork::Event(Event::ReplicationFloor { position }))
    }

    fn process<E: Environment<Machine = M>>(
        &mut self,
        environment: &E,
        work: StateWork<M::Request>,
        pending: &mut VecDeque<StateWork<M::Request>>,
    ) -> Result<Option<order::OrderWork>, E::StopReason> {
        let context = environment.machine_context();
        let result = match work {
            StateWork::Entries(mut entries) => {
                while let Some(StateWork::Entries(next_entries)) = pending.front_mut() {
                    entries.append(next_entries);
                    pending.pop_front();
                }
                return self.apply(environment, &entries, pending);
            }
            StateWork::StopLeading => self.machine.set_leading(context, None),
            StateWork::Install { spool, marker } => {
                return self.install(environment, spool, marker).map(Some);
            }
            StateWork::StartLeading { term } => self.machine.set_leading(context, Some(term)),
            StateWork::Request(request) => self.machine.handle(context, request),
            StateWork::TakeSnapshot { to } => {
                let marker = self.machine.marker();
                let records = self.machine.snapshot_for(context, to);
                return Ok(Some(order::OrderWork::SnapshotTaken { to, marker, records }));
            }
        };
        result.map(|()| None).map_err(E::machine_failed)
    }

    /// Applies entries. The state machine may take them in several batches, but this returns a
    /// single report for all of them, because consensus does not accept a report for only some of
    /// the entries that it delivered together.
    fn apply<E: Environment<Machine = M>>(
        &mut self,
        environment: &E,
        mut entries: &[Entry],
        pending: &mut VecDeque<StateWork<M::Request>>,
    ) -> Result<Option<order::OrderWork>, E::StopReason> {
        let Some(index) = entries.last().map(|last| last.index) else { return Ok(None) };
        let context = environment.machine_context();
        let mut changes = Verdicts::new();
        let is_single_batch = pending.is_empty() && first_batch(entries).len() == entries.len();
        while let Some(first) = entries.first() {
            // Split off a small batch only if an urgent request could then overtake the remaining
            // entries.
            let should_split =
                !is_single_batch && self.handle_urgent(environment, entries, pending)?;
            let next_entries = if should_split { first_batch(entries) } else { entries };
            let urgent =
                &mut || Self::take_urgent(environment, entries, pending, CONFLICT_CHECKS_MAX).0;
            let batch = self.machine.apply_with_urgent(context, next_entries, &mut changes, urgent);
            let batch = batch.map_err(E::machine_failed)?;
            self.machine.publish(context, batch).map_err(E::machine_failed)?;
            let applied = self.machine.applied();
            assert!(
                applied >= first.index,
                "the state machine must make progress, but has not applied entry {}",
                first.index
            );
            entries = &entries[entries.partition_point(|entry| entry.index <= applied)..];
        }
        assert_eq!(
            self.machine.applied(),
            index,
            "the state machine must have applied all entries"
        );
        Ok(Some(order::OrderWork::Event(Event::Applied { index, changes })))
    }

    /// Handles the urgent requests that can overtake all work ahead of them. That work consists of
    /// `entries`, followed by `pending`, followed by the applier's queue. Returns whether a newly
    /// arriving urgent request could also overtake all of it.
    fn handle_urgent<E: Environment<Machine = M>>(
        &mut self,
        environment: &E,
        entries: &[Entry],
        pending: &mut VecDeque<StateWork<M::Request>>,
    ) -> Result<bool, E::StopReason> {
        let (urgent, is_unblocked) = Self::take_urgent(environment, entries, pending, 0);
        for request in urgent {
            let handled = self.machine.handle(environment.machine_context(), request);
            handled.map_err(E::machine_failed)?;
        }
        Ok(is_unblocked)
    }

    /// Removes and returns the urgent requests that can overtake all work ahead of them. Also
    /// returns whether a newly arriving request could do so.
    ///
    /// Some entries may conflict with a request, and must be checked against each one. At most
    /// `conflicts_max` such entries are checked. If more are ahead of a request, it has to wait.
    fn take_urgent<E: Environment<Machine = M>>(
        environment: &E,
        entries: &[Entry],
        pending: &mut VecDeque<StateWork<M::Request>>,
        conflicts_max: usize,
    ) -> (Vec<M::Request>, bool) {
        let collect_conflicts = |conflicts: &mut Vec<Entry>, entries: &[Entry]| {
            let mut blocking = entries.iter().filter(|entry| !M::can_be_overtaken(entry));
            conflicts.extend(blocking.by_ref().take(conflicts_max - conflicts.len()).cloned());
            blocking.next().is_none()
        };
        let mut conflicts = Vec::new();
        let mut is_unblocked = collect_conflicts(&mut conflicts, entries);
        if !is_unblocked {
            return (Vec::new(), false);
        }
        let mut should_take = |work: &StateWork<M::Request>| {
            match work {
                StateWork::Request(request) => {
                    let can_overtake_entry = |entry: &Entry| M::can_overtake(request, entry);
                    return is_unblocked
                        && M::is_urgent(request)
                        && conflicts.iter().all(can_overtake_entry);
                }
                StateWork::Entries(entries) => {
                    is_unblocked &= collect_conflicts(&mut conflicts, entries)
                }
                StateWork::StopLeading
                | StateWork::Install { .. }
                | StateWork::StartLeading { .. } => is_unblocked = false,
                StateWork::TakeSnapshot { .. } => {}
            }
            false
        };
        let mut urgent = take_selected(pending, &mut should_take);
        urgent.extend(environment.applier().take_selected(&mut should_take));
        let requests = urgent.into_iter().map(|work| match work {
            StateWork::Request(request) => request,
            _ => unreachable!("only requests are selected to overtake other work"),
        });
        (requests.collect(), is_unblocked)
    }

    /// Durably replaces the state with a received snapshot, and publishes the new state.
    fn install<E: Environment<Machine = M>>(
        &mut self,
        environment: &E,
        spool: SpoolTicket,
        expected: Marker,
    ) -> Result<order::OrderWork, E::StopReason> {
        let context = environment.machine_context();
        let mut records = environment.open_snapshot(spool, &expected)?;
        let batch = self.machine.install(context, &mut *records).map_err(E::machine_failed)?;
        if self.machine.marker() != expected {
            let problem = "its last entry or its members differ from the leader's marker".into();
            return Err(backend::Fault::Corrupt {
                file: "a received snapshot".into(),
                what: problem,
            }
            .into());
        }
        self.machine.publish(context, batch).map_err(E::machine_failed)?;
        Ok(order::OrderWork::SnapshotInEngine { marker: expected })
    }
}

impl<M: StateMachine> Owner for Applier<M> {
    type Work = StateWork<M::Request>;

    fn deadline(&self) -> Option<Time> {
        self.machine.deadline()
    }
}

/// Returns the leading entries, up to and including the one that reaches [`BATCH_BYTES_MAX`].
fn first_batch(entries: &[Entry]) -> &[Entry] {
    let mut bytes = 0;
    let last = entries.iter().position(|entry| {
        bytes += entry.data.len();
        bytes >= BATCH_BYTES_MAX
    });
    last.map_or(entries, |last| &entries[..=last])
}
