//! An HTTP client for the peer ports of other members. It fetches their member lists and their
//! timelines, and *probes* whether they run etcd or etcdd. These requests do not need a running
//! node, so they also work during startup.

use std::error::Error;
use std::net::IpAddr;
use std::time::Duration;

use autopilot::conflicts;
use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use hyper::{Method, Request, Response, StatusCode, Uri, header};
use hyper_util::rt::TokioIo;
use lifecycle::fencing::TimelineReport;
use lifecycle::peer_versions::{ProbeOutcome, ProbedPeer};
use lifecycle::{ConversionStatus, Membership, PeerPatience};
use recovery::Timeline;
use state::Member;
use tls::http1::Connection;
use tls::{Connector, innermost};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time;
use tower_service::Service;
use tracing::warn;
use units::{ClusterId, NodeId};
use urls::{EndpointTarget, Scheme, Url};

use crate::Config;
use crate::parts::TransportPart;

/// The size limit of a response body, in bytes. It is enough for thousands of members.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// How long a joining member waits for each of its peers, as in etcd.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);

/// The cluster that a probed member must belong to. Members of other clusters count as absent.
#[derive(Debug)]
#[cfg_attr(not(feature = "transport-etcd"), expect(dead_code, reason = "nothing probes"))]
enum ProbedCluster {
    Id(ClusterId),
    /// A cluster that contains at least one of these members.
    WithAnyMember(Vec<NodeId>),
}

/// Returns the response body with which a member rejects all peer requests while it converts etcd's
/// data directory. Peers match the exact text to detect the status.
pub(crate) fn status_text(status: ConversionStatus) -> &'static str {
    match status {
        ConversionStatus::Starting => "etcdd has not started yet",
        ConversionStatus::Waiting => "etcdd waits for the other members before its conversion",
        ConversionStatus::ToEtcddOnly => "etcdd converts its directory for a closed cluster",
        ConversionStatus::ToMixed => "etcdd converts its directory for an open cluster",
    }
}

/// The connection settings for requests to other members.
pub(crate) struct PeerDialer<'a> {
    /// Connects to TCP and Unix socket URLs.
    pub(crate) connector: Connector,
    /// Opens tunnels to URLs with the transport's own schemes, using `tls` and `local_address`.
    pub(crate) transport: &'a dyn TransportPart,
    pub(crate) tls: &'a tls::Settings,
    pub(crate) local_address: Option<IpAddr>,
    /// How long a member may take to respond.
    pub(crate) timeout: Duration,
}

impl<'a> PeerDialer<'a> {
    pub(crate) fn new(
        config: &Config,
        transport: &'a dyn TransportPart,
        tls: &'a tls::Settings,
    ) -> Self {
        let local_address = config.local_address();
        let connector = Connector::new(tls, &[b"http/1.1"])
            .with_connect_timeout(config.connect_timeout())
            .with_local_address(local_address)
            .with_peer_proxy();
        Self { connector, transport, tls, local_address, timeout: config.connect_timeout() }
    }

    /// Extends the timeout to the time that etcd would take to query `peers` members sequentially.
    fn for_slow_peers(self, peers: usize) -> Self {
        let timeout = self.timeout.max(JOIN_TIMEOUT) * u32::try_from(peers).unwrap_or(u32::MAX);
        Self { connector: self.connector.with_connect_timeout(timeout), timeout, ..self }
    }
}

/// Probes the members concurrently, to find out whether each runs etcd or etcdd.
pub(crate) async fn probe(
    members: Vec<Member>,
    cluster: Option<ClusterId>,
    patience: PeerPatience,
    dialer: PeerDialer<'_>,
) -> Vec<ProbedPeer> {
    let any_member =
        || ProbedCluster::WithAnyMember(members.iter().map(|it| NodeId(it.id)).collect());
    let expected = &cluster.map_or_else(any_member, ProbedCluster::Id);
    let peers = probe_members(members.clone(), expected, &dialer).await;
    if patience == PeerPatience::Brief || !peers.iter().all(ProbedPeer::is_unknown) {
        return peers;
    }
    let dialer = &dialer.for_slow_peers(members.len());
    let probe = |member| probe_members(vec![member], expected, dialer);
    let mut probes = FuturesUnordered::from_iter(members.into_iter().map(probe));
    let mut peers = Vec::new();
    while peers.iter().all(ProbedPeer::is_unknown)
        && let Some(peer) = probes.next().await
    {
        peers.extend(peer);
    }
    peers
}

