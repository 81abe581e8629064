//! The members of a cluster at one time, with their states and counters.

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

/// The members of a cluster at one time.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
#[serde(rename_all = "camelCase")]
pub struct ClusterSample {
    /// When the members were asked, in milliseconds since 1970.
    pub time_ms: i64,
    /// The ID of the cluster, in hexadecimal.
    pub cluster_id: String,
    /// The member that has listed the members.
    pub answered_by: MemberId,
    /// The leader of the highest term in which a member knows one.
    pub leader: Option<MemberId>,
    /// Whether the metrics of a member show that a journal orders the entries.
    pub has_journal: bool,
    /// How many voters are needed and available.
    pub quorum: QuorumStatus,
    /// The members, in the order of their names.
    pub members: Vec<SampledMember>,
}

/// The ID of a member. It is shown and serialized in hexadecimal.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub struct MemberId(pub u64);

/// How many voters are needed and available.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[serde(rename_all = "camelCase")]
pub struct QuorumStatus {
    /// The number of voters.
    pub voters: usize,
    /// Their majority. A cluster with a journal needs one member.
    pub needed: usize,
    /// The voters that are not known to be down, unstarted or cut off from the leader.
    pub available: usize,
    /// How many more voters may fail.
    pub may_fail: usize,
    /// Whether enough voters are available, and no answer says that they lack a leader.
    pub exists: bool,
}

/// A member, and what it has answered.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
#[serde(rename_all = "camelCase")]
pub struct SampledMember {
    /// Its ID.
    pub id: MemberId,
    /// Its name; empty if it has never started.
    pub name: String,
    /// The URLs at which its peers reach it.
    pub peer_urls: Vec<String>,
    /// The URLs that it advertises to clients.
    pub client_urls: Vec<String>,
    /// Whether it is a learner.
    pub is_learner: bool,
    /// Whether it is a learner whose metrics show `--learner-serves`.
    pub is_replica: bool,
    /// Whether it is [`ClusterSample::leader`].
    pub is_leader: bool,
    /// Whether it answers.
    pub state: MemberState,
    /// Whether it cannot be asked, but the member in this process has a connection to it.
    #[serde(skip)]
    pub is_connected: bool,
    /// Why it is down, or why its state is unknown.
    pub problem: Option<String>,
    /// The endpoint at which it has answered.
    pub endpoint: Option<String>,
    /// The program that it runs, if its metrics can be read.
    pub program: Option<Implementation>,
    /// Its release of etcdd with the commit. Releases before 0.1.3 do not name theirs.
    pub release: Option<String>,
    /// The committed entries that it has not applied.
    pub lag: Option<u64>,
    /// How long its status has taken, including the connection.
    pub response_ms: Option<f64>,
    /// Its status, if it is up.
    pub status: Option<MemberStatus>,
    /// Figures from its metrics.
    pub counters: Option<MemberCounters>,
    /// Why a member that is up has no counters.
    pub counters_problem: Option<String>,
    /// Whether another member has the same name, as the members of a journal often have.
    #[serde(skip)]
    pub(super) shares_name: bool,
    #[serde(skip)]
    pub(super) contact: Option<MemberClient>,
    #[serde(skip)]
    pub(super) metrics: Option<ScrapedMetrics>,
    /// The bounds of the time by which its clock is ahead of this machine's.
    #[serde(skip)]
    pub(super) clock_ms: Option<RangeInclusive<i64>>,
}

/// Whether a member answers.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[serde(rename_all = "lowercase")]
pub enum MemberState {
    /// It has given its status.
    Up,
    /// It refuses connections, or does not answer in time.
    Down,
    /// It was added, and has never joined.
    Unstarted,
    /// It cannot be asked from here, or not by this user. It may be healthy.
    #[default]
    Unknown,
}

/// The program that a member runs.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[serde(rename_all = "lowercase")]
pub enum Implementation {
    /// etcd.
    Etcd,
    /// etcdd.
    Etcdd,
}

