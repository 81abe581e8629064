//! Sends and validates updates the way kube-apiserver does.
//!
//! A transaction writes an object if its revision has not changed since it was read, and reads it
//! otherwise. After such a conflict, the update is retried with the revision that was read.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use fastrand::Rng;
use proto::etcdserverpb::TxnResponse;
use proto::etcdserverpb::response_op::Response;

use super::contents;
use super::findings::Findings;
use super::history::{Change, WatchHistories};
use super::leases::{GRANT, LeasePool};
use super::objects::{ObjectKind, Objects};
use super::requests::{ConnectionRole, Outbox, RequestPurpose};
use crate::histogram::Histogram;
use crate::message::RandomText;
use crate::request::{TXN, write_if_unchanged};
use crate::wire::framed;

/// Each value starts with the number of the update that wrote it, padded to this many digits.
const NUMBER_DIGITS: usize = 20;

/// The update number in values that are written before the measurement starts.
const UNMEASURED: u64 = u64::MAX;

/// The lifetime of an API server's master lease key, and how long its etcd lease is reused for
/// further keys. The key is rewritten every ten seconds.
const MASTER_LEASE: (Duration, Duration) = (Duration::from_secs(15), Duration::from_secs(1));

/// One in this many updates expects the object's previous revision, like an API server with a stale
/// cache. Its first attempt must fail.
const STALE_ONE_IN: u32 = 100;

/// An update that is in progress.
#[derive(Clone, Debug)]
pub(super) struct Update {
    /// The update's sequence number, or [`UNMEASURED`] before the measurement starts.
    number: u64,
    due: Instant,
    object: usize,
    /// The size of the new value, or `None` to delete the object.
    value_bytes: Option<usize>,
    /// The revision that the object must still have.
    expected_revision: i64,
    /// The earliest time at which the new value's lease may expire.
    earliest_expiry: Option<Instant>,
}

/// Sends the updates for one cluster, and tracks their results.
#[derive(Debug)]
pub(super) struct Updater {
    objects: Objects,
    noise: RandomText,
    rng: Rng,
    event_leases: LeasePool<Update>,
    master_leases: LeasePool<Update>,
    /// For each key with a lease: the revision of its last write, and the time until which it must
    /// exist.
    leased_keys: BTreeMap<Bytes, (i64, Instant)>,
    /// The time from each update's scheduled start to its response.
    pub(super) latencies: Histogram,
    /// The number of updates in progress.
    pub(super) in_flight: usize,
    /// The highest revision of an acknowledged write.
    pub(super) acknowledged: i64,
}

impl Updater {
    /// Creates an updater with this rate, and this time to live for Kubernetes Events.
    pub(super) fn new(per_second: u32, event_lifetime: Duration) -> Self {
        Self {
            objects: Objects::new(per_second),
            noise: RandomText::new(5),
            rng: Rng::with_seed(6),
            event_leases: LeasePool::new(event_lifetime, event_lifetime / 5),
            master_leases: LeasePool::new(MASTER_LEASE.0, MASTER_LEASE.1),
            leased_keys: BTreeMap::new(),
            latencies: Histogram::default(),
            in_flight: 0,
            acknowledged: 0,
        }
    }

    /// Returns the number of objects to create before the measurement.
    pub(super) fn initial_objects(&self) -> usize {
        self.objects.all.len()
    }

    /// Creates an object before the measurement.
    pub(super) fn create(&mut self, object: usize, outbox: &mut Outbox) {
        self.start_update(UNMEASURED, Instant::now(), object, outbox);
    }

    /// Sends the update with this sequence number, which was scheduled for `due`.
    pub(super) fn update(&mut self, number: u64, due: Instant, outbox: &mut Outbox) {
        let object = self.objects.choose(number);
        self.start_update(number, due, object, outbox);
    }

    fn start_update(&mut self, number: u64, due: Instant, object: usize, outbox: &mut Outbox) {
        let value_bytes = self.objects.next_value_bytes(object);
        let is_stale = self.rng.u32(..STALE_ONE_IN) == 0;
        let known = &mut self.objects.all[object];
        known.is_in_flight = true;
        let expected_revision = if is_stale && known.previous_revision > 0 {
            known.previous_revision
        } else {
            known.revision
        };
        self.in_flight += 1;
        let update =
            Update { number, due, object, value_bytes, expected_revision, earliest_expiry: None };
        self.send(update, outbox);
    }

    /// Sends an update. If it needs a lease that does not exist yet, requests the lease first.
    fn send(&mut self, mut update: Update, outbox: &mut Outbox) {
        let object = &self.objects.all[update.object];
        let leases = match object.kind {
            ObjectKind::Event => Some(&mut self.event_leases),
            ObjectKind::MasterLease => Some(&mut self.master_leases),
            ObjectKind::NodeLease | ObjectKind::Pod | ObjectKind::Other => None,
        };
        let mut lease_id = 0;
        if let Some(leases) = leases {
            let kind = object.kind;
            let now = Instant::now();
            let Some(lease) = leases.attach(now) else {
                if let Some(request) = leases.enqueue(update, now) {
                    outbox.push(
                        ConnectionRole::Updates,
                        GRANT,
                        request,
                        RequestPurpose::Lease(kind),
                    );
                }
                return;
            };
            lease_id = lease.id;
            update.earliest_expiry = Some(lease.earliest_expiry);
        }
        let value = update.value_bytes.map(|len| {
            let mut value = format!("{:0NUMBER_DIGITS$}", update.number).into_bytes();
            value.resize(len, 0);
            contents::fill(&mut value[NUMBER_DIGITS..], &mut self.noise);
            Bytes::from(value)
        });
        let request = write_if_unchanged(&object.key, update.expected_revision, value, lease_id);
        outbox.push(ConnectionRole::Updates, TXN, framed(&request), RequestPurpose::Update(update));
    }