async fn probe_members(
    members: Vec<Member>,
    expected: &ProbedCluster,
    dialer: &PeerDialer<'_>,
) -> Vec<ProbedPeer> {
    let mut probes = Vec::new();
    for member in members {
        probes.push(async move {
            let outcome = probe_urls(&member.peer_urls, expected, dialer, dialer.timeout).await;
            ProbedPeer { member, outcome }
        });
    }
    join_all(probes).await
}

/// Returns the first non-empty member list at these URLs.
pub(crate) async fn list_members(
    urls: &[Url],
    patience: PeerPatience,
    dialer: PeerDialer<'_>,
) -> Option<Membership> {
    let membership = fetch_membership(urls, &dialer).await;
    if membership.is_some() || patience == PeerPatience::Brief {
        return membership;
    }
    let dialer = &dialer.for_slow_peers(urls.len());
    let mut requests =
        FuturesUnordered::from_iter(urls.iter().map(|url| fetch_members_from(url, dialer)));
    while let Some(response) = requests.next().await {
        match response {
            Ok(membership) if !membership.members.is_empty() => return Some(membership),
            Ok(_) => {}
            Err(error) => tracing::debug!("error" = %error, "failed to get cluster response"),
        }
    }
    None
}

/// Queries the URLs in order, and returns the first non-empty member list.
pub(crate) async fn fetch_membership(urls: &[Url], dialer: &PeerDialer<'_>) -> Option<Membership> {
    for url in urls {
        match fetch_members_from(url, dialer).await {
            Ok(membership) if !membership.members.is_empty() => return Some(membership),
            // A member that has not joined its cluster yet has an empty list.
            Ok(_) => {}
            Err(error) => {
                warn!("address" = %url, "error" = %error, "failed to get cluster response");
            }
        }
    }
    None
}

/// Fetches the member list from `member`. Returns `None` if that member does not respond, or has no
/// list yet. Also returns `None` if the list is stale: `local_timeline` was created by a restore or
/// a forced start, and `member` is on a diverged timeline that has no leader.
pub(crate) async fn fetch_current_membership(
    member: &Member,
    local_timeline: &Timeline,
    dialer: &PeerDialer<'_>,
) -> Option<Membership> {
    for url in member.peer_urls.iter().filter_map(|url| url.parse::<Url>().ok()) {
        match fetch_members_from(&url, dialer).await {
            Ok(membership) => {
                let is_leaderless_fork = |peer: TimelineReport| {
                    !peer.has_leader && local_timeline.compare(&peer.timeline).is_fork()
                };
                let report = fetch_timeline(&url.to_string(), dialer).await;
                let first_revision = report.as_ref().and_then(|it| it.forks.first_revision);
                let is_stale =
                    !local_timeline.ancestors.is_empty() && report.is_some_and(is_leaderless_fork);
                let membership = Membership { first_revision, ..membership };
                return Some(membership)
                    .filter(|membership| !membership.members.is_empty() && !is_stale);
            }
            Err(error) => tracing::debug!("error" = %error, "failed to get cluster response"),
        }
    }
    None
}

