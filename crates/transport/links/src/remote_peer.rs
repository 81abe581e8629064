//! The state of one peer: its send queues, its connection status, and the tasks that serve it.
//!
//! A lane normally uses a *dialed* connection, which this member has opened. While dialing fails,
//! it falls back to the *inbound link*, a connection that the peer has opened.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time;
use tracing::{info, warn};
use transport::{CallError, Lane, Peer};

use crate::LinkError;
use crate::backoff::DialBackoff;
use crate::exit_detection::{StreamGuard, StreamTracker};
use crate::inbound::LaneRoutes;
use crate::rpc::PendingCall;
use crate::{Dialer, LaneQueue, LocalMember, QueueReader, TrafficMeter, lane_name};

/// The maximum number of RPCs in flight to one peer.
const CALLS_MAX: usize = 1024;

/// A peer and the tasks that serve it. Dropping it aborts the tasks.
pub struct RemotePeer<D: Dialer> {
    /// The state that the tasks share.
    pub link: Arc<PeerLink<D>>,
    tasks: Mutex<JoinSet<()>>,
    created_at: Instant,
}

/// The state that a peer's tasks share. They hold this instead of the [`RemotePeer`], which owns
/// the tasks and would otherwise never be dropped.
pub struct PeerLink<D: Dialer> {
    /// The local member.
    pub local: Arc<LocalMember<D>>,
    /// The peer's ID and URLs.
    pub peer: Peer,
    /// The peer's traffic counters.
    pub meter: Arc<TrafficMeter>,
    /// The send queue of each lane, indexed by `Lane as usize`.
    pub queues: [Arc<LaneQueue>; Lane::ALL.len()],
    /// The queues for frames that are sent over an [`InboundLink`] instead.
    inbound_queues: [Arc<LaneQueue>; Lane::ALL.len()],
    routes: Mutex<LaneRoutes>,
    /// The number of failed attempts, which selects the URL for the next one.
    next_url_index: AtomicUsize,
    backoff: DialBackoff,
    streams: StreamTracker,
    connection_state: watch::Sender<D::ConnectionState>,
    call_permits: Arc<Semaphore>,
    is_sending_snapshot: AtomicBool,
}

/// A guard that keeps a connection opened by the peer available for sending frames, until it is
/// dropped.
#[must_use]
pub struct InboundLink<D: Dialer> {
    link: Arc<PeerLink<D>>,
    generation: u64,
}

impl<D: Dialer> Drop for InboundLink<D> {
    fn drop(&mut self) {
        self.link.detach_inbound(self.generation);
    }
}

impl<D: Dialer> RemotePeer<D> {
    /// Creates the state for a peer. If its URLs have changed, `previous` is its old entry, whose
    /// incoming streams stay open and are still counted.
    pub(crate) fn new(local: Arc<LocalMember<D>>, peer: Peer, previous: Option<&Self>) -> Self {
        let meter = local.meters.for_peer(peer.id);
        let link = Arc::new(PeerLink {
            local,
            peer,
            queues: Lane::ALL.map(|_| Arc::new(LaneQueue::new(Arc::clone(&meter)))),
            inbound_queues: Lane::ALL.map(|_| Arc::new(LaneQueue::new(Arc::clone(&meter)))),
            meter,
            routes: Mutex::default(),
            next_url_index: AtomicUsize::new(0),
            backoff: DialBackoff::default(),
            streams: previous.map(|previous| previous.link.streams.clone()).unwrap_or_default(),
            connection_state: watch::Sender::default(),
            call_permits: Arc::new(Semaphore::new(CALLS_MAX)),
            is_sending_snapshot: AtomicBool::new(false),
        });
        Self { link, tasks: Mutex::default(), created_at: Instant::now() }
    }

    /// Returns whether the peer has no open stream, although it has had enough time to open one.
    pub(crate) fn is_abandoned(&self) -> bool {
        !self.link.streams.has_streams()
            && self.created_at.elapsed() >= self.link.local.options.connect_timeout
    }

