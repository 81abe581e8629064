//! Looks up and iterates over the buckets and records in a bbolt file.

use std::path::Path;

use bytes::{Buf, Bytes};

use crate::{
    error::{Error, ReadProblem},
    format::{BUCKET, BUCKET_BYTES, FREELIST, NO_FREELIST, PageHeader},
    pages::{PageFile, ReadAhead, TreeNode},
};

/// The maximum tree depth. Every branch has at least two children, so no file is large enough to
/// exceed it. The limit stops the descent if the pages of a damaged file form a cycle.
const DEPTH_MAX: usize = 64;

/// A bbolt file that is open for reading. The file is not locked, and must not change while it is
/// open.
///
/// Returned keys and values share a buffer with their neighbors. Copy any that you keep for long.
#[derive(Debug)]
pub struct BoltReader {
    pages: PageFile,
}

/// The keys and values of a bucket, in ascending order. The iterator ends after an error.
#[derive(Debug)]
pub struct BoltRecords<'a> {
    cursor: TreeCursor<'a>,
}

impl BoltReader {
    /// Opens a file, and validates its meta pages and its length. Bytes after the last page are
    /// allowed. If only one meta page is valid, it is used, as in bbolt.
    pub fn open(path: &Path) -> Result<Self, Error> {
        PageFile::open(path).map(|pages| Self { pages })
    }

    /// Returns the size of the database in bytes, including free pages. The file can be longer.
    pub fn size(&self) -> u64 {
        self.pages.meta.size()
    }

    /// Returns the names of all buckets, in ascending order.
    pub fn buckets(&self) -> Result<Vec<Bytes>, Error> {
        let mut cursor = self.root()?;
        let mut names = Vec::new();
        while let Some(item) = cursor.advance(|_| Ok(()))? {
            self.open_bucket(&item)?;
            names.push(item.key);
        }
        Ok(names)
    }

    /// Iterates over all records of a bucket. A bucket that does not exist has none.
    pub fn records(&self, bucket: &[u8]) -> Result<BoltRecords<'_>, Error> {
        self.bucket(bucket).map(|cursor| BoltRecords { cursor })
    }

    /// Returns the value of a key, if the bucket and the key exist.
    pub fn get(&self, bucket: &[u8], key: &[u8]) -> Result<Option<Bytes>, Error> {
        let item = self.bucket(bucket)?.find(key)?;
        item.map(|item| Ok(item.into_record(&self.pages)?.1)).transpose()
    }

    /// Returns the record with the greatest key in a bucket.
    pub fn last(&self, bucket: &[u8]) -> Result<Option<(Bytes, Bytes)>, Error> {
        let item = self.bucket(bucket)?.seek(|node| node.len().checked_sub(1))?;
        item.map(|item| item.into_record(&self.pages)).transpose()
    }

    /// Validates all nodes, and checks that no page is used twice or is both used and free. This
    /// needs one bit of memory for each page.
    pub fn check(&self) -> Result<(), Error> {
        let mut usage = PageUsage { pages: &self.pages, bits: Vec::new() };
        let mut buckets = self.root()?;
        while let Some(bucket) = buckets.advance(|header| usage.mark_node(header))? {
            let mut records = self.open_bucket(&bucket)?;
            while let Some(item) = records.advance(|header| usage.mark_node(header))? {
                item.into_record(&self.pages)?;
            }
        }
        usage.mark_free_pages()
    }

    fn root(&self) -> Result<TreeCursor<'_>, Error> {
        let meta = self.pages.meta;
        Ok(TreeCursor::new(&self.pages, Some(self.pages.node(meta.page(), meta.root)?)))
    }

    fn bucket(&self, name: &[u8]) -> Result<TreeCursor<'_>, Error> {
        match self.root()?.find(name)? {
            Some(item) => self.open_bucket(&item),
            None => Ok(TreeCursor::new(&self.pages, None)),
        }
    }

    /// Opens the bucket that an item of the bucket tree describes.
    fn open_bucket(&self, item: &LeafItem) -> Result<TreeCursor<'_>, Error> {
        if item.flags != BUCKET || item.value.len() < BUCKET_BYTES {
            let reason = format!("\"{}\" is not a bucket", item.key.escape_ascii());
            return Err(self.pages.damaged(item.page, reason));
        }
        let root = match (&item.value[..]).get_u64_le() {
            0 => self.pages.inline_node(item.page, item.value.slice(BUCKET_BYTES..))?,
            page => self.pages.node(item.page, page)?,
        };
        Ok(TreeCursor::new(&self.pages, Some(root)))
    }
}

impl Iterator for BoltRecords<'_> {
    type Item = Result<(Bytes, Bytes), Error>;

    fn next(&mut self) -> Option<Self::Item> {
        let item = self.cursor.advance(|_| Ok(())).transpose()?;
        let record = item.and_then(|item| item.into_record(self.cursor.pages));
        if record.is_err() {
            self.cursor.path.clear();
        }
        Some(record)
    }
}

/// An element of a leaf: a record or a bucket.
struct LeafItem {
    page: u64,
    flags: u32,
    key: Bytes,
    value: Bytes,
}

impl LeafItem {
    fn into_record(self, pages: &PageFile) -> Result<(Bytes, Bytes), Error> {
        if self.flags == BUCKET {
            return Err(pages.error(ReadProblem::NestedBucket { page: self.page }));
        }
        Ok((self.key, self.value))
    }
}

