//! Connects to servers, over TCP or a Unix socket, with TLS if the URL requires it.

use std::convert::Infallible;
use std::error::Error as StdError;
use std::future::{Ready, ready};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;
use std::{io, vec};

use go::os_error_message;
use http::Uri;
use http::uri::Scheme;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::dns::Name;
use hyper_util::client::proxy::matcher::Intercept;
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls::client::Resumption;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::sign::SingleCertAndKey;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream, lookup_host};
use tokio::task::JoinSet;
use tokio::time;
use tokio_rustls::TlsConnector;
use tower_service::Service;
use urls::Url;

use crate::files::{ReadIdentity, TlsFiles};
use crate::go_messages::{HandshakeFailure, describe_error};
use crate::proxy::{ProxyRules, direct_or_proxied, open_tunnel};
use crate::reloading::Reloading;
use crate::revocations::{Revocable, Revocations};
use crate::secured::Secured;
use crate::verify::{CertificateRules, HostCheck, RejectionSlot, ServerVerifier};
use crate::{ConnectError, Error, Handshake, Refused, Settings, read, trust_monitor};

/// The default ports for URLs without one.
const HTTP_PORT: u16 = 80;
const HTTPS_PORT: u16 = 443;

/// How long a connection is idle before the kernel sends a keep-alive probe. etcd uses the same
/// value. NAT devices drop idle connections after minutes.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(30);

/// The interval between keep-alive probes. The kernel closes the connection after three
/// unacknowledged probes, which is one minute after the server has disappeared.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEPALIVE_PROBES: u32 = 3;

/// Opens client connections, with or without TLS. Clones share the loaded certificates and keys.
///
/// As a [`Service`] it connects to the host of a URI, with TLS if the scheme is `https`.
#[derive(Clone, Debug)]
pub struct Connector {
    loaded: Arc<Reloading<LoadedClientTls>>,
    connect_timeout: Option<Duration>,
    local_address: Option<IpAddr>,
    target: DialTarget,
    server_name: Option<String>,
    host_check: HostCheck,
    proxy: ProxyRules,
    revocations: Option<Revocations>,
    /// The task that applies changed files to the connections in `revocations`.
    trust_monitor: Arc<OnceLock<JoinSet<Infallible>>>,
}

/// Where a connector dials.
#[derive(Clone, Debug)]
enum DialTarget {
    /// The addresses to which the system resolves the host.
    Host,
    /// These addresses, regardless of the host.
    #[cfg(test)]
    Addresses(Vec<SocketAddr>),
    /// A Unix socket, regardless of the host.
    UnixSocket(PathBuf),
}

/// A connection: TCP or a Unix socket, with or without TLS.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

impl Connector {
    /// Creates a connector that offers these ALPN protocols, in order of preference. The files are
    /// not read yet; call [`config`](Self::config) to validate them.
    #[must_use]
    pub fn new(settings: &Settings, protocols: &[&[u8]]) -> Self {
        Self::with_identity_reader(read::identity, settings, protocols)
    }

    /// Like [`new`](Self::new), but never presents a certificate with a common name, because
    /// members treat the common name as a user name. Such a certificate fails to load, both
    /// initially and on a reload.
    #[must_use]
    pub fn anonymous(settings: &Settings, protocols: &[&[u8]]) -> Self {
        Self::with_identity_reader(read::anonymous_identity, settings, protocols)
    }

    fn with_identity_reader(
        read_identity: ReadIdentity,
        settings: &Settings,
        protocols: &[&[u8]],
    ) -> Self {
        let server_name = settings.server_name.clone();
        let protocols: Vec<Vec<u8>> = protocols.iter().map(|name| name.to_vec()).collect();
        let load = move |files: &_| LoadedClientTls::load(files, &protocols);
        let loaded = Arc::new(TlsFiles::new(settings, read_identity).derive(load));
        Self {
            loaded,
            connect_timeout: None,
            local_address: None,
            target: DialTarget::Host,
            server_name,
            host_check: HostCheck::Required,
            proxy: ProxyRules::default(),
            revocations: None,
            trust_monitor: Arc::default(),
        }
    }

