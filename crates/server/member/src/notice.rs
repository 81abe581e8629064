//! The peer port of a member that has not converted etcd's directory yet.
//!
//! If all members have stopped, none of them can tell this from a failure of the network. So each
//! one announces that it has left etcd, and the conversion begins when a majority has done so.
//! A member that converts announces for which kind of cluster, so that the others choose the same.

use std::future::ready;
use std::time::Duration;

use axum::Router;
use axum::http::StatusCode;
use listen::{BindError, Bound, Options, Ports, Workers, for_all_clients};
use tls::Acceptor;
use tokio::sync::watch;
use tokio::task::JoinSet;
use urls::Urls;

/// The notice of a member that has not decided. Other members compare this text.
pub(crate) const WAITING: &str = "etcdd waits for the other members before its conversion";

/// The notice of a member that converts for a closed cluster. Other members compare this text.
pub(crate) const CLOSING: &str = "etcdd converts its directory for a closed cluster";

/// The notice of a member that converts for an open cluster. Other members compare this text.
pub(crate) const OPENING: &str = "etcdd converts its directory for an open cluster";

/// The notice of a member that the others must not count.
const STARTING: &str = "etcdd has not started yet";

/// Keeps the peer URLs. After the first announcement, it answers all requests with the status 503
/// and the notice. etcd and etcdd retry such requests. Dropping it ends the server.
pub(crate) struct NoticePort {
    /// The addresses, until they are served.
    bound: Option<Bound>,
    notice: watch::Sender<&'static str>,
    stop: watch::Sender<bool>,
    serving: JoinSet<()>,
}

impl NoticePort {
    pub(crate) fn new(bound: Bound) -> Self {
        let (notice, stop) = (watch::Sender::new(STARTING), watch::Sender::new(false));
        Self { bound: Some(bound), notice, stop, serving: JoinSet::new() }
    }

    /// Serves this notice. Connections use TLS if there is an acceptor.
    pub(crate) fn announce(
        &mut self,
        notice: &'static str,
        acceptor: Option<&Acceptor>,
    ) -> Result<(), BindError> {
        self.notice.send_replace(notice);
        let Some(mut bound) = self.bound.take() else { return Ok(()) };
        // Only a transport can serve these.
        drop(bound.take_udp());
        let current = self.notice.subscribe();
        let pages: Router = Router::new().fallback(move || {
            let notice: &'static str = *current.borrow();
            ready((StatusCode::SERVICE_UNAVAILABLE, notice))
        });
        let options = Options::peers(acceptor.cloned());
        let (workers, stop) = (Workers::threads(), self.stop.subscribe());
        let serving =
            bound.listen()?.serve(for_all_clients(pages), workers, options, stop, Duration::ZERO);
        self.serving.spawn(serving);
        Ok(())
    }

    /// Ends the announcement, so that no other member counts this one.
    pub(crate) fn withdraw(&self) {
        self.notice.send_replace(STARTING);
    }

    /// Ends the server, and returns the addresses.
    pub(crate) async fn release(self, urls: &Urls, ports: Ports) -> Result<Bound, BindError> {
        let Self { bound, stop, serving, .. } = self;
        if let Some(bound) = bound {
            return Ok(bound);
        }
        stop.send_replace(true);
        serving.join_all().await;
        Bound::bind(urls, ports).await
    }
}
