//! The leader compares the hashes of all members, and raises the alarm CORRUPT if they differ.
//!
//! The alarm stops all writes, so only a proven difference raises it. A member that does not
//! answer, lags, or has compacted in the meantime is skipped. The majority decides which members
//! are named, so the leader can name itself. If a check cannot name a member, it raises the alarm
//! for [`UNKNOWN`]. A later comparison replaces that alarm with one for each differing member.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use node::Urgency;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{AlarmRequest, AlarmType};
use state::{Command, Members};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tracing::{error, info, warn};
use units::{NodeId, Revision};

use crate::error::{Error, TimeoutCause};
use crate::peers::ask::{Answer, Hashed, Question, Sample};
use crate::requests::Proposer;
use crate::upkeep::Upkeep;

/// How long a member may compute a hash. This is enough for tens of gigabytes, and a member whose
/// disk hangs does not prevent all later checks.
const PATIENCE: Duration = Duration::from_secs(1_800);

/// The member in an alarm if no majority has the same data, as in etcd. It is also used if the
/// answers depend on timing; see [`evaluate`].
const UNKNOWN: NodeId = NodeId(0);

/// How often a check compares again to find the member that differs. An election or a repair can
/// spoil a comparison.
const REPETITIONS_MAX: usize = 3;

/// Compares the stored keyspaces at the newest revision. Returns the members that have answered, if
/// all of them agree and include a majority of the voters, and there is no alarm CORRUPT.
pub(crate) async fn check_keyspace(upkeep: &Arc<Upkeep>) -> Result<Vec<NodeId>, Error> {
    let (was_raised, repairs) = (has_alarm(upkeep, UNKNOWN), upkeep.marks.announcements());
    let found = compare_keyspaces(upkeep).await?;
    if was_raised {
        let everyone: Vec<NodeId> = found.members.current.keys().copied().collect();
        if found.has_named_among(&everyone) {
            change_alarm(upkeep, AlarmAction::Deactivate, UNKNOWN).await?;
        }
    } else if found.named == [UNKNOWN] {
        for _ in 0..REPETITIONS_MAX {
            if let Err(error) = explain_alarm(upkeep, &found.answered, repairs).await {
                warn!("error" = %error, "failed to find the member that differs");
            }
        }
    }
    let is_confirmed = found.named.is_empty()
        && found.members.is_majority(|id| found.answered.contains(&id))
        && !upkeep.latest.published().alarms.any(AlarmType::Corrupt);
    Ok(if is_confirmed { found.answered } else { Vec::new() })
}

/// Compares again if the alarm for [`UNKNOWN`] is still raised. It has stopped the writes, so all
/// intact members give the same answer. Clears that alarm once the differing ones among `suspects`
/// have their own alarms or are repaired, because it would otherwise outlast their repair.
///
/// `repairs` is the number of announced repairs before the difference was found.
async fn explain_alarm(
    upkeep: &Arc<Upkeep>,
    suspects: &[NodeId],
    repairs: u64,
) -> Result<(), Error> {
    if !has_alarm(upkeep, UNKNOWN) {
        return Ok(());
    }
    upkeep.repairs.idle().await;
    let found = compare_keyspaces(upkeep).await?;
    let is_repaired = upkeep.marks.announcements() != repairs && found.is_equal_among(suspects);
    if is_repaired || found.has_named_among(suspects) {
        change_alarm(upkeep, AlarmAction::Deactivate, UNKNOWN).await?;
    }
    Ok(())
}

/// The result of one comparison of the keyspaces.
struct Comparison {
    members: Arc<Members>,
    /// The members whose hashes were compared.
    answered: Vec<NodeId>,
    /// See [`differing`].
    named: Vec<NodeId>,
    /// The named members that have an alarm.
    alarmed: Vec<NodeId>,
}

impl Comparison {
    /// Whether all these members have answered, and no member differs.
    fn is_equal_among(&self, suspects: &[NodeId]) -> bool {
        self.named.is_empty() && self.covers(suspects)
    }

