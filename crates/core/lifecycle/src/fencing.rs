//! The fencing rules: when a member must stop for good, because its cluster was replaced.
//!
//! A *successor* is a cluster that was forced or restored from the member's own timeline. If a
//! member finds a successor at one of its peer URLs, it may be fenced:
//!
//! | the successor was created by | the member |
//! |---|---|
//! | a forced start of a voter | is fenced immediately, even with a quorum |
//! | a restore | is fenced if it is starting, or has lost its quorum |
//! | a *coexisting* restore (see below) | reports the conflict, and is never fenced |
//!
//! A forced start removes all other members. As in etcd, it stops exactly the members whose IDs it
//! has removed. That includes wiped members that have bootstrapped again with those IDs. Every
//! other successor is treated as a restore:
//!
//! - a forced copy of the data from before the member joined;
//! - a restored snapshot that was then forced;
//! - a restored snapshot of a forced copy;
//! - a forced learner, whose timeline is recorded like that of a restore.
//!
//! A snapshot that is restored at a learner's URL counts as a recovery drill, and fences no member.
//!
//! A member finds successors by fetching a [`TimelineReport`] from each of its peer URLs. A report
//! counts only if this member dialed the URL, and the successor claims that URL as its own. The URL
//! of an added member counts only once that member has run. So a copy of the data cannot fence a
//! member by connecting to it, by listening on the port of a stopped voter, or because an operator
//! has added its address.
//!
//! A restore is *coexisting* if the original cluster still has a quorum after it has seen that
//! restore. The member that confirms the quorum records this, and notifies the restored cluster.
//! Both clusters then list the restore as coexisting in their reports. So a member that was down at
//! the time is not fenced: the report that shows it the restore also says that the restore
//! coexists.

mod fence;
#[cfg(test)]
mod tests;

use alloc::string::String;
use alloc::vec::Vec;
use core::{iter, mem};

use recovery::{ForkCause, Timeline, TimelineId, TimelineRelation};
use serde::{Deserialize, Serialize};
use tracing::{error, info};
use units::{Position, injected_bug};

pub use self::fence::{DataExtent, FenceReason};
use crate::facts::MemberView;
use crate::source_cluster::SourceCluster;

/// The maximum number of former peers that a member keeps dialing. It is enough for two clusters of
/// nine voters.
const FORMER_PEERS_MAX: usize = 16;

/// The maximum number of coexisting restores that a member remembers. Only those that are still
/// running matter.
const COEXISTING_MAX: usize = 32;

/// A running member's description of its history, which it serves to its peers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct TimelineReport {
    /// The cluster ID.
    pub cluster: u64,
    /// The member's timeline.
    pub timeline: Timeline,
    /// The member's latest revision.
    pub revision: i64,
    /// Whether the member is the leader, or is connected to its leader.
    pub has_leader: bool,
    /// The peer URLs that the member advertises, or is registered with.
    pub peer_urls: Vec<String>,
    /// The member IDs that the cluster has removed, if it descends from another timeline.
    pub removed: Option<Vec<u64>>,
    /// The member's fork history.
    #[serde(flatten)]
    pub forks: ForkHistory,
}

/// Details about *forks*, the restores and forced starts that branch a new timeline off an existing
/// one. They are stored here because a timeline's text form has no field for them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct ForkHistory {
    /// The restored timelines that have run while the original cluster had a quorum, newest first.
    coexisting: Vec<TimelineId>,
    /// One record per forced start of this member: the timeline that it left, and the term and
    /// index of its last log entry at that point.
    forced_after: Vec<(TimelineId, u64, u64)>,
    /// The revision at which this member bootstrapped its cluster. That is the snapshot's revision
    /// after a restore, and 1 for an empty cluster. It is `None` for a member that was added later.
    pub first_revision: Option<i64>,
}

/// A member's persistent record of its timeline and peers. It is stored outside the engine, so it
/// survives the loss of the engine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct TimelineRecord {
    cluster: u64,
    member: Option<u64>,
    /// The member's timeline.
    pub timeline: Timeline,
    /// The peer URLs of the other voters. In a cluster that was set up with `etcdd init`, this also
    /// includes the URLs of the learners.
    pub voters: Vec<String>,
    /// The peer URLs of the remaining members.
    #[serde(default)]
    learners: Vec<String>,
    /// The URLs in `voters` and `learners` whose members were added, but are not known to have run.
    #[serde(default)]
    unstarted: Vec<String>,
    /// The peer URLs of the voters that `--force-new-cluster` has removed. They may still be
    /// running.
    pub former_peers: Vec<String>,
    fence: Option<FenceReason>,
    /// The successors that an operator has rejected with `etcdutl unfence`.
    rejected: Vec<TimelineId>,
    /// The cluster that this member was restored from, if it is the only voter and has not run yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<SourceCluster>,
    /// The fork history, which the member includes in its reports.
    #[serde(flatten)]
    pub forks: ForkHistory,
}

