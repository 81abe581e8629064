//! The initial corruption check: compares a member's keyspace hash with those of its peers, before
//! it serves them. etcd's `InitialCorruptCheck` feature gate enables it.
//!
//! A member responds to its peers only after this check, except over QUIC, which responds as soon
//! as the transport starts.
//!
//! In a mixed cluster, which has both etcd and etcdd members, a member uses
//! `MemberHandle::compare_beside_etcd` instead.

use std::sync::Arc;

use host::{Error as HostError, KeyspaceHash, MemberHandle};
use proto::etcdserverpb::RangeRequest;
use state::read;
use tracing::{info, warn};
use units::{NodeId, Revision};

use crate::Error;

/// Compares this member's keyspace with that of every other member, at this member's latest
/// revision. A peer that does not respond, or has compacted that revision, is skipped with a
/// warning.
///
/// # Errors
///
/// Returns an error if a peer's data differs, unless a majority of the voters has this member's
/// hash.
pub(crate) async fn check(handle: &MemberHandle) -> Result<(), Error> {
    let local_id = handle.identity().node;
    info!("local-member-id" = %local_id, "starting initial corruption check");
    let fetch_error = |error: HostError| {
        Error::Inconsistent(format!("{local_id} failed to fetch hash ({error})"))
    };
    let local = handle.keyspace().hash(local_id, Revision(0)).await.map_err(fetch_error)?;
    let members = Arc::clone(&handle.cluster().published().members);
    let mut has_mismatch = false;
    let mut agreeing = vec![local_id];
    for id in members.current.keys().copied().filter(|id| *id != local_id) {
        match handle.keyspace().hash(id, local.revision).await {
            Ok(remote) if remote.hash == local.hash => agreeing.push(id),
            Ok(_) if is_empty_compaction_hash(handle, &local, id).await => {
                warn!("remote-peer-id" = %id, "cannot compare hashes: remote peer has compacted");
            }
            Ok(remote) => has_mismatch |= report_mismatch(&local, &remote, id),
            Err(error) => warn!(
                "remote-peer-id" = %id,
                "error" = %error,
                "failed to get hash from remote peer"
            ),
        }
    }
    if has_mismatch {
        // Keep running if the majority agrees, because the peer that differs may need this member
        // for its repair.
        if members.is_majority(|id| agreeing.contains(&id)) {
            warn!(
                "local-member-id" = %local_id,
                "a peer differs; the majority has this member's hash"
            );
            return Ok(());
        }
        return Err(Error::Inconsistent(format!("{local_id} found data inconsistency with peers")));
    }
    info!("local-member-id" = %local_id, "initial corruption checking passed; no corruption");
    Ok(())
}

/// Returns whether the peer's hash comes from a compaction at a revision that has no keys. By
/// etcd's rules, such a hash covers different key versions than the hash of a member that has not
/// compacted yet.
async fn is_empty_compaction_hash(handle: &MemberHandle, local: &KeyspaceHash, id: NodeId) -> bool {
    let key = "\0".into();
    let range_end = "\0".into();
    let revision = local.revision.0;
    let all = RangeRequest { key, range_end, revision, count_only: true, ..Default::default() };
    let counted = handle.keyspace().read(move |state| read::range(state, &all)).await;
    if !matches!(counted, Ok(Ok(found)) if found.count == 0) {
        return false;
    }
    // Hashing a negative revision reads nothing, and returns the peer's current compaction
    // revision.
    let current = handle.keyspace().hash(id, Revision(-1)).await;
    current.is_ok_and(|current| {
        current.compacted >= local.revision && current.compacted > local.compacted
    })
}

/// Logs two different hashes. Returns whether they are comparable, and so prove an inconsistency.
fn report_mismatch(local: &KeyspaceHash, remote: &KeyspaceHash, id: NodeId) -> bool {
    let field_name = if local.compacted == remote.compacted { "hash" } else { "compact revision" };
    warn!(
        "local-member-revision" = local.revision.0,
        "local-member-compact-revision" = local.compacted.0,
        "local-member-hash" = local.hash,
        "remote-peer-id" = %id,
        "remote-peer-revision" = remote.revision.0,
        "remote-peer-compact-revision" = remote.compacted.0,
        "remote-peer-hash" = remote.hash,
        "found different {field_name} values from remote peer"
    );
    // If only one of the members has compacted, different hashes prove nothing.
    local.compacted == remote.compacted
}
