//! Decides whether a cluster may add a backup to a target, and whether that backup continues the
//! newest [chain](crate).
//!
//! The decision compares the cluster with the newest backup in the target: their timelines and
//! their data. In case of doubt, the result is a *hold*: a full backup that protects all earlier
//! ones from [deletion](crate::retention::expired_backups). An unnecessary hold only costs space.
//!
//! A *writer* is a cluster that saves backups to the target. For each backup, the writer commits an
//! [identity](crate::ledger) to its replicated [`BackupLedger`]. Identities distinguish a cluster
//! from its clones, which have the same timeline.
//!
//! | cluster's timeline | data continues the backup | data is not comparable | data differs |
//! |---|---|---|---|
//! | the same, and the cluster saved the backup | same chain | new chain | hold |
//! | the same, but another writer saved it | hold | hold | hold |
//! | an ancestor, or a fork at a known address | hold | hold | hold |
//! | a fork at other addresses | refused | refused | refused |
//! | unknown, as with etcd | same chain | new chain | refused |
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
    /// A random ID for one run of the source member. It changes whenever that member restarts or
    /// has its data replaced.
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

/// The identity that a backup records.
///
/// If the writer commits no identity, the backup copies the one from the previous backup, and
/// records whether the writer's ledger contains it. So a change of writer can still be detected,
/// both before and after such a backup.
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

