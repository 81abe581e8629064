//! Queries all members for their settings and certificates, over the peer port.
//!
//! CA rotation, revocation and changes to the shared settings use these reports to check that every
//! member is ready for a change, or has applied it.

use std::collections::BTreeSet;
use std::time::Duration;

use axum::body::Body;
use config::{Config, RECIPIENTS_FLAG};
use futures_util::future::join_all;
use lifecycle::discovery::UnusableResponse;
use pki::{MachineDir, Variables, bundle};
use serde::{Deserialize, Serialize};
use state::Member;
use tls::{Connector, ParsedCertificate};
use tonic::{Code, Status};
use urls::Url;

use crate::expiry::unix_seconds;
use crate::listener_rules;
use crate::peer_http::{PeerHttpClient, read_request, to_json};
use crate::pilot::{Pilot, profile, unix_time_after};

pub(crate) const PATH: &str = "/autopilot/report";

/// The limit on client certificates in a report, which keeps it within the response size limit.
const CLIENTS_MAX: usize = 4_000;

/// How long a clock comparison waits for a member. A frozen member must not delay a backup.
const CLOCK_CHECK_TIMEOUT: Duration = Duration::from_millis(500);

/// A member's report about its own settings, certificates and connections.
#[derive(Default, Deserialize, Serialize)]
pub(crate) struct MemberReport {
    /// The effective values of the settings that can change at runtime.
    pub(crate) settings: Variables,
    /// The subset of the member's flags that joining machines inherit.
    pub(crate) flags: Variables,
    /// The reason why the member cannot use the proposed settings, if any.
    pub(crate) objection: Option<String>,
    /// The effective settings if the proposal were applied. `None` if the member objects.
    pub(crate) proposed: Option<Variables>,
    /// Whether the report may be stale, because the member cannot reach a quorum.
    pub(crate) is_behind: bool,
    /// The version of the member's CA state, which each step of a CA rotation increases.
    pub(crate) ca_version: u64,
    /// Whether the member has the private keys of all CAs, including the new ones of a rotation.
    pub(crate) has_all_keys: bool,
    /// Whether the member's certificates were issued by the CAs that remain after a rotation.
    pub(crate) uses_newest_cas: bool,
    /// The certificates of the connected clients.
    pub(crate) clients: Vec<CertificateSummary>,
    /// The users that have a connection that was opened before the member got its current server
    /// certificate.
    pub(crate) earlier_clients: BTreeSet<String>,
    /// The member's own certificates. Their `user` field holds the file name.
    pub(crate) own_certificates: Vec<CertificateSummary>,
    /// The public keys with which the member has connected to its peers.
    pub(crate) own_keys: BTreeSet<String>,
    /// The public keys of the connected peers.
    pub(crate) peer_keys: BTreeSet<String>,
    /// The member's Unix time.
    now_seconds: i64,
}

impl MemberReport {
    /// Returns whether the member's clock differs so much from the local one that either member
    /// could reject the other's new certificates.
    pub(crate) fn has_clock_skew(&self) -> bool {
        let difference_s = self.now_seconds.abs_diff(unix_time_after(Duration::ZERO));
        Duration::from_secs(difference_s) > pki::BACKDATE_BY / 2
    }
}

/// A certificate that a client connection or the member itself uses.
#[derive(Deserialize, Serialize)]
pub(crate) struct CertificateSummary {
    pub(crate) serial: String,
    pub(crate) user: String,
    pub(crate) expires: i64,
    /// Whether the certificate was issued to a machine rather than to a user. A machine's
    /// `root.pem` is such a certificate.
    pub(crate) is_machine: bool,
    /// Whether the certificate was issued by the CA that the ongoing rotation replaces.
    pub(crate) is_old: bool,
}

/// Each member with its report, or with the reason why it sent none.
pub(crate) type MemberReports = Vec<(Member, Result<MemberReport, UnusableResponse>)>;

#[derive(Deserialize, Serialize)]
struct ReportRequest {
    /// The ID of the intended member, because another one may have taken over its address.
    member: u64,
    proposed: Option<Variables>,
}

/// Collects the reports of all members, sorted by name. Each member also validates the `proposed`
/// shared settings.
pub(crate) async fn collect(pilot: &Pilot, proposed: Option<&Variables>) -> MemberReports {
    // Allow more time for a proposal, because checking a new backup bucket can be slow.
    let time_limit = 3 * pilot.config.raft.election_timeout
        + proposed.map(|_| pilot.config.request_timeout()).unwrap_or_default();
    collect_within(pilot, proposed, time_limit).await
}

