//! The subject and the subject alternative names (SANs) of a certificate.

use std::net::IpAddr;

use rustls::pki_types::CertificateDer;

use crate::x509::{Certificate, InvalidCertificate};

/// The names in a certificate: its subject, and its DNS and IP SANs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Names {
    /// The subject in text form, such as `CN=client,O=example`.
    pub subject: String,
    /// The subject's common name, which may be empty. etcd uses it as the user name.
    pub common_name: String,
    /// The DNS SANs, which may be wildcards.
    pub hosts: Vec<String>,
    /// The IP SANs.
    pub addresses: Vec<IpAddr>,
}

impl Names {
    /// Parses a certificate, and returns its names.
    ///
    /// # Errors
    ///
    /// Returns an error with Go's message if the certificate is malformed.
    pub fn of(certificate: &CertificateDer<'_>) -> Result<Self, InvalidCertificate> {
        Ok(Self::from(&Certificate::parse(certificate)?))
    }
}

impl From<&Certificate> for Names {
    fn from(certificate: &Certificate) -> Self {
        Self {
            subject: certificate.display_name(),
            common_name: certificate.common_name().to_owned(),
            hosts: certificate.hosts().to_vec(),
            addresses: certificate.addresses().to_vec(),
        }
    }
}
