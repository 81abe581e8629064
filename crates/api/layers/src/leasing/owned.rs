//! The cache of the gRPC proxy's leasing layer: the records of the keys that the proxy owns.
//!
//! The proxy acquires a key by creating its leasing key in the cluster, attached to the lease of
//! the proxy's session. Writers wait until that leasing key is deleted, so the cached record stays
//! current. Records are served only if the lease has been renewed recently.

use std::collections::HashMap;
use std::mem;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use parking_lot::Mutex;
use proto::etcdserverpb::{RangeResponse, ResponseHeader};
use proto::mvccpb::KeyValue;
use tokio::time::Instant;

/// Longer keys are never acquired. This bounds the memory of the queues and lists that hold keys.
pub(super) const KEY_BYTES_MAX: usize = 1_024;

/// The maximum number of owned keys. When the session's lease ends, the cluster deletes all their
/// leasing keys at once.
pub(super) const KEYS_MAX: usize = 10_000;

/// No more keys are acquired once the cached values reach this size. The range cache has the same
/// limit.
const BYTES_MAX: usize = 64 << 20;

/// How long cached records may be served after a successful renewal was sent. This is a third of
/// the session's TTL, which tolerates a large clock drift.
pub(super) const RENEWAL_VALIDITY: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct OwnedKeys {
    table: Mutex<OwnedTable>,
    /// Counts the writes that are waiting for an owner to release a key: each holds a clone of this
    /// `Arc`. No key is acquired while there are any, because a write to many keys might otherwise
    /// starve.
    pub(super) waiting_writes: Arc<()>,
}

#[derive(Default)]
struct OwnedTable {
    keys: HashMap<Bytes, OwnedKey>,
    bytes: usize,
    /// When the last successful renewal was sent.
    last_renewal: Option<ClockReading>,
    /// The newest header received from the cluster. Responses from the cache use this header, which
    /// is valid because owned records are unchanged at its revision. An older revision might be
    /// compacted, and then a client could not watch from it.
    header: ResponseHeader,
}

struct OwnedKey {
    record: KeyValue,
    /// The revision at which the leasing key was created.
    acquired_revision: i64,
    /// Whether the key was read since the last call to [`OwnedKeys::remove_unread`].
    was_read: bool,
}

/// A timestamp from both the monotonic clock and the wall clock. Neither is enough alone: the
/// monotonic clock stops while the machine is suspended, and the wall clock can be set back.
#[derive(Clone, Copy)]
pub(super) struct ClockReading(Instant, SystemTime);

impl ClockReading {
    pub(super) fn now() -> Self {
        Self(Instant::now(), SystemTime::now())
    }

    fn is_recent(self) -> bool {
        Instant::now() < self.0 + RENEWAL_VALIDITY && SystemTime::now() < self.1 + RENEWAL_VALIDITY
    }
}

impl OwnedKeys {
    pub(super) fn cached_response(&self, key: &[u8]) -> Option<RangeResponse> {
        let mut table = self.table.lock();
        table.last_renewal.filter(|last_renewal| last_renewal.is_recent())?;
        let header = Some(table.header);
        let owned = table.keys.get_mut(key)?;
        owned.was_read = true;
        Some(RangeResponse { header, kvs: vec![owned.record.clone()], more: false, count: 1 })
    }

    pub(super) fn can_acquire(&self, key: &[u8]) -> bool {
        let table = self.table.lock();
        let has_capacity = table.keys.len() < KEYS_MAX && table.bytes < BYTES_MAX;
        has_capacity
            && !table.keys.contains_key(key)
            && Arc::strong_count(&self.waiting_writes) == 1
    }

    /// Stores a copy of the record, because the original may keep a large buffer alive.
    pub(super) fn insert(&self, record: &KeyValue, header: ResponseHeader) {
        self.advance_header(Some(header));
        let key = Bytes::copy_from_slice(&record.key);
        let value = Bytes::copy_from_slice(&record.value);
        let record = KeyValue { key: key.clone(), value, ..*record };
        let mut table = self.table.lock();
        table.bytes += record.value.len();
        table
            .keys
            .insert(key, OwnedKey { record, acquired_revision: header.revision, was_read: true });
    }

    /// Removes `key` if it was acquired before `revision`, and returns whether it was removed.
    pub(super) fn remove(&self, key: &[u8], revision: i64) -> bool {
        let mut table = self.table.lock();
        let is_older = table.keys.get(key).is_some_and(|owned| owned.acquired_revision < revision);
        if is_older && let Some(owned) = table.keys.remove(key) {
            table.bytes -= owned.record.value.len();
        }
        is_older
    }

    /// Removes and returns the keys that were not read since the last call.
    pub(super) fn remove_unread(&self) -> Vec<Bytes> {
        let mut guard = self.table.lock();
        let mut unread = Vec::new();
        let OwnedTable { keys, bytes, .. } = &mut *guard;
        keys.retain(|key, owned| {
            if !owned.was_read {
                *bytes -= owned.record.value.len();
                unread.push(key.clone());
            }
            mem::take(&mut owned.was_read)
        });
        unread
    }

    pub(super) fn advance_header(&self, header: Option<ResponseHeader>) {
        let mut table = self.table.lock();
        if let Some(header) = header.filter(|header| header.revision >= table.header.revision) {
            table.header = header;
        }
    }

    pub(super) fn record_renewal(&self, sent_at: ClockReading) {
        self.table.lock().last_renewal = Some(sent_at);
    }

    pub(super) fn clear(&self) {
        *self.table.lock() = OwnedTable::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn insert(owned: &OwnedKeys, key: &str, value_bytes: usize) {
        let key = key.to_owned().into();
        let value = vec![0_u8; value_bytes].into();
        let header = ResponseHeader { revision: 5, ..ResponseHeader::default() };
        owned.insert(&KeyValue { key, value, ..KeyValue::default() }, header);
    }

    #[tokio::test(start_paused = true)]
    async fn a_renewal_expires_by_either_clock() {
        let owned = OwnedKeys::default();
        let long_time = 1_000 * RENEWAL_VALIDITY;
        insert(&owned, "a", 1);
        assert!(owned.cached_response(b"a").is_none());
        owned.record_renewal(ClockReading(Instant::now(), SystemTime::now() - long_time));
        assert!(owned.cached_response(b"a").is_none());
        owned.record_renewal(ClockReading(Instant::now(), SystemTime::now() + long_time));
        assert!(owned.cached_response(b"a").is_some());
        tokio::time::advance(RENEWAL_VALIDITY).await;
        assert!(owned.cached_response(b"a").is_none());
    }

    #[test]
    fn a_full_table_acquires_nothing_until_unread_keys_are_evicted() {
        for (count, value_bytes) in [(KEYS_MAX, 0), (1, BYTES_MAX)] {
            let owned = OwnedKeys::default();
            (0..count).for_each(|number| insert(&owned, &number.to_string(), value_bytes));
            assert!(owned.remove_unread().is_empty() && !owned.can_acquire(b"a"));
            assert_eq!(owned.remove_unread().len(), count);
            assert!(owned.can_acquire(b"a"));
        }
    }

    #[test]
    fn only_an_event_after_the_acquisition_removes_a_key() {
        let owned = OwnedKeys::default();
        insert(&owned, "a", 1);
        assert_eq!([5, 6, 7].map(|revision| owned.remove(b"a", revision)), [false, true, false]);
    }
}
