//! What a member counts and measures for monitoring.
//!
//! Each metric is a field that its code updates in place. `families` shows them under etcd's names.

mod families;
mod journal_metrics;

use std::collections::BTreeMap;
use std::panic::RefUnwindSafe;
use std::time::{Duration, Instant};

use hosting::unix_ms;
use metrics::{Buckets, Counter, Gauge, Histogram, Page, PerThread};
use parking_lot::Mutex;
use raftlog::WriteCost;
use state::{ApplyStats, CommandKind, CompactionProgress};
use units::NodeId;

use self::journal_metrics::JournalMetrics;
use crate::error::Error;

/// The lowest bound and the number of bounds of etcd's histograms for work of the disk.
const DISK_BUCKETS: (Duration, usize) = (Duration::from_millis(1), 14);

/// The metrics of a member. All threads share them.
#[derive(Debug)]
pub struct Metrics {
    /// How long clients' commands took, from the request to the answer.
    pub requests: DurationsByKind,
    /// How long reads of ranges took, by whether they succeeded.
    pub ranges: [Histogram; 2],
    /// Commands and reads that took longer than expected.
    pub slow_applies: Counter,
    /// The ranges that clients have read.
    pub range_reads: Counter,
    /// The transactions with several ranges that clients have read.
    pub txn_reads: Counter,
    pub(crate) applies: DurationsByKind,
    pub(crate) proposals_pending: PerThread<Gauge>,
    pub(crate) proposals_failed: Counter,
    pub(crate) late_heartbeats: Counter,
    pub(crate) reads_failed: Counter,
    pub(crate) reads_timed_out: Counter,
    pub(crate) promotions: Counter,
    /// Promotions that failed, by the reason.
    promotions_failed: Mutex<Vec<(Error, u64)>>,
    pub(crate) log: LogMetrics,
    pub(crate) journal: JournalMetrics,
    pub(crate) engine: EngineMetrics,
    pub(crate) keyspace: KeyspaceMetrics,
    pub(crate) leases: LeaseMetrics,
    /// The events that were taken from the queues of watch streams.
    pub(crate) watch_events: Counter,
    /// The events that are still in these queues.
    pub(crate) watch_events_pending: Gauge,
    pub(crate) compactions: CompactionMetrics,
    /// Hashing everything that is stored.
    pub hash: Histogram,
    pub(crate) hash_kv: Histogram,
    /// The round trip to each peer.
    pub(crate) round_trips: Mutex<BTreeMap<NodeId, Histogram>>,
    pub(crate) snapshots_sent: SnapshotTransferMetrics,
    pub(crate) snapshots_received: SnapshotTransferMetrics,
    /// Reading a snapshot from the engine and sending it.
    pub exports: Histogram,
    /// Storing a received snapshot.
    pub(crate) snapshot_saves: Histogram,
    pub(crate) snapshot_installs: Gauge,
}

// The released type has this trait. No code panics while it holds one of the locks.
impl RefUnwindSafe for Metrics {}

/// Durations of commands, by their kind and by whether they succeeded.
#[derive(Debug)]
pub struct DurationsByKind(Vec<[Histogram; 2]>);

/// The metrics of the raft log.
#[derive(Debug)]
pub(crate) struct LogMetrics {
    pub(crate) bytes: Counter,
    pub(crate) writes: Histogram,
    pub(crate) syncs: Histogram,
}

/// The metrics of the engine, apart from its sizes.
#[derive(Debug)]
pub(crate) struct EngineMetrics {
    pub(crate) writes: Histogram,
    pub(crate) syncs: Histogram,
    pub(crate) defragmentations: Histogram,
    pub(crate) defragmenting: Gauge,
}

/// What applied entries have done to keys.
#[derive(Debug, Default)]
pub(crate) struct KeyspaceMetrics {
    pub(crate) puts: Counter,
    pub(crate) put_bytes: Counter,
    pub(crate) deletes: Counter,
    pub(crate) ranges: Counter,
    pub(crate) transactions: Counter,
}

/// The metrics of compactions.
#[derive(Debug)]
pub(crate) struct CompactionMetrics {
    /// Old versions that were removed.
    pub(crate) dropped: Counter,
    /// When the last one has finished, in seconds since 1970; 0 if there was none.
    pub(crate) last_finished_s: Gauge,
    /// The steps, for which other work of the state machine waits.
    pub(crate) pauses: Histogram,
    pub(crate) total_durations: Histogram,
    /// When the running one has begun, and how many versions it has dropped.
    running: Mutex<Option<(Instant, u64)>>,
}

/// The metrics of leases.
#[derive(Debug)]
pub(crate) struct LeaseMetrics {
    pub(crate) ttls: Histogram,
    pub(crate) granted: Counter,
    pub(crate) revoked: Counter,
    pub(crate) renewed: Counter,
    pub(crate) expired: Counter,
}

/// A histogram of durations, whose lowest bound is this many tenths of a millisecond.
fn seconds_histogram(tenths_ms: u64, count: usize) -> Histogram {
    Histogram::new(Buckets::seconds(Duration::from_micros(100 * tenths_ms), count))
}

/// A histogram of durations that are shown in milliseconds.
fn milliseconds_histogram(first: u64, count: usize) -> Histogram {
    Histogram::new(Buckets::milliseconds(Duration::from_millis(first), count))
}

