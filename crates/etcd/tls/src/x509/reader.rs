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
pub(super) struct Element<'a> {
    pub(super) tag: u8,
    pub(super) content: &'a [u8],
    /// The element with its tag and length.
    pub(super) whole: &'a [u8],
}

/// Reads consecutive elements.
#[derive(Clone, Copy)]
pub(crate) struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    pub(super) fn is_empty(self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn has(self, tag: u8) -> bool {
        self.0.first() == Some(&tag)
    }

    /// The next element, or `None` if it is missing or malformed.
    pub(super) fn any(&mut self) -> Option<Element<'a>> {
        let whole = SliceReader::new(self.0).ok()?.tlv_bytes().ok()?;
        let element = AnyRef::from_der(whole).ok()?;
        self.0 = &self.0[whole.len()..];
        Some(Element { tag: element.tag().octet(), content: element.value(), whole })
    }

    /// The next element, if it has this tag.
    pub(super) fn element(&mut self, tag: u8) -> Option<Element<'a>> {
        if self.has(tag) { self.any() } else { None }
    }

    /// The content of the next element, if it has this tag.
    pub(super) fn content(&mut self, tag: u8) -> Option<&'a [u8]> {
        self.element(tag).map(|element| element.content)
    }

    /// The elements in the next element, if it has this tag.
    pub(crate) fn inside(&mut self, tag: u8) -> Option<Self> {
        self.content(tag).map(Self)
    }

    /// Whether each element, at any depth, ends within the one around it.
    pub(crate) fn has_valid_lengths(self) -> bool {
        const CONTAINS_OTHERS: u8 = 0x20;
        let mut open = vec![self];
        while let Some(mut reader) = open.pop() {
            if !reader.is_empty() {
                let Some(element) = reader.any() else { return false };
                open.push(reader);
                open.extend((element.tag & CONTAINS_OTHERS != 0).then_some(Self(element.content)));
            }
        }
        true
    }

    /// Skips the next element if it has this tag. Returns `None` if it is then malformed.
    pub(super) fn skip_optional(&mut self, tag: u8) -> Option<()> {
        if self.has(tag) { self.any().map(drop) } else { Some(()) }
    }

    /// The content of the next element as an object identifier. As in Go, its numbers must have at
    /// most 31 bits.
    pub(super) fn identifier(&mut self) -> Option<&'a [u8]> {
        let fits = |number: &[u8]| number.len() < 5 || (number.len() == 5 && number[0] < 0x88);
        self.long_identifier().filter(|id| numbers(id).all(fits))
    }

    /// The content of the next element as an object identifier with numbers of any size.
    pub(super) fn long_identifier(&mut self) -> Option<&'a [u8]> {
        let id = self.content(OBJECT_IDENTIFIER)?;
        (*id.last()? < 0x80 && numbers(id).all(|number| number[0] != 0x80)).then_some(id)
    }

    /// The next elements as an algorithm: its identifier, and its parameters if it has any.
    pub(super) fn algorithm(&mut self) -> Result<(&'a [u8], &'a [u8]), CertificateSyntaxError> {
        let id = self.identifier().ok_or(Malformed("OID"))?;
        if self.is_empty() {
            return Ok((id, &[]));
        }
        Ok((id, self.any().ok_or(Malformed("parameters"))?.whole))
    }

    /// The next element as a bit string, with its unused bits moved from the end to the beginning.
    /// Go reads keys and signatures in this way.
    pub(super) fn aligned_bits(&mut self) -> Option<Vec<u8>> {
        let (bytes, unused) = self.bits()?;
        let pairs = [0].iter().chain(bytes).zip(bytes);
        Some(pairs.map(|(high, low)| (u16::from_be_bytes([*high, *low]) >> unused) as u8).collect())
    }

    /// The next element as a Boolean.
    pub(super) fn boolean(&mut self) -> Option<bool> {
        match self.content(BOOLEAN)? {
            [0x00] => Some(false),
            [0xff] => Some(true),
            _ => None,
        }
    }

    /// The bytes of the next element as an integer in two's complement. The encoding must have at
    /// least one byte and no redundant ones.
    pub(super) fn integer(&mut self) -> Option<&'a [u8]> {
        self.content(INTEGER).filter(|bytes| is_minimal(bytes))
    }

    /// The next element as an integer, unless it is negative or has more than 56 bits.
    pub(super) fn small_integer(&mut self) -> Option<u64> {
        small(self.integer()?)
    }

    /// The next element as a bit string: the bytes, and the number of unused bits in the last one.
    pub(super) fn bits(&mut self) -> Option<(&'a [u8], u8)> {
        let (unused, bytes) = self.content(BIT_STRING)?.split_first()?;
        // `min` prevents an overflow of the shift. The next expression rejects numbers above 7.
        let rest = bytes.last().map_or(0, |last| last & ((1_u16 << unused.min(&7)) - 1) as u8);
        (*unused <= 7 && rest == 0 && (*unused == 0 || !bytes.is_empty()))
            .then_some((bytes, *unused))
    }
}

/// The value of an INTEGER from its content, or `None` if it is negative or has more than 56 bits.
pub(super) fn small(bytes: &[u8]) -> Option<u64> {
    if !is_minimal(bytes) || bytes[0] >= 0x80 {
        return None;
    }
    let bytes = if bytes[0] == 0 { &bytes[1..] } else { bytes };
    (bytes.len() < 8).then(|| bytes.iter().fold(0, |number, byte| (number << 8) | u64::from(*byte)))
}

/// The numbers of an object identifier. Each byte has seven bits, and a flag if another follows.
fn numbers(id: &[u8]) -> impl Iterator<Item = &[u8]> {
    id.split_inclusive(|byte| *byte < 0x80)
}

fn is_minimal(bytes: &[u8]) -> bool {
    match bytes {
        [] => false,
        [0x00, next, ..] => *next >= 0x80,
        [0xff, next, ..] => *next < 0x80,
        _ => true,
    }
}
