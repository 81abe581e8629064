//! Checks the decisions of `upkeep`, the members' background maintenance: CORRUPT alarms, data
//! repairs and learner promotions.
//!
//! A member whose data a fault may have changed is a *suspect*. Its state is not compared with the
//! model, but with a reference: a state machine that has applied the committed entries without
//! faults. The member stops being a suspect when its durable state equals the reference again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proto::etcdserverpb::{AlarmType, HashKvResponse};
use state::Published;
use state::read::hash_kv;
use units::{Index, NodeId, Revision, Time};
use upkeep::{Digest, ReceivedCopy};

use super::{Checks, Violation, ensure};
use crate::store::{Records, fingerprint, load};

/// How a state compares with the reference state at the same index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum StateMatch {
    /// The keyspace hash differs, so the leader's corruption checks can detect the difference.
    KeyspaceDiffers,
    /// Only the digest that a repair computes reveals the difference.
    DigestDiffers,
    /// The states differ in an old version that no hash covers.
    HistoryDiffers,
    Equal,
}

/// The cluster-wide state for checking alarms, repairs and promotions.
pub(crate) struct UpkeepChecks {
    config: state::Config,
    /// A state machine without faults. It applies entries only when a comparison needs them.
    reference: state::ReplicatedState,
    /// The reference state at each index.
    states: Vec<Arc<Published>>,
    /// Whether any member has been a suspect.
    pub(crate) has_suspects: bool,
    /// The members that have computed a hash while they were suspects.
    suspect_hashes: BTreeSet<NodeId>,
    /// The digests that members have computed for repairs.
    digests: Vec<(NodeId, Digest)>,
    /// The highest index at which each member has computed a correct keyspace hash.
    correct_hashes: BTreeMap<NodeId, Index>,
}

impl UpkeepChecks {
    pub(crate) fn new(config: state::Config) -> Self {
        let reference = load(&Records::default(), config).expect("an empty engine can be opened");
        Self {
            config,
            states: vec![Arc::clone(reference.published())],
            reference,
            has_suspects: false,
            suspect_hashes: BTreeSet::new(),
            digests: Vec::new(),
            correct_hashes: BTreeMap::new(),
        }
    }

    /// Compares a state with the reference state at the same index.
    pub(crate) fn compare(&mut self, checks: &Checks, state: &Published) -> StateMatch {
        let expected = self.reference_at(checks, state.applied.index);
        let keyspace = |state: &Published| hash_kv(state, Revision(0)).ok();
        if keyspace(state) != keyspace(&expected) {
            StateMatch::KeyspaceDiffers
        } else if Digest::of(state).ok() != Digest::of(&expected).ok() {
            StateMatch::DigestDiffers
        } else if fingerprint(state).ok() != fingerprint(&expected).ok() {
            StateMatch::HistoryDiffers
        } else {
            StateMatch::Equal
        }
    }

    /// Compares the records of a snapshot or a repair copy with the reference state.
    pub(crate) fn compare_records(&mut self, checks: &Checks, records: &Records) -> StateMatch {
        let loaded = load(records, self.config);
        loaded.map_or(StateMatch::KeyspaceDiffers, |machine| {
            self.compare(checks, machine.published())
        })
    }

    /// Returns whether the reference state at this index has the same hash at the same revision.
    pub(crate) fn is_hash_correct(
        &mut self,
        checks: &Checks,
        at: Index,
        hashed: &HashKvResponse,
    ) -> bool {
        let expected = hash_kv(&self.reference_at(checks, at), Revision(hashed.hash_revision));
        expected.is_ok_and(|expected| expected.is_ok_and(|expected| expected.hash == hashed.hash))
    }

    /// Records that a suspect has computed a hash, which can justify an alarm for it.
    pub(crate) fn record_suspect_hash(&mut self, node: NodeId) {
        self.suspect_hashes.insert(node);
    }

    /// Records that a member has computed a correct keyspace hash at this index.
    pub(crate) fn record_correct_hash(&mut self, node: NodeId, index: Index) {
        let highest = self.correct_hashes.entry(node).or_default();
        *highest = index.max(*highest);
    }

    /// Records the digest that a member has computed for a repair.
    pub(crate) fn record_digest(&mut self, node: NodeId, digest: Digest) {
        self.digests.push((node, digest));
    }

    /// Checks that no CORRUPT alarm is raised for an intact member, or while all members are
    /// intact.
    pub(crate) fn check_alarms(&self, state: &Published) -> Result<(), Violation> {
        for alarm in state.alarms.of(AlarmType::Corrupt) {
            let id = NodeId(alarm.member_id);
            ensure!(self.has_suspects, "a false alarm: all members are intact, but {id} is named");
            ensure!(
                id.0 == 0 || self.suspect_hashes.contains(&id),
                "a false alarm: {id} is named, but has only hashed the right data"
            );
        }
        Ok(())
    }

    /// Checks the state that a repair installs, and the copy from which it was made. A majority of
    /// the voters, not counting the repaired member, must have computed the copy's digest.
    pub(crate) fn check_repair(
        &mut self,
        checks: &Checks,
        (node, copy): (NodeId, &ReceivedCopy),
        state: &Published,
    ) -> Result<(), Violation> {
        let result = self.compare(checks, state);
        let index = state.applied.index;
        ensure!(result == StateMatch::Equal, "a repair gives {node} {result:?} at {index}");
        let confirms = |id: &&NodeId| **id != node && self.digests.contains(&(**id, copy.digest));
        let confirming = copy.voters.iter().filter(confirms).count();
        let voters = copy.voters.len();
        ensure!(confirming > voters / 2, "{node} is repaired from {confirming} of {voters} voters");
        Ok(())
    }

    /// Checks that a promoted learner has computed a correct hash at or after `chosen_at`, the
    /// leader's applied index when it chose the learner.
    pub(crate) fn check_promotion(
        &self,
        learner: NodeId,
        chosen_at: Index,
    ) -> Result<(), Violation> {
        let hashed_at = self.correct_hashes.get(&learner);
        ensure!(
            hashed_at.is_some_and(|hashed_at| *hashed_at >= chosen_at),
            "{learner} is promoted, but has not shown the right data at {chosen_at}: {hashed_at:?}"
        );
        Ok(())
    }

    /// Returns the reference state after the entry at this index.
    pub(crate) fn reference_at(&mut self, checks: &Checks, index: Index) -> Arc<Published> {
        while self.reference.published().applied.index < index {
            let next = self.reference.published().applied.index.next();
            let entry = checks.committed_entry(next).expect("a member has applied the entry");
            self.reference.apply(Time::ZERO, &[entry]).expect("the reference has no faults");
            self.states.push(Arc::clone(self.reference.published()));
        }
        Arc::clone(&self.states[index.0 as usize])
    }
}
