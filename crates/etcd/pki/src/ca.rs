//! Generates and imports CAs, and signs certificates with them. Error messages call a CA "the
//! authority".

use std::cmp::Reverse;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyIdMethod, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData, SignatureAlgorithm, SigningKey,
    date_time_ymd,
};
use serde::{Deserialize, Serialize};
use tls::ParsedCertificate;
use x509_cert::der::asn1::{Any, BitString};
use x509_cert::der::{Decode, Encode};
use x509_cert::ext::pkix::{self, SubjectKeyIdentifier};
use x509_cert::name::Name;
use x509_cert::{Certificate, TbsCertificate};

use crate::bundle;
use crate::error::Error;
use crate::token::{hash, new_secret, serial_of};

/// The lifetime of a generated CA, and the limit for any certificate. It is meant to outlast the
/// cluster.
pub const LIFETIME_MAX: Duration = Duration::from_secs(50 * 365 * 24 * 3_600);

/// How far a certificate's `notBefore` is set before its signing time, to allow for clock skew.
pub const BACKDATE_BY: Duration = Duration::from_secs(3_600);

/// The suffix of the serial number of a user certificate that etcdd has signed. Another tool may
/// sign certificates with the same CA. Those lack the suffix, and are not [backdated](BACKDATE_BY).
pub const USER_SERIAL_SUFFIX: &str = "e7cdd015";

/// The length of an uncompressed P-256 point.
pub(crate) const P256_POINT_BYTES: usize = 65;

/// A CA certificate with its private key.
#[derive(Clone, Deserialize, Serialize)]
pub struct CertificateAuthority {
    /// The CA's certificate, followed by those of its issuers, in PEM.
    pub certificate: String,
    pub(crate) key: String,
}

/// A P-256 private key.
pub struct PrivateKey(pub(crate) KeyPair);

/// The permitted use of a certificate.
#[derive(Clone, Copy)]
pub enum CertificateUsage {
    /// Client authentication, as the user in the common name.
    Client,
    /// Client authentication without a user. The certificate has no common name.
    Anonymous,
    /// Server authentication.
    Server,
    /// Both client and server authentication.
    Peer,
}

/// The contents of a certificate to be signed.
#[derive(Clone, Copy)]
pub struct CertificateSpec<'a> {
    /// The common name. For a client certificate, this is the user.
    pub name: &'a str,
    /// The SANs: host names and IP addresses.
    pub hosts: &'a [&'a str],
    /// The permitted use.
    pub usage: CertificateUsage,
    /// The serial number in hex, as [`serial_of`] returns it.
    pub serial: &'a str,
    /// The lifetime.
    pub lifetime: Duration,
}

struct P256PublicKey<'a>(&'a [u8]);

impl PrivateKey {
    /// Generates a new key.
    pub fn generate() -> Result<Self, Error> {
        Ok(Self(KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?))
    }

    /// Finds the private key of `certificate` among the PEM blocks in `keys`.
    #[must_use]
    pub fn for_certificate(certificate: &ParsedCertificate, keys: &str) -> Option<Self> {
        let mut keys = bundle::keys(keys).into_iter().flat_map(|key| KeyPair::from_pem(&key));
        keys.find(|key| {
            certificate.public_key().ends_with(&base16ct::lower::encode_string(key.der_bytes()))
        })
        .map(Self)
    }

    /// Returns the public key, in the format that [`CertificateAuthority::sign`] takes.
    #[must_use]
    pub fn public(&self) -> Vec<u8> {
        self.0.der_bytes().to_vec()
    }

    /// Returns the private key in PEM.
    #[must_use]
    pub fn to_pem(&self) -> String {
        self.0.serialize_pem()
    }
}

impl CertificateAuthority {
    /// Generates a self-signed CA. Its name gets a random suffix, so that error messages
    /// distinguish clusters.
    pub fn generate(name: &str) -> Result<Self, Error> {
        let mut params = params(&format!("{name} {:.8}", new_secret()), &[], LIFETIME_MAX)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        // Make the CA valid from a fixed date at the latest. If this host's clock is ahead, the CA
        // is then still valid on the other hosts.
        params.not_before = params.not_before.min(date_time_ymd(2026, 1, 1));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = PrivateKey::generate()?;
        Ok(Self { certificate: params.self_signed(&key.0)?.pem(), key: key.to_pem() })
    }

