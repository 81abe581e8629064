//! The registry of the autopilot. It is small, so a change replaces all of it. The change has an
//! effect only if it follows the present version, so no decision rests on an outdated registry.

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

/// Stores the encoded successor of `present`. See [`set_registry`](crate::set_registry).
pub(crate) fn replace(
    present: &Registry,
    encoded: &[u8],
    tables: &mut Overlay,
) -> Result<Registry, Refusal> {
    if encoded.len() > Registry::BYTES_MAX {
        return Err(Refusal::NoSpace);
    }
    let next = Registry::decode(encoded).map_err(|_| Refusal::Unsupported)?;
    if Some(next.version) != present.version.checked_add(1) {
        return Err(Refusal::Compacted);
    }
    tables.put(CLUSTER, REGISTRY, encoded.to_vec());
    Ok(next)
}

/// Why etcd cannot continue with this registry, as a sentence for the operator.
pub(crate) fn obstacle(registry: &Registry) -> Option<&'static str> {
    (!registry.machines.is_empty()).then_some(
        "the cluster renews and revokes its own certificates, and etcd does not: restore a \
         snapshot with etcd instead",
    )
}
