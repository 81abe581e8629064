//! A minimal DER parser that reads one tag-length-value element at a time.

use x509_cert::der::{AnyRef, Decode, Reader as _, SliceReader};

use super::error::CertificateSyntaxError::{self, Malformed};

pub(super) const BOOLEAN: u8 = 0x01;
pub(super) const INTEGER: u8 = 0x02;
pub(super) const BIT_STRING: u8 = 0x03;
pub(super) const OCTET_STRING: u8 = 0x04;
pub(super) const OBJECT_IDENTIFIER: u8 = 0x06;
pub(crate) const SEQUENCE: u8 = 0x30;
pub(super) const SET: u8 = 0x31;

/// The bits that are all set in the first byte of a multi-byte tag.
const LONG_TAG: u8 = 0x1f;

/// The complete encoding of an ASN.1 NULL.
pub(super) const NULL: &[u8] = &[0x05, 0];

/// Returns the context-specific tag `[number]` for a primitive element.
pub(super) const fn context_tag(number: u8) -> u8 {
    0x80 | number
}

/// Returns the context-specific tag `[number]` for a constructed element.
pub(super) const fn constructed_tag(number: u8) -> u8 {
    0xa0 | number
}

/// One DER element.
#[derive(Clone, Copy)]
pub(super) struct DerElement<'a> {
    pub(super) tag: u8,
    pub(super) content: &'a [u8],
    /// The complete encoding, including the tag and the length.
    pub(super) encoded: &'a [u8],
}

/// A cursor over consecutive DER elements.
#[derive(Clone, Copy)]
pub(crate) struct DerReader<'a>(&'a [u8]);

