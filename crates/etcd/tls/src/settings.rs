//! TLS settings for one kind of connection: those with clients, or those with peers.

use std::fmt;
use std::path::PathBuf;

use go::quote_each;

use crate::Protocol;

/// The TLS settings for one kind of connection, which correspond to etcd's flags. The default has
/// no certificates, and trusts the same authorities as the machine.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Settings {
    /// The certificate that this side presents as a server, and as a client if `client` is `None`.
    pub own: Option<Pair>,
    /// The certificate that this side presents as a client, if it is another one.
    pub client: Option<Pair>,
    /// A file with the certificates of trusted authorities. Without it, the machine's are trusted.
    pub trusted: Option<PathBuf>,
    /// Whether clients must present a certificate. If `trusted` is set, they must in any case.
    pub asks_clients: bool,
    /// A file with a list of revoked certificates, in DER or PEM.
    pub revoked: Option<PathBuf>,
    /// Which names a certificate may have.
    pub allowed: Allowed,
    /// Whether a client's certificate must be valid for the address that the client connects from.
    /// Certificates without hosts and addresses are accepted from every address.
    pub checks_addresses: bool,
    /// The enabled versions and cipher suites.
    pub protocol: Protocol,
    /// Whether this side accepts every server's certificate when it connects as a client.
    pub trusts_any_server: bool,
    /// The name for which a server's certificate must be valid, instead of the server's host. It
    /// does not apply to QUIC.
    pub server_name: Option<String>,
}

/// The files of a certificate and its key, in PEM.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pair {
    /// The file with the certificate, followed by the intermediate certificates.
    pub certificate: PathBuf,
    /// The file with the key of the first certificate.
    pub key: PathBuf,
}

/// Which valid certificates are accepted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Allowed {
    /// All of them.
    #[default]
    All,
    /// Certificates whose subject has one of these common names.
    CommonNames(Vec<String>),
    /// Certificates that are valid for one of these hosts or addresses.
    HostNames(Vec<String>),
}

/// Why settings are invalid. The texts are etcd's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadSettings {
    /// Both common names and hosts are given.
    #[error(
        "AllowedCNs and AllowedHostnames are mutually exclusive (cns={}, hostnames={})",
        quote_each(.common_names), quote_each(.host_names)
    )]
    Allowed {
        /// The common names.
        common_names: Vec<String>,
        /// The hosts.
        host_names: Vec<String>,
    },
    /// For clients, a certificate is given without a key, or a key without a certificate.
    #[error(
        "ClientKeyFile and ClientCertFile must both be present or both absent: key: {key}, cert: \
         {certificate}]"
    )]
    HalfAClientPair {
        /// The path of the key, or an empty string.
        key: String,
        /// The path of the certificate, or an empty string.
        certificate: String,
    },
    /// A certificate is given without a key, or a key without a certificate.
    #[error("KeyFile and CertFile must both be present[key: {key}, cert: {certificate}]")]
    HalfAPair {
        /// The path of the key, or an empty string.
        key: String,
        /// The path of the certificate, or an empty string.
        certificate: String,
    },
}

impl Pair {
    /// A pair of files, or `None` if both paths are empty.
    ///
    /// # Errors
    ///
    /// When only one path is empty.
    pub fn of(certificate: &str, key: &str) -> Result<Option<Self>, BadSettings> {
        match (certificate, key) {
            ("", "") => Ok(None),
            ("", _) | (_, "") => {
                let (key, certificate) = (key.to_owned(), certificate.to_owned());
                Err(BadSettings::HalfAPair { key, certificate })
            }
            _ => Ok(Some(Self { certificate: certificate.into(), key: key.into() })),
        }
    }

    /// A pair of files for clients, or `None` if both paths are empty.
    ///
    /// # Errors
    ///
    /// When only one path is empty.
    pub fn of_client(certificate: &str, key: &str) -> Result<Option<Self>, BadSettings> {
        Self::of(certificate, key).map_err(|_| BadSettings::HalfAClientPair {
            key: key.to_owned(),
            certificate: certificate.to_owned(),
        })
    }
}

impl Allowed {
    /// The certificates that two lists of names allow. If both lists are empty, all are allowed.
    ///
    /// # Errors
    ///
    /// When both lists have names.
    pub fn of(common_names: Vec<String>, host_names: Vec<String>) -> Result<Self, BadSettings> {
        match (common_names.is_empty(), host_names.is_empty()) {
            (true, true) => Ok(Self::All),
            (false, true) => Ok(Self::CommonNames(common_names)),
            (true, false) => Ok(Self::HostNames(host_names)),
            (false, false) => Err(BadSettings::Allowed { common_names, host_names }),
        }
    }
}

impl Settings {
    /// Whether clients must present a certificate.
    pub(crate) fn requires_client_certs(&self) -> bool {
        self.asks_clients || self.trusted.is_some()
    }
}

impl fmt::Display for Settings {
    /// Writes the settings as etcd logs them.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let display = |file: Option<&PathBuf>| {
            file.map_or_else(String::new, |file| file.display().to_string())
        };
        let (own, client) = (self.own.as_ref(), self.client.as_ref());
        write!(
            f,
            "cert = {}, key = {}, client-cert={}, client-key={}, trusted-ca = {}, \
             client-cert-auth = {}, crl-file = {}",
            display(own.map(|pair| &pair.certificate)),
            display(own.map(|pair| &pair.key)),
            display(client.map(|pair| &pair.certificate)),
            display(client.map(|pair| &pair.key)),
            display(self.trusted.as_ref()),
            self.asks_clients,
            display(self.revoked.as_ref())
        )
    }
}
