//! The startup state machine: decides what a member does with a given data directory and flags.
//!
//! A start has these steps. The functions of [`Lifecycle`] and the variants of [`Effect`] are in
//! the same order.
//!
//! 1. Wait until no other process uses the data directory, and read its records.
//! 2. Ask the peers whether the member may start. The tables in [`force`](crate::force) and
//!    [`fencing`](crate::fencing) apply here.
//! 3. Inspect the directory, and convert, repair or open what it has. A peer of an older release
//!    stops a start that has not changed the data.
//! 4. Without data: find the cluster to bootstrap or to join.
//! 5. Without data: create the engine and the log.
//! 6. Run the node, serve the peers, and wait until the member has joined.
//! 7. Serve clients.
//!
//! Steps 3 to 5 follow this table, in which a *marker* is a [`RepairMarker`]:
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
//! | the marker `Forked` | | refuses to start, except with `--force-new-cluster` |
//! | a log, and no engine or the marker `Outdated` | `--auto-repair` | is repaired |
//! | | without it | refuses to start; `--force-new-cluster` overrides the marker |
//! | the marker `Damaged` | `--auto-repair` | is repaired; without the flag it restarts |
//! | the marker `PeersAreEtcddOnly` | | is repaired |
//! | no data from a journal | a journal, `new` | creates the cluster if needed, and registers |
//! | anything else | a journal | registers if the journal has its cluster; otherwise refuses |
//!
//! `new` and `existing` are the values of `--initial-cluster-state`. The high-water mark is a
//! separately stored log index that the member is known to have synced.
//!
//! A storage implementation rejects a directory that a different implementation has written, and a
//! member with a journal rejects an etcd data directory. With `--autopilot`, the table in
//! [`discovery`](crate::discovery) replaces `new` and `existing`, and is applied before each
//! repair. A member that was restored alone first asks its [source cluster](crate::source_cluster).

mod autopilot;
mod conversion;
mod failure;
mod journal;
mod recovery;

use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::string::ToString;
use alloc::vec;
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use raftlog::Identity;
use state::{Member, Version};
use tracing::warn;
use units::{ClusterId, Index, NodeId, injected_bug};

use crate::discovery::DataDirState;
use crate::effect::{
    Effect, Event, ExitAction, PeerPatience, RunOptions, SetAsideReason, StartRecord, StartRefusal,
};
use crate::facts::{
    DataDirContents, DataDirKind, InitialCluster, LogSummary, MemberView, Membership, RepairMarker,
    StartFlags,
};
use crate::force::ForcePlan;
use crate::peer_versions::{self, IncompatiblePeer, ProbedPeer};
use crate::wait::WaitReason;

/// The delay between two rounds of probing the peers. It is shorter than an election, so it adds
/// little downtime to a migration from etcd.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);