    /// Sets the connect timeout. If a name resolves to several addresses, the timeout is divided
    /// among them, so that an unresponsive address leaves time for the next one.
    #[must_use]
    pub fn with_connect_timeout(self, timeout: Duration) -> Self {
        Self { connect_timeout: Some(timeout), ..self }
    }

    /// Binds TCP connections to this local address. Only servers in the same address family are
    /// then reachable.
    #[must_use]
    pub fn with_local_address(self, address: Option<IpAddr>) -> Self {
        Self { local_address: address, ..self }
    }

    /// Makes the [`Service`] implementation connect to this Unix socket for every URI. The server's
    /// certificate must still be valid for the URI's host.
    #[must_use]
    pub fn with_unix_socket(self, path: impl Into<PathBuf>) -> Self {
        Self { target: DialTarget::UnixSocket(path.into()), ..self }
    }

    /// Makes the [`Service`] implementation connect through the proxy in `HTTPS_PROXY`, as etcd's
    /// client does. `NO_PROXY` lists the exceptions.
    #[must_use]
    pub fn with_proxy_of_environment(self) -> Self {
        Self { proxy: ProxyRules::for_clients(), ..self }
    }

    /// Makes the [`Service`] implementation, [`connect_url`](Self::connect_url) and
    /// [`connect_port`](Self::connect_port) fall back to a proxy if they cannot reach a peer
    /// directly. As in etcd, the URL's scheme selects `HTTPS_PROXY` or `HTTP_PROXY`, and `NO_PROXY`
    /// lists the exceptions.
    #[must_use]
    pub fn with_peer_proxy(self) -> Self {
        Self { proxy: ProxyRules::for_peers(), ..self }
    }

    /// Skips hostname verification, like PostgreSQL's `verify-ca` mode. This is safe only if the CA
    /// issues certificates to no other servers.
    #[must_use]
    pub fn with_any_host(self) -> Self {
        Self { host_check: HostCheck::Skipped, ..self }
    }

    /// Rejects servers whose certificates are revoked. Connections opened through the [`Service`]
    /// implementation are also closed if the certificate is revoked later, there or in the CRL
    /// file, or if the CA file drops its CA.
    #[must_use]
    pub fn with_revocations(self, revocations: Option<&Revocations>) -> Self {
        Self { revocations: revocations.cloned(), trust_monitor: Arc::default(), ..self }
    }

    /// Returns the `rustls` configuration for the next handshake.
    ///
    /// # Errors
    ///
    /// Fails if the TLS files have never been loaded successfully, and cannot be loaded now.
    pub fn config(&self) -> Result<Arc<ClientConfig>, Error> {
        self.handshake().map(|handshake| handshake.config())
    }

    /// Returns the configuration for one handshake, wrapped in a [`Handshake`] that records why a
    /// certificate was rejected.
    ///
    /// # Errors
    ///
    /// Fails if the TLS files have never been loaded successfully, and cannot be loaded now.
    pub fn handshake(&self) -> Result<Handshake<ClientConfig>, Error> {
        let loaded = self.loaded.current()?;
        Handshake::new(|slot| Ok(loaded.configure(slot, self.host_check)))
    }

    /// Connects with TLS to `host`, which is a DNS name or an IP address.
    ///
    /// # Errors
    ///
    /// Returns an error if the host is unreachable, or if either side rejects the other's
    /// certificate.
    pub async fn connect(&self, host: &str, port: u16) -> io::Result<Secured<TcpStream>> {
        let stream = self.connect_plain(host, port).await?;
        self.over(stream, host).await
    }

    /// Connects to a member's TCP URL, with TLS if its scheme requires that. If there is an
    /// `address`, it is used instead of resolving the URL's host.
    ///
    /// # Errors
    ///
    /// Fails like [`connect`](Self::connect).
    pub async fn connect_url(
        &self,
        url: &Url,
        address: Option<IpAddr>,
    ) -> io::Result<Box<dyn Stream>> {
        let host = address.map_or_else(|| url.host().to_owned(), |address| address.to_string());
        let proxy = self.proxy.proxy_for(&http_scheme(url), url.host(), url.port());
        self.open_tcp(&host, url.port(), proxy, url.is_secure().then(|| url.host())).await
    }

