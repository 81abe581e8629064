//! Accepts connections, and receives frames, requests, snapshots and tunnels.

use std::convert::Infallible;
use std::io;
use std::net::UdpSocket;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use links::{IncomingSnapshots, Refusal};
use quinn::crypto::rustls::QuicServerConfig;
use quinn::{Connecting, VarInt};
use quinn::{Connection, Endpoint, Incoming, RecvStream, SendStream, ServerConfig, TokioRuntime};
use tls::rustls::pki_types::CertificateDer;
use tls::{Acceptor, HANDSHAKE_TIMEOUT, check_address};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time;
use tracing::{debug, warn};
use transport::Lane;
use units::NodeId;

use crate::dialer::{Dialer, Peers, Way};
use crate::lanes::lost;
use crate::tunnel::QuicTunnel;
use crate::wire::{self, Broken};
use crate::words::handshake_in_words;
use crate::{question, reverse, snapshot, tuning};

/// The most incoming connections at a time, including those whose handshake is not complete. Each
/// peer and each tunnel needs one. The limit protects this member against a flood of connections.
const CONNECTIONS_MAX: usize = 256;

/// Up to this many connections are accepted without a check of the client's address. Above it, a
/// client must first prove that it receives packets at the address that it sends from.
const TRUSTING_MAX: usize = CONNECTIONS_MAX / 8;

/// The most chunks that are read from a lane at once.
const CHUNKS_MAX: usize = 16;

/// How long a client may take to introduce itself after the handshake.
const INTRODUCTION_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a tunnel may last: longer than a member may take for an answer.
const TUNNEL_TIMEOUT: Duration = Duration::from_secs(30);

/// The TLS handshake with a client that connects.
type Handshake = tls::Handshake<tls::rustls::ServerConfig>;

/// The state that all incoming connections share.
pub(crate) struct Service {
    pub(crate) peers: Arc<Peers>,
    pub(crate) arrivals: IncomingSnapshots<Dialer>,
    pub(crate) acceptor: Acceptor,
    /// Whether a client's certificate must be valid for the address that the client connects from.
    pub(crate) checks_addresses: bool,
    pub(crate) tunnels: mpsc::Sender<QuicTunnel>,
    /// This member's life, see `wire`.
    pub(crate) life: u64,
    /// One permit for each connection that may still be accepted.
    pub(crate) places: Arc<Semaphore>,
}

