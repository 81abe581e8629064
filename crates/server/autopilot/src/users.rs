//! Issues, renews and revokes the certificates of users.

use std::ops::RangeInclusive;
use std::time::Duration;

use pki::{Authority, CaState, Purpose, Subject, bundle};
use proto::autopilotpb::{CertIssueRequest, CertIssueResponse, Certificate, Registry};
use proto::message;
use tls::ParsedCertificate;
use tonic::Status;
use tracing::info;

use crate::expiry::unix_seconds;
use crate::member_reports;
use crate::pilot::{Pilot, check_room, from_now, life};

/// The longest common name that X.509 allows.
const USER_BYTES_MAX: usize = 64;

/// The lengths of random serial numbers, by RFC 5280. A shorter text is taken for a user's name.
const SERIAL_DIGITS: RangeInclusive<usize> = 14..=40;

pub(crate) async fn issue(
    pilot: &Pilot,
    request: CertIssueRequest,
) -> Result<CertIssueResponse, Status> {
    if !request.confirms.is_empty() {
        return confirm(pilot, &request.confirms).await;
    }
    let (name, life) = (&request.user, life(request.life_seconds)?);
    if !(1..=USER_BYTES_MAX).contains(&name.len()) {
        return Err(Status::invalid_argument(format!("a user needs 1 to {USER_BYTES_MAX} bytes")));
    }
    pilot.keyring()?;
    if request.is_anonymous {
        pilot.require_upgrade().await?;
    }
    let serial = &pki::serial_of(&pki::new_secret());
    let purpose = if request.is_anonymous { Purpose::Anonymous } else { Purpose::Client };
    let subject = Subject { name, hosts: &[], purpose, serial, life };
    let former = bundle::parse(&request.former_pem).into_iter().next();
    let issued = pilot.change(|registry, _| {
        let keyring = pilot.complete_keyring()?;
        let (state, ca) = (&keyring.state, signer_id(&keyring.state)?);
        let mut response = message!(CertIssueResponse {
            authority_pem: state.client_bundle(),
            retired_pem: state.retired_bundle()
        });
        if request.is_renewal {
            let former = former
                .as_ref()
                .ok_or_else(|| Status::invalid_argument("there is nothing to renew"))?;
            let listed = renewable(registry, state, former, name)?;
            let is_valid = former.verify(&bundle::parse(&state.newest()[0]), None).is_ok()
                && bundle::has_issuers_from(&request.former_pem, &state.newest()[0]);
            if is_valid && listed.expires > from_now(life / 2) {
                response.certificate = Some(listed);
                return Ok(response);
            }
        }
        let signed = keyring
            .signers(state.newest())
            .and_then(|it| it.clients.sign(subject, &request.public_key));
        response.certificate_pem = signed.map_err(Status::invalid_argument)?;
        response.certificate = Some(message!(Certificate {
            serial: serial.clone(),
            user: name.clone(),
            expires: from_now(life),
            life_seconds: request.life_seconds,
            ca: ca,
            replaces: former.as_ref().map(ParsedCertificate::serial).unwrap_or_default(),
            is_anonymous: request.is_anonymous,
            is_unconfirmed: request.is_renewal
        }));
        registry.certificates.extend(response.certificate.clone());
        check_room(registry).map(|()| response)
    });
    let response = issued.await?;
    if !response.certificate_pem.is_empty() {
        info!("user-name" = name, "serial" = serial, "issued a certificate");
    }
    Ok(response)
}

/// Until this call, a CA rotation and the expiry warnings assume that the former file is in use.
async fn confirm(pilot: &Pilot, serial: &str) -> Result<CertIssueResponse, Status> {
    let confirmed = pilot.change(|registry, _| {
        let listed = registry.certificates.iter_mut().find(|it| it.serial == serial);
        listed
            .ok_or_else(|| Status::not_found("no certificate has this serial number"))?
            .is_unconfirmed = false;
        Ok(CertIssueResponse::default())
    });
    confirmed.await
}

