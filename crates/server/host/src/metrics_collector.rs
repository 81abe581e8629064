//! Collects a member's metrics for a Prometheus scrape: its counters, and the current state of its
//! subsystems.

use std::sync::Arc;
use std::time::Duration;

use budget::{Memory, Purpose};
use hosting::Spool;
use metrics::Page;
use mvcc::Interval;
use proto::etcdserverpb::AlarmType;
use state::Published;
use tokio::runtime::Handle as Runtime;
use tokio::time::timeout;
use units::Index;

use crate::config::Config;
use crate::disks::space::FreeSpace;
use crate::disks::{BlockingReads, SharedStores};
use crate::latest::LatestState;
use crate::monitoring::Metrics;
use crate::peers::PeerNetwork;
use crate::requests::LocalRequests;

/// How long a scrape waits for each of the member's threads. If a thread is stuck, the scrape omits
/// that thread's metrics, and still returns the others, which show the problem.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// Reads the metrics from the member's subsystems.
pub(crate) struct MetricsCollector {
    pub(crate) config: Arc<Config>,
    pub(crate) free_space: Arc<FreeSpace>,
    pub(crate) latest: Arc<LatestState>,
    pub(crate) memory: Memory,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) peers: Arc<PeerNetwork>,
    pub(crate) reads: Arc<BlockingReads>,
    pub(crate) requests: Arc<LocalRequests>,
    pub(crate) spool: Arc<Spool>,
    pub(crate) stores: Arc<SharedStores>,
    pub(crate) runtime: Runtime,
}

impl MetricsCollector {
    /// Adds this member's metrics to `page`, the body of the scrape response.
    pub(crate) async fn collect(&self, page: &mut Page) {
        let applied = {
            // Drop the state before the first `await`, because its view keeps engine files open.
            let published = self.latest.published();
            self.add_member_status(page, &published);
            self.add_storage(page, &published);
            self.add_peers(page, &published);
            published.applied.index
        };
        self.add_proposals(page, applied).await;
        self.add_watchers(page).await;
        // Tokio tasks are the closest match for goroutines: both are lightweight, and spawned per
        // unit of work.
        page.add("go_goroutines", &[], self.runtime.metrics().num_alive_tasks());
        self.add_key_count(page).await;
        self.add_memory(page);
        self.metrics.add_metrics(page);
        if let Some(health) = &self.latest.journal {
            self.metrics.journal.add_metrics(page, health.fault().as_ref(), health.head().as_ref());
        }
        if let Some(syncs) = self.spool.sync_histogram() {
            page.histogram("etcd_snap_db_fsync_duration_seconds", &[], syncs);
        }
    }

    /// Adds the member's identity, role and version, and the cluster's version and alarms.
    fn add_member_status(&self, page: &mut Page, published: &Published) {
        let status = self.latest.leader_status();
        let node = self.latest.identity.node;
        page.add("etcd_server_has_leader", &[], status.leadership.leader.is_some());
        page.add("etcd_server_is_leader", &[], status.leadership.leader == Some(node));
        let is_learner = published.conf_state.learners.contains(&node);
        page.add("etcd_server_is_learner", &[], is_learner);
        page.add("etcd_server_leader_changes_seen_total", &[], status.changes);
        self.latest.add_history_metrics(page);
        page.add("etcd_server_id", &[("server_id", &node.to_string())], true);
        let version = self.config.version.to_string();
        page.add("etcd_server_version", &[("server_version", &version)], true);
        if let Some(version) = published.cluster_version {
            let version = format!("{}.{}", version.major, version.minor);
            page.add("etcd_cluster_version", &[("cluster_version", &version)], true);
        }
        for alarm in published.alarms.of(AlarmType::None) {
            let kind =
                AlarmType::try_from(alarm.alarm).map_or("UNKNOWN", |kind| kind.as_str_name());
            let member = format!("{:x}", alarm.member_id);
            let labels = [("server_id", &*member), ("alarm_type", kind)];
            page.add("etcd_debugging_server_alarms", &labels, true);
        }
        page.add("etcd_debugging_auth_revision", &[], published.auth.revision());
    }

    async fn add_proposals(&self, page: &mut Page, applied: Index) {
        page.add("etcd_server_proposals_applied_total", &[], applied.0);
        // The node may be too busy to respond in time. The applied index is then a lower bound,
        // because every applied entry is committed.
        let committed = match timeout(WAIT_MAX, self.requests.status()).await {
            Ok(Ok(status)) => status.consensus.commit.max(applied),
            Ok(Err(_)) | Err(_) => applied,
        };
        page.add("etcd_server_proposals_committed_total", &[], committed.0);
    }

