//! The layout of the keyspace in the engine: the tables, and the format of their keys and values.
//!
//! ```text
//!   revisions   main u64 BE · sub u32 BE     → flags · previous main · previous sub · KeyValue
//!   heads       the key                      → kind · sub · …
//!                   whole: the KeyValue                       (small records of small stores)
//!                   short: main · create · version · lease · length of the KeyValue
//!                          (the KeyValue is in `revisions`)
//!                   dead:  main of the tombstone
//!   history     key, escaped · !main · !sub  → 0 for a put, 1 for a tombstone   (superseded ones)
//!   fences      first key of a block         → living u32 BE · dead u32 BE
//!   keyspace    a name                       → a revision u64 BE; the size: see `size.rs`
//! ```
//!
//! Numbers without a width are protobuf varints. A `KeyValue` has the same bytes as in etcd's
//! database file, so that hashes and exports need no encoding. The `KeyValue` of a tombstone holds
//! only the key. `previous` links a version to the version that it superseded. A compaction and a
//! hash follow these links, so they never look up a key.
//!
//! The lowest bit of `flags` marks a tombstone. The other bits are the length of the previous
//! version's `KeyValue`, so that a compaction knows how many bytes it frees without reading that
//! version. Data of format 1 has 0 there, and no length in short heads: the length is then unknown.
//!
//! Long keys are folded in `heads` and `fences` (`folded.rs`), and replaced by their SHA-256 in
//! `history`, where only the order of one key's versions matters.
//!
//! A dead head stays until a compaction removes its tombstone. So a scan of `heads` visits every
//! key that exists at any revision that is not compacted.
//!
//! # Why this layout
//!
//! Two layouts that store records by key were measured: one with all versions under the key, and
//! one that moves superseded versions to a second table. With both, watchers catch up over ten
//! times more slowly. In the first, each put also seeks the newest version, and each page skips all
//! old ones. In the second, each update moves its predecessor.
//!
//! Whole heads make a page one scan, but double the disk space and the work of merges. So only
//! small stores have them.
//!
//! The fences are in the engine and in memory, because Kubernetes asks for a count with every page.
//! With the engine alone, a count would read thousands of records. With memory alone, a start would
//! read every key.

use alloc::format;
use alloc::vec::Vec;

use backend::{Bounds, Direction, Fault, Projection, Step, Table, View};
use bytes::Bytes;
use sha2::{Digest, Sha256};
use units::{LeaseId, Revision};

use crate::arena::Arena;
use crate::folded::Unfolded;
use crate::record::{KeyValue, Meta, Record, read_varint, varint_len, write_varint};
use crate::revision::{REVISION_KEY_BYTES, RevisionKey};

/// Every version, from old to new.
pub(crate) const REVISIONS: Table = Table { id: 1, name: "revisions" };
/// The newest version of every key.
pub(crate) const HEADS: Table = Table { id: 2, name: "heads" };
/// The positions of the superseded versions of each key.
pub(crate) const HISTORY: Table = Table { id: 3, name: "history" };
/// The number of keys in each block of neighbouring keys.
pub(crate) const FENCES: Table = Table { id: 4, name: "fences" };
/// Revisions that are stored under a name, and the size.
pub(crate) const KEYSPACE: Table = Table { id: 5, name: "keyspace" };

/// All tables of the keyspace.
pub const KEY_TABLES: [Table; 5] = [REVISIONS, HEADS, HISTORY, FENCES, KEYSPACE];

/// In [`KEYSPACE`]: the current revision.
pub(crate) const CURRENT: &[u8] = b"revision";
/// In [`KEYSPACE`]: the revision below which history may be removed. Reads below it are refused.
pub(crate) const COMPACT_SCHEDULED: &[u8] = b"compact-scheduled";
/// In [`KEYSPACE`]: the revision below which history has been removed.
pub(crate) const COMPACT_FINISHED: &[u8] = b"compact-finished";
/// In [`KEYSPACE`]: the size of data and history; see `size.rs`.
pub(crate) const SIZE: &[u8] = b"size";

/// The length of the longest key that the first release can store. `history` stores it with every
/// zero byte escaped, and a revision after it. The result fits into a key of every engine, even if
/// all bytes are zero.
pub const PLAIN_KEY_BYTES_MAX: usize =
    (backend::KEY_BYTES_MAX - KEY_END.len() - REVISION_KEY_BYTES) / ESCAPED_ZERO.len();

/// In a small store, records up to this size are also stored in the head, so that a get reads the
/// engine once. For a larger record the head holds only the numbers.
///
/// Storing a value twice costs a put the bytes to write and to merge. Storing it only with its
/// version costs a get a second access, and a page of 500 keys that were written in random order
/// 500 more accesses. Measured with values of 256 bytes, in instructions of the server, whole heads
/// against short ones: a get takes 50,000 against 64,000, such a page 2.5 million against 9.6
/// million, and a page of keys that were written in order 1.2 million against 2.2 million; a put
/// takes 10 % more. So small values, which are often listed, are stored in the head. If accesses to
/// the engine became cheaper, this limit could be lower.
pub(crate) const INLINE_RECORD_BYTES_MAX: usize = 512;

