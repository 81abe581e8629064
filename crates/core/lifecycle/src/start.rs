//! The startup state machine: decides what a member does with a given data directory and flags.
//!
//! These terms are specific to etcdd:
//!
//! - The *engine* is the storage engine, which holds the applied state. The *log* is the Raft log.
//! - A *note* is a [`RepairMarker`], a marker file that an earlier run has left.
//! - A *repair* replaces the engine with a copy of the peers' data.
//! - A *mixed cluster* can contain both etcd and etcdd members.
//! - The *journal* is an external database that replaces Raft with `--consensus=journal`. The
//!   engine is then only a *local copy* of the journal's state.
//! - The *autopilot* is the mode in which a cluster manages its own membership.
//!
//! | the directory has | flags | the member |
//! |---|---|---|
//! | etcd's files, and a peer is running | | converts them for a mixed cluster |
//! | etcd's files, and a majority has left etcd | | converts them for an etcdd-only cluster |
//! | etcd's files otherwise | | waits |
//! | nothing, or an unused log | `new` | bootstraps; the cluster is mixed if a peer runs etcd |
//! | nothing, but a peer shows that it was removed | `new` | exits as a removed member |
//! | nothing | `existing` | joins the cluster that a peer lists |
//! | nothing, but a peer knows that it has run | `--auto-repair` | is repaired |
//! | | without it | refuses to start |
//! | an engine and a log | | restarts, and ignores the `--initial-*` flags |
//! | an engine with data or a high-water mark, but no log | | refuses to start |
//! | a log that ends before that mark | `--auto-repair` | is repaired; otherwise refuses to start |
//! | the note `forked` | | refuses to start, except with `--force-new-cluster` |
//! | a log, and no engine or the note `outdated` | `--auto-repair` | is repaired |
//! | | without it | refuses to start; `--force-new-cluster` overrides the note |
//! | the note `damaged` | `--auto-repair` | is repaired; without the flag it restarts |
//! | the note `left-open` | | is repaired |
//! | no data from a journal | a journal, `new` | creates the cluster if needed, and registers |
//! | anything else | a journal | registers if the journal has its cluster; otherwise refuses |
//!
//! `new` and `existing` are the values of `--initial-cluster-state`. The high-water mark is a log
//! index that the member is known to have synced.
//!
//! A storage implementation rejects a directory that a different implementation has written, and a
//! member with a journal rejects an etcd data directory. The functions below follow the rows of the
//! table. With `--autopilot`, the table in [`discovery`](crate::discovery) replaces `new` and
//! `existing`, and is applied before each repair. The tables in [`force`](crate::force) and
//! [`fencing`](crate::fencing) are applied before all others. A member that was restored alone
//! first asks its [source cluster](crate::source_cluster).

mod autopilot;
mod recovery;

use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::string::ToString;
use alloc::vec;
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use journal::{Fault, FaultKind};
use raftlog::Identity;
use state::{Member, Version};
use tracing::{error, info, warn};
use units::{ClusterId, Index, NodeId, injected_bug};

use crate::discovery::DataDirState;
use crate::effect::{
    ConversionStatus, Effect, Event, ExitAction, FailureCause, SetAsideReason, StartRefusal,
};
use crate::facts::{
    DataDirContents, DataDirKind, InitialCluster, LogSummary, MemberView, Membership, RepairMarker,
    StartFlags,
};
use crate::force::ForcePlan;
use crate::peer_versions::{self, ConversionPeers, IncompatiblePeer, ProbedPeer};
use crate::stop::StopReason;
use crate::wait::WaitReason;

/// The delay between two rounds of probing the peers. It is shorter than an election, so it adds
/// little downtime to a migration from etcd.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);

/// The delay between attempts to reach the journal. It is shorter than an election, so it adds
/// little downtime once the database is back.
const JOURNAL_RETRY_DELAY: Duration = Duration::from_millis(500);

/// A persistent journal fault is logged once per this many attempts, which take at least ten
/// seconds.
const ATTEMPTS_PER_LOG_LINE: u64 = 20;

