//! Stores received snapshots until the node installs or discards them.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::path::PathBuf;
use std::time::Instant;

use backend::Table;
use bytes::{Buf, Bytes};
use metrics::Histogram;
use node::SpoolTicket;
use parking_lot::Mutex;
use transport::{Source, UnreadableSnapshot};
use units::Index;

use crate::content::{Blocks, Import};

/// The extension of a received snapshot's file. If there is one at a start, the member ended before
/// it installed the snapshot. The file is then removed.
const RECEIVED: &str = "spool";

/// The extension of the file while the snapshot is installed. The file's name is the snapshot's
/// index. If there is one at a start, the engine may hold the snapshot while the log does not know
/// of it.
const INSTALLING: &str = "installing";

/// A directory with at most one received snapshot, which may be incomplete.
#[derive(Debug)]
pub struct Spool {
    folder: PathBuf,
    bytes_max: u64,
    state: Mutex<SpoolState>,
    /// How long it took to make received snapshots durable.
    syncs: Option<Histogram>,
}

#[derive(Debug, Default)]
struct SpoolState {
    next: u64,
    /// The snapshot in the directory. No other one is accepted until it is installed or discarded,
    /// so that its file is not removed while it is read.
    held: Option<SpoolTicket>,
    /// The snapshot's index, while it is installed.
    installing: Option<Index>,
}

impl Spool {
    /// Opens the spool in this directory, and creates the directory if it is missing. Removes all
    /// received snapshots. If the installation of a snapshot was interrupted, its file stays, and
    /// this returns its index.
    ///
    /// # Errors
    ///
    /// When the directory cannot be created or emptied.
    pub fn open(folder: PathBuf, bytes_max: u64) -> io::Result<(Self, Option<Index>)> {
        fs::create_dir_all(&folder)?;
        let mut installing = None;
        for entry in fs::read_dir(&folder)? {
            let path = entry?.path();
            let extension = path.extension().and_then(OsStr::to_str);
            let stem = path.file_stem().and_then(OsStr::to_str);
            match (extension, stem.and_then(|stem| stem.parse().ok())) {
                (Some(RECEIVED), _) => fs::remove_file(path)?,
                (Some(INSTALLING), Some(index)) => installing = Some(Index(index)),
                // The spool has not written this file.
                _ => {}
            }
        }
        let state = Mutex::new(SpoolState { next: 0, held: None, installing });
        Ok((Self { folder, bytes_max, state, syncs: None }, installing))
    }

    /// Records in the histogram how long it takes to make received snapshots durable.
    #[must_use]
    pub fn measured(self, syncs: Histogram) -> Self {
        Self { syncs: Some(syncs), ..self }
    }

    /// The histogram of [`measured`](Self::measured).
    pub fn syncs(&self) -> Option<&Histogram> {
        self.syncs.as_ref()
    }

    /// Receives a snapshot, checks it and stores it, so that the node only learns of snapshots that
    /// can be installed. `spare` returns how many bytes can be written before space is low.
    ///
    /// # Errors
    ///
    /// When another snapshot is stored, when this one is damaged, incomplete or too large, when it
    /// cannot be written, or when the disk has no room for it and for its copy in the engine. Its
    /// file is removed then.
    pub fn receive(
        &self,
        source: &mut dyn Source,
        spare: &dyn Fn() -> u64,
    ) -> Result<SpoolTicket, UnreadableSnapshot> {
        // The lock is held only for this block, because a snapshot may take minutes to arrive.
        // `held` keeps other snapshots out meanwhile.
        let spool = {
            let mut state = self.state.lock();
            if state.held.is_some() {
                return Err(UnreadableSnapshot("another snapshot is stored here".into()));
            }
            state.next += 1;
            let spool = SpoolTicket(state.next);
            state.held = Some(spool);
            spool
        };
        match self.write(spool, source, spare) {
            Ok(()) => Ok(spool),
            Err(error) => {
                self.discard(spool);
                Err(UnreadableSnapshot(error.to_string()))
            }
        }
    }

