//! The invariants of a simulation, checked after every event.
//!
//! These checks see the whole cluster, and their data survives member restarts.
//!
//! - [`consensus`]: Raft's safety properties for leaders, logs and commits.
//! - [`responses`]: commands and reads have the same results as in the model.
//! - [`durable`]: a member loses no durable data in a crash.
//! - [`real_time`]: responses respect real-time order.
//! - [`leases`]: no lease expires early.
//! - [`linearizability`]: some order of the calls explains what clients saw. This check uses
//!   nothing but the calls and their responses.
//! - [`requests`]: each request is applied at most once.
//! - [`retention`]: automatic compaction retains enough history.
//! - [`upkeep`]: alarms, repairs and promotions are justified.
//! - [`watching`]: watchers receive the right events.
//! - [`journal_history`]: with a journal, members apply only its durable entries.

pub(crate) mod consensus;
pub(crate) mod durable;
pub(crate) mod journal_history;
pub(crate) mod leases;
pub(crate) mod linearizability;
pub(crate) mod real_time;
pub(crate) mod requests;
pub(crate) mod responses;
pub(crate) mod retention;
pub(crate) mod upkeep;
pub(crate) mod watching;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use units::{EntryKind, Index, NodeId, Revision, Term};

use crate::model::Model;
use crate::tally::Tally;
pub use crate::violation::Violation;
pub(crate) use crate::violation::ensure;
use crate::world::Oracles;

/// The cluster-wide state that the checks accumulate during a run.
#[derive(Debug, Default)]
pub(crate) struct Checks {
    /// The model, to which all committed entries are applied.
    pub(crate) model: Model,
    /// The leader of each term.
    leaders: BTreeMap<Term, NodeId>,
    /// Every bootstrap entry and every entry that a leader created, by index and term. The second
    /// value is the term of the preceding entry, known once a log has written both.
    entries: BTreeMap<(Index, Term), (EntryContent, Option<Term>)>,
    /// For each committed index: the entry's term, and the term of the leader that committed it.
    commits: BTreeMap<Index, (Term, Term)>,
    /// Every entry that a state machine has applied, by index.
    applied: BTreeMap<Index, (Term, EntryContent)>,
    /// The index of each applied entry, by its request ID.
    requests: BTreeMap<u64, Index>,
    /// The IDs of requests that a node has rejected, and that therefore must never be applied.
    refused: BTreeSet<u64>,
    /// The hash of the state after each index at which a member has published it.
    state_hashes: BTreeMap<Index, u64>,
    /// The size of the stored data, by index and last finished compaction.
    sizes: BTreeMap<(Index, Revision), u64>,
    /// The keyspace hashes, by hash revision and compact revision.
    kv_hashes: BTreeMap<(i64, i64), u32>,
    /// Whether each membership change was accepted.
    conf_changes: BTreeMap<Index, bool>,
    /// The number of comparisons that the checks have made.
    pub(crate) compared: u64,
    /// How often each situation occurred.
    pub(crate) tally: Tally,
    /// Whether comparisons with the model are disabled, so that only other checks can find a
    /// violation.
    pub(crate) ignores_model: bool,
}

impl Checks {
    pub(crate) fn new(oracles: Oracles) -> Self {
        Self { ignores_model: oracles == Oracles::LinearizabilityOnly, ..Self::default() }
    }

    /// Returns the result of a comparison with the model, or `Ok` if such comparisons are disabled.
    pub(crate) fn model_result(&self, result: Result<(), Violation>) -> Result<(), Violation> {
        if self.ignores_model { Ok(()) } else { result }
    }
}

type EntryContent = (EntryKind, Bytes);

#[cfg(test)]
mod tests;
