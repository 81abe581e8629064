//! The backups of a store: their names, the choice of one, and retention.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use jiff::Timestamp;

use crate::bucket::Listed;
use crate::error::Error;
use crate::manifest::{BackupKind, Manifest};
use crate::store::Store;

/// Manifests that are requested at once. This hides most of the latency of a bucket.
const READS_MAX: usize = 16;

/// The state of the cluster to restore.
#[derive(Clone, Copy, Debug)]
pub enum RestorePoint {
    /// The newest backup.
    Newest,
    /// The backup with this number.
    Number(u64),
    /// Exactly this revision, in the history of the backup with this number, or of the newest one.
    Revision(i64, Option<u64>),
    /// The newest backup that was made at or before this time.
    Time(Timestamp),
}

/// Which chains to keep. A chain is kept if either field requires it, or if it is the newest.
#[derive(Clone, Copy, Debug)]
pub struct Retention {
    /// This many of the newest chains are kept.
    pub chains: u64,
    /// Every time within this period before the present remains restorable.
    pub period: Duration,
    /// Whether to delete backups even if it is unknown whether the later ones continue them.
    pub allow_new_cluster: bool,
}

/// The result of [`prune`].
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct Pruned {
    /// The number of deleted backups.
    pub deleted: usize,
    /// The number of backups that are kept only because a later one could not be compared with
    /// them.
    pub held: usize,
}

/// The manifests of all backups, oldest first. A damaged one does not hide the others.
pub async fn list(store: &Store) -> Result<Vec<Result<Manifest, Error>>, Error> {
    let catalog = Catalog::read(store).await?;
    Ok(catalog.each(catalog.numbers.iter().copied()).collect().await)
}

/// The newest backup, if there is any.
pub async fn newest(store: &Store) -> Result<Option<Manifest>, Error> {
    Catalog::read(store).await?.newest().await
}

/// The newest backup of which all files exist. Their content is not read.
pub async fn newest_complete(store: &Store) -> Result<Manifest, Error> {
    let catalog = Catalog::read(store).await?;
    let mut problem = None;
    for number in catalog.numbers.iter().rev() {
        match catalog.manifest(*number).await {
            Ok(backup) if catalog.is_complete(&backup) => return Ok(backup),
            Ok(_) => problem.get_or_insert(Error(format!("a file of backup {number} is missing"))),
            Err(error) => problem.get_or_insert(error),
        };
    }
    Err(problem.unwrap_or_else(|| Error("it contains no backup".to_owned())))
}

/// Deletes the chains that are not to be kept.
pub async fn prune(store: &Store, retention: Retention) -> Result<Pruned, Error> {
    let mut catalog = Catalog::read(store).await?;
    if retention.allow_new_cluster {
        while let Some(number) = catalog.holds.pop_first() {
            store.delete(&hold_name(number)).await?;
        }
    }
    let (mut kept_from, mut chains, mut newest) = (u64::MAX, 0, 0);
    loop {
        let Some(last) = catalog.numbers.range(..kept_from).next_back() else {
            return Ok(Pruned::default());
        };
        let last = catalog.manifest(*last).await?;
        kept_from = last.chain.first;
        // A chain that cannot be restored must not displace one that can.
        if catalog.is_complete(&last) {
            (chains, newest) = (chains + 1, newest.max(last.number));
            if chains >= retention.chains && age(last.chain.began) >= retention.period {
                break;
            }
        }
    }
    let expired = catalog.holds.last().map_or(0, |hold| kept_from.min(*hold))..kept_from;
    let pruned = Pruned {
        deleted: catalog.numbers.range(expired.clone()).count(),
        held: catalog.numbers.range(..expired.start).count(),
    };
    if pruned.deleted > 0 {
        // Only the content of the files shows that a backup remains that can be restored.
        for backup in catalog.chain(RestorePoint::Number(newest)).await? {
            store
                .fetch(&backup)
                .await
                .map_err(|error| Error(format!("nothing is deleted: {error}")))?;
        }
    }
    // In this order, all backups that remain after an interruption can be restored.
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

/// The names in a store at one time. Names that this crate does not create are left out.
pub(crate) struct Catalog<'a> {
    store: &'a Store,
    /// The backups that have a manifest.
    numbers: BTreeSet<u64>,
    /// The data files. Interrupted and concurrent attempts at a backup each have their own.
    files: BTreeMap<u64, Vec<String>>,
    /// The backups that could not be compared with the one before. All earlier ones are kept.
    holds: BTreeSet<u64>,
    /// The claims of attempts at a backup, each with the time at which it was written.
    claims: BTreeMap<u64, Vec<(i64, String)>>,
}

impl<'a> Catalog<'a> {
    pub(crate) async fn read(store: &'a Store) -> Result<Self, Error> {
        let (numbers, files, holds, claims) = Default::default();
        let mut catalog = Self { store, numbers, files, holds, claims };
        for Listed { name, written_s } in store.list().await? {
            if let Some(number) = number_of_data(&name) {
                catalog.files.entry(number).or_default().push(name);
            } else if let Some((number, ".claim")) = split_attempt(&name) {
                catalog.claims.entry(number).or_default().push((written_s, name));
            } else if let Some((number, ".json")) = split_number(&name) {
                catalog.numbers.insert(number);
            } else if let Some((number, ".hold")) = split_number(&name) {
                catalog.holds.insert(number);
            }
        }
        Ok(catalog)
    }

    pub(crate) fn next_number(&self) -> u64 {
        self.numbers.last().map_or(1, |last| last + 1)
    }

