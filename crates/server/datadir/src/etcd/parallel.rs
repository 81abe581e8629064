//! Speeds up loading a database by reading and writing on separate threads.

use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::{mem, panic, thread, vec};

use backend::{Backend, Batch, Fault, Records, Stats, Table, View};
use bytes::Bytes;

/// The size of a chunk of records for the writer thread. At this size, waking the thread costs much
/// less than writing the records.
const CHUNK_BYTES: usize = 256 << 10;
/// The memory that a record needs in addition to its key and value.
const RECORD_OVERHEAD: usize = 128;
/// The maximum number of queued chunks. The queue lets the reader continue while the engine syncs.
const CHUNKS_MAX: usize = 16;

type TableRecord = (Table, Bytes, Bytes);

/// A chunk of records, or the reader's fault. An empty chunk marks the end of the records.
type RecordChunk = Result<Vec<TableRecord>, Fault>;

/// An engine wrapper whose `replace` writes on a new thread, while the calling thread reads.
struct ParallelReplace(Arc<dyn Backend>);

/// Wraps `engine` so that `replace` writes on another thread. The `lsm` engine is not wrapped,
/// because it already does so.
pub(super) fn with_parallel_replace(name: &str, engine: Arc<dyn Backend>) -> Arc<dyn Backend> {
    if name == "lsm" { engine } else { Arc::new(ParallelReplace(engine)) }
}

/// Runs `background` on a new thread called `name`, and `foreground` on the current thread. Waits
/// for both.
pub(super) fn join_parallel<A: Send, B>(
    name: &str,
    background: impl FnOnce() -> A + Send,
    foreground: impl FnOnce() -> B,
) -> Result<(A, B), Fault> {
    thread::scope(|scope| {
        let handle = thread::Builder::new().name(name.to_owned()).spawn_scoped(scope, background);
        let handle = handle.map_err(|error| Fault::Io {
            doing: format!("starting the thread {name}"),
            error: error.to_string(),
        })?;
        let result = foreground();
        Ok((handle.join().unwrap_or_else(|cause| panic::resume_unwind(cause)), result))
    })
}

impl Backend for ParallelReplace {
    fn view(&self) -> Arc<dyn View> {
        self.0.view()
    }

    fn write(&self, batch: Batch) -> Result<(), Fault> {
        self.0.write(batch)
    }

    fn sync(&self) -> Result<(), Fault> {
        self.0.sync()
    }

    fn replace(&self, records: &mut dyn Records) -> Result<(), Fault> {
        let (sender, chunks) = mpsc::sync_channel(CHUNKS_MAX);
        // Each closure owns its end of the channel, so when one returns, the other stops too.
        let mut received =
            ChannelRecords { chunks, chunk: Vec::new().into_iter(), is_finished: false };
        let write = move || self.0.replace(&mut received);
        join_parallel("replace", write, move || send_records(records, &sender))?.0
    }

    fn stats(&self) -> Stats {
        self.0.stats()
    }
}

/// Sends all records in chunks. Stops early if the source or the engine fails. In both cases, the
/// engine's `replace` returns the fault.
fn send_records(records: &mut dyn Records, sender: &SyncSender<RecordChunk>) {
    let mut chunk = Vec::new();
    let mut bytes = 0;
    let end = loop {
        match records.next() {
            Ok(Some(record)) => {
                bytes += RECORD_OVERHEAD + record.1.len() + record.2.len();
                chunk.push(record);
            }
            Ok(None) => break Ok(Vec::new()),
            Err(fault) => break Err(fault),
        }
        if bytes >= CHUNK_BYTES {
            bytes = 0;
            if sender.send(Ok(mem::take(&mut chunk))).is_err() {
                return;
            }
        }
    };
    if chunk.is_empty() || sender.send(Ok(chunk)).is_ok() {
        drop(sender.send(end));
    }
}

/// The records that another thread sends through a channel.
struct ChannelRecords {
    chunks: Receiver<RecordChunk>,
    chunk: vec::IntoIter<TableRecord>,
    is_finished: bool,
}

impl Records for ChannelRecords {
    fn next(&mut self) -> Result<Option<TableRecord>, Fault> {
        if self.chunk.as_slice().is_empty() && !self.is_finished {
            // If the channel closes before the empty final chunk, the records are incomplete.
            let chunk = self.chunks.recv().map_err(|error| Fault::Io {
                doing: "receiving the records of the database".to_owned(),
                error: error.to_string(),
            })?;
            self.chunk = chunk?.into_iter();
            self.is_finished = self.chunk.as_slice().is_empty();
        }
        Ok(self.chunk.next())
    }
}
