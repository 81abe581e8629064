//! Reads individual B+ tree nodes from a bbolt file, and validates each one before it is used.

use std::{
    fs::{self, File},
    mem,
    ops::Range,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
};

use bytes::Bytes;

use crate::{
    error::{Error, ReadProblem},
    format::{
        BRANCH, BUCKET, FIRST_PAGE, KEY_BYTES_MAX, LEAF, MetaPage, PAGE_BITS, PageElement,
        PageHeader,
    },
};

/// The read size when nodes are consecutive in the file. Such a read fits in the CPU cache, and
/// replaces up to 16 single-page reads.
const READ_AHEAD_BYTES: usize = 64 << 10;

/// An open bbolt file, checked to contain all pages below its high-water mark.
#[derive(Debug)]
pub(crate) struct PageFile {
    file: File,
    path: PathBuf,
    pub(crate) meta: MetaPage,
}

/// A validated branch or leaf: its elements lie within its bytes, and their keys are ascending.
#[derive(Debug)]
pub(crate) struct TreeNode {
    pub(crate) header: PageHeader,
    /// The page number for error messages. For an inline leaf, this is the page that contains it.
    pub(crate) page: u64,
    bytes: Bytes,
}

/// A cursor's read-ahead buffer: the bytes that follow the last node that it read.
#[derive(Debug, Default)]
pub(crate) struct ReadAhead {
    /// The first page after that node.
    page: u64,
    /// The buffered bytes, starting at that page.
    bytes: Bytes,
}

impl PageFile {
    pub(crate) fn open(path: &Path) -> Result<Self, Error> {
        let error = |problem| Error::new(path, problem);
        let (file, length) = open_file(path).map_err(error)?;
        let meta = newest_meta(&file, length).map_err(error)?;
        if length < meta.size() {
            let page = length / u64::from(meta.page_bytes);
            return Err(error(ReadProblem::Truncated { page, length, expected: meta.size() }));
        }
        Ok(Self { file, path: path.to_owned(), meta })
    }

    /// Reads the node at `page`. `parent` is the page that points to it, which is reported as
    /// damaged if the pointer is invalid.
    pub(crate) fn node(&self, parent: u64, page: u64) -> Result<TreeNode, Error> {
        self.next_node(parent, page, &mut ReadAhead::default())
    }

    /// Like [`node`](Self::node), but reads ahead if this node directly follows the previous one.
    /// The nodes of a fragmented file are read one by one.
    pub(crate) fn next_node(
        &self,
        parent: u64,
        page: u64,
        ahead: &mut ReadAhead,
    ) -> Result<TreeNode, Error> {
        self.check_pointer(parent, page)?;
        let page_bytes = self.meta.page_bytes as usize;
        let (mut bytes, read_ahead) = if ahead.page == page {
            (mem::take(&mut ahead.bytes), READ_AHEAD_BYTES)
        } else {
            (Bytes::new(), 0)
        };
        self.fill_buffer(page, &mut bytes, page_bytes, read_ahead)?;
        let header = self.header(page, &bytes)?;
        let capacity = header.pages() * page_bytes as u64;
        // Compute the read size from the elements rather than from the overflow count, so that a
        // damaged count cannot exhaust memory.
        let elements_end = PageElement::offset(header.count.into());
        if elements_end as u64 <= capacity {
            self.fill_buffer(page, &mut bytes, elements_end, read_ahead)?;
        }
        let node_bytes = |bytes: &Bytes| capacity.min(bytes.len() as u64) as usize;
        let used = used_bytes(header, &bytes[..node_bytes(&bytes)], capacity)
            .map_err(|reason| self.damaged(page, reason.to_string()))?;
        self.fill_buffer(page, &mut bytes, used, read_ahead)?;
        *ahead =
            ReadAhead { page: page + header.pages(), bytes: bytes.split_off(node_bytes(&bytes)) };
        self.check_key_order(TreeNode { header, page, bytes })
    }

