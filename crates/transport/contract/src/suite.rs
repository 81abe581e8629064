//! The conformance tests that every [`Transport`] must pass.
//!
//! To run them, implement [`World`], which assigns addresses to members and starts and stops them,
//! and call [`run`] from a test. Each member's [`Sink`] is a [`Recorder`], which stores the events
//! that it receives in a [`Heard`] for the test to check.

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
    CallError, CallTicket, Lane, Peer, Responder, Sink, Source, Transport, UnreadableSnapshot,
};

/// The timeout for anything that must eventually happen. It is long enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The delay before resending a frame that may have been lost.
const RESEND_INTERVAL: Duration = Duration::from_millis(50);

/// The environment of one test case, which starts and stops members with the transport under test.
pub trait World {
    /// Returns the member's address, which must be the same on every call.
    fn peer(&mut self, id: NodeId) -> Peer;

    /// Starts a member at its address.
    fn start(&mut self, cluster: ClusterId, id: NodeId, sink: Arc<dyn Sink>) -> Arc<dyn Transport>;

    /// Stops everything that belongs to the member, as if its process had exited.
    fn stop(&mut self, id: NodeId);

    /// Sets the RPC and connect timeouts to a few seconds for all members that are started
    /// afterwards. Only test cases that wait for a timeout use this method. All other members can
    /// have effectively infinite timeouts, so that the tests pass on a machine of any speed.
    fn shorten_timeouts(&mut self) {}
}

/// Runs every test case in a fresh [`World`].
///
/// # Panics
///
/// Panics if a test case fails.
pub fn run(new_world: &mut dyn FnMut() -> Box<dyn World>) {
    for (name, case) in CASES {
        eprintln!("transport suite: {name}");
        case(&mut *new_world());
    }
}

type Case = fn(&mut dyn World);

const CASES: [(&str, Case); 18] = [
    ("frames arrive in order", frames_arrive_in_order),
    ("large frames arrive intact", large_frames_arrive_intact),
    ("a blocked lane does not delay others", a_blocked_lane_does_not_delay_other_lanes),
    ("a full lane drops frames and reports it", a_full_lane_drops_frames_and_reports_it),
    ("an absent peer is unreachable", an_absent_peer_is_unreachable),
    ("a restarted peer is reconnected", a_restarted_peer_is_reconnected),
    ("connection changes are reported", connection_changes_are_reported),
    ("an unlisted sender is reachable", an_unlisted_sender_is_reachable),
    ("frames from another cluster are rejected", frames_from_another_cluster_are_rejected),
    ("frames for another member are rejected", frames_for_another_member_are_rejected),
    ("a peer dropped from the list is notified", a_peer_dropped_from_the_list_is_notified),
    ("a peer marked as removed is notified", a_peer_marked_as_removed_is_notified),
    ("calls get their responses", calls_get_their_responses),
    ("a call fails if its responder is dropped", a_call_fails_if_its_responder_is_dropped),
    ("a call without a response times out", a_call_without_a_response_times_out),
    ("a snapshot arrives intact", a_snapshot_arrives_intact),
    ("a snapshot with a read error fails", a_snapshot_with_a_read_error_fails),
    ("a concurrent snapshot fails immediately", a_concurrent_snapshot_fails_immediately),
];

const CLUSTER: ClusterId = ClusterId(0xc1);
const ONE: NodeId = NodeId(0x101);
const TWO: NodeId = NodeId(0x202);

/// A sink that records everything it receives.
pub struct Recorder {
    events: Mutex<Heard>,
    changed: Condvar,
    on_call: Mutex<CallBehavior>,
    blocked_lane: Mutex<Option<Lane>>,
    unblocked: Condvar,
    connection_changes: AtomicUsize,
    peers_down: Mutex<Vec<NodeId>>,
}

/// The events that a [`Recorder`] has received, oldest first.
#[derive(Debug, Default)]
pub struct Heard {
    /// Frames, each with its sender and its lane.
    pub frames: Vec<(NodeId, Lane, Bytes)>,
    /// The results of RPCs that this member sent.
    pub called: Vec<(CallTicket, Result<Bytes, CallError>)>,
    /// Incoming snapshots, each with its sender, its header, and its content or read error.
    pub snapshots: Vec<(NodeId, Bytes, Result<Bytes, UnreadableSnapshot>)>,
    /// The results of outgoing snapshots: the receiver, and whether the snapshot arrived.
    pub sent: Vec<(NodeId, bool)>,
    /// Peers that were reported as unreachable.
    pub unreachable: Vec<NodeId>,
    /// Peers that rejected this member as removed.
    pub removed: Vec<NodeId>,
}

