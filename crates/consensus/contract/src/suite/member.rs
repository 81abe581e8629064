//! One simulated member for consensus tests: a consensus instance, a state machine, and a log on a
//! disk that loses unsynced writes in a crash.
//!
//! The state machine's storage engine is flushed separately from the log.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use bytes::Bytes;
use units::{
    ConfChangeKind, ConfState, Entry, EntryKind, HardState, Index, NodeId, Position, Term, Time,
};

use super::Make;
use crate::{
    Change, ChangeStep, Config, Consensus, Effect, Marker, Start, Status, TermRun, Transition,
    WriteTicket,
};

/// The contents of a simulated Raft log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Image {
    /// The position just before the first entry, up to which the log has been trimmed.
    pub head: Position,
    /// The entries after `head`.
    pub entries: Vec<Entry>,
    /// The newest hard state.
    pub state: HardState,
}

impl Image {
    /// Returns the position of the last entry.
    pub fn last(&self) -> Position {
        let last = self.entries.last();
        last.map_or(self.head, |entry| Position { term: entry.term, index: entry.index })
    }

    /// Returns the entry at `index`, if the log contains it.
    pub fn entry(&self, index: Index) -> Option<&Entry> {
        let offset = index.0.checked_sub(self.head.index.0 + 1)?;
        self.entries.get(usize::try_from(offset).ok()?)
    }

    /// Returns the term at `index`, if the log contains that entry or it is the head.
    pub fn term(&self, index: Index) -> Option<Term> {
        if index == self.head.index {
            return Some(self.head.term);
        }
        self.entry(index).map(|entry| entry.term)
    }

    /// Returns the startup state for a member with this log, whose state machine is at `applied`.
    pub fn start(&self, conf_state: ConfState, applied: Index) -> Start {
        let marker = Marker { position: self.head, conf_state };
        Start { marker, hard_state: self.state, runs: self.term_runs(), last: self.last(), applied }
    }

    /// Appends the entries, replacing any existing ones from their first index on, and stores the
    /// hard state.
    pub fn append(&mut self, entries: &[Entry], state: Option<HardState>) {
        if let Some(first) = entries.first() {
            assert!(
                self.head.index < first.index && first.index <= self.last().index.next(),
                "the log from {:?} to {:?} cannot append entries from {:?}",
                self.head,
                self.last(),
                first.index
            );
            self.entries.truncate((first.index.0 - self.head.index.0 - 1) as usize);
            self.entries.extend_from_slice(entries);
        }
        self.state = state.unwrap_or(self.state);
    }

    /// Empties the log, so that it continues after a snapshot at `head`.
    pub fn install(&mut self, head: Position) {
        self.head = head;
        self.entries.clear();
    }

    /// Removes the entries up to this index.
    pub fn trim(&mut self, index: Index) {
        let term =
            self.term(index).expect("the log must contain the entry up to which it is trimmed");
        self.entries.retain(|entry| entry.index > index);
        self.head = Position { term, index };
    }

    fn term_runs(&self) -> Vec<TermRun> {
        let mut term_runs: Vec<TermRun> = Vec::new();
        for entry in &self.entries {
            if term_runs.last().is_none_or(|run| run.term < entry.term) {
                term_runs.push(TermRun { first: entry.index, term: entry.term });
            }
        }
        term_runs
    }
}

/// A pending write to the simulated disk. Writes complete in order.
#[derive(Clone, Debug)]
enum DiskOperation {
    Append { ticket: WriteTicket, entries: Vec<Entry>, state: Option<HardState> },
    Install(Marker),
}

/// One member with its disk, state machine and clock.
pub struct Member {
    /// The member's consensus settings.
    pub config: Config,
    /// The consensus instance under test, or `None` while the member is down.
    pub machine: Option<Box<dyn Consensus>>,
    /// Creates the consensus instance at each start.
    make: Make,
    /// The member's clock.
    pub now: Time,
    /// The durable log, which survives a crash.
    pub disk: Image,
    /// The log as it will be once all pending writes have completed. It matches the consensus
    /// instance's in-memory log.
    pub given: Image,
    disk_queue: VecDeque<DiskOperation>,
    /// The batches of committed entries that wait to be applied.
    applies: VecDeque<Vec<Entry>>,
    /// The pending log reads, each as its first index, last index and size limit in bytes.
    log_reads: VecDeque<(Index, Index, usize)>,
    /// The entries applied since the last installed snapshot, in order.
    pub history: Vec<Entry>,
    /// The last applied entry.
    pub applied: Position,
    /// The applied index that the engine has flushed. It survives a crash.
    pub engine_durable: Index,
    /// The cluster configurations, keyed by the index at which each takes effect.
    configurations: BTreeMap<Index, ConfState>,
}

