//! A workload that uses a cluster as Kubernetes API servers do, and checks its guarantees: no
//! acknowledged write is lost, no watcher misses an event, and no lease expires early.
//!
//! The clients send the same kinds of calls as `cargo xtask bench kubernetes`: conditional updates
//! and deletes, paginated lists, watches with progress requests, keys with leases, and compactions.
//! The benchmark runs for a fixed time on fixed members without TLS. This workload follows
//! membership changes, has fewer and smaller objects under a single watched prefix, and compacts at
//! each check.
//!
//! No other client may write to the cluster while the workload runs, because the watchers expect to
//! see every revision.

mod history;
mod lists;
pub(crate) mod requests;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use harness::{WAIT_MAX, eventually, until};
use parking_lot::Mutex;

use self::history::{Change, WatchHistory};
use self::lists::PaginatedList;
use self::requests::{PREFIX, Writer};
use crate::client::{Client, Consistency, Dialer, RequestError, User};
use crate::cluster::Cluster;
use crate::member::Member;

/// One watcher for each member of a three-member cluster.
const WATCHERS: usize = 3;

/// Each writer sends ten requests a second.
const WRITE_INTERVAL: Duration = Duration::from_millis(100);

/// After a stall, a writer catches up on at most this much time's worth of requests.
const BACKLOG_MAX: Duration = Duration::from_secs(10);

/// The interval between two pages of a list, as in the benchmark.
const PAGE_INTERVAL: Duration = Duration::from_millis(200);

/// The first release of etcd 3.5 whose progress notifications never overtake events.
const FIRST_WITH_ORDERED_PROGRESS: (u32, u32, u32) = (3, 5, 13);

/// A client switches to another member before the server would report a timeout.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Limits the retry rate while no member responds.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// The TTL of the renewed lease, in seconds. It can only expire in a stall so long that every other
/// wait in the test times out too.
const RENEWED_TTL: i64 = 60;
const RENEW_INTERVAL: Duration = Duration::from_millis(500);

/// The TTL of a lease that is left to expire, in seconds. It is the lowest one that etcd grants.
const EXPIRING_TTL: u8 = 2;

/// The TTL of the leases of Kubernetes Event objects, in seconds. They outlast a member restart.
const EVENT_TTL: u8 = 10;
const EVENT_INTERVAL: Duration = Duration::from_millis(500);

/// Writers, watchers, a lister, and clients with leases. Each runs on its own thread, and switches
/// to the next member after a failure.
#[derive(Debug)]
pub struct Workload {
    shared: Arc<SharedState>,
    threads: Vec<JoinHandle<()>>,
    /// The ID of the renewed lease.
    lease: i64,
}

#[derive(Debug)]
struct SharedState {
    dialer: Dialer,
    user: Option<User>,
    endpoints: Mutex<Vec<String>>,
    /// Incremented when `endpoints` is updated, which makes the clients spread over the members
    /// again.
    generation: AtomicUsize,
    stop: AtomicBool,
    /// Whether writers send their requests without pauses.
    is_unthrottled: AtomicBool,
    /// The acknowledged writes with their revisions.
    acknowledged: Mutex<Vec<(i64, Change)>>,
    histories: [Mutex<WatchHistory>; WATCHERS],
    /// The number of lists that have been read to the end.
    completed_lists: AtomicUsize,
    /// The first violation of a guarantee that a client has seen.
    violation: Mutex<Option<String>>,
}

impl Workload {
    /// The prefix of all keys. The user must be allowed to read and write it.
    pub const PREFIX: &'static str = PREFIX;