/// The advice that is logged if the state reloaded from the journal is corrupt, too.
const RELOAD_CORRUPT_ADVICE: &str = "the state that was loaded from the journal is damaged, too; \
     check this member's disk; if other members fail in the same way, the journal has the damage: \
     restore a snapshot under a new name with etcdutl snapshot restore --journal --journal-cluster";

/// The effects that follow from an event, or the reason why the member refuses to start.
type StartDecision = Result<Vec<Effect>, StartRefusal>;

/// The state machine that decides how a member starts, and what it records when it fails.
#[derive(Debug)]
pub struct Lifecycle {
    flags: StartFlags,
    /// The queue of effects that have been decided, but not returned yet.
    pending_effects: VecDeque<Effect>,
    stage: StartStage,
    wait_reason: Option<WaitReason>,
    contents: DataDirContents,
    /// A summary of the Raft log, once it is open.
    log: Option<LogSummary>,
    /// Whether the initial corruption check must run.
    needs_corruption_check: bool,
    /// Whether a repair is in progress. A failure during a repair does not indicate that the
    /// member's own engine is damaged.
    is_repairing: bool,
    /// Whether this start reloads the state from the journal, because the engine was corrupt.
    is_reloaded: bool,
    /// The number of consecutive polls that found no leader, and the running member's IDs.
    leaderless_polls: Option<(u32, Identity)>,
    /// The decision about `--force-new-cluster`; `None` if forced starts and fencing are disabled.
    force_plan: Option<ForcePlan>,
}

/// The context for interpreting the next event, where the event's variant is not enough.
#[derive(Debug)]
enum StartStage {
    None,
    /// Converting an etcd data directory. Holds the last probe results, and their last logged
    /// description.
    Converting(Vec<ProbedPeer>, String),
    Bootstrapping(InitialCluster),
    Joining(InitialCluster),
    /// Running autopilot discovery. Holds the state of the local data directory. Also holds the
    /// bootstrap members, once discovery has found that none of them has data.
    Discovering(DataDirState, Vec<Member>),
    SearchingJournal(JournalSearch),
    /// The member's threads are running. Holds whether the cluster was mixed when they started.
    Running(bool),
    /// Checking which etcd releases the peers run. Holds the ID and version of an outdated peer, if
    /// the transport has already seen one.
    CheckingReleases(Option<(NodeId, [u16; 3])>),
    Exiting,
}

/// The progress of looking up the cluster in a journal.
#[derive(Debug, Default)]
struct JournalSearch {
    /// Once the local copy is open: its cluster ID, and whether it has any state.
    local_copy: Option<(Option<ClusterId>, bool)>,
    /// The cluster ID that the journal has returned.
    journal_cluster: Option<ClusterId>,
    create_attempts: u64,
    failures: u64,
}

impl Lifecycle {
    /// Creates the state machine for a member that is about to start.
    #[must_use]
    pub fn new(flags: StartFlags) -> Self {
        Self {
            flags,
            pending_effects: VecDeque::from([Effect::Inspect]),
            stage: StartStage::None,
            wait_reason: Some(WaitReason::OpeningData),
            contents: DataDirContents::default(),
            log: None,
            needs_corruption_check: flags.initial_corrupt_check,
            is_repairing: false,
            is_reloaded: false,
            leaderless_polls: None,
            force_plan: None,
        }
    }

