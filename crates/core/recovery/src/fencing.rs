//! What a member does when it finds another timeline at a peer URL.
//!
//! | the member | finds | it |
//! |---|---|---|
//! | is starting, or has no quorum | a successor at a voter's URL | is fenced: it stays out |
//! | otherwise | any conflicting timeline | reports it, and keeps running |
//!
//! Only a dialed URL that the successor claims counts. So a copy cannot fence a member by calling
//! it, or by listening on the port of a stopped voter.

use alloc::string::String;
use alloc::vec::Vec;
use core::mem;

use serde::{Deserialize, Serialize};
use units::planted;

use crate::timeline::{Timeline, TimelineId, TimelineRelation};

/// The former peers that a member keeps dialing. This is enough for two clusters of nine voters.
const FORMER_PEERS_MAX: usize = 16;

/// What a running member says about its history.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct TimelineReport {
    /// The cluster's ID.
    pub cluster: u64,
    /// The member's timeline.
    pub timeline: Timeline,
    /// Its newest revision.
    pub revision: i64,
    /// Whether it leads, or reaches its leader.
    pub has_leader: bool,
    /// The peer URLs that it advertises, or is registered with.
    pub peer_urls: Vec<String>,
}

/// What a member remembers about its timeline, even if its engine is lost.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct TimelineRecord {
    cluster: u64,
    /// The member's timeline.
    pub timeline: Timeline,
    /// The peer URLs of the other voters, and of the replicas in a cluster from `etcdd init`.
    pub voters: Vec<String>,
    /// The peer URLs of the voters that `--force-new-cluster` has removed. They may still run.
    pub former_peers: Vec<String>,
    fence: Option<SuccessorFound>,
    /// The successors that an operator has rejected.
    rejected: Vec<TimelineId>,
}

/// Why a member is fenced.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, thiserror::Error)]
#[error("this member is fenced: {url} runs a cluster that was restored or forced from this one")]
pub struct SuccessorFound {
    url: String,
    successor: TimelineId,
}

impl TimelineRecord {
    /// Records the member's present state. A new timeline is not fenced.
    pub fn update(&mut self, cluster: u64, timeline: &Timeline, voters: Vec<String>) {
        let former = mem::replace(&mut self.voters, voters);
        if self.timeline.compare(timeline).differs() {
            (self.fence, self.rejected) = (None, Vec::new());
            self.former_peers.splice(..0, former);
            self.former_peers.truncate(FORMER_PEERS_MAX);
        }
        self.former_peers.retain(|url| !self.voters.contains(url));
        (self.cluster, self.timeline) = (cluster, timeline.clone());
    }

    /// Whether the member at a peer URL has another history. A former peer's address can pass to a
    /// different cluster, which is no conflict.
    #[must_use]
    pub fn conflicts_with(&self, url: &String, report: &TimelineReport) -> bool {
        let relation = self.timeline.compare(&report.timeline);
        let is_reused = self.former_peers.contains(url) && report.cluster != self.cluster;
        let serves_apart = report.has_leader
            && report.revision > 1
            && !accepts_removal(&self.timeline, &report.timeline);
        relation.is_fork() || (relation.differs() || serves_apart) && !is_reused
    }

    /// Fences the member if this URL is a voter's and runs a successor. Call this only for a
    /// member that is starting or has no quorum.
    pub fn fence_if_superseded(&mut self, url: &String, report: &TimelineReport) {
        // A restored member without an ID has never had a leader, and may never get one.
        if let Some(successor) = report.timeline.id
            && self.voters.contains(url)
            && report.peer_urls.contains(url)
            && self.timeline.compare(&report.timeline) == TimelineRelation::Ancestor
        {
            self.fence_by(url, successor);
        }
    }

    /// Fences the member, unless an operator has rejected this successor.
    pub fn fence_by(&mut self, url: &str, successor: TimelineId) {
        if !self.rejected.contains(&successor) {
            self.fence = Some(SuccessorFound { url: url.into(), successor });
        }
    }

    /// Whether the record says nothing that a start needs.
    #[must_use]
    pub fn is_blank(&self) -> bool {
        self.timeline.is_unknown() && self.fence.is_none() && self.rejected.is_empty()
    }

    /// Why the member must stay out, if it must.
    #[must_use]
    pub fn fence(&self) -> Option<&SuccessorFound> {
        self.fence.as_ref()
    }

    /// The record as the next start reads it.
    #[must_use]
    pub fn reloaded(self) -> Self {
        Self { fence: self.fence.filter(|_| !planted!(FenceForgotten)), ..self }
    }

    /// Lifts the fence, and returns the successor. That timeline cannot fence the member again.
    pub fn unfence(&mut self) -> Option<TimelineId> {
        let successor = self.fence.take()?.successor;
        self.rejected.push(successor);
        Some(successor)
    }
}

/// Whether a member believes a peer that says that it was removed. `--force-new-cluster` removes
/// all other members, but only on its own timeline. Data from before the first timeline can be
/// forced too, and then has none.
#[must_use]
pub fn accepts_removal(own: &Timeline, peer: &Timeline) -> bool {
    let is_older = own.id.is_some() && peer.is_unknown();
    !(own.compare(peer).differs() || is_older) || planted!(OtherTimelineRemoves)
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;

    fn is_fenced_by(record: &mut TimelineRecord, url: &str, timeline: &str) -> bool {
        let timeline = timeline.parse().unwrap();
        let peer_urls = vec!["voter".into(), "elsewhere".into()];
        let report =
            TimelineReport { cluster: 1, timeline, revision: 9, has_leader: true, peer_urls };
        record.fence_if_superseded(&url.into(), &report);
        record.fence().is_some()
    }

    #[test]
    fn a_peer_without_a_timeline_removes_only_members_without_one() {
        let [known, unknown] = ["a", ""].map(|text| text.parse::<Timeline>().unwrap());
        assert!(!accepts_removal(&known, &unknown));
        assert!(accepts_removal(&unknown, &known) && accepts_removal(&unknown, &unknown));
    }

    #[test]
    fn a_drill_that_only_listens_at_a_voters_url_does_not_fence() {
        let mut record = TimelineRecord::default();
        record.update(1, &"a".parse().unwrap(), vec!["unclaimed".into()]);
        assert!(!is_fenced_by(&mut record, "unclaimed", "b,a@5+0"));
    }

    #[test]
    fn only_a_successor_at_a_voters_url_fences_and_only_until_it_is_rejected() {
        let mut record = TimelineRecord::default();
        record.update(1, &"b,a@1".parse().unwrap(), vec!["voter".into()]);
        for timeline in ["", "a", "b,a@1", "c,a@1", "c", ",b@5+0,a@1"] {
            assert!(!is_fenced_by(&mut record, "voter", timeline), "{timeline}");
        }
        assert!(!is_fenced_by(&mut record, "elsewhere", "c,b@5,a@1"));
        assert!(is_fenced_by(&mut record, "voter", "c,b@5,a@1"));
        assert_eq!(record.unfence(), Some(TimelineId(0xc)));
        assert!(!is_fenced_by(&mut record, "voter", "c,b@5,a@1"));
        assert!(is_fenced_by(&mut record, "voter", "d,b@5,a@1"));

        record.update(1, &"e,b@7,a@1".parse().unwrap(), vec![]);
        assert_eq!((record.fence, record.former_peers), (None, vec!["voter".into()]));
    }
}
