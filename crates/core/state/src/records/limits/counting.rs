//! Counts the initial usage of a new prefix quota without stalling the state machine.
//!
//! The proposer scans the prefix outside the state machine. It puts its count, and the revision at
//! which it counted, into the command. Each member then reads only the keys that have changed since
//! that revision. The result equals that of a full count, so it agrees with members of earlier
//! releases, which always count all keys.

use alloc::collections::BTreeSet;
use core::ops::ControlFlow;

use backend::{Fault, Step};
use mvcc::{Reader, RevisionKey};
use proto::limits::PrefixQuota;
use units::Revision;

use super::{Limits, QuotaUsage, prefix_interval, scan};

/// If more keys than this have changed since the proposer's count, a full count needs less memory.
const CHANGED_KEYS_MAX: usize = if cfg!(test) { 3 } else { 100_000 };

impl Limits {
    /// Returns a copy of `quota` that is ready to be proposed. If the quota is new, this scans all
    /// keys under its prefix to count their usage.
    ///
    /// # Errors
    ///
    /// Fails if the storage engine does.
    pub fn counted(&self, reader: &Reader<'_>, quota: &PrefixQuota) -> Result<PrefixQuota, Fault> {
        let mut quota = PrefixQuota::new(quota.prefix.clone(), quota.bytes_max, quota.keys_max);
        if self.find(&quota.prefix).is_err() {
            let QuotaUsage { keys, bytes } = Self::count_usage(reader, &quota)?;
            quota.keys = keys;
            quota.bytes = bytes;
            quota.counted_at = reader.newest().0;
        }
        Ok(quota)
    }

    /// Returns the usage of a quota's prefix at the newest revision.
    pub(super) fn count_usage(
        reader: &Reader<'_>,
        quota: &PrefixQuota,
    ) -> Result<QuotaUsage, Fault> {
        if let Some(used) = catch_up_count(reader, quota)? {
            return Ok(used);
        }
        let mut used = QuotaUsage::default();
        scan(reader, &prefix_interval(&quota.prefix), &mut |_, key_usage| {
            used = used.plus(key_usage);
            ControlFlow::Continue(())
        })?;
        Ok(used)
    }
}

/// Brings the proposer's count up to date. Returns `None` if the quota has no count, the count's
/// revision has been compacted, or too many keys have changed since.
fn catch_up_count(reader: &Reader<'_>, quota: &PrefixQuota) -> Result<Option<QuotaUsage>, Fault> {
    let counted_at = Revision(quota.counted_at);
    if counted_at.0 <= 0 || reader.resolve(counted_at).is_err() {
        return Ok(None);
    }
    let first = RevisionKey::first(counted_at.next());
    let last = RevisionKey::last(reader.newest().next());
    let mut changed = BTreeSet::new();
    reader.each_change(first..=last, &mut |change| {
        if change.key().starts_with(&quota.prefix) {
            changed.insert(change.key().to_vec());
        }
        if changed.len() > CHANGED_KEYS_MAX { Step::Stop } else { Step::Next }
    })?;
    if changed.len() > CHANGED_KEYS_MAX {
        return Ok(None);
    }
    let mut used = QuotaUsage { keys: quota.keys, bytes: quota.bytes };
    for key in changed {
        let before =
            reader.get(&key, counted_at)?.map(|record| QuotaUsage::of(&key, &record.value()));
        used = used.minus(before.unwrap_or_default()).plus(QuotaUsage::stored(reader, &key)?);
    }
    Ok(Some(used))
}
