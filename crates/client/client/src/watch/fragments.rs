//! A watch with a stream of its own, for reading a long history with little memory.

use futures_util::stream;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use tonic::{Status, Streaming};

use super::Watch;
use super::session::{ending, receive};
use crate::call::Repeat;
use crate::client::Client;
use crate::error::{Error, description};

/// The responses of one watch. The member sends them only as fast as they are read. The watch ends
/// when this value is dropped.
#[derive(Debug)]
pub struct Fragments {
    answers: Streaming<WatchResponse>,
}

impl Fragments {
    /// The next response, which is at most about as large as the largest request that the member
    /// accepts. If its field `fragment` is set, its last revision may continue in the next one.
    ///
    /// # Errors
    ///
    /// When the member cancels the watch, or when the connection breaks.
    pub async fn next(&mut self) -> Result<WatchResponse, Error> {
        let answer = receive(&mut self.answers).await?;
        if answer.canceled { Err(ending(&answer)) } else { Ok(answer) }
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
        let create = RequestUnion::CreateRequest(WatchCreateRequest { fragment: true, ..watch.0 });
        // A watch continues after the last request of its stream.
        let requests = stream::iter([WatchRequest { request_union: Some(create) }]);
        let client = self.with_timeout(None);
        let answers = client.call(Repeat::Always, requests, |link, request| async move {
            let mut response = link.watch().watch(request).await?;
            match response.get_mut().message().await? {
                // As a status, the rejection of an expired token causes a retry with a new one.
                Some(first) if first.canceled => {
                    Err(Status::cancelled(description(&first.cancel_reason)))
                }
                _ => Ok(response),
            }
        });
        Ok(Fragments { answers: answers.await? })
    }
}
