//! Routes each request on a client port. gRPC calls go to the gRPC front end, and other requests to
//! the front end that serves their path, or else to an axum router.

use std::convert::Infallible;
use std::future::ready;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::body::{Body, HttpBody};
use axum::http::{Method as Verb, Request, Response, StatusCode, Version, header};
use axum::response::IntoResponse;
use axum::{BoxError, Router};
use bytes::Bytes;
use futures_util::TryFutureExt;
use proto::{Method, OwnMethod};
use services::{Connection, async_trait};
use tower_service::Service;

use crate::access::{Access, origin_rejection};
use crate::draining::serve_and_drain;
use crate::grpc_go::{GRPC_CONTENT_TYPE, is_grpc, unknown_method};
use crate::redirect::{normalized_path, redirect};
use crate::responses::{not_found, unknown_path};
use crate::status::status_response;

/// Serves gRPC over HTTP/2, and the other endpoints over any HTTP version. Cheap to clone.
///
/// The gRPC front end is a type parameter, so that its requests and responses need no boxing.
#[derive(Clone)]
pub struct Port<C> {
    routes: Arc<PortRoutes<C>>,
    served: ServedRequests,
    connection: Arc<Connection>,
}

/// The kinds of requests that a listen address serves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum ServedRequests {
    /// All requests.
    #[default]
    All,
    /// gRPC calls only.
    Grpc,
    /// All requests except gRPC calls.
    Http,
}

/// A future that resolves to the response to a request.
pub type ResponseFuture<B> = Pin<Box<dyn Future<Output = Result<Response<B>, Infallible>> + Send>>;

/// The front end for the gRPC calls of etcd's services.
pub trait GrpcFrontEnd: Clone + Send + Sync + 'static {
    /// The body type of all responses on the port.
    type Body: From<Body> + 'static;

    /// Serves a call. An error is returned as a response that carries a gRPC status.
    fn serve<B>(
        &self,
        method: Method,
        connection: &Arc<Connection>,
        request: Request<B>,
    ) -> ResponseFuture<Self::Body>
    where
        B: HttpBody<Data = Bytes> + Send + 'static,
        B::Error: Into<BoxError>;

    /// Serves a call to one of etcdd's extension services, which etcd does not have. [`OwnMethod`]
    /// lists their methods. The default reports the service as unknown.
    fn serve_extension(
        &self,
        method: OwnMethod,
        _connection: &Arc<Connection>,
        _request: Request<Body>,
    ) -> ResponseFuture<Self::Body> {
        let response = status_response(unknown_method(method.path(), false));
        Box::pin(async move { Ok(response.map(Self::Body::from)) })
    }
}

/// Rejects all gRPC calls to etcd's services as unimplemented.
#[derive(Clone, Copy, Debug)]
pub struct NoGrpc;

impl GrpcFrontEnd for NoGrpc {
    type Body = Body;

    fn serve<B>(&self, method: Method, _: &Arc<Connection>, _: Request<B>) -> ResponseFuture<Body>
    where
        B: HttpBody<Data = Bytes> + Send + 'static,
        B::Error: Into<BoxError>,
    {
        Box::pin(ready(Ok(status_response(unknown_method(method.path(), false)))))
    }
}

/// A front end for HTTP requests that are not gRPC calls.
#[async_trait]
pub trait FrontEnd: Send + Sync {
    /// Returns whether this front end serves `path`. A path with empty, `.` or `..` segments is
    /// redirected, and never reaches [`serve`](Self::serve).
    fn serves_path(&self, path: &str) -> bool;

    /// Returns whether the port adds CORS headers to this front end's responses. Without them, a
    /// browser does not let a page from another origin read a response or send custom headers.
    fn allows_other_origins(&self) -> bool {
        true
    }

    /// Returns whether this front end itself refuses the pages of all other origins, so that the
    /// port need not check the origin.
    fn checks_origins(&self) -> bool {
        false
    }

    /// Serves a request for one of this front end's paths. The port discards what is left of the
    /// request's body.
    async fn serve(&self, connection: &Arc<Connection>, request: Request<Body>) -> Response<Body>;
}

