//! Checks that the peers can reach a machine's new address, before `etcdd move` moves it there.
//!
//! A machine's credential contains a secret and its peer URL. During the check, the machine listens
//! on its ports, and sends each connection a banner that is derived from the secret. Another host
//! or process at that address therefore cannot pass the check.

use std::net::TcpListener;
use std::time::Duration;

use axum::body::Body;
use futures_util::future::join_all;
use pki::{MachineCredential, MachineDir};
use serde::{Deserialize, Serialize};
use tls::Connector;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::{Code, Status};
use urls::Url;

use crate::machines;
use crate::peer_http::{enrolment_client, enrolment_connector, read_request, to_json};
use crate::pilot::Pilot;

pub(crate) const PATH: &str = "/reachability";

/// The timeout for probing one port. It allows for two lost packets.
const PROBE_TIMEOUT: Duration = Duration::from_secs(4);

/// One peer's probe results. Each field holds the error for a port, or `None` if the port is
/// reachable.
#[derive(Deserialize, Serialize)]
pub struct PortProbeResults {
    /// The result for the new peer port.
    pub peer_port: Option<String>,
    /// The result for the new client port.
    pub client_port: Option<String>,
    /// The result for the old client port, for comparison. A firewall may block peers from both
    /// client ports, and admit only applications.
    pub former_client_port: Option<String>,
}

/// The reason why a peer did not probe the ports.
#[derive(Debug, thiserror::Error)]
pub enum ReachabilityError {
    /// The peer knows that the machine was removed.
    #[error("this machine was removed from its cluster")]
    Revoked,
    /// The peer is down, or the request failed.
    #[error("{0}")]
    Failed(String),
}

/// Requests that each peer probe the address in `new_credential`, and meanwhile serves the banner
/// on `listeners`. Returns the results in the order of `peers`.
///
/// # Errors
///
/// Returns an error if a listener cannot be used.
pub async fn request_probes(
    directory: &MachineDir,
    peers: &[Url],
    new_credential: &MachineCredential,
    listeners: Vec<TcpListener>,
) -> std::io::Result<Vec<Result<PortProbeResults, ReachabilityError>>> {
    let mut serving = JoinSet::new();
    for listener in listeners {
        listener.set_nonblocking(true)?;
        let listener = tokio::net::TcpListener::from_std(listener)?;
        let expected_banner = banner(new_credential);
        serving.spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                // Ignore write errors. A probing peer reports the failure itself, and other
                // connections do not matter.
                drop(stream.write_all(expected_banner.as_bytes()).await);
            }
        });
    }
    let connector = &enrolment_connector(Some(&directory.file(MachineDir::PEER_CA)));
    let query = |url| async move {
        let response =
            enrolment_client(connector, url).send(PATH, Some(to_json(new_credential))).await;
        let response = response.unwrap_or_else(|error| Err(Status::unavailable(error.message)));
        response.map_err(|status| match status.code() {
            Code::PermissionDenied => ReachabilityError::Revoked,
            _ => ReachabilityError::Failed(status.message().to_owned()),
        })
    };
    let results = join_all(peers.iter().map(query)).await;
    serving.shutdown().await;
    Ok(results)
}

/// Probes the ports of a known machine. This needs no quorum, so it also works for a forced move.
pub(crate) async fn handle_request(pilot: &Pilot, body: Body) -> Result<PortProbeResults, Status> {
    let new_credential = read_request::<MachineCredential>(body).await?;
    let (registry, members) = pilot.registry_and_members();
    let machine = machines::find(&new_credential, &registry, &members)?
        .ok_or_else(machines::unknown_machine)?;
    let parse =
        |url: &str| url.parse::<Url>().map_err(|error| Status::invalid_argument(error.to_string()));
    let new_url = parse(&new_credential.peer_url)?;
    let old_url = parse(&machine.peer_url)?;
    let expected_banner = banner(&new_credential);
    // A machine's client port is one below its peer port.
    let (peer_port, client_port, former_client_port) = tokio::join!(
        probe_port(&new_url, new_url.port(), &expected_banner),
        probe_port(&new_url, new_url.port().saturating_sub(1), &expected_banner),
        probe_port(&old_url, old_url.port().saturating_sub(1), &expected_banner)
    );
    Ok(PortProbeResults { peer_port, client_port, former_client_port })
}

/// Connects to a port of the URL's host, and returns an error message unless it sends the
/// `expected` banner.
async fn probe_port(url: &Url, port: u16, expected: &str) -> Option<String> {
    let mut received = vec![0; expected.len()];
    let connector = Connector::new(&tls::Settings::default(), &[]).with_peer_proxy();
    let reading =
        async { connector.connect_port(url, port).await?.read_exact(&mut received).await };
    match timeout(PROBE_TIMEOUT, reading).await {
        Ok(Ok(_)) if received == expected.as_bytes() => None,
        Ok(Ok(_)) => Some("another process responds on this port".to_owned()),
        Ok(Err(error)) => Some(error.to_string()),
        Err(_) => Some("timed out".to_owned()),
    }
}

fn banner(machine: &MachineCredential) -> String {
    pki::hash(format!("etcdd move {}", machine.secret))
}