    /// Whether all these members have answered, some member differs from a majority, and each such
    /// member has an alarm.
    fn has_named_among(&self, suspects: &[NodeId]) -> bool {
        let has_named = !self.named.is_empty() && self.named != [UNKNOWN];
        has_named && self.alarmed == self.named && self.covers(suspects)
    }

    fn covers(&self, suspects: &[NodeId]) -> bool {
        suspects.iter().all(|id| self.answered.contains(id))
    }
}

/// Asks all members for a hash of their keyspaces, and raises the alarm if the hashes differ.
async fn compare_keyspaces(upkeep: &Arc<Upkeep>) -> Result<Comparison, Error> {
    let before = Progress::of(upkeep);
    let Progress { index, revision, .. } = before;
    let sample = Sample { check: upkeep.ids.draw(), index, revision, of_compaction: false };
    let (hashes, members) = collect(upkeep, sample).await;
    // Afterwards this member has applied every entry that another one had applied for its hash.
    upkeep.requests.linearize(upkeep.config.request_timeout).await?;
    let (contents, named) = evaluate(before, Progress::of(upkeep), hashes, &members);
    let alarmed = raise(upkeep, before, &named, &contents, "found hash mismatch").await;
    let peers = contents.keys().filter(|id| **id != upkeep.latest.identity.node).count();
    info!("number-of-peers-checked" = peers, "finished peer corruption check");
    Ok(Comparison { members, answered: contents.into_keys().collect(), named, alarmed })
}

/// Returns the contents of members that have hashed between two states of the leader, and the
/// members that differ.
///
/// An answer with another revision than the leader's proves a difference from the leader. But
/// during writes it depends on the moment of the hash, so that two intact members can answer
/// differently. Such answers therefore name no member.
fn evaluate(
    before: Progress,
    after: Progress,
    hashes: Vec<(NodeId, Hashed)>,
    members: &Members,
) -> (BTreeMap<NodeId, Content>, Vec<NodeId>) {
    let content = |(id, hashed)| Some((id, Content::between(before, after, hashed)?));
    let contents: BTreeMap<NodeId, Content> = hashes.into_iter().filter_map(content).collect();
    let named = differing(&contents, members);
    let is_apart = |content: &Content| content.is_ahead || content.revision != before.revision;
    let is_uncertain = before.revision != after.revision && contents.values().any(is_apart);
    (contents, if is_uncertain && !named.is_empty() { vec![UNKNOWN] } else { named })
}

/// Compares the hashes of the compactions after `verified`, the newest first, until one differs or
/// is the same on all members. In the latter case, its revision becomes `verified`.
pub(crate) async fn check_compactions(upkeep: &Arc<Upkeep>, verified: &mut Revision) {
    info!("local-member-id" = %upkeep.latest.identity.node, "starting compact hash check");
    let mut revisions = upkeep.hashes.revisions();
    revisions.retain(|revision| *revision > *verified);
    let mut checked = 0_usize;
    for Revision(revision) in revisions {
        checked += 1;
        let before @ Progress { index, .. } = Progress::of(upkeep);
        let sample = Sample { check: upkeep.ids.draw(), index, revision, of_compaction: true };
        let (hashes, members) = collect(upkeep, sample).await;
        let contents = hashes.into_iter().map(|(id, hashed)| (id, Content::of(hashed))).collect();
        let named = differing(&contents, &members);
        if !named.is_empty() {
            raise(upkeep, before, &named, &contents, "Detected compaction hash mismatch").await;
            break;
        }
        let peers = contents.len().saturating_sub(1);
        if contents.len() == members.current.len() {
            info!(
                "number-of-peers-checked" = peers,
                "revision" = revision,
                "successfully checked hash on whole cluster"
            );
            *verified = Revision(revision);
            break;
        }
        warn!(
            "number-of-peers-checked" = peers,
            "revision" = revision,
            "skipped revision in compaction hash check; was not able to check all peers"
        );
    }
    info!("number-of-hashes-checked" = checked, "finished compaction hash check");
}

/// An applied index of this member, with its revisions at that index.
#[derive(Clone, Copy)]
struct Progress {
    index: u64,
    revision: i64,
    compacted: i64,
    /// How many repairs the log has announced.
    repairs: u64,
}

