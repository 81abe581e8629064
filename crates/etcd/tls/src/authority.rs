//! A certificate authority (CA) for tests. It uses P-256 keys, because they are the fastest to
//! generate.

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, DnType,
    ExtendedKeyUsagePurpose, IsCa, KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams,
    SerialNumber, date_time_ymd,
};

use crate::{Pair, Settings};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// A self-signed test CA that issues certificates and revocation lists.
pub struct Authority {
    issuer: CertifiedIssuer<'static, KeyPair>,
    next_serial: AtomicU64,
}

/// Describes a certificate to issue.
#[derive(Clone, Copy, Debug)]
pub struct Subject<'a> {
    /// The common name.
    pub common_name: &'a str,
    /// The SANs: the DNS names and IP addresses that the certificate is valid for.
    pub hosts: &'a [&'a str],
    /// Whether to issue a certificate that has already expired.
    pub is_expired: bool,
}

impl<'a> Subject<'a> {
    /// Returns a subject that is valid for `localhost` and the loopback addresses.
    #[must_use]
    pub fn here(common_name: &'a str) -> Self {
        Self { common_name, hosts: &["localhost", "127.0.0.1", "::1"], is_expired: false }
    }
}

/// An issued certificate and its private key.
#[derive(Clone, Debug)]
pub struct Certified {
    /// The certificate, in PEM.
    pub certificate: String,
    /// The private key, in PEM.
    pub key: String,
    /// The serial number.
    pub serial: u64,
}

impl Certified {
    /// Writes the certificate to `<name>.pem` and the key to `<name>-key.pem`. Replaces existing
    /// files.
    ///
    /// # Panics
    ///
    /// Panics if a file cannot be written.
    pub fn write(&self, directory: &Path, name: &str) -> Pair {
        let pair = Pair {
            certificate: directory.join(format!("{name}.pem")),
            key: directory.join(format!("{name}-key.pem")),
        };
        fs::write(&pair.certificate, &self.certificate).expect("a test's directory is writable");
        fs::write(&pair.key, &self.key).expect("a test's directory is writable");
        pair
    }
}

impl Authority {
    /// Creates a CA with this common name.
    ///
    /// # Panics
    ///
    /// Panics if the system's random number generator fails.
    #[must_use]
    pub fn new(name: &str) -> Self {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = KeyPair::generate().expect("the system's random number generator must work");
        let issuer = CertifiedIssuer::self_signed(params, key).expect("the parameters are valid");
        Self { issuer, next_serial: AtomicU64::new(1000) }
    }

    /// Returns the CA's own certificate, in PEM.
    #[must_use]
    pub fn certificate(&self) -> String {
        self.issuer.pem()
    }

    /// Writes the CA certificate to `ca.pem`, issues a certificate for `subject`, and writes it to
    /// files named after its common name. Returns settings that trust the CA and present the new
    /// certificate.
    ///
    /// # Panics
    ///
    /// Panics if a file cannot be written.
    pub fn settings(&self, directory: &Path, subject: Subject<'_>) -> Settings {
        let trusted = directory.join("ca.pem");
        fs::write(&trusted, self.certificate()).expect("a test's directory is writable");
        let own = self.certify(subject).write(directory, subject.common_name);
        Settings { own: Some(own), trusted: Some(trusted), ..Settings::default() }
    }

    /// Issues a certificate that is valid for both server and client authentication.
    ///
    /// # Panics
    ///
    /// Panics if a host in the subject is neither a DNS name nor an IP address.
    pub fn certify(&self, subject: Subject<'_>) -> Certified {
        let hosts: Vec<String> = subject.hosts.iter().map(|host| (*host).to_owned()).collect();
        let mut params = CertificateParams::new(hosts).expect("a test uses valid hosts");
        let serial = self.next_serial.fetch_add(1, Ordering::Relaxed);
        params.serial_number = Some(SerialNumber::from(serial));
        params.distinguished_name.push(DnType::CommonName, subject.common_name);
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let now = date_time_ymd(1970, 1, 1) + since_unix_epoch();
        params.not_before = now - 2 * DAY;
        params.not_after = if subject.is_expired { now - DAY } else { now + DAY };
        let key = KeyPair::generate().expect("the system's random number generator must work");
        let certificate = params.signed_by(&key, &self.issuer).expect("the parameters are valid");
        Certified { certificate: certificate.pem(), key: key.serialize_pem(), serial }
    }

    /// Returns a DER-encoded certificate revocation list (CRL) with these serial numbers.
    ///
    /// # Panics
    ///
    /// Panics if the list cannot be signed.
    pub fn revoke(&self, serials: &[u64]) -> Vec<u8> {
        let now = date_time_ymd(1970, 1, 1) + since_unix_epoch();
        let revoked = serials.iter().map(|serial| RevokedCertParams {
            serial_number: SerialNumber::from(*serial),
            revocation_time: now,
            reason_code: None,
            invalidity_date: None,
        });
        let params = CertificateRevocationListParams {
            this_update: now,
            next_update: now + DAY,
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: revoked.collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        params.signed_by(&self.issuer).expect("the parameters are valid").der().to_vec()
    }
}

fn since_unix_epoch() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}
