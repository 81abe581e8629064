//! The files of one side's TLS settings. Each part reloads on its own, so that a mistake in one
//! file holds back neither a renewal nor a revocation.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::sign::CertifiedKey;

use crate::reloading::Reloading;
use crate::verify::CertificateRules;
use crate::x509::TrustStore;
use crate::{Error, Pair, Settings, read};

/// A function that loads a certificate chain and its private key.
pub(crate) type ReadIdentity = fn(&Pair, &CryptoProvider) -> Result<CertifiedKey, Error>;

/// The last good contents of each file.
pub(crate) struct TlsFiles {
    pub(crate) settings: Settings,
    own: Option<Reloading<CertifiedKey>>,
    client: Option<Reloading<CertifiedKey>>,
    trust_store: Reloading<TrustStore>,
    crl_serials: Reloading<BTreeSet<Vec<u8>>>,
}

impl TlsFiles {
    /// Creates the caches without reading any file yet.
    pub(crate) fn new(settings: &Settings, read_identity: ReadIdentity) -> Self {
        let identity = |pair: Pair| {
            let protocol = settings.protocol.clone();
            let paths = vec![pair.certificate.clone(), pair.key.clone()];
            Reloading::new(paths, move || read_identity(&pair, &protocol.provider()))
        };
        let trusted = settings.trusted.clone();
        let revoked = settings.revoked.clone();
        Self {
            own: settings.own.clone().map(identity),
            client: settings.client.clone().map(identity),
            trust_store: Reloading::new(Vec::from_iter(trusted.clone()), move || {
                read::trust_store(trusted.as_deref())
            }),
            crl_serials: Reloading::new(Vec::from_iter(revoked.clone()), move || {
                revoked.as_deref().map_or_else(|| Ok(BTreeSet::new()), read::revoked_serials)
            }),
            settings: settings.clone(),
        }
    }

    /// Returns a cache for a value that `build` derives from these files.
    pub(crate) fn derive<T>(
        self,
        build: impl Fn(&Self) -> Result<T, Error> + Send + Sync + 'static,
    ) -> Reloading<T> {
        let Settings { own, client, trusted, revoked, .. } = &self.settings;
        let pairs = own.iter().chain(client).flat_map(|pair| [&pair.certificate, &pair.key]);
        let paths: Vec<PathBuf> = pairs.chain(trusted).chain(revoked).cloned().collect();
        Reloading::new(paths, move || build(&self)).without_change_log()
    }

    /// Returns what this side presents as a server.
    pub(crate) fn server_identity(&self) -> Result<Arc<CertifiedKey>, Error> {
        self.own.as_ref().ok_or(Error::NoCertificate)?.current()
    }

    /// Returns what this side presents as a client, if anything.
    pub(crate) fn client_identity(&self) -> Result<Option<Arc<CertifiedKey>>, Error> {
        self.client.as_ref().or(self.own.as_ref()).map(Reloading::current).transpose()
    }

    /// Returns the rules for the remote side's certificate.
    pub(crate) fn rules(&self) -> Result<CertificateRules, Error> {
        let crl_serials = self.crl_serials.current()?;
        Ok(CertificateRules::new(&self.settings, self.trust_store.current()?, crl_serials))
    }
}
