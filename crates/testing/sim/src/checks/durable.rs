//! The data that a member's disks must still contain after a crash.

use std::collections::BTreeMap;

use units::{Entry, HardState, Index, NodeId, Position, Term};

use super::{Violation, ensure};

/// The data that is durable according to the log and the engine.
#[derive(Clone, Debug, Default)]
pub(crate) struct DurableData {
    /// The terms of the log's durable entries.
    entries: BTreeMap<Index, Term>,
    /// The index up to which the engine or an installed snapshot durably holds the results.
    covered: Index,
    /// The newest durable hard state.
    promised: HardState,
    /// Entries that were written to the log and not synced yet.
    given: Vec<(Index, Term)>,
    given_state: Option<HardState>,
}

impl DurableData {
    /// Whether the entry would survive a power failure.
    pub(crate) fn holds(&self, position: Position) -> bool {
        self.covered >= position.index || self.entries.get(&position.index) == Some(&position.term)
    }

    /// The highest term that the member has persisted.
    pub(crate) fn term(&self) -> Term {
        self.promised.term
    }

    /// The newest hard state that the member has persisted.
    pub(crate) fn hard_state(&self) -> HardState {
        self.promised
    }

    /// Records a write to the log. A crash may or may not keep it.
    pub(crate) fn given(&mut self, entries: &[Entry], state: Option<HardState>) {
        self.given.extend(entries.iter().map(|entry| (entry.index, entry.term)));
        self.given_state = state.or(self.given_state);
    }

    /// Records a sync: everything written is durable.
    pub(crate) fn synced(&mut self) {
        for (index, term) in self.given.drain(..) {
            // A different entry also replaces everything after it, because a log truncates its tail
            // first.
            if self.entries.get(&index) != Some(&term) {
                self.entries.split_off(&index);
                self.entries.insert(index, term);
            }
        }
        if let Some(state) = self.given_state.take() {
            self.promised = state;
        }
    }

    /// Records that the engine durably holds everything up to this index.
    pub(crate) fn covers(&mut self, index: Index) {
        self.covered = self.covered.max(index);
    }

    /// Records that a snapshot has replaced the log.
    pub(crate) fn installed(&mut self, index: Index) {
        self.entries.clear();
        self.given.clear();
        self.covers(index);
    }

    /// Checks the content that a start finds. No durable data may be missing, and everything found
    /// is durable from now on.
    pub(crate) fn found(
        &mut self,
        node: NodeId,
        (terms, head): (BTreeMap<Index, Term>, Index),
        state: HardState,
    ) -> Result<(), Violation> {
        // A write that was not synced may or may not have replaced these entries.
        let doubtful = self.given.iter().map(|(index, _)| *index).min();
        for (index, term) in self.entries.range(head.next()..) {
            let certain = doubtful.is_none_or(|doubtful| *index < doubtful);
            let found = terms.get(index);
            ensure!(
                !certain || found == Some(term),
                "{node} had persisted entry {index} of term {term}, but finds {found:?}"
            );
        }
        let HardState { term, vote, .. } = self.promised;
        ensure!(state.term >= term, "{node} had persisted term {term}, but finds {}", state.term);
        ensure!(
            state.term > term || vote.is_none() || state.vote == vote,
            "{node} had persisted its vote for {vote:?} in term {term}, but finds {:?}",
            state.vote
        );
        *self = Self { entries: terms, covered: self.covered.max(head), ..Self::default() };
        self.promised = state;
        Ok(())
    }
}