/// How often the locks of the data directory are tried. This adds far less downtime than the start
/// itself.
const LOCK_RETRY_DELAY: Duration = Duration::from_millis(100);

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
    /// Whether this start has repaired the member.
    is_repaired: bool,
    /// Whether a peer of an older release stops this start. That holds only while the data is
    /// unchanged, so a running member that restarts itself to repair or rejoin is never stopped. A
    /// forced start removes all peers, so their releases do not matter.
    checks_releases: bool,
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
    /// Another process uses the data directory.
    AwaitingLock,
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
        Self::starting_with(flags, &[Effect::CheckLock, Effect::LoadRecords, Effect::Inspect])
    }

    /// Creates a state machine that skips steps 1 and 2, and so neither forces nor is fenced.
    #[must_use]
    pub fn without_recovery(flags: StartFlags) -> Self {
        Self::starting_with(flags, &[Effect::Inspect])
    }

    fn starting_with(flags: StartFlags, effects: &[Effect]) -> Self {
        Self {
            flags,
            pending_effects: effects.iter().cloned().collect(),
            stage: StartStage::None,
            wait_reason: Some(WaitReason::OpeningData),
            contents: DataDirContents::default(),
            log: None,
            needs_corruption_check: flags.initial_corrupt_check,
            is_repairing: false,
            is_repaired: false,
            checks_releases: !flags.force_new,
            is_reloaded: false,
            leaderless_polls: None,
            force_plan: None,
        }
    }

    /// Takes the result of the last effect, and returns the next effect. The effects that an event
    /// causes run before those that are already queued.
    ///
    /// # Panics
    ///
    /// Panics if the event is not a possible result of the last effect.
    pub fn next(&mut self, event: Event) -> Effect {
        let effects = self
            .decide(event)
            .unwrap_or_else(|refusal| vec![exit(Some(refusal), ExitAction::Fail)]);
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

    fn decide(&mut self, event: Event) -> StartDecision {
        match event {
            Event::Done => Ok(Vec::new()),

            // 1. Take over the directory.
            Event::LockChecked { locked_path: Some(path), .. } => Ok(self.await_lock(&path)),
            // The member must not bootstrap an empty cluster in place of data that was moved away.
            Event::LockChecked { has_member_dir: false, .. }
                if matches!(self.stage, StartStage::AwaitingLock) =>
            {
                Err(StartRefusal::DirectoryVanished)
            }
            Event::LockChecked { .. } => Ok(Vec::new()),
            Event::RecordsLoaded(inputs) => self.on_records_loaded(*inputs),

            // 2. Ask the peers whether the member may start.
            Event::PeersQueried { reports, restored } => {
                Ok(self.on_timelines_found(&reports, restored))
            }
            Event::QuorumChecked(Ok(())) => Ok(Vec::new()),
            Event::QuorumChecked(Err(reason)) => Ok(self.refuse_force(reason.to_string())),
            Event::DataMeasured(extent) => Ok(self.on_data_measured(extent)),

            // 3. Open the data.
            Event::Inspected(DataDirKind::Etcdd(contents)) => Ok(self.on_inspected(contents)),
            Event::Opened(log) => Ok(self.on_log_opened(log)),
            Event::OlderPeerFound(url) => Err(StartRefusal::OlderPeer(url)),
            Event::SourceResponded(responses) => Ok(self.on_source_responded(&responses)),
            Event::EngineOpened(Index(0)) => Ok(self.start_without_data()),
            Event::EngineOpened(_) if self.flags.autopilot => {
                Ok(self.start_discovery(DataDirState::Engine))
            }
            Event::EngineOpened(applied) => Err(StartRefusal::LogMissing(applied)),
            Event::Inspected(DataDirKind::Etcd) => self.begin_conversion(),
            Event::PeersListed(members) => Ok(self.on_etcd_peers_listed(members)),
            Event::LocalCopyOpened { cluster, has_state, is_replaced } => {
                self.is_reloaded = is_replaced;
                Ok(self.on_local_copy_opened(cluster, has_state))
            }
            Event::JournalResponded(result) => self.on_journal_result(result),

            // 4 and 5. Without data: find the cluster, and create the data.
            Event::InitialClusterResolved(initial) => Ok(self.fetch_members(initial)),
            Event::MembersListed(membership) => self.on_members_listed(membership),
            Event::MembersMatched { membership, local_id, mismatch } => {
                self.on_members_matched(membership, local_id, mismatch)
            }
            Event::Probed(peers) => self.on_probed(peers),
            Event::IdentityRead(identity) => Ok(self.start_discovery(DataDirState::Log(identity))),
            Event::DiscoveryFinished(round) => self.on_round_finished(&round),
            Event::Declined(missing) => Ok(self.retry_discovery(missing)),
            Event::BackupsListed(has_any) => Ok(self.bootstrap_or_restore(has_any)),
            Event::IdsGenerated(initial) => Ok(self.on_ids_generated(&initial)),

            // 6 and 7. Run, and serve.
            Event::Running(view) => Ok(self.on_running(&view)),
            Event::Observed(view) => Ok(self.on_observed(&view)),
            Event::Failed(cause) => Ok(self.on_failed(&cause)),
        }
    }

    /// Updates the wait reason and other state for an effect that is about to be executed.
    fn track_effect(&mut self, effect: &Effect) {
        self.is_repairing = *effect == Effect::Repair;
        self.is_repaired |= self.is_repairing;
        self.checks_releases &= !matches!(effect, Effect::Repair | Effect::SetAside(_));
        self.contents.has_log |= matches!(effect, Effect::Bootstrap(_) | Effect::Run(_));
        let wait = match effect {
            Effect::BeginConversion | Effect::Convert(_) => WaitReason::Conversion,
            Effect::Repair => WaitReason::Repair,
            Effect::Inspect | Effect::Open | Effect::OpenLocalCopy | Effect::Run(_) => {
                WaitReason::OpeningData
            }
            Effect::ResolveInitialCluster => WaitReason::Discovery,
            Effect::Restore(_) => WaitReason::Restore,
            Effect::FetchMembers(_) => WaitReason::MemberList,
            Effect::QueryPeers(_) | Effect::CheckQuorumLost => WaitReason::SuccessorCheck,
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

    // 1. Take over the directory. `recovery.rs` continues with step 2.

    /// Waits for a data directory that another process uses, as etcd does.
    fn await_lock(&mut self, path: &str) -> Vec<Effect> {
        if !matches!(
            mem::replace(&mut self.stage, StartStage::AwaitingLock),
            StartStage::AwaitingLock
        ) {
            warn!("path" = path, "the data directory is in use by another process; waiting");
        }
        vec![Effect::Pause(LOCK_RETRY_DELAY), Effect::CheckLock]
    }

    // 3. Open the data.

    fn on_inspected(&mut self, contents: DataDirContents) -> Vec<Effect> {
        // This marker applies to only one start, because the operator may put the current log back.
        let marker = contents.repair_marker.as_ref().map(|(marker, _)| *marker);
        let expired = marker.filter(|marker| *marker == RepairMarker::BelowHighWaterMark);
        let mut effects = Vec::from_iter(expired.map(StartRecord::NoMarker).map(Effect::Save));
        self.contents = contents;
        if self.needs_discovery() {
            effects.push(Effect::ReadIdentity);
        } else {
            let opened = self.open_data();
            effects.extend(opened.unwrap_or_else(|why| vec![exit(Some(why), ExitAction::Fail)]));
        }
        effects
    }

    fn open_data(&mut self) -> StartDecision {
        let DataDirContents { has_engine, has_log, repair_marker } = self.contents.clone();
        let flags = self.flags;
        if flags.has_journal {
            self.stage = StartStage::SearchingJournal(JournalSearch::default());
            // Leave an empty directory untouched until the journal has responded.
            return Ok(vec![if has_engine || has_log {
                Effect::OpenLocalCopy
            } else {
                Effect::ReadHead
            }]);
        }
        let needs_repair = match repair_marker {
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
        let distrusts_peers = log.is_bootstrap_only()
            && (log.hard_state.term == log.last.term || self.has_bootstrapped());
        let check = self.checks_releases.then_some(Effect::FindOlderPeer(log.identity.cluster));
        check.into_iter().chain(self.restart(distrusts_peers)).collect()
    }

    // 4. Without data: find the cluster. `autopilot.rs` has the variant for `--autopilot`.

    fn fetch_members(&mut self, initial: InitialCluster) -> Vec<Effect> {
        self.stage = StartStage::Bootstrapping(initial);
        // A bootstrap member does not wait for slow peers, because it can start without the list.
        let joins = self.flags.joins_existing;
        vec![Effect::FetchMembers(if joins { PeerPatience::Extended } else { PeerPatience::Brief })]
    }

    fn on_members_listed(&mut self, membership: Option<Membership>) -> StartDecision {
        let StartStage::Bootstrapping(initial) = &self.stage else {
            unreachable!("the initial cluster must be known before members are listed")
        };
        let Identity { node, cluster } = initial.identity;
        // If this marker exists without a log, a crash has interrupted `prepare_repair`.
        let is_outdated = matches!(self.contents.repair_marker, Some((RepairMarker::Outdated, _)));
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
            _ if self.flags.joins_existing || is_outdated && !self.flags.force_new => {
                Err(StartRefusal::ClusterUnknown)
            }
            // A missing response is normal here, because the other bootstrap members may not be
            // running yet.
            None => Ok(vec![Effect::Probe(initial.peers(), Some(cluster), PeerPatience::Brief)]),
            Some(_) => Ok(vec![self.probe(initial.peers(), Some(cluster), PeerPatience::Brief)]),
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
                let peers = initial.peers();
                self.stage = StartStage::Joining(initial);
                Ok(vec![self.probe(peers, Some(identity.cluster), PeerPatience::Extended)])
            }
        }
    }

    fn probe(&self, peers: Vec<Member>, id: Option<ClusterId>, patience: PeerPatience) -> Effect {
        let effect = if self.checks_releases { Effect::ProbeReleases } else { Effect::Probe };
        effect(peers, id, patience)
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

    // 5. Without data: create it.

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
        let mut effects = self.make_directory();
        let before_engine = effects.len();
        effects.push(Effect::CreateEngine);
        effects.extend(mixed_version.map(Effect::EnableMixedMode));
        if self.log.is_none() {
            let at = if injected_bug!(LogCreatedFirst) { before_engine } else { effects.len() };
            effects.insert(at, Effect::CreateLog(initial.identity));
        }
        if !self.flags.joins_existing {
            effects.push(Effect::Bootstrap(initial.members.clone()));
        }
        self.needs_corruption_check = false;
        let distrusts_peers = !self.flags.joins_existing && !self.flags.has_volatile_log;
        let peers = initial.peers();
        effects.push(Effect::Run(RunOptions { peers, distrusts_peers, ..RunOptions::default() }));
        effects
    }

    /// Creates an empty log for a wiped member, which the next start repairs. The marker is written
    /// first, so that a crash cannot leave a log that looks like a new member's.
    fn prepare_repair(&self, identity: Identity) -> StartDecision {
        let mut effects = self.make_directory();
        effects.push(Effect::Save(StartRecord::Wiped(identity.node)));
        match self.log {
            Some(log) if log.identity != identity => return Err(StartRefusal::IdentityMismatch),
            Some(_) => {}
            None => effects.push(Effect::CreateLog(identity)),
        }
        effects.push(exit(Some(StartRefusal::Wiped(identity.node)), ExitAction::Repair));
        Ok(effects)
    }

    fn make_directory(&self) -> Vec<Effect> {
        let mut effects = vec![Effect::MakeDirectory];
        // An operator may have deleted only the log and the engine of a previous member.
        if self.log.is_none() {
            effects
                .extend([StartRecord::NoHighWaterMark, StartRecord::NoTimeline].map(Effect::Save));
        }
        effects
    }

    // 6 and 7. Run, and serve. `failure.rs` decides what follows a failure.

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
        effects.extend(self.is_repaired.then_some(Effect::LogRepair));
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
        let mut effects = Vec::new();
        if view.is_mixed || matches!(self.stage, StartStage::Running(true)) {
            // Probe all peers, because a member can join before its transport has connected to each
            // of them.
            self.stage = StartStage::CheckingReleases(view.outdated_etcd);
            if view.is_auth_enabled {
                let cluster = Some(view.identity.cluster);
                effects.push(Effect::Probe(view.peers(), cluster, PeerPatience::Brief));
            }
            effects.push(Effect::CompareWithEtcd);
        } else if self.needs_corruption_check && self.flags.has_journal {
            // With a journal, the corruption check runs only after joining. Until then, the local
            // member list may name members that no longer exist.
            effects.push(Effect::CheckData);
        }
        effects.extend(self.is_repaired.then_some(Effect::CommitRepair));
        effects.extend([Effect::WritePlaceholder, Effect::Serve]);
        effects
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
}

fn exit(refusal: Option<StartRefusal>, next: ExitAction) -> Effect {
    Effect::Exit { refusal, next }
}

#[cfg(test)]
mod tests;
