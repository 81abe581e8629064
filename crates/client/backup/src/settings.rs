//! The *settings* of a cluster: its users, roles, limits and registry. They change without a new
//! revision. A snapshot has them, and so does an incremental backup if they have changed.
//!
//! A restore of an earlier point takes over the later revocations, so that it brings back no
//! certificate, machine or CA that the cluster has withdrawn since. The registry records them.

use prost::Message;
use proto::autopilotpb::Registry;
use recovery::tree::BackupNode;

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
    /// revocations and the CA certificates of the latest successor. Returns `None` if there is
    /// nothing to add.
    ///
    /// If a successor cannot be read, adds the reason to `failures`, and uses the one before it.
    pub(crate) async fn updated_registry(
        &self,
        restored: &Manifest,
        settings: &BoltInput,
        failures: &mut Vec<Error>,
    ) -> Result<Option<Vec<u8>>, Error> {
        // Only a cluster from `etcdd init` has machines, and issues certificates.
        let registry = read_registry(settings)?.filter(|it| !it.machines.is_empty());
        let Some(mut registry) = registry else { return Ok(None) };
        let line = self.successor_line(restored).await.unwrap_or_else(|error| {
            failures.push(error);
            Vec::new()
        });
        // A restored cluster has adopted the revocations of the line that it replaces.
        for node in line.iter().rev().take_while(|node| node.id != restored.id) {
            match self.changed_registry(node, restored).await {
                Ok(None) => {}
                Ok(Some(later)) => {
                    registry.adopt_revocations(&later);
                    if !later.ca_state.is_empty() {
                        registry.ca_state = later.ca_state;
                    }
                    return Ok(Some(registry.encode_to_vec()));
                }
                Err(error) => failures.push(error),
            }
        }
        Ok(None)
    }

    /// Returns the registry that a backup stores, unless that of `restored` is the same.
    async fn changed_registry(
        &self,
        node: &BackupNode,
        restored: &Manifest,
    ) -> Result<Option<Registry>, Error> {
        let backup = self.manifest(node).await?;
        let is_unchanged = backup.origin.registry_version == restored.origin.registry_version
            && !backup.timeline().compare(restored.timeline()).differs();
        if is_unchanged || !has_settings(&backup) {
            return Ok(None);
        }
        read_registry(&self.store.open(&backup).await?)
    }
}

fn read_registry(settings: &BoltInput) -> Result<Option<Registry>, Error> {
    let record = settings.reader.get(REGISTRY_BUCKET, REGISTRY_KEY)?;
    record.map(|value| settings.decode((REGISTRY_KEY.into(), value))).transpose()
}
