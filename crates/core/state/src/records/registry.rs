//! Stores the autopilot's registry.
//!
//! The registry is small, so a change replaces all of it. The change is a compare-and-swap on the
//! registry's version, so no decision is based on a stale registry.

use alloc::sync::Arc;

use backend::{Fault, View};
use mvcc::Overlay;
use prost::Message;
use proto::autopilotpb::Registry;

use crate::codec::operation::Encoded;
use crate::refusal::Refusal;
use crate::tables::{CLUSTER, REGISTRY, damaged};

pub(crate) fn open(view: &dyn View) -> Result<Registry, Fault> {
    let stored = view.get(CLUSTER, REGISTRY)?.unwrap_or_default();
    Registry::decode(stored).map_err(|_| damaged(CLUSTER, "the registry is malformed"))
}

/// Replaces `current` with the `encoded` registry, which must have the next version.
pub(crate) fn replace(
    current: &Registry,
    encoded: Encoded<'_, Registry>,
    tables: &mut Overlay,
) -> Result<Registry, Refusal> {
    if encoded.bytes().len() > Registry::BYTES_MAX {
        return Err(Refusal::RegistryFull);
    }
    let updated = encoded.decode().ok_or(Refusal::Unsupported)?;
    if Some(updated.version) != current.version.checked_add(1) {
        return Err(Refusal::RegistryChanged);
    }
    tables.put(CLUSTER, REGISTRY, encoded.bytes().to_vec());
    Ok(updated)
}

/// Revokes the certificates of deleted users, so that a new user with the same name does not
/// inherit them.
pub(crate) fn revoke_user_certificates(
    registry: &mut Arc<Registry>,
    tables: &mut Overlay,
    is_deleted: impl Fn(&str) -> bool,
) {
    let mut updated = Registry::clone(registry);
    for certificate in updated.certificates.iter_mut().filter(|issued| !issued.is_anonymous) {
        certificate.is_revoked |= is_deleted(&certificate.user);
    }
    if updated != **registry {
        updated.version = updated.version.saturating_add(1);
        // Each member encodes the registry itself here, and an older release drops fields that it
        // does not know. So a new field may be used only once all members support it, which
        // requires a new command level.
        tables.put(CLUSTER, REGISTRY, updated.encode_to_vec());
        *registry = Arc::new(updated);
    }
}

/// If the cluster issues its own certificates, returns a message that tells the operator why it
/// cannot be migrated back to etcd.
pub(crate) fn reopen_blocker(registry: &Registry) -> Option<&'static str> {
    (!registry.machines.is_empty()).then_some(
        "the cluster renews and revokes its own certificates, and etcd does not: restore a \
         snapshot with etcd instead",
    )
}
