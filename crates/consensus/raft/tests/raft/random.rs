//! Runs random Raft clusters with random faults, and checks them with the [`Oracle`].

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use consensus::suite::{Cluster, Make, Member, encode};
use consensus::{Config, FailoverTiming, Leadership, Limits, ReadPolicy, ReadTicket, Role, Status};
use units::{ConfState, EntryKind, Index, NodeId};

use crate::oracle::{CoverageCounts, Oracle};
use crate::show;

/// The seeds of a normal test run; `RAFT_SEEDS=from..to` selects others.
const SEEDS: std::ops::Range<u64> = 0..400;

/// The number of steps with faults in each cluster. After them, the cluster must recover.
const STEPS: usize = 2_000;

/// A random number generator with the same results on every platform.
pub(crate) struct Dice(fastrand::Rng);

impl Dice {
    pub(crate) fn new(seed: u64) -> Self {
        Self(fastrand::Rng::with_seed(seed))
    }

    pub(crate) fn roll(&mut self, sides: usize) -> usize {
        self.0.u64(..sides.max(1) as u64) as usize
    }

    /// Returns true with this probability, in thousandths.
    pub(crate) fn chance(&mut self, per_mille: usize) -> bool {
        self.roll(1000) < per_mille
    }

    pub(crate) fn pick<T: Copy>(&mut self, from: &[T]) -> Option<T> {
        if from.is_empty() { None } else { Some(from[self.roll(from.len())]) }
    }
}

/// The probability of each fault, in thousandths. Most faults are absent from most clusters.
#[derive(Default)]
struct FaultRates {
    lose: usize,
    duplicate: usize,
    reorder: usize,
    crash: usize,
    partition: usize,
    pause: usize,
    change: usize,
    transfer: usize,
    suspect: usize,
    trim: usize,
    slow_disk: usize,
    /// The largest step by which the clock advances, in milliseconds.
    step_ms_max: usize,
}

struct RandomCluster {
    cluster: Cluster,
    oracle: Oracle,
    dice: Dice,
    faults: FaultRates,
    template: Config,
    paused: BTreeSet<NodeId>,
    /// Members that were removed from the cluster. They are stopped, as an operator would stop
    /// them.
    retired: BTreeSet<NodeId>,
    next_id: u64,
    next_ticket: u64,
    proposed: usize,
}

impl RandomCluster {
    fn new(make: Make, seed: u64) -> Self {
        let mut dice = Dice::new(seed);
        let mut maybe_rate =
            |per_mille, max| if dice.chance(per_mille) { 1 + dice.roll(max) } else { 0 };
        let faults = FaultRates {
            lose: maybe_rate(500, 200),
            duplicate: maybe_rate(300, 100),
            reorder: maybe_rate(500, 1000),
            crash: maybe_rate(600, 150),
            partition: maybe_rate(600, 200),
            pause: maybe_rate(300, 100),
            change: maybe_rate(500, 150),
            transfer: maybe_rate(300, 100),
            suspect: maybe_rate(400, 200),
            trim: maybe_rate(500, 150),
            slow_disk: maybe_rate(500, 900),
            step_ms_max: 20 + dice.roll(600),
        };
        let voters: Vec<_> = (1..=1 + dice.roll(5) as u64).map(NodeId).collect();
        let template = config(&mut dice, seed);
        let conf = ConfState { voters, ..ConfState::default() };
        let mut cluster = Cluster::new(make, conf.clone());
        for id in &conf.voters {
            cluster.add(Config { id: *id, ..template.clone() });
        }
        Self {
            next_id: conf.voters.len() as u64 + 1,
            cluster,
            oracle: Oracle::default(),
            dice,
            faults,
            template,
            paused: BTreeSet::new(),
            retired: BTreeSet::new(),
            next_ticket: 0,
            proposed: 0,
        }
    }

