//! Reads the expiry times of the certificates in a file or on a server.

use std::io;
use std::path::Path;
use std::time::{Duration, SystemTime};

use rustls::pki_types::CertificateDer;

use crate::x509::{Certificate, CertificateSyntaxError};
use crate::{Connector, Error, Settings, read};

/// A certificate's common name and expiry time.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Expiry {
    /// The subject's common name, which may be empty.
    pub common_name: String,
    /// The last time at which the certificate is valid.
    pub not_after: SystemTime,
}

impl Expiry {
    /// Returns the expiry of each certificate in a PEM file.
    ///
    /// # Errors
    ///
    /// Returns an error if the file cannot be read, or does not contain valid certificates.
    pub fn of_file(file: &Path) -> Result<Vec<Self>, Error> {
        Self::from_chain(&read::certificates(file)?).map_err(|error| Error::content(file, error))
    }

    /// Connects to a server, and returns the expiry of each certificate that it presents. The
    /// certificates are not verified, so expired ones are included. The connection is closed after
    /// the handshake.
    ///
    /// # Errors
    ///
    /// Returns an error if the host is unreachable, or if the handshake fails.
    pub async fn of_server(settings: &Settings, host: &str, port: u16) -> io::Result<Vec<Self>> {
        let settings = Settings { trusts_any_server: true, ..settings.clone() };
        let connector = Connector::new(&settings, &[]).with_proxy_of_environment();
        let stream = connector.connect_through_proxy(host, port).await?;
        let (_, connection) = stream.get_ref();
        Self::from_chain(connection.peer_certificates().unwrap_or_default())
            .map_err(io::Error::other)
    }

    fn from_chain(
        certificates: &[CertificateDer<'_>],
    ) -> Result<Vec<Self>, CertificateSyntaxError> {
        certificates.iter().map(|der| Self::from_der(der)).collect()
    }

    fn from_der(der: &[u8]) -> Result<Self, CertificateSyntaxError> {
        let certificate = Certificate::parse(der)?;
        let since_epoch = Duration::from_secs(certificate.not_after().as_secs());
        let common_name = certificate.common_name().to_owned();
        Ok(Self { common_name, not_after: SystemTime::UNIX_EPOCH + since_epoch })
    }
}
