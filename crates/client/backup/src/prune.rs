//! Applies the retention policy, by deleting the chains that have
//! [expired](recovery::tree::BackupTree::expired).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::StreamExt;
use jiff::Timestamp;
use recovery::retention::{BackupClock, ChainAge};
use recovery::tree::{BackupNode, ChainRetention, Expiry, TipState};

use crate::catalog::Catalog;
use crate::error::{Error, ReadFailure};
use crate::manifest::Manifest;
use crate::names::{FileRole, TargetFile, open_marker_path};
use crate::store::BackupStore;

/// Selects the chains to keep. A chain is kept if `chains` or `period` requires it, or if it is the
/// newest.
#[derive(Clone, Copy, Debug)]
pub struct RetentionPolicy<'a> {
    /// The minimum number of chains to keep. The default is the highest that an otherwise expired
    /// backup records.
    pub chains: Option<u64>,
    /// How far back the cluster must stay restorable to any point in time.
    pub period: Duration,
    /// The backups to which `period` applies even if they record a longer one.
    pub shortens: ShortenedBackups,
    /// The newest backup of the cluster that prunes. Nothing is deleted unless it is a tip. The
    /// default is the only live tip.
    pub own_newest: Option<&'a Manifest>,
    /// The current backup clock, which is the monotonic time that members have accumulated from
    /// backup to backup. If set, `period` must have passed on this clock as well as on the wall
    /// clock.
    pub clock: Option<BackupClock>,
}

/// The backups whose recorded retention period a [`RetentionPolicy`] overrides.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShortenedBackups {
    /// None, as in an unattended prune.
    None,
    /// Those of the schedule, whose period an operator has changed.
    Scheduled,
    /// All, because an operator prunes.
    All,
}

/// What a prune deletes.
#[derive(Default)]
struct DeletionPlan {
    expiry: Expiry,
    /// The files to delete, in this order.
    files: Vec<TargetFile>,
    /// The last backup of the newest complete chain, which must be intact.
    remaining: Option<Manifest>,
}

/// Deletes the chains that `retention` does not keep, and returns the number of their backups.
/// First verifies that the newest complete chain is intact.
pub async fn prune(store: &BackupStore, retention: RetentionPolicy<'_>) -> Result<usize, Error> {
    let now = Timestamp::now();
    let closed = Catalog::read(store).await?.plan_deletion(retention, now).await?;
    if closed.files.is_empty() {
        return Ok(0);
    }
    // A save that finds its chain open afterwards is in the second listing.
    for directory in closed.directories() {
        store.delete(&open_marker_path(directory)).await?;
    }
    let catalog = Catalog::read(store).await?;
    let plan = catalog.plan_deletion(retention, now).await?;
    if plan.expiry != closed.expiry || !plan.directories().is_subset(&closed.directories()) {
        return Ok(0);
    }
    if let Some(remaining) = plan.remaining.as_ref().filter(|_| !plan.expiry.deleted.is_empty()) {
        for backup in catalog.chain(remaining).await? {
            let fetched = store.fetch_verified(&backup).await.map_err(Error::from);
            fetched.map_err(|error| Error::new(format!("nothing is deleted: {error}")))?;
        }
    }
    let released = plan.expiry.released.iter().filter_map(|id| catalog.tree.get(*id));
    catalog.mark(released, TipState::Released).await?;
    for file in &plan.files {
        match file.role {
            FileRole::ChainDirectory => store.delete_directory(&file.path)?,
            _ => store.delete(&file.path).await?,
        }
    }
    Ok(plan.expiry.deleted.len())
}

impl ShortenedBackups {
    /// Returns the period that `backup` records, or zero if it is overridden.
    fn recorded_period(self, backup: &Manifest) -> Duration {
        match (self, backup.extension.manual) {
            (Self::All, _) | (Self::Scheduled, None) => Duration::ZERO,
            _ => backup.extension.keep_for,
        }
    }
}

impl DeletionPlan {
    fn directories(&self) -> BTreeSet<&str> {
        self.files.iter().map(TargetFile::directory).filter(|it| !it.is_empty()).collect()
    }
}