#[derive(Clone)]
struct PortRoutes<C> {
    grpc: C,
    access: Access,
    front_ends: Vec<Arc<dyn FrontEnd>>,
    /// Serves all requests that no front end claims.
    router: Router,
}

impl<C: GrpcFrontEnd> Port<C> {
    /// Creates a port with only a gRPC front end.
    #[must_use]
    pub fn new(grpc: C, access: Access) -> Self {
        let router = Router::new().fallback(unknown_path);
        let routes = Arc::new(PortRoutes { grpc, access, front_ends: Vec::new(), router });
        Self { routes, served: ServedRequests::All, connection: Arc::default() }
    }

    /// Adds a front end. It takes precedence over later ones, and over all routers.
    #[must_use]
    pub fn with_front_end(mut self, front_end: impl FrontEnd + 'static) -> Self {
        Arc::make_mut(&mut self.routes).front_ends.push(Arc::new(front_end));
        self
    }

    /// Adds HTTP endpoints, or gRPC services that etcd does not have. A request for an endpoint has
    /// its `Arc<Connection>` as an extension.
    ///
    /// # Panics
    ///
    /// Panics if the router has a fallback, or a path that an earlier router also has.
    #[must_use]
    pub fn with_router(mut self, router: Router) -> Self {
        let routes = Arc::make_mut(&mut self.routes);
        routes.router = std::mem::take(&mut routes.router).merge(router);
        self
    }

    /// Returns a copy of this service that serves only the given kinds of requests.
    #[must_use]
    pub fn serving_only(&self, served: ServedRequests) -> Self {
        Self { served, ..self.clone() }
    }

    /// Returns a copy of this service that is bound to one connection.
    #[must_use]
    pub fn for_connection(&self, connection: Connection) -> Self {
        Self { connection: Arc::new(connection), ..self.clone() }
    }
}

impl<C, B> Service<Request<B>> for Port<C>
where
    C: GrpcFrontEnd,
    B: HttpBody<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    type Response = Response<C::Body>;
    type Error = Infallible;
    type Future = ResponseFuture<C::Body>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let content_type = request.headers().get(header::CONTENT_TYPE);
        if content_type.is_some_and(|content_type| content_type == GRPC_CONTENT_TYPE) {
            return self.route(ServedRequests::Grpc, request);
        }
        let Some(content_type) = content_type.filter(|_| is_grpc(request.headers())).cloned()
        else {
            return self.route(ServedRequests::Http, request);
        };
        // Like grpc-go, echo the content subtype of the request, such as `+proto`.
        let future = self.route(ServedRequests::Grpc, request);
        Box::pin(future.map_ok(|mut response| {
            if content_type.as_bytes().get(GRPC_CONTENT_TYPE.len()) == Some(&b'+') {
                response.headers_mut().insert(header::CONTENT_TYPE, content_type);
            }
            response
        }))
    }
}

impl<C: GrpcFrontEnd> Port<C> {
    fn route<B>(&self, kind: ServedRequests, request: Request<B>) -> ResponseFuture<C::Body>
    where
        B: HttpBody<Data = Bytes> + Send + 'static,
        B::Error: Into<BoxError>,
    {
        // Browsers use HTTP/2 only with TLS, so a call that gets past CORS by DNS rebinding arrives
        // over HTTP/1. It is refused like any other request of that page.
        let is_grpc_call = kind == ServedRequests::Grpc
            && (request.version() >= Version::HTTP_2
                || !self.routes.access.refuses_origin(&request));
        let is_served = self.served == ServedRequests::All || self.served == kind;
        if is_served
            && is_grpc_call
            && let Some(method) = Method::of(request.uri().path())
        {
            return self.routes.grpc.serve(method, &self.connection, request);
        }
        let routes = Arc::clone(&self.routes);
        let connection = Arc::clone(&self.connection);
        let request = request.map(Body::new);
        if let Some(method) =
            OwnMethod::of(request.uri().path()).filter(|_| is_served && is_grpc_call)
        {
            return routes.grpc.serve_extension(method, &connection, request);
        }
        Box::pin(async move {
            let response = if !is_served {
                not_found(request).await
            } else if is_grpc_call {
                let mut response = routes.serve_with_router(request).await;
                // The router adds this header, which etcd does not send.
                response.headers_mut().remove(header::CONTENT_LENGTH);
                response
            } else {
                serve_and_drain(request, |request| routes.serve_http(&connection, request)).await
            };
            Ok(response.map(<C::Body as From<Body>>::from))
        })
    }
}

