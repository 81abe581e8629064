//! Binds and accepts on the three kinds of listeners: TCP, Unix sockets, and tunnels inside the
//! peer transport's connections.
//!
//! Addresses are chosen as Go's `net.Listen` chooses them, so that each URL is reachable by the
//! same clients as with etcd. If a host name has an IPv4 address, that address is used. A wildcard
//! address accepts both IPv4 and IPv6.

use std::collections::BTreeMap;
use std::fs;
use std::future::pending;
use std::io::{self, IoSlice};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::StreamExt;
use rustix::io::Errno;
use rustix::net::{AddressFamily, RecvFlags, SocketType, recv, sockopt};
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::{
    TcpListener, TcpSocket, TcpStream, UnixListener, UnixSocket, UnixStream, lookup_host,
};
use tokio::runtime::Handle;
use tokio::sync::Mutex;
use urls::{Scheme, Url};

/// The listen backlog. The kernel caps it at `somaxconn` (4,096 by default), which gives the same
/// backlog as in Go. If the backlog is full, the client retries after a second.
const BACKLOG: u32 = 65_535;

/// The TCP keep-alive settings, which detect a vanished client after a minute. The first probe is
/// sent after 30 idle seconds, as in etcd. While data is unacknowledged, the kernel sends no
/// probes, and closes the connection after about 15 minutes. The same is true for etcd.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(30);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
const KEEPALIVE_PROBES: u32 = 6;

/// The first byte of a TLS connection: the content type `handshake` (RFC 8446, §5.1). No HTTP
/// request begins with it.
const TLS_HANDSHAKE: u8 = 22;

/// Whether other processes may listen on the same ports at the same time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PortSharing {
    /// Binding fails if another process uses the port.
    #[default]
    Exclusive,
    /// Processes that all choose this can share a port (`SO_REUSEPORT`), and the kernel assigns
    /// each connection to one of them. This lets a process start before its predecessor has exited.
    Shared,
}

/// Whether the connections to an address use TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TlsMode {
    Never,
    Always,
    /// Each client chooses, because the address has both a TLS URL and a plaintext URL.
    Optional,
}

impl TlsMode {
    fn of(url: &Url) -> Self {
        if url.is_secure() { Self::Always } else { Self::Never }
    }
}

/// An address that is bound but not listening yet.
#[derive(Debug)]
pub(crate) struct BoundAddress {
    /// The network and address in Go's format, such as `tcp 127.0.0.1:2379`.
    address: String,
    kind: BoundSocket,
    tls_mode: TlsMode,
}

#[derive(Debug)]
enum BoundSocket {
    Tcp(TcpSocket),
    Unix(UnixSocket, SocketFile),
    /// One socket, or one for each address family.
    Udp(Vec<UdpSocket>),
}

/// The addresses to which the URLs of a server are bound. A key is the network and address of a
/// URL, such as `tcp localhost:0`.
#[derive(Clone, Debug, Default)]
pub struct BoundAddresses(BTreeMap<String, SocketAddr>);

impl BoundAddresses {
    pub(crate) fn new(sockets: &[BoundAddress]) -> Self {
        let bound = sockets.iter().filter_map(|socket| {
            let local = match &socket.kind {
                BoundSocket::Tcp(tcp) => tcp.local_addr(),
                BoundSocket::Udp(udp) => udp.first()?.local_addr(),
                BoundSocket::Unix(..) => return None,
            };
            Some((socket.address.clone(), local.ok()?))
        });
        Self(bound.collect())
    }

    /// Returns the IP address and port of a URL's socket, or else the URL's own address. As in
    /// etcd's log, a host name is resolved, and port 0 is replaced by the one that the OS chose.
    #[must_use]
    pub fn of(&self, url: &Url) -> String {
        self.0.get(&address(url)).map_or_else(|| url.address(), SocketAddr::to_string)
    }
}

/// The error for an address that cannot be bound or listened on.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("listen {address}: bind: {error}")]
pub struct BindError {
    /// The network type, followed by the host and port or by the socket path.
    pub address: String,
    /// The operating system's error message.
    pub error: String,
}

/// A bidirectional byte stream inside a connection of the peer transport. It carries one HTTP
/// connection.
pub trait Tunnel: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin> Tunnel for T {}

