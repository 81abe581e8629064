//! Evaluates the hashes of a corruption check, and decides which members are corrupt.
//!
//! Writes and compactions continue while the members hash. So the leader records its own position
//! (revisions and applied index) `before` it requests the hashes, and again `after` it has received
//! them. These two positions bound what an intact member can have reported.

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
use crate::peer_rpc::{HashReport, PeerResponse};

/// The member ID in an alarm if the corrupt member cannot be identified. As in etcd, that is the
/// case if no majority has the same data. It is also the case if the responses depend on timing;
/// see [`evaluate`].
pub(super) const UNKNOWN_MEMBER: NodeId = NodeId(0);

/// The fingerprint of each member whose hash can be compared.
pub(super) type Fingerprints = BTreeMap<NodeId, Fingerprint>;

/// The leader's revisions and applied index at one point in time. A check records them before and
/// after the members hash.
#[derive(Clone, Copy)]
pub(super) struct LeaderPosition {
    pub(super) revision: i64,
    compacted: i64,
    /// A counter that increases with each repair; see [`UpkeepFacts::replacements`].
    pub(super) replacements: u64,
    applied: Index,
    /// Whether the CORRUPT alarm is active, so that no entry changes a key.
    writes_blocked: bool,
}

impl LeaderPosition {
    pub(super) fn of(facts: &UpkeepFacts) -> Self {
        let keys = &facts.state.snapshot;
        let replacements = facts.replacements;
        Self {
            revision: keys.revision().0,
            compacted: keys.compacted().0,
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
    /// Whether the member's latest revision is higher than the leader's, although the leader has
    /// applied the same entries.
    is_ahead: bool,
}

impl Fingerprint {
    pub(super) fn of(HashReport { hash, revision, compacted, .. }: HashReport) -> Self {
        let hash = if injected_bug!(HashesIgnored) { 0 } else { hash };
        Self { hash, revision, compacted, is_ahead: false }
    }

    /// Returns the fingerprint of a member that hashed between `before` and `after`, or `None` if a
    /// compaction in that interval has changed its hash.
    fn between(before: LeaderPosition, after: LeaderPosition, report: HashReport) -> Option<Self> {
        let was_compacted =
            before.compacted < report.compacted && report.compacted <= after.compacted;
        let is_ahead = report.newest > after.revision;
        (!was_compacted || injected_bug!(CompactedHashCompared))
            .then_some(Self { is_ahead, ..Self::of(report) })
    }
}

/// Extracts the hashes from the responses to a hash request for `revision`. Logs a warning for
/// every other response.
pub(super) fn collect_hashes(
    node: NodeId,
    revision: i64,
    responses: PeerResponses,
) -> Vec<(NodeId, HashReport)> {
    let extract_hash = |(id, response): (NodeId, Result<PeerResponse, TaskError>)| {
        if let Ok(PeerResponse::HashReport(report)) = response {
            return Some((id, report));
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
    responses.into_iter().filter_map(extract_hash).collect()
}

/// Removes the etcd members from `responses`, and returns their IDs. A member counts as etcd if it
/// does not implement the request, and the cluster admits etcd members.
pub(super) fn take_etcd_members(facts: &UpkeepFacts, responses: &mut PeerResponses) -> Vec<NodeId> {
    let mut etcd_members = Vec::new();
    responses.retain(|id, response| {
        let is_etcd = !facts.policy().has_only_etcdd && is_unsupported(response);
        etcd_members.extend(is_etcd.then_some(*id));
        !is_etcd
    });
    etcd_members
}

/// Returns the etcd members' `HashKV` results that can be compared with the etcdd members' hashes.
///
/// `HashKV` does not wait for a Raft index, so an etcd member may not have applied the latest
/// compaction yet. It may also have applied a later compaction, and return the hash of that one. So
/// a result is usable only if its compacted revision equals the leader's, both `before` and
/// `after`.
pub(super) fn comparable_etcd_hashes(
    before: LeaderPosition,
    after: LeaderPosition,
    hashes: &[(NodeId, HashReport)],
) -> Vec<(NodeId, HashReport)> {
    let is_comparable = |report: &HashReport| {
        report.compacted == before.compacted && after.compacted == before.compacted
    };
    let usable = hashes.iter().filter(|(_, report)| is_comparable(report));
    // etcd hashes at the requested revision or fails. Before 3.6, its response omits the revision.
    usable.map(|&(id, report)| (id, HashReport { revision: before.revision, ..report })).collect()
}

/// Drops the etcd hashes whose mismatch may be caused by a running compaction.
///
/// If no key exists at the hashed revision (`has_keys` is false), etcd's hash includes the key
/// versions that its compaction has not removed yet. Such a hash is retained only if it equals an
/// etcdd member's hash, so that a learner can still be promoted.
pub(super) fn drop_unstable_hashes(
    mut etcd_hashes: Vec<(NodeId, HashReport)>,
    etcdd_hashes: &[(NodeId, HashReport)],
    has_keys: bool,
) -> Vec<(NodeId, HashReport)> {
    etcd_hashes.retain(|(_, report)| {
        let is_equal = etcdd_hashes.iter().any(|(_, other)| other.hash == report.hash);
        has_keys || report.compacted <= 0 || is_equal
    });
    etcd_hashes
}

/// Returns the fingerprints of the comparable members, and the IDs of the corrupt members.
///
/// If a response has a different revision or compacted revision than the leader, either that member
/// or the leader is corrupt. But during writes, these revisions depend on when each member hashed,
/// so two intact members can respond differently. The result is then [`UNKNOWN_MEMBER`] instead of
/// a specific member.
pub(super) fn evaluate(
    before: LeaderPosition,
    after: LeaderPosition,
    hashes: &[(NodeId, HashReport)],
    members: &Members,
) -> (Fingerprints, Vec<NodeId>) {
    let fingerprint = |&(id, report): &_| Some((id, Fingerprint::between(before, after, report)?));
    let fingerprints: Fingerprints = hashes.iter().filter_map(fingerprint).collect();
    let corrupt = find_outliers(&fingerprints, members);
    let is_misaligned = |fingerprint: &Fingerprint| {
        fingerprint.is_ahead
            || fingerprint.revision != before.revision
            || fingerprint.compacted != before.compacted
    };
    let is_uncertain =
        before.may_have_writes_until(after) && fingerprints.values().any(is_misaligned);
    (fingerprints, if is_uncertain && !corrupt.is_empty() { vec![UNKNOWN_MEMBER] } else { corrupt })
}

/// Returns the members whose fingerprint differs from that of a majority of the voters, or
/// [`UNKNOWN_MEMBER`] if the fingerprints differ and none has a majority. Learners do not count
/// toward the majority, because a corrupt leader may have sent its data to any number of them.
pub(super) fn find_outliers(fingerprints: &Fingerprints, members: &Members) -> Vec<NodeId> {
    let has_majority = |candidate: &&Fingerprint| {
        members.is_majority(|id| fingerprints.get(&id) == Some(*candidate))
    };
    let majority = fingerprints
        .values()
        .find(|candidate| has_majority(candidate) || injected_bug!(FirstHashTrusted));
    let reference = majority.or_else(|| fingerprints.values().next());
    let outliers = fingerprints.iter().filter(|(_, fingerprint)| Some(*fingerprint) != reference);
    let outliers: Vec<NodeId> = outliers.map(|(id, _)| *id).collect();
    if outliers.is_empty() || majority.is_some() { outliers } else { vec![UNKNOWN_MEMBER] }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTACT: HashReport = HashReport { hash: 1, revision: 10, compacted: 3, newest: 10 };

    const BEFORE: LeaderPosition = LeaderPosition {
        revision: 10,
        compacted: 3,
        replacements: 0,
        applied: Index(20),
        writes_blocked: false,
    };

    /// Returns the members reported as corrupt, given the hashes of voters 1, 2 and 3, and learner
    /// 4. The leader is at revision 10 before the members hash, and at `revision` afterwards.
    fn corrupt_members_at(revision: i64, hashes: &[HashReport]) -> Vec<u64> {
        corrupt_members_between(BEFORE, LeaderPosition { revision, compacted: 5, ..BEFORE }, hashes)
    }

    fn corrupt_members_between(
        before: LeaderPosition,
        after: LeaderPosition,
        hashes: &[HashReport],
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
            (12, HashReport { hash: 2, ..INTACT }),
            (10, HashReport { compacted: 2, ..INTACT }),
            (10, HashReport { compacted: 6, ..INTACT }),
            (10, HashReport { revision: 9, ..INTACT }),
            (10, HashReport { newest: 11, ..INTACT }),
        ] {
            let corrupt = |hashes: &[HashReport]| corrupt_members_at(revision, hashes);
            assert_eq!(corrupt(&[other, INTACT, INTACT]), [1]);
            assert_eq!(corrupt(&[INTACT, INTACT, other]), [3]);
            assert_eq!(corrupt(&[INTACT, other]), [0]);
            assert_eq!(corrupt(&[INTACT, INTACT, other, other]), [3, 4]);
            assert_eq!(corrupt(&[INTACT, INTACT, INTACT, other]), [4]);
        }
    }

    #[test]
    fn an_etcd_hash_counts_only_without_a_concurrent_compaction() {
        let comparable = |compacted, report: HashReport| {
            comparable_etcd_hashes(
                BEFORE,
                LeaderPosition { compacted, ..BEFORE },
                &[(NodeId(1), report)],
            )
        };
        assert_eq!(comparable(3, HashReport { revision: 0, ..INTACT }), [(NodeId(1), INTACT)]);
        assert!(comparable(3, HashReport { compacted: 2, ..INTACT }).is_empty());
        assert!(comparable(10, INTACT).is_empty());
    }

    #[test]
    fn a_differing_etcd_hash_is_ignored_after_compacting_an_empty_keyspace() {
        let is_retained = |report: HashReport, has_keys: bool| {
            !drop_unstable_hashes(vec![(NodeId(2), report)], &[(NodeId(1), INTACT)], has_keys)
                .is_empty()
        };
        let other = HashReport { hash: 2, ..INTACT };
        assert!(!is_retained(other, false));
        assert!(is_retained(other, true));
        assert!(is_retained(INTACT, false));
        assert!(is_retained(HashReport { compacted: -1, ..other }, false));
    }

    #[test]
    fn revision_mismatches_during_writes_blame_no_intact_member() {
        // The leader has lost its latest write. Only member 2 hashed late enough to report a higher
        // revision than the leader.
        let ahead = HashReport { newest: 13, ..INTACT };
        assert_eq!(corrupt_members_at(12, &[INTACT, ahead, INTACT]), [0]);
        // The leader has an extra write. The learner hashed before it reached the revision.
        let extra = HashReport { hash: 2, ..INTACT };
        let early = HashReport { revision: 9, ..INTACT };
        assert_eq!(corrupt_members_at(12, &[extra, INTACT, INTACT, early]), [0]);
    }

    #[test]
    fn a_write_missing_only_on_the_leader_blames_no_intact_member() {
        // Only the second member hashed after applying the entry.
        let hashes = [INTACT, HashReport { newest: 11, ..INTACT }, INTACT];
        let after = LeaderPosition { applied: Index(21), ..BEFORE };
        assert_eq!(corrupt_members_between(BEFORE, after, &hashes), [0]);
        // The alarm blocks writes, so the second member must have created that revision on its own.
        let blocked = |position| LeaderPosition { writes_blocked: true, ..position };
        assert_eq!(corrupt_members_between(blocked(BEFORE), blocked(after), &hashes), [2]);
    }

    #[test]
    fn a_compaction_missing_only_on_the_leader_blames_no_intact_member() {
        let after = LeaderPosition { applied: Index(21), ..BEFORE };
        // The leader has lost a compaction (to revision 4), or has refused one (to revision 2)
        // because it had wrongly compacted further.
        for compacted in [4, 2] {
            let hashes = [INTACT, HashReport { hash: 2, compacted, ..INTACT }, INTACT];
            assert_eq!(corrupt_members_between(BEFORE, after, &hashes), [0]);
        }
    }

    #[test]
    fn later_revisions_and_missing_responses_are_not_mismatches() {
        let later = HashReport { newest: 12, ..INTACT };
        let compacted = HashReport { hash: 2, compacted: 5, ..INTACT };
        for hashes in [&[][..], &[INTACT], &[INTACT, later, compacted]] {
            assert!(corrupt_members_at(12, hashes).is_empty(), "{hashes:?}");
        }
    }
}
