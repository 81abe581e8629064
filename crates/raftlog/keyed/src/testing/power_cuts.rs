//! The power failure test for Raft logs. It runs a workload on a disk that records its state at
//! each sync, and then checks what the log recovers from those states.

use std::path::Path;

use home::testing::incompressible_value;
use raftlog::{Fault, Identity, Marker, Opened, RaftLog};
use units::{ClusterId, Entry, EntryKind, HardState, Index, NodeId, Position, Term};

use crate::{KeyValueStore, KeyedLog};

const IDENTITY: Identity = Identity { node: NodeId(3), cluster: ClusterId(4) };
/// The number of operations in the workload. It is large enough that a store writes several files,
/// and reuses the space of trimmed entries.
const STEPS: u64 = 60;
/// The number of entries that each append writes.
const GROUP_ENTRIES: u64 = 24;

/// The successive states of a log, each with the disk's sync count at the time it was acknowledged.
pub struct LogHistory(Vec<(u64, ExpectedLogState)>);

/// The content that a log must have after a step of the workload.
#[derive(Clone, Default, PartialEq)]
struct ExpectedLogState {
    hard_state: HardState,
    marker: Marker,
    /// The entries after the marker.
    entries: Vec<Entry>,
}

impl LogHistory {
    /// Creates a log, and runs a workload of appends, truncations, trims and installs. `disk_syncs`
    /// returns the number of syncs that the disk has completed.
    pub fn record<S: KeyValueStore>(
        directory: &Path,
        options: &S::Options,
        disk_syncs: &dyn Fn() -> u64,
    ) -> Self {
        let mut log =
            KeyedLog::<S>::create(directory, IDENTITY, options).expect("creates the log").log;
        let mut state = ExpectedLogState::default();
        let mut states = vec![(disk_syncs(), state.clone())];
        for step in 1..=STEPS {
            match step {
                _ if step % 25 == 0 => state.install(&mut *log),
                _ if step % 8 == 0 => state.trim(&mut *log),
                _ => state.append(&mut *log),
            }
            states.push((disk_syncs(), state.clone()));
        }
        Self(states)
    }

    /// Checks a log whose disk lost power after `disk_syncs` syncs. The log must recover the last
    /// acknowledged state or a later one. That state, and one more append, must then survive
    /// further power failures, which `crash` simulates.
    ///
    /// # Errors
    ///
    /// Returns the fault if the log fails to open.
    pub fn check<S: KeyValueStore>(
        &self,
        directory: &Path,
        options: &S::Options,
        disk_syncs: u64,
        crash: &dyn Fn(Box<dyn RaftLog>),
    ) -> Result<(), Fault> {
        let synced_step = self.0.iter().rposition(|(syncs, _)| *syncs <= disk_syncs);
        let open = || KeyedLog::<S>::open(directory, options);
        let mut opened = if synced_step.is_some() || KeyedLog::<S>::exists(directory)? {
            open()?
        } else {
            KeyedLog::<S>::create(directory, IDENTITY, options)?
        };
        let mut recovered = ExpectedLogState::read_from(&opened);
        let recovered_step = self.0.iter().rposition(|(_, state)| *state == recovered);
        assert!(
            recovered_step.is_some() && recovered_step >= synced_step,
            "synced step {synced_step:?}, recovered {recovered_step:?}"
        );
        // A member acknowledges recovered entries without rewriting them, so they must already be
        // durable.
        crash(opened.log);
        opened = open()?;
        assert!(
            ExpectedLogState::read_from(&opened) == recovered,
            "the recovered log state was not durable"
        );
        recovered.append(&mut *opened.log);
        crash(opened.log);
        assert!(
            ExpectedLogState::read_from(&open()?) == recovered,
            "the append after the recovery was not durable"
        );
        Ok(())
    }
}

impl ExpectedLogState {
    fn read_from(opened: &Opened) -> Self {
        let reader = opened.log.reader();
        let mut entries = Vec::new();
        let first = opened.marker.position.index.next();
        let last = opened.last.index;
        if first <= last {
            entries = reader.read(first, last, usize::MAX).expect("a log that opens is readable");
        }
        Self { hard_state: opened.hard_state, marker: opened.marker.clone(), entries }
    }

    /// Replaces the uncommitted entries with new ones from the next term, and commits most of them.
    fn append(&mut self, log: &mut dyn RaftLog) {
        let term = Term(self.hard_state.term.0 + 1);
        let commit = self.hard_state.commit.0;
        let entry = |index| Entry {
            kind: EntryKind::Normal,
            term,
            index: Index(index),
            data: incompressible_value(index),
        };
        let group: Vec<_> = (commit + 1..=commit + GROUP_ENTRIES).map(entry).collect();
        self.entries.retain(|entry| entry.index.0 <= commit);
        let commit = Index(commit + GROUP_ENTRIES - 2);
        self.hard_state = HardState { term, vote: Some(NodeId(term.0)), commit };
        log.append(&group, Some(self.hard_state)).and_then(|()| log.sync()).expect("syncs");
        self.entries.extend(group);
    }

    fn trim(&mut self, log: &mut dyn RaftLog) {
        let last =
            self.entries.drain(..self.entries.len() / 2).next_back().expect("the log has entries");
        self.marker.position = Position { term: last.term, index: last.index };
        log.trim(&self.marker).expect("trims");
    }

    fn install(&mut self, log: &mut dyn RaftLog) {
        self.hard_state.commit.0 += GROUP_ENTRIES;
        self.marker.position =
            Position { term: self.hard_state.term, index: self.hard_state.commit };
        self.entries.clear();
        log.install(&self.marker).expect("installs");
    }
}
