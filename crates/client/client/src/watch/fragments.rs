//! A watch with a stream of its own, for reading a long history with little memory.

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

/// The responses of one watch. The member sends them only as fast as they are read. The watch ends
/// when this value is dropped.
#[derive(Debug)]
pub struct Fragments {
    responses: ResponseStream<WatchResponse>,
    _keep_open: oneshot::Sender<()>,
}

impl Fragments {
    /// The next response, which is at most about as large as the largest request that the member
    /// accepts. If its field `fragment` is set, its last revision may continue in the next one.
    ///
    /// # Errors
    ///
    /// When the member cancels the watch, or when the connection breaks.
    pub async fn next(&mut self) -> Result<WatchResponse, Error> {
        let response = receive(&mut self.responses).await?;
        if response.canceled { Err(cancel_error(&response)) } else { Ok(response) }
    }
}

impl Client {
    /// Creates a watch whose large responses arrive in fragments. Unlike [`Client::watch`], it does
    /// not continue when the connection breaks. The client's timeout does not apply.
    ///
    /// # Errors
    ///
    /// When a member rejects the watch, or when no member is reachable.
    pub async fn watch_fragments(&self, watch: Watch) -> Result<Fragments, Error> {
        self.open_fragments(watch, None).await
    }

    /// Like [`watch_fragments`](Self::watch_fragments), and requests progress at this interval. A
    /// response without events means that the watch has delivered all changes up to its revision.
    ///
    /// # Errors
    ///
    /// As [`watch_fragments`](Self::watch_fragments).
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
        let opening = client.call(request, |link, caller, request| async move {
            let progress = stream::unfold((), move |()| async move {
                tokio::time::sleep(progress_every?).await;
                let request_union = Some(RequestUnion::ProgressRequest(WatchProgressRequest {}));
                Some((Ok(WatchRequest { request_union }), ()))
            });
            let (requests, _keep_open) =
                keep_open(stream::iter([Ok(request)]).chain(progress.fuse()));
            let mut responses =
                ResponseStream::new(link.services.watch.watch(&caller, requests).await?);
            match responses.message().await? {
                // As a status, the rejection of an expired token causes a retry with a new one.
                Some(first) if first.canceled => {
                    Err(Status::cancelled(strip_grpc_code(&first.cancel_reason)))
                }
                _ => Ok(Fragments { responses, _keep_open }),
            }
        });
        opening.await
    }
}
