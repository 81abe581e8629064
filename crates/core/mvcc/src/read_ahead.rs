//! Read-ahead for range scans.
//!
//! A range scan walks the `heads` table, which has one entry per key, in key order. A small record
//! can be stored inline in that entry. Any other record must be fetched from the `revisions` table,
//! which is in revision order. This module batches those fetches. The *visitor* is the callback
//! that receives the scan's records.

use alloc::vec::Vec;
use core::ops::{Bound, ControlFlow};

use backend::{Direction, Fault, Projection, Step};
use bytes::Bytes;
use units::Revision;

use crate::arena::{Arena, DEDICATED_BYTES_MIN};
use crate::history::HistoryLookups;
use crate::reader::{Reader, ScannedRecord};
use crate::revision::RevisionKey;
use crate::tables::scan;
use crate::tables::{REVISIONS, StoredVersion, corrupt_table, record};

/// The maximum number of records in the buffer. Small in tests, so that the limit is reached.
const BUFFER_KEYS_MAX: usize = if cfg!(test) { 3 } else { 512 };

/// The maximum size of the values that are fetched ahead; the last fetch may exceed it. The
/// remaining values are read one at a time when the visitor reaches them.
const BUFFER_BYTES_MAX: usize = if cfg!(test) { 1500 } else { 1 << 20 };

/// Two versions are fetched in the same scan if their revisions are at most this far apart.
const REVISION_GAP_MAX: i64 = 8;

/// The minimum number of nearby versions for which one scan is cheaper than separate lookups.
const RUN_LENGTH_MIN: usize = if cfg!(test) { 2 } else { 4 };

/// Buffers the records that a scan has found, until their values have been fetched and they can be
/// passed to the visitor. Values are fetched in revision order, because versions that were written
/// together are stored together.
pub(crate) struct ReadAheadBuffer<'a> {
    reader: Reader<'a>,
    /// The buffered records, in scan order.
    records: Vec<BufferedRecord>,
    /// The versions that still need fetching, each with its index in `records`.
    unfetched: Vec<(RevisionKey, usize)>,
    /// The keys whose version still has to be found, each with its index in `records`.
    superseded: HistoryLookups,
    /// The number of records left in the current read-ahead window.
    window_remaining: usize,
    /// Half the size of the next window.
    base_window: usize,
    arena: Arena,
}

struct BufferedRecord {
    /// `None` until the version of a superseded key is found, and if the key did not exist.
    at: Option<RevisionKey>,
    record: Option<Bytes>,
}

impl<'a> ReadAheadBuffer<'a> {
    /// Creates an empty buffer for a scan at a revision. The first read-ahead window is `ahead`,
    /// the number of records that the visitor is expected to consume. The window doubles each time
    /// the visitor reads past it.
    pub(crate) fn new(reader: Reader<'a>, at: Revision, ahead: usize) -> Self {
        let ahead = ahead.max(1);
        let base_window = ahead.min(BUFFER_KEYS_MAX);
        let records = Vec::new();
        let unfetched = Vec::new();
        Self {
            reader,
            records,
            unfetched,
            superseded: HistoryLookups::new(at),
            window_remaining: ahead,
            base_window,
            arena: Arena::new(),
        }
    }

    /// Returns whether every record so far has been passed to the visitor.
    pub(crate) fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// Counts a record that bypasses the buffer and goes directly to the visitor. The buffer must
    /// be empty.
    pub(crate) fn count_unbuffered(&mut self) {
        assert!(self.is_empty(), "a record must not bypass earlier buffered records");
        self.window_remaining = self.window_remaining.saturating_sub(1);
    }

    /// Buffers a record whose bytes are already available.
    pub(crate) fn push_loaded(&mut self, at: RevisionKey, record: &[u8]) {
        let record = Some(self.arena.keep(record));
        self.records.push(BufferedRecord { at: Some(at), record });
    }

    /// Buffers a record whose version still has to be fetched.
    pub(crate) fn push_unfetched(&mut self, at: RevisionKey) {
        self.unfetched.push((at, self.records.len()));
        self.records.push(BufferedRecord { at: Some(at), record: None });
    }

    /// Buffers a key whose head is newer than the scan's revision.
    pub(crate) fn push_superseded(&mut self, key: &[u8]) {
        self.superseded.push(key, self.records.len());
        self.records.push(BufferedRecord { at: None, record: None });
    }

