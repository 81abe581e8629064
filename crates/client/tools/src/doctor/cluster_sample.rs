//! Samples a cluster for `etcdctl doctor`: lists its members, reads the status and metrics of each,
//! and derives the leader and the state of the quorum.
//!
//! The "in-process member" exists only when this code runs inside a server. It is that server's own
//! member, which is called directly and so has no endpoint.

use std::fmt;
use std::ops::RangeInclusive;
use std::time::Duration;

use client::{Consistency, Error};
use futures_util::future::{OptionFuture, join, join_all};
use proto::etcdserverpb::{self, StatusResponse};
use serde::{Serialize, Serializer};

use super::access::{ClusterAccess, EndpointSample, MemberClient, SampleError, now_ms};
use super::metrics::{MemberCounters, ScrapedMetrics};
use crate::member_queries::{find_out_of_service, is_from, query_all};

/// The state of a cluster's members at one point in time.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
#[serde(rename_all = "camelCase")]
pub struct ClusterSample {
    /// When the members were queried, in milliseconds since the Unix epoch.
    pub time_ms: i64,
    /// The cluster ID, in hexadecimal.
    pub cluster_id: String,
    /// The member that served the member list.
    pub answered_by: MemberId,
    /// The leader in the highest term for which any member knows a leader.
    pub leader: Option<MemberId>,
    /// Whether the metrics show that the cluster uses a journal.
    pub has_journal: bool,
    /// How many voters are needed and available.
    pub quorum: QuorumStatus,
    /// The members, sorted by name.
    pub members: Vec<SampledMember>,
}

/// A member ID. It is displayed and serialized in hexadecimal.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub struct MemberId(pub u64);

/// How many voters are needed and available.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[serde(rename_all = "camelCase")]
pub struct QuorumStatus {
    /// The number of voters.
    pub voters: usize,
    /// The size of a quorum: a majority of the voters, or 1 if the cluster uses a journal.
    pub needed: usize,
    /// The number of voters not known to be down, unstarted or partitioned from the leader.
    pub available: usize,
    /// How many more voters may fail.
    pub may_fail: usize,
    /// Whether enough voters are available, and there is a leader if any member responded.
    pub exists: bool,
}

/// A member's entry in the member list, with the status and metrics that it reported.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
#[serde(rename_all = "camelCase")]
pub struct SampledMember {
    /// The member ID.
    pub id: MemberId,
    /// The member's name. Empty if it has never started.
    pub name: String,
    /// The advertised peer URLs.
    pub peer_urls: Vec<String>,
    /// The advertised client URLs.
    pub client_urls: Vec<String>,
    /// Whether the member is a learner.
    pub is_learner: bool,
    /// Whether the member is a read replica: a learner whose metrics show `--learner-serves`.
    pub is_replica: bool,
    /// Whether the member is [`ClusterSample::leader`].
    pub is_leader: bool,
    /// Whether the member responded.
    pub state: MemberState,
    /// Whether the in-process member has a peer connection to this one. Set only for a member that
    /// cannot be queried directly.
    #[serde(skip)]
    pub is_connected: bool,
    /// Why the member is down, or why its state is unknown.
    pub problem: Option<String>,
    /// The endpoint at which the member responded.
    pub endpoint: Option<String>,
    /// Whether the member runs etcd or etcdd. `None` if its metrics cannot be read.
    pub program: Option<Implementation>,
    /// The etcdd release and commit.
    pub release: Option<String>,
    /// The number of committed entries that the member has not applied yet.
    pub lag: Option<u64>,
    /// The latency of the status request, including the time to connect.
    pub response_ms: Option<f64>,
    /// The member's status, if it is up.
    pub status: Option<MemberStatus>,
    /// Selected values from the member's metrics.
    pub counters: Option<MemberCounters>,
    /// Why [`Self::counters`] is missing although the member is up.
    pub counters_problem: Option<String>,
    /// Whether another member has the same name, which is common in clusters that use a journal.
    #[serde(skip)]
    pub(super) shares_name: bool,
    #[serde(skip)]
    pub(super) member_client: Option<MemberClient>,
    #[serde(skip)]
    pub(super) metrics: Option<ScrapedMetrics>,
    /// Lower and upper bounds on how far the member's clock is ahead of the local clock.
    #[serde(skip)]
    pub(super) clock_offset_ms: Option<RangeInclusive<i64>>,
}

