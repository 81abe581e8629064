//! Tests of small clusters of nodes with real consensus implementations. The simulated disk, state
//! machine and network complete every operation instantly. Frames to or from a stopped member are
//! lost.

mod failover;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use consensus::suite::{self, Image};
use consensus::{Config as ConsensusConfig, Consensus, Limits, Solo};
use node::{
    Config, Effect, Event, Intake, Marker, Node, ProposalPriority, ReadTicket, SpoolTicket,
    StartPositions, Ticket, TrimPolicy, Verdict,
};
use raft::Raft;
use units::{
    ConfChange, ConfChangeKind, ConfState, Entry, EntryKind, HardState, Index, NodeId, Position,
    Term, Time,
};

/// Longer than any election in these tests.
const TIMEOUT: Duration = Duration::from_secs(10);

struct TestMember {
    node: Node,
    log: Image,
    /// The commands that the state machine has applied.
    applied: Vec<Bytes>,
    marker: Marker,
    /// The snapshots that were taken for peers.
    outgoing_snapshots: BTreeMap<NodeId, (Marker, Vec<Bytes>)>,
    incoming_snapshot: Option<(Marker, Vec<Bytes>)>,
    completed_reads: BTreeSet<Ticket>,
    refused: BTreeSet<Ticket>,
    removed: bool,
    up: bool,
    /// Whether the log's writes never become durable.
    is_disk_stalled: bool,
    /// The member to which this one has transferred leadership because of the stall.
    transferee: Option<NodeId>,
}

struct TestCluster {
    now: Time,
    members: BTreeMap<NodeId, TestMember>,
    /// The frames and snapshots in flight.
    frames: VecDeque<(NodeId, NodeId, Bytes)>,
    snapshots: VecDeque<(NodeId, NodeId, Bytes)>,
    next_ticket: u64,
}

type ConsensusFactory = fn(ConsensusConfig, consensus::Start) -> Box<dyn Consensus>;

fn solo(config: ConsensusConfig, start: consensus::Start) -> Box<dyn Consensus> {
    Box::new(Solo::new(&config, &start))
}

fn raft(config: ConsensusConfig, start: consensus::Start) -> Box<dyn Consensus> {
    Box::new(Raft::new(Time::ZERO, config, start))
}

fn bootstrap_marker(count: u64) -> Marker {
    let voters = (1..=count).map(NodeId).collect();
    let conf_state = ConfState { voters, ..ConfState::default() };
    Marker { position: Position { term: Term(1), index: Index(1) }, conf_state }
}

fn limits() -> Limits {
    Limits {
        message_bytes_max: 1000,
        inflight_messages_max: 16,
        inflight_bytes_max: 100_000,
        uncommitted_bytes_max: 100_000,
        cached_bytes_max: 1000,
        apply_bytes_max: 1000,
    }
}

impl TestMember {
    fn new(make_consensus: ConsensusFactory, id: NodeId, marker: Marker) -> Self {
        let config = ConsensusConfig { limits: limits(), ..suite::config(id) };
        let Position { term, index } = marker.position;
        let state = HardState { term, vote: None, commit: index };
        let log = Image { head: marker.position, entries: Vec::new(), state };
        let start = log.start(marker.conf_state.clone(), index);
        let policy = TrimPolicy {
            kept_entries_max: 10,
            kept_bytes_max: 1000,
            step_entries: 4,
            step_bytes: 400,
        };
        let consensus = make_consensus(config, start);
        let config = Config { id, first_read: ReadTicket(id.0 << 48), trim: policy };
        let start = StartPositions { applied: marker.clone(), log: marker.position };
        Self {
            node: Node::new(config, start, consensus),
            log,
            applied: Vec::new(),
            marker,
            outgoing_snapshots: BTreeMap::new(),
            incoming_snapshot: None,
            completed_reads: BTreeSet::new(),
            refused: BTreeSet::new(),
            removed: false,
            up: true,
            is_disk_stalled: false,
            transferee: None,
        }
    }

