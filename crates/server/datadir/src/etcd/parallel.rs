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

type Record = (Table, Bytes, Bytes);

/// Records, or the fault of their source. An empty chunk follows the last record.
type Chunk = Result<Vec<Record>, Fault>;

/// An engine whose `replace` writes on another thread, while the caller's thread reads the source.
struct ParallelReplace(Arc<dyn Backend>);

/// Makes the engine of this name write on another thread in `replace`. `lsm` does that by itself.
pub(super) fn with_parallel_replace(name: &str, engine: Arc<dyn Backend>) -> Arc<dyn Backend> {
    if name == "lsm" { engine } else { Arc::new(ParallelReplace(engine)) }
}

/// Runs `other` on a new thread with this name, and `own` on this one. Waits for both.
pub(super) fn in_parallel<A: Send, B>(
    name: &str,
    other: impl FnOnce() -> A + Send,
    own: impl FnOnce() -> B,
) -> Result<(A, B), Fault> {
    thread::scope(|scope| {
        let started = thread::Builder::new().name(name.to_owned()).spawn_scoped(scope, other);
        let started = started.map_err(|error| Fault::Io {
            doing: format!("starting the thread {name}"),
            error: error.to_string(),
        })?;
        let result = own();
        Ok((started.join().unwrap_or_else(|cause| panic::resume_unwind(cause)), result))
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
        let mut received = Received { chunks, chunk: Vec::new().into_iter(), has_ended: false };
        let write = move || self.0.replace(&mut received);
        in_parallel("replace", write, move || send(records, &sender))?.0
    }

    fn stats(&self) -> Stats {
        self.0.stats()
    }
}

/// Sends all records. Ends early if the source or the engine fails; the engine returns the fault.
fn send(records: &mut dyn Records, sender: &SyncSender<Chunk>) {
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
struct Received {
    chunks: Receiver<Chunk>,
    chunk: vec::IntoIter<Record>,
    has_ended: bool,
}

impl Records for Received {
    fn next(&mut self) -> Result<Option<Record>, Fault> {
        if self.chunk.as_slice().is_empty() && !self.has_ended {
            // Without the empty chunk, the records are incomplete.
            let chunk = self.chunks.recv().map_err(|error| Fault::Io {
                doing: "receiving the records of the database".to_owned(),
                error: error.to_string(),
            })?;
            self.chunk = chunk?.into_iter();
            self.has_ended = self.chunk.as_slice().is_empty();
        }
        Ok(self.chunk.next())
    }
}
