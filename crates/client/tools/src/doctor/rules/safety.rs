//! Certificates, authentication, backups and migrations.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use go::{parse_bool, parse_duration};
use hyper::Uri;

use super::words::{counted, restart, shell_word, span};
use crate::doctor::access::unix_ms;
use crate::doctor::evidence::{Certificates, Evidence};
use crate::doctor::member_states::{Member, Survey};
use crate::doctor::options::{Backups, DoctorOptions, Thresholds};
use crate::doctor::report::{Check, Finding, Report, Severity};
use crate::doctor::schedule::BackupSchedule;
use crate::inspect::escape;

/// After so many seconds, each member that shares the target has seen its first backup.
const LOOKED_AFTER_S: f64 = 15.0;

pub(super) fn check(evidence: &Evidence, options: &DoctorOptions, report: &mut Report) {
    let now = &evidence.now;
    for certificates in &evidence.certificates {
        expiry(now, certificates, &options.thresholds, report);
    }
    // A member's certificate that the handshake has shown needs no second finding.
    let has_seen = report
        .findings
        .iter()
        .any(|it| it.id == Check::CertificateExpiry && !it.members.is_empty());
    let kinds = ["ca", "member", "user"].into_iter().filter(|kind| *kind != "member" || !has_seen);
    report.findings.extend(kinds.filter_map(|kind| expiring(now, kind)));
    match &evidence.has_auth {
        Ok(true) => {}
        Ok(false) => report.findings.push(auth_disabled(evidence)),
        Err(why) => report.skip("authentication", why),
    }
    report.findings.extend(peers_without_tls(now));
    if let Some(schedule) = BackupSchedule::of(now) {
        scheduled_backup(schedule, report);
        report.findings.extend(unread_backups(now, schedule));
        report.findings.extend(broken_backups(now));
    }
    if let Some(backups) = &options.backups {
        backup(evidence, backups, &options.thresholds, report);
    }
    match &evidence.open_for {
        Ok(None) => {}
        Ok(Some(version)) => {
            let summary = "the move from etcd is not finished";
            let advice = "replace the members that run etcd, and run `etcdctl migrate finish`";
            let line = format!("the cluster is open for etcd {version}, which limits its features");
            let finding = Finding::new(Check::MigrationUnfinished, Severity::Warning, summary);
            report.findings.push(finding.because([line]).mend(advice, "etcdctl migrate status"));
        }
        Err(why) => report.skip("an unfinished migration", why),
    }
    match &evidence.waiting {
        Ok(waiting) if waiting.is_empty() => {}
        Ok(waiting) => {
            let summary = "the upgrade is not finished";
            let advice = "when no member is to go back to its former release, run `etcdctl upgrade \
                          finish`";
            let finding = Finding::new(Check::UpgradeUnfinished, Severity::Info, summary);
            let finding = finding.because(waiting.iter().map(|one| format!("waiting: {one}")));
            report.findings.push(finding.mend(advice, "etcdctl upgrade status"));
        }
        Err(why) => report.skip("an unfinished upgrade", why),
    }
}

fn expiry(now: &Survey, certificates: &Certificates, thresholds: &Thresholds, report: &mut Report) {
    let Certificates { place, member, is_trusted, expiries } = certificates;
    let expiries = match expiries {
        Ok(expiries) => expiries,
        Err(why) => return report.skip(format!("the certificate of {place}"), why),
    };
    let Some((name, end_ms)) = expiries.iter().min_by_key(|(_, end_ms)| *end_ms) else { return };
    let left_s = (end_ms - now.time_ms) as f64 / 1e3;
    let life = issued_life(now, certificates).filter(|_| !is_trusted);
    let is_of_machine =
        member.is_some() || name == "root" && Path::new(place).ends_with("root.pem");
    // A machine renews its certificates when half of their life is left.
    let overdue = life.filter(|_| is_of_machine).map_or(Duration::MAX, |life| life / 3);
    if left_s >= thresholds.certificate_life.min(overdue).as_secs_f64() {
        return;
    }
    let (severity, when) = if left_s < 0.0 {
        (Severity::Critical, format!("expired {} ago", span(-left_s)))
    } else {
        (Severity::Warning, format!("expires in {}", span(left_s)))
    };
    let date = jiff::Timestamp::from_millisecond(*end_ms).unwrap_or(jiff::Timestamp::MAX);
    let finding = Finding::new(
        Check::CertificateExpiry,
        severity,
        format!("a certificate of {place} {when}"),
    )
    .of(member.and_then(|id| now.member(id)))
    .because([format!("the certificate of {name:?} is valid until {date}")]);
    let advice = "have a new one issued, and replace the files; new connections use it at once";
    let command = "openssl x509 -req -in REQUEST -CA CA -CAkey CA_KEY -copy_extensions copy \
                   -days 365 -out CERTIFICATE";
    let is_ca = *is_trusted || expiries[0].1 != *end_ms;
    report.findings.push(match life {
        _ if is_ca && issued_life(now, certificates).is_some() => {
            finding.mend("rotate the CAs", "etcdctl ca start --help")
        }
        Some(_) if is_of_machine => finding.mend(
            "its member should have renewed it; check that the member runs, and read its log",
            "etcdctl autopilot status",
        ),
        Some(_) => {
            let user = shell_word(&escape(name.as_bytes()));
            finding.mend(advice, format!("etcdctl cert issue --dir=DIRECTORY {user}"))
        }
        None => finding.mend(advice, command),
    });
}

