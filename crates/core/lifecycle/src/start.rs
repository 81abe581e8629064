//! The startup state machine: decides what a member does with a given data directory and flags.
//!
//! The [crate documentation](crate) explains the terms journal, autopilot and mixed cluster. A
//! *note* is a [`RepairNote`], a marker file that an earlier run has left.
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
//! A storage component rejects a directory that another one has written, and a member with a
//! journal rejects etcd's. The functions below follow the rows of the table. With `--autopilot`,
//! the table in [`discovery`](crate::discovery) replaces `new` and `existing`, and is applied
//! before each repair. The tables in [`force`](crate::force) and [`fencing`](crate::fencing) are
//! applied before all others.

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
    DataDirContents, DataDirKind, InitialCluster, LogSummary, MemberView, Membership, RepairNote,
    StartFlags,
};
use crate::force::ForcePlan;
use crate::peer_versions::{self, ConversionPeers, IncompatiblePeer, ProbedPeer};
use crate::stop::StopReason;
use crate::wait::WaitReason;

/// The delay between rounds of probes. It adds less downtime to a migration from etcd than an
/// election does.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);

/// The delay between attempts to reach the journal. After the database has started, it adds less
/// downtime than an election does.
const JOURNAL_RETRY_DELAY: Duration = Duration::from_millis(500);

/// A persistent journal fault is logged once per this many attempts, which take at least ten
/// seconds.
const FAULT_LOGGED_EVERY: u64 = 20;

/// The advice that is logged if the state reloaded from the journal is corrupt, too.
const DAMAGED_AGAIN: &str = "the state that was loaded from the journal is damaged, too; check \
     this member's disk; if other members fail in the same way, the journal has the damage: \
     restore a snapshot under a new name with etcdutl snapshot restore --journal --journal-cluster";

/// The effects that follow from an event, or the reason why the member refuses to start.
type StartDecision = Result<Vec<Effect>, StartRefusal>;

/// The state machine that decides how a member starts, and what it records when it fails.
#[derive(Debug)]
pub struct Lifecycle {
    flags: StartFlags,
    /// The queue of effects that have been decided, but not returned yet.
    steps: VecDeque<Effect>,
    stage: StartStage,
    wait_reason: Option<WaitReason>,
    contents: DataDirContents,
    /// A summary of the Raft log, once it is open.
    log: Option<LogSummary>,
    /// Whether the initial corruption check must run.
    needs_check: bool,
    /// Whether a repair is in progress, during which a failure says nothing about the member's own
    /// engine.
    is_repairing: bool,
    /// Whether this start reloads the state from the journal, because the engine was corrupt.
    is_reloaded: bool,
    /// The number of consecutive observations without a leader, and the running member's IDs.
    leaderless: Option<(u32, Identity)>,
    recovery: Option<ForcePlan>,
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
    /// Running autopilot discovery. Holds the local data state, and the bootstrap members once all
    /// of them are empty.
    Discovering(DataDirState, Vec<Member>),
    SearchingJournal(JournalSearch),
    /// The member's threads are running. Holds whether the cluster was mixed when they started.
    Running(bool),
    /// Checking the releases of etcd peers. Holds an outdated one that the transport already knows
    /// of.
    CheckingReleases(Option<(NodeId, [u16; 3])>),
    Exiting,
}

/// The progress of looking up the cluster in a journal.
#[derive(Debug, Default)]
struct JournalSearch {
    /// Once the local copy is open: its cluster ID, and whether it has any state.
    local_copy: Option<(Option<ClusterId>, bool)>,
    found: Option<ClusterId>,
    creations: u64,
    failures: u64,
}

