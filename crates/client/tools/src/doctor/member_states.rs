//! The members of a cluster at one time, with their states and counters.

use std::fmt;
use std::ops::RangeInclusive;
use std::time::Duration;

use client::{Consistency, Error};
use futures_util::future::{OptionFuture, join, join_all};
use proto::etcdserverpb::{self, StatusResponse};
use serde::{Serialize, Serializer};

use super::access::{Access, Contact, Miss, Sample, now_ms};
use super::metrics::{Counters, Metrics};
use crate::member_queries::{ask_all, is_from, out_of_service};

/// The members of a cluster at one time.
#[derive(Clone, Debug, Default, Serialize)]
#[non_exhaustive]
#[serde(rename_all = "camelCase")]
pub struct Survey {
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
    pub quorum: Quorum,
    /// The members, in the order of their names.
    pub members: Vec<Member>,
}

/// The ID of a member. It is shown and serialized in hexadecimal.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub struct MemberId(pub u64);

/// How many voters are needed and available.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[serde(rename_all = "camelCase")]
pub struct Quorum {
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
pub struct Member {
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
    /// Whether it is [`Survey::leader`].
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
    pub counters: Option<Counters>,
    /// Why a member that is up has no counters.
    pub counters_problem: Option<String>,
    /// Whether another member has the same name, as the members of a journal often have.
    #[serde(skip)]
    pub(super) shares_name: bool,
    #[serde(skip)]
    pub(super) contact: Option<Contact>,
    #[serde(skip)]
    pub(super) metrics: Option<Metrics>,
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
pub async fn survey(access: &Access) -> Result<Survey, Error> {
    let client = access.client();
    // This list needs no quorum.
    let list = client.members(Consistency::Serializable).await?;
    let header = list.header.unwrap_or_default();
    let time_ms = now_ms();
    let ask = |url: String| access.may_ask(&url).then(|| access.sample_at(Some(url)));
    // A client without a socket has no endpoint.
    let direct = OptionFuture::from(client.endpoints().is_empty().then(|| access.sample_at(None)));
    let (answers, direct) = join(ask_all(&list, client.endpoints(), ask), direct).await;
    let answers = answers.into_iter().map(|(url, answer)| (Some(url), answer));
    let answers: Vec<_> = answers.chain(direct.map(|answer| (None, answer))).collect();
    let mut members: Vec<Member> = Vec::new();
    for listed in list.members {
        let answer = answer_of(&listed, header.cluster_id, &answers);
        members.push(Member::listed(listed).answering(answer));
    }
    members.sort_by_key(|member| (member.name.is_empty(), member.name.clone(), member.id));
    let (cluster_id, answered_by) =
        (format!("{:x}", header.cluster_id), MemberId(header.member_id));
    Ok(Survey { time_ms, cluster_id, answered_by, ..Survey::default() }.with(members))
}

impl Survey {
    /// Asks the members that are up again. The others cost no second timeout.
    pub(super) async fn repeat(&self, access: &Access) -> Self {
        let time_ms = now_ms();
        let asking: Vec<_> = self.members.iter().map(|member| member.repeat(access)).collect();
        let members = join_all(asking).await;
        let (cluster_id, answered_by) = (self.cluster_id.clone(), self.answered_by);
        let has_journal = self.has_journal;
        Self { time_ms, cluster_id, answered_by, has_journal, ..Self::default() }.with(members)
    }

    /// Sets the members, and all that follows from their answers.
    pub(super) fn with(self, mut members: Vec<Member>) -> Self {
        mark_disconnected(&mut members);
        let statuses = || members.iter().filter_map(|member| member.status.as_ref());
        let leaders = statuses().filter_map(|status| Some((status.term, status.leader?)));
        let leader = leaders.max().map(|(_, leader)| leader);
        let committed = statuses().map(|status| status.index).max();
        let pages = || members.iter().filter_map(|member| member.metrics.as_ref());
        let has_journal = self.has_journal || pages().any(Metrics::has_journal);
        let names: Vec<String> = members.iter().map(|member| member.name.clone()).collect();
        for member in &mut members {
            let serves = member.metrics.as_ref().and_then(|page| page.setting("learner-serves"));
            member.is_replica = member.is_learner && serves == Some("true");
            member.shares_name = names.iter().filter(|name| **name == member.name).count() > 1;
            member.is_leader = leader == Some(member.id);
            let applied = member.status.as_ref().map(|status| status.applied);
            member.lag = committed.zip(applied).map(|(all, own)| all.saturating_sub(own));
        }
        let is_available = |member: &&Member| match &member.status {
            Some(status) => status.leader.is_some() || leader.is_none(),
            None => member.state == MemberState::Unknown,
        };
        let voters = || members.iter().filter(|member| !member.is_learner);
        let needed = if has_journal { 1 } else { voters().count() / 2 + 1 };
        let available = voters().filter(is_available).count();
        let quorum = Quorum {
            voters: voters().count(),
            needed,
            available,
            may_fail: available.saturating_sub(needed),
            exists: available >= needed && (leader.is_some() || committed.is_none()),
        };
        Self { leader, has_journal, quorum, members, ..self }
    }

