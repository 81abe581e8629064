//! Listeners: on a TCP address, on a Unix socket, or inside the connections of a transport.
//!
//! This module chooses addresses in the same way as Go's `net.Listen`, so that each URL reaches the
//! same clients as with etcd. If a name has an IPv4 address, that one is used. A wildcard address
//! accepts IPv4 and IPv6.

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

/// The most connections that wait to be accepted. As in Go, the kernel's limit applies
/// (`somaxconn`, by default 4,096). If there is no room, the client retries after a second.
const BACKLOG: u32 = 65_535;

/// When the kernel sends keep-alive probes on an idle TCP connection. It notices a client that has
/// vanished after a minute. The first probe is sent after 30 seconds, as in etcd. While data waits
/// for an acknowledgement, the kernel sends no probes, and closes the connection after about 15
/// minutes. The same is true for etcd.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(30);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
const KEEPALIVE_PROBES: u32 = 6;

/// The first byte of a TLS connection: the content type `handshake` (RFC 8446, §5.1). No HTTP
/// request begins with it.
const TLS_HANDSHAKE: u8 = 22;

/// Whether other processes may listen on the same ports at the same time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PortSharing {
    /// A port that another process uses is refused.
    #[default]
    Exclusive,
    /// Processes that all ask for this can share a port (`SO_REUSEPORT`). The kernel assigns each
    /// connection to one of them. So a process can start before its predecessor has ended.
    Shared,
}

/// Which connections of an address use TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TlsMode {
    Never,
    Always,
    /// Each client decides, because there are URLs with both kinds of schemes.
    Optional,
}

impl TlsMode {
    fn of(url: &Url) -> Self {
        if url.is_secure() { Self::Always } else { Self::Never }
    }
}

/// A bound address that does not listen yet.
#[derive(Debug)]
pub(crate) struct BoundAddress {
    /// Network and address, for error messages.
    address: String,
    kind: BoundSocket,
    encryption: TlsMode,
}

#[derive(Debug)]
enum BoundSocket {
    Tcp(TcpSocket),
    Unix(UnixSocket, SocketFile),
    /// One socket, or one for each address family.
    Udp(Vec<UdpSocket>),
}

/// Why an address cannot be bound or listened on.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("listen {address}: bind: {error}")]
pub struct BindError {
    /// The kind of network, and then the host and port or the path.
    pub address: String,
    /// The error of the operating system.
    pub error: String,
}

/// A bidirectional stream of bytes inside a connection of a transport.
pub trait Tunnel: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin> Tunnel for T {}

/// Incoming HTTP connections inside the connections of a transport.
pub type IncomingTunnels = Pin<Box<dyn futures_util::Stream<Item = Box<dyn Tunnel>> + Send>>;

/// An address that accepts connections.
pub(crate) enum AnyListener {
    Tcp(TcpListener),
    Unix {
        listener: UnixListener,
        /// Removes the socket's file when the listener is dropped.
        _file: SocketFile,
    },
    /// HTTP connections inside a transport's own connections.
    Tunnels(Mutex<IncomingTunnels>),
}

/// The file of a Unix socket. It is removed when this is dropped.
#[derive(Debug)]
pub(crate) struct SocketFile(PathBuf);

/// A connection.
pub(crate) enum ClientStream {
    Tcp(TcpStream),
    Unix(UnixStream),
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
            Ok(kind) => Ok(Self { address, kind, encryption: TlsMode::of(url) }),
            Err(error) => Err(BindError { address, error: go::os_error_message(&error) }),
        }
    }

    /// Also serves this URL, if it has the address of this socket. As in etcd, the addresses are
    /// compared as texts.
    pub(crate) fn try_add_url(&mut self, url: &Url) -> bool {
        let is_same = self.address == address(url);
        if is_same && self.encryption != TlsMode::of(url) {
            self.encryption = TlsMode::Optional;
        }
        is_same
    }

    /// Returns the sockets if they are UDP sockets, or else this value.
    pub(crate) fn into_udp(self) -> Result<Vec<UdpSocket>, Self> {
        match self {
            Self { kind: BoundSocket::Udp(sockets), .. } => Ok(sockets),
            other => Err(other),
        }
    }

    /// Starts to listen. Returns the listener, and which of its connections use TLS.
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
        let Self { address, encryption, .. } = self;
        match listener {
            Ok(listener) => Ok((listener, encryption)),
            Err(error) => Err(BindError { address, error: go::os_error_message(&error) }),
        }
    }
}

