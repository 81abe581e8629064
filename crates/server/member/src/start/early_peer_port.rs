//! The peer port of a member that does not run yet. With the autopilot, it shows what the machine
//! holds. The rest is for a member that has not converted etcd's directory.
//!
//! If all members have stopped, none of them can tell this from a failure of the network. So each
//! one announces that it has left etcd, and the conversion begins when a majority has done so.
//! A member that converts announces for which kind of cluster, so that the others choose the same.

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

/// Without these headers, a peer would take the notice for a malformed message of gRPC.
const GRPC_UNAVAILABLE_HEADERS: [(&str, &str); 2] =
    [("grpc-status", "14"), ("grpc-message", "it does not run yet")];

/// Keeps the peer URLs until the member runs. After an announcement, it answers all requests with
/// the status 503 and the notice. etcd and etcdd retry such requests. Dropping it ends the server.
pub(super) struct EarlyPeerPort {
    urls: Urls,
    ports: PortSharing,
    /// The addresses, while they are not served.
    bound: Option<BoundSockets>,
    status: watch::Sender<ConversionStatus>,
    presence: watch::Sender<MachinePresence>,
    /// The page that shows the presence.
    presence_route: Router,
    enrollment_routes: Option<Router>,
    stop: watch::Sender<bool>,
    serving: JoinSet<()>,
}

impl EarlyPeerPort {
    pub(super) fn new(bound: BoundSockets, config: &Config) -> Self {
        let (urls, ports) = (config.listen_peer_urls.clone(), port_sharing(config));
        let (status, stop) =
            (watch::Sender::new(ConversionStatus::Starting), watch::Sender::new(false));
        let presence = watch::Sender::new(MachinePresence::Occupied("has data of etcd".into()));
        let presence_route = presence::startup_routes(config, presence.subscribe());
        let machine_dir = config.cluster.autopilot.machine_dir.as_ref();
        Self {
            urls,
            ports,
            bound: Some(bound),
            status,
            presence,
            presence_route,
            enrollment_routes: machine_dir.map(|_| enrolment::startup_routes()),
            stop,
            serving: JoinSet::new(),
        }
    }

    /// Serves this presence.
    pub(super) fn publish_presence(
        &mut self,
        presence: MachinePresence,
        acceptor: Option<&Acceptor>,
    ) -> Result<(), BindError> {
        self.presence.send_replace(presence);
        self.serve(acceptor)
    }

    /// Serves this notice. Connections use TLS if there is an acceptor.
    pub(super) fn announce_conversion(
        &mut self,
        status: ConversionStatus,
        acceptor: Option<&Acceptor>,
    ) -> Result<(), BindError> {
        self.status.send_replace(status);
        // A refused connection says the same as that notice.
        if status == ConversionStatus::Starting { Ok(()) } else { self.serve(acceptor) }
    }

    fn serve(&mut self, acceptor: Option<&Acceptor>) -> Result<(), BindError> {
        let Some(mut bound) = self.bound.take() else { return Ok(()) };
        // Only a transport can serve these.
        drop(bound.take_udp());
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
        let (workers, stop) = (ConnectionThreads::per_core(), self.stop.subscribe());
        let serving = bound.listen()?.serve(routes, workers, options, stop, Duration::ZERO);
        self.serving.spawn(serving);
        Ok(())
    }

    /// Ends the server, and returns the addresses. A former result must have been dropped.
    pub(super) async fn take(&mut self) -> Result<BoundSockets, BindError> {
        self.close().await;
        match self.bound.take() {
            Some(bound) => Ok(bound),
            None => BoundSockets::bind(&self.urls, self.ports).await,
        }
    }

    /// Ends the server.
    pub(super) async fn close(&mut self) {
        self.stop.send_replace(true);
        while self.serving.join_next().await.is_some() {}
    }
}