/// How a [`Recorder`] handles incoming RPC requests.
#[derive(Default)]
enum CallBehavior {
    /// Echoes the request, from another thread.
    #[default]
    Echo,
    /// Responds with the result of this function, or drops the [`Responder`] if it returns `None`.
    Compute(fn(Bytes) -> Option<Bytes>),
    /// Stores the [`Responder`] without ever using it.
    NeverRespond(Vec<Box<dyn Responder>>),
}

impl Recorder {
    /// Creates an empty recorder that echoes every RPC request.
    #[must_use]
    pub fn new() -> Arc<Self> {
        Arc::new(Self {
            events: Mutex::default(),
            changed: Condvar::new(),
            on_call: Mutex::default(),
            blocked_lane: Mutex::default(),
            unblocked: Condvar::new(),
            connection_changes: AtomicUsize::new(0),
            peers_down: Mutex::default(),
        })
    }

    /// Responds to subsequent requests with the result of `compute`, or not at all if it returns
    /// `None`.
    pub fn answer_with(&self, compute: fn(Bytes) -> Option<Bytes>) {
        self.on_call(CallBehavior::Compute(compute));
    }

    /// Returns the events received so far. The transport blocks until the guard is dropped.
    pub fn received(&self) -> impl DerefMut<Target = Heard> {
        self.events()
    }

    /// Returns the peers that were reported as down, with one entry per report.
    #[must_use]
    pub fn peers_down(&self) -> Vec<NodeId> {
        self.peers_down.lock().clone()
    }

    /// Waits until the received events satisfy `condition`. `description` identifies the condition
    /// in the panic message.
    ///
    /// # Panics
    ///
    /// Panics if the condition is not satisfied in time.
    pub fn wait_until(&self, description: &str, condition: impl Fn(&Heard) -> bool) {
        assert!(
            self.wait_for(TIMEOUT, &condition),
            "timed out waiting until {description}; received {:#?}",
            self.events()
        );
    }

    /// Waits up to `timeout` for the condition, and returns whether it was satisfied.
    fn wait_for(&self, timeout: Duration, condition: &dyn Fn(&Heard) -> bool) -> bool {
        let deadline = Instant::now() + timeout;
        let mut events = self.events();
        while !condition(&events) {
            let remaining = deadline.saturating_duration_since(Instant::now());
            if remaining.is_zero() {
                return false;
            }
            self.changed.wait_for(&mut events, remaining);
        }
        true
    }

    fn events(&self) -> MutexGuard<'_, Heard> {
        self.events.lock()
    }

    fn record(&self, update: impl FnOnce(&mut Heard)) {
        update(&mut self.events());
        self.changed.notify_all();
    }

    fn on_call(&self, behavior: CallBehavior) {
        *self.on_call.lock() = behavior;
    }

    /// Makes the transport's thread block when it delivers a frame on this lane, until this
    /// function is called again. `None` unblocks all lanes.
    fn block_lane(&self, lane: Option<Lane>) {
        *self.blocked_lane.lock() = lane;
        self.unblocked.notify_all();
    }
}

impl Sink for Recorder {
    fn frame(&self, from: NodeId, lane: Lane, frame: Bytes) {
        self.unblocked
            .wait_while(&mut self.blocked_lane.lock(), |blocked_lane| *blocked_lane == Some(lane));
        self.record(|events| events.frames.push((from, lane, frame)));
    }

    fn call(&self, _: NodeId, request: Bytes, responder: Box<dyn Responder>) {
        match &mut *self.on_call.lock() {
            CallBehavior::Echo => drop(std::thread::spawn(move || responder.give(request))),
            CallBehavior::Compute(compute) => {
                if let Some(bytes) = compute(request) {
                    responder.give(bytes);
                }
            }
            CallBehavior::NeverRespond(responders) => responders.push(responder),
        }
    }

    fn called(&self, ticket: CallTicket, result: Result<Bytes, CallError>) {
        self.record(|events| events.called.push((ticket, result)));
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
        self.record(|events| events.snapshots.push((from, header, read)));
        result
    }

