//! Writes sorted records to new SST files, for flushes, merges and bulk loads. Chooses each file's
//! compression, and syncs incrementally so that Raft log fsyncs are not held up.

use std::sync::Arc;
use std::{fs, io};

use backend::Fault;
use lsm_tree::table::Writer;
use lsm_tree::{Checksum, CompressionType, InternalValue};

use crate::fault;
use crate::file::{FileGuard, SstFile, TreeDir};

/// The size of the sample at the start of a file that decides whether it is compressed. The file
/// size is also checked at this interval.
const SAMPLE_BYTES: usize = 64 << 10;
/// The maximum number of records in the sample. The whole sample is written at once, so a throttled
/// job cannot pause in between.
const SAMPLE_RECORDS_MAX: usize = 512;
/// A file is compressed if that saves more than its size divided by this number. A smaller saving
/// is not worth the slower reads.
const SAVINGS_DIVISOR: usize = 4;
/// The data block size. A point lookup reads a whole block.
const BLOCK_BYTES: u32 = 4 << 10;
/// The default number of bytes between syncs of a file. A concurrent Raft log fsync has to wait
/// until the disk has written these bytes.
const UNSYNCED_BYTES_MAX: u64 = 1 << 20;
/// The number of bytes between syncs for work that is not urgent. The disk writes this much in less
/// time than a client request takes.
const UNSYNCED_BYTES_BACKGROUND: u64 = 32 << 10;

/// Writes a sequence of SST files. Each has records from a single table, which is identified by the
/// first byte of a key. Dropping the writer deletes the files.
pub(crate) struct SstWriter<'a> {
    dir: &'a Arc<TreeDir>,
    /// The size at which to start a new file.
    file_bytes: u64,
    /// The remaining keys at which a new file must start, in ascending order.
    split_keys: &'a [&'a [u8]],
    /// The table ID of the last record.
    table: u8,
    /// The first records of the next file, buffered until its compression is chosen.
    sample: Vec<InternalValue>,
    /// The bytes added since the file size was last checked.
    unchecked_bytes: usize,
    current: Option<PartialFile>,
    finished_files: Vec<SstFile>,
    /// Whether to sync every [`UNSYNCED_BYTES_BACKGROUND`], to minimize the impact on requests.
    pub(crate) syncs_often: bool,
    /// The number of bytes between syncs if `syncs_often` is false.
    pub(crate) unsynced_bytes_max: u64,
    /// Whether to sync only at the end of each file, because no requests share the disk.
    pub(crate) defers_sync: bool,
}

/// The file that is being written.
struct PartialFile {
    writer: Writer,
    /// A second handle to the file, because `writer` exposes neither its size nor a sync.
    file: fs::File,
    /// The size at the last check.
    bytes: u64,
    synced_bytes: u64,
    guard: FileGuard,
}