    /// The time since the slowest member that is up has answered.
    pub(super) fn age_of_last_answer(&self) -> Duration {
        let slowest_ms = self.members.iter().filter_map(|one| one.response_ms).fold(0.0, f64::max);
        let age_ms = now_ms() - self.time_ms - slowest_ms.ceil() as i64;
        Duration::from_millis(age_ms.try_into().unwrap_or_default())
    }

    /// The members that are up, with their statuses.
    pub(super) fn up(&self) -> impl Iterator<Item = (&Member, &MemberStatus)> {
        self.members.iter().filter_map(|member| Some((member, member.status.as_ref()?)))
    }

    /// The members whose metrics are known.
    pub(super) fn measured(&self) -> impl Iterator<Item = (&Member, &Metrics)> {
        self.members.iter().filter_map(|member| Some((member, member.metrics.as_ref()?)))
    }

    /// Whether metrics are known, and all of them show `--autopilot`.
    pub(super) fn has_autopilot(&self) -> bool {
        self.measured().map(|(_, page)| page.setting("autopilot").is_some()).min() == Some(true)
    }

    pub(super) fn member(&self, id: MemberId) -> Option<&Member> {
        self.members.iter().find(|member| member.id == id)
    }
}

impl Member {
    /// Its name, or its ID if it has no name, or both if another member has the same name.
    pub fn label(&self) -> String {
        match self.name.as_str() {
            "" => self.id.to_string(),
            name if self.shares_name => format!("{name}/{}", self.id),
            name => name.to_owned(),
        }
    }

    /// Whether it answers all calls, unlike an ordinary learner.
    pub(super) fn serves(&self) -> bool {
        (!self.is_learner || self.is_replica) && self.out_of_service().is_none()
    }

    /// Whether it sends clients to other members.
    pub(super) fn diverts(&self) -> bool {
        self.metrics.as_ref().and_then(|page| page.value("etcdd_diverting_clients")) > Some(0.0)
    }

    /// Its own words, if it is out of service.
    pub(super) fn out_of_service(&self) -> Option<&String> {
        out_of_service(&self.status.as_ref()?.errors)
    }

    fn listed(listed: etcdserverpb::Member) -> Self {
        let etcdserverpb::Member { id, name, peer_urls, client_urls, is_learner } = listed;
        Self { id: MemberId(id), name, peer_urls, client_urls, is_learner, ..Self::default() }
    }

    async fn repeat(&self, access: &Access) -> Self {
        let Some(contact) = self.contact.clone() else { return self.clone() };
        let answer = access.sample(contact).await.and_then(|sample| {
            let is_same = sample.status.header.unwrap_or_default().member_id == self.id.0;
            let why = "its endpoint leads to several members";
            if is_same { Ok(sample) } else { Err(Miss::Unasked(why.to_owned())) }
        });
        self.answering(answer)
    }

