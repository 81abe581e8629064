//! Resolves a restore point (the newest backup, a number, a revision or a time) to a backup and a
//! revision.
//!
//! Each history has its own timeline, which records where it forked. Each backup includes a time
//! map.
//!
//! To restore to a time, the last history that had started by then is selected, and the time is
//! looked up in that history's time map, as with `etcdctl get --time`. The backups' own timestamps
//! come from the hosts that saved them, so they are used only where no time map applies.
//!
//! A selection is exact, or it fails and names the [nearest](Error::nearest) point. A doubtful
//! backup is selected only by its number.

use std::collections::BTreeSet;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures_util::{StreamExt, TryStreamExt, stream};
use jiff::Timestamp;
use recovery::TimelineRelation;
use recovery::retention::select_by_time;
use recovery::times::{AmbiguityCause, AmbiguousTime, TimeMap};

use crate::catalog::{CONCURRENT_READS_MAX, Catalog};
use crate::error::{Error, ReadFailure};
use crate::manifest::{BackupKind, Manifest};
use crate::overview::StoreOverview;
use crate::point::RestorePoint;
use crate::store::BackupStore;

/// The limit on the candidates that an error lists. More would not fit on a screen.
const CANDIDATES_MAX: usize = 20;

/// The advice that precedes a list of candidate backups in an error. It mentions `backup restore`,
/// because the commands that only read from a backup store have no option for a number.
const SELECT_BY_NUMBER_HINT: &str =
    "select a backup by its number, as with `backup restore --number`";

/// The backup and the revision to which a [`RestorePoint`] resolves.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct BackupSelection {
    /// The newest backup that the restore needs.
    pub backup: Manifest,
    /// The revision to restore from it.
    pub revision: i64,
    /// Reasons why the result may not be what the user wants.
    pub warnings: Vec<String>,
    /// Whether the backup was selected by time, and a later backup starts another history.
    pub is_of_earlier_history: bool,
    /// The last backup before the requested time. It is set only if `backup` was saved after that
    /// time, and has different users or settings. A restore then takes the keys from `backup`, and
    /// everything else from this one.
    pub before_time: Option<Manifest>,
    /// Whether the requested time precedes the first backup of its history, so that the restored
    /// users and settings are from after that time.
    pub is_before_first_backup: bool,
}

/// A run of backups in which each continues the previous one, with their merged time map.
struct BackupHistory<'a> {
    /// The backups, oldest first. Never empty.
    backups: &'a [Manifest],
    time_map: TimeMap,
}

/// Resolves `point` to a backup and a revision.
pub async fn select(store: &BackupStore, point: RestorePoint) -> Result<BackupSelection, Error> {
    Catalog::read(store).await?.select(point).await
}

impl BackupSelection {
    /// Returns a restore point that selects the same keys, even after more backups are added.
    pub fn point(&self) -> RestorePoint {
        match self.revision == self.backup.revision {
            true => RestorePoint::Number(self.backup.number),
            false => RestorePoint::Revision(self.revision, Some(self.backup.number)),
        }
    }

    /// Fails with a reason to doubt this selection, unless `requested` has a backup number. Then
    /// the reason becomes a warning.
    fn doubt(&mut self, requested: RestorePoint, reason: String) -> Result<(), Error> {
        if requested.number().is_none() {
            return Err(Error::inexact(reason, self.point()));
        }
        self.warnings.push(reason);
        Ok(())
    }

    fn entire_backup(backup: Manifest) -> Self {
        Self {
            revision: backup.revision,
            backup,
            warnings: Vec::new(),
            is_of_earlier_history: false,
            before_time: None,
            is_before_first_backup: false,
        }
    }
}

