//! [`BackupSecrets`], which an encrypted backup contains in addition to the database.

use std::collections::{BTreeMap, BTreeSet};

use pki::{Keyring, SigningCas, Variables};
use proto::autopilotpb::{Certificate, Machine, Registry};
use serde::{Deserialize, Serialize};

/// The CA keys, revocations and settings that an encrypted backup contains in addition to the
/// database.
#[derive(Deserialize, Serialize)]
pub struct BackupSecrets {
    /// The CAs that sign machine certificates. This is the only field in a backup of release 0.1.3.
    pub(crate) authorities: SigningCas,
    pub(crate) keyring: Option<Keyring>,
    /// The flags that machines inherit, and the shared settings.
    pub configuration: Option<(Variables, Variables)>,
    /// The credential hashes of the revoked machines.
    #[serde(default)]
    pub(crate) revoked_machines: BTreeSet<String>,
    /// The user and the expiry time of each revoked certificate, by serial number.
    #[serde(default)]
    pub(crate) revoked_certificates: BTreeMap<String, (String, i64)>,
    #[serde(default)]
    pub(crate) revoked_users: BTreeMap<String, i64>,
    /// The peer URLs of the machines.
    pub peers: Vec<String>,
}

impl BackupSecrets {
    /// Adds the revocations in these secrets to the registry of an older backup, which may have no
    /// record of them.
    pub fn apply_revocations(&self, registry: &mut Registry) {
        let machines = self
            .revoked_machines
            .iter()
            .map(|hash| proto::message!(Machine { hash: hash.clone(), is_revoked: true }));
        let certificates = self.revoked_certificates.iter().map(|(serial, (user, expires))| {
            proto::message!(Certificate {
                serial: serial.clone(),
                user: user.clone(),
                expires: *expires,
                is_revoked: true
            })
        });
        registry.adopt_revocations(&proto::message!(Registry {
            machines: machines.collect(),
            certificates: certificates.collect(),
            revoked_users: self.revoked_users.clone()
        }));
    }

    /// Returns the CAs with their keys.
    #[must_use]
    pub fn keyring(&self) -> Keyring {
        self.keyring.clone().unwrap_or_else(|| self.authorities.clone().into())
    }
}
