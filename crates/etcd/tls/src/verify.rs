//! The `rustls` certificate verifiers. They check the remote side's certificate against the X.509
//! rules in the `x509` module, and then against etcd's allowed names and revocation lists.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, SignatureScheme};

use crate::close_approval::CloseApproval;
use crate::parsed::ParsedCertificate;
use crate::revocations::Revocations;
use crate::x509::{
    self, Certificate, CertificateRole, CertificateSyntaxError, InvalidCertificateKind, TlsVersion,
    TrustStore,
};
use crate::{Allowed, Names, Settings};

/// Describes a certificate that a verifier rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{why}")]
pub struct Refused {
    /// The reason, worded as in etcd.
    pub why: String,
    /// The names in the certificate. Empty if the certificate cannot be parsed.
    pub names: Names,
}

impl From<Refused> for rustls::Error {
    fn from(refused: Refused) -> Self {
        CertificateError::Other(rustls::OtherError(Arc::new(refused))).into()
    }
}

impl Refused {
    /// Returns the reason, followed by the certificate's subject.
    #[must_use]
    pub fn with_subject(&self) -> String {
        match self.names.subject.as_str() {
            "" => self.why.clone(),
            subject => format!("{} (the certificate's subject: {subject})", self.why),
        }
    }
}

/// The configuration for one handshake, which also records why a certificate was rejected.
///
/// The error that a verifier returns to `rustls` selects the TLS alert, but cannot carry the
/// reason. The reason is stored here instead.
#[derive(Clone, Debug)]
pub struct Handshake<C> {
    config: Arc<C>,
    slot: RejectionSlot,
}

/// A shared slot in which a verifier records why it rejected a certificate.
#[derive(Clone, Debug, Default)]
pub(crate) struct RejectionSlot(Arc<OnceLock<(CertRejectionKind, Refused)>>);

impl<C> Handshake<C> {
    /// Creates an empty rejection slot, and passes it to `configure` to build the configuration.
    pub(crate) fn new<E>(
        configure: impl FnOnce(&RejectionSlot) -> Result<C, E>,
    ) -> Result<Self, E> {
        let slot = RejectionSlot::default();
        Ok(Self { config: Arc::new(configure(&slot)?), slot })
    }

    /// Returns the configuration, which must be used for only one connection.
    #[must_use]
    pub fn config(&self) -> Arc<C> {
        Arc::clone(&self.config)
    }

    /// Returns the reason and the certificate's names, if this handshake rejected the remote side's
    /// certificate.
    #[must_use]
    pub fn refused(&self) -> Option<&Refused> {
        self.slot.0.get().map(|(_, refused)| refused)
    }

    /// Returns whether the certificate was rejected because no trusted CA has signed it.
    pub(crate) fn has_unknown_ca(&self) -> bool {
        matches!(
            self.slot.0.get(),
            Some((CertRejectionKind::Invalid(InvalidCertificateKind::UnknownCa), _))
        )
    }
}

impl RejectionSlot {
    /// Records the reason, and returns the error that makes `rustls` send `alert`.
    fn record(
        &self,
        kind: CertRejectionKind,
        rejection: Refused,
        alert: CertificateError,
    ) -> rustls::Error {
        // The slot is still empty, because a handshake rejects at most one certificate.
        self.0.get_or_init(|| (kind, rejection));
        alert.into()
    }
}

/// The rules that the remote side's certificate must satisfy.
#[derive(Debug)]
pub(crate) struct CertificateRules {
    trust_store: Arc<TrustStore>,
    /// The subject names of the trusted CAs. A server sends them, so that clients can choose a
    /// certificate.
    ca_subjects: Vec<DistinguishedName>,
    allowed: Allowed,
    /// The serial numbers in the CRL file. Like etcd, this crate ignores the issuer when it
    /// compares them.
    crl_serials: Arc<BTreeSet<Vec<u8>>>,
    pub(crate) close_approval: Option<CloseApproval>,
    revocations: Revocations,
    algorithms: WebPkiSupportedAlgorithms,
}