    fn apply(&mut self, entries: Vec<Entry>) -> Event {
        let mut changes = Vec::new();
        for entry in entries {
            assert_eq!(
                entry.index,
                self.marker.position.index.next(),
                "entries are applied with a gap"
            );
            self.marker.position = Position { term: entry.term, index: entry.index };
            if entry.kind != EntryKind::Normal {
                changes.push((entry.index, Verdict::Accepted));
            } else if !entry.data.is_empty() {
                self.applied.push(entry.data);
            }
        }
        Event::Applied { index: self.marker.position.index, changes }
    }
}

impl TestCluster {
    fn new(make_consensus: ConsensusFactory, count: u64) -> Self {
        let start =
            |id| (NodeId(id), TestMember::new(make_consensus, NodeId(id), bootstrap_marker(count)));
        let mut world = Self {
            now: Time::ZERO,
            members: (1..=count).map(start).collect(),
            frames: VecDeque::new(),
            snapshots: VecDeque::new(),
            next_ticket: 1,
        };
        world.run_until_idle();
        world
    }

    fn member(&mut self, id: NodeId) -> &mut TestMember {
        self.members.get_mut(&id).expect("the test uses only existing members")
    }

    fn handle(&mut self, id: NodeId, event: Event) {
        let now = self.now;
        self.member(id).node.handle(now, event);
    }

    /// Performs all effects and delivers all frames, until none is left. The clock does not
    /// advance.
    fn run_until_idle(&mut self) {
        loop {
            let ids: Vec<_> = self.members.keys().copied().collect();
            for id in ids {
                while let Some(effect) = self.member(id).node.poll() {
                    self.perform(id, effect);
                }
            }
            if let Some((from, to, frame)) = self.frames.pop_front() {
                if self.can_reach(from, to) {
                    self.handle(to, Event::Receive { from, frame });
                } else {
                    self.handle(from, Event::Unreachable { peer: to });
                }
            } else if let Some((from, to, header)) = self.snapshots.pop_front() {
                self.deliver_snapshot(from, to, header);
            } else {
                return;
            }
        }
    }

    fn can_reach(&self, from: NodeId, to: NodeId) -> bool {
        [from, to].iter().all(|id| self.members.get(id).is_some_and(|member| member.up))
    }

    fn deliver_snapshot(&mut self, from: NodeId, to: NodeId, header: Bytes) {
        let content = self.member(from).outgoing_snapshots.remove(&to);
        let arrived = self.can_reach(from, to);
        if arrived {
            self.member(to).incoming_snapshot = content;
            self.handle(to, Event::SnapshotReceived { from, header, spool: SpoolTicket(1) });
        }
        self.handle(from, Event::SnapshotSent { to, arrived });
    }

    fn perform(&mut self, id: NodeId, effect: Effect) {
        match effect {
            Effect::Append { ticket, entries, .. } => {
                self.member(id).log.append(&entries, None);
                if !self.member(id).is_disk_stalled {
                    self.handle(id, Event::Persisted { ticket });
                }
            }
            Effect::Apply { entries } => {
                let event = self.member(id).apply(entries);
                let index = self.member(id).marker.position.index;
                self.handle(id, event);
                let conf_state = self.member(id).node.conf_state().clone();
                self.member(id).marker.conf_state = conf_state;
                self.handle(id, Event::Durable { index });
            }
            Effect::DiscardSnapshot { .. } => self.member(id).incoming_snapshot = None,
            Effect::ForgoSnapshot { to } => drop(self.member(id).outgoing_snapshots.remove(&to)),
            Effect::HandingOver { to, .. } => self.member(id).transferee = Some(to),
            Effect::InstallSnapshot { marker, .. } => {
                let member = self.member(id);
                let spooled = member.incoming_snapshot.take();
                (member.marker, member.applied) =
                    spooled.expect("only a received snapshot is installed");
                assert_eq!(member.marker, marker);
                member.log.install(marker.position);
                self.handle(id, Event::SnapshotInstalled { marker });
            }
            Effect::Outdated { .. }
            | Effect::ForeignHistory { .. }
            | Effect::RivalLeader { .. } => {
                panic!("no member loses its log")
            }
            Effect::ReadDone { ticket } => drop(self.member(id).completed_reads.insert(ticket)),
            Effect::ReadLog { first, last, .. } => {
                let wanted = first..=last;
                let log = &self.member(id).log.entries;
                let entries =
                    log.iter().filter(|entry| wanted.contains(&entry.index)).cloned().collect();
                self.handle(id, Event::EntriesRead { first, entries });
            }
            Effect::Refused { ticket, .. } => drop(self.member(id).refused.insert(ticket)),
            Effect::Removed => self.member(id).removed = true,
            Effect::Send { to, frame, .. } => self.frames.push_back((id, to, frame)),
            Effect::SendSnapshot { to, header } => self.snapshots.push_back((id, to, header)),
            Effect::SnapshotWanted { to } => {
                let member = self.member(id);
                let taken = (member.marker.clone(), member.applied.clone());
                member.outgoing_snapshots.insert(to, taken.clone());
                self.handle(id, Event::SnapshotTaken { to, marker: taken.0 });
            }
            Effect::Trim { marker } => {
                self.member(id).log.trim(marker.position.index);
                self.handle(id, Event::Trimmed { marker });
            }
            Effect::LeaderReady { .. } | Effect::Leadership(_) => {}
        }
    }

