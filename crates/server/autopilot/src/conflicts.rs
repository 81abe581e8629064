//! Shows the member's timeline to its peers, and conflicting timelines to operators.

use axum::body::Body;
use lifecycle::fencing::{ForkHistory, TimelineReport};
use metrics::Page;
use proto::autopilotpb::TimelineStatus;
use recovery::Timeline;
use tokio::time::timeout;
use tonic::Status;
use units::NodeId;
use upkeep::peer_rpc::PeerRequest;

use crate::peer_http::read_request;
use crate::pilot::{Pilot, TimelineState};

/// The endpoint of the peer port that returns a [`TimelineReport`] as JSON. A PUT announces the
/// report of another member.
pub const PATH: &str = "/timeline";

/// The announcements that wait for the monitor. Their senders repeat any that are dropped.
const ANNOUNCEMENTS_MAX: usize = 16;

impl Pilot {
    /// Replaces the conflicts, each with its peer URL.
    pub fn set_conflicts(&self, conflicts: Vec<(String, TimelineReport)>) {
        *self.runtime.timelines.conflicts.lock() = conflicts;
    }

    /// Replaces what the member's reports say about forks.
    pub fn set_forks(&self, forks: ForkHistory) {
        *self.runtime.timelines.forks.lock() = forks;
    }

    /// Adds the metrics of the timeline and its conflicts to a page.
    pub fn write_conflict_metrics(&self, page: &mut Page) {
        let timeline = self.handle.peek(|state| state.timeline().to_string());
        page.add("etcdd_timeline_info", &[("timeline", &*timeline)], true);
        page.add(
            "etcdd_timeline_conflicts",
            &[],
            self.runtime.timelines.conflicts.lock().len() as u64,
        );
    }

    /// What this member says about its history.
    #[must_use]
    pub fn timeline_report(&self) -> TimelineReport {
        let state = self.handle.published();
        let registered = state.members.current.get(&self.handle.identity().node);
        let mut peer_urls = self.config.advertise_peer_urls.to_strings();
        peer_urls.extend(registered.iter().flat_map(|member| member.peer_urls.clone()));
        peer_urls.dedup();
        let removed = || state.members.removed.iter().map(|id| id.0).collect();
        TimelineReport {
            removed: (!state.timeline().ancestors.is_empty()).then(removed),
            peer_urls,
            cluster: self.handle.identity().cluster.0,
            timeline: Timeline::clone(state.timeline()),
            revision: state.snapshot.revision().0,
            has_leader: self.has_leader(),
            forks: self.runtime.timelines.forks.lock().clone(),
        }
    }

    /// Waits for the report of a member on another timeline. Dropping the future loses none.
    pub async fn next_announcement(&self) -> TimelineReport {
        let TimelineState { announcements, announced, .. } = &self.runtime.timelines;
        loop {
            if let Some(report) = announcements.lock().pop_front() {
                return report;
            }
            announced.notified().await;
        }
    }

    /// Whether a member responds to a peer RPC within an election timeout.
    pub async fn is_responsive(&self, member: NodeId) -> bool {
        let response = self.handle.query_member(member, PeerRequest::Version(()));
        matches!(timeout(self.config.election_timeout, response).await, Ok(Some(_)))
    }

    pub(crate) async fn receive_announcement(&self, body: Body) -> Result<(), Status> {
        let report = read_request(body).await?;
        let mut queue = self.runtime.timelines.announcements.lock();
        if queue.len() < ANNOUNCEMENTS_MAX {
            queue.push_back(report);
            self.runtime.timelines.announced.notify_one();
        }
        Ok(())
    }

    /// This member's timeline, and the conflicting ones.
    pub(crate) fn timeline_statuses(&self) -> (TimelineStatus, Vec<TimelineStatus>) {
        let status = |(url, report): &(String, TimelineReport)| {
            proto::message!(TimelineStatus {
                peer_url: url.clone(),
                timeline: report.timeline.to_string(),
                revision: report.revision,
                has_leader: report.has_leader,
            })
        };
        let own = (self.config.advertise_peer_urls.to_strings().join(","), self.timeline_report());
        (status(&own), self.runtime.timelines.conflicts.lock().iter().map(status).collect())
    }
}
