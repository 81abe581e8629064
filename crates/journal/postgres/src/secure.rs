//! Adapts etcdd's TLS connector to `tokio-postgres`, with channel binding.

use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::task::{Context, Poll};

use aws_lc_rs::digest::{self, SHA256, SHA384, SHA512};
use tls::{Connector, Names, Secured};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_postgres::tls::{ChannelBinding, TlsConnect, TlsStream};
use x509_cert::Certificate;
use x509_cert::der::Decode;

use crate::socket::PostgresSocket;

/// Performs the handshake with one host, after the server has agreed to TLS.
pub(crate) struct PostgresTlsConnector<'a> {
    pub(crate) connector: &'a Connector,
    pub(crate) host: &'a str,
    pub(crate) verifies_hostname: bool,
}

/// A TLS connection to the server.
pub(crate) struct PostgresTlsStream(Secured<PostgresSocket>);

impl<'a> TlsConnect<PostgresSocket> for PostgresTlsConnector<'a> {
    type Stream = PostgresTlsStream;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<PostgresTlsStream>> + 'a>>;

    fn connect(self, stream: PostgresSocket) -> Self::Future {
        Box::pin(async move {
            let tls_stream = self.connector.over(stream, self.host).await?;
            let certificate =
                tls_stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
            let names = certificate.and_then(|certificate| Names::of(certificate).ok());
            if self.verifies_hostname && !names.is_some_and(|names| is_valid_for(&names, self.host))
            {
                let message = format!("the server's certificate is not valid for {}", self.host);
                return Err(io::Error::new(io::ErrorKind::InvalidData, message));
            }
            Ok(PostgresTlsStream(tls_stream))
        })
    }
}

impl TlsStream for PostgresTlsStream {
    fn channel_binding(&self) -> ChannelBinding {
        let (_, connection) = self.0.get_ref();
        let certificate = connection.peer_certificates().and_then(|chain| chain.first());
        match certificate.and_then(|certificate| server_end_point_hash(certificate)) {
            Some(hash) => ChannelBinding::tls_server_end_point(hash),
            None => ChannelBinding::none(),
        }
    }
}

impl AsyncRead for PostgresTlsStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, bytes)
    }
}

impl AsyncWrite for PostgresTlsStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}

/// Returns whether a certificate's names match the host. As in libpq, the common name is used only
/// if there is no SAN of the host's type (DNS name or IP address).
fn is_valid_for(names: &Names, host: &str) -> bool {
    let matches = |pattern: &String| match pattern.strip_prefix("*.") {
        Some(parent) => {
            host.split_once('.').is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(parent))
        }
        None => pattern.eq_ignore_ascii_case(host),
    };
    let address = host.parse::<IpAddr>().ok();
    let has_san_of_same_type =
        if address.is_some() { !names.addresses.is_empty() } else { !names.hosts.is_empty() };
    address.is_some_and(|address| names.addresses.contains(&address))
        || names.hosts.iter().any(matches)
        || !has_san_of_same_type && matches(&names.common_name)
}

/// Hashes a certificate for channel binding, with the hash function of its signature algorithm (RFC
/// 5929, section 4.1). Returns `None` unless the signature is RSA or ECDSA with SHA-2.
fn server_end_point_hash(der: &[u8]) -> Option<Vec<u8>> {
    tls::has_valid_lengths(der).then_some(())?;
    let signature = Certificate::from_der(der).ok()?.signature_algorithm().oid.to_string();
    let algorithm = match signature.as_str() {
        "1.2.840.113549.1.1.11" | "1.2.840.10045.4.3.2" => &SHA256,
        "1.2.840.113549.1.1.12" | "1.2.840.10045.4.3.3" => &SHA384,
        "1.2.840.113549.1.1.13" | "1.2.840.10045.4.3.4" => &SHA512,
        _ => return None,
    };
    Some(digest::digest(algorithm, der).as_ref().to_vec())
}

#[cfg(test)]
mod tests {
    use super::{Names, is_valid_for};

    #[test]
    fn the_common_name_is_used_only_without_sans() {
        let mut names = Names { common_name: "db.test".to_owned(), ..Names::default() };
        assert!(is_valid_for(&names, "DB.test") && !is_valid_for(&names, "other.test"));
        names.hosts.push("*.db.test".to_owned());
        let hosts = ["db.test", "a.db.test", "a.b.db.test", "127.0.0.1"];
        assert_eq!(hosts.map(|host| is_valid_for(&names, host)), [false, true, false, false]);
    }
}
