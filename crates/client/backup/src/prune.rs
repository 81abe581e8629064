//! Applies the retention policy, by deleting expired backup chains.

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
    /// How far back the cluster must stay restorable to any point in time.
    pub period: Duration,
    /// The number of the last backup that the calling member knows it has saved. If the store has a
    /// newer backup, nothing is deleted.
    pub own_newest: Option<u64>,
    /// The current backup clock, which is the monotonic time that members have accumulated from
    /// backup to backup. If set, `period` must have passed on this clock as well as on the wall
    /// clock.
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
    if retention.own_newest.is_some_and(|own_number| own_number + 1 != catalog.next_number()) {
        return Ok(PruneOutcome::default());
    }
    let Some((retained_from, newest)) = retained_range(&catalog, retention).await? else {
        return Ok(PruneOutcome::default());
    };
    let expired = expired_backups(retained_from, catalog.holds.last().copied());
    let outcome = PruneOutcome {
        deleted: catalog.numbers.range(expired.clone()).count(),
        held: catalog.numbers.range(..expired.start).count(),
    };
    if outcome.deleted > 0 {
        // Test the permission to delete before downloading anything. No backup has number 0, so
        // this deletes nothing.
        store.delete(&hold_name(0)).await?;
        // Download and verify the newest complete chain, to prove that a restorable backup remains.
        for backup in catalog.chain(catalog.manifest(newest).await?).await? {
            let fetched = store.fetch_verified(&backup).await.map_err(Error::from);
            fetched.map_err(|error| Error::new(format!("nothing is deleted: {error}")))?;
        }
    }
    // Delete the manifests before the data files, and the newest manifest first. If pruning is
    // interrupted, every backup that still has a manifest can then be restored.
    for number in catalog.numbers.range(expired.clone()).rev() {
        store.delete(&manifest_name(*number)).await?;
    }
    let claims = catalog.claims.range(expired.clone()).flat_map(|(_, claims)| claims);
    let files = catalog.data_files.range(expired).flat_map(|(_, names)| names);
    for name in files.chain(claims.map(|(_, name)| name)) {
        store.delete(name).await?;
    }
    Ok(outcome)
}

/// Returns the readable backups that are older than `period`, and that no hold protects. Pruning
/// deletes them once the later chains cover the whole period.
pub async fn older_than(store: &BackupStore, period: Duration) -> Result<Vec<Manifest>, Error> {
    let catalog = Catalog::read(store).await?;
    let now = Timestamp::now();
    let numbers = catalog.numbers.range(catalog.holds.last().copied().unwrap_or_default()..);
    let manifests: Vec<Result<Manifest, Error>> =
        catalog.manifests(numbers.copied()).collect().await;
    let age = |it: &Manifest| Duration::try_from(now.duration_since(it.time)).unwrap_or_default();
    Ok(manifests.into_iter().flatten().filter(|backup| age(backup) > period).collect())
}

/// Removes all holds, so that the retention policy applies to all backups. Returns the number of
/// backups that the holds protected.
pub async fn release_holds(store: &BackupStore) -> Result<usize, Error> {
    let catalog = Catalog::read(store).await?;
    for number in &catalog.holds {
        store.delete(&hold_name(*number)).await?;
    }
    Ok(catalog.holds.last().map_or(0, |last| catalog.numbers.range(..last).count()))
}

/// Returns the number of the oldest backup to keep, and the number of the last backup in the newest
/// complete chain. Returns `None` if all backups must be kept.
async fn retained_range(
    catalog: &Catalog<'_>,
    retention: RetentionPolicy,
) -> Result<Option<(u64, u64)>, Error> {
    let mut before_number = u64::MAX;
    let mut complete_chains = 0;
    let mut newest = 0;
    let mut retained_from = None;
    let now = Timestamp::now();
    let last_hold = catalog.holds.last().copied().unwrap_or_default();
    // Visit the chains from newest to oldest.
    while (retained_from.is_none() || before_number > last_hold)
        && let Some(last) = catalog.last_intact_before(before_number).await?
    {
        before_number = last.chain.first;
        // If this chain ends within the period, keep it, even if a later chain already seemed old
        // enough to cover the period. That later chain was saved by a member whose clock was
        // behind.
        if Duration::try_from(now.duration_since(last.time)).is_ok_and(|it| it < retention.period) {
            retained_from = None;
        }
        // An incomplete chain cannot be restored, so it does not count towards the policy.
        if retained_from.is_some() || !catalog.is_complete(&last).await? {
            continue;
        }
        complete_chains += 1;
        newest = newest.max(last.number);
        let age = ChainAge {
            wall: now.duration_since(last.chain.began).try_into().unwrap_or_default(),
            monotonic: retention.clock.map(|now| now.since_chain_of(last.clock())),
        };
        retained_from = (complete_chains >= retention.chains && age.covers(retention.period))
            .then_some(before_number);
    }
    Ok(retained_from.map(|retained_from| (retained_from, newest)))
}