    /// Connects without TLS to a port of the URL's host, on the same route as
    /// [`connect_url`](Self::connect_url).
    ///
    /// # Errors
    ///
    /// Returns an error if the host is unreachable.
    pub async fn connect_port(&self, url: &Url, port: u16) -> io::Result<Box<dyn Stream>> {
        let proxy = self.proxy.proxy_for(&http_scheme(url), url.host(), port);
        self.open_tcp(url.host(), port, proxy, None).await
    }

    /// Like [`connect`](Self::connect), but uses the proxy if there is one.
    pub(crate) async fn connect_through_proxy(
        &self,
        host: &str,
        port: u16,
    ) -> io::Result<Secured<Box<dyn Stream>>> {
        let proxy = self.proxy.proxy_for(&Scheme::HTTPS, host, port);
        self.over(self.open_tcp(host, port, proxy, None).await?, host).await
    }

    /// Connects without TLS to `host`, which is a DNS name or an IP address.
    ///
    /// # Errors
    ///
    /// Returns an error if the host is unreachable.
    pub async fn connect_plain(&self, host: &str, port: u16) -> io::Result<TcpStream> {
        let stream = match self.resolve(host, port).await {
            Ok(addresses) => self.connect_any(addresses, port).await,
            Err(error) => Err(error),
        };
        stream.map_err(|error| {
            let reason = match error.kind() {
                io::ErrorKind::TimedOut => "i/o timeout".to_owned(),
                _ => os_error_message(&error),
            };
            let host = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
            ConnectError::dial(error.kind(), format!("dial tcp {host}:{port}: {reason}"))
        })
    }

    async fn resolve(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        #[cfg(test)]
        if let DialTarget::Addresses(addresses) = &self.target {
            return Ok(addresses.clone());
        }
        // RFC 6874 writes the zone of a link-local address as `%25eth0`.
        let host = host.replace("%25", "%");
        Ok(lookup_host((host.as_str(), port)).await?.collect())
    }

    /// Connects to the first address that accepts, using Happy Eyeballs (RFC 6555) like Go's
    /// `net.Dialer`. The addresses in the same family as the first one are tried in order. After
    /// 300 ms, the other family is tried in parallel.
    async fn connect_any(&self, addresses: Vec<SocketAddr>, port: u16) -> io::Result<TcpStream> {
        let mut tcp = HttpConnector::new_with_resolver(StaticResolver(addresses));
        tcp.set_connect_timeout(self.connect_timeout);
        tcp.set_local_address(self.local_address);
        tcp.set_nodelay(true);
        tcp.set_keepalive(Some(KEEPALIVE_IDLE));
        tcp.set_keepalive_interval(Some(KEEPALIVE_INTERVAL));
        tcp.set_keepalive_retries(Some(KEEPALIVE_PROBES));
        // `HttpConnector` only accepts URIs. The host name is a placeholder, which `StaticResolver`
        // ignores.
        let uri = Uri::try_from(format!("http://server:{port}")).map_err(io::Error::other)?;
        match tcp.call(uri).await {
            Ok(stream) => Ok(stream.into_inner()),
            Err(error) => Err(first_io_error(&error)),
        }
    }

