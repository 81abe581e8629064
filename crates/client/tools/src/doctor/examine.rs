//! Gathers the evidence about a cluster, from all members at once.

use std::collections::BTreeMap;
use std::time::Duration;

use client::{Client, Error, Get, Reason};
use futures_util::future::{join, join_all, join3, join4, join5};
use go::format_size;
use hyper::Uri;
use recovery::Timeline;
use serde_json::Value;
use tls::Expiry;
use tokio::time::{Instant, sleep, timeout};

use super::access::{ClusterAccess, unix_ms};
use super::cluster_sample::{
    ClusterSample, Implementation, MemberId, MemberState, SampledMember, sample_cluster,
};
use super::evidence::{CertificateSource, Evidence, Flags, KvHash, parse_flags};
use super::options::DoctorOptions;
use super::report::DoctorReport;
use super::{keyspace, rules, timelines};
use crate::QueryError;
use crate::http_client;
use crate::member_queries::AuthProbe;
use crate::query_error::describe_error;
use crate::shell::with_flags;

/// The default port of `https`.
const HTTPS_PORT: u16 = 443;

/// After a wait for silent members, a further wait is shortened, but at most by this factor.
const SHORTENING_FACTOR_MAX: u32 = 4;

/// Examines a cluster. This takes at least [`DoctorOptions::interval`], and each voter hashes its
/// keys, unless they are too many.
///
/// # Errors
///
/// If the members cannot be listed, unless the pages of the endpoints show that the reason is a
/// lost quorum or a fault of the journal.
pub async fn examine(
    access: &ClusterAccess,
    options: &DoctorOptions,
) -> Result<DoctorReport, Error> {
    let mut report = Box::pin(gather(access, options)).await?;
    for finding in &mut report.findings {
        finding.command = with_flags(&finding.command, &options.etcdctl_flags);
        finding.advice = with_flags(&finding.advice, &options.etcdctl_flags);
    }
    Ok(report)
}

async fn gather(access: &ClusterAccess, options: &DoctorOptions) -> Result<DoctorReport, Error> {
    let start = Instant::now();
    let before = match sample_cluster(access).await {
        Ok(before) => before,
        // A learner without a leader says nothing about the quorum.
        Err(error) if error.reason() == Reason::NotSupportedForLearner => return Err(error),
        Err(error) => {
            let access = access.clone().with_timeout(time_left(access.timeout, start.elapsed()));
            return diagnose_without_members(&access, &error).await.ok_or(error);
        }
    };
    // The time since the last answer was spent waiting for silent members.
    let waited = before.time_since_last_response();
    let interval = time_left(options.interval, waited);
    let reader = best_voter(&before).map_or_else(|| access.client(), |(_, client)| client.clone());
    // Without enough voters, the calls that need a quorum are expected to time out as well.
    let has_voters = before.quorum.available >= before.quorum.needed;
    let call_timeout = if has_voters { access.timeout } else { time_left(access.timeout, waited) };
    // The second sample comes before the hashes and the sizes, so that it does not measure them.
    let second_sample = async {
        sleep(interval).await;
        let latest = before.resample(access).await;
        let hashing = fetch_hashes(&before, &latest, options.thresholds.hash_bytes);
        let (hashes, prefixes) = if latest.quorum.exists {
            join(hashing, keyspace::largest_prefixes(&reader, access.timeout)).await
        } else {
            (hashing.await, Err(QueryError::NoQuorum))
        };
        (resample_after_hashing(access, latest, &hashes).await, hashes, prefixes)
    };
    let client_rates = keyspace::client_rates(access, &before, interval);
    let calls = join5(
        try_read(&reader, call_timeout),
        has_auth(&before, call_timeout),
        open_for_etcd(&before, call_timeout),
        pending_features(&before),
        drained_members(&before, &reader),
    );
    let http_requests = join3(
        fetch_flags(access, &before),
        fetch_certificates(access, &before),
        timelines::observed_conflicts(access, &before),
    );
    let (
        (latest, hashes, prefixes),
        client_rates,
        (linearizable_read, has_auth, open_for_etcd, pending_features, drained),
        (flags, certificates, observed),
    ) = Box::pin(join4(second_sample, client_rates, calls, http_requests)).await;
    let evidence = Evidence {
        backup_problems: super::schedule::fetch_problems(&latest).await,
        timeline: fetch_timeline(&latest, &reader, options).await,
        timelines: Some(timelines::reported_conflicts(&latest).await)
            .filter(|it| !it.is_empty())
            .unwrap_or(observed),
        before,
        latest,
        linearizable_read,
        hashes,
        flags,
        has_auth,
        open_for_etcd,
        pending_features,
        drained,
        live_bytes: prefixes.as_ref().ok().map(|(_, total)| *total),
        prefixes: prefixes.map(|(sizes, _)| sizes),
        client_rates,
        certificates,
    };
    Ok(rules::build_report(evidence, options))
}

