//! A simulated cluster for tests: members, their network, and their journal. Messages and local
//! disk writes take no time.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use consensus::suite::{self, Image};
use consensus::{
    Body, Config, Consensus, Effect, JournalEffect, JournalEvent, Limits, Loss, Marker, Message,
    ReadTicket, Refused, Role, WriteTicket,
};
use consensus_journal::JournalConsensus;
use journal::{
    Checkpoint, CheckpointId, Faulty, Fence, Head, Journal, Mishap, Request, RequestTicket,
};
use units::{ClusterId, ConfState, Entry, HardState, Index, NodeId, Position, Time};

pub(crate) const CLUSTER: ClusterId = ClusterId(7);

/// Small limits, so that a few commands of [`World::put_large`] reach them.
const LIMITS: Limits = Limits {
    message_bytes_max: 4 << 10,
    inflight_messages_max: 512,
    inflight_bytes_max: 1 << 20,
    uncommitted_bytes_max: 16 << 10,
    cached_bytes_max: 8 << 10,
    apply_bytes_max: 2 << 10,
};

/// The clock advances in steps of this many milliseconds.
const STEP_MS: u64 = 10;

/// Members that are still busy after this many rounds, without the clock advancing, are in an
/// infinite loop.
const ROUNDS_MAX: usize = 10_000;

pub(crate) struct World {
    pub(crate) now: Time,
    pub(crate) journal: Faulty,
    /// The latency of each journal write.
    pub(crate) latency: Duration,
    /// The links that drop all messages, as (sender, receiver).
    pub(crate) broken_links: BTreeSet<(u64, u64)>,
    /// The messages that were delivered.
    pub(crate) delivered: Vec<Message>,
    /// The entries that any member has applied. All members must agree on them.
    pub(crate) history: BTreeMap<Index, Entry>,
    members: BTreeMap<u64, Member>,
    conf: ConfState,
}

pub(crate) struct Member {
    pub(crate) machine: JournalConsensus,
    /// The faults to inject into the member's next journal calls. Once they are used up, `mishap`
    /// applies to every call.
    pub(crate) mishaps: VecDeque<Mishap>,
    pub(crate) mishap: Mishap,
    pub(crate) calls: usize,
    pub(crate) fetches: usize,
    /// The number of checkpoint fetches that will fail.
    pub(crate) failing_fetches: usize,
    pub(crate) loss: Option<Loss>,
    /// The read index for each read request, or `None` if the request was lost.
    pub(crate) reads: BTreeMap<u64, Option<Index>>,
    /// The last entry that was passed to the state machine.
    pub(crate) last_applied: Position,
    /// Whether the whole process is frozen. The next two flags stall only its state machine or its
    /// log.
    pub(crate) is_frozen: bool,
    pub(crate) is_apply_stalled: bool,
    pub(crate) is_log_stalled: bool,
    /// The last hard state that the member wrote: the term and the leader of its newest entry.
    pub(crate) hard_state: HardState,
    unapplied: Option<Index>,
    unsynced: Option<WriteTicket>,
    call: Option<(Time, RequestTicket, Request)>,
}

impl World {
    /// Creates a cluster in which members 1 to `count` are registered. None of them is running.
    pub(crate) fn empty(count: u64) -> Self {
        let mut journal = Faulty::default();
        journal.connect(Mishap::None).create(CLUSTER, None).expect("the journal is empty");
        Self {
            now: Time::ZERO,
            journal,
            latency: Duration::ZERO,
            broken_links: BTreeSet::new(),
            delivered: Vec::new(),
            history: BTreeMap::new(),
            members: BTreeMap::new(),
            conf: ConfState { voters: (1..=count).map(NodeId).collect(), ..ConfState::default() },
        }
    }

    /// Creates an idle cluster of `count` running members, led by member 1.
    pub(crate) fn with_leader(count: u64) -> Self {
        let mut world = Self::empty(count);
        for id in 1..=count {
            world.start(id);
        }
        world.run(3000);
        world.assert_led_by(1);
        world
    }

    /// Starts a member with an empty data directory.
    pub(crate) fn start(&mut self, id: u64) {
        self.start_at(id, Position::default(), HardState::default());
    }

    /// Starts a member with the data directory of a former one.
    pub(crate) fn restart(&mut self, id: u64, former: &Member) {
        self.start_at(id, former.last_applied, former.hard_state);
    }

