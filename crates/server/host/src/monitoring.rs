//! The counters, gauges and histograms of a member.
//!
//! Each metric is a field that the measured code updates in place. A histogram's `took` method
//! records a duration, and its `note` method records a number. The `families` module exports the
//! metrics under etcd's names.

mod families;
mod journal_metrics;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use hosting::unix_ms;
use metrics::{Buckets, Counter, Gauge, Histogram, Page, PerThread};
use parking_lot::Mutex;
use raftlog::WriteCost;
use state::{ApplyStats, CommandKind, CompactionProgress};
use units::NodeId;

use self::journal_metrics::JournalMetrics;
use crate::error::Error;

/// The first bucket bound and the number of buckets of etcd's disk latency histograms.
const DISK_BUCKETS: (Duration, usize) = (Duration::from_millis(1), 14);

/// The metrics of a member. All threads share them.
#[derive(Debug)]
pub struct Metrics {
    /// The latency of client commands, from request to response.
    pub requests: DurationsByKind,
    /// The latency of range reads: index 0 for failed reads, and index 1 for successful ones.
    pub ranges: [Histogram; 2],
    /// The number of commands and reads that took longer than expected.
    pub slow_applies: Counter,
    /// The number of range reads served to clients.
    pub range_reads: Counter,
    /// The number of read-only transactions with several ranges served to clients.
    pub txn_reads: Counter,
    pub(crate) applies: DurationsByKind,
    pub(crate) proposals_pending: PerThread<Gauge>,
    pub(crate) proposals_failed: Counter,
    pub(crate) late_heartbeats: Counter,
    pub(crate) reads_failed: Counter,
    pub(crate) reads_timed_out: Counter,
    pub(crate) promotions: Counter,
    /// The number of failed learner promotions, by error.
    promotions_failed: Mutex<Vec<(Error, u64)>>,
    pub(crate) log: LogMetrics,
    pub(crate) journal: JournalMetrics,
    pub(crate) engine: EngineMetrics,
    pub(crate) keyspace: KeyspaceMetrics,
    pub(crate) leases: LeaseMetrics,
    /// The number of events taken from the queues of watch streams.
    pub(crate) watch_events: Counter,
    /// The number of events still in the queues of watch streams.
    pub(crate) watch_events_pending: Gauge,
    pub(crate) compactions: CompactionMetrics,
    /// The time to hash the entire store.
    pub hash: Histogram,
    pub(crate) hash_kv: Histogram,
    /// The round-trip time to each peer.
    pub(crate) round_trips: Mutex<BTreeMap<NodeId, Histogram>>,
    pub(crate) snapshots_sent: SnapshotTransferMetrics,
    pub(crate) snapshots_received: SnapshotTransferMetrics,
    /// The time to read a snapshot from the engine and send it.
    pub exports: Histogram,
    /// The time to write a received snapshot to disk.
    pub(crate) snapshot_saves: Histogram,
    pub(crate) snapshot_installs: Gauge,
}

/// Command latency histograms, by command kind and by success.
#[derive(Debug)]
pub struct DurationsByKind(Vec<[Histogram; 2]>);

/// Raft log metrics.
#[derive(Debug)]
pub(crate) struct LogMetrics {
    pub(crate) bytes: Counter,
    pub(crate) writes: Histogram,
    pub(crate) syncs: Histogram,
}

/// Engine metrics, apart from its sizes.
#[derive(Debug)]
pub(crate) struct EngineMetrics {
    pub(crate) writes: Histogram,
    pub(crate) syncs: Histogram,
    pub(crate) defragmentations: Histogram,
    pub(crate) defragmenting: Gauge,
}

/// Counts of the key operations in applied entries.
#[derive(Debug, Default)]
pub(crate) struct KeyspaceMetrics {
    pub(crate) puts: Counter,
    pub(crate) put_bytes: Counter,
    pub(crate) deletes: Counter,
    pub(crate) ranges: Counter,
    pub(crate) transactions: Counter,
}

/// Compaction metrics.
#[derive(Debug)]
pub(crate) struct CompactionMetrics {
    /// The number of old key versions removed.
    pub(crate) dropped: Counter,
    /// The Unix time at which the last compaction finished; 0 if there was none.
    pub(crate) last_finished_s: Gauge,
    /// The durations of compaction steps, each of which pauses the state machine's other work.
    pub(crate) pauses: Histogram,
    pub(crate) total_durations: Histogram,
    /// When the running compaction started, and how many versions it has dropped.
    running: Mutex<Option<(Instant, u64)>>,
}

