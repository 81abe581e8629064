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

use super::access::{Access, unix_ms};
use super::evidence::{Certificates, Evidence, Flags, Hashed, parse_flags};
use super::member_states::{Implementation, Member, MemberId, MemberState, Survey, survey};
use super::options::DoctorOptions;
use super::report::Report;
use super::{keyspace, rules, timelines};
use crate::QueryError;
use crate::member_queries::AuthProbe;
use crate::page;
use crate::query_error::in_words;
use crate::shell::addressed;

/// The default port of `https`.
const HTTPS_PORT: u16 = 443;

/// After a wait for silent members, a further wait is shortened, but at most by this factor.
const SHORTENING_MAX: u32 = 4;

/// Examines a cluster. This takes at least [`DoctorOptions::interval`], and each voter hashes its
/// keys, unless they are too many.
///
/// # Errors
///
/// If the members cannot be listed, unless the pages of the endpoints show that the reason is a
/// lost quorum or a fault of the journal.
pub async fn examine(access: &Access, options: &DoctorOptions) -> Result<Report, Error> {
    let mut report = Box::pin(gather(access, options)).await?;
    for finding in &mut report.findings {
        finding.command = addressed(&finding.command, &options.etcdctl_flags);
        finding.advice = addressed(&finding.advice, &options.etcdctl_flags);
    }
    Ok(report)
}

async fn gather(access: &Access, options: &DoctorOptions) -> Result<Report, Error> {
    let start = Instant::now();
    let before = match survey(access).await {
        Ok(before) => before,
        // A learner without a leader says nothing about the quorum.
        Err(error) if error.reason() == Reason::NotSupportedForLearner => return Err(error),
        Err(error) => {
            let access = access.clone().with_timeout(rest_of(access.timeout, start.elapsed()));
            return without_members(&access, &error).await.ok_or(error);
        }
    };
    // The time since the last answer was spent waiting for silent members.
    let waited = before.age_of_last_answer();
    let interval = rest_of(options.interval, waited);
    let voter = voter(&before).map_or_else(|| access.client(), |(_, client)| client.clone());
    // Without enough voters, the calls that need a quorum are expected to time out as well.
    let has_voters = before.quorum.available >= before.quorum.needed;
    let patience = if has_voters { access.timeout } else { rest_of(access.timeout, waited) };
    // The second sample comes before the hashes and the sizes, so that it does not measure them.
    let later = async {
        sleep(interval).await;
        let now = before.repeat(access).await;
        let hashing = hashes(&before, &now, options.thresholds.hash_bytes);
        let (hashes, prefixes) = if now.quorum.exists {
            join(hashing, keyspace::prefixes(&voter, access.timeout)).await
        } else {
            (hashing.await, Err(QueryError::NoQuorum))
        };
        (after_hashes(access, now, &hashes).await, hashes, prefixes)
    };
    let clients = keyspace::clients(access, &before, interval);
    let calls = join5(
        read(&voter, patience),
        has_auth(&before, patience),
        open_for(&before, patience),
        waiting(&before),
        drained(&before, &voter),
    );
    let pages = join3(
        flags(access, &before),
        certificates(access, &before),
        timelines::observed(access, &before),
    );
    let (
        (now, hashes, prefixes),
        clients,
        (read, has_auth, open_for, waiting, drained),
        (flags, certificates, observed),
    ) = Box::pin(join4(later, clients, calls, pages)).await;
    let evidence = Evidence {
        backup_problems: super::schedule::problems(&now).await,
        timeline: timeline(&now, &voter, options).await,
        timelines: Some(timelines::reported(&now).await)
            .filter(|it| !it.is_empty())
            .unwrap_or(observed),
        before,
        now,
        read,
        hashes,
        flags,
        has_auth,
        open_for,
        waiting,
        drained,
        live_bytes: prefixes.as_ref().ok().map(|(_, total)| *total),
        prefixes: prefixes.map(|(sizes, _)| sizes),
        clients,
        certificates,
    };
    Ok(rules::report(evidence, options))
}