    /// Performs the TLS handshake over an existing connection to `host`, which is a DNS name or an
    /// IP address.
    ///
    /// # Errors
    ///
    /// Returns an error if the connection is lost or the handshake fails. With TLS 1.3, the server
    /// can reject the client's certificate after this function has returned. A later read or write
    /// then fails.
    pub async fn over<S>(&self, stream: S, host: &str) -> io::Result<Secured<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let handshake = self.handshake().map_err(io::Error::other)?;
        // A certificate does not contain the zone of an IPv6 address.
        let name = host.split_once('%').map_or(host, |(address, _)| address);
        let name = self.server_name.as_deref().unwrap_or(name);
        let name = ServerName::try_from(name.to_owned()).map_err(io::Error::other)?;
        let connector = TlsConnector::from(handshake.config());
        let secured = connector.connect(name, stream).await.map(Secured).map_err(|error| {
            let rejection = handshake.refused().map(Refused::with_subject);
            let reason =
                rejection.unwrap_or_else(|| HandshakeFailure::from_io_error(&error, None).reason);
            ConnectError::handshake(
                &handshake,
                &error,
                format!("authentication handshake failed: {reason}"),
            )
        })?;
        if self
            .revocations
            .as_ref()
            .is_some_and(|revocations| revocations.rejects(secured.server_chain()))
        {
            let reason = "authentication handshake failed: the server's certificate is revoked";
            return Err(io::Error::other(ConnectError::from(reason.to_owned())));
        }
        Ok(secured)
    }

    /// Connects to the host of a URI, within the connect timeout.
    async fn open(&self, uri: &Uri) -> io::Result<Box<dyn Stream>> {
        let Some(timeout) = self.connect_timeout else {
            return self.open_without_timeout(uri).await;
        };
        time::timeout(timeout, self.open_without_timeout(uri)).await.unwrap_or_else(|_| {
            let host_port = uri.authority().map_or("", |authority| authority.as_str());
            Err(ConnectError::dial(
                io::ErrorKind::TimedOut,
                format!("dial tcp {host_port}: i/o timeout"),
            ))
        })
    }

    async fn open_without_timeout(&self, uri: &Uri) -> io::Result<Box<dyn Stream>> {
        let is_secure = uri.scheme() == Some(&Scheme::HTTPS);
        let host = uri.host().unwrap_or_default();
        // An IPv6 address in a URI has brackets.
        let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
        if let DialTarget::UnixSocket(path) = &self.target {
            let stream = UnixStream::connect(path).await.map_err(|error| {
                let reason = os_error_message(&error);
                ConnectError::dial(error.kind(), format!("dial unix {}: {reason}", path.display()))
            })?;
            return self.secure(stream, is_secure.then_some(host)).await;
        }
        let port = uri.port_u16().unwrap_or(if is_secure { HTTPS_PORT } else { HTTP_PORT });
        let proxy = self.proxy.proxy_for(uri.scheme().unwrap_or(&Scheme::HTTP), host, port);
        self.open_tcp(host, port, proxy, is_secure.then_some(host)).await
    }

    /// Connects to `host`, directly or through `proxy`. If there is a `tls_host`, also performs a
    /// TLS handshake, and verifies the certificate for that name.
    async fn open_tcp(
        &self,
        host: &str,
        port: u16,
        proxy: Option<Intercept>,
        tls_host: Option<&str>,
    ) -> io::Result<Box<dyn Stream>> {
        // Each route includes the handshake, because some firewalls accept every TCP connection.
        let direct = async { self.secure(self.connect_plain(host, port).await?, tls_host).await };
        let Some(proxy) = proxy else { return direct.await };
        let proxied = async {
            let to_proxy = Self { proxy: ProxyRules::default(), ..self.clone() };
            self.secure(open_tunnel(to_proxy, &proxy, host, port).await?, tls_host).await
        };
        if self.proxy.prefers_direct {
            Box::pin(direct_or_proxied(direct, proxied)).await
        } else {
            proxied.await
        }
    }

    /// Performs the TLS handshake if there is a `tls_host`.
    async fn secure(
        &self,
        stream: impl Stream + 'static,
        tls_host: Option<&str>,
    ) -> io::Result<Box<dyn Stream>> {
        match tls_host {
            Some(host) => Ok(self.close_on_revocation(self.over(stream, host).await?)),
            None => Ok(Box::new(stream)),
        }
    }

    /// Boxes the stream. If revocations are configured, the stream fails as soon as the server's
    /// certificate is revoked.
    fn close_on_revocation(&self, stream: Secured<impl Stream + 'static>) -> Box<dyn Stream> {
        let Some(revocations) = &self.revocations else { return Box::new(stream) };
        let chain = stream.server_chain().to_vec();
        Box::new(self.guard_with(revocations, stream, &chain))
    }

    /// Wraps a connection so that it fails once the server's certificate is revoked. Returns `None`
    /// if no [revocations](Self::with_revocations) are set. Must be called within a Tokio runtime.
    pub fn guard<S>(&self, stream: S, chain: &[CertificateDer<'_>]) -> Option<Revocable<S>> {
        Some(self.guard_with(self.revocations.as_ref()?, stream, chain))
    }

    fn guard_with<S>(
        &self,
        revocations: &Revocations,
        stream: S,
        chain: &[CertificateDer<'_>],
    ) -> Revocable<S> {
        self.trust_monitor.get_or_init(|| {
            let loaded = Arc::clone(&self.loaded);
            let rules = move || loaded.current().ok()?.server_rules.clone();
            JoinSet::from_iter([trust_monitor::monitor(revocations.clone(), rules)])
        });
        revocations.guard(stream, chain)
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Box<dyn Stream>>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let connector = self.clone();
        Box::pin(async move { connector.open(&uri).await.map(TokioIo::new) })
    }
}

fn http_scheme(url: &Url) -> Scheme {
    if url.is_secure() { Scheme::HTTPS } else { Scheme::HTTP }
}

/// A DNS resolver that returns the same addresses for every name.
#[derive(Clone)]
struct StaticResolver(Vec<SocketAddr>);

impl Service<Name> for StaticResolver {
    type Response = vec::IntoIter<SocketAddr>;
    type Error = Infallible;
    type Future = Ready<Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Name) -> Self::Future {
        ready(Ok(self.0.clone().into_iter()))
    }
}