/// Lease metrics.
#[derive(Debug)]
pub(crate) struct LeaseMetrics {
    pub(crate) ttls: Histogram,
    pub(crate) granted: Counter,
    pub(crate) revoked: Counter,
    pub(crate) renewed: Counter,
    pub(crate) expired: Counter,
}

/// Returns a duration histogram, exported in seconds, whose first bucket bound is `tenths_ms`
/// tenths of a millisecond.
fn seconds_histogram(tenths_ms: u64, bucket_count: usize) -> Histogram {
    Histogram::new(Buckets::seconds(Duration::from_micros(100 * tenths_ms), bucket_count))
}

/// Returns a duration histogram that is exported in milliseconds.
fn milliseconds_histogram(first_bound_ms: u64, bucket_count: usize) -> Histogram {
    Histogram::new(Buckets::milliseconds(Duration::from_millis(first_bound_ms), bucket_count))
}

/// Returns a histogram with the buckets that etcd uses for disk latencies.
pub(crate) fn disk_histogram() -> Histogram {
    let (first_bound, bucket_count) = DISK_BUCKETS;
    Histogram::new(Buckets::seconds(first_bound, bucket_count))
}

impl Default for Metrics {
    fn default() -> Self {
        Self {
            requests: DurationsByKind::new(disk_histogram),
            ranges: [seconds_histogram(1, 20), seconds_histogram(1, 20)],
            slow_applies: Counter::default(),
            range_reads: Counter::default(),
            txn_reads: Counter::default(),
            applies: DurationsByKind::new(|| seconds_histogram(1, 20)),
            proposals_pending: PerThread::default(),
            proposals_failed: Counter::default(),
            late_heartbeats: Counter::default(),
            reads_failed: Counter::default(),
            reads_timed_out: Counter::default(),
            promotions: Counter::default(),
            promotions_failed: Mutex::default(),
            log: LogMetrics {
                bytes: Counter::default(),
                writes: disk_histogram(),
                syncs: disk_histogram(),
            },
            journal: JournalMetrics::new(seconds_histogram(1, 18)),
            engine: EngineMetrics {
                writes: disk_histogram(),
                syncs: disk_histogram(),
                defragmentations: seconds_histogram(1_000, 13),
                defragmenting: Gauge::default(),
            },
            keyspace: KeyspaceMetrics::default(),
            leases: LeaseMetrics {
                ttls: Histogram::new(Buckets::numbers(24)),
                granted: Counter::default(),
                revoked: Counter::default(),
                renewed: Counter::default(),
                expired: Counter::default(),
            },
            watch_events: Counter::default(),
            watch_events_pending: Gauge::default(),
            compactions: CompactionMetrics {
                dropped: Counter::default(),
                last_finished_s: Gauge::default(),
                pauses: milliseconds_histogram(1, 13),
                total_durations: milliseconds_histogram(100, 14),
                running: Mutex::default(),
            },
            hash: seconds_histogram(100, 15),
            hash_kv: seconds_histogram(100, 15),
            round_trips: Mutex::default(),
            snapshots_sent: SnapshotTransferMetrics::default(),
            snapshots_received: SnapshotTransferMetrics::default(),
            exports: seconds_histogram(100, 17),
            snapshot_saves: seconds_histogram(1_000, 10),
            snapshot_installs: Gauge::default(),
        }
    }
}

impl DurationsByKind {
    fn new(histogram: impl Fn() -> Histogram) -> Self {
        Self(CommandKind::ALL.iter().map(|_| [histogram(), histogram()]).collect())
    }

    /// Records the duration of a command.
    pub fn took(&self, kind: CommandKind, is_ok: bool, duration: Duration) {
        self.0[kind as usize][usize::from(is_ok)].took(duration);
    }
}

impl Metrics {
    /// Records a batch of applied entries. The commands of a batch become readable together, so the
    /// batch's duration is recorded for each of them.
    pub(crate) fn note_applied(&self, stats: &ApplyStats, took: Duration) {
        for (histograms, counts) in self.applies.0.iter().zip(&stats.commands) {
            for (histogram, count) in histograms.iter().zip(counts) {
                if *count > 0 {
                    histogram.record_each(took, u64::from(*count));
                }
            }
        }
        let keyspace = &self.keyspace;
        let operations = &stats.operations;
        let leases = &self.leases;
        for (counter, count) in [
            (&keyspace.puts, operations.puts),
            (&keyspace.put_bytes, operations.put_bytes),
            (&keyspace.deletes, operations.deletes),
            (&keyspace.ranges, operations.ranges),
            (&keyspace.transactions, stats.transactions),
            (&leases.granted, stats.granted_ttls_s.len() as u64),
            (&leases.revoked, stats.revoked_leases),
        ] {
            // Most batches contain only puts. Skipping the zeros is cheaper than an atomic add.
            if count > 0 {
                counter.add(count);
            }
        }
        for ttl_s in &stats.granted_ttls_s {
            leases.ttls.note(u64::try_from(*ttl_s).unwrap_or(0));
        }
    }

