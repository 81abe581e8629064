//! Summarizes which clusters have saved to a backup store, and reports problems that need an
//! operator.
//!
//! A *hold* marks a backup whose predecessor may come from another cluster or history, and keeps
//! all earlier backups from being pruned. A *tip* is the last backup of a history: the one before a
//! hold, or the newest.

use proto::autopilotpb::BackupProblem;
use recovery::succession::{BackupProblemKind, ClusterPlacement, Provenance, has_second_writer};

use crate::catalog::Catalog;
use crate::error::Error;
use crate::manifest::Manifest;
use crate::store::BackupStore;

/// How many of the most recent holds are examined. Two competing clusters add a hold with every
/// backup.
const HOLDS_MAX: usize = 16;

/// The last backup of each history in a store, and the state of its holds.
#[derive(Clone, Debug, Default)]
pub struct StoreOverview {
    /// The last readable backup before each hold, and the newest one, oldest first.
    tips: Vec<Manifest>,
    /// The backup number of the last hold, or 0 if there is none.
    last_hold: u64,
    /// The number of backups before the last hold.
    held_count: usize,
    /// Whether two clusters have been saving to the store at the same time.
    pub(crate) has_second_writer: bool,
    /// The error that prevented a tip from being read, if any.
    pub(crate) read_error: Option<String>,
}

/// Reads the last backup of each history in a store.
pub async fn overview(store: &BackupStore) -> Result<StoreOverview, Error> {
    StoreOverview::read(&Catalog::read(store).await?).await
}

/// Builds a problem report, with the `etcdctl` arguments that resolve it for this target and these
/// encryption recipients.
pub fn problem(
    reason: BackupProblemKind,
    evidence: Vec<String>,
    (target, recipients): (&str, &[String]),
) -> BackupProblem {
    let command = |verb| Vec::from(["backup", verb, target, "--new-cluster"].map(String::from));
    let arguments = match reason {
        // Save a new backup, because merely releasing the holds would not last if the other
        // cluster's backup is the newest.
        BackupProblemKind::Refused | BackupProblemKind::SecondWriter => {
            command("save").into_iter().chain(encryption_flags(recipients)).collect()
        }
        BackupProblemKind::Hold => command("prune"),
        BackupProblemKind::PruneFailed => Vec::new(),
    };
    let reason = reason.name().to_owned();
    proto::message!(BackupProblem { reason: reason, evidence: evidence, arguments: arguments })
}

/// Returns the flags with which `etcdctl backup save` encrypts to these recipients.
pub fn encryption_flags(recipients: &[String]) -> impl Iterator<Item = String> {
    recipients.iter().map(|key| format!("--encrypt-to={key}"))
}

impl StoreOverview {
    /// Returns the newest backup whose manifest is not damaged.
    pub fn newest(&self) -> Option<&Manifest> {
        self.tips.last()
    }

    /// Returns the last backup before each hold, and the newest one, oldest first.
    pub fn tips(&self) -> &[Manifest] {
        &self.tips
    }

    /// Returns whether a hold keeps `backup` from being pruned until an operator releases it.
    pub fn is_held(&self, backup: &Manifest) -> bool {
        backup.number < self.last_hold
    }

    /// Returns the problem that blocks pruning, if any. Its suggested command uses `target` and
    /// `recipients`.
    pub fn problem(&self, target: &str, recipients: &[String]) -> Option<BackupProblem> {
        let reason = match self.held_count {
            0 => return None,
            _ if self.has_second_writer => BackupProblemKind::SecondWriter,
            _ => BackupProblemKind::Hold,
        };
        let mut evidence = self.describe_writers();
        evidence.extend(self.read_error.clone());
        evidence.push(format!(
            "retention keeps the backups before number {} ({}), which may have another history",
            self.last_hold, self.held_count
        ));
        Some(problem(reason, evidence, (target, recipients)))
    }

    /// Determines whether `cluster` runs at the addresses of a cluster that has saved to the store
    /// or restored from it.
    pub async fn placement(
        &self,
        store: &BackupStore,
        cluster: &Provenance,
    ) -> Result<ClusterPlacement, Error> {
        let reserved = store.reservations_of(&cluster.peer_urls).await?;
        let newest = self.newest().map_or(0, |newest| newest.number);
        Ok(cluster.placement(&writers(&self.tips), newest, &reserved))
    }

    pub(crate) async fn read(catalog: &Catalog<'_>) -> Result<Self, Error> {
        let (mut tips, mut read_error) =
            (Vec::from_iter(catalog.readable_before(u64::MAX).await?), None);
        for end in catalog.holds.iter().rev().take(HOLDS_MAX) {
            if tips.last().is_some_and(|later| later.number >= *end) {
                match catalog.readable_before(*end).await {
                    Ok(tip) => tips.extend(tip),
                    // An unreadable old manifest must not block new backups.
                    Err(error) => {
                        read_error = Some(format!("an earlier writer is unknown: {error}"))
                    }
                }
            }
        }
        tips.reverse();
        let last_hold = catalog.holds.last().copied().unwrap_or_default();
        let held_count = catalog.numbers.range(..last_hold).count();
        let has_second_writer = catalog.has_hold_after_copy() || has_second_writer(&writers(&tips));
        Ok(Self { tips, last_hold, held_count, has_second_writer, read_error })
    }

    /// Returns a line for the operator about the last backup of each writer.
    pub(crate) fn describe_writers(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for (index, tip) in self.tips.iter().enumerate() {
            let later = &self.tips[index + 1..];
            if later.iter().any(|it| it.provenance().shares_run(tip.provenance())) {
                continue;
            }
            let Manifest { number, time, revision, .. } = tip;
            let writer = tip.describe_writer();
            lines.push(format!("backup {number}: {time:.3}, revision {revision}, from {writer}"));
            lines.extend(self.describe_lost_writes(tip));
        }
        lines
    }

    /// Describes how many writes `tip` has that the newest backup lacks, if their timelines have
    /// forked.
    pub(crate) fn describe_lost_writes(&self, tip: &Manifest) -> Option<String> {
        let newest_timeline = self.newest()?.timeline();
        let lost = tip.timeline().writes_since_fork(newest_timeline, tip.revision);
        (newest_timeline.compare(tip.timeline()).is_fork() && lost > 0).then(|| {
            format!("backup {} is ahead, with writes that the newest lacks: {lost}", tip.number)
        })
    }
}

fn writers(tips: &[Manifest]) -> Vec<&Provenance> {
    tips.iter().map(Manifest::provenance).collect()
}
