//! Client methods for etcdd's `Inspect` service: key usage and live traffic. etcd rejects these
//! RPCs with [`Code::Unimplemented`](crate::Code).

use proto::inspectpb::{TopRequest, TopResponse, UsageRequest, UsageResponse};

use crate::call::{send, with_deadline};
use crate::client::Client;
use crate::error::Error;
use crate::incoming::ResponseStream;
use crate::keys::Keys;

impl Client {
    /// Returns the number and total size of `keys` at a revision; 0 means the latest. Only etcdd
    /// implements this RPC.
    ///
    /// # Errors
    ///
    /// Fails if the member rejects the request ([`Error::Refused`]), is unreachable, or times out.
    pub async fn usage(&self, keys: Keys, revision: i64) -> Result<UsageResponse, Error> {
        let request = UsageRequest { key: keys.key, range_end: keys.range_end, revision };
        self.call(request, send!(inspect.usage)).await
    }

    /// Starts a stream of periodic reports on one member's traffic. The client's timeout applies
    /// only to opening the stream. Only etcdd implements this RPC.
    ///
    /// # Errors
    ///
    /// Fails if the member rejects the request ([`Error::Refused`]), is unreachable, or times out.
    pub async fn top(&self, request: TopRequest) -> Result<Top, Error> {
        let client_without_timeout = self.with_timeout(None);
        let opening = client_without_timeout.call(request, send!(inspect.top));
        let reports = with_deadline(self.deadline(), opening).await;
        Ok(Top(ResponseStream::new(reports.ok_or(Error::Deadline { last: None })??)))
    }
}

/// A stream of traffic reports from one member. The member collects statistics until this value is
/// dropped.
#[derive(Debug)]
pub struct Top(ResponseStream<TopResponse>);

impl Top {
    /// Waits for the next report.
    ///
    /// # Errors
    ///
    /// Fails if the stream ends, because the member stops or the user loses the `root` role.
    pub async fn next(&mut self) -> Result<TopResponse, Error> {
        let report = self.0.message().await.map_err(|status| Error::from_status(&status))?;
        report.ok_or_else(|| Error::Transport { message: "the member closed the stream".into() })
    }
}
