//! Builds and validates certificate chains, from a leaf through intermediate CAs to a trusted root.

use std::ops::RangeInclusive;

use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::UnixTime;
use x509_cert::der::DateTime;

use super::error::{CertificateSyntaxError, ChainViolation, SignatureError};
use super::{Certificate, constraints, policies, signature};

/// The maximum number of signature checks for one certificate, as in Go
/// (`maxChainSignatureChecks`). Without a limit, a client could burn CPU time by sending many
/// certificates that sign each other.
const SIGNATURE_CHECKS_MAX: usize = 100;

/// The RSA key sizes that Go accepts (`checkKeySize` in both `crypto/rsa` and `crypto/tls`).
const RSA_BITS: RangeInclusive<usize> = 1024..=8192;

/// The OIDs of extended key usages (RFC 5280, 4.2.1.12).
const ANY_EXTENDED_KEY_USAGE: &[u8] = &[0x55, 0x1d, 0x25, 0];
const SERVER_AUTH: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 1];
const CLIENT_AUTH: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 2];

/// The role for which a certificate is verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CertificateRole<'a> {
    /// A client.
    Client,
    /// A server with this DNS name or IP address.
    Server(&'a str),
    /// A server, without hostname verification.
    AnyServer,
}

/// Why a certificate is not valid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct InvalidCertificate {
    pub(crate) kind: InvalidCertificateKind,
    /// The reason, worded as in Go.
    pub(crate) message: String,
}

impl From<CertificateSyntaxError> for InvalidCertificate {
    fn from(error: CertificateSyntaxError) -> Self {
        Self::other(error.to_string())
    }
}

/// The kinds of verification failure for which TLS has distinct alerts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InvalidCertificateKind {
    /// The certificate or one of its CAs has expired or is not yet valid.
    Expired,
    /// No trusted CA has signed the certificate.
    UnknownCa,
    /// Any other problem.
    Other,
}

impl InvalidCertificate {
    pub(super) fn other(message: impl Into<String>) -> Self {
        Self { kind: InvalidCertificateKind::Other, message: message.into() }
    }
}

/// The trusted certificates. They are usually CAs, but a leaf certificate can also be trusted
/// directly.
#[derive(Clone, Debug)]
pub(crate) struct TrustStore {
    trusted: Vec<Certificate>,
}

/// Whether a CA is the trusted root of a chain or an intermediate. Different rules apply to each.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ChainPosition {
    Trusted,
    Intermediate,
}

type Chain<'a> = Vec<&'a Certificate>;

