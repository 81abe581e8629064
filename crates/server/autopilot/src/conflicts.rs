//! Reports the member's timeline to its peers, and conflicting timelines to operators.
//!
//! A restore or a forced start forks a new timeline, which conflicts with members that still run
//! the old one. A background task, the timeline monitor, detects such conflicts. It stores them in
//! the [`Pilot`].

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

/// The peer-port endpoint for timelines. A GET returns this member's [`TimelineReport`] as JSON,
/// and a PUT announces the report of another member.
pub const PATH: &str = "/timeline";

/// The limit on announcements queued for the timeline monitor. Senders retry any that are dropped.
const ANNOUNCEMENTS_MAX: usize = 16;

impl Pilot {
    /// Replaces the list of conflicting timelines, each with the peer URL at which it was found.
    pub fn set_conflicts(&self, conflicts: Vec<(String, TimelineReport)>) {
        *self.runtime.timelines.conflicts.lock() = conflicts;
    }

    /// Replaces the information about forks that this member includes in its reports.
    pub fn set_forks(&self, forks: ForkHistory) {
        *self.runtime.timelines.forks.lock() = forks;
    }

    /// Adds the timeline and the number of conflicts to the metrics in `page`.
    pub fn write_conflict_metrics(&self, page: &mut Page) {
        // `peek` reads a field of the applied state.
        let timeline = self.handle.cluster().peek(|state| state.timeline().to_string());
        page.add("etcdd_timeline_info", &[("timeline", &*timeline)], true);
        page.add(
            "etcdd_timeline_conflicts",
            &[],
            self.runtime.timelines.conflicts.lock().len() as u64,
        );
    }

    /// Returns a report of this member's timeline, revision and peer URLs.
    #[must_use]
    pub fn timeline_report(&self) -> TimelineReport {
        let state = self.handle.cluster().published();
        let registered = state.members.current.get(&self.handle.identity().node);
        let mut peer_urls = self.config.peers.advertise_urls.to_strings();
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

    /// Waits until a member on another timeline announces its report. This method is cancel safe.
    pub async fn next_announcement(&self) -> TimelineReport {
        let TimelineState { announcements, announced, .. } = &self.runtime.timelines;
        loop {
            if let Some(report) = announcements.lock().pop_front() {
                return report;
            }
            announced.notified().await;
        }
    }

    /// Returns whether `member` responds to a peer RPC within an election timeout.
    pub async fn is_responsive(&self, member: NodeId) -> bool {
        let response = self.handle.cluster().query_member(member, PeerRequest::Version(()));
        matches!(timeout(self.config.raft.election_timeout, response).await, Ok(Some(_)))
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

    /// Returns the status of this member's timeline, and of each conflicting one.
    pub(crate) fn timeline_statuses(&self) -> (TimelineStatus, Vec<TimelineStatus>) {
        let status = |(url, report): &(String, TimelineReport)| {
            proto::message!(TimelineStatus {
                peer_url: url.clone(),
                timeline: report.timeline.to_string(),
                revision: report.revision,
                has_leader: report.has_leader,
            })
        };
        let own = (self.config.peers.advertise_urls.to_strings().join(","), self.timeline_report());
        (status(&own), self.runtime.timelines.conflicts.lock().iter().map(status).collect())
    }
}