/// The certificates that members report. Most of them are not visible in a handshake.
fn expiring(now: &Survey, kind: &str) -> Option<Finding> {
    let (mut members, mut lines, mut severity) = (Vec::new(), Vec::new(), Severity::Warning);
    for (member, page) in now.measured() {
        let value = |name: &str| page.labeled(name, "kind", kind);
        let Some(count) = value("etcdd_certificates_expiring").filter(|it| *it > 0.0) else {
            continue;
        };
        let left_s =
            value("etcdd_certificate_expiry_timestamp_seconds")? - now.time_ms as f64 / 1e3;
        let when = if left_s < 0.0 {
            format!("expired {} ago", span(-left_s))
        } else {
            format!("expires in {}", span(left_s))
        };
        if left_s < 0.0 && kind == "member" {
            severity = Severity::Critical;
        }
        lines.push(format!("{} reports {count}, and the first {when}", member.label()));
        members.push(member);
    }
    let has_own_ca = members.first()?.metrics.as_ref()?.setting("certificate-life").is_some();
    let (advice, command) = match kind {
        "user" => (
            "renew each with `etcdctl cert issue USER --renew`, or revoke it",
            "etcdctl cert list --all",
        ),
        "ca" if has_own_ca => ("rotate the CAs", "etcdctl ca start --help"),
        _ if has_own_ca => {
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
            .of(members)
            .because(lines)
            .mend(advice, command),
    )
}

/// The life of the certificates of machines, if the cluster issues them itself.
fn issued_life(now: &Survey, certificates: &Certificates) -> Option<Duration> {
    let pages = now.measured().filter(|(it, _)| certificates.member.is_none_or(|id| id == it.id));
    pages.filter_map(|(_, page)| parse_duration(page.setting("certificate-life")?).ok()).min()
}

/// Kubernetes protects etcd with client certificates alone.
fn auth_disabled(evidence: &Evidence) -> Finding {
    let needs_certificate = |member: &Member| {
        let flag = evidence.setting(member, "client-cert-auth");
        flag.is_some_and(|flag| parse_bool(&flag).is_ok_and(|is_on| is_on))
            && member.client_urls.iter().all(|url| !url.starts_with("http://"))
    };
    let (severity, clients) = if evidence.now.up().all(|(member, _)| needs_certificate(member)) {
        (Severity::Info, "each client with a trusted certificate")
    } else {
        (Severity::Warning, "each client that can connect")
    };
    let advice = "add root, and a user with a role for each client; only then run `etcdctl auth \
                  enable`, because it locks out all other clients";
    Finding::new(Check::AuthDisabled, severity, "authentication is disabled")
        .because([format!("{clients} may read and change all keys, users and members")])
        .mend(advice, "etcdctl user add root && etcdctl user grant-role root root")
}

fn peers_without_tls(now: &Survey) -> Option<Finding> {
    let (mut members, mut lines) = (Vec::new(), Vec::new());
    for member in &now.members {
        if let Some(url) = member.peer_urls.iter().find(|url| url.starts_with("http://")) {
            lines.push(format!("{} has the peer URL {url}", member.label()));
            members.push(member);
        }
    }
    let flags = "--peer-cert-file=FILE --peer-key-file=FILE --peer-trusted-ca-file=FILE \
                 --peer-client-cert-auth";
    let (member, first) = (*members.first()?, restart(now, flags));
    let url = member.peer_urls.iter().find_map(|url| url.strip_prefix("http://"))?;
    let url = shell_word(&escape(format!("https://{url}").as_bytes()));
    let listen = "--listen-peer-urls=https://ADDRESS:PORT";
    let moved = restart(now, &format!("{flags} {listen} --initial-advertise-peer-urls={url}"));
    // A journal's member registers its URLs at each start.
    let update = match now.has_journal {
        true => String::new(),
        false => format!("run `etcdctl member update {} --peer-urls={url}`, and ", member.id),
    };
    let advice = format!(
        "first restart each member with the command below, one at a time; then {update}restart \
         that member as `{moved}`; run doctor again for the next member"
    );
    let summary = "members connect to each other without TLS";
    let is_local = members.iter().flat_map(|member| &member.peer_urls).all(|url| is_loopback(url));
    let severity = if is_local { Severity::Info } else { Severity::Warning };
    let finding = Finding::new(Check::PeersWithoutTls, severity, summary).of(members);
    Some(finding.because(lines).mend(advice, first))
}

fn is_loopback(url: &str) -> bool {
    let Ok(uri) = url.parse::<Uri>() else { return false };
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

fn scheduled_backup(schedule: BackupSchedule, report: &mut Report) {
    let state = match schedule.age_s {
        Some(age_s) => format!("the newest scheduled backup is {} old", span(age_s)),
        None => "no member has seen a scheduled backup yet".to_owned(),
    };
    let state = format!("{state}; the interval is {}", span(schedule.interval_s));
    let finding = match schedule.age_s {
        _ if !schedule.is_overdue => return report.facts.push(state),
        Some(_) => Finding::new(Check::BackupOld, Severity::Warning, "the scheduled backup is old"),
        None => {
            Finding::new(Check::BackupMissing, Severity::Critical, "there is no scheduled backup")
        }
    };
    let failures = format!("the members report {}", counted(schedule.failures, "failed attempt"));
    let advice = "check that each voter has --backup-target, and can write there; the events have \
                  the errors, and say if a restored or forced cluster needs --new-cluster";
    report
        .findings
        .push(finding.because([state, failures]).mend(advice, "etcdctl autopilot events"));
}

/// Backups would end when such a member leads.
fn unread_backups(now: &Survey, schedule: BackupSchedule) -> Option<Finding> {
    let limit_s = schedule.age_s.filter(|_| !schedule.is_overdue)? + 2.0 * schedule.interval_s;
    let failing = now.measured().filter(|(_, page)| {
        let age_s = page.value("etcdd_backup_age_seconds");
        // A member without a backup shows its uptime, and looks for one every few seconds.
        let has_looked = age_s.is_some_and(|uptime_s| uptime_s > LOOKED_AFTER_S)
            && schedule.age_s > Some(LOOKED_AFTER_S)
            || page.value("etcdd_backup_failures_total") > Some(0.0);
        age_s > Some(limit_s) || page.value("etcdd_backup_exists") == Some(0.0) && has_looked
    });
    let members = Vec::from_iter(failing.map(|(member, _)| member));
    members.first()?;
    let evidence = members.iter().map(|it| format!("{} fails to read the newest one", it.label()));
    let advice = "all members must share one target: mount it there, and give the members' user \
        one ID on all machines";
    let finding = Finding::new(Check::BackupMissing, Severity::Warning, "members lack the backups");
    Some(finding.because(evidence).of(members).mend(advice, "etcdctl autopilot events"))
}

fn broken_backups(now: &Survey) -> Option<Finding> {
    let (member, _) =
        now.measured().find(|(_, page)| page.value("etcdd_backup_chain_broken") > Some(0.0))?;
    let line = format!("{} has found a missing or damaged file within a day", member.label());
    let advice = "a full backup replaces the chain, but its times may not be restorable; check \
        the target's storage";
    let finding = Finding::new(Check::BackupBroken, Severity::Warning, "a backup chain was broken");
    Some(finding.because([line]).mend(advice, "etcdctl autopilot events"))
}

fn backup(evidence: &Evidence, backups: &Backups, thresholds: &Thresholds, report: &mut Report) {
    let (now, target) = (&evidence.now, escape(backups.target.as_bytes()));
    if let Err(why) = &evidence.timeline {
        report.skip("the timeline of the backups", why);
    }
    let is_foreign = backups.cluster_id.as_ref().is_some_and(|id| *id != now.cluster_id);
    let is_forked = evidence.timeline.iter().any(|own| own.compare(&backups.timeline).differs());
    let finding = match &backups.newest {
        Err(why) => Finding::new(Check::BackupMissing, Severity::Critical, "there is no backup")
            .because([format!("{target}: {why}")]),
        Ok(_) if is_foreign || is_forked => {
            let how = if is_foreign { "not of" } else { "of another timeline of" };
            let line = format!("the newest one in {target} is {how} cluster {}", now.cluster_id);
            let summary = "there is no backup of this cluster";
            let finding = Finding::new(Check::BackupMissing, Severity::Critical, summary);
            let advice = "give it a target of its own; if it was restored from this one, save \
                          there with --new-cluster";
            let finding = finding.because([line]).mend(advice, "etcdctl backup save TARGET");
            return report.findings.push(finding);
        }
        Ok(time) => {
            let age_s = (now.time_ms - unix_ms(*time)).max(0) as f64 / 1e3;
            let age = format!("the newest backup in {target} is {} old", span(age_s));
            if age_s <= thresholds.backup_age.as_secs_f64() {
                return report.facts.push(age);
            }
            Finding::new(Check::BackupOld, Severity::Warning, "the backup is old").because([age])
        }
    };
    if BackupSchedule::of(now).is_some() {
        // A backup by hand could put plain data into a target for encrypted backups.
        let advice =
            "compare this target with --backup-target of the members, and read their events";
        return report.findings.push(finding.mend(advice, "etcdctl autopilot events"));
    }
    let command = format!("etcdctl backup save {}", shell_word(&target));
    report.findings.push(finding.mend("save a backup, and repeat that with a timer", command));
}