    /// Starts the clients. Each writer sends ten requests a second.
    pub fn start(cluster: &mut Cluster, user: Option<User>, writers: usize) -> Self {
        let mut client = cluster.client().with_user(user);
        let read = || client.prefix(PREFIX, Consistency::Linearizable);
        let (revision, records) = eventually(WAIT_MAX, "the first revision", read);
        assert!(records.is_empty(), "the cluster has keys below {PREFIX}");
        let grant = || requests::put_with_lease(&mut client, "masterleases/a", RENEWED_TTL);
        let lease = eventually(WAIT_MAX, "a key with a lease", grant);
        let is_old = |member: &Member| member.server().version < FIRST_WITH_ORDERED_PROGRESS;
        let history = |()| {
            let mut history = WatchHistory::after(revision);
            history.allows_early_progress = cluster.members.iter().any(is_old);
            Mutex::new(history)
        };
        let histories = [(); WATCHERS].map(history);
        let shared = Arc::new(SharedState {
            dialer: cluster.members[0].dialer.clone(),
            user,
            endpoints: Mutex::new(cluster.running_endpoints()),
            generation: AtomicUsize::new(0),
            stop: AtomicBool::new(false),
            is_unthrottled: AtomicBool::new(false),
            acknowledged: Mutex::new(Vec::new()),
            histories,
            completed_lists: AtomicUsize::new(0),
            violation: Mutex::new(None),
        });
        let spawn = |number: usize, work: fn(&SharedState, usize)| {
            let shared = Arc::clone(&shared);
            thread::spawn(move || work(&shared, number))
        };
        let mut threads: Vec<_> = (0..writers).map(|number| spawn(number, write)).collect();
        threads.extend((0..WATCHERS).map(|number| spawn(number, watch)));
        threads.extend([spawn(0, list), spawn(2, write_event_keys)]);
        let holder = Arc::clone(&shared);
        threads.push(thread::spawn(move || keep_lease_alive(&holder, lease)));
        Self { shared, threads, lease }
    }

    /// Adds a client that sends this many puts a second. It does not wait for responses, so slow
    /// responses do not lower its rate.
    pub fn add_steady_puts(&mut self, per_second: u32) {
        let shared = Arc::clone(&self.shared);
        let period = Duration::from_secs(1) / per_second;
        self.threads.push(thread::spawn(move || {
            shared.run_client(0, WAIT_MAX, |client, should_stop| {
                requests::put_steadily(client, period, &shared.acknowledged, should_stop)
            });
        }));
    }

    /// Lets the writers send this many writes as fast as they can.
    pub fn write_burst(&self, writes: usize) {
        self.shared.is_unthrottled.store(true, Ordering::Relaxed);
        self.wait_for_more(writes);
        self.shared.is_unthrottled.store(false, Ordering::Relaxed);
    }

    /// Waits until this many more writes have been acknowledged. The timeout applies to each write,
    /// so a slow cluster passes, and only a stuck one fails.
    pub fn wait_for_more(&self, writes: usize) {
        let acknowledged = || self.shared.acknowledged.lock().len();
        let before = acknowledged();
        for count in before..before + writes {
            until("an acknowledged write", || acknowledged() > count);
        }
    }

    /// Runs a step. Returns how many writes were acknowledged meanwhile, and how long it took.
    pub fn writes_during(&self, step: impl FnOnce()) -> (usize, Duration) {
        let before = self.shared.acknowledged.lock().len();
        let started = Instant::now();
        step();
        (self.shared.acknowledged.lock().len() - before, started.elapsed())
    }

    /// Spreads the clients over the running members, which must all be voters. Checks that each of
    /// them accepts a write and renews the lease, that each watcher has received all acknowledged
    /// writes, and that the hashes are equal. Then compacts the history.
    ///
    /// # Panics
    ///
    /// Panics if the cluster has violated a guarantee.
    pub fn check(&self, cluster: &mut Cluster) {
        *self.shared.endpoints.lock() = cluster.running_endpoints();
        self.shared.generation.fetch_add(1, Ordering::Relaxed);
        for position in cluster.running() {
            let member = &cluster.members[position];
            let mut client = member.client().with_user(self.shared.user);
            let key = format!("{PREFIX}minions/{}", member.name);
            let what = format!("a put and a keep-alive through {}", member.name);
            let revision = eventually(WAIT_MAX, &what, || {
                self.shared.renew(&mut client, self.lease)?;
                client.put(&key, "ready")
            });
            let change = Change { key, value: Some("ready".to_owned()) };
            self.shared.acknowledged.lock().push((revision, change));
        }
        let revision = self.check_histories();
        cluster.wait_for_same_hashes();
        // No watcher needs this revision any more.
        let mut client = cluster.client().with_user(cluster.user);
        eventually(WAIT_MAX, "a compaction", || requests::compact(&mut client, revision));
    }

