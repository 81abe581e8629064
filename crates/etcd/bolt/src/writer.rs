//! Builds a bbolt file from sorted records. Each node is written once, before its parent.

use std::{
    fs::File,
    io::{self, BufWriter, Seek, SeekFrom, Write},
};

use crate::format::{
    BRANCH, BUCKET, BUCKET_BYTES, FIRST_PAGE, KEY_BYTES_MAX, LEAF, MetaPage, NO_FREELIST,
    PageElement, PageHeader, RECORD, VALUE_BYTES_MAX,
};

/// etcd's page size on most machines. bbolt can open such a file on any machine.
const PAGE_BYTES: usize = 4096;
/// bbolt stores buckets up to this size inline.
const INLINE_BYTES_MAX: usize = PAGE_BYTES / 4;
/// A leaf keeps growing into overflow pages until its padding is at most 1/`PADDING_DIVISOR` of its
/// size. That gives the same 90% fill factor as in etcd. A leaf of `PADDING_DIVISOR` pages always
/// meets the condition, which bounds its size.
const PADDING_DIVISOR: usize = 10;
/// The minimum number of children of a branch. bbolt panics when it deletes keys below a branch
/// that has fewer.
const CHILDREN_MIN: usize = 2;
/// The write buffer size. With writes of this size, the cost of system calls is negligible.
const FILE_BUFFER_BYTES: usize = 256 << 10;
/// Values are copied in chunks of this size. For longer copies, glibc can use `rep movsb`, which is
/// many times slower on some AMD processors.
const COPY_BYTES_MAX: usize = 2 << 10;

/// Writes the pages of a bbolt file sequentially, starting with page 2. The output is
/// deterministic.
///
/// The two meta pages depend on all other pages, so [`finish`](Self::finish) returns them
/// separately. If the output cannot seek, get the meta pages from a first pass that writes to
/// [`io::sink`]. After an I/O error, the writer must be discarded.
#[derive(Debug)]
pub struct BoltWriter<W> {
    output: PageOutput<W>,
    buckets: TreeBuilder,
    /// The name and the records of the current bucket.
    current: Option<(Vec<u8>, TreeBuilder)>,
}

/// The meta pages at the start of a file. They precede the output of a [`BoltWriter`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileHead {
    root: u64,
    pages: u64,
}

/// Replaces the contents of `file` with the buckets that `fill` writes, and syncs it. Afterwards
/// the file's position is its end.
pub fn write_file<E: From<io::Error>>(
    mut file: &File,
    fill: impl FnOnce(&mut BoltWriter<BufWriter<&File>>) -> Result<(), E>,
) -> Result<FileHead, E> {
    file.set_len(0)?;
    file.seek(SeekFrom::Start(FileHead::BYTES as u64))?;
    let mut writer = BoltWriter::new(BufWriter::with_capacity(FILE_BUFFER_BYTES, file));
    fill(&mut writer)?;
    let (_, head) = writer.finish()?;
    file.rewind()?;
    file.write_all(&head.pages())?;
    file.seek(SeekFrom::End(0))?;
    file.sync_all()?;
    Ok(head)
}

impl<W: Write> BoltWriter<W> {
    /// Creates a writer without buckets. It makes small writes, so `out` should be buffered.
    pub fn new(out: W) -> Self {
        let output = PageOutput { out, next_page: FIRST_PAGE };
        Self { output, buckets: TreeBuilder::default(), current: None }
    }

    /// Starts a bucket. Its name must be greater than the name of the previous one.
    pub fn bucket(&mut self, name: &[u8]) -> io::Result<()> {
        let previous = self.current.as_ref().map(|(name, _)| name.as_slice());
        check_key("bucket name", name, previous)?;
        self.close_bucket()?;
        self.current = Some((name.to_vec(), TreeBuilder::default()));
        Ok(())
    }