/// A position in one tree.
#[derive(Debug)]
struct TreeCursor<'a> {
    pages: &'a PageFile,
    /// The nodes from the root downwards, each with the index of its next element.
    path: Vec<(TreeNode, usize)>,
    ahead: ReadAhead,
}

impl<'a> TreeCursor<'a> {
    fn new(pages: &'a PageFile, root: Option<TreeNode>) -> Self {
        let path = root.into_iter().map(|node| (node, 0)).collect();
        Self { pages, path, ahead: ReadAhead::default() }
    }

    /// Returns the next item. Calls `on_node_done` for each node whose items have all been
    /// returned.
    fn advance(
        &mut self,
        mut on_node_done: impl FnMut(PageHeader) -> Result<(), Error>,
    ) -> Result<Option<LeafItem>, Error> {
        while let Some((node, next)) = self.path.last() {
            if *next == node.len() {
                on_node_done(node.header)?;
                self.path.pop();
            } else if let Some(item) = self.follow(*next)? {
                return Ok(Some(item));
            }
        }
        Ok(None)
    }

    fn find(self, key: &[u8]) -> Result<Option<LeafItem>, Error> {
        let item = self.seek(|node| (0..node.len()).rfind(|index| node.key(*index) <= key))?;
        Ok(item.filter(|item| item.key == key))
    }

    /// Descends to an item, through the element that `choose` returns for each node.
    fn seek(
        mut self,
        choose: impl Fn(&TreeNode) -> Option<usize>,
    ) -> Result<Option<LeafItem>, Error> {
        while let Some(index) = self.path.last().and_then(|(node, _)| choose(node)) {
            if let Some(item) = self.follow(index)? {
                return Ok(Some(item));
            }
        }
        Ok(None)
    }

    /// Returns element `index` of the deepest node, if that node is a leaf. Otherwise descends into
    /// that child, and returns `None`.
    fn follow(&mut self, index: usize) -> Result<Option<LeafItem>, Error> {
        let depth = self.path.len();
        self.path[depth - 1].1 = index + 1;
        let node = &self.path[depth - 1].0;
        let element = node.element(index);
        if node.is_leaf() {
            let (key, value) = node.pair(index);
            return Ok(Some(LeafItem { page: node.page, flags: element.flags, key, value }));
        }
        if depth == DEPTH_MAX {
            return Err(self.pages.damaged(node.page, "it belongs to a cycle of branches"));
        }
        let child = self.pages.next_node(node.page, element.child, &mut self.ahead)?;
        let Some(last) = child.len().checked_sub(1) else {
            return Err(self.pages.damaged(child.page, "it has no elements"));
        };
        // Check that the child's keys lie between its own separator key and the next one. That
        // guarantees that keys also ascend from one leaf to the next.
        let next_subtree = self.path.iter().rfind(|(node, next)| *next < node.len());
        if child.key(0) < node.key(index)
            || next_subtree.is_some_and(|(node, next)| child.key(last) >= node.key(*next))
        {
            let reason = format!("its keys exceed the range that page {} assigns to it", node.page);
            return Err(self.pages.damaged(child.page, reason));
        }
        self.path.push((child, 0));
        Ok(None)
    }
}

/// A bitmap of the pages that [`BoltReader::check`] has seen in a tree or in the freelist.
struct PageUsage<'a> {
    pages: &'a PageFile,
    bits: Vec<u8>,
}

impl PageUsage<'_> {
    /// Marks a page as seen. Fails if it was seen before.
    fn mark(&mut self, page: u64) -> Result<(), Error> {
        let index = (page / 8) as usize;
        let bit = 1 << (page % 8);
        self.bits.resize(self.bits.len().max(index + 1), 0);
        if self.bits[index] & bit != 0 {
            return Err(self.pages.damaged(page, "it is used twice, or is both used and free"));
        }
        self.bits[index] |= bit;
        Ok(())
    }

    fn mark_node(&mut self, header: PageHeader) -> Result<(), Error> {
        match header.page {
            // An inline leaf has no pages of its own.
            0 => Ok(()),
            first => (first..first + header.pages()).try_for_each(|page| self.mark(page)),
        }
    }

    fn mark_free_pages(&mut self) -> Result<(), Error> {
        let freelist_page = self.pages.meta.freelist;
        if freelist_page == NO_FREELIST {
            return Ok(());
        }
        let pages = self.pages;
        let (header, first) = pages.first_page(pages.meta.page(), freelist_page)?;
        if header.kind != FREELIST {
            return Err(pages.damaged(freelist_page, "it is not a freelist"));
        }
        self.mark_node(header)?;
        let mut unread = first.slice(PageHeader::BYTES..);
        let mut overflow = freelist_page + 1..freelist_page + header.pages();
        // A count that is too large for the header is stored before the page numbers.
        let count =
            if header.count == u16::MAX { unread.get_u64_le() } else { header.count.into() };
        for _ in 0..count {
            if unread.len() < size_of::<u64>() {
                let too_many =
                    || pages.damaged(freelist_page, format!("it cannot list {count} pages"));
                unread = pages.read(overflow.next().ok_or_else(too_many)?)?;
            }
            let free = unread.get_u64_le();
            pages.check_pointer(freelist_page, free)?;
            self.mark(free)?;
        }
        Ok(())
    }
}