impl TrustStore {
    pub(crate) fn new(trusted: Vec<Certificate>) -> Self {
        Self { trusted }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Certificate> {
        self.trusted.iter()
    }

    /// Returns whether signatures lead from the first certificate of `presented`, through any of
    /// the others, to a trusted one. Unlike [`verify`](Self::verify), this does not depend on the
    /// time.
    pub(crate) fn has_issuer(
        &self,
        presented: &[&Certificate],
        algorithms: WebPkiSupportedAlgorithms,
    ) -> bool {
        let Some((leaf, others)) = presented.split_first() else { return false };
        if self.trusted.iter().any(|trusted| trusted.der == leaf.der) {
            return true;
        }
        let mut reached = vec![*leaf];
        let mut others = others.to_vec();
        let mut signature_checks = 0;
        while let Some(certificate) = reached.pop() {
            let mut is_issuer = |ca: &Certificate| {
                signature_checks += usize::from(ca.subject.der == certificate.issuer.der);
                signature_checks <= SIGNATURE_CHECKS_MAX && certificate.is_signed_by(ca, algorithms)
            };
            if self.trusted.iter().any(&mut is_issuer) {
                return true;
            }
            reached.extend(others.extract_if(.., |ca| is_issuer(ca)));
        }
        false
    }

    /// Verifies a leaf certificate, as Go's `Verify` does. `intermediates` are the untrusted
    /// certificates that may be used to build a chain.
    pub(crate) fn verify(
        &self,
        certificate: &Certificate,
        intermediates: &[Certificate],
        role: CertificateRole<'_>,
        now: UnixTime,
        algorithms: WebPkiSupportedAlgorithms,
    ) -> Result<(), InvalidCertificate> {
        certificate.check_key()?;
        let is_too_large =
            |cert: &Certificate| cert.key.rsa_bits().is_some_and(|bits| bits > *RSA_BITS.end());
        // Go's handshake rejects an oversized RSA key in any certificate, even one that no chain
        // needs, because verifying signatures with large keys is slow.
        if intermediates.iter().any(is_too_large) {
            let problem =
                format!("tls: a certificate has an RSA key of over {} bits", RSA_BITS.end());
            return Err(InvalidCertificate::other(problem));
        }
        certificate.check_critical_extensions()?;
        certificate.check_validity_period(now)?;
        let key_usage_oid = match role {
            CertificateRole::Client => CLIENT_AUTH,
            CertificateRole::AnyServer => SERVER_AUTH,
            CertificateRole::Server(host) => {
                certificate.check_host(host)?;
                SERVER_AUTH
            }
        };
        // As in Go, a certificate that is itself in the trust store needs no issuer.
        let is_trusted = self.trusted.iter().any(|trusted| trusted.der == certificate.der);
        let chains = if is_trusted {
            vec![vec![certificate]]
        } else {
            let trusted = &self.trusted;
            let mut builder =
                ChainBuilder { trusted, intermediates, now, algorithms, signature_checks: 0 };
            builder.build_chains(&[certificate])?
        };
        let mut first_violation = None;
        for chain in &chains {
            match check_chain(chain, key_usage_oid) {
                Ok(()) => return Ok(()),
                Err(problem) => {
                    first_violation = first_violation.or_else(|| Some(problem.to_string()))
                }
            }
        }
        Err(InvalidCertificate::other(
            first_violation.unwrap_or_else(|| "x509: no valid chains built".to_owned()),
        ))
    }
}

/// Checks the rules that apply to a whole chain: policies, extended key usage and name constraints.
fn check_chain(chain: &[&Certificate], key_usage_oid: &[u8]) -> Result<(), ChainViolation> {
    if !policies::are_valid(chain) {
        return Err(ChainViolation::Policies);
    }
    let allows_usage = |certificate: &&Certificate| {
        let allowed_usages = &certificate.extensions.extended_key_usages;
        allowed_usages.is_empty()
            || allowed_usages
                .iter()
                .any(|oid| oid == ANY_EXTENDED_KEY_USAGE || oid == key_usage_oid)
    };
    if !chain.iter().all(allows_usage) {
        return Err(ChainViolation::KeyUsage);
    }
    Ok(constraints::check(chain)?)
}

/// A depth-first search for chains from a leaf to a trusted certificate.
struct ChainBuilder<'a> {
    trusted: &'a [Certificate],
    intermediates: &'a [Certificate],
    now: UnixTime,
    algorithms: WebPkiSupportedAlgorithms,
    /// The number of signature checks so far.
    signature_checks: usize,
}

impl<'a> ChainBuilder<'a> {
    /// Returns every way to extend `chain` to a trusted certificate, as Go's `buildChains` does.
    fn build_chains(
        &mut self,
        chain: &[&'a Certificate],
    ) -> Result<Vec<Chain<'a>>, InvalidCertificate> {
        let last = chain[chain.len() - 1];
        let mut chains = Vec::new();
        // These are for the error message if no chain is found. `error` is the failure of the last
        // candidate with a valid signature. `hint` is the first candidate that was rejected, with
        // the reason.
        let mut error = None;
        let mut hint = None;
        let candidates = self.trusted.iter().map(|candidate| (ChainPosition::Trusted, candidate));
        let intermediates =
            self.intermediates.iter().map(|other| (ChainPosition::Intermediate, other));
        let candidates = candidates.chain(intermediates);
        for (position, candidate) in candidates {
            if candidate.subject.der != last.issuer.der {
                continue;
            }
            self.signature_checks += 1;
            if self.signature_checks > SIGNATURE_CHECKS_MAX {
                let problem = "x509: signature check attempts limit reached while verifying \
                           certificate chain";
                error = Some(InvalidCertificate::other(problem));
                break;
            }
            if !candidate.key.can_sign()
                || chain.iter().any(|earlier| candidate.is_same_as(earlier))
            {
                continue;
            }
            if let Err(problem) = last.check_signature(candidate, self.algorithms) {
                hint = hint.or(Some((problem.to_string(), candidate)));
                continue;
            }
            let mut longer_chain = chain.to_vec();
            longer_chain.push(candidate);
            let extended = match candidate.check_ca(position, chain.len() - 1, self.now) {
                Ok(()) if position == ChainPosition::Trusted => Ok(vec![longer_chain]),
                Ok(()) => self.build_chains(&longer_chain),
                Err(error) => {
                    hint = hint.or_else(|| Some((error.message.clone(), candidate)));
                    Err(error)
                }
            };
            error = extended.map(|extended| chains.extend(extended)).err();
        }
        if !chains.is_empty() {
            return Ok(chains);
        }
        Err(error.unwrap_or_else(|| unknown_ca_error(hint)))
    }
}

