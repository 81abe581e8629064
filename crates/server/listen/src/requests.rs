//! Limits the number of in-flight HTTP/2 requests, and the memory used by connections.
//!
//! By default, a connection can have any number of streams, as in etcd. Each stream takes a few
//! kilobytes, even if the client never sends a message on it. This module therefore counts the
//! requests of all connections together, until their responses are sent. Above the limit, it
//! rejects new requests with HTTP 503, which gRPC clients report as `Unavailable`.
//!
//! A connection with few requests is exempt from that limit, so one client that keeps opening
//! streams cannot lock out the others.
//!
//! Connections and their requests also count toward the member's memory budget, if there is one.
//! When they use too much of it, new requests are rejected with `ResourceExhausted`.

use std::convert::Infallible;
use std::future::{Ready, ready};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use budget::{Exhausted, Memory, Purpose};
use futures_util::future::Either;
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HeaderValue, UPGRADE};
use hyper::{Request, Response, StatusCode, Version};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tower_service::Service;

use crate::handshake::ClientInfo;
use crate::unread::{RequestBody, UnreadTracker};

/// The default for [`Options::requests_max`](crate::Options::requests_max). It allows several
/// clients to each watch tens of thousands of keys, with one stream per key.
pub(crate) const REQUESTS_MAX: usize = 250_000;

/// A connection with at most this many in-flight requests is exempt from the global request limit.
pub(crate) const GUARANTEED_REQUESTS: usize = 1_000;

/// The resident memory of an idle connection: its task, and the touched pages of its HTTP/2
/// buffers.
const CONNECTION_BYTES: usize = 24 << 10;

/// Idle connections may use at most a third of the budget's working memory.
const IDLE_MEMORY_DIVISOR: usize = 3;

/// The path prefixes that are still served under memory pressure.
const ESSENTIAL_PATHS: [&str; 7] = [
    "/etcdserverpb.Lease/LeaseKeepAlive",
    "/grpc.health.v1.Health/",
    "/health",
    "/livez",
    "/metrics",
    "/readyz",
    "/v3/lease/keepalive",
];

/// The memory of an in-flight request, excluding any large message.
const REQUEST_BYTES: usize = 6 << 10;

/// Requests are charged to the budget in batches of this many, so that most requests do not update
/// the budget. The first batch is never rejected for lack of memory.
const CHARGE_BATCH: usize = 16;

/// Tracks and limits the connections and in-flight requests of a server.
#[derive(Clone)]
pub(crate) struct RequestLimiter {
    /// The number of in-flight requests on all connections.
    count: Arc<AtomicUsize>,
    max: usize,
    memory: Option<Memory>,
    /// One permit for each further connection whose idle memory is not charged, because the process
    /// may use it beyond its budget.
    spare: Arc<Semaphore>,
    spare_connections: usize,
}

/// The client and the in-flight request count of one connection. Clones share them.
#[derive(Clone)]
pub(crate) struct ConnectionLoad(Arc<ConnectionCounters>);

struct ConnectionCounters {
    /// The HTTP/2 requests in flight. HTTP/1 requests are not counted.
    in_flight: AtomicUsize,
    has_had_request: AtomicBool,
    has_had_http1_request: AtomicBool,
    /// Set after the TLS handshake.
    client: OnceLock<ClientInfo>,
    limiter: RequestLimiter,
    spare_permit: Option<OwnedSemaphorePermit>,
}

/// A guard that counts one request as in flight until it is dropped.
pub(crate) struct RequestPermit(ConnectionLoad);

impl RequestLimiter {
    pub(crate) fn new(max: usize) -> Self {
        let spare = Arc::new(Semaphore::new(0));
        Self { count: Arc::default(), max, memory: None, spare, spare_connections: 0 }
    }

    /// Also limits requests by `memory`. Idle connections may use `spare_bytes` beyond that budget.
    pub(crate) fn with_memory_budget(self, memory: Option<Memory>, spare_bytes: usize) -> Self {
        let spare_connections = spare_bytes / CONNECTION_BYTES;
        Self {
            memory,
            spare: Arc::new(Semaphore::new(spare_connections)),
            spare_connections,
            ..self
        }
    }

