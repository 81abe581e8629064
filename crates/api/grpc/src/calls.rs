//! Counts, limits and decodes calls.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::body::HttpBody;
use axum::http::{Request, Response, header};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use metrics::Page;
use port::{Calls, Options, on_suitable_thread, status_response, timeout_of};
use prost::Message;
use proto::etcdserverpb::WatchRequest;
use proto::{FAILOVER_HEADER, Method, OwnMethod, RESUME_POINTS_HEADER, spliced};
use services::{
    Caller, Connection, Failover, Messages, PayloadKind, RequestGrant, Services, Traces, Unsent,
    WatchPiece,
};
use tonic::codec::Codec;
use tonic::server::Grpc as Library;
use tonic::{Code, Status, Streaming};
use tonic_prost::ProstCodec;
use tower_service::Service as Tower;

use crate::codec::{Counted, StreamCounts};
use crate::compression::packed;
use crate::frames::Frames;
use crate::gzip::{is_gzip, unpacked};
use crate::messages::{Incoming, RequestBody};
use crate::monitor::Monitor;
use crate::slow::Notes;
use crate::table::{Streams, streams};
use crate::unary::{self, Body};
use crate::words;

/// Answers the gRPC calls of etcd's services. Cheap to clone.
///
/// Each call is looked up in the table in `table.rs`. A call with one message in each direction is
/// framed by `unary.rs`, a stream of watchers by `frames.rs`, and others by the gRPC library.
#[derive(Clone)]
pub struct Grpc(Arc<Routes>);

/// The future answer of a call.
type Answering = Pin<Box<dyn Future<Output = Result<Response<Body>, Status>> + Send>>;

/// What all calls share.
pub(crate) struct Routes {
    pub(crate) services: Services,
    options: Options,
    monitor: Arc<Monitor>,
}

impl Grpc {
    /// The front end for these services.
    #[must_use]
    pub fn new(services: Services, options: Options) -> Self {
        let monitor = Arc::new(Monitor::new(options.metrics));
        Self(Arc::new(Routes { services, options, monitor }))
    }

    /// The options with which it was created.
    #[must_use]
    pub fn options(&self) -> &Options {
        &self.0.options
    }

    /// Adds the figures about calls to a page of metrics.
    pub fn show(&self, page: &mut Page) {
        self.0.monitor.show(page);
    }

    /// This function has no type parameter, so the code of all calls is compiled in this crate, and
    /// not again in each crate that passes requests to it.
    #[inline(never)]
    fn begin(
        &self,
        method: Method,
        connection: &Arc<Connection>,
        request: Incoming,
    ) -> port::Answering<Body> {
        let routes = Arc::clone(&self.0);
        let mut caller = Caller::new(connection, request.headers());
        self.with_gzip(connection, request, |request| {
            Box::pin(async move { Ok(routes.answer(method, &mut caller, request).await) })
        })
    }

    /// Hides the compression of a call from `answer`. As in etcd, a response is compressed if its
    /// request is.
    fn with_gzip(
        &self,
        connection: &Arc<Connection>,
        request: Incoming,
        answer: impl FnOnce(Incoming) -> port::Answering<Body>,
    ) -> port::Answering<Body> {
        if !is_gzip(request.headers()) {
            return answer(request);
        }
        let answering = answer(unpacked(request, connection, self.0.options.message_bytes_max));
        let connection = Arc::clone(connection);
        Box::pin(async move { Ok(packed(answering.await?, connection)) })
    }
}

impl Calls for Grpc {
    type Body = Body;

    fn answer<B>(
        &self,
        method: Method,
        connection: &Arc<Connection>,
        request: Request<B>,
    ) -> port::Answering<Body>
    where
        B: HttpBody<Data = Bytes> + Send + 'static,
        B::Error: Into<axum::BoxError>,
    {
        // Each nested future would otherwise have room for the request until the call ends.
        self.begin(method, connection, Box::new(request.map(axum::body::Body::new)))
    }

    fn answer_own(
        &self,
        method: OwnMethod,
        connection: &Arc<Connection>,
        request: Request<axum::body::Body>,
    ) -> port::Answering<Body> {
        let (routes, caller) = (Arc::clone(&self.0), Caller::new(connection, request.headers()));
        self.with_gzip(connection, Box::new(request), |request| {
            Box::pin(async move {
                let answer = match unary::check_encoding(request.headers()) {
                    Ok(()) => routes.serve_own(method, &caller, request).await,
                    Err(status) => Err(status),
                };
                Ok(answer.unwrap_or_else(|status| Body::other(status_response(status))))
            })
        })
    }
}

/// Encodes an answer of this length, on a thread for blocking calls if it is long.
pub(crate) async fn encoded(
    bytes: usize,
    encode: impl FnOnce() -> Result<Response<Body>, Status> + Send + 'static,
    connection: &Arc<Connection>,
) -> Result<Response<Body>, Status> {
    // The answer counts while it waits for a thread. Otherwise reads that are faster than the
    // encoding would find room for any number of answers.
    let _unsent = Unsent::new(connection, PayloadKind::Answer, bytes);
    on_suitable_thread(bytes, encode).await
}

