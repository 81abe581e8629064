//! Decides from the hashes of members which of them differ.

use alloc::collections::BTreeMap;
use alloc::vec;
use alloc::vec::Vec;

use proto::etcdserverpb::AlarmType;
use state::Members;
use tracing::warn;
use units::{Index, NodeId, planted};

use crate::broadcast::{Answers, is_unknown};
use crate::error::TaskError;
use crate::facts::Facts;
use crate::question::{Answer, Hashed};

/// The member in an alarm if no majority has the same data, as in etcd. It is also used if the
/// answers depend on timing; see [`evaluate`].
pub(super) const UNKNOWN: NodeId = NodeId(0);

/// The content of each member whose hash can be compared.
pub(super) type Contents = BTreeMap<NodeId, Content>;

/// The revisions of this member at one moment.
#[derive(Clone, Copy)]
pub(super) struct Moment {
    pub(super) revision: i64,
    compacted: i64,
    /// See [`Facts::replacements`].
    pub(super) replacements: u64,
    applied: Index,
    /// Whether the alarm CORRUPT is raised, so that no entry changes a key.
    is_stopped: bool,
}

impl Moment {
    pub(super) fn of(facts: &Facts) -> Self {
        let (snapshot, replacements) = (&facts.state.snapshot, facts.replacements);
        Self {
            revision: snapshot.revision().0,
            compacted: snapshot.compacted().0,
            replacements,
            applied: facts.state.applied.index,
            is_stopped: facts.state.alarms.any(AlarmType::Corrupt),
        }
    }

    /// Whether intact members can have written or compacted until a later moment. This member's
    /// own revision does not decide that, because its data can be the wrong one.
    fn may_have_writes_until(self, later: Self) -> bool {
        let is_stopped = self.is_stopped && later.is_stopped;
        self.revision != later.revision || self.applied != later.applied && !is_stopped
    }
}

/// The part of an answer that is the same on all intact members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Content {
    pub(super) hash: u32,
    pub(super) revision: i64,
    pub(super) compacted: i64,
    /// Whether the member has a revision that the same entries have not made on the leader.
    is_ahead: bool,
}

impl Content {
    pub(super) fn of(Hashed { hash, revision, compacted, .. }: Hashed) -> Self {
        let hash = if planted!(HashesIgnored) { 0 } else { hash };
        Self { hash, revision, compacted, is_ahead: false }
    }

    /// The content of a member that has hashed between these two moments. Returns `None` if a
    /// compaction between them has changed the hash.
    fn between(before: Moment, after: Moment, hashed: Hashed) -> Option<Self> {
        let is_overtaken =
            before.compacted < hashed.compacted && hashed.compacted <= after.compacted;
        let is_ahead = hashed.newest > after.revision;
        (!is_overtaken || planted!(CompactedHashCompared))
            .then_some(Self { is_ahead, ..Self::of(hashed) })
    }
}

/// The hashes among the answers to a sample of this revision. Logs the other answers.
pub(super) fn hashes(node: NodeId, revision: i64, answers: Answers) -> Vec<(NodeId, Hashed)> {
    let hash = |(id, answer): (NodeId, Result<Answer, TaskError>)| {
        if let Ok(Answer::Hashed(hashed)) = answer {
            return Some((id, hashed));
        }
        warn!(
            "local-member-id" = %node,
            "requested-revision" = revision,
            "remote-peer-id" = %id,
            "error" = %answer.err().unwrap_or(TaskError::UnexpectedAnswer),
            "failed hash kv request"
        );
        None
    };
    answers.into_iter().filter_map(hash).collect()
}

/// Removes the members that give no samples because they run etcd, and returns them.
pub(super) fn take_etcd(facts: &Facts, answers: &mut Answers) -> Vec<NodeId> {
    let mut taken = Vec::new();
    answers.retain(|id, answer| {
        let is_etcd = !facts.policy().has_only_etcdd && is_unknown(answer);
        taken.extend(is_etcd.then_some(*id));
        !is_etcd
    });
    taken
}

