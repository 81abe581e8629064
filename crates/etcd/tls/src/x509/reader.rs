//! Reads DER one element at a time.

use x509_cert::der::{AnyRef, Decode, Reader as _, SliceReader, Tagged};

use super::error::CertificateSyntaxError::{self, Malformed};

pub(super) const BOOLEAN: u8 = 0x01;
pub(super) const INTEGER: u8 = 0x02;
pub(super) const BIT_STRING: u8 = 0x03;
pub(super) const OCTET_STRING: u8 = 0x04;
pub(super) const OBJECT_IDENTIFIER: u8 = 0x06;
pub(crate) const SEQUENCE: u8 = 0x30;
pub(super) const SET: u8 = 0x31;

/// The whole element NULL.
pub(super) const NULL: &[u8] = &[0x05, 0];

/// The tag `[n]` of a primitive element.
pub(super) const fn context(number: u8) -> u8 {
    0x80 | number
}

/// The tag `[n]` of an element that contains others.
pub(super) const fn constructed(number: u8) -> u8 {
    0xa0 | number
}

/// An element of DER.
#[derive(Clone, Copy)]
pub(super) struct DerElement<'a> {
    pub(super) tag: u8,
    pub(super) content: &'a [u8],
    /// The element with its tag and length.
    pub(super) encoded: &'a [u8],
}

/// Reads consecutive elements.
#[derive(Clone, Copy)]
pub(crate) struct DerReader<'a>(&'a [u8]);

impl<'a> DerReader<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    pub(super) fn is_empty(self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn peek_tag(self, tag: u8) -> bool {
        self.0.first() == Some(&tag)
    }

    /// The next element, or `None` if it is missing or malformed.
    pub(super) fn read_any(&mut self) -> Option<DerElement<'a>> {
        let encoded = SliceReader::new(self.0).ok()?.tlv_bytes().ok()?;
        let element = AnyRef::from_der(encoded).ok()?;
        self.0 = &self.0[encoded.len()..];
        Some(DerElement { tag: element.tag().octet(), content: element.value(), encoded })
    }

    /// The next element, if it has this tag.
    pub(super) fn read_element(&mut self, tag: u8) -> Option<DerElement<'a>> {
        if self.peek_tag(tag) { self.read_any() } else { None }
    }

    /// The content of the next element, if it has this tag.
    pub(super) fn read_content(&mut self, tag: u8) -> Option<&'a [u8]> {
        self.read_element(tag).map(|element| element.content)
    }

    /// The elements in the next element, if it has this tag.
    pub(crate) fn read_nested(&mut self, tag: u8) -> Option<Self> {
        self.read_content(tag).map(Self)
    }

    /// Whether each element, at any depth, ends within the one around it.
    pub(crate) fn has_valid_lengths(self) -> bool {
        const CONSTRUCTED_BIT: u8 = 0x20;
        let mut stack = vec![self];
        while let Some(mut reader) = stack.pop() {
            if !reader.is_empty() {
                let Some(element) = reader.read_any() else { return false };
                stack.push(reader);
                stack.extend((element.tag & CONSTRUCTED_BIT != 0).then_some(Self(element.content)));
            }
        }
        true
    }

    /// Skips the next element if it has this tag. Returns `None` if it is then malformed.
    pub(super) fn skip_optional(&mut self, tag: u8) -> Option<()> {
        if self.peek_tag(tag) { self.read_any().map(drop) } else { Some(()) }
    }

    /// The content of the next element as an object identifier. As in Go, its numbers must have at
    /// most 31 bits.
    pub(super) fn read_oid(&mut self) -> Option<&'a [u8]> {
        let fits = |arc: &[u8]| arc.len() < 5 || (arc.len() == 5 && arc[0] < 0x88);
        self.read_large_oid().filter(|oid| oid_arcs(oid).all(fits))
    }

    /// The content of the next element as an object identifier with numbers of any size.
    pub(super) fn read_large_oid(&mut self) -> Option<&'a [u8]> {
        let oid = self.read_content(OBJECT_IDENTIFIER)?;
        (*oid.last()? < 0x80 && oid_arcs(oid).all(|arc| arc[0] != 0x80)).then_some(oid)
    }

    /// The next elements as an algorithm: its identifier, and its parameters if it has any.
    pub(super) fn read_algorithm(
        &mut self,
    ) -> Result<(&'a [u8], &'a [u8]), CertificateSyntaxError> {
        let oid = self.read_oid().ok_or(Malformed("OID"))?;
        if self.is_empty() {
            return Ok((oid, &[]));
        }
        Ok((oid, self.read_any().ok_or(Malformed("parameters"))?.encoded))
    }

    /// The next element as a bit string, with its unused bits moved from the end to the beginning.
    /// Go reads keys and signatures in this way.
    pub(super) fn read_aligned_bits(&mut self) -> Option<Vec<u8>> {
        let (bytes, unused) = self.read_bit_string()?;
        let pairs = [0].iter().chain(bytes).zip(bytes);
        Some(pairs.map(|(high, low)| (u16::from_be_bytes([*high, *low]) >> unused) as u8).collect())
    }

    /// The next element as a Boolean.
    pub(super) fn read_boolean(&mut self) -> Option<bool> {
        match self.read_content(BOOLEAN)? {
            [0x00] => Some(false),
            [0xff] => Some(true),
            _ => None,
        }
    }

    /// The bytes of the next element as an integer in two's complement. The encoding must have at
    /// least one byte and no redundant ones.
    pub(super) fn read_integer(&mut self) -> Option<&'a [u8]> {
        self.read_content(INTEGER).filter(|bytes| is_minimal(bytes))
    }

    /// The next element as an integer, unless it is negative or has more than 56 bits.
    pub(super) fn read_small_integer(&mut self) -> Option<u64> {
        parse_small_integer(self.read_integer()?)
    }

    /// The next element as a bit string: the bytes, and the number of unused bits in the last one.
    pub(super) fn read_bit_string(&mut self) -> Option<(&'a [u8], u8)> {
        let (unused, bytes) = self.read_content(BIT_STRING)?.split_first()?;
        // `min` prevents an overflow of the shift. The next expression rejects numbers above 7.
        let padding = bytes.last().map_or(0, |last| last & ((1_u16 << unused.min(&7)) - 1) as u8);
        (*unused <= 7 && padding == 0 && (*unused == 0 || !bytes.is_empty()))
            .then_some((bytes, *unused))
    }
}

/// The value of an INTEGER from its content, or `None` if it is negative or has more than 56 bits.
pub(super) fn parse_small_integer(bytes: &[u8]) -> Option<u64> {
    if !is_minimal(bytes) || bytes[0] >= 0x80 {
        return None;
    }
    let bytes = if bytes[0] == 0 { &bytes[1..] } else { bytes };
    (bytes.len() < 8).then(|| bytes.iter().fold(0, |number, byte| (number << 8) | u64::from(*byte)))
}

/// The numbers of an object identifier. Each byte has seven bits, and a flag if another follows.
fn oid_arcs(oid: &[u8]) -> impl Iterator<Item = &[u8]> {
    oid.split_inclusive(|byte| *byte < 0x80)
}

fn is_minimal(bytes: &[u8]) -> bool {
    match bytes {
        [] => false,
        [0x00, next, ..] => *next >= 0x80,
        [0xff, next, ..] => *next < 0x80,
        _ => true,
    }
}
