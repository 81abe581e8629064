//! Finds out which program a peer runs.

use std::net::IpAddr;
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, Request, StatusCode};
use state::Member;
use tls::{Connector, Settings};
use tokio::time;
use transport::PeerProgram;
use units::{ClusterId, NodeId};

use crate::connection::{self, Connection, DialError, Reply};
use crate::wire::{self, MEMBERS_PATH, PROBING_PATH, STANDING_PATH, VERSION_PATH};

/// Asks peers which program they run.
#[derive(Clone, Debug)]
pub struct Prober {
    connector: Connector,
    timeout: Duration,
    expected: ExpectedCluster,
}

/// The cluster to which a peer must belong. Another cluster may have taken over the peer's address.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ExpectedCluster {
    /// Any cluster.
    Any,
    /// The cluster with this id.
    Id(ClusterId),
    /// A cluster that has at least one of these members.
    WithOneOf(Vec<NodeId>),
}

/// What a probe has found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Probed {
    /// The program that the peer runs.
    pub program: PeerProgram,
    /// The version of the peer's cluster, or `None` if it is not decided yet.
    pub cluster_version: Option<[u16; 3]>,
}

/// Why a probe has found no program.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ProbeError {
    /// No member runs there: no server accepts the connection in time, the member has not
    /// started yet, or the server belongs to another cluster.
    #[error("{0}")]
    Absent(String),
    /// A server accepts the connection, but TLS or HTTP fails, or no answer comes in time.
    #[error("{0}")]
    Failed(String),
    /// The server answers `/version` with the status 503 and this text.
    #[error("{0}")]
    Unavailable(String),
}

impl Prober {
    /// A prober that waits up to `timeout` for each connection, and as long for its answers.
    /// Connections to `https` URLs use the TLS settings in `security`.
    #[must_use]
    pub fn new(security: &Settings, timeout: Duration, local_address: Option<IpAddr>) -> Self {
        let connector = connection::connector(security, timeout, local_address);
        Self { connector, timeout, expected: ExpectedCluster::Any }
    }

    /// Treats a peer as absent if it shows that it belongs to another cluster.
    #[must_use]
    pub fn expecting(self, expected: ExpectedCluster) -> Self {
        Self { expected, ..self }
    }

    /// Tries a peer's URLs in turn, until a member answers at one of them.
    ///
    /// # Errors
    ///
    /// When no member answers. The error is [`ProbeError::Absent`] only if that is so for all URLs.
    pub async fn probe(&self, urls: &[String]) -> Result<Probed, ProbeError> {
        self.probe_as(urls, &HeaderMap::new()).await
    }

    /// Like [`probe`](Self::probe), but introduces this member, in case the peer cannot dial it.
    pub(crate) async fn probe_as(
        &self,
        urls: &[String],
        own: &HeaderMap,
    ) -> Result<Probed, ProbeError> {
        let mut absent = "the peer has no URL".to_owned();
        let mut failed = None;
        for url in urls {
            match self.probe_at(url, own).await {
                answer @ (Ok(_) | Err(ProbeError::Unavailable(_))) => return answer,
                Err(ProbeError::Failed(why)) => failed = Some(format!("{url}: {why}")),
                Err(ProbeError::Absent(why)) => absent = format!("{url}: {why}"),
            }
        }
        Err(failed.map_or(ProbeError::Absent(absent), ProbeError::Failed))
    }

    async fn probe_at(&self, url: &str, own: &HeaderMap) -> Result<Probed, ProbeError> {
        let connection = match Connection::open(&self.connector, url).await {
            Ok(connection) => connection,
            Err(DialError::Absent(why)) => return Err(ProbeError::Absent(why)),
            Err(DialError::Handshake(why)) => return Err(ProbeError::Failed(why)),
        };
        // A member that is busy or frozen must not pass for one that has stopped.
        let silent = || ProbeError::Failed(format!("no answer within {:?}", self.timeout));
        time::timeout(self.timeout, identify(connection, &self.expected, own))
            .await
            .map_err(|_| silent())?
    }
}

/// Uses one connection, so that all answers come from the same process.
async fn identify(
    mut connection: Connection,
    expected: &ExpectedCluster,
    own: &HeaderMap,
) -> Result<Probed, ProbeError> {
    let reply = page(&mut connection, VERSION_PATH).await?;
    if reply.status == StatusCode::SERVICE_UNAVAILABLE {
        return Err(ProbeError::Unavailable(reply.text()));
    }
    let versions = wire::read_versions(&reply.body).filter(|_| reply.status == StatusCode::OK);
    let versions = versions.ok_or_else(|| unexpected(VERSION_PATH, &reply))?;
    let request =
        own.iter().fold(Request::get(STANDING_PATH), |it, (name, value)| it.header(name, value));
    let reply = connection.exchange(request, Body::empty()).await;
    let reply = reply.map_err(|why| ProbeError::Failed(format!("{STANDING_PATH}: {why}")))?;
    let program = match reply.status {
        StatusCode::OK => match wire::read_standing(&reply.body) {
            Some(standing) => PeerProgram::Etcdd(standing),
            None => return Err(unexpected(STANDING_PATH, &reply)),
        },
        StatusCode::SERVICE_UNAVAILABLE => {
            return Err(ProbeError::Absent("the member has not started yet".to_owned()));
        }
        StatusCode::NOT_FOUND => {
            let reply = page(&mut connection, PROBING_PATH).await?;
            match reply.status {
                StatusCode::OK => PeerProgram::Etcd(versions.server),
                StatusCode::NOT_FOUND => PeerProgram::EtcddWithoutOpenClusters,
                _ => return Err(unexpected(PROBING_PATH, &reply)),
            }
        }
        _ => return Err(unexpected(STANDING_PATH, &reply)),
    };
    check_cluster(&mut connection, expected).await?;
    Ok(Probed { program, cluster_version: versions.cluster })
}

/// Fails if the peer's list of members shows another cluster. A member that has not joined its
/// cluster yet has an empty list.
async fn check_cluster(
    connection: &mut Connection,
    expected: &ExpectedCluster,
) -> Result<(), ProbeError> {
    if *expected == ExpectedCluster::Any {
        return Ok(());
    }
    let failed = |why: links::LinkError| ProbeError::Failed(format!("{MEMBERS_PATH}: {why}"));
    let response = connection.send(Request::get(MEMBERS_PATH), Body::empty()).await;
    let response = response.map_err(failed)?;
    let Some(cluster) = wire::cluster(response.headers()) else { return Ok(()) };
    let reply = Reply::read(response).await.map_err(failed)?;
    let is_foreign = match expected {
        ExpectedCluster::Any => false,
        ExpectedCluster::Id(id) => *id != cluster,
        ExpectedCluster::WithOneOf(ids) => {
            let listed: Vec<Member> = serde_json::from_slice(&reply.body)
                .map_err(|_| unexpected(MEMBERS_PATH, &reply))?;
            !listed.is_empty() && !listed.iter().any(|member| ids.contains(&NodeId(member.id)))
        }
    };
    if is_foreign {
        return Err(ProbeError::Absent(format!(
            "the server belongs to another cluster, {cluster}"
        )));
    }
    Ok(())
}

async fn page(connection: &mut Connection, path: &str) -> Result<Reply, ProbeError> {
    let reply = connection.exchange(Request::get(path), Body::empty()).await;
    reply.map_err(|why| ProbeError::Failed(format!("{path}: {why}")))
}

fn unexpected(path: &str, reply: &Reply) -> ProbeError {
    ProbeError::Failed(format!("{path}: {}", reply.unexpected()))
}