impl Routes {
    /// Answers a call, and logs a warning if that takes long. For a stream, only the time until it
    /// begins counts.
    async fn answer(
        &self,
        method: Method,
        caller: &mut Caller,
        request: Incoming,
    ) -> Response<Body> {
        let Self { options: Options { tracers, hooks, slow_request, .. }, monitor, .. } = self;
        caller.traces = Traces::begin(tracers, method, request.headers(), &caller.connection);
        let mut call = monitor.begin(method, request.headers(), caller.traces.clone());
        caller.failover = Failover::of(request.headers());
        if matches!(method, Method::WatchWatch | Method::LeaseLeaseKeepAlive) {
            caller.moves_streams = request.headers().contains_key(FAILOVER_HEADER);
            caller.wants_resume_points = request.headers().contains_key(RESUME_POINTS_HEADER);
        }
        let mut admitted = unary::check_encoding(request.headers())
            .and_then(|()| hooks.precheck(method, caller, request.headers()));
        // A member tells a repeated call from a new one by its timeout.
        let needs_timeout = self.options.reads_timeouts || caller.failover != Failover::Unknown;
        if needs_timeout && admitted.is_ok() {
            admitted = timeout_of(request.headers()).map(|timeout| caller.timeout = timeout);
        }
        let mut notes = Notes::default();
        let answer = match admitted {
            Ok(()) => {
                // Other calls wait when their message has been read, so that it is counted.
                if streams(method) != Streams::None && method != Method::LeaseLeaseKeepAlive {
                    caller.connection.budget.to_send(PayloadKind::Answer).await;
                }
                self.serve(method, caller, request, &mut notes).await
            }
            Err(status) => Err(status),
        };
        let (took, payload) = (call.began().elapsed(), notes.payload());
        if took > *slow_request {
            let bytes = answer.as_ref().map_or(0, |answer| answer.body().message_bytes());
            notes.log(method, caller.connection.address, took, bytes);
        }
        match answer {
            Ok(answer) if streams(method) == Streams::None => {
                let bytes = answer.body().message_bytes();
                monitor.sent(method, bytes);
                hooks.sent(&caller.connection, bytes);
                let answer = answer.map(|body| body.counted(&caller.connection, payload));
                if !answer.body().is_whole() {
                    return answer.map(|body| body.monitored(call.kept(monitor)));
                }
                call.end(Code::Ok);
                answer
            }
            Ok(answer) => answer.map(|body| body.monitored(call.kept(monitor))),
            Err(status) => {
                call.end(status.code());
                Body::other(status_response(status))
            }
        }
    }

    /// Reads the message of a request. Also returns its memory, which the call keeps until it is
    /// answered.
    pub(crate) async fn read<'a>(
        &self,
        caller: &'a Caller,
        request: Incoming,
    ) -> Result<(Bytes, Option<RequestGrant<'a>>), Status> {
        let bytes_max = self.options.message_bytes_max;
        unary::request(request.into_body(), bytes_max, &caller.connection.budget).await
    }

    /// Decodes the message of a request, and counts it.
    pub(crate) fn decode<M: Message + Default>(
        &self,
        method: Method,
        caller: &Caller,
        message: Bytes,
    ) -> Result<M, Status> {
        let bytes = message.len();
        let message = unary::decode(message)?;
        self.monitor.received(method, bytes);
        self.options.hooks.received(&caller.connection, bytes);
        Ok(message)
    }

    /// Answers one message with a stream.
    pub(crate) fn stream<M, A, F>(
        &self,
        method: Method,
        caller: &Caller,
        request: Incoming,
        answer: impl FnOnce(M) -> F + Send + 'static,
    ) -> Answering
    where
        M: Message + Default + 'static,
        A: Message + 'static,
        F: Future<Output = Result<Messages<A>, Status>> + Send + 'static,
    {
        let mut grpc = self.grpc(method, caller);
        let (answer, request) = (Handler(method, Some(answer)), *request);
        Box::pin(async move { begun(grpc.server_streaming(answer, request).await) })
    }

    /// Answers a stream of messages with a stream.
    pub(crate) fn talk<M, A, F>(
        &self,
        method: Method,
        caller: &Caller,
        request: Incoming,
        answer: impl FnOnce(Messages<M>) -> F + Send + 'static,
    ) -> Answering
    where
        M: Message + Default + 'static,
        A: Message + 'static,
        F: Future<Output = Result<Messages<A>, Status>> + Send + 'static,
    {
        let mut grpc = self.grpc(method, caller);
        let request = request.map(|body| RequestBody::new(body, &caller.connection));
        let answer =
            Handler(method, Some(move |requests: Streaming<M>| answer(in_etcds_words(requests))));
        Box::pin(async move { begun(grpc.streaming(answer, request).await) })
    }

    /// The requests of a stream of watchers.
    pub(crate) fn watch_requests(
        &self,
        method: Method,
        caller: &Caller,
        request: Incoming,
    ) -> Result<Messages<WatchRequest>, Status> {
        let codec = ProstCodec::<spliced::WatchResponse, WatchRequest>::default();
        let decoder = Counted::new(codec, self.counts(method, caller)).decoder();
        let body = RequestBody::new(request.into_body(), &caller.connection);
        let bytes_max = Some(self.options.message_bytes_max);
        Ok(in_etcds_words(Streaming::new_request(decoder, body, None, bytes_max)))
    }

    /// The response that sends these pieces.
    pub(crate) fn watch_response(
        &self,
        method: Method,
        caller: &Caller,
        pieces: Messages<WatchPiece>,
    ) -> Response<Body> {
        let counts = self.counts(method, caller);
        let counted = pieces.inspect_ok(move |piece| {
            if let Some(bytes) = piece.begins {
                counts.sent(bytes);
            }
        });
        let body = axum::body::Body::new(Frames::new(counted.boxed()));
        Body::other(([(header::CONTENT_TYPE, unary::GRPC)], body))
    }

    fn counts(&self, method: Method, caller: &Caller) -> StreamCounts {
        StreamCounts {
            monitor: Arc::clone(&self.monitor),
            hooks: Arc::clone(&self.options.hooks),
            connection: Arc::clone(&caller.connection),
            method,
        }
    }

    fn grpc<A, M>(&self, method: Method, caller: &Caller) -> Library<Counted<ProstCodec<A, M>>>
    where
        A: Message + 'static,
        M: Message + Default + 'static,
    {
        let bytes_max = self.options.message_bytes_max;
        let codec = Counted::new(ProstCodec::default(), self.counts(method, caller));
        Library::new(codec).apply_max_message_size_config(Some(bytes_max), None)
    }
}

