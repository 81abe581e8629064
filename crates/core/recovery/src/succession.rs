//! Whether a cluster may add a backup to a target, and whether that continues the newest chain.
//!
//! | the cluster's timeline is | its data continues the backup | cannot be compared | differs |
//! |---|---|---|---|
//! | the backup's, and the backup is its own | continues | new chain | hold |
//! | the backup's, but another writer has saved it | hold | hold | hold |
//! | an ancestor, or a fork at a known address | hold | hold | hold |
//! | a fork at other addresses | refused | refused | refused |
//! | unknown, as with etcd | continues | new chain | refused |
//! | unrelated | hold | refused | refused |
//!
//! A cluster for which `etcdd init --restore` has chosen the target gets a hold instead of a
//! refusal. A hold is harmless if it was needless: the backup is a full one, and
//! [retention](crate::retention::expired_backups) keeps all earlier ones.

use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};
use units::planted;

use crate::ledger::{BackupLedger, Corruption};
use crate::timeline::{Timeline, TimelineRelation};

/// Where a backup comes from. etcd and releases up to 0.1.3 report none of this.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Provenance {
    /// The cluster's timeline.
    pub timeline: Timeline,
    /// A random ID that changes whenever the member that was read starts or gets new data.
    pub run: String,
    /// The sorted peer URLs of the cluster.
    pub peer_urls: Vec<String>,
    /// The ID of that member; 0 in the backups of release 0.1.4.
    pub member: u64,
    /// The identity that the cluster has committed for this backup, or that of an earlier one.
    pub identity: Option<BackupIdentity>,
    /// The corruptions that the cluster knew.
    pub corruptions: Vec<Corruption>,
}

/// The last identity on a timeline, as of one backup. A backup without one of its own repeats it,
/// so that a manual backup cannot hide its writer, or the one before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum BackupIdentity {
    /// The writer has committed it for this backup.
    Committed(u64),
    /// The writer has it in its ledger.
    Shared(u64),
    /// The writer lacks it.
    Missing(u64),
}

/// What a comparison of the data shows about a cluster and a backup.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Continuity {
    /// The cluster has had the backup's state.
    Continues,
    /// It has not.
    Differs,
    /// There is no proof of either.
    Unknown,
}

/// Where a cluster runs, compared with the writers of a target.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum ClusterPlacement {
    /// `etcdd init --restore` has chosen the target for it, and nothing was saved since.
    RestoreTarget,
    /// It has an address of a cluster that has saved there, or has chosen the target earlier.
    KnownWriter,
    /// It has only other addresses.
    Elsewhere,
}

/// A cluster that wants to add a backup, compared with the newest backup in the target.
#[derive(Clone, Copy, Debug)]
pub struct BackupAttempt {
    /// What its timeline is to the backup's.
    pub relation: TimelineRelation,
    /// Whether the backup's identity [shows another writer](Provenance::is_foreign_to).
    pub is_foreign: bool,
    /// Where it runs.
    pub placement: ClusterPlacement,
    /// Whether its data continues the backup.
    pub data: Continuity,
}

/// How a backup follows the newest one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupDecision {
    /// It may extend the chain.
    Continue,
    /// It starts a chain of the same history.
    NewChain,
    /// It starts a chain, and retention holds the earlier ones.
    Hold,
    /// It needs an operator's decision.
    Refuse(BackupRefusal),
}

/// Why a cluster may not add a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BackupRefusal {
    /// The cluster lacks the saved history.
    #[error("it has another history")]
    OtherHistory,
    /// The cluster is a fork at other addresses.
    #[error("the backup lists none of its addresses, so it may be a copy")]
    Elsewhere,
}

/// Why backups or their retention need an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupProblemKind {
    /// The target has the backups of another cluster.
    Refused,
    /// Two clusters have taken turns.
    SecondWriter,
    /// Retention keeps the backups of an earlier history.
    Hold,
    /// Expired backups could not be deleted.
    PruneFailed,
}

impl BackupIdentity {
    /// What a cluster with this ledger records in a later backup that gets no identity of its own.
    #[must_use]
    pub fn carried_forward(self, ledger: &BackupLedger) -> Self {
        let (Self::Committed(identity) | Self::Shared(identity) | Self::Missing(identity)) = self;
        match ledger.identities.contains(&identity) {
            true => Self::Shared(identity),
            false => Self::Missing(identity),
        }
    }
}

impl BackupProblemKind {
    /// All reasons, the most urgent first.
    pub const ALL: [Self; 4] = [Self::Refused, Self::SecondWriter, Self::Hold, Self::PruneFailed];

    /// The name in RPCs and in metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Refused => "refused",
            Self::SecondWriter => "second_writer",
            Self::Hold => "hold",
            Self::PruneFailed => "prune_failed",
        }
    }
}

