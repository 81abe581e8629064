//! Binds the listen addresses, accepts connections, and serves each one until it closes.
//!
//! If the server has a memory budget, each connection gets a [`Holder`]: its account in that
//! budget, which tracks the memory that cannot be freed until the client reads or sends.

use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use budget::{Grant, Holder, Memory, Purpose, Reclaimer};
use futures_util::FutureExt;
use futures_util::future::{AbortHandle, AbortRegistration, Abortable, BoxFuture};
use hyper::body::Body;
use hyper::{Request, Response};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use hyper_util::server::graceful::{GracefulShutdown, Watcher};
use hyper_util::service::TowerToHyperService;
use tls::Acceptor;
use tokio::net::TcpStream;
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time;
use tower_service::Service;
use urls::Urls;

use crate::authority::{AuthorityFixer, HEADERS_BYTES_MAX};
use crate::closing::{wait_for_eviction, with_graceful_shutdown};
use crate::coalescing::{CoalescingSocket, POLL_READ_BYTES_MAX};
use crate::escaping::TargetEscaper;
use crate::handshake::{ClientInfo, Handshaker};
use crate::head_timer::HeadTimer;
use crate::requests::{ConnectionLoad, LimitedService, REQUESTS_MAX, RequestLimiter};
use crate::slots::{ConnectionSlots, SlotGuard};
use crate::socket::{
    AnyListener, BindError, BoundAddress, BoundAddresses, ClientStream, IncomingTunnels,
    PortSharing, TlsMode,
};
use crate::startup::{StartupGate, until_serving};
use crate::streams::StreamExecutor;
use crate::time_slices::{TIME_SLICE, with_time_slices};
use crate::unread::{MeteredReader, RequestBody, UnreadTracker};
use crate::workers::{ConnectionThreads, ThreadAssignment};

/// The backoff after a failed `accept`, as when the process has run out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(10);

/// The flow-control window of a client stream, in bytes. A large request takes a few round trips,
/// as it does with grpc-go, whose window starts at 64 KiB and grows.
///
/// The window also limits how many requests a client can send before it gets responses: about
/// 17,000 lease keep-alives. For each lease that is due for renewal, the Go client sends two
/// requests per second until it gets a response or flow control stops it. With a larger window,
/// some leases would be renewed several times while others expire waiting.
const STREAM_WINDOW_BYTES: u32 = 256 << 10;

/// The flow-control window of a peer stream, in bytes. It sustains 1 Gbit/s at a round-trip time of
/// 32 ms.
const PEER_STREAM_WINDOW_BYTES: u32 = 4 << 20;

/// The maximum HTTP/2 frame size for peers, in bytes. `h2` writes each frame with a separate system
/// call, and a batch of Raft messages can be this large.
const PEER_FRAME_BYTES_MAX: u32 = 256 << 10;

/// The flow-control window of a connection, in bytes. As in grpc-go, it is so large that only the
/// stream windows limit a client, so a stream that is not being read does not block the others.
///
/// `h2` also derives a limit from this window. It counts each unread DATA frame smaller than 256
/// bytes as 256 bytes, and closes the connection (`too_many_data_frames`) when these fill half the
/// window. A client that keeps leases alive sends only such frames, and sends them faster than they
/// are served, so flow control must stop it before it reaches that limit. This window allows two
/// million unread messages, or 120 streams full of keep-alives.
const CONNECTION_WINDOW_BYTES: u32 = 1 << 30;

/// The maximum number of requests per connection that the client has canceled before this member
/// started them. Above this limit, `h2` closes the connection (`too_many_resets`). The default is
/// 20, but a member that was paused for a few seconds can find thousands of them when it resumes.
///
/// Each poll of a connection starts all the requests that it has read. The limit is therefore twice
/// the number of canceled requests that one poll can read.
const CANCELED_REQUESTS_MAX: usize = 2 * POLL_READ_BYTES_MAX / CANCELED_REQUEST_BYTES_MIN;