    /// Takes the result of the last effect, and returns the next effect.
    ///
    /// # Panics
    ///
    /// Panics if the event is not a possible result of the last effect.
    pub fn next(&mut self, event: Event) -> Effect {
        let decision = match event {
            Event::Done => Ok(Vec::new()),
            Event::Failed(cause) => Ok(self.on_failed(&cause)),
            Event::TimelinesFound { reports, restored } => {
                Ok(self.on_timelines_found(&reports, restored))
            }
            Event::SourceResponded(responses) => Ok(self.on_source_responded(&responses)),
            Event::QuorumChecked(Ok(())) => Ok(Vec::new()),
            Event::QuorumChecked(Err(reason)) => Ok(self.refuse_force(reason.to_string())),
            Event::DataMeasured(extent) => Ok(self.on_data_measured(extent)),
            Event::Inspected(DataDirKind::Etcd) => {
                Ok(vec![Effect::BeginConversion, Effect::Inspect])
            }
            Event::Inspected(DataDirKind::Etcdd(contents)) if self.needs_discovery(&contents) => {
                self.contents = contents;
                Ok(vec![Effect::ReadIdentity])
            }
            Event::Inspected(DataDirKind::Etcdd(contents)) => self.on_inspected(contents),
            Event::PeersListed(members) => {
                self.stage = StartStage::Converting(Vec::new(), String::new());
                Ok(vec![Effect::Probe(members, None)])
            }
            Event::Probed(peers) => self.on_probed(peers),
            Event::Opened(log) => Ok(self.on_log_opened(log)),
            Event::EngineOpened(Index(0)) => Ok(self.start_without_data()),
            Event::EngineOpened(_) if self.flags.autopilot => {
                Ok(self.start_discovery(DataDirState::Engine))
            }
            Event::IdentityRead(identity) => Ok(self.start_discovery(DataDirState::Log(identity))),
            Event::DiscoveryFinished(round) => self.on_round_finished(&round),
            Event::Declined(missing) => Ok(self.retry_discovery(missing)),
            Event::BackupsListed(has_any) => Ok(self.bootstrap_or_restore(has_any)),
            Event::IdsGenerated(initial) => {
                self.flags.joins_existing = false;
                Ok(self.bootstrap_or_join(&initial, None))
            }
            Event::EngineOpened(applied) => Err(StartRefusal::LogMissing(applied)),
            Event::InitialClusterResolved(initial) => {
                self.stage = StartStage::Bootstrapping(initial);
                Ok(vec![Effect::FetchMembers])
            }
            Event::MembersListed(known) => self.on_members_listed(known),
            Event::MembersMatched { membership: known, local_id: own, mismatch } => {
                self.on_members_matched(known, own, mismatch)
            }
            Event::LocalCopyOpened { cluster, has_state, is_replaced } => {
                self.is_reloaded = is_replaced;
                Ok(self.on_local_copy_opened(cluster, has_state))
            }
            Event::JournalResponded(result) => self.on_journal_result(result),
            Event::Running(view) => Ok(self.on_running(&view)),
            Event::Observed(view) => Ok(self.on_observed(&view)),
        };
        let effects =
            decision.unwrap_or_else(|refusal| vec![exit(Some(refusal), ExitAction::Fail)]);
        effects.into_iter().rev().for_each(|step| self.pending_effects.push_front(step));
        let effect = self.pending_effects.pop_front().expect("every event must lead to an effect");
        self.track_effect(&effect);
        effect
    }

    /// Returns what the member is waiting for during the current effect, or `None` once it serves
    /// clients.
    #[must_use]
    pub fn wait_reason(&self) -> Option<&WaitReason> {
        self.wait_reason.as_ref()
    }

    /// Updates the wait reason and other state for an effect that is about to be executed.
    fn track_effect(&mut self, effect: &Effect) {
        self.is_repairing = *effect == Effect::Repair;
        self.contents.has_log |= matches!(effect, Effect::Bootstrap(_) | Effect::Run { .. });
        let wait = match effect {
            Effect::BeginConversion | Effect::Convert(_) => WaitReason::Conversion,
            Effect::Repair => WaitReason::Repair,
            Effect::Inspect | Effect::Open | Effect::OpenLocalCopy | Effect::Run { .. } => {
                WaitReason::OpeningData
            }
            Effect::ResolveInitialCluster => WaitReason::Discovery,
            Effect::Restore(_) => WaitReason::Restore,
            Effect::FetchMembers => WaitReason::MemberList,
            Effect::FindTimelines(_) | Effect::CheckQuorumLost => WaitReason::SuccessorCheck,
            Effect::ReadHead if !matches!(self.wait_reason, Some(WaitReason::Journal(_))) => {
                WaitReason::Journal(None)
            }
            Effect::CheckData | Effect::CompareWithEtcd => WaitReason::Comparison,
            Effect::ServePeers => {
                let last = self.log.map(|log| log.last).unwrap_or_default();
                WaitReason::Leader { unconnected: Vec::new(), last, force_token: None }
            }
            Effect::Serve => return self.wait_reason = None,
            _ => return,
        };
        self.wait_reason = Some(wait);
    }