/// What remains of a wait, if this time counts toward it.
fn time_left(total: Duration, waited: Duration) -> Duration {
    total.saturating_sub(waited).max(total / SHORTENING_FACTOR_MAX)
}

/// Without a quorum, no user can log in to list the members. The metrics need no login.
async fn diagnose_without_members(access: &ClusterAccess, error: &Error) -> Option<DoctorReport> {
    let client = access.client();
    let requests: Vec<_> =
        client.endpoints().iter().map(|url| access.scrape_metrics(url)).collect();
    let health_requests: Vec<_> =
        client.endpoints().iter().map(|url| access.startup_wait_reason(url)).collect();
    let (scrapes, waits) = join(join_all(requests), join_all(health_requests)).await;
    let mut leaderless = Vec::new();
    for (endpoint, response) in client.endpoints().iter().zip(scrapes) {
        let Ok((metrics, _)) = response else { continue };
        match metrics.value("etcd_server_has_leader") {
            // With a full journal, a login can fail although a member leads.
            Some(has_leader) if has_leader > 0.0 && metrics.journal_fault().is_none() => {
                return None;
            }
            Some(_) => leaderless.push((endpoint.clone(), metrics)),
            None => {}
        }
    }
    if !leaderless.is_empty() {
        return Some(rules::report_without_members(&leaderless, &describe_error(error)));
    }
    let waits = client.endpoints().iter().zip(waits);
    let waits =
        Vec::from_iter(waits.filter_map(|(endpoint, wait)| Some((endpoint.clone(), wait?))));
    // A member with a journal, or one that is still busy, says nothing about a quorum.
    let lacks_quorum = waits.iter().any(|(_, wait)| wait.contains("its raft log ends at"));
    lacks_quorum.then(|| rules::report_while_starting(&waits, &describe_error(error)))
}

/// The voter or replica that is up and most likely to answer reads.
fn best_voter(sample: &ClusterSample) -> Option<(&SampledMember, &Client)> {
    let voters = sample.running_members().filter(|(member, _)| member.can_serve());
    let (member, _) = voters.min_by_key(|(member, status)| {
        (status.leader.is_none(), member.is_diverting(), member.lag)
    })?;
    Some((member, &member.contact.as_ref()?.client))
}

/// A member that runs etcdd, or else one whose program is unknown.
fn etcdd_client(sample: &ClusterSample) -> Option<&Client> {
    let others =
        sample.running_members().filter(|(member, _)| member.program != Some(Implementation::Etcd));
    let (member, _) = others.min_by_key(|(member, _)| member.program.is_none())?;
    Some(&member.contact.as_ref()?.client)
}

/// The same read as in `etcdctl endpoint health`. Permissions are checked after the read index.
async fn try_read(client: &Client, call_timeout: Duration) -> Result<(), QueryError> {
    match client.with_timeout(Some(call_timeout)).get(Get::new("health").count_only()).await {
        Err(error) if error.reason() != Reason::PermissionDenied => Err(error.into()),
        _ => Ok(()),
    }
}

/// The newest revision of the first survey, or the lowest one of the voters that have since applied
/// its entries. A member with other data can be at another revision after the same entries.
fn common_revision(before: &ClusterSample, latest: &ClusterSample) -> i64 {
    let newest =
        before.running_members().map(|(_, status)| status.revision).max().unwrap_or_default();
    let committed =
        before.running_members().map(|(_, status)| status.index).max().unwrap_or_default();
    let current = latest
        .running_members()
        .filter(|(member, status)| member.can_serve() && status.applied >= committed);
    current.map(|(_, status)| status.revision).fold(newest, i64::min)
}

/// The survey to report. A member stops if its hash reads damaged data, and must then show as down.
async fn resample_after_hashing(
    access: &ClusterAccess,
    sample: ClusterSample,
    hashes: &[(MemberId, Result<KvHash, QueryError>)],
) -> ClusterSample {
    if hashes.iter().all(|(_, hash)| hash.is_ok()) {
        return sample;
    }
    let newer = sample.resample(access).await;
    if newer.running_members().count() < sample.running_members().count() { newer } else { sample }
}

