//! Key ranges and sets of ranges. The console uses them to restrict its reads to the keys that a
//! user may read.

use bytes::Bytes;
use client::{Keys, prefix_end};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::json::{decode, decode_optional, encode};

/// The half-open key range `[start, end)`. An `end` of `None` means that it is unbounded.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq)]
pub(crate) struct KeyInterval {
    #[serde(deserialize_with = "decode")]
    pub(crate) start: Bytes,
    #[serde(default, deserialize_with = "decode_optional")]
    pub(crate) end: Option<Bytes>,
}

impl KeyInterval {
    /// Converts the `key` and `range_end` fields of an etcd request or permission.
    pub(crate) fn from_etcd_range(key: Bytes, range_end: Bytes) -> Self {
        let end = match &range_end[..] {
            [] => Some(key.iter().copied().chain([0]).collect()),
            [0] => None,
            _ => Some(range_end),
        };
        Self { start: key, end }
    }

    pub(crate) fn single_key(key: Bytes) -> Self {
        Self::from_etcd_range(key, Bytes::new())
    }

    pub(crate) fn prefix(prefix: Bytes) -> Self {
        let end = prefix_end(&prefix);
        Self::from_etcd_range(prefix, end)
    }

    /// Narrows the range to the keys near `start`. These keys share their first `prefix_len - 1`
    /// bytes with `start`, and their next byte is the same as in `start` or one greater. Returns
    /// the range unchanged if `start` is too short, or if the end bound would overflow that byte.
    pub(crate) fn narrowed(self, prefix_len: usize) -> Self {
        let near_end =
            self.start.get(..prefix_len).and_then(<[u8]>::split_last).and_then(|(last, rest)| {
                Some(rest.iter().copied().chain([last.checked_add(2)?]).collect::<Bytes>())
            });
        Self { start: self.start, end: self.end.into_iter().chain(near_end).min() }
    }

    pub(crate) fn keys(&self) -> Keys {
        match &self.end {
            Some(end) => Keys::range(self.first_key(), end.clone()),
            None => Keys::from_key(self.start.clone()),
        }
    }

    /// Returns `start`, or the lowest key if `start` is empty, because etcd rejects an empty key.
    fn first_key(&self) -> Bytes {
        if self.start.is_empty() { Bytes::from_static(&[0]) } else { self.start.clone() }
    }

    fn is_empty(&self) -> bool {
        self.end.as_ref().is_some_and(|end| *end <= self.first_key())
    }
}

/// A set of keys, stored as sorted, non-empty ranges that are neither overlapping nor adjacent.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
#[serde(from = "Vec<KeyInterval>")]
pub(crate) struct KeySet(Vec<KeyInterval>);

/// The default set contains all keys.
impl Default for KeySet {
    fn default() -> Self {
        Self(vec![KeyInterval::default()])
    }
}

impl From<Vec<KeyInterval>> for KeySet {
    fn from(mut ranges: Vec<KeyInterval>) -> Self {
        ranges.retain(|range| !range.is_empty());
        ranges.sort_by(|one, other| one.start.cmp(&other.start));
        let mut merged: Vec<KeyInterval> = Vec::new();
        for range in ranges {
            match merged.last_mut() {
                Some(last) if last.end.as_ref().is_none_or(|end| range.start <= *end) => {
                    last.end = last.end.take().zip(range.end).map(|(one, other)| one.max(other));
                }
                _ => merged.push(range),
            }
        }
        Self(merged)
    }
}

impl KeySet {
    /// Returns the intersection of `range` with this set, as ranges in key order.
    pub(crate) fn clip(&self, range: &KeyInterval) -> Vec<KeyInterval> {
        let intersections = self.0.iter().map(|allowed| KeyInterval {
            start: allowed.start.clone().max(range.start.clone()),
            end: allowed.end.iter().chain(&range.end).min().cloned(),
        });
        intersections.filter(|intersection| !intersection.is_empty()).collect()
    }

    pub(crate) fn to_json(&self) -> Value {
        let range_to_json = |range: &KeyInterval| {
            let start = encode(&range.start);
            let end = range.end.as_deref().map(encode);
            json!({"start": start, "end": end})
        };
        self.0.iter().map(range_to_json).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(key: &'static str, range_end: &'static str) -> KeyInterval {
        KeyInterval::from_etcd_range(key.into(), range_end.into())
    }

    #[test]
    fn overlapping_and_adjacent_ranges_are_merged() {
        let ranges = [("x", "\0"), ("c", "d"), ("a", "c"), ("b", ""), ("m", "k"), ("y", "z")];
        let set = KeySet::from(ranges.map(|(key, end)| range(key, end)).to_vec());
        assert_eq!(set.0, [range("a", "d"), range("x", "\0")]);
    }

    #[test]
    fn a_range_is_clipped_to_the_set() {
        let set = KeySet::from(vec![range("/a/", "/a0"), range("/b", ""), range("x", "\0")]);
        let clip_prefix = |prefix: &'static str| set.clip(&KeyInterval::prefix(prefix.into()));
        assert_eq!(clip_prefix(""), set.0);
        assert_eq!(clip_prefix("/"), set.0[..2]);
        assert_eq!(clip_prefix("/a/b"), [range("/a/b", "/a/c")]);
        assert_eq!(clip_prefix("y"), [range("y", "z")]);
        assert!(clip_prefix("/c").is_empty());
    }

    #[test]
    fn a_narrowed_range_covers_only_nearby_keys() {
        assert_eq!(range("/420", "0").narrowed(3), range("/420", "/44"));
        assert_eq!(range("/420", "\0").narrowed(2), range("/420", "/6"));
        assert_eq!(range("/420", "/43").narrowed(2), range("/420", "/43"));
        let last = KeyInterval { start: Bytes::from_static(&[1, 0xfe]), end: None };
        assert_eq!(last.clone().narrowed(2), last);
    }

    #[test]
    fn an_empty_start_becomes_the_first_key() {
        assert_eq!(KeyInterval::default().keys(), Keys::all());
        assert_eq!(range("", "b").keys(), Keys::range("\0", "b"));
    }
}
