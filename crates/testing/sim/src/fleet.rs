//! Tests how machines start with the autopilot, which bootstraps a cluster, joins it and replaces
//! members without an operator. It runs the real [`Lifecycle`] state machine against a simple model
//! of everything else.
//!
//! In each step, one machine either executes one effect or suffers a fault. Consensus is modeled as
//! a single member list, which a running member can read and change while it reaches a quorum.

use std::sync::Arc;

use lifecycle::discovery::{ClusterReport, DataDirState, DiscoveryRound, MachinePresence};
use lifecycle::{
    DataDirContents, DataDirKind, Effect, Event, ExitAction, FailureCause, InitialCluster,
    Lifecycle, LogSummary, MemberView, RepairMarker, SetAsideReason, StartFlags, StartRecord,
    StopReason,
};
use raftlog::Identity;
use recovery::Timeline;
use state::Member;
use units::{ClusterId, HardState, Index, NodeId, Position, Term, Time};

use crate::random::Random;
use crate::tally::{RunLog, Tally};
use crate::violation::{Violation, ensure};

/// The number of steps with faults. It is enough for several bootstraps and replacements.
const FAULTY_STEPS: u64 = 1_500;

/// The number of fault-free steps within which all machines must be serving. Each needs fewer than
/// 100.
const HEALED_STEPS: u64 = 2_000;

struct Fleet<'a> {
    random: Random,
    tally: &'a mut Tally,
    log: &'a mut RunLog,
    flags: StartFlags,
    machines: Vec<Machine>,
    /// The number of bootstrap members. They are the first machines.
    bootstrap_count: usize,
    /// Whether the flags of the other machines also list the bootstrap members.
    spares_list_bootstrap: bool,
    /// The cluster's committed state.
    cluster: ClusterReport,
    has_backups: bool,
    /// Whether so much data is lost that the cluster cannot recover without an operator.
    needs_operator: bool,
}

#[derive(Default)]
struct Machine {
    files: DataDir,
    has_set_aside_data: bool,
    /// Only machines on the same side of a partition reach each other.
    is_partitioned: bool,
    /// The running process: its state machine, and the next effect to execute.
    process: Option<(Lifecycle, Effect)>,
    /// What the process reports to discovery requests before it runs a member.
    presence: Option<MachinePresence>,
    /// Whether the process runs a member.
    is_running: bool,
}

#[derive(Default)]
struct DataDir {
    has_engine: bool,
    log: Option<Identity>,
    note: Option<RepairMarker>,
    /// The member's stored copy of the cluster state.
    data: Option<ClusterReport>,
}

/// Runs the machines with faults, and then checks that they form a cluster without faults.
pub(crate) fn run(
    mut random: Random,
    tally: &mut Tally,
    log: &mut RunLog,
) -> Result<(), Violation> {
    let bootstrap_count = *random.pick(&[1, 3, 3, 3, 5]);
    let fault_permille = *random.pick(&[20, 60, 150]);
    let restores = random.permille(700);
    let learners_max = usize::MAX;
    let mut fleet = Fleet {
        flags: StartFlags {
            autopilot: true,
            auto_repair: true,
            autopilot_restore: restores,
            learners_max,
            ..StartFlags::default()
        },
        machines: (0..bootstrap_count + 2).map(|_| Machine::default()).collect(),
        bootstrap_count,
        spares_list_bootstrap: random.permille(500),
        cluster: ClusterReport::default(),
        has_backups: false,
        needs_operator: false,
        random,
        tally,
        log,
    };
    for _ in 0..FAULTY_STEPS {
        let at = fleet.random.below(fleet.machines.len());
        if fleet.random.permille(fault_permille) {
            fleet.inject_fault(at)
        } else {
            fleet.step(at)?
        }
    }
    fleet.heal()
}