impl Member {
    /// Creates a stopped member with an empty log, in a cluster whose initial configuration is
    /// `conf`.
    #[must_use]
    pub fn new(make: Make, config: Config, conf: ConfState) -> Self {
        Self {
            make,
            config,
            machine: None,
            now: Time::ZERO,
            disk: Image::default(),
            given: Image::default(),
            disk_queue: VecDeque::new(),
            applies: VecDeque::new(),
            log_reads: VecDeque::new(),
            history: Vec::new(),
            applied: Position::default(),
            engine_durable: Index(0),
            configurations: BTreeMap::from([(Index(0), conf)]),
        }
    }

    /// Returns the member's ID.
    pub fn id(&self) -> NodeId {
        self.config.id
    }

    /// Returns the configuration as of the entry at `index`, as far as this member knows.
    pub fn conf_at(&self, index: Index) -> ConfState {
        let (_, conf) = self
            .configurations
            .range(..=index)
            .next_back()
            .expect("index 0 always has a configuration");
        conf.clone()
    }

    /// Starts the consensus instance from the durable state.
    pub fn start(&mut self) {
        assert!(self.machine.is_none(), "the member must be stopped before it is started");
        let applied = self.engine_durable;
        let conf_state = self.conf_at(applied);
        self.configurations.retain(|index, _| *index <= applied);
        self.history.retain(|entry| entry.index <= applied);
        let term = self.disk.term(applied).expect("the log contains the engine's applied index");
        self.applied = Position { term, index: applied };
        self.given = self.disk.clone();
        let start = self.disk.start(conf_state, applied);
        self.machine = Some((self.make)(self.now, self.config.clone(), start));
    }

    /// Stops the member and discards everything that is not durable. The first `writes_kept`
    /// pending writes reach the disk before the crash.
    pub fn crash(&mut self, writes_kept: usize) {
        self.machine = None;
        for _ in 0..writes_kept.min(self.disk_queue.len()) {
            self.finish_write();
        }
        self.disk_queue.clear();
        self.applies.clear();
        self.log_reads.clear();
    }

    /// Calls the consensus instance with the member's current time, if the member is running.
    pub fn call<T>(&mut self, call: impl FnOnce(&mut dyn Consensus, Time) -> T) -> Option<T> {
        let now = self.now;
        self.machine.as_deref_mut().map(|machine| call(machine, now))
    }

    /// Returns the next consensus deadline, if the member is running and has one.
    #[must_use]
    pub fn deadline(&self) -> Option<Time> {
        self.machine.as_ref().and_then(|machine| machine.deadline())
    }

    /// Returns the consensus status, if the member is running.
    #[must_use]
    pub fn status(&self) -> Option<Status> {
        self.machine.as_ref().map(|machine| machine.status())
    }

    /// Accepts an effect of the consensus instance, and queues the disk or state machine work that
    /// it requests. Other effects are ignored.
    pub fn take(&mut self, effect: &Effect) {
        match effect.clone() {
            Effect::Append { ticket, entries, hard_state, .. } => {
                self.given.append(&entries, hard_state);
                self.disk_queue.push_back(DiskOperation::Append {
                    ticket,
                    entries,
                    state: hard_state,
                });
            }
            Effect::Apply { entries } => self.applies.push_back(entries),
            Effect::InstallSnapshot { marker } => {
                self.disk_queue.push_back(DiskOperation::Install(marker))
            }
            Effect::ReadLog { first, last, bytes_max } => {
                self.log_reads.push_back((first, last, bytes_max));
            }
            _ => {}
        }
    }

    /// Returns the number of pending writes.
    pub fn writes(&self) -> usize {
        self.disk_queue.len()
    }

    /// Returns the number of batches that wait to be applied.
    pub fn applies(&self) -> usize {
        self.applies.len()
    }

    /// Returns the number of pending log reads.
    pub fn log_reads(&self) -> usize {
        self.log_reads.len()
    }

    /// Completes up to `writes` of the oldest pending writes. Consecutive appends are reported in a
    /// single `persisted` call.
    pub fn sync(&mut self, writes: usize) {
        let mut unreported_ticket = None;
        for _ in 0..writes.min(self.disk_queue.len()) {
            match self.finish_write() {
                DiskOperation::Append { ticket, .. } => unreported_ticket = Some(ticket),
                DiskOperation::Install(marker) => {
                    if let Some(ticket) = unreported_ticket.take() {
                        self.call(|machine, now| machine.persisted(now, ticket));
                    }
                    self.call(|machine, now| machine.snapshot_installed(now, &marker));
                }
            }
        }
        if let Some(ticket) = unreported_ticket {
            self.call(|machine, now| machine.persisted(now, ticket));
        }
    }

