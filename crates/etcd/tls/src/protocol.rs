//! Selects the TLS versions and cipher suites from etcd's flags.

use std::sync::{Arc, LazyLock};

use rustls::crypto::{CipherSuiteCommon, CryptoProvider, aws_lc_rs};
use rustls::version::{TLS12, TLS13};
use rustls::{SupportedCipherSuite, SupportedProtocolVersion, Tls12CipherSuite};

use crate::p521::P521;
use crate::x509::SmallRsaKeyProvider;

/// The TLS version names that etcd's flags accept.
const VERSION_NAMES: [&str; 2] = ["TLS1.2", "TLS1.3"];

/// The supported cipher suites, by their Go names, which etcd's flags also use.
const SUITES: [(&str, SupportedCipherSuite); 11] = {
    use aws_lc_rs::cipher_suite as suite;
    [
        ("TLS_AES_128_GCM_SHA256", suite::TLS13_AES_128_GCM_SHA256),
        ("TLS_AES_256_GCM_SHA384", suite::TLS13_AES_256_GCM_SHA384),
        ("TLS_CHACHA20_POLY1305_SHA256", suite::TLS13_CHACHA20_POLY1305_SHA256),
        ("TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256", suite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256),
        ("TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384", suite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384),
        (
            "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305",
            suite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
        ),
        (
            "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
            suite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
        ),
        ("TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", suite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256),
        ("TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384", suite::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384),
        (
            "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305",
            suite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
        ),
        (
            "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256",
            suite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
        ),
    ]
};

/// The suites that Go supports and `rustls` does not: those with RC4, 3DES or CBC, and those
/// without forward secrecy.
const GO_ONLY_SUITES: [&str; 16] = [
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
    "TLS_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_RSA_WITH_RC4_128_SHA",
];

/// Copies of the TLS 1.2 suites with the confidentiality limit removed. That limit is the number of
/// records after which `rustls` closes a connection.
///
/// With AES-GCM the limit is 2^24 records, which a busy member sends within hours. TLS 1.3 updates
/// its keys at that point, but TLS 1.2 cannot, so all RPCs on the connection would fail. Go has no
/// such limit.
static UNLIMITED_TLS12_SUITES: LazyLock<Vec<SupportedCipherSuite>> = LazyLock::new(|| {
    let tls12_suites = SUITES.iter().filter_map(|(_, suite)| match suite {
        SupportedCipherSuite::Tls12(suite) => Some(*suite),
        SupportedCipherSuite::Tls13(_) => None,
    });
    let unlimited =
        tls12_suites.map(|Tls12CipherSuite { common, prf_provider, kx, sign, aead_alg }| {
            let CipherSuiteCommon { suite, hash_provider, .. } = *common;
            let common =
                CipherSuiteCommon { suite, hash_provider, confidentiality_limit: u64::MAX };
            let prf_provider = *prf_provider;
            let kx = *kx;
            let sign = *sign;
            let aead_alg = *aead_alg;
            // `rustls` needs suites with a static lifetime. There are only eight, so the leak is
            // small.
            let suite = Tls12CipherSuite { common, prf_provider, kx, sign, aead_alg };
            SupportedCipherSuite::Tls12(Box::leak(Box::new(suite)))
        });
    unlimited.collect()
});

type Versions = [&'static SupportedProtocolVersion];

static ALL_VERSIONS: &Versions = &[&TLS13, &TLS12];
static TLS12_ONLY: &Versions = &[&TLS12];
static TLS13_ONLY: &Versions = &[&TLS13];

/// The enabled TLS versions and cipher suites. By default, all are enabled.
#[derive(Clone, Debug, PartialEq)]
pub struct Protocol {
    versions: &'static Versions,
    /// The configured TLS 1.2 suites, in order of preference. As in Go, the TLS 1.3 suites are not
    /// configurable.
    suites: Option<Vec<SupportedCipherSuite>>,
    /// The names of the configured suites that `rustls` does not support.
    unsupported: Vec<String>,
}

/// Why the configured TLS versions or cipher suites are invalid. The messages match etcd's where
/// etcd has the same error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadProtocol {
    /// The minimum version is greater than the maximum version.
    #[error("min version ({min}) is greater than max version ({max})")]
    MinAboveMax {
        /// The minimum.
        min: String,
        /// The maximum.
        max: String,
    },
    /// All the configured cipher suites are supported only by Go, and not by `rustls`.
    #[error(
        "etcdd supports none of the TLS cipher suites {0}: name one with ECDHE and GCM or \
         ChaCha20, such as TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"
    )]
    OnlyGosSuite(String),
    /// The cipher suite does not exist.
    #[error("unexpected TLS cipher suite {0:?}")]
    Suite(String),
    /// Cipher suites are configured, but they apply only to TLS 1.2, which is disabled.
    #[error("cipher suites cannot be configured when only TLS1.3 is enabled")]
    SuitesOf13,
    /// The version does not exist or is not supported.
    #[error("unexpected TLS version {0:?} (must be one of: {all})", all = VERSION_NAMES.join(", "))]
    Version(String),
}

