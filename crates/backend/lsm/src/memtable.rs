//! Memtables: the changes that are gathered before they are written to files.
//!
//! ```text
//!   a table's Index ──► newest Version of a key ──► older Version
//!                              └──► key and value, in a chunk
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
use crate::view::COPIED_BYTES_MAX;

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
    /// Where the key begins in the chunk, where the value begins, and where it ends.
    places: [u32; 3],
    /// The key's previous version, or this one if there is none.
    older: u32,
    is_value: bool,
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
    pub(crate) fn insert(&self, changes: &[Change], seqno: SeqNo) {
        // A large value gets its own chunk, because readers keep it without a copy.
        let is_small = |change| length(change) <= COPIED_BYTES_MAX;
        let alike = |one: &Change, next: &Change| one.0.id == next.0.id;
        for mut rest in changes.chunk_by(alike) {
            while !rest.is_empty() {
                let small = rest.iter().take(CHUNK_CHANGES).take_while(|one| is_small(*one));
                let (chunk, after) = rest.split_at(small.count().max(1));
                self.insert_chunk(chunk, seqno);
                rest = after;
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
        let value = self.record(version).value?;
        Some(if value.len() <= COPIED_BYTES_MAX {
            Bytes::copy_from_slice(value)
        } else {
            self.chunks[version.chunk as usize].slice_ref(value)
        })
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
        let lines = versions().flat_map(|Version { chunk, places: [start, _, end], .. }| {
            let bytes = &self.chunks[*chunk as usize][*start as usize..*end as usize];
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
        self.record(&self.versions[at as usize]).key
    }

    pub(crate) fn record(&self, version: &Version) -> Record<'_> {
        let chunk = &self.chunks[version.chunk as usize];
        let [key, value, end] = version.places.map(|place| place as usize);
        let (key, value) = (&chunk[key..value], version.is_value.then(|| &chunk[value..end]));
        Record { key, seqno: version.seqno, value }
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
            InternalValue::from_components(key, value.unwrap_or_default(), seqno, kind)
        })
    }

    /// The memory that the memtable takes, in bytes; 0 if it is empty.
    pub(crate) fn size(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Inserts changes of one table.
    fn insert_chunk(&self, changes: &[Change], seqno: SeqNo) {
        let mut bytes = Vec::with_capacity(changes.iter().map(length).sum());
        for (table, key, value) in changes {
            bytes.push(table.id);
            bytes.extend_from_slice(key);
            bytes.extend_from_slice(value.as_deref().unwrap_or_default());
        }
        let size = size_of::<Bytes>() + bytes.len() + changes.len() * CHANGE_BYTES;
        self.bytes.fetch_add(size as u64, Ordering::Relaxed);
        let chunk = self.chunks.push(bytes.into());
        let (span, index) = &self.tables[usize::from(changes[0].0.id)];
        let mut index = index.write();
        let (bytes, chunk, mut start) = (&self.chunks[chunk][..], small(chunk), 0);
        for change @ (_, key, value) in changes {
            let (key, end) = (&bytes[start..=start + key.len()], start + length(change));
            let (places, is_value) = ([start, start + key.len(), end].map(small), value.is_some());
            let add = |older: Option<u32>| {
                small(self.versions.push_with(|own| {
                    let older = older.unwrap_or(small(own));
                    Version { seqno, chunk, places, older, is_value }
                }))
            };
            span.include(beginning(key));
            index.set(key, |at| self.key(at), add);
            start = end;
        }
    }

    fn index(&self, table: u8) -> RwLockReadGuard<'_, Index> {
        self.tables[usize::from(table)].1.read()
    }
}

/// The bytes of a change in a chunk.
fn length((_, key, value): &Change) -> usize {
    1 + key.len() + value.as_ref().map_or(0, Bytes::len)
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
