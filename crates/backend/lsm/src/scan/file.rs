//! Reads the blocks of a file one after the other.

use std::fs::File;
use std::os::unix::fs::FileExt;

use backend::Direction;
use lsm_tree::table::block::BlockType;
use lsm_tree::table::{Block, BlockHandle, IndexBlock};
use lsm_tree::{Error, GlobalTableId, Result, SeqNo, Table, TreeId};

use super::block::Unpacked;
use crate::value::ShortReads;

/// The most index entries that are read at once. Each batch begins with a search for the last
/// entry, which costs as much as reading about ten entries. Short scans need only a few.
const AHEAD_MAX: usize = 32;
/// The number of index entries that are read first.
const AHEAD_MIN: usize = 2;
/// The most bytes that a long scan reads at once. A system call costs as much as copying a block,
/// and this many bytes stay in the processor's cache.
const BUFFER_BYTES_MAX: u64 = 64 << 10;
/// The fewest blocks that are read at once. The buffer costs a copy of each, and a block that its
/// end cuts is read again.
const BUFFER_BLOCKS_MIN: u64 = 4;

/// An iterator over the data blocks of a file.
pub(super) struct Blocks<'a> {
    source: Source<'a>,
    direction: Direction,
    top: Walk,
    /// The current section of the index, if the index is partitioned. `top` then lists the
    /// sections.
    part: Option<Walk>,
    is_parted: bool,
}

impl<'a> Blocks<'a> {
    /// Begins with the first block that may contain the key or keys beyond it.
    pub(super) fn open(
        table: &'a Table,
        tree: TreeId,
        direction: Direction,
        from: Option<&[u8]>,
    ) -> Result<Self> {
        let (id, buffer) = ((tree, table.id()).into(), ReadBuffer::default());
        let mut source = Source { table, id, file: None, caches: true, buffer };
        let index = IndexBlock::new(source.load(table.regions.tli, BlockType::Index)?);
        let is_parted = table.regions.index.is_some();
        let top = Walk::new(index, direction, from);
        let mut this = Self { source, direction, top, part: None, is_parted };
        if is_parted {
            this.enter_part(from)?;
        }
        Ok(this)
    }

    /// Decodes the next block. Returns `false` after the last one.
    pub(super) fn next(&mut self, into: &mut Unpacked) -> Result<bool> {
        let handle = loop {
            let walk = if self.is_parted { self.part.as_mut() } else { Some(&mut self.top) };
            let Some(walk) = walk else { return Ok(false) };
            if let Some(handle) = walk.next(self.direction) {
                self.source.buffer.wanted_end = walk.ahead.first().map_or(0, end_of);
                break handle;
            }
            if !self.is_parted {
                return Ok(false);
            }
            self.enter_part(None)?;
        };
        let block = self.source.load(handle, BlockType::Data)?;
        into.fill(block, self.source.table.global_seqno());
        Ok(true)
    }

    pub(super) fn stop_caching(&mut self) {
        self.source.caches = false;
    }

    fn enter_part(&mut self, from: Option<&[u8]>) -> Result<()> {
        self.part = match self.top.next(self.direction) {
            Some(handle) => {
                let index = IndexBlock::new(self.source.load(handle, BlockType::Index)?);
                Some(Walk::new(index, self.direction, from))
            }
            None => None,
        };
        Ok(())
    }
}

/// A file with its cached blocks.
struct Source<'a> {
    table: &'a Table,
    id: GlobalTableId,
    /// Opened when a block is not in the cache.
    file: Option<File>,
    /// Whether blocks that are read from the file are added to the cache.
    caches: bool,
    buffer: ReadBuffer,
}

impl Source<'_> {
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
        let is_buffered = !self.caches && kind == BlockType::Data;
        let block = if is_buffered && let Some(bytes) = self.buffer.read(file, &handle)? {
            Block::from_reader(&mut ShortReads(bytes), compression)?
        } else {
            Block::from_file(file, handle, compression)?
        };
        let found = block.header.block_type;
        if found != kind {
            return Err(Error::InvalidTag(("BlockType", found.into())));
        }
        if self.caches {
            cache.insert_block(self.id, handle.offset(), block.clone());
        }
        Ok(block)
    }
}

/// Neighbouring blocks that one system call has read.
#[derive(Default)]
struct ReadBuffer {
    bytes: Vec<u8>,
    /// The place of `bytes` in the file.
    offset: u64,
    /// The end of the blocks that the scan expects to need.
    wanted_end: u64,
}

impl ReadBuffer {
    /// The bytes of a block; `None` if too few others would be read with it.
    fn read(&mut self, file: &File, handle: &BlockHandle) -> Result<Option<&[u8]>> {
        let (start, end) = (*handle.offset(), end_of(handle));
        let length = |bytes: u64| usize::try_from(bytes).expect("the buffer is short");
        if start < self.offset || end > self.offset + self.bytes.len() as u64 {
            let wanted = self.wanted_end.saturating_sub(start).min(BUFFER_BYTES_MAX);
            if wanted < BUFFER_BLOCKS_MIN * (end - start) {
                return Ok(None);
            }
            self.bytes.resize(length(wanted), 0);
            self.offset = start;
            file.read_exact_at(&mut self.bytes, start).inspect_err(|_| self.bytes.clear())?;
        }
        Ok(Some(&self.bytes[length(start - self.offset)..length(end - self.offset)]))
    }
}