    fn on_inspected(&mut self, contents: DataDirContents) -> StartDecision {
        self.contents = contents.clone();
        let (DataDirContents { has_engine, has_log, repair_marker: note }, flags) =
            (contents, self.flags);
        if flags.has_journal {
            self.stage = StartStage::SearchingJournal(JournalSearch::default());
            // Leave an empty directory untouched until the journal has responded.
            return Ok(vec![if has_engine || has_log {
                Effect::OpenLocalCopy
            } else {
                Effect::ReadHead
            }]);
        }
        let needs_repair = match note {
            Some((RepairMarker::Forked, _)) if flags.force_new => false,
            Some((RepairMarker::Forked, reason)) => return Err(StartRefusal::Forked(reason)),
            Some((RepairMarker::Outdated, _)) if flags.should_repair() => true,
            // Lost acknowledgments and votes do not matter for the only member of a new cluster.
            Some((RepairMarker::Outdated, _)) if flags.force_new && has_engine => false,
            Some((RepairMarker::Outdated, _)) if injected_bug!(OutdatedNoteIgnored) => false,
            Some((RepairMarker::Outdated, reason)) => return Err(StartRefusal::Outdated(reason)),
            Some((RepairMarker::PeersAreEtcddOnly, _)) => flags.can_repair(),
            Some((RepairMarker::Damaged | RepairMarker::BelowHighWaterMark, _)) => {
                flags.should_repair()
            }
            Some((RepairMarker::Removed, _)) | None => !has_engine && flags.should_repair(),
        };
        match (has_engine, has_log) {
            (_, true) if needs_repair => {
                // Skip the corruption check, because a majority confirms the data during the
                // repair.
                self.needs_corruption_check = false;
                Ok(vec![Effect::Repair, Effect::Open])
            }
            (true, true) => Ok(vec![Effect::Open]),
            (false, true) => Err(StartRefusal::EngineMissing),
            (true, false) => Ok(vec![Effect::OpenEngine]),
            (false, false) => Ok(self.start_without_data()),
        }
    }

    fn on_probed(&mut self, peers: Vec<ProbedPeer>) -> StartDecision {
        let decision = match mem::replace(&mut self.stage, StartStage::None) {
            StartStage::Converting(earlier, logged) => {
                self.convert_or_wait(peers, &earlier, logged)
            }
            StartStage::Bootstrapping(initial) => peer_versions::decide_bootstrap(&peers)
                .map(|mixed_version| self.bootstrap_or_join(&initial, mixed_version)),
            StartStage::Joining(initial) => peer_versions::decide_join(&peers)
                .map(|mixed_version| self.bootstrap_or_join(&initial, mixed_version)),
            StartStage::CheckingReleases(known_outdated) => {
                self.check_releases(&peers, known_outdated)
            }
            stage => unreachable!("probe results are unexpected in stage {stage:?}"),
        };
        decision.map_err(|reason| StartRefusal::IncompatiblePeers(reason.to_string()))
    }

