//! Simulates disaster recovery: random sequences of partitions, disk losses, restores and forced
//! starts (`--force-new-cluster`). It runs the real state machines of `lifecycle` and the decisions
//! of `recovery` on a simple model of members and disks. `backups.rs` models the backup target.
//!
//! In this model, a log is a list of unique writes, and members that form a quorum copy the longest
//! log among them. Each bootstrap, restore or force starts a new *history*. Production code
//! identifies a history by its timeline, so the checks use their own history numbers instead. The
//! effect of a rolled-back disk on Raft within one history is checked in `world`.
//!
//! | check | where |
//! |---|---|
//! | No member drops acknowledged writes itself. | `replicate`, `check_removal_claims`, `starts` |
//! | Two serving timelines that reach each other are reported. | `monitors` |
//! | A force stops the old cluster, and a restore stops no working one. | `monitors`, `starts` |
//! | A leftover force flag takes effect exactly if the one other voter is silent. | `monitors` |

mod events;
mod monitors;
mod starts;

use std::collections::BTreeSet;

use lifecycle::Lifecycle;
use lifecycle::discovery::{ClusterReport, DiscoveryRound, MachinePresence};
use lifecycle::fencing::{TimelineRecord, accepts_removal};
use lifecycle::force::ForceRecord;
use lifecycle::timeline_monitor::TimelineMonitor;
use raftlog::Identity;
use recovery::{ForkCause, Timeline, TimelineGate, TimelineId};
use units::{ClusterId, NodeId, Time};

use crate::random::Random;
use crate::tally::{RunLog, Tally};
use crate::violation::{Violation, ensure};

/// The number of steps in a run. It is enough for a dozen disasters.
const STEPS: u64 = 400;

/// The number of machines at production addresses. They come first; the others run clones and
/// restore drills.
const PRODUCTION: usize = 3;
const MACHINES: usize = 5;

/// How often a member that has a quorum saves a backup.
const BACKUP_PERMILLE: u64 = 100;

/// All histories have one cluster ID, as if the operator always used the same token and URLs.
const CLUSTER: u64 = 1;

struct DisasterRun<'a> {
    random: Random,
    tally: &'a mut Tally,
    hosts: Vec<Host>,
    /// The disks from which backups were saved.
    backups: Vec<DiskImage>,
    /// The true time, in steps.
    now: u64,
    /// Whether the members use the autopilot, with which the force flag takes effect only once.
    has_autopilot: bool,
    /// The histories that have detected a restored copy of themselves while they had a quorum.
    survivors: BTreeSet<u64>,
}

/// A machine. Its index in `hosts` serves as its peer URL and its member ID.
#[derive(Default)]
struct Host {
    disk: Option<DiskImage>,
    /// An earlier state of the disk.
    disk_snapshot: Option<DiskImage>,
    process: Option<MemberProcess>,
    is_partitioned: bool,
    has_force_flag: bool,
    /// Whether the member has not run since the operator set that flag.
    is_force_requested: bool,
}

#[derive(Clone, Default)]
struct DiskImage {
    /// The model's number for the bootstrap, restore or force that the data comes from.
    history: u64,
    timeline: Timeline,
    log: Vec<u64>,
    /// Whether the history has had a leader.
    has_had_leader: bool,
    voters: BTreeSet<usize>,
    removed: BTreeSet<usize>,
    /// On a cloned disk that has not run yet: the original member, whose ID is still in `record`.
    cloned_from: Option<usize>,
    record: TimelineRecord,
    force: ForceRecord,
    /// The ancestors of this history, each with the cause of the fork from it.
    forks: Vec<(u64, ForkCause)>,
    /// Pairs of a history and a restore of it that this member saw coexist while the original had a
    /// quorum.
    survived: BTreeSet<(u64, u64)>,
    /// The coexisting restores that this member has seen, or has heard of in a peer's report.
    heard_coexisting: BTreeSet<u64>,
    /// The history that last fenced the member. `rejected` holds those whose fence an operator has
    /// lifted.
    fenced_by: u64,
    rejected: BTreeSet<u64>,
    /// Whether a forced start has fenced the member, and no operator has lifted the fence.
    must_stay_fenced: bool,
}

