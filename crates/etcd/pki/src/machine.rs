//! The machine directory, in which a host keeps its credential, certificates and configuration. It
//! is separate from the data directory, so it survives the replacement of the host's member.
//! `docs/reference/data-directory.md` lists the files.
//!
//! A machine's *credential* is a long-lived secret with which it requests certificates from the
//! cluster.

use std::collections::BTreeSet;
use std::env;
use std::fs::File;
use std::path::PathBuf;
use std::time::SystemTime;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tls::ParsedCertificate;
use urls::Url;

use crate::bundle;
use crate::ca::{PrivateKey, lifetime_of};
use crate::ca_state::{CaPair, CaState, RotationPhase};
use crate::environment::{Variables, write_variables};
use crate::error::Error;
use crate::files::{read, read_if_present, remove, write};
use crate::keyring::{
    CertificateProfile, IssuedCertificates, Keyring, LOOPBACK, MachineCredential, MachineKeys,
};
use crate::proof::KeyProof;

mod ca_files;

const CA_STATE_FILE: &str = "ca.json";
const CACHE_FILE: &str = "cluster.json";
const CA_CHAIN_FILE: &str = "ca-chain.crt";
const CREDENTIAL_FILE: &str = "credential.json";
const PEERS_FILE: &str = "peers";
const CA_KEY_FILES: [&str; 2] = ["ca.key", "peer-ca.key"];
const CA_FILES: [&str; 2] = [MachineDir::CLIENT_CA, MachineDir::PEER_CA];

/// The path of a machine directory, with accessors for its files.
#[derive(Clone, Debug)]
pub struct MachineDir(pub PathBuf);

/// The cluster state that a machine caches for use before its member is running.
#[derive(Clone, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct ClusterCache {
    /// The values from `etcdctl config set`.
    pub settings: Variables,
    /// Whether all members revoke machines by serial number prefix, so that each renewal can get a
    /// new serial number.
    pub has_unique_serials: bool,
}

impl MachineDir {
    /// The client CA's certificate.
    pub const CLIENT_CA: &str = "ca.crt";
    /// The peer CA's certificate.
    pub const PEER_CA: &str = "peer-ca.crt";
    /// The certificate and key for the client URLs.
    pub const SERVER: &str = "server.pem";
    /// The certificate and key for peer connections.
    pub const PEER: &str = "peer.pem";
    /// The certificate and key of the `root` user.
    pub const ROOT: &str = "root.pem";
    /// The machine's certificate files. Each also contains the private key, so that both are
    /// replaced atomically.
    pub const CERTIFICATES: [&str; 3] = [Self::SERVER, Self::PEER, Self::ROOT];
    /// The member's environment file.
    pub const CONFIGURATION: &str = "etcdd.conf";
    /// The environment file for `etcdctl`.
    pub const ETCDCTL: &str = "etcdctl.env";
    /// Records the directory to which the cluster has written backups, and the mount point that
    /// contains it.
    pub const USED_TARGET: &str = "backup-target";
    /// A marker file that exists until `etcdd init` has finished, or until the member has started
    /// serving. It contains the restore source, if any.
    pub const UNFINISHED: &str = "unfinished";
    /// A marker file that exists after the machine's address has changed, until the member has
    /// reported the new address to the cluster.
    pub const MOVING: &str = "moving";
    /// Holds the hash of the join token that `etcdd init` has printed, while that token is needed.
    pub const FIRST_TOKEN: &str = "first-token";
    /// The environment file that the packaged systemd unit reads before the machine's own.
    pub const SYSTEM_CONFIGURATION: &str = "/etc/etcdd/etcdd.conf";
    /// The machine directory that the packaged systemd unit uses.
    pub const SYSTEM_PATH: &str = "/etc/etcdd/machine";

