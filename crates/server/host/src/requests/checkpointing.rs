//! Drives [`lifecycle::checkpoints`], the state machine that decides when a leader stores a
//! checkpoint, and when it trims the journal.
//!
//! Each write to the journal carries a `fence`, the leader's fencing token.

use std::sync::Arc;

use lifecycle::checkpoints::{CheckpointObservation, CheckpointScheduler, Effect, Event};
use tokio::time::sleep;
use upkeep::peer_rpc::PeerResponse;

use super::{LocalRequests, PeerRpcService};
use crate::disks::CheckpointTransfers;

/// Runs the state machine until the member stops. When this returns, no checkpoint is reading from
/// the storage engine.
pub(crate) async fn run(
    transfers: Arc<CheckpointTransfers>,
    requests: Arc<LocalRequests>,
    peer_rpc: Arc<PeerRpcService>,
) {
    let mut scheduler = CheckpointScheduler::new(transfers.bytes_min, transfers.election_timeout);
    let mut event = Some(Event::Done);
    while let Some(last_event) = event {
        event = execute(scheduler.next(last_event), &transfers, &requests, &peer_rpc).await;
    }
}

/// Executes an effect, and returns the event that reports its result. Returns `None` if the member
/// has stopped.
async fn execute(
    effect: Effect,
    transfers: &Arc<CheckpointTransfers>,
    requests: &LocalRequests,
    peer_rpc: &PeerRpcService,
) -> Option<Event> {
    let shutdown = &requests.shutdown;
    let clock = requests.effects.clock;
    Some(match effect {
        Effect::AwaitAppend => {
            Event::Appended(shutdown.unless_stopped(transfers.to_store.next()).await?)
        }
        Effect::Commit(fence, checkpoint) => Event::Written(
            transfers
                .write(fence, move |journal| journal.put_checkpoint(fence, checkpoint))
                .await?,
        ),
        Effect::Observe => {
            let status = loop {
                match requests.status().await {
                    Ok(status) => break status.consensus,
                    // The node's queue is full or closed. Retry later, unless the member has
                    // stopped.
                    Err(_) => shutdown.unless_stopped(sleep(transfers.election_timeout)).await?,
                }
            };
            let journal_bytes = transfers.health.head().map_or(0, |head| head.bytes);
            let observation = requests.latest.peek(|state| {
                CheckpointObservation::of(clock.now(), &status, state, journal_bytes)
            });
            Event::Observed(observation)
        }
        Effect::Pause(duration) => {
            shutdown.unless_stopped(sleep(duration)).await.map(|()| Event::Done)?
        }
        Effect::Report(checkpoint, started) => {
            transfers.record_stored(&checkpoint, clock.now().since(started));
            Event::Done
        }
        Effect::Store(fence) => Event::Stored(transfers.store(fence).await?),
        Effect::Trim(fence) => {
            Event::Written(transfers.write(fence, move |journal| journal.trim(fence)).await?)
        }
        // Run a corruption check, because the checkpoint is about to replace the journal's entries.
        // `upkeep` compares the members' data.
        Effect::Verify => {
            match shutdown.unless_stopped(peer_rpc.query_upkeep(upkeep::Event::VerifyData)).await? {
                Ok(Some(PeerResponse::Done(()))) => Event::Verified,
                _ => Event::Done,
            }
        }
    })
}