    fn run(&mut self, steps: usize) {
        for step in 0..steps {
            match self.dice.roll(100) {
                0..40 => self.step_network(),
                40..55 => self.step_disks(),
                55..70 => self.step_engines(),
                70..80 => self.step_time(),
                80..88 => self.step_clients(),
                _ => self.inject_faults(),
            }
            if step % 64 == 0 {
                self.oracle.check_log_matching(&self.cluster);
            }
        }
    }

    fn check(&mut self, id: NodeId) {
        self.oracle.check(&mut self.cluster, id);
    }

    fn running(&self) -> Vec<NodeId> {
        let up = |(id, member): (&NodeId, &Member)| {
            (member.machine.is_some() && !self.paused.contains(id)).then_some(*id)
        };
        self.cluster.members.iter().filter_map(up).collect()
    }

    fn step_network(&mut self) {
        for _ in 0..self.dice.roll(8) {
            let waiting = self.cluster.network.len();
            if waiting == 0 {
                return;
            }
            let reorder = self.dice.chance(self.faults.reorder);
            let position = if reorder { self.dice.roll(waiting) } else { 0 };
            let message =
                self.cluster.network.remove(position).expect("the index is below the length");
            let to = message.to;
            if self.paused.contains(&to) {
                self.cluster.network.push_back(message);
                continue;
            }
            if self.dice.chance(self.faults.duplicate) {
                self.cluster.network.push_back(message.clone());
            }
            if self.dice.chance(self.faults.lose) {
                self.cluster.lose(message);
            } else {
                self.cluster.deliver(message);
            }
            if self.cluster.members.contains_key(&to) {
                self.check(to);
            }
        }
        // Drop the oldest messages when too many are in flight.
        while self.cluster.network.len() > 400 {
            let message = self.cluster.network.pop_front().expect("the queue is not empty");
            self.cluster.lose(message);
        }
    }

    fn step_disks(&mut self) {
        for id in self.running() {
            let writes = self.cluster.member(id).writes();
            if writes > 0 && !self.dice.chance(self.faults.slow_disk) {
                let writes = 1 + self.dice.roll(writes);
                self.cluster.with(id, |member| member.sync(writes));
                self.check(id);
            }
        }
    }

    fn step_engines(&mut self) {
        for id in self.running() {
            self.cluster.with(id, Member::read_log);
            self.check(id);
            if self.dice.chance(700) && self.cluster.member(id).applies() > 0 {
                self.cluster.with(id, Member::apply);
                self.check(id);
                self.oracle.applied(self.cluster.member(id));
            }
            if self.dice.chance(300) {
                self.cluster.member(id).flush_engine();
            }
            if self.dice.chance(self.faults.trim) {
                let durable = self.cluster.member(id).engine_durable;
                self.cluster.with(id, |member| member.trim(durable));
                self.check(id);
            }
        }
    }

    fn step_time(&mut self) {
        let span = Duration::from_millis(1 + self.dice.roll(self.faults.step_ms_max) as u64);
        for member in self.cluster.members.values_mut() {
            member.now = member.now + span;
        }
        for id in self.running() {
            let member = self.cluster.member(id);
            if member.deadline().is_some_and(|at| at <= member.now) {
                self.cluster.call(id, |machine, now| machine.handle_timeout(now));
                self.check(id);
            }
        }
    }

    fn step_clients(&mut self) {
        let up = self.running();
        let leads = |id: &NodeId| {
            let status = self.cluster.members[id].status();
            status.is_some_and(|status| status.role == Role::Leader)
        };
        // Prefer members that believe they are the leader, because they are the most likely to
        // violate a property.
        let leaders: Vec<_> = up.iter().copied().filter(leads).collect();
        let targets = if self.dice.chance(600) { &leaders } else { &up };
        let Some(id) = self.dice.pick(targets) else { return };
        if self.dice.chance(400) {
            self.next_ticket += 1;
            let ticket = ReadTicket(self.next_ticket);
            self.oracle.record_read(ticket.0);
            self.cluster.call(id, |machine, now| machine.read_index(now, ticket).ok());
        } else {
            let count = 1 + self.dice.roll(4);
            let commands = (0..count).map(|_| self.command()).collect();
            self.cluster.call(id, |machine, now| machine.propose(now, commands).ok());
        }
        self.check(id);
    }

