//! The entry point for gRPC calls. Records metrics and traces, enforces size and memory limits, and
//! decodes requests before they are dispatched to [`Services`].

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::body::HttpBody;
use axum::http::{Request, Response, header};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use metrics::Page;
use port::{GrpcFrontEnd, Options, offload_if_large, parse_timeout, status_response};
use prost::Message;
use proto::etcdserverpb::WatchRequest;
use proto::{FAILOVER_HEADER, Method, OwnMethod, RESUME_POINTS_HEADER, spliced};
use services::{
    Caller, Connection, Failover, Messages, PayloadKind, RequestGrant, Services, Traces, Unsent,
    WatchChunk,
};
use tonic::codec::Codec;
use tonic::server::Grpc as TonicGrpc;
use tonic::{Code, Status, Streaming};
use tonic_prost::ProstCodec;
use tower_service::Service;

use crate::codec::{CountingCodec, StreamCounters};
use crate::compression::compress_response;
use crate::errors;
use crate::frames::WatchBody;
use crate::gzip::{decompress_request, is_gzip};
use crate::messages::{IncomingRequest, MeteredRequestBody};
use crate::monitor::CallMetrics;
use crate::slow::RequestStats;
use crate::table::{StreamingKind, streams};
use crate::unary::{self, GrpcBody};

/// Serves the gRPC calls of etcd's services. Cheap to clone.
///
/// Each call is looked up in the method table in `table.rs`. Unary calls are framed by `unary.rs`,
/// watch streams by `frames.rs`, and all other streams by tonic.
#[derive(Clone)]
pub struct Grpc(Arc<Dispatcher>);

/// A future that resolves to the response to a call.
type GrpcResponseFuture = Pin<Box<dyn Future<Output = Result<Response<GrpcBody>, Status>> + Send>>;

/// Passes calls to the services. Holds the state that all calls share.
pub(crate) struct Dispatcher {
    pub(crate) services: Services,
    options: Options,
    call_metrics: Arc<CallMetrics>,
}

impl Grpc {
    /// Creates a front end that serves `services`.
    #[must_use]
    pub fn new(services: Services, options: Options) -> Self {
        let call_metrics = Arc::new(CallMetrics::new(options.metrics));
        Self(Arc::new(Dispatcher { services, options, call_metrics }))
    }

    /// Returns the options that this front end was created with.
    #[must_use]
    pub fn options(&self) -> &Options {
        &self.0.options
    }

    /// Adds the gRPC call metrics to `page`.
    pub fn write_metrics(&self, page: &mut Page) {
        self.0.call_metrics.write_metrics(page);
    }

    /// Starts serving a call. This function is deliberately not generic, so that the code for all
    /// calls is compiled once in this crate, and not again in every crate that passes requests to
    /// it.
    #[inline(never)]
    fn start_call(
        &self,
        method: Method,
        connection: &Arc<Connection>,
        request: IncomingRequest,
    ) -> port::ResponseFuture<GrpcBody> {
        let dispatcher = Arc::clone(&self.0);
        let mut caller = Caller::new(connection, request.headers());
        self.with_gzip(connection, request, |request| {
            Box::pin(
                async move { Ok(dispatcher.serve_and_record(method, &mut caller, request).await) },
            )
        })
    }

    /// Runs `serve` on the decompressed request. As in etcd, the response is compressed if the
    /// request was.
    fn with_gzip(
        &self,
        connection: &Arc<Connection>,
        request: IncomingRequest,
        serve: impl FnOnce(IncomingRequest) -> port::ResponseFuture<GrpcBody>,
    ) -> port::ResponseFuture<GrpcBody> {
        if !is_gzip(request.headers()) {
            return serve(request);
        }
        let response =
            serve(decompress_request(request, connection, self.0.options.message_bytes_max));
        let connection = Arc::clone(connection);
        Box::pin(async move { Ok(compress_response(response.await?, connection)) })
    }
}

impl GrpcFrontEnd for Grpc {
    type Body = GrpcBody;

    fn serve<B>(
        &self,
        method: Method,
        connection: &Arc<Connection>,
        request: Request<B>,
    ) -> port::ResponseFuture<GrpcBody>
    where
        B: HttpBody<Data = Bytes> + Send + 'static,
        B::Error: Into<axum::BoxError>,
    {
        // Box the request, or each nested future would reserve space for it until the call ends.
        self.start_call(method, connection, Box::new(request.map(axum::body::Body::new)))
    }

