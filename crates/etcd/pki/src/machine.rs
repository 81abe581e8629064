//! What a machine keeps outside its data directory. `docs/certificates.md` lists the files.

use std::env;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};
use urls::Url;

use crate::authority::{Authority, Key, Purpose, Subject};
use crate::error::Error;
use crate::files::{read, remove, write};
use crate::token::{hash, new_secret, serial_of};

const CREDENTIAL: &str = "credential.json";
const PEERS: &str = "peers";
const KEYS: [&str; 2] = ["ca.key", "peer-ca.key"];
const AUTHORITIES: [&str; 2] = [MachineDir::AUTHORITY, MachineDir::PEER_AUTHORITY];

/// Each of these files has a certificate with its key, so that both are replaced at once.
const CERTIFICATES: [&str; 3] = [MachineDir::SERVER, MachineDir::PEER, MachineDir::ROOT];

/// The directory of a machine.
#[derive(Clone, Debug)]
pub struct MachineDir(pub PathBuf);

/// With this, a machine gets certificates for as long as it belongs to the cluster.
#[derive(Clone, Deserialize, Serialize)]
pub struct Credential {
    /// The cluster stores only its hash.
    pub secret: String,
    /// The name of its member.
    pub name: String,
    /// The peer URL of its member.
    pub peer_url: String,
}

/// Both authorities of a cluster.
#[derive(Clone, Deserialize, Serialize)]
pub struct Authorities {
    /// It signs for clients, and for the servers that they use.
    pub clients: Authority,
    /// It signs only for members, so a client's certificate is never a peer's.
    pub peers: Authority,
}

/// The new keys of a machine's certificates.
pub struct MachineKeys([Key; 3]);

/// Their public keys.
#[derive(Deserialize, Serialize)]
pub struct PublicKeys([Vec<u8>; 3]);

/// What a machine gets from the authorities, in PEM.
#[derive(Deserialize, Serialize)]
pub struct Issued {
    certificates: [String; 3],
    authorities: [String; 2],
    keys: Option<[String; 2]>,
}

impl MachineKeys {
    /// New keys.
    pub fn generate() -> Result<Self, Error> {
        Ok(Self([Key::generate()?, Key::generate()?, Key::generate()?]))
    }

    /// What the authorities sign.
    #[must_use]
    pub fn public(&self) -> PublicKeys {
        PublicKeys(self.0.each_ref().map(Key::public))
    }
}

impl Authorities {
    /// Signs the certificates of a machine. The result includes the keys of the authorities.
    pub fn issue(
        &self,
        machine: &Credential,
        keys: &PublicKeys,
        life: Duration,
    ) -> Result<Issued, Error> {
        let (Self { clients, peers }, PublicKeys([server, peer, root])) = (self, keys);
        let url = machine.peer_url.parse::<Url>().map_err(|error| Error(error.to_string()))?;
        let [own, random] = [hash(&machine.secret), new_secret()].map(|digits| serial_of(&digits));
        let (name, hosts) = (&machine.name, &[url.host(), "localhost", "127.0.0.1", "::1"]);
        let member = Subject { name, hosts, purpose: Purpose::Peer, serial: &own, life };
        let user = Subject { name: "root", hosts: &[], purpose: Purpose::Client, ..member };
        Ok(Issued {
            certificates: [
                // Browsers refuse a server whose serial number they have seen with another key.
                clients.sign(
                    Subject { purpose: Purpose::Server, serial: &random, ..member },
                    server,
                )?,
                peers.sign(member, peer)?,
                clients.sign(user, root)?,
            ],
            authorities: [clients, peers].map(|authority| authority.certificate.clone()),
            keys: Some([clients, peers].map(|authority| authority.key.clone())),
        })
    }
}

impl Issued {
    /// The same for a machine that is no voter.
    #[must_use]
    pub fn without_keys(self) -> Self {
        Self { keys: None, ..self }
    }
}

impl MachineDir {
    /// The certificate of the clients' authority.
    pub const AUTHORITY: &str = "ca.crt";
    /// The certificate of the peers' authority.
    pub const PEER_AUTHORITY: &str = "peer-ca.crt";
    /// The certificate and the key for the client URLs.
    pub const SERVER: &str = "server.pem";
    /// The certificate and the key between members.
    pub const PEER: &str = "peer.pem";
    /// The certificate and the key of the user `root`.
    pub const ROOT: &str = "root.pem";
    /// The variables of the member.
    pub const CONFIGURATION: &str = "etcdd.conf";
    /// The variables of `etcdctl`.
    pub const ETCDCTL: &str = "etcdctl.env";
    /// The directory in which the cluster is known to have backups.
    pub const USED_TARGET: &str = "backup-target";
    /// The directory that the packaged unit reads.
    pub const OF_SYSTEM: &str = "/etc/etcdd/machine";

