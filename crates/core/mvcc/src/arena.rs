//! A bump allocator that lets many small records share one allocation.

use alloc::vec::Vec;

use bytes::{Bytes, BytesMut};

/// The page size, which fits several typical records. Pages are small because one long-lived record
/// keeps its whole page in memory.
const PAGE_BYTES: usize = 16 << 10;

/// The size of the first page. It is smaller than later pages, because at low write rates a batch
/// holds a single put, and allocations up to this size are fastest.
const FIRST_PAGE_BYTES: usize = 1 << 10;

/// Records of at least this size get their own allocation, so that no page is mostly unused.
pub(crate) const DEDICATED_BYTES_MIN: usize = PAGE_BYTES / 4;

/// The maximum length of a record that is encoded in the scratch buffer. A longer record is encoded
/// directly into its own allocation. That is cheaper than copying it to a page, and the storage
/// engine can take ownership of the allocation without a copy.
const SCRATCH_BYTES_MAX: usize = 1 << 10;

/// Allocates copies of scanned or newly written records from shared pages, so that 500 records cost
/// a few allocations instead of 500. A page is freed when its last record is dropped.
#[derive(Debug, Default)]
pub struct Arena {
    page: BytesMut,
    has_page: bool,
    /// A reusable buffer for the record being encoded.
    scratch: Vec<u8>,
}

impl Arena {
    /// Creates an arena. It allocates nothing until first use.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Calls `write` with an empty buffer, and returns the bytes that it appends. `length` is the
    /// expected number of bytes.
    pub(crate) fn encode(&mut self, length: usize, write: impl FnOnce(&mut Vec<u8>)) -> Bytes {
        if length > SCRATCH_BYTES_MAX {
            let mut buffer = Vec::with_capacity(length);
            write(&mut buffer);
            return buffer.into();
        }
        let mut scratch = core::mem::take(&mut self.scratch);
        scratch.clear();
        scratch.reserve(length);
        write(&mut scratch);
        let copy = self.keep(&scratch);
        self.scratch = scratch;
        copy
    }

    /// Copies `bytes` into the arena. The copy may outlive the arena.
    #[must_use]
    pub fn keep(&mut self, bytes: &[u8]) -> Bytes {
        if bytes.len() >= DEDICATED_BYTES_MIN {
            return Bytes::copy_from_slice(bytes);
        }
        if self.page.capacity() < bytes.len() {
            let capacity =
                if self.has_page { PAGE_BYTES } else { FIRST_PAGE_BYTES.max(bytes.len()) };
            self.page = BytesMut::with_capacity(capacity);
            self.has_page = true;
        }
        self.page.extend_from_slice(bytes);
        self.page.split().freeze()
    }
}