    /// Returns a unique command.
    fn command(&mut self) -> Bytes {
        self.proposed += 1;
        Bytes::from(format!("{:>width$}", self.proposed, width = self.dice.roll(40)))
    }

    fn inject_faults(&mut self) {
        let ids = self.cluster.ids();
        let any = self.dice.pick(&ids).expect("a cluster has members");
        // Faults on a leader reveal the most bugs.
        let id = self.cluster.leader().filter(|_| self.dice.chance(300)).unwrap_or(any);
        let running = self.cluster.member(id).machine.is_some();
        if self.dice.chance(self.faults.crash) && running {
            self.crash(id);
        } else if self.dice.chance(300) && !running && !self.retired.contains(&id) {
            self.restart(id);
        }
        if self.dice.chance(self.faults.partition) {
            self.partition(id);
        } else if self.dice.chance(100) {
            self.cluster.cut.clear();
        }
        if self.dice.chance(self.faults.pause) {
            self.paused.insert(id);
        } else if self.dice.chance(150) {
            self.paused.clear();
        }
        if self.paused.contains(&id) || self.cluster.member(id).machine.is_none() {
            return;
        }
        if self.dice.chance(self.faults.transfer) {
            let to = self.dice.pick(&ids).expect("a cluster has members");
            self.cluster.call(id, |machine, now| machine.transfer(now, to).ok());
        }
        if self.dice.chance(self.faults.change) {
            self.change(id);
        }
        if self.dice.chance(100) {
            let to = self.dice.pick(&ids).expect("a cluster has members");
            self.cluster.call(id, |machine, _| machine.unreachable(to));
        }
        self.check(id);
        if self.dice.chance(self.faults.suspect) {
            self.force_early_elections();
        }
        self.retire(id, id);
    }

    /// Makes most members forget their leader, whether or not it is alive, and makes some campaign
    /// early.
    fn force_early_elections(&mut self) {
        let timing = FailoverTiming::new(self.template.heartbeat, self.template.election_timeout);
        for id in self.running() {
            let forgets = self.dice.chance(700);
            let campaigns = self.dice.chance(400);
            self.cluster.call(id, |machine, now| {
                // The contract suite's tests for these calls are skipped unless the implementation
                // reports its timing, so check that it does.
                assert_eq!(machine.failover_timing(), Some(timing));
                if forgets && machine.forget_leader(now) {
                    assert_eq!(machine.leadership().leader, None);
                }
                if campaigns {
                    machine.campaign_early(now);
                }
                let Status { term, leader, role, .. } = machine.status();
                assert_eq!(machine.leadership(), Leadership { term, leader, role });
            });
            self.check(id);
        }
    }

    /// Partitions the member from one other member or from all, in one direction or in both.
    fn partition(&mut self, id: NodeId) {
        let alone = self.dice.chance(500);
        let only = self.dice.pick(&self.cluster.ids());
        for other in self.cluster.ids().into_iter().filter(|other| alone || Some(*other) == only) {
            let direction = self.dice.roll(4);
            self.cluster.cut.extend((direction != 0).then_some((id, other)));
            self.cluster.cut.extend((direction != 1).then_some((other, id)));
        }
    }

    fn crash(&mut self, id: NodeId) {
        let writes = self.cluster.member(id).writes();
        let kept = self.dice.roll(writes + 1);
        self.cluster.member(id).crash(kept);
        self.oracle.crashed(id);
    }

    fn restart(&mut self, id: NodeId) {
        self.cluster.with(id, Member::start);
        self.check(id);
    }

