//! The keyspace's layout in the storage engine: its tables, and the format of their keys and
//! values.
//!
//! The `revisions` table holds every version, in revision order. The other tables index it.
//!
//! ```text
//!   revisions   main u64 BE · sub u32 BE     → flags · previous main · previous sub · KeyValue
//!   heads       the key                      → kind · sub · …
//!                   inline:  the KeyValue                     (small records in small stores)
//!                   pointer: main · create · version · lease · length of the KeyValue
//!                            (the KeyValue is in `revisions`)
//!                   deleted: main of the tombstone
//!   history     key, escaped · !main · !sub  → 0 for a put, 1 for a tombstone   (superseded only)
//!   fences      first key of a block         → live u32 BE · deleted u32 BE
//!   keyspace    a name                       → a revision u64 BE, or the size (see `size.rs`)
//! ```
//!
//! Numbers without a width are protobuf varints. A `KeyValue` has the same bytes as in etcd's
//! database file, so hashes and exports need no re-encoding. A tombstone's `KeyValue` holds only
//! the key. `previous` links a version to the one that it superseded. Compaction and hashing follow
//! these links instead of looking up keys.
//!
//! The lowest bit of `flags` marks a tombstone. The other bits hold the length of the previous
//! version's `KeyValue`, so that compaction knows how many bytes it frees without reading that
//! version. The older on-disk format 1 stores 0 there, and no length in pointer heads; the length
//! is then unknown.
//!
//! Keys that are too long for the engine are partly hashed in `heads` and `fences` (see
//! `folded.rs`). In `history` they are replaced by their SHA-256, because only the order of each
//! key's own versions matters there.
//!
//! A deleted key keeps its head until compaction removes its tombstone. So a scan of `heads` visits
//! every key that exists at any uncompacted revision.
//!
//! # Why this layout
//!
//! The alternative is to store records by key, either with all versions under the key, or with
//! superseded versions moved to a second table. In measurements of both, watchers catch up over ten
//! times more slowly. In the first, each put must also seek the newest version, and each range scan
//! must skip all old ones. In the second, each update must move its predecessor.
//!
//! With inline heads, a single scan returns a whole page of a paginated list. But they double the
//! disk usage and the engine's merge work, so only small stores have them.
//!
//! The fences are kept both in the engine and in memory, because Kubernetes requests a count with
//! every page of a list. Without the copy in memory, a count would read thousands of records.
//! Without the copy in the engine, startup would read every key.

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
/// The number of keys in each block of adjacent keys.
pub(crate) const FENCES: Table = Table { id: 4, name: "fences" };
/// Metadata: the current revision, the compaction revisions and the size.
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

/// The length of the longest key that is stored without hashing, which is also the first release's
/// limit. `history` escapes every zero byte and appends a revision. At this length, the result fits
/// every engine's key limit even if all bytes are zero.
pub const PLAIN_KEY_BYTES_MAX: usize =
    (backend::KEY_BYTES_MAX - KEY_END.len() - REVISION_KEY_BYTES) / ESCAPED_ZERO.len();

/// In a small store, records up to this size are also stored inline in the head, so that a get
/// needs only one engine lookup. For a larger record, the head holds only the numeric fields.
///
/// The inline copy costs each put extra bytes to write and merge. Without it, every key that is
/// read costs a second lookup. Measured in server instructions, with 256-byte values:
///
/// | Operation | Inline heads | Pointer heads |
/// |---|---|---|
/// | Get | 50,000 | 64,000 |
/// | Page of 500 keys written in random order | 2.5 million | 9.6 million |
/// | Page of 500 keys written in key order | 1.2 million | 2.2 million |
///
/// A put costs 10% more with an inline head. Small values are listed often, so they are inlined.
/// Cheaper engine lookups would justify a lower limit.
pub(crate) const INLINE_RECORD_BYTES_MAX: usize = 512;

