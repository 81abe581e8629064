//! CRC-32C, the checksum of etcd's hashes.

/// Castagnoli's polynomial. As in a checksum, the highest bit is the coefficient of x⁰.
const POLYNOMIAL: u32 = 0x82f6_3b78;
const ONE: u32 = 1 << 31;

/// A running checksum.
#[derive(Clone, Copy, Debug, Default)]
pub struct Crc32c(u32);

/// The checksum of some bytes, which can be appended to another without reading them again.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CrcSuffix {
    crc: u32,
    /// x to the power of the number of bits. `crc32c_combine` would compute it for each use.
    shift: u32,
}

impl Crc32c {
    /// The checksum of an empty input.
    #[must_use]
    pub fn new() -> Self {
        Self(0)
    }

    /// Adds bytes.
    pub fn update(&mut self, bytes: &[u8]) {
        self.0 = crc32c::crc32c_append(self.0, bytes);
    }

    /// The checksum of all bytes so far.
    #[must_use]
    pub fn finish(self) -> u32 {
        self.0
    }

    /// Adds the bytes that the suffix covers.
    pub(crate) fn append(&mut self, suffix: CrcSuffix) {
        self.0 = multiply(self.0, suffix.shift) ^ suffix.crc;
    }

    /// This checksum, which covers so many bytes, as a suffix of others.
    pub(crate) fn suffix(self, mut bytes: u64) -> CrcSuffix {
        let (mut shift, mut power) = (ONE, ONE >> 8);
        while bytes > 0 {
            if bytes % 2 == 1 {
                shift = multiply(shift, power);
            }
            (bytes, power) = (bytes / 2, multiply(power, power));
        }
        CrcSuffix { crc: self.0, shift }
    }
}

/// The product of two polynomials modulo Castagnoli's, by Horner's method.
fn multiply(left: u32, right: u32) -> u32 {
    (0..u32::BITS).fold(0, |product, bit| {
        let times_x = (product >> 1) ^ ((product & 1) * POLYNOMIAL);
        times_x ^ ((left >> bit & 1) * right)
    })
}