/// Returns how many seconds this member's clock is ahead of the other clocks. The result is the
/// median by magnitude over all responding members.
pub(crate) async fn clock_ahead_s(pilot: &Pilot) -> i64 {
    let sent_s = unix_time_after(Duration::ZERO);
    let reports = collect_within(pilot, None, CLOCK_CHECK_TIMEOUT).await;
    let received_s = unix_time_after(Duration::ZERO);
    let times = reports.into_iter().filter_map(|(_, report)| Some(report.ok()?.now_seconds));
    // A time between sending the request and receiving the response counts as no offset.
    let mut offsets =
        Vec::from_iter(times.map(|time| time.min(received_s).max(sent_s).saturating_sub(time)));
    offsets.sort_by_key(|offset| offset.unsigned_abs());
    offsets.get(offsets.len() / 2).copied().unwrap_or_default()
}

async fn collect_within(
    pilot: &Pilot,
    proposed: Option<&Variables>,
    time_limit: Duration,
) -> MemberReports {
    let config = &pilot.config;
    let connector = &Connector::new(&config.peers.tls, &[b"http/1.1"])
        .with_connect_timeout(config.connect_timeout())
        .with_peer_proxy()
        .with_revocations(Some(&pilot.listeners.outbound));
    let mut members = Vec::from_iter(pilot.registry_and_members().1.current.values().cloned());
    members.sort_by(|left, right| left.name.cmp(&right.name));
    let query = |member: Member| async move {
        let report_request = ReportRequest { member: member.id, proposed: proposed.cloned() };
        let report = match member.peer_urls.first().and_then(|url| url.parse::<Url>().ok()) {
            _ if member.id == pilot.handle.identity().node.0 => {
                Ok(report(pilot, report_request).await)
            }
            Some(url) => {
                PeerHttpClient { connector, url: &url, address: None, time_limit }
                    .send(PATH, Some(to_json(&report_request)))
                    .await
            }
            None => Err("it has no valid peer URL".to_owned().into()),
        };
        let report =
            report.map_err(|reason| format!("does not respond: {reason}")).and_then(|response| {
                response.map_err(|status| match status.code() {
                    Code::Unimplemented => "is starting".to_owned(),
                    _ => status.message().to_owned(),
                })
            });
        (member, report.map_err(UnusableResponse))
    };
    join_all(members.into_iter().map(query)).await
}

/// Returns whether the reports of a majority of the voters satisfy `predicate`.
pub(crate) fn has_majority(
    reports: &MemberReports,
    predicate: impl Fn(&Member, &MemberReport) -> bool,
) -> bool {
    let voters = || reports.iter().filter(|(member, _)| !member.is_learner);
    let matching = voters().filter(|(member, report)| {
        report.as_ref().is_ok_and(|received| predicate(member, received))
    });
    2 * matching.count() > voters().count()
}

/// Returns the member's name, or its ID if it has not started yet.
pub(crate) fn label(member: &Member) -> String {
    if member.name.is_empty() { format!("{:x}", member.id) } else { member.name.clone() }
}

pub(crate) async fn handle_request(pilot: &Pilot, body: Body) -> Result<MemberReport, Status> {
    let mut report = report(pilot, read_request(body).await?).await?;
    if pilot.config.peers.tls.trusted.is_none() {
        // Without a peer CA, the caller is not authenticated, so omit the backup settings.
        report.settings.retain(|name, _| !name.starts_with("backup-"));
    }
    Ok(report)
}

