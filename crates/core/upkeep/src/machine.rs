//! [`Upkeep`], the top-level state machine for background maintenance. It passes events to the
//! state machine of each job (corruption checks, repairs, promotions and so on), and routes peer
//! requests to the job that serves them.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;
use core::mem;

use state::Published;
use units::{Index, Time};

use crate::checks::{CheckHasher, CompactionChecks, KeyspaceChecks};
use crate::config::{Config, Introduction};
use crate::digest::auth_digest;
use crate::effect::{Effect, PeerRequestId, TaskId, TaskOutput};
use crate::error::RepairError;
use crate::event::Event;
use crate::facts::{LeaderTimer, UpkeepFacts};
use crate::io::TaskIo;
use crate::mark::RepairMark;
use crate::migration::{Migration, status};
use crate::mixed_cluster::{LeaderStepDown, PeerComparisons, VersionTracker};
use crate::peer_rpc::{PeerRequest, PeerResponse, RepairAction, RepairStep, VoterList};
use crate::policy::UpkeepPolicy;
use crate::promotion::Promotion;
use crate::reconciler::{Reconciler, local_settings};
use crate::repair::{OnlineRepair, RepairRequests, RetainedStates};
use crate::request_error::RequestError;
use crate::upgrade::UpgradeRequests;
use crate::versions::{AttributePublisher, DowngradeMonitor, VersionMonitor};

/// The background maintenance of a running member.
pub struct Upkeep {
    /// The queued effects, and the conditions that the jobs are waiting for.
    io: TaskIo,
    /// This member's view of itself and its cluster, which all jobs read.
    facts: UpkeepFacts,
    publisher: AttributePublisher,
    version_monitor: VersionMonitor,
    downgrade: DowngradeMonitor,
    keyspace_checks: KeyspaceChecks,
    compaction_checks: CompactionChecks,
    hasher: CheckHasher,
    promotion: Promotion,
    reconciler: Reconciler,
    migration: Migration,
    upgrades: UpgradeRequests,
    comparisons: PeerComparisons,
    version_tracker: VersionTracker,
    step_down: LeaderStepDown,
    repair_requests: RepairRequests,
    repair: OnlineRepair,
    retained_states: RetainedStates,
    /// The [`Event::VerifyData`] request that is waiting for a corruption check.
    verification: Option<PeerRequestId>,
    /// The peer requests whose responses are not ready. The owner limits their number.
    pending_requests: Vec<PendingPeerRequest>,
    /// The responses to requests that this member sent to itself.
    local_responses: VecDeque<(TaskId, PeerResponse)>,
    /// The index of the last [`Effect::AwaitIndex`].
    awaited_index: Option<Index>,
}

struct PendingPeerRequest {
    origin: RequestOrigin,
    request: PeerRequest,
    /// When to respond with [`PeerResponse::Pending`] if there is no result yet. This is well
    /// before the caller's timeout.
    respond_by: Option<Time>,
}

#[derive(Clone, Copy)]
enum RequestOrigin {
    Peer(PeerRequestId),
    Local(TaskId),
}

impl Upkeep {
    /// Creates the state machine for a member that starts with this applied state.
    #[must_use]
    pub fn new(now: Time, config: Config, state: &Published) -> Self {
        let mut upkeep = Self {
            io: TaskIo::new(now, config.node, config.seed),
            facts: UpkeepFacts {
                has_keys: true,
                config,
                state: state.closed(),
                leader_term: None,
                lost_leadership_at: None,
                connected: BTreeMap::new(),
                replacements: 0,
                is_under_repair: false,
                has_journal: false,
                auth_digest: UpkeepPolicy::of(state)
                    .compares_with_etcd
                    .then(|| auth_digest(&state.auth)),
                member_info: Introduction::default(),
            },
            publisher: AttributePublisher::Waiting(now),
            version_monitor: VersionMonitor::new(state),
            downgrade: DowngradeMonitor::Pausing(LeaderTimer::default()),
            keyspace_checks: KeyspaceChecks::default(),
            compaction_checks: CompactionChecks::default(),
            hasher: CheckHasher::default(),
            promotion: Promotion::default(),
            reconciler: Reconciler::default(),
            migration: Migration::default(),
            upgrades: UpgradeRequests::default(),
            comparisons: PeerComparisons::default(),
            version_tracker: VersionTracker::Idle(now),
            step_down: LeaderStepDown::default(),
            repair_requests: RepairRequests::default(),
            repair: OnlineRepair::INITIAL,
            retained_states: RetainedStates::default(),
            verification: None,
            pending_requests: Vec::new(),
            local_responses: VecDeque::new(),
            awaited_index: None,
        };
        upkeep.io.deadline = Some(now);
        upkeep
    }