    /// Spawns a task for this peer. The task is aborted when this [`RemotePeer`] is dropped.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let mut tasks = self.tasks.lock();
        // Reap finished tasks, whose results a `JoinSet` would otherwise keep.
        while tasks.try_join_next().is_some() {}
        tasks.spawn_on(task, &self.link.local.runtime);
    }

    /// Spawns a task that sends an RPC with a timeout, and reports the result through `pending`.
    pub(crate) fn spawn_call<F>(
        &self,
        mut pending: PendingCall,
        request: Bytes,
        send: impl FnOnce(Arc<PeerLink<D>>, Bytes) -> F + Send + 'static,
    ) where
        F: Future<Output = Result<Bytes, CallError>> + Send,
    {
        // If too many RPCs are in flight, dropping `pending` reports the peer as unreachable.
        let Ok(permit) = Arc::clone(&self.link.call_permits).try_acquire_owned() else { return };
        let link = Arc::clone(&self.link);
        self.spawn(async move {
            let timeout = link.local.options.call_timeout;
            let meter = Arc::clone(&link.meter);
            let bytes = request.len();
            let call = time::timeout(timeout, send(link, request));
            pending.result = call.await.unwrap_or(Err(CallError::TimedOut));
            match &pending.result {
                Err(CallError::Unreachable) => meter.record_send_failures(1),
                response => {
                    meter.record_sent(bytes);
                    meter.record_received(response.as_ref().map_or(0, Bytes::len));
                }
            }
            // Naming the permit here moves it into the task. Otherwise it would be released as soon
            // as `spawn_call` returns.
            drop((pending, permit));
        });
    }
}

impl<D: Dialer> Drop for RemotePeer<D> {
    /// Ends the frame streams of the inbound link. Either the peer was removed, or its URLs have
    /// changed, in which case the source of its connection must be verified against the new URLs.
    fn drop(&mut self) {
        self.link.inbound_queues.iter().for_each(|queue| drop(queue.replace_reader()));
    }
}

impl<D: Dialer> PeerLink<D> {
    /// Returns how long the heartbeat and append lanes, which Raft needs, have both been connected.
    pub fn connected_for(&self) -> Option<Duration> {
        self.routes.lock().connected_since().map(|since| since.elapsed())
    }

    /// Returns whether this lane has a dialed connection.
    pub fn is_lane_dialed(&self, lane: Lane) -> bool {
        self.routes.lock().dialed_since[lane as usize].is_some()
    }

    /// Records when this lane's dialed connection was established, or `None` if it has closed.
    pub fn set_lane_dialed(&self, lane: Lane, since: Option<Instant>) {
        if since.is_some() {
            self.backoff.reset();
        }
        self.update_routes(lane, |routes| {
            routes.dialed_since[lane as usize] = since;
            routes.dial_failed[lane as usize] &= since.is_none();
        });
    }

    /// Returns whether the heartbeat and append lanes both have a dialed connection.
    pub(crate) fn is_dialed(&self) -> bool {
        self.is_lane_dialed(Lane::Heartbeat) && self.is_lane_dialed(Lane::Append)
    }

    /// Returns whether the last attempt failed, and no lane has a dialed connection.
    pub fn is_dial_failing(&self) -> bool {
        self.routes.lock().dial_failed == [true; Lane::ALL.len()]
    }

    /// Returns whether dialing fails although the peer has connected to this member, whether or not
    /// that connection is trusted.
    pub(crate) fn is_inbound_only(&self) -> bool {
        self.is_dial_failing() && (self.streams.has_streams() || self.connected_for().is_some())
    }

    /// Queues a frame. Returns `false` if it is dropped.
    pub(crate) fn push(&self, lane: Lane, frame: Bytes) -> bool {
        let uses_inbound = self.routes.lock().uses_inbound(lane);
        let queues = if uses_inbound { &self.inbound_queues } else { &self.queues };
        queues[lane as usize].push(frame)
    }

    /// Replaces the inbound link. Returns the guard of the new link, and a queue reader for each
    /// lane, indexed by `Lane as usize`.
    pub(crate) fn attach_inbound(
        self: &Arc<Self>,
    ) -> (InboundLink<D>, [QueueReader; Lane::ALL.len()]) {
        self.clear_inbound();
        self.update_routes(Lane::Heartbeat, |routes| {
            routes.inbound_since = Some(Instant::now());
            routes.inbound_generation += 1;
            let inbound_link =
                InboundLink { link: Arc::clone(self), generation: routes.inbound_generation };
            (inbound_link, self.inbound_queues.each_ref().map(LaneQueue::new_reader))
        })
    }

    fn detach_inbound(&self, generation: u64) {
        let was_current = self.update_routes(Lane::Heartbeat, |routes| {
            routes.inbound_generation == generation && routes.inbound_since.take().is_some()
        });
        if was_current {
            self.clear_inbound();
        }
    }

    /// Empties the inbound link's queues. Reports the peer as unreachable if frames may be lost.
    fn clear_inbound(&self) {
        if self.inbound_queues.iter().filter(|queue| queue.clear()).count() > 0 {
            self.local.sink.unreachable(self.peer.id);
        }
    }