/// The incoming HTTP connections that are tunneled through the peer transport.
pub type IncomingTunnels = Pin<Box<dyn futures_util::Stream<Item = Box<dyn Tunnel>> + Send>>;

/// A listener of any kind.
pub(crate) enum AnyListener {
    Tcp(TcpListener),
    Unix {
        listener: UnixListener,
        /// Removes the socket's file when the listener is dropped.
        _file: SocketFile,
    },
    /// HTTP connections that are tunneled through the peer transport.
    Tunnels(Mutex<IncomingTunnels>),
}

/// The file of a Unix socket. It is removed when this is dropped.
#[derive(Debug)]
pub(crate) struct SocketFile(PathBuf);

/// An accepted connection of any kind.
pub(crate) enum ClientStream {
    Tcp(TcpStream),
    Unix(UnixStream),
    /// A stream inside another protocol: the peer transport, or TLS.
    Tunnel(Box<dyn Tunnel>),
}

impl BoundAddress {
    pub(crate) async fn bind(url: &Url, ports: PortSharing) -> Result<Self, BindError> {
        let bound = match url.scheme() {
            Scheme::Http | Scheme::Https => bind_tcp(url, ports).await.map(BoundSocket::Tcp),
            Scheme::Unix | Scheme::Unixs => {
                let bound = bind_unix(Path::new(url.host()));
                bound.map(|(socket, file)| BoundSocket::Unix(socket, file))
            }
            Scheme::Quic => bind_udp(url, ports).await.map(BoundSocket::Udp),
        };
        let address = address(url);
        match bound {
            Ok(kind) => Ok(Self { address, kind, tls_mode: TlsMode::of(url) }),
            Err(error) => Err(BindError { address, error: go::os_error_message(&error) }),
        }
    }

    /// If `url` has the same address as this socket, makes the socket serve it too, and returns
    /// `true`. As in etcd, addresses are compared as strings.
    pub(crate) fn try_add_url(&mut self, url: &Url) -> bool {
        let is_same = self.address == address(url);
        if is_same && self.tls_mode != TlsMode::of(url) {
            self.tls_mode = TlsMode::Optional;
        }
        is_same
    }

    /// Returns the sockets if they are UDP sockets, and otherwise `Err(self)`.
    pub(crate) fn into_udp(self) -> Result<Vec<UdpSocket>, Self> {
        match self {
            Self { kind: BoundSocket::Udp(sockets), .. } => Ok(sockets),
            other => Err(other),
        }
    }

    /// Starts listening. Returns the listener and its TLS mode.
    pub(crate) fn listen(self) -> Result<(AnyListener, TlsMode), BindError> {
        let listener = match self.kind {
            BoundSocket::Tcp(socket) => socket.listen(BACKLOG).map(AnyListener::Tcp),
            BoundSocket::Unix(socket, file) => {
                let listener = socket.listen(BACKLOG);
                listener.map(|listener| AnyListener::Unix { listener, _file: file })
            }
            BoundSocket::Udp(_) => {
                Err(io::Error::other("the transport between members does not use UDP"))
            }
        };
        let Self { address, tls_mode, .. } = self;
        match listener {
            Ok(listener) => Ok((listener, tls_mode)),
            Err(error) => Err(BindError { address, error: go::os_error_message(&error) }),
        }
    }
}

/// Formats the network and address of a URL as Go does.
fn address(url: &Url) -> String {
    let network = match url.scheme() {
        Scheme::Http | Scheme::Https => "tcp",
        Scheme::Unix | Scheme::Unixs => "unix",
        Scheme::Quic => "udp",
    };
    format!("{network} {}", url.address())
}

/// The addresses on which a listener accepts connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BindTarget {
    /// This address only.
    One(SocketAddr),
    /// This port, on every IPv4 and IPv6 address of the machine.
    Any { port: u16 },
}

impl BindTarget {
    /// Chooses one of a host's addresses, as Go does. IPv4 is preferred, because clients try it
    /// first or exclusively.
    fn choose(addresses: &[SocketAddr]) -> Option<Self> {
        let first_ipv4 = addresses.iter().find(|address| address.is_ipv4());
        let address = *first_ipv4.or(addresses.first())?;
        let is_wildcard = address.ip().is_unspecified();
        Some(if is_wildcard { Self::Any { port: address.port() } } else { Self::One(address) })
    }