impl Progress {
    fn of(upkeep: &Upkeep) -> Self {
        let repairs = upkeep.marks.announcements();
        let published = upkeep.latest.published();
        let (index, snapshot) = (published.applied.index.0, &published.snapshot);
        Self { index, revision: snapshot.revision().0, compacted: snapshot.compacted().0, repairs }
    }
}

/// The part of an answer that is the same on all intact members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Content {
    hash: u32,
    revision: i64,
    compacted: i64,
    /// Whether the member has a revision that the same entries have not made on the leader.
    is_ahead: bool,
}

impl Content {
    fn of(Hashed { hash, revision, compacted, .. }: Hashed) -> Self {
        Self { hash, revision, compacted, is_ahead: false }
    }

    /// The content of a member that has hashed at an index between these two. Returns `None` if a
    /// compaction between them has changed the hash.
    fn between(before: Progress, after: Progress, hashed: Hashed) -> Option<Self> {
        let is_overtaken =
            before.compacted < hashed.compacted && hashed.compacted <= after.compacted;
        let is_ahead = hashed.newest > after.revision;
        (!is_overtaken).then_some(Self { is_ahead, ..Self::of(hashed) })
    }
}

/// Asks all members at once. Returns the hashes of those that answer, and all members.
async fn collect(upkeep: &Arc<Upkeep>, sample: Sample) -> (Vec<(NodeId, Hashed)>, Arc<Members>) {
    let members = Arc::clone(&upkeep.latest.published().members);
    let mut asking = JoinSet::new();
    for &id in members.current.keys() {
        let upkeep = Arc::clone(upkeep);
        asking.spawn(async move { (id, timeout(PATIENCE, hash_of(&upkeep, id, sample)).await) });
    }
    let mut hashes = Vec::new();
    // A task fails only if the runtime shuts down.
    while let Some(Ok((id, answer))) = asking.join_next().await {
        match answer.unwrap_or(Err(Error::TimedOut(TimeoutCause::Unknown))) {
            Ok(hashed) => hashes.push((id, hashed)),
            Err(error) => warn!(
                "local-member-id" = %upkeep.latest.identity.node,
                "requested-revision" = sample.revision,
                "remote-peer-id" = %id,
                "error" = %error,
                "failed hash kv request"
            ),
        }
    }
    (hashes, members)
}

async fn hash_of(upkeep: &Upkeep, id: NodeId, sample: Sample) -> Result<Hashed, Error> {
    loop {
        let answer = if id == upkeep.latest.identity.node {
            upkeep.sample(sample).await?
        } else {
            upkeep.peers.ask(id, Question::Sample(sample)).await?
        };
        match answer {
            Answer::Hashed(hashed) => return Ok(hashed),
            // The member has waited before it answered, so this loop needs no pause.
            Answer::Pending(_) => {}
            _ => return Err(Error::TimedOut(TimeoutCause::Unknown)),
        }
    }
}

/// The members whose content differs from that of a majority of the voters, or [`UNKNOWN`] if
/// contents differ and none has a majority. Learners have no vote, because a leader with wrong data
/// can have sent that data to any number of them.
fn differing(contents: &BTreeMap<NodeId, Content>, members: &Members) -> Vec<NodeId> {
    let has_majority = |one: &&Content| members.is_majority(|id| contents.get(&id) == Some(*one));
    let majority = contents.values().find(has_majority);
    let usual = majority.or_else(|| contents.values().next());
    let others = contents.iter().filter(|(_, content)| Some(*content) != usual);
    let others: Vec<NodeId> = others.map(|(id, _)| *id).collect();
    if others.is_empty() || majority.is_some() { others } else { vec![UNKNOWN] }
}

