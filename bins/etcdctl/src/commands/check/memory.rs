//! Reads the resident memory of a member from its page `/metrics`.

use std::error::Error;

use http_body_util::{BodyExt, Limited};
use hyper::client::conn::http1;
use hyper::{Request, Uri, header};
use tls::Connector;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tower_service::Service;
use urls::Target;

use crate::global::Settings;

pub(super) const METRIC: &str = "process_resident_memory_bytes";

/// The page has less than 1 MiB, even with `--metrics=extensive`.
const PAGE_BYTES_MAX: usize = 16 << 20;

/// The resident memory of the first endpoint. An error has etcd's words.
pub(super) async fn resident_bytes(settings: &Settings) -> Result<f64, String> {
    let page = timeout(settings.command_timeout, fetch(settings)).await;
    let page = page.unwrap_or_else(|elapsed| Err(elapsed.into()));
    let page = page.map_err(|error| format!("fetch error: {}", tls::innermost(&*error)))?;
    let value = page.lines().find_map(|line| line.strip_prefix(METRIC)?.strip_prefix(' '));
    let value = value.ok_or_else(|| format!("could not find: {METRIC}"))?;
    value.parse().map_err(|error| format!("parse error: {value:?}: {error}"))
}

async fn fetch(settings: &Settings) -> Result<String, Box<dyn Error + Send + Sync>> {
    let target = Target::parse(&settings.endpoints[0], settings.tls.is_some())?;
    let mut connector = Connector::new(&settings.tls.clone().unwrap_or_default(), &[]);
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
