//! Connects to servers, over TCP or a Unix socket, with TLS if the URL requires it.

use std::convert::Infallible;
use std::error::Error as StdError;
use std::future::{Ready, ready};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use std::{io, vec};

use go::os_error_message;
use http::Uri;
use http::uri::Scheme;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::dns::Name;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::ServerName;
use rustls::sign::SingleCertAndKey;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream, lookup_host};
use tokio::time;
use tokio_rustls::TlsConnector;
use tower_service::Service;

use crate::go_messages::{HandshakeFailure, in_words};
use crate::proxy::{ProxyRules, tunnel_uri};
use crate::reloading::Reloading;
use crate::revocations::Revocations;
use crate::secured::Secured;
use crate::verify::{CertificateRules, HostCheck, RejectionSlot, ServerVerifier};
use crate::{ConnectError, Error, Handshake, Pair, Refused, Settings, read};

/// The default ports of URLs.
const HTTP_PORT: u16 = 80;
const HTTPS_PORT: u16 = 443;

/// How long a connection is idle before the kernel sends a keep-alive probe. etcd uses the same
/// value. NAT devices drop idle connections after minutes.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(30);

/// The kernel closes the connection after three probes without an answer. That is a minute after
/// the server has vanished.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEPALIVE_PROBES: u32 = 3;

/// Opens connections. Clones share the contents of the TLS files.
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
}

/// What a connection is opened to.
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

/// Reads the certificate that a connector presents, and its key.
type ReadIdentity = fn(&Pair, &CryptoProvider) -> Result<Arc<SingleCertAndKey>, Error>;

/// A connection: TCP or a Unix socket, with or without TLS.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

impl Connector {
    /// A connector that offers these application protocols over TLS, the preferred one first. It
    /// does not read the files yet. [`config`](Self::config) tells whether they are usable.
    #[must_use]
    pub fn new(settings: &Settings, protocols: &[&[u8]]) -> Self {
        Self::with_identity_reader(read::identity, settings, protocols)
    }

    /// The same as [`new`](Self::new), but it never presents a certificate with a common name,
    /// which members take for the name of a user. Such a certificate makes the files unusable, also
    /// if it replaces another one.
    #[must_use]
    pub fn anonymous(settings: &Settings, protocols: &[&[u8]]) -> Self {
        Self::with_identity_reader(read::anonymous_identity, settings, protocols)
    }

    fn with_identity_reader(
        identity: ReadIdentity,
        settings: &Settings,
        protocols: &[&[u8]],
    ) -> Self {
        let files = settings.client_files();
        let server_name = settings.server_name.clone();
        let settings = settings.clone();
        let protocols: Vec<Vec<u8>> = protocols.iter().map(|name| name.to_vec()).collect();
        let load = move || LoadedClientTls::load(identity, &settings, &protocols);
        let loaded = Arc::new(Reloading::new(files, load));
        Self {
            loaded,
            connect_timeout: None,
            local_address: None,
            target: DialTarget::Host,
            server_name,
            host_check: HostCheck::Required,
            proxy: ProxyRules::default(),
            revocations: None,
        }
    }

    /// Limits how long connecting may take. If a name has several addresses, each of them gets a
    /// share of that time, so that an address that does not answer leaves time for the next one.
    #[must_use]
    pub fn with_connect_timeout(self, timeout: Duration) -> Self {
        Self { connect_timeout: Some(timeout), ..self }
    }

    /// Connects over TCP from this address. Only servers with an address of the same family are
    /// then reachable.
    #[must_use]
    pub fn with_local_address(self, address: Option<IpAddr>) -> Self {
        Self { local_address: address, ..self }
    }

    /// As a service, connects to this Unix socket for every URI. The server's certificate must be
    /// valid for the URI's host.
    #[must_use]
    pub fn with_unix_socket(self, path: impl Into<PathBuf>) -> Self {
        Self { target: DialTarget::UnixSocket(path.into()), ..self }
    }

    /// As a service, connects through the proxy in `HTTPS_PROXY`, as etcd's client does. `NO_PROXY`
    /// lists exceptions.
    #[must_use]
    pub fn with_proxy_of_environment(self) -> Self {
        Self { proxy: ProxyRules::from_env(), ..self }
    }

