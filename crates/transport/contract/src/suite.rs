//! The tests that every transport must pass.
//!
//! To run them, a part implements [`World`], which gives members addresses and starts and stops
//! them, and calls [`run`] from a test.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::ToString;
use alloc::vec;
use alloc::vec::Vec;
use core::ops::DerefMut;
use core::sync::atomic::{AtomicUsize, Ordering};
use core::time::Duration;
use std::eprintln;
use std::sync::{Arc, Once};
use std::time::Instant;

use bytes::Bytes;
use parking_lot::{Condvar, Mutex, MutexGuard};
use units::{ClusterId, NodeId};

use crate::{
    Answer, CallError, CallTicket, Lane, Peer, Sink, Source, Transport, UnreadableSnapshot,
};

/// How long something that must happen may take: long enough for a busy machine.
const PATIENCE: Duration = Duration::from_secs(30);

/// How long to wait before a frame that may have been lost is sent again.
const AGAIN: Duration = Duration::from_millis(50);

/// Starts and stops the members of one case.
pub trait World {
    /// The member's address. Each call returns the same one.
    fn peer(&mut self, id: NodeId) -> Peer;

    /// Starts a member at its address.
    fn start(&mut self, cluster: ClusterId, id: NodeId, sink: Arc<dyn Sink>) -> Arc<dyn Transport>;

    /// Stops everything that belongs to the member, as if its process had ended.
    fn stop(&mut self, id: NodeId);

    /// Gives members that start later timeouts of a few seconds for calls and for connecting. Only
    /// cases that wait for a timeout call this. Other members can have timeouts that no case
    /// reaches, so that the speed of the machine does not matter.
    fn shorten_timeouts(&mut self) {}
}

/// Runs every case in a world of its own.
///
/// # Panics
///
/// When a case fails.
pub fn run(world: &mut dyn FnMut() -> Box<dyn World>) {
    for (name, case) in CASES {
        eprintln!("transport suite: {name}");
        case(&mut *world());
    }
}

type Case = fn(&mut dyn World);

const CASES: [(&str, Case); 18] = [
    ("frames arrive in order", frames_arrive_in_order),
    ("large frames arrive whole", large_frames_arrive_whole),
    ("a lane does not wait for another", a_lane_does_not_wait_for_another),
    ("a full lane drops frames and reports it", a_full_lane_drops_frames_and_reports_it),
    ("an absent peer is unreachable", an_absent_peer_is_unreachable),
    ("a returning peer is reached again", a_returning_peer_is_reached_again),
    ("changes of connections are reported", changes_of_connections_are_reported),
    ("an unknown member is answered", an_unknown_member_is_answered),
    ("frames of another cluster are rejected", frames_of_another_cluster_are_rejected),
    ("frames for another member are rejected", frames_for_another_member_are_rejected),
    ("a removed member is told", a_removed_member_is_told),
    ("a member known as removed is told", a_member_known_as_removed_is_told),
    ("calls are answered", calls_are_answered),
    ("a call whose answer is dropped ends", a_call_whose_answer_is_dropped_ends),
    ("a call without an answer times out", a_call_without_an_answer_times_out),
    ("a snapshot arrives whole", a_snapshot_arrives_whole),
    ("a broken snapshot does not arrive", a_broken_snapshot_does_not_arrive),
    ("a second snapshot ends at once", a_second_snapshot_ends_at_once),
];

const CLUSTER: ClusterId = ClusterId(0xc1);
const ONE: NodeId = NodeId(0x101);
const TWO: NodeId = NodeId(0x202);

/// A sink that records everything it receives.
pub struct Recorder {
    heard: Mutex<Heard>,
    changed: Condvar,
    on_call: Mutex<OnCall>,
    held: Mutex<Option<Lane>>,
    let_go: Condvar,
    connection_changes: AtomicUsize,
    peers_down: Mutex<Vec<NodeId>>,
}

/// Everything that a [`Recorder`] received, oldest first.
#[derive(Debug, Default)]
pub struct Heard {
    /// Frames, each with its sender and its lane.
    pub frames: Vec<(NodeId, Lane, Bytes)>,
    /// Results of calls.
    pub called: Vec<(CallTicket, Result<Bytes, CallError>)>,
    /// Snapshots, each with its sender, its header, and its content or why that was not readable.
    pub snapshots: Vec<(NodeId, Bytes, Result<Bytes, UnreadableSnapshot>)>,
    /// Results of snapshots sent.
    pub sent: Vec<(NodeId, bool)>,
    /// Peers that were reported as unreachable.
    pub unreachable: Vec<NodeId>,
    /// Peers that refused this member as removed.
    pub removed: Vec<NodeId>,
}