/// The permits for [`CONNECTIONS_MAX`] connections.
pub(crate) fn places() -> Arc<Semaphore> {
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

impl Service {
    /// Starts to listen on a socket. Must be called within a Tokio runtime.
    pub(crate) fn listen(&self, socket: UdpSocket) -> io::Result<Endpoint> {
        let address = socket.local_addr()?;
        let listening = || {
            tuning::enlarge(&socket)?;
            // Each handshake gets its own configuration in `let_in`. This one makes `quinn` accept
            // connections at all, and reports unusable certificate files at the start.
            let (config, _) = self.config().map_err(io::Error::other)?;
            Endpoint::new(tuning::endpoint(), Some(config), socket, Arc::new(TokioRuntime))
        };
        listening()
            .map_err(|error| io::Error::new(error.kind(), format!("listen udp {address}: {error}")))
    }

    /// Accepts connections and serves them until the task is dropped.
    pub(crate) async fn run(self: Arc<Self>, endpoint: Endpoint) {
        let _closing = Closing(endpoint.clone());
        let mut connections = JoinSet::new();
        while let Some(incoming) = endpoint.accept().await {
            // A `JoinSet` stores the results of ended tasks until they are taken.
            while connections.try_join_next().is_some() {}
            if let Some((connecting, handshake, place)) = self.let_in(incoming) {
                connections.spawn(Arc::clone(&self).attend(connecting, handshake, place));
            }
        }
    }

    /// The configuration for one handshake. Each handshake reads it again, because the certificate
    /// files may have been replaced.
    fn config(&self) -> Result<(ServerConfig, Handshake), AcceptError> {
        let handshake = self.acceptor.handshake()?;
        let secured = QuicServerConfig::try_from(handshake.config());
        let secured = secured?;
        let mut config = ServerConfig::with_crypto(Arc::new(secured));
        config.transport_config(tuning::transport()).migration(true);
        Ok((config, handshake))
    }

    /// Begins a handshake if there are not too many connections. If there are many, the client must
    /// first answer at its address. A client with a forged address cannot do that.
    fn let_in(&self, incoming: Incoming) -> Option<(Connecting, Handshake, OwnedSemaphorePermit)> {
        let is_trusting = self.places.available_permits() + TRUSTING_MAX >= CONNECTIONS_MAX;
        if !is_trusting && !incoming.remote_address_validated() {
            if let Err(error) = incoming.retry() {
                error.into_incoming().refuse();
            }
            return None;
        }
        let Ok(place) = Arc::clone(&self.places).try_acquire_owned() else {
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
        let accepted = accepted.map_err(|error| complain(from, &error)).ok();
        accepted.map(|(connecting, handshake)| (connecting, handshake, place))
    }

    /// Serves one connection, from its handshake to its end.
    async fn attend(
        self: Arc<Self>,
        connecting: Connecting,
        handshake: Handshake,
        place: OwnedSemaphorePermit,
    ) {
        let from = connecting.remote_address();
        let connection = match time::timeout(HANDSHAKE_TIMEOUT, connecting).await {
            Ok(Ok(connection)) => connection,
            Ok(Err(error)) => {
                return complain(from, handshake_in_words(&error, handshake.refused()));
            }
            Err(_) => return complain(from, "i/o timeout"),
        };
        if let Err(error) = self.check(&connection).await {
            complain(from, &error);
            connection.close(wire::BROKEN, error.to_string().as_bytes());
            return;
        }
        let began = time::timeout(INTRODUCTION_TIMEOUT, self.begin(&connection)).await;
        let late = || Err(Broken::Nonsense("the client did not introduce itself in time"));
        let broken = match began.unwrap_or_else(|_| late()) {
            Ok(Some(member)) => {
                let Err(broken) = self.receive(&connection, member).await;
                broken
            }
            Ok(None) => {
                // The client closes the connection of a tunnel. If this side did, the end of the
                // last answer could be lost.
                let ended = time::timeout(TUNNEL_TIMEOUT, connection.closed()).await;
                Broken::Lost(ended.map_or_else(|late| late.to_string(), |end| end.to_string()))
            }
            Err(broken) => broken,
        };
        if let Broken::Nonsense(what) = broken {
            complain(from, what);
            connection.close(wire::BROKEN, what.as_bytes());
        }
        // This has no effect if the connection was closed above with another reason.
        connection.close(wire::GONE, b"");
        drop(place);
    }

    /// Checks that the client's certificate is valid for the address that it connects from.
    async fn check(&self, connection: &Connection) -> Result<(), tls::Refused> {
        let shown = connection.peer_identity().filter(|_| self.checks_addresses);
        let shown = shown.and_then(|shown| shown.downcast::<Vec<CertificateDer<'static>>>().ok());
        let Some(certificate) = shown.as_ref().and_then(|shown| shown.first()) else {
            return Ok(());
        };
        let from = connection.remote_address().ip();
        check_address(certificate, from).await
    }

    /// Reads the first stream of a connection. Returns the member's id if it is an introduction
    /// that is accepted, and `None` if it is a tunnel or if the member is refused.
    async fn begin(&self, connection: &Connection) -> Result<Option<NodeId>, Broken> {
        let (mut send, mut recv) = connection.accept_bi().await.map_err(lost)?;
        match wire::read_kind(&mut recv).await? {
            wire::INTRODUCTION => {}
            wire::TUNNEL => {
                let tunnel = QuicTunnel::from(connection.clone(), (send, recv));
                if self.tunnels.try_send(tunnel).is_err() {
                    connection.close(wire::BUSY, b"too many tunnels are waiting");
                }
                return Ok(None);
            }
            _ => return Err(Broken::Nonsense("a stream has an unknown kind")),
        }
        let record = wire::read_record(&mut recv, wire::INTRODUCTION_BYTES_MAX).await?;
        let (caller, life) = wire::read_introduction(record)?;
        if let Err(refusal) = self.peers.admit(&caller) {
            refuse(connection, refusal);
            return Ok(None);
        }
        self.note(caller.from, life);
        // Until here the client had the limits of a stranger, see `tuning`.
        connection.set_max_concurrent_uni_streams(VarInt::from_u32(Lane::ALL.len() as u32));
        connection.set_max_concurrent_bi_streams(VarInt::from_u32(tuning::MEMBER_STREAMS_MAX));
        connection.set_receive_window(VarInt::from_u32(tuning::MEMBER_WINDOW_BYTES));
        send.write_all(&wire::write_welcome(self.life)).await?;
        Ok(Some(caller.from))
    }

    /// Closes this member's own connection to the peer if the peer has restarted since. Otherwise
    /// the idle timeout would end that connection only seconds later.
    fn note(&self, from: NodeId, life: u64) {
        let way = self.peers.get(from).map(|remote| remote.line.kept());
        if let Some(Way::Open { connection, life: known }) = way
            && known != life
        {
            connection.close(wire::ANEW, b"the peer has restarted");
        }
    }

    /// Receives everything that a member sends, until its connection ends.
    async fn receive(
        self: &Arc<Self>,
        connection: &Connection,
        from: NodeId,
    ) -> Result<Infallible, Broken> {
        let room = Arc::new(Semaphore::new(self.peers.local().options.frame_bytes_max));
        let mut lanes = [false; Lane::ALL.len()];
        let mut streams: JoinSet<Result<(), Broken>> = JoinSet::new();
        streams.spawn(reverse::send(Arc::clone(&self.peers), connection.clone(), from));
        loop {
            let opened = tokio::select! {
                lane = connection.accept_uni() => Opened::Lane(lane.map_err(lost)?),
                stream = connection.accept_bi() => Opened::Both(stream.map_err(lost)?),
                Some(ended) = streams.join_next() => {
                    match ended {
                        Ok(Err(broken @ Broken::Nonsense(_))) => return Err(broken),
                        // The other streams may be intact.
                        Ok(Err(Broken::Lost(why))) => debug!("error" = why, "a stream ended"),
                        Ok(Ok(())) => {}
                        Err(error) => return Err(Broken::Lost(error.to_string())),
                    }
                    continue;
                }
            };
            match opened {
                Opened::Lane(mut stream) => {
                    let lane = wire::read_kind(&mut stream).await?;
                    let lane = wire::lane(lane).ok_or(Broken::Nonsense("unknown lane"))?;
                    // The frames of a lane have an order, and two streams for it would have none.
                    if std::mem::replace(&mut lanes[lane as usize], true) {
                        return Err(Broken::Nonsense("a lane was opened twice"));
                    }
                    let service = Arc::clone(self);
                    let connection = connection.clone();
                    streams.spawn(async move {
                        let drained = service.drain(&connection, from, lane, stream).await;
                        if drained.is_err() {
                            service.peers.local().meters.of(from).broken();
                        }
                        drained
                    });
                }
                Opened::Both(stream) => {
                    let room = Arc::clone(&room);
                    streams.spawn(Arc::clone(self).serve(from, room, stream));
                }
            }
        }
    }

    /// Delivers a lane's frames.
    async fn drain(
        &self,
        connection: &Connection,
        from: NodeId,
        lane: Lane,
        mut stream: RecvStream,
    ) -> Result<(), Broken> {
        let local = self.peers.local();
        let mut records = wire::Records::new(local.options.frame_bytes_max);
        let mut chunks = [const { Bytes::new() }; CHUNKS_MAX];
        let meter = local.meters.of(from);
        while let Some(count) = stream.read_chunks(&mut chunks).await? {
            // The peer may have been removed after it connected.
            if self.peers.is_removed(from) {
                refuse(connection, Refusal::Removed);
                return Ok(());
            }
            meter.received(chunks[..count].iter().map(Bytes::len).sum());
            for chunk in &mut chunks[..count] {
                let give = |frame| local.sink.frame(from, lane, frame);
                records.take(std::mem::take(chunk), give)?;
            }
        }
        Ok(())
    }

    /// Serves a bidirectional stream: a request or a snapshot.
    async fn serve(
        self: Arc<Self>,
        from: NodeId,
        room: Arc<Semaphore>,
        mut stream: (SendStream, RecvStream),
    ) -> Result<(), Broken> {
        match wire::read_kind(&mut stream.1).await? {
            wire::QUESTION => question::reply(&self.peers, from, &room, stream).await,
            wire::SNAPSHOT => {
                let header_bytes_max = self.peers.local().options.frame_bytes_max;
                snapshot::receive(&self.arrivals, from, header_bytes_max, stream).await
            }
            _ => Err(Broken::Nonsense("a stream has an unknown kind")),
        }
    }
}

/// A stream that a member has opened.
enum Opened {
    Lane(RecvStream),
    Both((SendStream, RecvStream)),
}

/// Closes all connections of an endpoint when dropped, so that peers notice at once.
struct Closing(Endpoint);

impl Drop for Closing {
    fn drop(&mut self) {
        self.0.close(wire::GONE, b"");
    }
}

fn refuse(connection: &Connection, refusal: Refusal) {
    connection.close(wire::code(refusal), refusal.to_string().as_bytes());
}

/// Logs a rejected connection. The message is etcd's.
fn complain(from: std::net::SocketAddr, why: impl std::fmt::Display) {
    warn!("remote-addr" = %from, "error" = %why, "rejected connection on peer endpoint");
}