/// What remains of a wait, if this time counts toward it.
fn rest_of(whole: Duration, waited: Duration) -> Duration {
    whole.saturating_sub(waited).max(whole / SHORTENING_MAX)
}

/// Without a quorum, no user can log in to list the members. The metrics need no login.
async fn without_members(access: &Access, error: &Error) -> Option<Report> {
    let client = access.client();
    let asking: Vec<_> = client.endpoints().iter().map(|one| access.metrics(one)).collect();
    let waiting: Vec<_> = client.endpoints().iter().map(|one| access.wait_at(one)).collect();
    let (pages, waits) = join(join_all(asking), join_all(waiting)).await;
    let mut stuck = Vec::new();
    for (endpoint, page) in client.endpoints().iter().zip(pages) {
        let Ok((metrics, _)) = page else { continue };
        match metrics.value("etcd_server_has_leader") {
            // With a full journal, a login can fail although a member leads.
            Some(leads) if leads > 0.0 && metrics.journal_fault().is_none() => return None,
            Some(_) => stuck.push((endpoint.clone(), metrics)),
            None => {}
        }
    }
    if !stuck.is_empty() {
        return Some(rules::without_members(&stuck, &in_words(error)));
    }
    let waits = client.endpoints().iter().zip(waits);
    let waits =
        Vec::from_iter(waits.filter_map(|(endpoint, wait)| Some((endpoint.clone(), wait?))));
    // A member with a journal, or one that is still busy, says nothing about a quorum.
    let lacks_quorum = waits.iter().any(|(_, wait)| wait.contains("its raft log ends at"));
    lacks_quorum.then(|| rules::while_starting(&waits, &in_words(error)))
}

/// The voter or replica that is up and most likely to answer reads.
fn voter(survey: &Survey) -> Option<(&Member, &Client)> {
    let voters = survey.up().filter(|(member, _)| member.serves());
    let (member, _) = voters
        .min_by_key(|(member, status)| (status.leader.is_none(), member.diverts(), member.lag))?;
    Some((member, &member.contact.as_ref()?.client))
}

/// A member that runs etcdd, or else one whose program is unknown.
fn etcdd(survey: &Survey) -> Option<&Client> {
    let others = survey.up().filter(|(member, _)| member.program != Some(Implementation::Etcd));
    let (member, _) = others.min_by_key(|(member, _)| member.program.is_none())?;
    Some(&member.contact.as_ref()?.client)
}

/// The same read as in `etcdctl endpoint health`. Permissions are checked after the read index.
async fn read(client: &Client, within: Duration) -> Result<(), QueryError> {
    match client.with_timeout(Some(within)).get(Get::new("health").count_only()).await {
        Err(error) if error.reason() != Reason::PermissionDenied => Err(error.into()),
        _ => Ok(()),
    }
}

/// The newest revision of the first survey, or the lowest one of the voters that have since applied
/// its entries. A member with other data can be at another revision after the same entries.
fn common_revision(before: &Survey, now: &Survey) -> i64 {
    let newest = before.up().map(|(_, status)| status.revision).max().unwrap_or_default();
    let committed = before.up().map(|(_, status)| status.index).max().unwrap_or_default();
    let current =
        now.up().filter(|(member, status)| member.serves() && status.applied >= committed);
    current.map(|(_, status)| status.revision).fold(newest, i64::min)
}

/// The survey to report. A member stops if its hash reads damaged data, and must then show as down.
async fn after_hashes(
    access: &Access,
    survey: Survey,
    hashes: &[(MemberId, Result<Hashed, QueryError>)],
) -> Survey {
    if hashes.iter().all(|(_, hashed)| hashed.is_ok()) {
        return survey;
    }
    let newer = survey.repeat(access).await;
    if newer.up().count() < survey.up().count() { newer } else { survey }
}

