//! One peer: its queues, its connection state and the tasks that serve it.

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
use crate::attempts::Attempts;
use crate::inbound::LaneRoutes;
use crate::presence::{OpenStream, Presence};
use crate::question::Asked;
use crate::{Dialer, LocalMember, Meter, Outgoing, Queue, lane_name};

/// The most requests to one peer that wait for an answer.
const CALLS_MAX: usize = 1024;

/// A peer and the tasks that serve it. Dropping it ends the tasks.
pub struct Remote<D: Dialer> {
    /// The state that the tasks share.
    pub line: Arc<PeerLink<D>>,
    tasks: Mutex<JoinSet<()>>,
    created: Instant,
}

/// The state that the tasks of a peer share. Tasks hold this and not the [`Remote`], because the
/// [`Remote`] owns the tasks and would otherwise never be dropped.
pub struct PeerLink<D: Dialer> {
    /// This member.
    pub local: Arc<LocalMember<D>>,
    /// The peer.
    pub peer: Peer,
    /// Counts what is exchanged with the peer.
    pub meter: Arc<Meter>,
    /// The queue of each lane, by `Lane as usize`.
    pub queues: [Arc<Queue>; Lane::ALL.len()],
    /// The same for the frames that use an [`InboundLink`].
    inbound_queues: [Arc<Queue>; Lane::ALL.len()],
    routes: Mutex<LaneRoutes>,
    /// How many URLs were tried without success. Selects the peer's URL for the next attempt.
    next_url: AtomicUsize,
    attempts: Attempts,
    presence: Presence,
    kept: watch::Sender<D::Kept>,
    calls: Arc<Semaphore>,
    sends_snapshot: AtomicBool,
}

/// Keeps a peer's connection available for sending, until this is dropped.
#[must_use]
pub struct InboundLink<D: Dialer> {
    line: Arc<PeerLink<D>>,
    number: u64,
}

impl<D: Dialer> Drop for InboundLink<D> {
    fn drop(&mut self) {
        self.line.detach_inbound(self.number);
    }
}

impl<D: Dialer> Remote<D> {
    /// `former` is the same member with other URLs. Its incoming streams stay open.
    pub(crate) fn new(local: Arc<LocalMember<D>>, peer: Peer, former: Option<&Self>) -> Self {
        let meter = local.meters.of(peer.id);
        let line = Arc::new(PeerLink {
            local,
            peer,
            queues: Lane::ALL.map(|_| Arc::new(Queue::new(Arc::clone(&meter)))),
            inbound_queues: Lane::ALL.map(|_| Arc::new(Queue::new(Arc::clone(&meter)))),
            meter,
            routes: Mutex::default(),
            next_url: AtomicUsize::new(0),
            attempts: Attempts::default(),
            presence: former.map(|former| former.line.presence.clone()).unwrap_or_default(),
            kept: watch::Sender::default(),
            calls: Arc::new(Semaphore::new(CALLS_MAX)),
            sends_snapshot: AtomicBool::new(false),
        });
        Self { line, tasks: Mutex::default(), created: Instant::now() }
    }

    /// Whether the peer has no stream, although it has had the time to open one.
    pub(crate) fn is_gone(&self) -> bool {
        !self.line.presence.has_streams()
            && self.created.elapsed() >= self.line.local.options.connect_timeout
    }

