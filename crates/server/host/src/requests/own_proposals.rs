//! Proposals that no client has requested: revocations of expired leases, checkpoints, alarms and
//! automatic compactions.

use std::sync::Arc;

use node::Urgency;
use tokio::sync::{Semaphore, mpsc};

use super::{Proposer, Requests};
use crate::log_lines::compactions::AutoCompaction;
use crate::threads::OwnProposal;

/// How many may be in progress at once. They must not crowd out clients, for example when many
/// leases expire. etcd's value.
const IN_PROGRESS_MAX: usize = 16;

/// Proposes the commands of the state machine. Outcomes are only logged: the state machine notices
/// when a command is applied, and proposes a lost one again.
pub(crate) async fn run(
    requests: Arc<Requests>,
    mut commands: mpsc::UnboundedReceiver<OwnProposal>,
) {
    let permits = Arc::new(Semaphore::new(IN_PROGRESS_MAX));
    while let Some((command, by_leader_of)) = commands.recv().await {
        // The state machine revokes only expired leases.
        requests.metrics.leases.expired.add(u64::from(command.lease_revoke.is_some()));
        let (requests, permit) =
            (Arc::clone(&requests), Arc::clone(&permits).acquire_owned().await);
        tokio::spawn(async move {
            let compaction = AutoCompaction::begin(&command, &requests.config.state);
            let proposer = by_leader_of.map_or(Proposer::AnyLeader, Proposer::LeaderOf);
            let outcome = requests.propose(*command, Urgency::Urgent, proposer).await;
            if let Some(compaction) = compaction {
                compaction.end(&outcome);
            }
            drop(permit);
        });
    }
}
