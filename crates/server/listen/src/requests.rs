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
//! When they use too much of it, new requests are rejected with `ResourceExhausted`. On a
//! connection that does not fit in the budget, all requests are rejected except health checks and
//! lease keep-alives.

use std::convert::Infallible;
use std::future::{Ready, ready};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Once};
use std::task::{Context, Poll};

use budget::{Exhausted, Memory, Purpose};
use futures_util::future::Either;
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HeaderValue, UPGRADE};
use hyper::{Request, Response, StatusCode};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tower_service::Service;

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

/// The maximum number of [`ConnectionSlot::Overflow`] connections. Together they use 6 MiB.
const OVERFLOW_MAX: usize = 256;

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
/// the budget. Except on overflow connections, the first batch is never rejected for lack of
/// memory.
const CHARGE_BATCH: usize = 16;

/// Tracks and limits the connections and in-flight requests of a server.
#[derive(Clone)]
pub(crate) struct RequestLimiter {
    /// The number of in-flight requests on all connections.
    count: Arc<AtomicUsize>,
    max: usize,
    memory: Option<Memory>,
    /// The free connection slots of each kind. A new connection takes the first kind that has one.
    slots: Vec<(ConnectionSlot, Arc<Semaphore>)>,
    /// Ensures that the warning about overflow connections is logged only once.
    warning: Arc<Once>,
}

/// The kind of slot that a connection occupies, which determines how its idle memory is charged.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ConnectionSlot {
    /// Not charged, because the process may use this memory beyond its budget.
    Spare,
    /// Charged to the memory budget.
    Charged,
    /// Over budget. The connection stays open briefly. It serves health checks and lease
    /// keep-alives, and rejects all other requests.
    Overflow,
}

/// The slot and the in-flight request count of one connection. Clones share them.
#[derive(Clone)]
pub(crate) struct ConnectionLoad(Arc<ConnectionCounters>);

struct ConnectionCounters {
    in_flight: AtomicUsize,
    limiter: RequestLimiter,
    slot: ConnectionSlot,
    _permit: Option<OwnedSemaphorePermit>,
}

/// A guard that counts one request as in flight until it is dropped.
pub(crate) struct RequestPermit(ConnectionLoad);

impl RequestLimiter {
    pub(crate) fn new(max: usize) -> Self {
        Self {
            count: Arc::default(),
            max,
            memory: None,
            slots: Vec::new(),
            warning: Arc::new(Once::new()),
        }
    }

    /// Also limits connections and requests by `memory`. Idle connections may use `spare_bytes`
    /// beyond that budget.
    pub(crate) fn with_memory_budget(self, memory: Option<Memory>, spare_bytes: usize) -> Self {
        let Some(memory) = memory else { return self };
        let slots = [
            (ConnectionSlot::Spare, spare_bytes / CONNECTION_BYTES),
            (
                ConnectionSlot::Charged,
                memory.shares().work / IDLE_MEMORY_DIVISOR / CONNECTION_BYTES,
            ),
            (ConnectionSlot::Overflow, OVERFLOW_MAX),
        ];
        let slots = slots.map(|(slot, count)| (slot, Arc::new(Semaphore::new(count)))).into();
        Self { memory: Some(memory), slots, ..self }
    }

    /// Assigns a slot to a new connection. Returns `None` if no slot is free, in which case the
    /// connection must be closed immediately.
    pub(crate) fn admit(&self) -> Option<ConnectionLoad> {
        let Some(memory) = &self.memory else { return Some(self.load_without_slot()) };
        let (slot, permit) = self
            .slots
            .iter()
            .find_map(|(slot, free)| Some((*slot, Arc::clone(free).try_acquire_owned().ok()?)))?;
        if slot == ConnectionSlot::Overflow {
            self.warning.call_once(|| {
                tracing::warn!(
                    "memory-limit" = memory.limit(),
                    "refusing further connections, because the memory limit has no room for them"
                );
            });
        }
        Some(self.load_with_slot(slot, Some(permit)))
    }

