//! Rules of `etcdctl doctor` for certificates, authentication, peer TLS, the audit log, and
//! unfinished migrations and upgrades.
//!
//! An etcdd cluster can issue certificates from a built-in CA. Each machine then renews its own
//! "machine certificates": those of its member, and its `root.pem` client certificate.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use go::{parse_bool, parse_duration};
use hyper::Uri;

use super::format::{format_seconds, restart_command, shell_quote};
use crate::doctor::cluster_sample::{ClusterSample, SampledMember};
use crate::doctor::evidence::{CertificateSource, Evidence};
use crate::doctor::options::{DoctorOptions, Thresholds};
use crate::doctor::report::{Check, DoctorReport, Finding, Severity};
use crate::inspect::escape;

pub(super) fn check(evidence: &Evidence, options: &DoctorOptions, report: &mut DoctorReport) {
    let latest = &evidence.latest;
    for source in &evidence.certificates {
        check_expiry(latest, source, &options.thresholds, report);
    }
    // If a TLS handshake already showed an expiring member certificate, do not report it again from
    // the metrics.
    let has_member_finding = report
        .findings
        .iter()
        .any(|reported| reported.id == Check::CertificateExpiry && !reported.members.is_empty());
    let kinds = ["ca", "member", "user"]
        .into_iter()
        .filter(|kind| *kind != "member" || !has_member_finding);
    report.findings.extend(kinds.filter_map(|kind| check_reported_expiry(latest, kind)));
    report.findings.extend(check_lost_cas(latest));
    match &evidence.auth_enabled {
        Ok(true) => {}
        Ok(false) => report.findings.push(auth_disabled_finding(evidence)),
        Err(error) => report.skip("authentication", error),
    }
    report.findings.extend(check_peer_tls(latest));
    report.findings.extend(check_audit_log(latest));
    super::backups::check(evidence, options, report);
    match &evidence.joinable_etcd_version {
        Ok(None) => {}
        Ok(Some(version)) => {
            let summary = "the move from etcd is not finished";
            let advice = "replace the members that run etcd, and run `etcdctl migrate finish`";
            let line = format!("the cluster is mixed (etcd {version}), which limits its features");
            let finding = Finding::new(Check::MigrationUnfinished, Severity::Warning, summary);
            report
                .findings
                .push(finding.with_evidence([line]).with_advice(advice, "etcdctl migrate status"));
        }
        Err(error) => report.skip("an unfinished migration", error),
    }
    match &evidence.pending_features {
        Ok(features) if features.is_empty() => {}
        Ok(features) => {
            let summary = "the upgrade is not finished";
            let advice = "when no member is to go back to its former release, run `etcdctl upgrade \
                          finish`";
            let finding = Finding::new(Check::UpgradeUnfinished, Severity::Info, summary);
            let finding =
                finding.with_evidence(features.iter().map(|feature| format!("waiting: {feature}")));
            report.findings.push(finding.with_advice(advice, "etcdctl upgrade status"));
        }
        Err(error) => report.skip("an unfinished upgrade", error),
    }
}

