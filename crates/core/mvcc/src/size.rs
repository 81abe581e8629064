//! Tracks the logical size of the keyspace, live data plus history, which the storage quota limits.
//!
//! The size depends only on the stored versions, so it is the same on every member and with every
//! engine. Every write and compaction step updates it, and stores it in the same batch:
//!
//! ```text
//!   size    revision i64 BE · scheduled i64 BE · finished i64 BE · bytes u64 BE
//! ```
//!
//! The three revisions identify the state that the size was computed for. If an older release that
//! does not maintain this record has written to the data directory since, they differ from the
//! store's revisions, and opening the store recomputes the size.

use core::ops::Bound;

use backend::{Direction, Fault, Projection, Step, View};

use crate::store::Store;
use crate::tables::scan;
use crate::tables::{
    HEADS, INLINE_RECORD_BYTES_MAX, KEYSPACE, KeyHead, REVISIONS, SIZE, StoredVersion,
    corrupt_table,
};

/// The size of a version in addition to its `KeyValue` and its key: the link to its predecessor,
/// and its revision in `revisions` and in `history` or `heads`.
const VERSION_OVERHEAD_BYTES: u64 = 32;

/// Returns the size of a version: its record in `revisions`, and its entry in `heads` or `history`.
pub(crate) fn of_version(key_bytes: usize, record_bytes: u64) -> u64 {
    VERSION_OVERHEAD_BYTES + key_bytes as u64 + record_bytes
}

/// Returns the size of the inline copy that `heads` holds of a live key's newest record, if that is
/// small. The copy counts even if a large store omits it, so that the size depends only on the
/// record.
pub(crate) fn of_inline_copy(record_bytes: u64) -> u64 {
    if record_bytes <= INLINE_RECORD_BYTES_MAX as u64 { record_bytes } else { 0 }
}

/// Reads the stored size, or recomputes it if it is missing or stale.
pub(crate) fn open(view: &dyn View, store: &Store) -> Result<u64, Fault> {
    if let Some(stored) = view.get(KEYSPACE, SIZE)? {
        let (state, bytes) = stored.split_last_chunk::<8>().ok_or_else(|| {
            corrupt_table(KEYSPACE, "the record of the size has the wrong length")
        })?;
        if *state == encode_revisions(store) {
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
    let mut state = [0; 24];
    let revisions = [store.revision, store.compacted, store.finished];
    for (slot, revision) in state.chunks_exact_mut(8).zip(revisions) {
        slot.copy_from_slice(&revision.0.to_be_bytes());
    }
    state
}

/// Computes the size by reading every version and every head.
fn recompute(view: &dyn View) -> Result<u64, Fault> {
    let mut size = 0;
    let all = (Bound::Unbounded, Bound::Unbounded);
    let how = (Direction::Ascending, Projection::Records);
    scan(view, REVISIONS, all, how, &mut |_, value| {
        let version = StoredVersion::read(value)?;
        let key_bytes = version.meta()?.key(version.record()).len();
        size += of_version(key_bytes, version.record().len() as u64);
        Ok(Step::Next)
    })?;
    scan(view, HEADS, all, how, &mut |_, value| {
        size += of_inline_copy(KeyHead::read(value)?.bytes);
        Ok(Step::Next)
    })?;
    Ok(size)
}
