//! Limits the HTTP/2 requests that are in progress at the same time.
//!
//! By default, a connection can have any number of streams, as in etcd. Each takes a few kilobytes,
//! even if the client only opens it and never sends a message. So this module counts the requests
//! of all connections together, until their answers are sent. If there are too many, it refuses
//! further ones with the code 503, which gRPC clients read as `Unavailable`.
//!
//! A connection with few requests is always served. So one client that opens streams without end
//! does not lock the others out.
//!
//! Connections and their requests also count in the member's memory budget, if there is one. When
//! they take too much of it, further requests are refused with `ResourceExhausted`. So are the
//! requests of connections for which it has no room, except health checks and keep-alives.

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

use crate::unread::{RequestBody, Unread};

/// The default of [`Options::requests_max`](crate::Options::requests_max). A few clients that each
/// watch tens of thousands of keys, with a stream for each, stay below it.
pub(crate) const REQUESTS_MAX: usize = 250_000;

/// A connection with no more requests than these in progress is always served.
pub(crate) const FEW: usize = 1_000;

/// The resident memory of an idle connection: its task, and the used pages of HTTP/2's buffers.
const CONNECTION_BYTES: usize = 24 << 10;

/// Idle connections take at most this fraction of the memory for work.
const IDLE_DIVISOR: usize = 3;

/// The most connections of the kind [`Seat::Surplus`]. They take 6 MiB.
const SURPLUS_MAX: usize = 256;

/// The beginnings of the paths that are served although memory is short.
const VITAL_PATHS: [&str; 7] = [
    "/etcdserverpb.Lease/LeaseKeepAlive",
    "/grpc.health.v1.Health/",
    "/health",
    "/livez",
    "/metrics",
    "/readyz",
    "/v3/lease/keepalive",
];

/// The memory of a request in progress, without a long message.
const REQUEST_BYTES: usize = 6 << 10;

/// Requests are charged in groups of this size, so that most of them do not touch the budget. A
/// connection's first group is never refused.
const CHARGED_TOGETHER: usize = 16;

/// The requests in progress in all connections.
#[derive(Clone)]
pub(crate) struct Requests {
    count: Arc<AtomicUsize>,
    max: usize,
    memory: Option<Memory>,
    /// The free seats of each kind, in the order in which they are taken.
    seats: Vec<(Seat, Arc<Semaphore>)>,
    warning: Arc<Once>,
}

/// Where the memory of an idle connection comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Seat {
    /// From memory that the process may use beyond its budget.
    Spare,
    Charged,
    /// The budget has no room. The connection stays only to be told so, or to check the health.
    Surplus,
}

/// The requests in progress in one connection.
#[derive(Clone)]
pub(crate) struct Share(Arc<Counts>);

struct Counts {
    own: AtomicUsize,
    all: Requests,
    seat: Seat,
    _permit: Option<OwnedSemaphorePermit>,
}

/// Counts one request until this is dropped.
pub(crate) struct RequestPermit(Share);

impl Requests {
    pub(crate) fn new(max: usize) -> Self {
        Self {
            count: Arc::default(),
            max,
            memory: None,
            seats: Vec::new(),
            warning: Arc::new(Once::new()),
        }
    }

    /// Also limits connections and requests by this budget. Idle connections may take `spare_bytes`
    /// beyond it.
    pub(crate) fn within(self, memory: Option<Memory>, spare_bytes: usize) -> Self {
        let Some(memory) = memory else { return self };
        let seats = [
            (Seat::Spare, spare_bytes / CONNECTION_BYTES),
            (Seat::Charged, memory.shares().work / IDLE_DIVISOR / CONNECTION_BYTES),
            (Seat::Surplus, SURPLUS_MAX),
        ];
        let seats = seats.map(|(seat, count)| (seat, Arc::new(Semaphore::new(count)))).into();
        Self { memory: Some(memory), seats, ..self }
    }

    /// The share of a new connection; `None` if it must be closed at once.
    pub(crate) fn admit(&self) -> Option<Share> {
        let Some(memory) = &self.memory else { return Some(self.share()) };
        let (seat, permit) = self
            .seats
            .iter()
            .find_map(|(seat, free)| Some((*seat, Arc::clone(free).try_acquire_owned().ok()?)))?;
        if seat == Seat::Surplus {
            self.warning.call_once(|| {
                tracing::warn!(
                    "memory-limit" = memory.limit(),
                    "refusing further connections, because the memory limit has no room for them"
                );
            });
        }
        Some(self.seated(seat, Some(permit)))
    }

    /// The share of a connection that takes no seat.
    pub(crate) fn share(&self) -> Share {
        self.seated(Seat::Charged, None)
    }

    fn seated(&self, seat: Seat, permit: Option<OwnedSemaphorePermit>) -> Share {
        let (own, all) = (AtomicUsize::new(0), self.clone());
        Share(Arc::new(Counts { own, all, seat, _permit: permit }))
    }
}

impl Share {
    pub(crate) fn enter(&self) -> RequestPermit {
        let Self(counts) = self;
        counts.own.fetch_add(1, Ordering::Relaxed);
        counts.all.count.fetch_add(1, Ordering::Relaxed);
        RequestPermit(self.clone())
    }

    /// Whether the budget has no room for the connection, so that it must end soon.
    pub(crate) fn is_surplus(&self) -> bool {
        self.0.seat == Seat::Surplus
    }

    /// What the connection is charged without requests.
    pub(crate) fn idle_bytes(&self) -> usize {
        if self.0.seat == Seat::Spare { 0 } else { CONNECTION_BYTES }
    }