    /// Converts an etcd data directory, or probes the peers again. Like a member without a quorum,
    /// this waits indefinitely, because a wrong guess could not be undone.
    fn convert_or_wait(
        &mut self,
        mut peers: Vec<ProbedPeer>,
        previous_probes: &[ProbedPeer],
        last_logged: String,
    ) -> Result<Vec<Effect>, IncompatiblePeer> {
        peer_versions::keep_converting_status(&mut peers, previous_probes);
        if let Some(peer_state) = peer_versions::decide_conversion(&peers, self.flags)? {
            for peer in &peers {
                info!("result" = %peer, "probed a member before the conversion");
            }
            let status = match peer_state {
                // Keep members that switch to etcdd meanwhile from converting for an etcdd-only
                // cluster.
                ConversionPeers::Running { .. } => ConversionStatus::ToMixed,
                // Let the waiting members convert at the same time as this one.
                ConversionPeers::Stopped if self.flags.speaks_etcd && !self.flags.force_new => {
                    ConversionStatus::ToEtcddOnly
                }
                ConversionPeers::Stopped => ConversionStatus::Starting,
            };
            return Ok(vec![Effect::AnnounceStatus(status), Effect::Convert(peer_state)]);
        }
        // While a peer converts for a mixed cluster, do not report `Waiting`. Otherwise a member
        // that has missed that peer's status could count this one toward an etcdd-only majority.
        let (status, wait) = if peers.iter().any(ProbedPeer::is_converting_to_mixed) {
            (ConversionStatus::Starting, WaitReason::ConvertingPeer)
        } else {
            (ConversionStatus::Waiting, WaitReason::MajorityWithoutEtcd)
        };
        let description = peer_versions::describe(&peers);
        if description != last_logged {
            warn!(
                "members" = description,
                "remedy" = wait.remedy(),
                "waiting for the other members before the conversion"
            );
        }
        let members = peers.iter().map(|peer| peer.member.clone()).collect();
        (self.stage, self.wait_reason) = (StartStage::Converting(peers, description), Some(wait));
        Ok(vec![
            Effect::AnnounceStatus(status),
            Effect::Pause(PROBE_INTERVAL),
            Effect::Probe(members, None),
        ])
    }

    /// Continues after the Raft log is open. A log can be unused in two cases: the member has
    /// joined but has not received any entries, or it crashed while writing the bootstrap entries.
    fn on_log_opened(&mut self, log: LogSummary) -> Vec<Effect> {
        self.log = Some(log);
        let is_unused = if injected_bug!(VoteLostByFounding) {
            log.last.index == Index(0)
        } else {
            log.is_unused() && !injected_bug!(FoundingNotCompleted)
        };
        if is_unused && self.flags.autopilot {
            // The random IDs of an interrupted bootstrap are lost, and no other machine has them.
            return self.set_aside(SetAsideReason::Unused);
        }
        if is_unused && (!self.flags.joins_existing || log.is_bootstrap_only()) {
            return vec![Effect::ResolveInitialCluster];
        }
        self.ask_source_cluster().map_or_else(|| self.restart_from(log), |ask| vec![ask])
    }

    fn restart_from(&mut self, log: LogSummary) -> Vec<Effect> {
        // A bootstrap member ignores its peers until `bootstrap_check` trusts them. A joining
        // member can have the same bootstrap entries, but has received them from a leader, so its
        // term is higher. That member must not ignore its peers: its log may be too short to list
        // the peers to query.
        let ignores_peers = log.is_bootstrap_only()
            && (log.hard_state.term == log.last.term || self.has_bootstrapped());
        self.restart(ignores_peers)
    }

    fn on_members_listed(&mut self, membership: Option<Membership>) -> StartDecision {
        let StartStage::Bootstrapping(initial) = &self.stage else {
            unreachable!("the initial cluster must be known before members are listed")
        };
        let Identity { node, cluster } = initial.identity;
        // If this note exists without a log, a crash has interrupted `prepare_repair`.
        let has_outdated_note =
            matches!(self.contents.repair_marker, Some((RepairMarker::Outdated, _)));
        match membership {
            Some(membership) if self.flags.joins_existing => {
                Ok(vec![Effect::MatchMembers(membership)])
            }
            Some(membership) if membership.has_run(node) && self.flags.should_repair() => {
                self.prepare_repair(Identity { node, cluster: membership.cluster })
            }
            Some(membership) if membership.has_run(node) => {
                Err(StartRefusal::AlreadyBootstrapped(node))
            }
            // Exit now. Otherwise several removed members could form a majority of the initial
            // cluster, and elect a leader before they learn of their removal.
            Some(membership) if membership.has_removed(initial.identity) => {
                warn!(
                    "remedy" = "run `etcdctl member add`, and start with the flags that it prints",
                    "not bootstrapping, because this cluster already runs without this member"
                );
                Ok(vec![exit(Some(StartRefusal::Removed), ExitAction::Succeed)])
            }
            _ if self.flags.joins_existing || has_outdated_note && !self.flags.force_new => {
                Err(StartRefusal::ClusterUnknown)
            }
            // A missing response is normal here, because the other bootstrap members may not be
            // running yet.
            _ => Ok(vec![Effect::Probe(initial.peers(), Some(cluster))]),
        }
    }

