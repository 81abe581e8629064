//! Shows a member's figures under etcd's names.

use std::sync::PoisonError;
use std::time::Duration;

use metrics::{Buckets, Gauge, Histogram, Page};
use mvcc::Interval;
use proto::etcdserverpb::AlarmType;
use state::{Kind, Published};
use tokio::time::timeout;
use units::Index;

use super::{ByKind, Figures, of_disk};
use crate::shared::Shared;

/// How long the page waits for each thread of the member. If one of them is stuck, the page leaves
/// out what only that thread knows, so that the other figures still show the problem.
const PATIENCE: Duration = Duration::from_secs(1);

/// Families that count work of etcd's v2 store and of its gRPC proxy. A member of etcd shows them,
/// too, although it does no such work.
const UNUSED: [&str; 8] = [
    "etcd_debugging_store_expires_total",
    "etcd_debugging_store_watch_requests_total",
    "etcd_debugging_store_watchers",
    "etcd_grpc_proxy_cache_hits_total",
    "etcd_grpc_proxy_cache_keys_total",
    "etcd_grpc_proxy_cache_misses_total",
    "etcd_grpc_proxy_events_coalescing_total",
    "etcd_grpc_proxy_watchers_coalescing_total",
];

/// The same for families with the label `action`, each with its most common value.
const UNUSED_ACTIONS: [(&str, &str); 4] = [
    ("etcd_debugging_store_reads_failed_total", "get"),
    ("etcd_debugging_store_reads_total", "get"),
    ("etcd_debugging_store_writes_failed_total", "set"),
    ("etcd_debugging_store_writes_total", "set"),
];

/// Families that measure steps that only etcd's storage has: those of its B-tree, and those of its
/// `.snap` files. They never count anything here.
const FOREIGN: [&str; 5] = [
    "etcd_debugging_disk_backend_commit_rebalance_duration_seconds",
    "etcd_debugging_disk_backend_commit_spill_duration_seconds",
    "etcd_debugging_snap_save_marshalling_duration_seconds",
    "etcd_debugging_snap_save_total_duration_seconds",
    "etcd_snap_fsync_duration_seconds",
];

impl Shared {
    /// Adds this member's figures to the page.
    pub(crate) async fn show(&self, page: &mut Page) {
        let applied = {
            // The state is dropped before this function waits, because its view keeps files open.
            let published = self.published();
            self.show_standing(page, &published);
            self.show_storage(page, &published);
            self.show_peers(page, &published);
            published.applied.index
        };
        self.show_proposals(page, applied).await;
        self.show_watchers(page).await;
        // Both are started for each piece of work, and both cost little memory.
        page.add("go_goroutines", &[], self.runtime.metrics().num_alive_tasks());
        self.show_keys(page).await;
        self.figures.show(page);
        page.histogram("etcd_snap_db_fsync_duration_seconds", &[], &self.spool.syncs);
    }