/// The size of the smallest canceled request, in bytes: a HEADERS frame with a one-byte payload,
/// and a RST_STREAM frame.
const CANCELED_REQUEST_BYTES_MIN: usize = 23;

/// The timeout for reading the head of an HTTP/1 request, measured from its first byte. etcd has
/// the same limit.
const HEAD_TIMEOUT: Duration = Duration::from_secs(300);

/// The number of file descriptors reserved for uses other than accepted connections and their
/// threads: Raft log and engine files, additional files for each long read, and connections to
/// peers.
const DESCRIPTORS_RESERVED: u64 = 400;

/// The settings for HTTP/2 keep-alive pings on idle connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Keepalive {
    /// How long a connection is idle before a ping is sent.
    pub interval: Duration,
    /// How long to wait for the acknowledgement before closing the connection.
    pub timeout: Duration,
}

/// The error type of a response body.
type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The settings for serving connections.
#[derive(Clone, Debug)]
pub struct Options {
    /// Performs the TLS handshake on listeners that use TLS.
    pub handshaker: Option<Handshaker>,
    /// The maximum number of concurrent HTTP/2 streams per connection.
    pub streams_max: u32,
    /// The keep-alive pings for idle HTTP/2 connections.
    pub keepalive: Keepalive,
    /// The flow-control window of a stream, in bytes.
    pub stream_window_bytes: u32,
    /// The limit on in-flight HTTP/2 requests across all connections. Above this limit, new
    /// requests are rejected on connections that already have many in flight.
    pub requests_max: usize,
}

impl Options {
    /// Options for peer connections without TLS. A lost connection is detected within five seconds,
    /// as in etcd.
    pub const PEERS: Self = Self {
        handshaker: None,
        streams_max: u32::MAX,
        keepalive: Keepalive { interval: Duration::from_secs(1), timeout: Duration::from_secs(4) },
        stream_window_bytes: PEER_STREAM_WINDOW_BYTES,
        requests_max: REQUESTS_MAX,
    };

    /// Returns options for peer connections, with TLS if there is an `acceptor`.
    #[must_use]
    pub fn peers(acceptor: Option<Acceptor>) -> Self {
        let rejection_message = "rejected connection on peer endpoint";
        let handshaker = acceptor.map(|acceptor| Handshaker { acceptor, rejection_message });
        Self { handshaker, ..Self::PEERS }
    }

    /// Returns options for client connections, with TLS if there is an `acceptor`.
    #[must_use]
    pub fn clients(streams_max: u32, keepalive: Keepalive, acceptor: Option<Acceptor>) -> Self {
        let rejection_message = "rejected connection on client endpoint";
        Self {
            handshaker: acceptor.map(|acceptor| Handshaker { acceptor, rejection_message }),
            streams_max,
            keepalive,
            stream_window_bytes: STREAM_WINDOW_BYTES,
            requests_max: REQUESTS_MAX,
        }
    }

    /// Returns the limit on streams that is announced to clients. Like etcd, this server announces
    /// none by default. `h2` would otherwise remember twice that many streams that it has reset.
    fn streams_limit(&self) -> Option<u32> {
        Some(self.streams_max).filter(|max| *max < u32::MAX)
    }
}

/// Picks the router for each connection.
pub type RouterFactory = Arc<dyn Fn(ClientInfo) -> Router + Send + Sync>;

/// Returns a factory that gives every client the same router.
pub fn for_all_clients(router: Router) -> RouterFactory {
    Arc::new(move |_| router.clone())
}

/// Sockets that are bound but not listening yet. The kernel refuses connections to them
/// immediately, so clients fail fast.
#[derive(Debug)]
pub struct BoundSockets {
    sockets: Vec<BoundAddress>,
}

