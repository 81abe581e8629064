//! A consistency check between two tables of the keyspace.
//!
//! A key's [head](crate) may contain an inline copy of its newest version. Reads start from the
//! `heads` table, but keyspace hashes cover only `revisions`, so they cannot detect a wrong head.

use core::ops::Bound;

use backend::{Direction, Fault, Projection, Step, View};

use crate::folded::Unfolded;
use crate::reader::Reader;
use crate::revision::RevisionKey;
use crate::tables::{HEADS, KeyHead, REVISIONS, StoredVersion, read_head, scan};

impl Reader<'_> {
    /// Returns whether each key's head matches its newest version in the history. Scans both
    /// tables, and looks up a head for every version.
    ///
    /// # Errors
    ///
    /// Fails if the engine reports a fault.
    pub fn heads_match_history(&self) -> Result<bool, Fault> {
        let full_range = (Bound::Unbounded, Bound::Unbounded);
        let scan_mode = (Direction::Ascending, Projection::Records);
        let mut is_consistent = true;
        let mut matched_heads = 0_u64;
        let mut live_heads = 0_u64;
        scan(self.view, REVISIONS, full_range, scan_mode, &mut |key, value| {
            let version = StoredVersion::read(value)?;
            let meta = version.meta()?;
            let stored_head = Unfolded(self.view).get(HEADS, meta.key(version.record()))?;
            is_consistent = match (
                stored_head.as_deref().map(read_head).transpose()?,
                RevisionKey::decode(key),
            ) {
                // The head points to this version, so their contents must be equal.
                (Some((head, inline)), Some(at)) if head.at == at => {
                    matched_heads += u64::from(head.is_live());
                    let fields =
                        head.live.map(|fields| (fields.create, fields.version, fields.lease));
                    fields
                        == (!version.tombstone).then_some((meta.create, meta.version, meta.lease))
                        && inline.is_none_or(|inline| inline.record == version.record())
                }
                // Any other version must be older than the head.
                (Some((head, _)), Some(at)) => head.at > at,
                _ => false,
            };
            Ok(if is_consistent { Step::Next } else { Step::Stop })
        })?;
        scan(self.view, HEADS, full_range, scan_mode, &mut |_, value| {
            live_heads += u64::from(KeyHead::read(value)?.is_live());
            Ok(Step::Next)
        })?;
        // The counts differ if a live head has no version in `revisions`.
        Ok(is_consistent && matched_heads == live_heads)
    }
}
