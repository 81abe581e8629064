//! Passes each request of a client to the front end or the router that answers it.

use std::convert::Infallible;
use std::future::ready;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::body::{Body, HttpBody};
use axum::http::{Method as Verb, Request, Response, StatusCode, header};
use axum::response::IntoResponse;
use axum::{BoxError, Router};
use bytes::Bytes;
use futures_util::TryFutureExt;
use proto::{Method, OwnMethod};
use services::{Connection, async_trait};
use tower_service::Service;

use crate::access::Access;
use crate::pages::{no_call, not_found};
use crate::redirect::{cleaned, redirect, skip_body};
use crate::status::status_response;
use crate::words::{GRPC, is_grpc, unknown};

/// Serves gRPC over HTTP/2, and pages over HTTP of any version. Cheap to clone.
///
/// The gRPC front end is a type parameter, so that its requests and answers need no boxes.
#[derive(Clone)]
pub struct Port<C> {
    routes: Arc<Routes<C>>,
    offer: ServedRequests,
    connection: Arc<Connection>,
}

/// Which requests are answered at an address.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum ServedRequests {
    /// All requests.
    #[default]
    All,
    /// gRPC calls only.
    Calls,
    /// All requests except gRPC calls.
    Pages,
}

/// The future answer to a request.
pub type Answering<B> = Pin<Box<dyn Future<Output = Result<Response<B>, Infallible>> + Send>>;

/// The front end for the gRPC calls of etcd's services.
pub trait Calls: Clone + Send + Sync + 'static {
    /// The body of all answers of the port.
    type Body: From<Body> + 'static;

    /// Answers a call. A refusal is a response with a status.
    fn answer<B>(
        &self,
        method: Method,
        connection: &Arc<Connection>,
        request: Request<B>,
    ) -> Answering<Self::Body>
    where
        B: HttpBody<Data = Bytes> + Send + 'static,
        B::Error: Into<BoxError>;

    /// Answers a call of one of etcdd's later services. By default, the service is unknown.
    fn answer_own(
        &self,
        method: OwnMethod,
        _connection: &Arc<Connection>,
        _request: Request<Body>,
    ) -> Answering<Self::Body> {
        let response = status_response(unknown(method.path(), false));
        Box::pin(async move { Ok(response.map(Self::Body::from)) })
    }
}

/// Refuses all gRPC calls of etcd's services, as a server does that does not have them.
#[derive(Clone, Copy, Debug)]
pub struct NoCalls;

impl Calls for NoCalls {
    type Body = Body;

    fn answer<B>(&self, method: Method, _: &Arc<Connection>, _: Request<B>) -> Answering<Body>
    where
        B: HttpBody<Data = Bytes> + Send + 'static,
        B::Error: Into<BoxError>,
    {
        Box::pin(ready(Ok(status_response(unknown(method.path(), false)))))
    }
}

/// A front end for HTTP requests that are not gRPC calls.
#[async_trait]
pub trait FrontEnd: Send + Sync {
    /// Whether this front end answers a path. The path has no empty segments and no dots.
    fn has(&self, path: &str) -> bool;

    /// Whether the port adds the headers of CORS to the answers for these paths. Without them, a
    /// browser lets no page of another origin read an answer, or send a header of its own.
    fn allows_other_origins(&self) -> bool {
        true
    }

    /// Answers a request for such a path.
    async fn answer(&self, connection: &Arc<Connection>, request: Request<Body>) -> Response<Body>;
}

#[derive(Clone)]
struct Routes<C> {
    calls: C,
    access: Access,
    front_ends: Vec<Arc<dyn FrontEnd>>,
    /// Answers all requests that no front end answers.
    rest: Router,
}

impl<C: Calls> Port<C> {
    /// A port that has only this front end for gRPC calls.
    #[must_use]
    pub fn new(calls: C, access: Access) -> Self {
        let rest = Router::new().fallback(no_call);
        let routes = Arc::new(Routes { calls, access, front_ends: Vec::new(), rest });
        Self { routes, offer: ServedRequests::All, connection: Arc::default() }
    }

    /// Adds a front end. It takes precedence over later ones, and over all routers.
    #[must_use]
    pub fn with(mut self, front_end: impl FrontEnd + 'static) -> Self {
        Arc::make_mut(&mut self.routes).front_ends.push(Arc::new(front_end));
        self
    }

    /// Adds pages, or gRPC services that etcd does not have.
    ///
    /// # Panics
    ///
    /// When the router has a fallback, or the same path as an earlier router.
    #[must_use]
    pub fn with_router(mut self, router: Router) -> Self {
        let routes = Arc::make_mut(&mut self.routes);
        routes.rest = std::mem::take(&mut routes.rest).merge(router);
        self
    }

    /// The same service for an address with other requests.
    #[must_use]
    pub fn offering(&self, offer: ServedRequests) -> Self {
        Self { offer, ..self.clone() }
    }

    /// The same service for one connection.
    #[must_use]
    pub fn on(&self, connection: Connection) -> Self {
        Self { connection: Arc::new(connection), ..self.clone() }
    }
}

