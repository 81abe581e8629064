//! The memtable: a sorted, multi-version buffer that holds recent writes until they are flushed to
//! SST files.
//!
//! ```text
//!   a table's MemtableIndex ──► newest KeyVersion of a key ──► older KeyVersion
//!                                      ├──► key and small value, in a shared chunk
//!                                      └──► large value, in a chunk of its own
//! ```
//!
//! A *chunk* is an immutable buffer of keys and values. Chunks and versions are append-only, so
//! readers access them without a lock. A version's ID is its position in the list of versions. An
//! index is locked only for one search or a few inserts at a time.

use std::hint::black_box;
use std::iter::successors;
use std::ops::Bound;
use std::sync::atomic::{AtomicU64, Ordering};

use backend::{Direction, Table};
use bytes::Bytes;
use lsm_tree::{InternalValue, SeqNo, ValueType};
use parking_lot::{RwLock, RwLockReadGuard};

use crate::bounds::ScanBounds;
use crate::index::{BATCH_KEYS_MAX, CACHE_LINE_BYTES, MemtableIndex, abbreviate};
use crate::value::{COPIED_BYTES_MAX, copy_value};

/// The number of possible table IDs.
const TABLE_COUNT: usize = 1 << u8::BITS;
/// The maximum number of changes per chunk. An index is locked while they are inserted.
const CHUNK_CHANGES_MAX: usize = BATCH_KEYS_MAX;
/// The memory that a change uses in addition to its key and value: its `KeyVersion`, and its share
/// of an index.
const CHANGE_OVERHEAD_BYTES: usize = size_of::<KeyVersion>() + 24;
/// The maximum number of cache lines to prefetch per record. The hardware prefetcher loads the
/// rest.
const PREFETCH_LINES_MAX: usize = 8;

/// A write to one key: the table, the key, and the new value, or `None` for a delete.
pub(crate) type KeyWrite = (Table, Bytes, Option<Bytes>);

/// An in-memory write buffer with one writer and concurrent readers.
pub(crate) struct Memtable {
    chunks: boxcar::Vec<Bytes>,
    versions: boxcar::Vec<KeyVersion>,
    /// The key span and the index of each table, by table ID. The span lets a lookup skip the index
    /// if its key is outside the table's range, which is common in append-only tables.
    tables: Box<[(KeySpan, RwLock<MemtableIndex>)]>,
    bytes: AtomicU64,
}

/// One version of a key: a value or a tombstone.
pub(crate) struct KeyVersion {
    seqno: SeqNo,
    chunk: u32,
    /// The start and end offsets of the key in the chunk.
    key_offsets: [u32; 2],
    value: ValueLocation,
    /// The ID of the key's previous version, or this version's own ID if there is none.
    older_id: u32,
}

/// Where a version's value is stored.
#[derive(Clone, Copy)]
enum ValueLocation {
    Deleted,
    /// The value follows the key in the same chunk, and ends at this offset.
    InlineUntil(u32),
    /// The value is the whole chunk with this index, which readers share without copying.
    Chunk(u32),
}

/// A borrowed version of a key, from a memtable or a file.
#[derive(Clone, Copy)]
pub(crate) struct RecordRef<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) seqno: SeqNo,
    /// `None` for a tombstone.
    pub(crate) value: Option<&'a [u8]>,
}

/// The range of a table's keys, as the lowest and highest [`key_prefix`].
struct KeySpan {
    min: AtomicU64,
    max: AtomicU64,
}

impl Memtable {
    pub(crate) fn new() -> Self {
        let empty_span = || KeySpan { min: AtomicU64::new(u64::MAX), max: AtomicU64::new(0) };
        Self {
            chunks: boxcar::Vec::new(),
            versions: boxcar::Vec::new(),
            tables: (0..TABLE_COUNT).map(|_| (empty_span(), RwLock::default())).collect(),
            bytes: AtomicU64::new(0),
        }
    }