/// What a sink does with requests.
#[derive(Default)]
enum OnCall {
    /// Answers with the request, from another thread.
    #[default]
    Echo,
    /// Answers with the result of this function, or drops the [`Answer`] if there is none.
    Compute(fn(Bytes) -> Option<Bytes>),
    /// Keeps the [`Answer`] and never gives one.
    Keep(Vec<Box<dyn Answer>>),
}

// The released type has these traits, and its locks do not.
impl core::panic::RefUnwindSafe for Recorder {}
impl core::panic::UnwindSafe for Recorder {}

impl Recorder {
    /// A sink that has received nothing, and answers each request with the request.
    #[must_use]
    pub fn new() -> Arc<Self> {
        Arc::new(Self {
            heard: Mutex::default(),
            changed: Condvar::new(),
            on_call: Mutex::default(),
            held: Mutex::default(),
            let_go: Condvar::new(),
            connection_changes: AtomicUsize::new(0),
            peers_down: Mutex::default(),
        })
    }

    /// Answers later requests with the result of this function, if it has one.
    pub fn answer_with(&self, compute: fn(Bytes) -> Option<Bytes>) {
        self.on_call(OnCall::Compute(compute));
    }

    /// Everything that was received so far. The transport waits until the result is dropped.
    pub fn received(&self) -> impl DerefMut<Target = Heard> {
        self.heard()
    }

    /// The peers that were reported as down, once for each report.
    #[must_use]
    pub fn peers_down(&self) -> Vec<NodeId> {
        self.peers_down.lock().clone()
    }

    /// Waits until the condition holds for everything that was received. `what` describes it.
    ///
    /// # Panics
    ///
    /// When the condition does not hold in time.
    pub fn wait_until(&self, what: &str, condition: impl Fn(&Heard) -> bool) {
        assert!(
            self.wait_for(PATIENCE, &condition),
            "timed out waiting until {what}; received {:#?}",
            self.heard()
        );
    }

    /// Whether the condition holds before `patience` has passed.
    fn wait_for(&self, patience: Duration, condition: &dyn Fn(&Heard) -> bool) -> bool {
        let deadline = Instant::now() + patience;
        let mut heard = self.heard();
        while !condition(&heard) {
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return false;
            }
            self.changed.wait_for(&mut heard, left);
        }
        true
    }

    fn heard(&self) -> MutexGuard<'_, Heard> {
        self.heard.lock()
    }

    fn note(&self, note: impl FnOnce(&mut Heard)) {
        note(&mut self.heard());
        self.changed.notify_all();
    }

    fn on_call(&self, what: OnCall) {
        *self.on_call.lock() = what;
    }

    /// Blocks the transport's thread when it delivers a frame of this lane, until the next call of
    /// this function.
    fn hold(&self, lane: Option<Lane>) {
        *self.held.lock() = lane;
        self.let_go.notify_all();
    }
}

impl Sink for Recorder {
    fn frame(&self, from: NodeId, lane: Lane, frame: Bytes) {
        self.let_go.wait_while(&mut self.held.lock(), |held| *held == Some(lane));
        self.note(|heard| heard.frames.push((from, lane, frame)));
    }

    fn call(&self, _: NodeId, request: Bytes, answer: Box<dyn Answer>) {
        match &mut *self.on_call.lock() {
            OnCall::Echo => drop(std::thread::spawn(move || answer.give(request))),
            OnCall::Compute(compute) => {
                if let Some(bytes) = compute(request) {
                    answer.give(bytes);
                }
            }
            OnCall::Keep(kept) => kept.push(answer),
        }
    }

    fn called(&self, ticket: CallTicket, result: Result<Bytes, CallError>) {
        self.note(|heard| heard.called.push((ticket, result)));
    }

