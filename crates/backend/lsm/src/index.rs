//! The order of one table's keys in a memtable: a sorted list of small sorted leaves.
//!
//! A search mostly waits for memory, so it reads as few places as possible. The bounds of all
//! leaves share one buffer. A leaf stores eight bytes of each key, taken after the beginning that
//! its keys have in common. A whole key is read only if these bytes are equal.

use std::ops::{Bound, Range};

use backend::Direction;

/// The keys of a full leaf, which takes six lines of the processor's cache.
const LEAF_KEYS: usize = 32;

/// Maps keys to numbers. The caller stores the keys: each method gets a function `key_of` that
/// returns the key for a number. All keys begin with the same byte.
#[derive(Default)]
pub(crate) struct Index {
    /// The leaves in ascending order, each with the place of its lower bound in `bounds`. The first
    /// bound is empty. No leaf is empty.
    leaves: Vec<(Range<usize>, Box<Leaf>)>,
    bounds: Vec<u8>,
}

#[derive(Clone)]
struct Leaf {
    len: usize,
    /// All possible keys within the leaf's bounds agree in so many first bytes.
    common: usize,
    /// The [`excerpt`] of each key after these bytes.
    excerpts: [u64; LEAF_KEYS],
    numbers: [u32; LEAF_KEYS],
}

impl Index {
    /// The number of a key.
    pub(crate) fn get<'a>(&self, key: &[u8], key_of: impl Fn(u32) -> &'a [u8]) -> Option<u32> {
        let (_, leaf) = self.leaves.get(self.leaf_of(key))?;
        leaf.search(key, key_of).ok().map(|at| leaf.numbers[at])
    }

    /// Sets the number of a key to the result of `number`, which receives the previous one.
    pub(crate) fn set<'a>(
        &mut self,
        key: &[u8],
        key_of: impl Fn(u32) -> &'a [u8],
        number: impl FnOnce(Option<u32>) -> u32,
    ) {
        if self.leaves.is_empty() {
            let (excerpts, numbers) = Default::default();
            self.leaves.push((0..0, Box::new(Leaf { len: 0, common: 1, excerpts, numbers })));
        }
        let place = self.leaf_of(key);
        let leaf = &mut *self.leaves[place].1;
        match leaf.search(key, &key_of) {
            Ok(at) => leaf.numbers[at] = number(Some(leaf.numbers[at])),
            Err(at) => {
                leaf.excerpts.copy_within(at..leaf.len, at + 1);
                leaf.numbers.copy_within(at..leaf.len, at + 1);
                (leaf.excerpts[at], leaf.numbers[at]) = (excerpt(key, leaf.common), number(None));
                leaf.len += 1;
                if leaf.len == LEAF_KEYS {
                    // A table that grows at its end would leave each lower half unfilled.
                    let is_last = at + 1 == LEAF_KEYS && place + 1 == self.leaves.len();
                    self.split(place, if is_last { at } else { LEAF_KEYS / 2 }, key_of);
                }
            }
        }
    }

    /// The numbers of the next few keys from a bound on, in ascending order of keys. The result is
    /// empty only if no key follows in this direction.
    pub(crate) fn from<'a>(
        &self,
        bound: Bound<&[u8]>,
        direction: Direction,
        key_of: impl Fn(u32) -> &'a [u8],
    ) -> &[u32] {
        let ascends = direction == Direction::Ascending;
        let whole = |place: usize| {
            self.leaves.get(place).map_or(&[][..], |(_, leaf)| &leaf.numbers[..leaf.len])
        };
        let (Bound::Included(key) | Bound::Excluded(key)) = bound else {
            return whole(if ascends { 0 } else { self.leaves.len().wrapping_sub(1) });
        };
        let place = self.leaf_of(key);
        let Some((_, leaf)) = self.leaves.get(place) else { return &[] };
        let cut = match leaf.search(key, key_of) {
            Ok(at) if matches!(bound, Bound::Excluded(_)) == ascends => at + 1,
            Ok(at) | Err(at) => at,
        };
        match (direction, whole(place).split_at(cut)) {
            (Direction::Ascending, (_, [])) => whole(place + 1),
            (Direction::Descending, ([], _)) => whole(place.wrapping_sub(1)),
            (Direction::Ascending, (_, rest)) | (Direction::Descending, (rest, _)) => rest,
        }
    }

    /// The place of the leaf whose bounds contain the key; 0 if there is no leaf.
    fn leaf_of(&self, key: &[u8]) -> usize {
        let is_passed = |(bound, _): &(Range<usize>, _)| self.bounds[bound.clone()] <= *key;
        // Many tables grow at their end.
        if self.leaves.len() < 2 || self.leaves.last().is_some_and(is_passed) {
            return self.leaves.len().saturating_sub(1);
        }
        self.leaves.partition_point(is_passed) - 1
    }

    /// Moves the keys of a full leaf from position `cut` on to a new one.
    fn split<'a>(&mut self, place: usize, cut: usize, key_of: impl Fn(u32) -> &'a [u8]) {
        assert!(0 < cut && cut < LEAF_KEYS, "a split at {} leaves an empty leaf", cut);
        let lower = &mut self.leaves[place].1;
        lower.len = cut;
        let mut upper = lower.clone();
        upper.len = LEAF_KEYS - cut;
        upper.excerpts.copy_within(cut.., 0);
        upper.numbers.copy_within(cut.., 0);
        let (below, first) = (key_of(lower.numbers[cut - 1]), key_of(upper.numbers[0]));
        let start = self.bounds.len();
        self.bounds.extend_from_slice(&first[..=common_bytes(below, first)]);
        self.leaves.insert(place + 1, (start..self.bounds.len(), upper));
        for place in [place, place + 1] {
            if let [(low, leaf), (high, _), ..] = &mut self.leaves[place..] {
                let common = common_bytes(&self.bounds[low.clone()], &self.bounds[high.clone()]);
                leaf.narrow(common, &key_of);
            }
        }
    }
}

