//! Writes records in ascending order to new files.

use std::sync::Arc;
use std::{fs, io};

use backend::Fault;
use lsm_tree::table::Writer;
use lsm_tree::{Checksum, CompressionType, InternalValue};

use crate::fault;
use crate::file::{File, Folder, Name};

/// The size of the first records of a file, which decide whether it is compressed. The size of the
/// file is also checked after so many bytes.
const SAMPLE_BYTES: usize = 64 << 10;
/// The most records of that sample, because they are written without a rest.
const SAMPLE_RECORDS_MAX: usize = 512;
/// A file is compressed if that saves one in this many bytes. Less is not worth the time of reads.
const SAVED_PART: usize = 4;
/// The size of a block, which a get reads as a whole.
const BLOCK_BYTES: u32 = 4 << 10;
/// A file is synced after so many bytes. A sync of the raft log waits until the disk has written
/// them.
const UNSYNCED_BYTES_MAX: u64 = 1 << 20;
/// The same if there is time. Writing them takes less time than a request.
const UNSYNCED_BYTES_MIN: u64 = 32 << 10;

/// New files. Each has records of one table. Dropping this value removes them.
pub(crate) struct Output<'a> {
    folder: &'a Arc<Folder>,
    /// The size at which a file ends.
    file_bytes: u64,
    /// The keys at which a new file begins, in ascending order.
    cuts: &'a [&'a [u8]],
    /// The table of the last record.
    table: u8,
    /// The first records of a file that is not open yet.
    waiting: Vec<InternalValue>,
    /// The size of the records since the file's size was checked.
    unchecked_bytes: usize,
    open: Option<Open>,
    done: Vec<File>,
    /// Whether there is time to sync in small pieces.
    pub(crate) has_time: bool,
    /// The bytes after which a file is synced otherwise.
    pub(crate) unsynced_bytes_max: u64,
    /// Whether the disk serves no requests, so that only the end of a file needs a sync.
    pub(crate) is_alone: bool,
}

/// The file that is being written.
struct Open {
    writer: Writer,
    /// The same file, because the writer does not offer its size or a sync.
    file: fs::File,
    /// The size at the last check.
    bytes: u64,
    synced_bytes: u64,
    name: Name,
}

