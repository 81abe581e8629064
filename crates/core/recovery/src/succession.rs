//! Decides whether a cluster may add a backup to a target (a directory or a bucket), and whether
//! that backup continues the newest chain (a full backup and its incremental backups).
//!
//! The decision compares the cluster with the newest backup in the target: their timelines, which
//! identify one history of a cluster, and their data. In case of doubt, the result is a *hold*: a
//! full backup that protects all earlier ones from [retention](crate::retention::expired_backups).
//! An unnecessary hold only costs space.
//!
//! | the cluster's timeline is | its data continues the backup | cannot be compared | differs |
//! |---|---|---|---|
//! | the same, and the cluster saved the backup | continues | new chain | hold |
//! | the same, but another writer saved it | hold | hold | hold |
//! | an ancestor, or a fork at a known address | hold | hold | hold |
//! | a fork at other addresses | refused | refused | refused |
//! | unknown, as with etcd | continues | new chain | refused |
//! | unrelated | hold | refused | refused |
//!
//! A cluster whose target was chosen by `etcdd init --restore` gets a hold instead of a refusal.

use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};
use units::injected_bug;

use crate::ledger::{BackupLedger, Corruption};
use crate::timeline::{Timeline, TimelineRelation};

/// The origin of a backup: the cluster and member that it was read from. etcd and releases up to
/// 0.1.3 report none of this.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Provenance {
    /// The cluster's timeline.
    pub timeline: Timeline,
    /// A random ID that changes whenever the source member restarts or has its data replaced.
    pub run: String,
    /// The sorted peer URLs of the cluster.
    pub peer_urls: Vec<String>,
    /// The source member's ID; 0 in backups from release 0.1.4.
    pub member: u64,
    /// The identity that the cluster committed for this backup, or that of an earlier backup.
    pub identity: Option<BackupIdentity>,
    /// The corruptions that the cluster had recorded.
    pub corruptions: Vec<Corruption>,
}

/// The latest backup identity on a timeline, as of one backup. An identity is a random ID that a
/// cluster commits to its [`BackupLedger`] for each scheduled backup.
///
/// A backup without its own identity carries the previous one forward, so that a manual backup
/// hides neither its own writer nor the previous one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum BackupIdentity {
    /// The writer committed the identity for this backup.
    Committed(u64),
    /// The identity is an earlier backup's, and is in the writer's ledger.
    Shared(u64),
    /// The identity is an earlier backup's, and is not in the writer's ledger.
    Missing(u64),
}

/// The result of comparing a cluster's data with a backup.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Continuity {
    /// The cluster's history includes the backup's state.
    Continues,
    /// The cluster's history does not include the backup's state.
    Differs,
    /// The comparison is inconclusive.
    Unknown,
}

/// How a cluster's location relates to the earlier writers of a target.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum ClusterPlacement {
    /// `etcdd init --restore` chose the target for this cluster, and no backup has been saved
    /// since.
    RestoreTarget,
    /// The cluster shares an address with an earlier writer, or chose the target in an earlier
    /// restore.
    KnownWriter,
    /// The cluster shares no address with any earlier writer.
    Elsewhere,
}

/// A cluster's attempt to add a backup, described relative to the newest backup in the target.
#[derive(Clone, Copy, Debug)]
pub struct BackupAttempt {
    /// How the cluster's timeline relates to the backup's.
    pub relation: TimelineRelation,
    /// Whether the backup's identity shows that [another cluster saved
    /// it](Provenance::is_foreign_to).
    pub is_foreign: bool,
    /// Where the cluster runs.
    pub placement: ClusterPlacement,
    /// Whether the cluster's data continues the backup.
    pub data: Continuity,
}

/// How a new backup may follow the newest one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupDecision {
    /// The backup may extend the chain.
    Continue,
    /// The backup starts a new chain of the same history.
    NewChain,
    /// The backup starts a new chain, and retention keeps all earlier backups.
    Hold,
    /// The backup is refused until an operator intervenes.
    Refuse(BackupRefusal),
}

/// Why a cluster may not add a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BackupRefusal {
    /// The cluster does not have the history that the target's backups record.
    #[error("it has another history")]
    OtherHistory,
    /// The cluster is a fork at other addresses.
    #[error("the backup lists none of its addresses, so it may be a copy")]
    Elsewhere,
}

/// The reason why backups or their retention need an operator's attention.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupProblemKind {
    /// The target has the backups of another cluster.
    Refused,
    /// Two clusters have been writing to the target alternately.
    SecondWriter,
    /// Retention keeps the backups of an earlier history.
    Hold,
    /// Expired backups could not be deleted.
    PruneFailed,
}

impl BackupIdentity {
    /// Returns the value that a cluster with this ledger records in a later backup that has no
    /// identity of its own.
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