/// The answers to `HashKV` that can be compared with the samples between these two moments.
///
/// `HashKV` does not wait for an index, so the member may lack a compaction. After a later
/// compaction, it can answer with the hash that this has left. So only a hash with the leader's
/// unchanged compacted revision proves anything.
pub(super) fn comparable(
    before: Moment,
    after: Moment,
    hashes: &[(NodeId, Hashed)],
) -> Vec<(NodeId, Hashed)> {
    let is_comparable = |hashed: &Hashed| {
        hashed.compacted == before.compacted && after.compacted == before.compacted
    };
    let comparable = hashes.iter().filter(|(_, hashed)| is_comparable(hashed));
    // etcd hashes at the requested revision or refuses. Before 3.6, it does not name the revision.
    comparable.map(|&(id, hashed)| (id, Hashed { revision: before.revision, ..hashed })).collect()
}

/// Removes the hashes of etcd that can differ from all samples only because it is compacting.
///
/// If etcd keeps no key at the revision, it also hashes the versions that its compaction has not
/// removed yet. An equal hash still counts, so that a learner can be promoted.
pub(super) fn settled(
    mut of_etcd: Vec<(NodeId, Hashed)>,
    samples: &[(NodeId, Hashed)],
    has_keys: bool,
) -> Vec<(NodeId, Hashed)> {
    of_etcd.retain(|(_, hashed)| {
        let is_equal = samples.iter().any(|(_, sample)| sample.hash == hashed.hash);
        has_keys || hashed.compacted <= 0 || is_equal
    });
    of_etcd
}

/// Returns the contents of members that have hashed between two moments of the leader, and the
/// members that differ.
///
/// An answer with another revision or compacted revision than the leader's proves a difference
/// from the leader. But during writes it depends on the moment of the hash, so that two intact
/// members can answer differently. Such answers therefore name no member.
pub(super) fn evaluate(
    before: Moment,
    after: Moment,
    hashes: &[(NodeId, Hashed)],
    members: &Members,
) -> (Contents, Vec<NodeId>) {
    let content = |&(id, hashed): &_| Some((id, Content::between(before, after, hashed)?));
    let contents: Contents = hashes.iter().filter_map(content).collect();
    let named = differing(&contents, members);
    let is_off = |content: &Content| {
        content.is_ahead
            || content.revision != before.revision
            || content.compacted != before.compacted
    };
    let is_uncertain = before.may_have_writes_until(after) && contents.values().any(is_off);
    (contents, if is_uncertain && !named.is_empty() { vec![UNKNOWN] } else { named })
}

