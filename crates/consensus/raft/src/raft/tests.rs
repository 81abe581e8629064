//! Model checks three real Raft instances, by exploring every interleaving of a few events.
//!
//! A [`ClusterState`] consists of the three instances, their disks, and the messages in flight. The
//! test tries every possible next event in every state, until it finds no new state. An event
//! delivers a message, delivers a duplicate, completes a write, fires a timer, proposes a command,
//! or crashes a member. A lost message is one that is never delivered. Apart from deliveries and
//! write completions, each kind of event may happen only a limited number of times.

extern crate std;

use std::collections::hash_map::DefaultHasher;
use std::collections::{BTreeMap, HashSet, VecDeque};
use std::hash::{Hash, Hasher};
use std::rc::Rc;
use std::vec::Vec;
use std::{format, println};

use consensus::suite::{self, Image};
use consensus::{Config, Consensus, Effect, Message, WriteTicket};
use units::{ConfState, Entry, HardState, Index, NodeId, Term, Time};

use super::{Raft, SPARE_CACHED_BYTES};
use crate::leading::RoleState;

/// How many more times each kind of event may happen.
#[derive(Clone, Copy)]
struct EventBudget {
    timeouts: usize,
    proposals: usize,
    crashes: usize,
    duplicates: usize,
    /// Whether a write can complete at any later step. Otherwise it completes immediately.
    slow_disks: bool,
}

#[derive(Clone)]
struct ModelMember {
    machine: Raft,
    disk: Image,
    writes: VecDeque<(WriteTicket, Vec<Entry>, Option<HardState>)>,
    /// A hash of all state that affects the member's future behavior.
    fingerprint: u64,
}

#[derive(Clone)]
struct ClusterState {
    members: Vec<Rc<ModelMember>>,
    /// The messages in flight, with their hashes.
    network: Vec<(u64, Rc<Message>)>,
    budget: EventBudget,
    leaders: BTreeMap<Term, NodeId>,
    /// The entries that a leader has committed.
    committed: Vec<Entry>,
}

fn ids() -> [NodeId; 3] {
    [1, 2, 3].map(NodeId)
}

/// Starts a Raft instance from this disk image.
fn machine(id: NodeId, disk: &Image) -> Raft {
    let mut config = Config { pre_vote: false, check_quorum: false, seed: 1, ..suite::config(id) };
    config.limits.inflight_messages_max = 8;
    let conf_state = ConfState { voters: ids().to_vec(), ..ConfState::default() };
    Raft::new(Time::ZERO, config, disk.start(conf_state, Index(0)))
}

impl ClusterState {
    fn new(budget: EventBudget) -> Self {
        let member = |id| ModelMember {
            machine: machine(id, &Image::default()),
            disk: Image::default(),
            writes: VecDeque::new(),
            fingerprint: 0,
        };
        Self {
            members: ids().map(|id| Rc::new(member(id))).to_vec(),
            network: Vec::new(),
            budget,
            leaders: BTreeMap::new(),
            committed: Vec::new(),
        }
    }

    fn member(&mut self, slot: usize) -> &mut ModelMember {
        Rc::make_mut(&mut self.members[slot])
    }

    /// Calls `visit` with every state that one more event can produce.
    fn successors(&self, mut visit: impl FnMut(Self)) {
        for slot in 0..self.network.len() {
            let mut next = self.clone();
            let (_, message) = next.network.swap_remove(slot);
            visit(next.deliver(&message));
            if self.budget.duplicates > 0 {
                let mut next = self.clone();
                next.budget.duplicates -= 1;
                visit(next.deliver(&message));
            }
        }
        for slot in 0..self.members.len() {
            let leads = self.members[slot].machine.role.is_leader();
            if !self.members[slot].writes.is_empty() {
                let mut next = self.clone();
                next.finish_write(slot);
                visit(next.run_effects(slot));
            }
            // The members are symmetric before the first event, so trying it on member 1 is enough.
            let first = self.network.is_empty() && self.leaders.is_empty();
            if self.budget.timeouts > 0 && !leads && (slot == 0 || !first) {
                let mut next = self.clone();
                next.budget.timeouts -= 1;
                let machine = &mut next.member(slot).machine;
                let deadline = machine.deadline().expect("a voter has a timer");
                machine.handle_timeout(deadline);
                visit(next.run_effects(slot));
            }
            if self.budget.proposals > 0 && leads {
                let mut next = self.clone();
                next.budget.proposals -= 1;
                let machine = &mut next.member(slot).machine;
                let result = machine.propose(machine.now, Vec::from(["x".into()]));
                assert_eq!(result, Ok(()));
                visit(next.run_effects(slot));
            }
            if self.budget.crashes > 0 && !first {
                let mut next = self.clone();
                next.budget.crashes -= 1;
                let member = next.member(slot);
                member.writes.clear();
                member.machine = machine(ids()[slot], &member.disk);
                visit(next.run_effects(slot));
            }
        }
    }

