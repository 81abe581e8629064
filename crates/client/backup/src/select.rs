//! Chooses the backup and the revision that a restore uses.

use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures_util::{StreamExt, TryStreamExt, stream};
use jiff::Timestamp;
use recovery::TimelineRelation;
use recovery::retention::select_by_time;
use recovery::times::{Ambiguity, AmbiguousTime, TimeMap};

use crate::catalog::{Catalog, READS_MAX};
use crate::error::{Error, ReadFailure};
use crate::manifest::{BackupKind, Manifest};
use crate::overview::Overview;
use crate::store::Store;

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
    /// The state at this time, in the history of the backup with this number, or in any history.
    Time(Timestamp, Option<u64>),
}

/// What a [`RestorePoint`] selects.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Selection {
    /// The newest backup that is needed.
    pub backup: Manifest,
    /// The revision to restore from it.
    pub revision: i64,
    /// Why the result may not be what the user wants.
    pub warnings: Vec<String>,
    /// Whether a time has selected it, and a later backup starts another history.
    pub is_of_earlier_history: bool,
}

/// Finds the backup and the revision of a point.
pub async fn select(store: &Store, point: RestorePoint) -> Result<Selection, Error> {
    Catalog::read(store).await?.select(point).await
}

/// The map from time to revision of the newest history up to the backup `last`.
/// A damaged manifest leaves a gap.
pub async fn times(store: &Store, last: Option<u64>) -> Result<TimeMap, Error> {
    let catalog = Catalog::read(store).await?;
    let (backups, _) = catalog.manifests_up_to(last).await?;
    joined_times(catalog.histories(&backups).last().unwrap_or_default())
}

impl Selection {
    /// A point that selects the same, even if backups are added.
    pub fn point(&self) -> RestorePoint {
        match self.revision == self.backup.revision {
            true => RestorePoint::Number(self.backup.number),
            false => RestorePoint::Revision(self.revision, Some(self.backup.number)),
        }
    }

    fn whole(backup: Manifest) -> Self {
        Self {
            revision: backup.revision,
            backup,
            warnings: Vec::new(),
            is_of_earlier_history: false,
        }
    }
}

