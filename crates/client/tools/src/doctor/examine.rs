//! Collects the evidence for `etcdctl doctor` from all members concurrently, and runs the rules.
//!
//! The members are sampled twice, one interval apart, so that the rules can compute rates.

use std::collections::BTreeMap;
use std::time::Duration;

use client::{Client, Error, Get, Reason};
use futures_util::future::{join, join_all, join3, join4, join5};
use go::format_size;
use hyper::Uri;
use proto::limitspb::PrefixQuota;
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

/// Time that was spent waiting for unresponsive members is deducted from later waits. A wait is
/// never shortened by more than this factor.
const SHORTENING_FACTOR_MAX: u32 = 4;

/// Runs all health checks on a cluster. This takes at least [`DoctorOptions::interval`], and makes
/// each voter hash its keyspace, unless a database exceeds the size threshold.
///
/// # Errors
///
/// Fails if the members cannot be listed. If the HTTP endpoints show that the cause is a lost
/// quorum or a journal fault, that is reported as a finding instead.
pub async fn examine(
    access: &ClusterAccess,
    options: &DoctorOptions,
) -> Result<DoctorReport, Error> {
    let mut report = Box::pin(collect_and_evaluate(access, options)).await?;
    for finding in &mut report.findings {
        finding.command = with_flags(&finding.command, &options.etcdctl_flags);
        finding.advice = with_flags(&finding.advice, &options.etcdctl_flags);
    }
    Ok(report)
}

async fn collect_and_evaluate(
    access: &ClusterAccess,
    options: &DoctorOptions,
) -> Result<DoctorReport, Error> {
    let start = Instant::now();
    let first_sample = match sample_cluster(access).await {
        Ok(sample) => sample,
        // An error from a leaderless learner is no evidence that the quorum is lost.
        Err(error) if error.reason() == Reason::NotSupportedForLearner => return Err(error),
        Err(error) => {
            let timeout = shortened_wait(access.timeout, start.elapsed());
            let access = access.clone().with_timeout(timeout);
            return diagnose_without_members(&access, &error).await.ok_or(error);
        }
    };
    // The time since the last response was spent waiting for unresponsive members.
    let waited = first_sample.time_since_last_response();
    let interval = shortened_wait(options.interval, waited);
    let reader = best_serving_member(&first_sample)
        .map_or_else(|| access.client(), |(_, client)| client.clone());
    // Without enough voters, the calls that need a quorum are expected to time out as well.
    let has_voters = first_sample.quorum.available >= first_sample.quorum.needed;
    let timeout = if has_voters { access.timeout } else { shortened_wait(access.timeout, waited) };
    // Take the second sample before hashing and sizing, so that it excludes their load.
    let second_sample = async {
        sleep(interval).await;
        let latest = first_sample.resample(access).await;
        let hashing = fetch_hashes(&first_sample, &latest, options.thresholds.hash_bytes);
        let (hashes, prefixes) = if latest.quorum.exists {
            join(hashing, keyspace::largest_prefixes(&reader, access.timeout)).await
        } else {
            (hashing.await, Err(QueryError::NoQuorum))
        };
        (resample_after_hashing(access, latest, &hashes).await, hashes, prefixes)
    };
    let client_rates = keyspace::client_rates(access, &first_sample, interval);
    let calls = join5(
        try_linearizable_read(&reader, timeout),
        fetch_auth_enabled(&first_sample, timeout),
        fetch_joinable_etcd_version(&first_sample, timeout),
        fetch_pending_features(&first_sample),
        fetch_drained_members(&first_sample, &reader),
    );
    let conflicts = timelines::observed_conflicts(access, &first_sample);
    let certificates = fetch_certificates(access, &first_sample);
    let http_requests = join3(fetch_flags(access, &first_sample), certificates, conflicts);
    let (
        (latest, hashes, prefixes),
        client_rates,
        (linearizable_read, auth_enabled, joinable_etcd_version, pending_features, drained),
        (flags, certificates, observed_conflicts),
    ) = Box::pin(join4(second_sample, client_rates, calls, http_requests)).await;
    let conflicts = timelines::reported_conflicts(&latest).await;
    let evidence = Evidence {
        backup_problems: super::schedule::fetch_problems(&latest).await,
        quotas: fetch_quotas(&latest, &reader).await,
        timeline: fetch_timeline(&latest, &reader, options).await,
        timelines: if conflicts.is_empty() { observed_conflicts } else { conflicts },
        first_sample,
        latest,
        linearizable_read,
        hashes,
        flags,
        auth_enabled,
        joinable_etcd_version,
        pending_features,
        drained,
        live_bytes: prefixes.as_ref().ok().map(|(_, total)| *total),
        prefixes: prefixes.map(|(sizes, _)| sizes),
        client_rates,
        certificates,
    };
    Ok(rules::build_report(evidence, options))
}

