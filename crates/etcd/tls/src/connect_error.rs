//! The error type for failed outgoing connections.

use std::error::Error;
use std::{io, iter};

use rustls::{AlertDescription, ClientConfig};

use crate::{Handshake, innermost};

/// The step at which a [`Connector`](crate::Connector) failed.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum ConnectErrorKind {
    /// No server accepted the connection in time.
    Dial(io::ErrorKind),
    /// The server supports none of the offered ALPN protocols.
    NoApplicationProtocol,
    /// No trusted CA has signed the server's certificate.
    UnknownCa,
    /// Any other failure, such as another handshake error or a broken connection.
    Other,
}

/// A failed connection or request. Its message matches Go's, because operators search their logs
/// for it.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
#[non_exhaustive]
pub struct ConnectError {
    /// The step that failed.
    pub kind: ConnectErrorKind,
    /// A human-readable reason.
    pub message: String,
}

impl ConnectError {
    /// Extracts the `ConnectError` from the source chain of `error`. If there is none, returns the
    /// innermost error's message with [`ConnectErrorKind::Other`].
    #[must_use]
    pub fn of(error: &(dyn Error + 'static)) -> Self {
        let connect_error = iter::successors(Some(error), |&error| error.source())
            .find_map(|error| error.downcast_ref::<io::Error>()?.get_ref()?.downcast_ref::<Self>());
        connect_error.cloned().unwrap_or_else(|| innermost(error).into())
    }

    /// Returns whether the connection was refused, which means that nothing listens at the address.
    #[must_use]
    pub fn is_refused(&self) -> bool {
        self.kind == ConnectErrorKind::Dial(io::ErrorKind::ConnectionRefused)
    }

    /// Creates the error for a failure to connect, wrapped in an `io::Error`.
    pub(crate) fn dial(kind: io::ErrorKind, message: String) -> io::Error {
        io::Error::new(kind, Self { kind: ConnectErrorKind::Dial(kind), message })
    }

    /// Creates the error for a failed TLS handshake, wrapped in an `io::Error`.
    pub(crate) fn handshake(
        handshake: &Handshake<ClientConfig>,
        cause: &io::Error,
        message: String,
    ) -> io::Error {
        let kind = match cause.get_ref().and_then(|cause| cause.downcast_ref()) {
            Some(rustls::Error::AlertReceived(AlertDescription::NoApplicationProtocol)) => {
                ConnectErrorKind::NoApplicationProtocol
            }
            _ if handshake.has_unknown_ca() => ConnectErrorKind::UnknownCa,
            _ => ConnectErrorKind::Other,
        };
        io::Error::new(cause.kind(), Self { kind, message })
    }
}

impl From<String> for ConnectError {
    fn from(message: String) -> Self {
        Self { kind: ConnectErrorKind::Other, message }
    }
}