    /// Imports an existing CA from its key and its certificate chain, which may be in any order.
    /// Fails unless the CA can sign.
    pub fn import(certificates: &str, key: &str) -> Result<Self, Error> {
        let reject = |reason: &str| Err(Error(reason.to_owned()));
        let (mut remaining, Some(key)) =
            (bundle::parse(certificates), bundle::keys(key).into_iter().next())
        else {
            return reject("the authority has no PRIVATE KEY in PEM");
        };
        if remaining.is_empty() {
            return reject("the authority has no CERTIFICATE in PEM");
        }
        let mut ca = Self { certificate: String::new(), key };
        ca.key()?;
        // If several certificates have the same key, use the one that expires last.
        remaining.sort_by_key(|cert| Reverse(cert.validity()[1]));
        // Build the chain: start with the certificate of the key, and then follow the issuers.
        let mut next =
            remaining.iter().position(|cert| PrivateKey::for_certificate(cert, &ca.key).is_some());
        while let Some(certificate) = next.map(|index| remaining.remove(index)) {
            ca.certificate += &bundle::encode([&certificate]);
            remaining.retain(|cert| cert.public_key() != certificate.public_key());
            next = remaining.iter().position(|cert| certificate.is_signed_by(cert));
        }
        if ca.certificate.is_empty() {
            return reject("the authority's key does not match its certificate");
        }
        let ca_certificate = parse_single(&bundle::first(&ca.certificate))?;
        let constraints = ca_certificate.get_extension::<pkix::BasicConstraints>();
        if !matches!(constraints, Ok(Some((_, constraints))) if constraints.ca) {
            return reject("the authority's certificate may not sign others: it lacks CA:TRUE");
        }
        if ca_certificate.validity().not_after.to_system_time() < SystemTime::now() {
            return reject("the authority's certificate has expired");
        }
        // Sign a test certificate, to check that the CA is usable.
        let serial = &serial_of(&new_secret());
        let usage = CertificateUsage::Client;
        let spec =
            CertificateSpec { name: "test", hosts: &[], usage, serial, lifetime: BACKDATE_BY };
        ca.sign(spec, &PrivateKey::generate()?.public())?;
        Ok(ca)
    }

    /// Returns the SHA-256 of a certificate's public key. The PEM text must contain exactly one
    /// certificate.
    pub fn fingerprint(certificate: &str) -> Result<String, Error> {
        let key = parse_single(certificate)?.subject_public_key_info().to_der();
        key.map(hash).map_err(|error| Error(error.to_string()))
    }

    /// Signs a certificate for a [public key](PrivateKey::public), and returns it in PEM, followed
    /// by the intermediate CAs. Fails if the CA's constraints or validity period would make it
    /// unusable.
    pub fn sign(&self, spec: CertificateSpec<'_>, public_key: &[u8]) -> Result<String, Error> {
        if public_key.len() != P256_POINT_BYTES {
            return Err(Error("the public key is not a point on the curve P-256".to_owned()));
        }
        let mut params = params(spec.name, spec.hosts, spec.lifetime)?;
        let serial = base16ct::mixed::decode_vec(spec.serial)
            .map_err(|_| Error("bad serial number".to_owned()))?;
        params.serial_number = Some(serial.into());
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = match spec.usage {
            CertificateUsage::Client | CertificateUsage::Anonymous => vec![ClientAuth],
            CertificateUsage::Server => vec![ServerAuth],
            CertificateUsage::Peer => vec![ServerAuth, ClientAuth],
        };
        // If the SANs contain no DNS name, OpenSSL checks a common name that contains a dot against
        // the CA's name constraints. Avoid that by storing such a name as the organization.
        let has_dotted_name =
            matches!(spec.usage, CertificateUsage::Server) && spec.name.contains('.');
        if has_dotted_name || matches!(spec.usage, CertificateUsage::Anonymous) {
            params.distinguished_name.remove(DnType::CommonName);
            params.distinguished_name.push(DnType::OrganizationName, spec.name);
        }
        let ca_certificate = parse_single(&bundle::first(&self.certificate))?;
        let mut issuer = CertificateParams::default();

        if let Ok(Some((_, SubjectKeyIdentifier(id)))) = ca_certificate.get_extension() {
            issuer.key_identifier_method = KeyIdMethod::PreSpecified(id.into_bytes().into());
            params.use_authority_key_identifier_extension = true;
        }
        let issuer = Issuer::new(issuer, self.key()?);
        let draft = params.signed_by(&P256PublicKey(public_key), &issuer)?;
        let signed = with_issuer_name(draft.der(), ca_certificate.subject(), issuer.key())?;
        let chain = bundle::parse(&self.certificate);
        let verified = ParsedCertificate::from_der(&signed)
            .and_then(|cert| cert.verify(&chain, spec.hosts.first().copied()).map(|()| cert))
            .map_err(|reason| {
                Error(format!("the CA cannot issue a valid certificate: {reason}"))
            })?;
        let intermediates = chain.iter().filter(|ca| !ca.is_signed_by(ca));
        Ok(bundle::encode([&verified].into_iter().chain(intermediates)))
    }