    /// Adds a record to the current bucket. Its key must be greater than the previous one.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        let Some((_, records)) = &mut self.current else {
            return Err(invalid_input("a record precedes the first bucket".into()));
        };
        check_key("key", key, records.leaf.last_key())?;
        if value.len() > VALUE_BYTES_MAX {
            let length = value.len();
            return Err(invalid_input(format!(
                "a value has {length} bytes, over {VALUE_BYTES_MAX}"
            )));
        }
        records.put(&mut self.output, RECORD, key, value)
    }

    /// Writes the remaining pages, and flushes the output.
    pub fn finish(mut self) -> io::Result<(W, FileHead)> {
        self.close_bucket()?;
        let root = self.buckets.finish(&mut self.output)?;
        self.output.out.flush()?;
        Ok((self.output.out, FileHead { root, pages: self.output.next_page }))
    }

    fn close_bucket(&mut self) -> io::Result<()> {
        let Some((name, records)) = self.current.take() else { return Ok(()) };
        let mut value = vec![0; BUCKET_BYTES];
        if records.branches.is_empty() && records.leaf.bytes() <= INLINE_BYTES_MAX {
            records.leaf.encode(0, LEAF, &mut value)?;
        } else {
            let root = records.finish(&mut self.output)?.to_le_bytes();
            value[..root.len()].copy_from_slice(&root);
        }
        self.buckets.put(&mut self.output, BUCKET, &name, &value)
    }
}

impl FileHead {
    /// The length in bytes of the encoded [`pages`](Self::pages).
    pub const BYTES: usize = FIRST_PAGE as usize * PAGE_BYTES;

    /// Encodes the two meta pages.
    pub fn pages(&self) -> Vec<u8> {
        [self.meta(0).encode(), self.meta(1).encode()].concat()
    }

    /// Returns the size of the whole file in bytes, including the meta pages.
    pub fn size(&self) -> u64 {
        self.meta(0).size()
    }

    fn meta(self, transaction: u64) -> MetaPage {
        let Self { root, pages } = self;
        MetaPage { page_bytes: PAGE_BYTES as u32, root, freelist: NO_FREELIST, pages, transaction }
    }
}

#[derive(Debug)]
struct PageOutput<W> {
    out: W,
    next_page: u64,
}

impl<W: Write> PageOutput<W> {
    /// Writes a node and empties it. Returns its first key and its page, for its parent.
    fn write(&mut self, kind: u16, node: &mut NodeBuilder) -> io::Result<(Vec<u8>, u64)> {
        let page = self.next_page;
        node.encode(page, kind, &mut self.out)?;
        self.out.write_all(&[0; PAGE_BYTES][..node.padding()])?;
        self.next_page += node.pages() as u64;
        let key_bytes = node.elements.first().map_or(0, |first| first.key_bytes as usize);
        let first_key = node.data[..key_bytes].to_vec();
        node.elements.clear();
        node.data.clear();
        Ok((first_key, page))
    }
}

/// The unwritten nodes of a tree: the rightmost one of each level.
#[derive(Debug, Default)]
struct TreeBuilder {
    /// The current leaf. It is empty only if the whole tree is empty.
    leaf: NodeBuilder,
    /// One branch per level, starting with the parent of the leaves.
    branches: Vec<NodeBuilder>,
}

impl TreeBuilder {
    fn put(
        &mut self,
        output: &mut PageOutput<impl Write>,
        flags: u32,
        key: &[u8],
        value: &[u8],
    ) -> io::Result<()> {
        let padding = self.leaf.padding();
        let fits = PageElement::BYTES + key.len() + value.len() <= padding;
        if !fits && padding * PADDING_DIVISOR <= self.leaf.pages() * PAGE_BYTES {
            let written = output.write(LEAF, &mut self.leaf)?;
            self.add_child(output, 0, written)?;
        }
        self.leaf.push(PageElement { flags, ..PageElement::default() }, key, value);
        Ok(())
    }

