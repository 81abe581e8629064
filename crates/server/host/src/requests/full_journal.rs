//! Lets a follower refuse requests while its leader finds the journal's database full.
//!
//! A full database usually has room for the small row that begins a term. So only the leader's
//! batches fail, and no call of a follower shows the fault.

use std::sync::Arc;

use journal::{Fault, FaultKind};
use tokio::time::{sleep, timeout};
use upkeep::question::{Answer, Question};

use super::Requests;
use crate::latest::{JournalAccess, JournalHealth};
use crate::threads::journal_calls::end_requests;

/// A leader whose batch fails keeps its term for at least an election timeout. It is asked this
/// often in that time, so a late answer does not hide the fault.
const QUESTIONS_PER_TIMEOUT: u32 = 4;

/// Takes over the leader's fault, and ends it when the leader has none. Does not return.
pub(crate) async fn run(requests: Arc<Requests>, health: Arc<JournalHealth>) {
    // The leader's answer must not end a fault that this member has met itself.
    let mut was_full = false;
    loop {
        sleep(requests.config.consensus.election_timeout / QUESTIONS_PER_TIMEOUT).await;
        let Some(is_full) = ask_leader(&requests).await else { continue };
        if is_full {
            let fault = Fault::new(FaultKind::Full, "the leader cannot append its entries");
            health.failed(&fault, JournalAccess::Write);
            end_requests(&requests.effects);
        } else if was_full {
            health.works(JournalAccess::Write);
        }
        was_full = is_full;
    }
}

/// Whether the leader finds the database full; `None` if no other member answers as the leader.
async fn ask_leader(requests: &Requests) -> Option<bool> {
    let Requests { config, latest, peers, .. } = requests;
    let leader = latest.leading().leadership.leader;
    let leader = leader.filter(|id| *id != latest.identity.node && peers.is_connected(*id))?;
    let asked = peers.ask(leader, Question::JournalFull(()));
    match timeout(config.consensus.election_timeout, asked).await {
        Ok(Ok(Answer::JournalFull(is_full))) => Some(is_full),
        _ => None,
    }
}
