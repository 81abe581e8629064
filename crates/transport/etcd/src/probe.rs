//! Finds out which program a peer runs.

use std::net::IpAddr;
use std::time::Duration;

use axum::body::Body;
use axum::http::{Request, StatusCode};
use tls::{Connector, Settings};
use tokio::time;
use transport::PeerProgram;

use crate::connection::{self, Connection, DialError, Reply};
use crate::wire::{self, PROBING_PATH, STANDING_PATH, VERSION_PATH};

/// Asks peers which program they run. Its requests change nothing in the peer.
#[derive(Clone, Debug)]
pub struct Prober {
    connector: Connector,
    timeout: Duration,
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
    /// No member runs there: no server accepts the connection in time, or the member has not
    /// started yet.
    #[error("{0}")]
    Absent(String),
    /// A server accepts the connection, but TLS or HTTP fails, or no answer comes in time.
    #[error("{0}")]
    Failed(String),
}

impl Prober {
    /// A prober that waits up to `timeout` for each connection, and as long for its answers.
    /// Connections to `https` URLs use the TLS settings in `security`.
    #[must_use]
    pub fn new(security: &Settings, timeout: Duration, local_address: Option<IpAddr>) -> Self {
        Self { connector: connection::connector(security, timeout, local_address), timeout }
    }

    /// Tries a peer's URLs in turn, until a member answers at one of them.
    ///
    /// # Errors
    ///
    /// When no member answers. The error is [`ProbeError::Failed`] if that is so for any URL.
    pub async fn probe(&self, urls: &[String]) -> Result<Probed, ProbeError> {
        let mut absent = "the peer has no URL".to_owned();
        let mut failed = None;
        for url in urls {
            match self.probe_at(url).await {
                Ok(probed) => return Ok(probed),
                Err(ProbeError::Failed(why)) => failed = Some(format!("{url}: {why}")),
                Err(ProbeError::Absent(why)) => absent = format!("{url}: {why}"),
            }
        }
        Err(failed.map_or(ProbeError::Absent(absent), ProbeError::Failed))
    }

    async fn probe_at(&self, url: &str) -> Result<Probed, ProbeError> {
        let connection = match Connection::open(&self.connector, url).await {
            Ok(connection) => connection,
            Err(DialError::Absent(why)) => return Err(ProbeError::Absent(why)),
            Err(DialError::Handshake(why)) => return Err(ProbeError::Failed(why)),
        };
        // A member that is busy or frozen must not pass for one that has stopped.
        let silent = || ProbeError::Failed(format!("no answer within {:?}", self.timeout));
        time::timeout(self.timeout, identify(connection)).await.map_err(|_| silent())?
    }
}

/// Uses one connection, so that all answers come from the same process.
async fn identify(mut connection: Connection) -> Result<Probed, ProbeError> {
    let reply = page(&mut connection, VERSION_PATH).await?;
    let versions = wire::read_versions(&reply.body).filter(|_| reply.status == StatusCode::OK);
    let versions = versions.ok_or_else(|| unexpected(VERSION_PATH, &reply))?;
    let reply = page(&mut connection, STANDING_PATH).await?;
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
    Ok(Probed { program, cluster_version: versions.cluster })
}

async fn page(connection: &mut Connection, path: &str) -> Result<Reply, ProbeError> {
    let reply = connection.exchange(Request::get(path), Body::empty()).await;
    reply.map_err(|why| ProbeError::Failed(format!("{path}: {why}")))
}

fn unexpected(path: &str, reply: &Reply) -> ProbeError {
    ProbeError::Failed(format!("{path}: {}", reply.unexpected()))
}
