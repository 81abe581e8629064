//! Iterates over the data blocks of one SST file (a `Table` in `lsm-tree`) by following its block
//! index. Long scans read ahead and bypass the block cache.

use std::fs::File;
use std::os::unix::fs::FileExt;

use backend::Direction;
use lsm_tree::table::block::BlockType;
use lsm_tree::table::{Block, BlockHandle, IndexBlock};
use lsm_tree::{Error, GlobalTableId, Result, SeqNo, Table, TreeId};

use super::block::DecodedBlock;
use crate::file::SstFile;
use crate::value::ShortReads;

/// The maximum number of index entries to read in one batch. Each batch starts with a search for
/// the previous position, which costs as much as reading about ten entries.
const INDEX_BATCH_LEN_MAX: usize = 32;
/// The size of the first batch of index entries. Short scans need only a few.
const INDEX_BATCH_LEN_MIN: usize = 2;
/// The maximum read-ahead of a long scan. A system call costs as much as copying a block, and this
/// many bytes stay in the CPU cache.
const BUFFER_BYTES_MAX: u64 = 64 << 10;
/// The minimum number of blocks for which read-ahead pays off. The buffer costs a copy of each
/// block, and a block that straddles its end is read twice.
const BUFFER_BLOCKS_MIN: u64 = 4;

/// An iterator over the data blocks of a file.
pub(super) struct BlockIter<'a> {
    loader: BlockLoader<'a>,
    direction: Direction,
    top_index: IndexCursor,
    /// The current index partition, if the index is partitioned. `top_index` then lists the
    /// partitions.
    partition: Option<IndexCursor>,
    is_partitioned: bool,
}

impl<'a> BlockIter<'a> {
    /// Starts at the first block that may contain `from` or a key beyond it. If `from` is `None`,
    /// covers the whole file.
    pub(super) fn open(
        table: &'a SstFile,
        tree_id: TreeId,
        direction: Direction,
        from: Option<&[u8]>,
    ) -> Result<Self> {
        let id = (tree_id, table.id()).into();
        let buffer = BlockReadBuffer::default();
        let mut loader = BlockLoader { table, id, file: None, fills_cache: true, buffer };
        // `tli` is the top-level index.
        let is_partitioned = table.regions.index.is_some();
        let index = match table.partition_list().get() {
            Some(block) => block.clone(),
            None => loader.load(table.regions.tli, BlockType::Index)?,
        };
        if is_partitioned {
            table.partition_list().get_or_init(|| index.clone());
        }
        let index = IndexBlock::new(index);
        let top_index = IndexCursor::new(index, direction, from);
        let mut this = Self { loader, direction, top_index, partition: None, is_partitioned };
        if is_partitioned {
            this.next_partition(from)?;
        }
        Ok(this)
    }

    /// Decodes the next block into `decoded`. Returns `false` if there is none.
    pub(super) fn next(&mut self, decoded: &mut DecodedBlock) -> Result<bool> {
        let handle = loop {
            let cursor = if self.is_partitioned {
                self.partition.as_mut()
            } else {
                Some(&mut self.top_index)
            };
            let Some(cursor) = cursor else { return Ok(false) };
            if let Some(handle) = cursor.next(self.direction) {
                self.loader.buffer.read_ahead_end = cursor.pending.first().map_or(0, end_offset);
                break handle;
            }
            if !self.is_partitioned {
                return Ok(false);
            }
            self.next_partition(None)?;
        };
        let block = self.loader.load(handle, BlockType::Data)?;
        decoded.decode(block, self.loader.table.global_seqno());
        Ok(true)
    }

    pub(super) fn stop_caching(&mut self) {
        self.loader.fills_cache = false;
    }

    fn next_partition(&mut self, from: Option<&[u8]>) -> Result<()> {
        self.partition = match self.top_index.next(self.direction) {
            Some(handle) => {
                let index = IndexBlock::new(self.loader.load(handle, BlockType::Index)?);
                Some(IndexCursor::new(index, self.direction, from))
            }
            None => None,
        };
        Ok(())
    }
}

/// Loads a file's blocks from the block cache or from disk.
struct BlockLoader<'a> {
    table: &'a Table,
    id: GlobalTableId,
    /// Opened on the first cache miss.
    file: Option<File>,
    /// Whether blocks that are read from the file are added to the cache.
    fills_cache: bool,
    buffer: BlockReadBuffer,
}

