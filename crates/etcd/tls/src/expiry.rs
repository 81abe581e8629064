//! When certificates expire.

use std::io;
use std::path::Path;
use std::time::{Duration, SystemTime};

use rustls::pki_types::CertificateDer;

use crate::x509::{Certificate, CertificateSyntaxError};
use crate::{Connector, Error, Settings, read};

/// The end of a certificate's validity.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Expiry {
    /// The subject's common name, which may be empty.
    pub common_name: String,
    /// The last time at which the certificate is valid.
    pub not_after: SystemTime,
}

impl Expiry {
    /// The expiries of all certificates in a PEM file.
    ///
    /// # Errors
    ///
    /// When the file cannot be read, or has no valid certificates.
    pub fn of_file(file: &Path) -> Result<Vec<Self>, Error> {
        Self::from_chain(&read::certificates(file)?).map_err(|why| Error::content(file, why))
    }

    /// The expiries of the certificates that a server presents. They are not verified, so expired
    /// ones are among them. The connection is closed after the handshake.
    ///
    /// # Errors
    ///
    /// When the host cannot be reached, or when the handshake fails.
    pub async fn of_server(settings: &Settings, host: &str, port: u16) -> io::Result<Vec<Self>> {
        let settings = Settings { trusts_any_server: true, ..settings.clone() };
        let stream = Connector::new(&settings, &[]).connect(host, port).await?;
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
