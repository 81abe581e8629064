//! Resolves a time to a backup and a revision.
//!
//! Each backup has a part of its member's time map, so a time is looked up in the joined map of a
//! line, as with `etcdctl get --time`. The backups' own timestamps come from the hosts that saved
//! them, so they are used only where no time map applies.

use std::collections::BTreeSet;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures_util::StreamExt;
use jiff::Timestamp;
use recovery::retention::select_by_time;
use recovery::times::{AmbiguityCause, AmbiguousTime, TimeMap};
use recovery::tree::{BackupNode, TipState};

use crate::catalog::Catalog;
use crate::error::{Error, ReadFailure};
use crate::manifest::Manifest;
use crate::names::BackupName;
use crate::point::RestorePoint;
use crate::select::{BackupSelection, choice_error};

/// A run of backups in which each continues the previous one.
#[derive(Default)]
struct BackupHistory {
    /// The intact backups, oldest first.
    backups: Vec<Manifest>,
    /// The errors of the damaged manifests, each with the number of intact backups before it.
    damaged: Vec<(usize, String)>,
}

impl Catalog<'_> {
    /// Finds the state at `time` in the line of `last`. Unless the user has given that backup's
    /// `name`, fails if another line has a different state for that time.
    pub(crate) async fn find_by_time(
        &self,
        last: &BackupNode,
        time: Timestamp,
        name: Option<BackupName>,
    ) -> Result<Option<BackupSelection>, Error> {
        let point = RestorePoint::Time(time, name);
        let mut replaced = self.histories(last).await?;
        let current = replaced.pop().expect("a line has at least one history");
        let found = self.find_in_history(&current, time, point).await;
        if name.is_some() {
            return found;
        }
        let mut tips = self.tree.tips();
        // A released line, such as an archive, is only a fallback.
        let is_found = matches!(found, Ok(Some(_)));
        tips.retain(|tip| !is_found || self.tree.state(tip.id) != TipState::Released);
        for tip in tips.into_iter().filter(|tip| !self.descends_from(tip, last.id)) {
            replaced.extend(self.histories(tip).await?);
        }
        let mut points = Vec::from_iter(found.iter().flatten().map(BackupSelection::point));
        let mut others = Vec::new();
        for history in &replaced {
            // A line in which the lookup fails is no alternative.
            if let Ok(Some(other)) = self.find_in_history(history, time, point).await
                && !points.contains(&other.point())
            {
                points.push(other.point());
                others.push(history);
            }
        }
        if others.is_empty() {
            return found;
        }
        let mut error = match &found {
            Ok(None) => {
                Error::new(format!("the live line has no backup from {time:.3} or earlier"))
            }
            Ok(_) => Error::new(format!("several lines of backups have {time:.3}; choose one")),
            Err(error) => error.clone(),
        };
        // An earlier backup than the last may end before the time.
        let lines = others.into_iter().chain(found.iter().flatten().map(|_| &current));
        for last in lines.filter_map(|history| history.backups.last()) {
            error = error.or_else(last.describe(), point.up_to(last.name()));
        }
        Err(error)
    }

    /// Reads the line of `last`. It has more than one history only if it has flat backups.
    async fn histories(&self, last: &BackupNode) -> Result<Vec<BackupHistory>, Error> {
        let mut histories = Vec::new();
        let mut history = BackupHistory::default();
        let mut reads = self.manifests(self.tree.line(last.id));
        while let Some(read) = reads.next().await {
            match read {
                Ok(backup) => {
                    if history.backups.last().is_some_and(|it| !backup.may_continue(it)) {
                        histories.push(std::mem::take(&mut history));
                    }
                    history.backups.push(backup);
                }
                Err(ReadFailure::Damaged(error)) => {
                    history.damaged.push((history.backups.len(), error.to_string()));
                }
                Err(ReadFailure::Unreadable(error)) => return Err(error),
            }
        }
        histories.push(history);
        Ok(histories)
    }

    /// Finds the state at `time` in one history. Returns `None` if the history begins later.
    async fn find_in_history(
        &self,
        history: &BackupHistory,
        time: Timestamp,
        requested: RestorePoint,
    ) -> Result<Option<BackupSelection>, Error> {
        let backups = &history.backups[..];
        let second = time.as_second();
        // Prefer the time maps of the members whose clocks are right.
        let unskewed = backups.iter().filter(|it| it.extension.clock_ahead_s.is_none());
        let mut time_map = joined_time_map(unskewed)?;
        let is_skew_free = time_map.revision_of_date(second).is_ok();
        if !is_skew_free {
            time_map = joined_time_map(backups)?;
        }
        let next_revision = time_map.revision_of_date(second + 1).ok();
        let saved_then = backups.iter().rfind(|backup| backup.time == time);
        let mut selection = match (saved_then, time_map.revision_of_date(second)) {
            (Some(backup), _) => BackupSelection::entire_backup(backup.clone()),
            // The map can end within the second of `time`, and then lacks its later writes.
            (None, Ok(_))
                if next_revision.is_none() && backups.last().is_some_and(|it| it.time < time) =>
            {
                history.select_after(backups.len() - 1, time)?
            }
            (None, Ok(revision)) => {
                let revisions = (revision, next_revision.unwrap_or(i64::MAX));
                let found = self.find_mapped_revision(backups, time, revisions).await?;
                let Some(found) = found else { return Ok(None) };
                found
            }
            (None, Err(ambiguous)) => match history.last_before(time, &ambiguous)? {
                Some(position) => history.select_after(position, time)?,
                None => return Ok(None),
            },
        };
        // The time map for the period after a backup is stored in the next backup, so check the
        // clocks of the source members of both.
        let sources = backups.iter().skip_while(|it| it.id != selection.backup.id).take(2);
        if let Some(reason) = sources.filter(|_| !is_skew_free).find_map(describe_skew) {
            selection.doubt(requested, reason)?;
        }
        Ok(Some(selection))
    }

    /// Finds a backup for `time`. According to the time map, `revision` was current at the start of
    /// that second, and `next_revision` at its end. Returns `None` if all backups are later.
    async fn find_mapped_revision(
        &self,
        backups: &[Manifest],
        time: Timestamp,
        (revision, next_revision): (i64, i64),
    ) -> Result<Option<BackupSelection>, Error> {
        // A backup that was saved just before `time`, with a revision from that second, is more
        // precise, and also has the users of that time.
        let is_exact =
            |it: &&Manifest| it.time < time && (revision..=next_revision).contains(&it.revision);
        if let Some(backup) = backups.iter().rfind(is_exact) {
            return Ok(Some(BackupSelection::entire_backup(backup.clone())));
        }
        let Some(position) = self.position_of_revision(backups, revision).await? else {
            let Some(before) = backups.iter().rposition(|it| it.revision < revision) else {
                return Ok(None);
            };
            let reason =
                format!("revision {revision} was current at that time, but no backup has it");
            return Err(choice_error(&reason, backups[before..].iter().take(2)));
        };
        let backup = &backups[position];
        let before = backups[..position].iter().rfind(|it| it.time <= time);
        let has_other_settings = |it: &&Manifest| !it.origin.has_same_settings(&backup.origin);
        Ok(Some(BackupSelection {
            revision,
            before_time: before.filter(|_| backup.time > time).filter(has_other_settings).cloned(),
            is_before_first_backup: backup.time > time && before.is_none(),
            ..BackupSelection::entire_backup(backup.clone())
        }))
    }
}