    /// Inserts the changes of a batch. If a key occurs more than once, its last change wins. Must
    /// not be called concurrently.
    pub(crate) fn insert(&self, mut changes: Vec<KeyWrite>, seqno: SeqNo) {
        let mut locations = Vec::with_capacity(changes.len().min(CHUNK_CHANGES_MAX));
        for same_table in changes.chunk_by_mut(|one, next| one.0.id == next.0.id) {
            for chunk in same_table.chunks_mut(CHUNK_CHANGES_MAX) {
                self.insert_chunk(chunk, seqno, &mut locations);
            }
        }
    }

    /// Returns the newest version of `key` whose sequence number is below `seqno`.
    pub(crate) fn get(&self, key: &[u8], seqno: SeqNo) -> Option<&KeyVersion> {
        let prefix = key_prefix(key);
        if !self.tables[usize::from(key[0])].0.overlaps(prefix, prefix) {
            return None;
        }
        let newest = self.index(key[0]).get(key, |id| self.key(id))?;
        self.visible_version(newest, seqno)
    }

    /// Returns a version's value as an owned buffer, or `None` for a tombstone.
    pub(crate) fn value(&self, version: &KeyVersion) -> Option<Bytes> {
        match version.value {
            ValueLocation::Chunk(value_chunk) => Some(self.chunks[value_chunk as usize].clone()),
            ValueLocation::Deleted | ValueLocation::InlineUntil(_) => {
                self.record(version).value.map(Bytes::copy_from_slice)
            }
        }
    }

    /// Returns whether the memtable may contain records within the bounds.
    pub(crate) fn may_overlap(&self, bounds: &ScanBounds) -> bool {
        let prefix_of = |bound, unbounded| match bounds.clamp_to_table(bound) {
            Bound::Included(key) | Bound::Excluded(key) => key_prefix(key),
            Bound::Unbounded => unbounded,
        };
        let (span, _) = &self.tables[usize::from(bounds.table)];
        span.overlaps(prefix_of(bounds.low(), 0), prefix_of(bounds.high(), u64::MAX))
    }

    /// Returns the ID of the newest version of each of the next few keys in a table; see
    /// [`MemtableIndex::ids_from`].
    pub(crate) fn ids_from(
        &self,
        table: u8,
        bound: Bound<&[u8]>,
        direction: Direction,
    ) -> Vec<u32> {
        self.index(table).ids_from(bound, direction, |id| self.key(id)).to_vec()
    }

    /// Prefetches these versions and their data into the CPU cache. They are scattered in memory,
    /// and loading them together overlaps the cache misses.
    pub(crate) fn prefetch(&self, ids: &[u32]) {
        let versions = || ids.iter().map(|id| &self.versions[*id as usize]);
        black_box(versions().fold(0, |all, version| all | version.chunk));
        let lines = versions().flat_map(|version| {
            let [start, key_end] = version.key_offsets;
            let end =
                if let ValueLocation::InlineUntil(end) = version.value { end } else { key_end };
            let bytes = &self.chunks[version.chunk as usize][start as usize..end as usize];
            bytes.iter().step_by(CACHE_LINE_BYTES).take(PREFETCH_LINES_MAX).chain(bytes.last())
        });
        black_box(lines.fold(0, |all, byte| all | byte));
    }

    /// Follows the version chain from `id`, and returns the first version whose sequence number is
    /// below `seqno`.
    pub(crate) fn visible_version(&self, mut id: u32, seqno: SeqNo) -> Option<&KeyVersion> {
        loop {
            let version = &self.versions[id as usize];
            if version.seqno < seqno {
                return Some(version);
            }
            id = Some(version.older_id).filter(|older| *older != id)?;
        }
    }

    /// Returns the key of the version with this ID.
    pub(crate) fn key(&self, id: u32) -> &[u8] {
        let KeyVersion { chunk, key_offsets: [start, end], .. } = self.versions[id as usize];
        &self.chunks[chunk as usize][start as usize..end as usize]
    }

