//! Ranges of keys, and the parts of them that a user may read.

use bytes::Bytes;
use client::{Keys, prefix_end};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::json::{decode, decode_optional, encode};

/// The keys from `start` up to, but without, `end`.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq)]
pub(crate) struct KeyRange {
    #[serde(deserialize_with = "decode")]
    pub(crate) start: Bytes,
    #[serde(default, deserialize_with = "decode_optional")]
    pub(crate) end: Option<Bytes>,
}

impl KeyRange {
    /// The range that these fields of a request or a permission describe.
    pub(crate) fn of(key: Bytes, range_end: Bytes) -> Self {
        let end = match &range_end[..] {
            [] => Some(key.iter().copied().chain([0]).collect()),
            [0] => None,
            _ => Some(range_end),
        };
        Self { start: key, end }
    }

    pub(crate) fn one(key: Bytes) -> Self {
        Self::of(key, Bytes::new())
    }

    pub(crate) fn prefix(prefix: Bytes) -> Self {
        let end = prefix_end(&prefix);
        Self::of(prefix, end)
    }

    /// The beginning of this range. Its keys share `bytes - 1` bytes with `start`, and their next
    /// byte is the same or one more. If there is no such end, it is the whole range.
    pub(crate) fn shortened(self, bytes: usize) -> Self {
        let near = self.start.get(..bytes).and_then(<[u8]>::split_last).and_then(|(last, rest)| {
            Some(rest.iter().copied().chain([last.checked_add(2)?]).collect::<Bytes>())
        });
        Self { start: self.start, end: self.end.into_iter().chain(near).min() }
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
#[serde(from = "Vec<KeyRange>")]
pub(crate) struct KeySet(Vec<KeyRange>);

/// All keys.
impl Default for KeySet {
    fn default() -> Self {
        Self(vec![KeyRange::default()])
    }
}

impl From<Vec<KeyRange>> for KeySet {
    fn from(mut ranges: Vec<KeyRange>) -> Self {
        ranges.retain(|range| !range.is_empty());
        ranges.sort_by(|one, other| one.start.cmp(&other.start));
        let mut joined: Vec<KeyRange> = Vec::new();
        for range in ranges {
            match joined.last_mut() {
                Some(last) if last.end.as_ref().is_none_or(|end| range.start <= *end) => {
                    last.end = last.end.take().zip(range.end).map(|(one, other)| one.max(other));
                }
                _ => joined.push(range),
            }
        }
        Self(joined)
    }
}

impl KeySet {
    /// The parts of a range that are in this set, in the order of keys.
    pub(crate) fn clip(&self, range: &KeyRange) -> Vec<KeyRange> {
        let parts = self.0.iter().map(|own| KeyRange {
            start: own.start.clone().max(range.start.clone()),
            end: own.end.iter().chain(&range.end).min().cloned(),
        });
        parts.filter(|part| !part.is_empty()).collect()
    }

    pub(crate) fn to_json(&self) -> Value {
        let one = |range: &KeyRange| {
            let (start, end) = (encode(&range.start), range.end.as_deref().map(encode));
            json!({"start": start, "end": end})
        };
        self.0.iter().map(one).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(key: &'static str, range_end: &'static str) -> KeyRange {
        KeyRange::of(key.into(), range_end.into())
    }

    #[test]
    fn ranges_that_overlap_or_touch_are_joined() {
        let ranges = [("x", "\0"), ("c", "d"), ("a", "c"), ("b", ""), ("m", "k"), ("y", "z")];
        let set = KeySet::from(ranges.map(|(key, end)| range(key, end)).to_vec());
        assert_eq!(set.0, [range("a", "d"), range("x", "\0")]);
    }

    #[test]
    fn a_range_is_clipped_to_the_set() {
        let set = KeySet::from(vec![range("/a/", "/a0"), range("/b", ""), range("x", "\0")]);
        let below = |prefix: &'static str| set.clip(&KeyRange::prefix(prefix.into()));
        assert_eq!(below(""), set.0);
        assert_eq!(below("/"), set.0[..2]);
        assert_eq!(below("/a/b"), [range("/a/b", "/a/c")]);
        assert_eq!(below("y"), [range("y", "z")]);
        assert!(below("/c").is_empty());
    }

    #[test]
    fn a_shortened_range_has_the_next_names() {
        assert_eq!(range("/420", "0").shortened(3), range("/420", "/44"));
        assert_eq!(range("/420", "\0").shortened(2), range("/420", "/6"));
        assert_eq!(range("/420", "/43").shortened(2), range("/420", "/43"));
        let last = KeyRange { start: Bytes::from_static(&[1, 0xfe]), end: None };
        assert_eq!(last.clone().shortened(2), last);
    }

    #[test]
    fn an_empty_start_becomes_the_first_key() {
        assert_eq!(KeyRange::default().keys(), Keys::all());
        assert_eq!(range("", "b").keys(), Keys::range("\0", "b"));
    }
}
