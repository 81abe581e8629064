//! Asks other members for the list of members over HTTP, as etcd's members do.

use std::error::Error;
use std::net::IpAddr;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Empty, Limited};
use hyper::client::conn::http1;
use hyper::{Request, StatusCode, Uri, header};
use hyper_util::rt::TokioIo;
use state::Member;
use tls::{Connector, innermost};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::JoinSet;
use tokio::time;
use tower_service::Service;
use units::ClusterId;
use urls::{Scheme, Target, Url};

use crate::parts::TransportPart;

/// Limit of an answer, in bytes. It has room for thousands of members.
const ANSWER_BYTES_MAX: usize = 1 << 20;

/// The list of members, as another member returns it.
#[derive(Clone, Debug)]
pub(crate) struct Membership {
    pub(crate) cluster: ClusterId,
    pub(crate) members: Vec<Member>,
}

/// How to connect to other members.
pub(crate) struct Reach<'a> {
    /// Connects to URLs for TCP and for Unix sockets.
    pub(crate) connector: Connector,
    /// Connects to URLs with the transport's own schemes. It uses the TLS settings and the local
    /// address below.
    pub(crate) transport: &'a dyn TransportPart,
    pub(crate) tls: &'a tls::Settings,
    pub(crate) local_address: Option<IpAddr>,
}

/// Asks one member after the other for the list of members. Returns `None` if none of them has one.
pub(crate) async fn membership(
    urls: &[Url],
    reach: &Reach<'_>,
    timeout: Duration,
) -> Option<Membership> {
    for url in urls {
        let answer = time::timeout(timeout, members_of(url, reach)).await;
        match answer.unwrap_or_else(|_| Err(format!("{url}: no answer within {timeout:?}"))) {
            Ok(found) if !found.members.is_empty() => return Some(found),
            // A member that has not joined its cluster yet has an empty list.
            Ok(_) => {}
            Err(error) => {
                tracing::warn!("address" = %url, "error" = error, "failed to get cluster response");
            }
        }
    }
    None
}

async fn members_of(url: &Url, reach: &Reach<'_>) -> Result<Membership, String> {
    let (answer, cluster) = match url.scheme() {
        Scheme::Http => {
            let stream = reach.connector.connect_plain(url.host(), url.port()).await;
            get(stream.map_err(described)?, url, "/members").await?
        }
        Scheme::Https => {
            let stream = reach.connector.connect(url.host(), url.port()).await;
            get(stream.map_err(described)?, url, "/members").await?
        }
        Scheme::Unix | Scheme::Unixs => {
            let Target { uri, .. } = Target::parse(url.as_str(), false)?;
            let uri: Uri = uri.parse().map_err(described)?;
            let mut connector = reach.connector.clone().with_unix_socket(url.host());
            let stream = connector.call(uri).await.map_err(described)?;
            get(stream.into_inner(), url, "/members").await?
        }
        Scheme::Quic => {
            let stream = reach.transport.open_tunnel(reach.local_address, url, reach.tls).await;
            get(stream.map_err(described)?, url, "/members").await?
        }
    };
    let cluster = cluster.ok_or("the answer has no header x-etcd-cluster-id")?;
    let members = serde_json::from_slice(&answer).map_err(described)?;
    Ok(Membership { cluster, members })
}

/// Sends a GET request. Returns the body, and the cluster in the answer's headers.
async fn get(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    url: &Url,
    path: &str,
) -> Result<(Bytes, Option<ClusterId>), String> {
    let (mut sender, connection) =
        http1::handshake(TokioIo::new(stream)).await.map_err(described)?;
    // The set ends the connection's task when this function returns.
    let mut connections = JoinSet::new();
    connections.spawn(connection);
    let request = Request::get(path)
        .header(header::HOST, url.address())
        .header(header::CONNECTION, "close")
        .body(Empty::<Bytes>::new())
        .map_err(described)?;
    let answer = sender.send_request(request).await.map_err(described)?;
    if answer.status() != StatusCode::OK {
        return Err(format!("{url}{path}: unexpected http status {}", answer.status()));
    }
    let cluster = answer
        .headers()
        .get("x-etcd-cluster-id")
        .and_then(|id| u64::from_str_radix(id.to_str().ok()?, 16).ok())
        .map(ClusterId);
    let body = Limited::new(answer.into_body(), ANSWER_BYTES_MAX);
    let body = body.collect().await.map_err(|error| error.to_string())?.to_bytes();
    Ok((body, cluster))
}

fn described(error: impl Error + 'static) -> String {
    innermost(&error)
}
