//! Fragmented watches, in which the member splits large responses into smaller messages. Each has a
//! dedicated stream. They are meant for reading a long history with little memory.

use std::time::Duration;

use futures_util::{StreamExt, stream};
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse};
use tokio::sync::oneshot;
use tonic::Status;

use super::Watch;
use super::session::{cancel_error, receive};
use crate::client::Client;
use crate::error::{Error, strip_grpc_code};
use crate::incoming::{ResponseStream, keep_open};

/// The responses of one fragmented watch. Backpressure applies: the member sends them only as fast
/// as they are read. The watch ends when this value is dropped.
#[derive(Debug)]
pub struct Fragments {
    responses: ResponseStream<WatchResponse>,
    _keep_open: oneshot::Sender<()>,
}

impl Fragments {
    /// Returns the next response, which is at most about the member's maximum request size. If its
    /// `fragment` field is set, its last revision may continue in the next response.
    ///
    /// # Errors
    ///
    /// Fails if the member cancels the watch or the connection breaks.
    pub async fn next(&mut self) -> Result<WatchResponse, Error> {
        let response = receive(&mut self.responses).await?;
        if response.canceled { Err(cancel_error(&response)) } else { Ok(response) }
    }
}

impl Client {
    /// Creates a watch whose large responses arrive in fragments. Unlike [`Client::watch`], it does
    /// not resume when the connection breaks. The client's timeout does not apply.
    ///
    /// # Errors
    ///
    /// Fails if a member rejects the watch or no member is reachable.
    pub async fn watch_fragments(&self, watch: Watch) -> Result<Fragments, Error> {
        self.open_fragments(watch, None).await
    }

    /// Like [`watch_fragments`](Self::watch_fragments), but also requests a progress notification
    /// at this interval. A response without events means that the watch has delivered all changes
    /// up to its revision.
    ///
    /// # Errors
    ///
    /// Fails like [`watch_fragments`](Self::watch_fragments).
    pub async fn watch_fragments_with_progress(
        &self,
        watch: Watch,
        every: Duration,
    ) -> Result<Fragments, Error> {
        self.open_fragments(watch, Some(every)).await
    }

    async fn open_fragments(
        &self,
        watch: Watch,
        progress_every: Option<Duration>,
    ) -> Result<Fragments, Error> {
        let create = RequestUnion::CreateRequest(WatchCreateRequest { fragment: true, ..watch.0 });
        let request = WatchRequest { request_union: Some(create) };
        let client = self.with_timeout(None);
        let opening = client.call(request, |member, caller, request| async move {
            let progress_requests = stream::unfold((), move |()| async move {
                tokio::time::sleep(progress_every?).await;
                let request_union = Some(RequestUnion::ProgressRequest(WatchProgressRequest {}));
                Some((Ok(WatchRequest { request_union }), ()))
            });
            let (requests, _keep_open) =
                keep_open(stream::iter([Ok(request)]).chain(progress_requests.fuse()));
            let mut responses =
                ResponseStream::new(member.services.watch.watch(&caller, requests).await?);
            match responses.message().await? {
                // Convert the cancellation to a status, so that `call` retries with a new token if
                // the cause was an expired one.
                Some(first) if first.canceled => {
                    Err(Status::cancelled(strip_grpc_code(&first.cancel_reason)))
                }
                _ => Ok(Fragments { responses, _keep_open }),
            }
        });
        opening.await
    }
}
