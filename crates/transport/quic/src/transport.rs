//! [`Quic`], the transport.

use std::io;
use std::net::UdpSocket;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use links::{IncomingSnapshots, LocalMember, Meters, Options};
use tls::{Acceptor, Settings};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use transport::{CallTicket, Lane, Peer, Sink, Source, Traffic, Transport};
use units::NodeId;

use crate::dialer::{Dialer, Peers};
use crate::service::{self, Service};
use crate::tunnel::QuicTunnel;
use crate::wire::PROTOCOL;
use crate::{link, question, snapshot};

/// The most tunnels that wait for the HTTP server to accept them.
const TUNNELS_MAX: usize = 16;

/// Sends frames over QUIC. Its tasks run on the given Tokio runtime, and end when it is dropped.
pub struct Quic {
    peers: Arc<Peers>,
    _listening: JoinSet<()>,
}

impl Quic {
    /// A transport without peers, which accepts connections on these sockets. Returns it with a
    /// channel that receives incoming tunnels.
    ///
    /// # Errors
    ///
    /// When the transport cannot listen on one of the sockets, or when the settings exclude TLS
    /// 1.3.
    pub fn new(
        options: Options,
        settings: &Settings,
        sockets: Vec<UdpSocket>,
        runtime: Handle,
        sink: Arc<dyn Sink>,
    ) -> io::Result<(Self, mpsc::Receiver<QuicTunnel>)> {
        let life = life();
        let dialer = Dialer::new(settings, options.local_address)?;
        let meters = Meters::default();
        let local = LocalMember { options, dialer, runtime: runtime.clone(), sink, meters };
        let peers = Arc::new(Peers::new(local, move |remote| {
            remote.spawn(link::run(Arc::clone(&remote.line), life));
        }));
        let (tunnels, incoming) = mpsc::channel(TUNNELS_MAX);
        let service = Arc::new(Service {
            peers: Arc::clone(&peers),
            arrivals: IncomingSnapshots::new(Arc::clone(peers.local())),
            acceptor: Acceptor::new(settings, &[PROTOCOL]),
            checks_addresses: settings.checks_addresses,
            tunnels,
            life,
            places: service::places(),
        });
        let mut listening = JoinSet::new();
        // The caller may run outside of Tokio, but `quinn` registers its sockets with the current
        // runtime.
        let _within = runtime.enter();
        for socket in sockets {
            let endpoint = service.listen(socket)?;
            listening.spawn(Arc::clone(&service).run(endpoint));
        }
        Ok((Self { peers, _listening: listening }, incoming))
    }
}

/// This member's life: the time at which it starts, in nanoseconds.
fn life() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_nanos()).unwrap_or(u64::MAX)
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
        self.peers.call(to, ticket, request, question::ask);
    }

    fn send_snapshot(&self, to: NodeId, header: Bytes, source: Box<dyn Source>) {
        self.peers.send_snapshot(to, header, source, snapshot::transmit);
    }

    fn set_peers(&self, peers: &[Peer]) {
        self.peers.set(peers);
    }

    fn set_removed(&self, members: &[NodeId]) {
        self.peers.remove(members);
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
