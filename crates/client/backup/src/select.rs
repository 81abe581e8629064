//! Resolves a restore point (the newest backup, a name, a revision or a time) to a backup and a
//! revision. `time_lookup.rs` does that for a time.
//!
//! A selection is exact, or it fails and names the [alternatives](Error::with_alternatives). A
//! doubtful backup is selected only by its name or number.

use std::collections::{BTreeSet, VecDeque};

use futures_util::TryStreamExt;
use recovery::tree::{BackupNode, TipState};

use crate::catalog::Catalog;
use crate::error::{Error, ReadFailure};
use crate::manifest::Manifest;
use crate::names::BackupName;
use crate::point::RestorePoint;

/// The limit on the alternatives that an error lists. More would not fit on a screen.
const ALTERNATIVES_MAX: usize = 20;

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
    /// Whether another line has replaced that of the backup.
    pub is_of_earlier_history: bool,
    /// The last backup before the requested time. It is set only if `backup` was saved after that
    /// time, and has different users or settings. A restore then takes the keys from `backup`, and
    /// everything else from this one.
    pub before_time: Option<Manifest>,
    /// Whether the requested time precedes the first backup of its line, so that the restored users
    /// and settings are from after that time.
    pub is_before_first_backup: bool,
}

impl BackupSelection {
    /// Returns a restore point that selects the same keys, even after more backups are added.
    pub fn point(&self) -> RestorePoint {
        match self.revision == self.backup.revision {
            true => RestorePoint::Backup(self.backup.name()),
            false => RestorePoint::Revision(self.revision, Some(self.backup.name())),
        }
    }

    /// Fails with a reason to doubt this selection, unless `requested` names a backup. Then the
    /// reason becomes a warning.
    pub(crate) fn doubt(&mut self, requested: RestorePoint, reason: String) -> Result<(), Error> {
        if requested.name().is_none() {
            return Err(Error::inexact(reason, self.point()));
        }
        self.warnings.push(reason);
        Ok(())
    }

