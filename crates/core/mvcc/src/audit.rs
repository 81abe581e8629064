//! A consistency check between the `heads` table, which holds each key's newest version and serves
//! reads, and the `revisions` table, which is the only one that hashes cover.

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
        let (all, how) =
            ((Bound::Unbounded, Bound::Unbounded), (Direction::Ascending, Projection::Records));
        let (mut matches, mut matched_heads, mut live_heads) = (true, 0_u64, 0_u64);
        scan(self.view, REVISIONS, all, how, &mut |key, value| {
            let version = StoredVersion::read(value)?;
            let meta = version.meta()?;
            let stored = Unfolded(self.view).get(HEADS, meta.key(version.record()))?;
            matches =
                match (stored.as_deref().map(read_head).transpose()?, RevisionKey::decode(key)) {
                    (Some((head, inline)), Some(at)) if head.at == at => {
                        matched_heads += u64::from(head.is_live());
                        let fields =
                            head.live.map(|fields| (fields.create, fields.version, fields.lease));
                        fields
                            == (!version.tombstone).then_some((
                                meta.create,
                                meta.version,
                                meta.lease,
                            ))
                            && inline.is_none_or(|inline| inline.record == version.record())
                    }
                    (Some((head, _)), Some(at)) => head.at > at,
                    _ => false,
                };
            Ok(if matches { Step::Next } else { Step::Stop })
        })?;
        scan(self.view, HEADS, all, how, &mut |_, value| {
            live_heads += u64::from(KeyHead::read(value)?.is_live());
            Ok(Step::Next)
        })?;
        // The counts differ if a live head has no version in `revisions`.
        Ok(matches && matched_heads == live_heads)
    }
}