    /// Configures the member for a cluster with a journal. Each member of such a cluster adds
    /// itself to the membership.
    #[must_use]
    pub fn with_journal(mut self) -> Self {
        self.facts.has_journal = true;
        self
    }

    /// Handles an event, and then runs all work that is due.
    pub fn handle(&mut self, now: Time, event: Event) {
        self.io.now = now;
        match event {
            Event::Applied(state) => {
                self.facts.update(&state);
                self.migration.observe_state(state);
            }
            Event::PeerRequest { id, request } => {
                self.enqueue_request(RequestOrigin::Peer(id), request)
            }
            Event::CompactionHashed(revision) => self.compaction_checks.add(revision),
            Event::CompareWithPeers(id) => self.comparisons.request(id),
            Event::EtcdMayDiverge => self.comparisons.speed_up(),
            Event::Configured(member_info) => self.facts.member_info = member_info,
            Event::Upgrade { id, action } => {
                self.upgrades.request(&mut self.io, &self.facts, id, action);
            }
            Event::VerifyData(id) if self.verification.is_some() => {
                self.io.effects.push_back(Effect::Respond { id, response: None });
            }
            Event::VerifyData(id) => {
                self.verification = Some(id);
                self.keyspace_checks.request();
            }
            Event::Connection { peer, since: Some(since) } => {
                self.facts.connected.insert(peer, since);
            }
            Event::Connection { peer, since: None } => _ = self.facts.connected.remove(&peer),
            Event::TaskFinished { id, result } => self.io.finished_task = Some((id, result)),
            Event::LeadershipChanged(term) => {
                if mem::replace(&mut self.facts.leader_term, term).is_some() {
                    self.facts.lost_leadership_at = Some(now);
                }
            }
            Event::MarkApplied { mark, state } => {
                self.facts.update(&state);
                match mark {
                    RepairMark::Compare(repair_id) => {
                        self.retained_states.on_mark_applied(&mut self.io, repair_id, &state)
                    }
                    RepairMark::Repaired(_) => self.facts.replacements += 1,
                }
            }
            Event::Migrate { id, transition } => {
                self.migration.request(&mut self.io, id, transition);
            }
            Event::Repair(member) if !self.facts.policy().allows_repairs => {
                let outcome = Err(RepairError::MixedCluster);
                self.io.effects.push_back(Effect::RepairEnded { member, outcome });
            }
            Event::Repair(member) => self.repair_requests.request(&mut self.io, member),
            Event::Replaced(state) => {
                self.facts.update(&state);
                self.facts.replacements += 1;
                self.compaction_checks.clear();
                self.comparisons.reset();
            }
        }
        self.handle_timeout(now);
    }

    /// Runs all work that is due.
    pub fn handle_timeout(&mut self, now: Time) {
        self.io.now = now;
        loop {
            while self.advance().is_some() {}
            self.io.finished_task = None;
            if let Some((id, response)) = self.local_responses.pop_front() {
                self.io.finished_task = Some((id, Ok(TaskOutput::Response(response))));
            } else if let Some((id, request)) = self.io.local_requests.pop_front() {
                self.enqueue_request(RequestOrigin::Local(id), request);
            } else {
                break;
            }
        }
        if mem::replace(&mut self.awaited_index, self.io.awaited_index) != self.io.awaited_index {
            self.io.effects.extend(self.io.awaited_index.map(Effect::AwaitIndex));
        }
    }

