//! Calls of the service `Inspect`. etcd rejects them with [`Code::Unimplemented`](crate::Code).

use proto::inspectpb::{TopRequest, TopResponse, UsageRequest, UsageResponse};
use tonic::Streaming;

use crate::call::{Repeat, before};
use crate::client::Client;
use crate::error::Error;
use crate::keys::Keys;

impl Client {
    /// The number of these keys and their size at a revision; 0 means the newest. Only etcdd
    /// answers this call.
    ///
    /// # Errors
    ///
    /// [`Error::Refused`], or a connection error or timeout, as in every call.
    pub async fn usage(&self, keys: Keys, revision: i64) -> Result<UsageResponse, Error> {
        let request = UsageRequest { key: keys.key, range_end: keys.range_end, revision };
        self.call(Repeat::Always, request, |link, request| async move {
            link.inspect().usage(request).await
        })
        .await
    }

    /// Starts periodic reports of one member's traffic. The client's timeout applies only to the
    /// start. Only etcdd answers this call.
    ///
    /// # Errors
    ///
    /// [`Error::Refused`], or a connection error or timeout, as in every call.
    pub async fn top(&self, request: TopRequest) -> Result<Top, Error> {
        let unlimited = self.with_timeout(None);
        let started = unlimited.call(Repeat::Always, request, |link, request| async move {
            link.inspect().top(request).await
        });
        before(self.deadline(), started).await.ok_or(Error::Deadline { last: None })?.map(Top)
    }
}

/// The reports of a member's traffic. The member counts until this value is dropped.
#[derive(Debug)]
pub struct Top(Streaming<TopResponse>);

impl Top {
    /// Waits for the next report.
    ///
    /// # Errors
    ///
    /// When the stream ends, because the member stops or the user loses the role `root`.
    pub async fn next(&mut self) -> Result<TopResponse, Error> {
        let report = self.0.message().await.map_err(|status| Error::of_status(&status))?;
        report.ok_or_else(|| Error::Transport { message: "the member closed the stream".into() })
    }
}
