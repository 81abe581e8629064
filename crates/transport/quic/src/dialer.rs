//! Opens outgoing QUIC connections, and defines the connection state that is stored for each peer.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::select_ok;
use parking_lot::Mutex;
use quinn::crypto::rustls::QuicClientConfig;
use quinn::{ClientConfig, Connection, Endpoint, TokioRuntime};
use tls::rustls::pki_types::CertificateDer;
use tls::{Connector, Revocations, Settings};
use tokio::net::lookup_host;
use tokio::time;

use crate::error_text::describe_handshake_error;
use crate::tuning;
use crate::wire::{self, PROTOCOL, StreamFailure};

/// The delay before trying a host's next address (Happy Eyeballs, RFC 6555). Go's `net.Dialer` uses
/// the same value.
const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(300);

/// Why a connection is closed after the TLS files have changed.
pub(crate) const DISTRUSTED: StreamFailure =
    StreamFailure::Violation("the certificate is no longer trusted");

/// Connects to peers, from one socket for IPv4 and one for IPv6.
pub(crate) struct QuicDialer {
    connector: Connector,
    /// The source address of connections. If `None`, the operating system chooses one.
    local_address: Option<IpAddr>,
    /// The endpoints for IPv4 and IPv6, each created on first use.
    endpoints: Mutex<[Option<Endpoint>; 2]>,
}

/// The peer table of the QUIC transport, which has one outgoing connection per peer.
pub(crate) type QuicPeers = links::PeerTable<QuicDialer>;
pub(crate) type QuicLink = links::PeerLink<QuicDialer>;

/// The state of the connection to a peer.
#[derive(Clone, Default)]
pub(crate) enum QuicLinkState {
    /// The first attempt has not finished yet.
    #[default]
    FirstAttemptPending,
    /// The latest attempt failed, or the connection was lost.
    Closed,
    /// The peer is connected.
    Open {
        connection: Connection,
        /// The peer's incarnation when the connection was opened. An incarnation is an ID that
        /// changes each time the peer restarts.
        incarnation: u64,
    },
}

impl links::Dialer for QuicDialer {
    type ConnectionState = QuicLinkState;
}

impl QuicDialer {
    /// Creates a dialer. Fails if the settings exclude TLS 1.3, which QUIC requires.
    pub(crate) fn new(settings: &Settings, local_address: Option<IpAddr>) -> io::Result<Self> {
        if !settings.protocol.has_13() {
            return Err(io::Error::other("QUIC needs TLS 1.3, but the TLS settings exclude it"));
        }
        let connector =
            Connector::new(settings, &[PROTOCOL]).with_revocations(Some(&Revocations::default()));
        Ok(Self { connector, local_address, endpoints: Mutex::default() })
    }

    /// Connects to a host, given as a name or an IP address.
    pub(crate) async fn connect(&self, host: &str, port: u16) -> io::Result<Connection> {
        let addresses = lookup_host((host, port)).await?;
        self.connect_any(host, addresses.collect()).await
    }

    /// Races the addresses of a host with staggered starts, and returns the first connection that
    /// succeeds.
    pub(crate) async fn connect_any(
        &self,
        host: &str,
        mut addresses: Vec<SocketAddr>,
    ) -> io::Result<Connection> {
        let is_reachable =
            |to: &SocketAddr| self.local_address.is_none_or(|from| from.is_ipv4() == to.is_ipv4());
        addresses.retain(is_reachable);
        // Try the other address family second, because often a whole family is unreachable.
        let is_other_family = |address: &SocketAddr| address.is_ipv4() != addresses[0].is_ipv4();
        if let Some(other) = addresses.iter().position(is_other_family) {
            addresses[1..=other].rotate_right(1);
        }
        let attempts = (0..).zip(addresses).map(|(position, address)| {
            Box::pin(async move {
                time::sleep(NEXT_ADDRESS_DELAY * position).await;
                self.connect_to(host, address).await
            })
        });
        let attempts: Vec<_> = attempts.collect();
        if attempts.is_empty() {
            return Err(io::Error::other(format!("{host} has no suitable address")));
        }
        select_ok(attempts).await.map(|(connection, _)| connection)
    }

    async fn connect_to(&self, host: &str, address: SocketAddr) -> io::Result<Connection> {
        let handshake = self.connector.handshake().map_err(io::Error::other)?;
        let crypto = QuicClientConfig::try_from(handshake.config()).map_err(io::Error::other)?;
        let mut config = ClientConfig::new(Arc::new(crypto));
        config.transport_config(tuning::transport_config());
        // Strip the zone of an IPv6 address, because certificates do not contain it.
        let name = host.split_once('%').map_or(host, |(address, _)| address);
        let connecting = self.endpoint(address)?.connect_with(config, address, name);
        let connecting = connecting.map_err(io::Error::other)?;
        let describe = |error| describe_handshake_error(&error, handshake.refused());
        connecting.await.map_err(|error| io::Error::other(describe(error)))
    }

    /// Waits until the CRL file revokes the peer's certificate, or the CA file drops its CA.
    pub(crate) async fn distrusted(&self, connection: &Connection) -> StreamFailure {
        let guard = self.connector.guard((), &certificate_chain(connection));
        guard.expect("the connector has revocations").revoked().await;
        DISTRUSTED
    }

    /// Closes all connections, so that peers immediately see that this member is stopping.
    pub(crate) fn close(&self) {
        let endpoints = self.endpoints.lock();
        for endpoint in endpoints.iter().flatten() {
            endpoint.close(wire::CLOSE_NORMAL, b"");
        }
    }

    fn endpoint(&self, address: SocketAddr) -> io::Result<Endpoint> {
        let mut endpoints = self.endpoints.lock();
        let slot = &mut endpoints[usize::from(address.is_ipv6())];
        if let Some(endpoint) = slot {
            return Ok(endpoint.clone());
        }
        let unspecified = match address {
            SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        let socket = UdpSocket::bind((self.local_address.unwrap_or(unspecified), 0))?;
        tuning::enlarge_socket_buffers(&socket)?;
        let endpoint =
            Endpoint::new(tuning::endpoint_config(), None, socket, Arc::new(TokioRuntime))?;
        Ok(slot.insert(endpoint).clone())
    }
}

/// Returns the certificates that the other side of a connection has presented.
pub(crate) fn certificate_chain(connection: &Connection) -> Vec<CertificateDer<'static>> {
    let chain = connection.peer_identity().and_then(|identity| identity.downcast().ok());
    chain.map(|chain| *chain).unwrap_or_default()
}

#[cfg(test)]
mod tests;
