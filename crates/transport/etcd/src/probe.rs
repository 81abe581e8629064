//! Detects whether a peer runs etcd or etcdd, by querying HTTP endpoints on its peer port.

use std::net::IpAddr;
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, Request, StatusCode};
use state::Member;
use tls::{Connector, Settings};
use tokio::time;
use transport::PeerProgram;
use units::{ClusterId, NodeId};

use crate::connection::{self, DialError, Http1Connection, HttpReply};
use crate::wire::{self, MEMBERS_PATH, PROBING_PATH, STATUS_PATH, VERSION_PATH};

/// Probes peers for their implementation and version.
#[derive(Clone, Debug)]
pub struct Prober {
    connector: Connector,
    timeout: Duration,
    expected: ExpectedCluster,
}

/// The cluster to which a probed peer must belong. A member of another cluster may have taken over
/// the peer's address.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ExpectedCluster {
    /// Any cluster.
    Any,
    /// The cluster with this ID.
    Id(ClusterId),
    /// A cluster that has at least one of these members.
    WithAnyMember(Vec<NodeId>),
}

/// The result of a successful probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProbeResult {
    /// The implementation and version that the peer runs.
    pub server: PeerProgram,
    /// The version of the peer's cluster, or `None` if it is not decided yet.
    pub cluster_version: Option<[u16; 3]>,
}

/// Why a probe failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ProbeError {
    /// No member is running at this address: no server accepted the connection in time, the member
    /// has not started yet, or the server belongs to another cluster.
    #[error("{0}")]
    Absent(String),
    /// A server accepted the connection, but TLS or HTTP failed, or the response timed out.
    #[error("{0}")]
    Failed(String),
    /// The server responded to `/version` with status 503 and this text.
    #[error("{0}")]
    Unavailable(String),
}

impl Prober {
    /// Creates a prober that waits up to `timeout` for each connection, and as long again for its
    /// responses. Connections to `https` URLs use the TLS settings in `security`.
    #[must_use]
    pub fn new(security: &Settings, timeout: Duration, local_address: Option<IpAddr>) -> Self {
        let connector = connection::connector(security, timeout, local_address);
        Self { connector, timeout, expected: ExpectedCluster::Any }
    }

    /// Makes a probe fail with [`ProbeError::Absent`] if the peer reports a cluster other than
    /// `expected`.
    #[must_use]
    pub fn expecting(self, expected: ExpectedCluster) -> Self {
        Self { expected, ..self }
    }

    /// Tries a peer's URLs in order, until a member responds at one of them.
    ///
    /// # Errors
    ///
    /// Fails if no member responds. The error is [`ProbeError::Absent`] only if the peer is absent
    /// at every URL.
    pub async fn probe(&self, urls: &[String]) -> Result<ProbeResult, ProbeError> {
        self.probe_with_headers(urls, &HeaderMap::new()).await
    }

    /// Like [`probe`](Self::probe), but sends `headers` that identify this member. A peer that
    /// cannot dial this member learns from them that this member runs etcdd.
    pub(crate) async fn probe_with_headers(
        &self,
        urls: &[String],
        headers: &HeaderMap,
    ) -> Result<ProbeResult, ProbeError> {
        let mut absent_reason = "the peer has no URL".to_owned();
        let mut failure_reason = None;
        for url in urls {
            match self.probe_url(url, headers).await {
                result @ (Ok(_) | Err(ProbeError::Unavailable(_))) => return result,
                Err(ProbeError::Failed(reason)) => {
                    failure_reason = Some(format!("{url}: {reason}"))
                }
                Err(ProbeError::Absent(reason)) => absent_reason = format!("{url}: {reason}"),
            }
        }
        Err(failure_reason.map_or(ProbeError::Absent(absent_reason), ProbeError::Failed))
    }

    async fn probe_url(&self, url: &str, headers: &HeaderMap) -> Result<ProbeResult, ProbeError> {
        let connection = match Http1Connection::open(&self.connector, url).await {
            Ok(connection) => connection,
            Err(DialError::Unreachable(reason)) => return Err(ProbeError::Absent(reason)),
            Err(DialError::Handshake(reason)) => return Err(ProbeError::Failed(reason)),
        };
        // A timeout is not `Absent`: a busy or frozen member must not be mistaken for a stopped
        // one.
        let timed_out = || ProbeError::Failed(format!("no answer within {:?}", self.timeout));
        time::timeout(self.timeout, identify(connection, &self.expected, headers))
            .await
            .map_err(|_| timed_out())?
    }
}

