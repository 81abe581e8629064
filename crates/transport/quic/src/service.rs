//! The server side of the QUIC transport. It accepts connections, and receives Raft messages
//! (frames), RPCs and snapshots from members, and HTTP tunnels from other clients.
//!
//! A member first sends its hello. Its frames then arrive on one stream per lane.

use std::convert::Infallible;
use std::io;
use std::net::UdpSocket;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use links::{HelloRejection, IncomingSnapshots};
use quinn::crypto::rustls::QuicServerConfig;
use quinn::{Connecting, VarInt};
use quinn::{Connection, Endpoint, Incoming, RecvStream, SendStream, ServerConfig, TokioRuntime};
use tls::{Acceptor, HANDSHAKE_TIMEOUT, check_address};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time;
use tracing::{debug, warn};
use transport::Lane;
use units::NodeId;

use crate::dialer::{DISTRUSTED, QuicDialer, QuicLinkState, QuicPeers, certificate_chain};
use crate::error_text::describe_handshake_error;
use crate::lanes::connection_lost;
use crate::tunnel::QuicTunnel;
use crate::wire::{self, StreamFailure};
use crate::{reverse, rpc, snapshot, tuning};

/// The maximum number of concurrent incoming connections, including those still in their handshake.
/// Each peer and each tunnel needs one. The limit protects against a connection flood.
const CONNECTIONS_MAX: usize = 256;

/// Up to this many connections are accepted without address validation. Beyond that, a client must
/// first prove that it can receive packets at its source address.
const UNVALIDATED_MAX: usize = CONNECTIONS_MAX / 8;

/// The maximum number of chunks in one read from a lane's stream.
const CHUNKS_MAX: usize = 16;

/// How long a client may take to send its hello after the TLS handshake.
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum lifetime of a tunnel. It is longer than a member may take to respond to the HTTP
/// request in the tunnel.
const TUNNEL_TIMEOUT: Duration = Duration::from_secs(30);

/// The server side of a TLS handshake.
type ServerHandshake = tls::Handshake<tls::rustls::ServerConfig>;

/// The state that all incoming connections share.
pub(crate) struct QuicServer {
    pub(crate) peers: Arc<QuicPeers>,
    pub(crate) snapshots: IncomingSnapshots<QuicDialer>,
    pub(crate) acceptor: Acceptor,
    /// Whether a client's certificate must be valid for the address that the client connects from.
    pub(crate) checks_addresses: bool,
    pub(crate) tunnels: mpsc::Sender<QuicTunnel>,
    /// Identifies this run of the local transport, so that peers can detect a restart.
    pub(crate) incarnation: u64,
    /// One permit for each connection that may still be accepted.
    pub(crate) connection_permits: Arc<Semaphore>,
}

/// Creates a semaphore with [`CONNECTIONS_MAX`] permits.
pub(crate) fn connection_permits() -> Arc<Semaphore> {
    Arc::new(Semaphore::new(CONNECTIONS_MAX))
}