impl BackupAttempt {
    /// Decides how the backup follows.
    #[must_use]
    pub fn decide(self) -> BackupDecision {
        use TimelineRelation::{Ancestor, Descendant, Diverged, Same, Unknown, Unrelated};

        match (self.relation, self.data) {
            (Same, _) if self.is_foreign && !planted!(IdentityIgnored) => BackupDecision::Hold,
            (Same | Unknown, Continuity::Continues) => BackupDecision::Continue,
            (Same | Unknown, Continuity::Unknown) => BackupDecision::NewChain,
            (Same | Ancestor, _) | (Unrelated, Continuity::Continues) => BackupDecision::Hold,
            _ if self.placement == ClusterPlacement::RestoreTarget => BackupDecision::Hold,
            (Descendant | Diverged, _) => match self.placement {
                ClusterPlacement::Elsewhere if !planted!(CopyTakesBackups) => {
                    BackupDecision::Refuse(BackupRefusal::Elsewhere)
                }
                _ => BackupDecision::Hold,
            },
            (Unknown | Unrelated, _) => BackupDecision::Refuse(BackupRefusal::OtherHistory),
        }
    }
}

impl Provenance {
    /// Whether this member's data continues a backup that was saved at a Raft index. `hashes` is
    /// the result of comparing their revisions and hashes.
    #[must_use]
    pub fn continuity(&self, backup: &Self, index: u64, hashes: Continuity) -> Continuity {
        // Data only moves forward within one run.
        let is_same_run = self.shares_run(backup);
        let is_same_timeline = self.timeline.compare(&backup.timeline) == TimelineRelation::Same;
        match hashes {
            _ if is_same_timeline && self.has_corruption_after(index) => Continuity::Unknown,
            Continuity::Unknown if is_same_timeline && self.may_be_copy_of(backup) => {
                Continuity::Differs
            }
            Continuity::Unknown if is_same_run || planted!(UnknownContinuesChain) => {
                Continuity::Continues
            }
            hashes => hashes,
        }
    }

    /// Where this cluster runs. `tips` are as for [`has_second_writer`]. `reserved` has the numbers
    /// of the backups that were the newest when one of its machines chose the target for a restore.
    #[must_use]
    pub fn placement(&self, tips: &[&Self], newest: u64, reserved: &[u64]) -> ClusterPlacement {
        if reserved.contains(&newest) {
            ClusterPlacement::RestoreTarget
        } else if !reserved.is_empty() || tips.iter().any(|tip| self.shares_address(tip)) {
            ClusterPlacement::KnownWriter
        } else {
            ClusterPlacement::Elsewhere
        }
    }

    /// Whether a CORRUPT alarm or a repair has followed this Raft index.
    #[must_use]
    pub fn has_corruption_after(&self, index: u64) -> bool {
        self.corruptions.iter().any(|corruption| corruption.index > index)
    }

    /// Whether this cluster has found the member of a backup corrupt after that Raft index.
    #[must_use]
    pub fn distrusts(&self, backup: &Self, index: u64) -> bool {
        let is_later_corruption = |corruption: &Corruption| {
            corruption.member == backup.member && corruption.index > index
        };
        backup.member != 0
            && self.timeline.compare(&backup.timeline) == TimelineRelation::Same
            && self.corruptions.iter().any(is_later_corruption)
    }

    /// Whether another cluster than the one with this ledger has saved this backup: only one of the
    /// two knows its identity. A backup without one belongs to its timeline.
    #[must_use]
    pub fn is_foreign_to(&self, ledger: &BackupLedger) -> bool {
        let is_missing = |identity| matches!(identity, BackupIdentity::Missing(_));
        self.identity.is_some_and(|it| is_missing(it) != is_missing(it.carried_forward(ledger)))
    }

    /// Whether a backup has no identity of its own, and comes from other addresses. Only its hash
    /// can then tell a cluster that has moved from a copy.
    #[must_use]
    pub fn may_be_copy_of(&self, backup: &Self) -> bool {
        !matches!(backup.identity, Some(BackupIdentity::Committed(_)))
            && !self.shares_address(backup)
    }

    /// Whether both clusters have a peer URL in common.
    #[must_use]
    pub fn shares_address(&self, other: &Self) -> bool {
        self.peer_urls.iter().any(|url| other.peer_urls.contains(url))
    }

    /// Whether both come from one member, which has neither restarted nor got new data between.
    #[must_use]
    pub fn shares_run(&self, other: &Self) -> bool {
        !self.run.is_empty() && self.run == other.run
    }
}

