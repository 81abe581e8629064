//! A storage engine that keeps all data in memory, and appends each batch to a journal file (see
//! `journal.rs`).
//!
//! It is simple, and suitable for small amounts of data. A batch is durable after a sync; a crash
//! loses batches only from the end of the journal. Startup replays the whole journal. If the
//! journal is several times larger than the data, a sync rewrites it; `defragment` always rewrites
//! it. Writes block during a rewrite.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::path::Path;
use std::sync::Arc;

use backend::{
    Backend, Batch, Direction, Fault, MemBackend, MemDisk, Operation, Projection, Records, Stats,
    Step, Table, View,
};
use bytes::{Buf, BufMut, Bytes};
use parking_lot::Mutex;
use server::EnginePart;

use crate::journal::Journal;

/// The component that the `--backend` flag selects.
pub(crate) struct Part;

/// An in-memory storage engine that a journal file makes durable.
pub struct JournalEngine {
    memory: MemBackend,
    journal: Mutex<Writing>,
    /// Serializes syncs, so that an older sync cannot overwrite the journal's mark (its synced
    /// length) after a newer one.
    syncing: Mutex<()>,
}

/// The state that writers share.
struct Writing {
    journal: Journal,
    /// The IDs of all tables that have been written.
    tables: BTreeSet<u8>,
}

/// A sync only rewrites a journal that is larger than this. Smaller ones are not worth the work.
const JOURNAL_BYTES_MIN: u64 = 8 << 20;

/// A sync rewrites the journal if it is larger than the data by this factor.
const GARBAGE_FACTOR: u64 = 4;

/// The number of records per batch in a rewritten journal.
const REWRITTEN_BATCH: usize = 256;

impl EnginePart for Part {
    fn open(&self, directory: &Path) -> Result<Arc<dyn Backend>, Fault> {
        Ok(Arc::new(JournalEngine::open(directory)?))
    }
}

impl JournalEngine {
    /// Opens the engine in the directory, or creates an empty one.
    ///
    /// # Errors
    ///
    /// Fails if the directory contains other files, is in use, or is damaged.
    pub fn open(directory: &Path) -> Result<Self, Fault> {
        let (journal, records) = Journal::open(directory)?;
        let memory = MemBackend::open(&MemDisk::new())?;
        let mut writing = Writing { journal, tables: BTreeSet::new() };
        for record in records {
            let batch = decode(record).ok_or_else(|| Fault::Corrupt {
                file: directory.display().to_string(),
                what: "a batch cannot be read".to_owned(),
            })?;
            writing.note(&batch);
            memory.write(batch)?;
            memory.sync()?;
        }
        Ok(Self { memory, journal: Mutex::new(writing), syncing: Mutex::new(()) })
    }
}

impl Backend for JournalEngine {
    fn view(&self) -> Arc<dyn View> {
        self.memory.view()
    }

    fn write(&self, batch: Batch) -> Result<(), Fault> {
        if batch.is_empty() {
            return Ok(());
        }
        let mut writing = self.journal.lock();
        writing.journal.append(&encode(batch.operations()))?;
        writing.note(&batch);
        self.memory.write(batch)?;
        // The journal provides durability. This sync only updates the state of the memory engine.
        self.memory.sync()
    }

    fn sync(&self) -> Result<(), Fault> {
        let _one = self.syncing.lock();
        let mut writing = self.journal.lock();
        let live = self.memory.stats().live_bytes;
        let bytes = writing.journal.bytes();
        if bytes > JOURNAL_BYTES_MIN && bytes > live.saturating_mul(GARBAGE_FACTOR) {
            let view = self.memory.view();
            return writing.rewrite(&*view);
        }
        let written = writing.journal.written()?;
        let directory = writing.journal.directory().to_path_buf();
        drop(writing);
        Ok(written.sync(&directory)?)
    }

    fn replace(&self, records: &mut dyn Records) -> Result<(), Fault> {
        let _one = self.syncing.lock();
        let fresh = MemBackend::open(&MemDisk::new())?;
        let mut tables = BTreeSet::new();
        fresh.replace(&mut Noting { records, tables: &mut tables })?;
        let mut writing = self.journal.lock();
        writing.tables.extend(tables);
        let view = fresh.view();
        writing.rewrite(&*view)?;
        let mut again = Copied::new(&*view, &writing.tables)?;
        self.memory.replace(&mut again)
    }

    /// Rewrites the journal. Writes block until the rewrite is finished.
    fn defragment(&self) -> Result<(), Fault> {
        let _one = self.syncing.lock();
        let mut writing = self.journal.lock();
        let view = self.memory.view();
        writing.rewrite(&*view)
    }

