//! Proposes the commands that the state machine originates, rather than a client: revocations of
//! expired leases, lease checkpoints, alarms and automatic compactions.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use node::ProposalPriority;
use state::{CommandOp, Level};
use tokio::sync::{Semaphore, mpsc};

use super::{AllowedLeader, LocalRequests};
use crate::log_lines::compactions::AutoCompactionLog;
use crate::threads::OwnProposal;

/// The maximum number of proposals in flight from each queue, so that they do not crowd out
/// clients, for example when many leases expire. Same as in etcd.
const IN_FLIGHT_MAX: usize = 16;

/// Proposes the state machine's commands. Their results are only logged: the state machine itself
/// sees when a command is applied, and proposes a lost command again.
pub(crate) async fn run(
    requests: Arc<LocalRequests>,
    mut commands: mpsc::UnboundedReceiver<OwnProposal>,
) {
    // Lease checkpoint commands have their own queue. A keep-alive waits until its lease's
    // checkpoint is cleared, so these commands must not queue behind revocations. The channels can
    // be unbounded, because the state machine limits the rate of both kinds.
    let (checkpoints, queued_checkpoints) = mpsc::unbounded_channel();
    let (others, queued_others) = mpsc::unbounded_channel();
    let dispatch = async move {
        while let Some(proposal) = commands.recv().await {
            let queue = if proposal.0.lease_checkpoint.is_some() { &checkpoints } else { &others };
            queue.send(proposal).expect("the receiver must outlive its sender");
        }
    };
    tokio::join!(
        dispatch,
        propose_all(&requests, queued_checkpoints),
        propose_all(&requests, queued_others)
    );
}

/// Proposes the commands of one queue, concurrently. Lease checkpoint commands are submitted in
/// order, because the command that clears a checkpoint must follow that checkpoint in the log.
async fn propose_all(
    requests: &Arc<LocalRequests>,
    mut queue: mpsc::UnboundedReceiver<OwnProposal>,
) {
    let permits = Arc::new(Semaphore::new(IN_FLIGHT_MAX));
    // Normally a proposal reaches the node when its future is first polled, so polling each future
    // once before spawning it preserves the order. But while the cluster's command level is below
    // `IMPORTED`, a proposal may wait before it reaches the node. An ordered proposal must then be
    // awaited to completion.
    let is_level_too_low = || requests.latest.peek(|state| state.level) < Level::IMPORTED;
    while let Some(proposal) = queue.recv().await {
        let is_ordered = proposal.0.lease_checkpoint.is_some();
        let permit = Arc::clone(&permits).acquire_owned().await;
        let task_requests = Arc::clone(requests);
        let mut proposal_task = Box::pin(async move {
            propose(&task_requests, proposal).await;
            drop(permit);
        });
        if is_ordered {
            let was_level_too_low = is_level_too_low();
            if poll_fn(|context| Poll::Ready(proposal_task.as_mut().poll(context))).await.is_ready()
            {
                continue;
            }
            if was_level_too_low || is_level_too_low() {
                proposal_task.await;
                continue;
            }
        }
        tokio::spawn(proposal_task);
    }
}

async fn propose(requests: &LocalRequests, (command, required_term): OwnProposal) {
    // The state machine revokes only expired leases.
    requests
        .metrics
        .leases
        .expired
        .add(u64::from(matches!(CommandOp::of(&command), CommandOp::Revoke(_))));
    let config = requests.config.state.or_shared(requests.latest.published().registry());
    let compaction = AutoCompactionLog::begin(&command, &config);
    let allowed_leader = required_term.map_or(AllowedLeader::AnyLeader, AllowedLeader::LeaderOf);
    let result = requests.propose(*command, ProposalPriority::Urgent, allowed_leader).await;
    if let Some(compaction) = compaction {
        compaction.end(&result);
    }
}