impl<'a> DerReader<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    pub(super) fn is_empty(self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether the next element has this tag, without consuming it.
    pub(crate) fn peek_tag(self, tag: u8) -> bool {
        self.0.first() == Some(&tag)
    }

    /// Reads the next element. Returns `None` if it is missing or malformed.
    pub(super) fn read_any(&mut self) -> Option<DerElement<'a>> {
        // Go rejects tags of more than one byte.
        let tag = *self.0.first().filter(|tag| *tag & LONG_TAG != LONG_TAG)?;
        let encoded = SliceReader::new(self.0).ok()?.tlv_bytes().ok()?;
        let element = AnyRef::from_der(encoded).ok()?;
        self.0 = &self.0[encoded.len()..];
        Some(DerElement { tag, content: element.value(), encoded })
    }

    /// Reads the next element, if it has this tag.
    pub(super) fn read_element(&mut self, tag: u8) -> Option<DerElement<'a>> {
        if self.peek_tag(tag) { self.read_any() } else { None }
    }

    /// Reads the content of the next element, if it has this tag.
    pub(super) fn read_content(&mut self, tag: u8) -> Option<&'a [u8]> {
        self.read_element(tag).map(|element| element.content)
    }

    /// Returns a reader over the children of the next element, if it has this tag.
    pub(crate) fn read_nested(&mut self, tag: u8) -> Option<Self> {
        self.read_content(tag).map(Self)
    }

    /// Returns whether every element, at any depth, fits inside its enclosing element.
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

    /// Skips the next element if it has this tag. Returns `None` if that element is malformed.
    pub(super) fn skip_optional(&mut self, tag: u8) -> Option<()> {
        if self.peek_tag(tag) { self.read_any().map(drop) } else { Some(()) }
    }

    /// Reads an object identifier (OID). As in Go, each arc must fit in 31 bits.
    pub(super) fn read_oid(&mut self) -> Option<&'a [u8]> {
        let fits = |arc: &[u8]| arc.len() < 5 || (arc.len() == 5 && arc[0] < 0x88);
        self.read_large_oid().filter(|oid| oid_arcs(oid).all(fits))
    }

    /// Reads an OID whose arcs may have any size.
    pub(super) fn read_large_oid(&mut self) -> Option<&'a [u8]> {
        let oid = self.read_content(OBJECT_IDENTIFIER)?;
        (*oid.last()? < 0x80 && oid_arcs(oid).all(|arc| arc[0] != 0x80)).then_some(oid)
    }

    /// Reads the fields of an `AlgorithmIdentifier`: the OID, and the parameters, which may be
    /// empty.
    pub(super) fn read_algorithm(
        &mut self,
    ) -> Result<(&'a [u8], &'a [u8]), CertificateSyntaxError> {
        let oid = self.read_oid().ok_or(Malformed("OID"))?;
        if self.is_empty() {
            return Ok((oid, &[]));
        }
        Ok((oid, self.read_any().ok_or(Malformed("parameters"))?.encoded))
    }

    /// Reads a BIT STRING, and shifts it right so that the unused bits come first. Go reads keys
    /// and signatures in this way.
    pub(super) fn read_aligned_bits(&mut self) -> Option<Vec<u8>> {
        let (bytes, unused) = self.read_bit_string()?;
        let pairs = [0].iter().chain(bytes).zip(bytes);
        Some(pairs.map(|(high, low)| (u16::from_be_bytes([*high, *low]) >> unused) as u8).collect())
    }

    /// Reads a BOOLEAN.
    pub(super) fn read_boolean(&mut self) -> Option<bool> {
        match self.read_content(BOOLEAN)? {
            [0x00] => Some(false),
            [0xff] => Some(true),
            _ => None,
        }
    }

    /// Reads an INTEGER as two's complement bytes. The encoding must be non-empty and minimal.
    pub(super) fn read_integer(&mut self) -> Option<&'a [u8]> {
        self.read_content(INTEGER).filter(|bytes| is_minimal(bytes))
    }

    /// Reads an INTEGER. Returns `None` if it is negative or has more than 56 bits.
    pub(super) fn read_small_integer(&mut self) -> Option<u64> {
        parse_small_integer(self.read_integer()?)
    }

    /// Reads a BIT STRING. Returns the bytes, and the number of unused bits in the last byte.
    pub(super) fn read_bit_string(&mut self) -> Option<(&'a [u8], u8)> {
        let (unused, bytes) = self.read_content(BIT_STRING)?.split_first()?;
        // `min` keeps the shift from overflowing. The next expression rejects counts above 7.
        let padding = bytes.last().map_or(0, |last| last & ((1_u16 << unused.min(&7)) - 1) as u8);
        (*unused <= 7 && padding == 0 && (*unused == 0 || !bytes.is_empty()))
            .then_some((bytes, *unused))
    }
}

/// Decodes the content of an INTEGER. Returns `None` if it is negative or has more than 56 bits.
pub(super) fn parse_small_integer(bytes: &[u8]) -> Option<u64> {
    if !is_minimal(bytes) || bytes[0] >= 0x80 {
        return None;
    }
    let bytes = if bytes[0] == 0 { &bytes[1..] } else { bytes };
    (bytes.len() < 8).then(|| bytes.iter().fold(0, |number, byte| (number << 8) | u64::from(*byte)))
}

/// Splits an OID into its encoded arcs. Each byte holds seven bits, and its high bit is set if
/// another byte follows.
fn oid_arcs(oid: &[u8]) -> impl Iterator<Item = &[u8]> {
    oid.split_inclusive(|byte| *byte < 0x80)
}

/// Returns whether the content of an INTEGER is non-empty, and has no redundant leading byte.
fn is_minimal(bytes: &[u8]) -> bool {
    match bytes {
        [] => false,
        [0x00, next, ..] => *next >= 0x80,
        [0xff, next, ..] => *next < 0x80,
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tag_of_more_than_one_byte_is_malformed() {
        // The context-specific tags 30 and 31, each with one byte of content.
        let longest = DerReader::new(&[0x9e, 1, 7]).read_any().expect("the tag has one byte");
        assert_eq!((longest.tag, longest.content), (context_tag(30), &[7][..]));
        assert!(DerReader::new(&[0x9f, 31, 1, 7]).read_any().is_none());
    }
}