    fn finish_write(&mut self) -> DiskOperation {
        let operation =
            self.disk_queue.pop_front().expect("the disk queue must contain a pending write");
        match &operation {
            DiskOperation::Append { entries, state, .. } => self.disk.append(entries, *state),
            DiskOperation::Install(marker) => {
                let index = marker.position.index;
                self.applies.clear();
                self.history.clear();
                self.applied = marker.position;
                self.engine_durable = index;
                self.configurations.insert(index, marker.conf_state.clone());
                self.disk.install(marker.position);
                self.given.install(marker.position);
            }
        }
        operation
    }

    /// Applies the oldest pending batch of entries, and returns it.
    pub fn apply(&mut self) -> Vec<Entry> {
        let Some(entries) = self.applies.pop_front() else { return Vec::new() };
        for entry in &entries {
            assert_eq!(
                entry.index,
                self.applied.index.next(),
                "entries must be applied without a gap"
            );
            self.applied = Position { term: entry.term, index: entry.index };
            if entry.kind != EntryKind::Normal {
                let change = decode_change(&entry.data);
                let conf = self.call(|machine, now| machine.apply_change(now, &change));
                self.configurations.insert(
                    entry.index,
                    conf.expect("a member that applies entries must be running"),
                );
            }
        }
        self.history.extend_from_slice(&entries);
        let index = self.applied.index;
        self.call(|machine, now| machine.applied(now, index));
        entries
    }

    /// Makes everything that the engine has applied durable.
    pub fn flush_engine(&mut self) {
        self.engine_durable = self.applied.index;
    }

    /// Trims the log up to `index`, which the engine must have flushed. Does nothing while a
    /// snapshot is being installed.
    pub fn trim(&mut self, index: Index) {
        assert!(index <= self.engine_durable, "the engine may still need entries up to {index}");
        if index <= self.disk.head.index
            || self
                .disk_queue
                .iter()
                .any(|operation| matches!(operation, DiskOperation::Install(_)))
        {
            return;
        }
        self.disk.trim(index);
        self.given.trim(index);
        let marker = Marker { position: self.disk.head, conf_state: self.conf_at(index) };
        self.call(|machine, _| machine.trimmed(&marker));
    }

    /// Completes the oldest pending log read.
    pub fn read_log(&mut self) {
        if let Some((first, entries)) = self.begin_read() {
            self.call(|machine, now| machine.entries_read(now, first, entries));
        }
    }

    /// Performs the oldest pending log read, and returns its result without reporting it to the
    /// consensus instance.
    pub fn begin_read(&mut self) -> Option<(Index, Vec<Entry>)> {
        let (first, last, bytes_max) = self.log_reads.pop_front()?;
        let mut bytes = 0;
        let mut entries = Vec::new();
        for index in first.0..=last.0 {
            let Some(entry) = self.disk.entry(Index(index)) else { break };
            if !entries.is_empty() && bytes + entry.data.len() > bytes_max {
                break;
            }
            bytes += entry.data.len();
            entries.push(entry.clone());
        }
        Some((first, entries))
    }

    /// Returns the metadata for a snapshot of the applied state.
    pub fn snapshot(&self) -> Marker {
        Marker { position: self.applied, conf_state: self.conf_at(self.applied.index) }
    }
}

/// Encodes a configuration change, written like `add 4` or `explicit: remove 1, learn 5`. The empty
/// string is a change without steps.
pub fn encode(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn decode_change(data: &Bytes) -> Change {
    let text = core::str::from_utf8(data).expect("a configuration change must be UTF-8 text");
    let (transition, steps) = match text.split_once(':') {
        None => (Transition::Auto, text),
        Some(("auto", steps)) => (Transition::Auto, steps),
        Some(("implicit", steps)) => (Transition::JointImplicit, steps),
        Some(("explicit", steps)) => (Transition::JointExplicit, steps),
        Some((other, _)) => panic!("unknown transition {other}"),
    };
    let steps = steps.split(',').map(str::trim).filter(|step| !step.is_empty());
    Change { transition, steps: steps.map(step).collect() }
}

fn step(text: &str) -> ChangeStep {
    let (kind, node) = text.split_once(' ').expect("a step must consist of a kind and a member ID");
    let kind = match kind {
        "add" => ConfChangeKind::AddNode,
        "learn" => ConfChangeKind::AddLearnerNode,
        "remove" => ConfChangeKind::RemoveNode,
        "update" => ConfChangeKind::UpdateNode,
        _ => panic!("unknown step {kind}"),
    };
    ChangeStep { kind, node: NodeId(node.parse().expect("a member ID must be a number")) }
}
