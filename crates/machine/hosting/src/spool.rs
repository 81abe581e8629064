//! The spool: a directory that stages a snapshot received from a peer, until the Raft node installs
//! or discards it.
//!
//! A [`SpoolTicket`] identifies the staged snapshot. Its file is called `<ticket>.spool` when it is
//! received, and is renamed to `<index>.installing` while the storage engine loads it. A snapshot
//! from an etcd member arrives in etcd's format, and goes through a [`SpoolConversion`] first.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::path::{Path, PathBuf};
use std::time::Instant;

use backend::{Records, Table};
use bytes::{Buf, Bytes};
use metrics::Histogram;
use node::SpoolTicket;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use transport::{Source, UnreadableSnapshot};
use units::Index;

use crate::snapshot_format::{BlockEncoder, SnapshotBlockReader, SnapshotDecoder};

/// The extension of a received snapshot's file. If such a file exists at startup, the member
/// stopped before installing it, and the file is removed.
const RECEIVED_EXTENSION: &str = "spool";

/// The extension of the file while the snapshot is being installed. The file's stem is the
/// snapshot's index. If such a file exists at startup, the engine may contain the snapshot although
/// the log does not record it.
const INSTALLING_EXTENSION: &str = "installing";

/// The directory for the files of a [`SpoolConversion`]. If it exists at startup, the member
/// stopped during the conversion, and the directory is removed.
const CONVERSION_DIR: &str = "converting";

/// A file is synced after every this many bytes, so that its final fsync cannot outlast the
/// sender's timeout.
const UNSYNCED_BYTES_MAX: u64 = 16 << 20;

/// A directory with at most one received snapshot, which may be incomplete.
#[derive(Debug)]
pub struct Spool {
    directory: PathBuf,
    bytes_max: u64,
    state: Mutex<SpoolState>,
    /// Records the fsync duration of received snapshots.
    sync_histogram: Option<Histogram>,
}

#[derive(Debug, Default)]
struct SpoolState {
    /// The number of the most recently issued ticket.
    last_ticket: u64,
    /// The snapshot in the directory. No other one is accepted until it is installed or discarded,
    /// so that its file is not removed while it is being read.
    current: Option<SpoolTicket>,
    /// The snapshot's index, while it is being installed.
    installing: Option<Index>,
    /// Dropped when the snapshot is installed or discarded, which completes [`Spool::released`].
    on_release: Option<oneshot::Sender<()>>,
}

/// A snapshot that arrives in another format, and is converted to records. The spool accepts no
/// other snapshot meanwhile. Dropping an unfinished conversion removes all of its files.
#[derive(Debug)]
pub struct SpoolConversion<'a> {
    spool: &'a Spool,
    ticket: SpoolTicket,
    /// The size of the unconverted file. It is removed before the engine loads the snapshot, so its
    /// space counts as available for the engine's copy.
    original_bytes: u64,
    is_finished: bool,
}

impl Spool {
    /// Opens the spool in this directory, which is created if it is missing, and removes leftover
    /// received snapshots. If an installation was interrupted, its file is kept, and its index is
    /// returned.
    ///
    /// # Errors
    ///
    /// Fails if the directory cannot be created or cleaned up.
    pub fn open(directory: PathBuf, bytes_max: u64) -> io::Result<(Self, Option<Index>)> {
        fs::create_dir_all(&directory)?;
        remove_directory(&directory.join(CONVERSION_DIR))?;
        let mut installing = None;
        for entry in fs::read_dir(&directory)? {
            let path = entry?.path();
            let extension = path.extension().and_then(OsStr::to_str);
            let stem = path.file_stem().and_then(OsStr::to_str);
            match (extension, stem.and_then(|stem| stem.parse().ok())) {
                (Some(RECEIVED_EXTENSION), _) => fs::remove_file(path)?,
                (Some(INSTALLING_EXTENSION), Some(index)) => installing = Some(Index(index)),
                // Not one of the spool's files.
                _ => {}
            }
        }
        let state = Mutex::new(SpoolState { installing, ..SpoolState::default() });
        Ok((Self { directory, bytes_max, state, sync_histogram: None }, installing))
    }