    /// Returns how many connections fit into memory, or `None` if there is no memory budget.
    pub(crate) fn connections_max(&self) -> Option<usize> {
        let idle_bytes_max = self.memory.as_ref()?.shares().work / IDLE_MEMORY_DIVISOR;
        Some(self.spare_connections + idle_bytes_max / CONNECTION_BYTES)
    }

    /// Returns the counters for a new connection.
    pub(crate) fn new_connection(&self) -> ConnectionLoad {
        ConnectionLoad(Arc::new(ConnectionCounters {
            in_flight: AtomicUsize::new(0),
            has_had_request: AtomicBool::new(false),
            has_had_http1_request: AtomicBool::new(false),
            client: OnceLock::new(),
            limiter: self.clone(),
            spare_permit: Arc::clone(&self.spare).try_acquire_owned().ok(),
        }))
    }
}

impl ConnectionLoad {
    pub(crate) fn start_request(&self) -> RequestPermit {
        let Self(counters) = self;
        counters.in_flight.fetch_add(1, Ordering::Relaxed);
        counters.limiter.count.fetch_add(1, Ordering::Relaxed);
        RequestPermit(self.clone())
    }

    /// Records that a request has arrived, whether or not it is served.
    pub(crate) fn note_request(&self, version: Version) {
        self.0.has_had_request.store(true, Ordering::Relaxed);
        self.0.has_had_http1_request.store(version < Version::HTTP_2, Ordering::Relaxed);
    }

    pub(crate) fn has_had_request(&self) -> bool {
        self.0.has_had_request.load(Ordering::Relaxed)
    }

    /// Returns whether the connection is known to have no request in flight.
    pub(crate) fn is_idle(&self) -> bool {
        self.0.in_flight.load(Ordering::Relaxed) == 0
            && !self.0.has_had_http1_request.load(Ordering::Relaxed)
    }

    pub(crate) fn set_client(&self, client: &ClientInfo) {
        self.0.client.get_or_init(|| client.clone());
    }

    /// Returns the client, unless the TLS handshake is still in progress.
    pub(crate) fn client(&self) -> Option<&ClientInfo> {
        self.0.client.get()
    }

    /// Returns the bytes to charge for the connection when it has no requests.
    pub(crate) fn idle_bytes(&self) -> usize {
        if self.0.spare_permit.is_some() { 0 } else { CONNECTION_BYTES }
    }

    /// Returns the bytes to charge for the connection, including its in-flight requests.
    pub(crate) fn bytes(&self) -> usize {
        let in_flight = self.0.in_flight.load(Ordering::Relaxed);
        self.idle_bytes() + (in_flight - in_flight % CHARGE_BATCH) * REQUEST_BYTES
    }

    /// Returns an error for `request` if connections use too much of the memory budget. Connections
    /// with many in-flight requests are rejected first.
    fn check_memory<T>(&self, request: &Request<T>) -> Option<Exhausted> {
        let memory = self.0.limiter.memory.as_ref()?;
        let in_flight = self.0.in_flight.load(Ordering::Relaxed);
        let bytes_max = memory.shares().work / if in_flight > GUARANTEED_REQUESTS { 3 } else { 2 };
        let is_memory_low =
            in_flight > CHARGE_BATCH && memory.used(Purpose::Connection) > bytes_max;
        let is_refused =
            is_memory_low && (in_flight > GUARANTEED_REQUESTS || !is_essential(request));
        is_refused.then(|| memory.refuse(Purpose::Connection, REQUEST_BYTES))
    }

    /// Returns whether too many requests are in flight, counting the one about to be served.
    fn is_over_limit(&self) -> bool {
        let Self(counters) = self;
        counters.in_flight.load(Ordering::Relaxed) > GUARANTEED_REQUESTS
            && counters.limiter.count.load(Ordering::Relaxed) > counters.limiter.max
    }
}