/// A histogram with the buckets that etcd uses for work of the disk.
pub(crate) fn disk_histogram() -> Histogram {
    let (first, count) = DISK_BUCKETS;
    Histogram::new(Buckets::seconds(first, count))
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

    /// Counts a command that took this long.
    pub fn took(&self, kind: CommandKind, is_ok: bool, duration: Duration) {
        self.0[kind as usize][usize::from(is_ok)].took(duration);
    }
}

impl Metrics {
    /// Counts a group of entries that was applied. Its commands become readable together, so each
    /// of them took as long as the group.
    pub(crate) fn note_applied(&self, tally: &ApplyStats, took: Duration) {
        for (histograms, counts) in self.applies.0.iter().zip(&tally.commands) {
            for (histogram, count) in histograms.iter().zip(counts) {
                if *count > 0 {
                    histogram.took_each(took, u64::from(*count));
                }
            }
        }
        let (keyspace, operations) = (&self.keyspace, &tally.operations);
        let leases = &self.leases;
        for (counter, count) in [
            (&keyspace.puts, operations.puts),
            (&keyspace.put_bytes, operations.put_bytes),
            (&keyspace.deletes, operations.deletes),
            (&keyspace.ranges, operations.ranges),
            (&keyspace.transactions, tally.transactions),
            (&leases.granted, tally.granted_ttls_s.len() as u64),
            (&leases.revoked, tally.revoked_leases),
        ] {
            // Most groups consist of puts alone. Reading a number costs less than adding to it.
            if count > 0 {
                counter.add(count);
            }
        }
        for ttl_s in &tally.granted_ttls_s {
            leases.ttls.note(u64::try_from(*ttl_s).unwrap_or(0));
        }
    }

    /// Counts a step of a compaction.
    /// After the last step, returns how long the compaction has taken and how many versions it has
    /// dropped.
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
        let (began, dropped) = running.take_if(|_| step.finished.is_some())?;
        let total = began.elapsed();
        compactions.total_durations.took(total);
        let seconds = unix_ms() / 1_000;
        compactions.last_finished_s.set(i64::try_from(seconds).unwrap_or(i64::MAX));
        Some((total, dropped))
    }

    /// Counts a write of the log.
    pub(crate) fn note_log_write(&self, cost: WriteCost) {
        self.log.bytes.add(cost.bytes);
        self.log.syncs.took(cost.syncing);
        if let Some(writing) = cost.writing {
            self.log.writes.took(writing);
        }
    }

    /// Counts a round trip to a peer.
    pub(crate) fn note_round_trip(&self, peer: NodeId, took: Duration) {
        let mut peers = self.round_trips.lock();
        peers.entry(peer).or_insert_with(|| seconds_histogram(1, 16)).took(took);
    }

    /// Counts an attempt to promote a learner.
    pub(crate) fn note_promotion(&self, failure: Option<Error>) {
        let Some(error) = failure else { return self.promotions.add(1) };
        let mut failed = self.promotions_failed.lock();
        match failed.iter_mut().find(|(known, _)| *known == error) {
            Some((_, count)) => *count += 1,
            None => failed.push((error, 1)),
        }
    }

    /// How many promotions of learners have failed, by the reason.
    #[must_use]
    pub fn promotions_failed(&self) -> Vec<(Error, u64)> {
        self.promotions_failed.lock().clone()
    }
}

/// The snapshots in one direction, by peer.
#[derive(Debug, Default)]
pub(crate) struct SnapshotTransferMetrics(Mutex<BTreeMap<NodeId, PeerTransferMetrics>>);

#[derive(Debug)]
struct PeerTransferMetrics {
    /// When the transfer has begun that is in progress. There is one at a time.
    started_at: Option<Instant>,
    succeeded: u64,
    failed: u64,
    durations: Histogram,
}

impl SnapshotTransferMetrics {
    /// A transfer begins.
    pub(crate) fn begin(&self, peer: NodeId) {
        let new = || PeerTransferMetrics {
            started_at: None,
            succeeded: 0,
            failed: 0,
            durations: seconds_histogram(1_000, 10),
        };
        self.0.lock().entry(peer).or_insert_with(new).started_at = Some(Instant::now());
    }

    /// The peer's transfer has ended. Returns how long it took.
    pub(crate) fn end(&self, peer: NodeId, is_ok: bool) -> Option<Duration> {
        let mut peers = self.0.lock();
        let known = peers.get_mut(&peer)?;
        let took = known.started_at.take()?.elapsed();
        known.durations.took(took);
        let count = if is_ok { &mut known.succeeded } else { &mut known.failed };
        *count += 1;
        Some(took)
    }

    /// Adds the metrics of all peers. `direction` is the word in the families' names, and `label`
    /// the name of the label for the peer.
    fn add_metrics(&self, page: &mut Page, direction: &str, label: &str) {
        for (peer, known) in &*self.0.lock() {
            let family = |what| format!("etcd_network_snapshot_{direction}_{what}");
            let peer = peer.to_string();
            let labels = [(label, &*peer)];
            page.add(&family("success"), &labels, known.succeeded);
            page.add(&family("failures"), &labels, known.failed);
            page.add(&family("inflights_total"), &labels, known.started_at.is_some());
            page.histogram(&family("total_duration_seconds"), &labels, &known.durations);
        }
    }
}