    /// Handles the response to an update.
    pub(super) fn handle_response(
        &mut self,
        update: Update,
        response: &[u8],
        histories: &mut WatchHistories,
        findings: &mut Findings,
        outbox: &mut Outbox,
    ) {
        let Some(response) = findings.decode::<TxnResponse>("an update", response) else {
            return self.finish_update(&update, true);
        };
        if !response.succeeded {
            return self.retry_after_conflict(update, &response, findings, outbox);
        }
        let object = &mut self.objects.all[update.object];
        let key = object.key.clone();
        if update.expected_revision != object.revision && !object.is_uncertain {
            let known = object.revision;
            let expected = update.expected_revision;
            findings.add_violation(|| {
                format!("{key:?} has revision {known}, but an update that expected {expected} won")
            });
        }
        let revision = response.header.unwrap_or_default().revision;
        let now_known = if update.value_bytes.is_some() { revision } else { 0 };
        object.previous_revision = object.revision;
        object.revision = now_known;
        self.acknowledged = self.acknowledged.max(revision);
        histories.acknowledge(revision, &key, findings);
        if let Some(earliest_expiry) = update.earliest_expiry {
            self.leased_keys.insert(key, (revision, earliest_expiry));
        }
        if update.number != UNMEASURED {
            self.latencies.record(update.due.elapsed());
        }
        self.finish_update(&update, false);
    }

    /// Handles a conflict, in which the object's revision differs from the expected one, and
    /// retries the update.
    fn retry_after_conflict(
        &mut self,
        mut update: Update,
        response: &TxnResponse,
        findings: &mut Findings,
        outbox: &mut Outbox,
    ) {
        let current =
            match response.responses.first().and_then(|response| response.response.as_ref()) {
                Some(Response::ResponseRange(found)) => {
                    found.kvs.first().map_or(0, |kv| kv.mod_revision)
                }
                other => {
                    findings.add_violation(|| {
                        format!("a conflict response without the object: {other:?}")
                    });
                    return self.finish_update(&update, true);
                }
            };
        let object = &mut self.objects.all[update.object];
        let has_expired = current == 0 && update.earliest_expiry.is_some();
        let is_explained = object.is_uncertain || has_expired;
        // If the object still has the expected revision, the update should have succeeded.
        if (current != object.revision && !is_explained) || current == update.expected_revision {
            let key = &object.key;
            let known = object.revision;
            let expected = update.expected_revision;
            findings.add_violation(|| {
                format!(
                    "{key:?}: the last acknowledged write has revision {known}, the update \
                     compared with {expected}, and the conflict response has {current}"
                )
            });
        }
        object.revision = current;
        update.expected_revision = current;
        if current == 0 && update.value_bytes.is_none() {
            // The object to delete does not exist.
            return self.finish_update(&update, false);
        }
        self.send(update, outbox);
    }

    /// Handles an update that failed or timed out. The server may still have applied it.
    pub(super) fn handle_failure(&mut self, update: &Update) {
        self.finish_update(update, true);
    }

    fn finish_update(&mut self, update: &Update, is_uncertain: bool) {
        let object = &mut self.objects.all[update.object];
        object.is_in_flight = false;
        object.is_uncertain = is_uncertain;
        self.in_flight -= 1;
    }

    /// Handles the response to a lease grant. `response` is `None` if the request failed.
    pub(super) fn handle_lease_grant(
        &mut self,
        kind: ObjectKind,
        response: Option<&[u8]>,
        findings: &mut Findings,
        outbox: &mut Outbox,
    ) {
        let is_event = kind == ObjectKind::Event;
        let leases = if is_event { &mut self.event_leases } else { &mut self.master_leases };
        let granted = response.map(|response| leases.handle_grant(response, Instant::now()));
        match granted {
            Some(Ok(waiting)) => waiting.into_iter().for_each(|update| self.send(update, outbox)),
            Some(Err(reason)) => {
                findings.add_violation(|| reason);
                self.fail_waiting(kind);
            }
            None => self.fail_waiting(kind),
        }
    }

    fn fail_waiting(&mut self, kind: ObjectKind) {
        let is_event = kind == ObjectKind::Event;
        let leases = if is_event { &mut self.event_leases } else { &mut self.master_leases };
        let waiting = leases.handle_failure();
        // These updates were never sent, so they cannot have changed the object.
        waiting.iter().for_each(|update| {
            let was_uncertain = self.objects.all[update.object].is_uncertain;
            self.finish_update(update, was_uncertain);
        });
    }

    /// Checks that a key with a lease was not deleted too early. Such keys are only deleted when
    /// their lease expires.
    pub(super) fn check_deletion(&mut self, deletion: &Change, findings: &mut Findings) {
        let Some(&(revision, until)) = self.leased_keys.get(&deletion.key) else { return };
        // This deletion precedes the last write, so it was caused by an earlier lease.
        if deletion.revision < revision {
            return;
        }
        self.leased_keys.remove(&deletion.key);
        let early = until.saturating_duration_since(Instant::now());
        if !early.is_zero() {
            findings.add_violation(|| {
                format!("the lease of {:?} expired too early by {early:?}", deletion.key)
            });
        }
    }
}

/// Returns the number of the update that wrote a value, or `None` if it was written before the
/// measurement.
pub(super) fn update_number_in(value: &[u8]) -> Option<u64> {
    let digits = std::str::from_utf8(value.get(..NUMBER_DIGITS)?).ok()?;
    digits.parse().ok().filter(|&number| number != UNMEASURED)
}
