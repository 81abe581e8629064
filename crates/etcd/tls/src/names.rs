//! The names in a certificate.

use std::net::IpAddr;

use rustls::pki_types::CertificateDer;

use crate::x509::Certificate;

/// The names in a certificate: its subject, and the hosts and addresses that it is valid for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Names {
    /// The subject in text form, such as `CN=client,O=example`.
    pub subject: String,
    /// The subject's common name, which may be empty. etcd uses it as the name of a user.
    pub common_name: String,
    /// The hosts that the certificate is valid for. Some may begin with `*`.
    pub hosts: Vec<String>,
    /// The addresses that the certificate is valid for.
    pub addresses: Vec<IpAddr>,
}

impl Names {
    /// Reads a certificate.
    ///
    /// # Errors
    ///
    /// When the certificate is malformed. The error is in Go's words.
    pub fn of(certificate: &CertificateDer<'_>) -> Result<Self, String> {
        Ok(Self::from(&Certificate::parse(certificate).map_err(|error| error.to_string())?))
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