/// Listening sockets. Connections wait in the kernel's backlog until [`serve`](Self::serve) accepts
/// them.
pub struct Listeners {
    /// The listeners, each with its TLS mode.
    listeners: Vec<(AnyListener, TlsMode)>,
    addresses: BoundAddresses,
    memory: Option<Memory>,
    /// The memory that idle connections may use beyond the budget.
    spare_bytes: usize,
    startup_gate: Option<StartupGate>,
}

impl BoundSockets {
    /// Binds the addresses of all URLs. A TLS URL and a plaintext URL may share an address, in
    /// which case each client chooses whether to use TLS.
    ///
    /// # Errors
    ///
    /// Returns an error if an address cannot be bound.
    pub async fn bind(urls: &Urls, ports: PortSharing) -> Result<Self, BindError> {
        let mut sockets: Vec<BoundAddress> = Vec::new();
        for url in urls.iter() {
            if !sockets.iter_mut().any(|socket| socket.try_add_url(url)) {
                sockets.push(BoundAddress::bind(url, ports).await?);
            }
        }
        Ok(Self { sockets })
    }

    /// Returns the addresses to which the URLs are bound.
    #[must_use]
    pub fn addresses(&self) -> BoundAddresses {
        BoundAddresses::new(&self.sockets)
    }

    /// Removes and returns the UDP sockets, which are for the peer transport.
    #[must_use]
    pub fn take_udp(&mut self) -> Vec<UdpSocket> {
        let sockets = std::mem::take(&mut self.sockets).into_iter();
        let (udp, others): (Vec<_>, Vec<_>) =
            sockets.map(BoundAddress::into_udp).partition(Result::is_ok);
        self.sockets = others.into_iter().filter_map(Result::err).collect();
        udp.into_iter().flatten().flatten().collect()
    }

    /// Starts listening on all addresses.
    ///
    /// # Errors
    ///
    /// Returns an error if `listen` fails for any of them.
    pub fn listen(self) -> Result<Listeners, BindError> {
        let addresses = self.addresses();
        let listeners =
            self.sockets.into_iter().map(BoundAddress::listen).collect::<Result<_, _>>()?;
        Ok(Listeners { listeners, addresses, memory: None, spare_bytes: 0, startup_gate: None })
    }
}

impl Listeners {
    /// Also serves the HTTP connections that are tunneled through the peer transport.
    #[must_use]
    pub fn with_tunnels(mut self, incoming: Option<IncomingTunnels>) -> Self {
        let listener = |incoming| AnyListener::Tunnels(Mutex::new(incoming));
        let tunnels = incoming.map(|incoming| (listener(incoming), TlsMode::Never));
        self.listeners.extend(tunnels);
        self
    }

    /// Charges connections and their requests to `memory`, and limits them accordingly. Under
    /// memory pressure, connections that hold memory without making progress are closed. If headers
    /// and unread requests exceed their share of the budget, the connections with the most of them
    /// are closed too.
    #[must_use]
    pub fn with_memory_budget(mut self, memory: Memory) -> Self {
        self.memory = Some(memory);
        self
    }

    /// Allows idle connections to use `bytes` beyond the memory budget.
    #[must_use]
    pub fn with_spare_memory(mut self, bytes: usize) -> Self {
        self.spare_bytes = bytes;
        self
    }

    /// Makes new connections wait until the server has started. The service for a connection is not
    /// created before that.
    #[must_use]
    pub fn with_startup_gate(self, startup_gate: StartupGate) -> Self {
        Self { startup_gate: Some(startup_gate), ..self }
    }

    /// Returns the TCP address of the first listener, with the port that the OS assigned if the URL
    /// has port 0.
    #[must_use]
    pub fn address(&self) -> Option<SocketAddr> {
        self.listeners.first()?.0.tcp_address()
    }

    /// Returns the addresses to which the URLs are bound.
    #[must_use]
    pub fn addresses(&self) -> &BoundAddresses {
        &self.addresses
    }