/// A new key's head is whole only if copies of its size for all living keys fit into these bytes.
/// That holds for about 500,000 keys with values of 256 bytes, and for more keys with smaller ones.
///
/// Copies in a store of any size would need more disk space than etcd: 837 MiB against 725 for a
/// million such keys. With short heads only, the data directory is over 200 MiB smaller than
/// etcd's, and the copies with their overhead in the engine fit into that difference. Small in
/// tests, so that both kinds of heads are common there.
const INLINE_TOTAL_BYTES_MAX: u64 = if cfg!(test) { 200 } else { 144 << 20 };

const KIND_INLINE: u8 = 0;
const KIND_DELETED: u8 = 2;
// 1 is reserved: an earlier format used it for a short head with a record.
const KIND_POINTER: u8 = 3;

/// The flag of a tombstone.
const TOMBSTONE: u64 = 1;

/// Ends an escaped key. It sorts below everything that can follow in a longer escaped key.
const KEY_END: [u8; 2] = [0x00, 0x01];
/// Replaces a zero byte of a key, so that no escaped key is a prefix of another and the order of
/// keys is kept.
const ESCAPED_ZERO: [u8; 2] = [0x00, 0xff];

/// Begins the hash of a long key. No escaped key begins like this.
const HASHED_KEY_PREFIX: [u8; 2] = [0x00, 0x02];

/// The fault for a malformed record.
pub(crate) fn corrupt_table(table: Table, what: impl core::fmt::Display) -> Fault {
    Fault::Corrupt { file: format!("table {}", table.name), what: format!("{what}") }
}

/// A version in the format of `revisions`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StoredVersion<'a> {
    pub(crate) tombstone: bool,
    /// The version that this one superseded; `None` for the first version of a generation.
    pub(crate) previous: Option<RevisionKey>,
    /// The length of the previous version's `KeyValue`; 0 if it is unknown.
    pub(crate) previous_bytes: u64,
    /// The offset of the `KeyValue` in `value`.
    start: usize,
    value: &'a [u8],
}

impl<'a> StoredVersion<'a> {
    pub(crate) fn read(value: &'a [u8]) -> Result<Self, Fault> {
        let read = || {
            let (flags, at) = read_varint(value, 0)?;
            let (main, at) = read_varint(value, at)?;
            let (sub, start) = read_varint(value, at)?;
            let main = Revision(i64::try_from(main).ok()?);
            let previous = RevisionKey { main, sub: u32::try_from(sub).ok()? };
            let previous = (previous != RevisionKey::default()).then_some(previous);
            let (tombstone, previous_bytes) = (flags & TOMBSTONE != 0, flags >> 1);
            Some(Self { tombstone, previous, previous_bytes, start, value })
        };
        read().ok_or_else(|| corrupt_table(REVISIONS, "the header of a version is malformed"))
    }

    /// The encoded `KeyValue`.
    pub(crate) fn record(&self) -> &'a [u8] {
        &self.value[self.start..]
    }

    /// The encoded `KeyValue` as a slice of `value`, from which this version was read.
    pub(crate) fn shared_record(&self, value: &Bytes) -> Bytes {
        value.slice(self.start..)
    }

    /// The fields of the record.
    pub(crate) fn meta(&self) -> Result<Meta, Fault> {
        Meta::read(self.record()).ok_or_else(|| corrupt_table(REVISIONS, "a KeyValue is malformed"))
    }
}

/// Encodes the entry of a version in `revisions`, key and value. `previous` is the head that the
/// version supersedes.
pub(crate) fn write_version(
    arena: &mut Arena,
    at: RevisionKey,
    tombstone: bool,
    previous: Option<&KeyHead>,
    record: &KeyValue<'_>,
) -> (Bytes, Bytes) {
    let (previous, previous_bytes) = previous.map_or_else(Default::default, |p| (p.at, p.bytes));
    let (main, sub) = (previous.main.0.cast_unsigned(), u64::from(previous.sub));
    let flags = previous_bytes << 1 | if tombstone { TOMBSTONE } else { 0 };
    let header_len = varint_len(flags) + varint_len(main) + varint_len(sub);
    // A long value shares its buffer with nothing, so that the engine can take it over.
    let key = arena.keep(&at.encode());
    let value = arena.encode(header_len + record.len(), |bytes| {
        write_varint(bytes, flags);
        write_varint(bytes, main);
        write_varint(bytes, sub);
        record.write(bytes);
    });
    debug_assert_eq!(value.len(), header_len + record.len(), "the computed length must be exact");
    (key, value)
}

