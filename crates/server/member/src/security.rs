//! Builds a member's TLS acceptors and settings, from configured or self-signed certificates.

use tls::{Acceptor, Connector};
use tracing::field::display;
use tracing::{info, warn};
use urls::{Url, Urls};

use crate::parts::TransportPart;
use crate::{Config, Error};

/// The ALPN protocols, in order of preference.
const ALPN_PROTOCOLS: [&[u8]; 2] = [b"h2", b"http/1.1"];

/// A member's TLS acceptors and settings. Their certificate files have been checked.
#[derive(Debug)]
pub(crate) struct MemberTls {
    /// Accepts clients, if a client URL uses TLS.
    pub(crate) clients: Option<Acceptor>,
    /// Accepts connections to the metrics URLs, if one of them uses TLS.
    pub(crate) metrics: Option<Acceptor>,
    /// Accepts peers, if a peer URL of this member uses TLS.
    pub(crate) peers: Option<Acceptor>,
    /// The certificate revocations that apply to outbound peer connections.
    pub(crate) outbound_revocations: tls::Revocations,
    /// The TLS settings for peer connections, for any transport.
    pub(crate) peer_settings: tls::Settings,
    /// The requests to close peer connections that changed files distrust.
    pub(crate) close_requests: tokio::sync::Mutex<tls::CloseRequests>,
}

/// The TLS configuration of the client port or of the peer port. `name` is `client` or `peer`, as
/// in flags and log lines.
#[derive(Clone, Copy)]
struct PortTls<'a> {
    name: &'static str,
    urls: &'a Urls,
    settings: &'a tls::Settings,
    has_auto_tls: bool,
    /// Whether connections are encrypted regardless of the URL scheme.
    always_encrypts: bool,
}

impl MemberTls {
    /// Checks the configured files, and generates missing self-signed certificates.
    pub(crate) fn open(config: &Config, transport: &dyn TransportPart) -> Result<Self, Error> {
        // Clients and peers have the same cipher suites.
        let unsupported = config.clients.tls.protocol.unsupported_suites();
        if !unsupported.is_empty() {
            warn!(
                "cipher-suites" = ?unsupported,
                "ignoring TLS cipher suites that etcdd does not support"
            );
        }
        let (approval, close_requests) = tls::CloseApproval::channel();
        let settings = tls::Settings { close_approval: Some(approval), ..config.peers.tls.clone() };
        let peer_port = PortTls { settings: &settings, ..PortTls::for_peers(config, transport) };
        let (peers, peer_settings) = peer_port.open(config)?;
        if peer_settings.own.is_some() {
            // Check the settings for outbound connections too, because the member dials peers whose
            // URLs may not be known yet.
            Connector::new(&peer_settings, &[]).config().map_err(Error::Tls)?;
        }
        let client_port = PortTls {
            name: "client",
            urls: &config.clients.listen_urls,
            settings: &config.clients.tls,
            has_auto_tls: config.clients.auto_tls,
            always_encrypts: false,
        };
        let (clients, settings) = client_port.open(config)?;
        let metrics = config.monitoring.listen_urls.iter().flat_map(Urls::iter).any(Url::is_secure);
        let metrics = metrics.then(|| Acceptor::new(&settings, &ALPN_PROTOCOLS));
        if let Some(acceptor) = &metrics {
            acceptor.config().map_err(Error::Tls)?;
        }
        Ok(Self {
            clients,
            metrics,
            peers,
            outbound_revocations: tls::Revocations::default(),
            peer_settings,
            close_requests: close_requests.into(),
        })
    }

