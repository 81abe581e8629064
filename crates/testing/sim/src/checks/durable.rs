//! Tracks which data a member has made durable, and checks that a restart finds all of it.

use std::collections::BTreeMap;

use units::{Entry, HardState, Index, NodeId, Position, Term};

use super::{Violation, ensure};

/// The log entries, hard state and engine state that a member must not lose in a crash.
#[derive(Clone, Debug, Default)]
pub(crate) struct DurableData {
    /// The terms of the log's durable entries.
    entries: BTreeMap<Index, Term>,
    /// The index up to which the engine or an installed snapshot is durable.
    engine_index: Index,
    /// The newest durable hard state.
    hard_state: HardState,
    /// Entries that were written to the log and not synced yet.
    buffer: Vec<(Index, Term)>,
    buffered_state: Option<HardState>,
}

impl DurableData {
    /// Whether the entry would survive a power failure.
    pub(crate) fn contains(&self, position: Position) -> bool {
        self.engine_index >= position.index
            || self.entries.get(&position.index) == Some(&position.term)
    }

    /// The highest term that the member has persisted.
    pub(crate) fn term(&self) -> Term {
        self.hard_state.term
    }

    /// The newest hard state that the member has persisted.
    pub(crate) fn hard_state(&self) -> HardState {
        self.hard_state
    }

    /// Records an unsynced write to the log. It may or may not survive a crash.
    pub(crate) fn buffer(&mut self, entries: &[Entry], state: Option<HardState>) {
        self.buffer.extend(entries.iter().map(|entry| (entry.index, entry.term)));
        self.buffered_state = state.or(self.buffered_state);
    }

    /// Records a sync: everything written is durable.
    pub(crate) fn record_sync(&mut self) {
        for (index, term) in self.buffer.drain(..) {
            // A different entry also replaces everything after it, because a log truncates its tail
            // first.
            if self.entries.get(&index) != Some(&term) {
                self.entries.split_off(&index);
                self.entries.insert(index, term);
            }
        }
        if let Some(state) = self.buffered_state.take() {
            self.hard_state = state;
        }
    }

    /// Records that the engine is durable up to this index.
    pub(crate) fn record_engine_sync(&mut self, index: Index) {
        self.engine_index = self.engine_index.max(index);
    }

    /// Records that a snapshot has replaced the log.
    pub(crate) fn record_snapshot(&mut self, index: Index) {
        self.entries.clear();
        self.buffer.clear();
        self.record_engine_sync(index);
    }

    /// Checks the log that a member finds at startup. No durable data may be missing, and
    /// everything in the log counts as durable from then on.
    pub(crate) fn check_recovered(
        &mut self,
        node: NodeId,
        (terms, head): (BTreeMap<Index, Term>, Index),
        state: HardState,
    ) -> Result<(), Violation> {
        // A write that was not synced may or may not have replaced these entries.
        let first_unsynced = self.buffer.iter().map(|(index, _)| *index).min();
        for (index, term) in self.entries.range(head.next()..) {
            let certain = first_unsynced.is_none_or(|first_unsynced| *index < first_unsynced);
            let found = terms.get(index);
            ensure!(
                !certain || found == Some(term),
                "{node} had persisted entry {index} of term {term}, but finds {found:?}"
            );
        }
        let HardState { term, vote, .. } = self.hard_state;
        ensure!(state.term >= term, "{node} had persisted term {term}, but finds {}", state.term);
        ensure!(
            state.term > term || vote.is_none() || state.vote == vote,
            "{node} had persisted its vote for {vote:?} in term {term}, but finds {:?}",
            state.vote
        );
        *self =
            Self { entries: terms, engine_index: self.engine_index.max(head), ..Self::default() };
        self.hard_state = state;
        Ok(())
    }
}
