//! The gRPC connection to one member. It provides three kinds of call: unary, server-streaming and
//! bidirectional. `table.rs` builds every RPC of the client API on top of them.
//!
//! `Caller` is a request's context, such as its auth token and timeout. `Messages` is a boxed
//! stream. The type parameters `Q` and `A` are the request and response messages.
//!
//! A stream counts as open once the member has sent its response headers, which etcd sends with the
//! first response. Statuses from `tonic` are returned unchanged, because their error source shows
//! whether the request was sent.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::future::Fuse;
use futures_util::{FutureExt, Stream, StreamExt, stream};
use http::uri::PathAndQuery;
use prost::Message;
use proto::{Method, OwnMethod, Reason};
use services::{Caller, Messages};
use tokio::sync::oneshot;
use tonic::client::Grpc;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::Channel;
use tonic::{Request, Status, Streaming};
use tonic_prost::ProstCodec;

use crate::codec::{Encodable, UntypedCodec};

/// The connection to one member. It connects on first use, and reconnects after a failure.
pub(crate) struct MemberConnection {
    pub(crate) grpc: Grpc<Channel>,
    /// The maximum request size. It is checked here because `tonic` would report an oversized
    /// request as a broken connection.
    pub(crate) send_bytes_max: usize,
    /// Whether the client has other endpoints. If so, requests carry the failover header, which
    /// allows a member that cannot serve them to send the client to another endpoint.
    pub(crate) can_fail_over: bool,
}

impl MemberConnection {
    /// Makes a unary call.
    pub(crate) async fn unary<Q, A>(
        &self,
        method: impl RpcPath,
        caller: &Caller,
        message: Q,
    ) -> Result<A, Status>
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
    {
        check_length(&message, self.send_bytes_max)?;
        let response = self.unary_untyped(method.http_path(), caller, Box::new(message)).await?;
        A::decode(response).map_err(|error| Status::internal(error.to_string()))
    }

    /// The non-generic body of [`Self::unary`].
    async fn unary_untyped(
        &self,
        path: PathAndQuery,
        caller: &Caller,
        message: Box<dyn Encodable>,
    ) -> Result<Bytes, Status> {
        let request = self.build_request(caller, message)?;
        let mut grpc = self.ready_channel().await?;
        Ok(grpc.unary(request, path, UntypedCodec).await?.into_inner())
    }

    /// Makes a server-streaming call.
    pub(crate) async fn streaming<Q, A>(
        &self,
        method: Method,
        caller: &Caller,
        message: Q,
    ) -> Result<Messages<A>, Status>
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
    {
        check_length(&message, self.send_bytes_max)?;
        let request = self.build_request(caller, message)?;
        let mut grpc = self.ready_channel().await?;
        let codec = ProstCodec::<Q, A>::new();
        Ok(grpc.server_streaming(request, method.http_path(), codec).await?.into_inner().boxed())
    }

    /// Makes a bidirectional streaming call. An error in `requests` ends the call.
    pub(crate) async fn duplex<Q, A>(
        &self,
        method: Method,
        caller: &Caller,
        requests: Messages<Q>,
    ) -> Result<Messages<A>, Status>
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
    {
        let bytes_max = self.send_bytes_max;
        let check_request = move |item: Q| check_length(&item, bytes_max).map(|()| item);
        let requests = requests.map(move |item| item.and_then(check_request)).boxed();
        let (error_sender, error_receiver) = oneshot::channel();
        let mut error_receiver = error_receiver.fuse();
        let mut request = self
            .build_request(caller, RequestStream { requests, error_sender: Some(error_sender) })?;
        let metadata = request.metadata_mut();
        // Omit the failover header for an authenticated watch, unless the caller can resume it at
        // another member (`moves_streams`). A proxy cannot refresh its caller's token, so it may be
        // unable to reopen the stream elsewhere.
        if method == Method::WatchWatch && caller.token.is_some() && !caller.moves_streams {
            metadata.remove(proto::FAILOVER_HEADER);
        }
        // Resume points are unsolicited progress notifications, which let an idle watcher resume
        // from a recent revision.
        if caller.wants_resume_points {
            metadata.insert(proto::RESUME_POINTS_HEADER, MetadataValue::from_static("true"));
        }
        let mut grpc = self.ready_channel().await?;
        let opening = grpc.streaming(request, method.http_path(), ProstCodec::<Q, A>::new());
        let response = tokio::select! {
            biased;
            Ok(status) = &mut error_receiver => Err(status),
            response = opening => response,
        };
        Ok(until_request_error(response?.into_inner(), error_receiver))
    }