/// Whether a member responds to status requests.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[serde(rename_all = "lowercase")]
pub enum MemberState {
    /// The member returned its status.
    Up,
    /// The member refuses connections, or does not respond in time.
    Down,
    /// The member was added, but has never joined.
    Unstarted,
    /// The member cannot be queried from this machine, or by this user. It may be healthy.
    #[default]
    Unknown,
}

/// The server implementation that a member runs.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[serde(rename_all = "lowercase")]
pub enum Implementation {
    /// etcd.
    Etcd,
    /// etcdd.
    Etcdd,
}

/// A member's response to the `Status` RPC.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[serde(rename_all = "camelCase")]
pub struct MemberStatus {
    /// The etcd version. For etcdd, this is the etcd version that it can replace.
    pub version: String,
    /// The leader, as known to this member.
    pub leader: Option<MemberId>,
    /// The current Raft term.
    pub term: u64,
    /// The commit index.
    pub index: u64,
    /// The applied index.
    pub applied: u64,
    /// The current revision.
    pub revision: i64,
    /// The size of the database.
    pub size_bytes: u64,
    /// How much of the database is in use.
    pub used_bytes: u64,
    /// The database quota, if the member has one and reports it.
    pub quota_bytes: Option<u64>,
    /// The alarms of the whole cluster.
    pub alarms: Vec<Alarm>,
    /// The alarms and other problems, exactly as the member reported them.
    pub errors: Vec<String>,
}

/// An active alarm.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[non_exhaustive]
pub struct Alarm {
    /// The member that the alarm was raised for, or 0 if the alarm has no member ID.
    pub member: MemberId,
    /// `NOSPACE` or `CORRUPT`.
    pub kind: String,
}

/// Lists the members, and requests the status and metrics of all of them concurrently.
///
/// # Errors
///
/// Fails if the members cannot be listed.
pub async fn sample_cluster(access: &ClusterAccess) -> Result<ClusterSample, Error> {
    let client = access.client();
    // A serializable member list works without a quorum.
    let list = client.members(Consistency::Serializable).await?;
    let header = list.header.unwrap_or_default();
    let time_ms = now_ms();
    let request =
        |url: String| access.can_send_credentials(&url).then(|| access.sample_at(Some(url)));
    // An in-process client has no endpoint, so its member is sampled directly.
    let in_process =
        OptionFuture::from(client.endpoints().is_empty().then(|| access.sample_at(None)));
    let (results, in_process) =
        join(query_all(&list, client.endpoints(), request), in_process).await;
    let results = results.into_iter().map(|(url, result)| (Some(url), result));
    let results: Vec<_> = results.chain(in_process.map(|result| (None, result))).collect();
    let mut members: Vec<SampledMember> = Vec::new();
    for listed in list.members {
        let result = find_sample(&listed, header.cluster_id, &results);
        members.push(SampledMember::from_list_entry(listed).with_sample(result));
    }
    members.sort_by_key(|member| (member.name.is_empty(), member.name.clone(), member.id));
    let cluster_id = format!("{:x}", header.cluster_id);
    let answered_by = MemberId(header.member_id);
    Ok(ClusterSample { time_ms, cluster_id, answered_by, ..ClusterSample::default() }
        .with_members(members))
}

impl ClusterSample {
    /// Samples the running members again. The others are skipped, to avoid a second timeout.
    pub(super) async fn resample(&self, access: &ClusterAccess) -> Self {
        let time_ms = now_ms();
        let requests: Vec<_> = self.members.iter().map(|member| member.resample(access)).collect();
        let members = join_all(requests).await;
        let cluster_id = self.cluster_id.clone();
        let answered_by = self.answered_by;
        let has_journal = self.has_journal;
        Self { time_ms, cluster_id, answered_by, has_journal, ..Self::default() }
            .with_members(members)
    }

