//! Generates a write load in the background, and checks afterwards that no acknowledged write was
//! lost.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use harness::{WAIT_MAX, eventually, until};
use parking_lot::Mutex;

use crate::client::{Client, Consistency, Dialer};

/// A writer switches to another member before the server would report a timeout.
const WRITE_TIMEOUT: Duration = Duration::from_secs(3);

/// Writer threads that run until they are stopped. Each thread has one write in flight at a time,
/// and writes every key once.
#[derive(Debug)]
pub struct Load {
    prefix: String,
    endpoints: Arc<Mutex<Vec<String>>>,
    stop: Arc<AtomicBool>,
    acknowledged: Arc<AtomicU64>,
    writers: Vec<JoinHandle<Ledger>>,
}

/// The outcomes of all writes, by key. Each key is written by a single request, which is never
/// retried. If the request was acknowledged, the key's revision is known. Otherwise the key may or
/// may not exist.
#[derive(Debug, Default)]
pub struct Ledger {
    acknowledged: BTreeMap<String, i64>,
    unknown: BTreeSet<String>,
}

impl Load {
    /// Starts a number of writers. All keys have this prefix, and each writer has its own keys.
    pub fn start(prefix: &str, endpoints: Vec<String>, writers: usize) -> Self {
        Self::start_with_dialer(&Dialer::default(), prefix, endpoints, writers)
    }

    /// Like [`Load::start`], but opens connections with `dialer`.
    pub fn start_with_dialer(
        dialer: &Dialer,
        prefix: &str,
        endpoints: Vec<String>,
        writers: usize,
    ) -> Self {
        let endpoints = Arc::new(Mutex::new(endpoints));
        let stop = Arc::new(AtomicBool::new(false));
        let acknowledged = Arc::new(AtomicU64::new(0));
        let writers = (0..writers)
            .map(|writer| {
                let keys = format!("{prefix}/{writer}");
                let endpoints = Arc::clone(&endpoints);
                let stop = Arc::clone(&stop);
                let acknowledged = Arc::clone(&acknowledged);
                let dialer = dialer.clone();
                thread::spawn(move || {
                    write(writer, &keys, (&dialer, &endpoints), &stop, &acknowledged)
                })
            })
            .collect();
        Self { prefix: prefix.to_owned(), endpoints, stop, acknowledged, writers }
    }

    /// Replaces the endpoints, for example after members were added. Each writer uses the new list
    /// after its next failure.
    pub fn set_endpoints(&self, endpoints: Vec<String>) {
        *self.endpoints.lock() = endpoints;
    }

    /// Returns the number of writes that have been acknowledged so far.
    pub fn acknowledged(&self) -> u64 {
        self.acknowledged.load(Ordering::Relaxed)
    }

    /// Waits until this many more writes have been acknowledged. The timeout applies to each write,
    /// so a slow cluster passes, and only a stuck one fails.
    pub fn wait_for_more(&self, writes: u64) {
        let before = self.acknowledged();
        for count in before..before + writes {
            until("an acknowledged write", || self.acknowledged() > count);
        }
    }

    /// Stops the writers and merges their ledgers.
    pub fn finish(mut self) -> Ledger {
        self.stop.store(true, Ordering::Relaxed);
        let mut merged = Ledger::default();
        for writer in std::mem::take(&mut self.writers) {
            let ledger = writer.join().expect("a writer does not panic");
            merged.acknowledged.extend(ledger.acknowledged);
            merged.unknown.extend(ledger.unknown);
        }
        assert!(!merged.acknowledged.is_empty(), "no write to {} was acknowledged", self.prefix);
        merged
    }
}

impl Drop for Load {
    /// Stops the writers of a failed test, because the test may be retried.
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

fn write(
    writer: usize,
    keys: &str,
    (dialer, endpoints): (&Dialer, &Mutex<Vec<String>>),
    stop: &AtomicBool,
    acknowledged: &AtomicU64,
) -> Ledger {
    let members = || endpoints.lock().clone();
    let mut known = members();
    let client_of = |urls| Client::with_timeout(urls, WRITE_TIMEOUT).with_dialer(dialer.clone());
    let mut client = client_of(known.clone());
    (0..writer).for_each(|_| client.switch_member());
    let mut ledger = Ledger::default();
    for sequence in 0_u64.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let key = format!("{keys}/{sequence:08}");
        match client.put(&key, &value_of(&key)) {
            Ok(revision) => {
                ledger.acknowledged.insert(key, revision);
                acknowledged.fetch_add(1, Ordering::Relaxed);
            }
            Err(_) => {
                ledger.unknown.insert(key);
                // Back off, to limit the request rate while no member responds.
                thread::sleep(Duration::from_millis(10));
                let now = members();
                if now != known {
                    client = client_of(now.clone());
                    known = now;
                }
            }
        }
    }
    ledger
}

fn value_of(key: &str) -> String {
    format!("value of {key}")
}

impl Ledger {
    /// Returns the number of acknowledged writes.
    pub fn len(&self) -> usize {
        self.acknowledged.len()
    }

    /// Whether no write was acknowledged.
    pub fn is_empty(&self) -> bool {
        self.acknowledged.is_empty()
    }

    /// Reads all keys with this prefix and compares them with the ledger. Every acknowledged write
    /// must be present, with its value and its revision. No other keys may exist, except those
    /// whose write was not acknowledged. Returns the revisions of all keys in ascending order.
    ///
    /// # Panics
    ///
    /// Panics if the keys do not match the ledger.
    pub fn check(&self, prefix: &str, client: &mut Client, consistency: Consistency) -> Vec<i64> {
        let (_, records) =
            eventually(WAIT_MAX, "a read of all keys", || client.prefix(prefix, consistency));
        let mut revisions = Vec::with_capacity(records.len());
        let mut found = BTreeSet::new();
        for record in records {
            assert_eq!(record.value, value_of(&record.key), "{} has a wrong value", record.key);
            assert_eq!(
                (record.version, record.create_revision),
                (1, record.mod_revision),
                "{} was written more than once",
                record.key
            );
            match self.acknowledged.get(&record.key) {
                Some(&acknowledged) => assert_eq!(
                    record.mod_revision, acknowledged,
                    "{} was acknowledged at another revision",
                    record.key
                ),
                None => {
                    assert!(self.unknown.contains(&record.key), "no writer wrote {}", record.key);
                }
            }
            revisions.push(record.mod_revision);
            found.insert(record.key);
        }
        let lost: Vec<&String> =
            self.acknowledged.keys().filter(|key| !found.contains(*key)).collect();
        assert!(lost.is_empty(), "{} acknowledged writes are lost: {lost:?}", lost.len());
        revisions.sort_unstable();
        revisions
    }

    /// Like [`Ledger::check`], for a cluster to which no other client has written. Also checks that
    /// every revision between the first and the last belongs to exactly one key.
    ///
    /// # Panics
    ///
    /// Panics if the keys do not match the ledger, or if a revision is missing.
    pub fn check_exclusive(&self, prefix: &str, client: &mut Client, consistency: Consistency) {
        let revisions = self.check(prefix, client, consistency);
        for pair in revisions.windows(2) {
            assert_eq!(pair[0] + 1, pair[1], "no key has the revision after {}", pair[0]);
        }
    }
}
