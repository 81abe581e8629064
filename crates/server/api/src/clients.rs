//! The service for clients: gRPC calls and HTTP pages.

use std::convert::Infallible;
use std::panic::resume_unwind;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::Router;
use axum::body::HttpBody;
use axum::http::{Request, Response};
use bytes::Bytes;
use prost::Message;
use proto::Method;
use services::{Caller, Connection, PayloadKind, Traces, Unsent};
use tokio::task::spawn_blocking;
use tonic::server::Grpc;
use tonic::{Code, Status, Streaming};
use tonic_prost::ProstCodec;
use tower_service::Service as Tower;
use tracing::warn;

use crate::access::Access;
use crate::activity::{received, sent};
use crate::calls::{Streams, streams};
use crate::codec::Counted;
use crate::messages::Messages;
use crate::service::{Answers, Service};
use crate::unary::{self, Body};
use crate::{error, gate, http, words};

/// Serves gRPC over HTTP/2, and pages over HTTP of any version. Cheap to clone.
///
/// Each call is looked up in the table in `calls.rs`. A call with one message in each direction is
/// framed by `unary.rs`, and streams by the gRPC library.
#[derive(Clone)]
pub struct Clients {
    routes: Arc<Routes>,
    offer: ServedRequests,
    connection: Arc<Connection>,
}

/// Which requests are answered at an address.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ServedRequests {
    /// All requests.
    #[default]
    All,
    /// gRPC calls only.
    Calls,
    /// All requests except gRPC calls.
    Pages,
}

/// The future answer of a call.
type Answering = Pin<Box<dyn Future<Output = Result<Response<Body>, Status>> + Send>>;

/// Answers gRPC calls, and passes all other requests to the pages.
pub(crate) struct Routes {
    pub(crate) service: Service,
    /// Who may use pages and the JSON gateway.
    pub(crate) access: Access,
    /// Answers all requests that are neither calls of etcd's services nor for the JSON gateway.
    rest: Router,
}

impl Clients {
    pub(crate) fn new(service: Service, access: Access, rest: Router) -> Self {
        let routes = Arc::new(Routes { service, access, rest });
        Self { routes, offer: ServedRequests::All, connection: Arc::default() }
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

impl<B> Tower<Request<B>> for Clients
where
    B: HttpBody<Data = Bytes> + Send + 'static,
    B::Error: Into<axum::BoxError>,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let routes = Arc::clone(&self.routes);
        let is_call = gate::is_grpc(request.headers());
        let is_offered = match self.offer {
            ServedRequests::All => true,
            ServedRequests::Calls => is_call,
            ServedRequests::Pages => !is_call,
        };
        if !is_offered {
            let request = boxed(request);
            return Box::pin(async move { Ok(Body::other(http::not_found(request).await)) });
        }
        if !is_call {
            let (connection, request) = (Arc::clone(&self.connection), boxed(request));
            let page = async move { Ok(Body::other(routes.page(&connection, request).await)) };
            return Box::pin(page);
        }
        let Some(method) = Method::of(request.uri().path()) else {
            let request = boxed(request);
            return Box::pin(async move { Ok(Body::other(routes.other(request).await)) });
        };
        let mut caller = Caller::new(&self.connection, request.headers());
        // Each nested future would otherwise have room for the request until the call ends.
        let request = Box::new(request);
        Box::pin(async move { Ok(routes.answer(method, &mut caller, request).await) })
    }
}

/// Longer answers are encoded on a thread for blocking calls. An answer of this size takes a tenth
/// of a millisecond, in which other requests on the connection's thread wait.
const SHORT_BYTES_MAX: usize = 512 << 10;

/// Encodes an answer, on a thread for blocking calls if it is long.
pub(crate) async fn encoded(
    answer: impl Message + 'static,
    connection: &Arc<Connection>,
) -> Result<Response<Body>, Status> {
    let bytes = answer.encoded_len();
    // The answer counts while it waits for a thread. Otherwise reads that are faster than the
    // encoding would find room for any number of answers.
    let _unsent = Unsent::new(connection, PayloadKind::Answer, bytes);
    on_suitable_thread(bytes, move || unary::response(&answer)).await
}

