//! Revokes certificates by user or by serial number, and reports what was revoked and which access
//! remains.
//!
//! Issued certificates are listed in the registry. A certificate can be *unlisted*, for example if
//! it was issued after the backup that the cluster was restored from.
//!
//! Certificates belong either to a user or to a machine. All serial numbers of a machine share a
//! prefix.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::Duration;

use proto::autopilotpb::{Certificate, Machine, Registry, RevocationReport};
use proto::message;
use tonic::Status;
use tracing::info;

use crate::member_reports::{self, MemberReports, label};
use crate::pilot::{Pilot, unix_time_after};

/// The possible lengths of a random serial number, in hex digits. RFC 5280 sets the upper limit. A
/// shorter argument is treated as a user name.
const SERIAL_LENGTHS: RangeInclusive<usize> = 14..=40;

/// How many serial numbers a warning lists. `etcdctl cert list` shows the others.
const WARNING_SERIALS_MAX: usize = 5;

const UNLISTED_NEEDS_UPGRADE: &str = "until `etcdctl upgrade finish`, only the certificates in \
    `etcdctl cert list` and those with an open connection can be revoked; finish the upgrade, and \
    repeat this command";

const PEER_NEEDS_UPGRADE: &str = "until `etcdctl upgrade finish`, members still connect to a peer \
    with a revoked peer.pem; finish the upgrade, or remove the machine";

const NAMES_FULL: &str = "the list of revoked names is full, so certificates that `etcdctl cert \
    list` lacks stay valid; revoke those by serial number, or rotate the CAs with `etcdctl ca \
    start`, which also shortens the list";

/// The argument of a revocation. It is matched both as a user name and as a serial number, because
/// a short argument can be either.
struct RevocationSelector<'a> {
    user: &'a str,
    serial: String,
    /// Whether the argument can only be a serial number.
    is_serial: bool,
}

