//! The leader promotes learners that have caught up.

use std::sync::Arc;

use proto::etcdserverpb::AlarmType;
use tracing::info;
use units::{Index, Term};

use crate::Error;
use crate::members::HEALTHY_AFTER;
use crate::shared::Shared;
use crate::versions::version_of;

/// Promotes each learner that has started, is healthy, and has the log up to `goal`. Then sets
/// `goal` to the commit index, for the next round (§4.2.1).
///
/// etcd's rule for a requested promotion does not suffice here: the missing tenth of a long log can
/// take hours to send, and a learner that has stopped still has the other nine.
pub(crate) async fn promote_learners(
    shared: &Shared,
    goal: &mut Option<(Term, Index)>,
) -> Result<(), Error> {
    let status = shared.status().await?.consensus;
    let former = goal.replace((status.term, status.commit));
    let Some((_, goal)) = former.filter(|(term, _)| *term == status.term) else { return Ok(()) };
    // A learner can have received wrong data, and would then help to outvote the right data.
    if shared.published().alarms.any(AlarmType::Corrupt) {
        return Ok(());
    }
    let members = Arc::clone(&shared.published().members);
    for peer in status.peers.iter().filter(|peer| peer.matched >= goal) {
        let member = members.current.get(&peer.id);
        if member.is_some_and(|member| member.is_learner && !member.name.is_empty())
            && shared.peers.connected(&[peer.id], HEALTHY_AFTER) > 0
            // The connection to a learner that hangs stays open for some seconds.
            && version_of(shared, peer.id).await.is_some()
        {
            shared.promote_here(peer.id).await?;
            info!("promoted-member-id" = %peer.id, "promoted a learner automatically");
        }
    }
    Ok(())
}
