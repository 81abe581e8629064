//! The writers of a store, and what they need an operator for.

use proto::autopilotpb::BackupProblem;
use recovery::succession::{Placement, Provenance, has_second_writer};

use crate::catalog::Catalog;
use crate::error::Error;
use crate::manifest::Manifest;
use crate::store::Store;

/// The last holds that are examined. Two writers add one with each backup.
const HOLDS_MAX: usize = 16;

/// The ends of the histories in a store.
#[derive(Clone, Debug, Default)]
pub struct Overview {
    /// The last readable backup before each hold, and the newest one, oldest first.
    tips: Vec<Manifest>,
    /// The number of the last hold; 0 if there is none.
    last_hold: u64,
    /// The number of backups before it.
    held: usize,
}

/// Why backups or their retention need an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProblemReason {
    /// The target has the backups of another cluster.
    Refused,
    /// Two clusters have taken turns.
    SecondWriter,
    /// Retention keeps the backups of an earlier history.
    Hold,
    /// Expired backups could not be deleted.
    PruneFailed,
}

/// Reads the ends of the histories in a store.
pub async fn overview(store: &Store) -> Result<Overview, Error> {
    Overview::read(&Catalog::read(store).await?).await
}

impl Overview {
    /// The newest backup whose manifest is not damaged.
    pub fn newest(&self) -> Option<&Manifest> {
        self.tips.last()
    }

    /// The last backup of each history, oldest first.
    pub fn tips(&self) -> &[Manifest] {
        &self.tips
    }

    /// Whether retention keeps a backup until an operator releases it.
    pub fn is_held(&self, backup: &Manifest) -> bool {
        backup.number < self.last_hold
    }

    /// What blocks retention. The command names this target and these recipients.
    pub fn problem(&self, target: &str, recipients: &[String]) -> Option<BackupProblem> {
        let reason = match self.held {
            0 => return None,
            _ if self.has_second_writer() => ProblemReason::SecondWriter,
            _ => ProblemReason::Hold,
        };
        let mut evidence = self.describe_writers();
        evidence.push(format!(
            "retention keeps the backups before number {} ({}), which may have another history",
            self.last_hold, self.held
        ));
        Some(reason.problem(evidence, target, recipients))
    }

    /// Where a cluster runs, compared with the writers of the store.
    pub async fn placement(&self, store: &Store, cluster: &Provenance) -> Result<Placement, Error> {
        let reserved = store.reservations_of(&cluster.peer_urls).await?;
        let is_in_place = self.tips.iter().any(|tip| cluster.shares_address(tip.provenance()));
        Ok(match self.newest() {
            Some(newest) if reserved.contains(&newest.number) => Placement::Chosen,
            _ if is_in_place || !reserved.is_empty() => Placement::Known,
            _ => Placement::Elsewhere,
        })
    }

    pub(crate) async fn read(catalog: &Catalog<'_>) -> Result<Self, Error> {
        let mut tips: Vec<Manifest> = Vec::new();
        for end in [&u64::MAX].into_iter().chain(catalog.holds.iter().rev().take(HOLDS_MAX)) {
            if tips.last().is_none_or(|later| later.number >= *end) {
                tips.extend(catalog.readable_before(*end).await?);
            }
        }
        tips.reverse();
        let last_hold = catalog.holds.last().copied().unwrap_or_default();
        Ok(Self { tips, last_hold, held: catalog.numbers.range(..last_hold).count() })
    }

    pub(crate) fn has_second_writer(&self) -> bool {
        has_second_writer(&Vec::from_iter(self.tips.iter().map(Manifest::provenance)))
    }

    /// A line for the last backup of each writer.
    pub(crate) fn describe_writers(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for (at, tip) in self.tips.iter().enumerate() {
            let (later, run) = (&self.tips[at + 1..], &tip.provenance().run);
            if !run.is_empty() && later.iter().any(|it| it.provenance().run == *run) {
                continue;
            }
            let Manifest { number, time, revision, .. } = tip;
            let writer = match tip.peer_urls() {
                [] => format!("cluster {}", tip.cluster_id()),
                urls => urls.join(","),
            };
            let writer = writer.escape_debug();
            lines.push(format!("backup {number}: {time:.3}, revision {revision}, from {writer}"));
            let newest = later.last().map(Manifest::timeline);
            let fork = newest.filter(|newest| newest.compare(tip.timeline()).is_fork());
            let lost = fork.map_or(0, |fork| tip.timeline().writes_since_fork(fork, *revision));
            if lost > 0 {
                lines.push(format!(
                    "backup {number} is ahead, with writes that the newest lacks: {lost}"
                ));
            }
        }
        lines
    }
}

impl ProblemReason {
    /// All reasons.
    pub const ALL: [Self; 4] = [Self::Refused, Self::SecondWriter, Self::Hold, Self::PruneFailed];

    /// The name in a [`BackupProblem`] and in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Refused => "refused",
            Self::SecondWriter => "second_writer",
            Self::Hold => "hold",
            Self::PruneFailed => "prune_failed",
        }
    }

    /// The problem with its command, for a target with these recipients.
    pub fn problem(
        self,
        evidence: Vec<String>,
        target: &str,
        recipients: &[String],
    ) -> BackupProblem {
        let command = |verb| Vec::from(["backup", verb, target, "--new-cluster"].map(String::from));
        let arguments = match self {
            // A release alone would not last if the other writer's backup is the newest.
            Self::Refused | Self::SecondWriter => {
                let encryption = recipients.iter().map(|key| format!("--encrypt-to={key}"));
                command("save").into_iter().chain(encryption).collect()
            }
            Self::Hold => command("prune"),
            Self::PruneFailed => Vec::new(),
        };
        proto::message!(BackupProblem {
            reason: self.name().to_owned(),
            evidence: evidence,
            arguments: arguments
        })
    }
}