    /// Begins to install a received snapshot, and returns its records. That the installation has
    /// begun is durable when this returns.
    ///
    /// # Errors
    ///
    /// When the file cannot be renamed or opened.
    pub fn install(
        &self,
        spool: SpoolTicket,
        index: Index,
        tables: &'static [Table],
    ) -> io::Result<Import<BufReader<File>>> {
        let path = self.installing(index);
        fs::rename(self.received(spool), &path)?;
        self.sync()?;
        // `open` may have created the directory. If a crash loses its name, the file is lost, too.
        self.folder.parent().map_or(Ok(()), home::sync_names)?;
        self.state.lock().installing = Some(index);
        let file = File::open(&path)?;
        Ok(Import::new(path.display().to_string(), BufReader::new(file), tables))
    }

    /// Removes the snapshot that was installed. It must be durable in the engine and the log.
    ///
    /// # Errors
    ///
    /// When the file cannot be removed.
    pub fn installed(&self) -> io::Result<()> {
        let mut state = self.state.lock();
        if let Some(index) = state.installing.take() {
            fs::remove_file(self.installing(index))?;
            state.held = None;
        }
        Ok(())
    }

    /// Removes a received snapshot that is not needed. A file that cannot be removed now is removed
    /// at the next start.
    pub fn discard(&self, spool: SpoolTicket) {
        drop(fs::remove_file(self.received(spool)));
        self.state.lock().held.take_if(|held| *held == spool);
    }

    fn write(
        &self,
        spool: SpoolTicket,
        source: &mut dyn Source,
        spare: &dyn Fn() -> u64,
    ) -> io::Result<()> {
        let file = File::create_new(self.received(spool))?;
        let copied = Copied {
            source: Chunks::new(source),
            copy: BufWriter::new(file),
            copied: 0,
            bytes_max: self.bytes_max,
            spare,
        };
        let mut blocks = Blocks::new(copied);
        while blocks.next()?.is_some() {}
        let mut copied = blocks.into_inner();
        // The transport confirms that a snapshot is complete only when it is read to its end.
        if copied.read(&mut [0])? > 0 {
            return Err(io::Error::other("there is data after the snapshot's end"));
        }
        let file = copied.copy.into_inner().map_err(|error| error.into_error())?;
        let began = Instant::now();
        file.sync_all()?;
        if let Some(syncs) = &self.syncs {
            syncs.took(began.elapsed());
        }
        self.sync()
    }

    /// Makes the names of files durable. `sync_names` would skip a directory that it cannot open.
    fn sync(&self) -> io::Result<()> {
        File::open(&self.folder)?;
        home::sync_names(&self.folder)
    }

    fn received(&self, spool: SpoolTicket) -> PathBuf {
        self.folder.join(format!("{}.{RECEIVED}", spool.0))
    }

    fn installing(&self, index: Index) -> PathBuf {
        self.folder.join(format!("{index}.{INSTALLING}"))
    }
}

/// Reads a source's chunks as a stream of bytes.
pub struct Chunks<'a> {
    source: &'a mut dyn Source,
    chunk: Bytes,
}

impl<'a> Chunks<'a> {
    /// Reads from the source's next chunk on.
    pub fn new(source: &'a mut dyn Source) -> Self {
        Self { source, chunk: Bytes::new() }
    }
}

impl Read for Chunks<'_> {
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
struct Copied<'a> {
    source: Chunks<'a>,
    copy: BufWriter<File>,
    copied: u64,
    bytes_max: u64,
    spare: &'a dyn Fn() -> u64,
}

impl Read for Copied<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.source.read(buffer)?;
        self.copied += count as u64;
        if self.copied > self.bytes_max {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        // The disk fills up while the copy is written. The room that is left must be enough for the
        // engine, which stores the same records once more.
        if self.copied > (self.spare)() {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.copy.write_all(&buffer[..count])?;
        Ok(count)
    }
}

#[cfg(test)]
mod tests;
