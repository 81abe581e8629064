//! A load for failover tests, whose clients are each pinned to one member and never retry. It
//! checks that no write is lost or applied twice, that no read is stale, and that a renewed lease
//! survives. It also counts the requests that fail on healthy members.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use harness::{WAIT_MAX, eventually, until};
use parking_lot::Mutex;

use crate::client::{Client, Consistency, RequestError};
use crate::retry::LEASE_EXPIRED;
use crate::workload::requests::{PREFIX as LEASED_PREFIX, put_with_lease, renew};

/// The prefix of the keys whose versions are counted.
const PREFIX: &str = "counted/";

/// A writer moves to a new key after this many acknowledged writes, or after one failure. Few keys
/// then have a write with an unknown outcome, which could hide a write that was applied twice.
const WRITES_PER_KEY: i64 = 4;

/// The pause after each request, which leaves CPU time for the members.
const PAUSE: Duration = Duration::from_millis(5);

/// The TTL of both leases, in seconds. It is longer than an election.
const TTL_S: i64 = 5;

/// The number of new responses that prove that a client is being served. The first may belong to a
/// request from before the wait.
const RESPONSES_MIN: u64 = 3;

/// Three clients for each member: a writer, a reader and a lease renewer. A second lease is never
/// renewed, and must expire.
#[derive(Debug)]
pub struct PinnedLoad {
    endpoints: Vec<String>,
    shared: Arc<SharedState>,
    threads: Vec<JoinHandle<()>>,
}

#[derive(Debug, Default)]
struct SharedState {
    stop: AtomicBool,
    members: Vec<MemberCounters>,
    lease: i64,
    has_lease_expired: AtomicBool,
    writes: Mutex<BTreeMap<String, WriteOutcomes>>,
    /// The key of a recently acknowledged write, and the lowest version that a later read may
    /// return.
    last_write: Mutex<Option<(String, i64)>>,
    stale_reads: AtomicU64,
    /// The number of failed requests on members that had no fault injected.
    failures: AtomicU64,
}

#[derive(Debug, Default)]
struct MemberCounters {
    /// Incremented when a fault of the member starts and when it ends, so it is odd during a fault.
    fault_epoch: AtomicU64,
    /// The number of successful responses for each of the [`ROLES`].
    responses: [AtomicU64; ROLES.len()],
}

/// The outcomes of the writes to one key.
#[derive(Clone, Copy, Debug, Default)]
struct WriteOutcomes {
    acknowledged: i64,
    unknown: i64,
}

#[derive(Clone, Copy, Debug)]
enum ClientRole {
    Writer,
    Reader,
    LeaseRenewer,
}

const ROLES: [ClientRole; 3] = [ClientRole::Writer, ClientRole::Reader, ClientRole::LeaseRenewer];

impl PinnedLoad {
    /// Grants the leases, starts the clients, and waits until all of them are served.
    pub fn start(endpoints: Vec<String>) -> Self {
        let mut client = Client::new(endpoints.clone());
        // The renewed lease is granted first, so without renewals it would expire before the other.
        let [lease, _] = ["renewed", "abandoned"].map(|name| {
            eventually(WAIT_MAX, "a lease", || put_with_lease(&mut client, name, TTL_S))
        });
        let members = endpoints.iter().map(|_| MemberCounters::default()).collect();
        let shared = Arc::new(SharedState { members, lease, ..SharedState::default() });
        let mut threads = Vec::new();
        for (member, endpoint) in endpoints.iter().enumerate() {
            for role in ROLES {
                let shared = Arc::clone(&shared);
                let endpoint = endpoint.clone();
                threads.push(thread::spawn(move || shared.run(member, role, endpoint)));
            }
        }
        let load = Self { endpoints, shared, threads };
        (0..load.endpoints.len()).for_each(|member| load.wait_for_responses(member));
        load
    }

    /// Marks the start of an injected fault on a member. Requests of its clients may fail until
    /// [`PinnedLoad::end_fault`].
    pub fn begin_fault(&self, member: usize) {
        self.shared.members[member].fault_epoch.fetch_add(1, Ordering::SeqCst);
    }

    /// Waits until the clients of a member are served again after its fault.
    pub fn end_fault(&self, member: usize) {
        self.wait_for_responses(member);
        self.shared.members[member].fault_epoch.fetch_add(1, Ordering::SeqCst);
    }

    /// Waits until each client of a member has received new responses.
    pub fn wait_for_responses(&self, member: usize) {
        for (role, responses) in ROLES.iter().zip(&self.shared.members[member].responses) {
            let target = responses.load(Ordering::SeqCst) + RESPONSES_MIN;
            let what = format!("answers to the {role:?} at member {member}");
            until(&what, || responses.load(Ordering::SeqCst) >= target);
        }
    }