impl<'a> SstWriter<'a> {
    pub(crate) fn new(dir: &'a Arc<TreeDir>, file_bytes: u64, split_keys: &'a [&'a [u8]]) -> Self {
        let sample = Vec::new();
        let finished_files = Vec::new();
        Self {
            dir,
            file_bytes,
            split_keys,
            table: 0,
            sample,
            unchecked_bytes: 0,
            current: None,
            finished_files,
            syncs_often: false,
            unsynced_bytes_max: UNSYNCED_BYTES_MAX,
            defers_sync: false,
        }
    }

    /// Adds a record, whose key must be greater than the previous one.
    pub(crate) fn push(&mut self, record: InternalValue) -> Result<(), Fault> {
        let key = &record.key.user_key[..];
        let passed_split_keys =
            self.split_keys.iter().take_while(|split_key| **split_key <= key).count();
        if passed_split_keys > 0 || key[0] != self.table {
            self.split_keys = &self.split_keys[passed_split_keys..];
            self.table = key[0];
            self.finish_file()?;
        }
        self.unchecked_bytes += key.len() + record.value.len();
        match &mut self.current {
            Some(current) => current.writer.write(record).map_err(|error| self.to_fault(&error))?,
            None => self.sample.push(record),
        }
        if (self.unchecked_bytes >= SAMPLE_BYTES || self.sample.len() == SAMPLE_RECORDS_MAX)
            && self.write_pending().map_err(|error| self.to_fault(&error))? >= self.file_bytes
        {
            self.finish_file()?;
        }
        Ok(())
    }

    /// Returns the approximate size of the file that is being written.
    pub(crate) fn current_file_bytes(&self) -> u64 {
        self.current.as_ref().map_or(0, |current| current.bytes)
    }

    /// Finishes the last file, and returns all files. They are durable.
    pub(crate) fn finish(mut self) -> Result<Vec<SstFile>, Fault> {
        self.finish_file()?;
        Ok(self.finished_files)
    }

    fn finish_file(&mut self) -> Result<(), Fault> {
        if !self.sample.is_empty() {
            self.write_pending().map_err(|error| self.to_fault(&error))?;
        }
        self.unchecked_bytes = 0;
        if let Some(PartialFile { writer, file, guard, .. }) = self.current.take() {
            let checksum =
                finish_writer(writer, &file, &guard).map_err(|error| self.to_fault(&error))?;
            self.finished_files.push(guard.open(checksum, 0)?);
        }
        Ok(())
    }

    /// Creates the file if necessary, writes the buffered sample, and syncs if that is due. Returns
    /// the file's size so far.
    fn write_pending(&mut self) -> lsm_tree::Result<u64> {
        let current = match &mut self.current {
            Some(current) => current,
            none => none.insert(PartialFile::new(self.dir.new_file(), &self.sample)?),
        };
        self.unchecked_bytes = 0;
        self.sample.drain(..).try_for_each(|record| current.writer.write(record))?;
        let bytes = current.file.metadata()?.len();
        current.bytes = bytes;
        let sync_interval =
            if self.syncs_often { UNSYNCED_BYTES_BACKGROUND } else { self.unsynced_bytes_max };
        if bytes >= current.synced_bytes + sync_interval {
            if self.defers_sync {
                start_writeback(&current.file, current.synced_bytes);
            } else {
                current.file.sync_data()?;
            }
            current.synced_bytes = bytes;
        }
        Ok(bytes)
    }

    fn to_fault(&self, error: &lsm_tree::Error) -> Fault {
        fault::from_tree_error("writing", &self.dir.sst_dir(), &[], error)
    }
}

/// Asks the kernel to start writing back the file from offset `from`, without waiting for it.
pub(crate) fn start_writeback(file: &fs::File, from: u64) {
    // A file system may reject this advice. The final sync reports any failed writes.
    let _ = rustix::fs::fadvise(file, from, None, rustix::fs::Advice::DontNeed);
}

impl PartialFile {
    fn new(guard: FileGuard, sample: &[InternalValue]) -> lsm_tree::Result<Self> {
        let writer = Writer::new(guard.path(), guard.id, 0)?
            .use_data_block_size(BLOCK_BYTES)
            .use_data_block_compression(choose_compression(sample))
            .use_partitioned_index()
            .use_partitioned_filter()
            .use_meta_partition_size(partition_bytes(sample));
        let file = fs::File::options().write(true).open(guard.path())?;
        Ok(Self { writer, file, bytes: 0, synced_bytes: 0, guard })
    }
}

/// Completes a file durably, and returns its checksum.
fn finish_writer(writer: Writer, file: &fs::File, guard: &FileGuard) -> lsm_tree::Result<Checksum> {
    match writer.finish() {
        // The writer's last step syncs the directory, and some file systems reject that with
        // `InvalidInput`, although the file is complete. If the error came from an earlier step
        // instead, it still surfaces: either the sync below fails, or the file does not open.
        Err(lsm_tree::Error::Io(error)) if error.kind() == io::ErrorKind::InvalidInput => {
            file.sync_all()?;
            Ok(fault::file_checksum(&guard.path()).map(Checksum::from_raw).ok_or(error)?)
        }
        finished => Ok(finished?.expect("a file is only created for at least one record").1),
    }
}

/// Returns the partition size for the index and the filter. The last key of each partition stays in
/// memory, so a partition must cover many keys even if they are long.
fn partition_bytes(sample: &[InternalValue]) -> u32 {
    const KEYS_MIN: usize = 32;
    let bytes: usize = sample.iter().map(|record| record.key.user_key.len()).sum();
    let bytes =
        u32::try_from(KEYS_MIN * (bytes / sample.len())).expect("keys are at most 64 KB long");
    bytes.max(4 << 10)
}

/// Compresses the sample's values block by block, to find out whether compression pays off. Keys
/// are left out, because blocks already prefix-compress them.
fn choose_compression(sample: &[InternalValue]) -> CompressionType {
    let mut block = Vec::new();
    let mut bytes = 0;
    let mut saved_bytes = 0;
    let mut block_start = 0;
    for record in sample {
        block.extend_from_slice(&record.value);
        bytes += record.key.user_key.len() + record.value.len();
        if bytes - block_start >= BLOCK_BYTES as usize {
            saved_bytes += block.len().saturating_sub(lz4_flex::compress(&block).len());
            block.clear();
            block_start = bytes;
        }
    }
    if saved_bytes > block_start / SAVINGS_DIVISOR {
        CompressionType::Lz4
    } else {
        CompressionType::None
    }
}

#[cfg(test)]
mod tests;
