//! Ranges of keys, and the parts of them that a user may read.

use bytes::Bytes;
use client::{Keys, prefix_end};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::json::{decode, decode_optional, encode};

/// The keys from `start` up to, but without, `end`.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq)]
pub(crate) struct KeyInterval {
    #[serde(deserialize_with = "decode")]
    pub(crate) start: Bytes,
    #[serde(default, deserialize_with = "decode_optional")]
    pub(crate) end: Option<Bytes>,
}

impl KeyInterval {
    /// The range that these fields of a request or a permission describe.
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

    /// The beginning of this range. Its keys share `bytes - 1` bytes with `start`, and their next
    /// byte is the same or one more. If there is no such end, it is the whole range.
    pub(crate) fn narrowed(self, bytes: usize) -> Self {
        let near_end =
            self.start.get(..bytes).and_then(<[u8]>::split_last).and_then(|(last, rest)| {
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

    /// A key has at least one byte.
    fn first_key(&self) -> Bytes {
        if self.start.is_empty() { Bytes::from_static(&[0]) } else { self.start.clone() }
    }

    fn is_empty(&self) -> bool {
        self.end.as_ref().is_some_and(|end| *end <= self.first_key())
    }
}

/// Sorted ranges that are not empty, and that neither overlap nor touch.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
#[serde(from = "Vec<KeyInterval>")]
pub(crate) struct KeySet(Vec<KeyInterval>);

/// All keys.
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
    /// The parts of a range that are in this set, in the order of keys.
    pub(crate) fn clip(&self, range: &KeyInterval) -> Vec<KeyInterval> {
        let intersections = self.0.iter().map(|allowed| KeyInterval {
            start: allowed.start.clone().max(range.start.clone()),
            end: allowed.end.iter().chain(&range.end).min().cloned(),
        });
        intersections.filter(|intersection| !intersection.is_empty()).collect()
    }

    pub(crate) fn to_json(&self) -> Value {
        let one = |range: &KeyInterval| {
            let (start, end) = (encode(&range.start), range.end.as_deref().map(encode));
            json!({"start": start, "end": end})
        };
        self.0.iter().map(one).collect()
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
        let below = |prefix: &'static str| set.clip(&KeyInterval::prefix(prefix.into()));
        assert_eq!(below(""), set.0);
        assert_eq!(below("/"), set.0[..2]);
        assert_eq!(below("/a/b"), [range("/a/b", "/a/c")]);
        assert_eq!(below("y"), [range("y", "z")]);
        assert!(below("/c").is_empty());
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