    /// Warns about each peer URL that accepts unauthenticated connections. Any process could
    /// impersonate a member there, and bypass users and roles. Unix sockets are protected by their
    /// file permissions.
    pub(crate) fn warn_if_peers_unauthenticated(&self, urls: &Urls) {
        let verifies_peers =
            self.peer_settings.asks_clients || self.peer_settings.trusted.is_some();
        let is_protected = |url: &Url| {
            url.is_unix() || verifies_peers && (url.is_secure() || url.scheme().always_encrypts())
        };
        for url in urls.iter().filter(|url| !is_protected(url)) {
            warn!(
                "peer-url" = %url,
                "authentication is enabled, but peers are not authenticated: any program that \
                 reaches this URL can get all data; use TLS with --peer-client-cert-auth"
            );
        }
    }
}

impl<'a> PortTls<'a> {
    fn for_peers(config: &'a Config, transport: &dyn TransportPart) -> Self {
        Self {
            name: "peer",
            urls: &config.peers.listen_urls,
            settings: &config.peers.tls,
            has_auto_tls: config.peers.auto_tls,
            always_encrypts: transport.always_encrypts(),
        }
    }

    /// Checks the certificate files. Returns the port's effective settings, and an acceptor if one
    /// of its URLs uses TLS.
    fn open(self, config: &Config) -> Result<(Option<Acceptor>, tls::Settings), Error> {
        let settings = self.effective_settings(config)?;
        if settings.own.is_some() {
            info!(
                "tls-info" = %settings,
                "cipher-suites" = ?settings.protocol.suites(),
                "starting with {} TLS",
                self.name
            );
        }
        self.warn_about_plaintext_urls(&settings);
        // The transport creates its own acceptor later. This one only checks the files, before the
        // member creates any data.
        if self.always_encrypts {
            Acceptor::new(&settings, &[]).config().map_err(Error::Tls)?;
        }
        if !self.urls.iter().any(Url::is_secure) {
            return Ok((None, settings));
        }
        let acceptor = Acceptor::new(&settings, &ALPN_PROTOCOLS);
        acceptor.config().map_err(Error::Tls)?;
        Ok((Some(acceptor), settings))
    }

    /// Returns the configured settings. If the member needs a self-signed certificate instead,
    /// generates it, and returns settings that use it and skip server verification.
    fn effective_settings(self, config: &Config) -> Result<tls::Settings, Error> {
        let lacks_certificate = self.settings.own.is_none() && self.always_encrypts;
        if !self.has_auto_tls && !lacks_certificate {
            return Ok(self.settings.clone());
        }
        if !self.has_auto_tls {
            warn!(
                "no certificates are configured for peers: members make their own, so that traffic \
                 between them is encrypted but not authenticated"
            );
        }
        if self.settings.own.is_some() {
            warn!("ignoring {} auto TLS since certs given", self.name);
            return Ok(self.settings.clone());
        }
        let directory = config.storage.data_dir.join("fixtures").join(self.name);
        let hosts: Vec<&str> =
            self.urls.iter().filter(|url| !url.is_unix()).map(Url::host).collect();
        let generated = tls::self_made(&directory, &hosts, config.self_signed_cert_validity);
        Ok(tls::Settings {
            own: Some(generated.map_err(Error::Tls)?),
            protocol: self.settings.protocol.clone(),
            trusts_any_server: true,
            ..tls::Settings::default()
        })
    }

    fn warn_about_plaintext_urls(self, settings: &tls::Settings) {
        let (scheme, flag) = match self.name {
            "peer" => ("HTTP", "--peer-client-cert-auth"),
            _ => ("http or unix", "--client-cert-auth"),
        };
        let url_for = |name, url| (self.name == name).then(|| display(url));
        for url in self.urls.iter().filter(|url| !url.is_secure() && !self.always_encrypts) {
            if settings.own.is_some() {
                warn!(
                    "peer-url" = url_for("peer", url),
                    "client-url" = url_for("client", url),
                    "scheme is {scheme} while key and cert files are present; ignoring key and \
                     cert files"
                );
            }
            if settings.asks_clients {
                warn!(
                    "peer-url" = url_for("peer", url),
                    "client-url" = url_for("client", url),
                    "scheme is {scheme} while {flag} is enabled; ignoring client cert auth for \
                     this URL"
                );
            }
        }
    }
}
