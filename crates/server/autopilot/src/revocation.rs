//! Revokes certificates by user or by serial number, and reports what was revoked and which access
//! remains.
//!
//! Issued certificates are listed in the registry, the autopilot's replicated state. A certificate
//! can be *unlisted*, for example if it was issued after the backup that the cluster was restored
//! from.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::Duration;

use proto::autopilotpb::{Certificate, Machine, Registry, RevocationReport};
use proto::message;
use tonic::Status;
use tracing::info;

use crate::member_reports::{self, MemberReports, label};
use crate::pilot::{Pilot, unix_time_after};

/// The lengths of a random serial number in hex digits; RFC 5280 sets the upper limit. A shorter
/// argument is taken as a user name.
const SERIAL_DIGITS: RangeInclusive<usize> = 14..=40;

/// How many serial numbers a warning lists. `etcdctl cert list` shows the others.
const WARNING_SERIALS_MAX: usize = 5;

const BEFORE_UPGRADE: &str = "until `etcdctl upgrade finish`, only the certificates in `etcdctl \
    cert list` and those with an open connection can be revoked";

/// The operator's argument, interpreted both as a user name and as a serial number, because a short
/// one can be either.
struct RevocationSelector<'a> {
    user: &'a str,
    serial: String,
    /// Whether the argument can only be a serial number.
    is_serial: bool,
}

pub(crate) async fn revoke(pilot: &Pilot, name: &str) -> Result<RevocationReport, Status> {
    let reports = collect_reports(pilot).await;
    let (registry, can_revoke_unlisted) = (pilot.cluster().0, pilot.handle.can_revoke_unlisted());
    let selector = RevocationSelector::new(pilot, &registry, name);
    let is_owner = |it: &Machine| selector.serial.starts_with(&pki::serial_prefix(&it.hash));
    let machine = registry.machines.iter().find(|it| is_owner(it));
    if !pilot.is_upgraded() && machine.is_some() {
        return Err(Status::failed_precondition(
            "until `etcdctl upgrade finish`, a machine cannot replace a revoked certificate; \
             finish the upgrade, or remove the machine",
        ));
    }
    let mut unlisted = selector.find_in_use(&reports);
    let digits = selector.serial.trim_start_matches('0');
    let contains_digits = |it: &Certificate| {
        !it.user.is_empty() && it.serial != selector.serial && it.serial.contains(digits)
    };
    if !selector.is_serial {
        pilot.handle.revoke_unlisted(name).await.map_err(api::status_of)?;
    } else if unlisted.is_empty() && selector.is_missing_from(&registry) {
        if SERIAL_DIGITS.contains(&selector.serial.len())
            && registry.certificates.iter().any(contains_digits)
        {
            return Err(Status::invalid_argument("this is only a part of a listed serial number"));
        }
        // The certificate may have been issued after the backup that this cluster was restored
        // from. Add a placeholder record without a user.
        let (serial, expires) = (selector.serial.clone(), unix_time_after(pki::LIFE_MAX));
        let unknown = message!(Certificate { serial: serial, expires: expires });
        unlisted.extend(can_revoke_unlisted.then_some(unknown));
    }
    let revoked = pilot.update_registry(|registry, _| Ok(selector.revoke_in(registry, &unlisted)));
    let certificates = revoked.await?;
    info!("name" = name, "known" = certificates.len(), "revoked certificates");

    let mut warnings = remaining_access_warnings(&pilot.cluster().0, &selector, &certificates);
    if pilot.handle.peek(|state| state.auth.password(name).is_ok_and(|it| !it.is_empty())) {
        warnings.push("the user's password still works; see `etcdctl user passwd`".to_owned());
    }
    if !can_revoke_unlisted && !selector.is_serial && !certificates.is_empty() {
        warnings.push(format!("{BEFORE_UPGRADE}; repeat this command afterwards"));
    }
    if machine.is_some() && !pilot.has_key_proofs() {
        let reason =
            "members still connect to a revoked peer.pem, and a 0.1.4 machine keeps its file";
        warnings.push(format!("until `etcdctl upgrade finish`, {reason}"));
    }
    // A member applies all revocations before it reports, so an up-to-date report confirms this
    // one.
    for (member, report) in collect_reports(pilot).await {
        if !report.is_ok_and(|it| !it.is_behind) {
            let member = label(&member);
            warnings.push(format!(
                "member {member} has not confirmed this; it follows when it returns"
            ));
        }
    }
    let mut if_none = selector.explain_no_match(pilot);
    if let Some(Machine { name, .. }) = machine {
        if_none +=
            &format!("; it looks like one of the machine {name:?}, which does not report it");
    }
    Ok(message!(RevocationReport {
        certificates: certificates,
        if_none: if_none,
        warnings: warnings
    }))
}

