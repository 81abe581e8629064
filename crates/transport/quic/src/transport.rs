//! [`Quic`], the [`Transport`] that connects members over QUIC.

use std::io;
use std::net::UdpSocket;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use links::{IncomingSnapshots, LocalMember, Options, TrafficMeters};
use tls::{Acceptor, Settings};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use transport::{CallTicket, Lane, Peer, Sink, Source, Traffic, Transport};
use units::NodeId;

use crate::dialer::{QuicDialer, QuicPeers};
use crate::service::{self, QuicServer};
use crate::tunnel::QuicTunnel;
use crate::wire::PROTOCOL;
use crate::{link, rpc, snapshot};

/// The maximum number of incoming tunnels that wait for the HTTP server to accept them.
const TUNNELS_MAX: usize = 16;

/// A transport over QUIC. Its tasks run on the given Tokio runtime, and stop when it is dropped.
pub struct Quic {
    peers: Arc<QuicPeers>,
    _listener_tasks: JoinSet<()>,
}

impl Quic {
    /// Creates a transport without peers, which accepts connections on `sockets`. Also returns a
    /// channel of incoming tunnels, which carry HTTP requests to the peer port.
    ///
    /// # Errors
    ///
    /// Fails if the transport cannot listen on one of the sockets, or if the settings exclude TLS
    /// 1.3.
    pub fn new(
        options: Options,
        settings: &Settings,
        sockets: Vec<UdpSocket>,
        runtime: Handle,
        sink: Arc<dyn Sink>,
    ) -> io::Result<(Self, mpsc::Receiver<QuicTunnel>)> {
        let incarnation = new_incarnation();
        let dialer = QuicDialer::new(settings, options.local_address)?;
        let meters = TrafficMeters::default();
        let local = LocalMember { options, dialer, runtime: runtime.clone(), sink, meters };
        let peers = Arc::new(QuicPeers::new(local, move |remote| {
            remote.spawn(link::run(Arc::clone(&remote.link), incarnation));
        }));
        let (tunnels, incoming) = mpsc::channel(TUNNELS_MAX);
        let server = Arc::new(QuicServer {
            peers: Arc::clone(&peers),
            snapshots: IncomingSnapshots::new(Arc::clone(peers.local())),
            acceptor: Acceptor::new(settings, &[PROTOCOL]),
            checks_addresses: settings.checks_addresses,
            tunnels,
            incarnation,
            connection_permits: service::connection_permits(),
        });
        let mut listener_tasks = JoinSet::new();
        // The caller may be outside Tokio, but `quinn` registers its sockets with the current
        // runtime.
        let _runtime_guard = runtime.enter();
        let monitor = server.acceptor.monitor_trust();
        listener_tasks.spawn(async { match monitor.await {} });
        for socket in sockets {
            let endpoint = server.listen(socket)?;
            listener_tasks.spawn(Arc::clone(&server).run(endpoint));
        }
        Ok((Self { peers, _listener_tasks: listener_tasks }, incoming))
    }
}

/// Returns an ID for this run of the transport, which lets peers detect a restart: the current Unix
/// time in nanoseconds.
fn new_incarnation() -> u64 {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since_epoch.as_nanos()).unwrap_or(u64::MAX)
}

impl Drop for Quic {
    fn drop(&mut self) {
        self.peers.local().dialer.close();
    }
}

impl Transport for Quic {
    fn send(&self, to: NodeId, lane: Lane, frame: Bytes) {
        self.peers.send(to, lane, frame);
    }

    fn call(&self, to: NodeId, ticket: CallTicket, request: Bytes) {
        self.peers.call(to, ticket, request, rpc::send_rpc);
    }

    fn send_snapshot(&self, to: NodeId, header: Bytes, source: Box<dyn Source>) {
        self.peers.send_snapshot(to, header, source, snapshot::transmit);
    }

    fn set_peers(&self, peers: &[Peer]) {
        self.peers.set_peers(peers);
    }

    fn set_removed(&self, members: &[NodeId]) {
        self.peers.set_removed(members);
    }

    fn connected(&self, peer: NodeId) -> Option<Duration> {
        self.peers.connected(peer)
    }

    fn reports_connections(&self) -> bool {
        true
    }

    fn is_inbound_only(&self, peer: NodeId) -> bool {
        self.peers.is_inbound_only(peer)
    }

    fn traffic(&self, peer: NodeId) -> Option<Traffic> {
        self.peers.traffic(peer)
    }
}
