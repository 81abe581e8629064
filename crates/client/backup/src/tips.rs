//! The tips of a target: which cluster continues them, what an operator is told about them, and how
//! they are retired.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use proto::autopilotpb::BackupProblem;
use recovery::ledger::BackupLedger;
use recovery::tree::{BackupNode, Continuity, TipState};
use recovery::{BackupProblemKind, Timeline, TimelineRelation};

use crate::catalog::Catalog;
use crate::error::Error;
use crate::manifest::Manifest;
use crate::names::{BackupName, is_committed, tip_marker_path};

/// How many of the newest tips are compared with a cluster, or described to an operator. Two
/// clusters that shared a flat target have made a tip with every backup.
const TIPS_MAX: usize = 16;

/// What shows whether a cluster continues a backup, short of a comparison of their data.
#[derive(Clone, Copy)]
pub struct BackupWriter<'a> {
    /// The cluster ID, in hex.
    pub cluster_id: &'a str,
    /// The cluster's timeline.
    pub timeline: &'a Timeline,
    /// The cluster's ledger, which is empty on etcd.
    pub ledger: &'a BackupLedger,
    /// Whether the cluster commits the IDs of the tree to its ledger.
    pub links_backups: bool,
}

/// A line that has [followed](Catalog::successors) a backup.
pub struct SuccessorLine<'a> {
    pub(crate) tip: &'a BackupNode,
    pub(crate) is_live: bool,
    /// Whether the line has the backup. Otherwise it only ends later.
    pub(crate) has_backup: bool,
    /// The newest intact backup of the line.
    pub newest: Manifest,
    /// Whether production has most likely taken this line, so that a restore may use its CAs and
    /// its settings. Live lines are preferred, and then those that have the backup.
    pub is_preferred: bool,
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
        BackupProblemKind::SecondTip => {
            command("save").into_iter().chain(encryption_flags(recipients)).collect()
        }
        BackupProblemKind::RetiredTip => command("prune"),
        BackupProblemKind::Refused | BackupProblemKind::PruneFailed => Vec::new(),
    };
    let reason = reason.name().to_owned();
    proto::message!(BackupProblem { reason: reason, evidence: evidence, arguments: arguments })
}

/// Returns the flags with which `etcdctl backup save` encrypts to these recipients.
pub fn encryption_flags(recipients: &[String]) -> impl Iterator<Item = String> {
    recipients.iter().map(|key| format!("--encrypt-to={key}"))
}

impl BackupWriter<'_> {
    /// Returns whether this cluster continues a backup that its ledger does not link it to, or
    /// `None` if only their data can tell.
    pub(crate) fn continues(&self, backup: &Manifest) -> Option<Continuity> {
        match backup.provenance().identity.and_then(|identity| identity.committed) {
            Some(id) if self.ledger.identities.contains(&id) => Some(Continuity::Continues),
            Some(_) if !self.ledger.identities.is_empty() => Some(Continuity::Differs),
            _ => (self.cluster_id != backup.cluster_id()
                || self.timeline.compare(backup.timeline()).differs())
            .then_some(Continuity::Differs),
        }
    }
}