/// Why a certificate was rejected.
#[derive(Debug)]
enum CertRejectionKind {
    /// The certificate violates the rules of X.509.
    Invalid(InvalidCertificateKind),
    /// The certificate is valid, but the settings do not allow its names.
    NotAllowed,
    /// The certificate is valid, but revoked.
    Revoked,
}

/// Why the certificate of an open connection is no longer accepted.
pub(crate) enum Distrust {
    Revoked,
    UnknownCa,
}

impl CertificateRules {
    pub(crate) fn new(
        settings: &Settings,
        trust_store: Arc<TrustStore>,
        crl_serials: Arc<BTreeSet<Vec<u8>>>,
    ) -> Self {
        Self {
            ca_subjects: trust_store.iter().map(|ca| ca.subject_der().to_vec().into()).collect(),
            trust_store,
            allowed: settings.allowed.clone(),
            crl_serials,
            close_approval: settings.close_approval.clone(),
            revocations: Revocations::default(),
            algorithms: settings.protocol.provider().signature_verification_algorithms,
        }
    }

    pub(crate) fn with_revocations(self, revocations: &Revocations) -> Self {
        Self { revocations: revocations.clone(), ..self }
    }

    /// Verifies the certificate's chain, and then checks the allowed names and the revocations.
    fn check(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        cert_role: CertificateRole<'_>,
        now: UnixTime,
    ) -> Result<(), (CertRejectionKind, Box<Refused>)> {
        let malformed = |why: CertificateSyntaxError| {
            let role = match cert_role {
                CertificateRole::Client => "client certificate",
                CertificateRole::Server(_) | CertificateRole::AnyServer => {
                    "certificate from server"
                }
            };
            let why = format!("tls: failed to parse {role}: {why}");
            (
                CertRejectionKind::Invalid(InvalidCertificateKind::Other),
                Box::new(Refused { why, names: Names::default() }),
            )
        };
        let certificate = Certificate::parse(certificate).map_err(malformed)?;
        let intermediates = intermediates.iter().map(|der| Certificate::parse(der));
        let intermediates = intermediates.collect::<Result<Vec<_>, _>>().map_err(malformed)?;
        let reject =
            |kind, why| (kind, Box::new(Refused { why, names: Names::from(&certificate) }));
        let result =
            self.trust_store.verify(&certificate, &intermediates, cert_role, now, self.algorithms);
        result.map_err(|invalid| {
            let why = format!("tls: failed to verify certificate: {invalid}");
            reject(CertRejectionKind::Invalid(invalid.kind), why)
        })?;
        if !self.allows(&certificate) {
            let why = "client certificate authentication failed".to_owned();
            return Err(reject(CertRejectionKind::NotAllowed, why));
        }
        // Like etcd, check every certificate that the remote side sent for revocation, even if the
        // chain does not use it.
        let mut serials = [&certificate].into_iter().chain(&intermediates).map(Certificate::serial);
        match serials.find(|candidate| {
            self.crl_serials.contains(*candidate)
                || self.revocations.is_serial_revoked(&base16ct::lower::encode_string(candidate))
        }) {
            Some(serial) => {
                let why = format!(
                    "transport: certificate serial {} revoked",
                    base16ct::lower::encode_string(serial)
                );
                Err(reject(CertRejectionKind::Revoked, why))
            }
            None => Ok(()),
        }
    }

    /// Checks a chain that passed a handshake, leaf first, against the CRL and the trusted CAs.
    pub(crate) fn distrust(&self, chain: &[ParsedCertificate]) -> Option<Distrust> {
        let chain = Vec::from_iter(chain.iter().map(|certificate| &certificate.0));
        if chain.iter().any(|certificate| self.crl_serials.contains(certificate.serial())) {
            return Some(Distrust::Revoked);
        }
        (!self.trust_store.has_issuer(&chain, self.algorithms)).then_some(Distrust::UnknownCa)
    }

    fn allows(&self, certificate: &Certificate) -> bool {
        match &self.allowed {
            Allowed::All => true,
            Allowed::CommonNames(names) => {
                names.iter().any(|name| name == certificate.common_name())
            }
            Allowed::HostNames(hosts) => {
                hosts.iter().any(|host| certificate.check_host(host).is_ok())
            }
        }
    }
}

