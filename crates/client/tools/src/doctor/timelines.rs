//! Finds the sides of a split brain.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use proto::autopilotpb::TimelineStatus;
use recovery::Timeline;

use super::access::Access;
use super::member_states::{Member, MemberId, Survey};
use super::metrics::Metrics;
use crate::QueryError;

/// The timelines that each member with a conflict knows, beginning with its own.
pub(super) type Timelines = BTreeMap<MemberId, Result<Vec<TimelineStatus>, QueryError>>;

/// The conflicts that the members have found themselves.
pub(super) async fn reported(survey: &Survey) -> Timelines {
    let asking = Vec::from_iter(survey.members.iter().map(reported_by));
    join_all(asking).await.into_iter().flatten().collect()
}

/// The timelines at the members and at all other endpoints, if two of them are forks of one
/// cluster. During a partition, only a client may reach both sides.
pub(super) async fn observed(access: &Access, survey: &Survey) -> Timelines {
    let mut sides = Vec::new();
    for (member, status) in survey.up() {
        let (place, has_leader) = (member.peer_urls.join(","), status.leader.is_some());
        let side =
            member.metrics.as_ref().and_then(|it| side(place, it, status.revision, has_leader));
        sides.extend(side.map(|side| (member.id, side)));
    }
    let is_known = |url: &String| survey.members.iter().any(|it| it.endpoint.as_ref() == Some(url));
    let mut others = access.client().endpoints().to_vec();
    others.retain(|url| !is_known(url));
    let asking = Vec::from_iter(others.iter().map(|url| access.sample_at(Some(url.clone()))));
    for (url, sample) in others.into_iter().zip(join_all(asking).await) {
        let Ok(sample) = sample else { continue };
        let (header, has_leader) =
            (sample.status.header.unwrap_or_default(), sample.status.leader != 0);
        let side = sample.metrics.ok().and_then(|it| side(url, &it, header.revision, has_leader));
        sides.extend(side.map(|side| (MemberId(header.member_id), side)));
    }
    let timelines =
        Vec::from_iter(sides.iter().filter_map(|(_, it)| it.timeline.parse::<Timeline>().ok()));
    let mut found = Timelines::new();
    if timelines.iter().any(|one| timelines.iter().any(|other| one.compare(other).is_fork())) {
        for (id, side) in sides {
            // The two sides can have a member with the same ID.
            found
                .entry(id)
                .or_insert(Ok(Vec::new()))
                .iter_mut()
                .for_each(|all| all.push(side.clone()));
        }
    }
    found
}

fn side(
    place: String,
    metrics: &Metrics,
    revision: i64,
    has_leader: bool,
) -> Option<TimelineStatus> {
    let timeline = metrics.series("etcdd_timeline_info").first()?.label("timeline");
    Some(proto::message!(TimelineStatus {
        peer_url: place,
        timeline: Some(timeline).filter(|it| !it.is_empty())?.to_owned(),
        revision: revision,
        has_leader: has_leader,
    }))
}

async fn reported_by(
    member: &Member,
) -> Option<(MemberId, Result<Vec<TimelineStatus>, QueryError>)> {
    member.metrics.as_ref()?.value("etcdd_timeline_conflicts").filter(|count| *count > 0.0)?;
    let status = member.contact.as_ref()?.client.autopilot_status(Default::default()).await;
    let sides = status.map(|status| status.timeline.into_iter().chain(status.conflicts).collect());
    Some((member.id, sides.map_err(QueryError::Client)))
}
