//! Drives [`lifecycle::checkpoints`], the state machine that decides when a leader stores a
//! checkpoint of its state in the journal (the log in an external database), and when it trims the
//! journal.

use std::sync::Arc;

use lifecycle::checkpoints::{CheckpointObservation, CheckpointScheduler, Effect, Event};
use tokio::time::sleep;
use upkeep::peer_rpc::PeerResponse;

use super::{LocalRequests, PeerRpcService};
use crate::disks::CheckpointTransfers;

/// Runs the state machine until the member stops. No engine view is in use after this returns.
pub(crate) async fn run(
    store: Arc<CheckpointTransfers>,
    requests: Arc<LocalRequests>,
    peer_rpc: Arc<PeerRpcService>,
) {
    let mut machine = CheckpointScheduler::new(store.bytes_min, store.election_timeout);
    let mut event = Some(Event::Done);
    while let Some(previous) = event {
        event = execute(machine.next(previous), &store, &requests, &peer_rpc).await;
    }
}

/// Executes an effect, and returns the event that reports its result. Returns `None` if the member
/// has stopped.
async fn execute(
    effect: Effect,
    store: &Arc<CheckpointTransfers>,
    requests: &LocalRequests,
    peer_rpc: &PeerRpcService,
) -> Option<Event> {
    let (shutdown, clock) = (&requests.shutdown, requests.effects.clock);
    Some(match effect {
        Effect::AwaitAppend => {
            Event::Appended(shutdown.unless_stopped(store.to_store.next()).await?)
        }
        Effect::Commit(fence, checkpoint) => Event::Written(
            store.write(fence, move |journal| journal.put_checkpoint(fence, checkpoint)).await?,
        ),
        Effect::Observe => {
            let status = loop {
                match requests.status().await {
                    Ok(status) => break status.consensus,
                    // The node's queue is full, or closed.
                    Err(_) => shutdown.unless_stopped(sleep(store.election_timeout)).await?,
                }
            };
            let bytes = store.health.head().map_or(0, |head| head.bytes);
            let observation = requests
                .latest
                .peek(|state| CheckpointObservation::of(clock.now(), &status, state, bytes));
            Event::Observed(observation)
        }
        Effect::Pause(duration) => {
            shutdown.unless_stopped(sleep(duration)).await.map(|()| Event::Done)?
        }
        Effect::Report(checkpoint, began) => {
            store.record_stored(&checkpoint, clock.now().since(began));
            Event::Done
        }
        Effect::Store(fence) => Event::Stored(store.store(fence).await?),
        Effect::Trim(fence) => {
            Event::Written(store.write(fence, move |journal| journal.trim(fence)).await?)
        }
        Effect::Verify => {
            match shutdown.unless_stopped(peer_rpc.query_upkeep(upkeep::Event::Verify)).await? {
                Ok(Some(PeerResponse::Done(()))) => Event::Verified,
                _ => Event::Done,
            }
        }
    })
}
