//! Issues and renews user certificates.
//!
//! Each certificate gets a record in the registry, the autopilot's replicated state, so that it can
//! be listed and revoked. The registry's size is limited.

use std::collections::{BTreeMap, BTreeSet};

use pki::{CaState, CertificateAuthority, CertificateSpec, CertificateUsage, bundle};
use prost::Message;
use proto::autopilotpb::{CertIssueRequest, CertIssueResponse, Certificate, Registry};
use proto::message;
use tls::ParsedCertificate;
use tonic::Status;
use tracing::info;

use crate::expiry::unix_seconds;
use crate::peer_http::json;
use crate::pilot::{Pilot, check_registry_size, parse_lifetime, unix_time_after};

/// The longest common name that X.509 allows.
const USER_BYTES_MAX: usize = 64;

/// The size up to which renewals may fill the registry during a CA rotation. The remainder is
/// reserved for revocations.
const ROTATING_BYTES_MAX: usize = Registry::BYTES_MAX * 15 / 16;

pub(crate) async fn issue(
    pilot: &Pilot,
    request: CertIssueRequest,
) -> Result<CertIssueResponse, Status> {
    if !request.confirms.is_empty() {
        return confirm(pilot, &request.confirms).await;
    }
    let (name, life) = (&request.user, parse_lifetime(request.life_seconds)?);
    if !(1..=USER_BYTES_MAX).contains(&name.len()) {
        return Err(Status::invalid_argument(format!("a user needs 1 to {USER_BYTES_MAX} bytes")));
    }
    pilot.keyring()?;
    if request.is_anonymous {
        pilot.require_upgrade().await?;
    }
    let serial = &pki::new_user_serial();
    let purpose =
        if request.is_anonymous { CertificateUsage::Anonymous } else { CertificateUsage::Client };
    let subject = CertificateSpec { name, hosts: &[], purpose, serial, life };
    let previous = bundle::parse(&request.former_pem).into_iter().next();
    let issued = pilot.update_registry(|registry, _| {
        let keyring = pilot.complete_keyring()?;
        let (state, ca) = (&keyring.state, signing_ca_id(&keyring.state)?);
        let mut response = message!(CertIssueResponse {
            authority_pem: state.client_bundle(),
            retired_pem: state.retired_bundle()
        });
        if request.is_renewal {
            let previous = previous
                .as_ref()
                .ok_or_else(|| Status::invalid_argument("there is nothing to renew"))?;
            let record = renewable_record(registry, state, previous, name)?;
            let is_valid = previous.verify(&bundle::parse(&state.newest()[0]), None).is_ok()
                && bundle::has_issuers_from(&request.former_pem, &state.newest()[0]);
            if is_valid && record.expires > unix_time_after(life / 2) {
                response.certificate = Some(record);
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
            expires: unix_time_after(life),
            life_seconds: request.life_seconds,
            ca: ca.clone(),
            replaces: previous.as_ref().map(ParsedCertificate::serial).unwrap_or_default(),
            is_anonymous: request.is_anonymous,
            is_unconfirmed: request.is_renewal
        }));
        registry.certificates.extend(response.certificate.clone());
        enforce_size_limit(registry, &ca).map(|()| response)
    });
    let mut response = issued.await?;
    let ca_expires = chain_expiry(pilot.ca_state()?.newest());
    if response.certificate.as_ref().is_some_and(|it| ca_expires < it.expires) {
        response.ca_expires = ca_expires;
    }
    if !response.certificate_pem.is_empty() {
        info!("user-name" = name, "serial" = serial, "issued a certificate");
    }
    Ok(response)
}

/// Records that the client has written a renewed certificate to its file. Until then, CA rotation
/// and the expiry warnings assume that the previous certificate is still in use.
async fn confirm(pilot: &Pilot, serial: &str) -> Result<CertIssueResponse, Status> {
    let confirmed = pilot.update_registry(|registry, _| {
        let record = registry.certificates.iter_mut().find(|it| it.serial == serial);
        record
            .ok_or_else(|| Status::not_found("no certificate has this serial number"))?
            .is_unconfirmed = false;
        Ok(CertIssueResponse::default())
    });
    confirmed.await
}

/// Returns the CA's expiry time for each certificate that would outlive its CA, by serial number.
pub(crate) fn ca_expiries(registry: &Registry, state: &CaState) -> BTreeMap<String, i64> {
    let [current, newest] = [&state.current, state.newest()].map(chain_expiry);
    let new_ca_id = signing_ca_id(state).ok();
    let expiry = |it: &Certificate| {
        let end = if new_ca_id.as_ref() == Some(&it.ca) { newest } else { current };
        (end < it.expires && !it.is_revoked).then(|| (it.serial.clone(), end))
    };
    registry.certificates.iter().filter_map(expiry).collect()
}

/// Fails unless the registry has space to renew every certificate in use, during the rotation that
/// `state` describes.
pub(crate) fn check_space_to_rotate(registry: &Registry, state: &CaState) -> Result<(), Status> {
    let (ca, in_use) = (signing_ca_id(state)?, serials_in_use(registry));
    let mut renewed = registry.clone();
    renewed.ca_state = json(state);
    for old in registry.certificates.iter().filter(|it| in_use.contains(&it.serial)) {
        let (serial, replaces) = (pki::new_user_serial(), old.serial.clone());
        let mut new = old.clone();
        (new.serial, new.replaces, new.ca) = (serial, replaces, ca.clone());
        renewed.certificates.push(new);
    }
    enforce_size_limit(&mut renewed, &ca).map_err(|_| {
        Status::aborted(format!(
            "the registry has no room to renew {} certificates; delete unused tokens or names, or \
             wait until certificates expire",
            in_use.len()
        ))
    })
}