    /// This member's identity, its role and its cluster.
    fn show_standing(&self, page: &mut Page, published: &Published) {
        let (leading, node) = (self.leading(), self.identity.node);
        page.add("etcd_server_has_leader", &[], leading.leadership.leader.is_some());
        page.add("etcd_server_is_leader", &[], leading.leadership.leader == Some(node));
        let is_learner = published.conf_state.learners.contains(&node);
        page.add("etcd_server_is_learner", &[], is_learner);
        page.add("etcd_server_leader_changes_seen_total", &[], leading.changes);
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

    async fn show_proposals(&self, page: &mut Page, applied: Index) {
        page.add("etcd_server_proposals_applied_total", &[], applied.0);
        // The node may be too busy to answer in time. But everything that is applied is committed.
        let committed = match timeout(PATIENCE, self.status()).await {
            Ok(Ok(status)) => status.consensus.commit.max(applied),
            Ok(Err(_)) | Err(_) => applied,
        };
        page.add("etcd_server_proposals_committed_total", &[], committed.0);
    }

    fn show_storage(&self, page: &mut Page, published: &Published) {
        let (in_use, engine) = (published.size(), self.stores.stats());
        page.add("etcdd_engine_disk_bytes", &[], engine.disk_bytes);
        page.add("etcdd_engine_live_bytes", &[], engine.live_bytes);
        page.add("etcdd_engine_memory_bytes", &[], engine.memory_bytes);
        // The engine's files may not contain the newest writes yet.
        let size = engine.disk_bytes.max(in_use);
        page.add("etcd_mvcc_db_total_size_in_bytes", &[], size);
        page.add("etcd_mvcc_db_total_size_in_use_in_bytes", &[], in_use);
        let quota = self.config.state.quota_bytes;
        let quota = quota.map_or(-1, |bytes| i64::try_from(bytes).unwrap_or(i64::MAX));
        page.add("etcd_server_quota_backend_bytes", &[], quota);
        page.add("etcd_mvcc_db_open_read_transactions", &[], self.reads.running());
        page.add("etcd_debugging_mvcc_current_revision", &[], published.snapshot.revision().0);
        page.add("etcd_debugging_mvcc_compact_revision", &[], published.snapshot.compacted().0);
    }

    /// What the transport has counted for each peer.
    fn show_peers(&self, page: &mut Page, published: &Published) {
        let Some(transport) = self.peers.transport() else { return };
        let own = self.identity.node.to_string();
        for id in &published.members.removed {
            let id = id.to_string();
            let labels = [("Local", &*own), ("Remote", &*id)];
            page.add("etcd_network_known_peers", &labels, false);
        }
        for id in published.members.current.keys() {
            let peer = id.to_string();
            let both = [("Local", &*own), ("Remote", &*peer)];
            page.add("etcd_network_known_peers", &both, true);
            if *id == self.identity.node {
                continue;
            }
            page.add("etcd_network_active_peers", &both, transport.connected(*id).is_some());
            let Some(traffic) = transport.traffic(*id) else { continue };
            let (to, from) = ([("To", &*peer)], [("From", &*peer)]);
            page.add("etcd_network_peer_sent_bytes_total", &to, traffic.sent_bytes);
            page.add("etcd_network_peer_sent_failures_total", &to, traffic.send_failures);
            page.add("etcd_network_peer_received_bytes_total", &from, traffic.received_bytes);
            let failures = traffic.receive_failures;
            page.add("etcd_network_peer_received_failures_total", &from, failures);
            page.add("etcd_network_disconnected_peers_total", &both, traffic.disconnections);
        }
    }

    async fn show_watchers(&self, page: &mut Page) {
        if let Ok(Ok(numbers)) = timeout(PATIENCE, self.watchers()).await {
            page.add("etcd_debugging_mvcc_watch_stream_total", &[], numbers.streams);
            page.add("etcd_debugging_mvcc_watcher_total", &[], numbers.watchers);
            page.add("etcd_debugging_mvcc_slow_watcher_total", &[], numbers.behind);
        }
    }

    async fn show_keys(&self, page: &mut Page) {
        let counting = self.read(|published| {
            let reader = published.snapshot.reader();
            reader.count(&Interval::all(), reader.newest())
        });
        if let Ok(Ok(keys)) = timeout(PATIENCE, counting).await {
            page.add("etcd_debugging_mvcc_keys_total", &[], keys);
        }
    }
}

impl Figures {
    fn show(&self, page: &mut Page) {
        self.show_counters(page);
        self.show_histograms(page);
        self.requests
            .show(page, "etcd_server_request_duration_seconds", |kind| vec![("type", kind.name())]);
        self.applies.show(page, "etcd_server_apply_duration_seconds", |kind| {
            vec![("version", "v3"), ("op", kind.name())]
        });
        for (histogram, success) in self.ranges.iter().zip(SUCCESS) {
            if histogram.count() > 0 {
                let labels = [("success", success)];
                page.histogram("etcd_server_range_duration_seconds", &labels, histogram);
            }
        }
        let round_trips = self.round_trips.lock().unwrap_or_else(PoisonError::into_inner);
        for (peer, histogram) in &*round_trips {
            let peer = peer.to_string();
            let labels = [("To", &*peer)];
            page.histogram("etcd_network_peer_round_trip_time_seconds", &labels, histogram);
        }
        drop(round_trips);
        self.snapshots_sent.show(page, "send", "To");
        self.snapshots_received.show(page, "receive", "From");
    }