impl BackupHistory {
    /// Handles a time that no time map covers. The last backup before it, at `position`, is exact
    /// only if the next backup has no further revision.
    fn select_after(&self, position: usize, asked: Timestamp) -> Result<BackupSelection, Error> {
        let previous = &self.backups[position];
        let Manifest { number, time, revision, .. } = previous;
        let reason = match self.backups.get(position + 1) {
            Some(next) if next.revision == *revision => {
                return Ok(BackupSelection::entire_backup(previous.clone()));
            }
            Some(_) => "is between two backups that have no times of revisions",
            None => "is after the last backup",
        };
        Err(Error::inexact(
            format!("{asked:.3} {reason}; backup {number} of {time:.3} has revision {revision}"),
            RestorePoint::Backup(previous.name()),
        ))
    }

    /// Handles a time that the time map could not resolve. If the time is outside the map, returns
    /// the position of the last backup before it. Fails if the map is ambiguous at that time, or if
    /// a damaged manifest may cover it.
    fn last_before(
        &self,
        time: Timestamp,
        ambiguous: &AmbiguousTime,
    ) -> Result<Option<usize>, Error> {
        let times = Vec::from_iter(self.backups.iter().map(|backup| backup.time));
        let previous = select_by_time(&times, &time);
        let count_before = previous.iter().flatten().next().map_or(0, |position| position + 1);
        if let Some((_, error)) = self.damaged.iter().find(|it| it.0 == count_before) {
            return Err(Error::new(error.clone()));
        }
        match ambiguous.cause {
            AmbiguityCause::BeforeStart | AmbiguityCause::AfterEnd => previous.map_err(|jumps| {
                choice_error(
                    "the times of the backups are out of order, so a clock was wrong",
                    jumps.into_iter().map(|position| &self.backups[position]),
                )
            }),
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
        let position_of = |revision| self.backups.partition_point(|it| it.revision < revision);
        let positions = BTreeSet::from_iter(nearest.iter().map(|it| position_of(it.revision)));
        choice_error(&reason, positions.into_iter().filter_map(|it| self.backups.get(it)))
    }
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

fn joined_time_map<'a>(history: impl IntoIterator<Item = &'a Manifest>) -> Result<TimeMap, Error> {
    let decode = |backup: &Manifest| match STANDARD.decode(&backup.extension.times) {
        Ok(bytes) => Ok(TimeMap::decode(&bytes)),
        Err(reason) => {
            Err(Error::new(format!("backup {} has invalid times: {reason}", backup.number)))
        }
    };
    Ok(TimeMap::join(&history.into_iter().map(decode).collect::<Result<Vec<_>, _>>()?))
}