    /// Validates the leaf of an inline bucket in `page`.
    pub(crate) fn inline_node(&self, page: u64, bytes: Bytes) -> Result<TreeNode, Error> {
        let header = bytes.get(..PageHeader::BYTES).map(PageHeader::decode);
        let Some(header) = header.filter(|header| header.kind == LEAF && header.page == 0) else {
            return Err(self.damaged(page, "an inline bucket does not contain a leaf"));
        };
        let used = used_bytes(header, &bytes, bytes.len() as u64)
            .map_err(|reason| self.damaged(page, format!("in an inline bucket, {reason}")))?;
        if used != bytes.len() {
            return Err(self.damaged(page, "an inline bucket is longer than its records"));
        }
        self.check_key_order(TreeNode { header, page, bytes })
    }

    /// Reads `page`, and checks that it and its overflow pages belong to the database.
    pub(crate) fn first_page(&self, parent: u64, page: u64) -> Result<(PageHeader, Bytes), Error> {
        self.check_pointer(parent, page)?;
        let bytes = self.read(page)?;
        Ok((self.header(page, &bytes)?, bytes))
    }

    /// Checks that `page`, to which the page `parent` points, is a data page of the database.
    pub(crate) fn check_pointer(&self, parent: u64, page: u64) -> Result<(), Error> {
        let valid = FIRST_PAGE..self.meta.pages;
        if valid.contains(&page) {
            return Ok(());
        }
        Err(self.damaged(parent, format!("it points to page {page}, outside of {valid:?}")))
    }

    pub(crate) fn read(&self, page: u64) -> Result<Bytes, Error> {
        let mut bytes = Bytes::new();
        self.fill_buffer(page, &mut bytes, self.meta.page_bytes as usize, 0)?;
        Ok(bytes)
    }

    /// Builds the error "page N is damaged: `reason`". In the reasons, "it" is that page.
    pub(crate) fn damaged(&self, page: u64, reason: impl Into<String>) -> Error {
        self.error(ReadProblem::Damaged { page, reason: reason.into() })
    }

    pub(crate) fn error(&self, problem: ReadProblem) -> Error {
        Error::new(&self.path, problem)
    }

    /// Decodes the header of `page`, and checks that its overflow pages belong to the database.
    fn header(&self, page: u64, bytes: &[u8]) -> Result<PageHeader, Error> {
        let header = PageHeader::decode(bytes);
        if header.page != page {
            return Err(self.damaged(page, format!("its header has the number {}", header.page)));
        }
        if header.pages() > self.meta.pages - page {
            let reason = format!("its {} overflow pages exceed the database", header.overflow);
            return Err(self.damaged(page, reason));
        }
        Ok(header)
    }

    /// Reads until `bytes` contains at least `length` bytes from the start of `page`. If a read is
    /// needed, it fills `bytes` up to `read_ahead` bytes, but not past the end of the database.
    fn fill_buffer(
        &self,
        page: u64,
        bytes: &mut Bytes,
        length: usize,
        read_ahead: usize,
    ) -> Result<(), Error> {
        let buffered = bytes.len();
        if length > buffered {
            let start = page * u64::from(self.meta.page_bytes);
            let read_ahead = (self.meta.size() - start).min(read_ahead as u64) as usize;
            let mut extended = vec![0; length.max(read_ahead)];
            extended[..buffered].copy_from_slice(bytes);
            let read = self.file.read_exact_at(&mut extended[buffered..], start + buffered as u64);
            read.map_err(|cause| self.error(ReadProblem::Unreadable { page, cause }))?;
            *bytes = extended.into();
        }
        Ok(())
    }

    fn check_key_order(&self, node: TreeNode) -> Result<TreeNode, Error> {
        if (0..node.len()).map(|index| node.key(index)).is_sorted_by(|a, b| a < b) {
            return Ok(node);
        }
        Err(self.damaged(node.page, "its keys are not in ascending order"))
    }
}

impl TreeNode {
    pub(crate) fn len(&self) -> usize {
        self.header.count.into()
    }

    pub(crate) fn is_leaf(&self) -> bool {
        self.header.kind == LEAF
    }

    pub(crate) fn element(&self, index: usize) -> PageElement {
        PageElement::decode(self.header.kind, &self.bytes[PageElement::offset(index)..])
    }

    pub(crate) fn key(&self, index: usize) -> &[u8] {
        &self.bytes[self.ranges(index).0]
    }

