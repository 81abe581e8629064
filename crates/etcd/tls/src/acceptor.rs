//! TLS for servers: accepts connections and verifies the certificates of clients.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use rustls::ServerConfig;
use rustls::crypto::CryptoProvider;
use rustls::server::{NoServerSessionStorage, ResolvesServerCert};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time;
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;

use crate::address::check_address;
use crate::go_messages::{HandshakeFailure, in_words};
use crate::names::Names;
use crate::reloading::Reloading;
use crate::revocations::Revocations;
use crate::verify::{CertificateRules, ClientVerifier, RejectionSlot};
use crate::{Error, Handshake, Protocol, Refused, Settings, read};

/// How long a handshake may take, as in etcd.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Performs handshakes with clients and rejects those whose certificates are invalid or not
/// allowed. Clones share the contents of the files.
#[derive(Clone, Debug)]
pub struct Acceptor {
    loaded: Arc<Reloading<LoadedServerTls>>,
    checks_addresses: bool,
    revocations: Revocations,
    /// The protocol whose clients need no certificate.
    anonymous_protocol: Option<&'static [u8]>,
}

/// Why a connection was rejected.
#[derive(Clone, Debug, Default, PartialEq, Eq, thiserror::Error)]
#[error("{why}")]
pub struct Rejected {
    /// The server name that the client asked for, if it sent one.
    pub server_name: String,
    /// The names in the client's certificate, if one was read.
    pub names: Option<Names>,
    /// The reason, in the words of Go's library.
    pub why: String,
    /// Whether the client sent nothing. A monitor that checks whether the port is open does that.
    pub was_silent: bool,
}

impl Acceptor {
    /// An acceptor for these application protocols, the preferred one first. It does not read the
    /// files yet. [`config`](Self::config) tells whether they are usable.
    #[must_use]
    pub fn new(settings: &Settings, protocols: &[&[u8]]) -> Self {
        let files = settings.server_files();
        let checks_addresses = settings.checks_addresses;
        let settings = settings.clone();
        let protocols: Vec<Vec<u8>> = protocols.iter().map(|name| name.to_vec()).collect();
        let revocations = Revocations::default();
        let shared = revocations.clone();
        let load = move || LoadedServerTls::load(&settings, &protocols, &shared);
        Self {
            loaded: Arc::new(Reloading::new(files, load)),
            checks_addresses,
            revocations,
            anonymous_protocol: None,
        }
    }

    /// The same acceptor, except that [`accept`](Self::accept) asks no client for a certificate
    /// that offers this application protocol. **The server must treat clients without one as
    /// strangers.**
    #[must_use]
    pub fn with_guests(self, protocol: &'static [u8]) -> Self {
        Self { anonymous_protocol: Some(protocol), ..self }
    }

    /// The certificates that this acceptor refuses, besides those in the file of its settings.
    #[must_use]
    pub fn revocations(&self) -> &Revocations {
        &self.revocations
    }

    /// The configuration for the next handshake.
    ///
    /// # Errors
    ///
    /// When the files are not usable and never were.
    pub fn config(&self) -> Result<Arc<ServerConfig>, Error> {
        self.handshake().map(|handshake| handshake.config())
    }

    /// The configuration for one handshake, with a place for the reason if it refuses a
    /// certificate.
    ///
    /// # Errors
    ///
    /// When the files are not usable and never were.
    pub fn handshake(&self) -> Result<Handshake<ServerConfig>, Error> {
        let loaded = self.loaded.current()?;
        Handshake::new(|slot| loaded.configure(slot))
    }