    /// Accepts a raw connection on the first listener, for an application that does not serve HTTP
    /// on it.
    ///
    /// # Panics
    ///
    /// Panics if the first listener is not a TCP listener.
    pub async fn accept_tcp(&self) -> TcpStream {
        loop {
            match self.listeners[0].0.accept().await {
                Ok((ClientStream::Tcp(stream), _)) => return stream,
                Ok(_) => panic!("the first address is not one for TCP"),
                Err(error) => back_off_after_accept_error(error).await,
            }
        }
    }

    /// Like [`serve`](Self::serve), for routers. This is not generic, so that all such servers
    /// share one copy of the HTTP code, which takes seconds to compile.
    pub fn serve_routers(
        self,
        routers: RouterFactory,
        workers: ConnectionThreads,
        options: Options,
        stop: watch::Receiver<bool>,
        drain_timeout: Duration,
    ) -> BoxFuture<'static, ()> {
        let service = move |client, _| routers(client);
        Box::pin(self.serve(service, workers, options, stop, drain_timeout))
    }

    /// Serves connections on the threads of `workers` until `stop` becomes true. After that,
    /// in-flight requests have up to `drain_timeout` to complete. Dropping the returned future
    /// closes all connections immediately.
    ///
    /// `service` creates the service for each connection. It receives the connection's account in
    /// the memory budget, if [`with_memory_budget`](Self::with_memory_budget) has set one.
    ///
    /// # Panics
    ///
    /// Panics if a listener uses TLS and `options` has no handshaker.
    pub async fn serve<S, B>(
        self,
        service: impl Fn(ClientInfo, Option<Holder>) -> S + Clone + Send + 'static,
        workers: ConnectionThreads,
        options: Options,
        stop: watch::Receiver<bool>,
        drain_timeout: Duration,
    ) where
        S: Service<Request<RequestBody>, Response = Response<B>, Error = Infallible>,
        S: Clone + Send + 'static,
        S::Future: Send,
        B: Body<Data: Send, Error: Into<BoxError>> + Default + Send + 'static,
    {
        let permits = connections_max(
            DESCRIPTORS_RESERVED + log_descriptors_reserved() + workers.descriptors_max(),
        );
        let reclaimer = self.memory.clone().map(Reclaimer::new);
        let mut background = JoinSet::new();
        if let Some(reclaimer) = reclaimer.clone() {
            background.spawn(async move { reclaimer.run().await });
        }
        if let Some(handshaker) = &options.handshaker {
            background.spawn(handshaker.acceptor.monitor_trust().map(|never| match never {}));
        }
        let workers = Arc::new(workers);
        let limiter = RequestLimiter::new(options.requests_max)
            .with_memory_budget(self.memory, self.spare_bytes);
        let slots = limiter.connections_max().map(|count| ConnectionSlots::new(count, permits));
        if let Some(slots) = slots.clone() {
            background.spawn(slots.run());
        }
        let permits = Arc::new(Semaphore::new(permits));
        let serving = self.listeners.into_iter().map(|(listener, tls_mode)| {
            let mut options = options.clone();
            let is_plaintext = tls_mode == TlsMode::Never;
            options.handshaker = options.handshaker.filter(|_| !is_plaintext);
            assert!(
                is_plaintext || options.handshaker.is_some(),
                "a TLS listener needs a handshaker"
            );
            let workers = Arc::clone(&workers);
            let permits = Arc::clone(&permits);
            let limiter = limiter.clone();
            let reclaimer = reclaimer.clone();
            let startup_gate = self.startup_gate.clone();
            let accept_loop = AcceptLoop {
                listener,
                tls_mode,
                workers,
                permits,
                limiter,
                reclaimer,
                slots: slots.clone(),
                startup_gate,
            };
            accept_loop.serve(service.clone(), options, stop.clone(), drain_timeout)
        });
        serving.collect::<JoinSet<()>>().join_all().await;
        // All accept loops have finished, so this is the last reference.
        if let Some(workers) = Arc::into_inner(workers) {
            workers.shutdown().await;
        }
    }
}

