//! The invariants of a simulation, checked after every event.
//!
//! These modules know the whole cluster, and their data survives restarts of members. [`consensus`]
//! checks leaders and commits, [`responses`] the results of commands and reads, [`durable`] the
//! durable data of a member, [`real_time`] that answers respect real time, [`leases`] that no lease
//! expires early, [`linearizability`] that an order explains what clients saw, without any other knowledge,
//! [`requests`] that each request is applied at most once, [`retention`] that automatic compaction
//! keeps enough history, [`upkeep`] alarms, repairs and promotions, and [`watching`] what watchers
//! receive. With a journal, [`journal_history`] checks that members apply only its durable entries.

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

/// Everything that the checks know about a run.
#[derive(Debug, Default)]
pub(crate) struct Checks {
    /// The model, to which all committed entries are applied.
    pub(crate) model: Model,
    /// The leader of each term.
    leaders: BTreeMap<Term, NodeId>,
    /// Every entry that the founders started with or that a leader created, by index and term. The
    /// second value is the term of the entry before it, known once a log has written both.
    entries: BTreeMap<(Index, Term), (EntryContent, Option<Term>)>,
    /// For each committed entry its term, and the term of the leader that committed it.
    commits: BTreeMap<Index, (Term, Term)>,
    /// Every entry that was handed to a state machine, by index.
    applied: BTreeMap<Index, (Term, EntryContent)>,
    /// The indexes of these entries, by their request IDs.
    requests: BTreeMap<u64, Index>,
    /// The requests that a node has refused with the promise that they have no effect.
    refused: BTreeSet<u64>,
    /// The hash of the state after each index at which a member has published it.
    state_hashes: BTreeMap<Index, u64>,
    /// The size of the stored data, by index and last finished compaction.
    sizes: BTreeMap<(Index, Revision), u64>,
    /// The hash of the keyspace, by hashed and compacted revision.
    kv_hashes: BTreeMap<(i64, i64), u32>,
    /// Whether each membership change was accepted.
    conf_changes: BTreeMap<Index, bool>,
    /// How many facts were compared with known ones.
    pub(crate) compared: u64,
    /// How often each situation occurred.
    pub(crate) tally: Tally,
    /// Whether comparisons with the model are off, so that only other checks can find a violation.
    pub(crate) ignores_model: bool,
}

impl Checks {
    pub(crate) fn new(oracles: Oracles) -> Self {
        Self { ignores_model: oracles == Oracles::LinearizabilityOnly, ..Self::default() }
    }

    /// Passes on the result of a comparison with the model, unless these are off.
    pub(crate) fn model_result(&self, result: Result<(), Violation>) -> Result<(), Violation> {
        if self.ignores_model { Ok(()) } else { result }
    }
}

type EntryContent = (EntryKind, Bytes);

#[cfg(test)]
mod tests;
