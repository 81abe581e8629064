//! Shows the member's timeline to its peers, and conflicting timelines to operators.

use config::Config;
use futures_util::future::join_all;
use host::Handle;
use metrics::Page;
use proto::autopilotpb::TimelineStatus;
use recovery::Timeline;
use recovery::fencing::{TimelineRecord, TimelineReport};
use state::Member;
use tokio::time::timeout;
use tracing::{error, info};
use units::NodeId;
use upkeep::question::Question;

use crate::pilot::Pilot;

/// The endpoint of the peer port that returns a [`TimelineReport`] as JSON.
pub const PATH: &str = "/timeline";

/// Copies the member's timeline and the other voters into its record. Replicas from `etcdd init`
/// count as voters, because a recovery can begin on any such machine.
pub fn update_record(handle: &Handle, config: &Config, record: &mut TimelineRecord) {
    let (state, own) = (handle.published(), handle.identity());
    let others = state.members.current.values().filter(|it| it.id != own.node.0);
    let voters =
        others.filter(|it| !it.is_learner || config.cluster.autopilot.machine_dir.is_some());
    let urls = voters.flat_map(|voter| voter.peer_urls.clone()).collect();
    record.update(own.cluster.0, state.timeline(), urls);
}

/// Logs that a peer URL has a conflicting timeline.
pub fn log(own: &Timeline, url: &str, other: &TimelineReport) {
    error!(
        "remote-peer-url" = url,
        "local-timeline" = %own,
        "remote-timeline" = %other.timeline,
        "remedy" = "`etcdctl doctor` shows how to keep either side",
        "a peer is on another timeline of this cluster; no data is exchanged with it"
    );
}

impl Pilot {
    /// The peer URLs at which another timeline may run. A member responds to peer RPCs only from
    /// its own timeline, so a healthy cluster needs no further connections.
    pub async fn unconfirmed_urls(&self, record: &TimelineRecord) -> Vec<String> {
        if record.timeline.is_unknown() {
            return Vec::new();
        }
        let ((_, members), leads) = (self.cluster(), self.handle.leading().ready);
        let checked = members.current.values().filter(|member| leads || !member.is_learner);
        let checks = Vec::from_iter(checked.map(|member| self.urls_if_silent(member)));
        let mut others = [self.peer_urls(), record.former_peers.clone()].concat();
        others.retain(|url| !members.current.values().any(|it| it.peer_urls.contains(url)));
        [join_all(checks).await.concat(), others].concat()
    }

    /// Replaces the conflicts, each with its peer URL, and logs the changes.
    pub fn set_conflicts(&self, found: Vec<(String, TimelineReport)>) {
        let (own, mut known) = (self.timeline_report().timeline, self.run.conflicts.lock());
        for (url, report) in &found {
            if !known.iter().any(|(at, former)| at == url && former.timeline == report.timeline) {
                log(&own, url, report);
            }
        }
        if found.is_empty() && !known.is_empty() {
            info!("no reachable peer is on another timeline");
        }
        *known = found;
    }

    /// Adds the metric of the conflicts to a page.
    pub fn show_conflicts(&self, page: &mut Page) {
        page.add("etcdd_timeline_conflicts", &[], self.run.conflicts.lock().len() as u64);
    }

    pub(crate) fn timeline_report(&self) -> TimelineReport {
        let state = self.handle.published();
        let registered = state.members.current.get(&self.handle.identity().node);
        let mut peer_urls = self.config.advertise_peer_urls.to_strings();
        peer_urls.extend(registered.iter().flat_map(|member| member.peer_urls.clone()));
        peer_urls.dedup();
        TimelineReport {
            peer_urls,
            cluster: self.handle.identity().cluster.0,
            timeline: Timeline::clone(state.timeline()),
            revision: state.snapshot.revision().0,
            has_leader: self.is_led(),
        }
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
        (status(&own), self.run.conflicts.lock().iter().map(status).collect())
    }

    async fn urls_if_silent(&self, member: &Member) -> Vec<String> {
        let asked = self.handle.ask(NodeId(member.id), Question::Version(()));
        match timeout(self.config.election_timeout, asked).await {
            Ok(Some(_)) => Vec::new(),
            _ => member.peer_urls.clone(),
        }
    }
}
