//! Verifies certificates by the rules of Go's `crypto/x509`, because those are etcd's rules.
//!
//! `rustls` has a verifier of its own, `webpki`. It rejects certificates that etcd accepts: X.509
//! version 1, a self-signed certificate that is also the authority, RSA keys of 1024 bits. It also
//! accepts some that etcd rejects. This module therefore decides alone, as etcd 3.7 (Go 1.26) does.
//!
//! ```text
//!   DER ──► Certificate::read ──► Authorities::verify
//!                                   ├─► hosts          is the certificate valid for the server?
//!                                   ├─► chain          the chains to a trusted authority
//!                                   │     └─► signature, rsa
//!                                   └─► policies, purposes, constraints: rules for whole chains
//! ```
//!
//! The tests in `fuzz/` compare both on generated chains. Only Go accepts signatures by keys on the
//! curve P-224, dates before 1970, some violations of DER, and some addresses in excluded networks
//! with unusual forms. Go leaves it to the handshake to reject keys of unknown kinds. Both give up
//! after 100 signatures, but they try the candidates in different orders.
//!
//! AWS-LC does the cryptography. This module does not use revocation lists, etcd's flags or the
//! network. Comments name the function in Go's source if a rule is surprising.

mod certificate;
mod chain;
mod constraints;
mod error;
mod hosts;
mod keys;
mod names;
mod policies;
mod reader;
mod rsa;
mod signature;

pub(crate) use self::certificate::{Certificate, strip_leading_zeros};
pub(crate) use self::chain::{CertificateRole, InvalidCertificateKind, TrustStore};
pub(crate) use self::error::CertificateSyntaxError;
pub(crate) use self::reader::{DerReader, SEQUENCE};
pub(crate) use self::rsa::SmallRsaKeyProvider;
pub(crate) use self::signature::{TlsVersion, schemes, verify_handshake};

/// Whether each element of some DER ends within the one around it. The library `x509-cert`
/// allocates the length that an element claims before it reads the element, so its input needs this
/// check.
#[must_use]
pub fn has_valid_lengths(der: &[u8]) -> bool {
    DerReader::new(der).has_valid_lengths()
}

#[cfg(test)]
mod tests;