    fn deliver(mut self, message: &Message) -> Self {
        let slot = (message.to.0 - 1) as usize;
        let machine = &mut self.member(slot).machine;
        machine.step(machine.now, message.clone());
        self.run_effects(slot)
    }

    fn finish_write(&mut self, slot: usize) {
        let member = self.member(slot);
        let (ticket, entries, state) = member.writes.pop_front().expect("a write is unfinished");
        member.disk.append(&entries, state);
        member.machine.persisted(member.machine.now, ticket);
    }

    /// Performs the member's effects, and checks Raft's safety properties.
    fn run_effects(mut self, slot: usize) -> Self {
        while let Some(effect) = self.member(slot).machine.poll() {
            let slow_disks = self.budget.slow_disks;
            match effect {
                Effect::Append { ticket, entries, hard_state, .. } => {
                    self.member(slot).writes.push_back((ticket, entries, hard_state));
                    if !slow_disks {
                        self.finish_write(slot);
                    }
                }
                Effect::Apply { entries } => {
                    for entry in &entries {
                        let committed = self.committed.get((entry.index.0 - 1) as usize);
                        assert_eq!(committed, Some(entry), "state machine safety");
                    }
                    let machine = &mut self.member(slot).machine;
                    machine.applied(machine.now, entries[entries.len() - 1].index);
                }
                Effect::ReadLog { first, .. } => {
                    let member = self.member(slot);
                    let entries = member.disk.entries[(first.0 - 1) as usize..].to_vec();
                    member.machine.entries_read(member.machine.now, first, entries);
                }
                Effect::Send(message) => {
                    let fingerprint = hash(&format!("{message:?}"));
                    if self.network.iter().all(|(known, _)| *known != fingerprint) {
                        self.network.push((fingerprint, Rc::new(message)));
                    }
                }
                _ => {}
            }
            self.check_leader(slot);
        }
        let member = self.member(slot);
        member.fingerprint = member.hash_state();
        self
    }

    fn check_leader(&mut self, slot: usize) {
        let machine = &self.members[slot].machine;
        if !machine.role.is_leader() {
            return;
        }
        let id = machine.config.id;
        let state = machine.state;
        let known = *self.leaders.entry(state.term).or_insert(id);
        assert_eq!(known, id, "election safety");
        for entry in &self.committed {
            let index = entry.index;
            let has_entry = machine.log.term(index) == Some(entry.term);
            assert!(has_entry || state.term < self.newest_term(), "leader completeness: {entry:?}");
        }
        while self.committed.len() < state.commit.0 as usize {
            let index = Index(self.committed.len() as u64 + 1);
            let entry = self.members[slot].machine.log.cached(index, index).next();
            let entry = entry.expect("the limit keeps all entries in memory").clone();
            let holders = self.members.iter().filter(|member| member.disk.entries.contains(&entry));
            assert!(
                holders.count() >= 2,
                "{entry:?} is committed, but it is not durable on a quorum"
            );
            self.committed.push(entry);
        }
    }

    fn newest_term(&self) -> Term {
        self.leaders.keys().next_back().copied().unwrap_or_default()
    }

    fn fingerprint(&self) -> u64 {
        let members: Vec<_> = self.members.iter().map(|member| member.fingerprint).collect();
        // The order of messages does not matter, so their hashes are added.
        let network = self.network.iter().fold(0, |sum: u64, (it, _)| sum.wrapping_add(*it));
        let EventBudget { timeouts, proposals, crashes, duplicates, .. } = self.budget;
        hash(&(members, network, timeouts, proposals, crashes, duplicates, self.committed.len()))
    }
}

impl ModelMember {
    /// Hashes the member's state without its clock, because the test fires timers explicitly.
    fn hash_state(&self) -> u64 {
        let Self { machine, disk, writes, .. } = self;
        let role = match &machine.role {
            RoleState::Leader(leading) => format!("{:?}", leading.peers),
            role => format!("{role:?}"),
        };
        hash(&format!(
            "{:?}{:?}{role}{:?}{:?}{:?}{disk:?}{writes:?}",
            machine.state, machine.leader, machine.log, machine.writes, machine.outbox
        ))
    }
}