/// Verifies client certificates.
#[derive(Debug)]
pub(crate) struct ClientVerifier {
    rules: Arc<CertificateRules>,
    slot: RejectionSlot,
}

impl ClientVerifier {
    pub(crate) fn new(rules: &Arc<CertificateRules>, slot: &RejectionSlot) -> Self {
        Self { rules: Arc::clone(rules), slot: slot.clone() }
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        !self.rules.revocations.admits_anonymous()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.rules.ca_subjects
    }

    /// Verifies a client's certificate. A rejection sends the same alert as Go's
    /// `processCertsFromClient`.
    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let checked = self.rules.check(certificate, intermediates, CertificateRole::Client, now);
        checked.map(|()| ClientCertVerified::assertion()).map_err(|(kind, refused)| {
            let alert = match kind {
                CertRejectionKind::Invalid(InvalidCertificateKind::Expired) => {
                    CertificateError::Expired
                }
                CertRejectionKind::Invalid(InvalidCertificateKind::UnknownCa) => {
                    CertificateError::UnknownIssuer
                }
                // etcd sends no alert here. It closes the connection after the handshake.
                CertRejectionKind::Revoked => CertificateError::Revoked,
                CertRejectionKind::Invalid(InvalidCertificateKind::Other)
                | CertRejectionKind::NotAllowed => BAD_CERTIFICATE,
            };
            self.slot.record(kind, *refused, alert)
        })
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_handshake(self.rules.algorithms, certificate, TlsVersion::Tls12, message, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_handshake(self.rules.algorithms, certificate, TlsVersion::Tls13, message, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        x509::schemes(self.rules.algorithms)
    }
}

/// Verifies server certificates.
#[derive(Debug)]
pub(crate) struct ServerVerifier {
    /// `None` if every certificate is accepted. The server must still prove that it has the private
    /// key.
    rules: Option<Arc<CertificateRules>>,
    algorithms: WebPkiSupportedAlgorithms,
    slot: RejectionSlot,
    host_check: HostCheck,
}

/// Whether a server's certificate must match the host name.
#[derive(Clone, Copy, Debug)]
pub(crate) enum HostCheck {
    Required,
    Skipped,
}

impl ServerVerifier {
    pub(crate) fn new(
        rules: Option<&Arc<CertificateRules>>,
        algorithms: WebPkiSupportedAlgorithms,
        slot: &RejectionSlot,
    ) -> Self {
        let host_check = HostCheck::Required;
        Self { rules: rules.cloned(), algorithms, slot: slot.clone(), host_check }
    }

    pub(crate) fn with_host_check(self, host_check: HostCheck) -> Self {
        Self { host_check, ..self }
    }
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if let Some(rules) = &self.rules {
            let name = name.to_str();
            let cert_role = match self.host_check {
                HostCheck::Required => CertificateRole::Server(&name),
                HostCheck::Skipped => CertificateRole::AnyServer,
            };
            let checked = rules.check(certificate, intermediates, cert_role, now);
            // Go's clients send the same alert for every problem.
            checked.map_err(|(kind, refused)| self.slot.record(kind, *refused, BAD_CERTIFICATE))?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_handshake(self.algorithms, certificate, TlsVersion::Tls12, message, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_handshake(self.algorithms, certificate, TlsVersion::Tls13, message, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        x509::schemes(self.algorithms)
    }
}

/// The error that makes `rustls` send the `bad_certificate` alert.
const BAD_CERTIFICATE: CertificateError = CertificateError::BadEncoding;

fn verify_handshake(
    algorithms: WebPkiSupportedAlgorithms,
    certificate: &CertificateDer<'_>,
    version: TlsVersion,
    message: &[u8],
    signature: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, rustls::Error> {
    let certificate = Certificate::parse(certificate).map_err(|_| BAD_CERTIFICATE)?;
    x509::verify_handshake(algorithms, &certificate, version, message, signature)?;
    Ok(HandshakeSignatureValid::assertion())
}