    /// Sets the members, and derives the leader, the quorum status and each member's lag from them.
    pub(super) fn with_members(self, mut members: Vec<SampledMember>) -> Self {
        mark_disconnected(&mut members);
        let statuses = || members.iter().filter_map(|member| member.status.as_ref());
        let leaders = statuses().filter_map(|status| Some((status.term, status.leader?)));
        let leader = leaders.max().map(|(_, leader)| leader);
        let committed = statuses().map(|status| status.index).max();
        let all_metrics = || members.iter().filter_map(|member| member.metrics.as_ref());
        let has_journal = self.has_journal || all_metrics().any(ScrapedMetrics::has_journal);
        let names: Vec<String> = members.iter().map(|member| member.name.clone()).collect();
        for member in &mut members {
            let learner_serves =
                member.metrics.as_ref().and_then(|metrics| metrics.setting("learner-serves"));
            member.is_replica = member.is_learner && learner_serves == Some("true");
            member.shares_name = names.iter().filter(|name| **name == member.name).count() > 1;
            member.is_leader = leader == Some(member.id);
            let applied = member.status.as_ref().map(|status| status.applied);
            member.lag = committed.zip(applied).map(|(committed_index, member_applied)| {
                committed_index.saturating_sub(member_applied)
            });
        }
        let is_available = |member: &&SampledMember| match &member.status {
            Some(status) => status.leader.is_some() || leader.is_none(),
            None => member.state == MemberState::Unknown,
        };
        let voters = || members.iter().filter(|member| !member.is_learner);
        let needed = if has_journal { 1 } else { voters().count() / 2 + 1 };
        let available = voters().filter(is_available).count();
        let quorum = QuorumStatus {
            voters: voters().count(),
            needed,
            available,
            may_fail: available.saturating_sub(needed),
            exists: available >= needed && (leader.is_some() || committed.is_none()),
        };
        Self { leader, has_journal, quorum, members, ..self }
    }

    /// Returns the time since the slowest running member responded.
    pub(super) fn time_since_last_response(&self) -> Duration {
        let slowest_ms =
            self.members.iter().filter_map(|member| member.response_ms).fold(0.0, f64::max);
        let age_ms = now_ms() - self.time_ms - slowest_ms.ceil() as i64;
        Duration::from_millis(age_ms.try_into().unwrap_or_default())
    }

    /// Returns the members that are up, each with its status.
    pub(super) fn running_members(&self) -> impl Iterator<Item = (&SampledMember, &MemberStatus)> {
        self.members.iter().filter_map(|member| Some((member, member.status.as_ref()?)))
    }

    /// Returns the members whose metrics could be read, each with its metrics.
    pub(super) fn member_metrics(&self) -> impl Iterator<Item = (&SampledMember, &ScrapedMetrics)> {
        self.members.iter().filter_map(|member| Some((member, member.metrics.as_ref()?)))
    }

    /// Returns whether every member with readable metrics runs with `--autopilot` (automatic
    /// membership management). Returns `false` if no metrics could be read.
    pub(super) fn has_autopilot(&self) -> bool {
        self.member_metrics().map(|(_, metrics)| metrics.setting("autopilot").is_some()).min()
            == Some(true)
    }

    pub(super) fn member(&self, id: MemberId) -> Option<&SampledMember> {
        self.members.iter().find(|member| member.id == id)
    }
}

impl SampledMember {
    /// Returns the name to display: the member's name, its ID if it has no name, or both if the
    /// name is not unique.
    pub fn label(&self) -> String {
        match self.name.as_str() {
            "" => self.id.to_string(),
            name if self.shares_name => format!("{name}/{}", self.id),
            name => name.to_owned(),
        }
    }

    /// Returns whether the member serves all RPCs: it is a voter or read replica, and in service.
    pub(super) fn can_serve(&self) -> bool {
        (!self.is_learner || self.is_replica) && self.out_of_service_reason().is_none()
    }

    /// Returns whether the member is redirecting its clients to other members.
    pub(super) fn is_diverting(&self) -> bool {
        self.metrics.as_ref().and_then(|metrics| metrics.value("etcdd_diverting_clients"))
            > Some(0.0)
    }

