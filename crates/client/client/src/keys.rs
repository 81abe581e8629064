//! Keys and key ranges, in the `key` and `range_end` form that requests use.

use bytes::Bytes;

/// As a range end, this means no upper bound. As a range start, it sorts before all keys, because
/// an etcd key has at least one byte.
const UNBOUNDED: &[u8] = b"\0";

/// A single key or a key range. Keys are ordered bytewise.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Keys {
    pub(crate) key: Bytes,
    pub(crate) range_end: Bytes,
}

impl Keys {
    /// Selects one key.
    pub fn one(key: impl Into<Bytes>) -> Self {
        Self { key: key.into(), range_end: Bytes::new() }
    }

    /// Selects all keys from `key` up to, but not including, `end`.
    pub fn range(key: impl Into<Bytes>, end: impl Into<Bytes>) -> Self {
        Self { key: key.into(), range_end: end.into() }
    }

    /// Selects all keys that start with `prefix`. An empty prefix selects all keys.
    pub fn prefix(prefix: impl Into<Bytes>) -> Self {
        let prefix = prefix.into();
        let range_end = prefix_end(&prefix);
        Self { key: or_unbounded(prefix), range_end }
    }

    /// Selects all keys greater than or equal to `key`. An empty key selects all keys.
    pub fn from_key(key: impl Into<Bytes>) -> Self {
        Self { key: or_unbounded(key.into()), range_end: Bytes::from_static(UNBOUNDED) }
    }

    /// Selects all keys.
    pub fn all() -> Self {
        Self::from_key("")
    }
}

fn or_unbounded(key: Bytes) -> Bytes {
    if key.is_empty() { Bytes::from_static(UNBOUNDED) } else { key }
}

impl From<&str> for Keys {
    fn from(key: &str) -> Self {
        Self::one(key.to_owned())
    }
}

impl From<String> for Keys {
    fn from(key: String) -> Self {
        Self::one(key)
    }
}

impl From<Vec<u8>> for Keys {
    fn from(key: Vec<u8>) -> Self {
        Self::one(key)
    }
}

impl From<Bytes> for Keys {
    fn from(key: Bytes) -> Self {
        Self::one(key)
    }
}

/// Returns the `range_end` that selects all keys with this prefix: the first key after them, or
/// `"\0"` if there is no such key.
pub fn prefix_end(prefix: &[u8]) -> Bytes {
    proto::prefix_end(prefix)
}