impl Catalog<'_> {
    pub(crate) async fn select(&self, point: RestorePoint) -> Result<BackupSelection, Error> {
        // Check whether two clusters have saved to the store, unless the user gave a backup number.
        // A number already identifies one cluster's backup, and must work even if a later manifest
        // is unreadable.
        let overview = match point.number() {
            Some(_) => StoreOverview::default(),
            None => StoreOverview::read(self).await?,
        };
        if overview.has_second_writer {
            return Err(Error::new(format!(
                "two clusters have saved to {}; {SELECT_BY_NUMBER_HINT}:\n  {}",
                self.store.describe(""),
                overview.describe_writers().join("\n  ")
            )));
        }
        let found = match point {
            RestorePoint::Newest => self.newest().await?.map(BackupSelection::entire_backup),
            RestorePoint::Number(number) => {
                self.find(number).await?.map(BackupSelection::entire_backup)
            }
            RestorePoint::Revision(revision, last_number) => {
                self.find_by_revision(revision, last_number).await?
            }
            RestorePoint::Time(time, last_number) => self.find_by_time(time, last_number).await?,
        };
        let mut selection = found.ok_or_else(|| self.not_found(point))?;
        selection.warnings.extend(overview.earlier_history_warnings(selection.backup.number));
        selection.warnings.extend(overview.read_error);
        let number = selection.backup.number;
        match self.is_distrusted(&selection.backup).await {
            Ok(false) => {}
            Ok(true) => {
                let cause = "a member that was later found corrupt, or was repaired";
                selection.doubt(point, format!("backup {number} is from {cause}"))?;
            }
            Err(error) => selection
                .warnings
                .push(format!("cannot check whether a later backup reports corruption: {error}")),
        }
        Ok(selection)
    }

    fn not_found(&self, point: RestorePoint) -> Error {
        Error::new(format!("{} has no {point}", self.store.describe("")))
    }

    /// Returns whether a later backup records that this backup's member was corrupt. Fails only if
    /// the result depends on a manifest that could not be read.
    async fn is_distrusted(&self, backup: &Manifest) -> Result<bool, Error> {
        let later = self.numbers.range(backup.number + 1..).rev().copied();
        let mut later = self.manifests(later.filter(|_| backup.provenance().member != 0));
        let mut not_found = Ok(false);
        while let Some(read) = later.next().await {
            match read {
                Ok(later) if backup.is_distrusted_by(&later) => return Ok(true),
                Ok(_) => {}
                Err(error) => not_found = Err(error),
            }
        }
        not_found
    }

    /// Finds a backup that contains `revision`, searching backwards from backup `last_number` to
    /// the start of its history.
    async fn find_by_revision(
        &self,
        revision: i64,
        last_number: Option<u64>,
    ) -> Result<Option<BackupSelection>, Error> {
        let numbers = self.numbers.range(..=last_number.unwrap_or(u64::MAX));
        let mut backups = self.manifests(numbers.rev().copied());
        // Prefer the oldest backup that has the revision, because its users and leases are closest
        // to it.
        let mut found = None;
        let mut later = None::<Manifest>;
        while let Some(backup) = backups.try_next().await? {
            let is_other_history = later.replace(backup.clone()).is_some_and(|later| {
                !self.is_same_history(&backup, &later)
                    || found.is_some() && self.has_hold(later.number)
            });
            if is_other_history {
                break;
            }
            let is_search_done =
                backup.kind == BackupKind::NewHistory || backup.revision < revision;
            if (backup.oldest_revision..=backup.revision).contains(&revision)
                && (found.is_none() || self.is_complete(&backup).await?)
            {
                found = Some(backup);
            }
            if is_search_done {
                break;
            }
        }
        Ok(found
            .map(|backup| BackupSelection { revision, ..BackupSelection::entire_backup(backup) }))
    }

    /// Finds the backup and the revision for `time`, among the backups up to `last_number`.
    async fn find_by_time(
        &self,
        time: Timestamp,
        last_number: Option<u64>,
    ) -> Result<Option<BackupSelection>, Error> {
        if let Some(number) = last_number.filter(|number| !self.numbers.contains(number)) {
            return Err(self.not_found(RestorePoint::Number(number)));
        }
        let (backups, damaged) = self.manifests_up_to(last_number).await?;
        let mut histories = Vec::new();
        for backups in self.histories(&backups) {
            histories.push(BackupHistory { backups, time_map: merged_time_map(backups)? });
        }
        let Some(newest_index) = histories.len().checked_sub(1) else {
            return damaged.into_iter().next().map_or(Ok(None), |(_, error)| Err(error));
        };
        let index =
            if last_number.is_some() { newest_index } else { history_at(&histories, time)? };
        let is_skew_free = histories[index].drop_skewed_time_maps(time)?;
        let BackupHistory { backups: history, time_map } = &histories[index];
        let lookup = time_map.revision_of_date(time.as_second());
        let mut selection = match (history.iter().rfind(|candidate| candidate.time == time), lookup)
        {
            (Some(backup), _) => BackupSelection::entire_backup(backup.clone()),
            // The map can end within the second of `time`, and then lacks its later writes.
            (None, Ok(_))
                if time > histories[index].last().time
                    && time_map.revision_of_date(time.as_second() + 1).is_err() =>
            {
                self.select_between_backups(history, histories[index].last(), time)?
            }
            (None, Ok(revision)) => match before_history_error(&backups, time) {
                Some(error) if revision < history[0].oldest_revision => return Err(error),
                _ => self.find_by_mapped_revision(&histories[index], time, revision).await?,
            },
            (None, Err(ambiguous)) => {
                match histories[index].fallback_backup(time, &ambiguous, &backups, damaged)? {
                    Some(previous) => self.select_between_backups(history, previous, time)?,
                    None => return before_history_error(&backups, time).map_or(Ok(None), Err),
                }
            }
        };
        selection.is_of_earlier_history = index < newest_index;
        // The time map for the period after a backup is stored in the next backup, so
        // check the clocks of the source members of both.
        let sources = history
            .iter()
            .skip_while(|candidate| candidate.number < selection.backup.number)
            .take(2);
        if let Some(reason) = sources.filter(|_| !is_skew_free).find_map(describe_skew) {
            selection.doubt(RestorePoint::Time(time, last_number), reason)?;
        }
        Ok(Some(selection))
    }

    /// Finds a backup that contains `revision`. According to the time map, that revision was
    /// current at `time`, rounded down to a whole second.
    async fn find_by_mapped_revision(
        &self,
        history: &BackupHistory<'_>,
        time: Timestamp,
        revision: i64,
    ) -> Result<BackupSelection, Error> {
        // The time map has a resolution of one second. A backup that was saved just before `time`,
        // with a revision from that second, is more precise, and also has the users of that time.
        let next_second_revision =
            history.time_map.revision_of_date(time.as_second() + 1).unwrap_or(i64::MAX);
        let is_exact = |candidate: &&Manifest| {
            candidate.time < time && (revision..=next_second_revision).contains(&candidate.revision)
        };
        if let Some(backup) = history.backups.iter().rfind(is_exact) {
            return Ok(BackupSelection::entire_backup(backup.clone()));
        }
        let mut found = None;
        for backup in history.backups.iter().rev() {
            if (backup.oldest_revision..=backup.revision).contains(&revision)
                && (found.is_none() || self.is_complete(backup).await?)
            {
                found = Some(backup);
            }
        }
        let found = found.map(|backup| {
            let is_before =
                |candidate: &&Manifest| candidate.number < backup.number && candidate.time <= time;
            let before = history.backups.iter().rfind(is_before);
            let has_other_settings =
                |candidate: &&Manifest| !candidate.origin.has_same_settings(&backup.origin);
            BackupSelection {
                revision,
                before_time: before
                    .filter(|_| backup.time > time)
                    .filter(has_other_settings)
                    .cloned(),
                is_before_first_backup: backup.time > time && before.is_none(),
                ..BackupSelection::entire_backup(backup.clone())
            }
        });
        found.ok_or_else(|| {
            let index = history.backups.partition_point(|backup| backup.revision < revision);
            let reason =
                format!("revision {revision} was current at that time, but no backup has it");
            candidates_error(&reason, history.backups[index.saturating_sub(1)..].iter().take(2))
        })
    }

    /// Handles a time that no time map covers. `previous`, the last backup before that time, is
    /// exact only if the next backup of `history` has no further revision.
    fn select_between_backups(
        &self,
        history: &[Manifest],
        previous: &Manifest,
        requested: Timestamp,
    ) -> Result<BackupSelection, Error> {
        let Manifest { number, time, revision, .. } = previous;
        let reason = match history.iter().find(|backup| backup.number > *number) {
            Some(next) if next.revision == *revision => {
                return Ok(BackupSelection::entire_backup(previous.clone()));
            }
            Some(_) => "is between two backups that have no times of revisions",
            None if self.is_before_pruned_gap(*number) => "is in backups that have expired",
            None => "is after the last backup of its history",
        };
        Err(Error::inexact(
            format!(
                "{requested:.3} {reason}; backup {number} of {time:.3} has revision {revision}"
            ),
            RestorePoint::Number(*number),
        ))
    }

    /// Returns the intact manifests up to number `last_number`, and the numbers and errors of the
    /// damaged ones.
    async fn manifests_up_to(
        &self,
        last_number: Option<u64>,
    ) -> Result<(Vec<Manifest>, Vec<(u64, Error)>), Error> {
        let mut reads =
            stream::iter(self.numbers.range(..=last_number.unwrap_or(u64::MAX)).copied())
                .map(async |number| (number, self.manifest(number).await))
                .buffered(CONCURRENT_READS_MAX);
        let mut intact = Vec::new();
        let mut damaged = Vec::new();
        while let Some((number, read)) = reads.next().await {
            match read {
                Err(ReadFailure::Damaged(error)) => damaged.push((number, error)),
                read => intact.push(read?),
            }
        }
        Ok((intact, damaged))
    }

    fn histories<'a>(&self, backups: &'a [Manifest]) -> impl Iterator<Item = &'a [Manifest]> {
        backups.chunk_by(|earlier, later| self.is_same_history(earlier, later))
    }

    /// Returns whether two adjacent backups belong to the same history. Checking the kind is not
    /// enough, because the first backup of the later history may have been pruned.
    fn is_same_history(&self, earlier: &Manifest, later: &Manifest) -> bool {
        later.kind != BackupKind::NewHistory
            && !later.timeline().compare(earlier.timeline()).differs()
            && !self.is_before_pruned_gap(earlier.number)
    }
}

