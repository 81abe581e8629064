//! A certificate for programs that manage certificates.

use std::path::Path;
use std::time::{Duration, SystemTime};

use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::UnixTime;

use crate::x509::{Certificate, CertificateRole, TrustStore};
use crate::{Error, Names, Protocol, read};

/// A well-formed certificate. It has not been verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ParsedCertificate(Certificate);

impl ParsedCertificate {
    /// Parses a certificate.
    ///
    /// # Errors
    ///
    /// When it is malformed.
    pub fn from_der(der: &[u8]) -> Result<Self, String> {
        Certificate::parse(der).map(Self).map_err(|error| error.to_string())
    }

    /// Parses the certificates in a PEM file. There is at least one.
    ///
    /// # Errors
    ///
    /// When the file cannot be read, has no certificate, or has a malformed one.
    pub fn from_file(file: &Path) -> Result<Vec<Self>, Error> {
        let parse = |der: &[u8]| Self::from_der(der).map_err(|why| Error::content(file, why));
        read::certificates(file)?.iter().map(|der| parse(der)).collect()
    }

    /// The encoded certificate.
    #[must_use]
    pub fn der(&self) -> &[u8] {
        &self.0.der
    }

    /// The serial number in lower-case hexadecimal, without leading zero bytes.
    #[must_use]
    pub fn serial(&self) -> String {
        hex(self.0.serial())
    }

    /// The `SubjectPublicKeyInfo` in lower-case hexadecimal.
    #[must_use]
    pub fn public_key(&self) -> String {
        hex(self.0.spki_der())
    }

    /// The subject and the SANs.
    #[must_use]
    pub fn names(&self) -> Names {
        Names::from(&self.0)
    }

    /// The first and the last time at which the certificate is valid.
    #[must_use]
    pub fn validity(&self) -> [SystemTime; 2] {
        [self.0.not_before, self.0.not_after()]
            .map(|time| SystemTime::UNIX_EPOCH + Duration::from_secs(time.as_secs()))
    }

    /// Whether this CA has signed the certificate directly.
    #[must_use]
    pub fn is_signed_by(&self, ca: &Self) -> bool {
        self.0.is_signed_by(&ca.0, algorithms())
    }

    /// Verifies the certificate as a handshake would: for a server at `host`, or else for a client.
    /// Only the last of the `issuers` is trusted.
    ///
    /// # Errors
    ///
    /// When a handshake would refuse it.
    pub fn verify(&self, issuers: &[Self], host: Option<&str>) -> Result<(), String> {
        let mut intermediates = Vec::from_iter(issuers.iter().map(|issuer| issuer.0.clone()));
        let trusted = TrustStore::new(intermediates.pop().into_iter().collect());
        let usage = host.map_or(CertificateRole::Client, CertificateRole::Server);
        let verified =
            trusted.verify(&self.0, &intermediates, usage, UnixTime::now(), algorithms());
        verified.map_err(|invalid| invalid.to_string())
    }
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn algorithms() -> WebPkiSupportedAlgorithms {
    Protocol::default().provider().signature_verification_algorithms
}
