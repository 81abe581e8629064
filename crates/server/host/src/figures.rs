//! What a member counts and measures for monitoring.
//!
//! Each figure is a field that its code updates in place. `page.rs` shows them under etcd's names.

mod page;
mod transfers;

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use metrics::{Buckets, Counter, Gauge, Histogram, PerThread};
use raftlog::WriteCost;
use state::{Compacted, Kind, Tally};
use units::NodeId;

use self::transfers::Transfers;
use crate::Error;
use crate::clock::unix_ms;

/// The lowest bound and the number of bounds of etcd's histograms for work of the disk.
const DISK: (Duration, usize) = (Duration::from_millis(1), 14);

/// The figures of a member. All threads share them.
#[derive(Debug)]
pub struct Figures {
    /// How long clients' commands took, from the request to the answer.
    pub requests: ByKind,
    /// How long reads of ranges took, by whether they succeeded.
    pub ranges: [Histogram; 2],
    /// Commands and reads that took longer than expected.
    pub slow_applies: Counter,
    /// The ranges that clients have read.
    pub range_reads: Counter,
    /// The transactions with several ranges that clients have read.
    pub txn_reads: Counter,
    pub(crate) applies: ByKind,
    pub(crate) proposals_pending: PerThread<Gauge>,
    pub(crate) proposals_failed: Counter,
    pub(crate) late_heartbeats: Counter,
    pub(crate) reads_failed: Counter,
    pub(crate) reads_late: Counter,
    pub(crate) promotions: Counter,
    /// Promotions that failed, by the reason.
    promotions_failed: Mutex<Vec<(Error, u64)>>,
    pub(crate) log: Log,
    pub(crate) engine: Engine,
    pub(crate) keyspace: Keyspace,
    pub(crate) leases: Leases,
    /// The events that were taken from the queues of watch streams.
    pub(crate) events: Counter,
    /// The events that are still in these queues.
    pub(crate) events_pending: Gauge,
    pub(crate) compactions: Compactions,
    /// Hashing everything that is stored.
    pub hash: Histogram,
    pub(crate) hash_kv: Histogram,
    /// The round trip to each peer.
    pub(crate) round_trips: Mutex<BTreeMap<NodeId, Histogram>>,
    pub(crate) snapshots_sent: Transfers,
    pub(crate) snapshots_received: Transfers,
    /// Reading a snapshot from the engine and sending it.
    pub exports: Histogram,
    /// Storing a received snapshot.
    pub(crate) spooled: Histogram,
    pub(crate) snapshot_installs: Gauge,
}

/// Durations of commands, by their kind and by whether they succeeded.
#[derive(Debug)]
pub struct ByKind(Vec<[Histogram; 2]>);

/// The figures of the raft log.
#[derive(Debug)]
pub(crate) struct Log {
    pub(crate) bytes: Counter,
    pub(crate) writes: Histogram,
    pub(crate) syncs: Histogram,
}

/// The figures of the engine, apart from its sizes.
#[derive(Debug)]
pub(crate) struct Engine {
    pub(crate) writes: Histogram,
    pub(crate) syncs: Histogram,
    pub(crate) defragmentations: Histogram,
    pub(crate) defragmenting: Gauge,
}

/// What applied entries have done to keys.
#[derive(Debug, Default)]
pub(crate) struct Keyspace {
    pub(crate) puts: Counter,
    pub(crate) put_bytes: Counter,
    pub(crate) deletes: Counter,
    pub(crate) ranges: Counter,
    pub(crate) transactions: Counter,
}

/// The figures of compactions.
#[derive(Debug)]
pub(crate) struct Compactions {
    /// Old versions that were removed.
    pub(crate) dropped: Counter,
    /// When the last one has finished, in seconds since 1970; 0 if there was none.
    pub(crate) last: Gauge,
    /// The steps, for which other work of the state machine waits.
    pub(crate) pauses: Histogram,
    pub(crate) totals: Histogram,
    /// When the running one has begun, and how many versions it has dropped.
    running: Mutex<Option<(Instant, u64)>>,
}

/// The figures of leases.
#[derive(Debug)]
pub(crate) struct Leases {
    pub(crate) ttls: Histogram,
    pub(crate) granted: Counter,
    pub(crate) revoked: Counter,
    pub(crate) renewed: Counter,
    pub(crate) expired: Counter,
}

/// A histogram of durations, whose lowest bound is this many tenths of a millisecond.
fn durations(tenths_ms: u64, count: usize) -> Histogram {
    Histogram::new(Buckets::seconds(Duration::from_micros(100 * tenths_ms), count))
}

/// A histogram of durations that are shown in milliseconds.
fn milliseconds(first: u64, count: usize) -> Histogram {
    Histogram::new(Buckets::milliseconds(Duration::from_millis(first), count))
}

/// A histogram with the buckets that etcd uses for work of the disk.
pub(crate) fn of_disk() -> Histogram {
    let (first, count) = DISK;
    Histogram::new(Buckets::seconds(first, count))
}