    /// Runs a task for this peer. It ends at the latest when this [`Remote`] is dropped.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let mut tasks = self.tasks.lock();
        // A `JoinSet` stores the results of ended tasks until they are taken.
        while tasks.try_join_next().is_some() {}
        tasks.spawn_on(task, &self.line.local.runtime);
    }

    pub(crate) fn ask<F>(
        &self,
        mut asked: Asked,
        request: Bytes,
        ask: impl FnOnce(Arc<PeerLink<D>>, Bytes) -> F + Send + 'static,
    ) where
        F: Future<Output = Result<Bytes, CallError>> + Send,
    {
        // If there are too many requests, dropping `asked` reports the peer as unreachable.
        let Ok(permit) = Arc::clone(&self.line.calls).try_acquire_owned() else { return };
        let line = Arc::clone(&self.line);
        self.spawn(async move {
            let (timeout, meter) = (line.local.options.call_timeout, Arc::clone(&line.meter));
            let bytes = request.len();
            let asking = time::timeout(timeout, ask(line, request));
            asked.result = asking.await.unwrap_or(Err(CallError::TimedOut));
            match &asked.result {
                Err(CallError::Unreachable) => meter.lost(1),
                answer => {
                    meter.sent(bytes);
                    meter.received(answer.as_ref().map_or(0, Bytes::len));
                }
            }
            // This also moves the permit into the task. Otherwise it would be released when `ask`
            // returns.
            drop((asked, permit));
        });
    }
}

impl<D: Dialer> Drop for Remote<D> {
    /// Ends the streams of the inbound link. The peer is removed, or must prove its new host.
    fn drop(&mut self) {
        self.line.inbound_queues.iter().for_each(|queue| drop(queue.continued()));
    }
}

impl<D: Dialer> PeerLink<D> {
    /// For how long the peer has been connected, on the lanes that raft cannot do without.
    pub fn connected(&self) -> Option<Duration> {
        self.routes.lock().connected_since().map(|since| since.elapsed())
    }

    /// Whether this lane has a dialed connection.
    pub fn is_open(&self, lane: Lane) -> bool {
        self.routes.lock().dialed[lane as usize].is_some()
    }

    /// Sets since when this lane has a dialed connection, or `None` if it has none.
    pub fn set_open(&self, lane: Lane, since: Option<Instant>) {
        if since.is_some() {
            self.attempts.succeeded();
        }
        self.update_routes(lane, |routes| {
            routes.dialed[lane as usize] = since;
            routes.dial_failed[lane as usize] &= since.is_none();
        });
    }

    /// Whether the peer is connected without the help of an inbound link.
    pub(crate) fn is_dialed(&self) -> bool {
        self.is_open(Lane::Heartbeat) && self.is_open(Lane::Append)
    }

    /// Whether the last attempt has failed, and no lane has a dialed connection.
    pub fn dial_fails(&self) -> bool {
        self.routes.lock().dial_failed == [true; Lane::ALL.len()]
    }

    /// Whether dialing fails although the peer has connected, trusted or not.
    pub(crate) fn is_inbound_only(&self) -> bool {
        self.dial_fails() && (self.presence.has_streams() || self.connected().is_some())
    }

    /// Queues a frame. Returns `false` if it is dropped.
    pub(crate) fn push(&self, lane: Lane, frame: Bytes) -> bool {
        let uses_inbound = self.routes.lock().uses_inbound(lane);
        let queues = if uses_inbound { &self.inbound_queues } else { &self.queues };
        queues[lane as usize].push(frame)
    }

    /// Replaces the inbound link. Also returns the frames for it, by `Lane as usize`.
    pub(crate) fn attach_inbound(
        self: &Arc<Self>,
    ) -> (InboundLink<D>, [Outgoing; Lane::ALL.len()]) {
        self.clear_inbound();
        self.update_routes(Lane::Heartbeat, |routes| {
            routes.inbound = Some(Instant::now());
            routes.inbound_number += 1;
            let link = InboundLink { line: Arc::clone(self), number: routes.inbound_number };
            (link, self.inbound_queues.each_ref().map(Queue::outgoing))
        })
    }

    fn detach_inbound(&self, number: u64) {
        let was_current = self.update_routes(Lane::Heartbeat, |routes| {
            routes.inbound_number == number && routes.inbound.take().is_some()
        });
        if was_current {
            self.clear_inbound();
        }
    }

    fn clear_inbound(&self) {
        if self.inbound_queues.iter().filter(|queue| queue.clear()).count() > 0 {
            self.local.sink.unreachable(self.peer.id);
        }
    }