    fn show_counters(&self, page: &mut Page) {
        let (keyspace, leases) = (&self.keyspace, &self.leases);
        let ranges = keyspace.ranges.get() + self.range_reads.get();
        let transactions = keyspace.transactions.get() + self.txn_reads.get();
        for (name, count) in [
            ("etcd_mvcc_range_total", ranges),
            ("etcd_mvcc_txn_total", transactions),
            ("etcd_mvcc_put_total", keyspace.puts.get()),
            ("etcd_mvcc_delete_total", keyspace.deletes.get()),
            ("etcd_debugging_mvcc_total_put_size_in_bytes", keyspace.put_bytes.get()),
            ("etcd_debugging_mvcc_events_total", self.events.get()),
            ("etcd_debugging_mvcc_db_compaction_keys_total", self.compactions.dropped.get()),
            ("etcd_debugging_lease_granted_total", leases.granted.get()),
            ("etcd_debugging_lease_renewed_total", leases.renewed.get()),
            ("etcd_debugging_lease_revoked_total", leases.revoked.get()),
            ("etcd_debugging_server_lease_expired_total", leases.expired.get()),
            ("etcd_disk_wal_write_bytes_total", self.log.bytes.get()),
            ("etcd_server_proposals_failed_total", self.proposals_failed.get()),
            ("etcd_server_heartbeat_send_failures_total", self.late_heartbeats.get()),
            ("etcd_server_slow_apply_total", self.slow_applies.get()),
            ("etcd_server_read_indexes_failed_total", self.reads_failed.get()),
            ("etcd_server_slow_read_indexes_total", self.reads_late.get()),
            ("etcd_server_learner_promote_successes", self.promotions.get()),
        ] {
            page.add(name, &[], count);
        }
        page.add("etcd_server_proposals_pending", &[], self.proposals_pending.sum(Gauge::get));
        for (name, number) in [
            ("etcd_server_snapshot_apply_in_progress_total", &self.snapshot_installs),
            ("etcd_disk_defrag_inflight", &self.engine.defragmenting),
            ("etcd_debugging_mvcc_pending_events_total", &self.events_pending),
            ("etcd_debugging_mvcc_db_compaction_last", &self.compactions.last),
        ] {
            page.add(name, &[], number);
        }
        for (name, action) in UNUSED_ACTIONS {
            page.add(name, &[("action", action)], 0_u64);
        }
        for name in UNUSED {
            page.add(name, &[], 0_u64);
        }
    }

    fn show_histograms(&self, page: &mut Page) {
        for (name, histogram) in [
            ("etcd_disk_wal_fsync_duration_seconds", &self.log.syncs),
            ("etcd_disk_wal_write_duration_seconds", &self.log.writes),
            ("etcd_disk_backend_commit_duration_seconds", &self.engine.syncs),
            ("etcd_debugging_disk_backend_commit_write_duration_seconds", &self.engine.writes),
            ("etcd_disk_backend_defrag_duration_seconds", &self.engine.defragmentations),
            ("etcd_mvcc_hash_duration_seconds", &self.hash),
            ("etcd_mvcc_hash_rev_duration_seconds", &self.hash_kv),
            ("etcd_debugging_lease_ttl_total", &self.leases.ttls),
            ("etcd_snap_db_save_total_duration_seconds", &self.spooled),
            ("etcd_disk_backend_snapshot_duration_seconds", &self.exports),
            (
                "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds",
                &self.compactions.pauses,
            ),
            (
                "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds",
                &self.compactions.totals,
            ),
        ] {
            page.histogram(name, &[], histogram);
        }
        let nothing = of_disk();
        for name in FOREIGN {
            page.histogram(name, &[], &nothing);
        }
        let nothing = Histogram::new(Buckets::milliseconds(Duration::from_micros(500), 14));
        page.histogram(
            "etcd_debugging_mvcc_index_compaction_pause_duration_milliseconds",
            &[],
            &nothing,
        );
    }
}

/// The values of the label `success`, in the order of the histograms.
const SUCCESS: [&str; 2] = ["false", "true"];

impl ByKind {
    /// Adds the histograms of the kinds that have occurred.
    fn show(
        &self,
        page: &mut Page,
        family: &str,
        labels: impl Fn(Kind) -> Vec<(&'static str, &'static str)>,
    ) {
        for (kind, histograms) in Kind::ALL.iter().zip(&self.0) {
            for (histogram, success) in histograms.iter().zip(SUCCESS) {
                if histogram.count() > 0 {
                    let mut labels = labels(*kind);
                    labels.push(("success", success));
                    page.histogram(family, &labels, histogram);
                }
            }
        }
    }
}