    fn snapshot(
        &self,
        from: NodeId,
        header: Bytes,
        source: &mut dyn Source,
    ) -> Result<(), UnreadableSnapshot> {
        let mut content = Vec::new();
        let read = loop {
            match source.next() {
                Ok(Some(chunk)) => content.extend_from_slice(&chunk),
                Ok(None) => break Ok(Bytes::from(content)),
                Err(error) => break Err(error),
            }
        };
        let result = read.as_ref().map(|_| ()).map_err(Clone::clone);
        self.note(|heard| heard.snapshots.push((from, header, read)));
        result
    }

    fn snapshot_sent(&self, to: NodeId, arrived: bool) {
        self.note(|heard| heard.sent.push((to, arrived)));
    }

    fn unreachable(&self, peer: NodeId) {
        self.note(|heard| heard.unreachable.push(peer));
    }

    fn removed(&self, by: NodeId) {
        self.note(|heard| heard.removed.push(by));
    }

    fn connection_changed(&self, _: NodeId) {
        self.note(|_| _ = self.connection_changes.fetch_add(1, Ordering::Relaxed));
    }

    fn peer_down(&self, peer: NodeId) {
        self.peers_down.lock().push(peer);
    }
}

/// A member and what it received.
struct Running {
    transport: Arc<dyn Transport>,
    heard: Arc<Recorder>,
}

fn start(world: &mut dyn World, cluster: ClusterId, id: NodeId) -> Running {
    let heard = Recorder::new();
    Running { transport: world.start(cluster, id, heard.clone()), heard }
}

/// Two members that know each other.
fn pair(world: &mut dyn World) -> (Running, Running) {
    let one = start(world, CLUSTER, ONE);
    let two = start(world, CLUSTER, TWO);
    one.transport.set_peers(&[world.peer(TWO)]);
    two.transport.set_peers(&[world.peer(ONE)]);
    (one, two)
}

/// Sends frames until the condition holds for what the listener received.
fn send_until(
    sender: &Running,
    to: NodeId,
    listener: &Recorder,
    what: &str,
    condition: &dyn Fn(&Heard) -> bool,
) {
    repeat_until(what, || {
        sender.transport.send(to, Lane::Append, Bytes::from_static(b"again"));
        listener.wait_for(AGAIN, condition)
    });
}

/// Repeats an attempt until it returns true.
fn repeat_until(what: &str, mut attempt: impl FnMut() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !attempt() {
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
    }
}

fn frames_arrive_in_order(world: &mut dyn World) {
    let (one, two) = pair(world);
    for number in 0..100_u8 {
        for lane in Lane::ALL {
            one.transport.send(TWO, lane, Bytes::from(vec![number]));
        }
    }
    two.heard.wait_until("all arrive", |heard| heard.frames.len() == 300);
    for lane in Lane::ALL {
        let heard = two.heard.heard();
        let numbers: Vec<u8> = heard
            .frames
            .iter()
            .filter(|(from, on, _)| *from == ONE && *on == lane)
            .map(|(_, _, frame)| frame[0])
            .collect();
        assert_eq!(numbers, Vec::from_iter(0..100), "{lane:?}");
    }
    // Frames can arrive before the sender knows that the peer is connected.
    let is_connected = |_: &Heard| one.transport.connected(TWO).is_some();
    send_until(&one, TWO, &one.heard, "it is connected", &is_connected);
    assert!(one.heard.heard().unreachable.is_empty());
}

fn large_frames_arrive_whole(world: &mut dyn World) {
    let (one, two) = pair(world);
    let large: Vec<u8> =
        (0..3 << 20_u32).map(|at: u32| at.to_le_bytes()[at as usize % 3]).collect();
    let large = Bytes::from(large);
    for frame in [large.clone(), Bytes::new(), large.clone()] {
        one.transport.send(TWO, Lane::Append, frame);
    }
    two.heard.wait_until("all arrive", |heard| heard.frames.len() == 3);
    let heard = two.heard.heard();
    assert!(heard.frames[0].2 == large && heard.frames[2].2 == large, "contents differ");
    assert!(heard.frames[1].2.is_empty());
}

fn a_lane_does_not_wait_for_another(world: &mut dyn World) {
    let (one, two) = pair(world);
    two.heard.hold(Some(Lane::Append));
    for _ in 0..16 {
        one.transport.send(TWO, Lane::Append, Bytes::from(vec![0; 1 << 20]));
    }
    one.transport.send(TWO, Lane::Heartbeat, Bytes::from_static(b"beat"));
    one.transport.send(TWO, Lane::Bulk, Bytes::from_static(b"bulk"));
    two.heard.wait_until("the others arrive", |heard| heard.frames.len() == 2);
    two.heard.hold(None);
    two.heard.wait_until("the held ones arrive", |heard| heard.frames.len() == 18);
}