impl<'a> Output<'a> {
    pub(crate) fn new(folder: &'a Arc<Folder>, file_bytes: u64, cuts: &'a [&'a [u8]]) -> Self {
        let (waiting, done) = (Vec::new(), Vec::new());
        Self {
            folder,
            file_bytes,
            cuts,
            table: 0,
            waiting,
            unchecked_bytes: 0,
            open: None,
            done,
            has_time: false,
            unsynced_bytes_max: UNSYNCED_BYTES_MAX,
            is_alone: false,
        }
    }

    /// Adds a record, whose key must be above the previous one.
    pub(crate) fn push(&mut self, record: InternalValue) -> Result<(), Fault> {
        let key = &record.key.user_key[..];
        let passed = self.cuts.iter().take_while(|cut| **cut <= key).count();
        if passed > 0 || key[0] != self.table {
            (self.cuts, self.table) = (&self.cuts[passed..], key[0]);
            self.end_file()?;
        }
        self.unchecked_bytes += key.len() + record.value.len();
        match &mut self.open {
            Some(open) => open.writer.write(record).map_err(|error| self.fault(&error))?,
            None => self.waiting.push(record),
        }
        if (self.unchecked_bytes >= SAMPLE_BYTES || self.waiting.len() == SAMPLE_RECORDS_MAX)
            && self.write().map_err(|error| self.fault(&error))? >= self.file_bytes
        {
            self.end_file()?;
        }
        Ok(())
    }

    /// The approximate size of the file that is being written.
    pub(crate) fn open_bytes(&self) -> u64 {
        self.open.as_ref().map_or(0, |open| open.bytes)
    }

    /// Returns the files, which are durable.
    pub(crate) fn finish(mut self) -> Result<Vec<File>, Fault> {
        self.end_file()?;
        Ok(self.done)
    }

    fn end_file(&mut self) -> Result<(), Fault> {
        if !self.waiting.is_empty() {
            self.write().map_err(|error| self.fault(&error))?;
        }
        self.unchecked_bytes = 0;
        if let Some(Open { writer, file, name, .. }) = self.open.take() {
            let checksum = finish(writer, &file, &name).map_err(|error| self.fault(&error))?;
            self.done.push(name.open(checksum, 0)?);
        }
        Ok(())
    }

    /// Writes the waiting records. Returns the size of the file so far.
    fn write(&mut self) -> lsm_tree::Result<u64> {
        let open = match &mut self.open {
            Some(open) => open,
            none => none.insert(Open::new(self.folder.name(), &self.waiting)?),
        };
        self.unchecked_bytes = 0;
        self.waiting.drain(..).try_for_each(|record| open.writer.write(record))?;
        let bytes = open.file.metadata()?.len();
        open.bytes = bytes;
        let unsynced = if self.has_time { UNSYNCED_BYTES_MIN } else { self.unsynced_bytes_max };
        if bytes >= open.synced_bytes + unsynced {
            if self.is_alone {
                begin_writeback(&open.file, open.synced_bytes);
            } else {
                open.file.sync_data()?;
            }
            open.synced_bytes = bytes;
        }
        Ok(bytes)
    }

    fn fault(&self, error: &lsm_tree::Error) -> Fault {
        fault::of_files("writing", &self.folder.files(), &[], error)
    }
}

/// Lets the disk write the file from this offset on, without waiting for it.
pub(crate) fn begin_writeback(file: &fs::File, from: u64) {
    #[cfg(target_os = "linux")]
    {
        // A file system may refuse this advice. The sync at the end reports failed writes.
        let _ = rustix::fs::fadvise(file, from, None, rustix::fs::Advice::DontNeed);
    }
    #[cfg(not(target_os = "linux"))]
    let _ = (file, from);
}

impl Open {
    fn new(name: Name, sample: &[InternalValue]) -> lsm_tree::Result<Self> {
        let writer = Writer::new(name.path(), name.id, 0)?
            .use_data_block_size(BLOCK_BYTES)
            .use_data_block_compression(compression(sample))
            .use_partitioned_index()
            .use_partitioned_filter()
            .use_meta_partition_size(section_bytes(sample));
        let file = fs::File::options().write(true).open(name.path())?;
        Ok(Self { writer, file, bytes: 0, synced_bytes: 0, name })
    }
}

/// Completes a file durably, and returns its checksum.
fn finish(writer: Writer, file: &fs::File, name: &Name) -> lsm_tree::Result<Checksum> {
    match writer.finish() {
        // The writer's last step syncs the directory, which some file systems cannot do. If the
        // error came from an earlier step, this sync fails or the file does not open.
        Err(lsm_tree::Error::Io(error)) if error.kind() == io::ErrorKind::InvalidInput => {
            file.sync_all()?;
            Ok(fault::checksum(&name.path()).map(Checksum::from_raw).ok_or(error)?)
        }
        finished => Ok(finished?.expect("a file begins with its first record").1),
    }
}

/// The size of the sections of index and filter. The last key of each section stays in memory, so a
/// section must have many keys even if they are long.
fn section_bytes(sample: &[InternalValue]) -> u32 {
    const KEYS_MIN: usize = 32;
    let bytes: usize = sample.iter().map(|record| record.key.user_key.len()).sum();
    let bytes = u32::try_from(KEYS_MIN * (bytes / sample.len())).expect("a key has up to 64 KB");
    bytes.max(4 << 10)
}

/// Compresses the values block by block, to find out whether that is worth it. Keys are left out,
/// because a block stores their common beginning only once anyway.
fn compression(sample: &[InternalValue]) -> CompressionType {
    let (mut block, mut bytes, mut saved) = (Vec::new(), 0, 0);
    let mut block_began = 0;
    for record in sample {
        block.extend_from_slice(&record.value);
        bytes += record.key.user_key.len() + record.value.len();
        if bytes - block_began >= BLOCK_BYTES as usize {
            saved += block.len().saturating_sub(lz4_flex::compress(&block).len());
            block.clear();
            block_began = bytes;
        }
    }
    if saved > block_began / SAVED_PART { CompressionType::Lz4 } else { CompressionType::None }
}
