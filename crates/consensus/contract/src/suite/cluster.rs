//! A simulated cluster for consensus tests: members, and the network between them. It only makes
//! progress when the test drives it.
//!
//! Each [`Member`] has a consensus instance (its `machine`, which is `None` while the member is
//! down), and a simulated disk and state machine. A test can stall that I/O through the `held_*`
//! fields.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use core::time::Duration;

use units::{ConfState, NodeId, Time};

use super::{Make, Member};
use crate::{Body, Config, Consensus, Effect, Message, Role};

/// [`Cluster::run`] panics after this many rounds, on the assumption that the members would
/// exchange messages forever.
const ROUNDS_MAX: usize = 100_000;

/// An event in the cluster's trace, which tests inspect.
#[derive(Clone, Debug)]
pub enum Seen {
    /// This member's consensus instance returned this effect.
    Effect(NodeId, Effect),
    /// This message was lost.
    Lost(Message),
}

/// Simulated members and their network.
pub struct Cluster {
    make_consensus: Make,
    /// All members, running or not.
    pub members: BTreeMap<NodeId, Member>,
    /// The configuration before the first entry.
    pub initial: ConfState,
    /// The messages in flight.
    pub network: VecDeque<Message>,
    /// Partitioned links, as (from, to) pairs. All messages on these links are dropped.
    pub cut: BTreeSet<(NodeId, NodeId)>,
    /// The trace of events, in order. Tests take or clear it.
    pub seen: Vec<Seen>,
    /// Members whose disk is stalled: their writes stay pending until the test completes them.
    pub held_disks: BTreeSet<NodeId>,
    /// Members whose state machine is stalled: their committed entries wait until the test applies
    /// them.
    pub held_appliers: BTreeSet<NodeId>,
    /// Members whose log reads stay pending until the test completes them.
    pub held_readers: BTreeSet<NodeId>,
    /// Whether the test starts and finishes snapshot transfers manually.
    pub held_snapshots: bool,
}

impl Cluster {
    /// Creates a cluster without members. `initial` is the configuration before the first entry.
    #[must_use]
    pub fn new(make: Make, initial: ConfState) -> Self {
        Self {
            make_consensus: make,
            members: BTreeMap::new(),
            initial,
            network: VecDeque::new(),
            cut: BTreeSet::new(),
            seen: Vec::new(),
            held_disks: BTreeSet::new(),
            held_appliers: BTreeSet::new(),
            held_readers: BTreeSet::new(),
            held_snapshots: false,
        }
    }

    /// Adds a member with an empty log, and starts it.
    pub fn add(&mut self, config: Config) {
        let id = config.id;
        let mut member = Member::new(self.make_consensus, config, self.initial.clone());
        member.now = self.members.values().map(|member| member.now).max().unwrap_or_default();
        member.start();
        self.members.insert(id, member);
        self.drain(id);
    }

    /// Returns the member with this ID, which must exist.
    pub fn member(&mut self, id: NodeId) -> &mut Member {
        self.members.get_mut(&id).unwrap_or_else(|| panic!("there is no member {id}"))
    }

    /// Calls the member's consensus instance, if the member is running, and then queues its
    /// effects.
    pub fn call<T>(
        &mut self,
        id: NodeId,
        call: impl FnOnce(&mut dyn Consensus, Time) -> T,
    ) -> Option<T> {
        let result = self.member(id).call(call);
        self.drain(id);
        result
    }

    /// Runs `action` on the member, and then queues the resulting effects.
    pub fn with<T>(&mut self, id: NodeId, action: impl FnOnce(&mut Member) -> T) -> T {
        let result = action(self.member(id));
        self.drain(id);
        result
    }

    /// Polls all of the member's effects and queues them. Messages are queued on the network. Log
    /// writes, log reads and applies are queued at the member.
    pub fn drain(&mut self, id: NodeId) {
        loop {
            let member = self.member(id);
            let Some(effect) = member.machine.as_mut().and_then(|consensus| consensus.poll())
            else {
                return;
            };
            member.take(&effect);
            self.seen.push(Seen::Effect(id, effect.clone()));
            match effect {
                Effect::Send(message) => self.network.push_back(message),
                Effect::SnapshotWanted { to } if !self.held_snapshots => {
                    self.start_snapshot(id, to)
                }
                _ => {}
            }
        }
    }

    /// Takes a snapshot on member `id`, and reports that its transfer to the peer has started.
    pub fn start_snapshot(&mut self, id: NodeId, to: NodeId) {
        let marker = self.member(id).snapshot();
        self.call(id, |consensus, _| consensus.snapshot_started(to, &marker));
    }

    /// Reports to member `id` whether its snapshot reached the peer.
    pub fn end_snapshot(&mut self, id: NodeId, to: NodeId, arrived: bool) {
        self.call(id, |consensus, now| consensus.snapshot_ended(now, to, arrived));
    }