async fn report(pilot: &Pilot, report_request: ReportRequest) -> Result<MemberReport, Status> {
    if report_request.member != pilot.handle.identity().node.0 {
        return Err(Status::not_found("another member has its address"));
    }
    // The quorum check also makes this member catch up with the leader. Without a quorum, the
    // report still shows the settings and certificates that the member currently uses.
    let is_behind = !pilot.has_quorum().await;
    listener_rules::apply_revocations(pilot);
    let effective =
        pilot.effective_config().map_err(|reason| Status::internal(reason.to_string()))?;
    let settings = effective.live_settings();
    let now_seconds = unix_time_after(Duration::ZERO);
    let mut report = MemberReport { settings, now_seconds, is_behind, ..MemberReport::default() };
    if let Some(proposed) = &report_request.proposed {
        report.objection = check_settings(pilot, &effective, proposed)
            .await
            .err()
            .map(|reason| reason.to_string());
        report.proposed = pilot.config_with(proposed.clone()).ok().map(|it| it.live_settings());
    }
    let Ok(directory) = pilot.machine_dir() else { return Ok(report) };
    let state = pilot.ca_state()?;
    let (registry, _) = pilot.registry_and_members();
    let listeners = &pilot.listeners;
    let old_ca =
        state.next.as_ref().and_then(|_| bundle::parse(&state.current[0]).into_iter().next());
    let summarize = |certificate: &ParsedCertificate, user: String| {
        let serial = certificate.serial();
        let mut prefixes = registry.machines.iter().map(|it| pki::serial_prefix(&it.hash));
        CertificateSummary {
            user,
            expires: unix_seconds(certificate.validity()[1]),
            is_machine: prefixes.any(|prefix| serial.starts_with(&prefix)),
            is_old: old_ca.as_ref().is_some_and(|ca| certificate.is_signed_by(ca)),
            serial,
        }
    };
    let connected = [&listeners.clients, &listeners.metrics].map(|it| it.connected()).concat();
    report.clients = connected.iter().map(|it| summarize(it, it.names().common_name)).collect();
    let own = |name: &str| Some(summarize(&directory.certificate(name)?, name.to_owned()));
    report.own_certificates = MachineDir::CERTIFICATES.into_iter().filter_map(own).collect();
    if let Ok(written) = directory.file(MachineDir::SERVER).metadata().and_then(|it| it.modified())
    {
        let earlier =
            [&listeners.clients, &listeners.metrics].map(|it| it.connected_before(written));
        let user = |it: Option<ParsedCertificate>| match it {
            None => Some(String::new()),
            // Skip machine certificates, because `etcdctl` rereads a machine's files on each call.
            Some(it) => Some(summarize(&it, it.names().common_name))
                .filter(|it| !it.is_machine)
                .map(|it| it.user),
        };
        let users = earlier.concat().into_iter().filter_map(user);
        report.earlier_clients = users.take(CLIENTS_MAX / 2).collect();
    }
    report.clients.sort_by_key(|client| (!client.is_old, client.expires));
    report.clients.truncate(CLIENTS_MAX);
    let peers = [&listeners.peers, &listeners.outbound].map(|it| it.connected()).concat();
    Ok(MemberReport {
        flags: pilot.config.autopilot.inherited_flags.clone(),
        ca_version: state.version,
        has_all_keys: pilot.complete_keyring().is_ok(),
        uses_newest_cas: directory.is_certified_by(state.newest()),
        own_keys: pilot.runtime.peer_keys.lock().clone(),
        peer_keys: peers.iter().map(ParsedCertificate::public_key).collect(),
        ..report
    })
}

/// Why this member cannot run with proposed shared settings.
#[derive(Debug, thiserror::Error)]
enum UnusableSettings {
    #[error(transparent)]
    Invalid(#[from] config::SharedSettingError),
    #[error(transparent)]
    Certificates(#[from] pki::Error),
    #[error("a quota of {quota} bytes would stop all writes, because {size} are in use")]
    QuotaTooSmall { quota: u64, size: u64 },
    #[error("the private key of {leaked} has leaked; use a new one")]
    LeakedKey { leaked: String },
    #[cfg(not(feature = "backups"))]
    #[error("it was built without the feature `backups`")]
    NoBackupFeature,
    #[cfg(feature = "backups")]
    #[error(transparent)]
    BackupTarget(#[from] crate::backups::BackupTaskError),
}

/// Checks that this member can apply the `proposed` settings. Only changed values are checked, so
/// that one broken setting does not block the fix of another.
async fn check_settings(
    pilot: &Pilot,
    current: &Config,
    proposed: &Variables,
) -> Result<(), UnusableSettings> {
    let next = pilot.config_with(proposed.clone())?;
    let before = current.live_settings();
    let after = next.live_settings();
    // `peek` reads a field of the applied state.
    let size = pilot.handle.keyspace().peek(|state| state.size());
    if let Some(quota) = next
        .keyspace
        .quota_bytes
        .filter(|value| *value <= size && Some(*value) != current.keyspace.quota_bytes)
    {
        return Err(UnusableSettings::QuotaTooSmall { quota, size });
    }
    if before["tls-san"] != after["tls-san"]
        && let (Ok(keyring), Ok(directory)) = (pilot.keyring(), pilot.machine_dir())
    {
        let credential = directory.credential()?;
        keyring.check_can_issue(&credential, &profile(&next, &credential)?)?;
    }
    if before[RECIPIENTS_FLAG] != after[RECIPIENTS_FLAG]
        && let Ok(state) = pilot.ca_state()
        && let Some(leaked) =
            after[RECIPIENTS_FLAG].split(',').find(|value| state.leaked_recipients.contains(*value))
    {
        return Err(UnusableSettings::LeakedKey { leaked: leaked.to_string() });
    }
    let has_changed =
        [RECIPIENTS_FLAG, "backup-target"].iter().any(|value| before[*value] != after[*value]);
    match next.autopilot.backups.filter(|_| has_changed) {
        None => Ok(()),
        #[cfg(feature = "backups")]
        Some(backups) => crate::backups::check_new_target(pilot, backups).await.map_err(Into::into),
        #[cfg(not(feature = "backups"))]
        Some(_) => Err(UnusableSettings::NoBackupFeature),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_large_clock_difference_counts_as_skew() {
        let differs = |offset_s: i64| {
            let now_seconds = unix_time_after(Duration::ZERO) + offset_s;
            MemberReport { now_seconds, ..MemberReport::default() }.has_clock_skew()
        };
        assert_eq!([60, 7_200, -7_200].map(differs), [false, true, true]);
    }
}