    fn snapshot_sent(&self, to: NodeId, arrived: bool) {
        self.record(|events| events.sent.push((to, arrived)));
    }

    fn unreachable(&self, peer: NodeId) {
        self.record(|events| events.unreachable.push(peer));
    }

    fn removed(&self, by: NodeId) {
        self.record(|events| events.removed.push(by));
    }

    fn connection_changed(&self, _: NodeId) {
        self.record(|_| _ = self.connection_changes.fetch_add(1, Ordering::Relaxed));
    }

    fn peer_down(&self, peer: NodeId) {
        self.peers_down.lock().push(peer);
    }
}

/// A running member, and the sink that records its events.
struct RunningTransport {
    transport: Arc<dyn Transport>,
    recorder: Arc<Recorder>,
}

fn start(world: &mut dyn World, cluster: ClusterId, id: NodeId) -> RunningTransport {
    let recorder = Recorder::new();
    RunningTransport { transport: world.start(cluster, id, recorder.clone()), recorder }
}

/// Starts two members that have each other as peers.
fn pair(world: &mut dyn World) -> (RunningTransport, RunningTransport) {
    let one = start(world, CLUSTER, ONE);
    let two = start(world, CLUSTER, TWO);
    one.transport.set_peers(&[world.peer(TWO)]);
    two.transport.set_peers(&[world.peer(ONE)]);
    (one, two)
}

/// Keeps sending frames until the events in `recorder` satisfy the condition.
fn send_until(
    sender: &RunningTransport,
    to: NodeId,
    recorder: &Recorder,
    description: &str,
    condition: &dyn Fn(&Heard) -> bool,
) {
    retry_until(description, || {
        sender.transport.send(to, Lane::Append, Bytes::from_static(b"again"));
        recorder.wait_for(RESEND_INTERVAL, condition)
    });
}

/// Retries `attempt` until it returns true.
fn retry_until(description: &str, mut attempt: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !attempt() {
        assert!(Instant::now() < deadline, "timed out waiting until {description}");
    }
}

fn frames_arrive_in_order(world: &mut dyn World) {
    let (one, two) = pair(world);
    for number in 0..100_u8 {
        for lane in Lane::ALL {
            one.transport.send(TWO, lane, Bytes::from(vec![number]));
        }
    }
    two.recorder.wait_until("all frames arrive", |events| events.frames.len() == 300);
    for lane in Lane::ALL {
        let events = two.recorder.events();
        let numbers: Vec<u8> = events
            .frames
            .iter()
            .filter(|(from, frame_lane, _)| *from == ONE && *frame_lane == lane)
            .map(|(_, _, frame)| frame[0])
            .collect();
        assert_eq!(numbers, Vec::from_iter(0..100), "{lane:?}");
    }
    // Frames can arrive before the sender knows that the peer is connected.
    let is_connected = |_: &Heard| one.transport.connected(TWO).is_some();
    send_until(&one, TWO, &one.recorder, "TWO connects", &is_connected);
    assert!(one.recorder.events().unreachable.is_empty());
}

fn large_frames_arrive_intact(world: &mut dyn World) {
    let (one, two) = pair(world);
    let large: Vec<u8> =
        (0..3 << 20_u32).map(|at: u32| at.to_le_bytes()[at as usize % 3]).collect();
    let large = Bytes::from(large);
    for frame in [large.clone(), Bytes::new(), large.clone()] {
        one.transport.send(TWO, Lane::Append, frame);
    }
    two.recorder.wait_until("all frames arrive", |events| events.frames.len() == 3);
    let events = two.recorder.events();
    assert!(events.frames[0].2 == large && events.frames[2].2 == large, "contents differ");
    assert!(events.frames[1].2.is_empty());
}

fn a_blocked_lane_does_not_delay_other_lanes(world: &mut dyn World) {
    let (one, two) = pair(world);
    two.recorder.block_lane(Some(Lane::Append));
    for _ in 0..16 {
        one.transport.send(TWO, Lane::Append, Bytes::from(vec![0; 1 << 20]));
    }
    one.transport.send(TWO, Lane::Heartbeat, Bytes::from_static(b"beat"));
    one.transport.send(TWO, Lane::Bulk, Bytes::from_static(b"bulk"));
    two.recorder.wait_until("the other lanes deliver", |events| events.frames.len() == 2);
    two.recorder.block_lane(None);
    two.recorder.wait_until("the blocked frames arrive", |events| events.frames.len() == 18);
}