fn a_full_lane_drops_frames_and_reports_it(world: &mut dyn World) {
    let (one, two) = pair(world);
    two.heard.hold(Some(Lane::Bulk));
    let frame = Bytes::from(vec![0; 1 << 16]);
    repeat_until("the lane is full", || {
        one.transport.send(TWO, Lane::Bulk, frame.clone());
        !one.heard.heard().unreachable.is_empty()
    });
    assert_eq!(one.heard.heard().unreachable[0], TWO);
    two.heard.hold(None);
}

fn an_absent_peer_is_unreachable(world: &mut dyn World) {
    world.shorten_timeouts();
    let one = start(world, CLUSTER, ONE);
    one.transport.send(TWO, Lane::Append, Bytes::from_static(b"unknown"));
    one.transport.call(TWO, CallTicket(1), Bytes::new());
    one.transport.send_snapshot(TWO, Bytes::new(), Box::new(Chunks::new(&["x"])));
    one.heard.wait_until("an unknown peer is reported", |heard| {
        heard.unreachable == [TWO] && heard.sent == [(TWO, false)] && heard.called.len() == 1
    });
    // The peer is known from here on, but it is not running.
    one.transport.set_peers(&[world.peer(TWO)]);
    one.transport.send(TWO, Lane::Append, Bytes::from_static(b"away"));
    one.transport.call(TWO, CallTicket(2), Bytes::new());
    one.transport.send_snapshot(TWO, Bytes::new(), Box::new(Chunks::new(&["x"])));
    one.heard.wait_until("an absent peer is reported", |heard| {
        heard.unreachable.len() > 1 && heard.sent.len() == 2 && heard.called.len() == 2
    });
    let heard = one.heard.heard();
    assert_eq!(heard.called[0], (CallTicket(1), Err(CallError::Unreachable)));
    // A transport may not be able to tell an absent peer from a slow one.
    let away = [Err(CallError::Unreachable), Err(CallError::TimedOut)];
    assert!(away.contains(&heard.called[1].1), "{:?}", heard.called[1]);
    assert_eq!(heard.sent[1], (TWO, false));
    assert_eq!(one.transport.connected(TWO), None);
}

fn a_returning_peer_is_reached_again(world: &mut dyn World) {
    world.shorten_timeouts();
    let (one, two) = pair(world);
    send_until(&one, TWO, &two.heard, "a frame arrives", &|heard| !heard.frames.is_empty());
    world.stop(TWO);
    drop(two);
    send_until(&one, TWO, &one.heard, "it is unreachable", &|heard| !heard.unreachable.is_empty());
    let two = start(world, CLUSTER, TWO);
    two.transport.set_peers(&[world.peer(ONE)]);
    send_until(&one, TWO, &two.heard, "frames arrive again", &|heard| !heard.frames.is_empty());
    two.heard.wait_until("ONE is the sender", |heard| heard.frames[0].0 == ONE);
    send_until(&two, ONE, &one.heard, "an answer arrives", &|heard| !heard.frames.is_empty());
}

fn changes_of_connections_are_reported(world: &mut dyn World) {
    world.shorten_timeouts();
    let (one, two) = pair(world);
    let has_reported = |changes| {
        !one.transport.reports_connections()
            || one.heard.connection_changes.load(Ordering::Relaxed) >= changes
    };
    let is_connected = || one.transport.connected(TWO).is_some();
    send_until(&one, TWO, &one.heard, "it is connected", &|_| is_connected() && has_reported(1));
    world.stop(TWO);
    drop(two);
    send_until(&one, TWO, &one.heard, "it is away", &|_| !is_connected() && has_reported(2));
}

fn an_unknown_member_is_answered(world: &mut dyn World) {
    let one = start(world, CLUSTER, ONE);
    let two = start(world, CLUSTER, TWO);
    one.transport.set_peers(&[world.peer(TWO)]);
    send_until(&one, TWO, &two.heard, "a frame arrives", &|heard| !heard.frames.is_empty());
    // A list without the sender does not remove it, because it was in no earlier list.
    two.transport.set_peers(&[]);
    send_until(&two, ONE, &one.heard, "an answer arrives", &|heard| !heard.frames.is_empty());
    assert!(one.heard.heard().removed.is_empty());
}