    fn serve_extension(
        &self,
        method: OwnMethod,
        connection: &Arc<Connection>,
        request: Request<axum::body::Body>,
    ) -> port::ResponseFuture<GrpcBody> {
        let dispatcher = Arc::clone(&self.0);
        let caller = Caller::new(connection, request.headers());
        self.with_gzip(connection, Box::new(request), |request| {
            Box::pin(async move {
                let response = match unary::check_encoding(request.headers()) {
                    Ok(()) => dispatcher.serve_own(method, &caller, request).await,
                    Err(status) => Err(status),
                };
                Ok(response
                    .unwrap_or_else(|status| GrpcBody::from_response(status_response(status))))
            })
        })
    }
}

/// Encodes a response that is `bytes` long. A large response is encoded on the blocking pool.
pub(crate) async fn encode_response(
    bytes: usize,
    encode: impl FnOnce() -> Result<Response<GrpcBody>, Status> + Send + 'static,
    connection: &Arc<Connection>,
) -> Result<Response<GrpcBody>, Status> {
    // Count the response as unsent while it waits for a thread. Otherwise responses could pile up
    // without limit when reads are faster than encoding.
    let _unsent = Unsent::new(connection, PayloadKind::Answer, bytes);
    offload_if_large(bytes, encode).await
}

impl Dispatcher {
    /// Serves a call, records its metrics and traces, and logs a warning if it is slow. For a
    /// stream, only the time until it opens counts as slow.
    async fn serve_and_record(
        &self,
        method: Method,
        caller: &mut Caller,
        request: IncomingRequest,
    ) -> Response<GrpcBody> {
        let Self { options: Options { tracers, hooks, slow_request, .. }, call_metrics, .. } = self;
        caller.traces = Traces::begin(tracers, method, request.headers(), &caller.connection);
        let mut call = call_metrics.start_call(method, request.headers(), caller.traces.clone());
        caller.failover = Failover::of(request.headers());
        if matches!(method, Method::WatchWatch | Method::LeaseLeaseKeepAlive) {
            caller.moves_streams = request.headers().contains_key(FAILOVER_HEADER);
            caller.wants_resume_points = request.headers().contains_key(RESUME_POINTS_HEADER);
        }
        let mut admission = unary::check_encoding(request.headers())
            .and_then(|()| hooks.precheck(method, caller, request.headers()));
        // The timeout is also needed for a client that supports failover, because a member uses it
        // to distinguish a retry from a new call.
        let needs_timeout = self.options.reads_timeouts || caller.failover != Failover::Unknown;
        if needs_timeout && admission.is_ok() {
            admission = parse_timeout(request.headers()).map(|timeout| caller.timeout = timeout);
        }
        let mut stats = RequestStats::default();
        let response = match admission {
            Ok(()) => {
                // Apply backpressure: before a stream opens, wait until the connection is below its
                // limit on unsent responses. Other calls wait for that only after their request
                // message has been read, so that the message's memory is accounted for.
                if streams(method) != StreamingKind::None && method != Method::LeaseLeaseKeepAlive {
                    caller.connection.budget.to_send(PayloadKind::Answer).await;
                }
                self.serve(method, caller, request, &mut stats).await
            }
            Err(status) => Err(status),
        };
        let elapsed = call.started_at().elapsed();
        let payload_kind = stats.payload_kind();
        if elapsed > *slow_request {
            let bytes = response.as_ref().map_or(0, |response| response.body().message_bytes());
            stats.log(method, caller.connection.address, elapsed, bytes);
        }
        match response {
            Ok(response) if streams(method) == StreamingKind::None => {
                let bytes = response.body().message_bytes();
                call_metrics.record_sent(method, bytes);
                hooks.sent(&caller.connection, bytes);
                let response =
                    response.map(|body| body.count_as_unsent(&caller.connection, payload_kind));
                if !response.body().is_complete_message() {
                    return response.map(|body| body.with_call(call.into_owned(call_metrics)));
                }
                call.end(Code::Ok);
                response
            }
            Ok(response) => response.map(|body| body.with_call(call.into_owned(call_metrics))),
            Err(status) => {
                call.end(status.code());
                GrpcBody::from_response(status_response(status))
            }
        }
    }