    /// Grants a short lease, and waits until the leader has revoked it.
    ///
    /// # Panics
    ///
    /// Panics if the lease is revoked before its TTL has elapsed.
    pub fn let_a_lease_expire(&self, cluster: &mut Cluster) {
        const NAME: &str = "events/a";
        let mut client = cluster.client().with_user(self.shared.user);
        let requested_at = eventually(WAIT_MAX, "a key with a short lease", || {
            let requested_at = Instant::now();
            requests::put_with_lease(&mut client, NAME, EXPIRING_TTL.into()).map(|_| requested_at)
        });
        until("the expiry of a lease", || {
            client.get(&format!("{PREFIX}{NAME}"), Consistency::Linearizable) == Ok(None)
        });
        let lived = requested_at.elapsed();
        assert!(lived.as_secs() >= u64::from(EXPIRING_TTL), "a lease has ended after {lived:?}");
    }

    /// Runs a final [check](Self::check), and stops the clients. Then checks that each running
    /// member has exactly the keys that result from replaying the watch events.
    ///
    /// # Panics
    ///
    /// Panics if the cluster has violated a guarantee.
    pub fn finish(mut self, cluster: &mut Cluster) {
        self.check(cluster);
        until("a whole list, and a progress notification for each watcher", || {
            self.shared.check_no_violation();
            self.shared.completed_lists.load(Ordering::Relaxed) > 0
                && self.shared.histories.iter().all(|history| history.lock().notifications > 0)
        });
        let revision = self.check_histories();
        self.shared.stop.store(true, Ordering::Relaxed);
        for thread in std::mem::take(&mut self.threads) {
            thread.join().expect("a client does not panic");
        }
        self.shared.check_no_violation();
        let expected = self.shared.histories[0].lock().keys_at(revision);
        for position in cluster.running() {
            let member = &cluster.members[position];
            let mut client = member.client().with_user(self.shared.user);
            let found = eventually(WAIT_MAX, "all keys", || requests::keys(&mut client, revision));
            assert_eq!(found, expected, "the keys of {} at revision {revision}", member.name);
        }
    }

    /// Waits until each watcher has caught up with the acknowledged writes, and checks its events.
    /// Returns the revision of the newest write.
    fn check_histories(&self) -> i64 {
        let acknowledged = self.shared.acknowledged.lock().clone();
        let newest = acknowledged.iter().map(|(revision, _)| *revision).max().unwrap_or(0);
        for history in &self.shared.histories {
            until("the events of all acknowledged writes", || {
                self.shared.check_no_violation();
                history.lock().last_revision() >= newest
            });
        }
        let [first, others @ ..] = &self.shared.histories;
        let first = first.lock();
        for (revision, change) in &acknowledged {
            let events = first.at(*revision);
            assert!(events.contains(change), "{change:?} at {revision} is lost: {events:?}");
        }
        for other in others {
            let difference = first.first_difference(&other.lock());
            assert_eq!(difference, None, "two watchers have other events at this revision");
        }
        newest
    }
}

impl Drop for Workload {
    /// Stops the clients of a failed test.
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
    }
}

impl SharedState {
    /// Calls `step` in a loop until the workload stops. Client `number` starts at the member with
    /// the same index. A long-running step must return when its second argument returns true.
    fn run_client(
        &self,
        number: usize,
        timeout: Duration,
        mut step: impl FnMut(&mut Client, &dyn Fn() -> bool) -> Result<(), RequestError>,
    ) {
        while !self.stop.load(Ordering::Relaxed) {
            let generation = self.generation.load(Ordering::Relaxed);
            let should_stop = || {
                self.stop.load(Ordering::Relaxed)
                    || self.generation.load(Ordering::Relaxed) != generation
            };
            let client = Client::with_timeout(self.endpoints.lock().clone(), timeout);
            let mut client = client.with_dialer(self.dialer.clone()).with_user(self.user);
            (0..number).for_each(|_| client.switch_member());
            while !should_stop() {
                if step(&mut client, &should_stop).is_err() {
                    thread::sleep(RETRY_PAUSE);
                }
            }
        }
    }