    /// Records a compaction step. After the last step, returns the compaction's total duration and
    /// the number of versions that it dropped.
    pub(crate) fn note_compaction_step(
        &self,
        step: &CompactionProgress,
        took: Duration,
    ) -> Option<(Duration, u64)> {
        let compactions = &self.compactions;
        compactions.dropped.add(step.dropped);
        compactions.pauses.took(took);
        let mut running = compactions.running.lock();
        let now = Instant::now();
        let (_, dropped) = running.get_or_insert((now.checked_sub(took).unwrap_or(now), 0));
        *dropped += step.dropped;
        let (started, dropped) = running.take_if(|_| step.finished.is_some())?;
        let total = started.elapsed();
        compactions.total_durations.took(total);
        let seconds = unix_ms() / 1_000;
        compactions.last_finished_s.set(i64::try_from(seconds).unwrap_or(i64::MAX));
        Some((total, dropped))
    }

    /// Records a write to the Raft log.
    pub(crate) fn note_log_write(&self, cost: WriteCost) {
        self.log.bytes.add(cost.bytes);
        self.log.syncs.took(cost.syncing);
        if let Some(writing) = cost.writing {
            self.log.writes.took(writing);
        }
    }

    /// Records a round-trip time to a peer.
    pub(crate) fn note_round_trip(&self, peer: NodeId, took: Duration) {
        let mut peers = self.round_trips.lock();
        peers.entry(peer).or_insert_with(|| seconds_histogram(1, 16)).took(took);
    }

    /// Counts an attempt to promote a learner.
    pub(crate) fn note_promotion(&self, failure: Option<Error>) {
        let Some(error) = failure else { return self.promotions.add(1) };
        let mut failed = self.promotions_failed.lock();
        match failed.iter_mut().find(|(counted_error, _)| *counted_error == error) {
            Some((_, count)) => *count += 1,
            None => failed.push((error, 1)),
        }
    }

    /// Returns the number of failed learner promotions, by error.
    #[must_use]
    pub fn promotions_failed(&self) -> Vec<(Error, u64)> {
        self.promotions_failed.lock().clone()
    }
}

/// Metrics of the snapshot transfers in one direction, by peer.
#[derive(Debug, Default)]
pub(crate) struct SnapshotTransferMetrics(Mutex<BTreeMap<NodeId, PeerTransferMetrics>>);

#[derive(Debug)]
struct PeerTransferMetrics {
    /// When the running transfer started. A peer has at most one at a time.
    started_at: Option<Instant>,
    succeeded: u64,
    failed: u64,
    durations: Histogram,
}

impl SnapshotTransferMetrics {
    /// Records the start of a transfer.
    pub(crate) fn begin(&self, peer: NodeId) {
        let new_metrics = || PeerTransferMetrics {
            started_at: None,
            succeeded: 0,
            failed: 0,
            durations: seconds_histogram(1_000, 10),
        };
        self.0.lock().entry(peer).or_insert_with(new_metrics).started_at = Some(Instant::now());
    }

    /// Records the end of the peer's transfer, and returns its duration.
    pub(crate) fn end(&self, peer: NodeId, is_ok: bool) -> Option<Duration> {
        let mut peers = self.0.lock();
        let transfers = peers.get_mut(&peer)?;
        let took = transfers.started_at.take()?.elapsed();
        transfers.durations.took(took);
        let count = if is_ok { &mut transfers.succeeded } else { &mut transfers.failed };
        *count += 1;
        Some(took)
    }

    /// Adds the metrics of all peers. `direction` goes into the metric names, and is `send` or
    /// `receive`. `label` is the name of the label that carries the peer's ID.
    fn add_metrics(&self, page: &mut Page, direction: &str, label: &str) {
        for (peer, transfers) in &*self.0.lock() {
            let metric_name = |suffix| format!("etcd_network_snapshot_{direction}_{suffix}");
            let peer = peer.to_string();
            let labels = [(label, &*peer)];
            page.add(&metric_name("success"), &labels, transfers.succeeded);
            page.add(&metric_name("failures"), &labels, transfers.failed);
            page.add(&metric_name("inflights_total"), &labels, transfers.started_at.is_some());
            page.histogram(&metric_name("total_duration_seconds"), &labels, &transfers.durations);
        }
    }
}
