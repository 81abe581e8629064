//! What a member does with a given data directory and flags.
//!
//! | the directory has | flags | the member |
//! |---|---|---|
//! | etcd's files, and a peer runs | | converts them for an open cluster |
//! | etcd's files, and a majority has left etcd | | converts them for a closed cluster |
//! | etcd's files otherwise | | waits |
//! | nothing, or an unused log | `new` | founds the cluster, an open one if a founder runs etcd |
//! | nothing, but a peer shows that it was removed | `new` | exits as a removed member |
//! | nothing | `existing` | joins the cluster that a peer lists |
//! | nothing, but a peer knows that it has run | `--auto-repair` | is repaired |
//! | | without it | refuses |
//! | an engine and a log | | continues, and ignores the flags for a first start |
//! | an engine that has data or a high-water mark, and no log | | refuses |
//! | a log that ends before that mark | `--auto-repair` | is repaired; otherwise it refuses |
//! | the note `forked` | | refuses; `--force-new-cluster` accepts the note |
//! | a log, and no engine or the note `outdated` | `--auto-repair` | is repaired |
//! | | without it | refuses; `--force-new-cluster` accepts the note |
//! | the note `damaged` | `--auto-repair` | is repaired; without the flag it continues |
//! | the note `left-open` | | is repaired |
//! | no data from a journal | a journal, `new` | creates the cluster if needed, and registers |
//! | anything else | a journal | registers if the journal has its cluster; otherwise refuses |
//!
//! Parts refuse a directory that other parts have written, and a journal's member refuses that of
//! etcd. The functions below follow the rows of the table. With `--autopilot`, the table in
//! [`discovery`](crate::discovery) replaces `new` and `existing`, and precedes each repair.
//! The tables in [`force`](crate::force) and [`fencing`](crate::fencing) precede all of this.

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
use units::{ClusterId, Index, NodeId, planted};

use crate::discovery::DataDirState;
use crate::effect::{Aside, Cause, ConversionStatus, Effect, Event, Next, StartRefusal};
use crate::facts::{
    Contents, Directory, Flags, LogSummary, MemberView, Membership, Origin, RepairNote,
};
use crate::force::ForcePlan;
use crate::peer_versions::{self, IncompatiblePeer, Others, ProbedPeer};
use crate::stop::StopReason;
use crate::wait::Wait;

/// The pause between two rounds of probes. It adds less to a move than an election takes.
const PROBE_PAUSE: Duration = Duration::from_millis(250);

/// The pause between two calls to the journal. It adds less to a database's start than an election
/// takes.
const JOURNAL_PAUSE: Duration = Duration::from_millis(500);

/// A fault of the journal is logged again after this many calls, which take at least ten seconds.
const FAULT_LOGGED_EVERY: u64 = 20;

/// What to do if a copy from the journal is damaged, too.
const DAMAGED_AGAIN: &str = "the state that was loaded from the journal is damaged, too; check \
     this member's disk; if other members fail in the same way, the journal has the damage: \
     restore a snapshot under a new name with etcdutl snapshot restore --journal --journal-cluster";

/// The effects that follow from an event, or why the member does not start.
type Decision = Result<Vec<Effect>, StartRefusal>;

/// Decides how a member starts, and what it notes when it ends.
#[derive(Debug)]
pub struct Lifecycle {
    flags: Flags,
    /// The effects that are decided, in their order.
    steps: VecDeque<Effect>,
    stage: Stage,
    wait: Option<Wait>,
    contents: Contents,
    /// The log, once it is open.
    log: Option<LogSummary>,
    /// Whether the member's data must be compared with that of the others.
    needs_check: bool,
    /// Whether a failure says nothing about the member's engine.
    is_repairing: bool,
    /// Whether this start loads the state from the journal, because the engine was damaged.
    is_reloaded: bool,
    /// How often the running member was observed without a leader, and its IDs.
    leaderless: Option<(u32, Identity)>,
    recovery: Option<ForcePlan>,
}

/// What the next event is about, where its kind does not say that.
#[derive(Debug)]
enum Stage {
    None,
    /// The last probes, and what was logged about them.
    Converting(Vec<ProbedPeer>, String),
    Founding(Origin),
    Joining(Origin),
    /// What the directory holds, and the founders once all of them are empty.
    Discovering(DataDirState, Vec<Member>),
    Finding(JournalSearch),
    /// Whether the cluster was open when the member began to run.
    Running(bool),
    /// What the transport knows about an outdated etcd.
    CheckingReleases(Option<(NodeId, [u16; 3])>),
    Ending,
}

