//! Verifies the other side's certificate, by the rules of X.509 (see `x509`) and by etcd's flags.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, SignatureScheme};

use crate::parsed::hex;
use crate::revocations::Revocations;
use crate::x509::{
    self, Authorities, Certificate, CertificateSyntaxError, Problem, Usage, Version,
};
use crate::{Allowed, Error, Names, Settings, read};

/// A refused certificate, and the reason.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{why}")]
pub struct Refused {
    /// The reason, in etcd's words.
    pub why: String,
    /// The names in the certificate. Empty if the certificate cannot be read.
    pub names: Names,
}

impl From<Refused> for rustls::Error {
    fn from(refused: Refused) -> Self {
        CertificateError::Other(rustls::OtherError(Arc::new(refused))).into()
    }
}

impl Refused {
    /// The reason, with the certificate's subject.
    #[must_use]
    pub fn with_subject(&self) -> String {
        match self.names.subject.as_str() {
            "" => self.why.clone(),
            subject => format!("{} (the certificate's subject: {subject})", self.why),
        }
    }
}

/// One handshake: its configuration, and the certificate that it refused.
///
/// An error of `rustls` selects the alert for the other side, but it cannot contain the reason. So
/// the reason is stored here.
#[derive(Clone, Debug)]
pub struct Handshake<C> {
    config: Arc<C>,
    refusal: Refusal,
}

/// The place where a verifier stores why it refused a certificate.
#[derive(Clone, Debug, Default)]
pub(crate) struct Refusal(Arc<OnceLock<(Fault, Refused)>>);

impl<C> Handshake<C> {
    /// Passes the place for a refusal to `configure`, which makes the configuration.
    pub(crate) fn new<E>(configure: impl FnOnce(&Refusal) -> Result<C, E>) -> Result<Self, E> {
        let refusal = Refusal::default();
        Ok(Self { config: Arc::new(configure(&refusal)?), refusal })
    }

    /// The configuration, for one connection.
    #[must_use]
    pub fn config(&self) -> Arc<C> {
        Arc::clone(&self.config)
    }

    /// The certificate of the other side that was refused, if one was.
    #[must_use]
    pub fn refused(&self) -> Option<&Refused> {
        self.refusal.0.get().map(|(_, refused)| refused)
    }

    /// Whether the certificate was refused because no trusted CA has signed it.
    pub(crate) fn has_unknown_ca(&self) -> bool {
        matches!(self.refusal.0.get(), Some((Fault::Invalid(Problem::UnknownAuthority), _)))
    }
}

impl Refusal {
    /// Stores the reason. Returns the error with which `rustls` sends the right alert.
    fn keep(&self, fault: Fault, refused: Refused, alert: CertificateError) -> rustls::Error {
        // The place is still free, because a handshake refuses at most one certificate.
        self.0.get_or_init(|| (fault, refused));
        alert.into()
    }
}

/// The rules for certificates of the other side.
#[derive(Debug)]
pub(crate) struct Rules {
    authorities: Authorities,
    /// The names of the authorities. A server sends them, so that clients can choose a certificate.
    subjects: Vec<DistinguishedName>,
    allowed: Allowed,
    /// Serial numbers. Like etcd, this crate does not compare the issuer.
    revoked: BTreeSet<Vec<u8>>,
    revocations: Revocations,
    algorithms: WebPkiSupportedAlgorithms,
}

/// What is wrong with a certificate.
#[derive(Debug)]
enum Fault {
    /// It violates the rules of X.509.
    Invalid(Problem),
    /// It is valid, but the settings do not allow its names.
    NotAllowed,
    /// It is valid, but revoked.
    Revoked,
}

impl Rules {
    /// Reads the files with the authorities and the revoked certificates.
    pub(crate) fn read(
        settings: &Settings,
        algorithms: WebPkiSupportedAlgorithms,
    ) -> Result<Self, Error> {
        let revoked = settings.revoked.as_deref().map(read::revoked).transpose()?;
        let authorities = read::authorities(settings.trusted.as_deref())?;
        let subjects = authorities.iter().map(|known| known.subject_der().to_vec().into());
        Ok(Self {
            subjects: subjects.collect(),
            authorities,
            allowed: settings.allowed.clone(),
            revoked: revoked.unwrap_or_default(),
            revocations: Revocations::default(),
            algorithms,
        })
    }

    pub(crate) fn with_revocations(self, revocations: &Revocations) -> Self {
        Self { revocations: revocations.clone(), ..self }
    }

