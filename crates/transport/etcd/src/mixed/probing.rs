//! The two transports, and the task that finds out which of them a peer needs.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::sleep;
use tracing::{error, info, warn};
use transport::{PeerProgram, Sink, Transport};
use units::NodeId;

use super::routes::{PeerRoute, Route, Routes};
use crate::{Etcd, Prober};

/// The shortest pause between two probes of a peer. etcd's members reconnect at this interval.
const PAUSE_MIN: Duration = Duration::from_millis(100);

/// The longest pause while a peer is not connected: a restarted peer is found within an election
/// timeout.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The pause while a peer is connected. etcd probes its peers at this interval.
const PAUSE_CONNECTED: Duration = Duration::from_secs(4);

/// The transports, and the routes that choose between them.
pub(super) struct Transports {
    pub(super) native: Arc<dyn Transport>,
    pub(super) etcd: Etcd,
    pub(super) routes: Arc<Routes>,
    /// The member's own sink, without a filter.
    pub(super) sink: Arc<dyn Sink>,
    prober: Prober,
    /// Held while the list of etcd's peers is read and passed on, so that the newest one wins.
    announcing: Mutex<()>,
}

impl Transports {
    pub(super) fn new(
        native: Arc<dyn Transport>,
        etcd: Etcd,
        routes: Arc<Routes>,
        prober: Prober,
        sink: Arc<dyn Sink>,
    ) -> Self {
        Self { native, etcd, routes, sink, prober, announcing: Mutex::new(()) }
    }

    /// How a member is reached. One that is not a peer is answered in the protocol of its call.
    pub(super) fn route(&self, to: NodeId) -> Route {
        if !self.routes.is_open() {
            return Route::Native;
        }
        match self.routes.get(to) {
            Some(peer) => peer.route(),
            None if self.etcd.is_stranger(to) => Route::Etcd,
            None => Route::Native,
        }
    }

    /// The transport that sends to a member, if there is one.
    pub(super) fn chosen(&self, to: NodeId) -> Option<&dyn Transport> {
        match self.route(to) {
            Route::Native => Some(&*self.native),
            Route::Etcd => Some(&self.etcd),
            Route::Unknown | Route::Refused => None,
        }
    }

    /// Tells the transport for etcd to which peers it opens streams.
    pub(super) fn announce_etcd_peers(&self) {
        let _turn = self.announcing.lock();
        self.etcd.set_etcd_peers(&self.routes.etcd_peers());
    }

    /// Probes the peer until the task is dropped.
    pub(super) async fn keep_probing(self: Arc<Self>, route: Arc<PeerRoute>) {
        let (id, mut backoff, mut complained) = (route.peer.id, PAUSE_MIN, String::new());
        loop {
            let own = self.etcd.introduction().unwrap_or_default();
            match self.prober.probe_as(&route.peer.urls, &own).await {
                Ok(probed) => {
                    complained.clear();
                    self.record(&route, probed.program);
                }
                // A busy peer can miss a probe. Its connection shows that it has not restarted.
                Err(_) if self.is_connected(id) => {}
                Err(error) => {
                    match self.etcd.inbound_program(id).await {
                        Some(program @ PeerProgram::Etcd(_)) => self.record(&route, program),
                        // Without a link, the etcdd that sent the probe may have exited.
                        Some(program) if self.native.is_inbound_only(id) => {
                            self.record(&route, program)
                        }
                        _ => route.native_disconnected(),
                    }
                    // Each reason is logged once, because a peer that is away would fill the log.
                    let why = error.to_string();
                    if why != complained {
                        warn!("remote-peer-id" = %id, "error" = why, "failed to probe a peer");
                        complained = why;
                    }
                }
            }
            sleep(PAUSE_MIN).await;
            let pause = if self.is_connected(id) { PAUSE_CONNECTED } else { backoff };
            backoff = if pause > PAUSE_MAX { PAUSE_MIN } else { (pause * 2).min(PAUSE_MAX) };
            tokio::select! {
                () = sleep(pause.saturating_sub(PAUSE_MIN)) => {}
                () = route.outdated.notified() => {}
            }
        }
    }

    fn is_connected(&self, id: NodeId) -> bool {
        self.chosen(id).is_some_and(|transport| transport.connected(id).is_some())
    }

    fn record(&self, route: &PeerRoute, program: PeerProgram) {
        let id = route.peer.id;
        let (former_route, former_program) = route.record(program);
        log_change(id, former_program, program);
        if former_route == Route::of(program) {
            return;
        }
        self.announce_etcd_peers();
        if matches!(former_route, Route::Native | Route::Etcd) {
            // Frames that wait in the former transport do not arrive.
            self.sink.unreachable(id);
        }
        self.sink.connection_changed(id);
    }
}

/// Logs the program of a peer once, unless it has always been a suitable etcdd.
fn log_change(id: NodeId, former: Option<PeerProgram>, program: PeerProgram) {
    let route = Route::of(program);
    let is_same_route = former.map_or(Route::Native, Route::of) == route;
    if is_same_route && (route != Route::Etcd || former == Some(program)) {
        return;
    }
    if matches!(program, PeerProgram::Etcdd(standing) if standing.level == 0)
        && route == Route::Refused
    {
        info!("remote-peer-id" = %id, "a founder has not opened the cluster for etcd yet");
    } else if route == Route::Refused {
        error!(
            "remote-peer-id" = %id,
            "program" = %program,
            "error" = "it cannot be a member of this open cluster, and nothing is exchanged with \
                       it; if the cluster serves without it, remove it, and add it again with an \
                       empty data directory and an etcdd that can run beside etcd",
            "peer runs another program"
        );
    } else {
        info!("remote-peer-id" = %id, "program" = %program, "peer runs another program");
    }
}
