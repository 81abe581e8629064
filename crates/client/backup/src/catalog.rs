//! The backups of a store: their names and sizes, and the choice of one.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use jiff::Timestamp;
use recovery::retention::select_by_time;
use recovery::times::TimeMap;

use crate::bucket::Listed;
use crate::error::{Error, ReadFailure};
use crate::manifest::{BackupKind, DecodeError, Manifest};
use crate::store::Store;

/// Manifests that are requested at once. This hides most of the latency of a bucket.
const READS_MAX: usize = 16;

/// The candidates that an error lists. More would not fit on a screen.
const CANDIDATES_MAX: usize = 20;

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

/// The manifests of all backups, oldest first. A damaged one does not hide the others.
pub async fn list(store: &Store) -> Result<Vec<Result<Manifest, Error>>, Error> {
    let catalog = Catalog::read(store).await?;
    Ok(catalog.each(catalog.numbers.iter().copied()).collect().await)
}

/// The newest backup, if there is any.
pub async fn newest(store: &Store) -> Result<Option<Manifest>, Error> {
    Catalog::read(store).await?.newest().await
}

/// The newest backup whose files all have the right size. Their content is not read.
pub async fn newest_complete(store: &Store) -> Result<Manifest, Error> {
    let catalog = Catalog::read(store).await?;
    let mut problem = None;
    for number in catalog.numbers.iter().rev() {
        match catalog.manifest(*number).await {
            Ok(backup) if catalog.is_complete(&backup).await? => return Ok(backup),
            Ok(_) => problem.get_or_insert(Error::new(format!(
                "a file of backup {number} is missing or damaged"
            ))),
            Err(error) => problem.get_or_insert(error.into()),
        };
    }
    Err(problem.unwrap_or_else(|| Error::new("it contains no backup".to_owned())))
}

/// The newest backup whose manifest is not damaged.
pub async fn newest_readable(store: &Store) -> Result<Option<Manifest>, Error> {
    Catalog::read(store).await?.readable_before(u64::MAX).await
}

/// The newest backup that a restore of this point uses.
pub async fn select(store: &Store, point: RestorePoint) -> Result<Manifest, Error> {
    Catalog::read(store).await?.select(point).await
}

/// The map from time to revision of the newest history up to the backup `last`.
/// A damaged manifest leaves a gap.
pub async fn times(store: &Store, last: Option<u64>) -> Result<TimeMap, Error> {
    let catalog = Catalog::read(store).await?;
    let mut all = stream::iter(catalog.numbers.range(..=last.unwrap_or(u64::MAX)))
        .map(|it| catalog.manifest(*it))
        .buffered(READS_MAX);
    let (mut slices, mut previous) = (Vec::new(), None::<Manifest>);
    while let Some(read) = all.next().await {
        let backup = match read {
            Err(ReadFailure::Damaged(_)) => continue,
            read => read?,
        };
        let is_other_history = previous.is_some_and(|previous| {
            previous.timeline().compare(backup.timeline()).differs()
                || catalog.is_before_gap(previous.number)
        });
        if is_other_history || backup.kind == BackupKind::NewHistory {
            slices.clear();
        }
        let invalid =
            |error| Error::new(format!("backup {} has invalid times: {error}", backup.number));
        slices.push(TimeMap::decode(&STANDARD.decode(&backup.extension.times).map_err(invalid)?));
        previous = Some(backup);
    }
    Ok(TimeMap::joined(&slices))
}

/// The names in a store at one time. Names that this crate does not create are left out.
pub(crate) struct Catalog<'a> {
    store: &'a Store,
    /// The backups that have a manifest.
    pub(crate) numbers: BTreeSet<u64>,
    /// The data files. Interrupted and concurrent attempts at a backup each have their own.
    pub(crate) files: BTreeMap<u64, Vec<String>>,
    /// The backups that could not be compared with the one before. All earlier ones are kept.
    pub(crate) holds: BTreeSet<u64>,
    /// The claims of attempts at a backup, each with the time at which it was written.
    pub(crate) claims: BTreeMap<u64, Vec<(i64, String)>>,
    /// The sizes of all files.
    sizes: BTreeMap<String, u64>,
}