/// The reason why a cluster may not add a backup. In the messages, "it" is that cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BackupRefusal {
    /// The cluster's history differs from the one in the target's backups.
    #[error("it has another history")]
    OtherHistory,
    /// The cluster is a fork that runs at other addresses than the earlier writers, so it may be a
    /// copy of a cluster that is still running.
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
    /// Returns the value to record in a later backup that has no identity of its own. `ledger`
    /// belongs to the cluster that saves the later backup. Returns `None` if it has no record of
    /// the target.
    #[must_use]
    pub fn carried_forward(self, ledger: &BackupLedger) -> Option<Self> {
        match ledger.identities.contains(&self.value()) {
            true => Some(Self::Shared(self.value())),
            false => ledger.knows_target_of(self.value()).then_some(Self::Missing(self.value())),
        }
    }

    /// Returns the ID that a writer has committed.
    #[must_use]
    pub fn value(self) -> u64 {
        let (Self::Committed(identity) | Self::Shared(identity) | Self::Missing(identity)) = self;
        identity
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
            (Same, _) if self.is_foreign => BackupDecision::Hold,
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
    pub fn continuity(
        &self,
        ledger: &BackupLedger,
        backup: &Self,
        index: u64,
        hashes: Continuity,
    ) -> Continuity {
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
            // If neither the data nor the ledger confirms the backup, the disk may have been rolled
            // back.
            Continuity::Unknown
                if is_same_timeline && backup.identity.is_some() && !backup.is_in(ledger) =>
            {
                Continuity::Differs
            }
            hashes => hashes,
        }
    }

    /// Determines how this cluster's location relates to the target's earlier writers. `tips`
    /// contains backups of those writers, and `newest` is the number of the newest backup.
    /// `restore_points` has an element for each time that `etcdd init --restore` chose the target
    /// on one of the cluster's machines: the number of the backup that was then the newest.
    #[must_use]
    pub fn placement(
        &self,
        tips: &[&Self],
        newest: u64,
        restore_points: &[u64],
    ) -> ClusterPlacement {
        if restore_points.contains(&newest) {
            ClusterPlacement::RestoreTarget
        } else if !restore_points.is_empty() || tips.iter().any(|tip| self.shares_address(tip)) {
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
    pub fn is_source_corrupt(&self, backup: &Self, index: u64) -> bool {
        let is_later_corruption = |corruption: &Corruption| {
            corruption.member == backup.member && corruption.index > index
        };
        backup.member != 0
            && self.timeline.compare(&backup.timeline) == TimelineRelation::Same
            && self.corruptions.iter().any(is_later_corruption)
    }

    /// Returns whether `ledger` has this backup's own identity, which proves that its cluster saved
    /// the backup.
    #[must_use]
    pub fn is_in(&self, ledger: &BackupLedger) -> bool {
        self.has_own_identity() && self.agrees_with(ledger)
    }

    /// Returns whether `ledger` and the writer's ledger both have the identity that this backup
    /// records, or both lack it. A backup without an identity agrees with every ledger.
    #[must_use]
    pub fn agrees_with(&self, ledger: &BackupLedger) -> bool {
        self.identity.filter(|_| !injected_bug!(IdentityIgnored)).is_none_or(|recorded| {
            ledger.identities.contains(&recorded.value())
                != matches!(recorded, BackupIdentity::Missing(_))
        })
    }

    /// Returns whether `ledger` proves that another cluster saved this backup.
    ///
    /// A ledger without any record of the target proves nothing. It may have been cleared when the
    /// cluster was made mixed, or a proxy from an older release may have omitted it.
    #[must_use]
    pub fn is_foreign_to(&self, ledger: &BackupLedger) -> bool {
        self.identity.is_some_and(|recorded| ledger.knows_target_of(recorded.value()))
            && !self.agrees_with(ledger)
    }

    /// Returns whether the writer has committed an identity for this backup.
    #[must_use]
    pub fn has_own_identity(&self) -> bool {
        matches!(self.identity, Some(BackupIdentity::Committed(_)))
    }

    /// Returns whether this cluster may be a clone of the one that saved `backup`: the backup has
    /// no identity of its own, and shares no address with this cluster. Only a hash comparison can
    /// then distinguish a cluster that has moved from a clone.
    #[must_use]
    pub fn may_be_copy_of(&self, backup: &Self) -> bool {
        !backup.has_own_identity() && !self.shares_address(backup)
    }

    /// Returns whether the two clusters have a peer URL in common.
    #[must_use]
    pub fn shares_address(&self, other: &Self) -> bool {
        self.peer_urls.iter().any(|url| other.peer_urls.contains(url))
    }

    /// Returns whether both provenances describe the same run of one member, with no restart or
    /// data replacement in between.
    #[must_use]
    pub fn shares_run(&self, other: &Self) -> bool {
        !self.run.is_empty() && self.run == other.run
    }
}

/// Returns whether two clusters have been writing to a target alternately. `tips` contains the last
/// backup before each hold, and the newest backup, oldest first.
///
/// A restore, a forced start and a rolled-back disk each replace one writer with another for good.
/// But if an earlier timeline or member run reappears after such a change, the earlier writer is
/// still running.
#[must_use]
pub fn has_second_writer(tips: &[&Provenance]) -> bool {
    tips.iter().enumerate().any(|(position, earlier)| {
        tips[position + 1..].iter().enumerate().any(|(tips_between, later)| {
            match later.timeline.compare(&earlier.timeline) {
                TimelineRelation::Same => {
                    let is_other_writer = |tip: &&Provenance| {
                        later.shares_run(earlier) || tip.timeline.compare(&later.timeline).differs()
                    };
                    tips[position + 1..][..tips_between].iter().any(is_other_writer)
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
        let timeline = timeline.parse().unwrap();
        let peer_urls = vec![url.into()];
        Provenance { timeline, peer_urls, ..Provenance::default() }
    }

    #[test]
    fn backup_attempts_follow_the_decision_table() {
        let other_history = Refuse(OtherHistory);
        let elsewhere = Refuse(BackupRefusal::Elsewhere);
        for (relation, is_foreign, placement, expected) in [
            (Same, false, ClusterPlacement::Elsewhere, [Continue, NewChain, Hold]),
            (Same, true, ClusterPlacement::KnownWriter, [Hold; 3]),
            (Ancestor, true, ClusterPlacement::Elsewhere, [Hold; 3]),
            (Descendant, false, ClusterPlacement::KnownWriter, [Hold; 3]),
            (Diverged, true, ClusterPlacement::RestoreTarget, [Hold; 3]),
            (Descendant, false, ClusterPlacement::Elsewhere, [elsewhere; 3]),
            (Unknown, true, ClusterPlacement::KnownWriter, [Continue, NewChain, other_history]),
            (Unrelated, true, ClusterPlacement::KnownWriter, [Hold, other_history, other_history]),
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
            assert_eq!(cluster.continuity(&<_>::default(), &backup, index, hashes), expected);
        }
        assert_eq!([9, 10].map(|index| repaired.is_source_corrupt(&backup, index)), [true, false]);
        assert!(!repaired.is_source_corrupt(&Provenance { member: 8, ..backup }, 9));
    }

    fn ledger(identity: u64) -> BackupLedger {
        BackupLedger { identities: vec![identity], ..BackupLedger::default() }
    }

    #[test]
    fn an_identity_identifies_the_writer_to_a_cluster_that_knows_the_target() {
        let production = ledger(7);
        let copy = ledger(6);
        let of_other_target = ledger(1 << 32);
        let committed = BackupIdentity::Committed(7);
        for (identity, expected) in [
            (None, [false, false, false]),
            (Some(committed), [false, true, false]),
            (committed.carried_forward(&production), [false, true, false]),
            (committed.carried_forward(&copy), [true, false, false]),
            (committed.carried_forward(&of_other_target), [false, false, false]),
        ] {
            let backup = Provenance { identity, ..Provenance::default() };
            let is_foreign = |ledger| backup.is_foreign_to(ledger);
            assert_eq!([&production, &copy, &of_other_target].map(is_foreign), expected);
        }
    }

    #[test]
    fn a_backup_that_the_ledger_does_not_confirm_must_be_comparable() {
        let cluster = provenance("here", "a");
        let etcd = Provenance::default();
        for (cluster, identity, expected) in [
            (&cluster, None, Continuity::Unknown),
            (&cluster, Some(BackupIdentity::Committed(7)), Continuity::Unknown),
            (&cluster, Some(BackupIdentity::Committed(1 << 32)), Continuity::Differs),
            (&cluster, Some(BackupIdentity::Shared(7)), Continuity::Differs),
            (&etcd, Some(BackupIdentity::Shared(7)), Continuity::Unknown),
        ] {
            let backup = Provenance { identity, ..provenance("here", "a") };
            assert_eq!(cluster.continuity(&ledger(7), &backup, 1, Continuity::Unknown), expected);
        }
    }

    #[test]
    fn a_restore_or_restart_is_not_a_second_writer() {
        let original = provenance("here", "a");
        let moved = provenance("there", "a");
        let restored = provenance("there", "b,a@5+0");
        let restored_again = provenance("here", "c,a@4+0");
        let [first, second, third] =
            ["1", "2", "3"].map(|run| Provenance { run: run.into(), ..original.clone() });
        for (tips, expected) in [
            (&[&original, &original][..], false),
            (&[&original, &restored, &restored_again], false),
            (&[&original, &moved], false),
            (&[&first, &second, &third], false),
            (&[&first, &second, &first], true),
            (&[&restored, &original], true),
            (&[&restored, &restored_again, &restored], true),
        ] {
            assert_eq!(has_second_writer(tips), expected, "{tips:?}");
        }
    }
}
