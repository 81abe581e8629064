//! TLS for incoming connections, and the log line for each that is rejected.

use std::net::SocketAddr;

use tls::{Acceptor, Names, Rejected};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;

/// Performs handshakes with clients or peers. Clones share the contents of the TLS files.
#[derive(Clone, Debug)]
pub struct Handshaker {
    /// Performs the handshakes.
    pub acceptor: Acceptor,
    /// The message of the log line for a rejected connection, in etcd's words.
    pub rejection_message: &'static str,
}

impl Handshaker {
    /// Performs the handshake, unless the server stops first. Also returns the common name in the
    /// client's certificate, if the client has presented one.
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
            // A client that never completes its handshake must not delay the stop.
            _ = stop.wait_for(|stop| *stop) => return None,
        };
        let stream = accepted.map_err(|rejected| self.log_rejection(&rejected, from)).ok()?;
        let (_, connection) = stream.get_ref();
        let chain = connection.peer_certificates().unwrap_or_default().to_vec();
        // This cannot fail, because the certificate was parsed when it was verified.
        let name = chain.first().and_then(|it| Names::of(it).ok()).map(|names| names.common_name);
        Some((self.acceptor.revocations().guard_chain(stream, &chain), name))
    }

    /// Logs a rejected connection. The level is `debug` if the client sent nothing, because
    /// monitors that only check whether the port is open do that.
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