    fn add_child(
        &mut self,
        output: &mut PageOutput<impl Write>,
        level: usize,
        (key, child): (Vec<u8>, u64),
    ) -> io::Result<()> {
        if level == self.branches.len() {
            self.branches.push(NodeBuilder::default());
        }
        let branch = &mut self.branches[level];
        branch.push(PageElement { child, ..PageElement::default() }, &key, &[]);
        if branch.pages() > 1 && branch.elements.len() >= 2 * CHILDREN_MIN {
            // Move `CHILDREN_MIN` children to the next branch, so that it is valid even if no more
            // are added.
            let next = branch.split_off(branch.elements.len() - CHILDREN_MIN);
            let written = output.write(BRANCH, branch)?;
            *branch = next;
            self.add_child(output, level + 1, written)?;
        }
        Ok(())
    }

    /// Writes all remaining nodes, and returns the page of the root.
    fn finish(mut self, output: &mut PageOutput<impl Write>) -> io::Result<u64> {
        let mut written = output.write(LEAF, &mut self.leaf)?;
        let mut level = 0;
        while level < self.branches.len() {
            self.add_child(output, level, written)?;
            written = output.write(BRANCH, &mut self.branches[level])?;
            level += 1;
        }
        Ok(written.1)
    }
}

/// A node that is being filled. The limits on keys, values and padding ensure that all its lengths
/// fit the format's integer fields.
#[derive(Debug, Default)]
struct NodeBuilder {
    elements: Vec<PageElement>,
    /// The keys and values of the elements.
    data: Vec<u8>,
}

impl NodeBuilder {
    fn push(&mut self, element: PageElement, key: &[u8], value: &[u8]) {
        let key_bytes = key.len() as u32;
        let value_bytes = value.len() as u32;
        self.elements.push(PageElement { key_bytes, value_bytes, ..element });
        self.data.extend_from_slice(key);
        self.data.reserve(value.len());
        value.chunks(COPY_BYTES_MAX).for_each(|chunk| self.data.extend_from_slice(chunk));
    }

    fn split_off(&mut self, index: usize) -> Self {
        let elements = self.elements.split_off(index);
        let moved: usize = elements.iter().map(|element| element.data_bytes()).sum();
        Self { elements, data: self.data.split_off(self.data.len() - moved) }
    }

    fn last_key(&self) -> Option<&[u8]> {
        let last = self.elements.last()?;
        Some(&self.data[self.data.len() - last.data_bytes()..][..last.key_bytes as usize])
    }

    fn bytes(&self) -> usize {
        PageElement::offset(self.elements.len()) + self.data.len()
    }

    fn pages(&self) -> usize {
        self.bytes().div_ceil(PAGE_BYTES)
    }

    fn padding(&self) -> usize {
        self.pages() * PAGE_BYTES - self.bytes()
    }

    fn encode(&self, page: u64, kind: u16, out: &mut impl Write) -> io::Result<()> {
        let mut position = PageElement::offset(self.elements.len());
        let mut table = Vec::with_capacity(position);
        let count = self.elements.len() as u16;
        let overflow = self.pages() as u32 - 1;
        PageHeader { page, kind, count, overflow }.encode(&mut table);
        for element in &self.elements {
            let key_offset = (position - table.len()) as u32;
            PageElement { key_offset, ..*element }.encode(kind, &mut table);
            position += element.data_bytes();
        }
        out.write_all(&table)?;
        out.write_all(&self.data)
    }
}

fn check_key(label: &str, key: &[u8], previous: Option<&[u8]>) -> io::Result<()> {
    let length = key.len();
    if !(1..=KEY_BYTES_MAX).contains(&length) {
        return Err(invalid_input(format!(
            "a {label} has {length} bytes, not 1 to {KEY_BYTES_MAX}"
        )));
    }
    if let Some(previous) = previous.filter(|previous| *previous >= key) {
        let key = key.escape_ascii();
        let previous = previous.escape_ascii();
        return Err(invalid_input(format!(
            "the {label} \"{key}\" is not greater than \"{previous}\""
        )));
    }
    Ok(())
}

fn invalid_input(reason: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, format!("cannot write a bbolt file: {reason}"))
}