fn end_of(handle: &BlockHandle) -> u64 {
    *handle.offset() + u64::from(handle.size())
}

/// An iterator over the entries of an index.
struct Walk {
    index: IndexBlock,
    /// Entries that were read ahead and not returned yet. The next one is the last.
    ahead: Vec<BlockHandle>,
    /// The number of entries to read next.
    reach: usize,
    /// The last key and the offset of the last entry that was read. The offset is needed because
    /// several blocks may end with the same key.
    reached: Option<(Vec<u8>, u64)>,
}

impl Walk {
    fn new(index: IndexBlock, direction: Direction, from: Option<&[u8]>) -> Self {
        let mut this = Self { index, ahead: Vec::new(), reach: AHEAD_MIN, reached: None };
        this.read(direction, from, None);
        this
    }

    fn next(&mut self, direction: Direction) -> Option<BlockHandle> {
        if self.ahead.is_empty()
            && let Some((key, offset)) = self.reached.take()
        {
            self.read(direction, Some(&key), Some(offset));
        }
        self.ahead.pop()
    }

    /// Reads more entries. Begins with the first one that may contain the key and lies after the
    /// offset.
    fn read(&mut self, direction: Direction, from: Option<&[u8]>, past: Option<u64>) {
        let data = self.index.as_slice();
        let mut entries = self.index.iter();
        let is_there = from.is_none_or(|key| match direction {
            Direction::Ascending => entries.seek(key, SeqNo::MAX),
            Direction::Descending => entries.seek_upper(key, 0),
        });
        while is_there && self.ahead.len() < self.reach {
            let entry = match direction {
                Direction::Ascending => entries.next(),
                Direction::Descending => entries.next_back(),
            };
            let Some(entry) = entry else { break };
            let is_past = past.is_none_or(|past| match direction {
                Direction::Ascending => *entry.offset > past,
                Direction::Descending => *entry.offset < past,
            });
            if is_past {
                self.ahead.push(BlockHandle::new(entry.offset, entry.size));
                if self.ahead.len() == self.reach {
                    let end = &data[entry.end_key.0..entry.end_key.1];
                    self.reached = Some((end.to_vec(), *entry.offset));
                }
            }
        }
        self.ahead.reverse();
        self.reach = (2 * self.reach).min(AHEAD_MAX);
    }
}

#[cfg(test)]
mod tests {
    use lsm_tree::{InternalValue, ValueType};

    use super::*;
    use crate::output::Output;
    use crate::tree::tests::parts;

    /// The values of a file, as a long scan reads them.
    fn values_of(table: &Table, tree: TreeId) -> Result<Vec<Vec<u8>>> {
        let mut blocks = Blocks::open(table, tree, Direction::Ascending, None)?;
        blocks.stop_caching();
        let (mut block, mut values) = (Unpacked::default(), Vec::new());
        while blocks.next(&mut block)? {
            values.extend((0..block.len()).filter_map(|at| block.record(at).value.map(Vec::from)));
        }
        assert!(!blocks.source.buffer.bytes.is_empty(), "the scan has not used its buffer");
        Ok(values)
    }

    #[test]
    fn a_long_scan_reads_blocks_of_all_sizes_and_finds_damage() {
        let holder = tempfile::tempdir().expect("there is room for a directory");
        let (folder, _) = parts(holder.path(), u64::MAX, || u64::MAX);
        std::fs::create_dir_all(folder.files()).expect("it is created");
        let mut rng = fastrand::Rng::with_seed(1);
        // The first file is compressed, and the second one is not.
        for highest_byte in [0, u8::MAX] {
            let mut value = |at| -> Vec<u8> {
                let length = rng.usize(..if at % 50 == 49 { 150_000 } else { 6_000 });
                (0..length).map(|_| rng.u8(..=highest_byte)).collect()
            };
            let values: Vec<_> = (0..600).map(&mut value).collect();
            let mut output = Output::new(&folder, u64::MAX, &[]);
            for (key, value) in (0_u32..).map(u32::to_be_bytes).zip(&values) {
                let record = InternalValue::from_components(key, &value[..], 0, ValueType::Value);
                output.push(record).expect("it is written");
            }
            let table = &output.finish().expect("it is written")[0];
            assert!(values_of(table, folder.tree).expect("it is readable") == values);

            let whole = std::fs::read(&*table.path).expect("it is readable");
            let file = File::options().write(true).open(&*table.path).expect("it is writable");
            for at in (0..20).map(|_| rng.usize(..whole.len() / 2)) {
                file.write_all_at(&[!whole[at]], at as u64).expect("it is damaged");
                assert!(values_of(table, folder.tree).is_err(), "byte {at}");
                file.write_all_at(&[whole[at]], at as u64).expect("it is mended");
            }
            file.set_len(whole.len() as u64 / 2).expect("it is cut");
            assert!(values_of(table, folder.tree).is_err());
        }
    }
}