    /// Applies `change` to the routes, and reports if the peer became connected or disconnected as
    /// a result. `lane` is only used in the log message.
    fn update_routes<T>(&self, lane: Lane, change: impl FnOnce(&mut LaneRoutes) -> T) -> T {
        // Hold the lock across both checks, so that only one lane's task reports a change.
        let mut routes = self.routes.lock();
        let was_connected = routes.connected_since().is_some();
        let result = change(&mut routes);
        let is_connected = routes.connected_since().is_some();
        drop(routes);
        if is_connected != was_connected {
            self.local.sink.connection_changed(self.peer.id);
        }
        if is_connected && !was_connected {
            info!("peer-id" = %self.peer.id, "peer became active");
        } else if was_connected && !is_connected {
            self.meter.record_disconnection();
            warn!(
                "peer-id" = %self.peer.id,
                "error" = format!("the connection of the lane {} was lost", lane_name(lane)),
                "peer became inactive (message send to peer failed)"
            );
        }
        result
    }

    /// Counts a stream that this member has opened to the peer, until the guard is dropped.
    pub fn track_outgoing(&self) -> StreamGuard {
        self.streams.track_stream()
    }

    /// Counts a stream that the peer has opened, and cuts the [reconnect
    /// backoff](Self::wait_for_retry) short. Drop the guard after delivering the stream's last
    /// frame.
    pub fn track_incoming(&self) -> StreamGuard {
        self.backoff.on_peer_connected();
        self.streams.track_stream()
    }

    /// Calls [`Sink::peer_down`](transport::Sink::peer_down) whenever the last tracked stream has
    /// closed and the peer refuses connections. `is_refused` must try all of the peer's URLs, and
    /// return whether every one refused the connection. Never returns.
    pub async fn watch_for_exit<F>(&self, is_refused: impl Fn() -> F)
    where
        F: Future<Output = bool>,
    {
        loop {
            self.streams.wait_for_exit(self.local.options.connect_timeout, &is_refused).await;
            self.local.sink.peer_down(self.peer.id);
            info!("peer-id" = %self.peer.id, "peer is disconnected and refuses connections");
        }
    }

    /// Returns the URL for the next connection attempt, or `None` if the peer has no URL.
    pub fn url(&self) -> Option<&str> {
        let urls = &self.peer.urls;
        let failures = self.next_url_index.load(Ordering::Relaxed);
        // `max` prevents a division by zero if the peer has no URL.
        urls.get(failures % urls.len().max(1)).map(String::as_str)
    }

    /// Selects the peer's next URL for the next attempt.
    pub fn try_next_url(&self) {
        self.next_url_index.fetch_add(1, Ordering::Relaxed);
    }

    /// Runs `connect` as a connection attempt, with at most one attempt at a time. If it fails, all
    /// callers get its error until the backoff expires, and the next attempt uses the next URL.
    ///
    /// # Errors
    ///
    /// Returns an error if this attempt fails, or if the backoff after an earlier failure has not
    /// expired.
    pub async fn try_connect<T>(
        &self,
        connect: impl Future<Output = Result<T, LinkError>>,
    ) -> Result<T, LinkError> {
        let connect = async {
            let outcome = connect.await;
            if outcome.is_err() {
                self.try_next_url();
                self.update_routes(Lane::Heartbeat, |routes| {
                    routes.dial_failed = routes.dialed_since.map(|since| since.is_none());
                });
            }
            outcome
        };
        self.backoff.try_connect(connect).await
    }

    /// Waits before the next connection attempt: at least 100 ms, and up to a second while attempts
    /// keep failing. Also waits for as long as the sink does not want a connection to this peer.
    pub async fn wait_for_retry(&self) {
        self.backoff.wait().await;
        while !self.local.sink.wants_connection(self.peer.id) {
            self.backoff.wait().await;
        }
    }

    /// Returns the state that the transport stored with
    /// [`set_connection_state`](Self::set_connection_state).
    pub fn connection_state(&self) -> D::ConnectionState {
        self.connection_state.borrow().clone()
    }

    /// Subscribes to changes of the stored connection state.
    pub fn watch_connection_state(&self) -> watch::Receiver<D::ConnectionState> {
        self.connection_state.subscribe()
    }

    /// Stores the transport's connection state.
    pub fn set_connection_state(&self, state: D::ConnectionState) {
        self.connection_state.send_replace(state);
    }

    /// Claims this peer's only snapshot slot. Returns `false` if a snapshot is already being sent.
    pub(crate) fn try_start_snapshot(&self) -> bool {
        !self.is_sending_snapshot.swap(true, Ordering::AcqRel)
    }

    /// Releases the slot that [`try_start_snapshot`](Self::try_start_snapshot) claimed.
    pub(crate) fn end_snapshot(&self) {
        self.is_sending_snapshot.store(false, Ordering::Release);
    }
}