impl Catalog<'_> {
    /// Returns whether the listed backups have more than one tip that is not released.
    #[must_use]
    pub fn has_branches(&self) -> bool {
        self.tips_in(TipState::Live).chain(self.tips_in(TipState::Retired)).count() > 1
    }

    /// Returns the state of each tip, by its backup's name.
    #[must_use]
    pub fn tip_states(&self) -> BTreeMap<BackupName, TipState> {
        let tips = self.tree.tips().into_iter();
        tips.map(|tip| (BackupName::of(tip), self.tree.state(tip.id))).collect()
    }

    /// Returns the backups that a retired tip keeps from expiring.
    #[must_use]
    pub fn held(&self) -> BTreeSet<BackupName> {
        let lines = self.tips_in(TipState::Retired).flat_map(|tip| self.tree.line(tip.id));
        lines.map(BackupName::of).collect()
    }

    /// Returns the newest intact backup of this cluster. A backup counts as its own if only a
    /// comparison of the data could show otherwise.
    pub async fn newest_of(&self, writer: BackupWriter<'_>) -> Result<Option<Manifest>, Error> {
        let mut comparisons = BTreeMap::new();
        for (id, backup) in self.unlinked_tips(writer).await? {
            comparisons.insert(id, writer.continues(&backup).unwrap_or(Continuity::Continues));
        }
        let Some(newest) = self.tree.ancestry(writer.ledger, &comparisons).parent else {
            return Ok(None);
        };
        self.newest_in(&newest).await
    }

    /// Returns the problem with the tips that needs an operator, if any. Its suggested command uses
    /// `target` and `recipients`.
    pub async fn problem(&self, target: &str, recipients: &[String]) -> Option<BackupProblem> {
        let (reason, state) = match self.tips_in(TipState::Live).count() {
            0 => return None,
            1 => (BackupProblemKind::RetiredTip, TipState::Retired),
            _ => (BackupProblemKind::SecondTip, TipState::Live),
        };
        let mut evidence = Vec::new();
        for tip in self.tips_in(state).rev().take(TIPS_MAX) {
            evidence.insert(0, self.describe(tip).await);
        }
        (!evidence.is_empty()).then(|| problem(reason, evidence, (target, recipients)))
    }

    /// Returns the keys to which the live tips are encrypted, unless they differ.
    pub async fn live_recipients(&self) -> Vec<String> {
        // The problem that these keys are for names an unreadable tip.
        let tips = self.live_backups().await.unwrap_or_default();
        let mut recipients = BTreeSet::from_iter(tips.iter().map(Manifest::recipients));
        recipients.pop_first().filter(|_| recipients.is_empty()).unwrap_or_default().to_vec()
    }

    /// Retires the live tips that a restored or promoted cluster with this timeline replaces: those
    /// that descend from the backup that it continues, or the only one, if their timelines show a
    /// common origin.
    pub async fn retire_replaced(
        &self,
        timeline: &Timeline,
        continued: Option<&Manifest>,
    ) -> Result<(), Error> {
        let descends =
            |tip: &&BackupNode| continued.is_some_and(|it| self.descends_from(tip, it.id));
        let mut replaced = Vec::from_iter(self.tips_in(TipState::Live).filter(descends));
        if let Some(tip) = self.only_live_tip()
            && let Some(newest) = self.newest_in(tip).await?
            && !matches!(
                newest.timeline().compare(timeline),
                TimelineRelation::Unrelated | TimelineRelation::Unknown
            )
        {
            replaced = vec![tip];
        }
        self.mark(replaced.into_iter(), TipState::Retired).await
    }

    /// Lets the lines of all retired tips expire. Returns the number of backups in them.
    pub async fn release_retired(&self) -> Result<usize, Error> {
        self.mark(self.tips_in(TipState::Retired), TipState::Released).await?;
        Ok(self.held().len())
    }

    /// Retires every live tip that does not descend from `own`.
    pub async fn retire_others(&self, own: &Manifest) -> Result<(), Error> {
        let others = self.tips_in(TipState::Live).filter(|tip| !self.descends_from(tip, own.id));
        self.mark(others, TipState::Retired).await
    }

    /// Returns the newest intact backup of each live line.
    pub async fn live_backups(&self) -> Result<Vec<Manifest>, Error> {
        let mut backups = Vec::new();
        for tip in self.tips_in(TipState::Live).rev().take(TIPS_MAX) {
            backups.extend(self.newest_in(tip).await?);
        }
        Ok(backups)
    }

    /// Returns the lines that have `backup`, and the related ones that end later, with the
    /// preferred ones last.
    pub async fn successors(&self, backup: &Manifest) -> Result<Vec<SuccessorLine<'_>>, Error> {
        let mut ranked = Vec::new();
        for tip in self.tree.tips() {
            let Some(newest) = self.newest_in(tip).await? else { continue };
            let descends = self.descends_from(tip, backup.id);
            // Neither numbers nor clocks order two lines reliably, so either is enough.
            let is_later = tip.number >= backup.number || newest.time >= backup.time;
            let relation = newest.timeline().compare(backup.timeline());
            if descends || is_later && relation != TimelineRelation::Unrelated {
                ranked.push(((Reverse(self.tree.state(tip.id)), descends), tip, newest));
            }
        }
        ranked.sort_by_key(|(rank, ..)| *rank);
        let best = ranked.last().map(|(rank, ..)| *rank);
        let to_line = |(rank @ (Reverse(state), has_backup), tip, newest)| SuccessorLine {
            tip,
            is_live: state == TipState::Live,
            has_backup,
            newest,
            is_preferred: Some(rank) == best,
        };
        Ok(ranked.into_iter().map(to_line).collect())
    }

    /// Returns the readable backups in the line of `last`, oldest first.
    pub async fn line(&self, last: &Manifest) -> Vec<Manifest> {
        self.readable(self.tree.line(last.id)).await
    }

    /// Returns the newest intact backup in the line of `node`.
    pub(crate) async fn newest_in(&self, node: &BackupNode) -> Result<Option<Manifest>, Error> {
        self.last_intact(&self.tree.line(node.id)).await
    }

    /// Returns the highest revision at a tip. A line that cannot be read does not count, because
    /// that must not prevent the restore of another.
    pub async fn highest_revision(&self) -> i64 {
        let mut highest = 0;
        for tip in self.tree.tips().into_iter().rev().take(TIPS_MAX) {
            let newest = self.newest_in(tip).await;
            highest = newest.into_iter().flatten().map(|it| it.revision).fold(highest, i64::max);
        }
        highest
    }

    /// Returns the tips for which this cluster's ledger does not decide whether they are its
    /// ancestors. Each comes with the newest intact manifest of its line.
    pub(crate) async fn unlinked_tips(
        &self,
        writer: BackupWriter<'_>,
    ) -> Result<Vec<(u64, Manifest)>, Error> {
        let tips = self.tree.tips().into_iter().rev();
        let tips = tips.filter(|tip| !writer.links_backups || !is_committed(tip.id));
        let mut unlinked = Vec::new();
        for tip in tips.take(TIPS_MAX) {
            let newest = self.newest_in(tip).await?;
            unlinked.extend(newest.map(|newest| (tip.id, newest)));
        }
        Ok(unlinked)
    }

    /// Describes a backup, so that an operator can tell which cluster has saved it, and whether a
    /// lost file has made it a tip.
    pub(crate) async fn describe(&self, node: &BackupNode) -> String {
        match self.manifest(node).await {
            Ok(it) if self.incomplete().contains(&it.name()) => it.describe() + ", incomplete",
            Ok(backup) => backup.describe(),
            Err(error) => format!("backup {}: {}", BackupName::of(node), Error::from(error)),
        }
    }

    pub(crate) fn only_live_tip(&self) -> Option<&BackupNode> {
        let mut tips = self.tips_in(TipState::Live);
        tips.next().filter(|_| tips.next().is_none())
    }

    pub(crate) fn tips_in(&self, state: TipState) -> impl DoubleEndedIterator<Item = &BackupNode> {
        self.tree.tips().into_iter().filter(move |tip| self.tree.state(tip.id) == state)
    }

    /// Returns whether `node` is the backup with the ID `ancestor`, or descends from it.
    pub(crate) fn descends_from(&self, node: &BackupNode, ancestor: u64) -> bool {
        self.tree.line(node.id).iter().any(|earlier| earlier.id == ancestor)
    }

    pub(crate) async fn mark(
        &self,
        tips: impl Iterator<Item = &BackupNode>,
        state: TipState,
    ) -> Result<(), Error> {
        for tip in tips {
            self.store.create_marker(&tip_marker_path(tip, state), "").await?;
        }
        Ok(())
    }
}
