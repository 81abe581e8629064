//! Issues and renews user certificates.
//!
//! Each certificate gets a record in the registry, so that it can be listed and revoked. The
//! registry's size is limited.
//!
//! An *anonymous* certificate has no common name, so only its record links it to a user. A CA pair,
//! such as `CaState::newest()`, has the client CA at index 0 and the peer CA at index 1.

use std::collections::{BTreeMap, BTreeSet};

use pki::{CaState, CertificateAuthority, CertificateSpec, CertificateUsage, bundle};
use prost::Message;
use proto::autopilotpb::{CertIssueRequest, CertIssueResponse, Certificate, Registry};
use proto::message;
use tls::ParsedCertificate;
use tonic::Status;
use tracing::info;

use crate::expiry::unix_seconds;
use crate::peer_http::to_json;
use crate::pilot::{Pilot, check_registry_size, parse_lifetime, unix_time_after};

/// The longest common name that X.509 allows.
const USER_BYTES_MAX: usize = 64;

/// The size up to which renewals may fill the registry during a CA rotation. The remainder is
/// reserved for revocations.
const ROTATING_BYTES_MAX: usize = Registry::BYTES_MAX * 15 / 16;

/// Issues or renews a certificate. `former_pem` in the request is the certificate to replace. If
/// `confirms` is set, the request only confirms the renewal with that serial number.
pub(crate) async fn issue(
    pilot: &Pilot,
    request: CertIssueRequest,
) -> Result<CertIssueResponse, Status> {
    if !request.confirms.is_empty() {
        return confirm(pilot, &request.confirms).await;
    }
    let name = &request.user;
    let lifetime = parse_lifetime(request.life_seconds)?;
    if !(1..=USER_BYTES_MAX).contains(&name.len()) {
        return Err(Status::invalid_argument(format!("a user needs 1 to {USER_BYTES_MAX} bytes")));
    }
    pilot.keyring()?;
    if request.is_anonymous {
        pilot.require_shared_settings().await?;
    }
    let serial = &pki::new_user_serial();
    let purpose =
        if request.is_anonymous { CertificateUsage::Anonymous } else { CertificateUsage::Client };
    let subject = CertificateSpec { name, hosts: &[], usage: purpose, serial, lifetime };
    let previous = bundle::parse(&request.former_pem).into_iter().next();
    let issued = pilot.update_registry(|registry, _| {
        let keyring = pilot.complete_keyring()?;
        let ca_state = &keyring.state;
        let ca_id = signing_ca_id(&keyring.state)?;
        let mut response = message!(CertIssueResponse {
            authority_pem: ca_state.client_bundle(),
            retired_pem: ca_state.retired_bundle()
        });
        if request.is_renewal {
            let previous = previous
                .as_ref()
                .ok_or_else(|| Status::invalid_argument("there is nothing to renew"))?;
            let record = renewable_record(registry, ca_state, previous, name)?;
            let is_valid = previous.verify(&bundle::parse(&ca_state.newest()[0]), None).is_ok()
                && bundle::has_issuers_from(&request.former_pem, &ca_state.newest()[0]);
            // A request for a shorter lifetime is due at once. The margin allows for clock skew.
            let is_too_long = record.expires > unix_time_after(lifetime + pki::BACKDATE_BY);
            if is_valid && !is_too_long && record.expires > unix_time_after(lifetime / 2) {
                response.certificate = Some(record);
                return Ok(response);
            }
        }
        let signed = keyring
            .signers(ca_state.newest())
            .and_then(|entry| entry.clients.sign(subject, &request.public_key));
        response.certificate_pem = signed.map_err(Status::invalid_argument)?;
        response.certificate = Some(message!(Certificate {
            serial: serial.clone(),
            user: name.clone(),
            expires: unix_time_after(lifetime),
            life_seconds: request.life_seconds,
            ca: ca_id.clone(),
            replaces: previous.as_ref().map(ParsedCertificate::serial).unwrap_or_default(),
            is_anonymous: request.is_anonymous,
            is_unconfirmed: request.is_renewal
        }));
        registry.certificates.extend(response.certificate.clone());
        enforce_size_limit(registry, &ca_id).map(|()| response)
    });
    let mut response = issued.await?;
    let ca_expires = chain_expiry(pilot.ca_state()?.newest());
    if response.certificate.as_ref().is_some_and(|entry| ca_expires < entry.expires) {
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
        let record =
            registry.certificates.iter_mut().find(|certificate| certificate.serial == serial);
        record
            .ok_or_else(|| Status::not_found("no certificate has this serial number"))?
            .is_unconfirmed = false;
        Ok(CertIssueResponse::default())
    });
    confirmed.await
}

/// Finds the certificates that would outlive their CA. Returns a map from the serial number of each
/// to the CA's expiry time.
pub(crate) fn ca_expiries(registry: &Registry, ca_state: &CaState) -> BTreeMap<String, i64> {
    let [current, newest] = [&ca_state.current, ca_state.newest()].map(chain_expiry);
    let new_ca_id = signing_ca_id(ca_state).ok();
    let expiry = |certificate: &Certificate| {
        let ca_expiry = if new_ca_id.as_ref() == Some(&certificate.ca) { newest } else { current };
        (ca_expiry < certificate.expires && !certificate.is_revoked)
            .then(|| (certificate.serial.clone(), ca_expiry))
    };
    registry.certificates.iter().filter_map(expiry).collect()
}

