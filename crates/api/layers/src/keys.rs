//! Key ranges, encoded as in etcd's requests.

use bytes::Bytes;
use proto::etcdserverpb::TxnRequest;
use proto::etcdserverpb::request_op::Request;

/// The lowest possible key. As a range end, it means that the range is unbounded.
pub(crate) const LOWEST_KEY: Bytes = Bytes::from_static(&[0]);

/// The half-open range `[key, end)`. An empty `end` selects only `key`.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(crate) struct KeyRange {
    pub(crate) key: Bytes,
    pub(crate) end: Bytes,
}

impl KeyRange {
    /// Copies the keys, so that the range does not keep a request's buffer alive.
    pub(crate) fn new(key: &[u8], end: &[u8]) -> Self {
        Self { key: Bytes::copy_from_slice(key), end: Bytes::copy_from_slice(end) }
    }

    /// Returns the range of all keys that start with `prefix`.
    pub(crate) fn with_prefix(prefix: &[u8]) -> Self {
        Self { key: Bytes::copy_from_slice(prefix), end: proto::prefix_end(prefix) }
    }

    pub(crate) fn is_empty(&self) -> bool {
        !self.ends_after(&self.key)
    }

    pub(crate) fn overlaps(&self, other: &Self) -> bool {
        self.ends_after(&other.key) && other.ends_after(&self.key)
    }

    fn ends_after(&self, key: &[u8]) -> bool {
        match &self.end[..] {
            [] => key <= &self.key[..],
            [0] => true,
            end => key < end,
        }
    }
}

/// Returns the key ranges that a transaction may write, in either branch and in nested
/// transactions.
pub(crate) fn written_ranges(txn: &TxnRequest) -> Vec<KeyRange> {
    let mut ranges = Vec::new();
    for operation in txn.success.iter().chain(&txn.failure) {
        match &operation.request {
            Some(Request::RequestPut(put)) => ranges.push(KeyRange::new(&put.key, &[])),
            Some(Request::RequestDeleteRange(delete)) => {
                ranges.push(KeyRange::new(&delete.key, &delete.range_end));
            }
            Some(Request::RequestTxn(nested)) => ranges.extend(written_ranges(nested)),
            Some(Request::RequestRange(_)) | None => {}
        }
    }
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_ends_at_the_first_key_without_it() {
        assert_eq!(KeyRange::with_prefix(b"a/"), KeyRange::new(b"a/", b"a0"));
        assert_eq!(KeyRange::with_prefix(b"a\xff"), KeyRange::new(b"a\xff", b"b"));
        assert_eq!(KeyRange::with_prefix(b"\xff\xff"), KeyRange::new(b"\xff\xff", b"\0"));
    }

    #[test]
    fn ranges_overlap_if_they_share_a_key() {
        let range = KeyRange::new(b"b", b"d");
        for (key, end, expected) in [
            ("a", "", false),
            ("b", "", true),
            ("d", "", false),
            ("a", "b", false),
            ("a", "\0", true),
            ("d", "\0", false),
        ] {
            let other = KeyRange::new(key.as_bytes(), end.as_bytes());
            assert_eq!([range.overlaps(&other), other.overlaps(&range)], [expected; 2]);
        }
    }
}