    fn start_at(&mut self, id: u64, position: Position, hard_state: HardState) {
        let config = Config { limits: LIMITS, seed: 1, ..suite::config(NodeId(id)) };
        let state = HardState { commit: position.index, ..hard_state };
        let log = Image { head: position, entries: Vec::new(), state };
        let start = log.start(self.conf.clone(), position.index);
        let member = Member {
            machine: JournalConsensus::new(self.now, config, start, CLUSTER),
            mishaps: VecDeque::new(),
            mishap: Mishap::None,
            calls: 0,
            fetches: 0,
            failing_fetches: 0,
            loss: None,
            reads: BTreeMap::new(),
            last_applied: position,
            is_frozen: false,
            is_apply_stalled: false,
            is_log_stalled: false,
            hard_state,
            unapplied: None,
            unsynced: None,
            call: None,
        };
        self.members.insert(id, member);
    }

    pub(crate) fn kill(&mut self, id: u64) -> Member {
        self.members.remove(&id).expect("the member runs")
    }

    pub(crate) fn ids(&self) -> Vec<u64> {
        self.members.keys().copied().collect()
    }

    pub(crate) fn member(&mut self, id: u64) -> &mut Member {
        self.members.get_mut(&id).expect("the member runs")
    }

    /// Calls a member's consensus state machine with the current time.
    pub(crate) fn with_machine<T>(
        &mut self,
        id: u64,
        call: impl FnOnce(&mut JournalConsensus, Time) -> T,
    ) -> T {
        let now = self.now;
        call(&mut self.member(id).machine, now)
    }

    pub(crate) fn propose(&mut self, id: u64, command: &str) -> Result<(), Refused> {
        let command = Bytes::copy_from_slice(command.as_bytes());
        self.with_machine(id, |machine, now| machine.propose(now, vec![command]))
    }

    /// Proposes a command, and runs the cluster until it is idle, without advancing the clock.
    pub(crate) fn put(&mut self, id: u64, command: &str) {
        self.propose(id, command).expect("the member accepts commands");
        self.run_until_idle();
    }

    /// Like [`put`](Self::put), with a command of 1 KiB.
    pub(crate) fn put_large(&mut self, id: u64) -> Result<(), Refused> {
        let result = self.propose(id, &"x".repeat(1 << 10));
        self.run_until_idle();
        result
    }

    pub(crate) fn read(&mut self, id: u64, ticket: u64) -> Result<(), Refused> {
        self.with_machine(id, |machine, now| machine.read_index(now, ReadTicket(ticket)))
    }

    pub(crate) fn set_mishap(&mut self, mishap: Mishap) {
        self.members.values_mut().for_each(|member| member.mishap = mishap);
    }

    pub(crate) fn head(&self) -> Head {
        self.journal.visible().current_head().expect("the cluster exists")
    }

    /// Stores a checkpoint of the leader's state, and trims the journal.
    pub(crate) fn trim(&mut self, leader: u64) {
        let position = self.member(leader).last_applied;
        let fence = Fence { cluster: CLUSTER, term: position.term, leader: NodeId(leader) };
        let checkpoint = Checkpoint { id: CheckpointId(1), position, pieces: 0, bytes: 0 };
        let mut journal = self.journal.connect(Mishap::None);
        if journal.put_checkpoint(fence, checkpoint).is_ok() {
            journal.trim(fence).expect("the fence has just held");
        }
    }

    /// Returns the applied commands, in order.
    pub(crate) fn commands(&self) -> Vec<&str> {
        let data = self.history.values().map(|entry| &entry.data).filter(|data| !data.is_empty());
        data.map(|data| str::from_utf8(data).expect("commands are text")).collect()
    }

    /// Returns the total number of journal calls that the running members have made.
    pub(crate) fn calls(&self) -> usize {
        self.members.values().map(|member| member.calls).sum()
    }

    pub(crate) fn leader_of(&self, id: u64) -> Option<u64> {
        self.members[&id].machine.leadership().leader.map(|leader| leader.0)
    }

    /// Returns the leader with the highest term.
    pub(crate) fn leader(&self) -> Option<u64> {
        let all = self.members.iter().map(|(id, member)| (*id, member.machine.leadership()));
        let leading = all.filter(|(_, leadership)| leadership.role == Role::Leader);
        leading.max_by_key(|(_, leadership)| leadership.term).map(|(id, _)| id)
    }

    /// Asserts that all members follow this one, and have applied the whole journal.
    #[track_caller]
    pub(crate) fn assert_led_by(&self, leader: u64) {
        for (id, member) in &self.members {
            assert_eq!(member.loss, None, "member {id}");
            assert_eq!(self.leader_of(*id), Some(leader), "member {id}");
            assert_eq!(member.last_applied.index, self.head().last, "member {id}");
        }
    }