/// The newest version of a key, without its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeyHead {
    pub(crate) at: RevisionKey,
    /// The fields of the key's record; `None` if the key is deleted.
    pub(crate) live: Option<LiveFields>,
    /// The length of the version's `KeyValue`; 0 if the key is deleted or the length is unknown.
    pub(crate) bytes: u64,
}

/// The fields of a living key's record besides key, value and modification revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LiveFields {
    pub(crate) create: Revision,
    pub(crate) version: i64,
    pub(crate) lease: LeaseId,
}

/// The `KeyValue` that a whole head contains.
pub(crate) struct InlineRecord<'a> {
    /// The offset of the record in the head.
    start: usize,
    pub(crate) record: &'a [u8],
    pub(crate) meta: Meta,
}

impl KeyHead {
    /// Parses a head and ignores the `KeyValue` that it may contain.
    pub(crate) fn read(value: &[u8]) -> Result<Self, Fault> {
        read_head(value).map(|(head, _)| head)
    }

    pub(crate) fn is_live(&self) -> bool {
        self.live.is_some()
    }
}

impl LiveFields {
    /// The record of a version with these fields, without its value.
    pub(crate) fn without_value(self, key: &[u8], modified: Revision) -> KeyValue<'_> {
        let Self { create, version, lease } = self;
        KeyValue { key, create, modified, version, value: &[], lease }
    }
}

impl InlineRecord<'_> {
    /// The `KeyValue` as a slice of `value`, from which the head was read.
    pub(crate) fn shared_record(&self, value: &Bytes) -> Bytes {
        value.slice(self.start..)
    }
}

/// Parses a head, and its `KeyValue` if the head is whole.
#[inline(always)]
pub(crate) fn read_head(value: &[u8]) -> Result<(KeyHead, Option<InlineRecord<'_>>), Fault> {
    parse_head(value).ok_or_else(|| corrupt_table(HEADS, "a head is malformed"))
}

/// A scan calls this for each key. Returning the result through memory costs more than parsing it.
#[inline(always)]
fn parse_head(value: &[u8]) -> Option<(KeyHead, Option<InlineRecord<'_>>)> {
    let kind = *value.first()?;
    let (sub, start) = read_varint(value, 1)?;
    let sub = u32::try_from(sub).ok()?;
    if kind == KIND_INLINE {
        let record = &value[start..];
        let meta = Meta::read(record)?;
        let at = RevisionKey { main: meta.modified, sub };
        let live = LiveFields { create: meta.create, version: meta.version, lease: meta.lease };
        let head = KeyHead { at, live: Some(live), bytes: record.len() as u64 };
        return Some((head, Some(InlineRecord { start, record, meta })));
    }
    let (main, next) = read_varint(value, start)?;
    let at = RevisionKey { main: Revision(i64::try_from(main).ok()?), sub };
    if kind == KIND_DELETED {
        return Some((KeyHead { at, live: None, bytes: 0 }, None));
    }
    let (create, next) = read_varint(value, next)?;
    let (version, next) = read_varint(value, next)?;
    let (lease, next) = read_varint(value, next)?;
    let bytes = if next < value.len() { read_varint(value, next)?.0 } else { 0 };
    let live = LiveFields {
        create: Revision(create.cast_signed()),
        version: version.cast_signed(),
        lease: LeaseId(lease.cast_signed()),
    };
    (kind == KIND_POINTER).then_some((KeyHead { at, live: Some(live), bytes }, None))
}