impl Catalog<'_> {
    pub(crate) async fn select(&self, point: RestorePoint) -> Result<Selection, Error> {
        // A number names its writer, and must work although a later manifest cannot be read.
        let overview = match point.number() {
            Some(_) => Overview::default(),
            None => Overview::read(self).await?,
        };
        if overview.has_second_writer {
            return Err(Error::new(format!(
                "two clusters have saved to {}; select a backup by its number:\n  {}",
                self.store.describe(""),
                overview.describe_writers().join("\n  ")
            )));
        }
        let found = match point {
            RestorePoint::Newest => self.newest().await?.map(Selection::whole),
            RestorePoint::Number(number) => self.find(number).await?.map(Selection::whole),
            RestorePoint::Revision(revision, last) => self.find_revision(revision, last).await?,
            RestorePoint::Time(time, last) => self.find_time(time, last).await?,
        };
        let missing = || Error::new(format!("{} has no {point}", self.store.describe("")));
        let mut selection = found.ok_or_else(missing)?;
        if matches!(point, RestorePoint::Newest) {
            let earlier = overview.tips().iter().rev().nth(1);
            selection.warnings.extend(earlier.and_then(|tip| overview.lead_of(tip)));
        }
        selection.warnings.extend(overview.unread);
        selection.warnings.extend(self.suspicion(&selection.backup).await);
        Ok(selection)
    }

    /// A warning if a later backup records that this one's member was corrupt.
    async fn suspicion(&self, backup: &Manifest) -> Option<String> {
        let later = self.numbers.range(backup.number + 1..).rev().copied();
        let mut later = self.each(later.filter(|_| backup.provenance().member != 0));
        let mut warning = None;
        while let Some(read) = later.next().await {
            match read {
                Ok(later) if backup.is_distrusted_by(&later) => {
                    return Some(format!(
                        "backup {} is from a member that was later found corrupt, or was repaired",
                        backup.number
                    ));
                }
                Ok(_) => {}
                Err(error) => warning = Some(format!("a later corruption may be unknown: {error}")),
            }
        }
        warning
    }

    async fn find_revision(
        &self,
        revision: i64,
        last: Option<u64>,
    ) -> Result<Option<Selection>, Error> {
        let numbers = self.numbers.range(..=last.unwrap_or(u64::MAX));
        let mut backups = self.each(numbers.rev().copied());
        // The oldest backup with the revision has the users and leases that are closest to it.
        let (mut found, mut later) = (None, None::<Manifest>);
        while let Some(backup) = backups.try_next().await? {
            let is_other_history = later.replace(backup.clone()).is_some_and(|later| {
                !self.is_one_history(&backup, &later)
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
        Ok(found.map(|backup| Selection { revision, ..Selection::whole(backup) }))
    }

    async fn find_time(
        &self,
        time: Timestamp,
        last: Option<u64>,
    ) -> Result<Option<Selection>, Error> {
        let (all, damage) = self.manifests_up_to(last).await?;
        let backups =
            if last.is_some() { self.histories(&all).last().unwrap_or_default() } else { &all };
        let times = Vec::from_iter(backups.iter().map(|backup| backup.time));
        let before = select_by_time(&times, &time).map_err(|candidates| {
            let candidates = candidates.into_iter().map(|at| &backups[at]);
            choice("the times of the backups are out of order, so a clock was wrong", candidates)
        })?;
        let (previous, next) =
            (before.map(|at| &backups[at]), backups.get(before.map_or(0, |at| at + 1)));
        let skipped = previous.map_or(0, |it| it.number)..next.map_or(u64::MAX, |it| it.number);
        if let Some((_, error)) = damage.into_iter().find(|(number, _)| skipped.contains(number)) {
            return Err(error);
        }
        let mut selection = match (previous, next) {
            (Some(previous), _) if previous.time == time => {
                Some(Selection::whole(previous.clone()))
            }
            (_, None) => self.approximate(previous, "there is no later backup")?,
            (_, Some(next)) => {
                if let Some(rivals) = before.and_then(|at| self.rivals(backups.split_at(at + 1))) {
                    let why = "the backups before and after that time have different histories";
                    return Err(choice(why, rivals.into_iter()));
                }
                let mut histories = self.histories(backups);
                let history = histories.find(|it| it[it.len() - 1].number >= next.number);
                self.find_between(time, previous, next, history.expect("it has a history")).await?
            }
        };
        if let (Some(selection), Some(newest)) = (&mut selection, self.histories(backups).last()) {
            selection.is_of_earlier_history = selection.backup.number < newest[0].number;
        }
        Ok(selection)
    }

    /// Finds a history after a time that may have run alongside one before it, and returns a backup
    /// of each. A restore or a force ends the earlier history, unless its timeline returns.
    fn rivals<'a>(
        &self,
        (before, after): (&'a [Manifest], &'a [Manifest]),
    ) -> Option<[&'a Manifest; 2]> {
        let (previous, next) = (before.last()?, after.first()?);
        let is_continued = self.is_one_history(previous, next);
        let ends = Vec::from_iter(self.histories(before).filter_map(<[_]>::last));
        let starts = self.histories(after).skip(is_continued.into()).map(|history| &history[0]);
        starts.map(|start| [previous, start]).find(|[_, start]| {
            ends.iter().any(|end| match start.timeline().compare(end.timeline()) {
                TimelineRelation::Same => !is_continued || end.number != previous.number,
                relation => relation == TimelineRelation::Ancestor,
            })
        })
    }

    /// Looks a time up that lies between two backups. `history` is the one that `next` belongs to.
    async fn find_between(
        &self,
        time: Timestamp,
        previous: Option<&Manifest>,
        next: &Manifest,
        history: &[Manifest],
    ) -> Result<Option<Selection>, Error> {
        let continued = previous.filter(|previous| self.is_one_history(previous, next));
        let unclear = |why: &str| choice(why, previous.into_iter().chain([next]));
        let revision = match (joined_times(history)?.revision_of_date(time.as_second()), continued)
        {
            (_, Some(previous)) if previous.revision == next.revision => previous.revision,
            (Ok(revision), _) => revision,
            (Err(AmbiguousTime { cause: Ambiguity::BeforeStart | Ambiguity::AfterEnd, .. }), _) => {
                return self
                    .approximate(previous, "the backups have no times for the later writes");
            }
            (Err(_), _) => {
                return Err(unclear("the revision at that time is unknown, or was compacted"));
            }
        };
        if let Some(previous) = continued.filter(|previous| revision <= previous.revision) {
            return Ok(Some(Selection::whole(previous.clone())));
        }
        // What a fork has inherited can be older than its parent's backup, or from another branch.
        let is_inherited =
            next.timeline().ancestors.first().is_some_and(|it| revision <= it.revision);
        let follows = |previous: &Manifest| {
            let shared = next.timeline().fork_point(previous.timeline());
            previous.revision < revision && Some(revision) <= shared
        };
        if continued.is_none() && is_inherited && previous.is_some_and(|it| !follows(it)) {
            return self.approximate(previous, "the next backup is of another timeline");
        }
        let found = self.find_revision(revision, history.last().map(|it| it.number)).await?;
        let why = format!("revision {revision} was current at that time, but no backup has it");
        found.map(Some).ok_or_else(|| unclear(&why))
    }

    /// Selects the last backup before a time, because no later state is known.
    fn approximate(
        &self,
        backup: Option<&Manifest>,
        why: &str,
    ) -> Result<Option<Selection>, Error> {
        let Some(backup @ Manifest { number, time, .. }) = backup else { return Ok(None) };
        if self.is_before_gap(*number) {
            return Err(Error::new(format!(
                "the backups of that time have expired, and backup {number} may be of another \
                 history; to restore it, select it by its number"
            )));
        }
        let warnings = vec![format!("using backup {number} of {time:.3}, because {why}")];
        Ok(Some(Selection { warnings, ..Selection::whole(backup.clone()) }))
    }

    /// The intact manifests up to a number, and the numbers and errors of the damaged ones.
    async fn manifests_up_to(
        &self,
        last: Option<u64>,
    ) -> Result<(Vec<Manifest>, Vec<(u64, Error)>), Error> {
        let mut all = stream::iter(self.numbers.range(..=last.unwrap_or(u64::MAX)).copied())
            .map(async |number| (number, self.manifest(number).await))
            .buffered(READS_MAX);
        let (mut intact, mut damage) = (Vec::new(), Vec::new());
        while let Some((number, read)) = all.next().await {
            match read {
                Err(ReadFailure::Damaged(error)) => damage.push((number, error)),
                read => intact.push(read?),
            }
        }
        Ok((intact, damage))
    }

    fn histories<'a>(&self, backups: &'a [Manifest]) -> impl Iterator<Item = &'a [Manifest]> {
        backups.chunk_by(|earlier, later| self.is_one_history(earlier, later))
    }

    /// Whether two adjacent backups have one history. Retention may have deleted the first backup
    /// of the later history.
    fn is_one_history(&self, earlier: &Manifest, later: &Manifest) -> bool {
        later.kind != BackupKind::NewHistory
            && !later.timeline().compare(earlier.timeline()).differs()
            && !self.is_before_gap(earlier.number)
    }
}