impl BlockLoader<'_> {
    fn load(&mut self, handle: BlockHandle, kind: BlockType) -> Result<Block> {
        let cache = &self.table.cache;
        if let Some(block) = cache.get_block(self.id, handle.offset()) {
            return Ok(block);
        }
        let file = match &mut self.file {
            Some(file) => file,
            none => none.insert(File::open(&*self.table.path)?),
        };
        let metadata = &self.table.metadata;
        let compression = match kind {
            BlockType::Data => metadata.data_block_compression,
            _ => metadata.index_block_compression,
        };
        let is_buffered = !self.fills_cache && kind == BlockType::Data;
        let block = if is_buffered && let Some(bytes) = self.buffer.read(file, &handle)? {
            Block::from_reader(&mut ShortReads(bytes), compression)?
        } else {
            Block::from_file(file, handle, compression)?
        };
        let actual_kind = block.header.block_type;
        if actual_kind != kind {
            return Err(Error::InvalidTag(("BlockType", actual_kind.into())));
        }
        if self.fills_cache {
            cache.insert_block(self.id, handle.offset(), block.clone());
        }
        Ok(block)
    }
}

/// Adjacent blocks that were read with one system call.
#[derive(Default)]
struct BlockReadBuffer {
    bytes: Vec<u8>,
    /// The file offset of `bytes`.
    offset: u64,
    /// The end offset of the blocks that the scan expects to need.
    read_ahead_end: u64,
}

impl BlockReadBuffer {
    /// Returns the bytes of a block, refilling the buffer if necessary. Returns `None` if
    /// read-ahead is not worthwhile, because too few blocks follow.
    fn read(&mut self, file: &File, handle: &BlockHandle) -> Result<Option<&[u8]>> {
        let start = *handle.offset();
        let end = end_offset(handle);
        let to_usize =
            |bytes: u64| usize::try_from(bytes).expect("a buffer offset fits into a `usize`");
        if start < self.offset || end > self.offset + self.bytes.len() as u64 {
            let read_bytes = self.read_ahead_end.saturating_sub(start).min(BUFFER_BYTES_MAX);
            if read_bytes < BUFFER_BLOCKS_MIN * (end - start) {
                return Ok(None);
            }
            self.bytes.resize(to_usize(read_bytes), 0);
            self.offset = start;
            file.read_exact_at(&mut self.bytes, start).inspect_err(|_| self.bytes.clear())?;
        }
        Ok(Some(&self.bytes[to_usize(start - self.offset)..to_usize(end - self.offset)]))
    }
}

fn end_offset(handle: &BlockHandle) -> u64 {
    *handle.offset() + u64::from(handle.size())
}

/// An iterator over the entries of an index block.
struct IndexCursor {
    index: IndexBlock,
    /// Entries that were read ahead and not yet returned, in reverse order.
    pending: Vec<BlockHandle>,
    /// The number of entries to read in the next batch.
    batch_len: usize,
    /// The end key and the offset of the last entry that was read. The offset is needed because
    /// several blocks may end with the same key.
    resume_after: Option<(Vec<u8>, u64)>,
}

impl IndexCursor {
    fn new(index: IndexBlock, direction: Direction, from: Option<&[u8]>) -> Self {
        let mut this =
            Self { index, pending: Vec::new(), batch_len: INDEX_BATCH_LEN_MIN, resume_after: None };
        this.read_ahead(direction, from, None);
        this
    }

    fn next(&mut self, direction: Direction) -> Option<BlockHandle> {
        if self.pending.is_empty()
            && let Some((key, offset)) = self.resume_after.take()
        {
            self.read_ahead(direction, Some(&key), Some(offset));
        }
        self.pending.pop()
    }

    /// Reads the next batch of entries. Starts with the first block that may contain `from` and
    /// lies beyond `after_offset`.
    fn read_ahead(&mut self, direction: Direction, from: Option<&[u8]>, after_offset: Option<u64>) {
        let data = self.index.as_slice();
        let mut entries = self.index.iter();
        let is_found = from.is_none_or(|key| match direction {
            Direction::Ascending => entries.seek(key, SeqNo::MAX),
            Direction::Descending => entries.seek_upper(key, 0),
        });
        while is_found && self.pending.len() < self.batch_len {
            let entry = match direction {
                Direction::Ascending => entries.next(),
                Direction::Descending => entries.next_back(),
            };
            let Some(entry) = entry else { break };
            let is_past = after_offset.is_none_or(|after_offset| match direction {
                Direction::Ascending => *entry.offset > after_offset,
                Direction::Descending => *entry.offset < after_offset,
            });
            if is_past {
                self.pending.push(BlockHandle::new(entry.offset, entry.size));
                if self.pending.len() == self.batch_len {
                    let end = &data[entry.end_key.0..entry.end_key.1];
                    self.resume_after = Some((end.to_vec(), *entry.offset));
                }
            }
        }
        self.pending.reverse();
        self.batch_len = (2 * self.batch_len).min(INDEX_BATCH_LEN_MAX);
    }
}

