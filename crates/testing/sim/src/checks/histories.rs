//! Checks that each member's state follows from one durable history of the journal.
//!
//! A journal has one history, until a failover loses acknowledged entries. Then it has a second
//! one, which can use the same indexes and terms. So a state is identified by a hash of all its
//! entries.

use std::collections::BTreeMap;

use units::{Entry, Index, NodeId};

use super::{Violation, ensure};
use crate::tally::Trace;

/// The first entries of a history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Prefix {
    /// The last of them.
    index: Index,
    hash: u64,
}

impl Prefix {
    fn with(self, entry: &Entry) -> Self {
        let mut trace = Trace::new();
        trace.number(self.hash);
        trace.number(entry.term.0);
        trace.add(&[entry.kind as u8]);
        trace.add(&entry.data);
        Self { index: entry.index, hash: trace.hash() }
    }
}

/// The hash of each prefix of a history.
#[derive(Clone, Debug, Default)]
struct Hashes(BTreeMap<Index, u64>);

impl Hashes {
    fn last(&self) -> Prefix {
        let last = self.0.last_key_value();
        last.map(|(index, hash)| Prefix { index: *index, hash: *hash }).unwrap_or_default()
    }

    fn push(&mut self, prefix: Prefix) {
        self.0.insert(prefix.index, prefix.hash);
    }

    fn truncate(&mut self, last: Index) {
        self.0.retain(|index, _| *index <= last);
    }

    fn has(&self, prefix: Prefix) -> bool {
        prefix.index == Index(0) || self.0.get(&prefix.index) == Some(&prefix.hash)
    }
}

/// The histories of the journal, and the entries that each member has applied.
#[derive(Debug, Default)]
pub(crate) struct Histories {
    /// The entries that the journal holds durably.
    durable: Hashes,
    /// The entries that it held durably before a lossy failover.
    lost: Option<Hashes>,
    held: BTreeMap<NodeId, Hashes>,
    /// The checkpoint that each member has received for an index.
    received: BTreeMap<(NodeId, Index), Prefix>,
}

impl Histories {
    /// The last entry that the journal holds durably.
    pub(crate) fn last(&self) -> Index {
        self.durable.last().index
    }

    /// Records that the journal has stored its next entry durably.
    pub(crate) fn stored(&mut self, entry: &Entry) {
        assert_eq!(entry.index, self.last().next(), "entries are stored in order");
        self.durable.push(self.durable.last().with(entry));
    }

    /// Records a lossy failover, after which the journal ends at this entry.
    pub(crate) fn lose_after(&mut self, last: Index) {
        assert!(!self.has_forked(), "a run has one lossy failover");
        self.lost = Some(self.durable.clone());
        self.durable.truncate(last);
    }

    /// Whether there was a lossy failover.
    pub(crate) fn has_forked(&self) -> bool {
        self.lost.is_some()
    }

    /// The entries from which the member's state follows.
    pub(crate) fn held(&self, node: NodeId) -> Prefix {
        self.held.get(&node).map(Hashes::last).unwrap_or_default()
    }

    /// Whether the member's state follows from all entries of the journal, and from no others.
    pub(crate) fn is_current(&self, node: NodeId) -> bool {
        self.held(node) == self.durable.last()
    }

    /// Whether the member has applied entries that the journal has lost.
    pub(crate) fn holds_lost(&self, node: NodeId) -> bool {
        !self.durable.has(self.held(node))
    }

    /// A member starts with the engine of a former one, which is at this entry.
    pub(crate) fn inherits(&mut self, node: NodeId, former: NodeId, applied: Index) {
        let mut held = self.held.remove(&former).unwrap_or_default();
        held.truncate(applied);
        self.held.insert(node, held);
    }

    /// Checks an entry that a member has applied.
    pub(crate) fn applied(&mut self, node: NodeId, entry: &Entry) -> Result<(), Violation> {
        let (before, Entry { index, term, .. }) = (self.held(node), entry);
        let after = before.with(entry);
        ensure!(
            self.one_has([before, after]),
            "{node} applies {index} of term {term}, which the journal does not hold durably after \
             the entries of that member"
        );
        self.held.entry(node).or_default().push(after);
        Ok(())
    }

    /// Records that a member has received a checkpoint of these entries.
    pub(crate) fn receives(&mut self, node: NodeId, checkpoint: Prefix) {
        self.received.insert((node, checkpoint.index), checkpoint);
    }

    /// Checks a checkpoint that a member installs. It must not hide that entries were lost.
    pub(crate) fn installs(&mut self, node: NodeId, index: Index) -> Result<(), Violation> {
        let checkpoint = self.received[&(node, index)];
        ensure!(
            self.one_has([self.held(node), checkpoint]),
            "{node} replaces its state with a checkpoint at {index} of another history"
        );
        self.held.entry(node).or_default().push(checkpoint);
        Ok(())
    }

    fn one_has(&self, prefixes: [Prefix; 2]) -> bool {
        let mut histories = std::iter::once(&self.durable).chain(&self.lost);
        histories.any(|history| prefixes.iter().all(|prefix| history.has(*prefix)))
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use units::{EntryKind, Term};

    use super::*;

    const NODE: NodeId = NodeId(1);

    fn entry(index: u64, data: &'static str) -> Entry {
        let (kind, data) = (EntryKind::Normal, Bytes::from_static(data.as_bytes()));
        Entry { kind, term: Term(1), index: Index(index), data }
    }

    /// The member has applied an entry that the journal has lost and replaced.
    fn forked() -> Histories {
        let mut histories = Histories::default();
        for entry in [entry(1, "kept"), entry(2, "lost")] {
            histories.stored(&entry);
            histories.applied(NODE, &entry).unwrap();
        }
        histories.lose_after(Index(1));
        histories.stored(&entry(2, "new"));
        histories.stored(&entry(3, "newer"));
        histories
    }

    #[test]
    fn an_entry_that_is_not_durable_must_not_be_applied() {
        assert!(Histories::default().applied(NODE, &entry(1, "early")).is_err());
    }

    #[test]
    fn a_new_entry_or_checkpoint_must_not_follow_a_lost_entry() {
        let mut histories = forked();
        assert!(histories.holds_lost(NODE));
        assert!(histories.applied(NODE, &entry(3, "newer")).is_err());
        let checkpoint = histories.durable.last();
        histories.receives(NODE, checkpoint);
        assert!(histories.installs(NODE, Index(3)).is_err());
    }

    #[test]
    fn an_engine_that_has_lost_the_same_entries_continues_with_the_new_ones() {
        let (mut histories, next) = (forked(), NodeId(2));
        histories.inherits(next, NODE, Index(1));
        histories.applied(next, &entry(2, "new")).unwrap();
        histories.applied(next, &entry(3, "newer")).unwrap();
        assert!(histories.is_current(next));
    }
}
