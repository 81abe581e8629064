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
pub(crate) const OWN_BYTES: usize = PAGE_BYTES / 4;

/// Longer records are encoded directly into their own allocation. That costs less than to copy them
/// to a page, and the engine can keep them without a copy.
const DRAFT_BYTES_MAX: usize = 1 << 10;

/// Copies records that a scan lends or a group writes, so that 500 records cost a few allocations
/// instead of 500. A page is freed when the last record in it is dropped.
#[derive(Debug, Default)]
pub struct Arena {
    page: BytesMut,
    has_page: bool,
    /// The record that is being encoded.
    draft: Vec<u8>,
}

impl Arena {
    /// An arena without pages.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Keeps the bytes that `write` appends to an empty vector. There are about `length` of them.
    pub(crate) fn encode(&mut self, length: usize, write: impl FnOnce(&mut Vec<u8>)) -> Bytes {
        if length > DRAFT_BYTES_MAX {
            let mut own = Vec::with_capacity(length);
            write(&mut own);
            return own.into();
        }
        let mut draft = core::mem::take(&mut self.draft);
        draft.clear();
        draft.reserve(length);
        write(&mut draft);
        let kept = self.keep(&draft);
        self.draft = draft;
        kept
    }

    /// Copies the bytes. The copy is independent of the arena's lifetime.
    #[must_use]
    pub fn keep(&mut self, bytes: &[u8]) -> Bytes {
        if bytes.len() >= OWN_BYTES {
            return Bytes::copy_from_slice(bytes);
        }
        if self.page.capacity() < bytes.len() {
            let room = if self.has_page { PAGE_BYTES } else { FIRST_PAGE_BYTES.max(bytes.len()) };
            (self.page, self.has_page) = (BytesMut::with_capacity(room), true);
        }
        self.page.extend_from_slice(bytes);
        self.page.split().freeze()
    }
}