/// The members whose peer URLs a restore must use to count as a replacement for the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RestoreScope {
    /// Only voters. This applies to a cluster whose members the operator manages, as with etcd. A
    /// restore at a learner's URL counts as a recovery drill.
    #[default]
    Voters,
    /// All members. This applies to a cluster that was set up with `etcdd init`, where a recovery
    /// can start on any machine.
    AllMembers,
}

impl TimelineRecord {
    /// Updates the record from the member's current state. A change of timeline clears the fence.
    pub(crate) fn update(&mut self, view: &MemberView, scope: RestoreScope) {
        let mut voters = Vec::new();
        let mut learners = Vec::new();
        self.unstarted.clear();
        self.source = None;
        self.member = Some(view.identity.node.0);
        for member in view.peers() {
            // An added member has no name until it first starts. A bootstrap member is not
            // affected, because it gets its name from the flags.
            if member.client_urls.is_empty() && member.name.is_empty() {
                self.unstarted.extend_from_slice(&member.peer_urls);
            }
            let is_in_scope = !member.is_learner || scope == RestoreScope::AllMembers;
            if is_in_scope { &mut voters } else { &mut learners }.extend(member.peer_urls);
        }
        let old_voters = mem::replace(&mut self.voters, voters);
        let relation = self.timeline.compare(&view.timeline);
        // The new timeline does not descend from the recorded one, so other data was copied over
        // this directory. The recorded forced starts do not apply to that data.
        if relation.differs() && relation != TimelineRelation::Ancestor {
            self.forks.forced_after.clear();
        }
        if relation.differs() {
            self.fence = None;
            self.rejected = Vec::new();
            self.former_peers.splice(..0, old_voters);
            self.former_peers.truncate(FORMER_PEERS_MAX);
        }
        self.former_peers.retain(|url| !self.voters.contains(url) && !learners.contains(url));
        self.cluster = view.identity.cluster.0;
        self.learners = learners;
        self.timeline.clone_from(&view.timeline);
    }

    /// Records the position of the last log entry at the forced start that created the current
    /// timeline.
    pub(crate) fn record_force(&mut self, last: Position) {
        let ancestors = &self.timeline.ancestors;
        let recorded = &mut self.forks.forced_after;
        recorded.retain(|(parent, ..)| ancestors.iter().any(|fork| fork.parent == *parent));
        recorded.extend(ancestors.first().map(|fork| (fork.parent, last.term.0, last.index.0)));
    }

    /// Returns the peer URLs of all other members.
    pub(crate) fn member_urls(&self) -> impl Iterator<Item = &String> {
        self.voters.iter().chain(&self.learners)
    }

    /// Returns whether the member at a peer URL has a conflicting history. It is not a conflict if
    /// an unrelated cluster has reused a former peer's address.
    #[must_use]
    pub fn conflicts_with(&self, url: &String, report: &TimelineReport) -> bool {
        let relation = self.timeline.compare(&report.timeline);
        let is_url_reused = self.former_peers.contains(url) && report.cluster != self.cluster;
        // The peer has a leader and has accepted writes, but is not known to share this timeline.
        let serves_separately = report.has_leader
            && report.revision > 1
            && !accepts_removal(&self.timeline, &report.timeline);
        relation.is_fork() || (relation.differs() || serves_separately) && !is_url_reused
    }

    /// Returns the IDs of the restored timelines in `report` that could fence this member, because
    /// they are not known to coexist. There are up to two: the timeline that the restore created,
    /// and the reporting cluster's current one.
    ///
    /// With [`RestoreScope::AllMembers`], another cluster counts as a restore even if it does not
    /// descend from this member's timeline.
    pub(crate) fn unresolved_restore_ids(
        &self,
        report: &TimelineReport,
        scope: RestoreScope,
    ) -> Vec<TimelineId> {
        let relation = self.timeline.compare(&report.timeline);
        let is_foreign = report.cluster != self.cluster || relation.differs();
        let restored_id = match self.fork_path(report) {
            Some(ForkPath { restore: Some(restored_id), .. }) => Some(restored_id),
            None if scope == RestoreScope::AllMembers
                && is_foreign
                && relation != TimelineRelation::Descendant =>
            {
                None
            }
            _ => return Vec::new(),
        };
        let ids = restored_id.into_iter().chain(report.timeline.id);
        ids.filter(|id| !self.forks.coexisting.contains(id)).collect()
    }