/// The search for the cluster in a journal.
#[derive(Debug, Default)]
struct JournalSearch {
    /// The cluster of the local copy and whether it has a state, once it is open.
    copy: Option<(Option<ClusterId>, bool)>,
    found: Option<ClusterId>,
    creations: u64,
    failures: u64,
}

impl Lifecycle {
    /// The machine of a member that is about to start.
    #[must_use]
    pub fn new(flags: Flags) -> Self {
        Self {
            flags,
            steps: VecDeque::from([Effect::Inspect]),
            stage: Stage::None,
            wait: Some(Wait::Data),
            contents: Contents::default(),
            log: None,
            needs_check: flags.checks_data,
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
    /// When the event does not belong to that effect.
    pub fn next(&mut self, event: Event) -> Effect {
        let decision = match event {
            Event::Done => Ok(Vec::new()),
            Event::Failed(cause) => Ok(self.failed(&cause)),
            Event::TimelinesFound { reports, restored } => {
                Ok(self.timelines_found(&reports, restored))
            }
            Event::QuorumChecked(Ok(())) => Ok(Vec::new()),
            Event::QuorumChecked(Err(why)) => Ok(self.refuse_force(why.to_string())),
            Event::Measured(extent) => Ok(self.measured(extent)),
            Event::Inspected(Directory::OfEtcd) => {
                Ok(vec![Effect::BeginConversion, Effect::Inspect])
            }
            Event::Inspected(Directory::Own(contents)) if self.must_ask_first(&contents) => {
                self.contents = contents;
                Ok(vec![Effect::Identify])
            }
            Event::Inspected(Directory::Own(contents)) => self.inspected(contents),
            Event::OthersListed(members) => {
                self.stage = Stage::Converting(Vec::new(), String::new());
                Ok(vec![Effect::Probe(members, None)])
            }
            Event::Probed(others) => self.probed(others),
            Event::Opened(log) => Ok(self.opened(log)),
            Event::EngineOpened(Index(0)) => Ok(self.first_start()),
            Event::EngineOpened(_) if self.flags.autopilot => {
                Ok(self.discover(DataDirState::Engine))
            }
            Event::Identified(identity) => Ok(self.discover(DataDirState::Log(identity))),
            Event::RoundFinished(round) => self.discovered(&round),
            Event::Declined(missing) => Ok(self.discover_later(missing)),
            Event::BackupsListed(has_any) => Ok(self.found_unless(has_any)),
            Event::Drawn(origin) => {
                self.flags.joins = false;
                Ok(self.enter(&origin, None))
            }
            Event::EngineOpened(applied) => Err(StartRefusal::LogMissing(applied)),
            Event::Discovered(origin) => {
                self.stage = Stage::Founding(origin);
                Ok(vec![Effect::AskMembers])
            }
            Event::Listed(known) => self.listed(known),
            Event::Matched { known, own, mismatch } => self.matched(known, own, mismatch),
            Event::CopyOpened { cluster, has_state, is_replaced } => {
                self.is_reloaded = is_replaced;
                Ok(self.copy_opened(cluster, has_state))
            }
            Event::JournalAnswered(answer) => self.journal_answered(answer),
            Event::Running(view) => Ok(self.running(&view)),
            Event::Observed(view) => Ok(self.observed(&view)),
        };
        let steps = decision.unwrap_or_else(|refusal| vec![end(Some(refusal), Next::Fail)]);
        steps.into_iter().rev().for_each(|step| self.steps.push_front(step));
        let effect = self.steps.pop_front().expect("no event follows the last effect");
        self.begin(&effect);
        effect
    }

    /// What the member waits for during the last effect; `None` once it serves clients.
    #[must_use]
    pub fn wait(&self) -> Option<&Wait> {
        self.wait.as_ref()
    }

    /// Records what follows from an effect that begins.
    fn begin(&mut self, effect: &Effect) {
        self.is_repairing = *effect == Effect::Repair;
        self.contents.has_log |= matches!(effect, Effect::Found(_) | Effect::Run { .. });
        let wait = match effect {
            Effect::BeginConversion | Effect::Convert(_) => Wait::Conversion,
            Effect::Repair => Wait::Repair,
            Effect::Inspect | Effect::Open | Effect::OpenCopy | Effect::Run { .. } => Wait::Data,
            Effect::Discover => Wait::Discovery,
            Effect::Restore(_) => Wait::Restore,
            Effect::AskMembers => Wait::MemberList,
            Effect::FindTimelines(_) | Effect::CheckQuorumLost => Wait::Successors,
            Effect::ReadHead if !matches!(self.wait, Some(Wait::Journal(_))) => Wait::Journal(None),
            Effect::CheckData | Effect::CompareBesideEtcd => Wait::Comparison,
            Effect::ServePeers => {
                Wait::Leader(Vec::new(), self.log.map(|log| log.last).unwrap_or_default())
            }
            Effect::Serve => return self.wait = None,
            _ => return,
        };
        self.wait = Some(wait);
    }

    fn inspected(&mut self, contents: Contents) -> Decision {
        self.contents = contents.clone();
        let (Contents { has_engine, has_log, note }, flags) = (contents, self.flags);
        if flags.has_journal {
            self.stage = Stage::Finding(JournalSearch::default());
            // An empty directory stays empty until the journal has answered.
            return Ok(vec![if has_engine || has_log {
                Effect::OpenCopy
            } else {
                Effect::ReadHead
            }]);
        }
        let needs_repair = match note {
            Some((RepairNote::Forked, _)) if flags.force_new => false,
            Some((RepairNote::Forked, why)) => return Err(StartRefusal::Forked(why)),
            Some((RepairNote::Outdated, _)) if flags.repairs() => true,
            // The only member of a new cluster has made no promises to others.
            Some((RepairNote::Outdated, _)) if flags.force_new && has_engine => false,
            Some((RepairNote::Outdated, _)) if planted!(OutdatedNoteIgnored) => false,
            Some((RepairNote::Outdated, why)) => return Err(StartRefusal::Outdated(why)),
            Some((RepairNote::LeftOpen, _)) => flags.can_repair(),
            Some((RepairNote::Damaged | RepairNote::Stale, _)) => flags.repairs(),
            Some((RepairNote::Removed, _)) | None => !has_engine && flags.repairs(),
        };
        match (has_engine, has_log) {
            (_, true) if needs_repair => {
                // A majority has just confirmed the data of a repaired member.
                self.needs_check = false;
                Ok(vec![Effect::Repair, Effect::Open])
            }
            (true, true) => Ok(vec![Effect::Open]),
            (false, true) => Err(StartRefusal::EngineMissing),
            (true, false) => Ok(vec![Effect::OpenEngine]),
            (false, false) => Ok(self.first_start()),
        }
    }

    fn probed(&mut self, others: Vec<ProbedPeer>) -> Decision {
        let decided = match mem::replace(&mut self.stage, Stage::None) {
            Stage::Converting(earlier, logged) => self.convert(others, &earlier, logged),
            Stage::Founding(origin) => {
                peer_versions::founding(&others).map(|open| self.enter(&origin, open))
            }
            Stage::Joining(origin) => {
                peer_versions::joining(&others).map(|open| self.enter(&origin, open))
            }
            Stage::CheckingReleases(known) => self.check_releases(&others, known),
            stage => unreachable!("no member is probed in {stage:?}"),
        };
        decided.map_err(|why| StartRefusal::Programs(why.to_string()))
    }

    /// Like a member without a quorum, this one waits without a limit: a wrong guess could not be
    /// undone.
    fn convert(
        &mut self,
        mut others: Vec<ProbedPeer>,
        earlier: &[ProbedPeer],
        logged: String,
    ) -> Result<Vec<Effect>, IncompatiblePeer> {
        peer_versions::remember_opening(&mut others, earlier);
        if let Some(decided) = peer_versions::converting(&others, self.flags)? {
            for other in &others {
                info!("result" = %other, "probed a member before the conversion");
            }
            let status = match decided {
                // Members that leave etcd meanwhile must not convert for a closed cluster.
                Others::Running { .. } => ConversionStatus::Opening,
                // Members that wait can then convert at the same time as this one.
                Others::Stopped if self.flags.speaks_etcd && !self.flags.force_new => {
                    ConversionStatus::Closing
                }
                Others::Stopped => ConversionStatus::Starting,
            };
            return Ok(vec![Effect::Announce(status), Effect::Convert(decided)]);
        }
        // A member that has missed an opening must not close the cluster together with this one.
        let (status, wait) = if others.iter().any(ProbedPeer::is_opening) {
            (ConversionStatus::Starting, Wait::ConvertingPeer)
        } else {
            (ConversionStatus::Waiting, Wait::MajorityWithoutEtcd)
        };
        let found = peer_versions::list(&others);
        if found != logged {
            warn!(
                "members" = found,
                "remedy" = wait.remedy(),
                "waiting for the other members before the conversion"
            );
        }
        let members = others.iter().map(|other| other.member.clone()).collect();
        (self.stage, self.wait) = (Stage::Converting(others, found), Some(wait));
        Ok(vec![Effect::Announce(status), Effect::Pause(PROBE_PAUSE), Effect::Probe(members, None)])
    }

    /// An unused log belongs to a member that has joined and received nothing yet, or to a founder
    /// that stopped before its first entries were complete.
    fn opened(&mut self, log: LogSummary) -> Vec<Effect> {
        self.log = Some(log);
        let is_unused = if planted!(VoteLostByFounding) {
            log.last.index == Index(0)
        } else {
            log.is_unused() && !planted!(FoundingNotCompleted)
        };
        if is_unused && self.flags.autopilot {
            // The random IDs of an interrupted founding are lost, and no other machine has them.
            return self.set_aside(Aside::Unused);
        }
        if is_unused && (!self.flags.joins || log.is_of_founder()) {
            return vec![Effect::Discover];
        }
        // A member that has joined gets the same entries from a leader, but in a later term. It may
        // have too few of them to know whom to ask.
        let distrusts = log.is_of_founder()
            && (log.hard_state.term == log.last.term || self.has_bootstrapped());
        self.restart(distrusts)
    }

    fn listed(&mut self, known: Option<Membership>) -> Decision {
        let Stage::Founding(origin) = &self.stage else { unreachable!("the flags come first") };
        let Identity { node, cluster } = origin.identity;
        // A crash has interrupted the preparation of a repair.
        let is_noted = matches!(self.contents.note, Some((RepairNote::Outdated, _)));
        match known {
            Some(known) if self.flags.joins => Ok(vec![Effect::Match(known)]),
            Some(known) if known.has_run(node) && self.flags.repairs() => {
                self.emptied(Identity { node, cluster: known.cluster })
            }
            Some(known) if known.has_run(node) => Err(StartRefusal::AlreadyBootstrapped(node)),
            // A majority of such members could elect a leader before they hear of their removal.
            Some(known) if known.has_removed(origin.identity) => {
                warn!(
                    "remedy" = "run `etcdctl member add`, and start with the flags that it prints",
                    "not bootstrapping, because this cluster already runs without this member"
                );
                Ok(vec![end(Some(StartRefusal::Removed), Next::Retire)])
            }
            _ if self.flags.joins || is_noted && !self.flags.force_new => {
                Err(StartRefusal::ClusterUnknown)
            }
            // No answer is normal here, because the other founders may not run yet.
            _ => Ok(vec![Effect::Probe(origin.others(), Some(cluster))]),
        }
    }

    fn matched(
        &mut self,
        known: Membership,
        own: Option<NodeId>,
        mismatch: Option<String>,
    ) -> Decision {
        let identity = own.map(|node| Identity { node, cluster: known.cluster });
        // A log in memory is empty at every start, and the start has warned of that.
        let is_emptied = own.is_some_and(|id| known.has_run(id))
            && !self.flags.has_volatile_log
            && !planted!(EmptiedMemberJoins);
        let learners = known.members.iter().filter(|member| member.is_learner).count();
        match (identity, mismatch) {
            // Flags for a first start are not updated when members change later.
            (Some(identity), _) if is_emptied && self.flags.repairs() => self.emptied(identity),
            (_, Some(mismatch)) => Err(StartRefusal::OtherMembers(mismatch)),
            (None, None) => unreachable!("flags that fit the list name this member"),
            _ if learners > self.flags.learners_max => Err(StartRefusal::TooManyLearners),
            (Some(identity), None) if is_emptied => Err(StartRefusal::Emptied(identity.node)),
            (Some(identity), None) => {
                let origin = Origin { identity, members: known.members };
                let probe = Effect::ProbeToJoin(origin.others(), identity.cluster);
                self.stage = Stage::Joining(origin);
                Ok(vec![probe])
            }
        }
    }

    /// Leaves a log that the next start repairs. The note comes first, so that no crash leaves a
    /// log that looks like a new member's.
    fn emptied(&self, identity: Identity) -> Decision {
        let mut steps = vec![Effect::MakeDirectory, Effect::NoteEmptied(identity.node)];
        match self.log {
            Some(log) if log.identity != identity => return Err(StartRefusal::OtherIdentity),
            Some(_) => {}
            None => steps.push(Effect::CreateLog(identity)),
        }
        steps.push(end(Some(StartRefusal::Emptied(identity.node)), Next::Repair));
        Ok(steps)
    }

    /// Founds or joins a cluster, which is open for etcd if there is a version.
    fn enter(&mut self, origin: &Origin, open: Option<Version>) -> Vec<Effect> {
        if self.log.is_some_and(|log| log.identity != origin.identity) {
            return vec![end(Some(StartRefusal::OtherIdentity), Next::Fail)];
        }
        // The log comes last: one without an engine means that the engine was lost, and a member
        // with a log does not ask its peers for their programs again.
        let mut steps = vec![Effect::MakeDirectory, Effect::CreateEngine];
        steps.extend(open.map(Effect::OpenForEtcd));
        if self.log.is_none() {
            let at = if planted!(LogCreatedFirst) { 1 } else { steps.len() };
            steps.insert(at, Effect::CreateLog(origin.identity));
        }
        if !self.flags.joins {
            steps.push(Effect::Found(origin.members.clone()));
        }
        self.needs_check = false;
        let distrusts = !self.flags.joins && !self.flags.has_volatile_log;
        steps.push(Effect::Run {
            peers: origin.others(),
            is_restarted: false,
            distrusts,
            forces: false,
        });
        steps
    }

    fn search(&mut self) -> &mut JournalSearch {
        let Stage::Finding(search) = &mut self.stage else { unreachable!("there is no journal") };
        search
    }

    fn copy_opened(&mut self, cluster: Option<ClusterId>, has_state: bool) -> Vec<Effect> {
        self.search().copy = Some((cluster, has_state));
        let Some(found) = self.search().found else { return vec![Effect::ReadHead] };
        self.needs_check &= has_state;
        let run = Effect::Run {
            peers: Vec::new(),
            is_restarted: has_state,
            distrusts: false,
            forces: false,
        };
        vec![Effect::BeginCopy(found), run]
    }

    /// Like a member without a quorum, this one waits without a limit while the fault can end.
    fn journal_answered(&mut self, answer: Result<Option<ClusterId>, Fault>) -> Decision {
        let joins = self.flags.joins;
        let search = self.search();
        let known = search.copy.and_then(|(cluster, _)| cluster);
        match answer {
            Ok(Some(found)) => {
                search.found = Some(found);
                Ok(match search.copy {
                    Some((cluster, has_state)) => self.copy_opened(cluster, has_state),
                    None => vec![Effect::OpenCopy],
                })
            }
            Ok(None) if joins || known.is_some() => Err(StartRefusal::NotInJournal { known }),
            Ok(None) => {
                search.creations += 1;
                let pause = (search.creations > 1).then_some(Effect::Pause(JOURNAL_PAUSE));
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
                self.wait = Some(Wait::Journal(Some(fault.kind)));
                Ok(vec![Effect::Pause(JOURNAL_PAUSE), Effect::ReadHead])
            }
        }
    }

    /// A member answers its peers only after its check. Members that check at the same time then
    /// skip each other, and a single corrupt member cannot keep all of them from starting.
    fn running(&mut self, view: &MemberView) -> Vec<Effect> {
        self.stage = Stage::Running(view.is_open);
        let first = if view.is_open {
            Some(Effect::KeepEtcdOut)
        } else {
            (self.needs_check && !self.flags.has_journal).then_some(Effect::CheckData)
        };
        let mut steps = self.record_start(view);
        steps.extend(self.record_first_revision(view));
        steps.extend(first.into_iter().chain([Effect::ServePeers]).chain(self.start_monitor()));
        steps.push(Effect::AwaitJoining);
        steps
    }

    fn observed(&mut self, view: &MemberView) -> Vec<Effect> {
        if !view.has_joined {
            self.wait = Some(Wait::of_running(view, self.flags));
            return self.doubt(view).into_iter().chain([Effect::AwaitJoining]).collect();
        }
        if !view.is_open && !matches!(self.stage, Stage::Running(true)) {
            // With a journal, the members in its own state may have been gone before it joined.
            let check = (self.needs_check && self.flags.has_journal).then_some(Effect::CheckData);
            return check.into_iter().chain([Effect::Serve]).collect();
        }
        // A member can join before its transport has heard from each peer, so all are probed.
        self.stage = Stage::CheckingReleases(view.outdated_etcd);
        let others: Vec<Member> = view.others();
        let probe = view.has_users.then_some(Effect::Probe(others, Some(view.identity.cluster)));
        probe.into_iter().chain([Effect::CompareBesideEtcd, Effect::Serve]).collect()
    }

    /// Checks that the peers check permissions as this member does.
    fn check_releases(
        &self,
        others: &[ProbedPeer],
        known: Option<(NodeId, [u16; 3])>,
    ) -> Result<Vec<Effect>, IncompatiblePeer> {
        let outdated =
            |other: &ProbedPeer| Some((NodeId(other.member.id), other.outdated_release()?));
        if let Some((id, release)) = others.iter().find_map(outdated).or(known) {
            if !self.flags.allows_outdated_etcd {
                return Err(IncompatiblePeer::OutdatedEtcd { id, release });
            }
            warn!("remote-peer-id" = %id, "serving beside an outdated etcd; the data can differ");
        }
        Ok(Vec::new())
    }

    fn failed(&mut self, cause: &Cause) -> Vec<Effect> {
        let was_ending = matches!(mem::replace(&mut self.stage, Stage::Ending), Stage::Ending);
        self.steps.clear();
        if let Some(steps) = self.stopped_by_monitor(cause) {
            return steps;
        }
        // Without a log the member has no ID, so another start would only fail in the same way.
        let is_noteworthy = !was_ending && !self.is_repairing && self.contents.has_log;
        let (note, next) = if is_noteworthy { self.consequence(cause) } else { (None, Next::Fail) };
        let steps = [self.undo_force(cause), note.map(Effect::Note), Some(end(None, next))];
        steps.into_iter().flatten().collect()
    }

    /// What the member notes for its next start, and whether that start follows at once.
    fn consequence(&self, cause: &Cause) -> (Option<RepairNote>, Next) {
        let flags = self.flags;
        let repair_if = |repairs: bool| if repairs { Next::Repair } else { Next::Fail };
        match cause {
            Cause::Stopped(StopReason::Removed) if flags.has_journal => (None, Next::Rejoin),
            Cause::Stopped(StopReason::Removed) if flags.autopilot => {
                (Some(RepairNote::Removed), Next::Rejoin)
            }
            Cause::Stopped(StopReason::Removed) => (None, Next::Retire),
            Cause::Stopped(StopReason::JournalLoss(_)) => (None, Next::SyncAndFail),
            Cause::Stopped(StopReason::LeftOpen) if flags.can_repair() => {
                (Some(RepairNote::LeftOpen), Next::Repair)
            }
            // A repair would undo a restore, which is right once the old members have ended.
            Cause::Stopped(
                StopReason::LostAcknowledgedEntries { .. }
                | StopReason::Emptied { .. }
                | StopReason::NotRestored(_),
            ) if !flags.has_volatile_log && !self.log.is_some_and(LogSummary::is_restored) => {
                (Some(RepairNote::Outdated), repair_if(flags.repairs()))
            }
            Cause::Stopped(StopReason::RivalLeader { .. }) => {
                (Some(RepairNote::Forked), Next::Fail)
            }
            Cause::Stopped(StopReason::StaleLog { .. }) if flags.repairs() => {
                (Some(RepairNote::Stale), Next::Repair)
            }
            Cause::Damage | Cause::Stopped(StopReason::Engine(backend::Fault::Corrupt { .. })) => {
                // The cause can be in the journal, and then each further copy has it, too.
                if self.is_reloaded {
                    error!("{DAMAGED_AGAIN}");
                }
                let repairs = !self.is_reloaded && (flags.has_journal || flags.repairs());
                (repairs.then_some(RepairNote::Damaged), repair_if(repairs))
            }
            Cause::Stopped(_) | Cause::Other => (None, Next::Fail),
        }
    }
}

fn end(refusal: Option<StartRefusal>, next: Next) -> Effect {
    Effect::End { refusal, next }
}

#[cfg(test)]
mod tests;
