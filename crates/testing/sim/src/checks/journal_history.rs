//! Checks that each member's state derives from one durable history of the journal, the external
//! database that stores the log in place of Raft.
//!
//! A journal has a single history until a database failover loses acknowledged entries. It then has
//! a second history, which can reuse the same indexes and terms. So a state is identified by a hash
//! of all entries that led to it.

use std::collections::BTreeMap;

use units::{Entry, Index, NodeId};

use super::{Violation, ensure};
use crate::tally::TraceHasher;

/// A prefix of a history, identified by the hash of its entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct HistoryPrefix {
    /// The index of its last entry.
    index: Index,
    hash: u64,
}

impl HistoryPrefix {
    fn extended(self, entry: &Entry) -> Self {
        let mut trace = TraceHasher::new();
        trace.add_u64(self.hash);
        trace.add_u64(entry.term.0);
        trace.add(&[entry.kind as u8]);
        trace.add(&entry.data);
        Self { index: entry.index, hash: trace.finish() }
    }
}

/// The hash of each prefix of a history.
#[derive(Clone, Debug, Default)]
struct PrefixHashes(BTreeMap<Index, u64>);

impl PrefixHashes {
    fn last(&self) -> HistoryPrefix {
        let last = self.0.last_key_value();
        last.map(|(index, hash)| HistoryPrefix { index: *index, hash: *hash }).unwrap_or_default()
    }

    fn push(&mut self, prefix: HistoryPrefix) {
        self.0.insert(prefix.index, prefix.hash);
    }

    fn truncate(&mut self, last: Index) {
        self.0.retain(|index, _| *index <= last);
    }

    fn contains(&self, prefix: HistoryPrefix) -> bool {
        prefix.index == Index(0) || self.0.get(&prefix.index) == Some(&prefix.hash)
    }
}

/// The histories of the journal, and the entries that each member has applied.
#[derive(Debug, Default)]
pub(crate) struct JournalHistories {
    /// The entries that are durable in the journal.
    durable: PrefixHashes,
    /// The entries that were durable before the lossy failover, if there was one.
    lost: Option<PrefixHashes>,
    applied_by: BTreeMap<NodeId, PrefixHashes>,
    /// The checkpoint that each member has received for an index.
    received: BTreeMap<(NodeId, Index), HistoryPrefix>,
}

impl JournalHistories {
    /// Returns the index of the journal's last durable entry.
    pub(crate) fn last(&self) -> Index {
        self.durable.last().index
    }

    /// Records that the journal has stored its next entry durably.
    pub(crate) fn record_stored(&mut self, entry: &Entry) {
        assert_eq!(entry.index, self.last().next(), "entries are stored in order");
        self.durable.push(self.durable.last().extended(entry));
    }

    /// Records a lossy failover, after which the journal ends at this entry.
    pub(crate) fn record_loss(&mut self, last: Index) {
        assert!(!self.has_forked(), "a run has one lossy failover");
        self.lost = Some(self.durable.clone());
        self.durable.truncate(last);
    }

    /// Whether there was a lossy failover.
    pub(crate) fn has_forked(&self) -> bool {
        self.lost.is_some()
    }

    /// Returns the entries that the member has applied.
    pub(crate) fn applied_by(&self, node: NodeId) -> HistoryPrefix {
        self.applied_by.get(&node).map(PrefixHashes::last).unwrap_or_default()
    }

    /// Returns whether the member has applied all entries of the journal, and no others.
    pub(crate) fn is_current(&self, node: NodeId) -> bool {
        self.applied_by(node) == self.durable.last()
    }

    /// Whether the member has applied entries that the journal has lost.
    pub(crate) fn has_lost_entries(&self, node: NodeId) -> bool {
        !self.durable.contains(self.applied_by(node))
    }

    /// Records that `node` starts with the engine of the member `previous`, at the index `applied`.
    pub(crate) fn record_restart(&mut self, node: NodeId, previous: NodeId, applied: Index) {
        let mut hashes = self.applied_by.remove(&previous).unwrap_or_default();
        hashes.truncate(applied);
        self.applied_by.insert(node, hashes);
    }

    /// Checks an entry that a member has applied.
    pub(crate) fn check_applied(&mut self, node: NodeId, entry: &Entry) -> Result<(), Violation> {
        let before = self.applied_by(node);
        let Entry { index, term, .. } = entry;
        let after = before.extended(entry);
        ensure!(
            self.in_one_history([before, after]),
            "{node} applies {index} of term {term}, which the journal does not hold durably after \
             the entries of that member"
        );
        self.applied_by.entry(node).or_default().push(after);
        Ok(())
    }

    /// Records that a member has received a checkpoint of these entries.
    pub(crate) fn record_checkpoint(&mut self, node: NodeId, checkpoint: HistoryPrefix) {
        self.received.insert((node, checkpoint.index), checkpoint);
    }

    /// Checks a checkpoint that a member installs. It must belong to the same history as the
    /// member's state, or it would hide that entries were lost.
    pub(crate) fn check_install(&mut self, node: NodeId, index: Index) -> Result<(), Violation> {
        let checkpoint = self.received[&(node, index)];
        ensure!(
            self.in_one_history([self.applied_by(node), checkpoint]),
            "{node} replaces its state with a checkpoint at {index} of another history"
        );
        self.applied_by.entry(node).or_default().push(checkpoint);
        Ok(())
    }

    fn in_one_history(&self, prefixes: [HistoryPrefix; 2]) -> bool {
        let mut histories = std::iter::once(&self.durable).chain(&self.lost);
        histories.any(|history| prefixes.iter().all(|prefix| history.contains(*prefix)))
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use units::{EntryKind, Term};

    use super::*;

    const NODE: NodeId = NodeId(1);

    fn entry(index: u64, data: &'static str) -> Entry {
        let kind = EntryKind::Normal;
        let data = Bytes::from_static(data.as_bytes());
        Entry { kind, term: Term(1), index: Index(index), data }
    }

    /// Returns histories in which the member has applied an entry that the journal then lost and
    /// replaced.
    fn forked() -> JournalHistories {
        let mut histories = JournalHistories::default();
        for entry in [entry(1, "kept"), entry(2, "lost")] {
            histories.record_stored(&entry);
            histories.check_applied(NODE, &entry).unwrap();
        }
        histories.record_loss(Index(1));
        histories.record_stored(&entry(2, "new"));
        histories.record_stored(&entry(3, "newer"));
        histories
    }

    #[test]
    fn an_entry_that_is_not_durable_must_not_be_applied() {
        assert!(JournalHistories::default().check_applied(NODE, &entry(1, "early")).is_err());
    }

    #[test]
    fn a_new_entry_or_checkpoint_must_not_follow_a_lost_entry() {
        let mut histories = forked();
        assert!(histories.has_lost_entries(NODE));
        assert!(histories.check_applied(NODE, &entry(3, "newer")).is_err());
        let checkpoint = histories.durable.last();
        histories.record_checkpoint(NODE, checkpoint);
        assert!(histories.check_install(NODE, Index(3)).is_err());
    }

    #[test]
    fn an_engine_that_has_lost_the_same_entries_continues_with_the_new_ones() {
        let mut histories = forked();
        let next = NodeId(2);
        histories.record_restart(next, NODE, Index(1));
        histories.check_applied(next, &entry(2, "new")).unwrap();
        histories.check_applied(next, &entry(3, "newer")).unwrap();
        assert!(histories.is_current(next));
    }
}