    /// Returns the next effect.
    pub fn poll(&mut self) -> Option<Effect> {
        self.io.effects.pop_front()
    }

    /// Returns when [`handle_timeout`](Self::handle_timeout) must be called next.
    #[must_use]
    pub fn deadline(&self) -> Option<Time> {
        self.io.deadline
    }

    /// Lets one job take a step. Returns `None` if all jobs are waiting; `io` then holds the
    /// deadline and the index that they are waiting for.
    fn advance(&mut self) -> Option<()> {
        // Requests are served first, because a request can start work that the jobs continue.
        self.io.deadline = None;
        self.io.awaited_index = None;
        self.serve_requests();
        self.complete_verification();
        self.facts.is_under_repair = self.repair.outcome().is_none();
        let io = &mut self.io;
        let facts = &self.facts;
        (self.repair.advance(io, facts))
            .or_else(|| self.repair_requests.advance(io, facts))
            .or_else(|| self.retained_states.advance(io))
            .or_else(|| self.hasher.advance(io, facts))
            .or_else(|| self.keyspace_checks.advance(io, facts))
            .or_else(|| self.compaction_checks.advance(io, facts))
            .or_else(|| {
                self.promotion.advance(io, facts, &mut self.keyspace_checks, &self.reconciler)
            })
            .or_else(|| {
                // The reconciler must not start a change while a promotion is in flight.
                (!self.promotion.is_promoting() || self.reconciler.is_waiting())
                    .then(|| self.reconciler.advance(io, facts))?
            })
            .or_else(|| self.migration.advance(io, facts))
            .or_else(|| self.upgrades.advance(io, facts))
            .or_else(|| self.comparisons.advance(io, facts))
            .or_else(|| self.version_tracker.advance(io, facts))
            .or_else(|| self.step_down.advance(io, facts))
            .or_else(|| self.publisher.advance(io, facts))
            .or_else(|| self.version_monitor.advance(io, facts))
            .or_else(|| self.downgrade.advance(io, facts))
    }

    /// Responds to the pending [`Event::VerifyData`] request, if its corruption check has finished.
    fn complete_verification(&mut self) {
        let Some(id) = self.verification else { return };
        let Some(verified) = self.keyspace_checks.take_result() else { return };
        let is_verified = verified.is_ok_and(|members| members.contains(&self.io.node));
        let response = is_verified.then_some(PeerResponse::Done(()));
        self.io.effects.push_back(Effect::Respond { id, response });
        self.verification = None;
    }

    fn enqueue_request(&mut self, origin: RequestOrigin, request: PeerRequest) {
        let respond_by = match request {
            // The caller does not resend a `Mark` step, so never respond with `Pending`. The
            // proposal of the mark has its own timeout.
            PeerRequest::Repair(step) if step.action() == RepairAction::Mark => None,
            _ => Some(self.io.now + self.facts.config.request_timeout / 4),
        };
        self.pending_requests.push(PendingPeerRequest { origin, request, respond_by });
    }

    /// Responds to each queued request that has a result. A request that has waited too long gets
    /// [`PeerResponse::Pending`], which tells the caller to resend it.
    fn serve_requests(&mut self) {
        for queued in mem::take(&mut self.pending_requests) {
            let pending = |io: &mut TaskIo| {
                io.wait_until(queued.respond_by?).map(|()| PeerResponse::Pending(()))
            };
            let response = match self.try_respond(queued.request) {
                ResponseReadiness::Never => None,
                ResponseReadiness::Now(response) => Some(response),
                ResponseReadiness::Later => match pending(&mut self.io) {
                    None => {
                        self.pending_requests.push(queued);
                        continue;
                    }
                    pending => pending,
                },
            };
            match queued.origin {
                RequestOrigin::Peer(id) => {
                    self.io.effects.push_back(Effect::Respond { id, response })
                }
                RequestOrigin::Local(id) => {
                    let response = response
                        .expect("a member must support every request that it sends to itself");
                    self.local_responses.push_back((id, response));
                }
            }
        }
    }