    /// Returns the default directory: `ETCDD_DIR` if it is set, otherwise the system directory for
    /// root, or one in the home directory for other users.
    #[must_use]
    pub fn default_for_user(user_id: u32) -> Option<Self> {
        let from_env = env::var_os("ETCDD_DIR").filter(|path| !path.is_empty()).map(PathBuf::from);
        let system = (user_id == 0).then(|| Self::SYSTEM_PATH.into());
        from_env.or(system).or_else(|| Some(env::home_dir()?.join(".local/state/etcdd"))).map(Self)
    }

    /// Returns the path of a file in the directory.
    #[must_use]
    pub fn file(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    /// Returns whether the machine has a credential.
    #[must_use]
    pub fn has_credential(&self) -> bool {
        self.file(CREDENTIAL_FILE).exists()
    }

    /// Reads the machine's credential.
    pub fn credential(&self) -> Result<MachineCredential, Error> {
        self.read_json(CREDENTIAL_FILE)
    }

    /// Stores or removes the credential.
    pub fn set_credential(&self, credential: Option<&MachineCredential>) -> Result<(), Error> {
        self.set_json(CREDENTIAL_FILE, credential)
    }

    /// Reads the cached cluster state, or returns the default if the file is missing or damaged. A
    /// running member rewrites the file.
    #[must_use]
    pub fn cache(&self) -> ClusterCache {
        self.intact_cache().unwrap_or_default()
    }

    /// Like [`cache`](Self::cache), but fails if the file is damaged.
    pub fn intact_cache(&self) -> Result<ClusterCache, Error> {
        if self.file(CACHE_FILE).exists() { self.read_json(CACHE_FILE) } else { Ok(<_>::default()) }
    }

    /// Replaces the cached cluster state.
    pub fn set_cache(&self, cache: &ClusterCache) -> Result<(), Error> {
        let _lock = self.lock()?;
        self.set_json(CACHE_FILE, Some(cache))
    }

    /// Checks that the credential and the CA files are readable if they exist. The member cannot
    /// regenerate these files.
    pub fn check_readable(&self) -> Result<(), Error> {
        let names =
            [CA_STATE_FILE, CREDENTIAL_FILE].into_iter().chain(CA_KEY_FILES).chain(CA_FILES);
        let errors =
            Vec::from_iter(names.filter_map(|name| Some(self.read_or_empty(name).err()?.0)));
        errors.is_empty().then_some(()).ok_or_else(|| {
            Error(format!("{}; the member's user must own the files there", errors.join("; ")))
        })
    }

    /// Writes the environment file with which `etcdctl` connects to `endpoints` as `root`.
    pub fn write_etcdctl_env(&self, endpoints: &str) -> Result<(), Error> {
        let [ca, root] =
            [Self::CLIENT_CA, Self::ROOT].map(|it| self.file(it).display().to_string());
        let values = [("ENDPOINTS", endpoints), ("CACERT", &ca), ("CERT", &root), ("KEY", &root)];
        let variables = values.map(|(name, it)| (format!("export ETCDCTL_{name}"), it.to_owned()));
        let comment =
            "etcdd's etcdctl reads this file. For etcd's, load it into the shell with `.`.";
        write_variables(&self.file(Self::ETCDCTL), comment, &variables.into())
    }

    /// Returns proofs that the machine has the private keys of its peer and `root` certificates.
    /// Skips a certificate whose file is missing or damaged.
    #[must_use]
    pub fn proofs(&self, credential: &MachineCredential) -> Vec<KeyProof> {
        let texts = [Self::PEER, Self::ROOT].map(|name| self.read_best_effort(name));
        texts.iter().filter_map(|text| KeyProof::new(text, credential)).collect()
    }

    /// Stores newly issued certificates. Also stores the CA keys if they are included, and
    /// otherwise deletes them.
    pub fn install(&self, keys: &MachineKeys, issued: &IssuedCertificates) -> Result<(), Error> {
        let _lock = self.lock()?;
        let state = issued.state();
        self.check_readable()?;
        // Reject certificates whose issuer had an older CA state than this machine, because
        // installing them would undo a step of a CA rotation.
        if self.ca_state().is_ok_and(|stored| stored.is_successor_of(&state)) {
            return Err(Error(
                "the certificates are from before a step of a CA rotation".to_owned(),
            ));
        }
        // Write the CA certificates before their keys, so that a machine that has the keys always
        // has both.
        self.write_state(&state)?;
        issued.keys.as_ref().map_or_else(|| self.delete_keys(), |keys| self.merge_keys(keys))?;
        let names = |it: ParsedCertificate| (it.names().hosts, it.names().addresses);
        let new_peer = bundle::parse(&issued.certificates[1]).into_iter().next();
        if self.lost_issuers(&state, SystemTime::now()).is_some()
            && new_peer.map(names) == self.certificate(Self::PEER).map(names)
        {
            return Ok(());
        }
        for (index, name) in Self::CERTIFICATES.into_iter().enumerate() {
            self.set(
                name,
                Some(&format!("{}{}", issued.certificates[index], keys.0[index].to_pem())),
            )?;
        }
        Ok(())
    }

    /// Signs and stores new certificates for this machine, using the CA keys in `keyring`.
    pub fn renew(&self, keyring: &Keyring, profile: &CertificateProfile) -> Result<(), Error> {
        let keys = MachineKeys::generate()?;
        self.install(&keys, &keyring.issue(&self.credential()?, &keys.public(), profile)?)
    }

    /// Returns the first certificate in one of the machine's files.
    #[must_use]
    pub fn certificate(&self, name: &str) -> Option<ParsedCertificate> {
        bundle::parse(&self.read_best_effort(name)).into_iter().next()
    }

    /// Returns whether all of the machine's certificates were issued by these CAs.
    #[must_use]
    pub fn is_certified_by(&self, [clients, peers]: &CaPair) -> bool {
        Self::CERTIFICATES.into_iter().zip([clients, peers, clients]).all(|(name, chain)| {
            let signers = bundle::parse(chain);
            self.certificate(name).zip(signers.first()).is_some_and(|(it, ca)| it.is_signed_by(ca))
                && bundle::has_issuers_from(&self.read_best_effort(name), chain)
        })
    }

    /// Returns the CAs that have issued this machine's certificates, or that will issue the next
    /// ones.
    #[must_use]
    pub fn issuers<'a>(&self, state: &'a CaState) -> &'a CaPair {
        self.lost_issuers(state, SystemTime::now()).unwrap_or(state.machine_signers())
    }

    /// Returns the lost CAs whose certificates this machine keeps, because clients may not trust
    /// the new CA yet. It does so until the reissue step, the last tenth of their life, or a
    /// change of its address.
    fn lost_issuers<'a>(&self, state: &'a CaState, now: SystemTime) -> Option<&'a CaPair> {
        let is_usable = |name: &&str| {
            self.intact_certificate(name).is_some_and(|certificate| {
                let [start, end] = certificate.validity();
                (start..end - lifetime_of(&certificate) / 10).contains(&now)
            })
        };
        let issuers = state.lost.iter().find(|pair| self.is_certified_by(pair))?;
        (state.phase == RotationPhase::Trusting && Self::CERTIFICATES.iter().all(is_usable))
            .then_some(issuers)
    }

    /// Returns the certificate in one of the machine's files, if the file also has its key.
    fn intact_certificate(&self, name: &str) -> Option<ParsedCertificate> {
        let text = self.read_best_effort(name);
        self.certificate(name).filter(|it| PrivateKey::for_certificate(it, &text).is_some())
    }

    /// Returns the SANs of the server certificate, except the loopback ones.
    #[must_use]
    pub fn sans(&self) -> BTreeSet<String> {
        let names = self.certificate(Self::SERVER).map(|san| san.names()).unwrap_or_default();
        let addresses = names.addresses.iter().map(ToString::to_string);
        let hosts = names.hosts.iter().map(|host| host.to_lowercase());
        hosts.chain(addresses).filter(|san| !LOOPBACK.contains(&&**san)).collect()
    }

    /// Returns the reason why the machine needs new certificates, or `None` if it does not. In the
    /// reasons, "they" and "one" refer to the machine's certificates. The profile's SANs must
    /// include the machine's own host.
    #[must_use]
    pub fn renewal_reason(
        &self,
        profile: &CertificateProfile,
        now: SystemTime,
    ) -> Option<&'static str> {
        let Ok(state) = self.ca_state() else { return Some("the certificate of a CA is missing") };
        let lost_issuers = self.lost_issuers(&state, now);
        for name in Self::CERTIFICATES.into_iter().filter(|_| lost_issuers.is_none()) {
            let Some(certificate) = self.intact_certificate(name) else {
                return Some("one is damaged");
            };
            let [start, end] = certificate.validity();
            let lifetime = lifetime_of(&certificate);
            if now < start {
                return Some("they are not valid yet, so a clock is or was wrong");
            }
            if now >= end - lifetime + lifetime.min(profile.life) / 2 {
                return Some("half of their life is over");
            }
        }
        let issuers = lost_issuers.unwrap_or(state.machine_signers());
        if !self.is_certified_by(issuers) {
            return Some("they are from another CA");
        }
        let required_sans = profile.sans.iter().filter(|it| !LOOPBACK.contains(&it.as_str()));
        // Check the peer certificate too. After the machine's address has changed, the server
        // certificate may already list the new address as an extra SAN, while the peer certificate
        // does not.
        let peer_address_error = || {
            let host = self.credential().ok()?.host().ok()?;
            self.certificate(Self::PEER)?.verify(&bundle::parse(&issuers[1]), Some(&host)).err()
        };
        (lost_issuers.is_none() && required_sans.ne(&self.sans()) || peer_address_error().is_some())
            .then_some("they have other SANs")
    }

    /// Reads the last known peer URLs of the cluster.
    pub fn peers(&self) -> Result<Vec<Url>, Error> {
        let path = self.file(PEERS_FILE);
        let urls: Result<_, _> = read(&path)?.split_whitespace().map(str::parse::<Url>).collect();
        urls.map_err(|error| Error(format!("{}: {error}", path.display())))
    }

    /// Replaces the stored peer URLs.
    pub fn set_peers(&self, urls: &[String]) -> Result<(), Error> {
        self.set(PEERS_FILE, Some(&(urls.join("\n") + "\n")))
    }

    /// Writes `text` to a file if its content differs, or removes the file if `text` is `None`.
    pub fn set(&self, name: &str, text: Option<&str>) -> Result<(), Error> {
        let path = self.file(name);
        match text {
            Some(text) if read(&path).is_ok_and(|current| current == text) => Ok(()),
            Some(text) => write(&path, text),
            None => remove(&path),
        }
    }

    /// Locks the directory against other threads and processes, for a change to several files.
    fn lock(&self) -> Result<File, Error> {
        let locked = File::open(&self.0).and_then(|file| file.lock().map(|()| file));
        locked.map_err(Error::file("lock", &self.0))
    }

    /// Reads a file, which counts as empty if it is missing.
    fn read_or_empty(&self, name: &str) -> Result<String, Error> {
        read_if_present(&self.file(name))
    }

    /// Reads a file, and returns an empty string on any error. Use this only for files that a
    /// certificate renewal can replace.
    fn read_best_effort(&self, name: &str) -> String {
        self.read_or_empty(name).unwrap_or_default()
    }

    fn read_json<T: DeserializeOwned>(&self, name: &str) -> Result<T, Error> {
        let path = self.file(name);
        serde_json::from_str(&read(&path)?)
            .map_err(|_| Error(format!("{} is damaged", path.display())))
    }

    fn set_json(&self, name: &str, value: Option<&impl Serialize>) -> Result<(), Error> {
        let json = value
            .map(|it| serde_json::to_string(it).expect("the value must be serializable as JSON"));
        self.set(name, json.as_deref())
    }
}

#[cfg(test)]
mod tests;
