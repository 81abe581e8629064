//! Sends HTTP GET requests to a member's endpoints, such as `/metrics` and `/health`.

use std::error::Error;
use std::time::Duration;

use hyper::StatusCode;
use hyper::http::response::Parts;
use tls::{ConnectError, Connector, http1};
use tokio::time::timeout;
use urls::EndpointTarget;

use crate::QueryError;

/// The limit on a response body. `/metrics` is under 1 MiB, even with `--metrics=extensive`.
const BODY_BYTES_MAX: usize = 16 << 20;

/// Requests `path`, and returns the status code and the body. Fails after `time_limit`.
#[cfg_attr(
    not(any(feature = "checks", feature = "doctor", feature = "migrate")),
    expect(dead_code, reason = "`probe` needs only the headers")
)]
pub(crate) async fn get(
    endpoint: &str,
    path: &str,
    tls: Option<&tls::Settings>,
    time_limit: Duration,
) -> Result<(StatusCode, String), QueryError> {
    let (head, text) = get_with_head(endpoint, path, tls, time_limit)
        .await
        .map_err(|error| QueryError::Http(error.message))?;
    Ok((head.status, text))
}

/// Like [`get`], but also returns the headers, and fails with a typed error.
pub(crate) async fn get_with_head(
    endpoint: &str,
    path: &str,
    tls: Option<&tls::Settings>,
    time_limit: Duration,
) -> Result<(Parts, String), ConnectError> {
    let response = timeout(time_limit, fetch(endpoint, path, tls)).await;
    let response = response.unwrap_or_else(|elapsed| Err(elapsed.into()));
    response.map_err(|error| ConnectError::of(&*error))
}

async fn fetch(
    endpoint: &str,
    path: &str,
    tls: Option<&tls::Settings>,
) -> Result<(Parts, String), Box<dyn Error + Send + Sync>> {
    let EndpointTarget { uri, socket } = EndpointTarget::parse(endpoint, tls.is_some())?;
    let connector =
        Connector::new(&tls.cloned().unwrap_or_default(), &[]).with_proxy_of_environment();
    let response = http1::get(connector, (&uri, socket), path, BODY_BYTES_MAX).await?;
    let (head, body) = response.into_parts();
    Ok((head, String::from_utf8_lossy(&body).into_owned()))
}
