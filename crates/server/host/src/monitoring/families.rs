//! Exports a member's counters and histograms under the names of etcd's Prometheus metric families.

use std::time::Duration;

use metrics::{Buckets, Gauge, Histogram, Page};
use state::CommandKind;

use super::{DurationsByKind, Metrics, disk_histogram};

/// Metrics of etcd's v2 store and gRPC proxy. They are always 0 here, and are exported because an
/// etcd member exports them too. The v2 API's statistics are at `/v2/stats/store`.
const ALWAYS_ZERO: [&str; 8] = [
    "etcd_debugging_store_expires_total",
    "etcd_debugging_store_watch_requests_total",
    "etcd_debugging_store_watchers",
    "etcd_grpc_proxy_cache_hits_total",
    "etcd_grpc_proxy_cache_keys_total",
    "etcd_grpc_proxy_cache_misses_total",
    "etcd_grpc_proxy_events_coalescing_total",
    "etcd_grpc_proxy_watchers_coalescing_total",
];

/// Always-zero metrics that have an `action` label, each with the label's most common value.
const ALWAYS_ZERO_BY_ACTION: [(&str, &str); 4] = [
    ("etcd_debugging_store_reads_failed_total", "get"),
    ("etcd_debugging_store_reads_total", "get"),
    ("etcd_debugging_store_writes_failed_total", "set"),
    ("etcd_debugging_store_writes_total", "set"),
];

/// Histograms of work that only etcd's storage does: B-tree maintenance and writing `.snap` files.
/// They are always empty here.
const EMPTY_HISTOGRAMS: [&str; 5] = [
    "etcd_debugging_disk_backend_commit_rebalance_duration_seconds",
    "etcd_debugging_disk_backend_commit_spill_duration_seconds",
    "etcd_debugging_snap_save_marshalling_duration_seconds",
    "etcd_debugging_snap_save_total_duration_seconds",
    "etcd_snap_fsync_duration_seconds",
];

impl Metrics {
    pub(crate) fn add_metrics(&self, page: &mut Page) {
        self.add_counters(page);
        self.add_histograms(page);
        self.requests.add_metrics(page, "etcd_server_request_duration_seconds", |kind| {
            vec![("type", kind.name())]
        });
        self.applies.add_metrics(page, "etcd_server_apply_duration_seconds", |kind| {
            vec![("version", "v3"), ("op", kind.name())]
        });
        for (histogram, success) in self.ranges.iter().zip(SUCCESS) {
            if histogram.count() > 0 {
                let labels = [("success", success)];
                page.histogram("etcd_server_range_duration_seconds", &labels, histogram);
            }
        }
        let round_trips = self.round_trips.lock();
        for (peer, histogram) in &*round_trips {
            let peer = peer.to_string();
            let labels = [("To", &*peer)];
            page.histogram("etcd_network_peer_round_trip_time_seconds", &labels, histogram);
        }
        drop(round_trips);
        self.snapshots_sent.add_metrics(page, "send", "To");
        self.snapshots_received.add_metrics(page, "receive", "From");
    }

    fn add_counters(&self, page: &mut Page) {
        let keyspace = &self.keyspace;
        let leases = &self.leases;
        let ranges = keyspace.ranges.get() + self.range_reads.get();
        let transactions = keyspace.transactions.get() + self.txn_reads.get();
        for (name, count) in [
            ("etcd_mvcc_range_total", ranges),
            ("etcd_mvcc_txn_total", transactions),
            ("etcd_mvcc_put_total", keyspace.puts.get()),
            ("etcd_mvcc_delete_total", keyspace.deletes.get()),
            ("etcd_debugging_mvcc_total_put_size_in_bytes", keyspace.put_bytes.get()),
            ("etcd_debugging_mvcc_events_total", self.watch_events.get()),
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
            ("etcd_server_slow_read_indexes_total", self.reads_timed_out.get()),
            ("etcd_server_learner_promote_successes", self.promotions.get()),
        ] {
            page.add(name, &[], count);
        }
        page.add("etcd_server_proposals_pending", &[], self.proposals_pending.sum(Gauge::get));
        for (name, gauge) in [
            ("etcd_server_snapshot_apply_in_progress_total", &self.snapshot_installs),
            ("etcd_disk_defrag_inflight", &self.engine.defragmenting),
            ("etcd_debugging_mvcc_pending_events_total", &self.watch_events_pending),
            ("etcd_debugging_mvcc_db_compaction_last", &self.compactions.last_finished_s),
        ] {
            page.add(name, &[], gauge);
        }
        for (name, action) in ALWAYS_ZERO_BY_ACTION {
            page.add(name, &[("action", action)], 0_u64);
        }
        for name in ALWAYS_ZERO {
            page.add(name, &[], 0_u64);
        }
    }

    fn add_histograms(&self, page: &mut Page) {
        for (name, histogram) in [
            ("etcd_disk_wal_fsync_duration_seconds", &self.log.syncs),
            ("etcd_disk_wal_write_duration_seconds", &self.log.writes),
            ("etcd_disk_backend_commit_duration_seconds", &self.engine.syncs),
            ("etcd_debugging_disk_backend_commit_write_duration_seconds", &self.engine.writes),
            ("etcd_disk_backend_defrag_duration_seconds", &self.engine.defragmentations),
            ("etcd_mvcc_hash_duration_seconds", &self.hash),
            ("etcd_mvcc_hash_rev_duration_seconds", &self.hash_kv),
            ("etcd_debugging_lease_ttl_total", &self.leases.ttls),
            ("etcd_snap_db_save_total_duration_seconds", &self.snapshot_saves),
            ("etcd_disk_backend_snapshot_duration_seconds", &self.exports),
            (
                "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds",
                &self.compactions.pauses,
            ),
            (
                "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds",
                &self.compactions.total_durations,
            ),
        ] {
            page.histogram(name, &[], histogram);
        }
        let empty = disk_histogram();
        for name in EMPTY_HISTOGRAMS {
            page.histogram(name, &[], &empty);
        }
        let empty = Histogram::new(Buckets::milliseconds(Duration::from_micros(500), 14));
        page.histogram(
            "etcd_debugging_mvcc_index_compaction_pause_duration_milliseconds",
            &[],
            &empty,
        );
    }
}

/// The values of the `success` label, in the order of the histograms.
const SUCCESS: [&str; 2] = ["false", "true"];

impl DurationsByKind {
    /// Adds the histograms that have at least one sample.
    fn add_metrics(
        &self,
        page: &mut Page,
        family: &str,
        labels: impl Fn(CommandKind) -> Vec<(&'static str, &'static str)>,
    ) {
        for (kind, histograms) in CommandKind::ALL.iter().zip(&self.0) {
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