/// The disk budget for inline copies. A new key's record is inlined only if a copy of that size for
/// every live key would fit. That holds for about 500,000 keys with 256-byte values, and for more
/// keys with smaller values.
///
/// Without a budget, the store would need more disk space than etcd: 837 MiB against 725 MiB for a
/// million such keys. With only pointer heads, the data directory is over 200 MiB smaller than
/// etcd's. This budget, plus the engine's overhead, fits in that margin. Small in tests, so that
/// both kinds of head are common.
const INLINE_TOTAL_BYTES_MAX: u64 = if cfg!(test) { 200 } else { 144 << 20 };

const KIND_INLINE: u8 = 0;
const KIND_DELETED: u8 = 2;
// Kind 1 is reserved, because an earlier data format used it.
const KIND_POINTER: u8 = 3;

/// The bit in a version's `flags` that marks a tombstone.
const TOMBSTONE: u64 = 1;

/// Ends an escaped key. It sorts below everything that can follow in a longer escaped key.
const KEY_END: [u8; 2] = [0x00, 0x01];
/// Replaces a zero byte of a key, so that no escaped key is a prefix of another and the order of
/// keys is kept.
const ESCAPED_ZERO: [u8; 2] = [0x00, 0xff];

/// Precedes the hash of a long key. No escaped key starts with these bytes.
const HASHED_KEY_PREFIX: [u8; 2] = [0x00, 0x02];

/// Returns the [`Fault`] for a malformed record in `table`.
pub(crate) fn corrupt_table(table: Table, description: impl core::fmt::Display) -> Fault {
    Fault::Corrupt { file: format!("table {}", table.name), what: format!("{description}") }
}

/// A parsed value of the `revisions` table.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StoredVersion<'a> {
    pub(crate) tombstone: bool,
    /// The version that this one superseded; `None` if this version created the key.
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
            let tombstone = flags & TOMBSTONE != 0;
            let previous_bytes = flags >> 1;
            Some(Self { tombstone, previous, previous_bytes, start, value })
        };
        read().ok_or_else(|| corrupt_table(REVISIONS, "the header of a version is malformed"))
    }

    /// Returns the encoded `KeyValue`.
    pub(crate) fn record(&self) -> &'a [u8] {
        &self.value[self.start..]
    }

    /// Returns the encoded `KeyValue` as a zero-copy slice of `value`, the buffer that this version
    /// was parsed from.
    pub(crate) fn shared_record(&self, value: &Bytes) -> Bytes {
        value.slice(self.start..)
    }

    /// Parses the record's fields.
    pub(crate) fn meta(&self) -> Result<Meta, Fault> {
        Meta::read(self.record()).ok_or_else(|| corrupt_table(REVISIONS, "a KeyValue is malformed"))
    }
}

/// Encodes the key and value of a version's entry in `revisions`. `previous` is the head that the
/// version supersedes.
pub(crate) fn write_version(
    arena: &mut Arena,
    at: RevisionKey,
    tombstone: bool,
    previous: Option<&KeyHead>,
    record: &KeyValue<'_>,
) -> (Bytes, Bytes) {
    let (previous, previous_bytes) =
        previous.map_or_else(Default::default, |head| (head.at, head.bytes));
    let main = previous.main.0.cast_unsigned();
    let sub = u64::from(previous.sub);
    let flags = previous_bytes << 1 | if tombstone { TOMBSTONE } else { 0 };
    let header_len = varint_len(flags) + varint_len(main) + varint_len(sub);
    // The key is allocated separately, so that a long value has its own buffer, which the engine
    // can take over.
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

/// The metadata of a key's newest version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeyHead {
    pub(crate) at: RevisionKey,
    /// The fields of the key's record; `None` if the key is deleted.
    pub(crate) live: Option<LiveFields>,
    /// The length of the version's `KeyValue`; 0 if the key is deleted or the length is unknown.
    pub(crate) bytes: u64,
}

/// The fields of a live key's record other than its key, value and `mod_revision`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LiveFields {
    pub(crate) create: Revision,
    pub(crate) version: i64,
    pub(crate) lease: LeaseId,
}

/// The `KeyValue` in an inline head.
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
    /// Builds a record with these fields and an empty value.
    pub(crate) fn without_value(self, key: &[u8], modified: Revision) -> KeyValue<'_> {
        let Self { create, version, lease } = self;
        KeyValue { key, create, modified, version, value: &[], lease }
    }
}

