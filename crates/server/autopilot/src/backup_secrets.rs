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
    pub revoked_machines: BTreeSet<String>,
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
        // These secrets may come from a cluster that revoked a user without knowing the
        // certificates in this registry. So revoke each certificate that was issued before such a
        // newer revocation.
        for certificate in registry.certificates.iter_mut().filter(|entry| !entry.is_anonymous) {
            let revoked_in_secrets = self.revoked_users.get(&certificate.user);
            let revoked_in_registry = registry.revoked_users.get(&certificate.user);
            let issued_at = certificate.expires - certificate.life_seconds;
            certificate.is_revoked |=
                revoked_in_secrets > revoked_in_registry && revoked_in_secrets >= Some(&issued_at);
        }
        registry.revoked_users.extend(self.revoked_users.clone());
        registry.machines.retain(|entry| !self.revoked_machines.contains(&entry.hash));
        for hash in self.revoked_machines.clone() {
            registry.machines.push(proto::message!(Machine { hash: hash, is_revoked: true }));
        }
        for (serial, (user, expires)) in self.revoked_certificates.clone() {
            match registry.certificates.iter_mut().find(|entry| entry.serial == serial) {
                Some(listed) => listed.is_revoked = true,
                None => registry.certificates.push(proto::message!(Certificate {
                    serial: serial,
                    user: user,
                    expires: expires,
                    is_revoked: true
                })),
            }
        }
    }

    /// Returns the CAs with their keys.
    #[must_use]
    pub fn keyring(&self) -> Keyring {
        self.keyring.clone().unwrap_or_else(|| self.authorities.clone().into())
    }
}
