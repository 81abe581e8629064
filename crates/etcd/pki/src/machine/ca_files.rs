//! The files that hold the CA certificates and their keys in a machine directory, which is where a
//! host stores the credentials of its member.
//!
//! `ca.json` holds the cluster's own CAs. The PEM bundles that TLS reads are derived from it. An
//! operator can append other CAs to those bundles, so updates preserve unknown certificates.
//!
//! A cluster has a client CA and a peer CA. In arrays of two, the client CA has index 0 and the
//! peer CA has index 1.

use tls::ParsedCertificate;

use super::{CA_CHAIN_FILE, CA_FILES, CA_KEY_FILES, CA_STATE_FILE, MachineDir};
use crate::bundle;
use crate::ca::PrivateKey;
use crate::ca_state::CaState;
use crate::error::Error;
use crate::files::read;
use crate::keyring::{Keyring, SigningCas};

impl MachineDir {
    /// Returns whether the machine has the CA keys.
    #[must_use]
    pub fn can_sign(&self) -> bool {
        CA_KEY_FILES.iter().all(|name| self.file(name).exists())
    }

    /// Deletes the CA keys.
    pub fn delete_keys(&self) -> Result<(), Error> {
        CA_KEY_FILES.iter().try_for_each(|name| self.set(name, None))
    }

    /// Reads the CAs with their keys. Fails unless the machine [can sign](Self::can_sign).
    pub fn keyring(&self) -> Result<Keyring, Error> {
        let [clients, peers] = CA_KEY_FILES.map(|name| read(&self.file(name)));
        Ok(Keyring { state: self.ca_state()?, keys: [clients?, peers?] })
    }

    /// Reads the cluster's CAs, without those that an operator has appended to the bundles.
    pub fn ca_state(&self) -> Result<CaState, Error> {
        let stored = serde_json::from_str::<CaState>(&self.read_or_empty(CA_STATE_FILE)?).ok();
        // `ca.json` is authoritative once a rotation has started, or if it has a chain of issuers.
        // Otherwise the CAs are looked up in the bundles.
        if let Some(state) =
            stored.clone().filter(|candidate| candidate.version > 0 || has_issuers(candidate))
        {
            return Ok(state);
        }
        let initial = |index: usize| {
            let stored = stored
                .as_ref()
                .and_then(|candidate| bundle::parse(&candidate.current[index]).pop());
            self.initial_ca(index, stored).map(|ca| bundle::encode([&ca]))
        };
        Ok(CaState { current: [initial(0)?, initial(1)?], ..CaState::default() })
    }

    /// Stores `state` if it is [newer](CaState::is_successor_of) than the stored state. Returns
    /// whether it was stored.
    pub fn advance_ca_state(&self, state: &CaState) -> Result<bool, Error> {
        let _lock = self.lock()?;
        let is_newer = state.is_successor_of(&self.ca_state()?);
        if is_newer {
            self.write_state(state)?;
        }
        Ok(is_newer)
    }

