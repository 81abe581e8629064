//! Test members on loopback UDP sockets.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;

use links::suite::{BlockingSink, Timeouts};
use tempfile::TempDir;
use tls::authority::{Authority, Subject};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::mpsc::Receiver;
use transport::Sink;
use transport_quic::{Options, Quic, QuicTunnel};
use units::{ClusterId, NodeId};

/// The frame size limit in these tests.
pub(crate) const FRAME_BYTES_MAX: usize = 8 << 20;

/// A member's TLS settings, and the directory with the files to which they refer.
pub(crate) struct TestTls {
    pub(crate) settings: tls::Settings,
    _directory: TempDir,
}

impl TestTls {
    /// Creates a self-signed certificate, which members do not verify.
    pub(crate) fn self_signed() -> Self {
        let directory = TempDir::new().expect("a directory can be created");
        let key_pair = tls::self_made(directory.path(), &["127.0.0.1"], 1).expect("a new key pair");
        let settings = tls::Settings {
            own: Some(key_pair),
            trusts_any_server: true,
            ..tls::Settings::default()
        };
        Self { settings, _directory: directory }
    }

    /// Creates a certificate signed by `ca`. The settings require every peer to present a
    /// certificate from the same CA.
    pub(crate) fn signed_by(ca: &Authority, subject: Subject<'_>) -> Self {
        let directory = TempDir::new().expect("a directory can be created");
        let mut settings = ca.settings(directory.path(), subject);
        settings.checks_addresses = true;
        Self { settings, _directory: directory }
    }
}

/// A member's UDP socket. The address stays reserved until this is dropped.
pub(crate) struct ReservedSocket {
    socket: UdpSocket,
    runtime: Option<Runtime>,
    /// The timeouts of the next member that starts on this socket.
    pub(crate) timeouts: Timeouts,
}

impl ReservedSocket {
    pub(crate) fn new() -> Self {
        let socket = UdpSocket::bind("127.0.0.1:0").expect("a loopback port is free");
        Self { socket, runtime: None, timeouts: Timeouts::Unlimited }
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.socket.local_addr().expect("the socket is bound")
    }

    pub(crate) fn url(&self) -> String {
        format!("quic://{}", self.address())
    }

    /// Starts a member on its own runtime, so that a blocked member does not block others.
    pub(crate) fn start(
        &mut self,
        cluster: ClusterId,
        id: NodeId,
        tls_settings: &tls::Settings,
        sink: Arc<dyn Sink>,
    ) -> (Quic, Receiver<QuicTunnel>) {
        self.try_start(cluster, id, tls_settings, sink)
            .expect("a member can listen on a bound socket")
    }

    pub(crate) fn try_start(
        &mut self,
        cluster: ClusterId,
        id: NodeId,
        tls_settings: &tls::Settings,
        sink: Arc<dyn Sink>,
    ) -> io::Result<(Quic, Receiver<QuicTunnel>)> {
        let runtime = Builder::new_multi_thread().worker_threads(4).enable_all().build();
        let runtime = runtime.expect("a runtime can be built");
        let options = self.timeouts.options(cluster, id, vec![self.url()]);
        let options = Options { frame_bytes_max: FRAME_BYTES_MAX, ..options };
        let socket = self.socket.try_clone().expect("a socket can be cloned");
        let handle = runtime.handle().clone();
        let result =
            Quic::new(options, tls_settings, vec![socket], handle, Arc::new(BlockingSink(sink)));
        self.runtime = Some(runtime);
        result
    }

    pub(crate) fn runtime(&self) -> &Runtime {
        self.runtime.as_ref().expect("a member is running on this socket")
    }

    /// Stops the member at this address, as if its process had been killed.
    pub(crate) fn stop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl Drop for ReservedSocket {
    fn drop(&mut self) {
        self.stop();
    }
}
