//! Compares the stored keyspaces of all members at the leader's newest revision.
//!
//! etcd gives no samples, so in an open cluster it is asked for the hash of `HashKV` instead.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem;

use proto::etcdserverpb::AlarmType;
use proto::etcdserverpb::alarm_request::AlarmAction;
use state::Members;
use tracing::{info, warn};
use units::{NodeId, planted};

use super::alarms::PendingAlarms;
use super::verdict::{
    LeaderPosition, UNKNOWN, collect_hashes, comparable_etcd_hashes, drop_unstable_hashes,
    evaluate, take_etcd_members,
};
use crate::broadcast::Broadcast;
use crate::effect::{Task, TaskId};
use crate::error::TaskError;
use crate::facts::{LeaderTimer, UpkeepFacts};
use crate::io::TaskIo;
use crate::mark::corrupt_alarm;
use crate::peer_rpc::{CheckHashRequest, Hashed, PeerRequest};

/// How often a check compares again to find the member that differs. An election or a repair can
/// spoil a comparison.
const RETRIES_MAX: usize = 3;

/// The members that have answered a check, if all of them agree and include a majority of the
/// voters, and there is no alarm CORRUPT. Otherwise it is empty.
type CheckResult = Result<Vec<NodeId>, TaskError>;

/// The regular checks, and those that a promotion or a checkpoint requests. One runs at a time.
#[derive(Default)]
pub(crate) struct KeyspaceChecks {
    timer: LeaderTimer,
    is_requested: bool,
    /// The result of the requested check.
    take_result: Option<CheckResult>,
    /// The comparison with which a check begins.
    first: Option<FirstComparison>,
    /// The search for the member that differs, if that comparison has named [`UNKNOWN`].
    search: Option<CorruptMemberSearch>,
    /// The proposal that clears the alarm for [`UNKNOWN`].
    clearing: Option<TaskId>,
}

struct FirstComparison {
    comparison: HashComparison,
    is_requested: bool,
    /// Whether the alarm for [`UNKNOWN`] was raised before.
    was_raised: bool,
    replacements: u64,
}

/// The alarm for [`UNKNOWN`] has stopped the writes, so all intact members give the same answer.
/// That alarm is cleared once the differing ones among the suspects have their own alarms or are
/// repaired, because it would otherwise outlast their repair.
struct CorruptMemberSearch {
    suspects: Vec<NodeId>,
    /// The number of replacements before the difference was found.
    replacements: u64,
    retries: usize,
    comparison: Option<HashComparison>,
}

impl KeyspaceChecks {
    /// Requests a check that begins after this call.
    pub(crate) fn request(&mut self) {
        self.is_requested = true;
    }

    /// Waits for the result of the requested check.
    pub(crate) fn take_result(&mut self) -> Option<CheckResult> {
        self.take_result.take()
    }

    pub(crate) fn advance(&mut self, io: &mut TaskIo, facts: &UpkeepFacts) -> Option<()> {
        if let Some(task) = self.clearing {
            if let Err(error) = io.result(task)? {
                warn!("error" = %error, "failed to check hash KV");
            }
            self.clearing = None;
        } else if let Some(first) = &mut self.first {
            let findings = first.comparison.wait(io, facts)?;
            let first = self.first.take()?;
            let confirmed = findings.map(|findings| self.conclude(io, facts, &first, findings));
            match confirmed {
                _ if first.is_requested => self.take_result = Some(confirmed),
                Err(error) => warn!("error" = %error, "failed to check hash KV"),
                Ok(_) => {}
            }
        } else if let Some(search) = &mut self.search {
            if let Some(comparison) = &mut search.comparison {
                match comparison.wait(io, facts)? {
                    Ok(findings) if search.is_resolved_by(&findings, facts) => {
                        self.clearing = clear_unknown_alarm(io)
                    }
                    Ok(_) => {}
                    Err(error) => warn!("error" = %error, "failed to find the member that differs"),
                }
                search.comparison = None;
            } else if search.retries == RETRIES_MAX || !facts.has_alarm(UNKNOWN) {
                self.search = None;
            } else if facts.is_in_repair {
                return None;
            } else {
                search.retries += 1;
                search.comparison = Some(HashComparison::start(io));
            }
        } else {
            let is_requested = mem::take(&mut self.is_requested);
            if !is_requested {
                self.timer.wait(io, facts, facts.config.checks.keyspace)?;
            }
            let (was_raised, replacements) = (facts.has_alarm(UNKNOWN), facts.replacements);
            let comparison = HashComparison::start(io);
            self.first =
                Some(FirstComparison { comparison, is_requested, was_raised, replacements });
        }
        Some(())
    }

