//! The LRU cache of range responses.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;
use proto::spliced::{RangeResponse, Records};

use crate::counters::Counters;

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
    /// A counter that gives each use of an entry an increasing ID.
    last_id: u64,
    counters: Arc<Counters>,
}

struct CacheEntry {
    response: Arc<RangeResponse>,
    last_use: u64,
    bytes: usize,
}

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

    /// Replaces the cached response to `request`. Pass `None` for a response that is not entirely
    /// in memory, which only removes the old entry.
    pub(super) fn replace(&self, request: Bytes, response: Option<&RangeResponse>) {
        let bytes = request.len() + response.map_or(0, Message::encoded_len);
        let response = response.filter(|_| bytes <= ENTRY_BYTES_MAX).map(deep_copy);
        let mut table = self.0.lock();
        table.remove(&request);
        let Some(response) = response.map(Arc::new) else { return };
        while table.entries.len() >= ENTRIES_MAX || table.bytes + bytes > BYTES_MAX {
            let (_, oldest) = table.lru_order.pop_first().expect("a full cache is not empty");
            table.remove(&oldest);
        }
        let last_use = table.next_id();
        table.lru_order.insert(last_use, request.clone());
        table.entries.insert(request, CacheEntry { response, last_use, bytes });
        table.bytes += bytes;
        table.counters.entries.add(1);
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

/// Copies the records, because they may be small slices that keep large buffers alive.
fn deep_copy(response: &RangeResponse) -> RangeResponse {
    let mut kvs = Records::default();
    response.kvs.iter().for_each(|record| kvs.push(record));
    RangeResponse { kvs, ..*response }
}
