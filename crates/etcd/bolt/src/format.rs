//! The on-disk layout of a bbolt file's page headers, elements and meta pages. All integers are
//! little-endian.

use bytes::{Buf, BufMut};

use crate::error::ReadProblem;

pub(crate) const VERSION: u32 = 2;
const MAGIC: u32 = 0xED0C_DAED;

/// The first page after the two meta pages.
pub(crate) const FIRST_PAGE: u64 = 2;
/// The freelist page number in a meta page if the file has no persisted freelist.
pub(crate) const NO_FREELIST: u64 = u64::MAX;
/// The base-2 logarithms of the page sizes that bbolt can open: 1 KiB to 16 MiB.
pub(crate) const PAGE_BITS: std::ops::RangeInclusive<u32> = 10..=24;

/// bbolt's maximum key length.
pub(crate) const KEY_BYTES_MAX: usize = 32768;
/// bbolt's maximum value length.
pub(crate) const VALUE_BYTES_MAX: usize = (1 << 31) - 2;

/// The size of a bucket header: the root page, and a sequence counter that etcd does not use. If
/// the root page is 0, an inline leaf follows.
pub(crate) const BUCKET_BYTES: usize = 16;

// The kinds of pages.
pub(crate) const BRANCH: u16 = 0x01;
pub(crate) const LEAF: u16 = 0x02;
const META: u16 = 0x04;
pub(crate) const FREELIST: u16 = 0x10;

// The flags of a leaf element.
pub(crate) const RECORD: u32 = 0;
pub(crate) const BUCKET: u32 = 1;

/// The header at the start of a node. The elements follow it, and then their keys and values
/// without gaps.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PageHeader {
    pub(crate) page: u64,
    pub(crate) kind: u16,
    pub(crate) count: u16,
    /// The number of additional pages that the node occupies.
    pub(crate) overflow: u32,
}

impl PageHeader {
    pub(crate) const BYTES: usize = 16;

    pub(crate) fn decode(mut bytes: &[u8]) -> Self {
        Self {
            page: bytes.get_u64_le(),
            kind: bytes.get_u16_le(),
            count: bytes.get_u16_le(),
            overflow: bytes.get_u32_le(),
        }
    }

    pub(crate) fn encode(self, out: &mut Vec<u8>) {
        out.put_u64_le(self.page);
        out.put_u16_le(self.kind);
        out.put_u16_le(self.count);
        out.put_u32_le(self.overflow);
    }

    pub(crate) fn pages(self) -> u64 {
        u64::from(self.overflow) + 1
    }
}

/// An entry in a node's element table, which describes one key. Only branches store `child`, and
/// only leaves store `flags` and `value_bytes`.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PageElement {
    pub(crate) flags: u32,
    /// The offset of the key from the start of this element. The value follows the key.
    pub(crate) key_offset: u32,
    pub(crate) key_bytes: u32,
    pub(crate) value_bytes: u32,
    pub(crate) child: u64,
}

impl PageElement {
    pub(crate) const BYTES: usize = 16;

    /// Returns the byte offset of element `index` in its node.
    pub(crate) fn offset(index: usize) -> usize {
        PageHeader::BYTES + index * Self::BYTES
    }

    pub(crate) fn decode(kind: u16, mut bytes: &[u8]) -> Self {
        let is_leaf = kind == LEAF;
        Self {
            flags: if is_leaf { bytes.get_u32_le() } else { 0 },
            key_offset: bytes.get_u32_le(),
            key_bytes: bytes.get_u32_le(),
            value_bytes: if is_leaf { bytes.get_u32_le() } else { 0 },
            child: if is_leaf { 0 } else { bytes.get_u64_le() },
        }
    }

    pub(crate) fn encode(self, kind: u16, out: &mut Vec<u8>) {
        if kind == LEAF {
            for field in [self.flags, self.key_offset, self.key_bytes, self.value_bytes] {
                out.put_u32_le(field);
            }
        } else {
            out.put_u32_le(self.key_offset);
            out.put_u32_le(self.key_bytes);
            out.put_u64_le(self.child);
        }
    }

    pub(crate) fn data_bytes(self) -> usize {
        (self.key_bytes as usize).saturating_add(self.value_bytes as usize)
    }
}

/// The contents of a meta page.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MetaPage {
    pub(crate) page_bytes: u32,
    /// The root page of the bucket tree.
    pub(crate) root: u64,
    pub(crate) freelist: u64,
    /// The high-water mark: the number of pages that belong to the database.
    pub(crate) pages: u64,
    pub(crate) transaction: u64,
}

impl MetaPage {
    /// The used length of a meta page, with its header and its checksum.
    pub(crate) const BYTES: usize = 80;

    /// Decodes the meta page `page` from its first bytes. `bytes` may be too short, which is an
    /// error.
    pub(crate) fn decode(page: u64, bytes: &[u8]) -> Result<Self, ReadProblem> {
        let mut fields = bytes.get(PageHeader::BYTES..).unwrap_or_default();
        if fields.try_get_u32_le() != Ok(MAGIC) {
            let is_placeholder = bytes.starts_with(crate::placeholder::TITLE.as_bytes());
            return Err(if is_placeholder {
                ReadProblem::Placeholder
            } else {
                ReadProblem::NotBbolt
            });
        }
        if bytes.len() < Self::BYTES {
            let length = bytes.len() as u64;
            let expected = Self::BYTES as u64;
            return Err(ReadProblem::Truncated { page, length, expected });
        }
        let version = fields.get_u32_le();
        if version != VERSION {
            return Err(ReadProblem::UnsupportedVersion(version));
        }
        let [page_bytes, _flags] = [(); 2].map(|()| fields.get_u32_le());
        let [root, _sequence, freelist, pages, transaction, stored_checksum] =
            [(); 6].map(|()| fields.get_u64_le());
        let damaged = |reason| Err(ReadProblem::Damaged { page, reason });
        if stored_checksum != checksum(&bytes[PageHeader::BYTES..Self::BYTES - size_of::<u64>()]) {
            return damaged("its checksum does not match".into());
        }
        if !page_bytes.checked_ilog2().is_some_and(|bits| PAGE_BITS.contains(&bits)) {
            return damaged(format!("{page_bytes} is not a valid page size"));
        }
        Ok(Self { page_bytes, root, freelist, pages, transaction })
    }

    /// Encodes the whole page, including its padding.
    pub(crate) fn encode(self) -> Vec<u8> {
        let mut out = Vec::new();
        PageHeader { page: self.page(), kind: META, count: 0, overflow: 0 }.encode(&mut out);
        for field in [MAGIC, VERSION, self.page_bytes, 0] {
            out.put_u32_le(field);
        }
        for field in [self.root, 0, self.freelist, self.pages, self.transaction] {
            out.put_u64_le(field);
        }
        out.put_u64_le(checksum(&out[PageHeader::BYTES..]));
        out.resize(self.page_bytes as usize, 0);
        out
    }

    /// Returns the meta page that this transaction writes. Transactions alternate between the two.
    pub(crate) fn page(self) -> u64 {
        self.transaction % 2
    }

    /// Returns the size of the database in bytes.
    pub(crate) fn size(self) -> u64 {
        self.pages.saturating_mul(self.page_bytes.into())
    }
}

/// Computes the 64-bit FNV-1a hash.
fn checksum(bytes: &[u8]) -> u64 {
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, step)
}