    /// Stops a member permanently if it was removed according to `observer`'s configuration.
    fn retire(&mut self, id: NodeId, observer: NodeId) {
        let observer = self.cluster.member(observer);
        let index = observer.applied.index;
        let was_member = (0..index.0).any(|index| observer.conf_at(Index(index)).contains(id));
        if was_member && !observer.conf_at(index).contains(id) {
            self.retired.insert(id);
            self.crash(id);
        }
    }

    /// Restarts removed members that the running ones still need, because those have not learned of
    /// the removal.
    fn restart_needed_members(&mut self) {
        let needed = |id: &NodeId| match self.cluster.leader() {
            Some(leader) => self.conf(leader).contains(*id),
            None => self.running().into_iter().any(|observer| self.conf(observer).contains(*id)),
        };
        let needed: Vec<_> = self.retired.iter().copied().filter(needed).collect();
        for id in needed {
            self.retired.remove(&id);
            self.restart(id);
        }
    }

    /// Returns whether any running member could win an election.
    ///
    /// A configuration change takes effect when it is applied. If a leader is removed and fails
    /// before the other members learn that this is committed, there may be no such member: members
    /// that the old configuration needs have longer logs than the members that remain in the new
    /// one. etcd has the same limitation.
    fn can_elect(&self) -> bool {
        let up: Vec<_> = self.running().into_iter().map(|id| &self.cluster.members[&id]).collect();
        up.iter().any(|candidate| {
            let conf = self.conf(candidate.id());
            let supports = |voter: &&NodeId| {
                up.iter().any(|it| it.id() == **voter && it.given.last() <= candidate.given.last())
            };
            let has_majority = |voters: &[NodeId]| {
                voters.is_empty() || voters.iter().filter(supports).count() * 2 > voters.len()
            };
            let id = candidate.id();
            let votes = conf.voters.contains(&id) || conf.voters_outgoing.contains(&id);
            votes && has_majority(&conf.voters) && has_majority(&conf.voters_outgoing)
        })
    }

    fn change(&mut self, id: NodeId) {
        let conf = self.cluster.member(id).conf_at(Index(u64::MAX));
        let mut steps = Vec::new();
        let joint = self.dice.chance(400);
        for _ in 0..if joint { 1 + self.dice.roll(3) } else { 1 } {
            let known: Vec<_> = conf.voters.iter().chain(&conf.learners).copied().collect();
            let old = self.dice.pick(&known);
            let step = match (self.dice.roll(4), old) {
                (0, Some(old)) if conf.voters.len() > 2 => format!("remove {old}"),
                (1, Some(old)) if conf.voters.len() > 2 => format!("learn {old}"),
                (2, Some(old)) => format!("add {old}"),
                _ if self.next_id < 8 => self.add_new_member(),
                _ => continue,
            };
            steps.push(step);
        }
        let how = self.dice.pick(&["auto", "implicit", "explicit"]).expect("the list is not empty");
        let (kind, data) = match (joint, conf.is_joint()) {
            (_, true) => (EntryKind::ConfChangeV2, Bytes::new()),
            (true, _) => (EntryKind::ConfChangeV2, encode(&format!("{how}: {}", steps.join(",")))),
            _ => (EntryKind::ConfChange, encode(&steps.join(","))),
        };
        self.cluster.call(id, |machine, now| machine.propose_change(now, kind, data).ok());
    }

    fn add_new_member(&mut self) -> String {
        let id = NodeId(self.next_id);
        self.next_id += 1;
        self.cluster.add(Config { id, ..self.template.clone() });
        self.check(id);
        format!("{} {id}", if self.dice.chance(500) { "add" } else { "learn" })
    }

    /// Ends all faults and restarts all members, so the cluster must make progress again.
    fn heal(&mut self) {
        self.cluster.cut.clear();
        self.paused.clear();
        self.faults = FaultRates { step_ms_max: 120, ..FaultRates::default() };
        for id in self.cluster.ids() {
            if self.cluster.member(id).machine.is_none() && !self.retired.contains(&id) {
                self.restart(id);
            }
        }
    }