    async fn resolve(url: &Url) -> io::Result<Self> {
        let addresses: Vec<SocketAddr> = lookup_host((url.host(), url.port())).await?.collect();
        Self::choose(&addresses).ok_or_else(|| io::Error::other("the host has no address"))
    }
}

/// Returns whether an error means that IPv6 is unsupported or disabled on this machine.
fn lacks_ipv6(error: &io::Error) -> bool {
    matches!(
        Errno::from_io_error(error),
        Some(Errno::AFNOSUPPORT | Errno::ADDRNOTAVAIL | Errno::PROTONOSUPPORT)
    )
}

async fn bind_tcp(url: &Url, ports: PortSharing) -> io::Result<TcpSocket> {
    let port = match BindTarget::resolve(url).await? {
        BindTarget::One(address) => return bind_tcp_at(address, ports),
        BindTarget::Any { port } => port,
    };
    match bind_tcp_at((Ipv6Addr::UNSPECIFIED, port).into(), ports) {
        Err(error) if lacks_ipv6(&error) => {
            bind_tcp_at((Ipv4Addr::UNSPECIFIED, port).into(), ports)
        }
        bound => bound,
    }
}

fn bind_tcp_at(address: SocketAddr, ports: PortSharing) -> io::Result<TcpSocket> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    if address.ip() == Ipv6Addr::UNSPECIFIED {
        // The system default may be an IPv6-only socket.
        sockopt::set_ipv6_v6only(&socket, false)?;
    }
    // Without this, TIME_WAIT connections from the member's previous run would block the address
    // for a minute. Go always sets it too.
    socket.set_reuseaddr(true)?;
    socket.set_reuseport(ports == PortSharing::Shared)?;
    socket.bind(address)?;
    Ok(socket)
}

/// Binds one socket per address family. A dual-stack socket would report IPv4 peers with
/// IPv4-mapped IPv6 addresses, which are not in their certificates.
async fn bind_udp(url: &Url, ports: PortSharing) -> io::Result<Vec<UdpSocket>> {
    let port = match BindTarget::resolve(url).await? {
        BindTarget::One(address) => return Ok(vec![bind_udp_at(address, ports)?]),
        BindTarget::Any { port } => port,
    };
    let ipv4 = bind_udp_at((Ipv4Addr::UNSPECIFIED, port).into(), ports)?;
    // For port 0, the OS has now picked a port, and both families must use the same one.
    let port = ipv4.local_addr()?.port();
    match bind_udp_at((Ipv6Addr::UNSPECIFIED, port).into(), ports) {
        Ok(ipv6) => Ok(vec![ipv4, ipv6]),
        Err(error) if lacks_ipv6(&error) => Ok(vec![ipv4]),
        Err(error) => Err(error),
    }
}

fn bind_udp_at(address: SocketAddr, ports: PortSharing) -> io::Result<UdpSocket> {
    let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let socket = udp_socket(family)?;
    if address.is_ipv6() {
        sockopt::set_ipv6_v6only(&socket, true)?;
    }
    sockopt::set_socket_reuseport(&socket, ports == PortSharing::Shared)?;
    rustix::net::bind(&socket, &address)?;
    Ok(socket.into())
}

/// Creates a UDP socket that child processes do not inherit.
fn udp_socket(family: AddressFamily) -> rustix::io::Result<OwnedFd> {
    rustix::net::socket_with(family, SocketType::DGRAM, rustix::net::SocketFlags::CLOEXEC, None)
}

/// Binds a Unix socket. Replaces a stale socket left by a killed process, but never a socket that
/// is in use or any other kind of file. (etcd replaces any file.)
fn bind_unix(path: &Path) -> io::Result<(UnixSocket, SocketFile)> {
    let is_socket = fs::symlink_metadata(path).is_ok_and(|file| file.file_type().is_socket());
    if is_socket && std::os::unix::net::UnixStream::connect(path).is_err() {
        fs::remove_file(path)?;
    }
    let socket = UnixSocket::new_stream()?;
    socket.bind(path)?;
    Ok((socket, SocketFile(path.to_owned())))
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        // The file may have been removed already, for example with its directory.
        drop(fs::remove_file(&self.0));
    }
}

