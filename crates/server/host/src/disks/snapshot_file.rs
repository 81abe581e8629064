//! Writes a state as a database file of etcd, followed by its SHA-256.
//!
//! The file begins with the position of its root and with its size, which are known only at its
//! end. The state is therefore read twice. Nothing is written to the disk, so a download needs no
//! space and leaves nothing behind.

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

/// Bytes of the file in one chunk. Each chunk may cost the wake-up of two threads.
const CHUNK_BYTES: usize = 256 << 10;

/// The next bytes of a snapshot file. The last chunk is the file's SHA-256.
#[derive(Debug)]
#[non_exhaustive]
pub struct SnapshotChunk {
    /// The bytes.
    pub bytes: Vec<u8>,
    /// How many bytes of the file follow, without the SHA-256.
    pub remaining_bytes: u64,
    /// The cluster's version; empty if it has none yet.
    pub version: String,
}

/// Sends the file of a state in chunks, on a thread that may block. The inner error says why the
/// file is incomplete, for example because the receiver was dropped.
///
/// # Errors
///
/// A fault of the engine.
pub fn send_snapshot_file(
    published: &Published,
    sender: &mpsc::Sender<SnapshotChunk>,
    pace: &Pace,
) -> Result<io::Result<()>, Fault> {
    let (began, mut time_slice) = (Instant::now(), TimeSlicer::default());
    let mut write_pass = |out: &mut dyn Write| -> Result<io::Result<FileHead>, Fault> {
        let mut writer = BoltWriter::new(out);
        let dumped = dump(published, &mut |item| match item {
            _ if sender.is_closed() => Err(io::ErrorKind::BrokenPipe.into()),
            DumpItem::BucketRecords(name) => writer.bucket(name.as_bytes()),
            DumpItem::Record(key, value) => {
                time_slice.account(pace, key.len() + value.len(), || Priority::Awaited);
                writer.put(key, value)
            }
        })?;
        Ok(dumped.and_then(|()| writer.finish()).map(|(_, head)| head))
    };
    let head = match write_pass(&mut io::sink())? {
        Ok(head) => head,
        Err(error) => return Ok(Err(error)),
    };
    let version = published.cluster_version.map(|version| version.to_string()).unwrap_or_default();
    let log_progress = |message: &str, took: Option<Duration>| {
        info!(
            "total-bytes" = head.size(),
            "size" = go::format_size(head.size()),
            "took" = took.map(go::format_duration),
            "storage-version" = version,
            "{message}"
        );
    };
    log_progress("sending database snapshot to client", None);
    let (buffer, remaining) = (head.pages(), head.size());
    let mut out = Chunker { sender, version: &version, buffer, remaining, hasher: Hasher::new() };
    Ok(write_pass(&mut out)?.and_then(|second_head| {
        assert_eq!(head, second_head, "a view does not change");
        info!(
            "total-bytes" = head.size(),
            "checksum-size" = 32,
            "sending database sha256 checksum to client"
        );
        out.finish()?;
        log_progress("successfully sent database snapshot to client", Some(began.elapsed()));
        Ok(())
    }))
}

/// Cuts the bytes of the file into chunks.
struct Chunker<'a> {
    sender: &'a mpsc::Sender<SnapshotChunk>,
    version: &'a str,
    /// The bytes of the next chunk.
    buffer: Vec<u8>,
    /// The bytes of the file that are not sent yet.
    remaining: u64,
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
            remaining_bytes: self.remaining,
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
        self.remaining -= buffer.len() as u64;
        self.send(buffer)
    }
}