/// Accepts and serves the connections of one listener.
struct AcceptLoop {
    listener: AnyListener,
    tls_mode: TlsMode,
    workers: Arc<ConnectionThreads>,
    /// One permit for each connection that may still be accepted.
    permits: Arc<Semaphore>,
    limiter: RequestLimiter,
    /// Evicts stalled connections under memory pressure. `None` if there is no memory budget.
    reclaimer: Option<Reclaimer>,
    /// `None` if there is no memory budget.
    slots: Option<ConnectionSlots>,
    startup_gate: Option<StartupGate>,
}

impl AcceptLoop {
    async fn serve<S, B>(
        self,
        service: impl Fn(ClientInfo, Option<Holder>) -> S + Clone + Send + 'static,
        options: Options,
        mut stop: watch::Receiver<bool>,
        drain_timeout: Duration,
    ) where
        S: Service<Request<RequestBody>, Response = Response<B>, Error = Infallible>,
        S: Clone + Send + 'static,
        S::Future: Send,
        B: Body<Data: Send, Error: Into<BoxError>> + Default + Send + 'static,
    {
        let graceful = GracefulShutdown::new();
        let mut connections = JoinSet::new();
        loop {
            // Reap finished tasks, because a `JoinSet` keeps them until their results are taken.
            while connections.try_join_next().is_some() {}
            let accepted = tokio::select! {
                accepted = self.accept() => accepted,
                _ = stop.wait_for(|stop| *stop) => break,
            };
            let AcceptedConnection { stream, from, worker, permit } = match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    back_off_after_accept_error(error).await;
                    continue;
                }
            };
            let load = self.limiter.new_connection();
            let runtime = worker.runtime.clone();
            let holder = self.reclaimer.as_ref().map(Reclaimer::holder);
            let Some((slot, abort)) = self.admit(&load, holder.as_ref()) else { continue };
            let tracker = holder.clone().map(|holder| {
                UnreadTracker::new(holder, options.stream_window_bytes, options.streams_limit())
            });
            let executor = StreamExecutor::new(load).with_unread_tracker(tracker);
            let builder = builder(&options, executor.clone());
            let service = service.clone();
            let _guards = (worker, slot, permit, graceful.watcher());
            let connection = ConnectionTask {
                builder,
                executor,
                stop: stop.clone(),
                holder,
                startup_gate: self.startup_gate.clone(),
                _guards,
            };
            let tls = options.handshaker.clone().map(|handshaker| (handshaker, self.tls_mode));
            let serving = connection.serve(stream, from, tls, service);
            connections.spawn_on(Abortable::new(serving, abort), &runtime);
        }
        let Self { listener, workers, .. } = self;
        // Close the listener first, so that new connections are refused and clients fail over.
        drop(listener);
        if time::timeout(drain_timeout, graceful.shutdown()).await.is_err()
            && !drain_timeout.is_zero()
        {
            tracing::warn!("took" = ?drain_timeout, "stopped before all requests were answered");
        }
        connections.shutdown().await;
        drop(workers);
    }

    /// Finds a place for a new connection, and returns it with the signal that aborts its task.
    /// Returns `None` if there is no room.
    fn admit(
        &self,
        load: &ConnectionLoad,
        holder: Option<&Holder>,
    ) -> Option<(Option<SlotGuard>, AbortRegistration)> {
        match self.slots.as_ref().zip(holder) {
            Some((slots, holder)) => {
                slots.admit(load, holder).map(|(slot, abort)| (Some(slot), abort))
            }
            None => Some((None, AbortHandle::new_pair().1)),
        }
    }

    /// Accepts the next connection and assigns it to a thread.
    async fn accept(&self) -> io::Result<AcceptedConnection> {
        // Acquire the permit first. Without one, connections wait in the kernel's backlog, where
        // they use no file descriptors.
        let permit = Arc::clone(&self.permits).acquire_owned().await.map_err(io::Error::other)?;
        let (stream, from) = self.listener.accept().await?;
        let worker = self.workers.assign()?;
        let stream = stream.move_to(&worker.runtime)?;
        Ok(AcceptedConnection { stream, from, worker, permit })
    }
}

