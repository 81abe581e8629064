//! Stores keys that are longer than the storage engine allows, by *folding* them: a long key is cut
//! into a fixed-length prefix and a suffix, and the suffix is replaced by its hash.
//!
//! ```text
//!   short key   key                          → value
//!   long key    prefix · SHA-256 of suffix   → suffix length · suffix · value
//! ```
//!
//! Long keys with the same prefix are adjacent in the engine, but in hash order. A scan sorts them
//! when it reaches them.
//!
//! Folding is needed because engines limit keys to 64 KB, whereas etcd limits only the request
//! size.

use alloc::borrow::Cow;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::{Bound, RangeBounds};

use backend::{Bounds, Direction, Fault, Projection, Step, Table, View};
use bytes::Bytes;
use sha2::{Digest, Sha256};

use crate::overlay::{Overlay, is_before};
use crate::record::{read_varint, write_varint};
use crate::tables::{corrupt_table, scan_stored};

/// The prefix length, which is also the length of the longest short key. Releases without folding
/// store only short keys in these tables. Small in tests, so that long keys are common.
const PREFIX_BYTES: usize = if cfg!(test) { 2 } else { 32 << 10 };

/// The memory that a scan may use to sort long keys. If the keys with one prefix need more, they
/// are read in several passes.
const SORTED_BYTES_MAX: usize = if cfg!(test) { 200 } else { 16 << 20 };

/// Replaces [`SORTED_BYTES_MAX`] in the first pass. Many scans need only a few keys, and a pass is
/// much faster if it can discard most keys after one comparison.
const FIRST_SORTED_BYTES_MAX: usize = if cfg!(test) { 190 } else { 256 << 10 };

/// The memory of a sorted record in addition to its key and value.
const SORTED_OVERHEAD_BYTES: usize = 64;

/// Wraps a view of tables that were written with [`Overlay::put_folded`]. Reads through it return
/// the original keys, in their original order.
pub struct Unfolded<'a>(pub &'a dyn View);

impl Overlay {
    /// Sets the value of a key of any length.
    pub fn put_folded(&mut self, table: Table, key: Bytes, value: Bytes) {
        let Cow::Owned(folded) = fold(&key) else { return self.put(table, key, value) };
        let suffix = &key[PREFIX_BYTES..];
        let mut length = Vec::new();
        write_varint(&mut length, suffix.len() as u64);
        self.put(table, folded, [&length, suffix, &value].concat());
    }

    /// Deletes a key of any length.
    pub fn delete_folded(&mut self, table: Table, key: &[u8]) {
        self.delete(table, fold(key).into_owned());
    }
}

impl View for Unfolded<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Fault> {
        match self.0.get(table, &fold(key))? {
            Some(stored) if is_long(key) => {
                Ok(Some(stored.slice_ref(split_suffix(table, &stored)?.1)))
            }
            found => Ok(found),
        }
    }

    fn scan(
        &self,
        table: Table,
        bounds: Bounds<'_>,
        direction: Direction,
        projection: Projection,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> Step,
    ) -> Result<(), Fault> {
        let low = widen(bounds.0, u8::MIN);
        let high = widen(bounds.1, u8::MAX);
        let stored_bounds = (low.as_ref().map(|key| &key[..]), high.as_ref().map(|key| &key[..]));
        let view = self.0;
        let seek_target = None;
        let mut scan =
            UnfoldingScan { view, table, bounds, direction, projection, visit, seek_target };
        let mut visited_prefix = Vec::new();
        scan_stored(view, table, stored_bounds, (direction, projection), &mut |key, value| {
            if !is_long(key) {
                return Ok(scan.emit(key, value));
            }
            let prefix = &key[..PREFIX_BYTES];
            // When the scan reaches the first long key with this prefix, it emits all of them. So
            // skip the others.
            if visited_prefix == prefix {
                return Ok(Step::Next);
            }
            visited_prefix = prefix.to_vec();
            Ok(match scan.emit_long_keys(prefix)? {
                Step::Next if direction == Direction::Ascending => {
                    Step::Seek(folded_bound(prefix, u8::MAX))
                }
                Step::Next => Step::Seek(folded_bound(prefix, u8::MIN)),
                step => step,
            })
        })
    }
}

struct UnfoldingScan<'a> {
    view: &'a dyn View,
    table: Table,
    bounds: Bounds<'a>,
    direction: Direction,
    projection: Projection,
    visit: &'a mut dyn FnMut(&[u8], &[u8]) -> Step,
    /// The visitor's most recent seek target.
    seek_target: Option<Vec<u8>>,
}

