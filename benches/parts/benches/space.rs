//! Measures each storage engine's space amplification: its disk usage relative to the size of the
//! live data.
//!
//! ```text
//! cargo bench --package etcdd-parts-bench --bench space -- [engine] [seconds]
//! ```
//!
//! The workload overwrites random keys at a constant rate, with incompressible values. Every 30
//! seconds, it compacts the history up to the revision of 30 seconds earlier. A Kubernetes API
//! server does the same every five minutes. A compaction reduces the live data immediately, but the
//! files shrink only later.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use backend::{Backend, Batch, Table};
use fastrand::Rng;
use parts_bench::key;
use server::Parts;
use tempfile::TempDir;

const REVISIONS: Table = Table { id: 1, name: "revisions" };
const HEADS: Table = Table { id: 2, name: "heads" };
const HISTORY: Table = Table { id: 3, name: "history" };

const KEYS: u64 = 50_000;
const VALUE_BYTES: usize = 1000;
/// The approximate size of a record without its value.
const RECORD_BYTES: u64 = 100;
const PUTS_PER_SECOND: u64 = 2000;
const COMPACTION_INTERVAL: Duration = Duration::from_secs(30);
/// How many versions a compaction deletes in one batch.
const DELETE_BATCH: usize = 1000;
const SECONDS: u64 = 120;

const NO_STORAGE_ERROR: &str = "storage for benchmarks does not fail";

fn main() {
    // Cargo adds the flag `--bench`.
    let mut arguments = std::env::args().skip(1).filter(|argument| !argument.starts_with("--"));
    let engine_filter = arguments.next();
    let seconds =
        arguments.next().map_or(SECONDS, |text| text.parse().expect("[seconds] must be a number"));
    println!("files over size in use: median, 99 % of the time below, at most");
    let parts = Parts::compiled_in();
    for name in
        parts.engines.names().filter(|name| engine_filter.as_deref().is_none_or(|it| it == *name))
    {
        let component = parts.engines.get(name).expect("`names` returns existing parts");
        let directory = TempDir::new().expect("a temporary directory can be created");
        let engine = component.open(&directory.path().join("engine")).expect(NO_STORAGE_ERROR);
        let mut ratios = KeyspaceLoad::new(&*engine).run(Duration::from_secs(seconds));
        ratios.sort_by(f64::total_cmp);
        let at = |percent: usize| ratios[(ratios.len() - 1) * percent / 100];
        println!("{name}: {:.2} {:.2} {:.2}", at(50), at(99), at(100));
    }
}

/// Writes to an engine in the same pattern as a member's keyspace.
struct KeyspaceLoad<'a> {
    engine: &'a dyn Backend,
    rng: Rng,
    /// The newest revision of each key.
    heads: Vec<u64>,
    revision: u64,
    /// Superseded versions, oldest first, as `(superseding revision, key number, own revision)`.
    superseded: VecDeque<(u64, u64, u64)>,
    /// The number of versions that have not been compacted.
    versions: u64,
}

impl<'a> KeyspaceLoad<'a> {
    fn new(engine: &'a dyn Backend) -> Self {
        let rng = Rng::with_seed(1);
        let heads = Vec::new();
        let superseded = VecDeque::new();
        let mut this = Self { engine, rng, heads, revision: 0, superseded, versions: 0 };
        for number in 0..KEYS {
            this.heads.push(0);
            this.put(number);
        }
        engine.defragment().expect(NO_STORAGE_ERROR);
        this
    }

    fn put(&mut self, number: u64) {
        self.revision += 1;
        self.versions += 1;
        let revision = self.revision.to_be_bytes();
        let mut value = vec![0; VALUE_BYTES];
        self.rng.fill(&mut value);
        let mut batch = Batch::new();
        batch.put(REVISIONS, revision.to_vec(), value);
        batch.put(HEADS, key(number), revision.to_vec());
        batch.put(HISTORY, [&key(number)[..], &revision].concat(), Vec::new());
        self.engine.write(batch).expect(NO_STORAGE_ERROR);
        let head = usize::try_from(number).expect("the number is below KEYS");
        let before = std::mem::replace(&mut self.heads[head], self.revision);
        if before > 0 {
            self.superseded.push_back((self.revision, number, before));
        }
    }

    /// Deletes one batch of the versions that were superseded at or before revision `to`. Returns
    /// whether all of them have been deleted.
    fn compact(&mut self, to: u64) -> bool {
        let mut batch = Batch::new();
        for _ in 0..DELETE_BATCH {
            let Some((_, number, revision)) = self.superseded.pop_front_if(|one| one.0 <= to)
            else {
                self.engine.write(batch).expect(NO_STORAGE_ERROR);
                self.engine.merge_soon();
                return true;
            };
            let revision = revision.to_be_bytes();
            batch.delete(REVISIONS, revision.to_vec());
            batch.delete(HISTORY, [&key(number)[..], &revision].concat());
        }
        self.engine.write(batch).expect(NO_STORAGE_ERROR);
        false
    }

    /// Runs the workload, and returns the sampled ratios of disk usage to live data size.
    fn run(mut self, time: Duration) -> Vec<f64> {
        let start = Instant::now();
        let mut puts = 0;
        let mut ratios = Vec::new();
        let mut next = COMPACTION_INTERVAL;
        let mut next_compact_revision = self.revision;
        let mut compacting = None;
        while start.elapsed() < time {
            let due = start.elapsed().as_millis() as u64 * PUTS_PER_SECOND / 1000;
            while puts < due {
                puts += 1;
                let number = self.rng.u64(..KEYS);
                self.put(number);
            }
            if start.elapsed() >= next {
                next += COMPACTION_INTERVAL;
                let to = std::mem::replace(&mut next_compact_revision, self.revision);
                let gone = self.superseded.iter().take_while(|one| one.0 <= to).count();
                self.versions -= gone as u64;
                compacting = Some(to);
            }
            if compacting.is_some_and(|to| self.compact(to)) {
                compacting = None;
            }
            std::thread::sleep(Duration::from_millis(10));
            let in_use = self.versions * (VALUE_BYTES as u64 + RECORD_BYTES);
            // Skip the first samples, because the engine may still have files from the initial
            // puts.
            if start.elapsed() > COMPACTION_INTERVAL / 2 {
                ratios.push(self.engine.stats().disk_bytes as f64 / in_use as f64);
            }
        }
        ratios
    }
}