fn check_expiry(
    latest: &ClusterSample,
    source: &CertificateSource,
    thresholds: &Thresholds,
    report: &mut DoctorReport,
) {
    let CertificateSource { location, member, is_ca_file, expiries } = source;
    let expiries = match expiries {
        Ok(expiries) => expiries,
        Err(error) => return report.skip(format!("the certificate of {location}"), error),
    };
    let Some((name, expiry_ms)) = expiries.iter().min_by_key(|(_, expiry_ms)| *expiry_ms) else {
        return;
    };
    let remaining_s = (expiry_ms - latest.time_ms) as f64 / 1e3;
    let lifetime = machine_certificate_lifetime(latest, source).filter(|_| !is_ca_file);
    let is_machine_certificate =
        member.is_some() || name == "root" && Path::new(location).ends_with("root.pem");
    // With the built-in CA, a machine renews its certificates at half of their lifetime, so the
    // renewal is overdue when only a third is left.
    let renewal_deadline =
        lifetime.filter(|_| is_machine_certificate).map_or(Duration::MAX, |lifetime| lifetime / 3);
    if remaining_s >= thresholds.certificate_life.min(renewal_deadline).as_secs_f64() {
        return;
    }
    let (severity, expiry_text) = if remaining_s < 0.0 {
        (Severity::Critical, format!("expired {} ago", format_seconds(-remaining_s)))
    } else {
        (Severity::Warning, format!("expires in {}", format_seconds(remaining_s)))
    };
    let date = jiff::Timestamp::from_millisecond(*expiry_ms).unwrap_or(jiff::Timestamp::MAX);
    let finding = Finding::new(
        Check::CertificateExpiry,
        severity,
        format!("a certificate of {location} {expiry_text}"),
    )
    .with_members(member.and_then(|id| latest.member(id)))
    .with_evidence([format!("the certificate of {name:?} is valid until {date}")]);
    let advice = "have a new one issued, and replace the files; new connections use it at once";
    let command = "openssl x509 -req -in REQUEST -CA CA -CAkey CA_KEY -copy_extensions copy \
                   -days 365 -out CERTIFICATE";
    // A chain starts with the leaf certificate, so any other certificate that expires first is a
    // CA.
    let is_ca = *is_ca_file || expiries[0].1 != *expiry_ms;
    report.findings.push(match lifetime {
        _ if is_ca && machine_certificate_lifetime(latest, source).is_some() => {
            finding.with_advice("rotate the CAs", "etcdctl ca start --help")
        }
        Some(_) if is_machine_certificate => finding.with_advice(
            "its member should have renewed it; check that the member runs, and read its log",
            "etcdctl autopilot status",
        ),
        Some(_) => {
            let user = shell_quote(&escape(name.as_bytes()));
            finding.with_advice(advice, format!("etcdctl cert issue --dir=DIRECTORY {user}"))
        }
        None => finding.with_advice(advice, command),
    });
}

/// Reports the CA rotation that a promotion has started, until it is finished.
fn check_lost_cas(latest: &ClusterSample) -> Option<Finding> {
    let members = Vec::from_iter(latest.member_metrics().filter_map(|(member, metrics)| {
        (metrics.value("etcdd_cas_with_lost_keys")? > 0.0).then_some(member)
    }));
    let summary = "the CA keys of the lost site still grant access";
    let advice = "renew each client's certificate, and then finish the CA rotation";
    let evidence = format!("{} trusts the old and the new CAs", members.first()?.label());
    let finding = Finding::new(Check::CaKeysLost, Severity::Warning, summary);
    let finding = finding.with_members(members).with_evidence([evidence]);
    Some(finding.with_advice(advice, "etcdctl ca status"))
}

/// Reports expiring certificates of one `kind` (`ca`, `member` or `user`), using the counts in the
/// members' metrics. Most of these certificates are not visible in a TLS handshake.
fn check_reported_expiry(latest: &ClusterSample, kind: &str) -> Option<Finding> {
    let mut members = Vec::new();
    let mut lines = Vec::new();
    let mut severity = Severity::Warning;
    for (member, metrics) in latest.member_metrics() {
        let value = |name: &str| metrics.value_with_label(name, "kind", kind);
        let Some(count) = value("etcdd_certificates_expiring").filter(|expiring| *expiring > 0.0)
        else {
            continue;
        };
        let remaining_s =
            value("etcdd_certificate_expiry_timestamp_seconds")? - latest.time_ms as f64 / 1e3;
        let expiry_text = if remaining_s < 0.0 {
            format!("expired {} ago", format_seconds(-remaining_s))
        } else {
            format!("expires in {}", format_seconds(remaining_s))
        };
        if remaining_s < 0.0 && kind == "member" {
            severity = Severity::Critical;
        }
        lines.push(format!("{} reports {count}, and the first {expiry_text}", member.label()));
        members.push(member);
    }
    let uses_builtin_ca = members.first()?.metrics.as_ref()?.setting("certificate-life").is_some();
    let (advice, command) = match kind {
        "user" => (
            "renew each with `etcdctl cert issue USER --renew`, or revoke it",
            "etcdctl cert list --all",
        ),
        "ca" if uses_builtin_ca => ("rotate the CAs", "etcdctl ca start --help"),
        _ if uses_builtin_ca => {
            ("members renew their own, so read their logs", "etcdctl autopilot status")
        }
        _ => (
            "replace the files of the client and peer TLS flags",
            "openssl x509 -noout -enddate -in FILE",
        ),
    };
    let summary = format!("{} certificates are expiring", kind.replace("ca", "CA"));
    Some(
        Finding::new(Check::CertificateExpiry, severity, summary)
            .with_members(members)
            .with_evidence(lines)
            .with_advice(advice, command),
    )
}