    fn renew(&self, client: &mut Client, lease: i64) -> Result<(), RequestError> {
        if requests::renew(client, lease)? <= 0 {
            self.report("the lease has ended although it was renewed".to_owned());
        }
        Ok(())
    }

    fn report(&self, violation: String) {
        self.violation.lock().get_or_insert(violation);
    }

    fn check_no_violation(&self) {
        let violation = self.violation.lock().clone();
        assert_eq!(violation, None, "the cluster has broken a promise");
    }
}

fn write(shared: &SharedState, number: usize) {
    let mut writer = Writer::new(number);
    let mut due = Instant::now();
    shared.run_client(number, REQUEST_TIMEOUT, |client, _| {
        let written = writer.write(client)?;
        shared.acknowledged.lock().extend(written);
        let now = Instant::now();
        if shared.is_unthrottled.load(Ordering::Relaxed) {
            due = now;
        } else {
            due = (due + WRITE_INTERVAL).max(now.checked_sub(BACKLOG_MAX).unwrap_or(due));
            thread::sleep(due.saturating_duration_since(now));
        }
        Ok(())
    });
}

fn watch(shared: &SharedState, number: usize) {
    shared.run_client(number, WAIT_MAX, |client, should_stop| {
        if let Err(violation) = requests::watch(client, &shared.histories[number], should_stop)? {
            shared.report(format!("watcher {number}: {violation}"));
            return Err(RequestError::NoResponse(violation));
        }
        Ok(())
    });
}

fn list(shared: &SharedState, number: usize) {
    let mut unfinished: Option<PaginatedList> = None;
    shared.run_client(number, REQUEST_TIMEOUT, |client, _| {
        // A failure abandons the list, because its revision may have been compacted.
        let mut list = unfinished.take().unwrap_or_else(|| {
            PaginatedList::new(
                shared.acknowledged.lock().last().map_or(0, |(revision, _)| *revision),
            )
        });
        let page = list.read(client)?;
        match list.add(&page) {
            Err(violation) => shared.report(violation),
            Ok(()) if page.more => unfinished = Some(list),
            Ok(()) => {
                shared.completed_lists.fetch_add(1, Ordering::Relaxed);
            }
        }
        thread::sleep(PAGE_INTERVAL);
        Ok(())
    });
}

/// Writes keys with leases that are never renewed, like Kubernetes Event objects. Each key must
/// exist until its TTL has elapsed.
fn write_event_keys(shared: &SharedState, number: usize) {
    let ttl = Duration::from_secs(EVENT_TTL.into());
    let mut sequence = 0_u64;
    let mut live_keys = Vec::<(String, Instant)>::new();
    shared.run_client(number, REQUEST_TIMEOUT, |client, _| {
        sequence += 1;
        let name = format!("events/{sequence}");
        let requested_at = Instant::now();
        requests::put_with_lease(client, &name, EVENT_TTL.into())?;
        live_keys.push((format!("{PREFIX}{name}"), requested_at));
        let (_, found) = client.prefix(&format!("{PREFIX}events/"), Consistency::Linearizable)?;
        live_keys.retain(|(_, requested_at)| requested_at.elapsed() < ttl);
        for (key, _) in &live_keys {
            if found.iter().all(|record| record.key != *key) {
                shared.report(format!("the lease of {key} has ended before its TTL"));
            }
        }
        thread::sleep(EVENT_INTERVAL);
        Ok(())
    });
}

fn keep_lease_alive(shared: &SharedState, lease: i64) {
    shared.run_client(1, REQUEST_TIMEOUT, |client, _| {
        shared.renew(client, lease)?;
        thread::sleep(RENEW_INTERVAL);
        Ok(())
    });
}
