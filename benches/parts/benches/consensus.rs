//! Benchmarks each consensus implementation by timing a batch of proposals until all members have
//! applied it. There is no real disk or network, so only CPU time is measured.

use std::time::Duration;

use bytes::Bytes;
use consensus::{Config, Consensus, Effect, Limits, Marker, ReadPolicy, Role, Start};
use criterion::{BenchmarkId, Criterion, Throughput, criterion_group, criterion_main};
use server::{ConsensusPart, Parts};
use units::{ConfState, HardState, Index, NodeId, Position, Term, Time};

/// The number of proposals per call. A busy member has batches of about this size.
const BATCH: usize = 100;

/// The size of a proposal.
const COMMAND_BYTES: usize = 300;

/// The log position before a new cluster's first entry.
const BOOTSTRAP_POSITION: Position = Position { term: Term(1), index: Index(1) };

const LIMITS: Limits = Limits {
    message_bytes_max: 1 << 20,
    inflight_messages_max: 512,
    inflight_bytes_max: 16 << 20,
    uncommitted_bytes_max: 1 << 30,
    cached_bytes_max: 16 << 20,
    apply_bytes_max: 1 << 20,
};

/// A cluster in which messages are delivered and writes are persisted instantly.
struct InMemoryCluster {
    nodes: Vec<Box<dyn Consensus>>,
    now: Time,
    applied: Vec<Index>,
}

impl InMemoryCluster {
    fn new(component: &dyn ConsensusPart, members: u64) -> Self {
        let voters = (1..=members).map(NodeId).collect();
        let marker = Marker {
            position: BOOTSTRAP_POSITION,
            conf_state: ConfState { voters, ..ConfState::default() },
        };
        let now = Time(Duration::ZERO);
        let node = |id: u64| {
            let hard_state =
                HardState { term: Term(1), vote: None, commit: BOOTSTRAP_POSITION.index };
            let start = Start {
                marker: marker.clone(),
                hard_state,
                runs: Vec::new(),
                last: BOOTSTRAP_POSITION,
                applied: BOOTSTRAP_POSITION.index,
            };
            component.make(now, config(id), start)
        };
        let nodes = (1..=members).map(node).collect();
        let applied = vec![BOOTSTRAP_POSITION.index; members as usize];
        let mut this = Self { nodes, now, applied };
        this.elect();
        this
    }

    /// Advances the simulated clock until a leader is elected.
    fn elect(&mut self) {
        while self.leader().is_none() {
            let deadlines = self.nodes.iter().filter_map(|node| node.deadline());
            self.now = deadlines.min().unwrap_or(self.now).max(self.now);
            for node in &mut self.nodes {
                node.handle_timeout(self.now);
            }
            self.run_until_idle();
        }
    }

    fn leader(&self) -> Option<usize> {
        self.nodes.iter().position(|node| node.status().role == Role::Leader)
    }

    /// Handles the effects of all members until none are left.
    fn run_until_idle(&mut self) {
        let mut is_busy = true;
        while is_busy {
            is_busy = false;
            for at in 0..self.nodes.len() {
                while let Some(effect) = self.nodes[at].poll() {
                    is_busy = true;
                    self.handle_effect(at, effect);
                }
            }
        }
    }

    fn handle_effect(&mut self, at: usize, effect: Effect) {
        match effect {
            Effect::Append { ticket, .. } => self.nodes[at].persisted(self.now, ticket),
            Effect::Apply { entries } => {
                let last = entries.last().map_or(self.applied[at], |entry| entry.index);
                self.applied[at] = last;
                self.nodes[at].applied(self.now, last);
            }
            Effect::Send(message) => {
                let to = usize::try_from(message.to.0).expect("IDs are small numbers") - 1;
                self.nodes[to].step(self.now, message);
            }
            Effect::Changed(_) => {}
            other => panic!("this benchmark does not support the effect {other:?}"),
        }
    }

    /// Proposes commands, and waits until all members have applied them.
    fn replicate(&mut self, leader: usize, commands: Vec<Bytes>) {
        let last_index = Index(self.applied[leader].0 + commands.len() as u64);
        self.nodes[leader].propose(self.now, commands).expect("the leader accepts proposals");
        self.run_until_idle();
        while self.applied.iter().any(|applied| *applied < last_index) {
            // Followers learn the last commit index with the next heartbeat.
            let deadlines = self.nodes.iter().filter_map(|node| node.deadline());
            self.now = deadlines.min().expect("the leader has a heartbeat timer").max(self.now);
            for node in &mut self.nodes {
                node.handle_timeout(self.now);
            }
            self.run_until_idle();
        }
    }
}

fn config(id: u64) -> Config {
    Config {
        id: NodeId(id),
        heartbeat: Duration::from_millis(100),
        election_timeout: Duration::from_secs(1),
        pre_vote: true,
        check_quorum: true,
        reads: ReadPolicy::Quorum,
        limits: LIMITS,
        seed: id,
    }
}

fn consensus(criterion: &mut Criterion) {
    let parts = Parts::compiled_in();
    let command = Bytes::from(vec![b'x'; COMMAND_BYTES]);
    let mut group = criterion.benchmark_group("order a hundred proposals");
    group.throughput(Throughput::Elements(BATCH as u64));
    for name in parts.consensus.names() {
        let component = parts.consensus.get(name).expect("`names` returns existing parts");
        for members in [1, 3] {
            if component.members_max().is_some_and(|max| max < members) {
                continue;
            }
            let mut cluster = InMemoryCluster::new(&*component, members as u64);
            let leader = cluster.leader().expect("`new` elects a leader");
            group.bench_function(BenchmarkId::new(name, members), |bencher| {
                bencher.iter(|| cluster.replicate(leader, vec![command.clone(); BATCH]));
            });
        }
    }
    group.finish();
}

criterion_group!(benches, consensus);
criterion_main!(benches);
