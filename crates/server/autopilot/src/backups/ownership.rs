//! Decides which member saves the scheduled backups, and which backups in the backup target belong
//! to this cluster.
//!
//! A backup is attributed to a cluster in two ways. It records the cluster's timeline, and it
//! carries an *identity*, a random ID that the cluster stores in its replicated backup *ledger*.

use backup::{Manifest, StoreOverview};
use recovery::TimelineRelation;
use recovery::succession::Provenance;
use units::NodeId;
use upkeep::peer_rpc::{PeerRequest, PeerResponse};

use super::BackupTaskError;
use crate::pilot::Pilot;

/// Returns whether this member should save the next backup.
///
/// Normally the leader saves the backups. If the leader has no backup target or cannot use it, the
/// first member that can save backups takes over. Voters are preferred, because they have the CA
/// keys. A member whose last attempt failed keeps retrying.
pub(super) async fn is_backup_writer(pilot: &Pilot) -> bool {
    let leader_status = pilot.handle.cluster().leader_status();
    let own_id = pilot.handle.identity().node;
    let Some(leader) = leader_status.leadership.leader.filter(|leader| *leader != own_id) else {
        // There is no other known leader, so save only if this member is an established leader.
        return leader_status.ready;
    };
    let saves_backups = |response: &PeerResponse| match response {
        PeerResponse::ReconcilerSettings(settings) => Some(settings.saves_backups),
        _ => None,
    };
    let request = PeerRequest::ReconcilerSettings(());
    if pilot.handle.cluster().query_member(leader, request).await.as_ref().and_then(saves_backups)
        != Some(false)
    {
        return false;
    }
    let responses = pilot.query_all(request).await;
    let (_, members) = pilot.registry_and_members();
    let can_save =
        |id: &NodeId| *id == own_id || responses.get(id).and_then(saves_backups) == Some(true);
    let candidates = members.current.iter().filter(|(id, _)| can_save(id));
    candidates.min_by_key(|(_, member)| member.is_learner).is_some_and(|(id, _)| *id == own_id)
}

/// Returns the newest backup that this cluster has saved. A backup does not count if another
/// cluster has since extended its chain.
pub(super) fn newest_own_backup<'a>(
    pilot: &Pilot,
    overview: &'a StoreOverview,
) -> Result<Option<&'a Manifest>, BackupTaskError> {
    let ledger = pilot.keyspace.data.published().backup_ledger()?;
    let own_provenance = provenance(pilot);
    let is_own = |backup: &&Manifest| match own_provenance.timeline.compare(backup.timeline()) {
        TimelineRelation::Same => {
            let backup_provenance = backup.provenance();
            backup_provenance.agrees_with(&ledger)
                && !own_provenance.may_be_copy_of(backup_provenance)
        }
        TimelineRelation::Unknown => has_cluster_id(pilot, backup),
        _ => false,
    };
    Ok(overview.tips().iter().rfind(is_own))
}

/// Returns the cluster's timeline and peer URLs, which identify it as the writer of a backup.
pub(super) fn provenance(pilot: &Pilot) -> Provenance {
    let timeline = pilot.timeline_report().timeline;
    let peer_urls = pilot.running_urls();
    Provenance { timeline, peer_urls, ..Provenance::default() }
}

pub(super) fn has_cluster_id(pilot: &Pilot, backup: &Manifest) -> bool {
    backup.cluster_id() == format!("{:x}", pilot.handle.identity().cluster.0)
}