    /// Returns a key and its value. They share the buffer of this node.
    pub(crate) fn pair(&self, index: usize) -> (Bytes, Bytes) {
        let (key, value) = self.ranges(index);
        (self.bytes.slice(key), self.bytes.slice(value))
    }

    fn ranges(&self, index: usize) -> (Range<usize>, Range<usize>) {
        let element = self.element(index);
        let key = PageElement::offset(index) + element.key_offset as usize;
        let value = key + element.key_bytes as usize;
        (key..value, value..key + element.data_bytes())
    }
}

/// Opens a regular file for reading, and returns it with its length.
pub(crate) fn open_file(path: &Path) -> Result<(File, u64), ReadProblem> {
    // This check comes first, because opening a named pipe blocks.
    if !fs::metadata(path).map_err(ReadProblem::Io)?.is_file() {
        return Err(ReadProblem::NotAFile);
    }
    let file = File::open(path).map_err(ReadProblem::Io)?;
    let length = file.metadata().map_err(ReadProblem::Io)?.len();
    Ok((file, length))
}

/// Returns the newest valid meta page. One invalid meta page is not an error, because a crash
/// during a commit can leave one behind.
fn newest_meta(file: &File, length: u64) -> Result<MetaPage, ReadProblem> {
    if length == 0 {
        return Err(ReadProblem::Empty);
    }
    let read = |page, offset: u32| {
        let available = length.saturating_sub(offset.into()).min(MetaPage::BYTES as u64);
        let mut bytes = vec![0; available as usize];
        let read = file.read_exact_at(&mut bytes, offset.into());
        read.map(|()| bytes).map_err(|cause| ReadProblem::Unreadable { page, cause })
    };
    let first = MetaPage::decode(0, &read(0, 0)?);
    // The position of page 1 depends on the page size, which is unknown if page 0 is invalid.
    let offsets = match &first {
        Ok(meta) => vec![meta.page_bytes],
        Err(_) => PAGE_BITS.map(|bits| 1 << bits).collect(),
    };
    for offset in offsets {
        if let Ok(second) = MetaPage::decode(1, &read(1, offset)?)
            && second.page_bytes == offset
            && !first.as_ref().is_ok_and(|first| first.transaction >= second.transaction)
        {
            return Ok(second);
        }
    }
    first
}

/// Why a page is not a valid branch or leaf.
#[derive(Debug, thiserror::Error)]
enum MalformedPage {
    #[error("its kind {0:#x} is neither branch nor leaf")]
    Kind(u16),
    #[error("{0} is not a valid number of elements")]
    ElementCount(u16),
    #[error("the key of element {index} does not follow the preceding data")]
    KeyOffset { index: usize },
    #[error("element {index} has a key of {bytes} bytes")]
    KeyLength { index: usize, bytes: u32 },
    #[error("element {index} has the unknown flags {flags:#x}")]
    Flags { index: usize, flags: u32 },
    #[error("element {index} ends at byte {end} of {capacity}")]
    Overflow { index: usize, end: usize, capacity: u64 },
}

/// Validates the elements at the start of `bytes`, and returns the length of the whole node.
/// `capacity` is the size of the node's pages.
fn used_bytes(header: PageHeader, bytes: &[u8], capacity: u64) -> Result<usize, MalformedPage> {
    let PageHeader { kind, count, .. } = header;
    if kind != LEAF && kind != BRANCH {
        return Err(MalformedPage::Kind(kind));
    }
    let mut end = PageElement::offset(count.into());
    if end > bytes.len() || (kind == BRANCH && count == 0) {
        return Err(MalformedPage::ElementCount(count));
    }
    for index in 0..count.into() {
        let offset = PageElement::offset(index);
        let element = PageElement::decode(kind, &bytes[offset..]);
        if element.key_offset as usize != end - offset {
            return Err(MalformedPage::KeyOffset { index });
        }
        if !(1..=KEY_BYTES_MAX).contains(&(element.key_bytes as usize)) {
            return Err(MalformedPage::KeyLength { index, bytes: element.key_bytes });
        }
        if element.flags > BUCKET {
            return Err(MalformedPage::Flags { index, flags: element.flags });
        }
        end = end.saturating_add(element.data_bytes());
        if end as u64 > capacity {
            return Err(MalformedPage::Overflow { index, end, capacity });
        }
    }
    Ok(end)
}
