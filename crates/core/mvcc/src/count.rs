//! Counting the living keys of an interval.

use alloc::vec::Vec;
use core::ops::Bound;

use backend::{Bounds, Direction, Fault, Projection, Step};
use bytes::Bytes;
use units::Revision;

use crate::fences::Block;
use crate::interval::Interval;
use crate::reader::Reader;
use crate::revision::RevisionKey;
use crate::tables::scan;
use crate::tables::{HEADS, Head, REVISIONS, Version};

/// A count at an older revision starts from the newest count and undoes the changes since then,
/// unless there are more changes than this. Reading a change costs about as much as reading a head.
const CORRECTIONS_MAX: u64 = 16 << 10;

/// Heads that are read first on either side of a position in a block. Small in tests, so that both
/// sides are common there.
const FEW: u64 = if cfg!(test) { 1 } else { 16 };

impl Reader<'_> {
    /// Counts the keys of an interval that exist at a [resolved](Self::resolve) revision.
    ///
    /// # Errors
    ///
    /// A fault of the engine.
    pub fn count(&self, keys: &Interval, at: Revision) -> Result<u64, Fault> {
        if let Some(key) = keys.as_single() {
            return Ok(u64::from(self.lives(key, at)?));
        }
        if at >= self.newest() {
            return self.count_now(keys);
        }
        // The newest count, from which the changes since `at` are undone.
        let estimate = self.count_now(keys)?;
        if let Some(toggles) = self.store.lately.above(at) {
            let (mut created, mut deleted) = (0, 0);
            for toggle in toggles.filter(|toggle| keys.contains(&toggle.key)) {
                created += u64::from(toggle.created);
                deleted += u64::from(!toggle.created);
            }
            // The addition comes first, because more keys may have been created since than exist
            // now.
            return Ok(estimate + deleted - created);
        }
        let since = (self.newest().0 - at.0).unsigned_abs();
        // Every revision has at least one change. If there are more revisions than keys, reading
        // the heads costs less.
        if since < estimate.min(CORRECTIONS_MAX)
            && let Some(count) = self.corrected(keys, at, estimate)?
        {
            return Ok(count);
        }
        self.walked_at(keys.bounds(), at)
    }

    /// Whether [`count`](Self::count) at this revision is sure to read only a few records.
    #[must_use]
    pub fn counts_quickly(&self, at: Revision) -> bool {
        at >= self.newest() || self.store.lately.above(at).is_some()
    }

    /// A key near the middle of an interval, if its estimated number of keys is within `counts`.
    #[must_use]
    pub fn middle(&self, keys: &Interval, counts: core::ops::Range<u64>) -> Option<Bytes> {
        let fences = &self.store.fences;
        let second = fences.after(&fences.block(keys.start()));
        let blocks = core::iter::successors(second, |block| fences.after(block));
        let (mut starts, mut count) = (Vec::new(), 0);
        for block in blocks.take_while(|block| keys.contains(block.start)) {
            starts.push((count, block.start));
            count += block.living;
            if count >= counts.end {
                return None;
            }
        }
        // As the end of an interval, a single zero would mean that there is no end.
        let (_, middle) =
            starts.iter().find(|(below, key)| *below >= count / 2 && key[..] != [0])?;
        counts.contains(&count).then(|| Bytes::clone(middle))
    }

    fn lives(&self, key: &[u8], at: Revision) -> Result<bool, Fault> {
        match self.head(key)? {
            Some(head) if head.at.main > at => self.lived(key, at),
            Some(head) => Ok(head.lives()),
            None => Ok(false),
        }
    }

    /// Counts at the newest revision. The fences count whole blocks; only the blocks at both ends
    /// are scanned.
    fn count_now(&self, keys: &Interval) -> Result<u64, Fault> {
        let fences = &self.store.fences;
        let (start, end) = keys.bounds();
        let first = fences.block(keys.start());
        let last = match end {
            Bound::Excluded(end) | Bound::Included(end) => Some(fences.block(end)),
            Bound::Unbounded => None,
        };
        let Some(second) = fences.after(&first) else {
            return self.walked_block(&first, keys.bounds());
        };
        // Both ends are in one block. An interval that ends before it starts gets here too: its
        // scan finds nothing.
        if last.as_ref().is_some_and(|last| last.start <= first.start) {
            return self.walked_block(&first, keys.bounds());
        }
        let begun = if first.start == keys.start() {
            first.living
        } else {
            let outside = (Bound::Included(&first.start[..]), Bound::Excluded(&keys.start()[..]));
            self.side_of(&first, (start, Bound::Excluded(&second.start[..])), outside)?
        };
        let ended = match &last {
            Some(last) => self.begin_of(last, end)?,
            None => 0,
        };
        Ok(begun + fences.living(&second, last.as_ref()) + ended)
    }

    /// Counts the living keys from the start of a block up to an end within it.
    pub(crate) fn begin_of(&self, block: &Block<'_>, end: Bound<&[u8]>) -> Result<u64, Fault> {
        let next = self.store.fences.after(block);
        let behind = match end {
            Bound::Excluded(end) => Bound::Included(end),
            Bound::Included(end) => Bound::Excluded(end),
            Bound::Unbounded => return Ok(block.living),
        };
        let rest = next.map_or(Bound::Unbounded, |next| Bound::Excluded(&next.start[..]));
        self.side_of(block, (Bound::Included(&block.start[..]), end), (behind, rest))
    }

    /// Counts the living keys in `side`, the keys of a block on one side of a position; `rest` is
    /// the other side. It scans both sides in turns, each time a little further, because one of
    /// them is often short: after the last key with a prefix there are usually no other keys in the
    /// block.
    fn side_of(&self, block: &Block<'_>, side: Bounds<'_>, rest: Bounds<'_>) -> Result<u64, Fault> {
        if !block.all_live {
            return self.walked_block(block, side);
        }
        let mut few = FEW;
        while few < block.living {
            if let Some(count) = self.few(rest, few)? {
                return Ok(block.living - count);
            }
            if let Some(count) = self.few(side, few)? {
                return Ok(count);
            }
            few *= 4;
        }
        self.walked_block(block, side)
    }

    /// Counts the heads within the bounds. Returns `None` if there are more than `few`.
    fn few(&self, bounds: Bounds<'_>, few: u64) -> Result<Option<u64>, Fault> {
        let mut count = 0;
        scan(self.view, HEADS, bounds, (Direction::Ascending, Projection::Keys), &mut |_, _| {
            count += 1;
            Ok(if count > few { Step::Stop } else { Step::Next })
        })?;
        Ok((count <= few).then_some(count))
    }

    /// Counts the living keys within bounds inside a block by scanning them. Values are read only
    /// if the block contains deleted keys, which is rare.
    fn walked_block(&self, block: &Block<'_>, bounds: Bounds<'_>) -> Result<u64, Fault> {
        if block.living == 0 {
            return Ok(0);
        }
        if !block.all_live {
            return self.walked_at(bounds, self.newest());
        }
        Ok(self.few(bounds, u64::MAX)?.unwrap_or(u64::MAX))
    }

    /// Counts the living keys within the bounds by scanning them.
    pub(crate) fn walked(&self, bounds: Bounds<'_>) -> Result<u64, Fault> {
        self.walked_at(bounds, self.newest())
    }

    /// Counts the keys within the bounds that exist at a revision, by scanning them.
    fn walked_at(&self, bounds: Bounds<'_>, at: Revision) -> Result<u64, Fault> {
        let mut count = 0;
        let how = (Direction::Ascending, Projection::Records);
        scan(self.view, HEADS, bounds, how, &mut |key, value| {
            let head = Head::read(value)?;
            let lives = if head.at.main > at { self.lived(key, at)? } else { head.lives() };
            count += u64::from(lives);
            Ok(Step::Next)
        })?;
        Ok(count)
    }

    /// Computes the count at `at` from the newest count `now`: subtracts the keys that were created
    /// since and adds those that were deleted. It reads the changes from `revisions`, because
    /// [`Lately`](crate::lately::Lately) has dropped them. Returns `None` if there are too many.
    fn corrected(&self, keys: &Interval, at: Revision, now: u64) -> Result<Option<u64>, Fault> {
        let (mut born, mut died, mut seen) = (0, 0, 0);
        let from = RevisionKey::first(at.next()).encode();
        let bounds = (Bound::Included(&from[..]), Bound::Unbounded);
        let how = (Direction::Ascending, Projection::Records);
        scan(self.view, REVISIONS, bounds, how, &mut |_, value| {
            seen += 1;
            // The caller knows only the number of revisions, and each may have many changes.
            if seen > CORRECTIONS_MAX {
                return Ok(Step::Stop);
            }
            let version = Version::read(value)?;
            let begins = !version.tombstone && version.previous.is_none();
            if (begins || version.tombstone) && keys.contains(version.meta()?.key(version.record()))
            {
                (born, died) = (born + u64::from(begins), died + u64::from(version.tombstone));
            }
            Ok(Step::Next)
        })?;
        Ok((seen <= CORRECTIONS_MAX).then(|| now + died - born))
    }
}