impl Catalog<'_> {
    /// Returns the readable backups that are older than `period`, and that no other tip keeps.
    /// Pruning deletes them once the later chains cover the whole period.
    pub async fn older_than(&self, own_newest: &Manifest, period: Duration) -> Vec<Manifest> {
        let mut line = self.tree.line(own_newest.id);
        for tip in self.tree.tips() {
            if self.tree.state(tip.id) != TipState::Released
                && !self.descends_from(tip, own_newest.id)
            {
                let needed = BTreeSet::from_iter(self.tree.line(tip.id).iter().map(|it| it.id));
                line.retain(|node| !needed.contains(&node.id));
            }
        }
        let now = Timestamp::now();
        let mut backups = self.readable(line).await;
        backups.retain(|backup| {
            wall_age(now, backup.time)
                > period.max(ShortenedBackups::Scheduled.recorded_period(backup))
        });
        backups
    }

    async fn plan_deletion(
        &self,
        policy: RetentionPolicy<'_>,
        now: Timestamp,
    ) -> Result<DeletionPlan, Error> {
        let mut plan = DeletionPlan::default();
        let Some(own) =
            policy.own_newest.map(|it| it.id).or_else(|| Some(self.only_live_tip()?.id))
        else {
            return Ok(plan);
        };
        let last_id = |chain: &[&BackupNode]| chain[chain.len() - 1].id;
        let mut retentions = BTreeMap::new();
        let mut recorded_chains = None;
        for tip in self.tips_in(TipState::Released).map(|tip| tip.id).chain([own]) {
            for chain in self.tree.chains(tip) {
                let last = self.last_intact(&chain).await?;
                let (retention, chains) =
                    self.retention(&chain, last.as_ref(), policy, now).await?;
                recorded_chains = recorded_chains.max(chains.filter(|_| tip == own));
                retentions.insert(last_id(&chain), retention);
                if tip == own && retention.is_complete {
                    plan.remaining = last;
                }
            }
        }
        let chains_min =
            usize::try_from(policy.chains.or(recorded_chains).unwrap_or(1)).unwrap_or(usize::MAX);
        plan.expiry = self.tree.expired(own, chains_min, |chain| retentions[&last_id(chain)]);
        let expired = plan.expiry.deleted.iter().filter_map(|id| self.tree.get(*id));
        plan.files = expired.map(|node| self.manifest_file(node).clone()).collect();
        plan.files.extend(self.unused_files(own, &plan.expiry.deleted.iter().copied().collect()));
        Ok(plan)
    }

    /// Describes a chain, and returns the number of chains that it asks to keep. `last` is its last
    /// intact manifest, without which it is useless.
    async fn retention(
        &self,
        chain: &[&BackupNode],
        last: Option<&Manifest>,
        policy: RetentionPolicy<'_>,
        now: Timestamp,
    ) -> Result<(ChainRetention, Option<u64>), Error> {
        let Some(last) = last else {
            let age = ChainAge { wall: Duration::MAX, monotonic: None };
            let keep_for = policy.period;
            return Ok((
                ChainRetention { start: age, end: age, keep_for, is_complete: false },
                None,
            ));
        };
        let age = |time, clock_ms| ChainAge {
            wall: wall_age(now, time),
            monotonic: policy.clock.map(|now| now.since(clock_ms)),
        };
        let end = age(last.time, last.clock().elapsed_ms);
        let mut keep_for = policy.period;
        let mut keep_chains = None;
        // Read the other manifests only until one keeps the chain.
        let mut backups = self.manifests(chain.iter().rev().copied());
        while policy.shortens != ShortenedBackups::All
            && end.covers(keep_for)
            && let Some(read) = backups.next().await
        {
            match read {
                Ok(backup) => {
                    keep_for = keep_for.max(policy.shortens.recorded_period(&backup));
                    keep_chains = keep_chains.max(backup.extension.keep_chains);
                }
                Err(ReadFailure::Damaged(_)) => {}
                Err(ReadFailure::Unreadable(error)) => return Err(error),
            }
        }
        let start = age(last.chain.began, last.clock().chain_began_ms);
        let is_complete = self.is_complete(last).await?;
        Ok((ChainRetention { start, end, keep_for, is_complete }, keep_chains))
    }

    /// Returns the files that no backup needs once the manifests of `expired` are deleted. These
    /// include the files of interrupted saves and prunes, if they precede all that the tip `own`
    /// keeps. A later one can belong to a running save.
    fn unused_files(&self, own: u64, expired: &BTreeSet<u64>) -> Vec<TargetFile> {
        let mut kept = self.tree.by_number();
        kept.retain(|node| !expired.contains(&node.id));
        let own_line = self.tree.line(own).into_iter().filter(|it| !expired.contains(&it.id));
        let own_start = own_line.map(|node| node.number).min().unwrap_or(0);
        let kept_chains = BTreeSet::from_iter(kept.iter().map(|node| node.chain));
        let kept_directories = BTreeSet::from_iter(kept.iter().map(|node| self.directory(node)));
        let is_unused = |file: &&TargetFile| match file.role {
            FileRole::Manifest { .. } => false,
            FileRole::ChainDirectory | FileRole::OpenMarker if kept_chains.contains(&file.id) => {
                false
            }
            // A hold separates the flat backups before it from those after it.
            FileRole::Hold if kept.first().is_some_and(|it| it.number < file.number) => false,
            _ if self.tree.get(file.id).is_some() => expired.contains(&file.id),
            // Closing a chain that is kept would cost its writer a full backup.
            _ => {
                file.number < own_start
                    && (file.directory().is_empty() || !kept_directories.contains(file.directory()))
            }
        };
        let mut unused = Vec::from_iter(self.files.values().flatten().filter(is_unused).cloned());
        unused.sort_by_key(|file| file.role == FileRole::ChainDirectory);
        unused
    }
}

fn wall_age(now: Timestamp, time: Timestamp) -> Duration {
    now.duration_since(time).try_into().unwrap_or_default()
}
