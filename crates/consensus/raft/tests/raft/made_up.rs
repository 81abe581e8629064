//! Fuzzes the members of a running cluster with random, mostly invalid Raft messages.

use std::time::Duration;

use bytes::Bytes;
use consensus::suite::{Cluster, LIMITS, Make, Member, config};
use consensus::{Body, Config, Limits, Marker, Message, ReadTicket};
use units::{ConfState, Entry, EntryKind, Index, NodeId, Position, Term};

use crate::random::Dice;

/// The number of clusters, and of steps in each.
const SEEDS: u64 = 400;
const STEPS: usize = 1_500;

/// Checks that no message makes a member panic. It does not check how an invalid message affects
/// the state.
pub(crate) fn no_message_panics(make: Make) {
    for seed in 0..SEEDS {
        let run = std::panic::AssertUnwindSafe(|| MessageFuzzer::new(make, seed).run());
        if let Err(panic) = std::panic::catch_unwind(run) {
            eprintln!("failed with seed {seed}");
            std::panic::resume_unwind(panic);
        }
    }
}

struct MessageFuzzer {
    cluster: Cluster,
    rng: Dice,
}

impl MessageFuzzer {
    fn new(make: Make, seed: u64) -> Self {
        let mut rng = Dice::new(seed);
        let voters: Vec<_> = (1..=1 + rng.roll(3) as u64).map(NodeId).collect();
        let conf = ConfState { voters, ..ConfState::default() };
        let mut cluster = Cluster::new(make, conf);
        let cached_bytes_max = if rng.chance(500) { 0 } else { 1 << 20 };
        let check_quorum = rng.chance(500);
        let pre_vote = seed.is_multiple_of(2);
        for id in (1..=3).map(NodeId) {
            let limits = Limits { inflight_messages_max: 4, cached_bytes_max, ..LIMITS };
            cluster.add(Config { pre_vote, check_quorum, limits, seed, ..config(id) });
        }
        Self { cluster, rng }
    }

    fn run(mut self) {
        for _ in 0..STEPS {
            let ids = self.cluster.ids();
            let id = self.rng.pick(&ids).expect("a cluster has members");
            match self.rng.roll(100) {
                0..45 => self.deliver(),
                45..60 => self.cluster.with(id, |member| member.sync(1)),
                60..66 => self.cluster.with(id, Member::read_log),
                66..74 if self.cluster.member(id).applies() > 0 => {
                    self.cluster.with(id, Member::apply);
                }
                74..82 => self.pass_time(&ids),
                82..90 => {
                    let commands = vec![Bytes::from_static(b"x"); self.rng.roll(3)];
                    self.cluster.call(id, |machine, now| machine.propose(now, commands).ok());
                }
                90..92 => {
                    let ticket = ReadTicket(self.rng.roll(1 << 30) as u64);
                    self.cluster.call(id, |machine, now| machine.read_index(now, ticket).ok());
                }
                92 => {
                    self.cluster.call(id, |machine, now| machine.forget_leader(now));
                }
                93 => {
                    self.cluster.call(id, |machine, now| machine.campaign_early(now));
                }
                _ => {
                    let message = self.message(id);
                    self.cluster.call(id, |machine, now| machine.step(now, message));
                }
            }
            self.cluster.seen.clear();
        }
    }

    fn pass_time(&mut self, ids: &[NodeId]) {
        self.cluster.skip(ids, Duration::from_millis(200));
        for id in ids {
            self.cluster.call(*id, |machine, now| machine.handle_timeout(now));
        }
    }

    fn deliver(&mut self) {
        if let Some(message) = self.cluster.network.pop_front() {
            self.cluster.deliver(message);
        }
        self.cluster.network.truncate(50);
    }

    /// Returns a random message for the member. Its terms and indexes are close to the member's
    /// own.
    fn message(&mut self, to: NodeId) -> Message {
        let from = NodeId(self.rng.roll(6) as u64);
        let status = self.cluster.member(to).status().expect("no member of this test stops");
        let term = Term(self.near(status.term.0));
        let term = (!self.rng.chance(50)).then_some(term);
        let last = status.last;
        let commit = status.commit.0;
        let granted = self.rng.chance(500);
        let transfer = self.rng.chance(300);
        let context = Bytes::copy_from_slice(&[7; 8][..self.rng.roll(9)]);
        let ticket = ReadTicket(self.rng.roll(4) as u64);
        let position = self.position(last);
        let index = Index(self.near(commit));
        let body = match self.rng.roll(15) {
            0 | 1 => {
                Body::Append { previous: position, entries: self.entries(position), commit: index }
            }
            2 => Body::AppendAccepted { matched: Index(self.near(last.index.0)) },
            3 => Body::AppendRejected { refused: index, hint: position },
            4 => Body::Heartbeat { commit: index, context },
            5 => Body::HeartbeatAnswer { context },
            6 => Body::PreVote { last: position, transfer, committed: position },
            7 => Body::PreVoteAnswer { granted, committed: position },
            8 => Body::Propose { entries: vec![(EntryKind::Normal, context); self.rng.roll(3)] },
            9 => Body::ReadIndex { ticket },
            10 => Body::ReadIndexAnswer { ticket, index },
            11 => Body::Snapshot { marker: Marker { position, conf_state: self.conf() } },
            12 => Body::TimeoutNow,
            13 => Body::TransferLeader { transferee: from },
            _ if self.rng.chance(500) => {
                Body::Vote { last: position, transfer, committed: position }
            }
            _ => Body::VoteAnswer { granted, committed: position },
        };
        Message { from, to, term, body }
    }

    /// Returns this number, one near it, or an extreme value.
    fn near(&mut self, number: u64) -> u64 {
        match self.rng.roll(20) {
            0 => 0,
            1 => u64::MAX - self.rng.roll(2) as u64,
            2 => u64::MAX / 2,
            3..10 => number,
            _ => (number + self.rng.roll(6) as u64).saturating_sub(2),
        }
    }

    fn position(&mut self, base: Position) -> Position {
        Position { term: Term(self.near(base.term.0)), index: Index(self.near(base.index.0)) }
    }

    fn entries(&mut self, previous: Position) -> Vec<Entry> {
        let mut term = previous.term;
        let entries = (1..=self.rng.roll(4) as u64).map(|nth| {
            term = Term(term.0.saturating_add(self.rng.roll(2) as u64));
            let index = Index(previous.index.0.wrapping_add(nth));
            Entry { kind: EntryKind::Normal, term, index, data: Bytes::from_static(b"lie") }
        });
        entries.collect()
    }

    fn conf(&mut self) -> ConfState {
        let mut random_ids = |per_mille| {
            let nodes = (0..5).filter(|_| self.rng.chance(per_mille)).map(NodeId).collect();
            if self.rng.chance(950) { nodes } else { vec![NodeId(2), NodeId(1)] }
        };
        let voters = random_ids(600);
        let learners = random_ids(100);
        let voters_outgoing = random_ids(200);
        let learners_next = random_ids(100);
        let auto_leave = self.rng.chance(300);
        ConfState { voters, learners, voters_outgoing, learners_next, auto_leave }
    }
}
