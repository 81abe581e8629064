//! Counts the keys in a range, for the `count` field of a range response.
//!
//! The fences (`fences.rs`) count the live keys in each block, so a count scans only the blocks at
//! the two ends of a range.
//!
//! Those scans read the `heads` table. A deleted key keeps its head until its tombstone is
//! compacted.

use alloc::vec::Vec;
use core::ops::Bound;

use backend::{Bounds, Direction, Fault, Projection, Step};
use bytes::Bytes;
use units::Revision;

use crate::fences::KeyBlock;
use crate::history::HistoryLookups;
use crate::interval::Interval;
use crate::reader::Reader;
use crate::revision::RevisionKey;
use crate::tables::scan;
use crate::tables::{HEADS, KeyHead, REVISIONS, StoredVersion};

/// The maximum number of changes that a count at an older revision undoes, starting from the newest
/// count. With more changes, it scans the range instead, because reading a change costs about as
/// much as reading a key's head.
const UNDONE_CHANGES_MAX: u64 = 16 << 10;

/// How many heads [`Reader::count_side`] reads from each side in its first round. Small in tests,
/// so that both sides are exercised.
const PROBE_HEADS_MIN: u64 = if cfg!(test) { 1 } else { 16 };

impl Reader<'_> {
    /// Counts the keys of an interval that exist at a [resolved](Self::resolve) revision.
    ///
    /// # Errors
    ///
    /// Fails if the engine reports a fault.
    pub fn count(&self, keys: &Interval, at: Revision) -> Result<u64, Fault> {
        if let Some(key) = keys.as_single() {
            return Ok(u64::from(self.exists_at(key, at)?));
        }
        if at >= self.newest() {
            return self.count_newest(keys);
        }
        // Start from the newest count, and undo the changes since `at`.
        let newest_count = self.count_newest(keys)?;
        if let Some(changes) = self.store.recent.changes_after(at) {
            let mut created = 0;
            let mut deleted = 0;
            for change in changes.filter(|change| keys.contains(&change.key)) {
                created += u64::from(change.created);
                deleted += u64::from(!change.created);
            }
            // Add first to avoid underflow: more keys may have been created since `at` than exist
            // now.
            return Ok(newest_count + deleted - created);
        }
        let revisions_since = (self.newest().0 - at.0).unsigned_abs();
        // Every revision has at least one change. If there are more revisions to undo than keys in
        // the range, scanning the range is cheaper.
        if revisions_since < newest_count.min(UNDONE_CHANGES_MAX)
            && let Some(count) = self.count_by_undoing(keys, at, newest_count)?
        {
            return Ok(count);
        }
        self.count_by_scan_at(keys.bounds(), at)
    }

    /// Returns whether [`count`](Self::count) at this revision is guaranteed to read only a few
    /// records.
    #[must_use]
    pub fn counts_quickly(&self, at: Revision) -> bool {
        at >= self.newest() || self.store.recent.changes_after(at).is_some()
    }

    /// Returns a key near the middle of an interval, if the interval's estimated key count is
    /// within `counts`.
    #[must_use]
    pub fn middle(&self, keys: &Interval, counts: core::ops::Range<u64>) -> Option<Bytes> {
        let fences = &self.store.fences;
        let second_block = fences.next_block(&fences.block(keys.start()));
        let blocks = core::iter::successors(second_block, |block| fences.next_block(block));
        let mut starts = Vec::new();
        let mut count = 0;
        for block in blocks.take_while(|block| keys.contains(block.start)) {
            starts.push((count, block.start));
            count += block.live;
            if count >= counts.end {
                return None;
            }
        }
        // Skip the key `\0`: as a range end, it would mean that the range is unbounded.
        let (_, middle) =
            starts.iter().find(|(keys_below, key)| *keys_below >= count / 2 && key[..] != [0])?;
        counts.contains(&count).then(|| Bytes::clone(middle))
    }

    fn exists_at(&self, key: &[u8], at: Revision) -> Result<bool, Fault> {
        match self.head(key)? {
            Some(head) if head.at.main > at => Ok(self.find_in_history(key, at)?.is_some()),
            Some(head) => Ok(head.is_live()),
            None => Ok(false),
        }
    }

    /// Counts at the newest revision. The fences count whole blocks; only the blocks at both ends
    /// are scanned.
    fn count_newest(&self, keys: &Interval) -> Result<u64, Fault> {
        let fences = &self.store.fences;
        let (start, end) = keys.bounds();
        let first_block = fences.block(keys.start());
        let last_block = match end {
            Bound::Excluded(end) | Bound::Included(end) => Some(fences.block(end)),
            Bound::Unbounded => None,
        };
        let Some(second_block) = fences.next_block(&first_block) else {
            return self.count_in_block(&first_block, keys.bounds());
        };
        // Both ends are in one block. This also covers an inverted interval, whose scan finds
        // nothing.
        if last_block.as_ref().is_some_and(|last_block| last_block.start <= first_block.start) {
            return self.count_in_block(&first_block, keys.bounds());
        }
        let in_first = if first_block.start == keys.start() {
            first_block.live
        } else {
            let outside =
                (Bound::Included(&first_block.start[..]), Bound::Excluded(&keys.start()[..]));
            self.count_side(
                &first_block,
                (start, Bound::Excluded(&second_block.start[..])),
                outside,
            )?
        };
        let in_last = match &last_block {
            Some(last_block) => self.count_block_start(last_block, end)?,
            None => 0,
        };
        Ok(in_first + fences.live_between(&second_block, last_block.as_ref()) + in_last)
    }

    /// Counts the live keys from the start of `block` up to `end`, which lies within the block.
    pub(crate) fn count_block_start(
        &self,
        block: &KeyBlock<'_>,
        end: Bound<&[u8]>,
    ) -> Result<u64, Fault> {
        let next = self.store.fences.next_block(block);
        let after_end = match end {
            Bound::Excluded(end) => Bound::Included(end),
            Bound::Included(end) => Bound::Excluded(end),
            Bound::Unbounded => return Ok(block.live),
        };
        let other_side = next.map_or(Bound::Unbounded, |next| Bound::Excluded(&next.start[..]));
        self.count_side(block, (Bound::Included(&block.start[..]), end), (after_end, other_side))
    }

    /// Counts the live keys in `side`. `side` and `other_side` together make up `block`.
    ///
    /// One side is often short: the last key with a prefix is usually also the last key of its
    /// block. So both sides are scanned alternately with a growing limit, and the first complete
    /// scan gives the result.
    fn count_side(
        &self,
        block: &KeyBlock<'_>,
        side: Bounds<'_>,
        other_side: Bounds<'_>,
    ) -> Result<u64, Fault> {
        // The other side may have long keys, which are slow to scan even with a limit.
        if !block.all_live || self.store.has_long_keys {
            return self.count_in_block(block, side);
        }
        let mut limit = PROBE_HEADS_MIN;
        while limit < block.live {
            if let Some(count) = self.count_heads_up_to(other_side, limit)? {
                return Ok(block.live - count);
            }
            if let Some(count) = self.count_heads_up_to(side, limit)? {
                return Ok(count);
            }
            limit *= 4;
        }
        self.count_in_block(block, side)
    }

    /// Counts the heads within `bounds`. Returns `None` if there are more than `limit`.
    fn count_heads_up_to(&self, bounds: Bounds<'_>, limit: u64) -> Result<Option<u64>, Fault> {
        let mut count = 0;
        scan(self.view, HEADS, bounds, (Direction::Ascending, Projection::Keys), &mut |_, _| {
            count += 1;
            Ok(if count > limit { Step::Stop } else { Step::Next })
        })?;
        Ok((count <= limit).then_some(count))
    }

    /// Counts the live keys within `bounds`, which lie inside `block`, by scanning them. Values are
    /// read only if the block contains deleted keys, which is rare.
    fn count_in_block(&self, block: &KeyBlock<'_>, bounds: Bounds<'_>) -> Result<u64, Fault> {
        if block.live == 0 {
            return Ok(0);
        }
        if !block.all_live {
            return self.count_by_scan_at(bounds, self.newest());
        }
        Ok(self.count_heads_up_to(bounds, u64::MAX)?.unwrap_or(u64::MAX))
    }

    /// Counts the live keys within `bounds` by scanning them.
    pub(crate) fn count_by_scan(&self, bounds: Bounds<'_>) -> Result<u64, Fault> {
        self.count_by_scan_at(bounds, self.newest())
    }

    /// Counts the keys within the bounds that exist at a revision, by scanning them.
    fn count_by_scan_at(&self, bounds: Bounds<'_>, at: Revision) -> Result<u64, Fault> {
        let mut count = 0;
        let mut superseded = HistoryLookups::new(at);
        let scan_mode = (Direction::Ascending, Projection::Records);
        scan(self.view, HEADS, bounds, scan_mode, &mut |key, value| {
            let head = KeyHead::read(value)?;
            if head.live.is_some_and(|fields| fields.create.min(head.at.main) <= at) {
                count += 1;
            } else if head.at.main > at {
                superseded.push(key, 0);
            }
            if superseded.is_full() {
                superseded.run(self.view, |_, _| count += 1)?;
            }
            Ok(Step::Next)
        })?;
        superseded.run(self.view, |_, _| count += 1)?;
        Ok(count)
    }

    /// Derives the count at `at` from `newest_count`, by subtracting the keys created since then
    /// and adding those deleted. Reads the changes from the `revisions` table, for revisions that
    /// are too old for [`RecentKeyChanges`](crate::recent::RecentKeyChanges). Returns `None` if
    /// there are too many.
    fn count_by_undoing(
        &self,
        keys: &Interval,
        at: Revision,
        newest_count: u64,
    ) -> Result<Option<u64>, Fault> {
        let mut created = 0;
        let mut deleted = 0;
        let mut changes_read = 0;
        let from = RevisionKey::first(at.next()).encode();
        let bounds = (Bound::Included(&from[..]), Bound::Unbounded);
        let scan_mode = (Direction::Ascending, Projection::Records);
        scan(self.view, REVISIONS, bounds, scan_mode, &mut |_, value| {
            changes_read += 1;
            // The caller knows only the number of revisions, and each may have many changes.
            if changes_read > UNDONE_CHANGES_MAX {
                return Ok(Step::Stop);
            }
            let version = StoredVersion::read(value)?;
            let is_creation = !version.tombstone && version.previous.is_none();
            if (is_creation || version.tombstone)
                && keys.contains(version.meta()?.key(version.record()))
            {
                created += u64::from(is_creation);
                deleted += u64::from(version.tombstone);
            }
            Ok(Step::Next)
        })?;
        Ok((changes_read <= UNDONE_CHANGES_MAX).then(|| newest_count + deleted - created))
    }
}
