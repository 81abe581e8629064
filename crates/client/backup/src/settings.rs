//! The *settings* of a cluster: its users, roles, limits and registry. They change without a new
//! revision. A snapshot has them, and so does an incremental backup if they have changed.
//!
//! A restore of an earlier point takes over the later revocations, so that it brings back no
//! certificate, machine or CA that the cluster has withdrawn since. The registry records them.

use futures_util::StreamExt;
use prost::Message;
use proto::autopilotpb::Registry;

use crate::catalog::Catalog;
use crate::database::BoltInput;
use crate::error::Error;
use crate::manifest::{BackupKind, Manifest};
use crate::tips::SuccessorLine;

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
    /// revocations of its [successors](Self::successors), and the newest CAs of the preferred ones.
    /// Returns `None` if the cluster issues no certificates.
    ///
    /// Adds to `doubts` why the result may trust more than the cluster did in the end.
    pub(crate) async fn updated_registry(
        &self,
        restored: &Manifest,
        settings: &BoltInput,
        doubts: &mut Vec<String>,
    ) -> Result<Option<Vec<u8>>, Error> {
        // Only a cluster from `etcdd init` has machines.
        let registry = read_registry(settings)?.filter(|it| !it.machines.is_empty());
        let Some(mut registry) = registry else { return Ok(None) };
        let mut failures = Vec::new();
        let successors = self.successors(restored).await.map_err(|error| failures.push(error));
        let mut successors = successors.unwrap_or_default();
        // An abandoned branch says nothing about a backup that production has saved beside it.
        if successors.last().is_some_and(|line| line.is_live && line.has_backup) {
            successors.retain(|line| line.is_live || line.has_backup);
        }
        for line in successors.iter().rev() {
            let Some(later) = self.changed_registry(line, restored, &mut failures).await else {
                continue;
            };
            registry.adopt_revocations(&later);
            if ca_version(&later) <= ca_version(&registry) {
                continue;
            }
            if line.is_preferred {
                registry.ca_state = later.ca_state;
            } else if line.is_live {
                doubts.push(format!(
                    "backup {} of another line has newer CAs; if that line was production, rotate \
                     the restored CAs",
                    line.newest.name()
                ));
            }
        }
        let undone = |error| format!("later revocations are undone, so repeat them: {error}");
        doubts.extend(failures.first().map(undone));
        Ok(Some(registry.encode_to_vec()))
    }

    /// Returns the newest readable registry in `line`, unless it is that of `restored`.
    async fn changed_registry(
        &self,
        line: &SuccessorLine<'_>,
        restored: &Manifest,
        failures: &mut Vec<Error>,
    ) -> Option<Registry> {
        let nodes = self.tree.line(line.tip.id).into_iter().rev();
        let mut later = self.manifests(nodes.take_while(|it| it.id != restored.id));
        while let Some(read) = later.next().await {
            let Ok(backup) = read.map_err(|failure| failures.push(failure.into())) else {
                continue;
            };
            // Two lines can reach the same version with different changes.
            if backup.origin.registry_version.is_none()
                || line.has_backup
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