    /// Advances the clock until the condition holds.
    fn run_until(&mut self, what: &str, condition: impl Fn(&Self) -> bool) {
        let deadline = self.now + TIMEOUT;
        self.run_until_idle();
        while !condition(self) {
            assert!(
                self.now < deadline,
                "timed out while waiting for {what}: {:#?}",
                self.members.values().map(|member| member.node.status()).collect::<Vec<_>>()
            );
            self.now = self.now + Duration::from_millis(10);
            let now = self.now;
            for member in self.members.values_mut().filter(|member| member.up) {
                member.node.handle_timeout(now);
            }
            self.run_until_idle();
        }
    }

    fn run_for(&mut self, span: Duration) {
        let end = self.now + span;
        self.run_until("the time to pass", |world| world.now >= end);
    }

    fn leader(&self) -> Option<NodeId> {
        let up = || self.members.values().filter(|member| member.up);
        let leads = |id: &NodeId| up().all(|member| member.node.leadership().leader == Some(*id));
        self.members.keys().copied().find(leads)
    }

    fn elect(&mut self) -> NodeId {
        self.run_until("a leader", |world| world.leader().is_some());
        self.leader().expect("the condition found a leader")
    }

    fn propose(&mut self, at: NodeId, command: &'static str) -> Ticket {
        let ticket = Ticket(self.next_ticket);
        self.next_ticket += 1;
        let command = command.into();
        let urgency = ProposalPriority::Normal;
        self.handle(at, Event::Propose { ticket, command, priority: urgency, required_term: None });
        ticket
    }

    fn read(&mut self, at: NodeId) -> Ticket {
        let ticket = Ticket(self.next_ticket);
        self.next_ticket += 1;
        self.handle(at, Event::Read { ticket });
        ticket
    }

    fn change(&mut self, at: NodeId, kind: ConfChangeKind, node: NodeId) {
        let change = ConfChange { id: 0, kind, node: Some(node), context: Bytes::new() };
        let ticket = Ticket(self.next_ticket);
        self.next_ticket += 1;
        self.handle(at, Event::ProposeChange { ticket, change, required_term: None });
    }

    fn has_applied(&self, id: NodeId, command: &'static str) -> bool {
        self.members[&id].applied.iter().any(|applied| *applied == command)
    }

    fn all_have(&self, command: &'static str) -> bool {
        let mut up = self.members.iter().filter(|(_, member)| member.up);
        up.all(|(id, _)| self.has_applied(*id, command))
    }

    /// Returns the member that is neither `id` nor `other_than(id)`.
    fn third(&self, id: NodeId) -> NodeId {
        let other = self.other_than(id);
        let mut ids = self.members.keys().copied();
        ids.find(|third| ![id, other].contains(third)).expect("the cluster has three members")
    }

    fn other_than(&self, id: NodeId) -> NodeId {
        let mut others = self.members.keys().copied().filter(|other| *other != id);
        others.next().expect("the cluster has several members")
    }
}

