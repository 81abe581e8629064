//! Evaluates the hashes of a corruption check, and decides which members are corrupt.

use alloc::collections::BTreeMap;
use alloc::vec;
use alloc::vec::Vec;

use proto::etcdserverpb::AlarmType;
use state::Members;
use tracing::warn;
use units::{Index, NodeId, injected_bug};

use crate::broadcast::{PeerResponses, is_unsupported};
use crate::error::TaskError;
use crate::facts::UpkeepFacts;
use crate::peer_rpc::{Hashed, PeerResponse};

/// The member ID in an alarm when no majority has the same data, as in etcd. It is also used when
/// the responses depend on timing; see [`evaluate`].
pub(super) const UNKNOWN: NodeId = NodeId(0);

/// The fingerprint of each member whose hash can be compared.
pub(super) type Fingerprints = BTreeMap<NodeId, Fingerprint>;

/// The leader's revisions and applied index at one point in time. A check records them before and
/// after the members hash.
#[derive(Clone, Copy)]
pub(super) struct LeaderPosition {
    pub(super) revision: i64,
    compacted: i64,
    /// See [`UpkeepFacts::replacements`].
    pub(super) replacements: u64,
    applied: Index,
    /// Whether the CORRUPT alarm is active, so that no entry changes a key.
    writes_blocked: bool,
}

impl LeaderPosition {
    pub(super) fn of(facts: &UpkeepFacts) -> Self {
        let (snapshot, replacements) = (&facts.state.snapshot, facts.replacements);
        Self {
            revision: snapshot.revision().0,
            compacted: snapshot.compacted().0,
            replacements,
            applied: facts.state.applied.index,
            writes_blocked: facts.state.alarms.any(AlarmType::Corrupt),
        }
    }

    /// Returns whether intact members may have written or compacted between this position and
    /// `later`. The leader's own revision alone cannot show that, because the leader may be the
    /// corrupt member.
    fn may_have_writes_until(self, later: Self) -> bool {
        let writes_blocked = self.writes_blocked && later.writes_blocked;
        self.revision != later.revision || self.applied != later.applied && !writes_blocked
    }
}

/// The fields of a hash response that are equal on all intact members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Fingerprint {
    pub(super) hash: u32,
    pub(super) revision: i64,
    pub(super) compacted: i64,
    /// Whether the member has a revision that the same entries did not create on the leader.
    is_ahead: bool,
}

impl Fingerprint {
    pub(super) fn of(Hashed { hash, revision, compacted, .. }: Hashed) -> Self {
        let hash = if injected_bug!(HashesIgnored) { 0 } else { hash };
        Self { hash, revision, compacted, is_ahead: false }
    }

    /// Returns the fingerprint of a member that hashed between the two positions, or `None` if a
    /// compaction between them has changed its hash.
    fn between(before: LeaderPosition, after: LeaderPosition, hashed: Hashed) -> Option<Self> {
        let was_compacted =
            before.compacted < hashed.compacted && hashed.compacted <= after.compacted;
        let is_ahead = hashed.newest > after.revision;
        (!was_compacted || injected_bug!(CompactedHashCompared))
            .then_some(Self { is_ahead, ..Self::of(hashed) })
    }
}

/// Extracts the hashes from the responses to a hash request for `revision`. Logs a warning for
/// every other response.
pub(super) fn collect_hashes(
    node: NodeId,
    revision: i64,
    responses: PeerResponses,
) -> Vec<(NodeId, Hashed)> {
    let hash = |(id, response): (NodeId, Result<PeerResponse, TaskError>)| {
        if let Ok(PeerResponse::Hashed(hashed)) = response {
            return Some((id, hashed));
        }
        warn!(
            "local-member-id" = %node,
            "requested-revision" = revision,
            "remote-peer-id" = %id,
            "error" = %response.err().unwrap_or(TaskError::UnexpectedAnswer),
            "failed hash kv request"
        );
        None
    };
    responses.into_iter().filter_map(hash).collect()
}

/// Removes the etcd members from `responses`, and returns their IDs. They are recognized by not
/// implementing the request.
pub(super) fn take_etcd_members(facts: &UpkeepFacts, responses: &mut PeerResponses) -> Vec<NodeId> {
    let mut etcd_members = Vec::new();
    responses.retain(|id, response| {
        let is_etcd = !facts.policy().has_only_etcdd && is_unsupported(response);
        etcd_members.extend(is_etcd.then_some(*id));
        !is_etcd
    });
    etcd_members
}

