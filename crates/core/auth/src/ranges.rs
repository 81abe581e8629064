//! The keys that a user can read or write.

use alloc::borrow::Cow;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::{mem, ops};

use proto::authpb::Permission;

/// A set of keys: the union of intervals. It counts how many intervals contain each key, so that
/// one of them can be taken away without a look at the others.
///
/// A lookup is a binary search, however many roles the intervals come from. A change copies the
/// blocks in which changed intervals begin or end, and shares the others with the former set.
#[derive(Debug, Default)]
pub(crate) struct Ranges {
    blocks: Vec<Arc<Block>>,
    /// The first boundary of each block, with the number of intervals that contain the keys just
    /// before it.
    firsts: Boundaries,
    /// The lowest number of intervals that contain a key, for the keys of each block.
    lowest: Vec<i64>,
    /// The number of intervals without an end.
    endless: i64,
}

/// The number of boundaries in a block; the last one can have fewer. A block of this size is copied
/// in some microseconds. A change also looks at each block, so there must not be too many.
const BLOCK_LEN: ops::RangeInclusive<usize> = 512..=2_048;

/// The places where intervals begin and end, in one part of the keyspace.
///
/// With a million intervals, almost every step of a search would wait for memory. So the search
/// begins with excerpts of the boundaries, which are small enough for the processor's caches.
#[derive(Debug, Default)]
struct Block {
    /// Each boundary has the number of intervals that contain the keys from there to the next one.
    /// This number is relative to the keys just before the block.
    boundaries: Boundaries,
    /// The first boundary of each stretch of [`STRETCH_LEN`] boundaries.
    excerpt: Boundaries,
    /// The lowest number in `boundaries`.
    lowest: i64,
}

/// The number of boundaries in a stretch. A stretch has one or two kilobytes, so that the processor
/// soon has all of it. Shorter stretches make the excerpts larger.
const STRETCH_LEN: usize = 32;

/// A boundary, and how many more intervals contain the keys after it than those before it.
type Step<'a> = (Cow<'a, [u8]>, i64);

/// Where the interval of a permission begins and ends, if it contains keys. An empty `range_end`
/// stands for the key alone, and one zero byte for all keys from the key on.
fn steps(permission: &Permission, change: i64) -> impl Iterator<Item = Step<'_>> {
    let Permission { key, range_end, .. } = permission;
    let end = match &range_end[..] {
        // The smallest key that is larger than this one.
        [] => Some(Cow::Owned([key, &[0][..]].concat())),
        [0] => None,
        end => Some(Cow::Borrowed(end)),
    };
    // Data from other releases may contain intervals without keys.
    let has_keys = end.as_ref().is_none_or(|end| key[..] < **end);
    let begin = Some((Cow::Borrowed(&key[..]), change));
    let end = end.map(|end| (end, -change));
    begin.into_iter().chain(end).filter(move |_| has_keys)
}