/// The hashes at a common revision. Learners refuse to hash, unless they are replicas.
async fn fetch_hashes(
    before: &ClusterSample,
    latest: &ClusterSample,
    bytes_max: u64,
) -> Vec<(MemberId, Result<KvHash, QueryError>)> {
    let revision = common_revision(before, latest);
    let (mut ids, mut requests) = (Vec::new(), Vec::new());
    for member in &latest.members {
        if let Some(contact) = member.contact.as_ref().filter(|_| member.can_serve()) {
            ids.push(member.id);
            requests.push(fetch_hash(&contact.client, revision));
        }
    }
    if requests.len() < 2 {
        return Vec::new();
    }
    if latest.running_members().any(|(_, status)| status.used_bytes > bytes_max) {
        let why = QueryError::TooLargeToHash(format_size(bytes_max));
        return ids.into_iter().map(|id| (id, Err(why.clone()))).collect();
    }
    let results = join_all(requests).await;
    ids.into_iter().zip(results).collect()
}

async fn fetch_hash(client: &Client, requested: i64) -> Result<KvHash, QueryError> {
    let (response, is_newest) = match client.hash_kv(requested).await {
        // Some releases of etcd refuse the compacted revision, even if it is the newest.
        Err(error) if error.reason() == Reason::Compacted => (client.hash_kv(0).await, true),
        response => (response, false),
    };
    let response = response?;
    let revision = if is_newest { response.header.unwrap_or_default().revision } else { requested };
    // Before the first compaction, the compacted revision is -1 or 0.
    Ok(KvHash { compacted: response.compact_revision.max(0), revision, hash: response.hash })
}

async fn has_auth(sample: &ClusterSample, call_timeout: Duration) -> Result<bool, QueryError> {
    let (member, client) = best_voter(sample).ok_or(QueryError::NoVoter)?;
    let is_etcdd = member.program == Some(Implementation::Etcdd);
    let probe = if is_etcdd { AuthProbe::Status } else { AuthProbe::Login };
    probe
        .is_auth_enabled(&client.with_timeout(Some(call_timeout)))
        .await
        .map_err(QueryError::Client)
}

async fn open_for_etcd(
    sample: &ClusterSample,
    call_timeout: Duration,
) -> Result<Option<String>, QueryError> {
    let Some(client) = etcdd_client(sample) else {
        // A cluster of etcd alone has not begun to move.
        return sample.running_members().next().map(|_| None).ok_or(QueryError::NoMember);
    };
    let response = client.with_timeout(Some(call_timeout)).migrate_status().await;
    Ok(response?.open_for)
}

/// An upgrade can only be finished if all members are up and name their release.
async fn pending_features(sample: &ClusterSample) -> Result<Vec<String>, QueryError> {
    let is_upgraded = sample.members.iter().all(|member| member.release.is_some());
    let Some((_, client)) = best_voter(sample).filter(|_| is_upgraded && sample.quorum.exists)
    else {
        return Ok(Vec::new());
    };
    let status = client.upgrade_status().await?;
    Ok(if status.obstacles.is_empty() { status.waiting } else { Vec::new() })
}

async fn fetch_timeline(
    sample: &ClusterSample,
    client: &Client,
    options: &DoctorOptions,
) -> Result<Timeline, QueryError> {
    if options.backups.as_ref().is_none_or(|backups| backups.timeline.is_unknown()) {
        return Ok(Timeline::default());
    }
    if !sample.quorum.exists {
        return Err(QueryError::NoQuorum);
    }
    let facts = client.backup_facts(Default::default()).await?;
    facts.timeline.parse::<Timeline>().map_err(QueryError::other)
}

/// The call waits for silent members, so it is only made if a member sends its clients away.
async fn drained_members(sample: &ClusterSample, client: &Client) -> Result<Vec<u64>, QueryError> {
    if sample.has_journal
        || !sample.quorum.exists
        || !sample.members.iter().any(SampledMember::is_diverting)
    {
        return Ok(Vec::new());
    }
    let status = client.autopilot_status(Default::default()).await;
    Ok(status?.registry.unwrap_or_default().drained)
}