    /// Wraps `message` in a request with the caller's metadata, using the same header names as
    /// etcd's clients.
    fn build_request<M>(&self, caller: &Caller, message: M) -> Result<Request<M>, Status> {
        let mut request = Request::new(message);
        if let Some(token) = &caller.token {
            let invalid = || services::status(Reason::InvalidAuthToken);
            request.metadata_mut().insert("token", token_metadata(token).ok_or_else(invalid)?);
        }
        if caller.requires_leader {
            request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
        }
        if let Some(timeout) = caller.timeout {
            request.set_timeout(timeout);
        }
        if self.can_fail_over {
            request
                .metadata_mut()
                .insert(proto::FAILOVER_HEADER, MetadataValue::from_static("true"));
        }
        Ok(request)
    }

    async fn ready_channel(&self) -> Result<Grpc<Channel>, Status> {
        let mut grpc = self.grpc.clone();
        let ready = grpc.ready().await;
        ready.map_err(|error| Status::unknown(format!("Service was not ready: {error}")))?;
        Ok(grpc)
    }
}

/// Rejects an oversized request, with the same error message as Go's gRPC client.
fn check_length(message: &impl Message, bytes_max: usize) -> Result<(), Status> {
    let bytes = message.encoded_len();
    if bytes <= bytes_max {
        return Ok(());
    }
    let text = format!("trying to send message larger than max ({bytes} vs. {bytes_max})");
    Err(Status::resource_exhausted(text))
}

/// Converts an auth token to a metadata value. Returns `None` if it contains invalid characters.
pub(crate) fn token_metadata(token: &str) -> Option<MetadataValue<Ascii>> {
    let mut value = MetadataValue::<Ascii>::try_from(token).ok()?;
    // This hides the value in debug output, and excludes it from HPACK header compression.
    value.set_sensitive(true);
    Some(value)
}

/// An RPC method of either enum: `Method`, which has etcd's methods, or `OwnMethod`, which has most
/// of etcdd's extensions.
pub(crate) trait RpcPath: Send {
    /// Returns the HTTP/2 request path of the method.
    fn http_path(self) -> PathAndQuery;
}

impl RpcPath for Method {
    fn http_path(self) -> PathAndQuery {
        PathAndQuery::from_static(self.path())
    }
}

impl RpcPath for OwnMethod {
    fn http_path(self) -> PathAndQuery {
        PathAndQuery::from_static(self.path())
    }
}

/// The request half of a bidirectional call. The HTTP/2 connection task polls it.
struct RequestStream<Q> {
    requests: Messages<Q>,
    /// Forwards an error in `requests` to the response stream. `None` once it has done so.
    error_sender: Option<oneshot::Sender<Status>>,
}

impl<Q> Stream for RequestStream<Q> {
    type Item = Q;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Q>> {
        let Self { requests, error_sender } = self.get_mut();
        let Some(sender) = error_sender.as_mut() else { return Poll::Ready(None) };
        match requests.poll_next_unpin(context) {
            Poll::Ready(Some(Ok(request))) => Poll::Ready(Some(request)),
            Poll::Ready(Some(Err(status))) => {
                if let Some(sender) = error_sender.take() {
                    // Drop the error source, or the status would look like a failure of this
                    // connection. Sending fails only if the response stream was dropped.
                    drop(sender.send(Status::new(status.code(), status.message())));
                }
                Poll::Ready(None)
            }
            Poll::Ready(None) => Poll::Ready(None),
            // End the request stream when the response stream is dropped, because an HTTP/2 stream
            // is canceled only when neither direction is in use.
            Poll::Pending => sender.poll_closed(context).map(|()| None),
        }
    }
}

/// Yields `responses`, and ends with the request stream's error if there is one.
fn until_request_error<A: 'static>(
    responses: Streaming<A>,
    mut error_receiver: Fuse<oneshot::Receiver<Status>>,
) -> Messages<A> {
    let mut responses = Some(responses);
    Box::pin(stream::poll_fn(move |context| {
        if let Poll::Ready(Ok(status)) = error_receiver.poll_unpin(context) {
            return Poll::Ready(responses.take().map(|_| Err(status)));
        }
        let Some(open_responses) = &mut responses else { return Poll::Ready(None) };
        let next = open_responses.poll_next_unpin(context);
        if matches!(next, Poll::Ready(None | Some(Err(_)))) {
            responses = None;
        }
        next
    }))
}
