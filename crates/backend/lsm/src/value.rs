//! Copies values into `lsm-tree`'s buffers, avoiding a slow `memcpy` path on some AMD CPUs.

use std::io::{self, Read};

use lsm_tree::UserValue;

/// Values up to this size are copied out of their block, because that is cheaper than sharing it.
pub(crate) const COPIED_BYTES_MAX: usize = 1024;

/// The maximum size of a single copy. For longer ones, glibc may use `rep movsb`. On some AMD CPUs,
/// that is many times slower if the destination's page offset is slightly higher than the source's,
/// as it often is here.
const MEMCPY_BYTES_MAX: usize = 2 << 10;

/// Copies a value into a new `lsm-tree` buffer.
pub(crate) fn copy_value(value: &[u8]) -> UserValue {
    if value.len() <= MEMCPY_BYTES_MAX {
        return value.into();
    }
    UserValue::from_reader(&mut ShortReads(value), value.len())
        .expect("reading from a slice cannot fail")
}

/// A reader over a slice that copies at most [`MEMCPY_BYTES_MAX`] bytes per call.
pub(crate) struct ShortReads<'a>(pub(crate) &'a [u8]);

impl Read for ShortReads<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = buffer.len().min(MEMCPY_BYTES_MAX);
        self.0.read(&mut buffer[..length])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_of_any_length_are_copied_exactly() {
        let mut value = [0; 3 * MEMCPY_BYTES_MAX];
        fastrand::Rng::with_seed(1).fill(&mut value);
        assert!((0..=value.len()).all(|length| *copy_value(&value[..length]) == value[..length]));
    }
}
