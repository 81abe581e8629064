//! Certificates that are revoked while a server runs, without a file.

use std::collections::BTreeSet;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};

use parking_lot::RwLock;
use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::x509::Certificate;

/// The serial numbers of revoked certificates. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Revocations(Arc<Revoked>);

#[derive(Debug, Default)]
struct Revoked {
    /// Counts the changes, so that a connection takes the lock only after one.
    changes: AtomicU64,
    serials: RwLock<BTreeSet<String>>,
}

/// A connection whose reads and writes fail once its client's certificate is revoked.
#[derive(Debug)]
pub struct Revocable<S> {
    stream: S,
    serial: Option<String>,
    revocations: Revocations,
    /// The number of changes after which the certificate was last found valid.
    checked: u64,
}

impl Revocations {
    /// Replaces the serial numbers. They are in lower-case hexadecimal, without leading zero bytes.
    pub fn set(&self, serials: BTreeSet<String>) {
        *self.0.serials.write() = serials;
        self.0.changes.fetch_add(1, Ordering::Release);
    }

    /// Watches over a connection whose client has presented this certificate.
    pub fn guard<S>(&self, stream: S, shown: Option<&CertificateDer<'_>>) -> Revocable<S> {
        let serial = shown.and_then(|der| Some(hex(Certificate::read(der).ok()?.serial())));
        Revocable { stream, serial, revocations: self.clone(), checked: 0 }
    }

    pub(crate) fn contains(&self, serial: &str) -> bool {
        self.0.serials.read().contains(serial)
    }
}

pub(crate) fn hex(serial: &[u8]) -> String {
    serial.iter().map(|byte| format!("{byte:02x}")).collect()
}

impl<S: Unpin> Revocable<S> {
    fn unless_revoked(self: Pin<&mut Self>) -> io::Result<Pin<&mut S>> {
        let Self { stream, serial, revocations, checked } = self.get_mut();
        let changes = revocations.0.changes.load(Ordering::Acquire);
        if changes != *checked && serial.as_ref().is_some_and(|it| revocations.contains(it)) {
            return Err(io::Error::other("the client's certificate is revoked"));
        }
        *checked = changes;
        Ok(Pin::new(stream))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Revocable<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.unless_revoked()?.poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Revocable<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.unless_revoked()?.poll_write(context, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.unless_revoked()?.poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.unless_revoked()?.poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.unless_revoked()?.poll_shutdown(context)
    }
}