struct MemberProcess {
    /// The step at which the process started.
    started_at: u64,
    /// Whether the member has a leftover force flag, and one other voter, which has not responded
    /// yet.
    must_force_if_alone: bool,
    /// The peer URLs at which it reports a conflict.
    conflicts: Vec<String>,
    /// The [lineage](DiskImage::lineage) that the last dial of each machine has found.
    last_dialed: [Option<DiskImage>; MACHINES],
    lifecycle: Lifecycle,
    monitor: TimelineMonitor,
}

/// Runs one sequence of disasters.
pub(crate) fn run(
    mut random: Random,
    tally: &mut Tally,
    log: &mut RunLog,
) -> Result<(), Violation> {
    let disaster_permille = *random.pick(&[30, 100, 250]);
    let hosts = (0..MACHINES).map(|_| Host::default()).collect();
    let has_autopilot = random.permille(300);
    let (backups, now, survivors) = Default::default();
    let mut run = DisasterRun { random, tally, hosts, backups, now, has_autopilot, survivors };
    run.install(
        0..PRODUCTION,
        DiskImage { voters: (0..PRODUCTION).collect(), ..DiskImage::default() },
    );
    for now in 0..STEPS {
        run.now = now;
        let at = run.random.below(MACHINES);
        if run.random.permille(disaster_permille) {
            let what = run.inject_event(at);
            log.add(Time::ZERO, || format!("step {now}, machine {at}: {what}"));
        } else if run.hosts[at].process.is_none() {
            run.start(at)?;
        } else {
            run.serve(at)?;
        }
    }
    Ok(())
}