/// The network and the address of a URL, in Go's words.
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
    /// Chooses among the addresses of a host, as Go does. IPv4 comes first, because clients try it
    /// first, or try only IPv4.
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

/// Whether an error means that IPv6 is missing in the kernel or disabled on this machine.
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
        // The system's default may be a socket for IPv6 only.
        sockopt::set_ipv6_v6only(&socket, false)?;
    }
    // Without this, connections of an earlier run of the member block the address for a minute. Go
    // always sets it too.
    socket.set_reuseaddr(true)?;
    socket.set_reuseport(ports == PortSharing::Shared)?;
    socket.bind(address)?;
    Ok(socket)
}

/// Binds a socket for each address family. A socket for both would report the IPv4 addresses of
/// peers as IPv6 addresses, which are not in their certificates.
async fn bind_udp(url: &Url, ports: PortSharing) -> io::Result<Vec<UdpSocket>> {
    let port = match BindTarget::resolve(url).await? {
        BindTarget::One(address) => return Ok(vec![bind_udp_at(address, ports)?]),
        BindTarget::Any { port } => port,
    };
    let ipv4 = bind_udp_at((Ipv4Addr::UNSPECIFIED, port).into(), ports)?;
    // For port 0 the system has chosen a port, and both families must have the same one.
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

/// A socket that programs started by this process do not inherit.
#[cfg(not(target_vendor = "apple"))]
fn udp_socket(family: AddressFamily) -> rustix::io::Result<OwnedFd> {
    rustix::net::socket_with(family, SocketType::DGRAM, rustix::net::SocketFlags::CLOEXEC, None)
}

/// macOS has no flag for that in the call that creates a socket.
#[cfg(target_vendor = "apple")]
fn udp_socket(family: AddressFamily) -> rustix::io::Result<OwnedFd> {
    let socket = rustix::net::socket(family, SocketType::DGRAM, None)?;
    rustix::io::fcntl_setfd(&socket, rustix::io::FdFlags::CLOEXEC)?;
    Ok(socket)
}

/// Binds a Unix socket. Replaces the socket of a program that was killed, but never a socket that
/// is in use or another kind of file. (etcd replaces any file.)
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
    /// The next connection, and the client's address if it came over TCP.
    pub(crate) async fn accept(&self) -> io::Result<(ClientStream, Option<SocketAddr>)> {
        match self {
            Self::Tcp(listener) => {
                let (stream, from) = listener.accept().await?;
                // The connection works without them.
                if let Err(error) = set_options(&stream) {
                    tracing::debug!("error" = %error, "failed to set the options of a connection");
                }
                // A socket for both families reports an IPv4 client with an IPv6 address.
                let from = SocketAddr::new(from.ip().to_canonical(), from.port());
                Ok((ClientStream::Tcp(stream), Some(from)))
            }
            Self::Unix { listener, .. } => {
                let (stream, _) = listener.accept().await?;
                Ok((ClientStream::Unix(stream), None))
            }
            Self::Tunnels(incoming) => match incoming.lock().await.next().await {
                Some(tunnel) => Ok((ClientStream::Tunnel(tunnel), None)),
                // The transport has ended, so the member is about to stop this listener.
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
    // Without this, answers would wait for acknowledgements of earlier ones.
    stream.set_nodelay(true)?;
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, KEEPALIVE_IDLE)?;
    sockopt::set_tcp_keepintvl(stream, KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_keepcnt(stream, KEEPALIVE_PROBES)?;
    Ok(())
}

impl ClientStream {
    /// Waits for the client's first byte and leaves it in the socket. Returns whether it begins a
    /// TLS handshake.
    pub(crate) async fn begins_with_tls(&self) -> bool {
        let mut first = [0];
        let peeked = match self {
            Self::Tcp(stream) => stream.peek(&mut first).await,
            Self::Unix(stream) => {
                let peek = || Ok(recv(stream, &mut first, RecvFlags::PEEK)?.1);
                stream.async_io(Interest::READABLE, peek).await
            }
            // Only listeners for URLs accept both kinds of connections.
            Self::Tunnel(_) => return false,
        };
        // If there is no first byte, the next read has the same result.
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

/// Does the same for each kind of stream.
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