    /// Accepts a server's valid certificate for any host, as PostgreSQL's `verify-ca` does. That is
    /// safe only with an authority that certifies no other servers.
    #[must_use]
    pub fn with_any_host(self) -> Self {
        Self { host_check: HostCheck::Skipped, ..self }
    }

    /// Refuses the servers whose certificates are revoked. The connections that it opens as a
    /// service also close when that happens later.
    #[must_use]
    pub fn with_revocations(self, revocations: Option<&Revocations>) -> Self {
        Self { revocations: revocations.cloned(), ..self }
    }

    /// The configuration for the next handshake.
    ///
    /// # Errors
    ///
    /// When the files are not usable and never were.
    pub fn config(&self) -> Result<Arc<ClientConfig>, Error> {
        self.handshake().map(|handshake| handshake.config())
    }

    /// The configuration for one handshake, with a place for the reason if it refuses a
    /// certificate.
    ///
    /// # Errors
    ///
    /// When the files are not usable and never were.
    pub fn handshake(&self) -> Result<Handshake<ClientConfig>, Error> {
        let loaded = self.loaded.current()?;
        Handshake::new(|slot| Ok(loaded.configure(slot, self.host_check)))
    }

    /// Connects to a host, which is a name or an address, with TLS.
    ///
    /// # Errors
    ///
    /// When the host cannot be reached, or when one side does not accept the other's certificate.
    pub async fn connect(&self, host: &str, port: u16) -> io::Result<Secured<TcpStream>> {
        let stream = self.connect_plain(host, port).await?;
        self.over(stream, host).await
    }

    /// Connects to a host, which is a name or an address, without TLS.
    ///
    /// # Errors
    ///
    /// When the host cannot be reached.
    pub async fn connect_plain(&self, host: &str, port: u16) -> io::Result<TcpStream> {
        let stream = match self.resolve(host, port).await {
            Ok(addresses) => self.connect_any(addresses, port).await,
            Err(error) => Err(error),
        };
        stream.map_err(|error| {
            let why = match error.kind() {
                io::ErrorKind::TimedOut => "i/o timeout".to_owned(),
                _ => os_error_message(&error),
            };
            let host = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
            ConnectError::dial(error.kind(), format!("dial tcp {host}:{port}: {why}"))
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

    /// Connects to the address that answers first. As in Go's `net.Dialer` (RFC 6555), the
    /// addresses of the first one's family are tried in order. After 300 ms, those of the other
    /// family are tried at the same time.
    async fn connect_any(&self, addresses: Vec<SocketAddr>, port: u16) -> io::Result<TcpStream> {
        let mut tcp = HttpConnector::new_with_resolver(StaticResolver(addresses));
        tcp.set_connect_timeout(self.connect_timeout);
        tcp.set_local_address(self.local_address);
        tcp.set_nodelay(true);
        tcp.set_keepalive(Some(KEEPALIVE_IDLE));
        tcp.set_keepalive_interval(Some(KEEPALIVE_INTERVAL));
        tcp.set_keepalive_retries(Some(KEEPALIVE_PROBES));
        // `HttpConnector` only accepts URIs. `Resolved` ignores the name in this one.
        let uri = Uri::try_from(format!("http://server:{port}")).map_err(io::Error::other)?;
        match tcp.call(uri).await {
            Ok(stream) => Ok(stream.into_inner()),
            Err(error) => Err(root_io_error(&error)),
        }
    }

    /// Performs the TLS handshake on a connection to this host, which is a name or an address.
    ///
    /// # Errors
    ///
    /// When the connection is lost or the handshake fails. With TLS 1.3, the server can reject this
    /// client's certificate later. A read or write then fails.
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
            let refused = handshake.refused().map(Refused::with_subject);
            let why = refused.unwrap_or_else(|| HandshakeFailure::from_io_error(&error, None).why);
            ConnectError::handshake(
                &handshake,
                &error,
                format!("authentication handshake failed: {why}"),
            )
        })?;
        if self.revocations.as_ref().is_some_and(|it| it.rejects(secured.server_chain())) {
            let why = "authentication handshake failed: the server's certificate is revoked";
            return Err(io::Error::other(ConnectError::from(why.to_owned())));
        }
        Ok(secured)
    }