impl<C, B> Service<Request<B>> for Port<C>
where
    C: Calls,
    B: HttpBody<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    type Response = Response<C::Body>;
    type Error = Infallible;
    type Future = Answering<C::Body>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let kind = request.headers().get(header::CONTENT_TYPE);
        if kind.is_some_and(|kind| kind == GRPC) {
            return self.route(ServedRequests::Calls, request);
        }
        let Some(kind) = kind.filter(|_| is_grpc(request.headers())).cloned() else {
            return self.route(ServedRequests::Pages, request);
        };
        // grpc-go repeats the request's subtype, such as `+proto`.
        let answering = self.route(ServedRequests::Calls, request);
        Box::pin(answering.map_ok(|mut response| {
            if kind.as_bytes().get(GRPC.len()) == Some(&b'+') {
                response.headers_mut().insert(header::CONTENT_TYPE, kind);
            }
            response
        }))
    }
}

impl<C: Calls> Port<C> {
    fn route<B>(&self, kind: ServedRequests, request: Request<B>) -> Answering<C::Body>
    where
        B: HttpBody<Data = Bytes> + Send + 'static,
        B::Error: Into<BoxError>,
    {
        let is_call = kind == ServedRequests::Calls;
        let is_offered = self.offer == ServedRequests::All || self.offer == kind;
        if is_offered
            && is_call
            && let Some(method) = Method::of(request.uri().path())
        {
            return self.routes.calls.answer(method, &self.connection, request);
        }
        let (routes, connection) = (Arc::clone(&self.routes), Arc::clone(&self.connection));
        let request = request.map(Body::new);
        if let Some(method) = OwnMethod::of(request.uri().path()).filter(|_| is_offered && is_call)
        {
            return routes.calls.answer_own(method, &connection, request);
        }
        Box::pin(async move {
            let response = if !is_offered {
                not_found(request).await
            } else if is_call {
                let mut response = routes.other(request).await;
                // The router adds this header, which etcd does not send.
                response.headers_mut().remove(header::CONTENT_LENGTH);
                response
            } else {
                routes.page(&connection, request).await
            };
            Ok(response.map(<C::Body as From<Body>>::from))
        })
    }
}

impl<C: Calls> Routes<C> {
    /// Answers a request that is not a gRPC call.
    async fn page(&self, connection: &Arc<Connection>, request: Request<Body>) -> Response<Body> {
        if let Some(refusal) = self.access.refusal(connection, &request) {
            skip_body(request).await;
            return refusal;
        }
        let cors = self.access.cors(request.headers());
        let front_end = self.front_end(request.uri().path());
        let mut response = if request.method() == Verb::OPTIONS {
            // Browsers send this request first, to learn the headers below. As in etcd, its path
            // does not matter.
            skip_body(request).await;
            StatusCode::OK.into_response()
        } else if let Some(path) = cleaned(request.uri().path()) {
            redirect(request, &path).await
        } else if let Some(front_end) = front_end {
            front_end.answer(connection, request).await
        } else {
            self.other(request).await
        };
        if front_end.is_none_or(|front_end| front_end.allows_other_origins()) {
            response.headers_mut().extend(cors);
        }
        response
    }

    fn front_end(&self, path: &str) -> Option<&Arc<dyn FrontEnd>> {
        self.front_ends.iter().find(|front_end| front_end.has(path))
    }

    /// Answers a request that no front end answers.
    async fn other(&self, request: Request<Body>) -> Response<Body> {
        self.rest.clone().call(request).await.unwrap_or_else(|never| match never {})
    }
}

#[cfg(test)]
mod tests {
    use axum::routing::get;
    use futures_util::FutureExt;
    use tonic::Status;

    use super::*;

    struct Teapot;

    #[async_trait]
    impl FrontEnd for Teapot {
        fn has(&self, path: &str) -> bool {
            path.starts_with("/tea/")
        }

        async fn answer(&self, _: &Arc<Connection>, _: Request<Body>) -> Response<Body> {
            StatusCode::IM_A_TEAPOT.into_response()
        }
    }

    fn answer(path: &str, header: (&str, &str)) -> Response<Body> {
        let access = Access { hosts: ["a.example"].into_iter().collect(), ..Access::default() };
        let pages = Router::new().route("/page", get(async || "text"));
        let mut port = Port::new(NoCalls, access).with(Teapot).with_router(pages);
        let request = Request::get(path).header(header.0, header.1).body(Body::empty());
        let Ok(response) = port.call(request.unwrap()).now_or_never().expect("nothing waits");
        response
    }

    #[test]
    fn front_ends_and_routers_answer_after_the_checks_of_the_port() {
        for (path, code) in [("/tea/pot", 418), ("/page", 200), ("/tea//pot", 307), ("/x", 404)] {
            let response = answer(path, ("host", "a.example"));
            assert_eq!(response.status(), code, "{path}");
            assert_eq!(response.headers()["access-control-allow-origin"], "*");
            assert_eq!(answer(path, ("host", "b.example")).status(), 421, "{path}");
        }
    }

    #[test]
    fn a_port_without_the_grpc_front_end_refuses_calls() {
        let response = answer(Method::KvPut.path(), ("content-type", "application/grpc"));
        let status = Status::from_header_map(response.headers()).expect("it has a status");
        assert_eq!(status.message(), "unknown service etcdserverpb.KV");
    }
}