    /// Records the fsync duration of each received snapshot in this histogram.
    #[must_use]
    pub fn with_sync_histogram(self, sync_histogram: Histogram) -> Self {
        Self { sync_histogram: Some(sync_histogram), ..self }
    }

    /// Returns the histogram set by [`with_sync_histogram`](Self::with_sync_histogram).
    pub fn sync_histogram(&self) -> Option<&Histogram> {
        self.sync_histogram.as_ref()
    }

    /// Receives, verifies and stores a snapshot, so that the node is only notified of snapshots
    /// that can be installed. `free_bytes` returns how many bytes can be written before disk space
    /// is low.
    ///
    /// # Errors
    ///
    /// Fails if the spool is occupied, if the snapshot is damaged, incomplete or too large, if it
    /// cannot be written, or if the disk cannot fit both the file and its copy in the engine. The
    /// partial file is removed.
    pub fn receive(
        &self,
        source: &mut dyn Source,
        free_bytes: &dyn Fn() -> u64,
    ) -> Result<SpoolTicket, UnreadableSnapshot> {
        let ticket = self.acquire().map_err(|error| UnreadableSnapshot(error.to_string()))?;
        match self.write_snapshot(ticket, source, free_bytes) {
            Ok(()) => Ok(ticket),
            Err(error) => {
                self.discard(ticket);
                Err(UnreadableSnapshot(error.to_string()))
            }
        }
    }

    /// Reserves the spool for a snapshot whose content the caller stores elsewhere. Its file is
    /// empty, and only serves to record the installation.
    ///
    /// # Errors
    ///
    /// Fails if the spool is occupied, or if the file cannot be created.
    pub fn reserve(&self) -> io::Result<SpoolTicket> {
        let ticket = self.acquire()?;
        let created = File::create_new(self.received_path(ticket)).map(BufWriter::new);
        created.and_then(|file| self.persist(file)).inspect_err(|_| self.discard(ticket))?;
        Ok(ticket)
    }

