//! Disasters and recoveries in any order: the decisions of the `recovery` crate over a model of
//! members, disks, clocks and a backup target.
//!
//! A log is a list of unique writes. Members that exchange messages copy the longest log if they
//! are a quorum. The checks use the model's own history numbers, and never a timeline. What a
//! rolled-back disk does to raft within one history is checked in `world`.
//!
//! | check | where |
//! |---|---|
//! | No member discards acknowledged writes by itself. | `replicate`, `hear_of_removal`, `start` |
//! | Serving timelines that reach each other are reported. | `look_around` |
//! | A healthy quorum is never stopped. | `hear_of_removal`, `look_around` |
//! | Each backup restores a state that existed, and is kept for long enough. | `target` |

mod events;
mod target;

use std::collections::BTreeSet;

use lifecycle::discovery::{ClusterReport, DiscoveryRound, Presence};
use raftlog::Identity;
use recovery::fencing::{TimelineRecord, TimelineReport, accepts_removal};
use recovery::force::{ForceDecision, ForceRequest};
use recovery::retention::{BackupClock, VersionTimer};
use recovery::succession::Provenance;
use recovery::{ForkCause, Timeline, TimelineGate, TimelineId};
use units::{ClusterId, NodeId, Time};

use crate::random::Random;
use crate::tally::{RunLog, Tally};
use crate::violation::{Violation, ensure};

/// The steps of a run. They are enough for a dozen disasters, and for backups to expire.
const STEPS: u64 = 400;

/// The first machines are at production's addresses. The others run copies.
const PRODUCTION: usize = 3;
const MACHINES: usize = 5;

/// All histories have one cluster ID, as if the operator always used the same token and URLs.
const CLUSTER: u64 = 1;

struct DisasterRun<'a> {
    random: Random,
    tally: &'a mut Tally,
    hosts: Vec<Host>,
    backups: Vec<Backup>,
    /// Retention keeps all backups before this number.
    last_hold: Option<u64>,
    /// The true time, in steps.
    now: u64,
}

/// A machine. Its position is its peer URL and its member's ID.
#[derive(Default)]
struct Host {
    disk: Option<DiskImage>,
    /// An earlier state of the disk.
    saved_disk: Option<DiskImage>,
    process: Option<MemberProcess>,
    is_partitioned: bool,
    has_force_flag: bool,
    /// Whether the member has not run since the operator set that flag.
    is_force_wanted: bool,
    clock_error: i64,
}

#[derive(Clone, Default)]
struct DiskImage {
    /// The model's number for the bootstrap, restore or force that the data comes from.
    history: u64,
    timeline: Timeline,
    log: Vec<u64>,
    /// Whether the history has had a leader.
    was_led: bool,
    voters: BTreeSet<usize>,
    removed: BTreeSet<usize>,
    record: TimelineRecord,
    force_token: Option<String>,
    /// Whether a successor has stopped the member, and no operator has objected.
    must_stay_out: bool,
}

#[derive(Default)]
struct MemberProcess {
    run: u64,
    backup_timer: VersionTimer,
}

#[derive(Clone, Default)]
struct Backup {
    /// What a restore of the chain up to here gives.
    state: Vec<u64>,
    provenance: Provenance,
    number: u64,
    is_full: bool,
    clock: BackupClock,
    wall_time: i64,
    true_time: u64,
    history: u64,
}