impl<C: GrpcFrontEnd> PortRoutes<C> {
    /// Serves a request that is not a gRPC call.
    async fn serve_http(
        &self,
        connection: &Arc<Connection>,
        mut request: Request<Body>,
    ) -> Response<Body> {
        if let Some(rejection) = self.access.host_rejection(connection, &request) {
            return rejection;
        }
        let front_end = self.front_end(request.uri().path());
        if !front_end.is_some_and(|front_end| front_end.checks_origins())
            && self.access.refuses_origin(&request)
        {
            return origin_rejection();
        }
        let cors = self.access.cors_headers(request.headers());
        let mut response = if request.method() == Verb::OPTIONS {
            // This is a CORS preflight request, which needs only the headers added below. As in
            // etcd, the path is ignored.
            StatusCode::OK.into_response()
        } else if let Some(path) = normalized_path(request.uri().path()) {
            redirect(request, &path).await
        } else if let Some(front_end) = front_end {
            front_end.serve(connection, request).await
        } else {
            request.extensions_mut().insert(Arc::clone(connection));
            self.serve_with_router(request).await
        };
        if front_end.is_none_or(|front_end| front_end.allows_other_origins()) {
            response.headers_mut().extend(cors);
        }
        response
    }

    fn front_end(&self, path: &str) -> Option<&Arc<dyn FrontEnd>> {
        self.front_ends.iter().find(|front_end| front_end.serves_path(path))
    }

    /// Serves a request that no front end claims.
    async fn serve_with_router(&self, request: Request<Body>) -> Response<Body> {
        self.router.clone().call(request).await.unwrap_or_else(|never| match never {})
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
        fn serves_path(&self, path: &str) -> bool {
            path.starts_with("/tea/")
        }

        async fn serve(&self, _: &Arc<Connection>, _: Request<Body>) -> Response<Body> {
            StatusCode::IM_A_TEAPOT.into_response()
        }
    }

    fn send_request(path: &str, header: (&str, &str)) -> Response<Body> {
        let access = Access { hosts: ["a.example"].into_iter().collect(), ..Access::default() };
        let endpoints = Router::new().route("/page", get(async || "text"));
        let mut port = Port::new(NoGrpc, access).with_front_end(Teapot).with_router(endpoints);
        let request = Request::get(path).header(header.0, header.1).body(Body::empty());
        let Ok(response) = port
            .call(request.unwrap())
            .now_or_never()
            .expect("the response should be ready immediately");
        response
    }

    #[test]
    fn access_checks_run_before_front_ends_and_routers() {
        for (path, code) in [("/tea/pot", 418), ("/page", 200), ("/tea//pot", 307), ("/x", 404)] {
            let response = send_request(path, ("host", "a.example"));
            assert_eq!(response.status(), code, "{path}");
            assert!(!response.headers().contains_key("access-control-allow-origin"));
            assert_eq!(send_request(path, ("host", "b.example")).status(), 421, "{path}");
        }
    }

    #[test]
    fn other_origins_reach_no_front_end_router_or_grpc_service() {
        let mut port = Port::new(NoGrpc, Access::default()).with_front_end(Teapot);
        for (path, content_type) in [
            ("/tea/pot", "text/plain"),
            ("/x", "text/plain"),
            (Method::KvPut.path(), "application/grpc"),
        ] {
            let request = Request::post(path).header("content-type", content_type);
            let request = request.header("origin", "https://page.example").body(Body::empty());
            let Ok(response) = port.call(request.unwrap()).now_or_never().unwrap();
            assert_eq!(response.status(), StatusCode::FORBIDDEN, "{path}");
        }
    }

    #[test]
    fn a_port_without_a_grpc_front_end_rejects_grpc_calls() {
        let response = send_request(Method::KvPut.path(), ("content-type", "application/grpc"));
        let status = Status::from_header_map(response.headers())
            .expect("the response should have a gRPC status");
        assert_eq!(status.message(), "unknown service etcdserverpb.KV");
    }
}
