//! TLS settings for either client or peer connections.

use std::fmt;
use std::path::PathBuf;

use go::quote_each;

use crate::Protocol;
use crate::close_approval::CloseApproval;

/// The TLS settings for either client or peer connections, which correspond to etcd's flags. The
/// default has no certificates, and uses the system trust store.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Settings {
    /// The certificate that this side presents as a server, and as a client if `client` is `None`.
    pub own: Option<Pair>,
    /// A separate certificate to present when this side connects as a client.
    pub client: Option<Pair>,
    /// The file with the trusted CA certificates. If `None`, the system trust store is used.
    pub trusted: Option<PathBuf>,
    /// Whether clients must present a certificate (`--client-cert-auth`). Setting `trusted` has the
    /// same effect.
    pub asks_clients: bool,
    /// A certificate revocation list (CRL) file, in DER or PEM.
    pub revoked: Option<PathBuf>,
    /// The names that the remote side's certificate may have.
    pub allowed: Allowed,
    /// Whether a client's certificate must be valid for the IP address that the client connects
    /// from. Certificates with neither DNS nor IP SANs are accepted from every address.
    pub checks_addresses: bool,
    /// If set, changed files close open connections only with this approval.
    pub close_approval: Option<CloseApproval>,
    /// The enabled TLS versions and cipher suites.
    pub protocol: Protocol,
    /// Whether to skip the verification of server certificates when connecting as a client.
    pub trusts_any_server: bool,
    /// The name against which a server's certificate is verified, instead of the dialed host. It
    /// does not apply to QUIC.
    pub server_name: Option<String>,
}

/// The paths of a PEM certificate and its private key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pair {
    /// The file with the certificate, followed by the intermediate certificates.
    pub certificate: PathBuf,
    /// The file with the private key of the first certificate.
    pub key: PathBuf,
}

/// An allowlist of names that further restricts which valid certificates are accepted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Allowed {
    /// Every valid certificate.
    #[default]
    All,
    /// Certificates whose subject has one of these common names.
    CommonNames(Vec<String>),
    /// Certificates that are valid for one of these DNS names or IP addresses.
    HostNames(Vec<String>),
}

/// Why the TLS settings are invalid. The messages match etcd's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadSettings {
    /// Both allowed common names and allowed host names are set.
    #[error(
        "AllowedCNs and AllowedHostnames are mutually exclusive (cns={}, hostnames={})",
        quote_each(.common_names), quote_each(.host_names)
    )]
    Allowed {
        /// The allowed common names.
        common_names: Vec<String>,
        /// The allowed host names.
        host_names: Vec<String>,
    },
    /// Only one of the client certificate and the client key is set.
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
    /// Only one of the certificate and the key is set.
    #[error("KeyFile and CertFile must both be present[key: {key}, cert: {certificate}]")]
    HalfAPair {
        /// The path of the key, or an empty string.
        key: String,
        /// The path of the certificate, or an empty string.
        certificate: String,
    },
}

impl Pair {
    /// Creates a pair from two paths. Returns `None` if both are empty.
    ///
    /// # Errors
    ///
    /// Returns an error if exactly one path is empty.
    pub fn of(certificate: &str, key: &str) -> Result<Option<Self>, BadSettings> {
        match (certificate, key) {
            ("", "") => Ok(None),
            ("", _) | (_, "") => {
                let key = key.to_owned();
                let certificate = certificate.to_owned();
                Err(BadSettings::HalfAPair { key, certificate })
            }
            _ => Ok(Some(Self { certificate: certificate.into(), key: key.into() })),
        }
    }

    /// Like [`of`](Self::of), but with the error for a client certificate.
    ///
    /// # Errors
    ///
    /// Returns an error if exactly one path is empty.
    pub fn of_client(certificate: &str, key: &str) -> Result<Option<Self>, BadSettings> {
        Self::of(certificate, key).map_err(|_| BadSettings::HalfAClientPair {
            key: key.to_owned(),
            certificate: certificate.to_owned(),
        })
    }
}

impl Allowed {
    /// Creates the allowlist from one of the two lists. If both are empty, every name is allowed.
    ///
    /// # Errors
    ///
    /// Returns an error if both lists are non-empty.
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
    /// Returns whether clients must present a certificate.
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
        let own = self.own.as_ref();
        let client = self.client.as_ref();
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