fn a_full_lane_drops_frames_and_reports_it(world: &mut dyn World) {
    let (one, two) = pair(world);
    two.recorder.block_lane(Some(Lane::Bulk));
    let frame = Bytes::from(vec![0; 1 << 16]);
    retry_until("the lane is full", || {
        one.transport.send(TWO, Lane::Bulk, frame.clone());
        !one.recorder.events().unreachable.is_empty()
    });
    assert_eq!(one.recorder.events().unreachable[0], TWO);
    two.recorder.block_lane(None);
}

fn an_absent_peer_is_unreachable(world: &mut dyn World) {
    world.shorten_timeouts();
    let one = start(world, CLUSTER, ONE);
    one.transport.send(TWO, Lane::Append, Bytes::from_static(b"unknown"));
    one.transport.call(TWO, CallTicket(1), Bytes::new());
    one.transport.send_snapshot(TWO, Bytes::new(), Box::new(ChunkSource::new(&["x"])));
    one.recorder.wait_until("sending to an unknown peer fails", |events| {
        events.unreachable == [TWO] && events.sent == [(TWO, false)] && events.called.len() == 1
    });
    // From here on the peer is in the list, but it is not running.
    one.transport.set_peers(&[world.peer(TWO)]);
    one.transport.send(TWO, Lane::Append, Bytes::from_static(b"away"));
    one.transport.call(TWO, CallTicket(2), Bytes::new());
    one.transport.send_snapshot(TWO, Bytes::new(), Box::new(ChunkSource::new(&["x"])));
    one.recorder.wait_until("sending to a stopped peer fails", |events| {
        events.unreachable.len() > 1 && events.sent.len() == 2 && events.called.len() == 2
    });
    let events = one.recorder.events();
    assert_eq!(events.called[0], (CallTicket(1), Err(CallError::Unreachable)));
    // A transport may be unable to distinguish a stopped peer from a slow one.
    let expected = [Err(CallError::Unreachable), Err(CallError::TimedOut)];
    assert!(expected.contains(&events.called[1].1), "{:?}", events.called[1]);
    assert_eq!(events.sent[1], (TWO, false));
    assert_eq!(one.transport.connected(TWO), None);
}

fn a_restarted_peer_is_reconnected(world: &mut dyn World) {
    world.shorten_timeouts();
    let (one, two) = pair(world);
    send_until(&one, TWO, &two.recorder, "a frame arrives", &|events| !events.frames.is_empty());
    world.stop(TWO);
    drop(two);
    send_until(&one, TWO, &one.recorder, "TWO is unreachable", &|events| {
        !events.unreachable.is_empty()
    });
    let two = start(world, CLUSTER, TWO);
    two.transport.set_peers(&[world.peer(ONE)]);
    send_until(&one, TWO, &two.recorder, "frames arrive again", &|events| {
        !events.frames.is_empty()
    });
    two.recorder.wait_until("ONE is the sender", |events| events.frames[0].0 == ONE);
    send_until(&two, ONE, &one.recorder, "a reply arrives", &|events| !events.frames.is_empty());
}

fn connection_changes_are_reported(world: &mut dyn World) {
    world.shorten_timeouts();
    let (one, two) = pair(world);
    let has_reported = |changes| {
        !one.transport.reports_connections()
            || one.recorder.connection_changes.load(Ordering::Relaxed) >= changes
    };
    let is_connected = || one.transport.connected(TWO).is_some();
    send_until(&one, TWO, &one.recorder, "TWO connects", &|_| is_connected() && has_reported(1));
    world.stop(TWO);
    drop(two);
    send_until(&one, TWO, &one.recorder, "TWO is down", &|_| !is_connected() && has_reported(2));
}

fn an_unlisted_sender_is_reachable(world: &mut dyn World) {
    let one = start(world, CLUSTER, ONE);
    let two = start(world, CLUSTER, TWO);
    one.transport.set_peers(&[world.peer(TWO)]);
    send_until(&one, TWO, &two.recorder, "a frame arrives", &|events| !events.frames.is_empty());
    // Omitting the sender from this list does not mark it as removed, because it was never listed.
    two.transport.set_peers(&[]);
    send_until(&two, ONE, &one.recorder, "a reply arrives", &|events| !events.frames.is_empty());
    assert!(one.recorder.events().removed.is_empty());
}