    fn on_members_matched(
        &mut self,
        membership: Membership,
        own_id: Option<NodeId>,
        mismatch: Option<String>,
    ) -> StartDecision {
        let identity = own_id.map(|node| Identity { node, cluster: membership.cluster });
        // An in-memory log is empty at every start, and startup has already warned about that.
        let is_wiped = own_id.is_some_and(|id| membership.has_run(id))
            && !self.flags.has_volatile_log
            && !injected_bug!(EmptiedMemberJoins);
        let learners = membership.members.iter().filter(|member| member.is_learner).count();
        match (identity, mismatch) {
            // Ignore a mismatch, because the `--initial-*` flags are not updated after membership
            // changes.
            (Some(identity), _) if is_wiped && self.flags.should_repair() => {
                self.prepare_repair(identity)
            }
            (_, Some(mismatch)) => Err(StartRefusal::MemberMismatch(mismatch)),
            (None, None) => unreachable!(
                "if the flags match the member list, the list must contain this member"
            ),
            _ if learners > self.flags.learners_max => Err(StartRefusal::TooManyLearners),
            (Some(identity), None) if is_wiped => Err(StartRefusal::Wiped(identity.node)),
            (Some(identity), None) => {
                let initial = InitialCluster { identity, members: membership.members };
                let probe = Effect::ProbeToJoin(initial.peers(), identity.cluster);
                self.stage = StartStage::Joining(initial);
                Ok(vec![probe])
            }
        }
    }

    /// Creates an empty log for a wiped member, which the next start repairs. The note is written
    /// first, so that a crash cannot leave a log that looks like a new member's.
    fn prepare_repair(&self, identity: Identity) -> StartDecision {
        let mut effects = vec![Effect::MakeDirectory, Effect::WriteWipedNote(identity.node)];
        match self.log {
            Some(log) if log.identity != identity => return Err(StartRefusal::IdentityMismatch),
            Some(_) => {}
            None => effects.push(Effect::CreateLog(identity)),
        }
        effects.push(exit(Some(StartRefusal::Wiped(identity.node)), ExitAction::Repair));
        Ok(effects)
    }

    /// Returns the effects that bootstrap or join a cluster. The cluster is mixed if
    /// `mixed_version` is set.
    fn bootstrap_or_join(
        &mut self,
        initial: &InitialCluster,
        mixed_version: Option<Version>,
    ) -> Vec<Effect> {
        if self.log.is_some_and(|log| log.identity != initial.identity) {
            return vec![exit(Some(StartRefusal::IdentityMismatch), ExitAction::Fail)];
        }
        // Create the log last: a log without an engine means that the engine was lost, and a member
        // with a log does not probe its peers again.
        let mut effects = vec![Effect::MakeDirectory, Effect::CreateEngine];
        effects.extend(mixed_version.map(Effect::EnableMixedMode));
        if self.log.is_none() {
            let at = if injected_bug!(LogCreatedFirst) { 1 } else { effects.len() };
            effects.insert(at, Effect::CreateLog(initial.identity));
        }
        if !self.flags.joins_existing {
            effects.push(Effect::Bootstrap(initial.members.clone()));
        }
        self.needs_corruption_check = false;
        let ignores_peers = !self.flags.joins_existing && !self.flags.has_volatile_log;
        effects.push(Effect::Run {
            peers: initial.peers(),
            is_restarted: false,
            ignores_peers,
            forces_cluster: false,
        });
        effects
    }

    fn journal_search(&mut self) -> &mut JournalSearch {
        let StartStage::SearchingJournal(search) = &mut self.stage else {
            unreachable!("the member must be in the `SearchingJournal` stage")
        };
        search
    }

