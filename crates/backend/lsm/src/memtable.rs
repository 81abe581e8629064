//! Memtables: the changes that are gathered before they are written to files.
//!
//! ```text
//!   a table's Index ──► newest Version of a key ──► older Version
//!                              ├──► key and small value, in a shared chunk
//!                              └──► large value, which is a chunk
//! ```
//!
//! Chunks and versions are only appended, so readers need no lock for them. An index is locked for
//! one search or a few insertions at a time.

use std::hint::black_box;
use std::iter::successors;
use std::ops::Bound;
use std::sync::atomic::{AtomicU64, Ordering};

use backend::{Direction, Table};
use bytes::Bytes;
use lsm_tree::{InternalValue, SeqNo, ValueType};
use parking_lot::{RwLock, RwLockReadGuard};

use crate::bounds::Within;
use crate::index::{Index, excerpt};
use crate::value::{COPIED_BYTES_MAX, copied};

/// The number of possible table numbers.
const TABLES: usize = 1 << u8::BITS;
/// The most changes in a chunk. Inserting them locks an index for some ten microseconds.
const CHUNK_CHANGES: usize = 48;
/// The memory for a change besides its key and value: its version, and its share of an index.
const CHANGE_BYTES: usize = size_of::<Version>() + 24;
/// The size of a line in the processor's cache.
pub(crate) const LINE_BYTES: usize = 64;
/// The lines of a change that are loaded in advance. The processor foresees the others.
const LINES_MAX: usize = 8;

/// A key of a table with its new value; `None` deletes it.
pub(crate) type Change = (Table, Bytes, Option<Bytes>);

/// Changes in the order of their keys.
pub(crate) struct Memtable {
    chunks: boxcar::Vec<Bytes>,
    versions: boxcar::Vec<Version>,
    /// The keys, by table number. The span saves the search for keys outside of it, which are
    /// common in tables that grow at one end.
    tables: Box<[(Span, RwLock<Index>)]>,
    bytes: AtomicU64,
}

/// A value of a key, or its deletion.
pub(crate) struct Version {
    seqno: SeqNo,
    chunk: u32,
    /// Where the key begins in the chunk, and where it ends.
    key: [u32; 2],
    value: Value,
    /// The key's previous version, or this one if there is none.
    older: u32,
}

/// The place of a value.
#[derive(Clone, Copy)]
enum Value {
    Deleted,
    /// It follows the key, and ends here.
    Until(u32),
    /// It is the chunk with this number. Readers keep it without a copy.
    Chunk(u32),
}

/// A version of a key.
#[derive(Clone, Copy)]
pub(crate) struct Record<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) seqno: SeqNo,
    /// `None` for a deletion.
    pub(crate) value: Option<&'a [u8]>,
}

/// The lowest and the highest beginning of a table's keys.
struct Span {
    first: AtomicU64,
    last: AtomicU64,
}

impl Memtable {
    pub(crate) fn new() -> Self {
        let none = || Span { first: AtomicU64::new(u64::MAX), last: AtomicU64::new(0) };
        Self {
            chunks: boxcar::Vec::new(),
            versions: boxcar::Vec::new(),
            tables: (0..TABLES).map(|_| (none(), RwLock::default())).collect(),
            bytes: AtomicU64::new(0),
        }
    }

    /// Inserts the changes of a batch. The last change of a key counts. Must not be called
    /// concurrently.
    pub(crate) fn insert(&self, mut changes: Vec<Change>, seqno: SeqNo) {
        let mut places = Vec::with_capacity(changes.len().min(CHUNK_CHANGES));
        for alike in changes.chunk_by_mut(|one, next| one.0.id == next.0.id) {
            for chunk in alike.chunks_mut(CHUNK_CHANGES) {
                self.insert_chunk(chunk, seqno, &mut places);
            }
        }
    }

    /// Returns the newest version of the key below the sequence number.
    pub(crate) fn get(&self, key: &[u8], seqno: SeqNo) -> Option<&Version> {
        let beginning = beginning(key);
        if !self.tables[usize::from(key[0])].0.meets(beginning, beginning) {
            return None;
        }
        let newest = self.index(key[0]).get(key, |at| self.key(at))?;
        self.visible(newest, seqno)
    }

    /// The value of a version, which may outlive the memtable. `None` for a deletion.
    pub(crate) fn value(&self, version: &Version) -> Option<Bytes> {
        match version.value {
            Value::Chunk(own) => Some(self.chunks[own as usize].clone()),
            Value::Deleted | Value::Until(_) => {
                self.record(version).value.map(Bytes::copy_from_slice)
            }
        }
    }

