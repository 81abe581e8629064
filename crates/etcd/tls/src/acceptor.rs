//! The server side of TLS: accepts connections and verifies client certificates.

use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use rustls::ServerConfig;
use rustls::crypto::CryptoProvider;
use rustls::server::{NoServerSessionStorage, ResolvesServerCert};
use rustls::sign::SingleCertAndKey;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time;
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;

use crate::address::check_address;
use crate::files::TlsFiles;
use crate::go_messages::{HandshakeFailure, describe_error};
use crate::names::Names;
use crate::reloading::Reloading;
use crate::revocations::Revocations;
use crate::verify::{CertificateRules, ClientVerifier, RejectionSlot};
use crate::{Error, Handshake, Protocol, Refused, Settings, read, trust_monitor};

/// The time limit for a TLS handshake. etcd uses the same value.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Performs server-side handshakes, and rejects clients whose certificates are invalid or not
/// allowed. Clones share the loaded certificates and keys.
#[derive(Clone, Debug)]
pub struct Acceptor {
    loaded: Arc<Reloading<LoadedServerTls>>,
    checks_addresses: bool,
    revocations: Revocations,
    /// Clients that offer this ALPN protocol are not asked for a certificate.
    anonymous_protocol: Option<&'static [u8]>,
}

/// Why a connection was rejected.
#[derive(Clone, Debug, Default, PartialEq, Eq, thiserror::Error)]
#[error("{why}")]
pub struct Rejected {
    /// The server name (SNI) that the client requested, or an empty string.
    pub server_name: String,
    /// The names in the client's certificate, if a certificate was rejected.
    pub names: Option<Names>,
    /// The reason, worded like the errors of Go's `crypto/tls`.
    pub why: String,
    /// Whether the client closed the connection before the handshake finished. A TCP health check
    /// does this without sending anything.
    pub was_silent: bool,
}

impl Acceptor {
    /// Creates an acceptor for these ALPN protocols, in order of preference. The files are not read
    /// yet; call [`config`](Self::config) to validate them.
    #[must_use]
    pub fn new(settings: &Settings, protocols: &[&[u8]]) -> Self {
        let checks_addresses = settings.checks_addresses;
        let protocols: Vec<Vec<u8>> = protocols.iter().map(|name| name.to_vec()).collect();
        let revocations = Revocations::default();
        let shared_revocations = revocations.clone();
        let load = move |files: &_| LoadedServerTls::load(files, &protocols, &shared_revocations);
        Self {
            loaded: Arc::new(TlsFiles::new(settings, read::identity).derive(load)),
            checks_addresses,
            revocations,
            anonymous_protocol: None,
        }
    }

    /// Allows anonymous clients ("guests"): [`accept`](Self::accept) does not request a certificate
    /// from a client that offers this ALPN protocol. **The server must treat clients without a
    /// certificate as unauthenticated.**
    #[must_use]
    pub fn with_guests(self, protocol: &'static [u8]) -> Self {
        Self { anonymous_protocol: Some(protocol), ..self }
    }

    /// Returns the revocations that can be added at runtime. This acceptor enforces them in
    /// addition to the CRL file in its settings.
    #[must_use]
    pub fn revocations(&self) -> &Revocations {
        &self.revocations
    }

    /// Returns a future that closes the connections that [`revocations`](Self::revocations) guards,
    /// a few seconds after the files have revoked their certificate or dropped its CA.
    pub fn monitor_trust(&self) -> impl Future<Output = Infallible> + use<> {
        let loaded = Arc::clone(&self.loaded);
        let rules = move || loaded.current().ok()?.client_rules.clone();
        trust_monitor::monitor(self.revocations.clone(), rules)
    }

    /// Returns the `rustls` configuration for the next handshake.
    ///
    /// # Errors
    ///
    /// Fails if the TLS files have never been loaded successfully, and cannot be loaded now.
    pub fn config(&self) -> Result<Arc<ServerConfig>, Error> {
        self.handshake().map(|handshake| handshake.config())
    }

    /// Returns the configuration for one handshake, wrapped in a [`Handshake`] that records why a
    /// certificate was rejected.
    ///
    /// # Errors
    ///
    /// Fails if the TLS files have never been loaded successfully, and cannot be loaded now.
    pub fn handshake(&self) -> Result<Handshake<ServerConfig>, Error> {
        let loaded = self.loaded.current()?;
        Handshake::new(|slot| loaded.configure(slot))
    }