fn frames_from_another_cluster_are_rejected(world: &mut dyn World) {
    let one = start(world, ClusterId(CLUSTER.0 + 1), ONE);
    let two = start(world, CLUSTER, TWO);
    one.transport.set_peers(&[world.peer(TWO)]);
    two.transport.set_peers(&[world.peer(ONE)]);
    one.transport.call(TWO, CallTicket(1), Bytes::new());
    one.transport.send_snapshot(TWO, Bytes::new(), Box::new(ChunkSource::new(&["x"])));
    one.recorder.wait_until("both fail", |events| events.called.len() + events.sent.len() == 2);
    send_until(&one, TWO, &one.recorder, "a send fails", &|events| !events.unreachable.is_empty());
    assert!(two.recorder.events().frames.is_empty() && two.recorder.events().snapshots.is_empty());
    assert_eq!(one.recorder.events().called, [(CallTicket(1), Err(CallError::Unreachable))]);
    assert_eq!(one.recorder.events().sent, [(TWO, false)]);
    assert!(one.recorder.events().removed.is_empty());
    assert_eq!(one.transport.connected(TWO), None);
}

fn frames_for_another_member_are_rejected(world: &mut dyn World) {
    let one = start(world, CLUSTER, ONE);
    let two = start(world, CLUSTER, TWO);
    // Pair the second member's address with the ID of a member that is not running.
    let absent = NodeId(0x303);
    one.transport.set_peers(&[Peer { id: absent, urls: world.peer(TWO).urls }]);
    send_until(&one, absent, &one.recorder, "a send fails", &|events| {
        !events.unreachable.is_empty()
    });
    assert!(two.recorder.events().frames.is_empty());
}

fn a_peer_dropped_from_the_list_is_notified(world: &mut dyn World) {
    let (one, two) = pair(world);
    send_until(&one, TWO, &two.recorder, "a frame arrives", &|events| !events.frames.is_empty());
    two.transport.set_peers(&[]);
    send_until(&one, TWO, &one.recorder, "ONE is notified", &|events| !events.removed.is_empty());
    assert_eq!(one.recorder.events().removed[0], TWO);
    // Frames accepted before the removal may still arrive, so give later ones a distinct payload.
    let late = Bytes::from_static(b"late");
    let unreachable = one.recorder.events().unreachable.len();
    retry_until("a send fails", || {
        one.transport.send(TWO, Lane::Append, late.clone());
        one.recorder
            .wait_for(RESEND_INTERVAL, &|events: &Heard| events.unreachable.len() > unreachable)
    });
    let is_delivered = two.recorder.events().frames.iter().any(|(_, _, frame)| *frame == late);
    assert!(!is_delivered, "a frame from a removed member was delivered");
}

fn a_peer_marked_as_removed_is_notified(world: &mut dyn World) {
    let one = start(world, CLUSTER, ONE);
    let two = start(world, CLUSTER, TWO);
    one.transport.set_peers(&[world.peer(TWO)]);
    two.transport.set_removed(&[ONE]);
    send_until(&one, TWO, &one.recorder, "ONE is notified", &|events| !events.removed.is_empty());
    assert!(two.recorder.events().frames.is_empty());
}

fn calls_get_their_responses(world: &mut dyn World) {
    let (one, two) = pair(world);
    for number in 0..20 {
        one.transport.call(TWO, CallTicket(number), Bytes::from(format!("question {number}")));
    }
    two.transport.call(ONE, CallTicket(0), Bytes::from_static(b"back"));
    one.recorder.wait_until("all calls complete", |events| events.called.len() == 20);
    two.recorder.wait_until("the reverse call completes", |events| events.called.len() == 1);
    let mut results = one.recorder.events().called.clone();
    results.sort_by_key(|(ticket, _)| *ticket);
    for (number, (ticket, response)) in results.into_iter().enumerate() {
        assert_eq!(ticket, CallTicket(number as u64));
        assert_eq!(response, Ok(Bytes::from(format!("question {number}"))));
    }
}

fn a_call_fails_if_its_responder_is_dropped(world: &mut dyn World) {
    let (one, two) = pair(world);
    two.recorder.answer_with(|_| None);
    one.transport.call(TWO, CallTicket(1), Bytes::from_static(b"dropped"));
    one.recorder.wait_until("the call completes", |events| !events.called.is_empty());
    assert_eq!(one.recorder.events().called, [(CallTicket(1), Err(CallError::NoAnswer))]);
}