    /// Records that these timelines have run while the original cluster had a quorum.
    pub(crate) fn record_coexisting(&mut self, ids: impl IntoIterator<Item = TimelineId>) {
        let coexisting = &mut self.forks.coexisting;
        for id in ids {
            if !coexisting.contains(&id) && !injected_bug!(CoexistenceForgotten) {
                coexisting.insert(0, id);
            }
        }
        coexisting.truncate(COEXISTING_MAX);
    }

    /// Records those of `ids` that the peer's report lists as coexisting. Copying the peer's whole
    /// list could evict the entries that matter to this member.
    pub(crate) fn adopt_coexisting(&mut self, mut ids: Vec<TimelineId>, report: &TimelineReport) {
        ids.retain(|id| report.forks.coexisting.contains(id));
        self.record_coexisting(ids);
    }

    /// Returns whether the reporting cluster was restored from this timeline, and is known to
    /// coexist with it.
    pub(crate) fn coexists_with(&self, report: &TimelineReport) -> bool {
        let restore = self.fork_path(report).and_then(|path| path.restore);
        restore.is_some_and(|restored_id| self.forks.coexisting.contains(&restored_id))
    }

    /// Records the restores that the reports list as coexisting. Then returns the reason to fence
    /// this member, if there is one. A forced successor takes precedence over a restored one.
    ///
    /// `init_restore` is the URL and timeline of a restore that is known only from the records of
    /// `etcdd init`, not from a report.
    pub(crate) fn evaluate_reports(
        &mut self,
        reports: &[(String, TimelineReport)],
        init_restore: Option<(String, TimelineId)>,
    ) -> Option<FenceReason> {
        let unresolved = reports.iter().flat_map(|(_, peer_report)| {
            self.unresolved_restore_ids(peer_report, RestoreScope::Voters)
        });
        let mut ids = Vec::from_iter(unresolved);
        ids.extend(self.fence.as_ref().and_then(FenceReason::restore));
        ids.extend(init_restore.as_ref().map(|(_, id)| *id));
        reports.iter().for_each(|(_, report)| self.adopt_coexisting(ids.clone(), report));

        // If this member's own cluster has a leader, no restore fences this member. That cluster
        // will soon see the restore, and record it as coexisting.
        let has_leader = reports.iter().any(|(_, report)| {
            report.has_leader && self.timeline.compare(&report.timeline) == TimelineRelation::Same
        });
        let fences = reports.iter().filter_map(|(url, report)| self.fence_for_report(url, report));
        let fences =
            fences.chain(init_restore.map(|(url, id)| FenceReason::for_init_restore(url, id)));
        let applies = |fence: &FenceReason| {
            let is_exempt = |id| has_leader || self.forks.coexisting.contains(&id);
            !self.rejected.contains(&fence.successor()) && !fence.restore().is_some_and(is_exempt)
        };
        fences.filter(applies).min_by_key(|fence| fence.restore().is_some())
    }

    /// Lifts a fence that a restore has caused, if that restore is now known to coexist. This
    /// happens if the member was fenced before the rest of its cluster saw the restore.
    pub(crate) fn lift_if_coexisting(&mut self) {
        let coexists = |id| self.forks.coexisting.contains(&id);
        if self.fence.take_if(|fence| fence.restore().is_some_and(coexists)).is_some() {
            info!("lifted the fence, because this member's cluster has survived that restore");
        }
    }

    pub(crate) fn set_fence(&mut self, fence: FenceReason) {
        self.fence = Some(fence);
    }

    /// Returns whether the record contains nothing that the next start needs.
    #[must_use]
    pub fn is_blank(&self) -> bool {
        self.timeline.is_unknown()
            && self.fence.is_none()
            && self.rejected.is_empty()
            && self.source.is_none()
            && self.forks.coexisting.is_empty()
            && self.forks.first_revision.is_none()
    }

    /// Returns the fence, if the member is fenced.
    #[must_use]
    pub fn fence(&self) -> Option<&FenceReason> {
        self.fence.as_ref()
    }

    /// Returns the record as the next start would load it. The result differs only if the simulator
    /// has injected a bug.
    #[must_use]
    pub fn reloaded(self) -> Self {
        Self { fence: self.fence.filter(|_| !injected_bug!(FenceForgotten)), ..self }
    }

    /// Lifts the fence, and returns the successor's timeline ID. That timeline cannot fence the
    /// member again.
    pub fn unfence(&mut self) -> Option<TimelineId> {
        let successor = self.fence.take()?.successor();
        self.rejected.push(successor);
        Some(successor)
    }

