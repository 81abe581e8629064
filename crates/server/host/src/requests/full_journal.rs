//! Makes a follower reject requests while the journal is full.
//!
//! A full database usually still has space for the small row that starts a term. Only the leader's
//! appends fail, so a follower never sees the error in its own database calls. It therefore polls
//! the leader.

use std::sync::Arc;

use journal::{Fault, FaultKind};
use tokio::time::{sleep, timeout};
use upkeep::peer_rpc::{PeerRequest, PeerResponse};

use super::LocalRequests;
use crate::latest::{JournalAccess, JournalHealth};
use crate::threads::journal_calls::fail_pending_requests;

/// How many times per election timeout the leader is polled. After a failed append, the leader
/// stays in its term for at least one election timeout. With several polls in that time, the
/// follower detects the error even if one response is late.
const POLLS_PER_TIMEOUT: u32 = 4;

/// Copies the leader's "database full" error to this member's journal health, and clears it when
/// the leader reports that there is space again. Never returns.
pub(crate) async fn run(requests: Arc<LocalRequests>, health: Arc<JournalHealth>) {
    // Clear the error only after the leader has reported it. Otherwise a poll would clear an error
    // that this member has encountered itself.
    let mut was_full = false;
    loop {
        sleep(requests.config.consensus.election_timeout / POLLS_PER_TIMEOUT).await;
        let Some(is_full) = poll_leader(&requests).await else { continue };
        if is_full {
            let fault = Fault::new(FaultKind::Full, "the leader cannot append its entries");
            health.note_failure(&fault, JournalAccess::Write);
            fail_pending_requests(&requests.effects);
        } else if was_full {
            health.note_success(JournalAccess::Write);
        }
        was_full = is_full;
    }
}

/// Returns whether the leader finds the database full; `None` if no other member is the leader, or
/// if the leader does not respond.
async fn poll_leader(requests: &LocalRequests) -> Option<bool> {
    let LocalRequests { config, latest, peers, .. } = requests;
    let leader = latest.leader_status().leadership.leader;
    let leader = leader.filter(|id| *id != latest.identity.node && peers.is_connected(*id))?;
    let response = peers.request(leader, PeerRequest::JournalFull(()));
    match timeout(config.consensus.election_timeout, response).await {
        Ok(Ok(PeerResponse::JournalFull(is_full))) => Some(is_full),
        _ => None,
    }
}
