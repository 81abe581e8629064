//! The writers of a store, and what they need an operator for.

use proto::autopilotpb::BackupProblem;
use recovery::succession::{BackupProblemKind, ClusterPlacement, Provenance, has_second_writer};

use crate::catalog::Catalog;
use crate::error::Error;
use crate::manifest::Manifest;
use crate::store::BackupStore;

/// The last holds that are examined. Two writers add one with each backup.
const HOLDS_MAX: usize = 16;

/// The ends of the histories in a store.
#[derive(Clone, Debug, Default)]
pub struct StoreOverview {
    /// The last readable backup before each hold, and the newest one, oldest first.
    tips: Vec<Manifest>,
    /// The number of the last hold; 0 if there is none.
    last_hold: u64,
    /// The number of backups before it.
    held_count: usize,
    /// Whether two clusters have saved there.
    pub(crate) has_second_writer: bool,
    /// Why a writer may be missing from the tips.
    pub(crate) read_error: Option<String>,
}

/// Reads the ends of the histories in a store.
pub async fn overview(store: &BackupStore) -> Result<StoreOverview, Error> {
    StoreOverview::read(&Catalog::read(store).await?).await
}

/// A problem of a target with these recipients, with the command that solves it.
pub fn problem(
    reason: BackupProblemKind,
    evidence: Vec<String>,
    (target, recipients): (&str, &[String]),
) -> BackupProblem {
    let command = |verb| Vec::from(["backup", verb, target, "--new-cluster"].map(String::from));
    let arguments = match reason {
        // A release alone would not last if the other writer's backup is the newest.
        BackupProblemKind::Refused | BackupProblemKind::SecondWriter => {
            command("save").into_iter().chain(encryption_flags(recipients)).collect()
        }
        BackupProblemKind::Hold => command("prune"),
        BackupProblemKind::PruneFailed => Vec::new(),
    };
    let reason = reason.name().to_owned();
    proto::message!(BackupProblem { reason: reason, evidence: evidence, arguments: arguments })
}

/// The flags with which `etcdctl backup save` encrypts to these recipients.
pub fn encryption_flags(recipients: &[String]) -> impl Iterator<Item = String> {
    recipients.iter().map(|key| format!("--encrypt-to={key}"))
}

impl StoreOverview {
    /// The newest backup whose manifest is not damaged.
    pub fn newest(&self) -> Option<&Manifest> {
        self.tips.last()
    }

    /// The last backup before each hold, and the newest one, oldest first.
    pub fn tips(&self) -> &[Manifest] {
        &self.tips
    }

    /// Whether retention keeps a backup until an operator releases it.
    pub fn is_held(&self, backup: &Manifest) -> bool {
        backup.number < self.last_hold
    }

    /// What blocks retention. The command names this target and these recipients.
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

    /// Where a cluster runs, compared with the writers of the store.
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
                    // An old manifest must not stop new backups.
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

    /// A line for the last backup of each writer.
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

    /// Says how many writes of a backup the newest one lacks, if it is of another timeline.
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