/// Returns the lifetime of machine certificates, or `None` if the built-in CA does not issue them.
fn machine_certificate_lifetime(
    latest: &ClusterSample,
    source: &CertificateSource,
) -> Option<Duration> {
    let all_metrics = latest
        .member_metrics()
        .filter(|(member, _)| source.member.is_none_or(|id| id == member.id));
    all_metrics
        .filter_map(|(_, metrics)| parse_duration(metrics.setting("certificate-life")?).ok())
        .min()
}

/// Reports disabled authentication. This is only informational if all members require client
/// certificates, which is how Kubernetes protects etcd.
fn auth_disabled_finding(evidence: &Evidence) -> Finding {
    let needs_certificate = |member: &SampledMember| {
        let flag = evidence.setting(member, "client-cert-auth");
        flag.is_some_and(|flag| parse_bool(&flag).is_ok_and(|is_on| is_on))
            && member.client_urls.iter().all(|url| !url.starts_with("http://"))
    };
    let (severity, clients) =
        if evidence.latest.running_members().all(|(member, _)| needs_certificate(member)) {
            (Severity::Info, "each client with a trusted certificate")
        } else {
            (Severity::Warning, "each client that can connect")
        };
    let advice = "add root, and a user with a role for each client; only then run `etcdctl auth \
                  enable`, because it locks out all other clients";
    Finding::new(Check::AuthDisabled, severity, "authentication is disabled")
        .with_evidence([format!("{clients} may read and change all keys, users and members")])
        .with_advice(advice, "etcdctl user add root && etcdctl user grant-role root root")
}

fn check_audit_log(latest: &ClusterSample) -> Option<Finding> {
    let counts = latest.member_metrics().filter_map(|(member, metrics)| {
        Some((
            member,
            metrics.value("etcdd_audit_records_dropped_total").filter(|dropped| *dropped > 0.0)?,
        ))
    });
    let (members, counts): (Vec<&SampledMember>, Vec<f64>) = counts.unzip();
    members.first()?;
    let line = |(member, count): (&&SampledMember, f64)| {
        format!("{} has dropped {count} records since its start", member.label())
    };
    let evidence = Vec::from_iter(members.iter().zip(counts).map(line));
    let advice = "an audit log output is full, failing or too slow, or a user has too many refused \
                  calls; see the member's log";
    let finding = Finding::new(Check::AuditDropped, Severity::Warning, "the audit log has gaps");
    let command = "journalctl -u etcdd --grep 'dropped audit records'";
    Some(finding.with_evidence(evidence).with_members(members).with_advice(advice, command))
}

fn check_peer_tls(latest: &ClusterSample) -> Option<Finding> {
    let mut members = Vec::new();
    let mut lines = Vec::new();
    for member in &latest.members {
        if let Some(url) = member.peer_urls.iter().find(|url| url.starts_with("http://")) {
            lines.push(format!("{} has the peer URL {url}", member.label()));
            members.push(member);
        }
    }
    let flags = "--peer-cert-file=FILE --peer-key-file=FILE --peer-trusted-ca-file=FILE \
                 --peer-client-cert-auth";
    let member = *members.first()?;
    let restart_with_certificates = restart_command(latest, flags);
    let url = member.peer_urls.iter().find_map(|url| url.strip_prefix("http://"))?;
    let url = shell_quote(&escape(format!("https://{url}").as_bytes()));
    let listen_flag = "--listen-peer-urls=https://ADDRESS:PORT";
    let restart_with_https = restart_command(
        latest,
        &format!("{flags} {listen_flag} --initial-advertise-peer-urls={url}"),
    );
    // In a cluster that uses a journal (a shared log in PostgreSQL), a member registers its URLs at
    // each start, so `etcdctl member update` is not needed.
    let update_step = match latest.has_journal {
        true => String::new(),
        false => format!("run `etcdctl member update {} --peer-urls={url}`, and ", member.id),
    };
    let advice = format!(
        "first restart each member with the command below, one at a time; then \
         {update_step}restart \
         that member as `{restart_with_https}`; run doctor again for the next member"
    );
    let summary = "members connect to each other without TLS";
    let is_local = members.iter().flat_map(|member| &member.peer_urls).all(|url| is_loopback(url));
    let severity = if is_local { Severity::Info } else { Severity::Warning };
    let finding = Finding::new(Check::PeersWithoutTls, severity, summary).with_members(members);
    Some(finding.with_evidence(lines).with_advice(advice, restart_with_certificates))
}

fn is_loopback(url: &str) -> bool {
    let Ok(uri) = url.parse::<Uri>() else { return false };
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}