fn frames_of_another_cluster_are_rejected(world: &mut dyn World) {
    let one = start(world, ClusterId(CLUSTER.0 + 1), ONE);
    let two = start(world, CLUSTER, TWO);
    one.transport.set_peers(&[world.peer(TWO)]);
    two.transport.set_peers(&[world.peer(ONE)]);
    one.transport.call(TWO, CallTicket(1), Bytes::new());
    one.transport.send_snapshot(TWO, Bytes::new(), Box::new(Chunks::new(&["x"])));
    one.heard.wait_until("both fail", |heard| heard.called.len() + heard.sent.len() == 2);
    send_until(&one, TWO, &one.heard, "it is refused", &|heard| !heard.unreachable.is_empty());
    assert!(two.heard.heard().frames.is_empty() && two.heard.heard().snapshots.is_empty());
    assert_eq!(one.heard.heard().called, [(CallTicket(1), Err(CallError::Unreachable))]);
    assert_eq!(one.heard.heard().sent, [(TWO, false)]);
    assert!(one.heard.heard().removed.is_empty());
    assert_eq!(one.transport.connected(TWO), None);
}

fn frames_for_another_member_are_rejected(world: &mut dyn World) {
    let one = start(world, CLUSTER, ONE);
    let two = start(world, CLUSTER, TWO);
    // The second member's address with the id of a member that does not run.
    let absent = NodeId(0x303);
    one.transport.set_peers(&[Peer { id: absent, urls: world.peer(TWO).urls }]);
    send_until(&one, absent, &one.heard, "it is refused", &|heard| !heard.unreachable.is_empty());
    assert!(two.heard.heard().frames.is_empty());
}

fn a_removed_member_is_told(world: &mut dyn World) {
    let (one, two) = pair(world);
    send_until(&one, TWO, &two.heard, "a frame arrives", &|heard| !heard.frames.is_empty());
    two.transport.set_peers(&[]);
    send_until(&one, TWO, &one.heard, "ONE is told", &|heard| !heard.removed.is_empty());
    assert_eq!(one.heard.heard().removed[0], TWO);
    // Frames that were accepted before the removal may still arrive, so later ones are marked.
    let late = Bytes::from_static(b"late");
    let unreachable = one.heard.heard().unreachable.len();
    repeat_until("it is refused", || {
        one.transport.send(TWO, Lane::Append, late.clone());
        one.heard.wait_for(AGAIN, &|heard: &Heard| heard.unreachable.len() > unreachable)
    });
    let is_delivered = two.heard.heard().frames.iter().any(|(_, _, frame)| *frame == late);
    assert!(!is_delivered, "a frame of a removed member is delivered");
}

fn a_member_known_as_removed_is_told(world: &mut dyn World) {
    let one = start(world, CLUSTER, ONE);
    let two = start(world, CLUSTER, TWO);
    one.transport.set_peers(&[world.peer(TWO)]);
    two.transport.set_removed(&[ONE]);
    send_until(&one, TWO, &one.heard, "ONE is told", &|heard| !heard.removed.is_empty());
    assert!(two.heard.heard().frames.is_empty());
}

fn calls_are_answered(world: &mut dyn World) {
    let (one, two) = pair(world);
    for number in 0..20 {
        one.transport.call(TWO, CallTicket(number), Bytes::from(format!("question {number}")));
    }
    two.transport.call(ONE, CallTicket(0), Bytes::from_static(b"back"));
    one.heard.wait_until("all are answered", |heard| heard.called.len() == 20);
    two.heard.wait_until("the other way too", |heard| heard.called.len() == 1);
    let mut called = one.heard.heard().called.clone();
    called.sort_by_key(|(ticket, _)| *ticket);
    for (number, (ticket, answer)) in called.into_iter().enumerate() {
        assert_eq!(ticket, CallTicket(number as u64));
        assert_eq!(answer, Ok(Bytes::from(format!("question {number}"))));
    }
}

fn a_call_whose_answer_is_dropped_ends(world: &mut dyn World) {
    let (one, two) = pair(world);
    two.heard.answer_with(|_| None);
    one.transport.call(TWO, CallTicket(1), Bytes::from_static(b"dropped"));
    one.heard.wait_until("the call ends", |heard| !heard.called.is_empty());
    assert_eq!(one.heard.heard().called, [(CallTicket(1), Err(CallError::NoAnswer))]);
}