    /// Returns the name used in RPCs and metrics.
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
    /// Applies the decision table in the module documentation.
    #[must_use]
    pub fn decide(self) -> BackupDecision {
        use TimelineRelation::{Ancestor, Descendant, Diverged, Same, Unknown, Unrelated};

        match (self.relation, self.data) {
            (Same, _) if self.is_foreign && !injected_bug!(IdentityIgnored) => BackupDecision::Hold,
            (Same | Unknown, Continuity::Continues) => BackupDecision::Continue,
            (Same | Unknown, Continuity::Unknown) => BackupDecision::NewChain,
            (Same | Ancestor, _) | (Unrelated, Continuity::Continues) => BackupDecision::Hold,
            _ if self.placement == ClusterPlacement::RestoreTarget => BackupDecision::Hold,
            (Descendant | Diverged, _) => match self.placement {
                ClusterPlacement::Elsewhere if !injected_bug!(CopyTakesBackups) => {
                    BackupDecision::Refuse(BackupRefusal::Elsewhere)
                }
                _ => BackupDecision::Hold,
            },
            (Unknown | Unrelated, _) => BackupDecision::Refuse(BackupRefusal::OtherHistory),
        }
    }
}

impl Provenance {
    /// Determines whether this member's data continues `backup`, which was saved at Raft index
    /// `index`. `hashes` is the result of comparing their revisions and hashes.
    #[must_use]
    pub fn continuity(&self, backup: &Self, index: u64, hashes: Continuity) -> Continuity {
        // Within one run of a member, its data only moves forward.
        let is_same_run = self.shares_run(backup);
        let is_same_timeline = self.timeline.compare(&backup.timeline) == TimelineRelation::Same;
        match hashes {
            _ if is_same_timeline && self.has_corruption_after(index) => Continuity::Unknown,
            Continuity::Unknown if is_same_timeline && self.may_be_copy_of(backup) => {
                Continuity::Differs
            }
            Continuity::Unknown if is_same_run || injected_bug!(UnknownContinuesChain) => {
                Continuity::Continues
            }
            hashes => hashes,
        }
    }

    /// Determines this cluster's placement. `tips` is as for [`has_second_writer`], and `newest` is
    /// the number of the newest backup. `reserved` lists the backups that were the newest whenever
    /// one of the cluster's machines chose the target in a restore.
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

    /// Returns whether a CORRUPT alarm or a repair happened after this Raft index.
    #[must_use]
    pub fn has_corruption_after(&self, index: u64) -> bool {
        self.corruptions.iter().any(|corruption| corruption.index > index)
    }

    /// Returns whether this cluster found the backup's source member to be corrupt after Raft index
    /// `index`.
    #[must_use]
    pub fn distrusts(&self, backup: &Self, index: u64) -> bool {
        let is_later_corruption = |corruption: &Corruption| {
            corruption.member == backup.member && corruption.index > index
        };
        backup.member != 0
            && self.timeline.compare(&backup.timeline) == TimelineRelation::Same
            && self.corruptions.iter().any(is_later_corruption)
    }

    /// Returns whether this backup was saved by a different cluster than the one with `ledger`,
    /// that is, whether only one of the two knows the backup's identity. A backup without an
    /// identity is attributed to its timeline, and is never foreign.
    #[must_use]
    pub fn is_foreign_to(&self, ledger: &BackupLedger) -> bool {
        let is_missing = |identity| matches!(identity, BackupIdentity::Missing(_));
        self.identity.is_some_and(|it| is_missing(it) != is_missing(it.carried_forward(ledger)))
    }

    /// Returns whether `backup` has no identity of its own, and shares no address with this
    /// cluster. Only its hash can then distinguish a cluster that has moved from a clone.
    #[must_use]
    pub fn may_be_copy_of(&self, backup: &Self) -> bool {
        !matches!(backup.identity, Some(BackupIdentity::Committed(_)))
            && !self.shares_address(backup)
    }

    /// Returns whether the two clusters have a peer URL in common.
    #[must_use]
    pub fn shares_address(&self, other: &Self) -> bool {
        self.peer_urls.iter().any(|url| other.peer_urls.contains(url))
    }

    /// Returns whether both come from the same member, with no restart or data replacement in
    /// between.
    #[must_use]
    pub fn shares_run(&self, other: &Self) -> bool {
        !self.run.is_empty() && self.run == other.run
    }
}

/// Returns whether two clusters have been writing to a target alternately. `tips` contains the last
/// backup before each hold, and the newest backup, oldest first.
///
/// A restore, a forced start and a rolled-back disk each replace one writer with another. But a
/// timeline or a process that reappears shows that the earlier writer is still running.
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