fn writes_and_reads(make_consensus: ConsensusFactory) {
    let mut world = TestCluster::new(make_consensus, 1);
    let only = NodeId(1);
    world.propose(only, "a");
    world.propose(only, "b");
    world.run_until_idle();
    assert_eq!(world.member(only).applied, ["a", "b"]);
    let first = world.read(only);
    let second = world.read(only);
    world.run_until_idle();
    assert_eq!(world.member(only).completed_reads, BTreeSet::from([first, second]));
}

#[test]
fn one_member_writes_and_reads() {
    writes_and_reads(solo);
    writes_and_reads(raft);
}

#[test]
fn any_member_writes_and_reads() {
    let mut world = TestCluster::new(raft, 3);
    let leader = world.elect();
    for id in [1, 2, 3].map(NodeId) {
        world.propose(id, "a");
    }
    world.run_until("three writes", |world| {
        world.members.values().all(|member| member.applied.len() == 3)
    });
    let follower = world.other_than(leader);
    let tickets = [world.read(leader), world.read(follower)];
    world.run_until("two reads", |world| {
        world.members[&leader].completed_reads.contains(&tickets[0])
            && world.members[&follower].completed_reads.contains(&tickets[1])
    });
}

#[test]
fn a_proposal_waits_until_a_leader_is_elected() {
    let mut world = TestCluster::new(raft, 3);
    let leader = world.elect();
    let survivor = world.other_than(leader);
    for member in world.members.values_mut() {
        member.up = false;
    }
    world.member(survivor).up = true;
    world.run_until("the leader to be missed", |world| {
        world.members[&survivor].node.leadership().leader.is_none()
    });
    world.propose(survivor, "late");
    let read = world.read(survivor);
    world.run_until_idle();
    assert_eq!(world.member(survivor).node.status().proposals_waiting, 1);
    for member in world.members.values_mut() {
        member.up = true;
    }
    world.run_until("the write", |world| world.all_have("late"));
    world.run_until("the read", |world| world.members[&survivor].completed_reads.contains(&read));
}

#[test]
fn a_member_behind_the_trimmed_log_gets_a_snapshot() {
    let mut world = TestCluster::new(raft, 3);
    let leader = world.elect();
    let away = world.other_than(leader);
    world.member(away).up = false;
    for _ in 0..100 {
        world.propose(leader, "many");
        world.run_until_idle();
    }
    assert!(world.member(leader).log.head.index > Index(50), "the log is trimmed");
    world.member(away).up = true;
    world.propose(leader, "last");
    world.run_until("the snapshot and the rest", |world| world.all_have("last"));
    assert!(world.member(away).log.head.index > Index(50), "the log continues after the snapshot");
    let all: BTreeSet<_> = world.members.values().map(|member| &member.applied).collect();
    assert_eq!(all.len(), 1, "all members have applied the same commands");
}

#[test]
fn members_can_be_added_promoted_and_removed() {
    let mut world = TestCluster::new(raft, 3);
    let leader = world.elect();
    let new = NodeId(4);
    world.members.insert(new, TestMember::new(raft, new, Marker::default()));
    world.change(leader, ConfChangeKind::AddLearnerNode, new);
    world.propose(leader, "for a learner");
    world.run_until("the learner", |world| world.all_have("for a learner"));
    world.change(leader, ConfChangeKind::AddNode, new);
    world.run_until("the promotion", |world| {
        world.members.values().all(|member| member.node.conf_state().voters.contains(&new))
    });
    let gone = world.other_than(leader);
    world.change(leader, ConfChangeKind::RemoveNode, gone);
    world.run_until("the removal", |world| world.members[&gone].removed);
    world.member(gone).up = false;
    world.propose(leader, "without it");
    world.run_until("a write without it", |world| world.all_have("without it"));
}

