//! CRC-32C, the checksum of etcd's hashes.

/// The Castagnoli polynomial, in reflected form: the highest bit is the coefficient of x⁰.
const POLYNOMIAL: u32 = 0x82f6_3b78;
/// The polynomial 1, in the same form.
const ONE: u32 = 1 << 31;

/// A running checksum.
#[derive(Clone, Copy, Debug, Default)]
pub struct Crc32c(u32);

/// The checksum of a byte string, in a form that can be appended to another checksum without
/// rereading the bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CrcSuffix {
    crc: u32,
    /// x raised to the string's length in bits. It is cached here because `crc32c_combine` would
    /// recompute it on every use.
    shift: u32,
}

impl Crc32c {
    /// Returns the checksum of an empty input.
    #[must_use]
    pub fn new() -> Self {
        Self(0)
    }

    /// Adds `bytes` to the checksum.
    pub fn update(&mut self, bytes: &[u8]) {
        self.0 = crc32c::crc32c_append(self.0, bytes);
    }

    /// Returns the checksum of all bytes so far.
    #[must_use]
    pub fn finish(self) -> u32 {
        self.0
    }

    /// Extends the checksum as if the bytes that `suffix` covers were added.
    pub(crate) fn append(&mut self, suffix: CrcSuffix) {
        self.0 = multiply(self.0, suffix.shift) ^ suffix.crc;
    }

    /// Converts this checksum into a suffix. `length` is the length of the input that it covers.
    pub(crate) fn suffix(self, mut length: u64) -> CrcSuffix {
        // Exponentiation by squaring, starting from x⁸ (one byte).
        let mut shift = ONE;
        let mut power = ONE >> 8;
        while length > 0 {
            if length % 2 == 1 {
                shift = multiply(shift, power);
            }
            length /= 2;
            power = multiply(power, power);
        }
        CrcSuffix { crc: self.0, shift }
    }
}

/// Multiplies two polynomials modulo the Castagnoli polynomial, by Horner's method.
fn multiply(left: u32, right: u32) -> u32 {
    (0..u32::BITS).fold(0, |product, bit| {
        let times_x = (product >> 1) ^ ((product & 1) * POLYNOMIAL);
        times_x ^ ((left >> bit & 1) * right)
    })
}