    /// Changes the routes because of an event on this lane, and reports the effect.
    fn update_routes<T>(&self, lane: Lane, change: impl FnOnce(&mut LaneRoutes) -> T) -> T {
        // The lock is held for both checks, so that only one lane's task reports a change.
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
            self.meter.disconnected();
            warn!(
                "peer-id" = %self.peer.id,
                "error" = format!("the connection of the lane {} was lost", lane_name(lane)),
                "peer became inactive (message send to peer failed)"
            );
        }
        result
    }

    /// Counts a stream that this member has opened to the peer.
    pub fn count_outgoing(&self) -> OpenStream {
        self.presence.open()
    }

    /// Counts a stream that the peer has opened, and shortens the [pause](Self::pause) before the
    /// next attempt. Drop the result after the stream's last frame was delivered.
    pub fn count_incoming(&self) -> OpenStream {
        self.attempts.peer_returned();
        self.presence.open()
    }

    /// Calls [`Sink::peer_down`](transport::Sink::peer_down) whenever the last counted stream has
    /// closed and the peer refuses connections. `refuses` tries all its URLs. Does not return.
    pub async fn report_ends<F>(&self, refuses: impl Fn() -> F)
    where
        F: Future<Output = bool>,
    {
        loop {
            self.presence.ended(self.local.options.connect_timeout, &refuses).await;
            self.local.sink.peer_down(self.peer.id);
            info!("peer-id" = %self.peer.id, "peer is disconnected and refuses connections");
        }
    }

    /// The URL for the next attempt to connect, or `None` if the peer has no URL.
    pub fn url(&self) -> Option<&str> {
        let urls = &self.peer.urls;
        let turn = self.next_url.load(Ordering::Relaxed);
        // `max` prevents a division by zero if the peer has no URL.
        urls.get(turn % urls.len().max(1)).map(String::as_str)
    }

    /// Selects the peer's next URL for the next attempt.
    pub fn try_next_url(&self) {
        self.next_url.fetch_add(1, Ordering::Relaxed);
    }

    /// Connects to the peer. There is at most one attempt at a time. If it fails, all callers get
    /// its error until the pause after it is over, and the next attempt uses the next URL.
    ///
    /// # Errors
    ///
    /// When this attempt fails, or when the pause after a failed attempt is not over.
    pub async fn attempt<T>(
        &self,
        connect: impl Future<Output = Result<T, LinkError>>,
    ) -> Result<T, LinkError> {
        let connect = async {
            let outcome = connect.await;
            if outcome.is_err() {
                self.try_next_url();
                self.update_routes(Lane::Heartbeat, |routes| {
                    routes.dial_failed = routes.dialed.map(|since| since.is_none());
                });
            }
            outcome
        };
        self.attempts.attempt(connect).await
    }

    /// Waits before the next attempt to connect: at least 100 ms, and up to a second while attempts
    /// keep failing. It also waits for as long as the sink wants no connection.
    pub async fn pause(&self) {
        self.attempts.pause().await;
        while !self.local.sink.wants_connection(self.peer.id) {
            self.attempts.pause().await;
        }
    }

    /// The connection state that the transport stored with [`keep`](Self::keep).
    pub fn kept(&self) -> D::Kept {
        self.kept.borrow().clone()
    }

    /// Subscribes to changes of the stored connection state.
    pub fn changes(&self) -> watch::Receiver<D::Kept> {
        self.kept.subscribe()
    }

    /// Stores the transport's connection state.
    pub fn keep(&self, kept: D::Kept) {
        self.kept.send_replace(kept);
    }

    /// Reserves the peer for one snapshot. Returns `false` if another one is being sent.
    pub(crate) fn begin_snapshot(&self) -> bool {
        !self.sends_snapshot.swap(true, Ordering::AcqRel)
    }

    pub(crate) fn end_snapshot(&self) {
        self.sends_snapshot.store(false, Ordering::Release);
    }
}
