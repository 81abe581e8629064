//! Copies values into the buffers of `lsm-tree`.

use std::io::{self, Read};

use lsm_tree::UserValue;

/// Smaller values are copied out of their block, because copying is cheaper than sharing.
pub(crate) const COPIED_BYTES_MAX: usize = 1024;

/// For longer copies glibc can use `rep movsb`. On some processors of AMD that is many times slower
/// if the target lies a few bytes further in its page than the source, as it often does here.
const MEMCPY_BYTES_MAX: usize = 2 << 10;

/// A copy of the value.
pub(crate) fn copy_value(value: &[u8]) -> UserValue {
    if value.len() <= MEMCPY_BYTES_MAX {
        return value.into();
    }
    UserValue::from_reader(&mut ShortReads(value), value.len()).expect("a slice can be read")
}

/// Reads a slice in pieces that are copied quickly.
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