    pub(crate) fn record(&self, version: &KeyVersion) -> RecordRef<'_> {
        let chunk = &self.chunks[version.chunk as usize];
        let [start, key_end] = version.key_offsets.map(|offset| offset as usize);
        let value = match version.value {
            ValueLocation::Deleted => None,
            ValueLocation::InlineUntil(end) => Some(&chunk[key_end..end as usize]),
            ValueLocation::Chunk(value_chunk) => Some(&self.chunks[value_chunk as usize][..]),
        };
        RecordRef { key: &chunk[start..key_end], seqno: version.seqno, value }
    }

    /// Returns the newest version of each key in key order, for a flush. Views that need older
    /// versions keep the memtable itself alive.
    pub(crate) fn latest_records(&self) -> impl Iterator<Item = InternalValue> + '_ {
        let leaves = (0..=u8::MAX).flat_map(move |table| {
            let ids_from_bound =
                move |bound| Some(self.ids_from(table, bound, Direction::Ascending));
            let next_leaf =
                move |leaf: &Vec<u32>| ids_from_bound(Bound::Excluded(self.key(*leaf.last()?)));
            successors(ids_from_bound(Bound::Unbounded), next_leaf)
        });
        leaves.inspect(|leaf| self.prefetch(leaf)).flatten().map(|id| {
            let RecordRef { key, seqno, value } = self.record(&self.versions[id as usize]);
            let kind = if value.is_some() { ValueType::Value } else { ValueType::Tombstone };
            InternalValue::from_components(key, copy_value(value.unwrap_or_default()), seqno, kind)
        })
    }

    /// Returns the versions from ID `first` onwards, in insertion order.
    pub(crate) fn versions_from(&self, first: usize) -> impl Iterator<Item = RecordRef<'_>> {
        (first..).map_while(|id| Some(self.record(self.versions.get(id)?)))
    }

    /// Returns the memtable's memory usage in bytes, or 0 if it is empty.
    pub(crate) fn size(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Inserts up to [`CHUNK_CHANGES_MAX`] changes to one table, moving their values out.
    /// `locations` is an empty scratch buffer.
    fn insert_chunk(
        &self,
        changes: &mut [KeyWrite],
        seqno: SeqNo,
        locations: &mut Vec<([u32; 2], ValueLocation)>,
    ) {
        assert!(
            locations.is_empty(),
            "{} locations are left from the previous chunk",
            locations.len()
        );
        let mut bytes = Vec::with_capacity(changes.iter().map(inline_len).sum());
        for (table, key, value) in &mut *changes {
            let start = bytes.len();
            bytes.push(table.id);
            bytes.extend_from_slice(key);
            let key = [start, bytes.len()].map(to_u32);
            let value = match value.take() {
                None => ValueLocation::Deleted,
                Some(value) if is_large(&value) => {
                    ValueLocation::Chunk(self.push_chunk(into_exact_buffer(value)))
                }
                Some(value) => {
                    bytes.extend_from_slice(&value);
                    ValueLocation::InlineUntil(to_u32(bytes.len()))
                }
            };
            locations.push((key, value));
        }
        self.bytes.fetch_add((changes.len() * CHANGE_OVERHEAD_BYTES) as u64, Ordering::Relaxed);
        let chunk = self.push_chunk(bytes.into());
        let (span, index) = &self.tables[usize::from(changes[0].0.id)];
        let bytes = &self.chunks[chunk as usize][..];
        let mut keys = [&bytes[..0]; CHUNK_CHANGES_MAX];
        for (key, ([start, end], _)) in keys.iter_mut().zip(&*locations) {
            *key = &bytes[*start as usize..*end as usize];
            span.include(key_prefix(key));
        }
        let push_version = |position: usize, older: Option<u32>| {
            let (key_offsets, value) = locations[position];
            to_u32(self.versions.push_with(|own_id| {
                let older_id = older.unwrap_or(to_u32(own_id));
                KeyVersion { seqno, chunk, key_offsets, value, older_id }
            }))
        };
        index.write().set_all(&keys[..locations.len()], |id| self.key(id), push_version);
        locations.clear();
    }

    /// Appends a chunk, and returns its index.
    fn push_chunk(&self, chunk: Bytes) -> u32 {
        self.bytes.fetch_add((size_of::<Bytes>() + chunk.len()) as u64, Ordering::Relaxed);
        to_u32(self.chunks.push(chunk))
    }

    fn index(&self, table: u8) -> RwLockReadGuard<'_, MemtableIndex> {
        self.tables[usize::from(table)].1.read()
    }
}

