//! Probes a server's HTTP endpoints for its release and its v2 API support. No login is needed.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use hyper::StatusCode;
use proto::RELEASE_HEADER;
use tokio::time::{Instant, timeout_at};

use crate::QueryError;
use crate::http_client;

/// The v2 path to probe. The key need not exist. A key path is used because a proxy may forward no
/// other v2 paths.
const V2_PATH: &str = "/v2/keys/_etcdctl";

/// How long to wait for the other endpoints once one has responded without the v2 API. A hung
/// member delays each command by this long.
const GRACE_PERIOD: Duration = Duration::from_secs(1);

/// Whether the members serve the v2 API. If the endpoints give different results, the variant that
/// is declared last takes precedence.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
#[non_exhaustive]
pub enum V2Support {
    /// Every endpoint refuses connections.
    Unreachable,
    /// An endpoint does not speak HTTP with these settings, or its response is inconclusive.
    Unknown,
    /// An endpoint did not respond in time.
    TimedOut,
    /// An endpoint lacks the v2 API, and no responding endpoint has it.
    Absent,
    /// An endpoint serves the v2 API.
    Served,
}

/// Returns the etcdd release and commit at `endpoint`, or `None` for etcd.
///
/// # Errors
///
/// Returns an error message if `/version` cannot be read within `timeout`.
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

/// Probes all endpoints concurrently for the v2 API.
pub async fn v2_support(
    endpoints: &[String],
    tls: Option<&tls::Settings>,
    timeout: Duration,
) -> V2Support {
    let responses = endpoints
        .iter()
        .map(|endpoint| http_client::get_with_head(endpoint, V2_PATH, tls, Duration::MAX));
    let mut responses: FuturesUnordered<_> = responses.collect();
    let mut support = V2Support::Unreachable;
    let mut deadline = Instant::now() + timeout;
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

    /// A stalled member may have the v2 API, so it must not be mistaken for a gRPC-only member.
    #[tokio::test]
    async fn an_unresponsive_member_is_reported_as_timed_out() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a local port must be available");
        let endpoint = listener.local_addr().expect("the listener must be bound").to_string();
        let support = v2_support(&[endpoint], None, Duration::from_millis(50)).await;
        assert_eq!(support, V2Support::TimedOut);
    }
}
