//! The stored answers, and the reads and writes in progress.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;
use proto::etcdserverpb::ResponseHeader;
use proto::spliced::{RangeResponse, Records};

use crate::counters::Counters;
use crate::keys::KeyRange;

/// The number of answers in etcd's cache.
pub(super) const ENTRIES_MAX: usize = 2_048;

/// All entries together. It allows 32 KiB for each, which is more than most objects of Kubernetes.
const BYTES_MAX: usize = 64 << 20;

/// A longer entry is not stored, because it would replace too many others.
const ENTRY_BYTES_MAX: usize = BYTES_MAX / 16;

/// Answers by their encoded request. The one that was used least recently is removed first.
pub(super) struct CachedAnswers(Mutex<Table>);

#[derive(Default)]
struct Table {
    entries: HashMap<Bytes, CacheEntry>,
    /// The requests by the number of their last use.
    uses: BTreeMap<u64, Bytes>,
    bytes: usize,
    /// The reads in progress that no write has overlapped.
    reads: HashMap<u64, KeyRange>,
    writes: HashMap<u64, Vec<KeyRange>>,
    /// The newest revision of a write. An older answer comes from a member that is behind.
    written: i64,
    /// Numbers uses, reads and writes.
    count: u64,
    counters: Arc<Counters>,
}

struct CacheEntry {
    range: KeyRange,
    answer: Arc<RangeResponse>,
    used: u64,
    bytes: usize,
}

/// A read in progress.
pub(super) struct PendingRead<'a>(&'a CachedAnswers, u64);

/// A write in progress. No answer about its keys is stored until this is dropped.
pub(super) struct PendingWrite<'a>(&'a CachedAnswers, u64);

impl CachedAnswers {
    pub(super) fn new(counters: Arc<Counters>) -> Self {
        Self(Mutex::new(Table { counters, ..Table::default() }))
    }

    pub(super) fn find(&self, request: &Bytes) -> Option<Arc<RangeResponse>> {
        let mut guard = self.0.lock();
        let table = &mut *guard;
        let number = table.number();
        let entry = table.entries.get_mut(request)?;
        let request = table.uses.remove(&entry.used).expect("each entry has a last use");
        table.uses.insert(number, request);
        entry.used = number;
        Some(Arc::clone(&entry.answer))
    }

    pub(super) fn begin_read(&self, range: KeyRange) -> PendingRead<'_> {
        let mut table = self.0.lock();
        let number = table.number();
        if !table.writes.values().flatten().any(|written| written.overlaps(&range)) {
            table.reads.insert(number, range);
        }
        PendingRead(self, number)
    }

    /// Removes the answers about these keys.
    pub(super) fn begin_write(&self, ranges: Vec<KeyRange>) -> PendingWrite<'_> {
        let mut table = self.0.lock();
        let number = table.number();
        if !ranges.is_empty() {
            let is_written = |range: &KeyRange| ranges.iter().any(|it| it.overlaps(range));
            table.reads.retain(|_, range| !is_written(range));
            let stale = table.entries.iter().filter(|(_, entry)| is_written(&entry.range));
            let stale: Vec<Bytes> = stale.map(|(request, _)| request.clone()).collect();
            stale.iter().for_each(|request| table.remove(request));
            table.writes.insert(number, ranges);
        }
        PendingWrite(self, number)
    }
}

impl Table {
    fn number(&mut self) -> u64 {
        self.count += 1;
        self.count
    }

    fn remove(&mut self, request: &Bytes) {
        if let Some(entry) = self.entries.remove(request) {
            self.uses.remove(&entry.used);
            self.bytes -= entry.bytes;
            self.counters.entries.subtract(1);
        }
    }
}

impl PendingRead<'_> {
    /// Replaces the stored answer. `None` stands for an answer that is not in memory as a whole.
    pub(super) fn end(self, request: Bytes, answer: Option<&RangeResponse>) {
        // The entry contains the keys of the request twice.
        let bytes = 2 * request.len() + answer.map_or(0, Message::encoded_len);
        let answer = answer.filter(|_| bytes <= ENTRY_BYTES_MAX).map(copy);
        let mut table = self.0.0.lock();
        let Some(range) = table.reads.remove(&self.1) else { return };
        let stored = table.entries.get(&request).map_or(0, |entry| revision(entry.answer.header));
        if answer.as_ref().is_some_and(|answer| revision(answer.header) < stored) {
            return;
        }
        table.remove(&request);
        let Some(answer) = answer.filter(|answer| revision(answer.header) >= table.written) else {
            return;
        };
        while table.entries.len() >= ENTRIES_MAX || table.bytes + bytes > BYTES_MAX {
            let (_, oldest) = table.uses.pop_first().expect("a full cache has an entry");
            table.remove(&oldest);
        }
        let used = table.number();
        table.uses.insert(used, request.clone());
        table.entries.insert(request, CacheEntry { range, answer: Arc::new(answer), used, bytes });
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
    /// Records the revision of a write that has succeeded.
    pub(super) fn end(self, header: Option<ResponseHeader>) {
        let mut table = self.0.0.lock();
        if table.writes.contains_key(&self.1) {
            table.written = table.written.max(revision(header));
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

/// Copies the records, because they can be small parts of large buffers.
fn copy(answer: &RangeResponse) -> RangeResponse {
    let mut kvs = Records::default();
    answer.kvs.iter().for_each(|record| kvs.push(record));
    RangeResponse { kvs, ..*answer }
}
