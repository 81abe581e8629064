//! Carries out the effects of [`lifecycle::checkpoints`].

use std::sync::Arc;

use lifecycle::checkpoints::{Checkpointing, Effect, Event, Observation};
use tokio::time::sleep;
use upkeep::question::Answer;

use super::{Answers, Requests};
use crate::disks::Checkpoints;

/// Works until the member stops. No view of the engine is in use afterwards.
pub(crate) async fn run(store: Arc<Checkpoints>, requests: Arc<Requests>, answers: Arc<Answers>) {
    let mut machine = Checkpointing::new(store.bytes_min, store.election_timeout);
    let mut event = Some(Event::Done);
    while let Some(last) = event {
        event = carry_out(machine.next(last), &store, &requests, &answers).await;
    }
}

/// Returns `None` if the member has stopped.
async fn carry_out(
    effect: Effect,
    store: &Arc<Checkpoints>,
    requests: &Requests,
    answers: &Answers,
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
            let seen =
                requests.latest.peek(|state| Observation::of(clock.now(), &status, state, bytes));
            Event::Observed(seen)
        }
        Effect::Pause(span) => shutdown.unless_stopped(sleep(span)).await.map(|()| Event::Done)?,
        Effect::Report(checkpoint, began) => {
            store.report(&checkpoint, clock.now().since(began));
            Event::Done
        }
        Effect::Store(fence) => Event::Stored(store.store(fence).await?),
        Effect::Trim(fence) => {
            Event::Written(store.write(fence, move |journal| journal.trim(fence)).await?)
        }
        Effect::Verify => {
            match shutdown.unless_stopped(answers.ask_upkeep(upkeep::Event::Verify)).await? {
                Ok(Some(Answer::Done(()))) => Event::Verified,
                _ => Event::Done,
            }
        }
    })
}