/// Returns a copy of the first `io::Error` in the source chain of `error`.
fn first_io_error(error: &(dyn StdError + 'static)) -> io::Error {
    let mut cause = Some(error);
    while let Some(error) = cause {
        if let Some(error) = error.downcast_ref::<io::Error>() {
            return match error.raw_os_error() {
                // An `io::Error` cannot be cloned, so this creates an equal one.
                Some(code) => io::Error::from_raw_os_error(code),
                None => io::Error::new(error.kind(), error.to_string()),
            };
        }
        cause = error.source();
    }
    io::Error::other(error.to_string())
}

/// The parsed contents of a client's TLS files, from which each handshake's configuration is built.
struct LoadedClientTls {
    config: ClientConfig,
    /// The rules for server certificates, or `None` if every certificate is accepted.
    server_rules: Option<Arc<CertificateRules>>,
}

impl LoadedClientTls {
    fn load(files: &TlsFiles, application_protocols: &[Vec<u8>]) -> Result<Self, Error> {
        let settings = &files.settings;
        let provider = settings.protocol.provider();
        let algorithms = provider.signature_verification_algorithms;
        let rules = || files.rules().map(Arc::new);
        let server_rules = (!settings.trusts_any_server).then(rules).transpose()?;
        let own = files.client_identity()?;
        // This verifier is a placeholder. `configure` installs a new one for each handshake, so
        // that each handshake records its own rejection reason.
        let verifier =
            ServerVerifier::new(server_rules.as_ref(), algorithms, &RejectionSlot::default());
        let builder = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(settings.protocol.versions())
            .map_err(|error| Error::Tls(describe_error(&error)))?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let mut config = match own {
            Some(own) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own))),
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols = application_protocols.to_vec();
        // A resumed session would skip the verification of the server's certificate.
        config.resumption = Resumption::disabled();
        Ok(Self { config, server_rules })
    }

    /// Builds the configuration for one handshake. If the verifier rejects the server's
    /// certificate, it stores the reason in `slot`.
    fn configure(&self, slot: &RejectionSlot, host_check: HostCheck) -> ClientConfig {
        let mut config = self.config.clone();
        let algorithms = config.crypto_provider().signature_verification_algorithms;
        let verifier = ServerVerifier::new(self.server_rules.as_ref(), algorithms, slot);
        let verifier = verifier.with_host_check(host_check);
        config.dangerous().set_certificate_verifier(Arc::new(verifier));
        config
    }
}

#[cfg(test)]
mod tests;