    /// The same member, with only this answer.
    fn answering(&self, answer: Result<Sample, Miss>) -> Self {
        let listed = Self {
            id: self.id,
            name: self.name.clone(),
            peer_urls: self.peer_urls.clone(),
            client_urls: self.client_urls.clone(),
            is_learner: self.is_learner,
            ..Self::default()
        };
        let Sample { contact, status, took, metrics, clock_ms } = match answer {
            Ok(sample) => sample,
            // A member publishes its client URLs when it has joined.
            Err(_) if self.client_urls.is_empty() => {
                return Self { state: MemberState::Unstarted, ..listed };
            }
            Err(Miss::Unasked(why)) => return Self { problem: Some(why), ..listed },
            Err(Miss::Down(why)) => {
                return Self { state: MemberState::Down, problem: Some(why), ..listed };
            }
        };
        let (counters_problem, metrics) =
            (metrics.as_ref().err().map(ToString::to_string), metrics.ok());
        let program = metrics.as_ref().map(|metrics| {
            if metrics.is_of_etcdd() { Implementation::Etcdd } else { Implementation::Etcd }
        });
        Self {
            state: MemberState::Up,
            endpoint: contact.endpoint.clone(),
            program,
            release: metrics.as_ref().and_then(Metrics::release),
            response_ms: Some(took.as_secs_f64() * 1e3),
            status: Some(MemberStatus::of(status, metrics.as_ref())),
            counters: metrics.as_ref().map(Metrics::counters),
            counters_problem,
            contact: Some(contact),
            metrics,
            clock_ms,
            ..listed
        }
    }
}

impl MemberStatus {
    fn of(status: StatusResponse, metrics: Option<&Metrics>) -> Self {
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
fn mark_disconnected(members: &mut [Member]) {
    let own = members.iter().find(|member| member.endpoint.is_none() && member.metrics.is_some());
    let leads =
        |it: &&Member| it.status.as_ref().is_some_and(|status| status.leader == Some(it.id));
    let (is_own, judge) = (own.is_some(), own.or(members.iter().find(leads)).cloned());
    let Some(Member { name, metrics: Some(metrics), .. }) = judge else { return };
    for member in members.iter_mut().filter(|member| member.state == MemberState::Unknown) {
        let active = metrics.labeled("etcd_network_active_peers", "Remote", &member.id.to_string());
        member.is_connected = is_own && active.is_some_and(|connections| connections >= 1.0);
        if active.is_some_and(|connections| connections < 1.0) {
            member.state = MemberState::Down;
            let cause = member.problem.take().filter(|_| !is_own);
            let cause = cause.map(|it| format!("; {it}")).unwrap_or_default();
            member.problem = Some(format!("{name} has no connection to it{cause}"));
        }
    }
}

/// The first answer that this member has given, or the reason why its own URLs have given none.
fn answer_of(
    listed: &etcdserverpb::Member,
    cluster_id: u64,
    answers: &[(Option<String>, Result<Sample, Miss>)],
) -> Result<Sample, Miss> {
    let mut miss = None;
    for (endpoint, answer) in answers {
        let url = endpoint.as_ref().filter(|url| listed.client_urls.contains(url));
        if answer.as_ref().is_ok_and(|sample| is_from(&sample.status, cluster_id, listed.id)) {
            return answer.clone();
        }
        if let Some(url) = url.filter(|_| !matches!(miss, Some(Miss::Unasked(_)))) {
            let other = || Miss::Unasked(format!("{url} leads to another member"));
            miss = Some(answer.as_ref().err().cloned().unwrap_or_else(other));
        }
    }
    Err(miss.unwrap_or_else(|| Miss::Unasked("it has no client URL with TLS".to_owned())))
}

#[cfg(test)]
mod tests {
    use super::{Alarm, Member, MemberId, MemberState, Metrics, mark_disconnected};

    #[test]
    fn a_member_that_cannot_be_asked_is_down_without_a_connection() {
        let page = "etcd_network_active_peers{Remote=\"2\"} 1\n\
                    etcd_network_active_peers{Remote=\"3\"} 0\n";
        let mut members = [1, 2, 3].map(|id| Member { id: MemberId(id), ..Member::default() });
        (members[0].state, members[0].metrics) = (MemberState::Up, Some(Metrics::parse(page)));
        mark_disconnected(&mut members);
        assert_eq!(members.each_ref().map(|member| member.is_connected), [false, true, false]);
        let states = members.map(|member| member.state);
        assert_eq!(states, [MemberState::Up, MemberState::Unknown, MemberState::Down]);
    }

    #[test]
    fn alarms_are_read_from_the_errors_of_a_status() {
        let alarm = |id, kind: &str| Some(Alarm { member: MemberId(id), kind: kind.to_owned() });
        assert_eq!(Alarm::parse("memberID:10 alarm:NOSPACE "), alarm(10, "NOSPACE"));
        assert_eq!(Alarm::parse("alarm:CORRUPT"), alarm(0, "CORRUPT"));
        assert_eq!(Alarm::parse("etcdserver: no leader"), None);
    }
}
