//! Shows the member's timeline to its peers, and conflicting timelines to operators.

use axum::body::Body;
use lifecycle::fencing::{ForkFacts, TimelineReport};
use metrics::Page;
use proto::autopilotpb::TimelineStatus;
use recovery::Timeline;
use tokio::time::timeout;
use tonic::Status;
use units::NodeId;
use upkeep::question::Question;

use crate::exchange::request;
use crate::pilot::{Pilot, TimelineState};

/// The endpoint of the peer port that returns a [`TimelineReport`] as JSON. A PUT announces the
/// report of another member.
pub const PATH: &str = "/timeline";

/// The announcements that wait for the monitor. Their senders repeat any that are dropped.
const ANNOUNCEMENTS_MAX: usize = 16;

impl Pilot {
    /// Replaces the conflicts, each with its peer URL.
    pub fn set_conflicts(&self, found: Vec<(String, TimelineReport)>) {
        *self.run.timelines.conflicts.lock() = found;
    }

    /// Replaces what the member's reports say about forks.
    pub fn set_forks(&self, forks: ForkFacts) {
        *self.run.timelines.forks.lock() = forks;
    }

    /// Adds the metrics of the timeline and its conflicts to a page.
    pub fn show_conflicts(&self, page: &mut Page) {
        let timeline = self.handle.peek(|state| state.timeline().to_string());
        page.add("etcdd_timeline_info", &[("timeline", &*timeline)], true);
        page.add("etcdd_timeline_conflicts", &[], self.run.timelines.conflicts.lock().len() as u64);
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
            has_leader: self.is_led(),
            forks: self.run.timelines.forks.lock().clone(),
        }
    }

    /// Waits for the report of a member on another timeline. Dropping the future loses none.
    pub async fn next_announcement(&self) -> TimelineReport {
        let TimelineState { announcements, announced, .. } = &self.run.timelines;
        loop {
            if let Some(report) = announcements.lock().pop_front() {
                return report;
            }
            announced.notified().await;
        }
    }

    /// Whether a member responds to a peer RPC within an election timeout.
    pub async fn responds(&self, member: NodeId) -> bool {
        let asked = self.handle.query_member(member, Question::Version(()));
        matches!(timeout(self.config.election_timeout, asked).await, Ok(Some(_)))
    }

    pub(crate) async fn receive_announcement(&self, body: Body) -> Result<(), Status> {
        let report = request(body).await?;
        let mut waiting = self.run.timelines.announcements.lock();
        if waiting.len() < ANNOUNCEMENTS_MAX {
            waiting.push_back(report);
            self.run.timelines.announced.notify_one();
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
        (status(&own), self.run.timelines.conflicts.lock().iter().map(status).collect())
    }
}
