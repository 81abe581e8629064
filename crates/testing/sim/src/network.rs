//! The simulated network. It loses, duplicates, delays, replays and reorders frames, and can be
//! partitioned.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use node::{Lane, frame};
use units::{NodeId, Time};

use crate::parameters::NetworkParameters;
use crate::random::Random;
use crate::tally::Tally;

/// How long a slow link needs for a frame.
const SLOW_FRAME_TIME: std::ops::RangeInclusive<Duration> =
    Duration::from_millis(20)..=Duration::from_millis(400);

/// How much later a replayed frame arrives.
const REPLAY_DELAY: std::ops::RangeInclusive<Duration> =
    Duration::from_millis(500)..=Duration::from_secs(10);

/// The longest time that a frame waits for a slow link. The link drops further frames, as a
/// transport does when its send queue is full.
const QUEUE_DELAY_MAX: Duration = Duration::from_secs(3);

/// A link with little bandwidth.
struct SlowLink {
    /// How long it needs for a frame.
    frame_time: Duration,
    /// When it will have sent all queued frames.
    idle_at: Time,
}

/// Decides whether and when each frame arrives.
pub(crate) struct Network {
    parameters: NetworkParameters,
    random: Random,
    /// Links that are cut. The two directions are separate, so that partitions can be one-way and
    /// partial.
    cut: BTreeSet<(NodeId, NodeId)>,
    /// Links with little bandwidth.
    slow: BTreeMap<(NodeId, NodeId), SlowLink>,
    /// The latest arrival time on each link.
    last_arrival: BTreeMap<(NodeId, NodeId), Time>,
    /// The latest frame with term-bound proposals on each link, retained for a replay.
    last_bound: BTreeMap<(NodeId, NodeId), Bytes>,
    /// How many frames were lost, duplicated or delayed.
    pub(crate) disturbed: u64,
    /// How often each kind of network fault happened.
    pub(crate) tally: Tally,
}

impl Network {
    pub(crate) fn new(parameters: NetworkParameters, random: Random) -> Self {
        let cut = BTreeSet::new();
        let last_arrival = BTreeMap::new();
        let tally = Tally::default();
        let slow = BTreeMap::new();
        let last_bound = BTreeMap::new();
        Self { parameters, random, cut, slow, last_arrival, last_bound, disturbed: 0, tally }
    }

    /// Returns the delay after which a message arrives, or `None` if it is lost.
    pub(crate) fn transmit(&mut self, now: Time, (from, to): (NodeId, NodeId)) -> Option<Duration> {
        let is_cut = !self.is_link_up(from, to);
        if is_cut || self.random.permille(self.parameters.lost_permille) {
            self.count_fault(if is_cut { "frame into a cut" } else { "frame lost" });
            return None;
        }
        Some(self.queue_delay(now, (from, to))? + self.delay())
    }

    /// Returns the delay of each copy of the frame that arrives, and none if the frame is lost.
    /// Forwarded proposals (`Lane::Bulk`) are duplicated only if they are bound to a term. The
    /// cluster would execute unbound ones twice, and no real transport retransmits a frame on its
    /// own.
    pub(crate) fn transmit_frame(
        &mut self,
        now: Time,
        link: (NodeId, NodeId),
        lane: Lane,
        frame: &Bytes,
    ) -> Vec<Duration> {
        let Some(mut delay) = self.transmit(now, link) else { return Vec::new() };
        if lane == Lane::Bulk {
            if self.random.permille(self.parameters.late_forward_permille) {
                delay += self.random.duration(&self.parameters.spike);
                self.count_fault("forwarded proposal held up");
            }
            if !frame::is_bound(frame) {
                return vec![delay];
            }
            self.last_bound.insert(link, frame.clone());
        }
        let mut delays = vec![delay];
        if self.random.permille(self.parameters.duplicate_permille) {
            delays.push(self.delay());
            self.count_fault("frame doubled");
        }
        if self.random.permille(self.parameters.replayed_permille) {
            delays.push(self.random.duration(&REPLAY_DELAY));
            self.count_fault("frame replayed");
        }
        delays
    }

    /// Returns old term-bound proposals, with their senders, to replay to a newly elected leader. A
    /// replay at a random time would rarely find its receiver leading a later term.
    pub(crate) fn replays_for(&mut self, leader: NodeId) -> Vec<(NodeId, Bytes)> {
        if self.parameters.replayed_permille == 0 {
            return Vec::new();
        }
        let sent = self.last_bound.iter().filter(|((_, to), _)| *to == leader);
        let replays: Vec<_> = sent.map(|((from, _), frame)| (*from, frame.clone())).collect();
        for _ in &replays {
            self.count_fault("bound proposal replayed after an election");
        }
        replays
    }

    /// Returns how long a frame that is sent now waits for the link, or `None` if the link drops
    /// it.
    fn queue_delay(&mut self, now: Time, link: (NodeId, NodeId)) -> Option<Duration> {
        let Some(slow) = self.slow.get_mut(&link) else { return Some(Duration::ZERO) };
        let free = slow.idle_at.max(now) + slow.frame_time;
        let delay = free.since(now);
        if delay > QUEUE_DELAY_MAX {
            self.count_fault("frame dropped by a slow link");
            return None;
        }
        slow.idle_at = free;
        self.count_fault("frame over a slow link");
        Some(delay)
    }

