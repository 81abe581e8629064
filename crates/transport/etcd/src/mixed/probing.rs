//! Probes each peer of a mixed cluster periodically, to detect whether it runs etcd or etcdd. The
//! result is the peer's route.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::sleep;
use tracing::{error, info, warn};
use transport::{PeerProgram, Sink, Transport};
use units::NodeId;

use super::routes::{PeerRoute, RouteKind, RouteTable};
use crate::{EtcdTransport, Prober};

/// The minimum interval between two probes of a peer. etcd reconnects at this interval.
const PROBE_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// The maximum probe interval while a peer is disconnected, so that a restarted peer is detected
/// within an election timeout.
const PROBE_BACKOFF_MAX: Duration = Duration::from_secs(1);

/// The probe interval while a peer is connected. etcd probes its peers at this interval.
const CONNECTED_INTERVAL: Duration = Duration::from_secs(4);

/// The transports, and the routes that choose between them.
pub(super) struct TransportPair {
    pub(super) native: Arc<dyn Transport>,
    pub(super) etcd: EtcdTransport,
    pub(super) routes: Arc<RouteTable>,
    /// The member's unfiltered sink.
    pub(super) sink: Arc<dyn Sink>,
    prober: Prober,
    /// Held while the list of etcd peers is read and published, so that a stale list cannot
    /// overwrite a newer one.
    publish_lock: Mutex<()>,
}

impl TransportPair {
    pub(super) fn new(
        native: Arc<dyn Transport>,
        etcd: EtcdTransport,
        routes: Arc<RouteTable>,
        prober: Prober,
        sink: Arc<dyn Sink>,
    ) -> Self {
        Self { native, etcd, routes, sink, prober, publish_lock: Mutex::new(()) }
    }

    /// Returns the route to a member. A member that is not in the peer list is reached with the
    /// protocol that it used to connect.
    pub(super) fn route(&self, to: NodeId) -> RouteKind {
        if !self.routes.is_mixed() {
            return RouteKind::Native;
        }
        match self.routes.get(to) {
            Some(peer) => peer.route(),
            None if self.etcd.is_unlisted_peer(to) => RouteKind::Etcd,
            None => RouteKind::Native,
        }
    }

    /// Returns the transport that sends to a member, or `None` if the member has no usable route.
    pub(super) fn select(&self, to: NodeId) -> Option<&dyn Transport> {
        match self.route(to) {
            RouteKind::Native => Some(&*self.native),
            RouteKind::Etcd => Some(&self.etcd),
            RouteKind::Unknown | RouteKind::Incompatible => None,
        }
    }

    /// Passes the current list of etcd peers to the etcd transport, which opens streams to them.
    pub(super) fn publish_etcd_peers(&self) {
        let _guard = self.publish_lock.lock();
        self.etcd.set_etcd_peers(&self.routes.etcd_peers());
    }

    /// Probes the peer until the task is dropped.
    pub(super) async fn run_probe_loop(self: Arc<Self>, route: Arc<PeerRoute>) {
        let id = route.peer.id;
        let mut backoff = PROBE_INTERVAL_MIN;
        let mut last_error = String::new();
        loop {
            let headers = self.etcd.probe_headers().unwrap_or_default();
            match self.prober.probe_with_headers(&route.peer.urls, &headers).await {
                Ok(result) => {
                    last_error.clear();
                    self.record_probe(&route, result.server);
                }
                // A busy peer can miss a probe. Its open connection proves that it has not
                // restarted.
                Err(_) if self.is_connected(id) => {}
                Err(error) => {
                    // The peer cannot be probed, but its own requests may identify it.
                    match self.etcd.identify_from_inbound(id).await {
                        Some(server @ PeerProgram::Etcd(_)) => self.record_probe(&route, server),
                        // Require an inbound connection, because the etcdd peer may have exited
                        // since it sent its probe.
                        Some(server) if self.native.is_inbound_only(id) => {
                            self.record_probe(&route, server)
                        }
                        _ => route.reset_native_route(),
                    }
                    // Log only when the error changes, so that a peer that is down does not flood
                    // the log.
                    let message = error.to_string();
                    if message != last_error {
                        warn!("remote-peer-id" = %id, "error" = message, "failed to probe a peer");
                        last_error = message;
                    }
                }
            }
            // Always wait for the minimum interval, even if a new probe is requested.
            sleep(PROBE_INTERVAL_MIN).await;
            let delay = if self.is_connected(id) { CONNECTED_INTERVAL } else { backoff };
            backoff = if delay > PROBE_BACKOFF_MAX {
                PROBE_INTERVAL_MIN
            } else {
                (delay * 2).min(PROBE_BACKOFF_MAX)
            };
            tokio::select! {
                () = sleep(delay.saturating_sub(PROBE_INTERVAL_MIN)) => {}
                () = route.reprobe.notified() => {}
            }
        }
    }

    fn is_connected(&self, id: NodeId) -> bool {
        self.select(id).is_some_and(|transport| transport.connected(id).is_some())
    }

    /// Stores a peer's implementation, and notifies the sink if that changes the peer's route.
    fn record_probe(&self, route: &PeerRoute, server: PeerProgram) {
        let id = route.peer.id;
        let (previous_route, previous_server) = route.record(server);
        log_change(id, previous_server, server);
        if previous_route == RouteKind::for_implementation(server) {
            return;
        }
        self.publish_etcd_peers();
        if matches!(previous_route, RouteKind::Native | RouteKind::Etcd) {
            // Frames still queued in the previous transport are lost.
            self.sink.unreachable(id);
        }
        self.sink.connection_changed(id);
    }
}

/// Logs a change of a peer's implementation. A peer that has always been a compatible etcdd is not
/// logged.
fn log_change(id: NodeId, previous: Option<PeerProgram>, server: PeerProgram) {
    let route = RouteKind::for_implementation(server);
    let is_same_route = previous.map_or(RouteKind::Native, RouteKind::for_implementation) == route;
    if is_same_route && (route != RouteKind::Etcd || previous == Some(server)) {
        return;
    }
    if matches!(server, PeerProgram::Etcdd(status) if status.level == 0)
        && route == RouteKind::Incompatible
    {
        info!("remote-peer-id" = %id, "a bootstrap member is not in a mixed cluster yet");
    } else if route == RouteKind::Incompatible {
        error!(
            "remote-peer-id" = %id,
            "program" = %server,
            "error" = "it cannot be a member of this mixed cluster, and nothing is exchanged with \
                       it; if the cluster serves without it, remove it, and add it again with an \
                       empty data directory and an etcdd that can run beside etcd",
            "peer runs another program"
        );
    } else {
        info!("remote-peer-id" = %id, "program" = %server, "peer runs another program");
    }
}
