//! Carries revocations into the restore of an earlier point, so that it brings back no certificate,
//! machine or CA that the cluster has withdrawn since. The registry records them.

use prost::Message;
use proto::autopilotpb::Registry;
use recovery::TimelineRelation;

use crate::catalog::Catalog;
use crate::database::BoltInput;
use crate::error::Error;
use crate::manifest::Manifest;

pub(crate) const REGISTRY_BUCKET: &[u8] = b"etcdd_registry";
pub(crate) const REGISTRY_KEY: &[u8] = b"registry";

/// Returns the encoded registry of `snapshot`, which starts the chain of `restored`, with the
/// revocations and the CA certificates of the newest backup. Returns `None` if there is nothing to
/// add.
pub(crate) async fn updated_registry(
    catalog: &Catalog<'_>,
    restored: &Manifest,
    snapshot: &BoltInput,
) -> Result<Option<Vec<u8>>, Error> {
    let Some(mut registry) = read_registry(snapshot)? else { return Ok(None) };
    // Only a cluster from `etcdd init` has machines, and issues certificates.
    if registry.machines.is_empty() {
        return Ok(None);
    }
    let Some(newest) = catalog.last_intact_before(u64::MAX).await? else { return Ok(None) };
    let relation = newest.timeline().compare(restored.timeline());
    let has_same_version = newest.origin.registry_version == restored.origin.registry_version;
    if newest.chain_number() == restored.chain_number()
        || relation == TimelineRelation::Same && has_same_version
        || relation == TimelineRelation::Unrelated
    {
        return Ok(None);
    }
    let later = catalog.store.open(&catalog.manifest(newest.chain_number()).await?).await?;
    let Some(later) = read_registry(&later)? else { return Ok(None) };
    registry.adopt_revocations(&later);
    if !later.ca_state.is_empty() {
        registry.ca_state = later.ca_state;
    }
    Ok(Some(registry.encode_to_vec()))
}

fn read_registry(snapshot: &BoltInput) -> Result<Option<Registry>, Error> {
    let record = snapshot.reader.get(REGISTRY_BUCKET, REGISTRY_KEY)?;
    record.map(|value| snapshot.decode((REGISTRY_KEY.into(), value))).transpose()
}