    /// Performs the handshake with a client. `client_ip` is the client's IP address, or `None` for
    /// a Unix socket.
    ///
    /// # Errors
    ///
    /// Returns an error if the client's certificate is rejected, or if the handshake fails or times
    /// out.
    #[expect(clippy::result_large_err, reason = "the signature is released")]
    pub async fn accept<S>(
        &self,
        stream: S,
        client_ip: Option<IpAddr>,
    ) -> Result<TlsStream<S>, Rejected>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let mut server_name = String::new();
        let accepted = time::timeout(HANDSHAKE_TIMEOUT, async {
            // `LazyConfigAcceptor` pauses after the ClientHello. That message has the server name,
            // which is needed to report a rejection.
            let start = LazyConfigAcceptor::new(rustls::server::Acceptor::default(), stream);
            let start =
                start.await.map_err(|error| HandshakeFailure::from_io_error(&error, None))?;
            let sni = start.client_hello().server_name().unwrap_or_default().to_owned();
            // The name is stored outside of this future, because a timeout drops the future.
            server_name.clone_from(&sni);
            let is_offered = |name: &&[u8]| {
                start
                    .client_hello()
                    .alpn()
                    .is_some_and(|mut offered| offered.any(|protocol_name| protocol_name == *name))
            };
            let handshake = match self.anonymous_protocol.filter(is_offered) {
                Some(protocol) => self.anonymous_handshake(protocol),
                None => self.handshake(),
            };
            let handshake = handshake.map_err(|error| HandshakeFailure::new(error.to_string()))?;
            let stream = start.into_stream(handshake.config()).await;
            let stream = stream
                .map_err(|error| HandshakeFailure::from_io_error(&error, handshake.refused()))?;
            self.check_client_address(&stream, client_ip).await?;
            Ok::<_, HandshakeFailure>(stream)
        });
        let HandshakeFailure { reason: why, names, was_closed_early: was_silent } =
            match accepted.await {
                Ok(Ok(stream)) => return Ok(stream),
                Ok(Err(failure)) => failure,
                Err(_) => HandshakeFailure::new("i/o timeout".to_owned()),
            };
        Err(Rejected { server_name, names, why, was_silent })
    }

    /// Returns a configuration that offers only `protocol`, and requests no client certificate.
    fn anonymous_handshake(&self, protocol: &[u8]) -> Result<Handshake<ServerConfig>, Error> {
        let regular = LoadedServerTls::clone(&*self.loaded.current()?);
        let anonymous = LoadedServerTls {
            client_rules: None,
            application_protocols: vec![protocol.into()],
            ..regular
        };
        Handshake::new(|slot| anonymous.configure(slot))
    }

    /// Checks that the client's certificate is valid for its IP address, if the settings require
    /// it.
    async fn check_client_address<S>(
        &self,
        stream: &TlsStream<S>,
        client_ip: Option<IpAddr>,
    ) -> Result<(), Refused> {
        let (_, connection) = stream.get_ref();
        match (connection.peer_certificates().and_then(<[_]>::first), client_ip) {
            (Some(certificate), Some(client_ip)) if self.checks_addresses => {
                check_address(certificate, client_ip).await
            }
            _ => Ok(()),
        }
    }
}

/// The parsed contents of a server's TLS files, from which each handshake's configuration is built.
#[derive(Clone)]
struct LoadedServerTls {
    provider: Arc<CryptoProvider>,
    protocol: Protocol,
    application_protocols: Vec<Vec<u8>>,
    cert_resolver: Arc<dyn ResolvesServerCert>,
    /// The rules for client certificates, or `None` if clients need no certificate.
    client_rules: Option<Arc<CertificateRules>>,
}

impl LoadedServerTls {
    fn load(
        files: &TlsFiles,
        application_protocols: &[Vec<u8>],
        revocations: &Revocations,
    ) -> Result<Self, Error> {
        let settings = &files.settings;
        let own_identity = files.server_identity()?;
        // Report invalid client files at startup, instead of on the first outgoing connection.
        files.client_identity()?;
        let rules = || files.rules().map(|rules| Arc::new(rules.with_revocations(revocations)));
        let loaded = Self {
            client_rules: settings.requires_client_certs().then(rules).transpose()?,
            provider: settings.protocol.provider(),
            protocol: settings.protocol.clone(),
            application_protocols: application_protocols.to_vec(),
            cert_resolver: Arc::new(SingleCertAndKey::from(own_identity)),
        };
        // Build one configuration now, so that settings that `rustls` rejects are reported before
        // the first handshake.
        loaded.configure(&RejectionSlot::default())?;
        Ok(loaded)
    }

    /// Builds the configuration for one handshake. If the verifier rejects the client's
    /// certificate, it stores the reason in `slot`.
    fn configure(&self, slot: &RejectionSlot) -> Result<ServerConfig, Error> {
        let builder = ServerConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_protocol_versions(self.protocol.versions())
            .map_err(|error| Error::Tls(describe_error(&error)))?;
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