/// Fetches the timeline report at a peer URL. Returns `None` if no member that supports timelines
/// responds in time.
pub(crate) async fn fetch_timeline(url: &str, dialer: &PeerDialer<'_>) -> Option<TimelineReport> {
    let fetch = async {
        let url = url.parse::<Url>().map_err(to_peer_error)?;
        let response = time::timeout(dialer.timeout, get(&url, conflicts::PATH, dialer)).await;
        serde_json::from_slice(response.map_err(to_peer_error)??.body()).map_err(to_peer_error)
    };
    fetch.await.inspect_err(|error| tracing::debug!("error" = %error, "found no timeline")).ok()
}

/// Sends this member's timeline report to a peer URL. Failures are only logged, because
/// [`lifecycle::timeline_monitor`] sends the report again.
pub(crate) async fn announce_timeline(url: &str, report: &TimelineReport, dialer: &PeerDialer<'_>) {
    let sent = async {
        let url = url.parse::<Url>().map_err(to_peer_error)?;
        let body = Some(serde_json::to_string(report).map_err(to_peer_error)?);
        let response = time::timeout(dialer.timeout, request(&url, conflicts::PATH, body, dialer));
        response.await.map_err(to_peer_error)?
    };
    if let Err(error) = sent.await {
        tracing::debug!("error" = %error, "failed to announce the timeline");
    }
}

/// Probes one member at its peer URLs.
#[cfg_attr(not(feature = "transport-etcd"), expect(unused_variables, reason = "nothing probes"))]
async fn probe_urls(
    urls: &[String],
    expected: &ProbedCluster,
    dialer: &PeerDialer<'_>,
    timeout: Duration,
) -> ProbeOutcome {
    #[cfg(feature = "transport-etcd")]
    if dialer.transport.speaks_etcd() {
        use transport_etcd::{ExpectedCluster, ProbeError, Prober};

        let expected = match expected {
            ProbedCluster::Id(id) => ExpectedCluster::Id(*id),
            ProbedCluster::WithAnyMember(ids) => ExpectedCluster::WithAnyMember(ids.clone()),
        };
        let prober = Prober::new(dialer.tls, timeout, dialer.local_address).expecting(expected);
        return match prober.probe(urls).await {
            Ok(probed) => ProbeOutcome::Runs(probed.server, probed.cluster_version),
            Err(ProbeError::Unavailable(status))
                if status == status_text(ConversionStatus::Waiting) =>
            {
                ProbeOutcome::Waiting
            }
            Err(ProbeError::Unavailable(status))
                if status == status_text(ConversionStatus::ToEtcddOnly) =>
            {
                ProbeOutcome::ConvertingToEtcddOnly
            }
            Err(ProbeError::Unavailable(status))
                if status == status_text(ConversionStatus::ToMixed) =>
            {
                ProbeOutcome::ConvertingToMixed
            }
            Err(ProbeError::Absent(reason) | ProbeError::Unavailable(reason)) => {
                ProbeOutcome::Absent(reason)
            }
            Err(error) => ProbeOutcome::Failed(error.to_string()),
        };
    }
    for url in urls {
        // This member's transport does not support etcd's peer protocol. Check whether the peer
        // uses that protocol, only to explain why the peer is unreachable. Any other peer responds
        // with an error.
        if let Ok(url) = url.parse::<Url>()
            && url.scheme() != Scheme::Quic
            && let Ok(Ok(version)) = time::timeout(timeout, fetch_etcd_version(&url, dialer)).await
        {
            return ProbeOutcome::NeedsEtcdProtocol(version);
        }
    }
    ProbeOutcome::NotProbed
}