/// Revokes the certificates that match `name`, which is a user name or a serial number.
pub(crate) async fn revoke(pilot: &Pilot, name: &str) -> Result<RevocationReport, Status> {
    let reports = collect_reports(pilot).await;
    let registry = pilot.registry_and_members().0;
    let can_revoke_unlisted = pilot.handle.cluster().can_revoke_unlisted();
    let selector = RevocationSelector::new(pilot, &registry, name);
    let owns_serial = |it: &Machine| selector.serial.starts_with(&pki::serial_prefix(&it.hash));
    let machine = registry.machines.iter().find(|it| owns_serial(it));
    if !pilot.supports_shared_settings() && machine.is_some() {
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
    // The reason why some of the certificates may stay valid.
    let mut shortfall = None;
    if !selector.is_serial {
        if !pilot.handle.cluster().revoke_unlisted(name).await.map_err(api::from_host_error)? {
            shortfall = Some(NAMES_FULL);
        } else if !can_revoke_unlisted && pilot.machine_dir().is_ok() {
            shortfall = Some(UNLISTED_NEEDS_UPGRADE);
        }
    } else if unlisted.is_empty() && selector.is_missing_from(&registry) {
        if SERIAL_LENGTHS.contains(&selector.serial.len())
            && registry.certificates.iter().any(contains_digits)
        {
            return Err(Status::invalid_argument("this is only a part of a listed serial number"));
        }
        // The certificate may have been issued after the backup that this cluster was restored
        // from. Add a placeholder record without a user.
        let serial = selector.serial.clone();
        let expires = unix_time_after(pki::LIFETIME_MAX);
        let placeholder = message!(Certificate { serial: serial, expires: expires });
        unlisted.extend(can_revoke_unlisted.then_some(placeholder));
    }
    let revoked = pilot.update_registry(|registry, _| Ok(selector.revoke_in(registry, &unlisted)));
    let certificates = revoked.await?;
    info!("name" = name, "known" = certificates.len(), "revoked certificates");
    if machine.is_some() && !pilot.supports_rotation_lockout() {
        shortfall = Some(PEER_NEEDS_UPGRADE);
    }
    if let Some(reason) = shortfall {
        let count = certificates.len();
        let message = format!("the revocation is incomplete (revoked: {count}): {reason}");
        return Err(Status::failed_precondition(message));
    }

    let mut warnings =
        remaining_access_warnings(&pilot.registry_and_members().0, &selector, &certificates);
    if pilot
        .handle
        .keyspace()
        .peek(|state| state.auth.password(name).is_ok_and(|it| !it.is_empty()))
    {
        warnings.push("the user's password still works; see `etcdctl user passwd`".to_owned());
    }
    warnings.extend(unconfirmed_warnings(pilot).await);
    let mut no_match_message = selector.explain_no_match(pilot);
    if let Some(Machine { name, .. }) = machine {
        no_match_message += &format!(
            "; \
                 the number seems to belong to the machine {name:?}, but that machine reports no \
                 such certificate"
        );
    }
    Ok(message!(RevocationReport {
        certificates: certificates,
        if_none: no_match_message,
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
        let lengths = if prefixed.is_some() { 1..=*SERIAL_LENGTHS.end() } else { SERIAL_LENGTHS };
        let is_serial = lengths.contains(&serial.len())
            && serial.chars().all(|item| item.is_ascii_hexdigit())
            && registry.certificates.iter().all(|item| item.user != user)
            && pilot.handle.keyspace().peek(|state| state.auth.users().all(|item| item != user));
        Self { user, serial, is_serial }
    }

    fn matches(&self, serial: &str, user: &str) -> bool {
        serial == self.serial || !user.is_empty() && user == self.user
    }

    fn is_missing_from(&self, registry: &Registry) -> bool {
        registry.certificates.iter().all(|certificate| certificate.serial != self.serial)
    }

    /// Returns the matching certificates that the members report as in use. A connection can
    /// outlive both its certificate and the registry's record of it. Machine certificates match
    /// only by serial number.
    fn find_in_use(&self, reports: &MemberReports) -> Vec<Certificate> {
        let mut found = Vec::new();
        for (member, report) in
            reports.iter().filter_map(|(entry, report)| Some((entry, report.as_ref().ok()?)))
        {
            // Several files can match, because a machine's first certificates share one serial
            // number.
            let files = Vec::from_iter(
                report.own_certificates.iter().filter(|entry| entry.serial == self.serial),
            );
            let names = Vec::from_iter(files.iter().map(|entry| &*entry.user)).join(" and ");
            let files =
                files.into_iter().map(|entry| (entry, format!("{names} of {}", label(member))));
            let clients = report.clients.iter().filter(|entry| match entry.is_machine {
                true => entry.serial == self.serial,
                false => self.matches(&entry.serial, &entry.user),
            });
            for (entry, user) in files.chain(clients.map(|entry| (entry, entry.user.clone()))) {
                found.push(message!(Certificate {
                    serial: entry.serial.clone(),
                    is_anonymous: user.is_empty(),
                    user: user,
                    expires: entry.expires.max(unix_time_after(Duration::ZERO))
                }));
            }
        }
        found
    }

    /// Adds the `unlisted` certificates to the registry, and revokes all matching certificates.
    /// Returns their records as they were before the revocation, except for placeholder records,
    /// which have no user.
    fn revoke_in(&self, registry: &mut Registry, unlisted: &[Certificate]) -> Vec<Certificate> {
        for certificate in unlisted {
            if registry.certificates.iter().all(|listed| listed.serial != certificate.serial) {
                registry.certificates.push(certificate.clone());
            }
        }
        let mut previous_records = Vec::new();
        for listed in registry
            .certificates
            .iter_mut()
            .filter(|listed| self.matches(&listed.serial, &listed.user))
        {
            if !listed.user.is_empty() || listed.is_anonymous {
                previous_records.push(listed.clone());
            }
            listed.is_revoked = true;
        }
        previous_records
    }

    fn explain_no_match(&self, pilot: &Pilot) -> String {
        let hint = "see `etcdctl cert list --all`";
        match (pilot.handle.cluster().can_revoke_unlisted(), self.is_serial) {
            (true, true) => format!(
                "no known certificate has the serial number {}; it is revoked in case a restore \
                 has lost its record; check for a typo, and {hint}",
                self.serial
            ),
            (true, false) => "no certificate has this user in `etcdctl cert list`; unlisted ones \
                 are revoked if they have this common name; to pass a short serial number, write \
                 serial=DIGITS"
                .to_owned(),
            _ if pilot.machine_dir().is_ok() => {
                format!("no certificate has this user or number; {UNLISTED_NEEDS_UPGRADE}")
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

/// Returns a warning for each member that may not enforce a revocation yet. A member applies all
/// revocations before it builds its report, so an up-to-date report is a confirmation.
async fn unconfirmed_warnings(pilot: &Pilot) -> Vec<String> {
    let reports = collect_reports(pilot).await.into_iter();
    let unconfirmed = reports.filter(|(_, report)| !report.as_ref().is_ok_and(|it| !it.is_behind));
    let note = "has not confirmed this; it follows when it returns";
    unconfirmed.map(|(member, _)| format!("member {} {note}", label(&member))).collect()
}

/// Returns warnings about other certificates with which the affected users can still log in.
fn remaining_access_warnings(
    registry: &Registry,
    selector: &RevocationSelector<'_>,
    revoked: &[Certificate],
) -> Vec<String> {
    let mut warnings = Vec::new();
    let now = unix_time_after(Duration::ZERO);
    for user in BTreeSet::from_iter(revoked.iter().map(|certificate| &certificate.user)) {
        let valid = registry
            .certificates
            .iter()
            .filter(|certificate| !certificate.is_revoked && certificate.expires > now);
        let serials = Vec::from_iter(
            valid
                .filter(|certificate| certificate.user == *user)
                .map(|certificate| &*certificate.serial),
        );
        if !serials.is_empty() {
            let shown_serials = serials[..serials.len().min(WARNING_SERIALS_MAX)].join(", ");
            let count = serials.len();
            warnings.push(format!(
                "the user {user:?} has other valid certificates ({count}): {shown_serials}"
            ));
        }
    }
    if selector.user == "root" && !registry.machines.is_empty() {
        let remedy = "revoke its serial number, remove its machine, or rotate the CAs";
        warnings.push(format!("each machine's root.pem stays valid; to invalidate one, {remedy}"));
    }
    warnings
}
