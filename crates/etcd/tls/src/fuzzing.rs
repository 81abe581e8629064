//! Exposes the parsers and the verifier to the fuzz targets. This module can change in any release.

use std::path::Path;

use rustls::crypto::aws_lc_rs;
use rustls::pki_types::UnixTime;

use crate::read;
use crate::x509::{Certificate, CertificateRole, TrustStore};

/// Verifies the first of the `presented` certificates, as a server certificate for `host`, or as a
/// client certificate if `host` is empty. Returns its common name.
pub fn verify(
    presented: &[Vec<u8>],
    trusted: &[Vec<u8>],
    host: &str,
    now: UnixTime,
) -> Result<String, Box<dyn std::error::Error>> {
    let parse_all = |encoded: &[Vec<u8>]| {
        encoded.iter().map(|der| Certificate::parse(der)).collect::<Result<Vec<_>, _>>()
    };
    let presented = parse_all(presented)?;
    let trust_store = TrustStore::new(parse_all(trusted)?);
    let (certificate, intermediates) = presented.split_first().ok_or("there is no certificate")?;
    assert!(
        !certificate.display_name().is_empty(),
        "every certificate must have a display name for log messages"
    );
    let role =
        if host.is_empty() { CertificateRole::Client } else { CertificateRole::Server(host) };
    let algorithms = aws_lc_rs::default_provider().signature_verification_algorithms;
    trust_store.verify(certificate, intermediates, role, now, algorithms)?;
    Ok(certificate.common_name().to_owned())
}

/// Returns whether `bytes` parses as a certificate revocation list (CRL).
pub fn is_revocation_list(bytes: &[u8]) -> bool {
    read::parse_crl(Path::new("list"), bytes.to_vec()).is_ok()
}