impl BackupHistory<'_> {
    fn first(&self) -> &Manifest {
        &self.backups[0]
    }

    fn last(&self) -> &Manifest {
        &self.backups[self.backups.len() - 1]
    }

    /// Drops the time maps of members with a skewed clock, provided that the remaining maps cover
    /// `time`. Returns whether they cover it.
    fn drop_skewed_time_maps(&mut self, time: Timestamp) -> Result<bool, Error> {
        let unskewed = self.backups.iter().filter(|it| it.extension.clock_ahead_s.is_none());
        let time_map = merged_time_map(unskewed)?;
        let covers_time = time_map.revision_of_date(time.as_second()).is_ok();
        if covers_time {
            self.time_map = time_map;
        }
        Ok(covers_time)
    }

    /// Handles a time that the time map could not resolve. If the time is outside the map, returns
    /// the last backup before it. Fails if the map is ambiguous at that time, or if a damaged
    /// manifest may cover it. `all_backups` lists the intact backups in the store.
    fn fallback_backup(
        &self,
        time: Timestamp,
        ambiguous: &AmbiguousTime,
        all_backups: &[Manifest],
        damaged: Vec<(u64, Error)>,
    ) -> Result<Option<&Manifest>, Error> {
        let previous = last_before(self.backups, time);
        let previous_number = previous.iter().flatten().next().map_or(0, |it| it.number);
        let next = all_backups.iter().find(|backup| backup.number > previous_number);
        let gap = previous_number..next.map_or(u64::MAX, |next| next.number);
        if let Some((_, error)) = damaged.into_iter().find(|it| gap.contains(&it.0)) {
            return Err(error);
        }
        match ambiguous.cause {
            AmbiguityCause::BeforeStart | AmbiguityCause::AfterEnd => previous,
            _ => Err(self.ambiguous_time_error(time, ambiguous)),
        }
    }

    /// Builds an error that suggests the revisions closest to an ambiguous time, and the backups
    /// near them.
    fn ambiguous_time_error(&self, time: Timestamp, ambiguous: &AmbiguousTime) -> Error {
        let AmbiguousTime { cause, nearest } = ambiguous;
        let revisions = Vec::from_iter(nearest.iter().map(|sample| {
            let time = Timestamp::from_second(sample.second)
                .expect("a time map contains only valid timestamps");
            format!("{} ({time})", sample.revision)
        }));
        let reason = format!(
            "{time:.0} {}; the nearest revisions are {}",
            cause.description(),
            revisions.join(" and ")
        );
        let positions = BTreeSet::from_iter(
            nearest
                .iter()
                .map(|it| self.backups.partition_point(|index| index.revision < it.revision)),
        );
        candidates_error(&reason, positions.into_iter().filter_map(|index| self.backups.get(index)))
    }

    /// Returns whether this history had started at `time`. `earlier` is the last backup of the
    /// previous history.
    ///
    /// A history has started once it has a backup, or a revision that the previous history lacks. A
    /// revision that both share does not count, because a force-started member may have been
    /// lagging.
    fn has_started(&self, earlier: &Manifest, time: Timestamp) -> bool {
        let timeline = self.first().timeline();
        let earlier_timeline = earlier.timeline();
        let last_shared_revision =
            timeline.fork_point(earlier_timeline).unwrap_or(0).min(earlier.revision);
        self.first().time <= time
            || timeline.compare(earlier_timeline).differs()
                && timeline.compare(earlier_timeline) != TimelineRelation::Ancestor
                && self
                    .time_map
                    .revision_of_date(time.as_second())
                    .is_ok_and(|revision| revision > last_shared_revision)
    }
}

