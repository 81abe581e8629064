//! Encodes `mvccpb.KeyValue` records, and reads their fields in place without decoding a message.

use alloc::vec::Vec;
use core::ops::Range;

use bytes::Bytes;
use units::{LeaseId, Revision};

/// Protobuf field tags of `mvccpb.KeyValue`, in encoding order. Zero and empty fields are omitted.
const KEY: u8 = 0x0a;
const CREATE: u8 = 0x10;
const MODIFIED: u8 = 0x18;
const VERSION: u8 = 0x20;
const VALUE: u8 = 0x2a;
const LEASE: u8 = 0x30;

/// A record's numeric fields, and the offsets of its key and value in the encoding.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Meta {
    /// The key's `create_revision`.
    pub create: Revision,
    /// The key's `mod_revision`, at which this version was written.
    pub modified: Revision,
    /// The number of versions since the key was created, including this one.
    pub version: i64,
    /// The lease that the key is attached to, or [`LeaseId::NONE`].
    pub lease: LeaseId,
    key: Range<usize>,
    value: Range<usize>,
    /// The encoded length of the fields that precede the value and the lease.
    key_only_len: usize,
}

/// An encoded `mvccpb.KeyValue` and its fields.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The encoded message.
    pub bytes: Bytes,
    /// Its fields.
    pub meta: Meta,
}

impl Record {
    /// Parses the encoding. Returns `None` if it is not a `KeyValue` as etcd writes it.
    #[must_use]
    pub fn read(bytes: Bytes) -> Option<Self> {
        let meta = Meta::read(&bytes)?;
        Some(Self { bytes, meta })
    }

    /// Returns the key.
    #[must_use]
    pub fn key(&self) -> Bytes {
        self.bytes.slice(self.meta.key.clone())
    }

    /// Returns the value.
    #[must_use]
    pub fn value(&self) -> Bytes {
        self.bytes.slice(self.meta.value.clone())
    }

    /// Returns the record without its value and lease, as etcd returns it for `keys_only`.
    #[must_use]
    pub fn key_only(&self) -> Bytes {
        self.bytes.slice(..self.meta.key_only_len)
    }

    /// Returns the encoded record without its value.
    #[must_use]
    pub fn without_value(&self) -> Bytes {
        if self.meta.value.is_empty() {
            return self.bytes.clone();
        }
        [&self.bytes[..self.meta.key_only_len], &self.bytes[self.meta.value.end..]].concat().into()
    }
}

impl Meta {
    /// Parses an encoded `KeyValue`. The fields must be in ascending tag order, as every protobuf
    /// library writes them. The `keys_only` form of a record is then a prefix of its encoding.
    #[inline(always)]
    pub(crate) fn read(bytes: &[u8]) -> Option<Self> {
        let mut fields = FieldReader { bytes, offset: 0 };
        let key = fields.bytes_field(KEY)?;
        let create = Revision(fields.number_field(CREATE)?);
        let modified = Revision(fields.number_field(MODIFIED)?);
        let version = fields.number_field(VERSION)?;
        let key_only_len = fields.offset;
        let value = fields.bytes_field(VALUE)?;
        let lease = LeaseId(fields.number_field(LEASE)?);
        let is_valid = fields.offset == bytes.len() && !key.is_empty();
        is_valid.then_some(Self { create, modified, version, lease, key, value, key_only_len })
    }

    /// Creates the metadata of a record that has not been loaded. The key and value offsets are
    /// empty.
    pub(crate) fn without_bytes(
        (create, modified): (Revision, Revision),
        version: i64,
        lease: LeaseId,
    ) -> Self {
        Self { create, modified, version, lease, ..Self::default() }
    }

    pub(crate) fn key<'a>(&self, bytes: &'a [u8]) -> &'a [u8] {
        &bytes[self.key.clone()]
    }

    pub(crate) fn value<'a>(&self, bytes: &'a [u8]) -> &'a [u8] {
        &bytes[self.value.clone()]
    }

    pub(crate) fn key_only<'a>(&self, bytes: &'a [u8]) -> &'a [u8] {
        &bytes[..self.key_only_len]
    }
}