/// Returns what is left of `total` after `waited`, but never less than a fixed fraction of it.
fn shortened_wait(total: Duration, waited: Duration) -> Duration {
    total.saturating_sub(waited).max(total / SHORTENING_FACTOR_MAX)
}

/// Diagnoses a cluster whose members cannot be listed, using only its HTTP endpoints. Logging in
/// needs a quorum, but reading the metrics does not need a login.
async fn diagnose_without_members(access: &ClusterAccess, error: &Error) -> Option<DoctorReport> {
    let client = access.client();
    let requests: Vec<_> =
        client.endpoints().iter().map(|url| access.scrape_metrics(url)).collect();
    let health_requests: Vec<_> =
        client.endpoints().iter().map(|url| access.startup_wait_reason(url)).collect();
    let (scrapes, wait_reasons) = join(join_all(requests), join_all(health_requests)).await;
    let mut leaderless = Vec::new();
    for (endpoint, response) in client.endpoints().iter().zip(scrapes) {
        let Ok((metrics, _)) = response else { continue };
        match metrics.value("etcd_server_has_leader") {
            // If the journal's database is full, a login can fail even though there is a leader.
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
    let wait_reasons = client.endpoints().iter().zip(wait_reasons);
    let wait_reasons = Vec::from_iter(
        wait_reasons.filter_map(|(endpoint, reason)| Some((endpoint.clone(), reason?))),
    );
    // Only a member that is waiting for a Raft leader includes the end of its log in the reason.
    // Other reasons (the member uses a journal, or is still busy starting) do not show a lost
    // quorum.
    let lacks_quorum =
        wait_reasons.iter().any(|(_, reason)| reason.contains("its raft log ends at"));
    lacks_quorum.then(|| rules::report_while_starting(&wait_reasons, &describe_error(error)))
}

/// Returns the running voter or read replica that is most likely to serve reads.
fn best_serving_member(sample: &ClusterSample) -> Option<(&SampledMember, &Client)> {
    let voters = sample.running_members().filter(|(member, _)| member.can_serve());
    let (member, _) = voters.min_by_key(|(member, status)| {
        (status.leader.is_none(), member.is_diverting(), member.lag)
    })?;
    Some((member, &member.member_client.as_ref()?.client))
}

/// Returns a client for a member that runs etcdd, or else for one whose implementation is unknown.
fn etcdd_client(sample: &ClusterSample) -> Option<&Client> {
    let candidates =
        sample.running_members().filter(|(member, _)| member.program != Some(Implementation::Etcd));
    let (member, _) = candidates.min_by_key(|(member, _)| member.program.is_none())?;
    Some(&member.member_client.as_ref()?.client)
}

/// Sends the same linearizable read as `etcdctl endpoint health`. A permission error counts as
/// success, because permissions are checked after the read index is confirmed.
async fn try_linearizable_read(client: &Client, call_timeout: Duration) -> Result<(), QueryError> {
    match client.with_timeout(Some(call_timeout)).get(Get::new("health").count_only()).await {
        Err(error) if error.reason() != Reason::PermissionDenied => Err(error.into()),
        _ => Ok(()),
    }
}

/// Chooses the revision at which all members are hashed.
///
/// Normally this is the newest revision in the first sample. A member that has applied all entries
/// committed by then should have reached that revision, but a member with divergent data may not
/// have. In that case the lowest revision among those members is used.
fn common_revision(first_sample: &ClusterSample, latest: &ClusterSample) -> i64 {
    let newest =
        first_sample.running_members().map(|(_, status)| status.revision).max().unwrap_or_default();
    let committed =
        first_sample.running_members().map(|(_, status)| status.index).max().unwrap_or_default();
    let caught_up = latest
        .running_members()
        .filter(|(member, status)| member.can_serve() && status.applied >= committed);
    caught_up.map(|(_, status)| status.revision).fold(newest, i64::min)
}

/// Returns the sample to report, taking a new one if a hash failed. A member stops if hashing reads
/// corrupt data, and must then be reported as down.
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

/// Requests the members' hashes at a common revision. Learners are skipped because they refuse to
/// hash, unless they are read replicas.
async fn fetch_hashes(
    first_sample: &ClusterSample,
    latest: &ClusterSample,
    bytes_max: u64,
) -> Vec<(MemberId, Result<KvHash, QueryError>)> {
    let revision = common_revision(first_sample, latest);
    let mut ids = Vec::new();
    let mut requests = Vec::new();
    for member in &latest.members {
        if let Some(member_client) = member.member_client.as_ref().filter(|_| member.can_serve()) {
            ids.push(member.id);
            requests.push(fetch_hash(&member_client.client, revision));
        }
    }
    if requests.len() < 2 {
        return Vec::new();
    }
    if latest.running_members().any(|(_, status)| status.used_bytes > bytes_max) {
        let error = QueryError::TooLargeToHash(format_size(bytes_max));
        return ids.into_iter().map(|id| (id, Err(error.clone()))).collect();
    }
    let results = join_all(requests).await;
    ids.into_iter().zip(results).collect()
}

async fn fetch_hash(client: &Client, requested: i64) -> Result<KvHash, QueryError> {
    let (response, is_newest) = match client.hash_kv(requested).await {
        // Some etcd releases reject the compacted revision, even if it is also the newest one.
        Err(error) if error.reason() == Reason::Compacted => (client.hash_kv(0).await, true),
        response => (response, false),
    };
    let response = response?;
    let revision = if is_newest { response.header.unwrap_or_default().revision } else { requested };
    // Before the first compaction, the compacted revision is -1 or 0.
    Ok(KvHash { compacted: response.compact_revision.max(0), revision, hash: response.hash })
}

async fn fetch_auth_enabled(
    sample: &ClusterSample,
    call_timeout: Duration,
) -> Result<bool, QueryError> {
    let (member, client) = best_serving_member(sample).ok_or(QueryError::NoVoter)?;
    let is_etcdd = member.program == Some(Implementation::Etcdd);
    let probe = if is_etcdd { AuthProbe::Status } else { AuthProbe::Login };
    probe
        .is_auth_enabled(&client.with_timeout(Some(call_timeout)))
        .await
        .map_err(QueryError::Client)
}

/// Returns the etcd version that may still join the cluster, or `None` if no migration from etcd is
/// in progress.
async fn fetch_joinable_etcd_version(
    sample: &ClusterSample,
    call_timeout: Duration,
) -> Result<Option<String>, QueryError> {
    let Some(client) = etcdd_client(sample) else {
        // A cluster that runs only etcd has not started a migration.
        return sample.running_members().next().map(|_| None).ok_or(QueryError::NoMember);
    };
    let response = client.with_timeout(Some(call_timeout)).migrate_status().await;
    Ok(response?.open_for)
}

/// Returns the features that `etcdctl upgrade finish` would enable. An upgrade can be finished only
/// if all members are up and report their release.
async fn fetch_pending_features(sample: &ClusterSample) -> Result<Vec<String>, QueryError> {
    let is_upgraded = sample.members.iter().all(|member| member.release.is_some());
    let Some((_, client)) =
        best_serving_member(sample).filter(|_| is_upgraded && sample.quorum.exists)
    else {
        return Ok(Vec::new());
    };
    let status = client.upgrade_status().await?;
    Ok(if status.obstacles.is_empty() { status.waiting } else { Vec::new() })
}

/// Reads the cluster's timeline. The request is skipped unless there is a backup timeline to
/// compare it with.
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

/// Reads the prefix quotas, if one has rejected a write. With RBAC, the metrics lack their usage.
async fn fetch_quotas(
    sample: &ClusterSample,
    client: &Client,
) -> Result<Vec<PrefixQuota>, QueryError> {
    let mut metrics = sample.member_metrics().map(|(_, metrics)| metrics);
    if !metrics.any(|metrics| metrics.value("etcdd_quota_refusals_total") > Some(0.0)) {
        return Ok(Vec::new());
    }
    if !sample.quorum.exists {
        return Err(QueryError::NoQuorum);
    }
    Ok(client.limits().await?.quotas)
}

/// Returns the IDs of the drained members, whose clients an operator has moved away. The RPC waits
/// for unresponsive members, so it is sent only if some member is redirecting its clients.
async fn fetch_drained_members(
    sample: &ClusterSample,
    client: &Client,
) -> Result<Vec<u64>, QueryError> {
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

/// Returns the flags of a running member. `--client-cert-auth` is often set in a configuration file
/// or an environment variable, so it is also inferred from the member's behavior.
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

/// Returns whether `endpoint` rejects clients without a certificate. The caller has already read
/// its metrics with one, so a failure here is caused by the missing certificate.
async fn needs_certificate(access: &ClusterAccess, endpoint: &str) -> bool {
    let Some(mut settings) = access.tls.clone() else { return false };
    let key_pairs = [settings.client.take(), settings.own.take()];
    if key_pairs.iter().all(Option::is_none) || !access.is_encrypted(endpoint) {
        return false;
    }
    // A rejection can arrive as a TLS alert or as a closed connection. A timeout does not count.
    let response =
        http_client::get(endpoint, "/version", Some(&settings), access.timeout.saturating_mul(2));
    matches!(timeout(access.timeout, response).await, Ok(Err(_)))
}

/// Reads a member's command line from `/debug/vars`. Returns `None` if the member does not expose
/// it, in which case the rules report what they could not check.
async fn fetch_command_line(access: &ClusterAccess, endpoint: &str) -> Option<Flags> {
    let response =
        http_client::get(endpoint, "/debug/vars", access.tls.as_ref(), access.timeout).await;
    let vars: Value = serde_json::from_str(&response.ok()?.1).ok()?;
    let arguments: Vec<&str> =
        vars["cmdline"].as_array()?.iter().filter_map(Value::as_str).collect();
    Some(parse_flags(&arguments))
}

/// Collects the certificates from all HTTPS URLs of the members that may be running, and from this
/// client's certificate and CA files.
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
    let mut sources = join_all(requests).await;
    let client_key_pair = settings.client.as_ref().or(settings.own.as_ref());
    for file in client_key_pair.map(|pair| &pair.certificate).into_iter().chain(&settings.trusted) {
        let mut expiries = Expiry::of_file(file).map(to_unix_ms).map_err(QueryError::other);
        let is_ca_file = settings.trusted.as_ref() == Some(file);
        // A CA file may still contain old CAs, so only the latest expiry counts.
        if is_ca_file {
            let latest_expiry =
                |sources: Vec<(String, i64)>| sources.into_iter().max_by_key(|(_, end_ms)| *end_ms);
            expiries = expiries.map(|sources| Vec::from_iter(latest_expiry(sources)));
        }
        sources.push(CertificateSource {
            location: file.display().to_string(),
            member: None,
            is_ca_file,
            expiries,
        });
    }
    sources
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