/// Returns the index of the last history that had started at `time`.
///
/// Fails if another history may have been running at the same time. That is the case if an earlier
/// history saved a backup after `time`, or if the timeline of a started history reappears in a
/// later one.
fn history_at(histories: &[BackupHistory<'_>], time: Timestamp) -> Result<usize, Error> {
    let has_started =
        |index: &usize| histories[*index].has_started(histories[index - 1].last(), time);
    let index = (1..histories.len()).rfind(has_started).unwrap_or(0);
    let (started, later) = histories.split_at(index + 1);
    let resumes_timeline = |first_backup: &&Manifest| {
        started.iter().map(BackupHistory::last).any(|last_backup| {
            match first_backup.timeline().compare(last_backup.timeline()) {
                TimelineRelation::Same => last_backup.time < time,
                relation => relation == TimelineRelation::Ancestor,
            }
        })
    };
    let overlapping = started[..index]
        .iter()
        .map(BackupHistory::last)
        .find(|last_backup| last_backup.time > time);
    match overlapping.or(later.iter().map(BackupHistory::first).find(resumes_timeline)) {
        None => Ok(index),
        Some(conflicting) => {
            let reason = "the backups before and after that time have different histories";
            Err(candidates_error(reason, [started[index].last(), conflicting].into_iter()))
        }
    }
}

/// Returns the last backup of a history at or before `time`.
fn last_before(history: &[Manifest], time: Timestamp) -> Result<Option<&Manifest>, Error> {
    let times = Vec::from_iter(history.iter().map(|backup| backup.time));
    let found = select_by_time(&times, &time).map_err(|candidates| {
        let candidates = candidates.into_iter().map(|index| &history[index]);
        candidates_error(
            "the times of the backups are out of order, so a clock was wrong",
            candidates,
        )
    })?;
    Ok(found.map(|index| &history[index]))
}

/// Builds the error for a selected history that starts after `time`. It suggests the backups around
/// that time. Returns `None` if the store has no backup from `time` or earlier.
fn before_history_error(backups: &[Manifest], time: Timestamp) -> Option<Error> {
    let index = backups.iter().rposition(|backup| backup.time <= time)?;
    // List four backups. If two clusters save alternately, that includes one from each cluster
    // before the time, and one from each after it.
    let around = backups[index.saturating_sub(1)..].iter().take(4);
    Some(candidates_error("the history of that backup begins after that time", around))
}

fn describe_skew(backup: &Manifest) -> Option<String> {
    let ahead_s = backup.extension.clock_ahead_s?;
    let direction = if ahead_s > 0 { "ahead of" } else { "behind" };
    Some(format!(
        "times follow the clock of the member that backup {} is from, which was {}s {direction} \
         other machines",
        backup.number,
        ahead_s.unsigned_abs()
    ))
}

fn merged_time_map<'a>(history: impl IntoIterator<Item = &'a Manifest>) -> Result<TimeMap, Error> {
    let decode = |backup: &Manifest| match STANDARD.decode(&backup.extension.times) {
        Ok(bytes) => Ok(TimeMap::decode(&bytes)),
        Err(reason) => {
            Err(Error::new(format!("backup {} has invalid times: {reason}", backup.number)))
        }
    };
    Ok(TimeMap::join(&history.into_iter().map(decode).collect::<Result<Vec<_>, _>>()?))
}

/// Builds an error that tells the user to choose among these backups.
fn candidates_error<'a>(reason: &str, candidates: impl Iterator<Item = &'a Manifest>) -> Error {
    let lines = candidates.take(CANDIDATES_MAX).map(|backup| {
        let Manifest { number, time, oldest_revision, revision, .. } = backup;
        let revisions = format!("{oldest_revision} to {revision}");
        let writer = backup.describe_writer();
        format!("\n  backup {number}: {time:.3}, revisions {revisions}, from {writer}")
    });
    Error::new(format!(
        "{reason}; {SELECT_BY_NUMBER_HINT}, also for a revision:{}",
        String::from_iter(lines)
    ))
}
