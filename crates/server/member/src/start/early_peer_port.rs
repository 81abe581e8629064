//! Serves the peer port before the node runs. This has two uses.
//!
//! With `--autopilot`, the port reports this machine's presence. Other machines decide from that
//! whether to bootstrap or join a cluster.
//!
//! The port also coordinates the conversion of etcd data directories. A member cannot distinguish a
//! peer that has stopped etcd from one that is only unreachable. So each member announces that it
//! has switched to etcdd, and the conversion starts once a majority has done so. A converting
//! member also announces whether it converts for a mixed cluster or an etcdd-only cluster, so that
//! the others make the same choice.

use std::future::ready;
use std::time::Duration;

use autopilot::{enrolment, presence};
use axum::Router;
use axum::http::StatusCode;
use config::Config;
use lifecycle::ConversionStatus;
use lifecycle::discovery::MachinePresence;
use listen::{BindError, BoundSockets, ConnectionThreads, PortSharing};
use tls::Acceptor;
use tokio::sync::watch;
use tokio::task::JoinSet;
use urls::Urls;

use crate::peer_client::status_text;
use crate::serving::{peer_routes, port_sharing};

/// Without these headers, a gRPC peer would treat the 503 response as a malformed message.
const GRPC_UNAVAILABLE_HEADERS: [(&str, &str); 2] =
    [("grpc-status", "14"), ("grpc-message", "it does not run yet")];

/// Owns the peer sockets until the member runs. Once it has a presence or a conversion status to
/// publish, it starts a server, which responds to ordinary peer requests with HTTP 503 and the
/// conversion status. Both etcd and etcdd retry such requests. Dropping this value stops the
/// server.
pub(super) struct EarlyPeerPort {
    urls: Urls,
    sharing: PortSharing,
    /// The bound sockets, while no server is using them.
    sockets: Option<BoundSockets>,
    status: watch::Sender<ConversionStatus>,
    presence: watch::Sender<MachinePresence>,
    /// The endpoint that reports `presence`.
    presence_route: Router,
    enrollment_routes: Option<Router>,
    stop: watch::Sender<bool>,
    serving: JoinSet<()>,
}

impl EarlyPeerPort {
    pub(super) fn new(sockets: BoundSockets, config: &Config) -> Self {
        let urls = config.peers.listen_urls.clone();
        let sharing = port_sharing(config);
        let status = watch::Sender::new(ConversionStatus::Starting);
        let stop = watch::Sender::new(false);
        let presence = watch::Sender::new(MachinePresence::Occupied("has data of etcd".into()));
        let presence_route = presence::startup_routes(config, presence.subscribe());
        let machine_dir = config.autopilot.machine_dir.as_ref();
        Self {
            urls,
            sharing,
            sockets: Some(sockets),
            status,
            presence,
            presence_route,
            enrollment_routes: machine_dir.map(|_| enrolment::startup_routes()),
            stop,
            serving: JoinSet::new(),
        }
    }

    /// Updates the presence, and starts the server if it is not running.
    pub(super) fn publish_presence(
        &mut self,
        presence: MachinePresence,
        acceptor: Option<&Acceptor>,
    ) -> Result<(), BindError> {
        self.presence.send_replace(presence);
        self.serve(acceptor)
    }

    /// Updates the conversion status, and starts the server if necessary. Connections use TLS if
    /// there is an acceptor.
    pub(super) fn announce_conversion(
        &mut self,
        status: ConversionStatus,
        acceptor: Option<&Acceptor>,
    ) -> Result<(), BindError> {
        self.status.send_replace(status);
        // `Starting` needs no server, because peers treat a refused connection the same way.
        if status == ConversionStatus::Starting { Ok(()) } else { self.serve(acceptor) }
    }

    fn serve(&mut self, acceptor: Option<&Acceptor>) -> Result<(), BindError> {
        let Some(mut sockets) = self.sockets.take() else { return Ok(()) };
        // Only a transport can serve UDP sockets.
        drop(sockets.take_udp());
        let current = self.status.subscribe();
        let router = self.presence_route.clone().fallback(move || {
            ready((
                StatusCode::SERVICE_UNAVAILABLE,
                GRPC_UNAVAILABLE_HEADERS,
                status_text(*current.borrow()),
            ))
        });
        let (routes, options) =
            peer_routes(router, self.enrollment_routes.clone(), acceptor.cloned());
        let workers = ConnectionThreads::per_core();
        let stop = self.stop.subscribe();
        let serving =
            sockets.listen()?.serve_routers(routes, workers, options, stop, Duration::ZERO);
        self.serving.spawn(serving);
        Ok(())
    }

    /// Stops the server, and returns the bound sockets. The sockets from an earlier call must have
    /// been dropped.
    pub(super) async fn take_sockets(&mut self) -> Result<BoundSockets, BindError> {
        self.close().await;
        match self.sockets.take() {
            Some(sockets) => Ok(sockets),
            None => BoundSockets::bind(&self.urls, self.sharing).await,
        }
    }

    /// Stops the server.
    pub(super) async fn close(&mut self) {
        self.stop.send_replace(true);
        while self.serving.join_next().await.is_some() {}
    }
}