/// Does the work for an answer of this size, on a thread for blocking calls if it is long. This
/// does not count as a long read. Long reads are refused when too many wait, but the request may
/// have been applied already.
pub(crate) async fn on_suitable_thread<T: Send + 'static>(
    answer_bytes: usize,
    work: impl FnOnce() -> Result<T, Status> + Send + 'static,
) -> Result<T, Status> {
    if answer_bytes <= SHORT_BYTES_MAX {
        return work();
    }
    spawn_blocking(work).await.unwrap_or_else(|ended| match ended.try_into_panic() {
        Ok(panic) => resume_unwind(panic),
        // The runtime is shutting down.
        Err(_) => Err(error::stopped()),
    })
}

impl Routes {
    /// Answers a request that is neither a call of etcd's services nor for the JSON gateway.
    pub(crate) async fn other(
        &self,
        request: Request<axum::body::Body>,
    ) -> axum::response::Response {
        self.rest.clone().call(request).await.unwrap_or_else(|never| match never {})
    }

    /// Answers a call, and logs a warning if that takes long. For a stream, only the time until it
    /// begins counts.
    pub(crate) async fn answer<B>(
        &self,
        method: Method,
        caller: &mut Caller,
        request: Box<Request<B>>,
    ) -> Response<Body>
    where
        B: HttpBody<Data = Bytes> + Send + 'static,
        B::Error: Into<axum::BoxError>,
    {
        let monitor = &self.service.monitor;
        let tracers = &self.service.tracers;
        caller.traces = Traces::begin(tracers, method, request.headers(), &caller.connection);
        let mut call = monitor.begin(method, request.headers(), caller.traces.clone());
        let admitted = gate::admit(method, caller, request.headers(), self.service.standing());
        let answer = match admitted {
            Ok(()) => {
                caller.connection.budget.to_send(PayloadKind::Answer).await;
                self.serve(method, caller, request).await
            }
            Err(status) => Err(status),
        };
        let took = call.began().elapsed();
        if took > self.service.options.slow_request {
            warn!(
                "time spent" = ?took,
                "remote" = caller.connection.address.map(tracing::field::display),
                "response type" = method.path(),
                "request stats"
            );
        }
        match answer {
            Ok(answer) if streams(method) == Streams::None => {
                let bytes = answer.body().message_bytes();
                monitor.sent(method, bytes);
                self.service.activity.count_client(&caller.connection, || sent(bytes));
                let answer = answer.map(|body| body.counted(&caller.connection));
                if !answer.body().is_whole() {
                    return answer.map(|body| body.monitored(call.kept(monitor)));
                }
                call.end(Code::Ok);
                answer
            }
            Ok(answer) => answer.map(|body| body.monitored(call.kept(monitor))),
            Err(status) => {
                call.end(status.code());
                Body::other(gate::refusal(status))
            }
        }
    }

    /// Reads the message of a request, and then checks the caller's permission. A client can delay
    /// the message for any time, so an earlier check could be outdated.
    pub(crate) async fn message<M, B>(
        &self,
        method: Method,
        caller: &Caller,
        request: Box<Request<B>>,
    ) -> Result<M, Status>
    where
        M: Message + Default,
        B: HttpBody<Data = Bytes>,
    {
        unary::check_encoding(request.headers())?;
        let bytes_max = self.service.options.message_bytes_max();
        let (message, bytes) =
            unary::request(request.into_body(), bytes_max, &caller.connection.budget).await?;
        self.service.monitor.received(method, bytes);
        self.service.activity.count_client(&caller.connection, || received(bytes));
        self.service.admit(method, caller).await?;
        Ok(message)
    }

