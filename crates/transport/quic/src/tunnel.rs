//! Tunnels, which carry HTTP requests to a member's QUIC peer port. They serve clients that cannot
//! use the peer protocol, such as a member that has not joined the cluster yet.

use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::task::{Context, Poll};

use quinn::{Connection, RecvStream, SendStream};
use tls::Settings;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::dialer::QuicDialer;
use crate::wire;

/// A bidirectional byte stream between a client and a member. The connection stays open until this
/// is dropped.
pub struct QuicTunnel {
    send: SendStream,
    recv: RecvStream,
    _connection: Connection,
    /// The client's sockets, which must outlive the connection. `None` on the member's side.
    _dialer: Option<QuicDialer>,
}

/// Opens a tunnel to the member at this host and port. Connects from `local_address`, if it is set.
///
/// # Errors
///
/// Fails if the member is unreachable, or if either side does not trust the other's certificate.
pub async fn open_tunnel(
    local_address: Option<IpAddr>,
    settings: &Settings,
    host: &str,
    port: u16,
) -> io::Result<QuicTunnel> {
    let dialer = QuicDialer::new(settings, local_address)?;
    let connection = dialer.connect(host, port).await?;
    let (mut send, recv) = connection.open_bi().await?;
    send.write_all(&[wire::TUNNEL]).await?;
    Ok(QuicTunnel { send, recv, _connection: connection, _dialer: Some(dialer) })
}

impl QuicTunnel {
    pub(crate) fn accepted(connection: Connection, (send, recv): (SendStream, RecvStream)) -> Self {
        Self { send, recv, _connection: connection, _dialer: None }
    }
}

impl AsyncRead for QuicTunnel {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        AsyncRead::poll_read(Pin::new(&mut self.recv), context, buffer)
    }
}

impl AsyncWrite for QuicTunnel {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        AsyncWrite::poll_write(Pin::new(&mut self.send), context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        AsyncWrite::poll_flush(Pin::new(&mut self.send), context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        AsyncWrite::poll_shutdown(Pin::new(&mut self.send), context)
    }
}