/// The hashes at a common revision. Learners refuse to hash, unless they are replicas.
async fn hashes(
    before: &Survey,
    now: &Survey,
    bytes_max: u64,
) -> Vec<(MemberId, Result<Hashed, QueryError>)> {
    let revision = common_revision(before, now);
    let (mut ids, mut asking) = (Vec::new(), Vec::new());
    for member in &now.members {
        if let Some(contact) = member.contact.as_ref().filter(|_| member.serves()) {
            ids.push(member.id);
            asking.push(hash(&contact.client, revision));
        }
    }
    if asking.len() < 2 {
        return Vec::new();
    }
    if now.up().any(|(_, status)| status.used_bytes > bytes_max) {
        let why = QueryError::TooLargeToHash(format_size(bytes_max));
        return ids.into_iter().map(|id| (id, Err(why.clone()))).collect();
    }
    let hashes = join_all(asking).await;
    ids.into_iter().zip(hashes).collect()
}

async fn hash(client: &Client, asked: i64) -> Result<Hashed, QueryError> {
    let (answer, is_newest) = match client.hash_kv(asked).await {
        // Some releases of etcd refuse the compacted revision, even if it is the newest.
        Err(error) if error.reason() == Reason::Compacted => (client.hash_kv(0).await, true),
        answer => (answer, false),
    };
    let answer = answer?;
    let revision = if is_newest { answer.header.unwrap_or_default().revision } else { asked };
    // Before the first compaction, the compacted revision is -1 or 0.
    Ok(Hashed { compacted: answer.compact_revision.max(0), revision, hash: answer.hash })
}

async fn has_auth(survey: &Survey, within: Duration) -> Result<bool, QueryError> {
    let (member, client) = voter(survey).ok_or(QueryError::NoVoter)?;
    let is_etcdd = member.program == Some(Implementation::Etcdd);
    let probe = if is_etcdd { AuthProbe::Status } else { AuthProbe::Login };
    probe.ask(&client.with_timeout(Some(within))).await.map_err(QueryError::Client)
}

async fn open_for(survey: &Survey, within: Duration) -> Result<Option<String>, QueryError> {
    let Some(client) = etcdd(survey) else {
        // A cluster of etcd alone has not begun to move.
        return survey.up().next().map(|_| None).ok_or(QueryError::NoMember);
    };
    let answer = client.with_timeout(Some(within)).migrate_status().await;
    Ok(answer?.open_for)
}

/// An upgrade can only be finished if all members are up and name their release.
async fn waiting(survey: &Survey) -> Result<Vec<String>, QueryError> {
    let is_upgraded = survey.members.iter().all(|member| member.release.is_some());
    let Some((_, client)) = voter(survey).filter(|_| is_upgraded && survey.quorum.exists) else {
        return Ok(Vec::new());
    };
    let status = client.upgrade_status().await?;
    Ok(if status.obstacles.is_empty() { status.waiting } else { Vec::new() })
}

async fn timeline(
    survey: &Survey,
    client: &Client,
    options: &DoctorOptions,
) -> Result<Timeline, QueryError> {
    if options.backups.as_ref().is_none_or(|backups| backups.timeline.is_unknown()) {
        return Ok(Timeline::default());
    }
    if !survey.quorum.exists {
        return Err(QueryError::NoQuorum);
    }
    let facts = client.backup_facts(Default::default()).await?;
    facts.timeline.parse::<Timeline>().map_err(QueryError::other)
}

/// The call waits for silent members, so it is only made if a member sends its clients away.
async fn drained(survey: &Survey, client: &Client) -> Result<Vec<u64>, QueryError> {
    if survey.has_journal || !survey.quorum.exists || !survey.members.iter().any(Member::diverts) {
        return Ok(Vec::new());
    }
    let status = client.autopilot_status(Default::default()).await;
    Ok(status?.registry.unwrap_or_default().drained)
}

