//! Decides which member saves the scheduled backups.

use units::NodeId;
use upkeep::peer_rpc::{PeerRequest, PeerResponse};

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