/// Checks the registry's size after a certificate was added. A CA rotation renews all certificates
/// at once, so it may use some of the reserve, and drops the records of replaced certificates.
fn enforce_size_limit(registry: &mut Registry, new_ca_id: &str) -> Result<(), Status> {
    if new_ca_id.is_empty() || check_registry_size(registry).is_ok() {
        return check_registry_size(registry);
    }
    let in_use = serials_in_use(registry);
    // A certificate that names its user needs no record, because revoking the user still revokes
    // it.
    let is_needed = |it: &Certificate| {
        it.is_revoked || it.is_unconfirmed || it.is_anonymous || in_use.contains(&it.serial)
    };
    registry.certificates.retain(|it| it.ca == new_ca_id || is_needed(it));
    let serials = BTreeSet::from_iter(registry.certificates.iter().map(|it| it.serial.clone()));
    for certificate in registry.certificates.iter_mut().filter(|it| !serials.contains(&it.replaces))
    {
        certificate.replaces.clear();
    }
    if registry.encoded_len() <= ROTATING_BYTES_MAX {
        Ok(())
    } else {
        check_registry_size(registry)
    }
}

pub(crate) fn serials_in_use(registry: &Registry) -> BTreeSet<String> {
    registry.certificates_in_use().map(|it| it.serial.clone()).collect()
}

/// Returns the earliest expiry time of the client CA and its issuers.
fn chain_expiry([chain, _]: &pki::CaPair) -> i64 {
    bundle::parse(chain).iter().map(|ca| unix_seconds(ca.validity()[1])).min().unwrap_or(i64::MAX)
}

/// Returns the value of [`Certificate::ca`] for newly issued certificates. It is empty outside a
/// rotation.
pub(crate) fn signing_ca_id(state: &CaState) -> Result<String, Status> {
    let Some([next, _]) = &state.next else { return Ok(String::new()) };
    let fingerprint =
        CertificateAuthority::fingerprint(&bundle::first(next)).map_err(Status::internal)?;
    Ok(format!("{fingerprint:.16}"))
}

/// Returns the record of the certificate to renew. Fails if it is revoked, because an automatic
/// renewal must not restore access. If a restore has lost the record of a valid certificate, the
/// record is recreated.
fn renewable_record(
    registry: &mut Registry,
    state: &CaState,
    previous: &ParsedCertificate,
    user: &str,
) -> Result<Certificate, Status> {
    let (serial, name) = (previous.serial(), previous.names().common_name);
    let is_issued_by =
        |[chain, _]: &pki::CaPair| previous.verify(&bundle::parse(chain), None).is_ok();
    let reason = match registry.certificates.iter().find(|it| it.serial == serial) {
        Some(record) if record.is_revoked => "is revoked",
        Some(record) if record.user != user => "belongs to another user",
        Some(record) => return Ok(record.clone()),
        None if registry.revoked_users.get(user)
            >= Some(&unix_seconds(pki::issued_at(previous))) =>
        {
            "is revoked"
        }
        None if !["", user].contains(&&*name) || !state.trusted().any(is_issued_by) => {
            "is unknown to this cluster"
        }
        None => {
            let record = message!(Certificate {
                serial: serial,
                user: user.to_owned(),
                expires: unix_seconds(previous.validity()[1]),
                life_seconds: pki::lifetime_of(previous).as_secs().cast_signed(),
                ca: if is_issued_by(state.newest()) {
                    signing_ca_id(state)?
                } else {
                    String::new()
                },
                is_anonymous: name.is_empty()
            });
            registry.certificates.push(record.clone());
            return Ok(record);
        }
    };
    Err(Status::invalid_argument(format!(
        "certificate {serial} {reason}; to replace it, omit --renew"
    )))
}

#[cfg(test)]
mod tests {
    use pki::{Keyring, SigningCas};

    use super::*;

    #[test]
    fn a_rotation_starts_only_if_each_certificate_can_be_renewed() {
        let [old, new] = [(); 2].map(|()| Keyring::from(SigningCas::generate(None).unwrap()).state);
        let (started, mut registry) = (old.trusting(new.current), Registry::default());
        // Anonymous certificates have no common name, so each needs its record to be revocable.
        let certificate = |number: usize| {
            let (serial, user) = (pki::new_user_serial(), format!("{number:064}"));
            message!(Certificate { serial: serial, user: user, is_anonymous: true })
        };
        registry.certificates.extend((0..500).map(certificate));
        check_space_to_rotate(&registry, &started).unwrap();
        registry.certificates.extend((500..1_500).map(certificate));
        check_registry_size(&registry).unwrap();
        let refusal = check_space_to_rotate(&registry, &started).unwrap_err();
        assert!(refusal.message().contains("no room to renew 1500"), "{refusal}");
        registry.certificates.iter_mut().for_each(|it| it.is_anonymous = false);
        check_space_to_rotate(&registry, &started).unwrap();
    }
}