    /// Makes the link between two members slow, in one direction or both.
    pub(crate) fn slow_down(&mut self, link: (NodeId, NodeId), random: &mut Random) {
        let frame_time = random.duration(&SLOW_FRAME_TIME);
        let slow = || SlowLink { frame_time, idle_at: Time::ZERO };
        self.slow.insert(link, slow());
        if random.permille(500) {
            self.slow.insert((link.1, link.0), slow());
        }
    }

    /// Records when a frame will arrive, and counts it if it overtakes an earlier one.
    pub(crate) fn record_arrival(&mut self, from: NodeId, to: NodeId, at: Time) {
        let last = self.last_arrival.entry((from, to)).or_default();
        if at < *last {
            self.tally.count("frame overtakes another");
        }
        *last = at.max(*last);
    }

    pub(crate) fn count_fault(&mut self, how: &'static str) {
        self.disturbed += 1;
        self.tally.count(how);
    }

    /// Whether the link is not cut.
    pub(crate) fn is_link_up(&self, from: NodeId, to: NodeId) -> bool {
        !self.cut.contains(&(from, to))
    }

    /// Decides whether the connection breaks during a snapshot transfer.
    pub(crate) fn breaks_transfer(&mut self) -> bool {
        self.random.permille(self.parameters.broken_transfer_permille)
    }

    /// Decides whether a snapshot arrives although its sender saw the connection break.
    pub(crate) fn delivers_late(&mut self) -> bool {
        self.random.permille(500)
    }

    /// Returns the extra delay of such a snapshot.
    pub(crate) fn late_delay(&mut self) -> Duration {
        self.random.duration(&REPLAY_DELAY)
    }

    pub(crate) fn delay(&mut self) -> Duration {
        let spike = self.random.permille(self.parameters.spike_permille);
        if spike {
            self.count_fault("frame held up");
        }
        let range = if spike { &self.parameters.spike } else { &self.parameters.delay };
        self.random.duration(range)
    }

    /// Partitions the members in one of several ways. Returns whether that cut a link.
    pub(crate) fn partition(&mut self, members: &[NodeId], random: &mut Random) -> bool {
        let shape = random.below(5);
        let one = *random.pick(members);
        let before = self.cut.len();
        let side: BTreeSet<NodeId> =
            members.iter().copied().filter(|_| random.permille(500)).collect();
        for from in members.iter().copied() {
            for to in members.iter().copied() {
                let cut = match shape {
                    // Two groups that cannot reach each other.
                    0 => side.contains(&from) != side.contains(&to),
                    // Two groups, of which the first cannot reach the second.
                    1 => side.contains(&from) && !side.contains(&to),
                    // One member is isolated.
                    2 => (from == one) != (to == one),
                    // One member receives, but cannot send.
                    3 => from == one && to != one,
                    // Random links.
                    _ => from != to && random.permille(300),
                };
                if cut {
                    self.cut.insert((from, to));
                }
            }
        }
        let cuts = self.cut.len() > before;
        if cuts {
            self.tally.count(match shape {
                0 => "cut in two",
                1 => "cut in two one way",
                2 => "cut off alone",
                3 => "cut off one way",
                _ => "cut in part",
            });
        }
        cuts
    }

    /// Isolates one member from all others.
    pub(crate) fn isolate(&mut self, one: NodeId, members: &[NodeId]) {
        for other in members.iter().copied().filter(|other| *other != one) {
            self.cut.insert((one, other));
            self.cut.insert((other, one));
        }
    }

    /// Cuts all links to one member. It can still send.
    pub(crate) fn block_incoming(&mut self, one: NodeId, members: &[NodeId]) {
        self.cut.extend(members.iter().filter(|other| **other != one).map(|other| (*other, one)));
    }

    /// Restores all cut links from and to one member.
    pub(crate) fn reconnect(&mut self, one: NodeId) {
        self.cut.retain(|(from, to)| *from != one && *to != one);
    }

    /// Decides whether the sender of a lost frame is notified of the loss.
    pub(crate) fn reports_loss(&mut self) -> bool {
        self.random.permille(300)
    }

    /// Restores one cut or slow link. Returns whether there was one.
    pub(crate) fn heal_one(&mut self, random: &mut Random) -> bool {
        let broken: Vec<_> = self.cut.iter().chain(self.slow.keys()).copied().collect();
        if broken.is_empty() {
            return false;
        }
        let link = random.pick(&broken);
        // A link can be both cut and slow, so `||` would not be enough.
        self.cut.remove(link) | self.slow.remove(link).is_some()
    }

    /// Restores all links. Returns whether any was cut or slow.
    pub(crate) fn heal_all(&mut self) -> bool {
        let cut = std::mem::take(&mut self.cut);
        let slow = std::mem::take(&mut self.slow);
        !cut.is_empty() || !slow.is_empty()
    }

    /// Ends all network faults, so that every frame arrives exactly once.
    pub(crate) fn end_faults(&mut self) {
        self.heal_all();
        self.parameters.lost_permille = 0;
        self.parameters.duplicate_permille = 0;
        self.parameters.replayed_permille = 0;
        self.parameters.spike_permille = 0;
        self.parameters.late_forward_permille = 0;
        self.parameters.broken_transfer_permille = 0;
    }
}