fn hash(what: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    what.hash(&mut hasher);
    hasher.finish()
}

/// Explores all reachable states. Returns their number, and the largest number of committed
/// entries.
fn explore(budget: EventBudget) -> (usize, usize) {
    let mut known = HashSet::new();
    let mut waiting = Vec::from([ClusterState::new(budget)]);
    let mut committed = 0;
    while let Some(world) = waiting.pop() {
        world.successors(|next| {
            if known.insert(next.fingerprint()) {
                committed = committed.max(next.committed.len());
                waiting.push(next);
            }
        });
    }
    (known.len(), committed)
}

/// These scenarios are small enough for an exhaustive search. `RAFT_EXHAUSTIVE=1` adds larger ones.
#[test]
fn every_interleaving_of_a_few_events_is_safe() {
    const MINIMAL: EventBudget =
        EventBudget { timeouts: 1, proposals: 0, crashes: 0, duplicates: 0, slow_disks: false };
    let mut scenarios = Vec::from([
        ("two elections", EventBudget { timeouts: 2, ..MINIMAL }),
        ("an election and a command", EventBudget { proposals: 1, ..MINIMAL }),
        (
            "an election, a crash, slow disks",
            EventBudget { crashes: 1, slow_disks: true, ..MINIMAL },
        ),
        ("an election, a doubled message", EventBudget { duplicates: 1, ..MINIMAL }),
    ]);
    if std::env::var_os("RAFT_EXHAUSTIVE").is_some() {
        scenarios.extend([
            (
                "an election, a command, a crash",
                EventBudget { proposals: 1, crashes: 1, ..MINIMAL },
            ),
            (
                "an election, a command, slow disks",
                EventBudget { proposals: 1, slow_disks: true, ..MINIMAL },
            ),
        ]);
    }
    for (name, budget) in scenarios {
        let (worlds, committed) = explore(budget);
        println!("{name}: {worlds} worlds");
        assert!(committed > budget.proposals, "{name}: no world has committed all entries");
    }
}

/// The leader of term 2 has replaced the second entry, and this member has acknowledged the
/// replacement. The member then restarts from an older copy of its log.
#[test]
fn a_heartbeat_commits_no_entry_that_the_leader_may_have_replaced() {
    let [leader, me, _] = ids();
    for (last_term, committed) in [(1, 0), (2, 2)] {
        let entries = [(1, 1), (2, last_term)].map(|(index, term)| Entry {
            kind: units::EntryKind::Normal,
            term: Term(term),
            index: Index(index),
            data: bytes::Bytes::new(),
        });
        let state = HardState { term: Term(2), ..HardState::default() };
        let mut raft = machine(me, &Image { entries: entries.into(), state, ..Image::default() });
        let body = consensus::Body::Heartbeat { commit: Index(2), context: bytes::Bytes::new() };
        raft.step(Time::ZERO, Message { from: leader, to: me, term: Some(Term(2)), body });
        assert_eq!(raft.state.commit, Index(committed));
    }
}

#[test]
fn large_entries_stay_cached_until_every_peer_has_them() {
    let deliver_to = |mut world: ClusterState, ids: &[NodeId]| {
        while let Some(at) = world.network.iter().position(|(_, sent)| ids.contains(&sent.to)) {
            let (_, message) = world.network.remove(at);
            world = world.deliver(&message);
        }
        world
    };
    let budget =
        EventBudget { timeouts: 0, proposals: 0, crashes: 0, duplicates: 0, slow_disks: false };
    let mut world = ClusterState::new(budget);
    let leader = &mut world.member(0).machine;
    leader.handle_timeout(leader.deadline().expect("a voter has a timer"));
    world = deliver_to(world.run_effects(0), &ids());
    let leader = &mut world.member(0).machine;
    let command = "x".repeat(SPARE_CACHED_BYTES).into();
    assert_eq!(leader.propose(leader.now, Vec::from([command])), Ok(()));
    for (reached, is_cached) in [(2, true), (3, false)] {
        world = deliver_to(world.run_effects(0), &ids()[..reached]);
        assert_eq!(world.committed.len(), 2);
        assert_eq!(world.members[0].machine.log.cached_bytes() > SPARE_CACHED_BYTES, is_cached);
    }
}