    pub(crate) fn run(&mut self, millis: u64) {
        self.run_until_idle();
        for _ in 0..millis / STEP_MS {
            self.now = self.now + Duration::from_millis(STEP_MS);
            self.run_until_idle();
        }
    }

    /// Runs all members until they are idle, without advancing the clock.
    pub(crate) fn run_until_idle(&mut self) {
        for _ in 0..ROUNDS_MAX {
            let mut is_busy = false;
            for id in self.ids() {
                is_busy |= !self.member(id).is_frozen && self.poll_member(id);
            }
            if !is_busy {
                return;
            }
        }
        panic!("the members do not come to rest");
    }

    /// Runs one member once. Returns whether it did anything.
    fn poll_member(&mut self, id: u64) -> bool {
        let now = self.now;
        let is_due = self.member(id).machine.deadline().is_some_and(|at| at <= now);
        if is_due {
            self.member(id).machine.handle_timeout(now);
        }
        let mut is_busy = is_due;
        while let Some(effect) = self.member(id).machine.poll() {
            self.execute(id, effect);
            is_busy = true;
        }
        while let Some(effect) = self.member(id).machine.poll_journal() {
            self.execute_journal_effect(id, effect);
            is_busy = true;
        }
        let member = self.members.get_mut(&id).expect("the member runs");
        if let Some(ticket) = member.unsynced.take_if(|_| !member.is_log_stalled) {
            member.machine.persisted(now, ticket);
            is_busy = true;
        }
        if let Some(index) = member.unapplied.take_if(|_| !member.is_apply_stalled) {
            member.machine.applied(now, index);
            is_busy = true;
        }
        if let Some((_, ticket, request)) = member.call.take_if(|(at, ..)| *at <= now) {
            let mishap = member.mishaps.pop_front().unwrap_or(member.mishap);
            let response = request.execute(&mut self.journal.connect(mishap));
            member.machine.handle_journal(now, JournalEvent::Answered { ticket, answer: response });
            is_busy = true;
        }
        is_busy
    }

    fn execute(&mut self, id: u64, effect: Effect) {
        let now = self.now;
        let member = self.members.get_mut(&id).expect("the member runs");
        match effect {
            Effect::Append { ticket, hard_state, .. } => {
                member.unsynced = Some(ticket);
                member.hard_state = hard_state.unwrap_or(member.hard_state);
            }
            Effect::Apply { entries } => {
                for entry in entries {
                    assert_eq!(entry.index, member.last_applied.index.next());
                    assert!(entry.term <= member.hard_state.term, "the witness comes first");
                    member.last_applied = Position { term: entry.term, index: entry.index };
                    let agreed = self.history.entry(entry.index).or_insert_with(|| entry.clone());
                    assert_eq!(*agreed, entry, "member {id} applies another entry");
                }
                member.unapplied = Some(member.last_applied.index);
            }
            Effect::Changed(_) => {}
            Effect::InstallSnapshot { marker } => {
                member.last_applied = marker.position;
                member.unapplied = None;
                member.machine.snapshot_installed(now, &marker);
            }
            Effect::ReadReady { ticket, index } => _ = member.reads.insert(ticket.0, Some(index)),
            Effect::ReadLost { ticket } => _ = member.reads.insert(ticket.0, None),
            Effect::Send(message) => {
                let to = message.to.0;
                if let Some(receiver) = self.members.get_mut(&to)
                    && !receiver.is_frozen
                    && !self.broken_links.contains(&(id, to))
                {
                    self.delivered.push(message.clone());
                    receiver.machine.step(now, message);
                }
            }
            Effect::ReadLog { .. } | Effect::SnapshotWanted { .. } => panic!("{effect:?}"),
        }
    }

    fn execute_journal_effect(&mut self, id: u64, effect: JournalEffect) {
        let now = self.now;
        let member = self.members.get_mut(&id).expect("the member runs");
        match effect {
            JournalEffect::Call { ticket, request } => {
                assert!(member.call.is_none(), "member {id} makes two calls at once");
                let is_read = matches!(request, Request::Read { .. });
                let at = if is_read { now } else { now + self.latency };
                member.call = Some((at, ticket, request));
                member.calls += 1;
            }
            JournalEffect::Fetch(Checkpoint { position, .. }) => {
                member.fetches += 1;
                if member.fetches > member.failing_fetches {
                    let marker = Marker { position, conf_state: self.conf.clone() };
                    let from = NodeId(id);
                    let body = Body::Snapshot { marker };
                    let term = Some(position.term);
                    member.machine.step(now, Message { from, to: from, term, body });
                }
                member.machine.handle_journal(now, JournalEvent::Fetched);
            }
            JournalEffect::Stop(loss) => member.loss = Some(loss),
        }
    }
}