    /// Returns the member's own explanation if it is out of service (it votes, but serves no
    /// client).
    pub(super) fn out_of_service_reason(&self) -> Option<&String> {
        find_out_of_service(&self.status.as_ref()?.errors)
    }

    fn from_list_entry(listed: etcdserverpb::Member) -> Self {
        let etcdserverpb::Member { id, name, peer_urls, client_urls, is_learner } = listed;
        Self { id: MemberId(id), name, peer_urls, client_urls, is_learner, ..Self::default() }
    }

    async fn resample(&self, access: &ClusterAccess) -> Self {
        let Some(member_client) = self.member_client.clone() else { return self.clone() };
        let result = access.sample(member_client).await.and_then(|sample| {
            let is_same_member = sample.status.header.unwrap_or_default().member_id == self.id.0;
            let reason = "its endpoint leads to several members";
            if is_same_member {
                Ok(sample)
            } else {
                Err(SampleError::Inconclusive(reason.to_owned()))
            }
        });
        self.with_sample(result)
    }

    /// Returns this member with all sampled fields replaced by those from `result`.
    fn with_sample(&self, result: Result<EndpointSample, SampleError>) -> Self {
        let listed = Self {
            id: self.id,
            name: self.name.clone(),
            peer_urls: self.peer_urls.clone(),
            client_urls: self.client_urls.clone(),
            is_learner: self.is_learner,
            ..Self::default()
        };
        let EndpointSample { member_client, status, latency, metrics, clock_offset_ms } =
            match result {
                Ok(sample) => sample,
                // A member publishes its client URLs only after it has joined.
                Err(_) if self.client_urls.is_empty() => {
                    return Self { state: MemberState::Unstarted, ..listed };
                }
                Err(SampleError::Inconclusive(reason)) => {
                    return Self { problem: Some(reason), ..listed };
                }
                Err(SampleError::Down(reason)) => {
                    return Self { state: MemberState::Down, problem: Some(reason), ..listed };
                }
            };
        let counters_problem = metrics.as_ref().err().map(ToString::to_string);
        let metrics = metrics.ok();
        let implementation = metrics.as_ref().map(|metrics| {
            if metrics.is_from_etcdd() { Implementation::Etcdd } else { Implementation::Etcd }
        });
        Self {
            state: MemberState::Up,
            endpoint: member_client.endpoint.clone(),
            program: implementation,
            release: metrics.as_ref().and_then(ScrapedMetrics::release),
            response_ms: Some(latency.as_secs_f64() * 1e3),
            status: Some(MemberStatus::from_response(status, metrics.as_ref())),
            counters: metrics.as_ref().map(ScrapedMetrics::counters),
            counters_problem,
            member_client: Some(member_client),
            metrics,
            clock_offset_ms,
            ..listed
        }
    }
}

impl MemberStatus {
    fn from_response(status: StatusResponse, metrics: Option<&ScrapedMetrics>) -> Self {
        // etcd's status includes the quota only since version 3.6, so prefer the metric.
        let quota = metrics.and_then(|metrics| metrics.value("etcd_server_quota_backend_bytes"));
        let quota = quota.map_or(status.db_size_quota, |quota| quota as i64);
        Self {
            version: status.version,
            leader: (status.leader != 0).then_some(MemberId(status.leader)),
            term: status.raft_term,
            index: status.raft_index,
            applied: status.raft_applied_index,
            revision: status.header.unwrap_or_default().revision,
            size_bytes: status.db_size.unsigned_abs(),
            used_bytes: status.db_size_in_use.unsigned_abs(),
            quota_bytes: (quota > 0).then_some(quota.unsigned_abs()),
            alarms: status.errors.iter().filter_map(|error| Alarm::parse(error)).collect(),
            errors: status.errors,
        }
    }
}

impl Alarm {
    /// Parses an entry of a status's `errors`, such as `memberID:10 alarm:NOSPACE`. The `Alarm` RPC
    /// is avoided because it needs a quorum and appends an entry to the Raft log.
    fn parse(error: &str) -> Option<Self> {
        let field = |name: &str| error.split_once(name)?.1.split_whitespace().next();
        let member = field("memberID:").and_then(|id| id.parse().ok()).unwrap_or_default();
        Some(Self { member: MemberId(member), kind: field("alarm:")?.to_owned() })
    }
}

impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}", self.0)
    }
}

impl Serialize for MemberId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// Marks a member of unknown state as down if the in-process member has no peer connection to it.
/// Without an in-process member, the leader's connections are used.
fn mark_disconnected(members: &mut [SampledMember]) {
    let local = members.iter().find(|member| member.endpoint.is_none() && member.metrics.is_some());
    let is_leader = |candidate: &&SampledMember| {
        candidate.status.as_ref().is_some_and(|status| status.leader == Some(candidate.id))
    };
    let is_local = local.is_some();
    let observer = local.or(members.iter().find(is_leader)).cloned();
    let Some(SampledMember { name, metrics: Some(metrics), .. }) = observer else { return };
    for member in members.iter_mut().filter(|member| member.state == MemberState::Unknown) {
        let connection_count =
            metrics.value_with_label("etcd_network_active_peers", "Remote", &member.id.to_string());
        member.is_connected =
            is_local && connection_count.is_some_and(|connections| connections >= 1.0);
        if connection_count.is_some_and(|connections| connections < 1.0) {
            member.state = MemberState::Down;
            let cause = member.problem.take().filter(|_| !is_local);
            let cause = cause.map(|candidate| format!("; {candidate}")).unwrap_or_default();
            member.problem = Some(format!("{name} has no connection to it{cause}"));
        }
    }
}

/// Returns the first sample that came from the member `listed`. If there is none, returns the error
/// from one of its client URLs. An `Inconclusive` error takes precedence over `Down`.
fn find_sample(
    listed: &etcdserverpb::Member,
    cluster_id: u64,
    results: &[(Option<String>, Result<EndpointSample, SampleError>)],
) -> Result<EndpointSample, SampleError> {
    let mut error = None;
    for (endpoint, result) in results {
        let url = endpoint.as_ref().filter(|url| listed.client_urls.contains(url));
        if result.as_ref().is_ok_and(|sample| is_from(&sample.status, cluster_id, listed.id)) {
            return result.clone();
        }
        if let Some(url) = url.filter(|_| !matches!(error, Some(SampleError::Inconclusive(_)))) {
            let wrong_member =
                || SampleError::Inconclusive(format!("{url} leads to another member"));
            error = Some(result.as_ref().err().cloned().unwrap_or_else(wrong_member));
        }
    }
    Err(error
        .unwrap_or_else(|| SampleError::Inconclusive("it has no client URL with TLS".to_owned())))
}

#[cfg(test)]
mod tests {
    use super::{Alarm, MemberId, MemberState, SampledMember, ScrapedMetrics, mark_disconnected};

    #[test]
    fn an_unqueryable_member_without_a_peer_connection_is_down() {
        let text = "etcd_network_active_peers{Remote=\"2\"} 1\n\
                    etcd_network_active_peers{Remote=\"3\"} 0\n";
        let mut members =
            [1, 2, 3].map(|id| SampledMember { id: MemberId(id), ..SampledMember::default() });
        members[0].state = MemberState::Up;
        members[0].metrics = Some(ScrapedMetrics::parse(text));
        mark_disconnected(&mut members);
        assert_eq!(members.each_ref().map(|member| member.is_connected), [false, true, false]);
        let states = members.map(|member| member.state);
        assert_eq!(states, [MemberState::Up, MemberState::Unknown, MemberState::Down]);
    }

    #[test]
    fn alarms_are_parsed_from_status_errors() {
        let alarm = |id, kind: &str| Some(Alarm { member: MemberId(id), kind: kind.to_owned() });
        assert_eq!(Alarm::parse("memberID:10 alarm:NOSPACE "), alarm(10, "NOSPACE"));
        assert_eq!(Alarm::parse("alarm:CORRUPT"), alarm(0, "CORRUPT"));
        assert_eq!(Alarm::parse("etcdserver: no leader"), None);
    }
}