    /// Performs the handshake with a client. `from` is the client's address, or `None` if it has
    /// connected over a Unix socket.
    ///
    /// # Errors
    ///
    /// When the client's certificate is refused, or when the handshake fails or times out.
    pub async fn accept<S>(&self, stream: S, from: Option<IpAddr>) -> Result<TlsStream<S>, Rejected>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let mut server_name = String::new();
        let accepted = time::timeout(HANDSHAKE_TIMEOUT, async {
            // This acceptor stops after the client's first message. It contains the server name,
            // with which a rejection is reported.
            let start = LazyConfigAcceptor::new(rustls::server::Acceptor::default(), stream);
            let start =
                start.await.map_err(|error| HandshakeFailure::from_io_error(&error, None))?;
            let sni = start.client_hello().server_name().unwrap_or_default().to_owned();
            // The name is stored outside of this future, because a timeout drops the future.
            server_name.clone_from(&sni);
            let offers = |name: &&[u8]| {
                start.client_hello().alpn().is_some_and(|mut all| all.any(|it| it == *name))
            };
            let handshake = match self.anonymous_protocol.filter(offers) {
                Some(protocol) => self.anonymous_handshake(protocol),
                None => self.handshake(),
            };
            let handshake = handshake.map_err(|error| HandshakeFailure::new(error.to_string()))?;
            let stream = start.into_stream(handshake.config()).await;
            let stream = stream
                .map_err(|error| HandshakeFailure::from_io_error(&error, handshake.refused()))?;
            self.check_client_address(&stream, from).await?;
            Ok::<_, HandshakeFailure>(stream)
        });
        let HandshakeFailure { why, names, was_silent } = match accepted.await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(failure)) => failure,
            Err(_) => HandshakeFailure::new("i/o timeout".to_owned()),
        };
        Err(Rejected { server_name, names, why, was_silent })
    }

    fn anonymous_handshake(&self, protocol: &[u8]) -> Result<Handshake<ServerConfig>, Error> {
        let regular = LoadedServerTls::clone(&*self.loaded.current()?);
        let anonymous = LoadedServerTls {
            client_rules: None,
            application_protocols: vec![protocol.into()],
            ..regular
        };
        Handshake::new(|slot| anonymous.configure(slot))
    }

    /// Checks that the certificate is valid for the client's address, if the settings require that.
    async fn check_client_address<S>(
        &self,
        stream: &TlsStream<S>,
        from: Option<IpAddr>,
    ) -> Result<(), Refused> {
        let (_, connection) = stream.get_ref();
        match (connection.peer_certificates().and_then(<[_]>::first), from) {
            (Some(certificate), Some(from)) if self.checks_addresses => {
                check_address(certificate, from).await
            }
            _ => Ok(()),
        }
    }
}

/// The contents of the files, parsed for handshakes.
#[derive(Clone)]
struct LoadedServerTls {
    provider: Arc<CryptoProvider>,
    protocol: Protocol,
    application_protocols: Vec<Vec<u8>>,
    cert_resolver: Arc<dyn ResolvesServerCert>,
    /// The rules for certificates of clients, or `None` if clients need no certificate.
    client_rules: Option<Arc<CertificateRules>>,
}

impl LoadedServerTls {
    fn load(
        settings: &Settings,
        application_protocols: &[Vec<u8>],
        revocations: &Revocations,
    ) -> Result<Self, Error> {
        let provider = settings.protocol.provider();
        let own = settings.own.as_ref().ok_or(Error::NoCertificate)?;
        let own = read::identity(own, &provider)?;
        if let Some(pair) = &settings.client {
            // Files that cannot be used are reported at the start, not at the first connection.
            read::identity(pair, &provider)?;
        }
        let algorithms = provider.signature_verification_algorithms;
        let rules = || {
            CertificateRules::load(settings, algorithms)
                .map(|it| Arc::new(it.with_revocations(revocations)))
        };
        let loaded = Self {
            client_rules: settings.requires_client_certs().then(rules).transpose()?,
            provider,
            protocol: settings.protocol.clone(),
            application_protocols: application_protocols.to_vec(),
            cert_resolver: own,
        };
        // This reports settings that `rustls` does not accept before the first handshake needs
        // them.
        loaded.configure(&RejectionSlot::default())?;
        Ok(loaded)
    }

    fn configure(&self, slot: &RejectionSlot) -> Result<ServerConfig, Error> {
        let builder = ServerConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_protocol_versions(self.protocol.versions())
            .map_err(|error| Error::Tls(in_words(&error)))?;
        let builder = match &self.client_rules {
            Some(rules) => {
                builder.with_client_cert_verifier(Arc::new(ClientVerifier::new(rules, slot)))
            }
            None => builder.with_no_client_auth(),
        };
        let mut config = builder.with_cert_resolver(Arc::clone(&self.cert_resolver));
        config.alpn_protocols.clone_from(&self.application_protocols);
        // A resumed session would skip the verification of the client's certificate.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(config)
    }
}

impl Settings {
    fn server_files(&self) -> Vec<PathBuf> {
        let pair = self.own.iter().flat_map(|pair| [&pair.certificate, &pair.key]);
        pair.chain(&self.trusted).chain(&self.revoked).cloned().collect()
    }
}