    /// Returns the reason to fence this member, if the cluster that reports from `url` is a
    /// successor.
    fn fence_for_report(&self, url: &String, report: &TimelineReport) -> Option<FenceReason> {
        let is_claimed = self.member_urls().any(|entry| entry == url)
            && report.peer_urls.contains(url)
            && !self.unstarted.contains(url);
        let successor = report.timeline.id.filter(|_| is_claimed)?;
        if self.is_second_bootstrap(report) {
            return Some(FenceReason::for_second_bootstrap(url.clone(), successor));
        }
        let ForkPath { revision, restore } = self.fork_path(report)?;
        // Look up the term and index at which the reporting member was forced off this timeline.
        let mut positions = report.forks.forced_after.iter();
        let forced_after = positions
            .find(|entry| Some(entry.0) == self.timeline.id)
            .map(|entry| (entry.1, entry.2));
        // Only a forced member records where its log ended. Without that position, the successor
        // was restored from a snapshot.
        if let Some(restored_id) = restore.filter(|_| forced_after.is_none()) {
            let fence = FenceReason::for_restore(url.clone(), successor, revision, restored_id);
            return self.voters.contains(url).then_some(fence);
        }
        Some(FenceReason::for_force(url.clone(), successor, revision, forced_after, restore))
    }

    /// Returns whether this member was wiped and bootstrapped again, with an ID that the reporting
    /// cluster removed in a forced start.
    fn is_second_bootstrap(&self, report: &TimelineReport) -> bool {
        self.is_removed_in(report) == Some(true)
            && self.timeline.ancestors.is_empty()
            && self.timeline.compare(&report.timeline) == TimelineRelation::Unrelated
            && report.timeline.ancestors.first().is_some_and(|fork| fork.cause == ForkCause::Forced)
    }

    /// Returns whether the reporting cluster has removed this member. Returns `None` if the report
    /// or this record is from etcdd 0.1.4, which lacks the necessary fields.
    fn is_removed_in(&self, report: &TimelineReport) -> Option<bool> {
        Some(report.removed.as_ref()?.contains(&self.member?) && report.cluster == self.cluster)
    }

    /// Returns how the reported timeline descends from this one, if it does. A restored member that
    /// has no timeline ID yet is ignored, because its cluster has never had a leader, and may never
    /// elect one.
    fn fork_path(&self, report: &TimelineReport) -> Option<ForkPath> {
        let own_id = self.timeline.id?;
        let reported = &report.timeline;
        // Pair each fork with the timeline that it created, newest first, back to the fork from
        // this member's timeline.
        let forks = Vec::from_iter(lineage(reported).zip(&reported.ancestors));
        let forks = &forks[..=forks.iter().position(|(_, fork)| fork.parent == own_id)?];
        let restore = forks.iter().rfind(|(_, fork)| fork.cause != ForkCause::Forced);
        // A forced cluster that has not removed this member comes from a copy of the data that
        // predates the member. It is treated as a restore.
        let old_copy = forks.last().filter(|_| self.is_removed_in(report) == Some(false));
        Some(ForkPath {
            revision: forks.iter().map(|(_, fork)| fork.revision).min()?,
            restore: restore.or(old_copy).map(|(child, _)| *child),
        })
    }
}

/// How a successor descends from a timeline, through one fork or several.
struct ForkPath {
    /// The lowest revision at which one of the forks occurred.
    revision: i64,
    /// The timeline that the first restore on the path created. It is `None` if the successor is
    /// not treated as a restore, because a forced voter has removed the member.
    restore: Option<TimelineId>,
}

/// Returns whether a member on the timeline `own` believes a peer on the timeline `peer` that says
/// that the member was removed.
///
/// `--force-new-cluster` removes all other members, but that removal is valid only on the new
/// timeline. So a peer on a different timeline is not believed. Nor is a peer without a timeline,
/// if this member has one: that peer may have been forced from data that predates the first
/// timeline.
#[must_use]
pub fn accepts_removal(own: &Timeline, peer: &Timeline) -> bool {
    let peer_lacks_timeline = own.id.is_some() && peer.is_unknown();
    !(own.compare(peer).differs() || peer_lacks_timeline) || injected_bug!(OtherTimelineRemoves)
}

/// Returns the ID of a timeline, followed by those of its ancestors. It is empty if the timeline
/// has no ID.
pub(crate) fn lineage(timeline: &Timeline) -> impl Iterator<Item = TimelineId> {
    let ancestors = timeline.ancestors.iter().map(|fork| Some(fork.parent));
    iter::once(timeline.id).chain(ancestors).map_while(|id| id)
}

/// Logs that a peer URL has a conflicting timeline.
pub(crate) fn log_conflict(own: &Timeline, url: &str, other: &TimelineReport) {
    error!(
        "remote-peer-url" = url,
        "local-timeline" = %own,
        "remote-timeline" = %other.timeline,
        "remedy" = "`etcdctl doctor` shows how to keep either side",
        "a peer is on another timeline of this cluster; no data is exchanged with it"
    );
}