    fn try_respond(&mut self, request: PeerRequest) -> ResponseReadiness {
        // In a cluster with etcd members, report the pinned version and level instead of this
        // binary's.
        let supported = self.facts.policy().pinned.unwrap_or(self.facts.config.supported);
        let response = match request {
            PeerRequest::Version(()) => Some(PeerResponse::Version(supported.version.to_string())),
            PeerRequest::Level(()) => Some(PeerResponse::Level(supported.level.0.into())),
            PeerRequest::Release(()) => {
                Some(PeerResponse::Release(self.facts.member_info.release.clone()))
            }
            PeerRequest::Status(()) => Some(match self.facts.state.out_of_service() {
                // The reason is omitted, because it may contain a key.
                Some(reason) => PeerResponse::OutOfService(format!("since entry {}", reason.index)),
                None => PeerResponse::Status(status(&self.facts)),
            }),
            PeerRequest::ReconcilerSettings(()) => {
                Some(PeerResponse::ReconcilerSettings(local_settings(&self.io, &self.facts)))
            }
            PeerRequest::CheckHash(_) if self.facts.is_out_of_service() => {
                Some(RequestError::Unhealthy.into())
            }
            PeerRequest::CheckHash(check) => self.hasher.respond(&self.io, &self.facts, check),
            PeerRequest::Repair(step) => {
                let Ok(action) = RepairAction::try_from(step.action) else {
                    return ResponseReadiness::Never;
                };
                let failed = |error: RepairError| PeerResponse::RepairFailed(error.to_string());
                self.serve_repair_step(action, step).map(|response| response.unwrap_or_else(failed))
            }
            // The owner serves these itself: forwarded client requests, probes and journal queries.
            PeerRequest::KeepAlive(_)
            | PeerRequest::TimeToLive(_)
            | PeerRequest::Promote(_)
            | PeerRequest::Hash(_)
            | PeerRequest::Probe(())
            | PeerRequest::Events(())
            | PeerRequest::Features(())
            | PeerRequest::JournalFull(()) => return ResponseReadiness::Never,
        };
        response.map_or(ResponseReadiness::Later, ResponseReadiness::Now)
    }

    /// Performs this member's side of a repair step. Returns `None` until the step is complete.
    fn serve_repair_step(
        &mut self,
        action: RepairAction,
        step: RepairStep,
    ) -> Option<Result<PeerResponse, RepairError>> {
        let io = &mut self.io;
        let facts = &self.facts;
        let retained = &mut self.retained_states;
        Some(match action {
            RepairAction::Begin | RepairAction::ListVoters | RepairAction::Prepare
                if !facts.policy().allows_repairs =>
            {
                Err(RepairError::MixedCluster)
            }
            RepairAction::Begin => self.repair.start(io, facts).map(PeerResponse::Done),
            RepairAction::Outcome => self.repair.outcome()?.clone().map(PeerResponse::Done),
            RepairAction::ListVoters => {
                Ok(PeerResponse::Voters(VoterList::of(&facts.state.members)))
            }
            RepairAction::Prepare => retained.prepare(io, facts, step),
            RepairAction::Mark => retained.mark(io, step)?,
            RepairAction::Digest => retained.digest(io, step)?,
            RepairAction::Send => retained.send(io, step)?,
            RepairAction::Release => Ok(retained.release(step)),
        })
    }
}

/// Whether the response to a peer request is ready, comes later, or is not sent at all.
enum ResponseReadiness {
    Now(PeerResponse),
    Later,
    Never,
}

impl pipeline::Owner for Upkeep {
    type Work = Event;

    fn deadline(&self) -> Option<Time> {
        Self::deadline(self)
    }
}