impl Leaf {
    /// The position of a key that lies within the leaf's bounds, or where it would be inserted.
    fn search<'a>(&self, key: &[u8], key_of: impl Fn(u32) -> &'a [u8]) -> Result<usize, usize> {
        let (wanted, excerpts) = (excerpt(key, self.common), &self.excerpts[..self.len]);
        // Many tables grow at their end.
        let is_below = |last: &u64| {
            *last < wanted || *last == wanted && key_of(self.numbers[self.len - 1]) < key
        };
        if excerpts.last().is_some_and(is_below) {
            return Err(self.len);
        }
        // Unlike a binary search, counting lets the processor load all lines at once.
        let start = excerpts.iter().filter(|other| **other < wanted).count();
        let equal = excerpts[start..].iter().take_while(|other| **other == wanted).count();
        let found = self.numbers[start..start + equal].binary_search_by(|at| key_of(*at).cmp(key));
        found.map(|at| start + at).map_err(|at| start + at)
    }

    /// Takes the excerpts after a longer common beginning, if they do not tell all keys apart.
    fn narrow<'a>(&mut self, common: usize, key_of: impl Fn(u32) -> &'a [u8]) {
        let excerpts = &mut self.excerpts[..self.len];
        if common > self.common && excerpts.windows(2).any(|pair| pair[0] == pair[1]) {
            self.common = common;
            for (own, number) in excerpts.iter_mut().zip(self.numbers) {
                *own = excerpt(key_of(number), common);
            }
        }
    }
}

/// Eight bytes of a key from `start` on. If keys agree before `start`, their excerpts sort like
/// them, or are equal.
pub(crate) fn excerpt(key: &[u8], start: usize) -> u64 {
    let rest = &key[start..];
    u64::from_be_bytes(match rest.first_chunk() {
        Some(bytes) => *bytes,
        None => std::array::from_fn(|at| rest.get(at).copied().unwrap_or(0)),
    })
}

fn common_bytes(one: &[u8], other: &[u8]) -> usize {
    one.iter().zip(other).take_while(|(one, other)| one == other).count()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::ops::Bound::{Excluded, Included, Unbounded};

    use super::*;

    /// Keys with long common beginnings, with zeros at their end, and beginnings of other keys.
    fn key(rng: &mut fastrand::Rng) -> Vec<u8> {
        const PARTS: [&[u8]; 5] = [b"\0", b"a", b"\xff", b"/registry/", &[0; 9]];
        let parts = (0..rng.usize(..7)).flat_map(|_| PARTS[rng.usize(..PARTS.len())]);
        [&7].into_iter().chain(parts).copied().collect()
    }

    #[test]
    fn an_index_answers_like_a_map() {
        for seed in 0..6 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let mut keys: Vec<_> = (0..3000).map(|_| key(&mut rng)).collect();
            match seed {
                0 => keys.sort(),
                1 => keys.sort_by(|one, other| other.cmp(one)),
                _ => {}
            }
            let key_of = |at: u32| &keys[at as usize][..];
            let (mut index, mut map) = (Index::default(), BTreeMap::<Vec<u8>, u32>::new());
            for (number, new) in (0..).zip(&keys) {
                let asked = &key(&mut rng)[..];
                assert_eq!(index.get(asked, key_of), map.get(asked).copied());
                for bound in [Included(asked), Excluded(asked), Unbounded] {
                    let up = index.from(bound, Direction::Ascending, key_of);
                    let above = map.range::<[u8], _>((bound, Unbounded)).map(|(_, at)| at);
                    assert!(above.take(up.len().max(1)).eq(up), "{seed}: above {bound:?}");
                    let down = index.from(bound, Direction::Descending, key_of).iter().rev();
                    let below = map.range::<[u8], _>((Unbounded, bound)).map(|(_, at)| at).rev();
                    assert!(below.take(down.len().max(1)).eq(down), "{seed}: below {bound:?}");
                }
                index.set(new, key_of, |previous| {
                    assert_eq!(previous, map.insert(new.clone(), number));
                    number
                });
            }
            assert!(index.leaves.iter().any(|(_, leaf)| leaf.common > 1));
        }
    }
}
