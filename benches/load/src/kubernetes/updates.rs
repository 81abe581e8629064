//! Updates in the form that kube-apiserver uses. A transaction writes an object if its revision has
//! not changed since it was read, and reads it otherwise. After such a conflict the update is sent
//! again, with the revision that was read.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use fastrand::Rng;
use proto::etcdserverpb::TxnResponse;
use proto::etcdserverpb::response_op::Response;

use super::contents;
use super::findings::Findings;
use super::history::{Change, Histories};
use super::leases::{GRANT, Leases};
use super::objects::{ObjectKind, Objects};
use super::requests::{Call, Outbox, Role};
use crate::histogram::Histogram;
use crate::message::Noise;
use crate::request::{TXN, write_if_unchanged};
use crate::wire::framed;

/// Values begin with the number of the update that wrote them. This is the number of its digits.
const NUMBER_DIGITS: usize = 20;

/// The number in values that are written before the measurement begins.
const UNMEASURED: u64 = u64::MAX;

/// The lifetime of an API server's key, and how long a lease is attached to further keys. The key
/// is rewritten every ten seconds.
const MASTER_LEASE: (Duration, Duration) = (Duration::from_secs(15), Duration::from_secs(1));

/// One in this number of updates compares with the revision before the current one, like an API
/// server with an outdated cache. Its first attempt must fail.
const STALE_ONE_IN: u32 = 100;

/// An update that has not ended.
#[derive(Clone, Debug)]
pub(super) struct Update {
    /// Its number; [`UNMEASURED`] before the measurement.
    number: u64,
    due: Instant,
    object: usize,
    /// The size of the new value; `None` to delete the object.
    value_bytes: Option<usize>,
    /// The revision that the object must still have.
    compared: i64,
    /// When the lease attached to the new value may expire.
    lives_until: Option<Instant>,
}

/// All updates of one system.
#[derive(Debug)]
pub(super) struct Updates {
    objects: Objects,
    noise: Noise,
    rng: Rng,
    event_leases: Leases<Update>,
    master_leases: Leases<Update>,
    /// Keys with a lease: the revision of the last write, and how long the key must exist.
    kept: BTreeMap<Bytes, (i64, Instant)>,
    /// The time from when each update was due until its response.
    pub(super) latencies: Histogram,
    /// Updates that have not ended.
    pub(super) in_flight: usize,
    /// The highest revision of an acknowledged write.
    pub(super) acknowledged: i64,
}

impl Updates {
    /// Prepares updates at this rate, with this lifetime of Kubernetes events.
    pub(super) fn new(per_second: u32, event_lifetime: Duration) -> Self {
        Self {
            objects: Objects::new(per_second),
            noise: Noise::new(5),
            rng: Rng::with_seed(6),
            event_leases: Leases::new(event_lifetime, event_lifetime / 5),
            master_leases: Leases::new(MASTER_LEASE.0, MASTER_LEASE.1),
            kept: BTreeMap::new(),
            latencies: Histogram::default(),
            in_flight: 0,
            acknowledged: 0,
        }
    }

    /// How many objects exist before the measurement.
    pub(super) fn initial_objects(&self) -> usize {
        self.objects.all.len()
    }

    /// Creates an object before the measurement.
    pub(super) fn create(&mut self, object: usize, outbox: &mut Outbox) {
        self.begin(UNMEASURED, Instant::now(), object, outbox);
    }

    /// Sends the update with this number, which was due at this time.
    pub(super) fn update(&mut self, number: u64, due: Instant, outbox: &mut Outbox) {
        let object = self.objects.choose(number);
        self.begin(number, due, object, outbox);
    }

