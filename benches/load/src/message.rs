//! Cheap protobuf handling for the load generator: reads individual fields without decoding the
//! whole message, and encodes requests in advance as templates. Both keep the generator's CPU time
//! low.

use std::ops::Range;

use bytes::Bytes;
use fastrand::Rng;
use prost::Message;

use crate::wire::framed;

/// The value of a protobuf field. Fixed-width types are not supported, because the messages read
/// here have none.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Field<'a> {
    Number(u64),
    Bytes(&'a [u8]),
}

/// Iterates over the fields of an encoded message, each with its field number. Stops at the first
/// malformed field.
pub(crate) fn fields(message: &[u8]) -> impl Iterator<Item = (u64, Field<'_>)> {
    let mut rest = message;
    std::iter::from_fn(move || {
        let key = varint(&mut rest)?;
        // A varint follows in both cases: either the value itself, or the length of the bytes.
        let value = varint(&mut rest)?;
        match key & 7 {
            0 => Some((key >> 3, Field::Number(value))),
            2 => {
                let (bytes, tail) = rest.split_at_checked(usize::try_from(value).ok()?)?;
                rest = tail;
                Some((key >> 3, Field::Bytes(bytes)))
            }
            _ => None,
        }
    })
}

/// Returns the first length-delimited field with this field number.
pub(crate) fn bytes_field(message: &[u8], number: u64) -> Option<&[u8]> {
    fields(message).find_map(|(field_number, field)| match field {
        Field::Bytes(bytes) if field_number == number => Some(bytes),
        _ => None,
    })
}

/// Returns the first varint field with this field number, or 0 if it is absent, because protobuf
/// omits zero values.
pub(crate) fn varint_field(message: &[u8], number: u64) -> u64 {
    let field_number = fields(message).find_map(|(field_number, field)| match field {
        Field::Number(value) if field_number == number => Some(value),
        _ => None,
    });
    field_number.unwrap_or(0)
}

fn varint(rest: &mut &[u8]) -> Option<u64> {
    let mut value = 0;
    for shift in (0..64).step_by(7) {
        let (&byte, tail) = rest.split_first()?;
        *rest = tail;
        value |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(value);
        }
    }
    None
}

/// The number of digits in a key. It is fixed, so that keys sort in numeric order.
pub(crate) const DIGITS: usize = 10;

/// Returns the n-th key under a prefix.
pub(crate) fn key(prefix: &str, n: usize) -> Vec<u8> {
    format!("{prefix}{n:0DIGITS$}").into_bytes()
}

/// Parses the number in a key that [`key`] has built.
pub(crate) fn key_number(key: &[u8]) -> Option<usize> {
    let (_, digits) = key.split_last_chunk::<DIGITS>()?;
    digits.iter().try_fold(0, |number, digit| {
        digit.is_ascii_digit().then(|| number * 10 + usize::from(digit - b'0'))
    })
}

/// The byte that marks values in a template. It does not occur in keys, and rarely in encoded
/// lengths.
const PLACEHOLDER: u8 = 0xfe;

/// Returns a placeholder value, which [`RequestTemplate::fill`] replaces.
pub(crate) fn placeholder(len: usize) -> Vec<u8> {
    vec![PLACEHOLDER; len]
}

/// A source of random text for values, so that storage engines cannot compress them well. Each
/// value is a random slice of one long buffer, which is cheaper than generating new random bytes.
#[derive(Debug)]
pub(crate) struct RandomText {
    bytes: Vec<u8>,
    rng: Rng,
}

impl RandomText {
    const LEN: usize = 1 << 20;

    pub(crate) fn new(seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        let bytes = std::iter::repeat_with(|| rng.alphanumeric() as u8).take(Self::LEN).collect();
        Self { bytes, rng }
    }

    /// Returns the whole buffer, so that requests can share slices of it.
    pub(crate) fn into_bytes(self) -> Bytes {
        self.bytes.into()
    }

    pub(crate) fn fill(&mut self, value: &mut [u8]) {
        let at = self.rng.usize(..Self::LEN - value.len());
        value.copy_from_slice(&self.bytes[at..at + value.len()]);
    }
}

/// An encoded request that is reused by overwriting its key numbers and values in place.
#[derive(Debug)]
pub(crate) struct RequestTemplate {
    pub(crate) path: &'static str,
    bytes: Vec<u8>,
    /// The byte ranges of the key numbers.
    digits: Vec<Range<usize>>,
    values: Vec<Range<usize>>,
}

impl RequestTemplate {
    /// Encodes a message whose keys are `key(prefix, 0)`, and whose values come from
    /// [`placeholder`].
    pub(crate) fn new(path: &'static str, message: &impl Message, prefix: &str) -> Self {
        let bytes = framed(message);
        let zero = key(prefix, 0);
        let ends = |(at, window): (usize, &[u8])| (window == zero).then_some(at + zero.len());
        let digits = bytes.windows(zero.len()).enumerate().filter_map(ends);
        let digits: Vec<_> = digits.map(|end| end - DIGITS..end).collect();
        let mut values: Vec<Range<usize>> = Vec::new();
        for (at, _) in bytes.iter().enumerate().filter(|(_, byte)| **byte == PLACEHOLDER) {
            match values.last_mut() {
                Some(last) if last.end == at => last.end += 1,
                _ => values.push(at..at + 1),
            }
        }
        // The first byte of an encoded length can equal `PLACEHOLDER`, but values are longer than
        // one byte.
        values.retain(|value| value.len() > 1);
        Self { path, bytes, digits, values }
    }

    /// Writes `numbers` into the keys, in order, and new random text into the values. Returns the
    /// encoded request.
    pub(crate) fn fill(
        &mut self,
        numbers: impl IntoIterator<Item = usize>,
        noise: &mut RandomText,
    ) -> &[u8] {
        for (digits, number) in self.digits.iter().zip(numbers) {
            let mut left = number;
            for digit in self.bytes[digits.clone()].iter_mut().rev() {
                *digit = b'0' + (left % 10) as u8;
                left /= 10;
            }
        }
        for value in &self.values {
            noise.fill(&mut self.bytes[value.clone()]);
        }
        &self.bytes
    }
}

#[cfg(test)]
mod tests;