/// Identifies the server on a connection. All requests share that connection, so that all responses
/// come from the same process.
///
/// A server with the status endpoint is etcdd. Otherwise, a server with `/raft/probing` is etcd,
/// and a server with neither is an etcdd without support for mixed clusters.
async fn identify(
    mut connection: Http1Connection,
    expected: &ExpectedCluster,
    headers: &HeaderMap,
) -> Result<ProbeResult, ProbeError> {
    let reply = fetch(&mut connection, VERSION_PATH).await?;
    if reply.status == StatusCode::SERVICE_UNAVAILABLE {
        return Err(ProbeError::Unavailable(reply.text()));
    }
    let versions = wire::parse_versions(&reply.body).filter(|_| reply.status == StatusCode::OK);
    let versions = versions.ok_or_else(|| unexpected_response(VERSION_PATH, &reply))?;
    let request =
        headers.iter().fold(Request::get(STATUS_PATH), |request_builder, (name, value)| {
            request_builder.header(name, value)
        });
    let reply = connection.send_and_read(request, Body::empty()).await;
    let reply = reply.map_err(|reason| ProbeError::Failed(format!("{STATUS_PATH}: {reason}")))?;
    let server = match reply.status {
        StatusCode::OK => match wire::decode_status(&reply.body) {
            Some(status) => PeerProgram::Etcdd(status),
            None => return Err(unexpected_response(STATUS_PATH, &reply)),
        },
        StatusCode::SERVICE_UNAVAILABLE => {
            return Err(ProbeError::Absent("the member has not started yet".to_owned()));
        }
        StatusCode::NOT_FOUND => {
            let reply = fetch(&mut connection, PROBING_PATH).await?;
            match reply.status {
                StatusCode::OK => PeerProgram::Etcd(versions.server),
                StatusCode::NOT_FOUND => PeerProgram::EtcddWithoutMixedMode,
                _ => return Err(unexpected_response(PROBING_PATH, &reply)),
            }
        }
        _ => return Err(unexpected_response(STATUS_PATH, &reply)),
    };
    check_cluster(&mut connection, expected).await?;
    Ok(ProbeResult { server, cluster_version: versions.cluster })
}

/// Fails if the peer's member list shows that it belongs to another cluster. An empty list passes,
/// because it means that the peer has not joined its cluster yet.
async fn check_cluster(
    connection: &mut Http1Connection,
    expected: &ExpectedCluster,
) -> Result<(), ProbeError> {
    if *expected == ExpectedCluster::Any {
        return Ok(());
    }
    let to_error =
        |reason: links::LinkError| ProbeError::Failed(format!("{MEMBERS_PATH}: {reason}"));
    let response = connection.send(Request::get(MEMBERS_PATH), Body::empty()).await;
    let response = response.map_err(to_error)?;
    let Some(cluster) = wire::parse_cluster_id(response.headers()) else { return Ok(()) };
    let reply = HttpReply::read(response).await.map_err(to_error)?;
    let is_foreign = match expected {
        ExpectedCluster::Any => false,
        ExpectedCluster::Id(id) => *id != cluster,
        ExpectedCluster::WithAnyMember(ids) => {
            let members: Vec<Member> = serde_json::from_slice(&reply.body)
                .map_err(|_| unexpected_response(MEMBERS_PATH, &reply))?;
            !members.is_empty() && !members.iter().any(|member| ids.contains(&NodeId(member.id)))
        }
    };
    if is_foreign {
        return Err(ProbeError::Absent(format!(
            "the server belongs to another cluster, {cluster}"
        )));
    }
    Ok(())
}

async fn fetch(connection: &mut Http1Connection, path: &str) -> Result<HttpReply, ProbeError> {
    let reply = connection.send_and_read(Request::get(path), Body::empty()).await;
    reply.map_err(|reason| ProbeError::Failed(format!("{path}: {reason}")))
}

fn unexpected_response(path: &str, reply: &HttpReply) -> ProbeError {
    ProbeError::Failed(format!("{path}: {}", reply.describe_unexpected()))
}