    fn on_local_copy_opened(&mut self, cluster: Option<ClusterId>, has_state: bool) -> Vec<Effect> {
        self.journal_search().local_copy = Some((cluster, has_state));
        let Some(journal_cluster) = self.journal_search().journal_cluster else {
            return vec![Effect::ReadHead];
        };
        self.needs_corruption_check &= has_state;
        let run = Effect::Run {
            peers: Vec::new(),
            is_restarted: has_state,
            ignores_peers: false,
            forces_cluster: false,
        };
        vec![Effect::ResumeLocalCopy(journal_cluster), run]
    }

    /// Handles the journal's response. Like a member without a quorum, this waits indefinitely
    /// while the fault is transient.
    fn on_journal_result(&mut self, result: Result<Option<ClusterId>, Fault>) -> StartDecision {
        let joins = self.flags.joins_existing;
        let search = self.journal_search();
        let local_cluster = search.local_copy.and_then(|(cluster, _)| cluster);
        match result {
            Ok(Some(journal_cluster)) => {
                search.journal_cluster = Some(journal_cluster);
                Ok(match search.local_copy {
                    Some((cluster, has_state)) => self.on_local_copy_opened(cluster, has_state),
                    None => vec![Effect::OpenLocalCopy],
                })
            }
            Ok(None) if joins || local_cluster.is_some() => {
                Err(StartRefusal::NotInJournal { local_cluster })
            }
            Ok(None) => {
                search.create_attempts += 1;
                let pause =
                    (search.create_attempts > 1).then_some(Effect::Pause(JOURNAL_RETRY_DELAY));
                Ok(pause.into_iter().chain([Effect::CreateCluster]).collect())
            }
            Err(fault) if matches!(fault.kind, FaultKind::Damaged | FaultKind::Refused) => {
                Err(StartRefusal::Journal(fault))
            }
            Err(fault) => {
                if search.failures.is_multiple_of(ATTEMPTS_PER_LOG_LINE) {
                    warn!("error" = %fault, "waiting for the journal");
                }
                search.failures += 1;
                self.wait_reason = Some(WaitReason::Journal(Some(fault.kind)));
                Ok(vec![Effect::Pause(JOURNAL_RETRY_DELAY), Effect::ReadHead])
            }
        }
    }

    /// Returns the effects that follow the start of the member's threads.
    ///
    /// A member serves its peers only after its own corruption check. Members that run the check at
    /// the same time therefore skip each other, and a single corrupt member cannot keep all of them
    /// from starting.
    fn on_running(&mut self, view: &MemberView) -> Vec<Effect> {
        self.stage = StartStage::Running(view.is_mixed);
        let before_serving = if view.is_mixed {
            Some(Effect::WritePlaceholder)
        } else {
            (self.needs_corruption_check && !self.flags.has_journal).then_some(Effect::CheckData)
        };
        let mut effects = self.record_start(view);
        effects.extend(self.record_first_revision(view));
        effects.extend(
            before_serving.into_iter().chain([Effect::ServePeers]).chain(self.start_monitor()),
        );
        effects.push(Effect::AwaitJoining);
        effects
    }

    fn on_observed(&mut self, view: &MemberView) -> Vec<Effect> {
        if !view.has_joined {
            self.wait_reason = Some(WaitReason::for_running(view, self.flags, self.force_token()));
            return self.check_removal(view).into_iter().chain([Effect::AwaitJoining]).collect();
        }
        if !view.is_mixed && !matches!(self.stage, StartStage::Running(true)) {
            // With a journal, the corruption check runs only after joining. Until then, the local
            // member list may name members that no longer exist.
            let check = (self.needs_corruption_check && self.flags.has_journal)
                .then_some(Effect::CheckData);
            return check.into_iter().chain([Effect::Serve]).collect();
        }
        // Probe all peers, because a member can join before its transport has connected to each of
        // them.
        self.stage = StartStage::CheckingReleases(view.outdated_etcd);
        let peers: Vec<Member> = view.peers();
        let probe =
            view.is_auth_enabled.then_some(Effect::Probe(peers, Some(view.identity.cluster)));
        probe.into_iter().chain([Effect::CompareWithEtcd, Effect::Serve]).collect()
    }

