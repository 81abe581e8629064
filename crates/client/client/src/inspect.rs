//! Calls of the service `Inspect`. etcd rejects them with [`Code::Unimplemented`](crate::Code).

use proto::inspectpb::{TopRequest, TopResponse, UsageRequest, UsageResponse};

use crate::call::{send, with_deadline};
use crate::client::Client;
use crate::error::Error;
use crate::incoming::ResponseStream;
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
        self.call(request, send!(inspect.usage)).await
    }

    /// Starts periodic reports of one member's traffic. The client's timeout applies only to the
    /// start. Only etcdd answers this call.
    ///
    /// # Errors
    ///
    /// [`Error::Refused`], or a connection error or timeout, as in every call.
    pub async fn top(&self, request: TopRequest) -> Result<Top, Error> {
        let unlimited = self.with_timeout(None);
        let started = unlimited.call(request, send!(inspect.top));
        let reports = with_deadline(self.deadline(), started).await;
        Ok(Top(ResponseStream::new(reports.ok_or(Error::Deadline { last: None })??)))
    }
}

/// The reports of a member's traffic. The member counts until this value is dropped.
#[derive(Debug)]
pub struct Top(ResponseStream<TopResponse>);

impl Top {
    /// Waits for the next report.
    ///
    /// # Errors
    ///
    /// When the stream ends, because the member stops or the user loses the role `root`.
    pub async fn next(&mut self) -> Result<TopResponse, Error> {
        let report = self.0.message().await.map_err(|status| Error::from_status(&status))?;
        report.ok_or_else(|| Error::Transport { message: "the member closed the stream".into() })
    }
}