fn a_call_without_a_response_times_out(world: &mut dyn World) {
    // Only the caller gets short timeouts, so that its peer does not time out first.
    let two = start(world, CLUSTER, TWO);
    two.recorder.on_call(CallBehavior::NeverRespond(Vec::new()));
    world.shorten_timeouts();
    let one = start(world, CLUSTER, ONE);
    one.transport.set_peers(&[world.peer(TWO)]);
    let mut calls = 0_usize;
    // On a slow machine, connecting can time out before the call does.
    retry_until("a call reaches the peer", || {
        calls += 1;
        one.transport.call(TWO, CallTicket(calls as u64), Bytes::from_static(b"kept"));
        one.recorder.wait_until("the call completes", |events| events.called.len() == calls);
        one.recorder.events().called[calls - 1].1 != Err(CallError::Unreachable)
    });
    let last = one.recorder.events().called.pop();
    assert_eq!(last, Some((CallTicket(calls as u64), Err(CallError::TimedOut))));
}

fn a_snapshot_arrives_intact(world: &mut dyn World) {
    let (one, two) = pair(world);
    let large = "x".repeat(3 << 20);
    let chunks = ChunkSource::new(&["one ", "", &large, " three"]);
    one.transport.send_snapshot(TWO, Bytes::from_static(b"header"), Box::new(chunks));
    one.recorder.wait_until("the snapshot arrives", |events| events.sent == [(TWO, true)]);
    let events = two.recorder.events();
    let [(from, header, Ok(content))] = &events.snapshots[..] else {
        panic!("expected one intact snapshot, found {} in total", events.snapshots.len());
    };
    assert_eq!((*from, &header[..]), (ONE, &b"header"[..]));
    assert!(*content == format!("one {large} three"), "contents differ");
    drop(events);
    // Send a second snapshot, this time an empty one.
    one.transport.send_snapshot(TWO, Bytes::new(), Box::new(ChunkSource::new(&[])));
    one.recorder
        .wait_until("the snapshot arrives", |events| events.sent == [(TWO, true), (TWO, true)]);
}

fn a_snapshot_with_a_read_error_fails(world: &mut dyn World) {
    let (one, two) = pair(world);
    let mut failing = ChunkSource::new(&["half"]);
    failing.fails_at_end = true;
    one.transport.send_snapshot(TWO, Bytes::from_static(b"header"), Box::new(failing));
    one.recorder.wait_until("the send fails", |events| events.sent == [(TWO, false)]);
    two.recorder.wait_until("the receiver sees the error", |events| events.snapshots.len() == 1);
    assert!(two.recorder.events().snapshots[0].2.is_err(), "a partial snapshot was accepted");
}

fn a_concurrent_snapshot_fails_immediately(world: &mut dyn World) {
    let (one, _two) = pair(world);
    let mut slow = ChunkSource::new(&["slow"]);
    let gate = Arc::new(Once::new());
    slow.gate = Some(gate.clone());
    one.transport.send_snapshot(TWO, Bytes::new(), Box::new(slow));
    one.transport.send_snapshot(TWO, Bytes::new(), Box::new(ChunkSource::new(&["second"])));
    one.recorder.wait_until("snapshot 2 fails", |events| events.sent == [(TWO, false)]);
    gate.call_once(|| {});
    one.recorder
        .wait_until("snapshot 1 arrives", |events| events.sent == [(TWO, false), (TWO, true)]);
}

/// A snapshot source that yields fixed chunks.
struct ChunkSource {
    remaining: std::collections::VecDeque<Bytes>,
    fails_at_end: bool,
    /// If set, reading the first chunk blocks until this `Once` has completed.
    gate: Option<Arc<Once>>,
}

impl ChunkSource {
    fn new(chunks: &[&str]) -> Self {
        let remaining =
            chunks.iter().map(|chunk| Bytes::copy_from_slice(chunk.as_bytes())).collect();
        Self { remaining, fails_at_end: false, gate: None }
    }
}

impl Source for ChunkSource {
    fn next(&mut self) -> Result<Option<Bytes>, UnreadableSnapshot> {
        if let Some(gate) = self.gate.take() {
            gate.wait();
        }
        match self.remaining.pop_front() {
            None if self.fails_at_end => Err(UnreadableSnapshot("broken on purpose".to_string())),
            chunk => Ok(chunk),
        }
    }
}