    /// Acts on the first comparison of a check. Returns the members that it confirms.
    fn conclude(
        &mut self,
        io: &mut TaskIo,
        facts: &UpkeepFacts,
        first: &FirstComparison,
        findings: ComparisonFindings,
    ) -> Vec<NodeId> {
        let all_members: Vec<NodeId> = findings.members.current.keys().copied().collect();
        if first.was_raised && findings.explains_mismatch(&all_members) {
            self.clearing = clear_unknown_alarm(io);
        } else if !first.was_raised && findings.corrupt == [UNKNOWN] {
            let (suspects, replacements) = (findings.compared.clone(), first.replacements);
            self.search =
                Some(CorruptMemberSearch { suspects, replacements, retries: 0, comparison: None });
        }
        let is_confirmed = findings.corrupt.is_empty()
            && findings.members.is_majority(|id| findings.compared.contains(&id))
            && !facts.state.alarms.any(AlarmType::Corrupt);
        if is_confirmed { findings.compared } else { Vec::new() }
    }
}

impl CorruptMemberSearch {
    fn is_resolved_by(&self, findings: &ComparisonFindings, facts: &UpkeepFacts) -> bool {
        let is_repaired = facts.replacements != self.replacements;
        is_repaired && findings.all_match(&self.suspects)
            || findings.explains_mismatch(&self.suspects)
    }
}

fn clear_unknown_alarm(io: &mut TaskIo) -> Option<TaskId> {
    Some(io.propose_urgently(corrupt_alarm(AlarmAction::Deactivate, UNKNOWN)))
}

/// Asks all members for a hash of their keyspaces, and raises the alarm if the hashes differ.
enum HashComparison {
    Starting(TaskId),
    Hashing(CollectedHashes, Broadcast),
    QueryingEtcd(CollectedHashes, Broadcast),
    /// Afterwards this member has applied every entry that another one had applied for its hash.
    Linearizing(CollectedHashes, TaskId),
    ReadingState(CollectedHashes, TaskId),
    RaisingAlarms(Arc<Members>, PendingAlarms),
}

/// What a comparison has gathered.
#[derive(Clone)]
struct CollectedHashes {
    before: LeaderPosition,
    /// Whether a key existed at that moment.
    has_keys: bool,
    members: Arc<Members>,
    hashes: Vec<(NodeId, Hashed)>,
    /// The hashes of members that give no samples.
    etcd_hashes: Vec<(NodeId, Hashed)>,
}

impl HashComparison {
    fn start(io: &mut TaskIo) -> Self {
        Self::Starting(io.run(Task::ReportState))
    }