    fn key(&self) -> Result<KeyPair, Error> {
        let reason = "the authority's key cannot be read; it must have no passphrase";
        KeyPair::from_pem(&self.key).map_err(|_| Error(reason.to_owned()))
    }
}

impl PublicKeyData for P256PublicKey<'_> {
    fn der_bytes(&self) -> &[u8] {
        self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}

/// Returns a random serial number for a user certificate.
#[must_use]
pub fn new_user_serial() -> String {
    // The leading 4 keeps the number positive, and its length fixed.
    format!("4{:.23}{USER_SERIAL_SUFFIX}", new_secret())
}

/// Returns the earliest time at which a user certificate can have been signed.
#[must_use]
pub fn issued_at(certificate: &ParsedCertificate) -> SystemTime {
    let is_backdated = certificate.serial().ends_with(USER_SERIAL_SUFFIX);
    certificate.validity()[0] + if is_backdated { BACKDATE_BY } else { Duration::ZERO }
}

/// Returns the lifetime with which a certificate was signed, without the backdating.
#[must_use]
pub fn lifetime_of(certificate: &ParsedCertificate) -> Duration {
    let [start, end] = certificate.validity();
    end.duration_since(start + BACKDATE_BY).unwrap_or_default()
}

/// Builds the parameters of a certificate that is valid for `lifetime` from now, and is backdated.
fn params(name: &str, hosts: &[&str], lifetime: Duration) -> Result<CertificateParams, Error> {
    if lifetime > LIFETIME_MAX {
        return Err(Error("a certificate can be valid for at most 50 years".to_owned()));
    }
    let mut params =
        CertificateParams::new(Vec::from_iter(hosts.iter().map(|&host| host.to_owned())))?;
    params.distinguished_name.push(DnType::CommonName, name);
    let now = date_time_ymd(1970, 1, 1) + UNIX_EPOCH.elapsed().unwrap_or_default();
    params.not_before = now - BACKDATE_BY;
    params.not_after = now + lifetime;
    Ok(params)
}

/// Parses exactly one certificate. A second one is an error, because it would be trusted although
/// no fingerprint covers it.
fn parse_single(text: &str) -> Result<TbsCertificate, Error> {
    let block = pem::parse(text).ok().filter(|_| text.matches("BEGIN ").count() == 1);
    let block = block.filter(|block| tls::has_valid_lengths(block.contents()));
    let certificate = block.and_then(|block| Certificate::from_der(block.contents()).ok());
    let reason = "the authority's certificate is malformed";
    Ok(certificate.ok_or_else(|| Error(reason.to_owned()))?.tbs_certificate().clone())
}

/// Re-signs a certificate with its issuer's exact name. Go compares names byte by byte, and rcgen
/// cannot express every name, such as Active Directory's `DC=com,DC=corp`.
fn with_issuer_name(der: &[u8], name: &Name, key: &KeyPair) -> Result<Vec<u8>, Error> {
    /// The issuer follows the version, the serial number and the signature algorithm.
    const ISSUER_FIELD: usize = 3;

    let malformed = |error| Error(format!("cannot encode a certificate: {error}"));
    // `Certificate` is read-only, so edit the elements of its DER sequences.
    let certificate = Certificate::from_der(der).map_err(malformed)?;
    let draft = certificate.tbs_certificate().to_der().map_err(malformed)?;
    let mut fields = Vec::<Any>::from_der(&draft).map_err(malformed)?;
    fields[ISSUER_FIELD] = Any::encode_from(name).map_err(malformed)?;
    let signature = key.sign(&fields.to_der().map_err(malformed)?)?;
    let encode = || {
        let algorithm = Any::encode_from(certificate.signature_algorithm())?;
        let signature = Any::encode_from(&BitString::from_bytes(&signature)?)?;
        [Any::encode_from(&fields)?, algorithm, signature].to_der()
    };
    encode().map_err(malformed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ca_is_imported_only_with_its_own_key() {
        let [first, second] =
            ["one", "other"].map(|name| CertificateAuthority::generate(name).unwrap());
        let both = format!("{}{}", first.key, first.certificate).replace('\n', "\r\n");
        assert!(!CertificateAuthority::import(&both, &both).unwrap().certificate.contains("KEY"));
        let error = CertificateAuthority::import(&first.certificate, &second.key).err().unwrap();
        assert!(error.to_string().contains("does not match"));
    }

    #[test]
    fn a_pem_with_two_certificates_has_no_fingerprint() {
        let [first, second] =
            ["one", "other"].map(|name| CertificateAuthority::generate(name).unwrap().certificate);
        assert_ne!(
            CertificateAuthority::fingerprint(&first).unwrap(),
            CertificateAuthority::fingerprint(&second).unwrap()
        );
        assert!(CertificateAuthority::fingerprint(&(first + &second)).is_err());
    }
}