    fn stats(&self) -> Stats {
        let bytes = self.journal.lock().journal.bytes();
        let memory = self.memory.stats();
        Stats { disk_bytes: bytes, live_bytes: memory.live_bytes.min(bytes), ..memory }
    }
}

impl Writing {
    fn note(&mut self, batch: &Batch) {
        self.tables.extend(batch.operations().iter().map(|(table, _)| table.id));
    }

    /// Replaces the journal with one that contains only the records of the view.
    fn rewrite(&mut self, view: &dyn View) -> Result<(), Fault> {
        let mut content = Copied::new(view, &self.tables)?;
        self.journal.rewrite(&mut || {
            let mut batch = Vec::new();
            while batch.len() < REWRITTEN_BATCH
                && let Some((table, key, value)) = content.next()?
            {
                batch.push((table, Operation::Put { key, value }));
            }
            Ok((!batch.is_empty()).then(|| encode(&batch)))
        })
    }
}

/// Wraps a record stream, and collects the table IDs of the records that are read from it.
struct Noting<'a> {
    records: &'a mut dyn Records,
    tables: &'a mut BTreeSet<u8>,
}

impl Records for Noting<'_> {
    fn next(&mut self) -> Result<Option<(Table, Bytes, Bytes)>, Fault> {
        let record = self.records.next()?;
        self.tables.extend(record.iter().map(|(table, ..)| table.id));
        Ok(record)
    }
}

/// A copy of all records of a view.
struct Copied(std::vec::IntoIter<(Table, Bytes, Bytes)>);

impl Copied {
    fn new(view: &dyn View, tables: &BTreeSet<u8>) -> Result<Self, Fault> {
        let mut records = Vec::new();
        for id in tables {
            let table = named(*id);
            let all = (Bound::Unbounded, Bound::Unbounded);
            view.scan(table, all, Direction::Ascending, Projection::Records, &mut |key, value| {
                let key = Bytes::copy_from_slice(key);
                let value = Bytes::copy_from_slice(value);
                records.push((table, key, value));
                Step::Next
            })?;
        }
        Ok(Self(records.into_iter()))
    }
}

impl Records for Copied {
    fn next(&mut self) -> Result<Option<(Table, Bytes, Bytes)>, Fault> {
        Ok(self.0.next())
    }
}

const PUT: u8 = 0;
const DELETE: u8 = 1;
const DELETE_RANGE: u8 = 2;
const DELETE_FROM: u8 = 3;

/// Encodes a batch. Each operation consists of its kind, its table ID, and one or two
/// length-prefixed byte strings.
fn encode(operations: &[(Table, Operation)]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (table, operation) in operations {
        let (kind, first, second) = match operation {
            Operation::Put { key, value } => (PUT, key, Some(value)),
            Operation::Delete { key } => (DELETE, key, None),
            Operation::DeleteRange { start, end: Some(end) } => (DELETE_RANGE, start, Some(end)),
            Operation::DeleteRange { start, end: None } => (DELETE_FROM, start, None),
        };
        bytes.put_u8(kind);
        bytes.put_u8(table.id);
        for text in [Some(first), second].into_iter().flatten() {
            bytes.put_u32(
                u32::try_from(text.len()).expect("keys and values are smaller than 4 GiB"),
            );
            bytes.put_slice(text);
        }
    }
    bytes
}

/// Returns the table with this ID. The name is a placeholder, because the journal does not store
/// table names.
fn named(id: u8) -> Table {
    Table { id, name: "a table" }
}

/// Decodes a batch. Returns `None` if the bytes are invalid.
fn decode(mut bytes: Bytes) -> Option<Batch> {
    fn text(bytes: &mut Bytes) -> Option<Bytes> {
        let length = bytes.try_get_u32().ok()? as usize;
        (length <= bytes.len()).then(|| bytes.split_to(length))
    }
    let mut batch = Batch::new();
    while bytes.has_remaining() {
        let kind = bytes.try_get_u8().ok()?;
        let table = named(bytes.try_get_u8().ok()?);
        let first = text(&mut bytes)?;
        match kind {
            PUT => batch.put(table, first, text(&mut bytes)?),
            DELETE => batch.delete(table, first),
            DELETE_RANGE => batch.delete_range(table, first, Some(text(&mut bytes)?)),
            DELETE_FROM => batch.delete_range(table, first, None),
            _ => return None,
        }
    }
    Some(batch)
}