    /// Reads the message of a unary request. Also returns a guard for the memory that is reserved
    /// for the message. The call keeps the guard until it has a response.
    pub(crate) async fn read_request<'a>(
        &self,
        caller: &'a Caller,
        request: IncomingRequest,
    ) -> Result<(Bytes, Option<RequestGrant<'a>>), Status> {
        let bytes_max = self.options.message_bytes_max;
        unary::read_message(request.into_body(), bytes_max, &caller.connection.budget).await
    }

    /// Decodes a request message, and records its size in the metrics.
    pub(crate) fn decode<M: Message + Default>(
        &self,
        method: Method,
        caller: &Caller,
        message: Bytes,
    ) -> Result<M, Status> {
        let bytes = message.len();
        let message = unary::decode(message)?;
        self.call_metrics.record_received(method, bytes);
        self.options.hooks.received(&caller.connection, bytes);
        Ok(message)
    }

    /// Serves a server-streaming call: one request, and a stream of responses.
    #[expect(clippy::boxed_local, reason = "the dispatcher has already boxed the request")]
    pub(crate) fn serve_server_stream<M, A, F>(
        &self,
        method: Method,
        caller: &Caller,
        request: IncomingRequest,
        open_stream: impl FnOnce(M) -> F + Send + 'static,
    ) -> GrpcResponseFuture
    where
        M: Message + Default + 'static,
        A: Message + 'static,
        F: Future<Output = Result<Messages<A>, Status>> + Send + 'static,
    {
        let mut grpc = self.tonic_server(method, caller);
        let open_stream = OneShotService(method, Some(open_stream));
        let request = *request;
        Box::pin(
            async move { check_stream_status(grpc.server_streaming(open_stream, request).await) },
        )
    }

    /// Serves a bidirectional streaming call.
    #[expect(clippy::boxed_local, reason = "the dispatcher has already boxed the request")]
    pub(crate) fn serve_bidi_stream<M, A, F>(
        &self,
        method: Method,
        caller: &Caller,
        request: IncomingRequest,
        open_stream: impl FnOnce(Messages<M>) -> F + Send + 'static,
    ) -> GrpcResponseFuture
    where
        M: Message + Default + 'static,
        A: Message + 'static,
        F: Future<Output = Result<Messages<A>, Status>> + Send + 'static,
    {
        let mut grpc = self.tonic_server(method, caller);
        let bytes_max = self.options.message_bytes_max;
        let request =
            request.map(|body| MeteredRequestBody::new(body, &caller.connection, bytes_max));
        let open_stream = OneShotService(
            method,
            Some(move |requests: Streaming<M>| open_stream(with_etcd_errors(requests))),
        );
        Box::pin(async move { check_stream_status(grpc.streaming(open_stream, request).await) })
    }

    /// Decodes the body of a watch call into a stream of requests.
    #[expect(clippy::boxed_local, reason = "the dispatcher has already boxed the request")]
    pub(crate) fn watch_requests(
        &self,
        method: Method,
        caller: &Caller,
        request: IncomingRequest,
    ) -> Result<Messages<WatchRequest>, Status> {
        let codec = ProstCodec::<spliced::WatchResponse, WatchRequest>::default();
        let decoder = CountingCodec::new(codec, self.stream_counters(method, caller)).decoder();
        let bytes_max = self.options.message_bytes_max;
        let body = MeteredRequestBody::new(request.into_body(), &caller.connection, bytes_max);
        Ok(with_etcd_errors(Streaming::new_request(decoder, body, None, Some(bytes_max))))
    }

    /// Builds the HTTP response that streams `chunks` to a watch client. Each [`WatchChunk`] is one
    /// chunk of a watch response. In the first chunk of a response, `begins` is the length of the
    /// whole response.
    pub(crate) fn watch_response(
        &self,
        method: Method,
        caller: &Caller,
        chunks: Messages<WatchChunk>,
    ) -> Response<GrpcBody> {
        let counters = self.stream_counters(method, caller);
        let counted = chunks.inspect_ok(move |chunk| {
            if let Some(bytes) = chunk.begins {
                counters.record_sent(bytes);
            }
        });
        let body = axum::body::Body::new(WatchBody::new(counted.boxed()));
        GrpcBody::from_response(([(header::CONTENT_TYPE, unary::GRPC_CONTENT_TYPE)], body))
    }

    fn stream_counters(&self, method: Method, caller: &Caller) -> StreamCounters {
        StreamCounters {
            call_metrics: Arc::clone(&self.call_metrics),
            hooks: Arc::clone(&self.options.hooks),
            connection: Arc::clone(&caller.connection),
            method,
        }
    }

    fn tonic_server<A, M>(
        &self,
        method: Method,
        caller: &Caller,
    ) -> TonicGrpc<CountingCodec<ProstCodec<A, M>>>
    where
        A: Message + 'static,
        M: Message + Default + 'static,
    {
        let bytes_max = self.options.message_bytes_max;
        let codec = CountingCodec::new(ProstCodec::default(), self.stream_counters(method, caller));
        TonicGrpc::new(codec).apply_max_message_size_config(Some(bytes_max), None)
    }
}

