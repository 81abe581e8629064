//! A TCP or Unix socket connection to PostgreSQL. It counts its reads, so that the login timeout
//! can distinguish a slow server from a silent one.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};

use tls::{Connector, Stream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::UnixStream;

use crate::url::PostgresHost;

pub(crate) struct PostgresSocket {
    stream: Box<dyn Stream>,
    read_count: Arc<AtomicU64>,
}

impl PostgresSocket {
    /// Connects without TLS. Each completed read increments `read_count`.
    pub(crate) async fn connect(
        connector: &Connector,
        host: &PostgresHost,
        read_count: &Arc<AtomicU64>,
    ) -> io::Result<Self> {
        let stream: Box<dyn Stream> = match host.socket_path() {
            Some(path) => Box::new(UnixStream::connect(path).await?),
            None => {
                let address = host.address.as_ref().unwrap_or(&host.name);
                Box::new(connector.connect_plain(address, host.port).await?)
            }
        };
        Ok(Self { stream, read_count: Arc::clone(read_count) })
    }
}

impl AsyncRead for PostgresSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = ready!(Pin::new(&mut self.stream).poll_read(context, bytes));
        self.read_count.fetch_add(1, Ordering::Relaxed);
        Poll::Ready(read)
    }
}

impl AsyncWrite for PostgresSocket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
