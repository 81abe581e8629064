//! Writes the same log lines as etcd during startup and shutdown. External tools wait for some of
//! them.

use config::Config;
use host::MemberHandle;
use lifecycle::DataDirContents;
use listen::BoundAddresses;
use tracing::{info, warn};
use units::{Index, NodeId};
use urls::Urls;

use crate::context::MemberContext;

/// etcd warns about limits above these values, and operators search their logs for those warnings.
const RECOMMENDED_REQUEST_BYTES: usize = 10 << 20;
const RECOMMENDED_QUOTA_BYTES: u64 = 8 << 30;

/// Logs the settings, and warns if a limit is very high or if storage is in memory only.
pub(crate) fn starting(
    MemberContext { config, chosen, release, .. }: &MemberContext,
    data: &DataDirContents,
) {
    let (kind, message) = if data.has_log {
        ("member", "server has already been initialized")
    } else {
        ("empty", "Initialize and start etcd server")
    };
    info!("data-dir" = %config.storage.data_dir.display(), "dir-type" = kind, "{message}");
    let fields = config.startup_log_fields(data.has_log, release);
    let fields = fields.into_iter().map(|(name, value)| format!("\"{name}\":{value}"));
    // Pass all settings as one field; see `log::FLATTENED_FIELD`.
    let fields = format!("{{{}}}", fields.collect::<Vec<_>>().join(","));
    info!(fields = %fields, "starting an etcd server");
    match config.local_address() {
        Some(address) => info!("LocalAddr" = %address, "setting member local address"),
        None if config.peers.set_member_local_addr => warn!(
            "advertise-peer-urls" = ?config.peers.advertise_urls.to_strings(),
            "unable to set a member local address due to lack of suitable local addresses"
        ),
        None => {}
    }
    if config.clients.request_bytes_max > RECOMMENDED_REQUEST_BYTES {
        warn!(
            "max-request-bytes" = config.clients.request_bytes_max,
            "recommended-request-bytes" = RECOMMENDED_REQUEST_BYTES,
            "exceeded recommended request limit"
        );
    }
    if config.keyspace.quota_bytes > Some(RECOMMENDED_QUOTA_BYTES) {
        warn!(
            "quota-size-bytes" = config.keyspace.quota_bytes,
            "quota-maximum-size-bytes" = RECOMMENDED_QUOTA_BYTES,
            "quota exceeds the maximum value"
        );
    }
    if let Some(connector) = &chosen.journal {
        info!("journal" = %connector, "connecting to the journal");
    } else if !chosen.stores.log.is_durable() || !chosen.stores.engine.is_durable() {
        warn!(
            "raft-log" = chosen.stores.names.log,
            "backend" = chosen.stores.names.engine,
            "in-memory storage: all data and raft votes are lost when this member exits; as one of \
             several members it can lose data that the cluster has acknowledged"
        );
    }
}

/// Logs that the peer URLs are served. The client URLs in this line are served only after the
/// member has joined its cluster.
pub(crate) fn serving_peers(config: &Config, id: NodeId) {
    let metrics = config.monitoring.listen_urls.as_ref().map_or_else(Vec::new, Urls::to_strings);
    info!(
        "local-member-id" = %id,
        "initial-advertise-peer-urls" = ?config.peers.advertise_urls.to_strings(),
        "listen-peer-urls" = ?config.peers.listen_urls.to_strings(),
        "advertise-client-urls" = ?config.clients.advertise_urls.to_strings(),
        "listen-client-urls" = ?config.clients.listen_urls.to_strings(),
        "listen-metrics-urls" = ?metrics,
        "now serving peer/client/metrics"
    );
}

/// Logs a line for each peer URL, such as "stopping serving peer traffic".
pub(crate) fn peer_traffic(config: &Config, bound: &BoundAddresses, action: &str) {
    for url in config.peers.listen_urls.iter() {
        info!("address" = bound.of(url), "{action} peer traffic");
    }
}

/// Logs that the member has published itself to the cluster. Warns if authentication is enabled,
/// but a peer URL accepts unauthenticated connections.
pub(crate) fn joined(
    MemberContext { config, security, .. }: &MemberContext,
    handle: &MemberHandle,
) {
    if handle.keyspace().peek(|state| state.auth.is_enabled()) {
        security.warn_if_peers_unauthenticated(&config.peers.listen_urls);
    }
    let identity = handle.identity();
    let client_urls = config.clients.advertise_urls.to_strings().join(" ");
    info!(
        "local-member-id" = %identity.node,
        "local-member-attributes" = format!("{{Name:{} ClientURLs:[{client_urls}]}}", config.name),
        "cluster-id" = %identity.cluster,
        "publish-timeout" = ?config.request_timeout(),
        "published local member to cluster through raft"
    );
}

/// Logs the client URLs, and whether they use TLS.
pub(crate) fn serving_clients(config: &Config, bound: &BoundAddresses) {
    info!("ready to serve client requests");
    info!("service" = "", "status" = "SERVING", "grpc service status changed");
    for url in config.clients.listen_urls.iter() {
        let message = if url.is_secure() {
            "serving client traffic securely"
        } else {
            "serving client traffic insecurely; this is strongly discouraged!"
        };
        info!("traffic" = "grpc+http", "address" = bound.of(url), "{message}");
    }
}

/// Logs that `--force-new-cluster` has finished. `previous_commit` is the commit index from before
/// the forced start.
pub(crate) fn forced_new_cluster(handle: &MemberHandle, previous_commit: Index) {
    info!(
        "cluster-id" = %handle.identity().cluster,
        "local-member-id" = %handle.identity().node,
        "wal-commit-index" = previous_commit.0,
        "commit-index" = handle.cluster().published().applied.index.0,
        "forcing restart member"
    );
}