    /// Starts receiving a snapshot in another format.
    ///
    /// # Errors
    ///
    /// Fails if the spool is occupied, or if the conversion directory cannot be created.
    pub fn begin_conversion(&self) -> io::Result<SpoolConversion<'_>> {
        let ticket = self.acquire()?;
        let conversion =
            SpoolConversion { spool: self, ticket, original_bytes: 0, is_finished: false };
        remove_directory(&conversion.directory())?;
        fs::create_dir(conversion.directory())?;
        Ok(conversion)
    }

    /// Returns a future that completes when this snapshot is installed or discarded. Only one such
    /// future may exist per snapshot.
    pub fn released(&self, ticket: SpoolTicket) -> impl Future<Output = ()> + use<> {
        let (sender, released) = oneshot::channel::<()>();
        let mut state = self.state.lock();
        if state.current == Some(ticket) {
            state.on_release = Some(sender);
        }
        // Nothing is ever sent: dropping the sender completes the future.
        async move { _ = released.await }
    }

    /// Starts installing a received snapshot that ends at the log index `index`, and returns its
    /// records. The start of the installation is durably recorded before this returns.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be renamed or opened.
    pub fn install(
        &self,
        ticket: SpoolTicket,
        index: Index,
        tables: &'static [Table],
    ) -> io::Result<SnapshotDecoder<BufReader<File>>> {
        let path = self.installing_path(index);
        fs::rename(self.received_path(ticket), &path)?;
        self.sync_directory()?;
        // Sync the parent too, because `open` may have just created the spool directory. If a crash
        // lost the directory, the file would be lost with it.
        self.directory.parent().map_or(Ok(()), home::fsync_dir)?;
        self.state.lock().installing = Some(index);
        let file = File::open(&path)?;
        Ok(SnapshotDecoder::new(path.display().to_string(), BufReader::new(file), tables))
    }

    /// Removes the file of the installed snapshot. The snapshot must already be durable in the
    /// engine and the log.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be removed.
    pub fn finish_install(&self) -> io::Result<()> {
        let mut state = self.state.lock();
        if let Some(index) = state.installing.take() {
            fs::remove_file(self.installing_path(index))?;
            state.current = None;
            state.on_release = None;
        }
        Ok(())
    }

    /// Removes a received snapshot that is not needed. If the removal fails, the file is removed at
    /// the next startup.
    pub fn discard(&self, ticket: SpoolTicket) {
        drop(fs::remove_file(self.received_path(ticket)));
        let mut state = self.state.lock();
        if state.current == Some(ticket) {
            state.current = None;
            state.on_release = None;
        }
    }

    /// Claims the spool for a new snapshot, or fails if it is occupied. The mutex is not held
    /// during the transfer, which may take minutes.
    fn acquire(&self) -> io::Result<SpoolTicket> {
        let mut state = self.state.lock();
        if state.current.is_some() {
            return Err(io::Error::other("another snapshot is stored here"));
        }
        state.last_ticket += 1;
        let ticket = SpoolTicket(state.last_ticket);
        state.current = Some(ticket);
        Ok(ticket)
    }

    /// Copies a snapshot from `source` to its file while verifying it, and makes the file durable.
    fn write_snapshot(
        &self,
        ticket: SpoolTicket,
        source: &mut dyn Source,
        free_bytes: &dyn Fn() -> u64,
    ) -> io::Result<()> {
        let copy = LimitedFile::create(&self.received_path(ticket), self.bytes_max, free_bytes)?;
        let mut blocks =
            SnapshotBlockReader::new(TeeReader { source: ChunkReader::new(source), copy });
        while blocks.next()?.is_some() {}
        let mut tee = blocks.into_inner();
        // The transport confirms that a snapshot is complete only when it is read to its end.
        if tee.read(&mut [0])? > 0 {
            return Err(io::Error::other("there is data after the snapshot's end"));
        }
        self.persist(tee.copy.file)
    }

    /// Makes the file of a received snapshot durable.
    fn persist(&self, file: BufWriter<File>) -> io::Result<()> {
        let file = file.into_inner()?;
        let start = Instant::now();
        file.sync_all()?;
        if let Some(sync_histogram) = &self.sync_histogram {
            sync_histogram.took(start.elapsed());
        }
        self.sync_directory()
    }

    /// Syncs the directory. Opening it first reports the error if it cannot be opened, in which
    /// case `fsync_dir` would silently skip it.
    fn sync_directory(&self) -> io::Result<()> {
        File::open(&self.directory)?;
        home::fsync_dir(&self.directory)
    }

    fn received_path(&self, ticket: SpoolTicket) -> PathBuf {
        self.directory.join(format!("{}.{RECEIVED_EXTENSION}", ticket.0))
    }

    fn installing_path(&self, index: Index) -> PathBuf {
        self.directory.join(format!("{index}.{INSTALLING_EXTENSION}"))
    }
}