    /// Waits until the abandoned lease has expired, and stops the clients. All members must be
    /// running. Returns the number of requests that failed on members without a fault. Each of
    /// those failures has been printed.
    ///
    /// # Panics
    ///
    /// Panics if a write was lost or applied twice, if a read was stale, or if the renewed lease
    /// has expired.
    pub fn finish(mut self) -> u64 {
        let mut client = Client::new(self.endpoints.clone());
        let abandoned = format!("{LEASED_PREFIX}abandoned");
        until("the end of the abandoned lease", || {
            client.get(&abandoned, Consistency::Linearizable) == Ok(None)
        });
        self.wait_for_responses(0);
        self.shared.stop.store(true, Ordering::SeqCst);
        for thread in std::mem::take(&mut self.threads) {
            thread.join().expect("a client does not panic");
        }
        for endpoint in &self.endpoints {
            self.shared.check_versions(&mut Client::new(vec![endpoint.clone()]));
        }
        assert_eq!(self.shared.stale_reads.load(Ordering::SeqCst), 0, "reads were stale");
        assert!(!self.shared.has_lease_expired.load(Ordering::SeqCst), "{LEASE_EXPIRED}");
        self.shared.failures.load(Ordering::SeqCst)
    }
}

impl Drop for PinnedLoad {
    /// Stops the clients of a failed test, because the test may be retried.
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::SeqCst);
    }
}

impl SharedState {
    fn run(&self, member: usize, role: ClientRole, endpoint: String) {
        let mut client = Client::new(vec![endpoint]);
        let counters = &self.members[member];
        let mut key_number = 0;
        while !self.stop.load(Ordering::SeqCst) {
            let fault_epoch = counters.fault_epoch.load(Ordering::SeqCst);
            let outcome = match role {
                ClientRole::Writer => self.write(&mut client, member, &mut key_number),
                ClientRole::Reader => self.read(&mut client, member),
                ClientRole::LeaseRenewer => self.renew_lease(&mut client),
            };
            let had_fault = !fault_epoch.is_multiple_of(2)
                || fault_epoch != counters.fault_epoch.load(Ordering::SeqCst);
            match outcome {
                Ok(()) => {
                    counters.responses[role as usize].fetch_add(1, Ordering::SeqCst);
                }
                Err(_) if had_fault => {}
                Err(failure) => {
                    eprintln!("the {role:?} at member {member}: {failure}");
                    self.failures.fetch_add(1, Ordering::SeqCst);
                }
            }
            thread::sleep(PAUSE);
        }
    }

    fn write(
        &self,
        client: &mut Client,
        member: usize,
        number: &mut u64,
    ) -> Result<(), RequestError> {
        let key = format!("{PREFIX}{member}/{number}");
        let outcome = client.put(&key, "");
        let mut all = self.writes.lock();
        let writes = all.entry(key.clone()).or_default();
        if outcome.is_ok() {
            writes.acknowledged += 1;
            *self.last_write.lock() = Some((key, writes.acknowledged));
        } else {
            writes.unknown += 1;
        }
        if outcome.is_err() || writes.acknowledged == WRITES_PER_KEY {
            *number += 1;
        }
        outcome.map(drop)
    }

    fn read(&self, client: &mut Client, member: usize) -> Result<(), RequestError> {
        let (key, lowest) =
            self.last_write.lock().clone().unwrap_or_else(|| (PREFIX.to_owned(), 0));
        let record = client.get(&key, Consistency::Linearizable)?;
        let version = record.map_or(0, |record| record.version);
        if version < lowest {
            eprintln!("member {member} shows version {version} of {key} after {lowest} answers");
            self.stale_reads.fetch_add(1, Ordering::SeqCst);
        }
        Ok(())
    }

    fn renew_lease(&self, client: &mut Client) -> Result<(), RequestError> {
        if renew(client, self.lease)? <= 0 {
            self.has_lease_expired.store(true, Ordering::SeqCst);
        }
        Ok(())
    }

    fn check_versions(&self, client: &mut Client) {
        let (_, records) = eventually(WAIT_MAX, "a read of all keys", || {
            client.prefix(PREFIX, Consistency::Linearizable)
        });
        let mut versions: BTreeMap<String, i64> =
            records.into_iter().map(|record| (record.key, record.version)).collect();
        for (key, writes) in self.writes.lock().iter() {
            let version = versions.remove(key).unwrap_or(0);
            let possible = writes.acknowledged..=writes.acknowledged + writes.unknown;
            assert!(possible.contains(&version), "{key} has version {version} after {writes:?}");
        }
        assert!(versions.is_empty(), "no client wrote {versions:?}");
    }
}