/// Wraps a request stream so that tonic's decoding errors have etcd's messages.
fn with_etcd_errors<M: Message + 'static>(requests: Streaming<M>) -> Messages<M> {
    requests.map_err(errors::to_etcd_status).boxed()
}

/// Converts tonic's response to a streaming call. If tonic rejected the request, the status is in
/// the headers, and is returned as an error.
fn check_stream_status(
    response: Response<tonic::body::Body>,
) -> Result<Response<GrpcBody>, Status> {
    match Status::from_header_map(response.headers()) {
        Some(status) if status.code() != Code::Ok => Err(errors::to_etcd_status(status)),
        _ => Ok(GrpcBody::from_response(response)),
    }
}

/// Adapts an `FnOnce` to the tower service that tonic expects. tonic calls it only once.
struct OneShotService<F>(Method, Option<F>);

impl<F, M, A, Fut> Service<tonic::Request<M>> for OneShotService<F>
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
        let opening =
            self.1.take().expect("tonic calls the service only once")(request.into_inner());
        let method = self.0;
        Box::pin(async move {
            let mut messages = opening.await?;
            // As in etcd, an error before the first chunk is sent as a trailers-only response.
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

    /// Rejects every put, with the caller's timeout as the error message.
    struct EchoTimeout;

    #[async_trait]
    impl Kv for EchoTimeout {
        async fn put(&self, caller: &Caller, _: PutRequest) -> Result<PutResponse, Status> {
            Err(Status::aborted(format!("{:?}", caller.timeout)))
        }
    }

    #[test]
    fn the_call_timeout_reaches_the_service_unless_disabled() {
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
            services.kv = Arc::new(EchoTimeout);
            let mut options = Options::new(100, watch::channel(false).1);
            options.reads_timeouts = reads_timeouts;
            let empty_message = axum::body::Body::from(vec![0_u8; unary::PREFIX_BYTES]);
            let request = Request::builder().header("grpc-timeout", timeout).body(empty_message);
            let request = request.expect("the request is valid");
            let grpc = Grpc::new(services, options);
            let response = grpc.serve(Method::KvPut, &Arc::default(), request);
            let Ok(response) = response.now_or_never().expect("the call completes at once");
            let status = Status::from_header_map(response.headers()).expect("the put must fail");
            assert_eq!(status.message(), text, "{timeout}");
        }
    }

    #[test]
    fn responses_waiting_to_be_encoded_count_toward_the_budget() {
        let runtime = tokio::runtime::Builder::new_current_thread().max_blocking_threads(1).build();
        runtime.expect("the runtime must start").block_on(async {
            let (release, released) = mpsc::channel::<()>();
            let busy = spawn_blocking(move || released.recv().is_err());
            let connection = Arc::<Connection>::default();
            let has_capacity =
                || connection.budget.to_send(PayloadKind::Answer).now_or_never().is_some();
            let record = KeyValue { value: vec![0; 32 << 20].into(), ..KeyValue::default() };
            let mut encoding = Box::pin(encode_response(
                record.encoded_len(),
                move || unary::response(&record),
                &connection,
            ));
            assert!((&mut encoding).now_or_never().is_none() && !has_capacity());
            drop(release);
            assert!(encoding.await.is_ok() && has_capacity());
            assert!(busy.await.is_ok_and(|was_released| was_released));
        });
    }
}