    /// The memory of the connection with its requests.
    pub(crate) fn bytes(&self) -> usize {
        let own = self.0.own.load(Ordering::Relaxed);
        self.idle_bytes() + (own - own % CHARGED_TOGETHER) * REQUEST_BYTES
    }

    /// The refusal of a request, if connections take too much of the budget. Connections with many
    /// requests are refused first.
    fn shortage<T>(&self, request: &Request<T>) -> Option<Exhausted> {
        let (memory, own) = (self.0.all.memory.as_ref()?, self.0.own.load(Ordering::Relaxed));
        if self.is_surplus() {
            let is_served = own <= CHARGED_TOGETHER && is_vital(request);
            return (!is_served).then(|| memory.refuse(Purpose::Connection, CONNECTION_BYTES));
        }
        let bytes_max = memory.shares().work / if own > FEW { 3 } else { 2 };
        let is_short = own > CHARGED_TOGETHER && memory.used(Purpose::Connection) > bytes_max;
        let is_refused = is_short && (own > FEW || !is_vital(request));
        is_refused.then(|| memory.refuse(Purpose::Connection, REQUEST_BYTES))
    }

    /// Whether there are too many requests, including the one that is about to be served.
    fn is_exceeded(&self) -> bool {
        let Self(counts) = self;
        counts.own.load(Ordering::Relaxed) > FEW
            && counts.all.count.load(Ordering::Relaxed) > counts.all.max
    }
}

impl Drop for RequestPermit {
    fn drop(&mut self) {
        let Self(Share(counts)) = self;
        counts.own.fetch_sub(1, Ordering::Relaxed);
        counts.all.count.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Refuses requests while too many are in progress.
#[derive(Clone)]
pub(crate) struct Limited<S> {
    service: S,
    share: Share,
    unread: Option<Arc<Unread>>,
}

impl<S> Limited<S> {
    pub(crate) fn new(service: S, share: Share, unread: Option<Arc<Unread>>) -> Self {
        Self { service, share, unread }
    }
}

impl<S, B> Service<Request<Incoming>> for Limited<S>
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
        if self.share.is_exceeded() {
            let mut refusal = Response::new(B::default());
            *refusal.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
            return Either::Left(ready(Ok(refusal)));
        }
        if let Some(why) = self.share.shortage(&request) {
            return Either::Left(ready(Ok(exhausted(&request, why))));
        }
        Either::Right(self.service.call(RequestBody::wrap(request, self.unread.clone())))
    }
}

/// Whether a request is a health check or a keep-alive. A websocket would outlive its seat.
fn is_vital<T>(request: &Request<T>) -> bool {
    VITAL_PATHS.iter().any(|path| request.uri().path().starts_with(path))
        && !request.headers().contains_key(UPGRADE)
}

/// The refusal of a request for which there is no memory, in the request's protocol.
fn exhausted<T, B: Default>(request: &Request<T>, why: Exhausted) -> Response<B> {
    const GRPC: &str = "application/grpc";
    const RESOURCE_EXHAUSTED: &str = "8";
    let mut refusal = Response::new(B::default());
    let content_type = request.headers().get(CONTENT_TYPE);
    if content_type.is_some_and(|value| value.as_bytes().starts_with(GRPC.as_bytes())) {
        let text = HeaderValue::from_str(&why.to_string()).expect("the text is ASCII");
        let headers = refusal.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(GRPC));
        headers.insert("grpc-status", HeaderValue::from_static(RESOURCE_EXHAUSTED));
        headers.insert("grpc-message", text);
    } else {
        *refusal.status_mut() = StatusCode::TOO_MANY_REQUESTS;
    }
    refusal
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_beyond_the_budget_are_refused_but_may_check_the_health() {
        let requests =
            Requests::new(usize::MAX).within(Some(Memory::new(512 << 20)), CONNECTION_BYTES);
        let mut shares: Vec<_> = std::iter::from_fn(|| requests.admit()).collect();
        assert_eq!((shares[0].bytes(), shares[1].bytes()), (0, CONNECTION_BYTES));
        assert_eq!(shares.iter().filter(|share| share.is_surplus()).count(), SURPLUS_MAX);
        let last = shares.pop().unwrap();
        let refuses = |path: &str| last.shortage(&Request::get(path).body(()).unwrap()).is_some();
        assert!(refuses("/etcdserverpb.KV/Put") && !refuses("/readyz"));
        shares.clear();
        assert!(!requests.admit().unwrap().is_surplus());
    }

    #[test]
    fn connections_with_many_requests_are_refused_first_when_memory_is_short() {
        let memory = Memory::new(512 << 20);
        let requests = Requests::new(usize::MAX).within(Some(memory.clone()), 0);
        let counts = [CHARGED_TOGETHER, FEW, FEW + 1];
        let shares = counts.map(|_| requests.share());
        let mut permits = Vec::new();
        for (share, count) in shares.iter().zip(counts) {
            permits.extend((0..count).map(|_| share.enter()));
        }
        let refused = |bytes| {
            let _charged = memory.charge(Purpose::Connection, bytes);
            shares.each_ref().map(|share| share.shortage(&Request::new(())).is_some())
        };
        let work = memory.shares().work;
        assert_eq!(refused(work / 3), [false, false, false]);
        assert_eq!(refused(work / 2), [false, false, true]);
        assert_eq!(refused(work), [false, true, true]);
        drop(permits);
        assert_eq!(shares[2].bytes(), CONNECTION_BYTES);
    }
}