impl RestorePoint {
    fn number(self) -> Option<u64> {
        match self {
            Self::Newest => None,
            Self::Number(number) => Some(number),
            Self::Revision(_, number) | Self::Time(_, number) => number,
        }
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
            Self::Time(time, _) => write!(f, "backup from {time} or earlier"),
        }
    }
}

fn joined_times(history: &[Manifest]) -> Result<TimeMap, Error> {
    let decode = |backup: &Manifest| match STANDARD.decode(&backup.extension.times) {
        Ok(bytes) => Ok(TimeMap::decode(&bytes)),
        Err(why) => Err(Error::new(format!("backup {} has invalid times: {why}", backup.number))),
    };
    Ok(TimeMap::joined(&history.iter().map(decode).collect::<Result<Vec<_>, _>>()?))
}

/// An error that asks the user to choose among these backups.
fn choice<'a>(why: &str, candidates: impl Iterator<Item = &'a Manifest>) -> Error {
    let lines = candidates.take(CANDIDATES_MAX).map(|backup| {
        let Manifest { number, time, oldest_revision, revision, .. } = backup;
        format!("\n  backup {number}: {time:.3}, revisions {oldest_revision} to {revision}")
    });
    Error::new(format!("{why}; select a backup or a revision:{}", lines.collect::<String>()))
}
