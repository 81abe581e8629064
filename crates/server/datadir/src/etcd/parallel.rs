//! Runs the steps of loading a database on several threads.

use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::{mem, panic, thread, vec};

use backend::{Backend, Batch, Fault, Records, Stats, Table, View};
use bytes::Bytes;

/// The size of the records that are passed to the other thread at once. Waking a thread costs much
/// less than writing them.
const CHUNK_BYTES: usize = 256 << 10;
/// The memory that a record needs besides its key and its value.
const RECORD_OVERHEAD: usize = 128;
/// The chunks that wait for the engine. They let the source continue during a sync.
const CHUNKS_MAX: usize = 16;

type TableRecord = (Table, Bytes, Bytes);

/// Records, or the fault of their source. An empty chunk follows the last record.
type RecordChunk = Result<Vec<TableRecord>, Fault>;

/// An engine whose `replace` writes on another thread, while the caller's thread reads the source.
struct ParallelReplace(Arc<dyn Backend>);

/// Makes the engine of this name write on another thread in `replace`. `lsm` does that by itself.
pub(super) fn with_parallel_replace(name: &str, engine: Arc<dyn Backend>) -> Arc<dyn Backend> {
    if name == "lsm" { engine } else { Arc::new(ParallelReplace(engine)) }
}

/// Runs `background` on a new thread with this name, and `foreground` on this one. Waits for both.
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
        // Each side owns its end of the channel, so that the other one stops when it ends.
        let mut received =
            ChannelRecords { chunks, chunk: Vec::new().into_iter(), is_finished: false };
        let write = move || self.0.replace(&mut received);
        join_parallel("replace", write, move || send_records(records, &sender))?.0
    }

    fn stats(&self) -> Stats {
        self.0.stats()
    }
}

/// Sends all records. Ends early if the source or the engine fails; the engine returns the fault.
fn send_records(records: &mut dyn Records, sender: &SyncSender<RecordChunk>) {
    let (mut chunk, mut bytes) = (Vec::new(), 0);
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

/// The records of another thread.
struct ChannelRecords {
    chunks: Receiver<RecordChunk>,
    chunk: vec::IntoIter<TableRecord>,
    is_finished: bool,
}

impl Records for ChannelRecords {
    fn next(&mut self) -> Result<Option<TableRecord>, Fault> {
        if self.chunk.as_slice().is_empty() && !self.is_finished {
            // Without the empty chunk, the records are incomplete.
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