    /// Checks that no peer runs an outdated etcd that enforces permissions differently from this
    /// member.
    fn check_releases(
        &self,
        peers: &[ProbedPeer],
        known_outdated: Option<(NodeId, [u16; 3])>,
    ) -> Result<Vec<Effect>, IncompatiblePeer> {
        let outdated = |peer: &ProbedPeer| Some((NodeId(peer.member.id), peer.outdated_release()?));
        if let Some((id, release)) = peers.iter().find_map(outdated).or(known_outdated) {
            if !self.flags.allows_outdated_etcd {
                return Err(IncompatiblePeer::OutdatedEtcd { id, release });
            }
            warn!("remote-peer-id" = %id, "serving beside an outdated etcd; the data can differ");
        }
        Ok(Vec::new())
    }

    fn on_failed(&mut self, cause: &FailureCause) -> Vec<Effect> {
        let was_exiting =
            matches!(mem::replace(&mut self.stage, StartStage::Exiting), StartStage::Exiting);
        self.pending_effects.clear();
        if let Some(effects) = self.on_monitor_stop(cause) {
            return effects;
        }
        // A member without a log has no ID, so another start would only fail in the same way.
        let may_write_note = !was_exiting && !self.is_repairing && self.contents.has_log;
        let (note, next) =
            if may_write_note { self.failure_policy(cause) } else { (None, ExitAction::Fail) };
        let effects = [self.undo_force(cause), note.map(Effect::WriteNote), Some(exit(None, next))];
        effects.into_iter().flatten().collect()
    }

    /// Returns the repair marker to leave for the next start, and what the process does next.
    fn failure_policy(&self, cause: &FailureCause) -> (Option<RepairMarker>, ExitAction) {
        let flags = self.flags;
        let repair_if = |repairs: bool| if repairs { ExitAction::Repair } else { ExitAction::Fail };
        match cause {
            FailureCause::Stopped(StopReason::Removed) if flags.has_journal => {
                (None, ExitAction::Rejoin)
            }
            FailureCause::Stopped(StopReason::Removed) if flags.autopilot => {
                (Some(RepairMarker::Removed), ExitAction::Rejoin)
            }
            FailureCause::Stopped(StopReason::Removed) => (None, ExitAction::Succeed),
            FailureCause::Stopped(StopReason::JournalLoss(_)) => (None, ExitAction::SyncAndFail),
            FailureCause::Stopped(StopReason::LeftOpen) if flags.can_repair() => {
                (Some(RepairMarker::PeersAreEtcddOnly), ExitAction::Repair)
            }
            // A freshly restored member gets no note, because a repair would undo the restore. The
            // restored data is the data to keep once the old cluster's members have stopped.
            FailureCause::Stopped(
                StopReason::LostAcknowledgedEntries { .. }
                | StopReason::Emptied { .. }
                | StopReason::NotRestored(_),
            ) if !flags.has_volatile_log && !self.log.is_some_and(LogSummary::is_restored) => {
                (Some(RepairMarker::Outdated), repair_if(flags.should_repair()))
            }
            FailureCause::Stopped(StopReason::RivalLeader { .. }) => {
                (Some(RepairMarker::Forked), ExitAction::Fail)
            }
            FailureCause::Stopped(StopReason::StaleLog { .. }) if flags.should_repair() => {
                (Some(RepairMarker::BelowHighWaterMark), ExitAction::Repair)
            }
            FailureCause::Damage
            | FailureCause::Stopped(StopReason::Engine(backend::Fault::Corrupt { .. })) => {
                // Reload from the journal only once. If the journal itself is corrupt, every
                // further copy would be corrupt too.
                if self.is_reloaded {
                    error!("{RELOAD_CORRUPT_ADVICE}");
                }
                let repairs = !self.is_reloaded && (flags.has_journal || flags.should_repair());
                (repairs.then_some(RepairMarker::Damaged), repair_if(repairs))
            }
            FailureCause::Stopped(_) | FailureCause::Other => (None, ExitAction::Fail),
        }
    }
}

fn exit(refusal: Option<StartRefusal>, next: ExitAction) -> Effect {
    Effect::Exit { refusal, next }
}

#[cfg(test)]
mod tests;
