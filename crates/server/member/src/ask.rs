//! Asks other members over HTTP for the list of members, and for the programs that they run.

use std::error::Error;
use std::net::IpAddr;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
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
use units::{ClusterId, NodeId};
use urls::{Scheme, Target, Url};

use crate::Config;
use crate::parts::TransportPart;
use crate::survey::{Finding, Surveyed};

/// Limit of an answer, in bytes. It has room for thousands of members.
const ANSWER_BYTES_MAX: usize = 1 << 20;

/// The list of members, as another member returns it.
#[derive(Clone, Debug)]
pub(crate) struct Membership {
    pub(crate) cluster: ClusterId,
    pub(crate) members: Vec<Member>,
}

/// The cluster whose members count in a survey.
#[derive(Debug)]
#[cfg_attr(not(feature = "transport-etcd"), expect(dead_code, reason = "nothing probes"))]
pub(crate) enum Expected {
    Any,
    Id(ClusterId),
    /// A cluster that has at least one of these members.
    WithOneOf(Vec<NodeId>),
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

impl<'a> Reach<'a> {
    pub(crate) fn new(
        config: &Config,
        transport: &'a dyn TransportPart,
        tls: &'a tls::Settings,
    ) -> Self {
        let local_address = config.local_address();
        let connector = Connector::new(tls, &[b"http/1.1"])
            .with_connect_timeout(config.connect_timeout())
            .with_local_address(local_address);
        Self { connector, transport, tls, local_address }
    }
}

/// Asks all these members at the same time which programs they run.
pub(crate) async fn programs(
    members: Vec<Member>,
    expected: &Expected,
    reach: &Reach<'_>,
    timeout: Duration,
) -> Vec<Surveyed> {
    let mut probes = Vec::new();
    for member in members {
        probes.push(async move {
            let finding = probe(&member.peer_urls, expected, reach, timeout).await;
            Surveyed { member, finding }
        });
    }
    join_all(probes).await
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

#[cfg_attr(not(feature = "transport-etcd"), expect(unused_variables, reason = "nothing probes"))]
async fn probe(
    urls: &[String],
    expected: &Expected,
    reach: &Reach<'_>,
    timeout: Duration,
) -> Finding {
    #[cfg(feature = "transport-etcd")]
    if reach.transport.speaks_etcd() {
        use transport_etcd::{ExpectedCluster, ProbeError, Prober};

        use crate::notice::{CLOSING, OPENING, WAITING};

        let expected = match expected {
            Expected::Any => ExpectedCluster::Any,
            Expected::Id(id) => ExpectedCluster::Id(*id),
            Expected::WithOneOf(ids) => ExpectedCluster::WithOneOf(ids.clone()),
        };
        let prober = Prober::new(reach.tls, timeout, reach.local_address).expecting(expected);
        return match prober.probe(urls).await {
            Ok(probed) => Finding::Runs(probed.program, probed.cluster_version),
            Err(ProbeError::Unavailable(notice)) if notice == WAITING => Finding::Waiting,
            Err(ProbeError::Unavailable(notice)) if notice == CLOSING => Finding::Closing,
            Err(ProbeError::Unavailable(notice)) if notice == OPENING => Finding::Opening,
            Err(ProbeError::Absent(why) | ProbeError::Unavailable(why)) => Finding::Absent(why),
            Err(error) => Finding::Failed(error.to_string()),
        };
    }
    for url in urls {
        // A member without etcd's protocol asks only to explain why it cannot reach its peers.
        // Every other member answers with an error.
        if let Ok(url) = url.parse::<Url>()
            && url.scheme() != Scheme::Quic
            && let Ok(Ok(version)) = time::timeout(timeout, version_of_etcd(&url, reach)).await
        {
            return Finding::OutOfReach(version);
        }
    }
    Finding::NotProbed
}

/// The version of a member that serves etcd's protocol.
async fn version_of_etcd(url: &Url, reach: &Reach<'_>) -> Result<String, String> {
    page(url, "/raft/probing", reach).await?;
    let (answer, _) = page(url, "/version", reach).await?;
    let versions: serde_json::Value = serde_json::from_slice(&answer).map_err(described)?;
    Ok(versions["etcdserver"].as_str().ok_or("the answer has no version")?.to_owned())
}

async fn members_of(url: &Url, reach: &Reach<'_>) -> Result<Membership, String> {
    let (answer, cluster) = page(url, "/members", reach).await?;
    let cluster = cluster.ok_or("the answer has no header x-etcd-cluster-id")?;
    let members = serde_json::from_slice(&answer).map_err(described)?;
    Ok(Membership { cluster, members })
}

/// Connects to a member, and returns what [`get`] returns.
async fn page(
    url: &Url,
    path: &str,
    reach: &Reach<'_>,
) -> Result<(Bytes, Option<ClusterId>), String> {
    match url.scheme() {
        Scheme::Http => {
            let stream = reach.connector.connect_plain(url.host(), url.port()).await;
            get(stream.map_err(described)?, url, path).await
        }
        Scheme::Https => {
            let stream = reach.connector.connect(url.host(), url.port()).await;
            get(stream.map_err(described)?, url, path).await
        }
        Scheme::Unix | Scheme::Unixs => {
            let Target { uri, .. } = Target::parse(url.as_str(), false)?;
            let uri: Uri = uri.parse().map_err(described)?;
            let mut connector = reach.connector.clone().with_unix_socket(url.host());
            let stream = connector.call(uri).await.map_err(described)?;
            get(stream.into_inner(), url, path).await
        }
        Scheme::Quic => {
            let stream = reach.transport.open_tunnel(reach.local_address, url, reach.tls).await;
            get(stream.map_err(described)?, url, path).await
        }
    }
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
