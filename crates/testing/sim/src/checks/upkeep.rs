//! Checks alarms, repairs, promotions and versions.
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
use crate::machine::{Records, fingerprint, load};

/// How a state compares with the right one at its index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Likeness {
    /// The leader's checks can find a difference.
    OtherKeyspace,
    /// Only the digest of a repair shows a difference.
    OtherDigest,
    /// They differ in an old version that no hash covers.
    OtherHistory,
    Equal,
}

/// What the checks know about the upkeep of all members.
pub(crate) struct UpkeepChecks {
    config: state::Config,
    /// It applies entries only when a comparison needs them.
    reference: state::Machine,
    /// Its state at each index.
    states: Vec<Arc<Published>>,
    /// Whether any member has been a suspect.
    pub(crate) has_suspects: bool,
    /// The members that have computed a hash as suspects.
    suspect_hashes: BTreeSet<NodeId>,
    /// The digests that members have computed for repairs.
    digests: Vec<(NodeId, Digest)>,
    /// The highest index at which each member has hashed the right keyspace.
    right_hashes: BTreeMap<NodeId, Index>,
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
            right_hashes: BTreeMap::new(),
        }
    }

    /// Compares a state with the right one.
    pub(crate) fn likeness(&mut self, checks: &Checks, state: &Published) -> Likeness {
        let right = self.right_at(checks, state.applied.index);
        let keyspace = |state: &Published| hash_kv(state, Revision(0)).ok();
        if keyspace(state) != keyspace(&right) {
            Likeness::OtherKeyspace
        } else if Digest::of(state).ok() != Digest::of(&right).ok() {
            Likeness::OtherDigest
        } else if fingerprint(state).ok() != fingerprint(&right).ok() {
            Likeness::OtherHistory
        } else {
            Likeness::Equal
        }
    }

    /// Compares the records of a snapshot or a copy with the right state.
    pub(crate) fn likeness_of(&mut self, checks: &Checks, records: &Records) -> Likeness {
        let loaded = load(records, self.config);
        loaded.map_or(Likeness::OtherKeyspace, |machine| self.likeness(checks, machine.published()))
    }

    /// Whether the right state at this index has the same hash at the same revision.
    pub(crate) fn is_right(&mut self, checks: &Checks, at: Index, hashed: &HashKvResponse) -> bool {
        let right = hash_kv(&self.right_at(checks, at), Revision(hashed.hash_revision));
        right.is_ok_and(|right| right.is_ok_and(|right| right.hash == hashed.hash))
    }

    /// Records that a suspect has computed a hash, so that an alarm may name it.
    pub(crate) fn suspect_hashed(&mut self, node: NodeId) {
        self.suspect_hashes.insert(node);
    }

    /// Records that a member has hashed the right keyspace at this index.
    pub(crate) fn rightly_hashed(&mut self, node: NodeId, index: Index) {
        let highest = self.right_hashes.entry(node).or_default();
        *highest = index.max(*highest);
    }

    /// Records the digest that a member has computed for a repair.
    pub(crate) fn digested(&mut self, node: NodeId, digest: Digest) {
        self.digests.push((node, digest));
    }

    /// The alarm CORRUPT must not name an intact member, and needs a member that is not intact.
    pub(crate) fn alarms(&self, state: &Published) -> Result<(), Violation> {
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
    /// the voters must have had the copy's digest, without the repaired member.
    pub(crate) fn repaired(
        &mut self,
        checks: &Checks,
        (node, copy): (NodeId, &ReceivedCopy),
        state: &Published,
    ) -> Result<(), Violation> {
        let (likeness, index) = (self.likeness(checks, state), state.applied.index);
        ensure!(likeness == Likeness::Equal, "a repair gives {node} {likeness:?} at {index}");
        let confirms = |id: &&NodeId| **id != node && self.digests.contains(&(**id, copy.digest));
        let (confirming, voters) = (copy.voters.iter().filter(confirms).count(), copy.voters.len());
        ensure!(confirming > voters / 2, "{node} is repaired from {confirming} of {voters} voters");
        Ok(())
    }

    /// A learner may be promoted only if it has shown the right data at an index that the leader
    /// had applied when it chose the learner, or at a later one.
    pub(crate) fn promoted(&self, learner: NodeId, chosen_at: Index) -> Result<(), Violation> {
        let shown = self.right_hashes.get(&learner);
        ensure!(
            shown.is_some_and(|shown| *shown >= chosen_at),
            "{learner} is promoted, but has not shown the right data at {chosen_at}: {shown:?}"
        );
        Ok(())
    }

    /// The right state after this entry.
    pub(crate) fn right_at(&mut self, checks: &Checks, index: Index) -> Arc<Published> {
        while self.reference.published().applied.index < index {
            let next = self.reference.published().applied.index.next();
            let entry = checks.committed(next).expect("a member has applied the entry");
            self.reference.apply(Time::ZERO, &[entry]).expect("the reference has no faults");
            self.states.push(Arc::clone(self.reference.published()));
        }
        Arc::clone(&self.states[index.0 as usize])
    }
}