/// Reads a record's fields in tag order. The methods return `None` for a malformed field.
struct FieldReader<'a> {
    bytes: &'a [u8],
    offset: usize,
}

impl FieldReader<'_> {
    /// Reads the varint field with this tag. Returns 0 if the field is absent.
    #[inline]
    fn number_field(&mut self, tag: u8) -> Option<i64> {
        let mut number = 0;
        if self.bytes.get(self.offset) == Some(&tag) {
            (number, self.offset) = read_varint(self.bytes, self.offset + 1)?;
        }
        Some(number.cast_signed())
    }

    /// Returns the offsets of the bytes field with this tag. The caller checks that they are within
    /// the record.
    #[inline]
    fn bytes_field(&mut self, tag: u8) -> Option<Range<usize>> {
        let length = usize::try_from(self.number_field(tag)?).ok()?;
        let start = self.offset;
        self.offset = start.checked_add(length)?;
        Some(if length == 0 { 0..0 } else { start..self.offset })
    }
}

/// The fields of a `KeyValue` that is to be encoded.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct KeyValue<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) create: Revision,
    pub(crate) modified: Revision,
    pub(crate) version: i64,
    pub(crate) value: &'a [u8],
    pub(crate) lease: LeaseId,
}

impl KeyValue<'_> {
    #[inline]
    pub(crate) fn len(&self) -> usize {
        let numbers = self.numbers().iter().map(|(_, number)| number_len(*number)).sum::<usize>();
        bytes_len(self.key) + numbers + bytes_len(self.value)
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        let [create, modified, version, lease] = self.numbers();
        write_bytes(out, KEY, self.key);
        for (tag, number) in [create, modified, version] {
            write_number(out, tag, number);
        }
        write_bytes(out, VALUE, self.value);
        write_number(out, lease.0, lease.1);
    }

    /// Returns the offsets of the key within the encoding.
    pub(crate) fn key_range(&self) -> Range<usize> {
        let start = 1 + varint_len(self.key.len() as u64);
        start..start + self.key.len()
    }

    fn numbers(&self) -> [(u8, i64); 4] {
        [
            (CREATE, self.create.0),
            (MODIFIED, self.modified.0),
            (VERSION, self.version),
            (LEASE, self.lease.0),
        ]
    }
}

fn bytes_len(bytes: &[u8]) -> usize {
    if bytes.is_empty() { 0 } else { 1 + varint_len(bytes.len() as u64) + bytes.len() }
}

fn number_len(number: i64) -> usize {
    if number == 0 { 0 } else { 1 + varint_len(number.cast_unsigned()) }
}

fn write_bytes(out: &mut Vec<u8>, tag: u8, bytes: &[u8]) {
    if !bytes.is_empty() {
        out.push(tag);
        write_varint(out, bytes.len() as u64);
        out.extend_from_slice(bytes);
    }
}

fn write_number(out: &mut Vec<u8>, tag: u8, number: i64) {
    if number != 0 {
        out.push(tag);
        write_varint(out, number.cast_unsigned());
    }
}

/// Returns the length of `number` as a protobuf varint.
pub(crate) fn varint_len(number: u64) -> usize {
    let bits = u64::BITS - (number | 1).leading_zeros();
    bits.div_ceil(7) as usize
}

pub(crate) fn write_varint(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number.to_le_bytes()[0] | 0x80);
        number >>= 7;
    }
    out.push(number.to_le_bytes()[0]);
}

/// Reads the varint at `offset`. Returns the number and the offset after it.
#[inline]
pub(crate) fn read_varint(bytes: &[u8], offset: usize) -> Option<(u64, usize)> {
    let mut number = 0;
    // A 64-bit varint has at most ten bytes. More would overflow the shift.
    for (index, byte) in bytes.get(offset..)?.iter().take(10).enumerate() {
        number |= u64::from(byte & 0x7f) << (7 * index);
        if byte & 0x80 == 0 {
            return Some((number, offset + index + 1));
        }
    }
    None
}
