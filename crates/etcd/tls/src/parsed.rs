//! A parsed X.509 certificate, for code that inspects or manages certificates.

use std::path::Path;
use std::time::{Duration, SystemTime};

use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::UnixTime;

use crate::x509::{Certificate, CertificateRole, InvalidCertificate, TrustStore};
use crate::{Error, Names, Protocol, read};

/// A well-formed certificate. It has not been verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ParsedCertificate(pub(crate) Certificate);

impl ParsedCertificate {
    /// Parses a DER-encoded certificate.
    ///
    /// # Errors
    ///
    /// Returns an error if the certificate is malformed.
    pub fn from_der(der: &[u8]) -> Result<Self, InvalidCertificate> {
        Ok(Self(Certificate::parse(der)?))
    }

    /// Parses the certificates in a PEM file. The result is never empty.
    ///
    /// # Errors
    ///
    /// Returns an error if the file cannot be read, has no certificate, or has a malformed one.
    pub fn from_file(file: &Path) -> Result<Vec<Self>, Error> {
        let parse = |der: &[u8]| Self::from_der(der).map_err(|error| Error::content(file, error));
        read::certificates(file)?.iter().map(|der| parse(der)).collect()
    }

    /// Returns the DER encoding.
    #[must_use]
    pub fn der(&self) -> &[u8] {
        &self.0.der
    }

    /// Returns the serial number in lower-case hexadecimal, without leading zero bytes.
    #[must_use]
    pub fn serial(&self) -> String {
        base16ct::lower::encode_string(self.0.serial())
    }

    /// Returns the `SubjectPublicKeyInfo` in lower-case hexadecimal.
    #[must_use]
    pub fn public_key(&self) -> String {
        base16ct::lower::encode_string(self.0.spki_der())
    }

    /// Returns the subject and the SANs.
    #[must_use]
    pub fn names(&self) -> Names {
        Names::from(&self.0)
    }

    /// Returns the validity period as `[not_before, not_after]`. Both bounds are inclusive.
    #[must_use]
    pub fn validity(&self) -> [SystemTime; 2] {
        [self.0.not_before, self.0.not_after()]
            .map(|time| SystemTime::UNIX_EPOCH + Duration::from_secs(time.as_secs()))
    }

    /// Returns whether `ca` has signed this certificate directly.
    #[must_use]
    pub fn is_signed_by(&self, ca: &Self) -> bool {
        self.0.is_signed_by(&ca.0, algorithms())
    }

    /// Verifies the certificate as a handshake would: as a server certificate for `host`, or as a
    /// client certificate if `host` is `None`. The last of the `issuers` is the trusted root, and
    /// the others are intermediates.
    ///
    /// # Errors
    ///
    /// Returns an error if a handshake would reject the certificate.
    pub fn verify(&self, issuers: &[Self], host: Option<&str>) -> Result<(), InvalidCertificate> {
        let mut intermediates = Vec::from_iter(issuers.iter().map(|issuer| issuer.0.clone()));
        let trust_store = TrustStore::new(intermediates.pop().into_iter().collect());
        let role = host.map_or(CertificateRole::Client, CertificateRole::Server);
        trust_store.verify(&self.0, &intermediates, role, UnixTime::now(), algorithms())
    }
}

fn algorithms() -> WebPkiSupportedAlgorithms {
    Protocol::default().provider().signature_verification_algorithms
}
