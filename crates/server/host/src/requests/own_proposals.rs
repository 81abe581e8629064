//! Proposes the commands that the state machine originates, rather than a client: revocations of
//! expired leases, lease checkpoints, alarms and automatic compactions.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use node::ProposalPriority;
use state::{CommandOp, Level};
use tokio::sync::{Semaphore, mpsc};

use super::{LocalRequests, Proposer};
use crate::log_lines::compactions::AutoCompactionLog;
use crate::threads::OwnProposal;

/// The maximum number of proposals in flight from each queue. They must not crowd out clients, for
/// example when many leases expire. Same as in etcd.
const IN_FLIGHT_MAX: usize = 16;

/// Proposes the state machine's commands. Their outcomes are only logged, because the state machine
/// sees when a command is applied, and proposes a lost one again.
pub(crate) async fn run(
    requests: Arc<LocalRequests>,
    mut commands: mpsc::UnboundedReceiver<OwnProposal>,
) {
    // Lease checkpoints have their own queue. Keep-alives wait for checkpoints to be cleared, so
    // those commands must not queue behind revocations. The state machine limits the rate of both.
    let (checkpoints, queued_checkpoints) = mpsc::unbounded_channel();
    let (others, queued_others) = mpsc::unbounded_channel();
    let dispatch = async move {
        while let Some(proposal) = commands.recv().await {
            let queue = if proposal.0.lease_checkpoint.is_some() { &checkpoints } else { &others };
            queue.send(proposal).expect("a queue is read until its sender is dropped");
        }
    };
    tokio::join!(
        dispatch,
        propose_all(&requests, queued_checkpoints),
        propose_all(&requests, queued_others)
    );
}

/// Proposes the commands of one queue. Lease checkpoints are submitted in order, because the
/// command that clears a checkpoint must follow it in the log.
async fn propose_all(
    requests: &Arc<LocalRequests>,
    mut queue: mpsc::UnboundedReceiver<OwnProposal>,
) {
    let permits = Arc::new(Semaphore::new(IN_FLIGHT_MAX));
    // A proposal is submitted to the node on its first poll, so polling once preserves the order.
    // Below this command level it may wait first, and must be awaited instead.
    let may_wait = || requests.latest.peek(|state| state.level) < Level::IMPORTED;
    while let Some(proposal) = queue.recv().await {
        let is_ordered = proposal.0.lease_checkpoint.is_some();
        let permit = Arc::clone(&permits).acquire_owned().await;
        let task_requests = Arc::clone(requests);
        let mut proposing = Box::pin(async move {
            propose(&task_requests, proposal).await;
            drop(permit);
        });
        if is_ordered {
            let could_wait = may_wait();
            if poll_fn(|context| Poll::Ready(proposing.as_mut().poll(context))).await.is_ready() {
                continue;
            }
            if could_wait || may_wait() {
                proposing.await;
                continue;
            }
        }
        tokio::spawn(proposing);
    }
}

async fn propose(requests: &LocalRequests, (command, by_leader_of): OwnProposal) {
    // The state machine revokes only expired leases.
    requests
        .metrics
        .leases
        .expired
        .add(u64::from(matches!(CommandOp::of(&command), CommandOp::Revoke(_))));
    let config = requests.config.state.or_shared(requests.latest.published().registry());
    let compaction = AutoCompactionLog::begin(&command, &config);
    let proposer = by_leader_of.map_or(Proposer::AnyLeader, Proposer::LeaderOf);
    let outcome = requests.propose(*command, ProposalPriority::Urgent, proposer).await;
    if let Some(compaction) = compaction {
        compaction.end(&outcome);
    }
}
