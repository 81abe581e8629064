//! A connector that reports success only after the server has responded to the HTTP/2 preface.
//!
//! With TLS 1.3, a server rejects a client certificate only after the client has finished its side
//! of the handshake. `hyper` sends requests immediately, so it cannot distinguish that rejection
//! from a connection that broke after the server executed a write. This module first exchanges
//! empty SETTINGS frames. A rejection then surfaces as a connect error: no request was sent, so any
//! call can be retried.

use std::io::{self, ErrorKind, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf, Bytes};
use hyper_util::rt::TokioIo;
use tls::{Connector, Stream};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::time::timeout;
use tonic::transport::Uri;
use tower_service::Service;

/// The client connection preface (RFC 9113, section 3.4).
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The size of a frame header: a three-byte length, a type, flags and a stream ID.
const FRAME_HEADER_BYTES: usize = 9;
const SETTINGS: u8 = 4;
const EMPTY_SETTINGS: [u8; FRAME_HEADER_BYTES] = [0, 0, 0, SETTINGS, 0, 0, 0, 0, 0];
const SETTINGS_ACK: [u8; FRAME_HEADER_BYTES] = [0, 0, 0, SETTINGS, 1, 0, 0, 0, 0];

/// The maximum size of the frames that precede the SETTINGS acknowledgement. Servers send fewer
/// than a hundred bytes.
const EARLY_BYTES_MAX: usize = 16 << 10;

/// Counts the open connections to one member, and the reads on them.
#[derive(Debug, Default)]
pub(crate) struct SocketCounters {
    open: AtomicUsize,
    reads: AtomicUsize,
}

impl SocketCounters {
    pub(crate) fn is_any_open(&self) -> bool {
        self.open.load(Ordering::Relaxed) > 0
    }

    /// Returns a counter that changes whenever bytes arrive.
    pub(crate) fn reads(&self) -> usize {
        self.reads.load(Ordering::Relaxed)
    }
}

/// Opens a connection, and waits for the server to acknowledge the client's SETTINGS frame.
#[derive(Clone)]
pub(crate) struct PrefaceConnector {
    pub(crate) connector: Connector,
    /// How long to wait for the acknowledgement.
    pub(crate) timeout: Duration,
    pub(crate) sockets: Arc<SocketCounters>,
}

impl Service<Uri> for PrefaceConnector {
    type Response = TokioIo<ConfirmedStream>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.connector.poll_ready(context)
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let connecting = self.connector.call(uri);
        let ack_timeout = self.timeout;
        let sockets = Arc::clone(&self.sockets);
        Box::pin(async move {
            let mut stream = connecting.await?.into_inner();
            let result = timeout(ack_timeout, exchange_settings(&mut stream)).await;
            match result.unwrap_or_else(|_| Err(ErrorKind::TimedOut.into())) {
                Ok(early_frames) => {
                    sockets.open.fetch_add(1, Ordering::Relaxed);
                    Ok(TokioIo::new(ConfirmedStream {
                        stream,
                        early_frames,
                        bytes_to_skip: PREFACE.len(),
                        sockets,
                    }))
                }
                Err(error) => {
                    let reason = match error.kind() {
                        ErrorKind::TimedOut => "i/o timeout".to_owned(),
                        ErrorKind::UnexpectedEof => "EOF".to_owned(),
                        _ => error.to_string(),
                    };
                    let reason = format!("error reading server preface: {reason}");
                    Err(io::Error::new(error.kind(), reason))
                }
            }
        })
    }
}

/// Sends the preface and an empty SETTINGS frame. Returns the frames that the server sent before
/// its acknowledgement.
async fn exchange_settings(stream: &mut Box<dyn Stream>) -> io::Result<Bytes> {
    let write_result = stream.write_all(&[PREFACE, &EMPTY_SETTINGS].concat()).await;
    // Defer a write error: if the server has closed the connection, the read error gives the real
    // reason.
    let write_result = write_result.and(stream.flush().await);
    let mut early_frames = Vec::new();
    loop {
        let mut header = [0; FRAME_HEADER_BYTES];
        stream.read_exact(&mut header).await?;
        if header == SETTINGS_ACK {
            return write_result.map(|()| early_frames.into());
        }
        let length = u32::from_be_bytes([0, header[0], header[1], header[2]]) as usize;
        let start = early_frames.len() + FRAME_HEADER_BYTES;
        if start + length > EARLY_BYTES_MAX {
            return Err(io::Error::other("the server does not answer in HTTP/2"));
        }
        early_frames.extend(header);
        early_frames.resize(start + length, 0);
        stream.read_exact(&mut early_frames[start..]).await?;
    }
}

/// A connection that has completed the SETTINGS exchange. To `hyper`, it looks like a fresh
/// connection.
pub(crate) struct ConfirmedStream {
    stream: Box<dyn Stream>,
    /// The frames received during the exchange. They are replayed to the reader first.
    early_frames: Bytes,
    /// How many more written bytes to discard, because `hyper` sends the preface again.
    bytes_to_skip: usize,
    sockets: Arc<SocketCounters>,
}

impl Drop for ConfirmedStream {
    fn drop(&mut self) {
        self.sockets.open.fetch_sub(1, Ordering::Relaxed);
    }
}

impl AsyncRead for ConfirmedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.early_frames.is_empty() {
            let read = Pin::new(&mut self.stream).poll_read(context, buffer);
            if read.is_ready() {
                self.sockets.reads.fetch_add(1, Ordering::Relaxed);
            }
            return read;
        }
        let length = self.early_frames.len().min(buffer.remaining());
        buffer.put_slice(&self.early_frames[..length]);
        self.early_frames.advance(length);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for ConfirmedStream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.bytes_to_skip == 0 {
            return Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        }
        let length = self.bytes_to_skip.min(slices.iter().map(|slice| slice.len()).sum());
        self.bytes_to_skip -= length;
        Poll::Ready(Ok(length))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
