//! A client-side TLS stream whose errors are worded like Go's.

use std::io::{self, IoSlice};
use std::ops::{Deref, DerefMut};
use std::pin::Pin;
use std::task::{Context, Poll};

use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::client::TlsStream;

use crate::describe_error;

/// A client-side TLS stream. Its read and write errors use the messages of Go's `crypto/tls`.
///
/// This matters with TLS 1.3, where the client completes its handshake before the server verifies
/// the client's certificate. The server's alert then surfaces as an error in a later read or write.
#[derive(Debug)]
pub struct Secured<S>(pub(crate) TlsStream<S>);

impl<S> Secured<S> {
    /// Returns the certificate chain that the server presented.
    pub(crate) fn server_chain(&self) -> &[CertificateDer<'static>] {
        self.0.get_ref().1.peer_certificates().unwrap_or_default()
    }
}

impl<S> Deref for Secured<S> {
    type Target = TlsStream<S>;

    fn deref(&self) -> &TlsStream<S> {
        &self.0
    }
}

impl<S> DerefMut for Secured<S> {
    fn deref_mut(&mut self) -> &mut TlsStream<S> {
        &mut self.0
    }
}

impl<S> From<Secured<S>> for TlsStream<S> {
    fn from(secured: Secured<S>) -> Self {
        secured.0
    }
}

/// Replaces the message of a `rustls` error with Go's. Other results pass through.
fn with_go_message<T>(result: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
    result.map_err(|error| {
        let tls_error = error.get_ref().and_then(|error| error.downcast_ref::<rustls::Error>());
        match tls_error.map(describe_error) {
            Some(message) => io::Error::new(error.kind(), message),
            None => error,
        }
    })
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Secured<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        with_go_message(Pin::new(&mut self.0).poll_read(context, bytes))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Secured<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        with_go_message(Pin::new(&mut self.0).poll_write(context, bytes))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        with_go_message(Pin::new(&mut self.0).poll_write_vectored(context, slices))
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        with_go_message(Pin::new(&mut self.0).poll_flush(context))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        with_go_message(Pin::new(&mut self.0).poll_shutdown(context))
    }
}