/// Revokes the certificates with this user or serial number, and returns how many there are.
pub(crate) async fn revoke(pilot: &Pilot, name: &str) -> Result<usize, Status> {
    let serial = name.replace([':', ' '], "").trim_start_matches("00").to_ascii_lowercase();
    let is_named = |number: &str, user: &str| number == serial || !name.is_empty() && user == name;
    // A connection outlives its certificate, and also the record of it.
    let reports = if pilot.machine_dir().is_ok() {
        member_reports::all(pilot, None).await
    } else {
        Vec::new()
    };
    let clients = reports.into_iter().flat_map(|(_, report)| report).flat_map(|it| it.clients);
    let connected = clients.filter(|it| !it.is_machine && is_named(&it.serial, &it.user));
    let mut unlisted = Vec::from_iter(connected.map(|client| {
        message!(Certificate {
            serial: client.serial,
            user: client.user,
            expires: client.expires.max(from_now(Duration::ZERO))
        })
    }));
    let is_serial = SERIAL_DIGITS.contains(&serial.len())
        && serial.chars().all(|it| it.is_ascii_hexdigit())
        && pilot.cluster().0.certificates.iter().all(|it| it.user != name);
    let is_longer = |it: &Certificate| it.serial != serial && it.serial.contains(&serial);
    if is_serial && pilot.cluster().0.certificates.iter().any(is_longer) {
        return Err(Status::invalid_argument("this is only a part of a listed serial number"));
    }
    if is_serial && pilot.handle.can_revoke_unlisted() {
        unlisted.push(message!(Certificate {
            serial: serial.clone(),
            expires: from_now(pki::LIFE_MAX)
        }));
    } else {
        pilot.handle.revoke_unlisted(name).await.map_err(api::status_of)?;
    }
    let revoked = pilot.change(|registry, _| {
        for certificate in &unlisted {
            if registry.certificates.iter().all(|it| it.serial != certificate.serial) {
                registry.certificates.push(certificate.clone());
            }
        }
        let all = registry.certificates.iter_mut();
        let mut named = Vec::from_iter(all.filter(|it| is_named(&it.serial, &it.user)));
        named.iter_mut().for_each(|certificate| certificate.is_revoked = true);
        Ok(named.len())
    });
    revoked.await
}

/// The value of [`Certificate::ca`] for the certificates that are issued at present.
pub(crate) fn signer_id(state: &CaState) -> Result<String, Status> {
    let Some([next, _]) = &state.next else { return Ok(String::new()) };
    let fingerprint = Authority::fingerprint(&bundle::first(next)).map_err(Status::internal)?;
    Ok(format!("{fingerprint:.16}"))
}

/// The record of a certificate, unless it is revoked: a timer must not bring that back. One that
/// still works is listed again if a restore has lost its record.
fn renewable(
    registry: &mut Registry,
    state: &CaState,
    former: &ParsedCertificate,
    user: &str,
) -> Result<Certificate, Status> {
    let (serial, name, [start, end]) =
        (former.serial(), former.names().common_name, former.validity());
    let is_from = |[chain, _]: &pki::CaPair| former.verify(&bundle::parse(chain), None).is_ok();
    let why = match registry.certificates.iter().find(|it| it.serial == serial) {
        Some(listed) if listed.is_revoked => "is revoked",
        Some(listed) if listed.user != user => "belongs to another user",
        Some(listed) => return Ok(listed.clone()),
        None if registry.revoked_users.get(user) >= Some(&unix_seconds(start + pki::BACKDATED)) => {
            "is revoked"
        }
        None if !["", user].contains(&&*name) || !state.trusted().any(is_from) => {
            "is unknown to this cluster"
        }
        None => {
            let listed = message!(Certificate {
                serial: serial,
                user: user.to_owned(),
                expires: unix_seconds(end),
                life_seconds: pki::life_of(former).as_secs().cast_signed(),
                ca: if is_from(state.newest()) { signer_id(state)? } else { String::new() },
                is_anonymous: name.is_empty()
            });
            registry.certificates.push(listed.clone());
            return Ok(listed);
        }
    };
    Err(Status::invalid_argument(format!(
        "certificate {serial} {why}; to replace it, omit --renew"
    )))
}