/// Returns the `HashKV` results that can be compared with the hashes that etcdd members computed
/// between the two positions.
///
/// `HashKV` does not wait for a Raft index, so the member may not have applied a compaction yet.
/// After a later compaction, it may return that compaction's hash. So a hash is conclusive only if
/// it has the leader's compacted revision, and that revision has not changed.
pub(super) fn comparable_etcd_hashes(
    before: LeaderPosition,
    after: LeaderPosition,
    hashes: &[(NodeId, Hashed)],
) -> Vec<(NodeId, Hashed)> {
    let is_comparable = |hashed: &Hashed| {
        hashed.compacted == before.compacted && after.compacted == before.compacted
    };
    let usable = hashes.iter().filter(|(_, hashed)| is_comparable(hashed));
    // etcd hashes at the requested revision or fails. Before 3.6, its response omits the revision.
    usable.map(|&(id, hashed)| (id, Hashed { revision: before.revision, ..hashed })).collect()
}

/// Drops the etcd hashes that may differ from all etcdd hashes only because etcd is compacting.
///
/// If no key exists at the revision, etcd also hashes the key versions that its compaction has not
/// removed yet. A matching hash still counts, so that a learner can be promoted.
pub(super) fn drop_unstable_hashes(
    mut etcd_hashes: Vec<(NodeId, Hashed)>,
    etcdd_hashes: &[(NodeId, Hashed)],
    has_keys: bool,
) -> Vec<(NodeId, Hashed)> {
    etcd_hashes.retain(|(_, hashed)| {
        let is_equal = etcdd_hashes.iter().any(|(_, other)| other.hash == hashed.hash);
        has_keys || hashed.compacted <= 0 || is_equal
    });
    etcd_hashes
}

/// Returns the fingerprints of the members that hashed between the two positions of the leader, and
/// the IDs of the corrupt members.
///
/// A response whose revision or compacted revision is not the leader's proves a mismatch with the
/// leader. But during writes, such a response depends on when the member hashed, so two intact
/// members can respond differently. The result is then [`UNKNOWN`] instead of a specific member.
pub(super) fn evaluate(
    before: LeaderPosition,
    after: LeaderPosition,
    hashes: &[(NodeId, Hashed)],
    members: &Members,
) -> (Fingerprints, Vec<NodeId>) {
    let fingerprint = |&(id, hashed): &_| Some((id, Fingerprint::between(before, after, hashed)?));
    let fingerprints: Fingerprints = hashes.iter().filter_map(fingerprint).collect();
    let corrupt = find_outliers(&fingerprints, members);
    let is_misaligned = |fingerprint: &Fingerprint| {
        fingerprint.is_ahead
            || fingerprint.revision != before.revision
            || fingerprint.compacted != before.compacted
    };
    let is_uncertain =
        before.may_have_writes_until(after) && fingerprints.values().any(is_misaligned);
    (fingerprints, if is_uncertain && !corrupt.is_empty() { vec![UNKNOWN] } else { corrupt })
}