/// Whether two clusters have taken turns in a target. `tips` are the last backup before each hold
/// and the newest one, oldest first.
///
/// A restore, a force and a rolled-back disk each replace a writer. But a timeline or a process
/// that returns shows that a writer has not ended.
#[must_use]
pub fn has_second_writer(tips: &[&Provenance]) -> bool {
    tips.iter().enumerate().any(|(position, earlier)| {
        tips[position + 1..].iter().enumerate().any(|(between, later)| {
            match later.timeline.compare(&earlier.timeline) {
                TimelineRelation::Same => {
                    let is_interrupted = |tip: &&Provenance| {
                        later.shares_run(earlier) || tip.timeline.compare(&later.timeline).differs()
                    };
                    tips[position + 1..][..between].iter().any(is_interrupted)
                }
                relation => relation == TimelineRelation::Ancestor,
            }
        })
    })
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::BackupDecision::{Continue, Hold, NewChain, Refuse};
    use super::BackupRefusal::OtherHistory;
    use super::TimelineRelation::{Ancestor, Descendant, Diverged, Same, Unknown, Unrelated};
    use super::*;

    fn provenance(url: &str, timeline: &str) -> Provenance {
        let (timeline, peer_urls) = (timeline.parse().unwrap(), vec![url.into()]);
        Provenance { timeline, peer_urls, ..Provenance::default() }
    }

    #[test]
    fn backup_attempts_follow_the_decision_table() {
        let (other, copy) = (Refuse(OtherHistory), Refuse(BackupRefusal::Elsewhere));
        for (relation, is_foreign, placement, expected) in [
            (Same, false, ClusterPlacement::Elsewhere, [Continue, NewChain, Hold]),
            (Same, true, ClusterPlacement::KnownWriter, [Hold; 3]),
            (Ancestor, true, ClusterPlacement::Elsewhere, [Hold; 3]),
            (Descendant, false, ClusterPlacement::KnownWriter, [Hold; 3]),
            (Diverged, true, ClusterPlacement::RestoreTarget, [Hold; 3]),
            (Descendant, false, ClusterPlacement::Elsewhere, [copy; 3]),
            (Unknown, true, ClusterPlacement::KnownWriter, [Continue, NewChain, other]),
            (Unrelated, true, ClusterPlacement::KnownWriter, [Hold, other, other]),
            (Unrelated, true, ClusterPlacement::RestoreTarget, [Hold; 3]),
        ] {
            let decided = [Continuity::Continues, Continuity::Unknown, Continuity::Differs]
                .map(|data| BackupAttempt { relation, is_foreign, placement, data }.decide());
            assert_eq!(decided, expected, "{relation:?} {placement:?}");
        }
    }

    #[test]
    fn a_chain_needs_equal_hashes_or_the_same_run_and_ends_at_a_corruption() {
        let backup = Provenance { run: "1".into(), member: 7, ..provenance("here", "a") };
        let restarted = Provenance { run: "2".into(), ..backup.clone() };
        let corruptions = vec![Corruption { member: 7, index: 10 }];
        let repaired = Provenance { corruptions, ..backup.clone() };
        let moved = provenance("there", "a");
        let other = Provenance { timeline: Timeline::default(), ..repaired.clone() };
        for (cluster, index, hashes, expected) in [
            (&moved, 9, Continuity::Continues, Continuity::Continues),
            (&moved, 9, Continuity::Unknown, Continuity::Differs),
            (&other, 9, Continuity::Differs, Continuity::Differs),
            (&backup, 9, Continuity::Unknown, Continuity::Continues),
            (&restarted, 9, Continuity::Unknown, Continuity::Unknown),
            (&restarted, 9, Continuity::Continues, Continuity::Continues),
            (&repaired, 9, Continuity::Continues, Continuity::Unknown),
            (&repaired, 10, Continuity::Continues, Continuity::Continues),
        ] {
            assert_eq!(cluster.continuity(&backup, index, hashes), expected);
        }
        assert_eq!([9, 10].map(|index| repaired.distrusts(&backup, index)), [true, false]);
        assert!(!repaired.distrusts(&Provenance { member: 8, ..backup }, 9));
    }

    #[test]
    fn a_manual_backup_identifies_its_writer() {
        let (production, copy) =
            (BackupLedger { identities: vec![7], ..<_>::default() }, <_>::default());
        let scheduled = BackupIdentity::Committed(7);
        for (identity, expected) in [
            (None, [false, false]),
            (Some(scheduled), [false, true]),
            (Some(scheduled.carried_forward(&production)), [false, true]),
            (Some(scheduled.carried_forward(&copy)), [true, false]),
        ] {
            let backup = Provenance { identity, ..Provenance::default() };
            assert_eq!([&production, &copy].map(|it| backup.is_foreign_to(it)), expected);
        }
    }

    #[test]
    fn a_restore_or_restart_is_not_a_second_writer() {
        let [original, moved] = [provenance("here", "a"), provenance("there", "a")];
        let [restored, again] = [provenance("there", "b,a@5+0"), provenance("here", "c,a@4+0")];
        let [first, second, third] =
            ["1", "2", "3"].map(|run| Provenance { run: run.into(), ..original.clone() });
        for (tips, expected) in [
            (&[&original, &original][..], false),
            (&[&original, &restored, &again], false),
            (&[&original, &moved], false),
            (&[&first, &second, &third], false),
            (&[&first, &second, &first], true),
            (&[&restored, &original], true),
            (&[&restored, &again, &restored], true),
        ] {
            assert_eq!(has_second_writer(tips), expected, "{tips:?}");
        }
    }
}
