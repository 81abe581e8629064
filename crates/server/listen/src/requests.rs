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
//! they take too much of it, further requests are refused with `ResourceExhausted`.

use std::convert::Infallible;
use std::future::{Ready, ready};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};

use budget::{Exhausted, Memory, Purpose};
use futures_util::future::Either;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{Request, Response, StatusCode};
use tower_service::Service;

/// The default of [`Options::requests_max`](crate::Options::requests_max). A few clients that each
/// watch tens of thousands of keys, with a stream for each, stay below it.
pub(crate) const REQUESTS_MAX: usize = 250_000;

/// A connection with no more requests than these in progress is always served.
pub(crate) const FEW: usize = 1_000;

/// The memory of an idle connection: the buffers of HTTP/2, and its task.
pub(crate) const CONNECTION_BYTES: usize = 32 << 10;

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
}

/// The requests in progress in one connection.
#[derive(Clone)]
pub(crate) struct Share(Arc<Counts>);

struct Counts {
    own: AtomicUsize,
    all: Requests,
}

/// Counts one request until this is dropped.
pub(crate) struct RequestPermit(Share);

impl Requests {
    pub(crate) fn new(max: usize) -> Self {
        Self { count: Arc::default(), max, memory: None }
    }

    /// Also limits the requests by this budget.
    pub(crate) fn within(self, memory: Option<Memory>) -> Self {
        Self { memory, ..self }
    }

    /// The share of a new connection.
    pub(crate) fn share(&self) -> Share {
        Share(Arc::new(Counts { own: AtomicUsize::new(0), all: self.clone() }))
    }
}

impl Share {
    pub(crate) fn enter(&self) -> RequestPermit {
        let Self(counts) = self;
        counts.own.fetch_add(1, Ordering::Relaxed);
        counts.all.count.fetch_add(1, Ordering::Relaxed);
        RequestPermit(self.clone())
    }

    /// The memory of the connection with its requests.
    pub(crate) fn bytes(&self) -> usize {
        let own = self.0.own.load(Ordering::Relaxed);
        CONNECTION_BYTES + (own - own % CHARGED_TOGETHER) * REQUEST_BYTES
    }

    /// The refusal of a request, if connections take too much of the budget. Connections with many
    /// requests are refused first.
    fn shortage(&self) -> Option<Exhausted> {
        let own = self.0.own.load(Ordering::Relaxed);
        let memory = self.0.all.memory.as_ref().filter(|_| own > CHARGED_TOGETHER)?;
        let bytes_max = memory.shares().work / if own > FEW { 3 } else { 2 };
        let is_short = memory.used(Purpose::Connection) > bytes_max;
        is_short.then(|| memory.refuse(Purpose::Connection, REQUEST_BYTES))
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
}

impl<S> Limited<S> {
    pub(crate) fn new(service: S, share: Share) -> Self {
        Self { service, share }
    }
}

impl<S, T, B> Service<Request<T>> for Limited<S>
where
    S: Service<Request<T>, Response = Response<B>, Error = Infallible>,
    B: Default,
{
    type Response = Response<B>;
    type Error = Infallible;
    type Future = Either<Ready<Result<Response<B>, Infallible>>, S::Future>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.service.poll_ready(context)
    }

    fn call(&mut self, request: Request<T>) -> Self::Future {
        if self.share.is_exceeded() {
            let mut refusal = Response::new(B::default());
            *refusal.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
            return Either::Left(ready(Ok(refusal)));
        }
        if let Some(why) = self.share.shortage() {
            return Either::Left(ready(Ok(exhausted(&request, why))));
        }
        Either::Right(self.service.call(request))
    }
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
    fn connections_with_many_requests_are_refused_first_when_memory_is_short() {
        let memory = Memory::new(512 << 20);
        let requests = Requests::new(usize::MAX).within(Some(memory.clone()));
        let counts = [CHARGED_TOGETHER, FEW, FEW + 1];
        let shares = counts.map(|_| requests.share());
        let mut permits = Vec::new();
        for (share, count) in shares.iter().zip(counts) {
            permits.extend((0..count).map(|_| share.enter()));
        }
        let refused = |bytes| {
            let _charged = memory.charge(Purpose::Connection, bytes);
            shares.each_ref().map(|share| share.shortage().is_some())
        };
        let work = memory.shares().work;
        assert_eq!(refused(work / 3), [false, false, false]);
        assert_eq!(refused(work / 2), [false, false, true]);
        assert_eq!(refused(work), [false, true, true]);
        drop(permits);
        assert_eq!(shares[2].bytes(), CONNECTION_BYTES);
    }
}