/// Returns the number of bytes that a change takes in a shared chunk.
fn inline_len((_, key, value): &KeyWrite) -> usize {
    1 + key.len() + value.as_deref().filter(|value| !is_large(value)).map_or(0, <[u8]>::len)
}

fn is_large(value: &[u8]) -> bool {
    value.len() > COPIED_BYTES_MAX
}

/// Returns the value in a buffer of exactly its size, so that it keeps no other memory alive.
/// Avoids the copy if the value is already the sole owner of such a buffer.
fn into_exact_buffer(value: Bytes) -> Bytes {
    Vec::from(value).into_boxed_slice().into()
}

fn to_u32(number: usize) -> u32 {
    u32::try_from(number).expect("a memtable's offsets and IDs must fit into a u32")
}

impl KeySpan {
    /// Extends the span to cover `prefix`. Relaxed ordering suffices, because there is only one
    /// writer. It publishes the batch's sequence number after this call, and a reader can see the
    /// key only after loading that number.
    fn include(&self, prefix: u64) {
        if !self.overlaps(prefix, prefix) {
            self.min.fetch_min(prefix, Ordering::Relaxed);
            self.max.fetch_max(prefix, Ordering::Relaxed);
        }
    }

    fn overlaps(&self, low: u64, high: u64) -> bool {
        self.min.load(Ordering::Relaxed) <= high && low <= self.max.load(Ordering::Relaxed)
    }
}

/// Returns the first eight bytes of a key after its table ID, as an integer.
fn key_prefix(key: &[u8]) -> u64 {
    abbreviate(key, 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: Table = Table { id: 1, name: "one" };

    fn read(memtable: &Memtable, key: u8) -> Option<Bytes> {
        memtable.value(memtable.get(&[TABLE.id, key], 2).expect("the key has a version"))
    }

    #[test]
    fn large_values_small_values_and_tombstones_are_read_back() {
        let lengths = [None, Some(0), Some(COPIED_BYTES_MAX), Some(COPIED_BYTES_MAX + 1), Some(9)];
        let value = |key: u8| lengths[usize::from(key) % 5].map(|len| Bytes::from(vec![key; len]));
        let memtable = Memtable::new();
        memtable.insert((0..200).map(|key| (TABLE, vec![key].into(), value(key))).collect(), 1);
        assert_eq!(memtable.latest_records().count(), 200);
        for (key, flushed) in (0..200).zip(memtable.latest_records()) {
            assert_eq!(read(&memtable, key), value(key));
            assert_eq!(flushed.key.user_key[..], [TABLE.id, key]);
            assert_eq!(flushed.is_tombstone(), value(key).is_none());
            assert_eq!(flushed.value[..], value(key).unwrap_or_default()[..]);
        }
        assert!(memtable.size() > 80 * COPIED_BYTES_MAX as u64);
    }

    #[test]
    fn the_size_includes_the_versions_and_the_index() {
        let memtable = Memtable::new();
        memtable.insert(
            (0..10).map(|key| (TABLE, vec![key].into(), Some("value".into()))).collect(),
            1,
        );
        let record = 2 + "value".len();
        let index_entry = 24;
        let changes = 10 * (record + size_of::<KeyVersion>() + index_entry);
        assert_eq!(memtable.size(), (size_of::<Bytes>() + changes) as u64);
    }

    #[test]
    fn a_large_value_is_copied_only_if_it_shares_its_buffer() {
        let unshared = Bytes::from(vec![1; 4000]);
        let buffer = Bytes::from(vec![2; 9000]);
        let address = unshared.as_ptr();
        let memtable = Memtable::new();
        let change = |key: u8, value: Bytes| (TABLE, Bytes::from(vec![key]), Some(value));
        memtable.insert(vec![change(1, unshared), change(2, buffer.slice(..4000))], 1);
        assert_eq!(read(&memtable, 1).map(|value| value.as_ptr()), Some(address));
        assert!(buffer.is_unique());
        assert_eq!(read(&memtable, 2), Some(buffer.slice(..4000)));
    }
}
