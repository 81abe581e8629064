//! Reads an HTTP page of a member.

use std::error::Error;
use std::time::Duration;

use http_body_util::{BodyExt, Limited};
use hyper::client::conn::http1;
use hyper::http::response::Parts;
use hyper::{Request, StatusCode, Uri, header};
use tls::Connector;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tower_service::Service;
use urls::Target;

/// The page of metrics has less than 1 MiB, even with `--metrics=extensive`.
const PAGE_BYTES_MAX: usize = 16 << 20;

/// The status and the text of a page, or why it cannot be read in the time `within`.
pub(crate) async fn get(
    endpoint: &str,
    path: &str,
    tls: Option<&tls::Settings>,
    within: Duration,
) -> Result<(StatusCode, String), String> {
    let (head, text) = with_head(endpoint, path, tls, within).await?;
    Ok((head.status, text))
}

/// The same as [`get`], with the headers.
pub(crate) async fn with_head(
    endpoint: &str,
    path: &str,
    tls: Option<&tls::Settings>,
    within: Duration,
) -> Result<(Parts, String), String> {
    let page = timeout(within, fetch(endpoint, path, tls)).await;
    let page = page.unwrap_or_else(|elapsed| Err(elapsed.into()));
    page.map_err(|error| tls::innermost(&*error))
}

async fn fetch(
    endpoint: &str,
    path: &str,
    tls: Option<&tls::Settings>,
) -> Result<(Parts, String), Box<dyn Error + Send + Sync>> {
    let target = Target::parse(endpoint, tls.is_some())?;
    let mut connector =
        Connector::new(&tls.cloned().unwrap_or_default(), &[]).with_proxy_of_environment();
    if let Some(path) = target.socket {
        connector = connector.with_unix_socket(path);
    }
    let uri: Uri = target.uri.parse()?;
    let host = uri.authority().map_or("", |authority| authority.as_str());
    let request = Request::get(path).header(header::HOST, host).body(String::new())?;
    let (mut sender, connection) = http1::handshake(connector.call(uri).await?).await?;
    // Errors of the connection also reach the sender.
    let mut tasks = JoinSet::new();
    tasks.spawn(connection);
    let (head, body) = sender.send_request(request).await?.into_parts();
    let body = Limited::new(body, PAGE_BYTES_MAX).collect().await?.to_bytes();
    Ok((head, String::from_utf8_lossy(&body).into_owned()))
}