    /// Delivers the message, or drops it if the receiver is down or partitioned.
    pub fn deliver(&mut self, message: Message) {
        let from = message.from;
        let to = message.to;
        let is_up = self.members.get(&to).is_some_and(|member| member.machine.is_some());
        if !is_up || self.cut.contains(&(from, to)) {
            return self.lose(message);
        }
        let is_snapshot = matches!(message.body, Body::Snapshot { .. });
        self.call(to, |consensus, now| consensus.step(now, message));
        if is_snapshot && !self.held_snapshots && self.members.contains_key(&from) {
            self.end_snapshot(from, to, true);
        }
    }

    /// Delivers all messages before polling any member.
    pub fn deliver_together(&mut self, messages: Vec<Message>) {
        for message in messages {
            self.member(message.to).call(|consensus, now| consensus.step(now, message));
        }
        for id in self.ids() {
            self.drain(id);
        }
    }

    /// Drops the message.
    pub fn lose(&mut self, message: Message) {
        let from = message.from;
        let to = message.to;
        let is_snapshot = matches!(message.body, Body::Snapshot { .. });
        self.seen.push(Seen::Lost(message));
        if is_snapshot && !self.held_snapshots && self.members.contains_key(&from) {
            self.end_snapshot(from, to, false);
        }
    }

    /// Delivers all messages and completes all I/O that is not stalled, until the cluster is idle.
    /// No time passes.
    pub fn run(&mut self) {
        for _ in 0..ROUNDS_MAX {
            if !self.run_once() {
                return;
            }
        }
        panic!(
            "the members still exchange messages after {ROUNDS_MAX} rounds: {:?}",
            self.network.iter().take(4).collect::<Vec<_>>()
        );
    }

    fn run_once(&mut self) -> bool {
        let mut made_progress = false;
        for message in core::mem::take(&mut self.network) {
            self.deliver(message);
            made_progress = true;
        }
        for id in self.ids() {
            let disk_is_running = !self.held_disks.contains(&id);
            let member = self.member(id);
            if disk_is_running && member.writes() > 0 {
                self.with(id, |member| member.sync(usize::MAX));
                made_progress = true;
            }
            if self.member(id).log_reads() > 0 && !self.held_readers.contains(&id) {
                self.with(id, Member::read_log);
                made_progress = true;
            }
            if self.member(id).applies() > 0 && !self.held_appliers.contains(&id) {
                self.with(id, Member::apply);
                made_progress = true;
            }
        }
        made_progress
    }

    /// Returns the IDs of all members.
    pub fn ids(&self) -> Vec<NodeId> {
        self.members.keys().copied().collect()
    }

    /// Advances the member's clock to its deadline, if it has one, and fires the timeout.
    pub fn time_out(&mut self, id: NodeId) {
        let member = self.member(id);
        let Some(deadline) = member.deadline() else { return };
        member.now = member.now.max(deadline);
        self.call(id, |consensus, now| consensus.handle_timeout(now));
    }

    /// Advances the members' clocks without firing any timeouts.
    pub fn skip(&mut self, ids: &[NodeId], span: Duration) {
        for id in ids {
            let member = self.member(*id);
            member.now = member.now + span;
        }
    }

    /// Advances the members' clocks together. Timeouts fire in order, each followed by
    /// [`Cluster::run`].
    pub fn elapse(&mut self, ids: &[NodeId], span: Duration) {
        let end_times: Vec<_> = ids.iter().map(|id| (*id, self.member(*id).now + span)).collect();
        loop {
            // The members' clocks may differ, so the earliest deadline is the one with the most
            // time remaining until the end of the span.
            let mut earliest: Option<(Duration, NodeId)> = None;
            for (id, end) in &end_times {
                let member = self.member(*id);
                let Some(deadline) = member.deadline().filter(|deadline| deadline <= end) else {
                    continue;
                };
                let remaining = end.since(deadline.max(member.now));
                if earliest.is_none_or(|(longest, _)| remaining > longest) {
                    earliest = Some((remaining, *id));
                }
            }
            let Some((remaining, id)) = earliest else { break };
            for (other_id, end) in &end_times {
                let member = self.member(*other_id);
                member.now = member.now.max(*end - remaining);
            }
            self.call(id, |consensus, now| consensus.handle_timeout(now));
            self.run();
        }
        for (id, end) in end_times {
            self.member(id).now = end;
        }
    }

    /// Returns the leader with the highest term, if any member considers itself the leader.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        let statuses = self.members.values().filter_map(Member::status);
        let leaders = statuses.filter(|status| status.role == Role::Leader);
        leaders.max_by_key(|status| status.term).map(|status| status.id)
    }
}