/// Returns the members whose fingerprint differs from that of a majority of the voters, or
/// [`UNKNOWN`] if the fingerprints differ and none has a majority. Learners do not count toward the
/// majority, because a corrupt leader may have sent its data to any number of them.
pub(super) fn find_outliers(fingerprints: &Fingerprints, members: &Members) -> Vec<NodeId> {
    let has_majority =
        |one: &&Fingerprint| members.is_majority(|id| fingerprints.get(&id) == Some(*one));
    let majority =
        fingerprints.values().find(|one| has_majority(one) || injected_bug!(FirstHashTrusted));
    let reference = majority.or_else(|| fingerprints.values().next());
    let others = fingerprints.iter().filter(|(_, fingerprint)| Some(*fingerprint) != reference);
    let others: Vec<NodeId> = others.map(|(id, _)| *id).collect();
    if others.is_empty() || majority.is_some() { others } else { vec![UNKNOWN] }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTACT: Hashed = Hashed { hash: 1, revision: 10, compacted: 3, newest: 10 };

    const BEFORE: LeaderPosition = LeaderPosition {
        revision: 10,
        compacted: 3,
        replacements: 0,
        applied: Index(20),
        writes_blocked: false,
    };

    /// Returns the members reported as corrupt, given the hashes of voters 1, 2 and 3, and learner
    /// 4. The leader is at revision 10 before the members hash, and at `revision` afterwards.
    fn corrupt_until(revision: i64, hashes: &[Hashed]) -> Vec<u64> {
        corrupt_between(BEFORE, LeaderPosition { revision, compacted: 5, ..BEFORE }, hashes)
    }

    fn corrupt_between(
        before: LeaderPosition,
        after: LeaderPosition,
        hashes: &[Hashed],
    ) -> Vec<u64> {
        let mut members = Members::default();
        for id in 1..=4 {
            let (peer_urls, client_urls, name) = Default::default();
            let member = state::Member { id, is_learner: id == 4, peer_urls, client_urls, name };
            members.current.insert(NodeId(id), member);
        }
        let hashes: Vec<_> = (1..).map(NodeId).zip(hashes.iter().copied()).collect();
        evaluate(before, after, &hashes, &members).1.iter().map(|id| id.0).collect()
    }

    #[test]
    fn the_majority_decides_which_member_is_corrupt() {
        for (revision, other) in [
            (12, Hashed { hash: 2, ..INTACT }),
            (10, Hashed { compacted: 2, ..INTACT }),
            (10, Hashed { compacted: 6, ..INTACT }),
            (10, Hashed { revision: 9, ..INTACT }),
            (10, Hashed { newest: 11, ..INTACT }),
        ] {
            let corrupt = |hashes: &[Hashed]| corrupt_until(revision, hashes);
            assert_eq!(corrupt(&[other, INTACT, INTACT]), [1]);
            assert_eq!(corrupt(&[INTACT, INTACT, other]), [3]);
            assert_eq!(corrupt(&[INTACT, other]), [0]);
            assert_eq!(corrupt(&[INTACT, INTACT, other, other]), [3, 4]);
            assert_eq!(corrupt(&[INTACT, INTACT, INTACT, other]), [4]);
        }
    }

    #[test]
    fn an_etcd_hash_counts_only_without_a_concurrent_compaction() {
        let counted = |compacted, hashed: Hashed| {
            comparable_etcd_hashes(
                BEFORE,
                LeaderPosition { compacted, ..BEFORE },
                &[(NodeId(1), hashed)],
            )
        };
        assert_eq!(counted(3, Hashed { revision: 0, ..INTACT }), [(NodeId(1), INTACT)]);
        assert!(counted(3, Hashed { compacted: 2, ..INTACT }).is_empty());
        assert!(counted(10, INTACT).is_empty());
    }

    #[test]
    fn a_differing_etcd_hash_is_ignored_after_compacting_an_empty_keyspace() {
        let counts = |hashed: Hashed, has_keys: bool| {
            !drop_unstable_hashes(vec![(NodeId(2), hashed)], &[(NodeId(1), INTACT)], has_keys)
                .is_empty()
        };
        let other = Hashed { hash: 2, ..INTACT };
        assert!(!counts(other, false));
        assert!(counts(other, true));
        assert!(counts(INTACT, false));
        assert!(counts(Hashed { compacted: -1, ..other }, false));
    }

    #[test]
    fn revision_mismatches_during_writes_blame_no_intact_member() {
        // The leader has lost its latest write. Only the second member hashed late enough to show
        // it.
        let ahead = Hashed { newest: 13, ..INTACT };
        assert_eq!(corrupt_until(12, &[INTACT, ahead, INTACT]), [0]);
        // The leader has an extra write. The learner hashed before it reached the revision.
        let (extra, early) = (Hashed { hash: 2, ..INTACT }, Hashed { revision: 9, ..INTACT });
        assert_eq!(corrupt_until(12, &[extra, INTACT, INTACT, early]), [0]);
    }

    #[test]
    fn a_write_missing_only_on_the_leader_blames_no_intact_member() {
        // Only the second member hashed after applying the entry.
        let hashes = [INTACT, Hashed { newest: 11, ..INTACT }, INTACT];
        let after = LeaderPosition { applied: Index(21), ..BEFORE };
        assert_eq!(corrupt_between(BEFORE, after, &hashes), [0]);
        // The alarm blocks writes, so the second member must have created that revision on its own.
        let blocked = |position| LeaderPosition { writes_blocked: true, ..position };
        assert_eq!(corrupt_between(blocked(BEFORE), blocked(after), &hashes), [2]);
    }

    #[test]
    fn a_compaction_missing_only_on_the_leader_blames_no_intact_member() {
        let after = LeaderPosition { applied: Index(21), ..BEFORE };
        // The leader has lost the compaction, or has refused it because of an incorrect earlier
        // one.
        for compacted in [4, 2] {
            let hashes = [INTACT, Hashed { hash: 2, compacted, ..INTACT }, INTACT];
            assert_eq!(corrupt_between(BEFORE, after, &hashes), [0]);
        }
    }

    #[test]
    fn later_revisions_and_missing_responses_are_not_mismatches() {
        let (later, compacted) =
            (Hashed { newest: 12, ..INTACT }, Hashed { hash: 2, compacted: 5, ..INTACT });
        for hashes in [&[][..], &[INTACT], &[INTACT, later, compacted]] {
            assert!(corrupt_until(12, hashes).is_empty(), "{hashes:?}");
        }
    }
}
