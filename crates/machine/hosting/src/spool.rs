//! Stores received snapshots until the node installs or discards them.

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

use crate::snapshot_format::{BlockEncoder, SnapshotBlocks, SnapshotDecoder};

/// The extension of a received snapshot's file. If there is one at a start, the member ended before
/// it installed the snapshot. The file is then removed.
const RECEIVED_EXTENSION: &str = "spool";

/// The extension of the file while the snapshot is installed. The file's name is the snapshot's
/// index. If there is one at a start, the engine may hold the snapshot while the log does not know
/// of it.
const INSTALLING_EXTENSION: &str = "installing";

/// The directory for the files of a [`SpoolConversion`]. If there is one at a start, the member
/// ended during the conversion. The directory is then removed.
const CONVERSION_DIR: &str = "converting";

/// A file is synced after so many bytes, or its last sync could outlast the sender's timeout.
const UNSYNCED_BYTES_MAX: u64 = 16 << 20;

/// A directory with at most one received snapshot, which may be incomplete.
#[derive(Debug)]
pub struct Spool {
    directory: PathBuf,
    bytes_max: u64,
    state: Mutex<SpoolState>,
    /// How long it took to make received snapshots durable.
    sync_histogram: Option<Histogram>,
}

#[derive(Debug, Default)]
struct SpoolState {
    last_ticket: u64,
    /// The snapshot in the directory. No other one is accepted until it is installed or discarded,
    /// so that its file is not removed while it is read.
    current: Option<SpoolTicket>,
    /// The snapshot's index, while it is installed.
    installing: Option<Index>,
    /// Is dropped when the snapshot is installed or discarded.
    on_release: Option<oneshot::Sender<()>>,
}

/// A snapshot that arrives in another format, and is stored as records. The spool accepts no other
/// snapshot meanwhile. Dropping this removes all files that were written for the snapshot.
#[derive(Debug)]
pub struct SpoolConversion<'a> {
    spool: &'a Spool,
    ticket: SpoolTicket,
    /// The size of the original. Its space is free again before the engine needs any.
    original_bytes: u64,
    is_finished: bool,
}