    /// Answers one message with a stream.
    pub(crate) fn stream<M, A, B, F>(
        &self,
        method: Method,
        caller: &Caller,
        request: Request<B>,
        answer: impl FnOnce(M) -> F + Send + 'static,
    ) -> Answering
    where
        M: Message + Default + 'static,
        A: Message + 'static,
        B: HttpBody<Data = Bytes> + Send + 'static,
        B::Error: Into<axum::BoxError>,
        F: Future<Output = Result<Answers<A>, Status>> + Send + 'static,
    {
        let mut grpc = self.grpc(method, caller);
        let (answer, request) = (Handler(Some(answer)), boxed(request));
        Box::pin(async move { begun(grpc.server_streaming(answer, request).await) })
    }

    /// Answers a stream of messages with a stream.
    pub(crate) fn talk<M, A, B, F>(
        &self,
        method: Method,
        caller: &Caller,
        request: Request<B>,
        answer: impl FnOnce(Streaming<M>) -> F + Send + 'static,
    ) -> Answering
    where
        M: Message + Default + 'static,
        A: Message + 'static,
        B: HttpBody<Data = Bytes> + Send + 'static,
        B::Error: Into<axum::BoxError>,
        F: Future<Output = Result<Answers<A>, Status>> + Send + 'static,
    {
        let mut grpc = self.grpc(method, caller);
        let request = boxed(request).map(|body| Messages::new(body, &caller.connection));
        let answer = Handler(Some(answer));
        Box::pin(async move { begun(grpc.streaming(answer, request).await) })
    }

    fn grpc<A, M>(&self, method: Method, caller: &Caller) -> Grpc<Counted<ProstCodec<A, M>>>
    where
        A: Message + 'static,
        M: Message + Default + 'static,
    {
        let bytes_max = self.service.options.message_bytes_max();
        let codec = Counted::new(ProstCodec::default(), &self.service, method, caller);
        Grpc::new(codec).apply_max_message_size_config(Some(bytes_max), None)
    }
}

fn boxed<B>(request: Request<B>) -> Request<axum::body::Body>
where
    B: HttpBody<Data = Bytes> + Send + 'static,
    B::Error: Into<axum::BoxError>,
{
    request.map(axum::body::Body::new)
}

/// The response of a stream that the gRPC library has begun. If the library has refused the
/// request, the headers contain the status.
fn begun(response: Response<tonic::body::Body>) -> Result<Response<Body>, Status> {
    match Status::from_header_map(response.headers()) {
        Some(status) if status.code() != Code::Ok => Err(words::of_etcd(status)),
        _ => Ok(Body::other(response)),
    }
}

/// A handler that the gRPC library calls once.
struct Handler<F>(Option<F>);

impl<F, M, A, Fut> Tower<tonic::Request<M>> for Handler<F>
where
    F: FnOnce(M) -> Fut,
    Fut: Future<Output = Result<Answers<A>, Status>> + Send + 'static,
{
    type Response = tonic::Response<Answers<A>>;
    type Error = Status;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Status>> + Send>>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: tonic::Request<M>) -> Self::Future {
        let answer = self.0.take().expect("the library calls a handler once")(request.into_inner());
        Box::pin(async move { answer.await.map(tonic::Response::new) })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use futures_util::FutureExt;
    use proto::mvccpb::KeyValue;

    use super::*;

    #[test]
    fn answers_that_wait_for_their_encoding_take_room() {
        let runtime = tokio::runtime::Builder::new_current_thread().max_blocking_threads(1).build();
        runtime.expect("a runtime starts").block_on(async {
            let (release, released) = mpsc::channel::<()>();
            let busy = spawn_blocking(move || released.recv().is_err());
            let connection = Arc::<Connection>::default();
            let has_room =
                || connection.budget.to_send(PayloadKind::Answer).now_or_never().is_some();
            let answer = KeyValue { value: vec![0; 32 << 20].into(), ..KeyValue::default() };
            let mut encoding = Box::pin(encoded(answer, &connection));
            assert!((&mut encoding).now_or_never().is_none() && !has_room());
            drop(release);
            assert!(encoding.await.is_ok() && has_room());
            assert!(busy.await.is_ok_and(|was_released| was_released));
        });
    }
}