    /// Returns the counters for a connection that does not occupy a slot.
    pub(crate) fn load_without_slot(&self) -> ConnectionLoad {
        self.load_with_slot(ConnectionSlot::Charged, None)
    }

    fn load_with_slot(
        &self,
        slot: ConnectionSlot,
        permit: Option<OwnedSemaphorePermit>,
    ) -> ConnectionLoad {
        let (in_flight, limiter) = (AtomicUsize::new(0), self.clone());
        ConnectionLoad(Arc::new(ConnectionCounters { in_flight, limiter, slot, _permit: permit }))
    }
}

impl ConnectionLoad {
    pub(crate) fn start_request(&self) -> RequestPermit {
        let Self(counters) = self;
        counters.in_flight.fetch_add(1, Ordering::Relaxed);
        counters.limiter.count.fetch_add(1, Ordering::Relaxed);
        RequestPermit(self.clone())
    }

    /// Returns whether the connection is over budget, and must be closed soon.
    pub(crate) fn is_overflow(&self) -> bool {
        self.0.slot == ConnectionSlot::Overflow
    }

    /// Returns the bytes to charge for the connection when it has no requests.
    pub(crate) fn idle_bytes(&self) -> usize {
        if self.0.slot == ConnectionSlot::Spare { 0 } else { CONNECTION_BYTES }
    }

    /// Returns the bytes to charge for the connection, including its in-flight requests.
    pub(crate) fn bytes(&self) -> usize {
        let in_flight = self.0.in_flight.load(Ordering::Relaxed);
        self.idle_bytes() + (in_flight - in_flight % CHARGE_BATCH) * REQUEST_BYTES
    }

    /// Returns an error for `request` if connections use too much of the memory budget. Connections
    /// with many in-flight requests are rejected first.
    fn check_memory<T>(&self, request: &Request<T>) -> Option<Exhausted> {
        let (memory, in_flight) =
            (self.0.limiter.memory.as_ref()?, self.0.in_flight.load(Ordering::Relaxed));
        if self.is_overflow() {
            let is_served = in_flight <= CHARGE_BATCH && is_essential(request);
            return (!is_served).then(|| memory.refuse(Purpose::Connection, CONNECTION_BYTES));
        }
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
        if self.load.is_over_limit() {
            let mut response = Response::new(B::default());
            *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
            return Either::Left(ready(Ok(response)));
        }
        if let Some(error) = self.load.check_memory(&request) {
            return Either::Left(ready(Ok(exhausted_response(&request, error))));
        }
        Either::Right(self.service.call(RequestBody::wrap(request, self.unread_tracker.clone())))
    }
}

/// Returns whether a request is a health check or a lease keep-alive. WebSocket upgrades are
/// excluded, because a WebSocket would outlive the connection's slot.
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
    fn connections_over_budget_are_rejected_except_for_health_checks() {
        let limiter = RequestLimiter::new(usize::MAX)
            .with_memory_budget(Some(Memory::new(512 << 20)), CONNECTION_BYTES);
        let mut loads: Vec<_> = std::iter::from_fn(|| limiter.admit()).collect();
        assert_eq!((loads[0].bytes(), loads[1].bytes()), (0, CONNECTION_BYTES));
        assert_eq!(loads.iter().filter(|load| load.is_overflow()).count(), OVERFLOW_MAX);
        let last = loads.pop().unwrap();
        let is_rejected =
            |path: &str| last.check_memory(&Request::get(path).body(()).unwrap()).is_some();
        assert!(is_rejected("/etcdserverpb.KV/Put") && !is_rejected("/readyz"));
        loads.clear();
        assert!(!limiter.admit().unwrap().is_overflow());
    }

    #[test]
    fn the_busiest_connections_are_rejected_first_under_memory_pressure() {
        let memory = Memory::new(512 << 20);
        let limiter = RequestLimiter::new(usize::MAX).with_memory_budget(Some(memory.clone()), 0);
        let counts = [CHARGE_BATCH, GUARANTEED_REQUESTS, GUARANTEED_REQUESTS + 1];
        let loads = counts.map(|_| limiter.load_without_slot());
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