    fn check(
        &self,
        certificate: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        usage: Usage<'_>,
        now: UnixTime,
    ) -> Result<(), (Fault, Box<Refused>)> {
        let malformed = |why: CertificateSyntaxError| {
            let whose = match usage {
                Usage::Client => "client certificate",
                Usage::Server(_) | Usage::AnyServer => "certificate from server",
            };
            let why = format!("tls: failed to parse {whose}: {why}");
            (Fault::Invalid(Problem::Other), Box::new(Refused { why, names: Names::default() }))
        };
        let certificate = Certificate::read(certificate).map_err(malformed)?;
        let others = others.iter().map(|other| Certificate::read(other));
        let others = others.collect::<Result<Vec<_>, _>>().map_err(malformed)?;
        let refuse =
            |fault, why| (fault, Box::new(Refused { why, names: Names::from(&certificate) }));
        let valid = self.authorities.verify(&certificate, &others, usage, now, self.algorithms);
        valid.map_err(|invalid| {
            let why = format!("tls: failed to verify certificate: {invalid}");
            refuse(Fault::Invalid(invalid.problem), why)
        })?;
        if !self.allows(&certificate) {
            let why = "client certificate authentication failed".to_owned();
            return Err(refuse(Fault::NotAllowed, why));
        }
        // Like etcd, this checks every certificate that the other side sent, even if the chain does
        // not need it.
        let mut serials = [&certificate].into_iter().chain(&others).map(Certificate::serial);
        match serials.find(|it| self.revoked.contains(*it) || self.revocations.contains(&hex(it))) {
            Some(serial) => {
                let why = format!("transport: certificate serial {} revoked", hex(serial));
                Err(refuse(Fault::Revoked, why))
            }
            None => Ok(()),
        }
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

/// Verifies the certificates of clients.
#[derive(Debug)]
pub(crate) struct OfClients {
    rules: Arc<Rules>,
    refusal: Refusal,
}

impl OfClients {
    pub(crate) fn new(rules: &Arc<Rules>, refusal: &Refusal) -> Self {
        Self { rules: Arc::clone(rules), refusal: refusal.clone() }
    }
}

impl ClientCertVerifier for OfClients {
    fn client_auth_mandatory(&self) -> bool {
        !self.rules.revocations.admits_anonymous()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.rules.subjects
    }

    /// Sends the same alerts as Go's `processCertsFromClient`.
    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let checked = self.rules.check(certificate, others, Usage::Client, now);
        checked.map(|()| ClientCertVerified::assertion()).map_err(|(fault, refused)| {
            let alert = match fault {
                Fault::Invalid(Problem::Expired) => CertificateError::Expired,
                Fault::Invalid(Problem::UnknownAuthority) => CertificateError::UnknownIssuer,
                // etcd sends no alert here. It closes the connection after the handshake.
                Fault::Revoked => CertificateError::Revoked,
                Fault::Invalid(Problem::Other) | Fault::NotAllowed => BAD_CERTIFICATE,
            };
            self.refusal.keep(fault, *refused, alert)
        })
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_handshake(self.rules.algorithms, certificate, Version::Tls12, message, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_handshake(self.rules.algorithms, certificate, Version::Tls13, message, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        x509::schemes(self.rules.algorithms)
    }
}

/// Verifies the certificates of servers.
#[derive(Debug)]
pub(crate) struct OfServers {
    /// `None` if every certificate is accepted. The server must still have the certificate's key.
    rules: Option<Arc<Rules>>,
    algorithms: WebPkiSupportedAlgorithms,
    refusal: Refusal,
    host_check: HostCheck,
}

/// Whether a server's certificate must be valid for its host.
#[derive(Clone, Copy, Debug)]
pub(crate) enum HostCheck {
    Required,
    Skipped,
}

impl OfServers {
    pub(crate) fn new(
        rules: Option<&Arc<Rules>>,
        algorithms: WebPkiSupportedAlgorithms,
        refusal: &Refusal,
    ) -> Self {
        let host_check = HostCheck::Required;
        Self { rules: rules.cloned(), algorithms, refusal: refusal.clone(), host_check }
    }

    pub(crate) fn with_host_check(self, host_check: HostCheck) -> Self {
        Self { host_check, ..self }
    }
}

impl ServerCertVerifier for OfServers {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if let Some(rules) = &self.rules {
            let name = name.to_str();
            let usage = match self.host_check {
                HostCheck::Required => Usage::Server(&name),
                HostCheck::Skipped => Usage::AnyServer,
            };
            let checked = rules.check(certificate, others, usage, now);
            // Go's clients send the same alert for every problem.
            checked
                .map_err(|(fault, refused)| self.refusal.keep(fault, *refused, BAD_CERTIFICATE))?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_handshake(self.algorithms, certificate, Version::Tls12, message, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_handshake(self.algorithms, certificate, Version::Tls13, message, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        x509::schemes(self.algorithms)
    }
}

/// The error for which `rustls` sends the alert `bad_certificate`.
const BAD_CERTIFICATE: CertificateError = CertificateError::BadEncoding;

fn verify_handshake(
    algorithms: WebPkiSupportedAlgorithms,
    certificate: &CertificateDer<'_>,
    version: Version,
    message: &[u8],
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, rustls::Error> {
    let certificate = Certificate::read(certificate).map_err(|_| BAD_CERTIFICATE)?;
    x509::verify_handshake(algorithms, &certificate, version, message, signed)?;
    Ok(HandshakeSignatureValid::assertion())
}
