//! Verifies certificates by the rules of Go's `crypto/x509`, so that etcdd accepts the same
//! certificates as etcd.
//!
//! The default verifier of `rustls`, `webpki`, rejects certificates that etcd accepts: X.509 v1
//! certificates, self-signed certificates that are their own CA, and 1024-bit RSA keys. It also
//! accepts some that etcd rejects. This module therefore replaces `webpki` entirely, and follows
//! etcd 3.7 (Go 1.26).
//!
//! ```text
//!   DER ──► Certificate::parse ──► TrustStore::verify
//!                                    ├─► hosts          hostname verification
//!                                    ├─► chain          builds chains to a trusted CA
//!                                    │     └─► signature, rsa
//!                                    └─► policies, key usage, constraints: rules for whole chains
//! ```
//!
//! The tests in `fuzz/` compare this module with Go on generated chains. The known differences are:
//!
//! - Only Go accepts signatures by P-224 keys, dates before 1970, and some DER violations.
//! - Only Go accepts some IP addresses that are in an excluded network of an unusual form.
//! - Go rejects an unknown key type in the handshake, and not during verification.
//! - Both give up after 100 signature checks, but they try the candidate issuers in different
//!   orders.
//!
//! AWS-LC does the cryptography. This module does not use revocation lists, etcd's flags or the
//! network. Where a rule is surprising, a comment names the Go function that it comes from.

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
pub use self::chain::InvalidCertificate;
pub(crate) use self::chain::{CertificateRole, InvalidCertificateKind, TrustStore};
pub(crate) use self::error::CertificateSyntaxError;
pub(crate) use self::reader::{DerReader, SEQUENCE};
pub(crate) use self::rsa::SmallRsaKeyProvider;
pub(crate) use self::signature::{TlsVersion, schemes, verify_handshake};

/// Returns whether every element in `der` fits inside its enclosing element. Check this before
/// passing input to the `x509-cert` crate, which allocates an element's declared length before it
/// reads the element.
#[must_use]
pub fn has_valid_lengths(der: &[u8]) -> bool {
    DerReader::new(der).has_valid_lengths()
}

#[cfg(test)]
mod tests;