    pub(crate) fn files(&self, number: u64) -> &[String] {
        self.files.get(&number).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn claims(&self, number: u64) -> &[(i64, String)] {
        self.claims.get(&number).map_or(&[], Vec::as_slice)
    }

    /// Whether the manifest with the number of `backup` names its data.
    pub(crate) async fn contains(&self, backup: &Manifest) -> Result<bool, Error> {
        let stored = self.find(RestorePoint::Number(backup.number)).await?;
        Ok(stored.is_some_and(|stored| stored.file == backup.file))
    }

    pub(crate) fn is_held_at(&self, number: u64) -> bool {
        self.holds.contains(&number)
    }

    pub(crate) async fn newest(&self) -> Result<Option<Manifest>, Error> {
        self.each(self.numbers.last().copied()).try_next().await
    }

    /// Whether all files exist that are needed to restore `last`.
    pub(crate) fn is_complete(&self, last: &Manifest) -> bool {
        let exists = |number| self.numbers.contains(&number) && self.files.contains_key(&number);
        (last.chain.first..last.number).all(exists) && self.files(last.number).contains(&last.file)
    }

    /// The backups that are needed to restore a moment. The first one is full.
    pub(crate) async fn chain(&self, moment: RestorePoint) -> Result<Vec<Manifest>, Error> {
        let Some(last) = self.find(moment).await? else {
            return Err(Error(format!("{} has no {moment}", self.store.describe(""))));
        };
        let mut chain: Vec<_> = self.each(last.chain.first..last.number).try_collect().await?;
        chain.push(last);
        let mut previous = None;
        for backup in &chain {
            if backup.chain.previous_sha256.as_ref() != previous {
                let name = self.store.describe(&manifest_name(backup.number));
                return Err(Error(format!("{name} does not continue the backup before it")));
            }
            previous = Some(&backup.sha256);
        }
        Ok(chain)
    }

    async fn find(&self, moment: RestorePoint) -> Result<Option<Manifest>, Error> {
        let newest_first = |last: u64| self.each(self.numbers.range(..=last).rev().copied());
        let (revision, last) = match moment {
            RestorePoint::Newest => return self.newest().await,
            RestorePoint::Number(number) => {
                return self.each(self.numbers.get(&number).copied()).try_next().await;
            }
            RestorePoint::Time(time) => {
                let in_time = |backup: &Manifest| std::future::ready(backup.time <= time);
                return newest_first(u64::MAX).try_filter(in_time).try_next().await;
            }
            RestorePoint::Revision(revision, number) => (revision, number.unwrap_or(u64::MAX)),
        };
        let mut backups = newest_first(last);
        // The oldest backup with the revision has the users and leases that are closest to it.
        let mut found = None;
        while let Some(backup) = backups.try_next().await? {
            let is_last = backup.kind == BackupKind::NewHistory || backup.revision < revision;
            if (backup.oldest_revision..=backup.revision).contains(&revision)
                && (found.is_none() || self.is_complete(&backup))
            {
                found = Some(backup);
            }
            if is_last {
                break;
            }
        }
        Ok(found)
    }

    fn each(
        &self,
        numbers: impl IntoIterator<Item = u64>,
    ) -> impl Stream<Item = Result<Manifest, Error>> + Unpin {
        stream::iter(numbers).map(|number| self.manifest(number)).buffered(READS_MAX)
    }

    async fn manifest(&self, number: u64) -> Result<Manifest, Error> {
        let name = manifest_name(number);
        let invalid = |why| Error(format!("{}: {why}", self.store.describe(&name)));
        let backup = Manifest::decode(&self.store.read(&name).await?).map_err(invalid)?;
        if backup.number != number
            || backup.chain.first > number
            || number_of_data(&backup.file) != Some(number)
        {
            return Err(invalid(format!("it does not describe backup {number}")));
        }
        Ok(backup)
    }
}

impl fmt::Display for RestorePoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Newest => write!(f, "backup"),
            Self::Number(number) => write!(f, "backup {number}"),
            Self::Revision(revision, None) => {
                write!(f, "backup with revision {revision} in its newest history")
            }
            Self::Revision(revision, Some(number)) => {
                write!(f, "backup with revision {revision} up to backup {number}")
            }
            Self::Time(time) => write!(f, "backup from {time} or earlier"),
        }
    }
}

/// The age of a time in the future is zero.
pub(crate) fn age(time: Timestamp) -> Duration {
    Timestamp::now().duration_since(time).try_into().unwrap_or_default()
}

pub(crate) fn manifest_name(number: u64) -> String {
    format!("backup-{number:010}.json")
}

pub(crate) fn hold_name(number: u64) -> String {
    format!("backup-{number:010}.hold")
}

pub(crate) fn new_data_name(number: u64, kind: BackupKind) -> String {
    let extension = if kind == BackupKind::Changes { "changes" } else { "snapshot" };
    format!("backup-{number:010}-{:08x}.{extension}", fastrand::u32(..))
}

pub(crate) fn claim_name(backup: &Manifest) -> String {
    let stem = backup.file.split('.').next().unwrap_or_default();
    format!("{stem}.claim")
}

fn number_of_data(name: &str) -> Option<u64> {
    let (number, extension) = split_attempt(name)?;
    matches!(extension, ".changes" | ".snapshot").then_some(number)
}

/// The number and the extension of a name that has a random part.
fn split_attempt(name: &str) -> Option<(u64, &str)> {
    let (number, rest) = split_number(name)?;
    let (random, extension) = rest.strip_prefix('-')?.split_at_checked(8)?;
    let is_random = random.bytes().all(|digit| digit.is_ascii_hexdigit());
    is_random.then_some((number, extension))
}

fn split_number(name: &str) -> Option<(u64, &str)> {
    let (digits, rest) = name.strip_prefix("backup-")?.split_at_checked(10)?;
    Some((go::parse_uint(digits, go::Base::Ten).ok()?, rest))
}
