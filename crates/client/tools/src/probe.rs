//! Finds out from its HTTP pages what answers at an endpoint. These pages need no login.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use hyper::StatusCode;
use proto::RELEASE_HEADER;

use crate::page;

/// A key of the v2 API that need not exist. A proxy may pass only the paths of keys.
const V2_PATH: &str = "/v2/keys/_etcdctl";

/// Whether members serve the v2 API. The later variants are the more certain ones.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
#[non_exhaustive]
pub enum V2Support {
    /// Each endpoint refuses connections.
    Unreachable,
    /// No endpoint has given an answer that decides it.
    Unknown,
    /// An endpoint lacks the API, and none that answers has it.
    Absent,
    /// An endpoint serves it.
    Served,
}

/// The release and the commit of etcdd at an endpoint; `None` for etcd, and for etcdd before 0.1.3.
///
/// # Errors
///
/// Why the page `/version` cannot be read in the time `within`.
pub async fn release(
    endpoint: &str,
    tls: Option<&tls::Settings>,
    within: Duration,
) -> Result<Option<String>, String> {
    let (head, _) = page::with_head(endpoint, "/version", tls, within).await?;
    if head.status != StatusCode::OK {
        return Err(format!("/version answers {}", head.status));
    }
    let release = head.headers.get(RELEASE_HEADER).and_then(|release| release.to_str().ok());
    Ok(release.map(str::to_owned))
}

/// Asks all endpoints at once whether they serve the v2 API.
pub async fn v2_support(
    endpoints: &[String],
    tls: Option<&tls::Settings>,
    within: Duration,
) -> V2Support {
    let pages = endpoints.iter().map(|endpoint| page::get(endpoint, V2_PATH, tls, within));
    let mut pages: FuturesUnordered<_> = pages.collect();
    let mut support = V2Support::Unreachable;
    while support != V2Support::Served
        && let Some(page) = pages.next().await
    {
        support = support.max(match page {
            Ok((_, text)) if text.contains("\"errorCode\"") || text.contains("\"action\"") => {
                V2Support::Served
            }
            Ok((StatusCode::NOT_FOUND, _)) => V2Support::Absent,
            Err(why) if why.contains("connection refused") => V2Support::Unreachable,
            Ok(_) | Err(_) => V2Support::Unknown,
        });
    }
    support
}
