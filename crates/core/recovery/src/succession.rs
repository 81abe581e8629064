//! Whether a cluster may add a backup to a target, and whether that continues the newest chain.
//!
//! | the cluster's timeline is | its data continues the backup | cannot be compared | differs |
//! |---|---|---|---|
//! | the backup's | continues | new chain | refused |
//! | unknown, like the backup's | continues | new chain, with a hold | refused |
//! | unrelated, or lost | new chain, with a hold | refused | refused |
//!
//! A fork is either a recovery or a copy, such as a restore drill. It takes the target over only if
//! it runs at an address of the saved cluster, and that cluster has stopped saving. If the guess is
//! wrong, the saved cluster takes the target back as soon as the fork stops saving.

use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};
use units::planted;

use crate::timeline::{ANCESTORS_MAX, ForkCause, Timeline, TimelineId, TimelineRelation};

/// Where a backup comes from. etcd and releases up to 0.1.3 report none of this.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Provenance {
    /// The cluster's timeline.
    pub timeline: Timeline,
    /// A random ID that changes with each start of the member that was read.
    pub run: String,
    /// The sorted peer URLs of the cluster.
    pub peer_urls: Vec<String>,
    /// The seconds between its scheduled backups; 0 if that is not known.
    pub interval_s: u64,
    /// The timelines that have lost the target without an operator's decision. They can take it
    /// back until the next full backup is due.
    pub displaced: Vec<TimelineId>,
}

/// What a comparison of the data shows about a cluster and a backup.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Continuity {
    /// The cluster has had the backup's state.
    Continues,
    /// It has not.
    Differs,
    /// A compaction has removed the evidence.
    Unknown,
}

/// A cluster that wants to add a backup, and the newest backup in the target.
#[derive(Clone, Copy, Debug)]
pub struct BackupAttempt<'a> {
    /// The cluster.
    pub cluster: &'a Provenance,
    /// The newest backup.
    pub newest: &'a Provenance,
    /// What the cluster is to the backup by the history IDs of release 0.1.3.
    pub legacy: TimelineRelation,
    /// Whether a member saves by itself.
    pub is_scheduled: bool,
    /// Whether an operator has chosen this target for the cluster with `etcdd init --restore`.
    pub is_reserved: bool,
    /// Whether the newest backup's cluster may still be saving.
    pub is_contested: bool,
}

/// How a backup follows the newest one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Succession {
    /// It may extend the chain.
    Continue,
    /// It starts a chain of the same history.
    NewChain,
    /// It starts a chain, and retention holds the earlier ones.
    Unproven,
    /// The same, for another timeline. These timelines may take the target back.
    Takeover(Vec<TimelineId>),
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
    /// The cluster may be a copy, and the original may be alive.
    #[error("another cluster may still be saving there")]
    Contested,
}

impl Provenance {
    /// Whether that timeline may take the target back.
    #[must_use]
    pub fn has_displaced(&self, other: &Timeline) -> bool {
        other.id.is_some_and(|id| self.displaced.contains(&id))
    }
}