    /// Rewrites the files that are derived from the CA state. Returns the names of those that
    /// changed.
    pub fn regenerate(&self) -> Result<Vec<&'static str>, Error> {
        let _lock = self.lock()?;
        let names = [CA_FILES[0], CA_FILES[1], CA_STATE_FILE, CA_CHAIN_FILE];
        let before = names.map(|name| (name, self.read_best_effort(name)));
        self.write_state(&self.ca_state()?)?;
        let changed = before.iter().filter(|(name, text)| *text != self.read_best_effort(name));
        Ok(changed.map(|(name, _)| *name).collect())
    }

    /// Stores the keys of CAs that the cluster is about to trust.
    pub fn add_keys(&self, keyring: &Keyring) -> Result<(), Error> {
        let _lock = self.lock()?;
        self.merge_keys(&keyring.keys)
    }

    /// Generates new CAs, and [starts a rotation](CaState::replace_lost) to them, unless the
    /// machine has the keys of the trusted CAs.
    pub fn replace_lost_cas(&self, abandoned_timeline: Option<u64>) -> Result<(), Error> {
        let _lock = self.lock()?;
        self.check_readable()?;
        if self.keyring().is_ok_and(|keyring| keyring.is_complete()) {
            return Ok(());
        }
        let next = Keyring::from(SigningCas::generate(None)?);
        let state = self.ca_state()?.replace_lost(next.state.current, abandoned_timeline);
        self.merge_keys(&next.keys)?;
        self.write_state(&state)
    }

    /// Writes the CA state and the files derived from it. `ca.json` comes last, so that an
    /// interrupted update is retried.
    pub(super) fn write_state(&self, state: &CaState) -> Result<(), Error> {
        let previous = self.ca_state().ok();
        for (index, name) in CA_FILES.into_iter().enumerate() {
            // Trust only the CA itself, and not its issuers. If the root of an intermediate CA were
            // trusted, any other CA under that root could issue a certificate for the `root` user.
            let trusted = |state: &CaState| {
                String::from_iter(state.trusted().map(|pair| bundle::first(&pair[index])))
            };
            let to_remove =
                previous.as_ref().map(trusted).unwrap_or_default() + &state.retired_bundle();
            let current = self.read_or_empty(name)?;
            if !current.is_empty() && bundle::parse(&current).is_empty() {
                // Keep the damaged file, which may have the only copy of an appended CA.
                self.set(&format!("{name}.damaged"), Some(&current))?;
            }
            self.set(name, Some(&bundle::update(&current, &trusted(state), &to_remove)))?;
        }
        // Delete the private keys of retired CAs.
        let retired = bundle::parse(&state.retired_bundle());
        for name in CA_KEY_FILES.into_iter().filter(|_| !retired.is_empty() && self.can_sign()) {
            let keys = bundle::keys(&self.read_or_empty(name)?);
            let is_retained = |key: &&String| {
                retired.iter().all(|ca| PrivateKey::for_certificate(ca, key).is_none())
            };
            if !keys.iter().all(|key| is_retained(&key)) {
                self.set(name, Some(&String::from_iter(keys.iter().filter(is_retained).cloned())))?;
            }
        }
        self.set(CA_CHAIN_FILE, has_issuers(state).then(|| state.client_bundle()).as_deref())?;
        self.set_json(CA_STATE_FILE, Some(state))
    }

    /// Adds keys to the key files. Existing keys are kept, because one of them may belong to the
    /// new CA of a rotation that is just starting.
    pub(super) fn merge_keys(&self, added: &[String; 2]) -> Result<(), Error> {
        for (name, added) in CA_KEY_FILES.into_iter().zip(added) {
            let added = bundle::keys(added);
            let mut existing = bundle::keys(&self.read_or_empty(name)?);
            existing.retain(|key| !added.contains(key));
            self.set(name, Some(&(added.concat() + &existing.concat())))?;
        }
        Ok(())
    }

    /// Finds the client CA (index 0) or the peer CA (index 1) of a cluster that has never rotated.
    /// The bundle takes precedence over the `stored` copy, because an operator can put a
    /// certificate with extended validity there.
    fn initial_ca(
        &self,
        index: usize,
        stored: Option<ParsedCertificate>,
    ) -> Result<ParsedCertificate, Error> {
        let certificates = bundle::parse(&self.read_or_empty(CA_FILES[index])?);
        let keys = self.read_or_empty(CA_KEY_FILES[index]);
        let leaf = self.certificate(Self::CERTIFICATES[index]);
        // Prefer the CA whose key this machine has, and then the CA that signed this machine's
        // certificate.
        let found = (certificates
            .iter()
            .find(|ca| keys.iter().any(|keys| PrivateKey::for_certificate(ca, keys).is_some())))
        .or_else(|| certificates.iter().find(|ca| leaf.iter().any(|it| it.is_signed_by(ca))))
        .or(stored.as_ref())
        .or(certificates.first());
        let path = self.file(CA_FILES[index]);
        found.cloned().ok_or_else(|| Error(format!("{} has no certificate", path.display())))
    }
}

/// Returns whether a trusted client CA is an intermediate whose chain includes its issuers.
fn has_issuers(state: &CaState) -> bool {
    state.trusted().any(|[chain, _]| bundle::parse(chain).len() > 1)
}