impl Spool {
    /// Opens the spool in this directory, and creates the directory if it is missing. Removes all
    /// received snapshots. If the installation of a snapshot was interrupted, its file stays, and
    /// this returns its index.
    ///
    /// # Errors
    ///
    /// When the directory cannot be created or emptied.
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
                // The spool has not written this file.
                _ => {}
            }
        }
        let state = Mutex::new(SpoolState { installing, ..SpoolState::default() });
        Ok((Self { directory, bytes_max, state, sync_histogram: None }, installing))
    }

    /// Records in the histogram how long it takes to make received snapshots durable.
    #[must_use]
    pub fn with_sync_histogram(self, sync_histogram: Histogram) -> Self {
        Self { sync_histogram: Some(sync_histogram), ..self }
    }

    /// The histogram of [`with_sync_histogram`](Self::with_sync_histogram).
    pub fn sync_histogram(&self) -> Option<&Histogram> {
        self.sync_histogram.as_ref()
    }

    /// Receives a snapshot, checks it and stores it, so that the node only learns of snapshots that
    /// can be installed. `free_bytes` returns how many bytes can be written before space is low.
    ///
    /// # Errors
    ///
    /// When another snapshot is stored, when this one is damaged, incomplete or too large, when it
    /// cannot be written, or when the disk has no room for it and for its copy in the engine. Its
    /// file is removed then.
    pub fn receive(
        &self,
        source: &mut dyn Source,
        free_bytes: &dyn Fn() -> u64,
    ) -> Result<SpoolTicket, UnreadableSnapshot> {
        let ticket = self.acquire().map_err(|error| UnreadableSnapshot(error.to_string()))?;
        match self.write(ticket, source, free_bytes) {
            Ok(()) => Ok(ticket),
            Err(error) => {
                self.discard(ticket);
                Err(UnreadableSnapshot(error.to_string()))
            }
        }
    }

    /// Takes the place of a snapshot whose content the caller stores elsewhere. Its file is empty,
    /// and only records the installation.
    ///
    /// # Errors
    ///
    /// When another snapshot is stored, or when the file cannot be created.
    pub fn reserve(&self) -> io::Result<SpoolTicket> {
        let ticket = self.acquire()?;
        let created = File::create_new(self.received_path(ticket)).map(BufWriter::new);
        created.and_then(|file| self.persist(file)).inspect_err(|_| self.discard(ticket))?;
        Ok(ticket)
    }

    /// Begins to receive a snapshot in another format.
    ///
    /// # Errors
    ///
    /// When another snapshot is stored, or when the directory of the conversion cannot be created.
    pub fn begin_conversion(&self) -> io::Result<SpoolConversion<'_>> {
        let ticket = self.acquire()?;
        let conversion =
            SpoolConversion { spool: self, ticket, original_bytes: 0, is_finished: false };
        remove_directory(&conversion.directory())?;
        fs::create_dir(conversion.directory())?;
        Ok(conversion)
    }

    /// Returns a future that ends when this snapshot is installed or discarded. Only one such
    /// future may exist for a snapshot.
    pub fn released(&self, ticket: SpoolTicket) -> impl Future<Output = ()> + use<> {
        let (sender, released) = oneshot::channel::<()>();
        let mut state = self.state.lock();
        if state.current == Some(ticket) {
            state.on_release = Some(sender);
        }
        // Nothing is sent: the channel closes.
        async move { _ = released.await }
    }

    /// Begins to install a received snapshot, and returns its records. That the installation has
    /// begun is durable when this returns.
    ///
    /// # Errors
    ///
    /// When the file cannot be renamed or opened.
    pub fn install(
        &self,
        ticket: SpoolTicket,
        index: Index,
        tables: &'static [Table],
    ) -> io::Result<SnapshotDecoder<BufReader<File>>> {
        let path = self.installing_path(index);
        fs::rename(self.received_path(ticket), &path)?;
        self.sync_directory()?;
        // `open` may have created the directory. If a crash loses its name, the file is lost, too.
        self.directory.parent().map_or(Ok(()), home::fsync_dir)?;
        self.state.lock().installing = Some(index);
        let file = File::open(&path)?;
        Ok(SnapshotDecoder::new(path.display().to_string(), BufReader::new(file), tables))
    }

    /// Removes the snapshot that was installed. It must be durable in the engine and the log.
    ///
    /// # Errors
    ///
    /// When the file cannot be removed.
    pub fn finish_install(&self) -> io::Result<()> {
        let mut state = self.state.lock();
        if let Some(index) = state.installing.take() {
            fs::remove_file(self.installing_path(index))?;
            (state.current, state.on_release) = (None, None);
        }
        Ok(())
    }

    /// Removes a received snapshot that is not needed. A file that cannot be removed now is removed
    /// at the next start.
    pub fn discard(&self, ticket: SpoolTicket) {
        drop(fs::remove_file(self.received_path(ticket)));
        let mut state = self.state.lock();
        if state.current == Some(ticket) {
            (state.current, state.on_release) = (None, None);
        }
    }

    /// Keeps other snapshots out. The lock is not held meanwhile, because a snapshot may take
    /// minutes to arrive.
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

    fn write(
        &self,
        ticket: SpoolTicket,
        source: &mut dyn Source,
        free_bytes: &dyn Fn() -> u64,
    ) -> io::Result<()> {
        let copy = LimitedFile::create(&self.received_path(ticket), self.bytes_max, free_bytes)?;
        let mut blocks = SnapshotBlocks::new(TeeReader { source: ChunkReader::new(source), copy });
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

    /// Makes the names of files durable. `fsync_dir` would skip a directory that it cannot open.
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
    /// A directory for the original and for other files that the conversion needs.
    #[must_use]
    pub fn directory(&self) -> PathBuf {
        self.spool.directory.join(CONVERSION_DIR)
    }

    /// Stores the snapshot as it arrives, and returns the path of its file. `free_bytes` returns how
    /// many bytes can be written before space is low.
    ///
    /// # Errors
    ///
    /// When the snapshot is incomplete or too large, when it cannot be written, or when the disk
    /// has no room for it and for its records.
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

    /// Durably stores the records that the original was converted to.
    ///
    /// # Errors
    ///
    /// When the records cannot be read or written, when they are too large, or when the disk has no
    /// room for them and for their copy in the engine.
    pub fn store_records(
        &self,
        records: &mut dyn Records,
        free_bytes: &dyn Fn() -> u64,
    ) -> io::Result<()> {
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

    /// Removes the [directory](Self::directory), and returns the snapshot, which is then like a
    /// [received](Spool::receive) one.
    ///
    /// # Errors
    ///
    /// When no records were stored, or when the directory cannot be removed.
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
            // If this fails, the next conversion or the next start removes the directory.
            drop(remove_directory(&self.directory()));
            self.spool.discard(self.ticket);
        }
    }
}

fn remove_directory(path: &Path) -> io::Result<()> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Reads a source's chunks as a stream of bytes.
pub struct ChunkReader<'a> {
    source: &'a mut dyn Source,
    chunk: Bytes,
}

impl<'a> ChunkReader<'a> {
    /// Reads from the source's next chunk on.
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

/// Copies everything that is read to a file.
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

/// A new file that may only grow up to a limit, and while the disk has room.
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
        // The disk fills up while the file is written. The room that is left must be enough to
        // store the same records once more.
        if self.written > (self.free_bytes)() {
            return Err(io::ErrorKind::StorageFull.into());
        }
        if self.written % UNSYNCED_BYTES_MAX < bytes.len() as u64 {
            self.file.get_ref().sync_data()?;
        }
        self.file.write_all(bytes)
    }
}

#[cfg(test)]
mod tests;
