//! The leader promotes learners that have caught up.

use std::sync::Arc;

use proto::etcdserverpb::AlarmType;
use tokio::sync::Mutex;
use tracing::info;
use units::{Index, NodeId, Term};

use crate::error::Error;
use crate::requests::HEALTHY_AFTER;
use crate::upkeep::Upkeep;
use crate::upkeep::corruption::check_keyspace;

/// Promotes each learner that is healthy, has the log up to `goal`, and has the voters' hash. Then
/// sets `goal` to the commit index, for the next round (§4.2.1).
///
/// etcd's rule for a requested promotion does not suffice here: the missing tenth of a long log can
/// take hours to send, and a learner that has stopped still has the other nine.
pub(crate) async fn promote_learners(
    upkeep: &Arc<Upkeep>,
    hashing: &Mutex<()>,
    goal: &mut Option<(Term, Index)>,
) -> Result<(), Error> {
    let status = upkeep.requests.status().await?.consensus;
    let former = goal.replace((status.term, status.commit));
    let Some((_, goal)) = former.filter(|(term, _)| *term == status.term) else { return Ok(()) };
    // A learner can have received wrong data, and would then help to outvote the right data.
    if upkeep.latest.published().alarms.any(AlarmType::Corrupt) {
        return Ok(());
    }
    for peer in status.peers.iter().filter(|peer| peer.matched >= goal) {
        if !is_healthy_learner(upkeep, peer.id).await {
            continue;
        }
        let _turn = hashing.lock().await;
        // The hashes can take minutes, so the learner may have stopped meanwhile.
        if check_keyspace(upkeep).await?.contains(&peer.id)
            && is_healthy_learner(upkeep, peer.id).await
        {
            upkeep.members.promote_here(peer.id).await?;
            info!("promoted-member-id" = %peer.id, "promoted a learner automatically");
        }
    }
    Ok(())
}

async fn is_healthy_learner(upkeep: &Upkeep, id: NodeId) -> bool {
    let members = Arc::clone(&upkeep.latest.published().members);
    members.current.get(&id).is_some_and(|member| member.is_learner && !member.name.is_empty())
        && upkeep.peers.connected(&[id], HEALTHY_AFTER) > 0
        // The connection to a learner that hangs stays open for some seconds.
        && upkeep.peers.version_of(id).await.is_some()
}
