//! Stores the registry: the replicated state of the autopilot, which manages members, certificates
//! and shared settings.
//!
//! The registry is small, so a change replaces all of it. The change is a compare-and-swap on the
//! registry's version, so no decision is based on a stale registry.

use alloc::sync::Arc;

use backend::{Fault, View};
use mvcc::Overlay;
use prost::Message;
use proto::autopilotpb::Registry;

use crate::refusal::Refusal;
use crate::tables::{CLUSTER, REGISTRY, damaged};

pub(crate) fn open(view: &dyn View) -> Result<Registry, Fault> {
    let stored = view.get(CLUSTER, REGISTRY)?.unwrap_or_default();
    Registry::decode(stored).map_err(|_| damaged(CLUSTER, "the registry is malformed"))
}

/// Replaces `current` with the `encoded` registry, which must have the next version. See
/// [`set_registry`](crate::set_registry).
pub(crate) fn replace(
    current: &Registry,
    encoded: &[u8],
    tables: &mut Overlay,
) -> Result<Registry, Refusal> {
    if encoded.len() > Registry::BYTES_MAX {
        return Err(Refusal::NoSpace);
    }
    let next = Registry::decode(encoded).map_err(|_| Refusal::Unsupported)?;
    if Some(next.version) != current.version.checked_add(1) {
        return Err(Refusal::Compacted);
    }
    tables.put(CLUSTER, REGISTRY, encoded.to_vec());
    Ok(next)
}

/// Revokes the certificates of deleted users, so that a new user with the same name does not
/// inherit them.
pub(crate) fn revoke_users(
    registry: &mut Arc<Registry>,
    tables: &mut Overlay,
    is_deleted: impl Fn(&str) -> bool,
) {
    let mut next = Registry::clone(registry);
    for certificate in next.certificates.iter_mut().filter(|it| !it.is_anonymous) {
        certificate.is_revoked |= is_deleted(&certificate.user);
    }
    if next != **registry {
        next.version = next.version.saturating_add(1);
        // Each member encodes the registry itself here, and an older release drops fields that it
        // does not know. So a new field needs a command level before it is used.
        tables.put(CLUSTER, REGISTRY, next.encode_to_vec());
        *registry = Arc::new(next);
    }
}

/// Returns the reason why this registry prevents a return to etcd, as a message for the operator.
pub(crate) fn reopen_obstacle(registry: &Registry) -> Option<&'static str> {
    (!registry.machines.is_empty()).then_some(
        "the cluster renews and revokes its own certificates, and etcd does not: restore a \
         snapshot with etcd instead",
    )
}