impl AnyListener {
    /// Accepts the next connection. Also returns the client's address for a TCP connection.
    pub(crate) async fn accept(&self) -> io::Result<(ClientStream, Option<SocketAddr>)> {
        match self {
            Self::Tcp(listener) => {
                let (stream, from) = listener.accept().await?;
                // The connection still works if the options cannot be set.
                if let Err(error) = set_options(&stream) {
                    tracing::debug!("error" = %error, "failed to set the options of a connection");
                }
                // A dual-stack socket reports an IPv4 client with an IPv4-mapped IPv6 address.
                let from = SocketAddr::new(from.ip().to_canonical(), from.port());
                Ok((ClientStream::Tcp(stream), Some(from)))
            }
            Self::Unix { listener, .. } => {
                let (stream, _) = listener.accept().await?;
                Ok((ClientStream::Unix(stream), None))
            }
            Self::Tunnels(incoming) => match incoming.lock().await.next().await {
                Some(tunnel) => Ok((ClientStream::Tunnel(tunnel), None)),
                // The transport has shut down, so the member is about to stop this listener too.
                None => pending().await,
            },
        }
    }

    pub(crate) fn tcp_address(&self) -> Option<SocketAddr> {
        match self {
            Self::Tcp(listener) => listener.local_addr().ok(),
            Self::Unix { .. } | Self::Tunnels(_) => None,
        }
    }
}

fn set_options(stream: &TcpStream) -> io::Result<()> {
    // Disable Nagle's algorithm, which would delay responses until earlier ones are acknowledged.
    stream.set_nodelay(true)?;
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, KEEPALIVE_IDLE)?;
    sockopt::set_tcp_keepintvl(stream, KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_keepcnt(stream, KEEPALIVE_PROBES)?;
    Ok(())
}

impl ClientStream {
    /// Peeks at the client's first byte, and returns whether it starts a TLS handshake.
    pub(crate) async fn begins_with_tls(&self) -> bool {
        let mut first = [0];
        let peeked = match self {
            Self::Tcp(stream) => stream.peek(&mut first).await,
            Self::Unix(stream) => {
                let peek = || Ok(recv(stream, &mut first, RecvFlags::PEEK)?.1);
                stream.async_io(Interest::READABLE, peek).await
            }
            // Tunnels never use optional TLS; only listeners for URLs do.
            Self::Tunnel(_) => return false,
        };
        // After an error or EOF, the next read gets the same result and handles it.
        peeked.is_ok() && first == [TLS_HANDSHAKE]
    }

    /// Registers the stream with another runtime, whose tasks can then use it.
    pub(crate) fn move_to(self, runtime: &Handle) -> io::Result<Self> {
        let _context = runtime.enter();
        match self {
            Self::Tcp(stream) => TcpStream::from_std(stream.into_std()?).map(Self::Tcp),
            Self::Unix(stream) => UnixStream::from_std(stream.into_std()?).map(Self::Unix),
            Self::Tunnel(stream) => Ok(Self::Tunnel(stream)),
        }
    }
}

/// Evaluates `$act` on the pinned inner stream, whichever kind it is.
macro_rules! with_stream {
    ($this:expr, $stream:ident => $act:expr) => {
        match $this.get_mut() {
            ClientStream::Tcp(stream) => {
                let $stream = Pin::new(stream);
                $act
            }
            ClientStream::Unix(stream) => {
                let $stream = Pin::new(stream);
                $act
            }
            ClientStream::Tunnel(stream) => {
                let $stream = Pin::new(stream);
                $act
            }
        }
    };
}

impl AsyncRead for ClientStream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        with_stream!(self, stream => stream.poll_read(context, buffer))
    }
}

impl AsyncWrite for ClientStream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        with_stream!(self, stream => stream.poll_write(context, bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        with_stream!(self, stream => stream.poll_write_vectored(context, slices))
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            Self::Tcp(_) | Self::Unix(_) => true,
            Self::Tunnel(stream) => stream.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        with_stream!(self, stream => stream.poll_flush(context))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        with_stream!(self, stream => stream.poll_shutdown(context))
    }
}

#[cfg(test)]
mod tests;