    /// Returns whether it is time to call [`flush`](Self::flush).
    pub(crate) fn is_full(&self) -> bool {
        self.records.len() >= self.window_remaining.clamp(1, BUFFER_KEYS_MAX)
            || self.superseded.is_full()
    }

    /// Passes all buffered records to the visitor, until it breaks.
    pub(crate) fn flush(
        &mut self,
        visit: &mut dyn FnMut(ScannedRecord<'_>) -> ControlFlow<()>,
    ) -> Result<ControlFlow<()>, Fault> {
        self.fetch()?;
        self.window_remaining = self.window_remaining.saturating_sub(self.records.len());
        if self.window_remaining == 0 {
            self.window_remaining = self.base_window.saturating_mul(2);
            self.base_window = self.window_remaining.min(BUFFER_KEYS_MAX);
        }
        for BufferedRecord { at, record: bytes } in self.records.drain(..) {
            let Some(at) = at else { continue };
            let record = match bytes {
                Some(bytes) => record(REVISIONS, bytes)?,
                None => self.reader.version(at)?,
            };
            if visit(ScannedRecord::from(record)).is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Fetches the missing versions, up to [`BUFFER_BYTES_MAX`].
    fn fetch(&mut self) -> Result<(), Fault> {
        let mut unfetched = core::mem::take(&mut self.unfetched);
        self.superseded.run(self.reader.view, |index, at| {
            self.records[index].at = Some(at);
            unfetched.push((at, index));
        })?;
        unfetched.sort_unstable();
        let mut bytes = 0;
        for run in unfetched
            .chunk_by(|(previous, _), (next, _)| next.main.0 - previous.main.0 <= REVISION_GAP_MAX)
        {
            if bytes >= BUFFER_BYTES_MAX {
                break;
            }
            bytes += if run.len() < RUN_LENGTH_MIN {
                self.fetch_each(run)?
            } else {
                self.fetch_run(run, BUFFER_BYTES_MAX - bytes)?
            };
        }
        // Reuse the allocation for the next window.
        unfetched.clear();
        self.unfetched = unfetched;
        Ok(())
    }

    /// Fetches versions with one lookup each. Returns their total size in bytes.
    fn fetch_each(&mut self, run: &[(RevisionKey, usize)]) -> Result<usize, Fault> {
        let mut bytes = 0;
        for (at, index) in run {
            let mut record = self.reader.version(*at)?.bytes;
            if record.len() < DEDICATED_BYTES_MIN {
                // The engine may return a slice of a large block, which would keep the whole block
                // in memory. So copy small records.
                record = self.arena.keep(&record);
            }
            bytes += record.len();
            self.records[*index].record = Some(record);
        }
        Ok(bytes)
    }

    /// Fetches nearby versions in one scan, which stops after `bytes_max` bytes. Returns their
    /// total size in bytes.
    fn fetch_run(
        &mut self,
        run: &[(RevisionKey, usize)],
        bytes_max: usize,
    ) -> Result<usize, Fault> {
        let first = run[0].0.encode();
        let last = run[run.len() - 1].0.encode();
        let bounds = (Bound::Included(&first[..]), Bound::Included(&last[..]));
        let scan_mode = (Direction::Ascending, Projection::Records);
        let mut rest = run.iter();
        let mut next = rest.next();
        let mut bytes = 0;
        scan(self.reader.view, REVISIONS, bounds, scan_mode, &mut |key, value| {
            let Some((at, index)) = next else { return Ok(Step::Stop) };
            let wanted_key = at.encode();
            if key < &wanted_key[..] {
                return Ok(Step::Seek(wanted_key.to_vec()));
            }
            if key > &wanted_key[..] {
                return Err(missing_version(*at));
            }
            let record = self.arena.keep(StoredVersion::read(value)?.record());
            bytes += record.len();
            self.records[*index].record = Some(record);
            next = rest.next();
            Ok(if bytes >= bytes_max { Step::Stop } else { Step::Next })
        })?;
        // A scan that hit the limit leaves the remaining versions to `flush`. Otherwise it must
        // have found all of them.
        match next {
            Some((at, _)) if bytes < bytes_max => Err(missing_version(*at)),
            Some(_) | None => Ok(bytes),
        }
    }
}

/// Returns the fault for a version that must exist but does not.
pub(crate) fn missing_version(at: RevisionKey) -> Fault {
    corrupt_table(REVISIONS, format_args!("revision {}.{} is missing", at.main, at.sub))
}