impl Lifecycle {
    /// Creates the state machine for a member that is about to start.
    #[must_use]
    pub fn new(flags: StartFlags) -> Self {
        Self {
            flags,
            steps: VecDeque::from([Effect::Inspect]),
            stage: StartStage::None,
            wait_reason: Some(WaitReason::OpeningData),
            contents: DataDirContents::default(),
            log: None,
            needs_check: flags.initial_corrupt_check,
            is_repairing: false,
            is_reloaded: false,
            leaderless: None,
            recovery: None,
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
            Event::QuorumChecked(Ok(())) => Ok(Vec::new()),
            Event::QuorumChecked(Err(why)) => Ok(self.refuse_force(why.to_string())),
            Event::Measured(extent) => Ok(self.on_measured(extent)),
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
            Event::Opened(log) => Ok(self.on_opened(log)),
            Event::EngineOpened(Index(0)) => Ok(self.first_start()),
            Event::EngineOpened(_) if self.flags.autopilot => {
                Ok(self.discover(DataDirState::Engine))
            }
            Event::IdentityRead(identity) => Ok(self.discover(DataDirState::Log(identity))),
            Event::RoundFinished(round) => self.on_round_finished(&round),
            Event::Declined(missing) => Ok(self.retry_discovery(missing)),
            Event::BackupsListed(has_any) => Ok(self.bootstrap_or_restore(has_any)),
            Event::IdsGenerated(initial) => {
                self.flags.joins = false;
                Ok(self.first_run(&initial, None))
            }
            Event::EngineOpened(applied) => Err(StartRefusal::LogMissing(applied)),
            Event::Discovered(initial) => {
                self.stage = StartStage::Bootstrapping(initial);
                Ok(vec![Effect::FetchMembers])
            }
            Event::MembersListed(known) => self.on_listed(known),
            Event::Matched { known, own, mismatch } => self.on_matched(known, own, mismatch),
            Event::LocalCopyOpened { cluster, has_state, is_replaced } => {
                self.is_reloaded = is_replaced;
                Ok(self.on_copy_opened(cluster, has_state))
            }
            Event::JournalResponded(result) => self.on_journal_result(result),
            Event::Running(view) => Ok(self.on_running(&view)),
            Event::Observed(view) => Ok(self.on_observed(&view)),
        };
        let steps = decision.unwrap_or_else(|refusal| vec![exit(Some(refusal), ExitAction::Fail)]);
        steps.into_iter().rev().for_each(|step| self.steps.push_front(step));
        let effect = self.steps.pop_front().expect("no event follows the last effect");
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
            Effect::Discover => WaitReason::Discovery,
            Effect::Restore(_) => WaitReason::Restore,
            Effect::FetchMembers => WaitReason::MemberList,
            Effect::FindTimelines(_) | Effect::CheckQuorumLost => WaitReason::SuccessorCheck,
            Effect::ReadHead if !matches!(self.wait_reason, Some(WaitReason::Journal(_))) => {
                WaitReason::Journal(None)
            }
            Effect::CheckData | Effect::CompareWithEtcd => WaitReason::Comparison,
            Effect::ServePeers => {
                WaitReason::Leader(Vec::new(), self.log.map(|log| log.last).unwrap_or_default())
            }
            Effect::Serve => return self.wait_reason = None,
            _ => return,
        };
        self.wait_reason = Some(wait);
    }

    fn on_inspected(&mut self, contents: DataDirContents) -> StartDecision {
        self.contents = contents.clone();
        let (DataDirContents { has_engine, has_log, note }, flags) = (contents, self.flags);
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
            Some((RepairNote::Forked, _)) if flags.force_new => false,
            Some((RepairNote::Forked, why)) => return Err(StartRefusal::Forked(why)),
            Some((RepairNote::Outdated, _)) if flags.should_repair() => true,
            // Lost acknowledgments and votes do not matter for the only member of a new cluster.
            Some((RepairNote::Outdated, _)) if flags.force_new && has_engine => false,
            Some((RepairNote::Outdated, _)) if injected_bug!(OutdatedNoteIgnored) => false,
            Some((RepairNote::Outdated, why)) => return Err(StartRefusal::Outdated(why)),
            Some((RepairNote::LeftOpen, _)) => flags.can_repair(),
            Some((RepairNote::Damaged | RepairNote::Stale, _)) => flags.should_repair(),
            Some((RepairNote::Removed, _)) | None => !has_engine && flags.should_repair(),
        };
        match (has_engine, has_log) {
            (_, true) if needs_repair => {
                // Skip the corruption check, because a majority confirms the data during the
                // repair.
                self.needs_check = false;
                Ok(vec![Effect::Repair, Effect::Open])
            }
            (true, true) => Ok(vec![Effect::Open]),
            (false, true) => Err(StartRefusal::EngineMissing),
            (true, false) => Ok(vec![Effect::OpenEngine]),
            (false, false) => Ok(self.first_start()),
        }
    }

    fn on_probed(&mut self, peers: Vec<ProbedPeer>) -> StartDecision {
        let decided = match mem::replace(&mut self.stage, StartStage::None) {
            StartStage::Converting(earlier, logged) => self.convert(peers, &earlier, logged),
            StartStage::Bootstrapping(initial) => peer_versions::decide_bootstrap(&peers)
                .map(|mixed_version| self.first_run(&initial, mixed_version)),
            StartStage::Joining(initial) => peer_versions::decide_join(&peers)
                .map(|mixed_version| self.first_run(&initial, mixed_version)),
            StartStage::CheckingReleases(known) => self.check_releases(&peers, known),
            stage => unreachable!("no member is probed in {stage:?}"),
        };
        decided.map_err(|why| StartRefusal::IncompatiblePeers(why.to_string()))
    }

    /// Converts an etcd data directory, or probes the peers again. Like a member without a quorum,
    /// this waits indefinitely, because a wrong guess could not be undone.
    fn convert(
        &mut self,
        mut peers: Vec<ProbedPeer>,
        earlier: &[ProbedPeer],
        logged: String,
    ) -> Result<Vec<Effect>, IncompatiblePeer> {
        peer_versions::keep_converting_status(&mut peers, earlier);
        if let Some(decided) = peer_versions::decide_conversion(&peers, self.flags)? {
            for other in &peers {
                info!("result" = %other, "probed a member before the conversion");
            }
            let status = match decided {
                // Keep members that switch to etcdd meanwhile from converting for an etcdd-only
                // cluster.
                ConversionPeers::Running { .. } => ConversionStatus::ToMixed,
                // Let the waiting members convert at the same time as this one.
                ConversionPeers::Stopped if self.flags.speaks_etcd && !self.flags.force_new => {
                    ConversionStatus::ToEtcddOnly
                }
                ConversionPeers::Stopped => ConversionStatus::Starting,
            };
            return Ok(vec![Effect::AnnounceStatus(status), Effect::Convert(decided)]);
        }
        // While a peer converts for a mixed cluster, do not report `Waiting`. Otherwise a member
        // that has missed that peer's status could count this one toward an etcdd-only majority.
        let (status, wait) = if peers.iter().any(ProbedPeer::is_converting_to_mixed) {
            (ConversionStatus::Starting, WaitReason::ConvertingPeer)
        } else {
            (ConversionStatus::Waiting, WaitReason::MajorityWithoutEtcd)
        };
        let found = peer_versions::describe(&peers);
        if found != logged {
            warn!(
                "members" = found,
                "remedy" = wait.remedy(),
                "waiting for the other members before the conversion"
            );
        }
        let members = peers.iter().map(|other| other.member.clone()).collect();
        (self.stage, self.wait_reason) = (StartStage::Converting(peers, found), Some(wait));
        Ok(vec![
            Effect::AnnounceStatus(status),
            Effect::Pause(PROBE_INTERVAL),
            Effect::Probe(members, None),
        ])
    }

    /// Continues with an opened log. An unused log belongs to a member that has joined and received
    /// nothing yet, or to a bootstrap member that stopped before its first entries were complete.
    fn on_opened(&mut self, log: LogSummary) -> Vec<Effect> {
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
        if is_unused && (!self.flags.joins || log.is_bootstrap_only()) {
            return vec![Effect::Discover];
        }
        // A joining member receives the same bootstrap entries from a leader, but in a later term.
        // It must not ignore its peers, because it may have too few entries to know which ones to
        // query.
        let ignores_peers = log.is_bootstrap_only()
            && (log.hard_state.term == log.last.term || self.has_bootstrapped());
        self.restart(ignores_peers)
    }

    fn on_listed(&mut self, known: Option<Membership>) -> StartDecision {
        let StartStage::Bootstrapping(initial) = &self.stage else {
            unreachable!("the flags come first")
        };
        let Identity { node, cluster } = initial.identity;
        // The note without a log means that a crash has interrupted the preparation of a repair.
        let is_noted = matches!(self.contents.note, Some((RepairNote::Outdated, _)));
        match known {
            Some(known) if self.flags.joins => Ok(vec![Effect::MatchMembers(known)]),
            Some(known) if known.has_run(node) && self.flags.should_repair() => {
                self.prepare_repair(Identity { node, cluster: known.cluster })
            }
            Some(known) if known.has_run(node) => Err(StartRefusal::AlreadyBootstrapped(node)),
            // Exit now, because a majority of such members could elect a leader before they learn
            // of their removal.
            Some(known) if known.has_removed(initial.identity) => {
                warn!(
                    "remedy" = "run `etcdctl member add`, and start with the flags that it prints",
                    "not bootstrapping, because this cluster already runs without this member"
                );
                Ok(vec![exit(Some(StartRefusal::Removed), ExitAction::Retire)])
            }
            _ if self.flags.joins || is_noted && !self.flags.force_new => {
                Err(StartRefusal::ClusterUnknown)
            }
            // A missing response is normal here, because the other bootstrap members may not be
            // running yet.
            _ => Ok(vec![Effect::Probe(initial.peers(), Some(cluster))]),
        }
    }

    fn on_matched(
        &mut self,
        known: Membership,
        own: Option<NodeId>,
        mismatch: Option<String>,
    ) -> StartDecision {
        let identity = own.map(|node| Identity { node, cluster: known.cluster });
        // An in-memory log is empty at every start, and startup has already warned about that.
        let is_wiped = own.is_some_and(|id| known.has_run(id))
            && !self.flags.has_volatile_log
            && !injected_bug!(EmptiedMemberJoins);
        let learners = known.members.iter().filter(|member| member.is_learner).count();
        match (identity, mismatch) {
            // Ignore a mismatch, because the `--initial-*` flags are not updated after membership
            // changes.
            (Some(identity), _) if is_wiped && self.flags.should_repair() => {
                self.prepare_repair(identity)
            }
            (_, Some(mismatch)) => Err(StartRefusal::MemberMismatch(mismatch)),
            (None, None) => unreachable!("flags that fit the list name this member"),
            _ if learners > self.flags.learners_max => Err(StartRefusal::TooManyLearners),
            (Some(identity), None) if is_wiped => Err(StartRefusal::Wiped(identity.node)),
            (Some(identity), None) => {
                let initial = InitialCluster { identity, members: known.members };
                let probe = Effect::ProbeToJoin(initial.peers(), identity.cluster);
                self.stage = StartStage::Joining(initial);
                Ok(vec![probe])
            }
        }
    }

    /// Creates an empty log for a wiped member, which the next start repairs. The note is written
    /// first, so that a crash cannot leave a log that looks like a new member's.
    fn prepare_repair(&self, identity: Identity) -> StartDecision {
        let mut steps = vec![Effect::MakeDirectory, Effect::NoteWiped(identity.node)];
        match self.log {
            Some(log) if log.identity != identity => return Err(StartRefusal::IdentityMismatch),
            Some(_) => {}
            None => steps.push(Effect::CreateLog(identity)),
        }
        steps.push(exit(Some(StartRefusal::Wiped(identity.node)), ExitAction::Repair));
        Ok(steps)
    }

    /// Returns the effects that bootstrap or join a cluster. The cluster is mixed if
    /// `mixed_version` is set.
    fn first_run(
        &mut self,
        initial: &InitialCluster,
        mixed_version: Option<Version>,
    ) -> Vec<Effect> {
        if self.log.is_some_and(|log| log.identity != initial.identity) {
            return vec![exit(Some(StartRefusal::IdentityMismatch), ExitAction::Fail)];
        }
        // Create the log last: a log without an engine means that the engine was lost, and a member
        // with a log does not probe its peers again.
        let mut steps = vec![Effect::MakeDirectory, Effect::CreateEngine];
        steps.extend(mixed_version.map(Effect::EnableMixedMode));
        if self.log.is_none() {
            let at = if injected_bug!(LogCreatedFirst) { 1 } else { steps.len() };
            steps.insert(at, Effect::CreateLog(initial.identity));
        }
        if !self.flags.joins {
            steps.push(Effect::Bootstrap(initial.members.clone()));
        }
        self.needs_check = false;
        let ignores_peers = !self.flags.joins && !self.flags.has_volatile_log;
        steps.push(Effect::Run {
            peers: initial.peers(),
            is_restarted: false,
            ignores_peers,
            forces_cluster: false,
        });
        steps
    }

    fn search(&mut self) -> &mut JournalSearch {
        let StartStage::SearchingJournal(search) = &mut self.stage else {
            unreachable!("there is no journal")
        };
        search
    }

    fn on_copy_opened(&mut self, cluster: Option<ClusterId>, has_state: bool) -> Vec<Effect> {
        self.search().local_copy = Some((cluster, has_state));
        let Some(found) = self.search().found else { return vec![Effect::ReadHead] };
        self.needs_check &= has_state;
        let run = Effect::Run {
            peers: Vec::new(),
            is_restarted: has_state,
            ignores_peers: false,
            forces_cluster: false,
        };
        vec![Effect::ResumeLocalCopy(found), run]
    }

    /// Handles the journal's response. Like a member without a quorum, this waits indefinitely
    /// while the fault is transient.
    fn on_journal_result(&mut self, result: Result<Option<ClusterId>, Fault>) -> StartDecision {
        let joins = self.flags.joins;
        let search = self.search();
        let known = search.local_copy.and_then(|(cluster, _)| cluster);
        match result {
            Ok(Some(found)) => {
                search.found = Some(found);
                Ok(match search.local_copy {
                    Some((cluster, has_state)) => self.on_copy_opened(cluster, has_state),
                    None => vec![Effect::OpenLocalCopy],
                })
            }
            Ok(None) if joins || known.is_some() => Err(StartRefusal::NotInJournal { known }),
            Ok(None) => {
                search.creations += 1;
                let pause = (search.creations > 1).then_some(Effect::Pause(JOURNAL_RETRY_DELAY));
                Ok(pause.into_iter().chain([Effect::CreateCluster]).collect())
            }
            Err(fault) if matches!(fault.kind, FaultKind::Damaged | FaultKind::Refused) => {
                Err(StartRefusal::Journal(fault))
            }
            Err(fault) => {
                if search.failures.is_multiple_of(FAULT_LOGGED_EVERY) {
                    warn!("error" = %fault, "waiting for the journal");
                }
                search.failures += 1;
                self.wait_reason = Some(WaitReason::Journal(Some(fault.kind)));
                Ok(vec![Effect::Pause(JOURNAL_RETRY_DELAY), Effect::ReadHead])
            }
        }
    }

    /// Returns the effects that follow the start of the member's threads. A member serves its peers
    /// only after its corruption check. Members that check at the same time then skip each other,
    /// so a single corrupt member cannot keep all of them from starting.
    fn on_running(&mut self, view: &MemberView) -> Vec<Effect> {
        self.stage = StartStage::Running(view.is_mixed);
        let first = if view.is_mixed {
            Some(Effect::WritePlaceholder)
        } else {
            (self.needs_check && !self.flags.has_journal).then_some(Effect::CheckData)
        };
        let mut steps = self.record_start(view);
        steps.extend(self.record_first_revision(view));
        steps.extend(first.into_iter().chain([Effect::ServePeers]).chain(self.start_monitor()));
        steps.push(Effect::AwaitJoining);
        steps
    }

    fn on_observed(&mut self, view: &MemberView) -> Vec<Effect> {
        if !view.has_joined {
            self.wait_reason = Some(WaitReason::for_running(view, self.flags));
            return self.check_removal(view).into_iter().chain([Effect::AwaitJoining]).collect();
        }
        if !view.is_mixed && !matches!(self.stage, StartStage::Running(true)) {
            // With a journal, check only now, because the members in the local state may have been
            // gone before this one joined.
            let check = (self.needs_check && self.flags.has_journal).then_some(Effect::CheckData);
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
        known: Option<(NodeId, [u16; 3])>,
    ) -> Result<Vec<Effect>, IncompatiblePeer> {
        let outdated =
            |other: &ProbedPeer| Some((NodeId(other.member.id), other.outdated_release()?));
        if let Some((id, release)) = peers.iter().find_map(outdated).or(known) {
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
        self.steps.clear();
        if let Some(steps) = self.on_monitor_stop(cause) {
            return steps;
        }
        // A member without a log has no ID, so another start would only fail in the same way.
        let may_write_note = !was_exiting && !self.is_repairing && self.contents.has_log;
        let (note, next) =
            if may_write_note { self.failure_policy(cause) } else { (None, ExitAction::Fail) };
        let steps = [self.undo_force(cause), note.map(Effect::WriteNote), Some(exit(None, next))];
        steps.into_iter().flatten().collect()
    }

    /// Returns the repair note to leave for the next start, and what the process does next.
    fn failure_policy(&self, cause: &FailureCause) -> (Option<RepairNote>, ExitAction) {
        let flags = self.flags;
        let repair_if = |repairs: bool| if repairs { ExitAction::Repair } else { ExitAction::Fail };
        match cause {
            FailureCause::Stopped(StopReason::Removed) if flags.has_journal => {
                (None, ExitAction::Rejoin)
            }
            FailureCause::Stopped(StopReason::Removed) if flags.autopilot => {
                (Some(RepairNote::Removed), ExitAction::Rejoin)
            }
            FailureCause::Stopped(StopReason::Removed) => (None, ExitAction::Retire),
            FailureCause::Stopped(StopReason::JournalLoss(_)) => (None, ExitAction::SyncAndFail),
            FailureCause::Stopped(StopReason::LeftOpen) if flags.can_repair() => {
                (Some(RepairNote::LeftOpen), ExitAction::Repair)
            }
            // A freshly restored member gets no note: a repair would undo the restore, whose data
            // is the right one once the old members have stopped.
            FailureCause::Stopped(
                StopReason::LostAcknowledgedEntries { .. }
                | StopReason::Emptied { .. }
                | StopReason::NotRestored(_),
            ) if !flags.has_volatile_log && !self.log.is_some_and(LogSummary::is_restored) => {
                (Some(RepairNote::Outdated), repair_if(flags.should_repair()))
            }
            FailureCause::Stopped(StopReason::RivalLeader { .. }) => {
                (Some(RepairNote::Forked), ExitAction::Fail)
            }
            FailureCause::Stopped(StopReason::StaleLog { .. }) if flags.should_repair() => {
                (Some(RepairNote::Stale), ExitAction::Repair)
            }
            FailureCause::Damage
            | FailureCause::Stopped(StopReason::Engine(backend::Fault::Corrupt { .. })) => {
                // Reload only once, because the corruption may be in the journal, and then every
                // further copy has it too.
                if self.is_reloaded {
                    error!("{DAMAGED_AGAIN}");
                }
                let repairs = !self.is_reloaded && (flags.has_journal || flags.should_repair());
                (repairs.then_some(RepairNote::Damaged), repair_if(repairs))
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
