//! Detects a split brain for `etcdctl doctor`, by collecting the members' timelines.
//!
//! A split brain exists if two members are on timelines that forked from the same cluster. Each
//! timeline is then one "side" of the conflict.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use proto::autopilotpb::TimelineStatus;
use recovery::Timeline;

use super::access::ClusterAccess;
use super::cluster_sample::{ClusterSample, MemberId, SampledMember};
use super::metrics::ScrapedMetrics;
use crate::QueryError;

/// For each member involved in a conflict, the timelines that the member knows of. Its own timeline
/// comes first.
pub(super) type TimelinesByMember = BTreeMap<MemberId, Result<Vec<TimelineStatus>, QueryError>>;

/// Returns the timeline conflicts that the members have detected themselves.
pub(super) async fn reported_conflicts(sample: &ClusterSample) -> TimelinesByMember {
    let requests = Vec::from_iter(sample.members.iter().map(fetch_conflicts));
    join_all(requests).await.into_iter().flatten().collect()
}

/// Reads the timelines of the listed members, and of any other endpoints that the client was
/// configured with. Returns them all if any two are forks of the same cluster, and an empty map
/// otherwise. During a partition, the members cannot detect this themselves, but a client may reach
/// both sides.
pub(super) async fn observed_conflicts(
    access: &ClusterAccess,
    sample: &ClusterSample,
) -> TimelinesByMember {
    let mut sides = Vec::new();
    for (member, status) in sample.running_members() {
        let location = member.peer_urls.join(",");
        let has_leader = status.leader.is_some();
        let side = member
            .metrics
            .as_ref()
            .and_then(|it| timeline_status(location, it, status.revision, has_leader));
        sides.extend(side.map(|side| (member.id, side)));
    }
    let is_member_endpoint =
        |url: &String| sample.members.iter().any(|it| it.endpoint.as_ref() == Some(url));
    let mut extra_endpoints = access.client().endpoints().to_vec();
    extra_endpoints.retain(|url| !is_member_endpoint(url));
    let requests =
        Vec::from_iter(extra_endpoints.iter().map(|url| access.sample_at(Some(url.clone()))));
    for (url, endpoint_sample) in extra_endpoints.into_iter().zip(join_all(requests).await) {
        let Ok(endpoint_sample) = endpoint_sample else { continue };
        let header = endpoint_sample.status.header.unwrap_or_default();
        let has_leader = endpoint_sample.status.leader != 0;
        let side = endpoint_sample
            .metrics
            .ok()
            .and_then(|it| timeline_status(url, &it, header.revision, has_leader));
        sides.extend(side.map(|side| (MemberId(header.member_id), side)));
    }
    let timelines =
        Vec::from_iter(sides.iter().filter_map(|(_, it)| it.timeline.parse::<Timeline>().ok()));
    let mut conflicts = TimelinesByMember::new();
    if timelines
        .iter()
        .any(|timeline| timelines.iter().any(|other| timeline.compare(other).is_fork()))
    {
        for (id, side) in sides {
            // Both sides can have a member with the same ID, so append instead of replacing.
            conflicts
                .entry(id)
                .or_insert(Ok(Vec::new()))
                .iter_mut()
                .for_each(|statuses| statuses.push(side.clone()));
        }
    }
    conflicts
}

fn timeline_status(
    location: String,
    metrics: &ScrapedMetrics,
    revision: i64,
    has_leader: bool,
) -> Option<TimelineStatus> {
    let timeline = metrics.series("etcdd_timeline_info").first()?.label("timeline");
    Some(proto::message!(TimelineStatus {
        peer_url: location,
        timeline: Some(timeline).filter(|text| !text.is_empty())?.to_owned(),
        revision: revision,
        has_leader: has_leader,
    }))
}

async fn fetch_conflicts(
    member: &SampledMember,
) -> Option<(MemberId, Result<Vec<TimelineStatus>, QueryError>)> {
    member.metrics.as_ref()?.value("etcdd_timeline_conflicts").filter(|count| *count > 0.0)?;
    let status = member.member_client.as_ref()?.client.autopilot_status(Default::default()).await;
    let sides = status.map(|status| status.timeline.into_iter().chain(status.conflicts).collect());
    Some((member.id, sides.map_err(QueryError::Client)))
}
