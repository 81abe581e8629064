//! Decides which member saves the scheduled backups, and which backups in the target belong to this
//! cluster.

use backup::{Manifest, StoreOverview};
use recovery::TimelineRelation;
use recovery::succession::Provenance;
use state::Level;
use tracing::warn;
use units::NodeId;
use upkeep::peer_rpc::{PeerRequest, PeerResponse};

use super::BackupTaskError;
use crate::pilot::Pilot;

/// Returns whether this member should save the next backup.
///
/// Normally the leader does. If the leader has no backup target or cannot use it, the first member
/// that can takes over. Voters are preferred, because they have the CA keys. A member whose last
/// attempt failed keeps retrying.
pub(super) async fn is_backup_writer(pilot: &Pilot) -> bool {
    let (leading, own_id) = (pilot.handle.leading(), pilot.handle.identity().node);
    let Some(leader) = leading.leadership.leader.filter(|leader| *leader != own_id) else {
        return leading.ready;
    };
    let saves_backups = |response: &PeerResponse| match response {
        PeerResponse::ReconcilerSettings(candidacy) => Some(candidacy.saves_backups),
        _ => None,
    };
    let request = PeerRequest::ReconcilerSettings(());
    if pilot.handle.query_member(leader, request).await.as_ref().and_then(saves_backups)
        != Some(false)
    {
        return false;
    }
    let (responses, (_, members)) = (pilot.query_all(request).await, pilot.cluster());
    let can_save =
        |id: &NodeId| *id == own_id || responses.get(id).and_then(saves_backups) == Some(true);
    let candidates = members.current.iter().filter(|(id, _)| can_save(id));
    candidates.min_by_key(|(_, member)| member.is_learner).is_some_and(|(id, _)| *id == own_id)
}

/// Returns the newest backup that this cluster has saved, unless another cluster has extended its
/// chain.
pub(super) fn newest_own_backup<'a>(
    pilot: &Pilot,
    overview: &'a StoreOverview,
) -> Result<Option<&'a Manifest>, BackupTaskError> {
    let ledger = pilot.handle.published().backup_ledger()?;
    let own = provenance(pilot);
    let is_own = |backup: &&Manifest| match own.timeline.compare(backup.timeline()) {
        TimelineRelation::Same => {
            let saved = backup.provenance();
            !saved.is_foreign_to(&ledger) && !own.may_be_copy_of(saved)
        }
        TimelineRelation::Unknown => has_cluster_id(pilot, backup),
        _ => false,
    };
    Ok(overview.tips().iter().rfind(is_own))
}

/// Returns the cluster's timeline and peer URLs, which identify it as the writer of a backup.
pub(super) fn provenance(pilot: &Pilot) -> Provenance {
    let (timeline, peer_urls) = (pilot.timeline_report().timeline, pilot.running_urls());
    Provenance { timeline, peer_urls, ..Provenance::default() }
}

pub(super) fn has_cluster_id(pilot: &Pilot, backup: &Manifest) -> bool {
    backup.cluster_id() == format!("{:x}", pilot.handle.identity().cluster.0)
}

/// Commits a random ID for the next backup through Raft, by which the cluster later recognizes the
/// backup as its own.
///
/// Returns `None` if that is not possible. The backup is then attributed only by its timeline,
/// which is better than saving no backup.
pub(super) async fn commit_identity(pilot: Pilot) -> Option<u64> {
    if pilot.handle.peek(|state| state.level < Level::BACKUPS) {
        return None;
    }
    let identity = u64::from_str_radix(&pki::hash(pki::new_secret())[..16], 16);
    let identity = identity.expect("a hash is hexadecimal");
    let committed = pilot.handle.execute(state::record_backup(identity)).await;
    let log_error =
        |error: &host::Error| warn!("error" = %error, "failed to commit a backup's identity");
    committed.inspect_err(log_error).ok().map(|_| identity)
}
