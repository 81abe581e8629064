//! Converts a key prefix to the range end that etcd's requests use.

use bytes::Bytes;

/// Returns the `range_end` that selects all keys under `prefix`. This is the first key after them,
/// or `"\0"` if there is no such key.
#[must_use]
pub fn prefix_end(prefix: &[u8]) -> Bytes {
    match prefix.iter().rposition(|byte| *byte < u8::MAX) {
        Some(last) => prefix[..last].iter().copied().chain([prefix[last] + 1]).collect(),
        None => Bytes::from_static(&[0]),
    }
}