impl Drop for RequestPermit {
    fn drop(&mut self) {
        let Self(ConnectionLoad(counters)) = self;
        counters.in_flight.fetch_sub(1, Ordering::Relaxed);
        counters.limiter.count.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A service wrapper that rejects requests while too many are in flight or memory is short.
#[derive(Clone)]
pub(crate) struct LimitedService<S> {
    service: S,
    load: ConnectionLoad,
    unread_tracker: Option<Arc<UnreadTracker>>,
}

impl<S> LimitedService<S> {
    pub(crate) fn new(
        service: S,
        load: ConnectionLoad,
        unread_tracker: Option<Arc<UnreadTracker>>,
    ) -> Self {
        Self { service, load, unread_tracker }
    }
}

impl<S, B> Service<Request<Incoming>> for LimitedService<S>
where
    S: Service<Request<RequestBody>, Response = Response<B>, Error = Infallible>,
    B: Default,
{
    type Response = Response<B>;
    type Error = Infallible;
    type Future = Either<Ready<Result<Response<B>, Infallible>>, S::Future>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.service.poll_ready(context)
    }

    fn call(&mut self, request: Request<Incoming>) -> Self::Future {
        self.load.note_request(request.version());
        let request = RequestBody::wrap(request, self.unread_tracker.clone());
        if self.load.is_over_limit() {
            let mut response = Response::new(B::default());
            *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
            return Either::Left(ready(Ok(response)));
        }
        if let Some(error) = self.load.check_memory(&request) {
            return Either::Left(ready(Ok(exhausted_response(&request, error))));
        }
        Either::Right(self.service.call(request))
    }
}

/// Returns whether a request is a health check or a lease keep-alive. WebSocket upgrades are
/// excluded, because a WebSocket would outlive the request.
fn is_essential<T>(request: &Request<T>) -> bool {
    ESSENTIAL_PATHS.iter().any(|path| request.uri().path().starts_with(path))
        && !request.headers().contains_key(UPGRADE)
}

/// Builds the response for a request that is rejected for lack of memory: `ResourceExhausted` for
/// gRPC, and otherwise HTTP 429.
fn exhausted_response<T, B: Default>(request: &Request<T>, error: Exhausted) -> Response<B> {
    const GRPC: &str = "application/grpc";
    const RESOURCE_EXHAUSTED: &str = "8";
    let mut response = Response::new(B::default());
    let content_type = request.headers().get(CONTENT_TYPE);
    if content_type.is_some_and(|value| value.as_bytes().starts_with(GRPC.as_bytes())) {
        let text = HeaderValue::from_str(&error.to_string()).expect("the text is ASCII");
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(GRPC));
        headers.insert("grpc-status", HeaderValue::from_static(RESOURCE_EXHAUSTED));
        headers.insert("grpc-message", text);
    } else {
        *response.status_mut() = StatusCode::TOO_MANY_REQUESTS;
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_are_charged_once_the_spare_memory_is_used() {
        let limiter = RequestLimiter::new(usize::MAX)
            .with_memory_budget(Some(Memory::new(512 << 20)), CONNECTION_BYTES);
        let loads = [(); 2].map(|()| limiter.new_connection());
        assert_eq!(loads.each_ref().map(ConnectionLoad::bytes), [0, CONNECTION_BYTES]);
        drop(loads);
        assert_eq!(limiter.new_connection().bytes(), 0);
    }

    #[test]
    fn the_busiest_connections_are_rejected_first_under_memory_pressure() {
        let memory = Memory::new(512 << 20);
        let limiter = RequestLimiter::new(usize::MAX).with_memory_budget(Some(memory.clone()), 0);
        let counts = [CHARGE_BATCH, GUARANTEED_REQUESTS, GUARANTEED_REQUESTS + 1];
        let loads = counts.map(|_| limiter.new_connection());
        let mut permits = Vec::new();
        for (load, count) in loads.iter().zip(counts) {
            permits.extend((0..count).map(|_| load.start_request()));
        }
        let rejections_at = |bytes| {
            let _charged = memory.charge(Purpose::Connection, bytes);
            loads.each_ref().map(|load| load.check_memory(&Request::new(())).is_some())
        };
        let work = memory.shares().work;
        assert_eq!(rejections_at(work / 3), [false, false, false]);
        assert_eq!(rejections_at(work / 2), [false, false, true]);
        assert_eq!(rejections_at(work), [false, true, true]);
        drop(permits);
        assert_eq!(loads[2].bytes(), CONNECTION_BYTES);
    }
}
