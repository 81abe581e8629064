//! Finds the versions that keys had at an older revision, in the `history` table.
//!
//! Opening a scan costs as much as reading a hundred records. So a read of a range collects its
//! keys, and looks them up in one scan.

use alloc::vec::Vec;
use core::ops::Bound;

use backend::{Direction, Fault, Projection, Step, View};
use units::Revision;

use crate::revision::{REVISION_KEY_BYTES, RevisionKey};
use crate::tables::{HISTORY, history_key, history_revision, history_value, scan};

/// The size of the collected keys at which they should be looked up. Small in tests, so that the
/// limit is reached.
const KEY_BYTES_MAX: usize = if cfg!(test) { 64 } else { 64 << 10 };

/// The keys to look up. The head of each must be newer than the revision.
pub(crate) struct HistoryLookups {
    at: Revision,
    /// For each key, the first position in the table that can hold its version, and the caller's
    /// number for the key.
    targets: Vec<(Vec<u8>, usize)>,
    bytes: usize,
}

impl HistoryLookups {
    pub(crate) fn new(at: Revision) -> Self {
        Self { at, targets: Vec::new(), bytes: 0 }
    }

    /// Adds a key, which must differ from the earlier ones.
    pub(crate) fn push(&mut self, key: &[u8], number: usize) {
        let target = history_key(key, RevisionKey::last(self.at));
        self.bytes += target.len();
        self.targets.push((target, number));
    }

    /// Returns whether it is time to call [`run`](Self::run).
    pub(crate) fn is_full(&self) -> bool {
        self.bytes >= KEY_BYTES_MAX
    }

    /// Looks up and removes all keys. For each key that existed at the revision, calls `found` with
    /// its number and the position of its version, in any order.
    pub(crate) fn run(
        &mut self,
        view: &dyn View,
        mut found: impl FnMut(usize, RevisionKey),
    ) -> Result<(), Fault> {
        self.targets.sort_unstable();
        let (Some((first, _)), Some((last, _))) = (self.targets.first(), self.targets.last())
        else {
            return Ok(());
        };
        // Revisions are bit-inverted in `history` keys, so newer versions sort first. A suffix of
        // 0xff bytes therefore sorts after the key's oldest version.
        let end = [without_revision(last), &[u8::MAX; REVISION_KEY_BYTES]].concat();
        let first = first.clone();
        let bounds = (Bound::Included(&first[..]), Bound::Included(&end[..]));
        self.bytes = 0;
        let mut targets = self.targets.drain(..).peekable();
        scan(
            view,
            HISTORY,
            bounds,
            (Direction::Ascending, Projection::Records),
            &mut |key, value| {
                while let Some((target, number)) = targets.next_if(|(target, _)| target[..] <= *key)
                {
                    let position = history_revision(key)?;
                    if without_revision(key) == without_revision(&target)
                        && history_value(true) != value
                    {
                        found(number, position);
                    }
                }
                Ok(targets.peek().map_or(Step::Stop, |(target, _)| Step::Seek(target.clone())))
            },
        )
    }
}

fn without_revision(history_key: &[u8]) -> &[u8] {
    &history_key[..history_key.len() - REVISION_KEY_BYTES]
}