/// Logs a failed `accept`, and sleeps so that a persistent error does not cause a busy loop.
async fn back_off_after_accept_error(error: io::Error) {
    tracing::warn!("error" = %error, "failed to accept a connection");
    time::sleep(ACCEPT_PAUSE).await;
}

/// An accepted connection.
struct AcceptedConnection {
    stream: ClientStream,
    from: Option<SocketAddr>,
    worker: ThreadAssignment,
    permit: OwnedSemaphorePermit,
}

/// Everything that serving a connection needs, except its stream and its service.
struct ConnectionTask {
    builder: auto::Builder<StreamExecutor>,
    executor: StreamExecutor,
    stop: watch::Receiver<bool>,
    holder: Option<Holder>,
    startup_gate: Option<StartupGate>,
    /// The connection's thread assignment, its slot, its permit, and the token that a graceful
    /// shutdown waits for. All are released when the connection closes.
    _guards: (ThreadAssignment, Option<SlotGuard>, OwnedSemaphorePermit, Watcher),
}

/// Performs the TLS handshake, unless TLS is optional and the client speaks plaintext. Returns
/// `None` if the handshake fails. A client that never completes it does not delay shutdown.
///
/// The future is boxed, so that the task of a connection reserves no space for it.
fn handshake(
    stream: ClientStream,
    client: ClientInfo,
    (handshaker, tls_mode): (Handshaker, TlsMode),
    mut stop: watch::Receiver<bool>,
) -> BoxFuture<'static, Option<(ClientStream, ClientInfo)>> {
    Box::pin(async move {
        if tls_mode == TlsMode::Optional {
            let uses_tls = tokio::select! {
                uses_tls = stream.begins_with_tls() => uses_tls,
                _ = stop.wait_for(|stop| *stop) => return None,
            };
            if !uses_tls {
                return Some((stream, client));
            }
        }
        let (stream, certificate) = handshaker.accept(stream, client.address, stop).await?;
        let client = ClientInfo { certificate, is_secure: true, ..client };
        Some((ClientStream::Tunnel(Box::new(stream)), client))
    })
}

impl ConnectionTask {
    /// Serves the connection until it closes.
    async fn serve<S, B>(
        self,
        mut stream: ClientStream,
        from: Option<SocketAddr>,
        tls: Option<(Handshaker, TlsMode)>,
        service: impl Fn(ClientInfo, Option<Holder>) -> S,
    ) where
        S: Service<Request<RequestBody>, Response = Response<B>, Error = Infallible>,
        S: Clone + Send + 'static,
        S::Future: Send,
        B: Body<Data: Send, Error: Into<BoxError>> + Default + Send + 'static,
    {
        let Self { mut builder, executor, stop, holder, startup_gate, _guards } = self;
        let mut client = ClientInfo { address: from, ..ClientInfo::default() };
        if let Some(tls) = tls {
            let Some(secured) = handshake(stream, client, tls, stop.clone()).await else { return };
            (stream, client) = secured;
        }
        let Some(stream) = until_serving(startup_gate, stream).await else { return };
        executor.load().set_client(&client);
        let service = service(client, holder.clone());
        let socket = CoalescingSocket::new(stream).reporting_to(holder.clone());
        builder.http1().timer(HeadTimer::new(socket.clone()));
        let unread_tracker = executor.unread_tracker();
        let reader = AuthorityFixer::new(TargetEscaper::new(MeteredReader {
            socket: socket.clone(),
            unread_tracker: unread_tracker.clone(),
        }));
        let stream = TokioIo::new(tokio::io::join(reader, socket.clone()));
        let service = LimitedService::new(service, executor.load(), unread_tracker.clone());
        let service = TowerToHyperService::new(service);
        let report_unread = || unread_tracker.as_deref().map_or(0, UnreadTracker::report);
        // The grant starts empty, and is resized to the connection's memory use after every poll.
        let empty_grant = |holder: &Holder| holder.memory().charge(Purpose::Connection, 0);
        let load = executor.load();
        let mut grant = holder.as_ref().map_or_else(Grant::default, empty_grant);
        let result = {
            let connection = pin!(builder.serve_connection_with_upgrades(stream, service));
            let connection = with_graceful_shutdown(connection, stop, holder.as_ref());
            let mut serving = pin!(socket.until_hangup(executor.serve(connection)));
            let with_accounting = pin!(poll_fn(|context| {
                let result = serving.as_mut().poll(context);
                grant.resize(load.bytes() + report_unread());
                result
            }));
            tokio::select! {
                biased;
                result = with_time_slices(with_accounting, TIME_SLICE) => result,
                () = wait_for_eviction(holder.as_ref()) => None,
            }
        };
        grant.shrink_to(load.idle_bytes() + report_unread());
        if let Some(Err(error)) = result {
            tracing::debug!("error" = %error, "a connection ended");
        }
        // After a WebSocket upgrade, another task owns the socket, but it still counts as a
        // connection. Wait until it is closed. The builder must be dropped first, because its timer
        // holds a clone of the socket.
        drop(builder);
        socket.closed().await;
    }
}

