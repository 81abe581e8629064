//! The leader's periodic corruption check: compares the keyspace hashes of all members at the
//! leader's latest revision, and raises the CORRUPT alarm on a mismatch.
//!
//! If the hashes do not show which member is corrupt, the alarm is raised for [`UNKNOWN_MEMBER`]
//! (member ID 0), and the comparison is retried. etcd members do not implement
//! `PeerRequest::CheckHash`, so they are sent `HashKV` instead.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem;

use proto::etcdserverpb::AlarmType;
use proto::etcdserverpb::alarm_request::AlarmAction;
use state::Members;
use tracing::{info, warn};
use units::{NodeId, injected_bug};

use super::alarms::PendingAlarms;
use super::evaluation::{
    LeaderPosition, UNKNOWN_MEMBER, collect_hashes, comparable_etcd_hashes, drop_unstable_hashes,
    evaluate, take_etcd_members,
};
use crate::broadcast::Broadcast;
use crate::effect::{Task, TaskId};
use crate::error::TaskError;
use crate::facts::{LeaderTimer, UpkeepFacts};
use crate::io::TaskIo;
use crate::mark::corrupt_alarm;
use crate::peer_rpc::{CheckHashRequest, HashReport, PeerRequest};

/// The maximum number of additional comparisons that a check runs to identify the corrupt member.
/// One may not be enough, because an election or a repair can invalidate a comparison.
const RETRIES_MAX: usize = 3;

/// The members that a check has verified. The list is empty unless all compared members match, the
/// compared members include a majority of the voters, and no CORRUPT alarm is active.
type CheckResult = Result<Vec<NodeId>, TaskError>;

/// The state machine that runs corruption checks, one at a time. A check runs periodically, and on
/// request: before a learner is promoted, and before a checkpoint of the state is saved to
/// PostgreSQL.
#[derive(Default)]
pub(crate) struct KeyspaceChecks {
    timer: LeaderTimer,
    is_requested: bool,
    /// The result of the requested check.
    result: Option<CheckResult>,
    /// The initial comparison of the running check.
    initial: Option<InitialComparison>,
    /// The search for the corrupt member, if the initial comparison reported [`UNKNOWN_MEMBER`].
    search: Option<CorruptMemberSearch>,
    /// The proposal that clears the alarm for [`UNKNOWN_MEMBER`].
    clear_proposal: Option<TaskId>,
}

/// The first comparison of a check, and the conditions under which it started.
struct InitialComparison {
    comparison: HashComparison,
    is_requested: bool,
    /// Whether the alarm for [`UNKNOWN_MEMBER`] was already active when the check started.
    had_unknown_alarm: bool,
    replacements: u64,
}

/// The comparisons that follow an alarm for [`UNKNOWN_MEMBER`], to identify the corrupt member.
///
/// That alarm has stopped all writes, so all intact members report the same hash. A repair clears
/// only the repaired member's own alarm, so the search must clear the alarm for [`UNKNOWN_MEMBER`].
/// It does so once each corrupt suspect has its own alarm, or has been repaired.
struct CorruptMemberSearch {
    /// The members whose hashes the initial comparison covered.
    suspects: Vec<NodeId>,
    /// The value of [`UpkeepFacts::replacements`] before the mismatch was found. That counter
    /// increases with each repair.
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
        self.result.take()
    }

    /// Takes one step of the running check, or starts a check that is due or requested.
    pub(crate) fn advance(&mut self, io: &mut TaskIo, facts: &UpkeepFacts) -> Option<()> {
        if let Some(task) = self.clear_proposal {
            if let Err(error) = io.result(task)? {
                warn!("error" = %error, "failed to check hash KV");
            }
            self.clear_proposal = None;
        } else if let Some(initial) = &mut self.initial {
            let findings = initial.comparison.wait(io, facts)?;
            let initial = self.initial.take()?;
            let verified = findings.map(|findings| self.conclude(io, facts, &initial, findings));
            match verified {
                _ if initial.is_requested => self.result = Some(verified),
                Err(error) => warn!("error" = %error, "failed to check hash KV"),
                Ok(_) => {}
            }
        } else if let Some(search) = &mut self.search {
            if let Some(comparison) = &mut search.comparison {
                match comparison.wait(io, facts)? {
                    Ok(findings) if search.is_resolved_by(&findings, facts) => {
                        self.clear_proposal = clear_unknown_alarm(io)
                    }
                    Ok(_) => {}
                    Err(error) => warn!("error" = %error, "failed to find the member that differs"),
                }
                search.comparison = None;
            } else if search.retries == RETRIES_MAX || !facts.has_alarm(UNKNOWN_MEMBER) {
                self.search = None;
            } else if facts.is_under_repair {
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
            let had_unknown_alarm = facts.has_alarm(UNKNOWN_MEMBER);
            let replacements = facts.replacements;
            let comparison = HashComparison::start(io);
            self.initial = Some(InitialComparison {
                comparison,
                is_requested,
                had_unknown_alarm,
                replacements,
            });
        }
        Some(())
    }

    /// Acts on the initial comparison of a check: clears the alarm for [`UNKNOWN_MEMBER`], or
    /// starts the search for the corrupt member, if either is needed. Returns the members that the
    /// check has verified.
    fn conclude(
        &mut self,
        io: &mut TaskIo,
        facts: &UpkeepFacts,
        initial: &InitialComparison,
        findings: ComparisonFindings,
    ) -> Vec<NodeId> {
        let all_members: Vec<NodeId> = findings.members.current.keys().copied().collect();
        if initial.had_unknown_alarm && findings.explains_mismatch(&all_members) {
            self.clear_proposal = clear_unknown_alarm(io);
        } else if !initial.had_unknown_alarm && findings.corrupt == [UNKNOWN_MEMBER] {
            let suspects = findings.compared.clone();
            let replacements = initial.replacements;
            self.search =
                Some(CorruptMemberSearch { suspects, replacements, retries: 0, comparison: None });
        }
        let is_verified = findings.corrupt.is_empty()
            && findings.members.is_majority(|id| findings.compared.contains(&id))
            && !facts.state.alarms.any(AlarmType::Corrupt);
        if is_verified { findings.compared } else { Vec::new() }
    }
}