    /// Whether the memtable may contain records within the bounds.
    pub(crate) fn meets(&self, within: &Within) -> bool {
        let edge = |bound, open| match within.inside(bound) {
            Bound::Included(key) | Bound::Excluded(key) => beginning(key),
            Bound::Unbounded => open,
        };
        let (span, _) = &self.tables[usize::from(within.table)];
        span.meets(edge(within.low(), 0), edge(within.high(), u64::MAX))
    }

    /// The numbers of the newest versions of the next few keys of a table, as [`Index::from`].
    pub(crate) fn from(&self, table: u8, bound: Bound<&[u8]>, direction: Direction) -> Vec<u32> {
        self.index(table).from(bound, direction, |at| self.key(at)).to_vec()
    }

    /// Loads versions into the processor's cache. They are scattered, and the processor waits for
    /// all of them at once here.
    pub(crate) fn prefetch(&self, numbers: &[u32]) {
        let versions = || numbers.iter().map(|at| &self.versions[*at as usize]);
        black_box(versions().fold(0, |all, version| all | version.chunk));
        let lines = versions().flat_map(|version| {
            let [start, key_end] = version.key;
            let end = if let Value::Until(end) = version.value { end } else { key_end };
            let bytes = &self.chunks[version.chunk as usize][start as usize..end as usize];
            bytes.iter().step_by(LINE_BYTES).take(LINES_MAX).chain(bytes.last())
        });
        black_box(lines.fold(0, |all, byte| all | byte));
    }

    /// The version with this number or the next older one that is below the sequence number.
    pub(crate) fn visible(&self, mut at: u32, seqno: SeqNo) -> Option<&Version> {
        loop {
            let version = &self.versions[at as usize];
            if version.seqno < seqno {
                return Some(version);
            }
            at = Some(version.older).filter(|older| *older != at)?;
        }
    }

    /// The key of the version with this number.
    pub(crate) fn key(&self, at: u32) -> &[u8] {
        let Version { chunk, key: [start, end], .. } = self.versions[at as usize];
        &self.chunks[chunk as usize][start as usize..end as usize]
    }

    pub(crate) fn record(&self, version: &Version) -> Record<'_> {
        let chunk = &self.chunks[version.chunk as usize];
        let [start, key_end] = version.key.map(|place| place as usize);
        let value = match version.value {
            Value::Deleted => None,
            Value::Until(end) => Some(&chunk[key_end..end as usize]),
            Value::Chunk(own) => Some(&self.chunks[own as usize][..]),
        };
        Record { key: &chunk[start..key_end], seqno: version.seqno, value }
    }

    /// Returns the newest version of each key, to be written to a file. Views that need older
    /// versions hold the memtable itself.
    pub(crate) fn newest(&self) -> impl Iterator<Item = InternalValue> + '_ {
        let leaves = (0..=u8::MAX).flat_map(move |table| {
            let from = move |bound| Some(self.from(table, bound, Direction::Ascending));
            let after = move |leaf: &Vec<u32>| from(Bound::Excluded(self.key(*leaf.last()?)));
            successors(from(Bound::Unbounded), after)
        });
        leaves.inspect(|leaf| self.prefetch(leaf)).flatten().map(|at| {
            let Record { key, seqno, value } = self.record(&self.versions[at as usize]);
            let kind = if value.is_some() { ValueType::Value } else { ValueType::Tombstone };
            InternalValue::from_components(key, copied(value.unwrap_or_default()), seqno, kind)
        })
    }

    /// The versions from this number on, in the order of their insertion.
    pub(crate) fn versions_from(&self, first: usize) -> impl Iterator<Item = Record<'_>> {
        (first..).map_while(|at| Some(self.record(self.versions.get(at)?)))
    }

    /// The memory that the memtable takes, in bytes; 0 if it is empty.
    pub(crate) fn size(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Inserts up to [`CHUNK_CHANGES`] changes of one table, and takes their values. `places` is
    /// an empty buffer.
    fn insert_chunk(
        &self,
        changes: &mut [Change],
        seqno: SeqNo,
        places: &mut Vec<([u32; 2], Value)>,
    ) {
        assert!(places.is_empty(), "{} locations are left from the previous chunk", places.len());
        let mut bytes = Vec::with_capacity(changes.iter().map(length).sum());
        for (table, key, value) in &mut *changes {
            let start = bytes.len();
            bytes.push(table.id);
            bytes.extend_from_slice(key);
            let key = [start, bytes.len()].map(small);
            let value = match value.take() {
                None => Value::Deleted,
                Some(value) if is_large(&value) => Value::Chunk(self.push(alone(value))),
                Some(value) => {
                    bytes.extend_from_slice(&value);
                    Value::Until(small(bytes.len()))
                }
            };
            places.push((key, value));
        }
        self.bytes.fetch_add((changes.len() * CHANGE_BYTES) as u64, Ordering::Relaxed);
        let chunk = self.push(bytes.into());
        let (span, index) = &self.tables[usize::from(changes[0].0.id)];
        let mut index = index.write();
        let bytes = &self.chunks[chunk as usize][..];
        for (key, value) in places.drain(..) {
            let add = |older: Option<u32>| {
                small(self.versions.push_with(|own| {
                    let older = older.unwrap_or(small(own));
                    Version { seqno, chunk, key, value, older }
                }))
            };
            let key = &bytes[key[0] as usize..key[1] as usize];
            span.include(beginning(key));
            index.set(key, |at| self.key(at), add);
        }
    }

    /// Adds a chunk, and returns its number.
    fn push(&self, chunk: Bytes) -> u32 {
        self.bytes.fetch_add((size_of::<Bytes>() + chunk.len()) as u64, Ordering::Relaxed);
        small(self.chunks.push(chunk))
    }

    fn index(&self, table: u8) -> RwLockReadGuard<'_, Index> {
        self.tables[usize::from(table)].1.read()
    }
}