impl UnfoldingScan<'_> {
    /// Passes a record to the visitor, unless a seek skips it. Returns the step for the engine.
    fn emit(&mut self, key: &[u8], value: &[u8]) -> Step {
        let seek_target = match self.seek_target.take() {
            Some(seek_target) if is_before(self.direction, key, &seek_target) => seek_target,
            _ => match (self.visit)(key, value) {
                Step::Seek(seek_target) => seek_target,
                step => return step,
            },
        };
        let seek_target = self.seek_target.insert(seek_target);
        let fill = if self.direction == Direction::Ascending { u8::MIN } else { u8::MAX };
        Step::Seek(if is_long(seek_target) {
            folded_bound(seek_target, fill)
        } else {
            seek_target.clone()
        })
    }

    /// Passes all long keys with this prefix to the visitor, in scan order.
    fn emit_long_keys(&mut self, prefix: &[u8]) -> Result<Step, Fault> {
        let mut after = None;
        loop {
            let (records, is_last_batch) = self.next_sorted_batch(prefix, after.as_deref())?;
            assert!(is_last_batch || !records.is_empty(), "a pass over long keys made no progress");
            for (suffix, value) in records {
                let key = [prefix, &suffix].concat();
                if self.emit(&key, &value) == Step::Stop {
                    return Ok(Step::Stop);
                }
                after = Some(suffix);
            }
            if is_last_batch {
                return Ok(Step::Next);
            }
        }
    }

    fn is_wanted(&self, key: &[u8]) -> bool {
        RangeBounds::<[u8]>::contains(&self.bounds, key)
            && self
                .seek_target
                .as_ref()
                .is_none_or(|seek_target| !is_before(self.direction, key, seek_target))
    }

    /// Returns the next entries with this prefix after the suffix `after`, in scan order, and
    /// whether they are the last ones.
    fn next_sorted_batch(
        &self,
        prefix: &[u8],
        after: Option<&[u8]>,
    ) -> Result<(Vec<SuffixEntry>, bool), Fault> {
        let is_ascending = self.direction == Direction::Ascending;
        let size = |suffix: &[u8], value: &[u8]| SORTED_OVERHEAD_BYTES + suffix.len() + value.len();
        let mut records = BTreeMap::new();
        let mut bytes = 0;
        // The first suffix that did not fit in memory. It and all later ones are left for the next
        // pass.
        let mut first_deferred: Option<Vec<u8>> = None;
        let bytes_max = if after.is_none() { FIRST_SORTED_BYTES_MAX } else { SORTED_BYTES_MAX };
        let mut key = prefix.to_vec();
        let mut is_wanted = |suffix: &[u8]| {
            key.truncate(PREFIX_BYTES);
            key.extend_from_slice(suffix);
            self.is_wanted(&key)
        };
        let last = folded_bound(prefix, u8::MAX);
        let bounds = (Bound::Excluded(prefix), Bound::Included(&last[..]));
        let scan_mode = (Direction::Ascending, Projection::Records);
        scan_stored(self.view, self.table, bounds, scan_mode, &mut |_, stored| {
            let (suffix, value) = split_suffix(self.table, stored)?;
            let value = if self.projection == Projection::Keys { &[] } else { value };
            if after.is_none_or(|after| is_before(self.direction, after, suffix))
                && first_deferred
                    .as_ref()
                    .is_none_or(|first_deferred| is_before(self.direction, suffix, first_deferred))
                && is_wanted(suffix)
            {
                bytes += size(suffix, value);
                records.insert(suffix.to_vec(), value.to_vec());
            }
            while bytes > bytes_max && records.len() > 1 {
                let furthest = if is_ascending { records.pop_last() } else { records.pop_first() };
                let (suffix, value) =
                    furthest.expect("the loop condition ensures that `records` is not empty");
                bytes -= size(&suffix, &value);
                first_deferred = Some(suffix);
            }
            Ok(Step::Next)
        })?;
        let records = records.into_iter();
        let records = if is_ascending { records.collect() } else { records.rev().collect() };
        Ok((records, first_deferred.is_none()))
    }
}

/// The suffix of a long key, and its value.
type SuffixEntry = (Vec<u8>, Vec<u8>);

fn is_long(key: &[u8]) -> bool {
    key.len() > PREFIX_BYTES
}

/// Returns the key under which the engine stores `key`.
fn fold(key: &[u8]) -> Cow<'_, [u8]> {
    if !is_long(key) {
        return key.into();
    }
    let (prefix, suffix) = key.split_at(PREFIX_BYTES);
    [prefix, &Sha256::digest(suffix)[..]].concat().into()
}

/// Splits the stored value of a long key into the key's suffix and the original value.
fn split_suffix(table: Table, stored: &[u8]) -> Result<(&[u8], &[u8]), Fault> {
    read_varint(stored, 0)
        .and_then(|(length, at)| stored[at..].split_at_checked(usize::try_from(length).ok()?))
        .ok_or_else(|| corrupt_table(table, "the end of a long key is malformed"))
}

/// Returns the lowest (`fill` is 0) or highest (`fill` is 255) folded key with the same prefix as
/// `key`.
fn folded_bound(key: &[u8], fill: u8) -> Vec<u8> {
    [&key[..PREFIX_BYTES], &[fill; 32]].concat()
}

/// Widens a bound on a long key, so that it includes all long keys with the same prefix.
fn widen(bound: Bound<&[u8]>, fill: u8) -> Bound<Cow<'_, [u8]>> {
    match bound {
        Bound::Included(key) | Bound::Excluded(key) if is_long(key) => {
            Bound::Included(folded_bound(key, fill).into())
        }
        short => short.map(Cow::from),
    }
}