fn unknown_ca_error(hint: Option<(String, &Certificate)>) -> InvalidCertificate {
    let mut message = "x509: certificate signed by unknown authority".to_owned();
    if let Some((reason, candidate)) = hint {
        message = format!(
            "{message} (possibly because of {reason:?} while trying to verify candidate authority \
             certificate {:?})",
            candidate.short_name()
        );
    }
    InvalidCertificate { kind: InvalidCertificateKind::UnknownCa, message }
}

impl Certificate {
    pub(crate) fn is_signed_by(&self, ca: &Self, algorithms: WebPkiSupportedAlgorithms) -> bool {
        ca.subject.der == self.issuer.der && self.check_signature(ca, algorithms).is_ok()
    }

    /// Checks that `issuer` has signed this certificate and is allowed to sign certificates, as
    /// Go's `CheckSignatureFrom` does.
    fn check_signature(
        &self,
        issuer: &Self,
        algorithms: WebPkiSupportedAlgorithms,
    ) -> Result<(), SignatureError> {
        let extensions = &issuer.extensions;
        // Certificates before X.509 v3 have no extensions, so they cannot carry the CA flag. They
        // count as CAs.
        let is_ca = extensions.is_ca.unwrap_or(issuer.version < 3);
        if !is_ca || extensions.can_sign_certificates == Some(false) {
            return Err(SignatureError::IssuerIsNotCa);
        }
        signature::check(self, &issuer.key, algorithms)
    }

    /// Checks that this certificate is a valid CA at `position`, as Go's `isValid` does.
    /// `intermediates_below` is the number of CAs between it and the leaf.
    fn check_ca(
        &self,
        position: ChainPosition,
        intermediates_below: usize,
        now: UnixTime,
    ) -> Result<(), InvalidCertificate> {
        self.check_critical_extensions()?;
        self.check_validity_period(now)?;
        if position == ChainPosition::Intermediate && self.extensions.is_ca != Some(true) {
            let message = "x509: certificate is not authorized to sign other certificates";
            return Err(InvalidCertificate::other(message));
        }
        match self.extensions.path_length_max {
            Some(max) if intermediates_below as u64 > max => Err(InvalidCertificate::other(
                "x509: too many intermediates for path length constraint",
            )),
            _ => Ok(()),
        }
    }

    /// Checks that the key's type and size are supported in handshakes.
    fn check_key(&self) -> Result<(), InvalidCertificate> {
        match self.key.rsa_bits() {
            Some(bits) if !RSA_BITS.contains(&bits) => {
                let min = RSA_BITS.start();
                let max = RSA_BITS.end();
                let message = format!("the RSA key has {bits} bits instead of {min} to {max}");
                Err(InvalidCertificate::other(message))
            }
            None if !self.key.can_sign() => {
                let message = "the public key is of an unsupported kind: it must be RSA, Ed25519, \
                           or on the curve P-256, P-384 or P-521";
                Err(InvalidCertificate::other(message))
            }
            _ => Ok(()),
        }
    }

    fn check_critical_extensions(&self) -> Result<(), InvalidCertificate> {
        match self.extensions.has_unknown_critical {
            true => Err(InvalidCertificate::other("x509: unhandled critical extension")),
            false => Ok(()),
        }
    }

    fn check_validity_period(&self, now: UnixTime) -> Result<(), InvalidCertificate> {
        let (relation, limit) = if now < self.not_before {
            ("before", self.not_before)
        } else if now > self.not_after {
            ("after", self.not_after)
        } else {
            return Ok(());
        };
        let message = format!(
            "x509: certificate has expired or is not yet valid: current time {} is {relation} {}",
            format_time(now),
            format_time(limit)
        );
        Err(InvalidCertificate { kind: InvalidCertificateKind::Expired, message })
    }

    /// Returns whether both certificates have the same subject, SANs and key. A chain must not
    /// contain both, as in Go's `alreadyInChain`.
    fn is_same_as(&self, other: &Self) -> bool {
        let names = |certificate: &Self| {
            certificate.extensions.sans.as_ref().map(|names| names.der.clone())
        };
        self.subject.der == other.subject.der
            && self.key == other.key
            && names(self) == names(other)
    }

    fn short_name(&self) -> String {
        let names = [&self.subject.common_name, &self.subject.organization];
        let name = names.into_iter().find(|name| !name.is_empty());
        name.cloned().unwrap_or_else(|| self.display_name())
    }
}

/// Formats a time as Go's error messages do.
fn format_time(time: UnixTime) -> String {
    let since_epoch = std::time::Duration::from_secs(time.as_secs());
    DateTime::from_unix_duration(since_epoch)
        .map_or_else(|_| time.as_secs().to_string(), |time| time.to_string())
}