async fn fetch_flags(access: &ClusterAccess, sample: &ClusterSample) -> BTreeMap<MemberId, Flags> {
    let requests: Vec<_> =
        sample.members.iter().map(|member| member_flags(access, member)).collect();
    join_all(requests).await.into_iter().flatten().collect()
}

/// The command line of a member that is up. `--client-cert-auth` often comes from a file or from a
/// variable, so it is also concluded from the member's behavior.
async fn member_flags(access: &ClusterAccess, member: &SampledMember) -> Option<(MemberId, Flags)> {
    let endpoint = member.endpoint.as_ref()?;
    let mut flags = fetch_command_line(access, endpoint).await.unwrap_or_default();
    let name = "client-cert-auth";
    if !flags.contains_key(name)
        && member.metrics.is_some()
        && needs_certificate(access, endpoint).await
    {
        flags.insert(name.to_owned(), "true".to_owned());
    }
    Some((member.id, flags))
}

/// Whether an endpoint whose pages this client can read rejects a client without a certificate.
async fn needs_certificate(access: &ClusterAccess, endpoint: &str) -> bool {
    let Some(mut settings) = access.tls.clone() else { return false };
    let pairs = [settings.client.take(), settings.own.take()];
    if pairs.iter().all(Option::is_none) || !access.is_encrypted(endpoint) {
        return false;
    }
    // A rejection can arrive as an alert or as a closed connection. Silence is none.
    let response =
        http_client::get(endpoint, "/version", Some(&settings), access.timeout.saturating_mul(2));
    matches!(timeout(access.timeout, response).await, Ok(Err(_)))
}

/// `None` if the member does not show it. The rules then say what they cannot check.
async fn fetch_command_line(access: &ClusterAccess, endpoint: &str) -> Option<Flags> {
    let response =
        http_client::get(endpoint, "/debug/vars", access.tls.as_ref(), access.timeout).await;
    let vars: Value = serde_json::from_str(&response.ok()?.1).ok()?;
    let arguments: Vec<&str> =
        vars["cmdline"].as_array()?.iter().filter_map(Value::as_str).collect();
    Some(parse_flags(&arguments))
}

/// The certificates at all URLs of the members that may run, and in this client's files.
async fn fetch_certificates(
    access: &ClusterAccess,
    sample: &ClusterSample,
) -> Vec<CertificateSource> {
    let settings = access.tls.clone().unwrap_or_default();
    let mut requests = Vec::new();
    for member in &sample.members {
        let may_run = matches!(member.state, MemberState::Up | MemberState::Unknown);
        for url in member.client_urls.iter().chain(&member.peer_urls) {
            if may_run && url.starts_with("https://") {
                requests.push(presented_certificates(access, &settings, member.id, url));
            }
        }
    }
    let mut all = join_all(requests).await;
    let own = settings.client.as_ref().or(settings.own.as_ref());
    for file in own.map(|pair| &pair.certificate).into_iter().chain(&settings.trusted) {
        let mut expiries = Expiry::of_file(file).map(to_unix_ms).map_err(QueryError::other);
        let is_ca_file = settings.trusted.as_ref() == Some(file);
        // A file of authorities may keep old ones beside the current one.
        if is_ca_file {
            let last = |all: Vec<(String, i64)>| all.into_iter().max_by_key(|(_, end_ms)| *end_ms);
            expiries = expiries.map(|all| Vec::from_iter(last(all)));
        }
        all.push(CertificateSource {
            location: file.display().to_string(),
            member: None,
            is_ca_file,
            expiries,
        });
    }
    all
}

async fn presented_certificates(
    access: &ClusterAccess,
    settings: &tls::Settings,
    id: MemberId,
    url: &str,
) -> CertificateSource {
    let handshake = async {
        let uri = url.parse::<Uri>().map_err(QueryError::other)?;
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let expiries =
            Expiry::of_server(settings, host, uri.port_u16().unwrap_or(HTTPS_PORT)).await;
        expiries.map(to_unix_ms).map_err(QueryError::other)
    };
    let expiries = timeout(access.timeout, handshake).await;
    let expiries = expiries.unwrap_or(Err(QueryError::Timeout));
    CertificateSource { location: url.to_owned(), member: Some(id), is_ca_file: false, expiries }
}

fn to_unix_ms(expiries: Vec<Expiry>) -> Vec<(String, i64)> {
    expiries.into_iter().map(|expiry| (expiry.common_name, unix_ms(expiry.not_after))).collect()
}
