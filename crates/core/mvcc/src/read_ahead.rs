//! Reading the values that are not stored in the heads, for many keys at a time.

use alloc::vec::Vec;
use core::ops::{Bound, ControlFlow};

use backend::{Direction, Fault, Projection, Step};
use bytes::Bytes;

use crate::arena::{Arena, DEDICATED_BYTES_MIN};
use crate::reader::{Reader, ScannedRecord};
use crate::revision::RevisionKey;
use crate::tables::scan;
use crate::tables::{REVISIONS, StoredVersion, corrupt_table, record};

/// Keys whose versions are read together. Small in tests, so that the limit is reached there.
const BUFFER_KEYS_MAX: usize = if cfg!(test) { 3 } else { 512 };

/// Bytes of versions that are kept until they are passed to the visitor; a single version may
/// exceed it. Versions above the limit are read one by one when it is their turn.
const BUFFER_BYTES_MAX: usize = if cfg!(test) { 1500 } else { 1 << 20 };

/// The largest distance between two revisions for which one scan reads both versions.
const GAP_MAX: i64 = 8;

/// The least number of neighbouring versions for which a scan costs less than reading each one.
const RUN_MIN: usize = if cfg!(test) { 2 } else { 4 };

/// Records that a scan of heads has found and not yet passed to the visitor, because their versions
/// have to be read first. Versions are read in the order of revisions, because versions that were
/// written together are stored together.
pub(crate) struct ReadAheadBuffer<'a> {
    reader: Reader<'a>,
    /// The records, in the order in which the visitor gets them.
    records: Vec<BufferedRecord>,
    /// The versions that are not read yet, each with its index in `held`.
    unfetched: Vec<(RevisionKey, usize)>,
    /// The number of records to collect before the visitor gets any.
    window: usize,
    /// The next value of `wanted`, before it is doubled.
    base_window: usize,
    arena: Arena,
}

struct BufferedRecord {
    at: RevisionKey,
    record: Option<Bytes>,
}

impl<'a> ReadAheadBuffer<'a> {
    /// `ahead` is the number of records that the visitor is expected to read; no more are read in
    /// advance. If the visitor continues, the number doubles each time.
    pub(crate) fn new(reader: Reader<'a>, ahead: usize) -> Self {
        let ahead = ahead.max(1);
        let base_window = ahead.min(BUFFER_KEYS_MAX);
        let (records, unfetched) = (Vec::new(), Vec::new());
        Self { reader, records, unfetched, window: ahead, base_window, arena: Arena::new() }
    }

    /// Whether the visitor has got all records so far.
    pub(crate) fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// Counts a record that the visitor gets directly. This is allowed only if no record waits.
    pub(crate) fn count_unbuffered(&mut self) {
        assert!(self.is_empty(), "records must be passed on in order");
        self.window = self.window.saturating_sub(1);
    }

    /// Adds a record whose bytes are available.
    pub(crate) fn push_loaded(&mut self, at: RevisionKey, record: &[u8]) {
        let record = Some(self.arena.keep(record));
        self.records.push(BufferedRecord { at, record });
    }

    /// Adds a record whose version has to be read.
    pub(crate) fn push_unfetched(&mut self, at: RevisionKey) {
        self.unfetched.push((at, self.records.len()));
        self.records.push(BufferedRecord { at, record: None });
    }

    /// Whether enough records are collected to call [`flush`](Self::flush).
    pub(crate) fn is_full(&self) -> bool {
        self.records.len() >= self.window.clamp(1, BUFFER_KEYS_MAX)
    }

    /// Passes all collected records to the visitor, until it breaks.
    pub(crate) fn flush(
        &mut self,
        visit: &mut dyn FnMut(ScannedRecord<'_>) -> ControlFlow<()>,
    ) -> Result<ControlFlow<()>, Fault> {
        self.fetch()?;
        self.window = self.window.saturating_sub(self.records.len());
        if self.window == 0 {
            self.window = self.base_window.saturating_mul(2);
            self.base_window = self.window.min(BUFFER_KEYS_MAX);
        }
        for BufferedRecord { at, record: bytes } in self.records.drain(..) {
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

    /// Reads the missing versions, as far as [`BUFFER_BYTES_MAX`] allows.
    fn fetch(&mut self) -> Result<(), Fault> {
        let mut unfetched = core::mem::take(&mut self.unfetched);
        unfetched.sort_unstable();
        let mut bytes = 0;
        for run in
            unfetched.chunk_by(|(previous, _), (next, _)| next.main.0 - previous.main.0 <= GAP_MAX)
        {
            if bytes >= BUFFER_BYTES_MAX {
                break;
            }
            bytes += if run.len() < RUN_MIN {
                self.fetch_each(run)?
            } else {
                self.fetch_run(run, BUFFER_BYTES_MAX - bytes)?
            };
        }
        // The next stretch uses the same allocation.
        unfetched.clear();
        self.unfetched = unfetched;
        Ok(())
    }

    /// Reads versions one by one, because they are far apart. Returns their size in bytes.
    fn fetch_each(&mut self, run: &[(RevisionKey, usize)]) -> Result<usize, Fault> {
        let mut bytes = 0;
        for (at, index) in run {
            let mut record = self.reader.version(*at)?.bytes;
            if record.len() < DEDICATED_BYTES_MIN {
                // The engine may return a slice of a large block, which it could not free while the
                // slice exists. So small records are copied.
                record = self.arena.keep(&record);
            }
            bytes += record.len();
            self.records[*index].record = Some(record);
        }
        Ok(bytes)
    }

    /// Reads neighbouring versions in one scan, which stops after `bytes_max` bytes. Returns their
    /// size in bytes.
    fn fetch_run(
        &mut self,
        run: &[(RevisionKey, usize)],
        bytes_max: usize,
    ) -> Result<usize, Fault> {
        let (first, last) = (run[0].0.encode(), run[run.len() - 1].0.encode());
        let bounds = (Bound::Included(&first[..]), Bound::Included(&last[..]));
        let how = (Direction::Ascending, Projection::Records);
        let mut rest = run.iter();
        let mut next = rest.next();
        let mut bytes = 0;
        scan(self.reader.view, REVISIONS, bounds, how, &mut |key, value| {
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
        // A scan that reached the limit leaves out versions, which `show` reads. Any other scan
        // must have found all of them.
        match next {
            Some((at, _)) if bytes < bytes_max => Err(missing_version(*at)),
            Some(_) | None => Ok(bytes),
        }
    }
}

/// The fault for a version that must exist and does not.
pub(crate) fn missing_version(at: RevisionKey) -> Fault {
    corrupt_table(REVISIONS, format_args!("revision {}.{} is missing", at.main, at.sub))
}
