//! Exposes the parsers and the verifier to the fuzz targets. This module can change in any release.

use std::path::Path;

use rustls::crypto::aws_lc_rs;
use rustls::pki_types::UnixTime;

use crate::read;
use crate::x509::{Certificate, CertificateRole, TrustStore};

/// Verifies the first of the `sent` certificates, as a server certificate for `host`, or as a
/// client certificate if `host` is empty. Returns its common name.
pub fn verify(
    sent: &[Vec<u8>],
    trusted: &[Vec<u8>],
    host: &str,
    now: UnixTime,
) -> Result<String, Box<dyn std::error::Error>> {
    let read_all = |all: &[Vec<u8>]| {
        all.iter().map(|der| Certificate::parse(der)).collect::<Result<Vec<_>, _>>()
    };
    let (sent, trust_store) = (read_all(sent)?, TrustStore::new(read_all(trusted)?));
    let (certificate, intermediates) = sent.split_first().ok_or("there is no certificate")?;
    assert!(!certificate.display_name().is_empty(), "the log can name every certificate");
    let usage =
        if host.is_empty() { CertificateRole::Client } else { CertificateRole::Server(host) };
    let algorithms = aws_lc_rs::default_provider().signature_verification_algorithms;
    trust_store.verify(certificate, intermediates, usage, now, algorithms)?;
    Ok(certificate.common_name().to_owned())
}

/// Returns whether `bytes` parses as a certificate revocation list (CRL).
pub fn is_revocation_list(bytes: &[u8]) -> bool {
    read::parse_crl(Path::new("list"), bytes.to_vec()).is_ok()
}