#[cfg(test)]
mod tests {
    use lsm_tree::{InternalValue, ValueType};

    use super::*;
    use crate::sst_writer::SstWriter;
    use crate::tree::tests::tree_setup;

    /// Reads all values of a file as a long scan does, with read-ahead.
    fn read_values(table: &SstFile, tree_id: TreeId) -> Result<Vec<Vec<u8>>> {
        let mut blocks = BlockIter::open(table, tree_id, Direction::Ascending, None)?;
        blocks.stop_caching();
        let mut block = DecodedBlock::default();
        let mut values = Vec::new();
        while blocks.next(&mut block)? {
            values.extend((0..block.len()).filter_map(|at| block.record(at).value.map(Vec::from)));
        }
        assert!(!blocks.loader.buffer.bytes.is_empty(), "the scan has not used its buffer");
        Ok(values)
    }

    #[test]
    fn a_top_level_index_that_exceeds_the_cache_is_read_only_once() {
        let temp_dir = tempfile::tempdir().expect("the temporary directory should be created");
        let (dir, _) = tree_setup(temp_dir.path(), u64::MAX, || u64::MAX);
        std::fs::create_dir_all(dir.sst_dir()).expect("the SST directory should be created");
        let mut output = SstWriter::new(&dir, u64::MAX, &[]);
        // The short keys choose small partitions, so each long key gets one of its own.
        for number in 0_u32..1_200 {
            let key = number.to_be_bytes().repeat(if number < 1_000 { 1 } else { 2_000 });
            let record = InternalValue::from_components(key, "value", 0, ValueType::Value);
            output.push(record).expect("the write should succeed");
        }
        let table = &output.finish().expect("the write should succeed")[0];
        let index = table.regions.tli;
        assert!(index.size() > 1 << 20, "the index fits into the cache");
        let open = || BlockIter::open(table, dir.tree_id, Direction::Ascending, None).map(drop);
        open().expect("the file should be readable");
        let file = File::options().write(true).open(&*table.path).expect("the file should open");
        file.write_all_at(&[0; 64], *index.offset()).expect("the index should be overwritten");
        open().expect("the index should not be read again");
    }

    #[test]
    fn a_long_scan_reads_blocks_of_all_sizes_and_detects_corruption() {
        let temp_dir = tempfile::tempdir().expect("the temporary directory should be created");
        let (dir, _) = tree_setup(temp_dir.path(), u64::MAX, || u64::MAX);
        std::fs::create_dir_all(dir.sst_dir()).expect("the SST directory should be created");
        let mut rng = fastrand::Rng::with_seed(1);
        // The first file is compressed, and the second one is not.
        for highest_byte in [0, u8::MAX] {
            let mut value = |at| -> Vec<u8> {
                let length = rng.usize(..if at % 50 == 49 { 150_000 } else { 6_000 });
                (0..length).map(|_| rng.u8(..=highest_byte)).collect()
            };
            let values: Vec<_> = (0..600).map(&mut value).collect();
            let mut output = SstWriter::new(&dir, u64::MAX, &[]);
            for (key, value) in (0_u32..).map(u32::to_be_bytes).zip(&values) {
                let record = InternalValue::from_components(key, &value[..], 0, ValueType::Value);
                output.push(record).expect("the write should succeed");
            }
            let table = &output.finish().expect("the write should succeed")[0];
            assert!(
                read_values(table, dir.tree_id).expect("the file should be readable") == values
            );

            let intact = std::fs::read(&*table.path).expect("the file should be readable");
            let file = File::options()
                .write(true)
                .open(&*table.path)
                .expect("the file should be writable");
            for at in (0..20).map(|_| rng.usize(..intact.len() / 2)) {
                file.write_all_at(&[!intact[at]], at as u64).expect("the byte should be flipped");
                assert!(read_values(table, dir.tree_id).is_err(), "byte {at}");
                file.write_all_at(&[intact[at]], at as u64).expect("the byte should be restored");
            }
            file.set_len(intact.len() as u64 / 2).expect("the file should be truncated");
            assert!(read_values(table, dir.tree_id).is_err());
        }
    }
}