    /// The directory in `ETCDD_DIR`, or else that of the system for root, or that of the user.
    #[must_use]
    pub fn usual(user_id: u32) -> Option<Self> {
        let named = env::var_os("ETCDD_DIR").filter(|path| !path.is_empty()).map(PathBuf::from);
        let of_system = (user_id == 0).then(|| Self::OF_SYSTEM.into());
        named.or(of_system).or_else(|| Some(env::home_dir()?.join(".local/state/etcdd"))).map(Self)
    }

    /// The path of a file in the directory.
    #[must_use]
    pub fn file(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    /// Whether the machine has a credential.
    #[must_use]
    pub fn has_credential(&self) -> bool {
        self.file(CREDENTIAL).exists()
    }

    /// The machine's credential.
    pub fn credential(&self) -> Result<Credential, Error> {
        let path = self.file(CREDENTIAL);
        serde_json::from_str(&read(&path)?)
            .map_err(|_| Error(format!("{} is damaged", path.display())))
    }

    /// Stores or removes the credential.
    pub fn set_credential(&self, credential: Option<&Credential>) -> Result<(), Error> {
        let json = credential.map(|it| serde_json::to_string(it).expect("it is plain data"));
        self.set(CREDENTIAL, json.as_deref())
    }

    /// Whether the machine has the keys of the authorities.
    #[must_use]
    pub fn can_sign(&self) -> bool {
        KEYS.iter().all(|name| self.file(name).exists())
    }

    /// Deletes the keys of the authorities.
    pub fn delete_keys(&self) -> Result<(), Error> {
        KEYS.iter().try_for_each(|name| self.set(name, None))
    }

    /// The authorities, if the machine [can sign](Self::can_sign).
    pub fn authorities(&self) -> Result<Authorities, Error> {
        let authority = |at: usize| -> Result<_, Error> {
            let certificate = read(&self.file(AUTHORITIES[at]))?;
            Ok(Authority { certificate, key: read(&self.file(KEYS[at]))? })
        };
        Ok(Authorities { clients: authority(0)?, peers: authority(1)? })
    }

    /// The [fingerprint](Authority::fingerprint) of the peers' authority.
    pub fn fingerprint(&self) -> Result<String, Error> {
        Authority::fingerprint(&read(&self.file(Self::PEER_AUTHORITY))?)
    }

    /// Stores new certificates, and stores or removes the keys of the authorities.
    pub fn install(&self, keys: &MachineKeys, issued: &Issued) -> Result<(), Error> {
        // The keys come after their certificates, so a machine that can sign has both.
        for (at, name) in AUTHORITIES.into_iter().enumerate() {
            self.set(name, Some(&issued.authorities[at]))?;
            self.set(KEYS[at], issued.keys.as_ref().map(|keys| &*keys[at]))?;
        }
        for (at, name) in CERTIFICATES.into_iter().enumerate() {
            self.set(name, Some(&format!("{}{}", issued.certificates[at], keys.0[at].reveal())))?;
        }
        Ok(())
    }

    /// Signs and stores new certificates for this machine, with the authorities themselves.
    pub fn renew(&self, authorities: &Authorities, life: Duration) -> Result<(), Error> {
        let keys = MachineKeys::generate()?;
        self.install(&keys, &authorities.issue(&self.credential()?, &keys.public(), life)?)
    }

    /// The time until half of a certificate's life is over, or half of `life` if that is shorter.
    /// A damaged one is due at once.
    #[must_use]
    pub fn until_renewal(&self, life: Duration) -> Duration {
        let left = |path: &Path| {
            let written = path.metadata().ok()?.modified().ok()?;
            let expires = tls::Expiry::of_file(path).ok()?.first()?.not_after;
            (written + expires.duration_since(written).ok()?.min(life) / 2)
                .duration_since(SystemTime::now())
                .ok()
        };
        CERTIFICATES.iter().map(|name| left(&self.file(name))).min().flatten().unwrap_or_default()
    }

    /// The peer URLs that this machine has last known.
    pub fn peers(&self) -> Result<Vec<Url>, Error> {
        let path = self.file(PEERS);
        let urls: Result<_, _> = read(&path)?.split_whitespace().map(str::parse::<Url>).collect();
        urls.map_err(|error| Error(format!("{}: {error}", path.display())))
    }

    /// Replaces those URLs.
    pub fn set_peers(&self, urls: &[String]) -> Result<(), Error> {
        self.set(PEERS, Some(&(urls.join("\n") + "\n")))
    }

    /// Writes a file unless it has this text, or removes it.
    pub fn set(&self, name: &str, text: Option<&str>) -> Result<(), Error> {
        let path = self.file(name);
        match text {
            Some(text) if read(&path).is_ok_and(|present| present == text) => Ok(()),
            Some(text) => write(&path, text),
            None => remove(&path),
        }
    }
}