impl<'a> Catalog<'a> {
    pub(crate) async fn read(store: &'a Store) -> Result<Self, Error> {
        let (numbers, files, holds, claims, sizes) = Default::default();
        let mut catalog = Self { store, numbers, files, holds, claims, sizes };
        for Listed { name, written_s, bytes } in store.list().await? {
            catalog.sizes.extend(bytes.map(|bytes| (name.clone(), bytes)));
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

    /// Whether a hold has kept this backup, and retention has deleted the next ones.
    fn is_before_gap(&self, number: u64) -> bool {
        let next = self.numbers.range(number + 1..).next();
        self.is_held_at(number + 1) && next.is_some_and(|next| *next > number + 1)
    }

    pub(crate) async fn newest(&self) -> Result<Option<Manifest>, Error> {
        self.each(self.numbers.last().copied()).try_next().await
    }

    /// The last backup below a number whose manifest is not damaged.
    pub(crate) async fn readable_before(&self, end: u64) -> Result<Option<Manifest>, Error> {
        for number in self.numbers.range(..end).rev() {
            match self.manifest(*number).await {
                Err(ReadFailure::Damaged(_)) => {}
                read => return Ok(Some(read?)),
            }
        }
        Ok(None)
    }

    /// Whether all files exist that are needed to restore `last`, and their sizes add up.
    pub(crate) async fn is_complete(&self, last: &Manifest) -> Result<bool, Error> {
        let (mut least, mut most) = (0_u64, 0_u64);
        for number in last.chain.first..=last.number {
            let is_empty = self.sizes.get(&manifest_name(number)) == Some(&0);
            if !self.numbers.contains(&number) || self.files(number).is_empty() || is_empty {
                return Ok(false);
            }
            // An interrupted attempt leaves a second file, and an unknown size is no damage.
            let sizes = || self.files(number).iter().map(|name| self.sizes.get(name).copied());
            least = least.saturating_add(sizes().min().flatten().unwrap_or(0));
            most = most.saturating_add(sizes().map(|it| it.unwrap_or(u64::MAX)).fold(0, u64::max));
        }
        let snapshot_bytes = match last.encryption {
            None => last.chain.snapshot_bytes,
            // The chain records the snapshot's size before its encryption.
            Some(_) => match self.manifest(last.chain.first).await {
                Err(ReadFailure::Damaged(_)) => return Ok(false),
                first => first?.bytes,
            },
        };
        let expected = snapshot_bytes.saturating_add(last.chain.changes_bytes);
        Ok((least..=most).contains(&expected) && self.files(last.number).contains(&last.file))
    }

    async fn select(&self, point: RestorePoint) -> Result<Manifest, Error> {
        let missing = || Error::new(format!("{} has no {point}", self.store.describe("")));
        self.find(point).await?.ok_or_else(missing)
    }

    /// The backups that are needed to restore a moment. The first one is full.
    pub(crate) async fn chain(&self, moment: RestorePoint) -> Result<Vec<Manifest>, Error> {
        let last = self.select(moment).await?;
        let mut chain: Vec<_> = self.each(last.chain.first..last.number).try_collect().await?;
        chain.push(last);
        let mut previous = None;
        for backup in &chain {
            if backup.chain.previous_sha256.as_ref() != previous {
                let name = self.store.describe(&manifest_name(backup.number));
                return Err(Error::new(format!("{name} does not continue the backup before it")));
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
            RestorePoint::Time(time) => return self.find_by_time(time).await,
            RestorePoint::Revision(revision, number) => (revision, number.unwrap_or(u64::MAX)),
        };
        let mut backups = newest_first(last);
        // The oldest backup with the revision has the users and leases that are closest to it.
        let (mut found, mut later) = (None, None::<Manifest>);
        while let Some(backup) = backups.try_next().await? {
            // Retention may have deleted the first backup of the newer history.
            let is_other_history = later.replace(backup.clone()).is_some_and(|later| {
                later.timeline().compare(backup.timeline()).differs()
                    || self.is_before_gap(backup.number)
                    || found.is_some() && self.is_held_at(later.number)
            });
            if is_other_history {
                break;
            }
            let is_last = backup.kind == BackupKind::NewHistory || backup.revision < revision;
            if (backup.oldest_revision..=backup.revision).contains(&revision)
                && (found.is_none() || self.is_complete(&backup).await?)
            {
                found = Some(backup);
            }
            if is_last {
                break;
            }
        }
        Ok(found)
    }

    async fn find_by_time(&self, time: Timestamp) -> Result<Option<Manifest>, Error> {
        let (mut backups, mut all) = (Vec::new(), self.each(self.numbers.iter().copied()));
        // An unreadable manifest matters only if no later backup is early enough.
        let mut failure = None;
        while let Some(read) = all.next().await {
            match read {
                Ok(backup) => {
                    failure = failure.filter(|_| backup.time > time);
                    backups.push(backup);
                }
                Err(error) => failure = Some(error),
            }
        }
        failure.map_or(Ok(()), Err)?;
        match select_by_time(&Vec::from_iter(backups.iter().map(|backup| backup.time)), &time) {
            Ok(Some(at)) if self.is_before_gap(backups[at].number) => Err(Error::new(format!(
                "the backups of that time have expired, and backup {} may be of another history; \
                 to restore it, select it by its number",
                backups[at].number
            ))),
            Ok(found) => Ok(found.map(|at| backups.swap_remove(at))),
            Err(candidates) => {
                let lines = candidates.iter().take(CANDIDATES_MAX).map(|at| {
                    let Manifest { number, time, revision, .. } = &backups[*at];
                    format!("\n  backup {number}: {time:.3}, revision {revision}")
                });
                Err(Error::new(format!(
                    "the times of the backups are out of order, so a clock was wrong; select one \
                     by its number or revision:{}",
                    lines.collect::<String>()
                )))
            }
        }
    }

    fn each(
        &self,
        numbers: impl IntoIterator<Item = u64>,
    ) -> impl Stream<Item = Result<Manifest, Error>> + Unpin {
        stream::iter(numbers).map(|number| self.manifest(number)).buffered(READS_MAX).err_into()
    }

    pub(crate) async fn manifest(&self, number: u64) -> Result<Manifest, ReadFailure> {
        let name = manifest_name(number);
        let invalid = |why| Error::new(format!("{}: {why}", self.store.describe(&name)));
        let backup = Manifest::decode(&self.store.read(&name).await?).map_err(|why| match why {
            DecodeError::Format(_) => ReadFailure::Unreadable(invalid(why.to_string())),
            _ => ReadFailure::Damaged(invalid(why.to_string())),
        })?;
        if backup.number != number
            || backup.chain.first > number
            || number_of_data(&backup.file) != Some(number)
        {
            let error = invalid(format!("it does not describe backup {number}"));
            return Err(ReadFailure::Damaged(error));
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
                write!(f, "backup with revision {revision} in its newest history; add a number")
            }
            Self::Revision(revision, Some(number)) => {
                write!(f, "backup with revision {revision} up to backup {number}")
            }
            Self::Time(time) => write!(f, "backup from {time} or earlier"),
        }
    }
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
