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
use lifecycle::discovery::Presence;
use listen::{BindError, Bound, Ports, Workers};
use tls::Acceptor;
use tokio::sync::watch;
use tokio::task::JoinSet;
use urls::Urls;

use crate::peer_client::text_of;
use crate::serving::{ports, with_guests};

/// Without these headers, a peer would take the notice for a malformed message of gRPC.
const FOR_GRPC: [(&str, &str); 2] =
    [("grpc-status", "14"), ("grpc-message", "it does not run yet")];

/// Keeps the peer URLs until the member runs. After an announcement, it answers all requests with
/// the status 503 and the notice. etcd and etcdd retry such requests. Dropping it ends the server.
pub(super) struct PeerPort {
    urls: Urls,
    ports: Ports,
    /// The addresses, while they are not served.
    bound: Option<Bound>,
    status: watch::Sender<ConversionStatus>,
    presence: watch::Sender<Presence>,
    /// The page that shows the presence.
    page: Router,
    for_guests: Option<Router>,
    stop: watch::Sender<bool>,
    serving: JoinSet<()>,
}

impl PeerPort {
    pub(super) fn new(bound: Bound, config: &Config) -> Self {
        let (urls, ports) = (config.listen_peer_urls.clone(), ports(config));
        let (status, stop) =
            (watch::Sender::new(ConversionStatus::Starting), watch::Sender::new(false));
        let presence = watch::Sender::new(Presence::Occupied("has data of etcd".into()));
        let page = presence::starting_page(config, presence.subscribe());
        let machine_dir = config.cluster.autopilot.machine_dir.as_ref();
        Self {
            urls,
            ports,
            bound: Some(bound),
            status,
            presence,
            page,
            for_guests: machine_dir.map(|_| enrolment::starting_page()),
            stop,
            serving: JoinSet::new(),
        }
    }

    /// Serves this presence.
    pub(super) fn show(
        &mut self,
        presence: Presence,
        acceptor: Option<&Acceptor>,
    ) -> Result<(), BindError> {
        self.presence.send_replace(presence);
        self.serve(acceptor)
    }

    /// Serves this notice. Connections use TLS if there is an acceptor.
    pub(super) fn announce(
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
        let pages = self.page.clone().fallback(move || {
            ready((StatusCode::SERVICE_UNAVAILABLE, FOR_GRPC, text_of(*current.borrow())))
        });
        let (routes, options) = with_guests(pages, self.for_guests.clone(), acceptor.cloned());
        let (workers, stop) = (Workers::threads(), self.stop.subscribe());
        let serving = bound.listen()?.serve(routes, workers, options, stop, Duration::ZERO);
        self.serving.spawn(serving);
        Ok(())
    }

    /// Ends the server, and returns the addresses. A former result must have been dropped.
    pub(super) async fn take(&mut self) -> Result<Bound, BindError> {
        self.close().await;
        match self.bound.take() {
            Some(bound) => Ok(bound),
            None => Bound::bind(&self.urls, self.ports).await,
        }
    }

    /// Ends the server.
    pub(super) async fn close(&mut self) {
        self.stop.send_replace(true);
        while self.serving.join_next().await.is_some() {}
    }
}