fn a_call_without_an_answer_times_out(world: &mut dyn World) {
    // Only the caller has short timeouts, so that its peer does not give up first.
    let two = start(world, CLUSTER, TWO);
    two.heard.on_call(OnCall::Keep(Vec::new()));
    world.shorten_timeouts();
    let one = start(world, CLUSTER, ONE);
    one.transport.set_peers(&[world.peer(TWO)]);
    let mut calls = 0_usize;
    // On a slow machine, connecting can time out before the call does.
    repeat_until("a call reaches the peer", || {
        calls += 1;
        one.transport.call(TWO, CallTicket(calls as u64), Bytes::from_static(b"kept"));
        one.heard.wait_until("the call ends", |heard| heard.called.len() == calls);
        one.heard.heard().called[calls - 1].1 != Err(CallError::Unreachable)
    });
    let last = one.heard.heard().called.pop();
    assert_eq!(last, Some((CallTicket(calls as u64), Err(CallError::TimedOut))));
}

fn a_snapshot_arrives_whole(world: &mut dyn World) {
    let (one, two) = pair(world);
    let large = "x".repeat(3 << 20);
    let chunks = Chunks::new(&["one ", "", &large, " three"]);
    one.transport.send_snapshot(TWO, Bytes::from_static(b"header"), Box::new(chunks));
    one.heard.wait_until("the snapshot arrives", |heard| heard.sent == [(TWO, true)]);
    let heard = two.heard.heard();
    let [(from, header, Ok(content))] = &heard.snapshots[..] else {
        panic!("{} snapshots, or a broken one", heard.snapshots.len());
    };
    assert_eq!((*from, &header[..]), (ONE, &b"header"[..]));
    assert!(*content == format!("one {large} three"), "contents differ");
    drop(heard);
    // And again, without content.
    one.transport.send_snapshot(TWO, Bytes::new(), Box::new(Chunks::new(&[])));
    one.heard.wait_until("the snapshot arrives", |heard| heard.sent == [(TWO, true), (TWO, true)]);
}

fn a_broken_snapshot_does_not_arrive(world: &mut dyn World) {
    let (one, two) = pair(world);
    let mut broken = Chunks::new(&["half"]);
    broken.breaks = true;
    one.transport.send_snapshot(TWO, Bytes::from_static(b"header"), Box::new(broken));
    one.heard.wait_until("the sender is told", |heard| heard.sent == [(TWO, false)]);
    two.heard.wait_until("the receiver knows", |heard| heard.snapshots.len() == 1);
    assert!(two.heard.heard().snapshots[0].2.is_err(), "half a snapshot was accepted as whole");
}

fn a_second_snapshot_ends_at_once(world: &mut dyn World) {
    let (one, _two) = pair(world);
    let (mut slow, gate) = (Chunks::new(&["slow"]), Arc::new(Once::new()));
    slow.gate = Some(gate.clone());
    one.transport.send_snapshot(TWO, Bytes::new(), Box::new(slow));
    one.transport.send_snapshot(TWO, Bytes::new(), Box::new(Chunks::new(&["second"])));
    one.heard.wait_until("the second ends", |heard| heard.sent == [(TWO, false)]);
    gate.call_once(|| {});
    one.heard.wait_until("the first arrives", |heard| heard.sent == [(TWO, false), (TWO, true)]);
}

/// A snapshot in chunks.
struct Chunks {
    left: std::collections::VecDeque<Bytes>,
    breaks: bool,
    /// The first chunk waits until this is called.
    gate: Option<Arc<Once>>,
}

impl Chunks {
    fn new(chunks: &[&str]) -> Self {
        let left = chunks.iter().map(|chunk| Bytes::copy_from_slice(chunk.as_bytes())).collect();
        Self { left, breaks: false, gate: None }
    }
}

impl Source for Chunks {
    fn next(&mut self) -> Result<Option<Bytes>, UnreadableSnapshot> {
        if let Some(gate) = self.gate.take() {
            gate.wait();
        }
        match self.left.pop_front() {
            None if self.breaks => Err(UnreadableSnapshot("broken on purpose".to_string())),
            chunk => Ok(chunk),
        }
    }
}