impl<'a> RevocationSelector<'a> {
    fn new(pilot: &Pilot, registry: &Registry, user: &'a str) -> Self {
        let lower = user.trim().to_ascii_lowercase();
        // OpenSSL prints these prefixes.
        let prefixed = lower.strip_prefix("serial=").or(lower.strip_prefix("0x"));
        let digits = prefixed.unwrap_or(&lower).replace([':', ' '], "");
        let padding = if digits.len() % 2 == 1 { "0" } else { "" };
        let serial = format!("{padding}{digits}").trim_start_matches("00").to_owned();
        let lengths = if prefixed.is_some() { 1..=*SERIAL_DIGITS.end() } else { SERIAL_DIGITS };
        let is_serial = lengths.contains(&serial.len())
            && serial.chars().all(|it| it.is_ascii_hexdigit())
            && registry.certificates.iter().all(|it| it.user != user)
            && pilot.handle.peek(|state| state.auth.users().all(|it| it != user));
        Self { user, serial, is_serial }
    }

    fn matches(&self, serial: &str, user: &str) -> bool {
        serial == self.serial || !user.is_empty() && user == self.user
    }

    fn is_missing_from(&self, registry: &Registry) -> bool {
        registry.certificates.iter().all(|it| it.serial != self.serial)
    }

    /// Returns the matching certificates that the members report as in use. A connection can
    /// outlive both its certificate and the registry's record of it. Machine certificates match
    /// only by serial number.
    fn find_in_use(&self, reports: &MemberReports) -> Vec<Certificate> {
        let mut found = Vec::new();
        for (member, report) in
            reports.iter().filter_map(|(it, report)| Some((it, report.as_ref().ok()?)))
        {
            // Several files can match, because a machine's first certificates share one serial
            // number.
            let files = Vec::from_iter(
                report.own_certificates.iter().filter(|it| it.serial == self.serial),
            );
            let names = Vec::from_iter(files.iter().map(|it| &*it.user)).join(" and ");
            let files = files.into_iter().map(|it| (it, format!("{names} of {}", label(member))));
            let clients = report.clients.iter().filter(|it| match it.is_machine {
                true => it.serial == self.serial,
                false => self.matches(&it.serial, &it.user),
            });
            for (it, user) in files.chain(clients.map(|it| (it, it.user.clone()))) {
                found.push(message!(Certificate {
                    serial: it.serial.clone(),
                    is_anonymous: user.is_empty(),
                    user: user,
                    expires: it.expires.max(unix_time_after(Duration::ZERO))
                }));
            }
        }
        found
    }

    /// Adds the `unlisted` certificates to the registry, and revokes all that match. Returns their
    /// previous records, without placeholders.
    fn revoke_in(&self, registry: &mut Registry, unlisted: &[Certificate]) -> Vec<Certificate> {
        for certificate in unlisted {
            if registry.certificates.iter().all(|it| it.serial != certificate.serial) {
                registry.certificates.push(certificate.clone());
            }
        }
        let mut known = Vec::new();
        for it in registry.certificates.iter_mut().filter(|it| self.matches(&it.serial, &it.user)) {
            if !it.user.is_empty() || it.is_anonymous {
                known.push(it.clone());
            }
            it.is_revoked = true;
        }
        known
    }

    fn explain_no_match(&self, pilot: &Pilot) -> String {
        let hint = "see `etcdctl cert list --all`";
        match (pilot.handle.can_revoke_unlisted(), self.is_serial) {
            (true, true) => format!(
                "no known certificate has the serial number {}; it is revoked in case a restore \
                 has lost its record; check for a typo, and {hint}",
                self.serial
            ),
            (true, false) => {
                "no certificate has this user in `etcdctl cert list`; unlisted ones are revoked if \
                 this is their common name; write a short serial number as serial=DIGITS"
                    .to_owned()
            }
            _ if pilot.machine_dir().is_ok() => {
                format!("no certificate has this user or number; {BEFORE_UPGRADE}")
            }
            _ => format!("no certificate has this user or number; {hint}"),
        }
    }
}

async fn collect_reports(pilot: &Pilot) -> MemberReports {
    if pilot.machine_dir().is_ok() {
        member_reports::collect(pilot, None).await
    } else {
        Vec::new()
    }
}

/// Returns warnings about other certificates with which the affected users can still log in.
fn remaining_access_warnings(
    registry: &Registry,
    selector: &RevocationSelector<'_>,
    revoked: &[Certificate],
) -> Vec<String> {
    let (mut warnings, now) = (Vec::new(), unix_time_after(Duration::ZERO));
    for user in BTreeSet::from_iter(revoked.iter().map(|it| &it.user)) {
        let valid = registry.certificates.iter().filter(|it| !it.is_revoked && it.expires > now);
        let serials = Vec::from_iter(valid.filter(|it| it.user == *user).map(|it| &*it.serial));
        if !serials.is_empty() {
            let named = serials[..serials.len().min(WARNING_SERIALS_MAX)].join(", ");
            let count = serials.len();
            warnings
                .push(format!("the user {user:?} has other valid certificates ({count}): {named}"));
        }
    }
    if selector.user == "root" && !registry.machines.is_empty() {
        let remedy = "revoke its serial number, remove its machine, or rotate the CAs";
        warnings.push(format!("each machine's root.pem stays valid; to end one, {remedy}"));
    }
    warnings
}
