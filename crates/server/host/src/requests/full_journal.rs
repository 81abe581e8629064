//! Lets a follower refuse requests while its leader finds the journal's database full.
//!
//! A full database usually has room for the small row that begins a term. So only the leader's
//! batches fail, and no call of a follower shows the fault.

use std::sync::Arc;

use journal::{Fault, FaultKind};
use tokio::time::{sleep, timeout};
use upkeep::peer_rpc::{PeerRequest, PeerResponse};

use super::LocalRequests;
use crate::latest::{JournalAccess, JournalHealth};
use crate::threads::journal_calls::fail_pending_requests;

/// A leader whose batch fails keeps its term for at least an election timeout. It is asked this
/// often in that time, so a late answer does not hide the fault.
const POLLS_PER_TIMEOUT: u32 = 4;

/// Takes over the leader's fault, and ends it when the leader has none. Does not return.
pub(crate) async fn run(requests: Arc<LocalRequests>, health: Arc<JournalHealth>) {
    // The leader's answer must not end a fault that this member has met itself.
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

/// Whether the leader finds the database full; `None` if no other member answers as the leader.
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