    /// Waits until the comparison has ended.
    fn wait(
        &mut self,
        io: &mut TaskIo,
        facts: &UpkeepFacts,
    ) -> Option<Result<ComparisonFindings, TaskError>> {
        loop {
            let next = match self {
                Self::Starting(task) => io.result(*task)?.map(|_| {
                    let (before, members) =
                        (LeaderPosition::of(facts), Arc::clone(&facts.state.members));
                    let (index, revision) = (facts.state.applied.index.0, before.revision);
                    let index = if planted!(HashBeforeApplied) { 0 } else { index };
                    let request = CheckHashRequest {
                        check_id: io.next_id(),
                        index,
                        revision,
                        is_compaction: false,
                    };
                    let broadcast =
                        Broadcast::start(io, facts.members(), PeerRequest::CheckHash(request));
                    let (has_keys, hashes, etcd_hashes) = (facts.has_keys, Vec::new(), Vec::new());
                    Self::Hashing(
                        CollectedHashes { before, has_keys, members, hashes, etcd_hashes },
                        broadcast,
                    )
                }),
                Self::Hashing(round, broadcast) => {
                    let (mut responses, revision) = (broadcast.wait(io)?, round.before.revision);
                    let etcd_members = take_etcd_members(facts, &mut responses);
                    round.hashes = collect_hashes(io.node, revision, responses);
                    let broadcast = Broadcast::start(io, etcd_members, PeerRequest::Hash(revision));
                    Ok(Self::QueryingEtcd(round.clone(), broadcast))
                }
                Self::QueryingEtcd(round, broadcast) => {
                    round.etcd_hashes =
                        collect_hashes(io.node, round.before.revision, broadcast.wait(io)?);
                    Ok(Self::Linearizing(round.clone(), io.run(Task::Linearize)))
                }
                Self::Linearizing(round, task) => io
                    .result(*task)?
                    .map(|_| Self::ReadingState(round.clone(), io.run(Task::ReportState))),
                Self::ReadingState(round, task) => io.result(*task)?.map(|_| {
                    let CollectedHashes { before, has_keys, members, mut hashes, etcd_hashes } =
                        round.clone();
                    let after = LeaderPosition::of(facts);
                    let etcd_hashes = drop_unstable_hashes(
                        comparable_etcd_hashes(before, after, &etcd_hashes),
                        &hashes,
                        has_keys,
                    );
                    hashes.extend(etcd_hashes);
                    let verdict = evaluate(before, after, &hashes, &members);
                    Self::RaisingAlarms(
                        members,
                        PendingAlarms::new(before, verdict, "found hash mismatch"),
                    )
                }),
                Self::RaisingAlarms(members, alarms) => {
                    alarms.raise_all(io, facts)?;
                    let compared: Vec<NodeId> = alarms.contents.keys().copied().collect();
                    let peers = compared.iter().filter(|id| **id != io.node).count();
                    info!("number-of-peers-checked" = peers, "finished peer corruption check");
                    let (corrupt, alarmed) = (alarms.corrupt.clone(), alarms.alarmed.clone());
                    let members = Arc::clone(members);
                    return Some(Ok(ComparisonFindings { members, compared, corrupt, alarmed }));
                }
            };
            match next {
                Ok(next) => *self = next,
                Err(error) => return Some(Err(error)),
            }
        }
    }
}

/// The result of one comparison.
struct ComparisonFindings {
    members: Arc<Members>,
    /// The members whose hashes were compared.
    compared: Vec<NodeId>,
    /// The members that differ, or [`UNKNOWN`].
    corrupt: Vec<NodeId>,
    /// The named members that have an alarm.
    alarmed: Vec<NodeId>,
}

impl ComparisonFindings {
    /// Whether all these members have answered, and no member differs.
    fn all_match(&self, suspects: &[NodeId]) -> bool {
        self.corrupt.is_empty() && self.covers(suspects)
    }

    /// Whether all these members have answered, some member differs from a majority, and each such
    /// member has an alarm.
    fn explains_mismatch(&self, suspects: &[NodeId]) -> bool {
        let has_culprit = !self.corrupt.is_empty() && self.corrupt != [UNKNOWN];
        has_culprit && self.alarmed == self.corrupt && self.covers(suspects)
    }

    fn covers(&self, suspects: &[NodeId]) -> bool {
        suspects.iter().all(|id| self.compared.contains(id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mismatch_is_explained_only_if_all_suspects_were_compared() {
        let ids = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<Vec<_>>();
        let explained = |compared, corrupt, alarmed| {
            let (compared, corrupt, alarmed) = (ids(compared), ids(corrupt), ids(alarmed));
            let findings =
                ComparisonFindings { members: Arc::default(), compared, corrupt, alarmed };
            (findings.explains_mismatch(&ids(&[1, 2])), findings.all_match(&ids(&[1, 2])))
        };
        assert_eq!(explained(&[1, 2, 3], &[2], &[2]), (true, false));
        assert_eq!(explained(&[1, 2], &[], &[]), (false, true));
        assert_eq!(explained(&[1, 2, 3], &[0], &[0]), (false, false));
        assert_eq!(explained(&[1, 2, 3, 4, 5], &[2, 3], &[2]), (false, false));
        assert_eq!(explained(&[1, 3, 4, 5], &[3], &[3]), (false, false));
        assert_eq!(explained(&[1, 3], &[], &[]), (false, false));
    }
}