impl InlineRecord<'_> {
    /// Returns the `KeyValue` as a zero-copy slice of `value`, the buffer that the head was parsed
    /// from.
    pub(crate) fn shared_record(&self, value: &Bytes) -> Bytes {
        value.slice(self.start..)
    }
}

/// Parses a head, and its `KeyValue` if that is inline.
#[inline(always)]
pub(crate) fn read_head(value: &[u8]) -> Result<(KeyHead, Option<InlineRecord<'_>>), Fault> {
    parse_head(value).ok_or_else(|| corrupt_table(HEADS, "a head is malformed"))
}

/// Always inlined, because a scan calls it for every key, and returning the result through memory
/// costs more than the parsing.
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
    // Data format 1 does not store the length.
    let bytes = if next < value.len() { read_varint(value, next)?.0 } else { 0 };
    let live = LiveFields {
        create: Revision(create.cast_signed()),
        version: version.cast_signed(),
        lease: LeaseId(lease.cast_signed()),
    };
    (kind == KIND_POINTER).then_some((KeyHead { at, live: Some(live), bytes }, None))
}

/// Returns whether to inline a record in its head, in a store with `live_keys` keys.
///
/// A store that has outgrown the budget should not lose all its inline copies as its keys are
/// overwritten. So overwrites are inlined pseudo-randomly, in the proportion that fits the budget.
/// Below one half the gain is too small, and none are inlined.
fn should_inline(at: RevisionKey, record: &KeyValue<'_>, live_keys: u64) -> bool {
    let total_bytes = live_keys.saturating_mul(record.len() as u64);
    // Fibonacci hashing spreads consecutive revisions evenly.
    let hash = (at.main.0.cast_unsigned() + u64::from(at.sub)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let is_chosen = || {
        total_bytes <= 2 * INLINE_TOTAL_BYTES_MAX
            && ((hash >> 32) * total_bytes) >> 32 < INLINE_TOTAL_BYTES_MAX
    };
    record.len() <= INLINE_RECORD_BYTES_MAX
        && (total_bytes <= INLINE_TOTAL_BYTES_MAX || record.version > 1 && is_chosen())
}

/// Encodes the key and value of a live key's entry in `heads`, in a store with `live_keys` keys.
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
    // The entry's key shares its bytes with the inline record.
    (value.slice_ref(&value[start..][record.key_range()]), value)
}

/// Encodes the key and value of a deleted key's entry in `heads`.
pub(crate) fn write_deleted_head(arena: &mut Arena, key: &[u8], at: RevisionKey) -> (Bytes, Bytes) {
    write_numeric_head(arena, key, (KIND_DELETED, at.sub), &[at.main.0.cast_unsigned()])
}

/// Encodes a head that has no inline record. The key and value share one allocation.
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

/// Returns the value of a superseded version's entry in `history`.
pub(crate) fn history_value(tombstone: bool) -> Bytes {
    Bytes::from_static(if tombstone { &[1] } else { &[0] })
}

/// Returns the key of a superseded version's entry in `history`.
pub(crate) fn history_key(key: &[u8], at: RevisionKey) -> Vec<u8> {
    let mut bytes = escape_key(key);
    bytes.extend_from_slice(&at.encode_descending());
    bytes
}

/// Extracts the version's position from a key in `history`.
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
    scan_mode: (Direction, Projection),
    visit: Visitor<'_>,
) -> Result<(), Fault> {
    let unfolded = Unfolded(view);
    let is_folded = [HEADS.id, FENCES.id].contains(&table.id);
    scan_stored(if is_folded { &unfolded } else { view }, table, bounds, scan_mode, visit)
}

/// Like [`scan`], but passes long keys in their stored, folded form.
pub(crate) fn scan_stored(
    view: &dyn View,
    table: Table,
    bounds: Bounds<'_>,
    (direction, projection): (Direction, Projection),
    visit: Visitor<'_>,
) -> Result<(), Fault> {
    let mut fault = None;
    view.scan(table, bounds, direction, projection, &mut |key, value| {
        visit(key, value).unwrap_or_else(|error| {
            fault = Some(error);
            Step::Stop
        })
    })?;
    fault.map_or(Ok(()), Err)
}
