//! The *settings* of a cluster: its users, roles, limits and registry. They change without a new
//! revision. A snapshot has them, and so does an incremental backup if they have changed.
//!
//! A restore of an earlier point takes over the later revocations, so that it brings back no
//! certificate, machine or CA that the cluster has withdrawn since. The registry records them.

use futures_util::StreamExt;
use prost::Message;
use proto::autopilotpb::Registry;
use recovery::tree::{BackupNode, TipState};

use crate::catalog::Catalog;
use crate::database::BoltInput;
use crate::error::Error;
use crate::manifest::{BackupKind, Manifest};

pub(crate) const REGISTRY_BUCKET: &[u8] = b"etcdd_registry";
pub(crate) const REGISTRY_KEY: &[u8] = b"registry";

/// The buckets that hold the settings. A file with settings can lack those that are empty.
pub(crate) const SETTINGS_BUCKETS: [&[u8]; 5] =
    [b"auth", b"authRoles", b"authUsers", proto::limits::BUCKET.as_bytes(), REGISTRY_BUCKET];

/// Returns whether the data file of a backup has the settings.
pub(crate) fn has_settings(backup: &Manifest) -> bool {
    backup.kind != BackupKind::Changes || backup.extension.has_settings
}

impl Catalog<'_> {
    /// Returns the encoded registry of `settings`, which belong to the backup `restored`, with the
    /// revocations of all [successors](Self::successors), and the newest CAs of the preferred ones.
    /// Returns `None` if the cluster issues no certificates.
    ///
    /// If a later backup cannot be read, adds the reason to `failures`, and uses the one before it.
    pub(crate) async fn updated_registry(
        &self,
        restored: &Manifest,
        settings: &BoltInput,
        failures: &mut Vec<Error>,
    ) -> Result<Option<Vec<u8>>, Error> {
        // Only a cluster from `etcdd init` has machines.
        let registry = read_registry(settings)?.filter(|it| !it.machines.is_empty());
        let Some(mut registry) = registry else { return Ok(None) };
        let successors = self.successors(restored).await.map_err(|error| failures.push(error));
        for line in successors.into_iter().flatten().rev() {
            let Some(later) = self.changed_registry(line.tip, restored, failures).await else {
                continue;
            };
            registry.adopt_revocations(&later);
            if ca_version(&later) <= ca_version(&registry) {
                continue;
            }
            if line.is_preferred {
                registry.ca_state = later.ca_state;
            } else if self.tree.state(line.tip.id) == TipState::Live {
                let name = line.newest.name();
                let reason = format!("backup {name} of another line has replaced the restored CAs");
                failures.push(Error::new(reason));
            }
        }
        Ok(Some(registry.encode_to_vec()))
    }

    /// Returns the newest readable registry in the line of `tip`, unless it is that of
    /// `restored`.
    async fn changed_registry(
        &self,
        tip: &BackupNode,
        restored: &Manifest,
        failures: &mut Vec<Error>,
    ) -> Option<Registry> {
        // Two lines can reach the same version with different changes.
        let descends = self.descends_from(tip, restored.id);
        let line = self.tree.line(tip.id).into_iter().rev().take_while(|it| it.id != restored.id);
        let mut later = self.manifests(line);
        while let Some(read) = later.next().await {
            let Ok(backup) = read.map_err(|failure| failures.push(failure.into())) else {
                continue;
            };
            if backup.origin.registry_version.is_none()
                || descends
                    && backup.origin.registry_version == restored.origin.registry_version
                    && !backup.timeline().compare(restored.timeline()).differs()
            {
                break;
            }
            if has_settings(&backup) {
                match self.open(&backup).await.and_then(|file| read_registry(&file)) {
                    Ok(registry) => return registry,
                    Err(error) => failures.push(error),
                }
            } else if self.parent(&backup).is_none() {
                failures.push(Error::new(format!("a backup before {} is missing", backup.name())));
            }
        }
        None
    }
}

/// Returns how many steps of CA rotations a registry has seen.
fn ca_version(registry: &Registry) -> Option<u64> {
    registry.ca_state.parse::<serde_json::Value>().ok()?["version"].as_u64()
}

fn read_registry(settings: &BoltInput) -> Result<Option<Registry>, Error> {
    let record = settings.reader.get(REGISTRY_BUCKET, REGISTRY_KEY)?;
    record.map(|value| settings.decode((REGISTRY_KEY.into(), value))).transpose()
}