/// The same requests, with etcd's texts for those that the gRPC library cannot read.
fn in_etcds_words<M: Message + 'static>(requests: Streaming<M>) -> Messages<M> {
    requests.map_err(words::of_etcd).boxed()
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
struct Handler<F>(Method, Option<F>);

impl<F, M, A, Fut> Tower<tonic::Request<M>> for Handler<F>
where
    F: FnOnce(M) -> Fut,
    A: Send + 'static,
    Fut: Future<Output = Result<Messages<A>, Status>> + Send + 'static,
{
    type Response = tonic::Response<Messages<A>>;
    type Error = Status;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Status>> + Send>>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: tonic::Request<M>) -> Self::Future {
        let answer = self.1.take().expect("the library calls a handler once")(request.into_inner());
        let method = self.0;
        Box::pin(async move {
            let mut messages = answer.await?;
            // As in etcd, an error before the first chunk is a response without a body.
            if method == Method::KvRangeStream {
                messages = match messages.next().await {
                    Some(first) => stream::iter([Ok(first?)]).chain(messages).boxed(),
                    None => stream::empty().boxed(),
                };
            }
            Ok(tonic::Response::new(messages))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use futures_util::FutureExt;
    use proto::etcdserverpb::{PutRequest, PutResponse};
    use proto::mvccpb::KeyValue;
    use services::{Kv, async_trait};
    use tokio::sync::watch;
    use tokio::task::spawn_blocking;

    use super::*;

    /// Refuses each put, with the timeout of its caller as the text.
    struct Timeouts;

    #[async_trait]
    impl Kv for Timeouts {
        async fn put(&self, caller: &Caller, _: PutRequest) -> Result<PutResponse, Status> {
            Err(Status::aborted(format!("{:?}", caller.timeout)))
        }
    }

    #[test]
    fn the_implementation_gets_the_timeout_of_a_call_unless_it_is_turned_off() {
        for (reads_timeouts, timeout, text) in [
            (true, "", "None"),
            (true, "0n", "None"),
            (true, "250m", "Some(250ms)"),
            (true, "2M", "Some(120s)"),
            (true, "5x", "invalid grpc-timeout: 5x"),
            (false, "250m", "None"),
            (false, "5x", "None"),
        ] {
            let mut services = Services::default();
            services.kv = Arc::new(Timeouts);
            let mut options = Options::new(100, watch::channel(false).1);
            options.reads_timeouts = reads_timeouts;
            let empty_message = axum::body::Body::from(vec![0_u8; unary::PREFIX_BYTES]);
            let request = Request::builder().header("grpc-timeout", timeout).body(empty_message);
            let request = request.expect("it is a request");
            let calls = Grpc::new(services, options);
            let answer = calls.answer(Method::KvPut, &Arc::default(), request);
            let Ok(answer) = answer.now_or_never().expect("nothing waits");
            let status = Status::from_header_map(answer.headers()).expect("the put is refused");
            assert_eq!(status.message(), text, "{timeout}");
        }
    }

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
            let mut encoding = Box::pin(encoded(
                answer.encoded_len(),
                move || unary::response(&answer),
                &connection,
            ));
            assert!((&mut encoding).now_or_never().is_none() && !has_room());
            drop(release);
            assert!(encoding.await.is_ok() && has_room());
            assert!(busy.await.is_ok_and(|was_released| was_released));
        });
    }
}