/// The status of a member.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[serde(rename_all = "camelCase")]
pub struct MemberStatus {
    /// The version of etcd that it is, or that it can replace.
    pub version: String,
    /// The leader that it knows.
    pub leader: Option<MemberId>,
    /// Its term.
    pub term: u64,
    /// The last index that it knows to be committed.
    pub index: u64,
    /// The last index that it has applied.
    pub applied: u64,
    /// Its newest revision.
    pub revision: i64,
    /// The size of its database.
    pub size_bytes: u64,
    /// The part of that size that is in use.
    pub used_bytes: u64,
    /// The quota of its database, if it has one and says so.
    pub quota_bytes: Option<u64>,
    /// The alarms of the whole cluster.
    pub alarms: Vec<Alarm>,
    /// Its alarms and other problems, in its own words.
    pub errors: Vec<String>,
}

/// An active alarm.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[non_exhaustive]
pub struct Alarm {
    /// The member that it concerns; 0 if it names none.
    pub member: MemberId,
    /// `NOSPACE` or `CORRUPT`.
    pub kind: String,
}

/// Lists the members, and asks all of them at once for their status and their metrics.
///
/// # Errors
///
/// If the members cannot be listed.
pub async fn sample_cluster(access: &ClusterAccess) -> Result<ClusterSample, Error> {
    let client = access.client();
    // This list needs no quorum.
    let list = client.members(Consistency::Serializable).await?;
    let header = list.header.unwrap_or_default();
    let time_ms = now_ms();
    let request = |url: String| access.can_send_login(&url).then(|| access.sample_at(Some(url)));
    // A client without a socket has no endpoint.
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
    let (cluster_id, answered_by) =
        (format!("{:x}", header.cluster_id), MemberId(header.member_id));
    Ok(ClusterSample { time_ms, cluster_id, answered_by, ..ClusterSample::default() }
        .with_members(members))
}

impl ClusterSample {
    /// Asks the members that are up again. The others cost no second timeout.
    pub(super) async fn resample(&self, access: &ClusterAccess) -> Self {
        let time_ms = now_ms();
        let requests: Vec<_> = self.members.iter().map(|member| member.resample(access)).collect();
        let members = join_all(requests).await;
        let (cluster_id, answered_by) = (self.cluster_id.clone(), self.answered_by);
        let has_journal = self.has_journal;
        Self { time_ms, cluster_id, answered_by, has_journal, ..Self::default() }
            .with_members(members)
    }

    /// Sets the members, and all that follows from their answers.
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

    /// The time since the slowest member that is up has answered.
    pub(super) fn time_since_last_response(&self) -> Duration {
        let slowest_ms =
            self.members.iter().filter_map(|member| member.response_ms).fold(0.0, f64::max);
        let age_ms = now_ms() - self.time_ms - slowest_ms.ceil() as i64;
        Duration::from_millis(age_ms.try_into().unwrap_or_default())
    }

    /// The members that are up, with their statuses.
    pub(super) fn running_members(&self) -> impl Iterator<Item = (&SampledMember, &MemberStatus)> {
        self.members.iter().filter_map(|member| Some((member, member.status.as_ref()?)))
    }

    /// The members whose metrics are known.
    pub(super) fn member_metrics(&self) -> impl Iterator<Item = (&SampledMember, &ScrapedMetrics)> {
        self.members.iter().filter_map(|member| Some((member, member.metrics.as_ref()?)))
    }

    /// Whether metrics are known, and all of them show `--autopilot`.
    pub(super) fn has_autopilot(&self) -> bool {
        self.member_metrics().map(|(_, metrics)| metrics.setting("autopilot").is_some()).min()
            == Some(true)
    }

    pub(super) fn member(&self, id: MemberId) -> Option<&SampledMember> {
        self.members.iter().find(|member| member.id == id)
    }
}

impl SampledMember {
    /// Its name, or its ID if it has no name, or both if another member has the same name.
    pub fn label(&self) -> String {
        match self.name.as_str() {
            "" => self.id.to_string(),
            name if self.shares_name => format!("{name}/{}", self.id),
            name => name.to_owned(),
        }
    }

    /// Whether it answers all calls, unlike an ordinary learner.
    pub(super) fn can_serve(&self) -> bool {
        (!self.is_learner || self.is_replica) && self.out_of_service_reason().is_none()
    }

    /// Whether it sends clients to other members.
    pub(super) fn is_diverting(&self) -> bool {
        self.metrics.as_ref().and_then(|metrics| metrics.value("etcdd_diverting_clients"))
            > Some(0.0)
    }

    /// Its own words, if it is out of service.
    pub(super) fn out_of_service_reason(&self) -> Option<&String> {
        find_out_of_service(&self.status.as_ref()?.errors)
    }