impl BackupAttempt<'_> {
    /// Decides how the backup follows, given the comparison of the data.
    #[must_use]
    pub fn decide(&self, data: Continuity) -> Succession {
        let Self { cluster, newest, .. } = self;
        // Only a restart can roll a member back.
        let is_same_run = !cluster.run.is_empty() && cluster.run == newest.run;
        if data == Continuity::Unknown && (is_same_run || planted!(UnknownContinuesChain)) {
            return Succession::Continue;
        }
        match (self.relation(), data) {
            (relation, _) if relation.is_fork() => self.decide_fork(relation),
            // A copy keeps its timeline unless it is forced, and an older cluster has none.
            _ if self.is_contested && !newest.peer_urls.is_empty() && !self.is_in_place() => {
                Succession::Refuse(BackupRefusal::Contested)
            }
            (TimelineRelation::Unrelated, Continuity::Continues) if !is_same_run => {
                Succession::Unproven
            }
            (_, Continuity::Continues) => Succession::Continue,
            (TimelineRelation::Same, Continuity::Unknown) => Succession::NewChain,
            (TimelineRelation::Unknown, Continuity::Unknown) => Succession::Unproven,
            _ => Succession::Refuse(BackupRefusal::OtherHistory),
        }
    }

    fn relation(&self) -> TimelineRelation {
        let (own, saved) = (&self.cluster.timeline, &self.newest.timeline);
        let has_same_members =
            !self.newest.peer_urls.is_empty() && self.newest.peer_urls == self.cluster.peer_urls;
        match own.compare(saved) {
            // The restored backup can be older than the cluster's first timeline.
            TimelineRelation::Unknown | TimelineRelation::Unrelated if self.legacy.is_fork() => {
                self.legacy
            }
            TimelineRelation::Unknown if saved.id.is_some() => TimelineRelation::Unrelated,
            // History IDs survive `--force-new-cluster`, but the list of members does not.
            TimelineRelation::Unknown if self.legacy.differs() || has_same_members => self.legacy,
            relation => relation,
        }
    }

    fn is_in_place(&self) -> bool {
        self.cluster.peer_urls.iter().any(|url| self.newest.peer_urls.contains(url))
    }

    fn decide_fork(&self, relation: TimelineRelation) -> Succession {
        let Self { cluster, newest, .. } = self;
        let is_in_place = self.is_in_place();
        let was_displaced = newest.has_displaced(&cluster.timeline);
        if self.is_reserved {
            return Succession::Takeover(Vec::new());
        }
        let cause = cluster.timeline.ancestors.first().map(|fork| fork.cause);
        let may_guess = self.is_scheduled || cause == Some(ForkCause::Forced);
        if !was_displaced && (relation == TimelineRelation::Ancestor || !may_guess) {
            Succession::Refuse(BackupRefusal::OtherHistory)
        } else if !is_in_place && !planted!(CopyTakesBackups) {
            Succession::Refuse(BackupRefusal::Elsewhere)
        } else if self.is_contested {
            Succession::Refuse(BackupRefusal::Contested)
        } else {
            let displaced = newest.timeline.id.iter().chain(&newest.displaced);
            let displaced = displaced.filter(|id| Some(**id) != cluster.timeline.id);
            Succession::Takeover(displaced.take(ANCESTORS_MAX).copied().collect())
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::BackupRefusal::{Contested, Elsewhere, OtherHistory};
    use super::Succession::{Continue, NewChain, Refuse, Takeover, Unproven};
    use super::*;

    fn at(url: &str, timeline: &str) -> Provenance {
        let (timeline, peer_urls) = (timeline.parse().unwrap(), vec![url.into()]);
        Provenance { timeline, peer_urls, ..Provenance::default() }
    }

    fn attempt<'a>(cluster: &'a Provenance, newest: &'a Provenance) -> BackupAttempt<'a> {
        let (legacy, is_reserved, is_contested) = (TimelineRelation::Unknown, false, false);
        BackupAttempt { cluster, newest, legacy, is_scheduled: true, is_reserved, is_contested }
    }

    #[test]
    fn without_evidence_only_the_same_process_extends_a_chain() {
        let running = Provenance { run: "1".into(), ..at("here", "a") };
        for (cluster, newest, expected) in [
            (running.clone(), running, Continue),
            (at("here", "a"), at("here", "a"), NewChain),
            (at("here", "a"), at("here", ""), Unproven),
            (at("here", ""), at("here", "a"), Refuse(OtherHistory)),
            (at("here", "b"), at("here", "a"), Refuse(OtherHistory)),
            (at("here", "a"), at("here", "b,a@5"), Refuse(OtherHistory)),
            (at("there", "b,a@5"), at("here", "a"), Refuse(Elsewhere)),
            (at("here", "b,a@5"), at("here", "a"), Takeover(vec![TimelineId(0xa)])),
        ] {
            assert_eq!(attempt(&cluster, &newest).decide(Continuity::Unknown), expected);
        }
    }

    #[test]
    fn a_cluster_at_other_addresses_waits_until_the_original_has_stopped_saving() {
        for timeline in ["", "a"] {
            let (moved, original) = (at("there", timeline), at("here", timeline));
            let late = attempt(&moved, &original);
            let early = BackupAttempt { is_contested: true, ..late };
            assert_eq!(early.decide(Continuity::Continues), Refuse(Contested));
            assert_eq!(late.decide(Continuity::Continues), Continue);
        }
    }

    #[test]
    fn a_cluster_keeps_its_target_for_as_long_as_it_saves() {
        let original = at("here", "a");
        let copy = Provenance { displaced: vec![TimelineId(0xa)], ..at("here", "b,a@5+0") };
        let contested = |cluster, newest| {
            BackupAttempt { is_contested: true, ..attempt(cluster, newest) }
                .decide(Continuity::Differs)
        };
        assert_eq!(contested(&copy, &original), Refuse(Contested));
        assert_eq!(contested(&original, &copy), Refuse(Contested));
        let later = attempt(&original, &copy).decide(Continuity::Differs);
        assert_eq!(later, Takeover(vec![TimelineId(0xb)]));
    }
}