impl DisasterRun<'_> {
    /// Adds an empty production machine to a working cluster, if it can reach one.
    fn join(&mut self, at: usize) {
        let mut contacts = (0..PRODUCTION).filter(|it| at < PRODUCTION && self.can_reach(at, *it));
        let Some(group) =
            contacts.find_map(|it| self.quorum_of(it).filter(|_| self.disk(it).has_had_leader))
        else {
            return;
        };
        for member in &group {
            self.disk_mut(*member).voters.insert(at);
            self.disk_mut(*member).removed.remove(&at);
        }
        self.hosts[at].disk = Some(DiskImage::default().with_data_of(self.disk(group[0])));
    }

    fn serve(&mut self, at: usize) -> Result<(), Violation> {
        if let Some(group) = self.quorum_of(at) {
            self.replicate(&group)?;
            if self.random.permille(BACKUP_PERMILLE) {
                self.backups.push(self.disk(at).clone());
            }
        }
        self.check_removal_claims(at)?;
        self.tick_monitor(at)?;
        self.check_conflicts(at)
    }

    /// Has the first member of `group` acknowledge a write as the leader, and copies its log to the
    /// others.
    fn replicate(&mut self, group: &[usize]) -> Result<(), Violation> {
        let write = self.random.next();
        let leader = self.disk_mut(group[0]);
        if !leader.has_had_leader {
            leader.history = write;
            leader.has_had_leader = true;
        }
        leader.timeline = leader.timeline.or_id(TimelineId(write));
        leader.log.push(write);
        let leader = leader.clone();
        for &at in group {
            let own = self.disk(at).clone();
            if !leader.log.starts_with(&own.log) {
                ensure!(
                    own.history == leader.history || !own.has_had_leader,
                    "machine {at} discards acknowledged writes for another history"
                );
            }
            *self.disk_mut(at) = own.with_data_of(&leader);
            self.process_mut(at).must_force_if_alone &= group.len() == 1;
        }
        Ok(())
    }

    /// Checks that a removal in another history neither stops this member nor makes it set its data
    /// aside. In this model, only a forced start removes members.
    fn check_removal_claims(&self, at: usize) -> Result<(), Violation> {
        let own = self.disk(at);
        for &peer in
            own.voters.iter().filter(|peer| own.has_had_leader && self.can_reach(at, **peer))
        {
            let other = self.disk(peer);
            if !other.removed.contains(&at) || other.history == own.history {
                continue;
            }
            let timeline = other.timeline.clone();
            let replaced = vec![at as u64];
            let report = ClusterReport {
                cluster: CLUSTER,
                has_quorum: true,
                timeline,
                replaced,
                ..ClusterReport::default()
            };
            let responses = vec![(peer.to_string(), Ok(MachinePresence::Running(report)))];
            let round = DiscoveryRound {
                local_urls: Vec::new(),
                timeline: own.timeline.clone(),
                bootstrap_urls: Vec::new(),
                responses,
            };
            let identity = Identity { node: NodeId(at as u64), cluster: ClusterId(CLUSTER) };
            ensure!(
                !round.is_member_removed(identity),
                "machine {at} sets its data aside for {peer}"
            );
            ensure!(!accepts_removal(&own.timeline, &other.timeline), "{peer} stops machine {at}");
        }
        Ok(())
    }

    /// Returns the members that form a quorum with this one, longest log first, or `None` if there
    /// is no quorum.
    fn quorum_of(&self, at: usize) -> Option<Vec<usize>> {
        self.hosts[at].process.as_ref()?;
        let voters = &self.disk(at).voters;
        let mut group = vec![at];
        for &peer in voters.iter().filter(|peer| **peer != at && self.can_reach(at, **peer)) {
            if group.iter().all(|member| self.accepts(*member, peer) && self.accepts(peer, *member))
            {
                group.push(peer);
            }
        }
        group.sort_by_key(|it| {
            std::cmp::Reverse((self.disk(*it).has_had_leader, self.disk(*it).log.len()))
        });
        (2 * group.len() > voters.len()).then_some(group)
    }

    fn accepts(&self, receiver: usize, sender: usize) -> bool {
        let [own, other] = [receiver, sender].map(|it| TimelineGate::new(&self.disk(it).timeline));
        !self.disk(receiver).removed.contains(&sender) && own.accepts(&[&[1], other.tag()].concat())
    }

    /// Returns whether machine `from` can connect to a running member on machine `to`.
    fn can_reach(&self, from: usize, to: usize) -> bool {
        let [from, to] = [from, to].map(|at| &self.hosts[at]);
        to.process.is_some() && from.is_partitioned == to.is_partitioned
    }

    fn process_mut(&mut self, at: usize) -> &mut MemberProcess {
        self.hosts[at].process.as_mut().expect("the member runs")
    }

    fn disk(&self, at: usize) -> &DiskImage {
        self.hosts[at].disk.as_ref().expect("the machine has data")
    }

    fn disk_mut(&mut self, at: usize) -> &mut DiskImage {
        self.hosts[at].disk.as_mut().expect("the machine has data")
    }
}

impl DiskImage {
    fn revision(&self) -> i64 {
        1 + self.log.len() as i64
    }

    /// Returns a copy of only those fields that decide whether this history fences another.
    fn lineage(&self) -> Self {
        Self {
            history: self.history,
            has_had_leader: self.has_had_leader,
            removed: self.removed.clone(),
            forks: self.forks.clone(),
            survived: self.survived.clone(),
            ..Self::default()
        }
    }

    /// Returns this disk with the replicated state of `other`.
    fn with_data_of(self, other: &Self) -> Self {
        let Self { history, timeline, log, has_had_leader, voters, removed, forks, .. } =
            other.clone();
        Self { history, timeline, log, has_had_leader, voters, removed, forks, ..self }
    }
}