/// The bytes of a change in its shared chunk.
fn length((_, key, value): &Change) -> usize {
    1 + key.len() + value.as_deref().filter(|value| !is_large(value)).map_or(0, <[u8]>::len)
}

fn is_large(value: &[u8]) -> bool {
    value.len() > COPIED_BYTES_MAX
}

/// The value in a buffer of its own size, so that it keeps no other memory alive. It is not copied
/// if it has such a buffer and does not share it.
fn alone(value: Bytes) -> Bytes {
    Vec::from(value).into_boxed_slice().into()
}

fn small(number: usize) -> u32 {
    u32::try_from(number).expect("a value has fewer than 2^32 bytes, and a memtable fewer changes")
}

impl Span {
    /// Relaxed ordering suffices: one thread writes, and a reader that may see the key has read a
    /// sequence number that is published later.
    fn include(&self, beginning: u64) {
        if !self.meets(beginning, beginning) {
            self.first.fetch_min(beginning, Ordering::Relaxed);
            self.last.fetch_max(beginning, Ordering::Relaxed);
        }
    }

    fn meets(&self, low: u64, high: u64) -> bool {
        self.first.load(Ordering::Relaxed) <= high && low <= self.last.load(Ordering::Relaxed)
    }
}

/// The first eight bytes of a key after its table's number.
fn beginning(key: &[u8]) -> u64 {
    excerpt(key, 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: Table = Table { id: 1, name: "one" };

    fn read(memtable: &Memtable, key: u8) -> Option<Bytes> {
        memtable.value(memtable.get(&[TABLE.id, key], 2).expect("the key has a version"))
    }

    #[test]
    fn large_values_lie_between_small_ones_and_deletions() {
        let lengths = [None, Some(0), Some(COPIED_BYTES_MAX), Some(COPIED_BYTES_MAX + 1), Some(9)];
        let value = |key: u8| lengths[usize::from(key) % 5].map(|len| Bytes::from(vec![key; len]));
        let memtable = Memtable::new();
        memtable.insert((0..200).map(|key| (TABLE, vec![key].into(), value(key))).collect(), 1);
        assert_eq!(memtable.newest().count(), 200);
        for (key, flushed) in (0..200).zip(memtable.newest()) {
            assert_eq!(read(&memtable, key), value(key));
            assert_eq!(flushed.key.user_key[..], [TABLE.id, key]);
            assert_eq!(flushed.is_tombstone(), value(key).is_none());
            assert_eq!(flushed.value[..], value(key).unwrap_or_default()[..]);
        }
        assert!(memtable.size() > 80 * COPIED_BYTES_MAX as u64);
    }

    #[test]
    fn a_large_value_is_copied_only_if_it_shares_its_buffer() {
        let (own, buffer) = (Bytes::from(vec![1; 4000]), Bytes::from(vec![2; 9000]));
        let (address, memtable) = (own.as_ptr(), Memtable::new());
        let change = |key: u8, value: Bytes| (TABLE, Bytes::from(vec![key]), Some(value));
        memtable.insert(vec![change(1, own), change(2, buffer.slice(..4000))], 1);
        assert_eq!(read(&memtable, 1).map(|value| value.as_ptr()), Some(address));
        assert!(buffer.is_unique());
        assert_eq!(read(&memtable, 2), Some(buffer.slice(..4000)));
    }
}
