//! Performs the TLS handshake for incoming connections, and logs the connections that are rejected.

use std::net::SocketAddr;

use tls::{Acceptor, Names, Rejected};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;

/// The address and TLS identity of the client on a connection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientInfo {
    /// The client's address, or `None` if it has connected to a Unix socket.
    pub address: Option<SocketAddr>,
    /// The common name in the client's verified certificate, if the client has presented one.
    pub certificate: Option<String>,
    /// Whether the connection uses TLS.
    pub is_secure: bool,
}

/// Performs TLS handshakes with clients or peers. Clones share the loaded certificates and keys.
#[derive(Clone, Debug)]
pub struct Handshaker {
    /// The TLS acceptor.
    pub acceptor: Acceptor,
    /// The message to log for a rejected connection, with etcd's wording.
    pub rejection_message: &'static str,
}

impl Handshaker {
    /// Performs the handshake. Returns the TLS stream, and the common name in the client's
    /// certificate if it presented one. Returns `None` if the handshake fails or the server stops
    /// first.
    pub(crate) async fn accept<S>(
        self,
        stream: S,
        from: Option<SocketAddr>,
        mut stop: watch::Receiver<bool>,
    ) -> Option<(impl AsyncRead + AsyncWrite + Unpin + Send + use<S>, Option<String>)>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send,
    {
        let accepted = tokio::select! {
            accepted = self.acceptor.accept(stream, from.map(|from| from.ip())) => accepted,
            // A client that never completes its handshake must not delay shutdown.
            _ = stop.wait_for(|stop| *stop) => return None,
        };
        let stream = accepted.map_err(|rejected| self.log_rejection(&rejected, from)).ok()?;
        let (_, connection) = stream.get_ref();
        let chain = connection.peer_certificates().unwrap_or_default().to_vec();
        // Parsing cannot fail here, because the certificate was already parsed during verification.
        let name =
            chain.first().and_then(|leaf| Names::of(leaf).ok()).map(|names| names.common_name);
        Some((self.acceptor.revocations().guard(stream, &chain), name))
    }

    /// Logs a rejected connection. If the client sent nothing, as with a TCP health probe, the
    /// level is only `debug`.
    fn log_rejection(&self, rejected: &Rejected, from: Option<SocketAddr>) {
        // Go shows the address of a Unix socket's client as `@`.
        let from = from.map_or_else(|| "@".to_owned(), |from| from.to_string());
        let addresses = rejected
            .names
            .as_ref()
            .map(|names| names.addresses.iter().map(ToString::to_string).collect::<Vec<_>>());
        macro_rules! log_at {
            ($level:ident) => {
                tracing::$level!(
                    "remote-addr" = from,
                    "server-name" = rejected.server_name,
                    "ip-addresses" = addresses.as_ref().map(debug),
                    "dns-names" = rejected.names.as_ref().map(|names| debug(&names.hosts)),
                    "subject" = rejected.names.as_ref().map(|names| display(&names.subject)),
                    "error" = rejected.why,
                    "{}",
                    self.rejection_message
                )
            };
        }
        if rejected.was_silent { log_at!(debug) } else { log_at!(warn) }
    }
}