/// Why an HTTP request to a peer's port fails.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PeerHttpError {
    #[error("{0}")]
    InvalidUrl(&'static str),
    #[error("{0}")]
    Failed(String),
    #[error("the answer has no {0}")]
    Missing(&'static str),
    #[error("{url}: no answer within {after:?}")]
    Timeout { url: String, after: Duration },
    #[error("{url}{path}: unexpected http status {status}")]
    Status { url: String, path: String, status: StatusCode },
}

/// Fetches the version of a member. Fails unless the member serves etcd's peer protocol.
async fn fetch_etcd_version(url: &Url, dialer: &PeerDialer<'_>) -> Result<String, PeerHttpError> {
    get(url, "/raft/probing", dialer).await?;
    let response = get(url, "/version", dialer).await?;
    let versions: serde_json::Value =
        serde_json::from_slice(response.body()).map_err(to_peer_error)?;
    Ok(versions["etcdserver"].as_str().ok_or(PeerHttpError::Missing("version"))?.to_owned())
}

async fn fetch_members_from(
    url: &Url,
    dialer: &PeerDialer<'_>,
) -> Result<Membership, PeerHttpError> {
    let response = time::timeout(dialer.timeout, get(url, "/members", dialer)).await;
    let timed_out = |_| PeerHttpError::Timeout { url: url.to_string(), after: dialer.timeout };
    parse_membership(&response.map_err(timed_out)??)
}

/// Parses a peer's response to `/members`.
pub(crate) fn parse_membership(response: &Response<Bytes>) -> Result<Membership, PeerHttpError> {
    let cluster = response.headers().get("x-etcd-cluster-id");
    let cluster =
        cluster.and_then(|id| u64::from_str_radix(id.to_str().ok()?, 16).ok()).map(ClusterId);
    let cluster = cluster.ok_or(PeerHttpError::Missing("header x-etcd-cluster-id"))?;
    let members = serde_json::from_slice(response.body()).map_err(to_peer_error)?;
    Ok(Membership { cluster, members, first_revision: None })
}

pub(crate) async fn get(
    url: &Url,
    path: &str,
    dialer: &PeerDialer<'_>,
) -> Result<Response<Bytes>, PeerHttpError> {
    request(url, path, None, dialer).await
}

/// Connects to a member, and sends one request with [`send_request`].
async fn request(
    url: &Url,
    path: &str,
    body: Option<String>,
    dialer: &PeerDialer<'_>,
) -> Result<Response<Bytes>, PeerHttpError> {
    match url.scheme() {
        Scheme::Http | Scheme::Https => {
            let stream = dialer.connector.connect_url(url, None).await;
            send_request(stream.map_err(to_peer_error)?, url, path, body).await
        }
        Scheme::Unix | Scheme::Unixs => {
            let EndpointTarget { uri, .. } =
                EndpointTarget::parse(url.as_str(), false).map_err(PeerHttpError::InvalidUrl)?;
            let uri: Uri = uri.parse().map_err(to_peer_error)?;
            let mut connector = dialer.connector.clone().with_unix_socket(url.host());
            let stream = connector.call(uri).await.map_err(to_peer_error)?;
            send_request(stream.into_inner(), url, path, body).await
        }
        Scheme::Quic => {
            let stream = dialer.transport.open_tunnel(dialer.local_address, url, dialer.tls).await;
            send_request(stream.map_err(to_peer_error)?, url, path, body).await
        }
    }
}

/// Sends a PUT request if there is a body, and a GET request otherwise. Fails unless the status is
/// 200.
async fn send_request(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    url: &Url,
    path: &str,
    body: Option<String>,
) -> Result<Response<Bytes>, PeerHttpError> {
    let request = Request::builder()
        .method(if body.is_some() { Method::PUT } else { Method::GET })
        .uri(path)
        .header(header::HOST, url.address())
        .header(header::CONNECTION, "close")
        .body(body.unwrap_or_default())
        .map_err(to_peer_error)?;
    let connection = Connection::over(TokioIo::new(stream)).await.map_err(to_peer_error)?;
    let response = connection.exchange(request, RESPONSE_BYTES_MAX).await;
    let response = response.map_err(|error| PeerHttpError::Failed(innermost(&*error)))?;
    if response.status() != StatusCode::OK {
        return Err(PeerHttpError::Status {
            url: url.to_string(),
            path: path.to_string(),
            status: response.status(),
        });
    }
    Ok(response)
}

fn to_peer_error(error: impl Error + 'static) -> PeerHttpError {
    PeerHttpError::Failed(innermost(&error))
}