/// Configures HTTP for a connection. The defaults of `hyper` and `h2` protect a public web server
/// from hostile clients. Here they would close connections on which well-behaved clients have
/// thousands of calls in flight. Each constant documents the reason for its value.
fn builder(options: &Options, executor: StreamExecutor) -> auto::Builder<StreamExecutor> {
    let is_for_peers = options.stream_window_bytes >= PEER_STREAM_WINDOW_BYTES;
    let mut builder = auto::Builder::new(executor);
    builder
        .http1()
        // `ConnectionTask::serve` installs the timer for this timeout.
        .header_read_timeout(HEAD_TIMEOUT)
        // A client that half-closes the connection after its request still gets the response.
        .half_close(true);
    builder
        .http2()
        .timer(TokioTimer::new())
        // etcd does not send this header.
        .auto_date_header(false)
        .max_concurrent_streams(options.streams_limit())
        .max_frame_size(is_for_peers.then_some(PEER_FRAME_BYTES_MAX))
        .max_header_list_size(HEADERS_BYTES_MAX)
        .max_pending_accept_reset_streams(CANCELED_REQUESTS_MAX)
        // `h2` limits the stream resets that it sends over the lifetime of a connection, but
        // well-behaved clients cause some. If a request is rejected before it has fully arrived,
        // its stream is reset, and each remaining frame counts toward the limit.
        // `coalescing::BLOCKED_READ_BYTES_MAX` bounds the memory for resets instead.
        .max_local_error_reset_streams(None)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .initial_stream_window_size(options.stream_window_bytes)
        .keep_alive_interval(options.keepalive.interval)
        .keep_alive_timeout(options.keepalive.timeout);
    builder
}

/// Returns the number of additional file descriptors reserved for Raft log segments that are
/// retained for a slow peer. This is a sixteenth of the descriptors beyond the usual reserve. If
/// the process may open 65,536 files, that is enough for 32 GB of log.
#[must_use]
pub fn log_descriptors_reserved() -> u64 {
    (connections_max(DESCRIPTORS_RESERVED) as u64 / 16).min(16 << 10)
}

/// Returns the maximum number of connections that this process can accept while reserving
/// `descriptors_reserved` file descriptors for other uses.
#[must_use]
pub fn connections_max(descriptors_reserved: u64) -> usize {
    let descriptors = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
    let connections =
        descriptors.map_or(u64::MAX, |limit| limit.saturating_sub(descriptors_reserved));
    usize::try_from(connections).unwrap_or(usize::MAX).clamp(1, Semaphore::MAX_PERMITS)
}

#[cfg(test)]
mod tests;