impl Ranges {
    /// The set after it has lost some intervals, which it must have, and gained others.
    pub(crate) fn changed<'a>(
        &self,
        lost: impl Iterator<Item = &'a Permission>,
        gained: impl Iterator<Item = &'a Permission>,
    ) -> Self {
        let lost = lost.flat_map(|permission| steps(permission, -1));
        let gained = gained.flat_map(|permission| steps(permission, 1));
        let mut steps: Vec<Step<'_>> = lost.chain(gained).collect();
        // The sort is stable, because a stable sort is fast for input that consists of sorted runs.
        // The permissions of each role are usually such a run.
        steps.sort_by(|(one, _), (other, _)| one.cmp(other));
        steps.dedup_by(|(later, change), (key, sum)| {
            let is_same = later == key;
            *sum += if is_same { *change } else { 0 };
            is_same
        });
        let (mut changed, mut steps) = (Self::default(), &steps[..]);
        // The boundaries that are in no new block yet, because they are too few for one.
        let mut open = Block::default();
        for (at, block) in self.blocks.iter().enumerate() {
            let next = self.firsts.get(at + 1);
            let count = steps.partition_point(|(key, _)| next.is_none_or(|next| **key < *next));
            let (here, later) = steps.split_at(count);
            steps = later;
            if here.is_empty() && open.boundaries.len() == 0 {
                changed.push(Arc::clone(block));
                continue;
            }
            open.extend(block, here);
            if open.boundaries.len() >= *BLOCK_LEN.start() {
                changed.split(&mem::take(&mut open));
            }
        }
        // The former set has no blocks if steps are left here.
        open.extend(&Block::default(), steps);
        changed.split(&open);
        changed
    }

    /// Whether the set contains every key from `key` up to `range_end`, which is interpreted as in
    /// a request. If the end is not after the key, the request selects no keys. As in etcd, it then
    /// needs permission for the key.
    pub(crate) fn cover(&self, key: &[u8], range_end: &[u8]) -> bool {
        let Some(first) = self.last(|boundary| boundary <= key) else { return false };
        let last = match range_end {
            [] => None,
            [0] => self.last(|_| true),
            end => self.last(|boundary| boundary < end),
        };
        self.contain_all(first, last.map_or(first, |last| last.max(first)))
    }

    /// The last boundary that meets a condition, which all boundaries up to some key meet. Returns
    /// its block and its position there.
    fn last(&self, meets: impl Fn(&[u8]) -> bool) -> Option<(usize, usize)> {
        let at = self.firsts.count(0..self.firsts.len(), &meets).checked_sub(1)?;
        let Block { boundaries, excerpt, .. } = &*self.blocks[at];
        let from = excerpt.count(0..excerpt.len(), &meets).checked_sub(1)? * STRETCH_LEN;
        let to = boundaries.len().min(from + STRETCH_LEN);
        Some((at, boundaries.count(from..to, &meets).checked_sub(1)?))
    }

    /// Whether the set contains the keys after each boundary from the first to the last one.
    fn contain_all(&self, (first, from): (usize, usize), (last, to): (usize, usize)) -> bool {
        let contain = |at: usize, positions: ops::Range<usize>| {
            let before = self.firsts.marks[at].intervals;
            let marks = &self.blocks[at].boundaries.marks[positions];
            marks.iter().all(|mark| before + mark.intervals > 0)
        };
        if first == last {
            return contain(first, from..to + 1);
        }
        contain(first, from..self.blocks[first].boundaries.len())
            && self.lowest[first + 1..last].iter().all(|intervals| *intervals > 0)
            && contain(last, 0..to + 1)
    }

    fn push(&mut self, block: Arc<Block>) {
        if let Some(first) = block.boundaries.get(0) {
            self.firsts.push(first, self.endless);
            self.lowest.push(self.endless + block.lowest);
            self.endless += block.boundaries.intervals();
            self.blocks.push(block);
        }
    }

    /// Adds these boundaries in blocks of about the same length.
    fn split(&mut self, boundaries: &Block) {
        let len = boundaries.boundaries.len();
        let len_max = len.div_ceil(len.div_ceil(*BLOCK_LEN.end()).max(1));
        let mut block = Block::default();
        for (key, change) in boundaries.steps() {
            if block.boundaries.len() == len_max {
                self.push(Arc::new(mem::take(&mut block).shrunk()));
            }
            block.push(key, change);
        }
        self.push(Arc::new(block.shrunk()));
    }
}

impl Block {
    /// Adds the boundaries of a block after these changes. Both are sorted, and sort after the
    /// boundaries so far.
    fn extend(&mut self, block: &Self, steps: &[Step<'_>]) {
        let mut steps = steps.iter().peekable();
        for (key, change) in block.steps() {
            while let Some((key, change)) = steps.next_if(|(step, _)| **step < *key) {
                self.push(key, *change);
            }
            let here = steps.next_if(|(step, _)| **step == *key);
            self.push(key, change + here.map_or(0, |(_, change)| *change));
        }
        steps.for_each(|(key, change)| self.push(key, *change));
    }

    /// Adds a boundary. It is left out if as many intervals end there as begin.
    fn push(&mut self, key: &[u8], change: i64) {
        if change == 0 {
            return;
        }
        let (len, intervals) = (self.boundaries.len(), self.boundaries.intervals() + change);
        if len.is_multiple_of(STRETCH_LEN) {
            self.excerpt.push(key, intervals);
        }
        self.lowest = if len == 0 { intervals } else { self.lowest.min(intervals) };
        self.boundaries.push(key, intervals);
    }

    fn steps(&self) -> impl Iterator<Item = (&[u8], i64)> {
        let mut before = 0;
        self.boundaries.marks.iter().enumerate().map(move |(at, mark)| {
            let change = mark.intervals - mem::replace(&mut before, mark.intervals);
            (self.boundaries.get(at).expect("each mark belongs to a key"), change)
        })
    }

    fn shrunk(mut self) -> Self {
        for Boundaries { bytes, marks } in [&mut self.boundaries, &mut self.excerpt] {
            bytes.shrink_to_fit();
            marks.shrink_to_fit();
        }
        self
    }
}

/// Keys in ascending order, each with a number of intervals. They stand one after the other in
/// memory, so that a search reads few places.
#[derive(Debug, Default)]
struct Boundaries {
    bytes: Vec<u8>,
    marks: Vec<Mark>,
}

#[derive(Debug)]
struct Mark {
    /// Where the key begins in `bytes`. It ends where the next one begins.
    begin: usize,
    intervals: i64,
}

impl Boundaries {
    fn len(&self) -> usize {
        self.marks.len()
    }