    fn add_storage(&self, page: &mut Page, published: &Published) {
        let in_use = published.size();
        let engine = self.stores.stats();
        page.add("etcdd_engine_disk_bytes", &[], engine.disk_bytes);
        page.add("etcdd_engine_live_bytes", &[], engine.live_bytes);
        page.add("etcdd_engine_memory_bytes", &[], engine.memory_bytes);
        if let Some(disk) = self.free_space.fullest() {
            page.add("etcdd_disk_free_bytes", &[], disk.free);
            page.add("etcdd_disk_space_low", &[], u64::from(!self.free_space.is_ample()));
            page.add("etcdd_disk_total_bytes", &[], disk.total);
        }
        // The engine's files may not contain the newest writes yet.
        let size = engine.disk_bytes.max(in_use);
        page.add("etcd_mvcc_db_total_size_in_bytes", &[], size);
        page.add("etcd_mvcc_db_total_size_in_use_in_bytes", &[], in_use);
        // A cluster-wide quota setting overrides this member's flag.
        let quota = self.config.state.or_shared(published.registry()).quota_bytes;
        let quota = quota.map_or(-1, |bytes| i64::try_from(bytes).unwrap_or(i64::MAX));
        page.add("etcd_server_quota_backend_bytes", &[], quota);
        page.add("etcd_mvcc_db_open_read_transactions", &[], self.reads.running_reads());
        page.add("etcd_debugging_mvcc_current_revision", &[], published.snapshot.revision().0);
        page.add("etcd_debugging_mvcc_compact_revision", &[], published.snapshot.compacted().0);
    }

    fn add_memory(&self, page: &mut Page) {
        let memory = &self.memory;
        page.add("etcdd_memory_limit_bytes", &[], memory.limit());
        page.add("etcdd_memory_grantable_bytes", &[], memory.shares().work);
        page.add("etcdd_memory_waiting_requests", &[], memory.waiting());
        for purpose in Purpose::ALL {
            let labels = [("purpose", purpose.name())];
            page.add("etcdd_memory_granted_bytes", &labels, memory.used(*purpose));
            page.add("etcdd_memory_refusals_total", &labels, memory.refusals(*purpose));
        }
    }

    /// Adds the transport's connection and traffic metrics for each peer. Removed members are
    /// listed too, unless members get a new ID at each start, in which case that list would grow
    /// without limit.
    fn add_peers(&self, page: &mut Page, published: &Published) {
        let Some(transport) = self.peers.transport() else { return };
        let local = self.latest.identity.node.to_string();
        for id in
            published.members.removed.iter().filter(|_| !self.latest.policy.members_self_register)
        {
            let id = id.to_string();
            let labels = [("Local", &*local), ("Remote", &*id)];
            page.add("etcd_network_known_peers", &labels, false);
        }
        for id in published.members.current.keys() {
            let peer = id.to_string();
            let link_labels = [("Local", &*local), ("Remote", &*peer)];
            page.add("etcd_network_known_peers", &link_labels, true);
            if *id == self.latest.identity.node {
                continue;
            }
            page.add("etcd_network_active_peers", &link_labels, transport.connected(*id).is_some());
            page.add(
                "etcdd_network_inbound_only_peers",
                &link_labels,
                transport.is_inbound_only(*id),
            );
            let Some(traffic) = transport.traffic(*id) else { continue };
            let to = [("To", &*peer)];
            let from = [("From", &*peer)];
            page.add("etcd_network_peer_sent_bytes_total", &to, traffic.sent_bytes);
            page.add("etcd_network_peer_sent_failures_total", &to, traffic.send_failures);
            page.add("etcd_network_peer_received_bytes_total", &from, traffic.received_bytes);
            let failures = traffic.receive_failures;
            page.add("etcd_network_peer_received_failures_total", &from, failures);
            page.add("etcd_network_disconnected_peers_total", &link_labels, traffic.disconnections);
        }
    }

    async fn add_watchers(&self, page: &mut Page) {
        if let Ok(Ok(counts)) = timeout(WAIT_MAX, self.requests.watcher_counts()).await {
            page.add("etcd_debugging_mvcc_watch_stream_total", &[], counts.streams);
            page.add("etcd_debugging_mvcc_watcher_total", &[], counts.watchers);
            page.add("etcd_debugging_mvcc_slow_watcher_total", &[], counts.behind);
        }
    }

    async fn add_key_count(&self, page: &mut Page) {
        let key_count = self.reads.read(|published| {
            let reader = published.snapshot.reader();
            reader.count(&Interval::all(), reader.newest())
        });
        if let Ok(Ok(keys)) = timeout(WAIT_MAX, key_count).await {
            page.add("etcd_debugging_mvcc_keys_total", &[], keys);
        }
    }
}