/// Logs the difference, and raises the alarm for each named member that has none yet. Returns the
/// named members that have an alarm afterwards.
async fn raise(
    upkeep: &Upkeep,
    before: Progress,
    named: &[NodeId],
    contents: &BTreeMap<NodeId, Content>,
    message: &str,
) -> Vec<NodeId> {
    let mut alarmed = Vec::new();
    for id in named {
        let hashes = contents.iter().map(|(id, Content { hash, revision, compacted, .. })| {
            format!("{id}: hash {hash}, revision {revision}, compact revision {compacted}")
        });
        error!(
            "leader-id" = %upkeep.latest.identity.node,
            "peer-ids" = %id,
            "quorum-exist" = *id != UNKNOWN,
            "hashes" = hashes.collect::<Vec<_>>().join("; "),
            "{message}"
        );
        // This is read before the repairs are counted, because a repair clears the alarm.
        let is_raised = has_alarm(upkeep, *id);
        // An operator may have removed the member and disarmed its alarm while this check ran.
        let members = Arc::clone(&upkeep.latest.published().members);
        let is_outdated = contents.keys().any(|id| members.removed.contains(id));
        // A hash can also be that of data that a repair has replaced since. This member's own
        // repair counts before its announcement, because it changes this member's revision.
        let is_repaired =
            upkeep.repairs.is_running() || upkeep.marks.announcements() != before.repairs;
        if is_outdated || is_repaired {
            continue;
        }
        if !is_raised && let Err(error) = change_alarm(upkeep, AlarmAction::Activate, *id).await {
            warn!("error" = %error, "failed to raise the alarm CORRUPT; the next check retries");
            continue;
        }
        alarmed.push(*id);
    }
    alarmed
}

/// Whether the alarm CORRUPT names this member.
pub(crate) fn has_alarm(upkeep: &Upkeep, id: NodeId) -> bool {
    upkeep
        .latest
        .published()
        .alarms
        .of(AlarmType::Corrupt)
        .iter()
        .any(|alarm| alarm.member_id == id.0)
}

async fn change_alarm(upkeep: &Upkeep, action: AlarmAction, id: NodeId) -> Result<(), Error> {
    let (action, alarm) = (action.into(), AlarmType::Corrupt.into());
    let alarm = Some(AlarmRequest { action, member_id: id.0, alarm });
    let command = Command { alarm, ..Command::default() };
    upkeep.requests.propose(command, Urgency::Urgent, Proposer::AnyLeader).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTACT: Hashed = Hashed { hash: 1, revision: 10, compacted: 3, newest: 10 };

    /// The members that these answers name among the voters 1, 2 and 3, and the learner 4. The
    /// leader is at revision 10 before the hashes, and at `revision` after them.
    fn named_until(revision: i64, hashes: &[Hashed]) -> Vec<u64> {
        let before = Progress { index: 20, revision: 10, compacted: 3, repairs: 0 };
        let after = Progress { index: 23, revision, compacted: 5, repairs: 0 };
        let mut members = Members::default();
        for id in 1..=4 {
            let (peer_urls, client_urls, name) = Default::default();
            let member = state::Member { id, is_learner: id == 4, peer_urls, client_urls, name };
            members.current.insert(NodeId(id), member);
        }
        let hashes = (1..).map(NodeId).zip(hashes.iter().copied()).collect();
        evaluate(before, after, hashes, &members).1.iter().map(|id| id.0).collect()
    }

    #[test]
    fn the_majority_decides_which_member_is_named() {
        for (revision, other) in [
            (12, Hashed { hash: 2, ..INTACT }),
            (12, Hashed { compacted: 2, ..INTACT }),
            (12, Hashed { compacted: 6, ..INTACT }),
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
    fn a_difference_is_explained_only_by_answers_of_all_suspects() {
        let ids = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<Vec<_>>();
        let explained = |answered, named, alarmed| {
            let (answered, named, alarmed) = (ids(answered), ids(named), ids(alarmed));
            let found = Comparison { members: Arc::default(), answered, named, alarmed };
            (found.has_named_among(&ids(&[1, 2])), found.is_equal_among(&ids(&[1, 2])))
        };
        assert_eq!(explained(&[1, 2, 3], &[2], &[2]), (true, false));
        assert_eq!(explained(&[1, 2], &[], &[]), (false, true));
        assert_eq!(explained(&[1, 2, 3], &[0], &[0]), (false, false));
        assert_eq!(explained(&[1, 2, 3, 4, 5], &[2, 3], &[2]), (false, false));
        assert_eq!(explained(&[1, 3, 4, 5], &[3], &[3]), (false, false));
        assert_eq!(explained(&[1, 3], &[], &[]), (false, false));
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
