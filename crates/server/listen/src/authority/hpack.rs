//! Reads and writes HPACK integers and strings (RFC 7541, §5), to the extent needed for rewriting
//! `:authority`.

use std::borrow::Cow;

/// The index of the name `:authority` in the static table (appendix A).
pub(super) const AUTHORITY_INDEX: usize = 1;

/// The maximum number of bits in an integer after its prefix. This is enough for any length in a
/// header block.
const INTEGER_BITS_MAX: u32 = 28;

/// The flag in the first byte of a string that marks it as Huffman-coded.
const HUFFMAN: u8 = 0x80;

/// The number of Huffman codes of each bit length (appendix B). The code is canonical: when the
/// codes are ordered by length and then by symbol, each is its predecessor plus one.
pub(super) const CODE_COUNTS: [u32; 31] = [
    0, 0, 0, 0, 0, 10, 26, 32, 6, 0, 5, 3, 2, 6, 2, 3, 0, 0, 0, 3, 8, 13, 26, 29, 12, 4, 15, 19,
    29, 0, 4,
];

/// The symbols whose codes have at most 15 bits, in code order. A valid `:authority` contains only
/// these symbols.
const SYMBOLS: &[u8] =
    b"012aceiost %-./3456789=A_bdfghlmnpru:BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz&*,;XZ\
    !\"()?'+|#>\0$@[]~^}<`{";

/// Stands for any symbol that is not in `SYMBOLS`. Like those symbols, it is invalid in
/// `:authority`.
const PLACEHOLDER: u8 = 0xff;

/// The EOS symbol, which must not appear in a string.
const END_OF_STRING: u32 = 256;

/// A string literal as it appears on the wire.
#[derive(Clone, Copy, Debug)]
pub(super) struct HpackString<'a> {
    huffman: bool,
    bytes: &'a [u8],
}

impl<'a> HpackString<'a> {
    /// Decodes the string, substituting [`PLACEHOLDER`] for rare symbols. Returns `None` if it is
    /// malformed.
    pub(super) fn decode(self) -> Option<Cow<'a, [u8]>> {
        if self.huffman {
            huffman_decode(self.bytes).map(Cow::Owned)
        } else {
            Some(self.bytes.into())
        }
    }
}

/// Reads an integer with a prefix of `prefix_bits` bits (§5.1).
pub(super) fn take_integer(rest: &mut &[u8], prefix_bits: u32) -> Option<usize> {
    let prefix = (1 << prefix_bits) - 1;
    let mut value = usize::from(*rest.split_off_first()?) & prefix;
    if value < prefix {
        return Some(value);
    }
    for shift in (0..INTEGER_BITS_MAX).step_by(7) {
        let byte = *rest.split_off_first()?;
        value += usize::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(value);
        }
    }
    None
}

/// Reads a string (§5.2).
pub(super) fn take_string<'a>(rest: &mut &'a [u8]) -> Option<HpackString<'a>> {
    let huffman = rest.first()? & HUFFMAN != 0;
    let length = take_integer(rest, 7)?;
    let bytes = rest.split_off(..length)?;
    Some(HpackString { huffman, bytes })
}

/// Writes a string without Huffman coding.
pub(super) fn put_string(output: &mut Vec<u8>, text: impl ExactSizeIterator<Item = u8>) {
    let length = text.len();
    if let Some(mut remainder) = length.checked_sub(0x7f) {
        output.push(0x7f);
        while remainder > 0x7f {
            output.push(remainder as u8 | 0x80);
            remainder >>= 7;
        }
        output.push(remainder as u8);
    } else {
        output.push(length as u8);
    }
    output.extend(text);
}

/// Decodes a Huffman-coded string, bit by bit. `first_code` is the first code with the current
/// number of bits, and `shorter_codes` is the number of codes with fewer bits.
fn huffman_decode(bytes: &[u8]) -> Option<Vec<u8>> {
    // The shortest code has five bits.
    let mut text = Vec::with_capacity(bytes.len() * 8 / 5);
    let mut bits = 0;
    let mut code = 0;
    let mut first_code = 0;
    let mut shorter_codes = 0;
    for bit in bytes.iter().flat_map(|byte| (0..8).rev().map(move |shift| byte >> shift & 1)) {
        bits += 1;
        code = code << 1 | u32::from(bit);
        first_code <<= 1;
        let codes = *CODE_COUNTS.get(bits)?;
        if code - first_code < codes {
            let symbol = shorter_codes + code - first_code;
            if symbol == END_OF_STRING {
                return None;
            }
            text.push(SYMBOLS.get(symbol as usize).copied().unwrap_or(PLACEHOLDER));
            bits = 0;
            code = 0;
            first_code = 0;
            shorter_codes = 0;
        } else {
            first_code += codes;
            shorter_codes += codes;
        }
    }
    // The padding of the last byte must consist of ones.
    (bits < 8 && code + 1 == 1 << bits).then_some(text)
}
