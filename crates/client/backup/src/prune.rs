//! Applies the retention policy, by deleting expired backup chains.
//!
//! A chain is a full backup with the incremental ones that follow it. A hold marks a backup whose
//! predecessor may come from another cluster, and keeps all earlier backups from being deleted.

use std::time::Duration;

use futures_util::StreamExt;
use jiff::Timestamp;
use recovery::retention::{BackupClock, ChainAge, expired_backups};

use crate::catalog::Catalog;
use crate::error::Error;
use crate::manifest::Manifest;
use crate::names::{hold_name, manifest_name};
use crate::store::BackupStore;

/// Selects the chains to keep. A chain is kept if `chains` or `period` requires it, or if it is the
/// newest.
#[derive(Clone, Copy, Debug)]
pub struct RetentionPolicy {
    /// The minimum number of chains to keep.
    pub chains: u64,
    /// Every point in time within this period before now stays restorable.
    pub period: Duration,
    /// The number of the newest backup that the calling member knows to be its own. If another
    /// backup has followed it, nothing is deleted.
    pub own_newest: Option<u64>,
    /// The monotonic time that members have accumulated. If set, `period` must have passed on this
    /// clock as well as on the wall clock.
    pub clock: Option<BackupClock>,
}

/// The result of [`prune`].
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct PruneOutcome {
    /// The number of deleted backups.
    pub deleted: usize,
    /// The number of backups that are kept because of a hold.
    pub held: usize,
}

/// Deletes the chains that `retention` does not keep. First verifies that the newest complete chain
/// is intact.
pub async fn prune(store: &BackupStore, retention: RetentionPolicy) -> Result<PruneOutcome, Error> {
    let catalog = Catalog::read(store).await?;
    if retention.own_newest.is_some_and(|own| own + 1 != catalog.next_number()) {
        return Ok(PruneOutcome::default());
    }
    let Some((retained_from, newest)) = retained_range(&catalog, retention).await? else {
        return Ok(PruneOutcome::default());
    };
    let expired = expired_backups(retained_from, catalog.holds.last().copied());
    let pruned = PruneOutcome {
        deleted: catalog.numbers.range(expired.clone()).count(),
        held: catalog.numbers.range(..expired.start).count(),
    };
    if pruned.deleted > 0 {
        // Test the permission to delete before downloading anything. No backup has number 0, so
        // this deletes nothing.
        store.delete(&hold_name(0)).await?;
        // Verify the content of the newest chain, because only that proves that a restorable backup
        // remains.
        for backup in catalog.chain(catalog.manifest(newest).await?).await? {
            let fetched = store.fetch(&backup).await.map_err(Error::from);
            fetched.map_err(|error| Error::new(format!("nothing is deleted: {error}")))?;
        }
    }
    // Delete manifests first and newest first, so that every backup that survives an interruption
    // can be restored.
    for number in catalog.numbers.range(expired.clone()).rev() {
        store.delete(&manifest_name(*number)).await?;
    }
    let claims = catalog.claims.range(expired.clone()).flat_map(|(_, claims)| claims);
    let files = catalog.files.range(expired).flat_map(|(_, names)| names);
    for name in files.chain(claims.map(|(_, name)| name)) {
        store.delete(name).await?;
    }
    Ok(pruned)
}

/// Returns the readable backups that are older than `period`, and that no hold protects. Pruning
/// deletes them once a later chain covers the period.
pub async fn older_than(store: &BackupStore, period: Duration) -> Result<Vec<Manifest>, Error> {
    let (catalog, now) = (Catalog::read(store).await?, Timestamp::now());
    let numbers = catalog.numbers.range(catalog.holds.last().copied().unwrap_or_default()..);
    let all: Vec<Result<Manifest, Error>> = catalog.manifests(numbers.copied()).collect().await;
    let age = |it: &Manifest| Duration::try_from(now.duration_since(it.time)).unwrap_or_default();
    Ok(all.into_iter().flatten().filter(|backup| age(backup) > period).collect())
}

/// Removes all holds, so that retention treats all backups as one history. Returns the number of
/// backups that the holds protected.
pub async fn release_holds(store: &BackupStore) -> Result<usize, Error> {
    let catalog = Catalog::read(store).await?;
    for number in &catalog.holds {
        store.delete(&hold_name(*number)).await?;
    }
    Ok(catalog.holds.last().map_or(0, |last| catalog.numbers.range(..last).count()))
}

/// Returns the numbers of the oldest and the newest backup in the complete chains to keep, or
/// `None` if all are needed.
async fn retained_range(
    catalog: &Catalog<'_>,
    retention: RetentionPolicy,
) -> Result<Option<(u64, u64)>, Error> {
    let (mut end, mut chains, mut newest, mut retained_from) = (u64::MAX, 0, 0, None);
    let (now, last_hold) = (Timestamp::now(), catalog.holds.last().copied().unwrap_or_default());
    while (retained_from.is_none() || end > last_hold)
        && let Some(last) = catalog.readable_before(end).await?
    {
        end = last.chain.first;
        // This chain is still within the period, so keep it. The later chain only looked old
        // because its member's clock was behind.
        if Duration::try_from(now.duration_since(last.time)).is_ok_and(|it| it < retention.period) {
            retained_from = None;
        }
        // A chain that cannot be restored must not displace one that can.
        if retained_from.is_some() || !catalog.is_complete(&last).await? {
            continue;
        }
        (chains, newest) = (chains + 1, newest.max(last.number));
        let age = ChainAge {
            wall: now.duration_since(last.chain.began).try_into().unwrap_or_default(),
            monotonic: retention.clock.map(|now| now.since_chain_of(last.clock())),
        };
        retained_from = (chains >= retention.chains && age.covers(retention.period)).then_some(end);
    }
    Ok(retained_from.map(|retained_from| (retained_from, newest)))
}
