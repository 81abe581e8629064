//! Memory for small records: many of them share one allocation.

use alloc::vec::Vec;

use bytes::{Bytes, BytesMut};

/// Bytes of a page: enough for several records of the usual size. A single record that outlives the
/// others keeps the whole page in memory, so a page is small.
const PAGE_BYTES: usize = 16 << 10;

/// Bytes of the first page. At low rates a group has one put, and allocators are fastest up to this
/// size.
const FIRST_PAGE_BYTES: usize = 1 << 10;

/// Records of at least this size get their own allocation, so that no page is mostly unused.
pub(crate) const DEDICATED_BYTES_MIN: usize = PAGE_BYTES / 4;

/// Longer records are encoded directly into their own allocation. That costs less than to copy them
/// to a page, and the engine can keep them without a copy.
const SCRATCH_BYTES_MAX: usize = 1 << 10;

/// Copies records that a scan lends or a group writes, so that 500 records cost a few allocations
/// instead of 500. A page is freed when the last record in it is dropped.
#[derive(Debug, Default)]
pub struct Arena {
    page: BytesMut,
    has_page: bool,
    /// The record that is being encoded.
    scratch: Vec<u8>,
}

impl Arena {
    /// An arena without pages.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Keeps the bytes that `write` appends to an empty vector. There are about `length` of them.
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

    /// Copies the bytes. The copy is independent of the arena's lifetime.
    #[must_use]
    pub fn keep(&mut self, bytes: &[u8]) -> Bytes {
        if bytes.len() >= DEDICATED_BYTES_MIN {
            return Bytes::copy_from_slice(bytes);
        }
        if self.page.capacity() < bytes.len() {
            let capacity =
                if self.has_page { PAGE_BYTES } else { FIRST_PAGE_BYTES.max(bytes.len()) };
            (self.page, self.has_page) = (BytesMut::with_capacity(capacity), true);
        }
        self.page.extend_from_slice(bytes);
        self.page.split().freeze()
    }
}