    fn from_list_entry(listed: etcdserverpb::Member) -> Self {
        let etcdserverpb::Member { id, name, peer_urls, client_urls, is_learner } = listed;
        Self { id: MemberId(id), name, peer_urls, client_urls, is_learner, ..Self::default() }
    }

    async fn resample(&self, access: &ClusterAccess) -> Self {
        let Some(contact) = self.contact.clone() else { return self.clone() };
        let result = access.sample(contact).await.and_then(|sample| {
            let is_same = sample.status.header.unwrap_or_default().member_id == self.id.0;
            let why = "its endpoint leads to several members";
            if is_same { Ok(sample) } else { Err(SampleError::Inconclusive(why.to_owned())) }
        });
        self.with_sample(result)
    }

    /// The same member, with only this answer.
    fn with_sample(&self, result: Result<EndpointSample, SampleError>) -> Self {
        let listed = Self {
            id: self.id,
            name: self.name.clone(),
            peer_urls: self.peer_urls.clone(),
            client_urls: self.client_urls.clone(),
            is_learner: self.is_learner,
            ..Self::default()
        };
        let EndpointSample {
            member_client: contact,
            status,
            latency,
            metrics,
            clock_offset_ms: clock_ms,
        } = match result {
            Ok(sample) => sample,
            // A member publishes its client URLs when it has joined.
            Err(_) if self.client_urls.is_empty() => {
                return Self { state: MemberState::Unstarted, ..listed };
            }
            Err(SampleError::Inconclusive(why)) => return Self { problem: Some(why), ..listed },
            Err(SampleError::Down(why)) => {
                return Self { state: MemberState::Down, problem: Some(why), ..listed };
            }
        };
        let (counters_problem, metrics) =
            (metrics.as_ref().err().map(ToString::to_string), metrics.ok());
        let implementation = metrics.as_ref().map(|metrics| {
            if metrics.is_from_etcdd() { Implementation::Etcdd } else { Implementation::Etcd }
        });
        Self {
            state: MemberState::Up,
            endpoint: contact.endpoint.clone(),
            program: implementation,
            release: metrics.as_ref().and_then(ScrapedMetrics::release),
            response_ms: Some(latency.as_secs_f64() * 1e3),
            status: Some(MemberStatus::from_response(status, metrics.as_ref())),
            counters: metrics.as_ref().map(ScrapedMetrics::counters),
            counters_problem,
            contact: Some(contact),
            metrics,
            clock_ms,
            ..listed
        }
    }
}

impl MemberStatus {
    fn from_response(status: StatusResponse, metrics: Option<&ScrapedMetrics>) -> Self {
        // The status of etcd has the quota from version 3.6.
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
    /// Reads an error of a status, such as `memberID:10 alarm:NOSPACE`. The call that lists alarms
    /// would need a quorum, and would append an entry to the log.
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

/// A member that cannot be asked is down if the member in this process has no connection to it.
/// Without such a member, the leader decides.
fn mark_disconnected(members: &mut [SampledMember]) {
    let local = members.iter().find(|member| member.endpoint.is_none() && member.metrics.is_some());
    let is_leader =
        |it: &&SampledMember| it.status.as_ref().is_some_and(|status| status.leader == Some(it.id));
    let (is_local, observer) = (local.is_some(), local.or(members.iter().find(is_leader)).cloned());
    let Some(SampledMember { name, metrics: Some(metrics), .. }) = observer else { return };
    for member in members.iter_mut().filter(|member| member.state == MemberState::Unknown) {
        let active =
            metrics.value_with_label("etcd_network_active_peers", "Remote", &member.id.to_string());
        member.is_connected = is_local && active.is_some_and(|connections| connections >= 1.0);
        if active.is_some_and(|connections| connections < 1.0) {
            member.state = MemberState::Down;
            let cause = member.problem.take().filter(|_| !is_local);
            let cause = cause.map(|it| format!("; {it}")).unwrap_or_default();
            member.problem = Some(format!("{name} has no connection to it{cause}"));
        }
    }
}

/// The first answer that this member has given, or the reason why its own URLs have given none.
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
            let other = || SampleError::Inconclusive(format!("{url} leads to another member"));
            error = Some(result.as_ref().err().cloned().unwrap_or_else(other));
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
        (members[0].state, members[0].metrics) =
            (MemberState::Up, Some(ScrapedMetrics::parse(text)));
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
