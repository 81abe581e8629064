//! Encodes a snapshot for an etcd member of a mixed cluster. The snapshot is a bbolt database file
//! without a checksum.
//!
//! The file's meta pages come first, but contain its size. The state is therefore read twice: the
//! first pass computes the meta pages, and the second sends the file. Nothing is written to disk.

use std::io::{self, BufWriter, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::{Builder, JoinHandle};

use bolt::{BoltWriter, FileHead};
use bytes::Bytes;
use consensus::Body;
use hosting::panic_message;
use machine_etcd::marker;
use node::frame;
use prost::Message;
use proto::raftpb;
use state::Published;
use state::database::{DumpItem, dump_for_etcd};
use state::mixed::write_store;
use tokio::sync::watch;
use transport::{ETCD_SNAPSHOT, Source, UnreadableSnapshot};
use units::NodeId;

use crate::error::StopReason;
use crate::shutdown::Shutdown;

/// The maximum size of a chunk. At this size, the message overhead per record is small.
const CHUNK_BYTES: usize = 256 << 10;

/// The maximum number of chunks queued for the transport. With two, disk and network I/O overlap.
const CHUNKS_MAX: usize = 2;

/// Converts the node's snapshot header into etcd's format, and returns it with a source for the
/// database file. This function reads only the v2 store; the rest of the state is read when the
/// source is polled.
pub(crate) fn snapshot_for_etcd(
    (from, to): (NodeId, NodeId),
    header: &Bytes,
    state: Arc<Published>,
    shutdown: &Shutdown,
) -> Result<(Bytes, Box<dyn Source>), UnreadableSnapshot> {
    let (message, _) = frame::decode(from, to, header).map_err(unreadable)?;
    // The marker is Raft's snapshot metadata: the last applied entry and the membership.
    if !matches!(&message.body, Body::Snapshot { marker: sent } if *sent == marker(&state)) {
        return Err(unreadable("its header belongs to another state"));
    }
    // A frame is a version byte followed by etcd's `raftpb.Message`.
    let mut message = raftpb::Message::decode(header.slice(1..)).map_err(unreadable)?;
    let v2 = state.v2_content().map_err(unreadable)?;
    let v2_store = write_store(&state.members, state.cluster_version, &v2);
    message.snapshot.get_or_insert_default().data = Some(v2_store.into());
    let header = [ETCD_SNAPSHOT, &message.encode_to_vec()].concat();
    let dump =
        DatabaseDump { state, stop_reason: shutdown.watch_reason(), is_abandoned: Arc::default() };
    Ok((header.into(), Box::new(DatabaseFileSource { unstarted: Some(dump), running: None })))
}

/// Yields the chunks of the database file. A thread produces them, because a dump cannot be
/// suspended and resumed.
struct DatabaseFileSource {
    /// The dump, until the first chunk is requested.
    unstarted: Option<DatabaseDump>,
    /// The dump's thread, from the first requested chunk until the thread is joined.
    running: Option<DumpThread>,
}

struct DumpThread {
    chunks: Receiver<Bytes>,
    thread: JoinHandle<io::Result<()>>,
    is_abandoned: Arc<AtomicBool>,
}

/// Writes a state as a database file.
struct DatabaseDump {
    state: Arc<Published>,
    stop_reason: watch::Receiver<Option<StopReason>>,
    is_abandoned: Arc<AtomicBool>,
}

impl Source for DatabaseFileSource {
    fn next(&mut self) -> Result<Option<Bytes>, UnreadableSnapshot> {
        if let Some(dump) = self.unstarted.take() {
            self.running = Some(dump.spawn().map_err(unreadable)?);
        }
        if let Some(chunk) = self.running.as_ref().and_then(|running| running.chunks.recv().ok()) {
            return Ok(Some(chunk));
        }
        // Only the thread's result shows whether the file is complete.
        self.running.take().map_or(Ok(()), DumpThread::join).map(|()| None)
    }
}

impl Drop for DatabaseFileSource {
    fn drop(&mut self) {
        // Wait for the thread, because the state that it reads keeps the engine open. The transfer
        // is over, so the result is not needed.
        drop(self.running.take().map(DumpThread::join));
    }
}

impl DumpThread {
    /// Cancels the dump at its next record if it is still running, and waits for the thread.
    fn join(self) -> Result<(), UnreadableSnapshot> {
        self.is_abandoned.store(true, Ordering::Relaxed);
        drop(self.chunks);
        let written = self.thread.join().map_err(|panic| unreadable(panic_message(&*panic)))?;
        written.map_err(unreadable)
    }
}

impl DatabaseDump {
    fn spawn(self) -> io::Result<DumpThread> {
        let (sender, chunks) = sync_channel(CHUNKS_MAX);
        let is_abandoned = Arc::clone(&self.is_abandoned);
        let thread = Builder::new().name("snapshot".into()).spawn(move || self.send(sender))?;
        Ok(DumpThread { chunks, thread, is_abandoned })
    }

    fn send(&self, sender: SyncSender<Bytes>) -> io::Result<()> {
        let meta_pages = self.write_pages(&mut io::sink())?;
        let mut out = BufWriter::with_capacity(CHUNK_BYTES, ChunkSender(sender));
        out.write_all(&meta_pages.pages())?;
        let second_meta_pages = self.write_pages(&mut out)?;
        assert_eq!(meta_pages, second_meta_pages, "both passes must produce the same file");
        Ok(())
    }

    /// Writes and flushes all pages that follow the meta pages, and returns the meta pages.
    fn write_pages(&self, out: &mut dyn Write) -> io::Result<FileHead> {
        let mut writer = BoltWriter::new(out);
        let is_cancelled =
            || self.is_abandoned.load(Ordering::Relaxed) || self.stop_reason.borrow().is_some();
        let dumped = dump_for_etcd(&self.state, &mut |item| match item {
            _ if is_cancelled() => Err(io::Error::other("the transfer has ended")),
            DumpItem::BucketStart(name) => writer.bucket(name.as_bytes()),
            DumpItem::Record(key, value) => writer.put(key, value),
        });
        dumped.map_err(io::Error::other)??;
        Ok(writer.finish()?.1)
    }
}

/// Sends each write as a chunk.
struct ChunkSender(SyncSender<Bytes>);

impl Write for ChunkSender {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = bytes.len().min(CHUNK_BYTES);
        let sent = self.0.send(Bytes::copy_from_slice(&bytes[..count]));
        sent.map(|()| count).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn unreadable(error: impl ToString) -> UnreadableSnapshot {
    UnreadableSnapshot(error.to_string())
}
