//! Limits the HTTP/2 requests that are in progress at the same time.
//!
//! By default, a connection can have any number of streams, as in etcd. Each takes a few kilobytes,
//! even if the client only opens it and never sends a message. So this module counts the requests
//! of all connections together, until their answers are sent. If there are too many, it refuses
//! further ones with the code 503, which gRPC clients read as `Unavailable`.
//!
//! A connection with few requests is always served. So one client that opens streams without end
//! does not lock the others out.

use std::convert::Infallible;
use std::future::{Ready, ready};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};

use futures_util::future::Either;
use hyper::{Request, Response, StatusCode};
use tower_service::Service;

/// The default of [`Options::requests_max`](crate::Options::requests_max). A few clients that each
/// watch tens of thousands of keys, with a stream for each, stay below it.
pub(crate) const REQUESTS_MAX: usize = 250_000;

/// A connection with no more requests than these in progress is always served.
pub(crate) const FEW: usize = 1_000;

/// The requests in progress in all connections.
#[derive(Clone)]
pub(crate) struct Requests {
    count: Arc<AtomicUsize>,
    max: usize,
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
        Self { count: Arc::default(), max }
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
        Either::Right(self.service.call(request))
    }
}