/// Whether a record is also stored in its head, in a store with this many living keys.
///
/// A store that has outgrown the limit must not lose all its copies as its keys are overwritten. So
/// the share of overwritten keys that fits is copied. Less than half would gain too little.
fn should_inline(at: RevisionKey, record: &KeyValue<'_>, live_keys: u64) -> bool {
    let total_bytes = live_keys.saturating_mul(record.len() as u64);
    // Multiples of the golden ratio spread successive versions evenly.
    let hash = (at.main.0.cast_unsigned() + u64::from(at.sub)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let is_chosen = || {
        total_bytes <= 2 * INLINE_TOTAL_BYTES_MAX
            && ((hash >> 32) * total_bytes) >> 32 < INLINE_TOTAL_BYTES_MAX
    };
    record.len() <= INLINE_RECORD_BYTES_MAX
        && (total_bytes <= INLINE_TOTAL_BYTES_MAX || record.version > 1 && is_chosen())
}

/// Encodes the entry of a living key in `heads`, in a store with this many living keys. Returns the
/// key and the value of the entry.
pub(crate) fn write_head(
    arena: &mut Arena,
    at: RevisionKey,
    record: &KeyValue<'_>,
    live_keys: u64,
) -> (Bytes, Bytes) {
    if !should_inline(at, record, live_keys) {
        let numbers = [
            record.modified.0.cast_unsigned(),
            record.create.0.cast_unsigned(),
            record.version.cast_unsigned(),
            record.lease.0.cast_unsigned(),
            record.len() as u64,
        ];
        return write_numeric_head(arena, record.key, (KIND_POINTER, at.sub), &numbers);
    }
    let sub = u64::from(at.sub);
    let start = 1 + varint_len(sub);
    let value = arena.encode(start + record.len(), |bytes| {
        bytes.push(KIND_INLINE);
        write_varint(bytes, sub);
        record.write(bytes);
    });
    (value.slice_ref(&value[start..][record.key_range()]), value)
}

/// Encodes the entry of a deleted key in `heads`. Returns the key and the value of the entry.
pub(crate) fn write_deleted_head(arena: &mut Arena, key: &[u8], at: RevisionKey) -> (Bytes, Bytes) {
    write_numeric_head(arena, key, (KIND_DELETED, at.sub), &[at.main.0.cast_unsigned()])
}

/// Encodes a head that holds only numbers.
fn write_numeric_head(
    arena: &mut Arena,
    key: &[u8],
    (kind, sub): (u8, u32),
    numbers: &[u64],
) -> (Bytes, Bytes) {
    let sub = u64::from(sub);
    let length: usize = numbers.iter().map(|number| varint_len(*number)).sum();
    let mut key_bytes = arena.encode(key.len() + 1 + varint_len(sub) + length, |bytes| {
        bytes.extend_from_slice(key);
        bytes.push(kind);
        write_varint(bytes, sub);
        for number in numbers {
            write_varint(bytes, *number);
        }
    });
    let value = key_bytes.split_off(key.len());
    (key_bytes, value)
}

/// The value of a superseded version in `history`.
pub(crate) fn history_value(tombstone: bool) -> Bytes {
    Bytes::from_static(if tombstone { &[1] } else { &[0] })
}

/// The key of a superseded version in `history`.
pub(crate) fn history_key(key: &[u8], at: RevisionKey) -> Vec<u8> {
    let mut bytes = escape_key(key);
    bytes.extend_from_slice(&at.encode_descending());
    bytes
}

/// The position of a superseded version, from its key in `history`.
pub(crate) fn history_revision(bytes: &[u8]) -> Result<RevisionKey, Fault> {
    let at = bytes.len().checked_sub(REVISION_KEY_BYTES);
    at.and_then(|at| RevisionKey::decode_descending(&bytes[at..]))
        .ok_or_else(|| corrupt_table(HISTORY, "a key does not end with a revision"))
}

fn escape_key(key: &[u8]) -> Vec<u8> {
    if key.len() > PLAIN_KEY_BYTES_MAX {
        return [&HASHED_KEY_PREFIX[..], &Sha256::digest(key)[..]].concat();
    }
    let mut bytes = Vec::with_capacity(key.len() + KEY_END.len() + REVISION_KEY_BYTES);
    for (index, segment) in key.split(|byte| *byte == 0).enumerate() {
        if index > 0 {
            bytes.extend_from_slice(&ESCAPED_ZERO);
        }
        bytes.extend_from_slice(segment);
    }
    bytes.extend_from_slice(&KEY_END);
    bytes
}

/// Parses a record from a head or a version.
pub(crate) fn record(table: Table, bytes: Bytes) -> Result<Record, Fault> {
    Record::read(bytes).ok_or_else(|| corrupt_table(table, "a KeyValue is malformed"))
}

/// Called with the key and the value of each record. [`Step`] tells the scan how to continue.
pub(crate) type Visitor<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> Result<Step, Fault>;

/// Like [`View::scan`], but with a visitor that can fail. The first fault stops the scan, which
/// returns it.
pub(crate) fn scan(
    view: &dyn View,
    table: Table,
    bounds: Bounds<'_>,
    how: (Direction, Projection),
    visit: Visitor<'_>,
) -> Result<(), Fault> {
    let unfolded = Unfolded(view);
    let is_folded = [HEADS.id, FENCES.id].contains(&table.id);
    scan_stored(if is_folded { &unfolded } else { view }, table, bounds, how, visit)
}

/// Like [`scan`], but leaves long keys folded.
pub(crate) fn scan_stored(
    view: &dyn View,
    table: Table,
    bounds: Bounds<'_>,
    (direction, projection): (Direction, Projection),
    visit: Visitor<'_>,
) -> Result<(), Fault> {
    let mut fault = None;
    view.scan(table, bounds, direction, projection, &mut |key, value| {
        visit(key, value).unwrap_or_else(|what| {
            fault = Some(what);
            Step::Stop
        })
    })?;
    fault.map_or(Ok(()), Err)
}