async fn flags(access: &Access, survey: &Survey) -> BTreeMap<MemberId, Flags> {
    let asking: Vec<_> = survey.members.iter().map(|member| flags_of(access, member)).collect();
    join_all(asking).await.into_iter().flatten().collect()
}

/// The command line of a member that is up. `--client-cert-auth` often comes from a file or from a
/// variable, so it is also concluded from the member's behavior.
async fn flags_of(access: &Access, member: &Member) -> Option<(MemberId, Flags)> {
    let endpoint = member.endpoint.as_ref()?;
    let mut flags = command_line(access, endpoint).await.unwrap_or_default();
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
async fn needs_certificate(access: &Access, endpoint: &str) -> bool {
    let Some(mut settings) = access.tls.clone() else { return false };
    let pairs = [settings.client.take(), settings.own.take()];
    if pairs.iter().all(Option::is_none) || !access.is_encrypted(endpoint) {
        return false;
    }
    // A rejection can arrive as an alert or as a closed connection. Silence is none.
    let page = page::get(endpoint, "/version", Some(&settings), access.timeout.saturating_mul(2));
    matches!(timeout(access.timeout, page).await, Ok(Err(_)))
}

/// `None` if the member does not show it. The rules then say what they cannot check.
async fn command_line(access: &Access, endpoint: &str) -> Option<Flags> {
    let page = page::get(endpoint, "/debug/vars", access.tls.as_ref(), access.timeout).await;
    let vars: Value = serde_json::from_str(&page.ok()?.1).ok()?;
    let arguments: Vec<&str> =
        vars["cmdline"].as_array()?.iter().filter_map(Value::as_str).collect();
    Some(parse_flags(&arguments))
}

/// The certificates at all URLs of the members that may run, and in this client's files.
async fn certificates(access: &Access, survey: &Survey) -> Vec<Certificates> {
    let settings = access.tls.clone().unwrap_or_default();
    let mut asking = Vec::new();
    for member in &survey.members {
        let may_run = matches!(member.state, MemberState::Up | MemberState::Unknown);
        for url in member.client_urls.iter().chain(&member.peer_urls) {
            if may_run && url.starts_with("https://") {
                asking.push(presented(access, &settings, member.id, url));
            }
        }
    }
    let mut all = join_all(asking).await;
    let own = settings.client.as_ref().or(settings.own.as_ref());
    for file in own.map(|pair| &pair.certificate).into_iter().chain(&settings.trusted) {
        let mut expiries = Expiry::of_file(file).map(in_ms).map_err(QueryError::other);
        let is_trusted = settings.trusted.as_ref() == Some(file);
        // A file of authorities may keep old ones beside the current one.
        if is_trusted {
            let last = |all: Vec<(String, i64)>| all.into_iter().max_by_key(|(_, end_ms)| *end_ms);
            expiries = expiries.map(|all| Vec::from_iter(last(all)));
        }
        all.push(Certificates {
            place: file.display().to_string(),
            member: None,
            is_trusted,
            expiries,
        });
    }
    all
}

async fn presented(
    access: &Access,
    settings: &tls::Settings,
    id: MemberId,
    url: &str,
) -> Certificates {
    let handshake = async {
        let uri = url.parse::<Uri>().map_err(QueryError::other)?;
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let expiries =
            Expiry::of_server(settings, host, uri.port_u16().unwrap_or(HTTPS_PORT)).await;
        expiries.map(in_ms).map_err(QueryError::other)
    };
    let expiries = timeout(access.timeout, handshake).await;
    let expiries = expiries.unwrap_or(Err(QueryError::Timeout));
    Certificates { place: url.to_owned(), member: Some(id), is_trusted: false, expiries }
}

fn in_ms(expiries: Vec<Expiry>) -> Vec<(String, i64)> {
    expiries.into_iter().map(|expiry| (expiry.common_name, unix_ms(expiry.not_after))).collect()
}
