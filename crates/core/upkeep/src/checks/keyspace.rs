//! The leader's periodic corruption check: compares the keyspace hashes of all members at the
//! leader's latest revision, and raises the CORRUPT alarm on a mismatch.
//!
//! If the hashes do not show which member is corrupt, the alarm is raised for [`UNKNOWN`], and the
//! comparison is retried. etcd members do not implement `PeerRequest::CheckHash`, so they are sent
//! `HashKV` instead.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem;

use proto::etcdserverpb::AlarmType;
use proto::etcdserverpb::alarm_request::AlarmAction;
use state::Members;
use tracing::{info, warn};
use units::{NodeId, injected_bug};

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

/// How often a check retries the comparison to identify the corrupt member. An election or a repair
/// can invalidate a comparison.
const RETRIES_MAX: usize = 3;

/// The members that a check has verified. The list is empty unless all compared members match, they
/// include a majority of the voters, and no CORRUPT alarm is active.
type CheckResult = Result<Vec<NodeId>, TaskError>;

/// The state machine that runs the periodic checks, and those requested before a learner promotion
/// or a checkpoint. One check runs at a time.
#[derive(Default)]
pub(crate) struct KeyspaceChecks {
    timer: LeaderTimer,
    is_requested: bool,
    /// The result of the requested check.
    take_result: Option<CheckResult>,
    /// The initial comparison of the running check.
    first: Option<FirstComparison>,
    /// The search for the corrupt member, if the initial comparison reported [`UNKNOWN`].
    search: Option<CorruptMemberSearch>,
    /// The proposal that clears the alarm for [`UNKNOWN`].
    clearing: Option<TaskId>,
}

struct FirstComparison {
    comparison: HashComparison,
    is_requested: bool,
    /// Whether the alarm for [`UNKNOWN`] was already active when the check started.
    was_raised: bool,
    replacements: u64,
}

/// The comparisons that follow an alarm for [`UNKNOWN`], to identify the corrupt member.
///
/// That alarm has stopped all writes, so all intact members now report the same hash. It is cleared
/// once each corrupt suspect has its own alarm or is repaired, because it would otherwise stay
/// active after the repair.
struct CorruptMemberSearch {
    suspects: Vec<NodeId>,
    /// The value of [`UpkeepFacts::replacements`] before the mismatch was found.
    replacements: u64,
    retries: usize,
    comparison: Option<HashComparison>,
}

impl KeyspaceChecks {
    /// Requests a check that starts after this call.
    pub(crate) fn request(&mut self) {
        self.is_requested = true;
    }

    /// Takes the result of the requested check. Returns `None` until that check has finished.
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

    /// Acts on the initial comparison of a check. Returns the members that it has verified.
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

/// One comparison: requests a keyspace hash from every member, and raises the alarm if the hashes
/// differ.
enum HashComparison {
    Starting(TaskId),
    Hashing(CollectedHashes, Broadcast),
    QueryingEtcd(CollectedHashes, Broadcast),
    /// Waiting for a read index, so that this member has applied every entry that a peer had
    /// applied when it hashed.
    Linearizing(CollectedHashes, TaskId),
    ReadingState(CollectedHashes, TaskId),
    RaisingAlarms(Arc<Members>, PendingAlarms),
}

/// The hashes collected by one comparison, and the leader's state before it requested them.
#[derive(Clone)]
struct CollectedHashes {
    before: LeaderPosition,
    /// Whether any key existed at the time of `before`.
    has_keys: bool,
    members: Arc<Members>,
    hashes: Vec<(NodeId, Hashed)>,
    /// The `HashKV` results of the etcd members.
    etcd_hashes: Vec<(NodeId, Hashed)>,
}

impl HashComparison {
    fn start(io: &mut TaskIo) -> Self {
        Self::Starting(io.run(Task::ReportState))
    }

    /// Drives the comparison. Returns `None` until it has finished.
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
                    let index = if injected_bug!(HashBeforeApplied) { 0 } else { index };
                    let check_id = io.next_id();
                    let request =
                        CheckHashRequest { check_id, index, revision, is_compaction: false };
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
    /// The members found to be corrupt, or [`UNKNOWN`].
    corrupt: Vec<NodeId>,
    /// The corrupt members for which the alarm is active.
    alarmed: Vec<NodeId>,
}

impl ComparisonFindings {
    /// Returns whether all suspects were compared, and no member differs.
    fn all_match(&self, suspects: &[NodeId]) -> bool {
        self.corrupt.is_empty() && self.covers(suspects)
    }

    /// Returns whether all suspects were compared, at least one member differs from the majority,
    /// and every such member has an alarm.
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
