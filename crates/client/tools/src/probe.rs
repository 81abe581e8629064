//! Finds out from its HTTP pages what answers at an endpoint. These pages need no login.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use hyper::StatusCode;
use proto::RELEASE_HEADER;
use tokio::time::{Instant, timeout_at};

use crate::QueryError;
use crate::http_client;

/// A key of the v2 API that need not exist. A proxy may pass only the paths of keys.
const V2_PATH: &str = "/v2/keys/_etcdctl";

/// How long the other endpoints may take after one has answered without the v2 API. A frozen member
/// delays each command by this time.
const GRACE_PERIOD: Duration = Duration::from_secs(1);

/// Whether members serve the v2 API. A later variant at one endpoint overrides an earlier one.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
#[non_exhaustive]
pub enum V2Support {
    /// Each endpoint refuses connections.
    Unreachable,
    /// An endpoint does not speak HTTP with these settings, or its answer decides nothing.
    Unknown,
    /// An endpoint has not answered in time.
    TimedOut,
    /// An endpoint lacks the API, and none that answers has it.
    Absent,
    /// An endpoint serves it.
    Served,
}

/// The release and the commit of etcdd at an endpoint; `None` for etcd, and for etcdd before 0.1.3.
///
/// # Errors
///
/// Why the page `/version` cannot be read in the time `timeout`.
pub async fn release(
    endpoint: &str,
    tls: Option<&tls::Settings>,
    timeout: Duration,
) -> Result<Option<String>, QueryError> {
    let (head, _) = http_client::get_with_head(endpoint, "/version", tls, timeout)
        .await
        .map_err(|error| QueryError::Http(error.message))?;
    if head.status != StatusCode::OK {
        return Err(QueryError::HttpStatus("/version", head.status));
    }
    let release = head.headers.get(RELEASE_HEADER).and_then(|release| release.to_str().ok());
    Ok(release.map(str::to_owned))
}

/// Asks all endpoints at once whether they serve the v2 API.
pub async fn v2_support(
    endpoints: &[String],
    tls: Option<&tls::Settings>,
    timeout: Duration,
) -> V2Support {
    let responses = endpoints
        .iter()
        .map(|endpoint| http_client::get_with_head(endpoint, V2_PATH, tls, Duration::MAX));
    let mut responses: FuturesUnordered<_> = responses.collect();
    let (mut support, mut deadline) = (V2Support::Unreachable, Instant::now() + timeout);
    loop {
        support = support.max(match timeout_at(deadline, responses.next()).await {
            Err(_) => return support.max(V2Support::TimedOut),
            Ok(None) => return support,
            Ok(Some(Ok((_, text))))
                if text.contains("\"errorCode\"") || text.contains("\"action\"") =>
            {
                return V2Support::Served;
            }
            Ok(Some(Ok((head, _)))) if head.status == StatusCode::NOT_FOUND => {
                deadline = deadline.min(Instant::now() + GRACE_PERIOD);
                V2Support::Absent
            }
            Ok(Some(Err(error))) if error.is_refused() => V2Support::Unreachable,
            Ok(Some(_)) => V2Support::Unknown,
        });
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    /// A stalled member may have the API, so it must not count as one that serves only gRPC.
    #[tokio::test]
    async fn an_unresponsive_member_is_reported_as_timed_out() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("there are free ports");
        let endpoint = listener.local_addr().expect("it is bound").to_string();
        let support = v2_support(&[endpoint], None, Duration::from_millis(50)).await;
        assert_eq!(support, V2Support::TimedOut);
    }
}