impl SpoolConversion<'_> {
    /// Returns the directory for the original file and for the conversion's temporary files.
    #[must_use]
    pub fn directory(&self) -> PathBuf {
        self.spool.directory.join(CONVERSION_DIR)
    }

    /// Stores the snapshot in its original format, and returns the file's path. `free_bytes`
    /// returns how many bytes can be written before disk space is low.
    ///
    /// # Errors
    ///
    /// Fails if the snapshot is incomplete or too large, if it cannot be written, or if the disk
    /// cannot fit both the file and the converted records.
    pub fn store_original(
        &mut self,
        source: &mut dyn Source,
        free_bytes: &dyn Fn() -> u64,
    ) -> io::Result<PathBuf> {
        let path = self.directory().join("original");
        let mut file = LimitedFile::create(&path, self.spool.bytes_max, free_bytes)?;
        while let Some(chunk) = source.next().map_err(|error| io::Error::other(error.0))? {
            file.append(&chunk)?;
        }
        self.original_bytes = file.written;
        file.file.flush()?;
        Ok(path)
    }

    /// Durably stores the converted records.
    ///
    /// # Errors
    ///
    /// Fails if the records cannot be read or written, if they are too large, or if the disk cannot
    /// fit both the file and its copy in the engine.
    pub fn store_records(
        &self,
        records: &mut dyn Records,
        free_bytes: &dyn Fn() -> u64,
    ) -> io::Result<()> {
        // Count the original file's space as free, unless the disk is already low on space.
        let free_bytes = || match free_bytes() {
            0 => 0,
            bytes => bytes.saturating_add(self.original_bytes),
        };
        let path = self.spool.received_path(self.ticket);
        let mut file = LimitedFile::create(&path, self.spool.bytes_max, &free_bytes)?;
        let mut encoder = BlockEncoder::default();
        while let Some(chunk) = encoder.next_chunk(records).map_err(io::Error::other)? {
            file.append(&chunk)?;
        }
        self.spool.persist(file.file)
    }

    /// Removes the [directory](Self::directory), and returns the snapshot's ticket. The snapshot
    /// then behaves like a [received](Spool::receive) one.
    ///
    /// # Errors
    ///
    /// Fails if no records were stored, or if the directory cannot be removed.
    pub fn finish(mut self) -> io::Result<SpoolTicket> {
        fs::metadata(self.spool.received_path(self.ticket))?;
        remove_directory(&self.directory())?;
        self.is_finished = true;
        Ok(self.ticket)
    }
}

impl Drop for SpoolConversion<'_> {
    fn drop(&mut self) {
        if !self.is_finished {
            // If this fails, the next conversion or the next startup removes the directory.
            drop(remove_directory(&self.directory()));
            self.spool.discard(self.ticket);
        }
    }
}

/// Removes a directory and its contents. A missing directory is not an error.
fn remove_directory(path: &Path) -> io::Result<()> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// Adapts a [`Source`] of chunks to [`Read`].
pub struct ChunkReader<'a> {
    source: &'a mut dyn Source,
    chunk: Bytes,
}

impl<'a> ChunkReader<'a> {
    /// Creates a reader that starts at the source's next chunk.
    pub fn new(source: &'a mut dyn Source) -> Self {
        Self { source, chunk: Bytes::new() }
    }
}

impl Read for ChunkReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() {
            match self.source.next().map_err(|error| io::Error::other(error.0))? {
                Some(chunk) => self.chunk = chunk,
                None => return Ok(0),
            }
        }
        let count = buffer.len().min(self.chunk.len());
        self.chunk.copy_to_slice(&mut buffer[..count]);
        Ok(count)
    }
}

/// A reader that copies everything that it reads to a file.
struct TeeReader<'a> {
    source: ChunkReader<'a>,
    copy: LimitedFile<'a>,
}

impl Read for TeeReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.source.read(buffer)?;
        self.copy.append(&buffer[..count])?;
        Ok(count)
    }
}

/// A new file whose size is limited by a maximum and by the free disk space.
struct LimitedFile<'a> {
    file: BufWriter<File>,
    written: u64,
    bytes_max: u64,
    free_bytes: &'a dyn Fn() -> u64,
}

impl<'a> LimitedFile<'a> {
    fn create(path: &Path, bytes_max: u64, free_bytes: &'a dyn Fn() -> u64) -> io::Result<Self> {
        Ok(Self {
            file: BufWriter::new(File::create_new(path)?),
            written: 0,
            bytes_max,
            free_bytes,
        })
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.written += bytes.len() as u64;
        if self.written > self.bytes_max {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        // The engine will store its own copy of the records, so the remaining free space must be at
        // least the size of this file.
        if self.written > (self.free_bytes)() {
            return Err(io::ErrorKind::StorageFull.into());
        }
        // Sync whenever this write crosses a multiple of `UNSYNCED_BYTES_MAX`.
        if self.written % UNSYNCED_BYTES_MAX < bytes.len() as u64 {
            self.file.get_ref().sync_data()?;
        }
        self.file.write_all(bytes)
    }
}

#[cfg(test)]
mod tests;