    fn get(&self, position: usize) -> Option<&[u8]> {
        let from = self.marks.get(position)?.begin;
        let to = self.marks.get(position + 1).map_or(self.bytes.len(), |next| next.begin);
        Some(&self.bytes[from..to])
    }

    /// The number of the last key.
    fn intervals(&self) -> i64 {
        self.marks.last().map_or(0, |mark| mark.intervals)
    }

    fn push(&mut self, key: &[u8], intervals: i64) {
        debug_assert!(
            self.marks.last().is_none_or(|last| self.bytes[last.begin..] < *key),
            "the boundary {key:?} is out of order"
        );
        self.marks.push(Mark { begin: self.bytes.len(), intervals });
        self.bytes.extend_from_slice(key);
    }

    /// The number of keys up to the last one that meets a condition, if that number is in `bounds`
    /// or its end. All keys up to some key meet the condition.
    fn count(&self, bounds: ops::Range<usize>, meets: impl Fn(&[u8]) -> bool) -> usize {
        let (mut from, mut to) = (bounds.start, bounds.end);
        while from < to {
            let middle = from.midpoint(to);
            if self.get(middle).is_some_and(&meets) {
                from = middle + 1;
            } else {
                to = middle;
            }
        }
        from
    }
}

#[cfg(test)]
mod tests {
    //! Sets with several blocks.

    use alloc::format;
    use alloc::vec::Vec;
    use core::iter;

    use proto::authpb::Permission;

    use super::Ranges;

    /// All boundaries are numbers below this one.
    const NUMBERS: usize = 20_000;

    fn key(number: usize) -> Vec<u8> {
        format!("key/{number:05}").into_bytes()
    }

    fn permission(from: usize, to: usize) -> Permission {
        // The last number stands for the end of the keyspace.
        let range_end = if to == NUMBERS { [0].into() } else { key(to) };
        let (key, range_end) = (key(from).into(), range_end.into());
        Permission { key, range_end, ..Permission::default() }
    }

    /// Random changes, compared with the number of intervals that contain each key.
    #[test]
    fn a_set_covers_what_its_intervals_contain() {
        let mut random = fastrand::Rng::with_seed(1);
        let (mut ranges, mut intervals) = (Ranges::default(), Vec::<(usize, usize)>::new());
        let mut counts = [0; NUMBERS];
        let mut blocks_max = 0;
        for round in 0..200 {
            // The set grows, and then becomes empty again.
            let (lose, gain) = if round < 100 { (50, 500) } else { (500, 50) };
            let mut lost = Vec::new();
            for _ in 0..random.usize(..lose).min(intervals.len()) {
                let (from, to) = intervals.swap_remove(random.usize(..intervals.len()));
                counts[from..to.max(from)].iter_mut().for_each(|count| *count -= 1);
                lost.push(permission(from, to));
            }
            let mut gained = Vec::new();
            for _ in 0..random.usize(..gain) {
                // Most intervals are short. An end before the start is possible, too.
                let from = random.usize(1..NUMBERS);
                let len = if random.u16(..) < 30 { NUMBERS } else { random.usize(..4) };
                let to = (from + len).saturating_sub(1).min(NUMBERS);
                counts[from..to.max(from)].iter_mut().for_each(|count| *count += 1);
                intervals.push((from, to));
                gained.push(permission(from, to));
            }
            ranges = ranges.changed(lost.iter(), gained.iter());
            blocks_max = blocks_max.max(ranges.blocks.len());
            for _ in 0..200 {
                let from = random.usize(..NUMBERS - 1);
                let len = if random.bool() { 3 } else { NUMBERS };
                let to = (from + random.usize(1..=len)).min(NUMBERS);
                let expected = counts[from..to].iter().all(|count| *count > 0);
                let Permission { key, range_end, .. } = permission(from, to);
                assert_eq!(ranges.cover(&key, &range_end), expected, "round {round}: {from}..{to}");
            }
            assert!(!ranges.cover(b"key", b""));
        }
        assert!(blocks_max > 5, "{blocks_max} blocks");
        let rest: Vec<_> = intervals.iter().map(|(from, to)| permission(*from, *to)).collect();
        let empty = ranges.changed(rest.iter(), iter::empty());
        assert!(empty.blocks.is_empty() && empty.endless == 0, "{empty:?}");
    }
}
