//! Simulated members and the network between them. Nothing happens unless a test requests it.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use core::time::Duration;

use units::{ConfState, NodeId, Time};

use super::{Make, Member};
use crate::{Body, Config, Consensus, Effect, Message, Role};

/// [`Cluster::run`] panics after this many rounds, because the members would exchange messages for
/// ever.
const ROUNDS_MAX: usize = 100_000;

/// An event, recorded in order.
#[derive(Clone, Debug)]
pub enum Seen {
    /// The machine of this member returned this effect.
    Effect(NodeId, Effect),
    /// This message was lost.
    Lost(Message),
}

/// Simulated members and their network.
pub struct Cluster {
    make: Make,
    /// All members, running or not.
    pub members: BTreeMap<NodeId, Member>,
    /// The configuration before the first entry.
    pub initial: ConfState,
    /// The messages in flight.
    pub network: VecDeque<Message>,
    /// Pairs (from, to) between which all messages are lost.
    pub cut: BTreeSet<(NodeId, NodeId)>,
    /// The recorded events. Tests take or clear them.
    pub seen: Vec<Seen>,
    /// Members whose writes wait until the test finishes them.
    pub held_disks: BTreeSet<NodeId>,
    /// Members whose committed entries wait until the test applies them.
    pub held_appliers: BTreeSet<NodeId>,
    /// Members whose reads of the log wait until the test answers them.
    pub held_readers: BTreeSet<NodeId>,
    /// Whether snapshots wait until the test starts and ends them.
    pub held_snapshots: bool,
}

impl Cluster {
    /// A cluster without members. `initial` is the configuration before the first entry.
    #[must_use]
    pub fn new(make: Make, initial: ConfState) -> Self {
        Self {
            make,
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
        let mut member = Member::new(self.make, config, self.initial.clone());
        member.now = self.members.values().map(|member| member.now).max().unwrap_or_default();
        member.start();
        self.members.insert(id, member);
        self.drain(id);
    }

    /// The member, which must exist.
    pub fn member(&mut self, id: NodeId) -> &mut Member {
        self.members.get_mut(&id).unwrap_or_else(|| panic!("there is no member {id}"))
    }

    /// Calls the member's machine, if it runs, and then queues its effects.
    pub fn call<T>(
        &mut self,
        id: NodeId,
        call: impl FnOnce(&mut dyn Consensus, Time) -> T,
    ) -> Option<T> {
        let result = self.member(id).call(call);
        self.drain(id);
        result
    }

    /// Calls a method of the member, and then queues its machine's effects.
    pub fn with<T>(&mut self, id: NodeId, action: impl FnOnce(&mut Member) -> T) -> T {
        let result = action(self.member(id));
        self.drain(id);
        result
    }

    /// Takes the member's effects and queues them: messages in the network, writes and entries at
    /// the member.
    pub fn drain(&mut self, id: NodeId) {
        loop {
            let member = self.member(id);
            let Some(effect) = member.machine.as_mut().and_then(|machine| machine.poll()) else {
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

    /// Gives the machine a snapshot for the peer.
    pub fn start_snapshot(&mut self, id: NodeId, to: NodeId) {
        let marker = self.member(id).snapshot();
        self.call(id, |machine, _| machine.snapshot_started(to, &marker));
    }

    /// Reports to the machine whether the snapshot arrived.
    pub fn end_snapshot(&mut self, id: NodeId, to: NodeId, arrived: bool) {
        self.call(id, |machine, now| machine.snapshot_ended(now, to, arrived));
    }

    /// Delivers the message, or loses it if the receiver is down or cut off.
    pub fn deliver(&mut self, message: Message) {
        let (from, to) = (message.from, message.to);
        let up = self.members.get(&to).is_some_and(|member| member.machine.is_some());
        if !up || self.cut.contains(&(from, to)) {
            return self.lose(message);
        }
        let snapshot = matches!(message.body, Body::Snapshot { .. });
        self.call(to, |machine, now| machine.step(now, message));
        if snapshot && !self.held_snapshots && self.members.contains_key(&from) {
            self.end_snapshot(from, to, true);
        }
    }

    /// Delivers all messages before any machine is polled.
    pub fn deliver_together(&mut self, messages: Vec<Message>) {
        for message in messages {
            self.member(message.to).call(|machine, now| machine.step(now, message));
        }
        for id in self.ids() {
            self.drain(id);
        }
    }

    /// Loses the message.
    pub fn lose(&mut self, message: Message) {
        let (from, to) = (message.from, message.to);
        let snapshot = matches!(message.body, Body::Snapshot { .. });
        self.seen.push(Seen::Lost(message));
        if snapshot && !self.held_snapshots && self.members.contains_key(&from) {
            self.end_snapshot(from, to, false);
        }
    }

    /// Delivers all messages and finishes all work that is not held, until nothing is left. No time
    /// passes.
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
        let mut busy = false;
        for message in core::mem::take(&mut self.network) {
            self.deliver(message);
            busy = true;
        }
        for id in self.ids() {
            let disk_is_running = !self.held_disks.contains(&id);
            let member = self.member(id);
            if disk_is_running && member.writes() > 0 {
                self.with(id, |member| member.sync(usize::MAX));
                busy = true;
            }
            if self.member(id).log_reads() > 0 && !self.held_readers.contains(&id) {
                self.with(id, Member::read_log);
                busy = true;
            }
            if self.member(id).applies() > 0 && !self.held_appliers.contains(&id) {
                self.with(id, Member::apply);
                busy = true;
            }
        }
        busy
    }

    /// The IDs of all members.
    pub fn ids(&self) -> Vec<NodeId> {
        self.members.keys().copied().collect()
    }

    /// Advances the member's clock to its deadline, if it has one, and calls the machine.
    pub fn time_out(&mut self, id: NodeId) {
        let member = self.member(id);
        let Some(deadline) = member.deadline() else { return };
        member.now = member.now.max(deadline);
        self.call(id, |machine, now| machine.handle_timeout(now));
    }

    /// Advances the members' clocks without calling their machines.
    pub fn skip(&mut self, ids: &[NodeId], span: Duration) {
        for id in ids {
            let member = self.member(*id);
            member.now = member.now + span;
        }
    }

    /// Advances the members' clocks together. Timers expire in their order, and [`Cluster::run`]
    /// follows each.
    pub fn elapse(&mut self, ids: &[NodeId], span: Duration) {
        let ends: Vec<_> = ids.iter().map(|id| (*id, self.member(*id).now + span)).collect();
        loop {
            let mut due: Option<(Duration, NodeId)> = None;
            for (id, end) in &ends {
                let member = self.member(*id);
                let Some(at) = member.deadline().filter(|at| at <= end) else { continue };
                let remaining = end.since(at.max(member.now));
                if due.is_none_or(|(longest, _)| remaining > longest) {
                    due = Some((remaining, *id));
                }
            }
            let Some((remaining, id)) = due else { break };
            for (other_id, end) in &ends {
                let member = self.member(*other_id);
                member.now = member.now.max(*end - remaining);
            }
            self.call(id, |machine, now| machine.handle_timeout(now));
            self.run();
        }
        for (id, end) in ends {
            self.member(id).now = end;
        }
    }

    /// The leader of the newest term that has a leader.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        let statuses = self.members.values().filter_map(Member::status);
        let leaders = statuses.filter(|status| status.role == Role::Leader);
        leaders.max_by_key(|status| status.term).map(|status| status.id)
    }
}
