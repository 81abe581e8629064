//! Drains a member, so that it can be stopped without disrupting clients.
//!
//! The drain is recorded in the registry. The drained member then redirects its clients to other
//! members, and hands over leadership.
//!
//! A drain is rejected if the remaining voters would not form a quorum. That check runs inside the
//! registry update, so two concurrent drains cannot each assume that the other drained member keeps
//! serving.

use host::Incident;
use state::{Members, Refusal};
use tokio::time::{sleep, timeout};
use tonic::Status;
use tracing::{info, warn};
use units::NodeId;
use upkeep::peer_rpc::{PeerRequest, PeerResponse, ProbeReport};

use crate::pilot::Pilot;

/// How many times the members are probed before a drain is rejected. One slow probe is normal, and
/// must not cause a rejection.
const PROBE_ROUNDS: usize = 3;

/// Undoes the drain of this member after it has restarted. Retries until that succeeds.
pub fn undo_own_drain(pilot: Pilot) -> impl Future<Output = ()> {
    let own_id = pilot.handle.identity().node;
    let is_drained = pilot.registry_and_members().0.drained.contains(&own_id.0);
    async move {
        while is_drained && let Err(status) = undo(&pilot, own_id).await {
            warn!("error" = status.message(), "failed to end this member's drain");
            sleep(pilot.config.request_timeout()).await;
        }
    }
}

pub(crate) async fn drain(pilot: &Pilot, id: NodeId) -> Result<(), Status> {
    // A cluster that keeps its log in an external journal, such as PostgreSQL, has no quorum to
    // lose.
    if pilot.config.storage.journal.is_some() {
        return Err(Status::unimplemented(
            "not supported with a journal: any member can be stopped",
        ));
    }
    for round in 1..=PROBE_ROUNDS {
        match mark_drained(pilot, id).await? {
            Ok(()) => break,
            Err(reason) if round == PROBE_ROUNDS => {
                return Err(Status::failed_precondition(reason.to_string()));
            }
            Err(_) => sleep(pilot.config.raft.election_timeout / 2).await,
        }
    }
    info!("member-id" = %id, "draining a member");
    pilot.handle.cluster().record_incident(&Incident::Drained(id), "an operator requested it");
    let mut leader_status = pilot.handle.cluster().watch_leader_status();
    let leadership_moved = leader_status
        .wait_for(|status| status.leadership.leader.is_some_and(|leader| leader != id));
    if timeout(pilot.config.request_timeout(), leadership_moved).await.is_err() {
        return Err(Status::aborted(format!("member {id} is drained, but still leads; try again")));
    }
    // The member notices the drain at its next health probe, and then closes its clients' streams.
    sleep(pilot.config.raft.election_timeout).await;
    Ok(())
}

pub(crate) async fn undo(pilot: &Pilot, id: NodeId) -> Result<(), Status> {
    let undone = pilot.update_registry(|registry, members| {
        registry.drained.retain(|drained| *drained != id.0);
        check_member(members, id)
    });
    undone.await
}

#[derive(Debug, thiserror::Error)]
#[error(
    "stopping member {id} would cost the quorum: of {voters} voters, only {serving} would serve"
)]
struct QuorumAtRisk {
    id: NodeId,
    voters: usize,
    serving: usize,
}

/// Records member `id` as drained. Returns the inner error if the remaining voters would not form a
/// quorum.
async fn mark_drained(pilot: &Pilot, id: NodeId) -> Result<Result<(), QuorumAtRisk>, Status> {
    let mut responses = pilot.query_all(PeerRequest::Probe(())).await;
    // A member whose own health probe is overdue (`Late`) does not count as serving.
    responses.retain(|_, response| *response != PeerResponse::Probe(ProbeReport::Overdue.into()));
    let marked = pilot.update_registry(|registry, members| {
        check_member(members, id)?;
        let keeps_serving = |member_id: NodeId| {
            member_id != id
                && responses.contains_key(&member_id)
                && !registry.drained.contains(&member_id.0)
        };
        if !members.is_majority(keeps_serving) {
            let voters = members.current.iter().filter(|(_, member)| !member.is_learner);
            return Ok(Err(QuorumAtRisk {
                id,
                voters: members.voters(),
                serving: voters.filter(|(id, _)| keeps_serving(**id)).count(),
            }));
        }
        registry.drained.retain(|member_id| {
            *member_id != id.0 && members.current.contains_key(&NodeId(*member_id))
        });
        registry.drained.push(id.0);
        Ok(Ok(()))
    });
    marked.await
}

fn check_member(members: &Members, id: NodeId) -> Result<(), Status> {
    members
        .current
        .get(&id)
        .map(drop)
        .ok_or_else(|| api::from_host_error(Refusal::MemberNotFound.into()))
}