    fn begin(&mut self, number: u64, due: Instant, object: usize, outbox: &mut Outbox) {
        let value_bytes = self.objects.value_bytes(object);
        let is_stale = self.rng.u32(..STALE_ONE_IN) == 0;
        let known = &mut self.objects.all[object];
        known.is_busy = true;
        let compared = if is_stale && known.former > 0 { known.former } else { known.revision };
        self.in_flight += 1;
        let update = Update { number, due, object, value_bytes, compared, lives_until: None };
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
            let (kind, now) = (object.kind, Instant::now());
            let Some(lease) = leases.attach(now) else {
                if let Some(request) = leases.wait(update, now) {
                    outbox.ask(Role::Updates, GRANT, request, Call::Lease(kind));
                }
                return;
            };
            lease_id = lease.id;
            update.lives_until = Some(lease.lives_until);
        }
        let value = update.value_bytes.map(|len| {
            let mut value = format!("{:0NUMBER_DIGITS$}", update.number).into_bytes();
            value.resize(len, 0);
            contents::fill(&mut value[NUMBER_DIGITS..], &mut self.noise);
            Bytes::from(value)
        });
        let request = write_if_unchanged(&object.key, update.compared, value, lease_id);
        outbox.ask(Role::Updates, TXN, framed(&request), Call::Update(update));
    }

    /// Handles the response to an update.
    pub(super) fn answer(
        &mut self,
        update: Update,
        answer: &[u8],
        histories: &mut Histories,
        findings: &mut Findings,
        outbox: &mut Outbox,
    ) {
        let Some(answer) = findings.decode::<TxnResponse>("an update", answer) else {
            return self.end(&update, true);
        };
        if !answer.succeeded {
            return self.try_again(update, &answer, findings, outbox);
        }
        let object = &mut self.objects.all[update.object];
        let key = object.key.clone();
        if update.compared != object.revision && !object.is_uncertain {
            let (known, compared) = (object.revision, update.compared);
            findings.violation(|| {
                format!("{key:?} has revision {known}, but an update that expected {compared} won")
            });
        }
        let revision = answer.header.unwrap_or_default().revision;
        let now_known = if update.value_bytes.is_some() { revision } else { 0 };
        object.former = object.revision;
        object.revision = now_known;
        self.acknowledged = self.acknowledged.max(revision);
        histories.acknowledge(revision, &key, findings);
        if let Some(lives_until) = update.lives_until {
            self.kept.insert(key, (revision, lives_until));
        }
        if update.number != UNMEASURED {
            self.latencies.note(update.due.elapsed());
        }
        self.end(&update, false);
    }

    /// Handles a conflict: the object has another revision than the update expected. Sends the
    /// update again.
    fn try_again(
        &mut self,
        mut update: Update,
        answer: &TxnResponse,
        findings: &mut Findings,
        outbox: &mut Outbox,
    ) {
        let current = match answer.responses.first().and_then(|answer| answer.response.as_ref()) {
            Some(Response::ResponseRange(found)) => {
                found.kvs.first().map_or(0, |kv| kv.mod_revision)
            }
            other => {
                findings.violation(|| format!("a conflict response without the object: {other:?}"));
                return self.end(&update, true);
            }
        };
        let object = &mut self.objects.all[update.object];
        let has_expired = current == 0 && update.lives_until.is_some();
        let is_explained = object.is_uncertain || has_expired;
        // If the object still has the compared revision, the update should have succeeded.
        if (current != object.revision && !is_explained) || current == update.compared {
            let (key, known, compared) = (&object.key, object.revision, update.compared);
            findings.violation(|| {
                format!(
                    "{key:?}: the last acknowledged write has revision {known}, the update \
                     compared with {compared}, and the conflict response has {current}"
                )
            });
        }
        object.revision = current;
        update.compared = current;
        if current == 0 && update.value_bytes.is_none() {
            // The object to delete does not exist.
            return self.end(&update, false);
        }
        self.send(update, outbox);
    }

    /// Handles an update that failed or has no response. The server may still have applied it.
    pub(super) fn fail(&mut self, update: &Update) {
        self.end(update, true);
    }

    fn end(&mut self, update: &Update, is_uncertain: bool) {
        let object = &mut self.objects.all[update.object];
        (object.is_busy, object.is_uncertain) = (false, is_uncertain);
        self.in_flight -= 1;
    }

    /// Handles the response to the request for a lease. `None` if the request failed.
    pub(super) fn lease(
        &mut self,
        kind: ObjectKind,
        answer: Option<&[u8]>,
        findings: &mut Findings,
        outbox: &mut Outbox,
    ) {
        let is_event = kind == ObjectKind::Event;
        let leases = if is_event { &mut self.event_leases } else { &mut self.master_leases };
        let granted = answer.map(|answer| leases.grant(answer, Instant::now()));
        match granted {
            Some(Ok(waiting)) => waiting.into_iter().for_each(|update| self.send(update, outbox)),
            Some(Err(reason)) => {
                findings.violation(|| reason);
                self.fail_waiting(kind);
            }
            None => self.fail_waiting(kind),
        }
    }

    fn fail_waiting(&mut self, kind: ObjectKind) {
        let is_event = kind == ObjectKind::Event;
        let leases = if is_event { &mut self.event_leases } else { &mut self.master_leases };
        let waiting = leases.fail();
        // These updates were never sent, so they cannot have changed the object.
        waiting.iter().for_each(|update| {
            let was_uncertain = self.objects.all[update.object].is_uncertain;
            self.end(update, was_uncertain);
        });
    }

    /// Checks the deletion of a key. Keys with a lease are only deleted when the lease expires, and
    /// this must not be too early.
    pub(super) fn note_deletion(&mut self, deletion: &Change, findings: &mut Findings) {
        let Some(&(revision, until)) = self.kept.get(&deletion.key) else { return };
        // This deletion came before the last write, so it is about an earlier lease.
        if deletion.revision < revision {
            return;
        }
        self.kept.remove(&deletion.key);
        let early = until.saturating_duration_since(Instant::now());
        if !early.is_zero() {
            findings.violation(|| {
                format!("the lease of {:?} expired too early by {early:?}", deletion.key)
            });
        }
    }
}

/// The number of the update that wrote a value. `None` if it was written before the measurement.
pub(super) fn number_in(value: &[u8]) -> Option<u64> {
    let digits = std::str::from_utf8(value.get(..NUMBER_DIGITS)?).ok()?;
    digits.parse().ok().filter(|&number| number != UNMEASURED)
}
