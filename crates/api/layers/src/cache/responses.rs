//! The LRU cache of range responses. It also tracks in-flight reads and writes, so that a read that
//! races with a write is never cached.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;
use proto::etcdserverpb::ResponseHeader;
use proto::spliced::{RangeResponse, Records};

use crate::counters::Counters;
use crate::keys::KeyRange;

/// The maximum number of cached responses, the same as in etcd's proxy.
pub(super) const ENTRIES_MAX: usize = 2_048;

/// The maximum total size of the cache. It allows 32 KiB per entry, which is more than most
/// Kubernetes objects need.
const BYTES_MAX: usize = 64 << 20;

/// A larger entry is not cached, because it would evict too many others.
const ENTRY_BYTES_MAX: usize = BYTES_MAX / 16;

/// Range responses, keyed by their encoded request. The least recently used one is evicted first.
pub(super) struct ResponseCache(Mutex<CacheTable>);

#[derive(Default)]
struct CacheTable {
    entries: HashMap<Bytes, CacheEntry>,
    /// The requests of all entries, keyed by `CacheEntry::last_use`. The first is the least
    /// recently used.
    lru_order: BTreeMap<u64, Bytes>,
    bytes: usize,
    /// The in-flight reads that have not overlapped a write, and may therefore be cached.
    reads: HashMap<u64, KeyRange>,
    writes: HashMap<u64, Vec<KeyRange>>,
    /// The revision of the latest write. An older response comes from a lagging member, and is not
    /// cached.
    last_write_revision: i64,
    /// A counter that gives each cache hit, read and write an increasing ID.
    last_id: u64,
    counters: Arc<Counters>,
}

struct CacheEntry {
    range: KeyRange,
    response: Arc<RangeResponse>,
    last_use: u64,
    bytes: usize,
}

/// A guard for an in-flight read, with its ID.
pub(super) struct PendingRead<'a>(&'a ResponseCache, u64);

/// A guard for an in-flight write, with its ID. No response that covers the written keys is cached
/// until the guard is dropped.
pub(super) struct PendingWrite<'a>(&'a ResponseCache, u64);

impl ResponseCache {
    pub(super) fn new(counters: Arc<Counters>) -> Self {
        Self(Mutex::new(CacheTable { counters, ..CacheTable::default() }))
    }

    pub(super) fn find(&self, request: &Bytes) -> Option<Arc<RangeResponse>> {
        let mut guard = self.0.lock();
        let table = &mut *guard;
        let id = table.next_id();
        let entry = table.entries.get_mut(request)?;
        let request =
            table.lru_order.remove(&entry.last_use).expect("every entry is in `lru_order`");
        table.lru_order.insert(id, request);
        entry.last_use = id;
        Some(Arc::clone(&entry.response))
    }

    pub(super) fn begin_read(&self, range: KeyRange) -> PendingRead<'_> {
        let mut table = self.0.lock();
        let id = table.next_id();
        if !table.writes.values().flatten().any(|written| written.overlaps(&range)) {
            table.reads.insert(id, range);
        }
        PendingRead(self, id)
    }

    /// Invalidates the cached responses and the in-flight reads that overlap `ranges`.
    pub(super) fn begin_write(&self, ranges: Vec<KeyRange>) -> PendingWrite<'_> {
        let mut table = self.0.lock();
        let id = table.next_id();
        if !ranges.is_empty() {
            let is_written = |range: &KeyRange| ranges.iter().any(|it| it.overlaps(range));
            table.reads.retain(|_, range| !is_written(range));
            let stale = table.entries.iter().filter(|(_, entry)| is_written(&entry.range));
            let stale: Vec<Bytes> = stale.map(|(request, _)| request.clone()).collect();
            stale.iter().for_each(|request| table.remove(request));
            table.writes.insert(id, ranges);
        }
        PendingWrite(self, id)
    }
}

impl CacheTable {
    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    fn remove(&mut self, request: &Bytes) {
        if let Some(entry) = self.entries.remove(request) {
            self.lru_order.remove(&entry.last_use);
            self.bytes -= entry.bytes;
            self.counters.entries.subtract(1);
        }
    }
}

impl PendingRead<'_> {
    /// Replaces the cached response to `request`. Pass `None` for a response that is not entirely
    /// in memory, which only removes the old entry.
    pub(super) fn finish(self, request: Bytes, response: Option<&RangeResponse>) {
        // The entry stores the request's keys twice: encoded, and as a `KeyRange`.
        let bytes = 2 * request.len() + response.map_or(0, Message::encoded_len);
        let response = response.filter(|_| bytes <= ENTRY_BYTES_MAX).map(deep_copy);
        let mut table = self.0.0.lock();
        let Some(range) = table.reads.remove(&self.1) else { return };
        let cached_revision =
            table.entries.get(&request).map_or(0, |entry| revision(entry.response.header));
        if response.as_ref().is_some_and(|response| revision(response.header) < cached_revision) {
            return;
        }
        table.remove(&request);
        let Some(response) =
            response.filter(|response| revision(response.header) >= table.last_write_revision)
        else {
            return;
        };
        while table.entries.len() >= ENTRIES_MAX || table.bytes + bytes > BYTES_MAX {
            let (_, oldest) = table.lru_order.pop_first().expect("a full cache is not empty");
            table.remove(&oldest);
        }
        let last_use = table.next_id();
        table.lru_order.insert(last_use, request.clone());
        table
            .entries
            .insert(request, CacheEntry { range, response: Arc::new(response), last_use, bytes });
        table.bytes += bytes;
        table.counters.entries.add(1);
    }
}

impl Drop for PendingRead<'_> {
    fn drop(&mut self) {
        self.0.0.lock().reads.remove(&self.1);
    }
}

impl PendingWrite<'_> {
    /// Records the revision of a successful write.
    pub(super) fn finish(self, header: Option<ResponseHeader>) {
        let mut table = self.0.0.lock();
        if table.writes.contains_key(&self.1) {
            table.last_write_revision = table.last_write_revision.max(revision(header));
        }
    }
}

impl Drop for PendingWrite<'_> {
    fn drop(&mut self) {
        self.0.0.lock().writes.remove(&self.1);
    }
}

fn revision(header: Option<ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}

/// Copies the records, because they may be small slices that keep large buffers alive.
fn deep_copy(response: &RangeResponse) -> RangeResponse {
    let mut kvs = Records::default();
    response.kvs.iter().for_each(|record| kvs.push(record));
    RangeResponse { kvs, ..*response }
}