/// The members whose content differs from that of a majority of the voters, or [`UNKNOWN`] if
/// contents differ and none has a majority. Learners have no vote, because a leader with wrong data
/// can have sent that data to any number of them.
pub(super) fn differing(contents: &Contents, members: &Members) -> Vec<NodeId> {
    let has_majority = |one: &&Content| members.is_majority(|id| contents.get(&id) == Some(*one));
    let majority = contents.values().find(|one| has_majority(one) || planted!(FirstHashTrusted));
    let usual = majority.or_else(|| contents.values().next());
    let others = contents.iter().filter(|(_, content)| Some(*content) != usual);
    let others: Vec<NodeId> = others.map(|(id, _)| *id).collect();
    if others.is_empty() || majority.is_some() { others } else { vec![UNKNOWN] }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTACT: Hashed = Hashed { hash: 1, revision: 10, compacted: 3, newest: 10 };

    const BEFORE: Moment = Moment {
        revision: 10,
        compacted: 3,
        replacements: 0,
        applied: Index(20),
        is_stopped: false,
    };

    /// The members that these answers name among the voters 1, 2 and 3, and the learner 4. The
    /// leader is at revision 10 before the hashes, and at `revision` after them.
    fn named_until(revision: i64, hashes: &[Hashed]) -> Vec<u64> {
        named_between(BEFORE, Moment { revision, compacted: 5, ..BEFORE }, hashes)
    }

    fn named_between(before: Moment, after: Moment, hashes: &[Hashed]) -> Vec<u64> {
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
    fn the_majority_decides_which_member_is_named() {
        for (revision, other) in [
            (12, Hashed { hash: 2, ..INTACT }),
            (10, Hashed { compacted: 2, ..INTACT }),
            (10, Hashed { compacted: 6, ..INTACT }),
            (10, Hashed { revision: 9, ..INTACT }),
            (10, Hashed { newest: 11, ..INTACT }),
        ] {
            let named = |hashes: &[Hashed]| named_until(revision, hashes);
            assert_eq!(named(&[other, INTACT, INTACT]), [1]);
            assert_eq!(named(&[INTACT, INTACT, other]), [3]);
            assert_eq!(named(&[INTACT, other]), [0]);
            assert_eq!(named(&[INTACT, INTACT, other, other]), [3, 4]);
            assert_eq!(named(&[INTACT, INTACT, INTACT, other]), [4]);
        }
    }

    #[test]
    fn a_hash_of_etcd_counts_only_without_a_compaction_in_between() {
        let counted = |compacted, hashed: Hashed| {
            comparable(BEFORE, Moment { compacted, ..BEFORE }, &[(NodeId(1), hashed)])
        };
        assert_eq!(counted(3, Hashed { revision: 0, ..INTACT }), [(NodeId(1), INTACT)]);
        assert!(counted(3, Hashed { compacted: 2, ..INTACT }).is_empty());
        assert!(counted(10, INTACT).is_empty());
    }

    #[test]
    fn another_hash_of_etcd_proves_nothing_after_a_compaction_without_keys() {
        let counts = |hashed: Hashed, has_keys: bool| {
            !settled(vec![(NodeId(2), hashed)], &[(NodeId(1), INTACT)], has_keys).is_empty()
        };
        let other = Hashed { hash: 2, ..INTACT };
        assert!(!counts(other, false));
        assert!(counts(other, true));
        assert!(counts(INTACT, false));
        assert!(counts(Hashed { compacted: -1, ..other }, false));
    }

    #[test]
    fn other_revisions_during_writes_name_no_intact_member() {
        // The leader has lost its newest write. Only the second member has hashed late enough to
        // show it.
        let ahead = Hashed { newest: 13, ..INTACT };
        assert_eq!(named_until(12, &[INTACT, ahead, INTACT]), [0]);
        // The leader has an extra write. The learner has hashed before it had the revision.
        let (extra, early) = (Hashed { hash: 2, ..INTACT }, Hashed { revision: 9, ..INTACT });
        assert_eq!(named_until(12, &[extra, INTACT, INTACT, early]), [0]);
    }

    #[test]
    fn a_write_that_only_the_leader_has_not_made_names_no_intact_member() {
        // Only the second member has hashed after the entry.
        let hashes = [INTACT, Hashed { newest: 11, ..INTACT }, INTACT];
        let after = Moment { applied: Index(21), ..BEFORE };
        assert_eq!(named_between(BEFORE, after, &hashes), [0]);
        // During the alarm, entries are refused, so that member has made the revision alone.
        let stopped = |moment| Moment { is_stopped: true, ..moment };
        assert_eq!(named_between(stopped(BEFORE), stopped(after), &hashes), [2]);
    }

    #[test]
    fn a_compaction_that_only_the_leader_has_not_made_names_no_intact_member() {
        let after = Moment { applied: Index(21), ..BEFORE };
        // The leader has lost the compaction, or has refused it because of a wrong earlier one.
        for compacted in [4, 2] {
            let hashes = [INTACT, Hashed { hash: 2, compacted, ..INTACT }, INTACT];
            assert_eq!(named_between(BEFORE, after, &hashes), [0]);
        }
    }

    #[test]
    fn progress_and_missing_answers_are_no_difference() {
        let (later, compacted) =
            (Hashed { newest: 12, ..INTACT }, Hashed { hash: 2, compacted: 5, ..INTACT });
        for hashes in [&[][..], &[INTACT], &[INTACT, later, compacted]] {
            assert!(named_until(12, hashes).is_empty(), "{hashes:?}");
        }
    }
}
