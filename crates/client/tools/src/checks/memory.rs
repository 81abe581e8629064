//! Reads the resident memory of a member from its page `/metrics`.

use std::error::Error;
use std::time::Duration;

use http_body_util::{BodyExt, Limited};
use hyper::client::conn::http1;
use hyper::{Request, Uri, header};
use tls::Connector;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tower_service::Service;
use urls::Target;

use super::error::MemoryError;

/// The metric with the resident memory of a process.
pub const MEMORY_METRIC: &str = "process_resident_memory_bytes";

/// The page has less than 1 MiB, even with `--metrics=extensive`.
const PAGE_BYTES_MAX: usize = 16 << 20;

/// The resident memory of the member at an endpoint. The request can take the time `within`.
///
/// # Errors
///
/// If the page cannot be read, or if it has no number for [`MEMORY_METRIC`].
pub async fn resident_bytes(
    endpoint: &str,
    tls: Option<&tls::Settings>,
    within: Duration,
) -> Result<f64, MemoryError> {
    let page = timeout(within, fetch(endpoint, tls)).await;
    let page = page.unwrap_or_else(|elapsed| Err(elapsed.into()));
    let page = page.map_err(|error| MemoryError::Fetch(tls::innermost(&*error)))?;
    let value = page.lines().find_map(|line| line.strip_prefix(MEMORY_METRIC)?.strip_prefix(' '));
    let value = value.ok_or(MemoryError::Missing(MEMORY_METRIC))?;
    value.parse().map_err(|error| MemoryError::Parse(value.to_owned(), error))
}

async fn fetch(
    endpoint: &str,
    tls: Option<&tls::Settings>,
) -> Result<String, Box<dyn Error + Send + Sync>> {
    let target = Target::parse(endpoint, tls.is_some())?;
    let mut connector = Connector::new(&tls.cloned().unwrap_or_default(), &[]);
    if let Some(path) = target.socket {
        connector = connector.with_unix_socket(path);
    }
    let uri: Uri = target.uri.parse()?;
    let host = uri.authority().map_or("", |authority| authority.as_str());
    let request = Request::get("/metrics").header(header::HOST, host).body(String::new())?;
    let (mut sender, connection) = http1::handshake(connector.call(uri).await?).await?;
    // Errors of the connection also reach the sender.
    let mut tasks = JoinSet::new();
    tasks.spawn(connection);
    let body = Limited::new(sender.send_request(request).await?.into_body(), PAGE_BYTES_MAX);
    Ok(String::from_utf8_lossy(&body.collect().await?.to_bytes()).into_owned())
}
