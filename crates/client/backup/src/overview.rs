//! Summarizes which clusters have saved to a backup store, and reports problems that need an
//! operator.
//!
//! A *writer* is a cluster that saves backups to the store. A *tip* is the last backup of a
//! history: the one before a hold, or the newest.

use proto::autopilotpb::BackupProblem;
use recovery::TimelineRelation;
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

/// Builds a problem report. It includes the `etcdctl` arguments that resolve the problem, for the
/// store at `target` and the encryption keys in `recipients`.
pub fn problem(
    reason: BackupProblemKind,
    evidence: Vec<String>,
    (target, recipients): (&str, &[String]),
) -> BackupProblem {
    let command = |verb| Vec::from(["backup", verb, target, "--new-cluster"].map(String::from));
    let arguments = match reason {
        // Suggest saving a new backup. Releasing the holds is not enough: if the newest backup is
        // the other cluster's, the problem would return with the next backup.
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

    /// Determines whether `cluster` shares a peer URL with an earlier writer, or has reserved this
    /// store as its backup target when it was restored from it.
    pub async fn placement(
        &self,
        store: &BackupStore,
        cluster: &Provenance,
    ) -> Result<ClusterPlacement, Error> {
        let restore_reservations = store.reservations_of(&cluster.peer_urls).await?;
        let newest = self.newest().map_or(0, |newest| newest.number);
        let placement = cluster.placement(&provenances(&self.tips), newest, &restore_reservations);
        // A copy can continue a chain, whose tip then has only the copy's addresses. Reading every
        // manifest is slow, so do that only for a fork that would otherwise be refused.
        let is_fork = |newest: &Manifest| {
            let relation = cluster.timeline.compare(newest.timeline());
            matches!(relation, TimelineRelation::Descendant | TimelineRelation::Diverged)
        };
        if placement == ClusterPlacement::Elsewhere
            && self.newest().is_some_and(is_fork)
            && Catalog::read(store).await?.lists_address_of(cluster).await?
        {
            return Ok(ClusterPlacement::KnownWriter);
        }
        Ok(placement)
    }

    pub(crate) async fn read(catalog: &Catalog<'_>) -> Result<Self, Error> {
        let mut tips = Vec::from_iter(catalog.last_intact_before(u64::MAX).await?);
        let mut read_error = None;
        for hold in catalog.holds.iter().rev().take(HOLDS_MAX) {
            if tips.last().is_some_and(|later| later.number >= *hold) {
                match catalog.last_intact_before(*hold).await {
                    Ok(tip) => {
                        let last = catalog.numbers.range(..*hold).next_back();
                        if let Some(last) =
                            last.filter(|_| last != tip.as_ref().map(|it| &it.number))
                        {
                            let reason = format!("the manifest of backup {last} is damaged");
                            read_error = Some(format!("an earlier writer is unknown: {reason}"));
                        }
                        tips.extend(tip);
                    }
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
        let has_second_writer =
            catalog.has_hold_after_copy() || has_second_writer(&provenances(&tips));
        Ok(Self { tips, last_hold, held_count, has_second_writer, read_error })
    }

    /// Returns a line for the operator about the last backup of each writer. A tip is omitted if a
    /// later one comes from the same member process.
    pub(crate) fn describe_writers(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for (index, tip) in self.tips.iter().enumerate() {
            let later = &self.tips[index + 1..];
            if later.iter().any(|later_tip| later_tip.provenance().shares_run(tip.provenance())) {
                continue;
            }
            let Manifest { number, time, revision, .. } = tip;
            let writer = tip.describe_writer();
            lines.push(format!("backup {number}: {time:.3}, revision {revision}, from {writer}"));
            lines.extend(self.describe_lost_writes(tip));
        }
        lines
    }

    /// Returns a warning for each history that ends before backup `selected`. A higher revision
    /// does not prove that a later backup has its writes, because an old copy of the cluster can
    /// overtake the original.
    pub(crate) fn earlier_history_warnings(&self, selected: u64) -> impl Iterator<Item = String> {
        self.tips.iter().filter(move |tip| tip.number < selected).map(|tip| {
            self.describe_lost_writes(tip).unwrap_or_else(|| {
                let Manifest { number, time, revision, .. } = tip;
                format!(
                    "backup {number} ({time:.3}, revision {revision}) ends an earlier history, \
                     which may have writes that the newest backup lacks"
                )
            })
        })
    }

    /// Describes how many writes are in `tip` but not in the newest backup. Returns `None` if none
    /// are known. They are known if the timeline has forked, because a cluster was restored or
    /// force-started, or if the revision has gone back, as with an old copy of the data.
    fn describe_lost_writes(&self, tip: &Manifest) -> Option<String> {
        let newest = self.newest()?;
        let count = match newest.timeline().compare(tip.timeline()) {
            TimelineRelation::Same => u64::try_from(tip.revision - newest.revision).ok()?,
            relation if relation.is_fork() => {
                tip.timeline().writes_since_fork(newest.timeline(), tip.revision)?
            }
            _ => return None,
        };
        let number = tip.number;
        (count > 0).then(|| {
            format!("backup {number} is ahead, with writes that the newest lacks: at least {count}")
        })
    }
}

fn provenances(tips: &[Manifest]) -> Vec<&Provenance> {
    tips.iter().map(Manifest::provenance).collect()
}