impl Default for Figures {
    fn default() -> Self {
        Self {
            requests: ByKind::new(of_disk),
            ranges: [durations(1, 20), durations(1, 20)],
            slow_applies: Counter::default(),
            range_reads: Counter::default(),
            txn_reads: Counter::default(),
            applies: ByKind::new(|| durations(1, 20)),
            proposals_pending: PerThread::default(),
            proposals_failed: Counter::default(),
            late_heartbeats: Counter::default(),
            reads_failed: Counter::default(),
            reads_late: Counter::default(),
            promotions: Counter::default(),
            promotions_failed: Mutex::default(),
            log: Log { bytes: Counter::default(), writes: of_disk(), syncs: of_disk() },
            engine: Engine {
                writes: of_disk(),
                syncs: of_disk(),
                defragmentations: durations(1_000, 13),
                defragmenting: Gauge::default(),
            },
            keyspace: Keyspace::default(),
            leases: Leases {
                ttls: Histogram::new(Buckets::numbers(24)),
                granted: Counter::default(),
                revoked: Counter::default(),
                renewed: Counter::default(),
                expired: Counter::default(),
            },
            events: Counter::default(),
            events_pending: Gauge::default(),
            compactions: Compactions {
                dropped: Counter::default(),
                last: Gauge::default(),
                pauses: milliseconds(1, 13),
                totals: milliseconds(100, 14),
                running: Mutex::default(),
            },
            hash: durations(100, 15),
            hash_kv: durations(100, 15),
            round_trips: Mutex::default(),
            snapshots_sent: Transfers::default(),
            snapshots_received: Transfers::default(),
            exports: durations(100, 17),
            spooled: durations(1_000, 10),
            snapshot_installs: Gauge::default(),
        }
    }
}

impl ByKind {
    fn new(histogram: impl Fn() -> Histogram) -> Self {
        Self(Kind::ALL.iter().map(|_| [histogram(), histogram()]).collect())
    }

    /// Counts a command that took this long.
    pub fn took(&self, kind: Kind, is_ok: bool, duration: Duration) {
        self.0[kind as usize][usize::from(is_ok)].took(duration);
    }
}

impl Figures {
    /// Counts a group of entries that was applied. Its commands become readable together, so each
    /// of them took as long as the group.
    pub(crate) fn applied(&self, tally: &Tally, took: Duration) {
        for (histograms, counts) in self.applies.0.iter().zip(&tally.commands) {
            for (histogram, count) in histograms.iter().zip(counts) {
                if *count > 0 {
                    histogram.took_each(took, u64::from(*count));
                }
            }
        }
        let (keyspace, done) = (&self.keyspace, &tally.operations);
        let leases = &self.leases;
        for (counter, count) in [
            (&keyspace.puts, done.puts),
            (&keyspace.put_bytes, done.put_bytes),
            (&keyspace.deletes, done.deletes),
            (&keyspace.ranges, done.ranges),
            (&keyspace.transactions, tally.transactions),
            (&leases.granted, tally.granted_s.len() as u64),
            (&leases.revoked, tally.revoked),
        ] {
            // Most groups consist of puts alone. Reading a number costs less than adding to it.
            if count > 0 {
                counter.add(count);
            }
        }
        for ttl_s in &tally.granted_s {
            leases.ttls.note(u64::try_from(*ttl_s).unwrap_or(0));
        }
    }

    /// Counts a step of a compaction.
    /// After the last step, returns how long the compaction has taken and how many versions it has
    /// dropped.
    pub(crate) fn compacted(&self, step: &Compacted, took: Duration) -> Option<(Duration, u64)> {
        let compactions = &self.compactions;
        compactions.dropped.add(step.dropped);
        compactions.pauses.took(took);
        let mut running = compactions.running.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        let (_, dropped) = running.get_or_insert((now.checked_sub(took).unwrap_or(now), 0));
        *dropped += step.dropped;
        let (began, dropped) = running.take_if(|_| step.finished.is_some())?;
        let total = began.elapsed();
        compactions.totals.took(total);
        let seconds = unix_ms() / 1_000;
        compactions.last.set(i64::try_from(seconds).unwrap_or(i64::MAX));
        Some((total, dropped))
    }

    /// Counts a write of the log.
    pub(crate) fn logged(&self, cost: WriteCost) {
        self.log.bytes.add(cost.bytes);
        self.log.syncs.took(cost.syncing);
        if let Some(writing) = cost.writing {
            self.log.writes.took(writing);
        }
    }

    /// Counts a round trip to a peer.
    pub(crate) fn returned(&self, peer: NodeId, took: Duration) {
        let mut peers = self.round_trips.lock().unwrap_or_else(PoisonError::into_inner);
        peers.entry(peer).or_insert_with(|| durations(1, 16)).took(took);
    }

    /// Counts an attempt to promote a learner.
    pub(crate) fn promoted(&self, failure: Option<Error>) {
        let Some(error) = failure else { return self.promotions.add(1) };
        let mut failed = self.promotions_failed.lock().unwrap_or_else(PoisonError::into_inner);
        match failed.iter_mut().find(|(known, _)| *known == error) {
            Some((_, count)) => *count += 1,
            None => failed.push((error, 1)),
        }
    }

    /// How many promotions of learners have failed, by the reason.
    #[must_use]
    pub fn promotions_failed(&self) -> Vec<(Error, u64)> {
        self.promotions_failed.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}