impl Fleet<'_> {
    fn heal(&mut self) -> Result<(), Violation> {
        self.machines.iter_mut().for_each(|machine| machine.is_partitioned = false);
        if self.needs_operator {
            return Ok(());
        }
        for _ in 0..HEALED_STEPS {
            if (0..self.machines.len())
                .all(|at| self.machines[at].is_running && self.listed_member(at).is_some())
            {
                self.tally.count("fleet: healed");
                return Ok(());
            }
            let at = self.random.below(self.machines.len());
            self.step(at)?;
        }
        let processes = self.machines.iter().flat_map(|machine| &machine.process);
        let waits: Vec<_> = processes.map(|(lifecycle, _)| lifecycle.wait_reason()).collect();
        Err(Violation(format!("healed machines do not form a cluster: {waits:?}")))
    }

    fn inject_fault(&mut self, at: usize) {
        let what = match self.random.below(100) {
            0..30 => {
                self.machines[at].exit();
                "crash"
            }
            30..60 => {
                self.machines[at].is_partitioned = self.random.permille(300);
                if self.machines[at].is_partitioned { "cut off" } else { "connected" }
            }
            60..75 if self.replace(at) => "replaced",
            75..95 if self.lose_files(at) => "files lost",
            95..98 if self.has_quorum(at) => {
                self.has_backups = true;
                "backup"
            }
            98.. => {
                self.machines.fill_with(Machine::default);
                self.cluster = ClusterReport::default();
                self.needs_operator = self.has_backups && !self.flags.autopilot_restore;
                "all disks lost"
            }
            _ => return,
        };
        self.log.add(Time::ZERO, || format!("machine {at}: {what}"));
    }

    /// Removes a machine's member, if there is a quorum without it.
    fn replace(&mut self, at: usize) -> bool {
        let can_remove = |by: &usize| {
            self.has_quorum(*by)
                && self.is_majority(|it| it != at && self.can_reach_member(*by, it))
        };
        let Some(by) = (0..self.machines.len()).find(can_remove) else { return false };
        let removed = self.cluster.members.extract_if(.., |it| it.name == at.to_string());
        self.cluster.replaced.extend(removed.map(|member| member.id));
        self.replicate(by);
        true
    }

    /// Deletes the engine, the log or the whole disk. It rarely destroys the quorum, and never
    /// deletes the last copy of the data. Returns whether it deleted anything.
    fn lose_files(&mut self, at: usize) -> bool {
        let has_other_copy =
            (0..self.machines.len()).any(|it| it != at && self.machines[it].has_data());
        let keeps_quorum = self.is_majority(|other| {
            let DataDir { has_engine, note, data, .. } = &self.machines[other].files;
            other != at && *has_engine && note.is_none() && data.is_some()
        });
        if !has_other_copy || !keeps_quorum && self.random.permille(900) {
            return false;
        }
        self.needs_operator |= !keeps_quorum;
        let machine = &mut self.machines[at];
        machine.exit();
        match self.random.below(4) {
            0 if machine.files.log.is_some() => machine.files.has_engine = false,
            1 if machine.files.has_engine => machine.files.log = None,
            _ => {
                machine.files = DataDir::default();
                machine.has_set_aside_data = false;
            }
        }
        true
    }

    fn step(&mut self, at: usize) -> Result<(), Violation> {
        let machine = &mut self.machines[at];
        let flags = self.flags;
        let event = match machine.process.as_ref().map(|(_, effect)| effect.clone()) {
            None => Event::Done,
            Some(Effect::Exit { refusal, next }) => {
                ensure!(next != ExitAction::Succeed, "machine {at} ends for good: {refusal:?}");
                machine.exit();
                return Ok(());
            }
            Some(Effect::Run(_)) => {
                machine.is_running = true;
                Event::Running(self.view(at))
            }
            // Assume the worst case, in which no peer notifies a starting member of its removal.
            Some(Effect::AwaitJoining) => {
                self.participate(at);
                Event::Observed(self.view(at))
            }
            Some(Effect::Serve) if self.listed_member(at).is_some() || !self.has_quorum(at) => {
                self.participate(at);
                return Ok(());
            }
            Some(Effect::StopAsRemoved | Effect::Serve) => {
                ensure!(self.listed_member(at).is_none(), "machine {at} leaves, but is a member");
                Event::Failed(FailureCause::Stopped(StopReason::Removed))
            }
            Some(effect) => self.execute(at, effect)?,
        };
        let process = self.machines[at].process.take();
        let mut lifecycle =
            process.map_or_else(|| Lifecycle::without_recovery(flags), |(it, _)| it);
        let effect = lifecycle.next(event);
        self.log.add(Time::ZERO, || format!("machine {at}: {effect:?}"));
        self.machines[at].process = Some((lifecycle, effect));
        let has_run = self.listed_member(at).is_some_and(|it| !it.client_urls.is_empty());
        let is_empty = self.machines[at].is_running && self.machines[at].files.data.is_none();
        ensure!(
            !(has_run && is_empty) || self.needs_operator,
            "machine {at} has lost its log, and runs the same member without a repair"
        );
        Ok(())
    }

    /// If the member has a quorum, publishes its client URLs, and promotes it if a voter is
    /// missing.
    fn participate(&mut self, at: usize) {
        if let Some(id) = self.listed_member(at).map(|own| own.id)
            && self.has_quorum(at)
        {
            let has_vacancy = self.voters() < self.bootstrap_count.max(3);
            for own in self.cluster.members.iter_mut().filter(|member| member.id == id) {
                own.client_urls.clone_from(&own.peer_urls);
                own.is_learner &= !has_vacancy;
            }
            self.replicate(at);
        }
    }

    fn view(&self, at: usize) -> Box<MemberView> {
        let LogSummary { identity, last: applied, .. } = self.machines[at].files.summary();
        let has_leader = self.listed_member(at).is_some() && self.has_quorum(at);
        Box::new(MemberView {
            identity,
            members: Arc::default(),
            applied,
            last: applied,
            timeline: Arc::default(),
            revision: 1,
            is_mixed: false,
            is_undecided: false,
            is_auth_enabled: false,
            has_leader,
            has_joined: has_leader,
            unconnected: Vec::new(),
            outdated_etcd: None,
            journal_fault: None,
            is_disk_full: false,
        })
    }

    fn replicate(&mut self, from: usize) {
        for at in 0..self.machines.len() {
            if self.can_reach_member(from, at) {
                self.machines[at].files.data = Some(self.cluster.clone());
            }
        }
    }

    fn execute(&mut self, at: usize, effect: Effect) -> Result<Event, Violation> {
        let files = &mut self.machines[at].files;
        match effect {
            Effect::Inspect => {
                let has_engine = files.has_engine;
                let has_log = files.log.is_some();
                let note = files.note.map(|note| (note, String::new()));
                return Ok(Event::Inspected(DataDirKind::Etcdd(DataDirContents {
                    has_engine,
                    has_log,
                    repair_marker: note,
                })));
            }
            Effect::ReadIdentity => return Ok(Event::IdentityRead(files.summary().identity)),
            Effect::Open => return Ok(Event::Opened(files.summary())),
            Effect::OpenEngine => return Ok(Event::EngineOpened(files.last().index)),
            Effect::RunDiscoveryRound(dir_state) => {
                return Ok(Event::DiscoveryFinished(self.discover(at, dir_state)));
            }
            Effect::RequestJoin(_) => return Ok(self.add_learner(at)),
            Effect::ListBackups => return Ok(Event::BackupsListed(self.has_backups)),
            Effect::Probe(..) | Effect::ProbeReleases(..) => return Ok(Event::Probed(Vec::new())),
            Effect::Repair => return Ok(self.repair(at)),
            Effect::GenerateIds(bootstrap) => {
                ensure!(!self.has_backups, "machine {at} founds an empty cluster despite backups");
                self.tally.count("fleet: founded");
                return self.bootstrap_cluster(at, bootstrap).map(Event::IdsGenerated);
            }
            Effect::Restore(bootstrap) => {
                ensure!(
                    self.flags.autopilot_restore,
                    "machine {at} restores a backup without the flag"
                );
                self.tally.count("fleet: restored");
                let log = Some(self.bootstrap_cluster(at, bootstrap)?.identity);
                let data = Some(self.cluster.clone());
                self.machines[at].files = DataDir { has_engine: true, log, note: None, data };
            }
            Effect::SetAside(reason) => self.set_aside(at, reason)?,
            Effect::CreateEngine => files.has_engine = true,
            Effect::CreateLog(identity) => files.log = Some(identity),
            Effect::Bootstrap(_) => files.data = Some(self.cluster.clone()),
            Effect::WriteRepairMarker(note) => files.note = Some(note),
            Effect::Save(StartRecord::Wiped(_)) => files.note = Some(RepairMarker::Outdated),
            Effect::CheckChartMark
            | Effect::CommitRepair
            | Effect::FindOlderPeer(_)
            | Effect::LogRepair
            | Effect::MakeDirectory
            | Effect::Pause(_)
            | Effect::Save(_)
            | Effect::ServePeers
            | Effect::WritePlaceholder => {}
            effect => unreachable!("no start with the autopilot has {effect:?}"),
        }
        Ok(Event::Done)
    }

    fn discover(&mut self, at: usize, dir_state: DataDirState) -> DiscoveryRound {
        let count = if at < self.bootstrap_count || self.spares_list_bootstrap {
            self.bootstrap_count
        } else {
            0
        };
        let bootstrap_urls: Vec<_> = (0..count).map(|nth| nth.to_string()).collect();
        let machine = &mut self.machines[at];
        machine.presence =
            Some(if dir_state == DataDirState::Nothing && !machine.has_set_aside_data {
                MachinePresence::Empty { member: member_at(at), founders: bootstrap_urls.clone() }
            } else {
                MachinePresence::Occupied("has data".into())
            });
        let responses = (0..self.machines.len()).map(|other| {
            let presence = self.presence(other).filter(|_| self.can_reach(at, other));
            (
                other.to_string(),
                presence.ok_or_else(|| lifecycle::discovery::UnusableResponse("timed out".into())),
            )
        });
        DiscoveryRound {
            local_urls: vec![at.to_string()],
            timeline: Timeline::default(),
            bootstrap_urls,
            responses: responses.collect(),
        }
    }

    fn presence(&self, at: usize) -> Option<MachinePresence> {
        let machine = &self.machines[at];
        if !machine.is_running {
            return machine.presence.clone();
        }
        let has_quorum = self.listed_member(at).is_some() && self.has_quorum(at);
        let known = if has_quorum { Some(&self.cluster) } else { machine.files.data.as_ref() };
        let cluster = machine.files.log?.cluster.0;
        let known = known.cloned().unwrap_or_default();
        Some(MachinePresence::Running(ClusterReport { cluster, has_quorum, admits: true, ..known }))
    }

    fn bootstrap_cluster(
        &mut self,
        at: usize,
        mut members: Vec<Member>,
    ) -> Result<InitialCluster, Violation> {
        let holder = self.machines.iter().position(Machine::has_data);
        ensure!(holder.is_none(), "machine {at} founds a cluster, but {holder:?} has data");
        self.machines[at].presence = Some(MachinePresence::Occupied("founds the cluster".into()));
        members.iter_mut().for_each(|member| member.id = self.random.next());
        let node = NodeId(members[at].id);
        let cluster = self.random.next();
        self.cluster =
            ClusterReport { cluster, members: members.clone(), ..ClusterReport::default() };
        Ok(InitialCluster { identity: Identity { node, cluster: ClusterId(cluster) }, members })
    }

    fn add_learner(&mut self, at: usize) -> Event {
        if !self.has_quorum(at) {
            return Event::Declined("a quorum".into());
        }
        self.cluster.members.push(Member {
            id: self.random.next(),
            is_learner: true,
            ..member_at(at)
        });
        self.replicate(at);
        Event::Done
    }

    fn repair(&mut self, at: usize) -> Event {
        if !self.has_quorum(at) || self.listed_member(at).is_none() {
            return Event::Failed(FailureCause::Other);
        }
        self.tally.count("fleet: repaired");
        self.replicate(at);
        let files = &mut self.machines[at].files;
        files.has_engine = true;
        files.note = None;
        files.data = Some(self.cluster.clone());
        Event::Done
    }

    fn set_aside(&mut self, at: usize, reason: SetAsideReason) -> Result<(), Violation> {
        let is_needed = match reason {
            SetAsideReason::Replaced => self.listed_member(at).is_some(),
            SetAsideReason::Unused => self.machines[at].files.data.is_some(),
        };
        ensure!(!is_needed, "machine {at} sets the data of a member aside as {reason:?}");
        self.tally.count("fleet: set aside");
        self.machines[at].files = DataDir::default();
        self.machines[at].has_set_aside_data |= reason == SetAsideReason::Replaced;
        Ok(())
    }

    /// Returns the member to which the machine's log belongs, unless it was removed.
    fn listed_member(&self, at: usize) -> Option<&Member> {
        let own = self.machines[at].files.log?.node;
        self.cluster.members.iter().find(|member| member.id == own.0)
    }

    fn voters(&self) -> usize {
        self.cluster.members.iter().filter(|member| !member.is_learner).count()
    }

    fn is_majority(&self, counts: impl Fn(usize) -> bool) -> bool {
        let votes =
            |at: &usize| counts(*at) && self.listed_member(*at).is_some_and(|it| !it.is_learner);
        2 * (0..self.machines.len()).filter(votes).count() > self.voters()
    }

    /// Returns whether the machine reaches a majority of the voters, and a member that can be
    /// elected. Only a member with data can.
    fn has_quorum(&self, at: usize) -> bool {
        let can_lead = |it| self.can_reach_member(at, it) && self.machines[it].files.data.is_some();
        self.is_majority(|it| self.can_reach_member(at, it))
            && (0..self.machines.len()).any(can_lead)
    }

    fn can_reach_member(&self, from: usize, to: usize) -> bool {
        self.can_reach(from, to) && self.machines[to].is_running && self.listed_member(to).is_some()
    }

    fn can_reach(&self, from: usize, to: usize) -> bool {
        self.machines[from].is_partitioned == self.machines[to].is_partitioned
    }
}

impl Machine {
    fn has_data(&self) -> bool {
        self.files.data.is_some() || self.has_set_aside_data
    }

    fn exit(&mut self) {
        self.process = None;
        self.presence = None;
        self.is_running = false;
    }
}

impl DataDir {
    /// Returns the last log position. Startup only needs to know whether the log has an entry from
    /// a leader.
    fn last(&self) -> Position {
        let stored = Position { term: Term(2), index: Index(9) };
        self.data.as_ref().map_or_else(Position::default, |_| stored)
    }

    fn summary(&self) -> LogSummary {
        let identity = self.log.expect("a start opens only a log that exists");
        let last = self.last();
        let hard_state = HardState { term: last.term, commit: last.index, ..HardState::default() };
        LogSummary { identity, start: Position::default(), last, hard_state }
    }
}

/// Returns the member for a machine. The machine's index is its name and its peer URL.
fn member_at(at: usize) -> Member {
    let name = at.to_string();
    let peer_urls = vec![at.to_string()];
    Member { id: 0, peer_urls, is_learner: false, name, client_urls: Vec::new() }
}