/// Fails unless the registry has space to renew every certificate in use, during the rotation that
/// `ca_state` describes.
pub(crate) fn check_space_to_rotate(registry: &Registry, ca_state: &CaState) -> Result<(), Status> {
    let ca_id = signing_ca_id(ca_state)?;
    let in_use = serials_in_use(registry);
    let mut renewed = registry.clone();
    renewed.ca_state = to_json(ca_state);
    for old in
        registry.certificates.iter().filter(|certificate| in_use.contains(&certificate.serial))
    {
        let serial = pki::new_user_serial();
        let replaces = old.serial.clone();
        let mut new = old.clone();
        new.serial = serial;
        new.replaces = replaces;
        new.ca = ca_id.clone();
        renewed.certificates.push(new);
    }
    enforce_size_limit(&mut renewed, &ca_id).map_err(|_| {
        Status::aborted(format!(
            "the registry has no room to renew {} certificates; delete unused tokens or names, or \
             wait until certificates expire",
            in_use.len()
        ))
    })
}

/// Checks the registry's size after a certificate was added. `new_ca_id` is empty unless a CA
/// rotation is in progress.
///
/// A rotation renews all certificates at once. If the registry is full during a rotation, this
/// function drops the records of replaced certificates, and allows the larger
/// [`ROTATING_BYTES_MAX`].
fn enforce_size_limit(registry: &mut Registry, new_ca_id: &str) -> Result<(), Status> {
    if new_ca_id.is_empty() || check_registry_size(registry).is_ok() {
        return check_registry_size(registry);
    }
    let in_use = serials_in_use(registry);
    // A replaced certificate with a common name needs no record, because revoking its user still
    // revokes it.
    let is_needed = |record: &Certificate| {
        record.is_revoked
            || record.is_unconfirmed
            || record.is_anonymous
            || in_use.contains(&record.serial)
    };
    registry.certificates.retain(|record| record.ca == new_ca_id || is_needed(record));
    let serials =
        BTreeSet::from_iter(registry.certificates.iter().map(|record| record.serial.clone()));
    for certificate in
        registry.certificates.iter_mut().filter(|record| !serials.contains(&record.replaces))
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
    registry.certificates_in_use().map(|certificate| certificate.serial.clone()).collect()
}

/// Returns the earliest expiry time of the client CA and its issuers.
fn chain_expiry([chain, _]: &pki::CaPair) -> i64 {
    bundle::parse(chain).iter().map(|ca| unix_seconds(ca.validity()[1])).min().unwrap_or(i64::MAX)
}

/// Returns the value of [`Certificate::ca`] for newly issued certificates. It is empty outside a
/// rotation.
pub(crate) fn signing_ca_id(ca_state: &CaState) -> Result<String, Status> {
    let Some([next, _]) = &ca_state.next else { return Ok(String::new()) };
    let fingerprint =
        CertificateAuthority::fingerprint(&bundle::first(next)).map_err(Status::internal)?;
    Ok(format!("{fingerprint:.16}"))
}

/// Returns the record of the certificate to renew. Fails if it is revoked, because an automatic
/// renewal must not restore access. If a restore has lost the record of a valid certificate, the
/// record is recreated.
fn renewable_record(
    registry: &mut Registry,
    ca_state: &CaState,
    previous: &ParsedCertificate,
    user: &str,
) -> Result<Certificate, Status> {
    let serial = previous.serial();
    let name = previous.names().common_name;
    let is_issued_by =
        |[chain, _]: &pki::CaPair| previous.verify(&bundle::parse(chain), None).is_ok();
    let reason = match registry.certificates.iter().find(|certificate| certificate.serial == serial)
    {
        Some(record) if record.is_revoked => "is revoked",
        Some(record) if record.user != user => "belongs to another user",
        Some(record) => return Ok(record.clone()),
        None if registry.revoked_users.get(user)
            >= Some(&unix_seconds(pki::issued_at(previous))) =>
        {
            "is revoked"
        }
        None if !["", user].contains(&&*name) || !ca_state.trusted().any(is_issued_by) => {
            "is unknown to this cluster"
        }
        None => {
            let record = message!(Certificate {
                serial: serial,
                user: user.to_owned(),
                expires: unix_seconds(previous.validity()[1]),
                life_seconds: pki::lifetime_of(previous).as_secs().cast_signed(),
                ca: if is_issued_by(ca_state.newest()) {
                    signing_ca_id(ca_state)?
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
        let started = old.start_rotation(new.current);
        let mut registry = Registry::default();
        // Anonymous certificates have no common name, so each needs its record to be revocable.
        let certificate = |number: usize| {
            let serial = pki::new_user_serial();
            let user = format!("{number:064}");
            message!(Certificate { serial: serial, user: user, is_anonymous: true })
        };
        registry.certificates.extend((0..500).map(certificate));
        check_space_to_rotate(&registry, &started).unwrap();
        registry.certificates.extend((500..1_500).map(certificate));
        check_registry_size(&registry).unwrap();
        let error = check_space_to_rotate(&registry, &started).unwrap_err();
        assert!(error.message().contains("no room to renew 1500"), "{error}");
        registry.certificates.iter_mut().for_each(|record| record.is_anonymous = false);
        check_space_to_rotate(&registry, &started).unwrap();
    }
}