    pub(crate) fn entire_backup(backup: Manifest) -> Self {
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
    /// Resolves `point` to a backup and a revision.
    pub async fn select(&self, point: RestorePoint) -> Result<BackupSelection, Error> {
        let last = self.last_backup(point).await?;
        let found = match point {
            RestorePoint::Newest | RestorePoint::Backup(_) => Some(self.select_entire(last).await?),
            RestorePoint::Revision(revision, _) => self.find_by_revision(last, revision).await?,
            RestorePoint::Time(time, name) => self.find_by_time(last, time, name).await?,
        };
        let Some(mut selection) = found else { return Err(self.not_in_line(point).await) };
        let Manifest { id, number, .. } = selection.backup;
        selection.is_of_earlier_history =
            !self.tips_in(TipState::Live).any(|tip| self.descends_from(tip, id))
                && self.tips_in(TipState::Live).next().is_some();
        match self.is_suspect(&selection.backup).await {
            Ok(false) => {}
            Ok(true) => {
                let cause = "a member that was later found corrupt, or was repaired";
                selection.doubt(point, format!("backup {number} has data from {cause}"))?;
            }
            Err(error) => {
                let reason = "cannot check whether a later backup reports corruption";
                selection.doubt(point, format!("{reason}: {error}"))?;
            }
        }
        Ok(selection)
    }

    /// Returns the backups among these that come from a member that a descendant reports as corrupt
    /// or repaired. `backups` must include the tips.
    #[must_use]
    pub fn suspects(&self, backups: &[&Manifest]) -> BTreeSet<BackupName> {
        let mut suspects = BTreeSet::new();
        for tip in self.tree.tips() {
            let Some(reporter) = backups.iter().find(|it| it.id == tip.id) else { continue };
            let line = BTreeSet::from_iter(self.tree.line(tip.id).iter().map(|node| node.id));
            let reported =
                backups.iter().filter(|it| line.contains(&it.id) && reporter.distrusts(it));
            suspects.extend(reported.map(|backup| backup.name()));
        }
        suspects
    }

    /// Returns the backup with which the search for `point` ends: the one that it names, or the
    /// newest of the only live line.
    async fn last_backup(&self, point: RestorePoint) -> Result<&BackupNode, Error> {
        let (candidates, reason) = match point.name() {
            Some(name) => {
                let named = self.tree.by_number().into_iter().filter(|node| name.matches(node));
                (named.collect(), format!("several backups with number {name}"))
            }
            None => (self.tree.restore_candidates(), "several tips".to_owned()),
        };
        match candidates[..] {
            [] => Err(self.not_found(point.name().map_or(point, RestorePoint::Backup))),
            [only] => Ok(only),
            _ => {
                let location = self.store.describe("");
                let mut error = Error::new(format!("{location} has {reason}; choose one"));
                for node in &candidates[candidates.len().saturating_sub(ALTERNATIVES_MAX)..] {
                    let alternative = point.up_to(BackupName::of(node));
                    error = error.or_else(self.describe(node).await, alternative);
                }
                Err(error)
            }
        }
    }

    fn not_found(&self, point: RestorePoint) -> Error {
        Error::new(format!("{} has no {point}", self.store.describe("")))
    }

    /// Returns the error for a point that its line lacks. It offers the lines that have a revision.
    async fn not_in_line(&self, point: RestorePoint) -> Error {
        let mut error = self.not_found(point);
        let RestorePoint::Revision(revision, None) = point else { return error };
        for tip in self.tree.tips().into_iter().rev().take(ALTERNATIVES_MAX) {
            if let Ok(Some(found)) = self.find_by_revision(tip, revision).await {
                error = error.or_else(found.backup.describe(), found.point());
            }
        }
        error
    }

    async fn select_entire(&self, node: &BackupNode) -> Result<BackupSelection, Error> {
        match self.manifest(node).await {
            Ok(backup) => Ok(BackupSelection::entire_backup(backup)),
            Err(ReadFailure::Unreadable(error)) => Err(error),
            Err(ReadFailure::Damaged(error)) => Err(match self.newest_in(node).await? {
                Some(it) => Error::inexact(error.to_string(), RestorePoint::Backup(it.name())),
                None => error,
            }),
        }
    }

    /// Returns whether a descendant of `backup` reports that a member was corrupt when it sent a
    /// part of the chain. Each manifest has all reports up to its time.
    async fn is_suspect(&self, backup: &Manifest) -> Result<bool, Error> {
        let tips = self.tree.tips().into_iter();
        for tip in tips.filter(|tip| tip.id != backup.id && self.descends_from(tip, backup.id)) {
            let reporter = self.newest_in(tip).await?;
            if let Some(reporter) = reporter.filter(|it| !it.provenance().corruptions.is_empty())
                && self.chain(backup).await?.iter().any(|part| reporter.distrusts(part))
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Finds a backup that contains `revision`, searching backwards from `last`.
    async fn find_by_revision(
        &self,
        last: &BackupNode,
        revision: i64,
    ) -> Result<Option<BackupSelection>, Error> {
        let mut backups = self.manifests(self.tree.line(last.id).into_iter().rev());
        let mut later = VecDeque::new();
        while let Some(backup) = backups.try_next().await?
            && backup.revision >= revision
            && later.front().is_none_or(|next: &Manifest| next.may_continue(&backup))
        {
            later.push_front(backup);
        }
        let later = later.make_contiguous();
        let found = self.position_of_revision(later, revision).await?;
        Ok(found.map(|position| BackupSelection {
            revision,
            ..BackupSelection::entire_backup(later[position].clone())
        }))
    }

    /// Returns the position of the oldest usable backup that has `revision`, because its users and
    /// leases are closest to it. Without one, the newest lets the restore name what is missing.
    pub(crate) async fn position_of_revision(
        &self,
        backups: &[Manifest],
        revision: i64,
    ) -> Result<Option<usize>, Error> {
        let mut found = None;
        for (position, backup) in backups.iter().enumerate() {
            if (backup.oldest_revision..=backup.revision).contains(&revision) {
                found = Some(position);
                if self.is_complete(backup).await? && self.store.decrypt_cas(backup).is_ok() {
                    break;
                }
            }
        }
        Ok(found)
    }
}

/// Builds an error that tells the user to choose among these backups.
pub(crate) fn choice_error<'a>(reason: &str, backups: impl Iterator<Item = &'a Manifest>) -> Error {
    backups.take(ALTERNATIVES_MAX).fold(Error::new(format!("{reason}; choose one")), |error, it| {
        error.or_else(it.describe(), RestorePoint::Backup(it.name()))
    })
}