/// Runs one sequence of disasters.
pub(crate) fn run(
    mut random: Random,
    tally: &mut Tally,
    log: &mut RunLog,
) -> Result<(), Violation> {
    let disaster_permille = *random.pick(&[30, 100, 250]);
    let hosts = (0..MACHINES).map(|_| Host::default()).collect();
    let mut run =
        DisasterRun { random, tally, hosts, backups: Vec::new(), last_hold: None, now: 0 };
    run.install(
        0..PRODUCTION,
        DiskImage { voters: (0..PRODUCTION).collect(), ..DiskImage::default() },
    );
    for now in 0..STEPS {
        run.now = now;
        let at = run.random.below(MACHINES);
        if run.random.permille(disaster_permille) {
            let what = run.disturb(at);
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
    fn start(&mut self, at: usize) -> Result<(), Violation> {
        if let Some(disk) = &mut self.hosts[at].disk {
            disk.record = disk.record.clone().reloaded();
            self.look_around(at)?;
            if self.disk(at).record.fence().is_some() {
                return Ok(());
            }
            ensure!(!self.disk(at).must_stay_out, "machine {at} starts despite its successor");
        }
        let host = &self.hosts[at];
        let stored_token = host.disk.as_ref().and_then(|disk| disk.force_token.as_deref());
        let request = ForceRequest { has_data: host.disk.is_some(), stored_token, given_token: "" };
        if host.has_force_flag && request.decide() == ForceDecision::Force {
            ensure!(host.disk.is_some(), "empty machine {at} is forced, and serves an empty store");
            ensure!(host.is_force_wanted, "machine {at} removes its peers without being asked to");
            self.force(at);
        } else if host.disk.is_none() {
            self.join(at);
        }
        if self.hosts[at].disk.is_none() {
            return Ok(());
        }
        let (run, host) = (self.random.next(), &mut self.hosts[at]);
        host.process = Some(MemberProcess { run, ..MemberProcess::default() });
        host.is_force_wanted = false;
        self.disk_mut(at).force_token = self.hosts[at].has_force_flag.then(|| run.to_string());
        Ok(())
    }

    fn force(&mut self, at: usize) {
        self.tally.note("disaster: forced");
        let (history, disk) = (self.random.next(), self.disk_mut(at));
        let timeline = disk.timeline.fork(disk.revision(), ForkCause::Forced);
        (disk.history, disk.timeline) = (history, timeline.or_id(TimelineId(history)));
        disk.removed.extend(std::mem::replace(&mut disk.voters, [at].into()));
        disk.removed.remove(&at);
        disk.was_led = true;
        disk.update_record(at);
    }

    /// An empty production machine is added to a cluster that works.
    fn join(&mut self, at: usize) {
        let mut contacts = (0..PRODUCTION).filter(|it| at < PRODUCTION && self.reaches(at, *it));
        let Some(group) =
            contacts.find_map(|it| self.quorum_of(it).filter(|_| self.disk(it).was_led))
        else {
            return;
        };
        for member in &group {
            self.disk_mut(*member).voters.insert(at);
            self.disk_mut(*member).removed.remove(&at);
        }
        let mut disk =
            DiskImage { record: TimelineRecord::default(), ..self.disk(group[0]).clone() };
        disk.update_record(at);
        self.hosts[at].disk = Some(disk);
    }

    fn serve(&mut self, at: usize) -> Result<(), Violation> {
        if let Some(group) = self.quorum_of(at) {
            self.replicate(&group)?;
            self.save_backup(at)?;
        }
        self.disk_mut(at).update_record(at);
        self.hear_of_removal(at)?;
        self.look_around(at)
    }

    /// The first member leads, and acknowledges a write.
    fn replicate(&mut self, group: &[usize]) -> Result<(), Violation> {
        let (write, leader) = (self.random.next(), self.disk_mut(group[0]));
        if !leader.was_led {
            (leader.history, leader.was_led) = (write, true);
        }
        leader.timeline = leader.timeline.or_id(TimelineId(write));
        leader.log.push(write);
        let leader = leader.clone();
        for &at in group {
            let own = self.disk(at).clone();
            if !leader.log.starts_with(&own.log) {
                ensure!(
                    own.history == leader.history || !own.was_led,
                    "machine {at} discards acknowledged writes for another history"
                );
                // A member that finds its committed entries contradicted stops.
                self.hosts[at].process =
                    Some(MemberProcess { run: write, ..MemberProcess::default() });
            }
            let DiskImage { record, force_token, .. } = own;
            *self.disk_mut(at) = DiskImage { record, force_token, ..leader.clone() };
            self.disk_mut(at).update_record(at);
        }
        Ok(())
    }

    /// Only a force removes members here, so no removal may stop a member or set its data aside.
    fn hear_of_removal(&self, at: usize) -> Result<(), Violation> {
        let own = self.disk(at);
        for &peer in own.voters.iter().filter(|peer| own.was_led && self.reaches(at, **peer)) {
            let other = self.disk(peer);
            if !other.removed.contains(&at) || other.history == own.history {
                continue;
            }
            let (timeline, replaced) = (other.timeline.clone(), vec![at as u64]);
            let report = ClusterReport {
                cluster: CLUSTER,
                has_quorum: true,
                timeline,
                replaced,
                ..ClusterReport::default()
            };
            let answers = vec![(peer.to_string(), Ok(Presence::Running(report)))];
            let round = DiscoveryRound {
                urls: Vec::new(),
                timeline: own.timeline.clone(),
                founders: Vec::new(),
                answers,
            };
            let identity = Identity { node: NodeId(at as u64), cluster: ClusterId(CLUSTER) };
            ensure!(!round.excludes(identity), "machine {at} sets its data aside for {peer}");
            ensure!(!accepts_removal(&own.timeline, &other.timeline), "{peer} stops machine {at}");
        }
        Ok(())
    }

    /// Dials the peer URLs in the member's record.
    fn look_around(&mut self, at: usize) -> Result<(), Violation> {
        let has_quorum = self.quorum_of(at).is_some();
        for peer in 0..MACHINES {
            let (own, url) = (self.disk(at), peer.to_string());
            if peer == at || !self.reaches(at, peer) {
                continue;
            }
            let (other, has_leader) = (self.disk(peer), self.quorum_of(peer).is_some());
            let (timeline, revision) = (other.timeline.clone(), other.revision());
            let report = TimelineReport {
                cluster: CLUSTER,
                timeline,
                revision,
                has_leader,
                peer_urls: vec![url.clone()],
            };
            let is_dialed =
                own.record.voters.contains(&url) || own.record.former_peers.contains(&url);
            let is_reported = is_dialed && own.record.conflicts_with(&url, &report);
            let is_split = own.was_led && other.was_led && own.history != other.history;
            if is_split && has_quorum && has_leader && own.voters.contains(&peer) {
                ensure!(is_reported, "machine {at} does not report the other history at {peer}");
                self.tally.note("disaster: split reported");
            }
            let disk = self.disk_mut(at);
            if !has_quorum && disk.record.fence().is_none() {
                disk.record.fence_if_superseded(&url, &report);
                if disk.record.fence().is_some() {
                    ensure!(is_split && peer < PRODUCTION, "machine {peer} wrongly fences {at}");
                    disk.must_stay_out = true;
                    self.hosts[at].process = None;
                    self.tally.note("disaster: fenced");
                }
            }
        }
        Ok(())
    }

    /// The members that form a quorum with this one. The longest log comes first.
    fn quorum_of(&self, at: usize) -> Option<Vec<usize>> {
        self.hosts[at].process.as_ref()?;
        let voters = &self.disk(at).voters;
        let mut group = vec![at];
        for &peer in voters.iter().filter(|peer| **peer != at && self.reaches(at, **peer)) {
            if group.iter().all(|member| self.accepts(*member, peer) && self.accepts(peer, *member))
            {
                group.push(peer);
            }
        }
        group.sort_by_key(|it| {
            std::cmp::Reverse((self.disk(*it).was_led, self.disk(*it).log.len()))
        });
        (2 * group.len() > voters.len()).then_some(group)
    }

    fn accepts(&self, receiver: usize, sender: usize) -> bool {
        let [own, other] = [receiver, sender].map(|it| TimelineGate::new(&self.disk(it).timeline));
        !self.disk(receiver).removed.contains(&sender) && own.admits(&[&[1], other.tag()].concat())
    }

    /// Whether a machine can connect to the member of another one.
    fn reaches(&self, from: usize, to: usize) -> bool {
        let [from, to] = [from, to].map(|at| &self.hosts[at]);
        to.process.is_some() && from.is_partitioned == to.is_partitioned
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

    fn update_record(&mut self, own: usize) {
        let others = self.voters.iter().filter(|voter| **voter != own);
        self.record.update(CLUSTER, &self.timeline, others.map(usize::to_string).collect());
    }
}