    /// Checks that every voter of the last configuration applies a last command.
    fn check_recovery(&mut self) {
        self.heal();
        let mut wanted = None;
        for _ in 0..600 {
            self.step_time();
            while !self.cluster.network.is_empty() {
                self.step_network();
            }
            for _ in 0..4 {
                self.step_disks();
                self.step_engines();
            }
            self.restart_needed_members();
            let Some(leader) = self.cluster.leader() else { continue };
            for id in self.cluster.ids() {
                self.retire(id, leader);
            }
            let committed = self.oracle.committed();
            if wanted.is_none_or(|(_, by)| by != leader) {
                let command = vec![self.command()];
                let result =
                    self.cluster.call(leader, |machine, now| machine.propose(now, command));
                self.check(leader);
                wanted = (result == Some(Ok(()))).then_some((committed.next(), leader));
            }
            let done = |id: &NodeId| {
                let applied = self.cluster.members.get(id).map(|member| member.applied.index);
                wanted.is_some_and(|(index, _)| applied >= Some(index))
            };
            if self.conf(leader).voters.iter().all(done) && !self.conf(leader).auto_leave {
                return self.oracle.check_log_matching(&self.cluster);
            }
        }
        if self.cluster.leader().is_none() && !self.can_elect() {
            self.oracle.tally.stuck += 1;
            return;
        }
        for status in self.cluster.members.values().filter_map(Member::status) {
            eprintln!("{}", show::status(&status));
        }
        panic!(
            "the cluster does not recover: the last command {wanted:?} is not applied by all voters"
        );
    }

    fn conf(&self, id: NodeId) -> ConfState {
        self.cluster.members[&id].conf_at(Index(u64::MAX))
    }
}

/// Returns a random configuration, often with small limits, so that rare code paths run frequently.
fn config(dice: &mut Dice, seed: u64) -> Config {
    let mut small = |usual: usize, least: usize, most: usize| {
        if dice.chance(400) { least + dice.roll(most - least) } else { usual }
    };
    let limits = Limits {
        message_bytes_max: small(1 << 20, 60, 400),
        inflight_messages_max: small(512, 1, 6),
        inflight_bytes_max: small(1 << 20, 60, 2000),
        uncommitted_bytes_max: small(1 << 20, 200, 4000),
        cached_bytes_max: small(1 << 20, 0, 1000),
        apply_bytes_max: small(1 << 20, 60, 500),
    };
    let check_quorum = dice.chance(850);
    let lease = check_quorum && dice.chance(200);
    Config {
        pre_vote: dice.chance(750),
        check_quorum,
        reads: if lease { ReadPolicy::Lease } else { ReadPolicy::Quorum },
        limits,
        seed,
        ..consensus::suite::config(NodeId(1))
    }
}

/// Checks that no sequence of faults loses a committed entry.
pub(crate) fn nothing_committed_is_lost(make: Make) {
    let range = std::env::var("RAFT_SEEDS").ok().map(|words| {
        let (from, to) = words.split_once("..").expect("RAFT_SEEDS is from..to");
        from.parse().expect("from is a number")..to.parse().expect("to is a number")
    });
    let mut tally = CoverageCounts::default();
    for seed in range.unwrap_or(SEEDS) {
        let world = std::panic::AssertUnwindSafe(move || {
            let mut world = RandomCluster::new(make, seed);
            world.oracle.tally = tally;
            world.run(STEPS);
            world.check_recovery();
            world.oracle.tally
        });
        match std::panic::catch_unwind(world) {
            Ok(total) => tally = total,
            Err(panic) => {
                eprintln!("failed with RAFT_SEEDS={seed}..{}", seed + 1);
                std::panic::resume_unwind(panic);
            }
        }
    }
    println!("{tally:?}");
}