#[test]
fn a_member_with_a_full_disk_lags_and_then_catches_up() {
    let mut world = TestCluster::new(raft, 3);
    let leader = world.elect();
    let full = world.other_than(leader);
    world.handle(full, Event::Intake(Intake::Closed));
    // Write fewer entries than the leader retains, so that no snapshot is needed.
    for _ in 0..8 {
        world.propose(leader, "many");
        world.run_until_idle();
    }
    let read = world.read(full);
    let late = Duration::from_secs(3);
    world.run_for(late);
    assert_eq!(world.leader(), Some(leader), "the full member still follows");
    assert!(!world.has_applied(full, "many") && world.member(full).refused.contains(&read));
    world.handle(full, Event::Intake(Intake::Open));
    let read = world.read(full);
    world.propose(leader, "last");
    world.run_until("the rest", |world| world.all_have("last"));
    assert!(world.members[&full].completed_reads.contains(&read));
}

#[test]
fn members_with_full_disks_elect_a_leader_and_serve_reads() {
    let mut world = TestCluster::new(raft, 3);
    let former = world.elect();
    world.propose(former, "before");
    world.run_until("a write", |world| world.all_have("before"));
    for id in [1, 2, 3].map(NodeId) {
        world.handle(id, Event::Intake(Intake::Closed));
    }
    world.member(former).up = false;
    world.run_until("another leader", |world| world.leader().is_some_and(|id| id != former));
    let reader = world.other_than(former);
    let read = world.read(reader);
    world.run_until("a read", |world| world.members[&reader].completed_reads.contains(&read));
    let refused = world.propose(reader, "after");
    world.run_until_idle();
    assert!(world.member(reader).refused.contains(&refused));
}

#[test]
fn an_entry_dropped_by_full_members_does_not_block_reads() {
    let mut world = TestCluster::new(raft, 3);
    let former = world.elect();
    let one = world.other_than(former);
    let other = world.third(former);
    world.handle(one, Event::Intake(Intake::Closed));
    world.handle(other, Event::Intake(Intake::Closed));
    world.propose(former, "left over");
    world.run_until_idle();
    assert!(!world.has_applied(former, "left over"), "the others do not accept the entry");
    world.handle(former, Event::Intake(Intake::Closed));
    world.member(one).up = false;
    world.member(other).up = false;
    world.run_until("the leader to give up", |world| {
        world.members[&former].node.leadership().leader.is_none()
    });
    world.member(other).up = true;
    world.run_until("a leader of another term", |world| world.leader().is_some());
    let read = world.read(other);
    world.run_until("a read", |world| world.members[&other].completed_reads.contains(&read));
    assert!(world.has_applied(other, "left over"));
}

#[test]
fn proposals_resume_when_the_last_peer_is_removed_during_a_transfer_to_it() {
    let mut world = TestCluster::new(raft, 2);
    let leader = world.elect();
    let other = world.other_than(leader);
    // A member with a full disk accepts its removal, but declines the leadership.
    world.handle(other, Event::Intake(Intake::Closed));
    world.change(leader, ConfChangeKind::RemoveNode, other);
    while let Some(effect) = world.member(leader).node.poll() {
        world.perform(leader, effect);
    }
    world.handle(leader, Event::Transfer { ticket: Ticket(100), to: other });
    world.propose(leader, "held");
    world.run_until("the write", |world| world.has_applied(leader, "held"));
    assert_eq!(world.member(leader).node.conf_state().voters, [leader]);
}

#[test]
fn leadership_transfers_only_to_a_member_with_free_space() {
    let mut world = TestCluster::new(raft, 3);
    let leader = world.elect();
    let full = world.other_than(leader);
    let other = world.third(leader);
    world.handle(leader, Event::Intake(Intake::Closed));
    world.handle(full, Event::Intake(Intake::Closed));
    world.handle(leader, Event::Transfer { ticket: Ticket(100), to: full });
    world.run_for(Duration::from_secs(3));
    assert_eq!(world.leader(), Some(leader), "a full member does not take over leadership");
    world.handle(leader, Event::Transfer { ticket: Ticket(101), to: other });
    world.run_until("another leader", |world| world.leader() == Some(other));
    world.propose(other, "only here");
    world.run_until_idle();
    assert!(!world.all_have("only here"), "one member with space is not a majority");
    world.handle(leader, Event::Intake(Intake::Open));
    world.run_until("a majority with room", |world| world.has_applied(other, "only here"));
}