/// Why the handshake of an incoming connection cannot begin.
#[derive(Debug, thiserror::Error)]
enum AcceptError {
    #[error(transparent)]
    Certificates(#[from] tls::Error),
    #[error(transparent)]
    CipherSuites(#[from] quinn::crypto::rustls::NoInitialCipherSuite),
    #[error(transparent)]
    Connection(#[from] quinn::ConnectionError),
}

impl QuicServer {
    /// Starts listening on a socket. Must be called within a Tokio runtime.
    pub(crate) fn listen(&self, socket: UdpSocket) -> io::Result<Endpoint> {
        let address = socket.local_addr()?;
        let bind = || {
            tuning::enlarge_socket_buffers(&socket)?;
            // Each handshake gets its own configuration in `accept`. But `quinn` only accepts
            // connections if the endpoint has one too, and building it here detects invalid
            // certificate files at startup.
            let (config, _) = self.config().map_err(io::Error::other)?;
            Endpoint::new(tuning::endpoint_config(), Some(config), socket, Arc::new(TokioRuntime))
        };
        bind()
            .map_err(|error| io::Error::new(error.kind(), format!("listen udp {address}: {error}")))
    }

    /// Accepts connections and serves them until the task is dropped.
    pub(crate) async fn run(self: Arc<Self>, endpoint: Endpoint) {
        let _close_guard = EndpointGuard(endpoint.clone());
        let mut connections = JoinSet::new();
        while let Some(incoming) = endpoint.accept().await {
            // Reap finished tasks, whose results a `JoinSet` would otherwise keep.
            while connections.try_join_next().is_some() {}
            if let Some((connecting, handshake, permit)) = self.accept(incoming) {
                connections
                    .spawn(Arc::clone(&self).serve_connection(connecting, handshake, permit));
            }
        }
    }

    /// Builds the configuration for one handshake. It is not reused, because the certificate files
    /// may have been replaced.
    fn config(&self) -> Result<(ServerConfig, ServerHandshake), AcceptError> {
        let handshake = self.acceptor.handshake()?;
        let crypto = QuicServerConfig::try_from(handshake.config());
        let crypto = crypto?;
        let mut config = ServerConfig::with_crypto(Arc::new(crypto));
        config.transport_config(tuning::transport_config()).migration(true);
        Ok((config, handshake))
    }

    /// Starts a handshake, unless the connection limit is reached. Above [`UNVALIDATED_MAX`]
    /// connections, the client must first respond to a QUIC retry packet, which it cannot do from a
    /// spoofed address.
    fn accept(
        &self,
        incoming: Incoming,
    ) -> Option<(Connecting, ServerHandshake, OwnedSemaphorePermit)> {
        let skips_validation =
            self.connection_permits.available_permits() + UNVALIDATED_MAX >= CONNECTIONS_MAX;
        if !skips_validation && !incoming.remote_address_validated() {
            if let Err(error) = incoming.retry() {
                error.into_incoming().refuse();
            }
            return None;
        }
        let Ok(permit) = Arc::clone(&self.connection_permits).try_acquire_owned() else {
            incoming.refuse();
            return None;
        };
        let from = incoming.remote_address();
        let accepted = match self.config() {
            Ok((config, handshake)) => {
                let connecting = incoming.accept_with(Arc::new(config));
                connecting.map(|connecting| (connecting, handshake)).map_err(AcceptError::from)
            }
            Err(error) => {
                incoming.refuse();
                Err(error)
            }
        };
        let accepted = accepted.map_err(|error| log_rejection(from, &error)).ok();
        accepted.map(|(connecting, handshake)| (connecting, handshake, permit))
    }

    /// Serves one connection, from its handshake to its end.
    async fn serve_connection(
        self: Arc<Self>,
        connecting: Connecting,
        handshake: ServerHandshake,
        permit: OwnedSemaphorePermit,
    ) {
        let from = connecting.remote_address();
        let connection = match time::timeout(HANDSHAKE_TIMEOUT, connecting).await {
            Ok(Ok(connection)) => connection,
            Ok(Err(error)) => {
                return log_rejection(from, describe_handshake_error(&error, handshake.refused()));
            }
            Err(_) => return log_rejection(from, "i/o timeout"),
        };
        if let Err(error) = self.check_certificate(&connection).await {
            log_rejection(from, &error);
            connection.close(wire::CLOSE_VIOLATION, error.to_string().as_bytes());
            return;
        }
        let first_stream =
            time::timeout(HELLO_TIMEOUT, self.accept_first_stream(&connection)).await;
        let timed_out =
            || Err(StreamFailure::Violation("the client did not introduce itself in time"));
        let failure = match first_stream.unwrap_or_else(|_| timed_out()) {
            Ok(Some(member)) => {
                let chain = certificate_chain(&connection);
                let guard = self.acceptor.revocations().guard((), &chain);
                tokio::select! {
                    Err(failure) = self.serve_member(&connection, member) => failure,
                    () = guard.revoked() => DISTRUSTED,
                }
            }
            Ok(None) => {
                // Let the client close a tunnel's connection. If this side closed it, the end of
                // the last response could be lost.
                let result = time::timeout(TUNNEL_TIMEOUT, connection.closed()).await;
                StreamFailure::Lost(
                    result.map_or_else(|timed_out| timed_out.to_string(), |end| end.to_string()),
                )
            }
            Err(failure) => failure,
        };
        if let StreamFailure::Violation(reason) = failure {
            log_rejection(from, reason);
            connection.close(wire::CLOSE_VIOLATION, reason.as_bytes());
        }
        // This has no effect if the connection was closed above with another reason.
        connection.close(wire::CLOSE_NORMAL, b"");
        drop(permit);
    }

    /// Checks that the client's certificate is valid for the address that it connects from.
    async fn check_certificate(&self, connection: &Connection) -> Result<(), tls::Refused> {
        let chain = certificate_chain(connection);
        let Some(certificate) = chain.first().filter(|_| self.checks_addresses) else {
            return Ok(());
        };
        let from = connection.remote_address().ip();
        check_address(certificate, from).await
    }

    /// Reads the first stream of a connection. Returns the member ID if the stream carries an
    /// accepted hello, and `None` if it is a tunnel or the member is rejected.
    async fn accept_first_stream(
        &self,
        connection: &Connection,
    ) -> Result<Option<NodeId>, StreamFailure> {
        let (mut send, mut recv) = connection.accept_bi().await.map_err(connection_lost)?;
        match wire::read_kind(&mut recv).await? {
            wire::HELLO => {}
            wire::TUNNEL => {
                let tunnel = QuicTunnel::accepted(connection.clone(), (send, recv));
                if self.tunnels.try_send(tunnel).is_err() {
                    connection.close(wire::CLOSE_BUSY, b"too many tunnels are waiting");
                }
                return Ok(None);
            }
            _ => return Err(StreamFailure::Violation("a stream has an unknown kind")),
        }
        let record = wire::read_record(&mut recv, wire::HELLO_BYTES_MAX).await?;
        let (caller, incarnation) = wire::read_hello(record)?;
        if let Err(rejection) = self.peers.admit(&caller) {
            reject(connection, rejection);
            return Ok(None);
        }
        self.close_if_restarted(caller.from, incarnation);
        // The client is a member, so raise the strict limits that `tuning` sets for unidentified
        // clients.
        connection.set_max_concurrent_uni_streams(VarInt::from_u32(Lane::ALL.len() as u32));
        connection.set_max_concurrent_bi_streams(VarInt::from_u32(tuning::MEMBER_STREAMS_MAX));
        connection.set_receive_window(VarInt::from_u32(tuning::MEMBER_WINDOW_BYTES));
        send.write_all(&wire::write_hello_ack(self.incarnation)).await?;
        Ok(Some(caller.from))
    }

    /// Closes this member's outgoing connection to a peer if the peer has restarted since it was
    /// opened. Otherwise that connection would linger for seconds, until the idle timeout.
    fn close_if_restarted(&self, from: NodeId, incarnation: u64) {
        let state = self.peers.get(from).map(|remote| remote.link.connection_state());
        if let Some(QuicLinkState::Open { connection, incarnation: previous }) = state
            && previous != incarnation
        {
            connection.close(wire::CLOSE_RESTARTED, b"the peer has restarted");
        }
    }

    /// Receives everything that a member sends, until its connection ends.
    async fn serve_member(
        self: &Arc<Self>,
        connection: &Connection,
        from: NodeId,
    ) -> Result<Infallible, StreamFailure> {
        let read_budget = Arc::new(Semaphore::new(self.peers.local().options.frame_bytes_max));
        let mut opened_lanes = [false; Lane::ALL.len()];
        let mut streams: JoinSet<Result<(), StreamFailure>> = JoinSet::new();
        streams.spawn(reverse::send(Arc::clone(&self.peers), connection.clone(), from));
        loop {
            let new_stream = tokio::select! {
                lane = connection.accept_uni() => {
                    MemberStream::Lane(lane.map_err(connection_lost)?)
                }
                stream = connection.accept_bi() => {
                    MemberStream::Bidirectional(stream.map_err(connection_lost)?)
                }
                Some(result) = streams.join_next() => {
                    match result {
                        Ok(Err(failure @ StreamFailure::Violation(_))) => return Err(failure),
                        // Keep the connection, because its other streams may still work.
                        Ok(Err(StreamFailure::Lost(reason))) => {
                            debug!("error" = reason, "a stream ended");
                        }
                        Ok(Ok(())) => {}
                        Err(error) => return Err(StreamFailure::Lost(error.to_string())),
                    }
                    continue;
                }
            };
            match new_stream {
                MemberStream::Lane(mut stream) => {
                    let lane = wire::read_kind(&mut stream).await?;
                    let lane =
                        wire::parse_lane(lane).ok_or(StreamFailure::Violation("unknown lane"))?;
                    // A lane's frames are ordered, which two streams could not guarantee.
                    if std::mem::replace(&mut opened_lanes[lane as usize], true) {
                        return Err(StreamFailure::Violation("a lane was opened twice"));
                    }
                    let server = Arc::clone(self);
                    let connection = connection.clone();
                    streams.spawn(async move {
                        let lane_result =
                            server.receive_lane(&connection, from, lane, stream).await;
                        if lane_result.is_err() {
                            server.peers.local().meters.for_peer(from).record_receive_failure();
                        }
                        lane_result
                    });
                }
                MemberStream::Bidirectional(stream) => {
                    let read_budget = Arc::clone(&read_budget);
                    streams.spawn(Arc::clone(self).serve_stream(from, read_budget, stream));
                }
            }
        }
    }

    /// Reads a lane's stream, and delivers its frames to the sink.
    async fn receive_lane(
        &self,
        connection: &Connection,
        from: NodeId,
        lane: Lane,
        mut stream: RecvStream,
    ) -> Result<(), StreamFailure> {
        let local = self.peers.local();
        let mut decoder = wire::RecordDecoder::new(local.options.frame_bytes_max);
        let mut chunks = [const { Bytes::new() }; CHUNKS_MAX];
        let meter = local.meters.for_peer(from);
        while let Some(count) = stream.read_chunks(&mut chunks).await? {
            // The peer may have been removed after it connected.
            if self.peers.is_removed(from) {
                reject(connection, HelloRejection::Removed);
                return Ok(());
            }
            meter.record_received(chunks[..count].iter().map(Bytes::len).sum());
            for chunk in &mut chunks[..count] {
                let deliver = |frame| local.sink.frame(from, lane, frame);
                decoder.decode(std::mem::take(chunk), deliver)?;
            }
        }
        Ok(())
    }

    /// Serves a bidirectional stream, which carries an RPC or a snapshot.
    async fn serve_stream(
        self: Arc<Self>,
        from: NodeId,
        read_budget: Arc<Semaphore>,
        mut stream: (SendStream, RecvStream),
    ) -> Result<(), StreamFailure> {
        match wire::read_kind(&mut stream.1).await? {
            wire::RPC => rpc::serve(&self.peers, from, &read_budget, stream).await,
            wire::SNAPSHOT => {
                let header_bytes_max = self.peers.local().options.frame_bytes_max;
                snapshot::receive(&self.snapshots, from, header_bytes_max, stream).await
            }
            _ => Err(StreamFailure::Violation("a stream has an unknown kind")),
        }
    }
}

/// A stream that a member has opened.
enum MemberStream {
    Lane(RecvStream),
    Bidirectional((SendStream, RecvStream)),
}

/// Closes all connections of an endpoint when dropped, so that peers detect the shutdown
/// immediately.
struct EndpointGuard(Endpoint);

impl Drop for EndpointGuard {
    fn drop(&mut self) {
        self.0.close(wire::CLOSE_NORMAL, b"");
    }
}

fn reject(connection: &Connection, rejection: HelloRejection) {
    connection.close(wire::close_code(rejection), rejection.to_string().as_bytes());
}

/// Logs a rejected connection with the same message as etcd.
fn log_rejection(from: std::net::SocketAddr, reason: impl std::fmt::Display) {
    warn!("remote-addr" = %from, "error" = %reason, "rejected connection on peer endpoint");
}
