//! The *settings* of a cluster: its users, roles, limits and registry. They change without a new
//! revision. A snapshot has them, and so does an incremental backup if they have changed.
//!
//! A restore of an earlier point takes over the later revocations, so that it brings back no
//! certificate, machine or CA that the cluster has withdrawn since. The registry records them.

use futures_util::StreamExt;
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
    /// revocations of all its successors, and the CA certificates of the latest. Returns `None` if
    /// the cluster issues no certificates.
    ///
    /// If a successor cannot be read, adds the reason to `failures`, and uses the one before it.
    pub(crate) async fn updated_registry(
        &self,
        restored: &Manifest,
        settings: &BoltInput,
        failures: &mut Vec<Error>,
    ) -> Result<Option<Vec<u8>>, Error> {
        // Only a cluster from `etcdd init` has machines.
        let registry = read_registry(settings)?.filter(|it| !it.machines.is_empty());
        let Some(mut registry) = registry else { return Ok(None) };
        let lines = self.successor_lines(restored).await.map_err(|error| failures.push(error));
        for line in lines.into_iter().flatten() {
            let Some(later) = self.changed_registry(&line, restored, failures).await else {
                continue;
            };
            registry.adopt_revocations(&later);
            if !later.ca_state.is_empty() {
                registry.ca_state = later.ca_state;
            }
        }
        Ok(Some(registry.encode_to_vec()))
    }

    /// Returns the newest readable registry in `line`, unless that of `restored` is the same.
    async fn changed_registry(
        &self,
        line: &[&BackupNode],
        restored: &Manifest,
        failures: &mut Vec<Error>,
    ) -> Option<Registry> {
        let later = line.iter().rev().take_while(|node| node.id != restored.id);
        let mut later = self.manifests(later.copied());
        while let Some(read) = later.next().await {
            let Ok(backup) = read.map_err(|failure| failures.push(failure.into())) else {
                continue;
            };
            if backup.origin.registry_version == restored.origin.registry_version
                && !backup.timeline().compare(restored.timeline()).differs()
            {
                break;
            }
            if has_settings(&backup) {
                match self.open(&backup).await.and_then(|file| read_registry(&file)) {
                    Ok(registry) => return registry,
                    Err(error) => failures.push(error),
                }
            }
        }
        None
    }
}

fn read_registry(settings: &BoltInput) -> Result<Option<Registry>, Error> {
    let record = settings.reader.get(REGISTRY_BUCKET, REGISTRY_KEY)?;
    record.map(|value| settings.decode((REGISTRY_KEY.into(), value))).transpose()
}