    /// Connects to the host of a URI, within the configured time.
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
                let why = os_error_message(&error);
                ConnectError::dial(error.kind(), format!("dial unix {}: {why}", path.display()))
            })?;
            return if is_secure {
                Ok(self.close_on_revocation(self.over(stream, host).await?))
            } else {
                Ok(Box::new(stream))
            };
        }
        let port = uri.port_u16().unwrap_or(if is_secure { HTTPS_PORT } else { HTTP_PORT });
        if let Some((proxy, server)) = self.proxy.proxy_for(host, port).zip(tunnel_uri(host, port))
        {
            let direct = Self { proxy: ProxyRules::default(), ..self.clone() };
            let mut tunnel = Tunnel::new(proxy.uri().clone(), direct);
            if let Some(credentials) = proxy.basic_auth() {
                tunnel = tunnel.with_auth(credentials.clone());
            }
            let stream = tunnel.call(server).await.map_err(|error| {
                let cause = ConnectError::of(&error);
                let message = format!("proxy {}: {cause}", proxy.uri());
                io::Error::other(ConnectError { message, ..cause })
            })?;
            let stream = stream.into_inner();
            return if is_secure {
                Ok(self.close_on_revocation(self.over(stream, host).await?))
            } else {
                Ok(stream)
            };
        }
        if is_secure {
            Ok(self.close_on_revocation(self.connect(host, port).await?))
        } else {
            Ok(Box::new(self.connect_plain(host, port).await?))
        }
    }

    fn close_on_revocation(&self, stream: Secured<impl Stream + 'static>) -> Box<dyn Stream> {
        let Some(revocations) = &self.revocations else { return Box::new(stream) };
        let chain = stream.server_chain().to_vec();
        Box::new(revocations.guard_chain(stream, &chain))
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

/// A resolver for a name whose addresses are known.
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

/// The operating system's error inside another error.
fn root_io_error(error: &(dyn StdError + 'static)) -> io::Error {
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

/// The contents of the files, parsed for handshakes.
struct LoadedClientTls {
    config: ClientConfig,
    /// The rules for certificates of servers, or `None` if every certificate is accepted.
    server_rules: Option<Arc<CertificateRules>>,
}

impl LoadedClientTls {
    fn load(
        identity: ReadIdentity,
        settings: &Settings,
        application_protocols: &[Vec<u8>],
    ) -> Result<Self, Error> {
        let provider = settings.protocol.provider();
        let algorithms = provider.signature_verification_algorithms;
        let rules = || CertificateRules::load(settings, algorithms).map(Arc::new);
        let servers = (!settings.trusts_any_server).then(rules).transpose()?;
        let own = settings.client.as_ref().or(settings.own.as_ref());
        let own = own.map(|pair| identity(pair, &provider)).transpose()?;
        // `configure` replaces this verifier for each handshake, to find out why it refuses a
        // certificate.
        let verifier = ServerVerifier::new(servers.as_ref(), algorithms, &RejectionSlot::default());
        let builder = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(settings.protocol.versions())
            .map_err(|error| Error::Tls(in_words(&error)))?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let mut config = match own {
            Some(own) => builder.with_client_cert_resolver(own),
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols = application_protocols.to_vec();
        // A resumed session would skip the verification of the server's certificate.
        config.resumption = Resumption::disabled();
        Ok(Self { config, server_rules: servers })
    }

    fn configure(&self, slot: &RejectionSlot, host_check: HostCheck) -> ClientConfig {
        let mut config = self.config.clone();
        let algorithms = config.crypto_provider().signature_verification_algorithms;
        let verifier = ServerVerifier::new(self.server_rules.as_ref(), algorithms, slot);
        let verifier = verifier.with_host_check(host_check);
        config.dangerous().set_certificate_verifier(Arc::new(verifier));
        config
    }
}

impl Settings {
    fn client_files(&self) -> Vec<PathBuf> {
        let pair = self.client.as_ref().or(self.own.as_ref());
        let pair = pair.into_iter().flat_map(|pair| [&pair.certificate, &pair.key]);
        pair.chain(&self.trusted).chain(&self.revoked).cloned().collect()
    }
}

#[cfg(test)]
mod tests;
