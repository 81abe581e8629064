//! Streams a member's state as an etcd database (bbolt) file followed by its SHA-256, for the
//! Snapshot RPC.
//!
//! The file begins with meta pages, which contain the root page's position and the file's size.
//! Both are known only after the rest has been written, so the state is read twice: the first pass
//! computes the meta pages, and the second sends the file. Nothing is written to disk, so a
//! download needs no space and leaves nothing behind.

use std::io::{self, Write};
use std::mem;
use std::time::{Duration, Instant};

use bolt::digest::Hasher;
use bolt::{BoltWriter, FileHead};
use scheduler::{Priority, TimeSlicer};
use state::database::{DumpItem, dump};
use state::{Fault, Published};
use tokio::sync::mpsc;
use tracing::info;

use super::pace::Pace;

/// The size of a chunk. Each chunk may cost two thread wake-ups.
const CHUNK_BYTES: usize = 256 << 10;

/// A chunk of a snapshot file. The last chunk is the file's SHA-256.
#[derive(Debug)]
#[non_exhaustive]
pub struct SnapshotChunk {
    /// The chunk's data.
    pub bytes: Vec<u8>,
    /// How many bytes of the file follow, not counting the SHA-256.
    pub remaining_bytes: u64,
    /// The cluster's version; empty if it has none yet.
    pub version: String,
}

/// Sends the applied state `published` as a database file, in chunks. `pace` throttles the reads.
/// This function blocks. The inner error says why the file is incomplete, for example because the
/// receiver was dropped.
///
/// # Errors
///
/// Returns an error if the engine cannot be read.
pub fn send_snapshot_file(
    published: &Published,
    sender: &mpsc::Sender<SnapshotChunk>,
    pace: &Pace,
) -> Result<io::Result<()>, Fault> {
    let started = Instant::now();
    let mut time_slice = TimeSlicer::default();
    let mut write_pass = |out: &mut dyn Write| -> Result<io::Result<FileHead>, Fault> {
        let mut writer = BoltWriter::new(out);
        let dumped = dump(published, &mut |item| match item {
            _ if sender.is_closed() => Err(io::ErrorKind::BrokenPipe.into()),
            DumpItem::BucketStart(name) => writer.bucket(name.as_bytes()),
            DumpItem::Record(key, value) => {
                time_slice.account(pace, key.len() + value.len(), || Priority::Awaited);
                writer.put(key, value)
            }
        })?;
        Ok(dumped.and_then(|()| writer.finish()).map(|(_, meta_pages)| meta_pages))
    };
    let meta_pages = match write_pass(&mut io::sink())? {
        Ok(meta_pages) => meta_pages,
        Err(error) => return Ok(Err(error)),
    };
    let version = published.cluster_version.map(|version| version.to_string()).unwrap_or_default();
    let log_progress = |message: &str, took: Option<Duration>| {
        info!(
            "total-bytes" = meta_pages.size(),
            "size" = go::format_size(meta_pages.size()),
            "took" = took.map(go::format_duration),
            "storage-version" = version,
            "{message}"
        );
    };
    log_progress("sending database snapshot to client", None);
    let buffer = meta_pages.pages();
    let remaining_bytes = meta_pages.size();
    let mut out =
        Chunker { sender, version: &version, buffer, remaining_bytes, hasher: Hasher::new() };
    Ok(write_pass(&mut out)?.and_then(|second_meta_pages| {
        assert_eq!(meta_pages, second_meta_pages, "both passes must produce the same file");
        info!(
            "total-bytes" = meta_pages.size(),
            "checksum-size" = 32,
            "sending database sha256 checksum to client"
        );
        out.finish()?;
        log_progress("successfully sent database snapshot to client", Some(started.elapsed()));
        Ok(())
    }))
}

/// A writer that splits the file into chunks, hashes them, and sends them.
struct Chunker<'a> {
    sender: &'a mpsc::Sender<SnapshotChunk>,
    version: &'a str,
    /// The bytes of the next chunk.
    buffer: Vec<u8>,
    /// The number of file bytes that have not been sent yet.
    remaining_bytes: u64,
    hasher: Hasher,
}

impl Chunker<'_> {
    fn finish(mut self) -> io::Result<()> {
        self.flush()?;
        let digest = mem::replace(&mut self.hasher, Hasher::new()).finish();
        self.send(digest.to_vec())
    }

    fn send(&self, buffer: Vec<u8>) -> io::Result<()> {
        let chunk = SnapshotChunk {
            remaining_bytes: self.remaining_bytes,
            bytes: buffer,
            version: self.version.to_owned(),
        };
        self.sender.blocking_send(chunk).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

impl Write for Chunker<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.buffer.len() >= CHUNK_BYTES {
            self.flush()?;
        }
        let accepted = bytes.len().min(CHUNK_BYTES - self.buffer.len());
        self.buffer.extend_from_slice(&bytes[..accepted]);
        Ok(accepted)
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let buffer = mem::replace(&mut self.buffer, Vec::with_capacity(CHUNK_BYTES));
        self.hasher.update(&buffer);
        self.remaining_bytes -= buffer.len() as u64;
        self.send(buffer)
    }
}
