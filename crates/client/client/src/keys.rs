//! Keys and intervals of keys, as requests name them.

use bytes::Bytes;

/// As the end of an interval: no end. As its start: before all keys, because a key in etcd has at
/// least one byte.
const UNBOUNDED: &[u8] = b"\0";

/// A key, or an interval of keys. Keys are ordered by their bytes.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Keys {
    pub(crate) key: Bytes,
    pub(crate) range_end: Bytes,
}

impl Keys {
    /// One key.
    pub fn one(key: impl Into<Bytes>) -> Self {
        Self { key: key.into(), range_end: Bytes::new() }
    }

    /// All keys from `key` up to, but not including, `end`.
    pub fn range(key: impl Into<Bytes>, end: impl Into<Bytes>) -> Self {
        Self { key: key.into(), range_end: end.into() }
    }

    /// All keys that begin with `prefix`. An empty prefix means all keys.
    pub fn prefix(prefix: impl Into<Bytes>) -> Self {
        let prefix = prefix.into();
        let range_end = prefix_end(&prefix);
        Self { key: or_unbounded(prefix), range_end }
    }

    /// All keys from `key` on. An empty key means all keys.
    pub fn from_key(key: impl Into<Bytes>) -> Self {
        Self { key: or_unbounded(key.into()), range_end: Bytes::from_static(UNBOUNDED) }
    }

    /// All keys.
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

/// The `range_end` that selects all keys with this prefix: the first key after them, or `"\0"` if
/// there is no such key.
pub fn prefix_end(prefix: &[u8]) -> Bytes {
    proto::prefix_end(prefix)
}