impl Default for Protocol {
    fn default() -> Self {
        Self { versions: ALL_VERSIONS, suites: None, unsupported: Vec::new() }
    }
}

impl Protocol {
    /// Parses the values of `--tls-min-version`, `--tls-max-version` and `--cipher-suites`. An
    /// empty version means no limit, and an empty list enables all suites. Suites that `rustls`
    /// does not support are ignored, and listed by
    /// [`unsupported_suites`](Self::unsupported_suites).
    ///
    /// # Errors
    ///
    /// Returns an error if a value is invalid, or if `rustls` supports none of the suites.
    pub fn of(min: &str, max: &str, suites: &[String]) -> Result<Self, BadProtocol> {
        let position = |name: &str| {
            let found = VERSION_NAMES.iter().position(|known| *known == name);
            found.ok_or_else(|| BadProtocol::Version(name.to_owned()))
        };
        let min_index = if min.is_empty() { 0 } else { position(min)? };
        let max_index = if max.is_empty() { VERSION_NAMES.len() - 1 } else { position(max)? };
        let versions = match (min_index, max_index) {
            (0, 0) => TLS12_ONLY,
            (0, _) => ALL_VERSIONS,
            (_, 0) => {
                let min = min.to_owned();
                let max = max.to_owned();
                return Err(BadProtocol::MinAboveMax { min, max });
            }
            _ if !suites.is_empty() => return Err(BadProtocol::SuitesOf13),
            _ => TLS13_ONLY,
        };
        let mut supported = Vec::new();
        let mut unsupported = Vec::new();
        for name in suites {
            match SUITES.iter().find(|(known, _)| known == name) {
                Some((_, suite)) => supported.push(*suite),
                None if GO_ONLY_SUITES.contains(&name.as_str()) => unsupported.push(name.clone()),
                None => return Err(BadProtocol::Suite(name.clone())),
            }
        }
        if supported.is_empty() && !unsupported.is_empty() {
            return Err(BadProtocol::OnlyGosSuite(unsupported.join(", ")));
        }
        let suites = Some(supported).filter(|suites| !suites.is_empty());
        Ok(Self { versions, suites, unsupported })
    }

    /// Returns the names of the configured suites that `rustls` does not support.
    #[must_use]
    pub fn unsupported_suites(&self) -> &[String] {
        &self.unsupported
    }

    /// Returns whether TLS 1.3, which QUIC requires, is enabled.
    #[must_use]
    pub fn has_13(&self) -> bool {
        self.versions.contains(&&TLS13)
    }

    /// Returns the names of the configured suites, or an empty list if none were configured.
    #[must_use]
    pub fn suites(&self) -> Vec<&'static str> {
        let name = |configured: &SupportedCipherSuite| {
            // Some suites have two names in `SUITES`. The later entry has the official name.
            SUITES.iter().rev().find(|(_, suite)| suite == configured).map(|(name, _)| *name)
        };
        self.suites.iter().flatten().filter_map(name).collect()
    }

    pub(crate) fn versions(&self) -> &'static Versions {
        self.versions
    }

    /// Returns the `rustls` crypto provider, restricted to the enabled suites.
    pub(crate) fn provider(&self) -> Arc<CryptoProvider> {
        let mut provider =
            CryptoProvider { key_provider: &SmallRsaKeyProvider, ..aws_lc_rs::default_provider() };
        // The other groups that Go enables by default.
        provider.kx_groups.extend([
            aws_lc_rs::kx_group::SECP256R1MLKEM768,
            aws_lc_rs::kx_group::SECP384R1MLKEM1024,
            &P521,
        ]);
        if let Some(configured) = &self.suites {
            provider.cipher_suites.retain(|suite| suite.tls13().is_some());
            provider
                .cipher_suites
                .extend(configured.iter().filter(|suite| suite.tls13().is_none()));
        }
        for suite in &mut provider.cipher_suites {
            let unlimited =
                UNLIMITED_TLS12_SUITES.iter().find(|unlimited| unlimited.suite() == suite.suite());
            *suite = *unlimited.unwrap_or(suite);
        }
        Arc::new(provider)
    }
}

#[cfg(test)]
mod tests;
