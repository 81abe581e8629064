//! Tracks the logical size of the keyspace, live data plus history, which the storage quota limits.
//!
//! The size depends only on the stored versions, so it is the same on every member and with every
//! engine. Every write and compaction step updates it, and stores it in the same batch:
//!
//! ```text
//!   size    revision i64 BE · scheduled i64 BE · finished i64 BE · bytes u64 BE
//! ```
//!
//! The three revisions are the current one, and those of the scheduled and the finished compaction.
//! They identify the state that the size was computed for. An older release does not maintain this
//! record. If such a release has written to the data directory, the revisions do not match the
//! store's, and opening the store recomputes the size.
//!
//! Every version is stored in the `revisions` table. It also has one index entry: in `heads` if it
//! is the newest version of its key, and otherwise in `history`.

use core::ops::Bound;

use backend::{Direction, Fault, Projection, Step, View};

use crate::store::Store;
use crate::tables::scan;
use crate::tables::{
    HEADS, INLINE_RECORD_BYTES_MAX, KEYSPACE, KeyHead, REVISIONS, SIZE, StoredVersion,
    corrupt_table,
};

/// The size of a version in addition to its `KeyValue` and its key. It covers the link to the
/// previous version, and the revision number in `revisions` and in the index entry.
const VERSION_OVERHEAD_BYTES: u64 = 32;

/// Returns the size of a version: its record in `revisions`, and its entry in `heads` or `history`.
pub(crate) fn version_size(key_bytes: usize, record_bytes: u64) -> u64 {
    VERSION_OVERHEAD_BYTES + key_bytes as u64 + record_bytes
}

/// Returns the size of a record's inline copy. If a live key's newest record is small, `heads`
/// stores a second copy of it. A large store may omit that copy, but it is counted anyway, so that
/// the size depends only on the record.
pub(crate) fn inline_copy_size(record_bytes: u64) -> u64 {
    if record_bytes <= INLINE_RECORD_BYTES_MAX as u64 { record_bytes } else { 0 }
}

/// Reads the stored size, or recomputes it if it is missing or stale.
pub(crate) fn open(view: &dyn View, store: &Store) -> Result<u64, Fault> {
    if let Some(stored) = view.get(KEYSPACE, SIZE)? {
        let (revisions, bytes) = stored.split_last_chunk::<8>().ok_or_else(|| {
            corrupt_table(KEYSPACE, "the record of the size has the wrong length")
        })?;
        if *revisions == encode_revisions(store) {
            return Ok(u64::from_be_bytes(*bytes));
        }
    }
    recompute(view)
}

/// Encodes the size together with the store's revisions.
pub(crate) fn encode(store: &Store) -> [u8; 32] {
    let mut bytes = [0; 32];
    bytes[..24].copy_from_slice(&encode_revisions(store));
    bytes[24..].copy_from_slice(&store.size.to_be_bytes());
    bytes
}

fn encode_revisions(store: &Store) -> [u8; 24] {
    let mut encoded = [0; 24];
    let revisions = [store.revision, store.compacted, store.finished];
    for (slot, revision) in encoded.as_chunks_mut().0.iter_mut().zip(revisions) {
        *slot = revision.0.to_be_bytes();
    }
    encoded
}

/// Computes the size by reading every version and every head.
fn recompute(view: &dyn View) -> Result<u64, Fault> {
    let mut size = 0;
    let full_range = (Bound::Unbounded, Bound::Unbounded);
    let scan_mode = (Direction::Ascending, Projection::Records);
    scan(view, REVISIONS, full_range, scan_mode, &mut |_, value| {
        let version = StoredVersion::read(value)?;
        let key_bytes = version.meta()?.key(version.record()).len();
        size += version_size(key_bytes, version.record().len() as u64);
        Ok(Step::Next)
    })?;
    scan(view, HEADS, full_range, scan_mode, &mut |_, value| {
        size += inline_copy_size(KeyHead::read(value)?.bytes);
        Ok(Step::Next)
    })?;
    Ok(size)
}