impl CorruptMemberSearch {
    /// Returns whether the alarm for [`UNKNOWN_MEMBER`] can be cleared, because a repair has
    /// removed the mismatch, or the corrupt members have their own alarms.
    fn is_resolved_by(&self, findings: &ComparisonFindings, facts: &UpkeepFacts) -> bool {
        let is_repaired = facts.replacements != self.replacements;
        is_repaired && findings.all_match(&self.suspects)
            || findings.explains_mismatch(&self.suspects)
    }
}

fn clear_unknown_alarm(io: &mut TaskIo) -> Option<TaskId> {
    Some(io.propose_urgently(corrupt_alarm(AlarmAction::Deactivate, UNKNOWN_MEMBER)))
}

/// One comparison: requests a keyspace hash from every member, and raises the alarm if the hashes
/// differ.
enum HashComparison {
    Starting(TaskId),
    Hashing(HashRound, Broadcast),
    QueryingEtcd(HashRound, Broadcast),
    /// Waiting for a read index. A peer may have been ahead of this member when it hashed, so this
    /// member must catch up before it evaluates the hashes.
    Linearizing(HashRound, TaskId),
    ReadingState(HashRound, TaskId),
    RaisingAlarms(Arc<Members>, PendingAlarms),
}

/// The hashes collected by one comparison, and the leader's state before it requested them.
#[derive(Clone)]
struct HashRound {
    before: LeaderPosition,
    /// Whether any key existed at the time of `before`.
    has_keys: bool,
    members: Arc<Members>,
    hashes: Vec<(NodeId, HashReport)>,
    /// The `HashKV` results of the etcd members.
    etcd_hashes: Vec<(NodeId, HashReport)>,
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
                    let before = LeaderPosition::of(facts);
                    let members = Arc::clone(&facts.state.members);
                    let index = facts.state.applied.index.0;
                    let revision = before.revision;
                    let index = if injected_bug!(HashBeforeApplied) { 0 } else { index };
                    let check_id = io.next_id();
                    let request =
                        CheckHashRequest { check_id, index, revision, is_compaction: false };
                    let broadcast =
                        Broadcast::start(io, facts.members(), PeerRequest::CheckHash(request));
                    let has_keys = facts.has_keys;
                    let hashes = Vec::new();
                    let etcd_hashes = Vec::new();
                    Self::Hashing(
                        HashRound { before, has_keys, members, hashes, etcd_hashes },
                        broadcast,
                    )
                }),
                Self::Hashing(round, broadcast) => {
                    let mut responses = broadcast.wait(io)?;
                    let revision = round.before.revision;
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
                    let HashRound { before, has_keys, members, mut hashes, etcd_hashes } =
                        round.clone();
                    let after = LeaderPosition::of(facts);
                    let etcd_hashes = drop_unstable_hashes(
                        comparable_etcd_hashes(before, after, &etcd_hashes),
                        &hashes,
                        has_keys,
                    );
                    hashes.extend(etcd_hashes);
                    let evaluation = evaluate(before, after, &hashes, &members);
                    Self::RaisingAlarms(
                        members,
                        PendingAlarms::new(before, evaluation, "found hash mismatch"),
                    )
                }),
                Self::RaisingAlarms(members, alarms) => {
                    alarms.raise_all(io, facts)?;
                    let compared: Vec<NodeId> = alarms.fingerprints.keys().copied().collect();
                    let peers = compared.iter().filter(|id| **id != io.node).count();
                    info!("number-of-peers-checked" = peers, "finished peer corruption check");
                    let corrupt = alarms.corrupt.clone();
                    let alarmed = alarms.alarmed.clone();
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
    /// The members found to be corrupt, or [`UNKNOWN_MEMBER`].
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
        let has_culprit = !self.corrupt.is_empty() && self.corrupt != [UNKNOWN_MEMBER];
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
        let outcome = |compared, corrupt, alarmed| {
            let compared = ids(compared);
            let corrupt = ids(corrupt);
            let alarmed = ids(alarmed);
            let findings =
                ComparisonFindings { members: Arc::default(), compared, corrupt, alarmed };
            (findings.explains_mismatch(&ids(&[1, 2])), findings.all_match(&ids(&[1, 2])))
        };
        assert_eq!(outcome(&[1, 2, 3], &[2], &[2]), (true, false));
        assert_eq!(outcome(&[1, 2], &[], &[]), (false, true));
        assert_eq!(outcome(&[1, 2, 3], &[0], &[0]), (false, false));
        assert_eq!(outcome(&[1, 2, 3, 4, 5], &[2, 3], &[2]), (false, false));
        assert_eq!(outcome(&[1, 3, 4, 5], &[3], &[3]), (false, false));
        assert_eq!(outcome(&[1, 3], &[], &[]), (false, false));
    }
}
