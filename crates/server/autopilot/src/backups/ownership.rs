//! Which member saves the backups, and which backups are its cluster's.

use backup::{Manifest, StoreOverview};
use recovery::TimelineRelation;
use recovery::succession::Provenance;
use state::Level;
use tracing::warn;
use units::NodeId;
use upkeep::peer_rpc::{PeerRequest, PeerResponse};

use super::BackupTaskError;
use crate::pilot::Pilot;

/// The leader saves the backups. If it has no target or cannot use it, the first member that can
/// does. Voters come first, because they have the CA keys. A member that has failed keeps trying.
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

/// The newest backup that this cluster has saved, unless another writer has continued it.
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

/// The cluster's timeline and addresses.
pub(super) fn provenance(pilot: &Pilot) -> Provenance {
    let (timeline, peer_urls) = (pilot.timeline_report().timeline, pilot.running_urls());
    Provenance { timeline, peer_urls, ..Provenance::default() }
}

pub(super) fn has_cluster_id(pilot: &Pilot, backup: &Manifest) -> bool {
    backup.cluster_id() == format!("{:x}", pilot.handle.identity().cluster.0)
}

/// Commits a new identity for a backup. Without one, the backup belongs to its timeline, which is
/// better than no backup.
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
