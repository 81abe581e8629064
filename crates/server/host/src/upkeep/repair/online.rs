//! Repairs a member while it runs.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use pipeline::{StateWork, marker};
use tokio::sync::{oneshot, watch};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};
use transport::CallError;
use units::NodeId;

use super::delivery::Mailbox;
use super::fetch::Destination;
use super::wire::{Attempt, Calls};
use super::{Action, DONE, PENDING, Roster, Scratch, Step, Unrepaired};
use crate::error::{Error, TimeoutCause};
use crate::ids::entropy;
use crate::peers::ask::Answer;
use crate::upkeep::Upkeep;
use crate::upkeep::corruption::has_alarm;

/// How often a member with automatic repair looks for its alarm. To watch the published state
/// instead would wake a task for every group of entries.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// The pause after a failed automatic repair doubles up to this, because each attempt can make all
/// voters read their data.
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// How often a repaired member proposes to clear its alarm. An election can lose a proposal.
const ANNOUNCEMENTS_MAX: usize = 3;

type Outcome = Result<(), Unrepaired>;

/// The repairs of this member.
pub(crate) struct Repairs {
    /// The outcome of the newest repair; `None` while it runs.
    outcome: watch::Sender<Option<Outcome>>,
    pub(crate) mailbox: Mailbox,
}

impl Repairs {
    pub(crate) fn new() -> Self {
        // The outcome is asked for only after a repair has begun.
        let lost = Unrepaired::because("it has restarted during the repair; repeat the command");
        let outcome = watch::Sender::new(Some(Err(lost)));
        Self { outcome, mailbox: Mailbox::default() }
    }

    /// Whether this member is being repaired.
    pub(crate) fn is_running(&self) -> bool {
        self.outcome.borrow().is_none()
    }

    /// Waits until no repair runs, and the copy of the last one is removed.
    pub(crate) async fn idle(&self) {
        drop(self.outcome.subscribe().wait_for(Option::is_some).await);
    }
}

/// Repairs this member whenever the alarm CORRUPT names it, if that is enabled.
pub(crate) async fn repair_when_named(upkeep: &Upkeep) {
    if !upkeep.config.auto_repair {
        return;
    }
    let own = upkeep.latest.identity.node;
    let is_named = || has_alarm(upkeep, own);
    let mut pause = LOOK_EVERY;
    loop {
        sleep(pause).await;
        // A member that applies old entries after a start can have an alarm that is cleared later.
        let is_due = is_named()
            && upkeep.requests.linearize(upkeep.config.request_timeout).await.is_ok()
            && is_named();
        // The repair logs why it has failed.
        let has_failed = is_due && upkeep.repair(own).await.is_err();
        pause = if has_failed { PAUSE_MAX.min(pause * 2) } else { LOOK_EVERY };
    }
}

impl Calls for Upkeep {
    async fn send(&self, to: NodeId, step: Step) -> Result<Bytes, CallError> {
        if to == self.latest.identity.node {
            return self.answer_step(step).await.map(Answer::into_wire).ok_or(CallError::NoAnswer);
        }
        self.peers.call(to, step.into_wire()).await.unwrap_or(Err(CallError::Unreachable))
    }

    fn mailbox(&self) -> &Mailbox {
        &self.repairs.mailbox
    }
}

impl Upkeep {
    /// Has a member repair itself, and waits for the outcome.
    pub(crate) async fn repair(&self, member: NodeId) -> Outcome {
        let attempt = Attempt { calls: self, member, id: entropy() };
        attempt.ask(member, Action::Begin).await?;
        loop {
            match attempt.ask(member, Action::Outcome).await? {
                Answer::Done(_) => return Ok(()),
                // The member has waited before it answered, so this loop needs no pause.
                Answer::Pending(_) => {}
                _ => return Err(Unrepaired::unexpected(member)),
            }
        }
    }

    pub(super) fn begin_repair(&self) -> Result<Answer, Unrepaired> {
        let scratch = self.config.scratch.clone().ok_or(Error::NotCapable)?;
        let upkeep = self.itself.upgrade().filter(|_| !self.shutdown.has_stopped());
        let upkeep = upkeep.ok_or(Error::Stopped)?;
        if self.repairs.outcome.send_replace(None).is_some() {
            self.replacement.needs_log.store(true, Ordering::SeqCst);
            self.runtime.spawn(run(upkeep, scratch));
        }
        Ok(DONE)
    }

    pub(super) async fn repair_outcome(&self) -> Result<Answer, Unrepaired> {
        // After the timeout there is no outcome yet, and the question is repeated.
        _ = timeout(self.config.request_timeout / 4, self.repairs.idle()).await;
        let outcome = self.repairs.outcome.borrow().clone();
        outcome.map_or(Ok(PENDING), |outcome| outcome.map(|()| DONE))
    }
}

async fn run(upkeep: Arc<Upkeep>, scratch: Scratch) {
    let own = upkeep.latest.identity.node;
    info!("local-member-id" = %own, "starting a repair");
    let mut outcome = replace(&upkeep, &scratch).await;
    if outcome.is_ok() {
        outcome = announce(&upkeep).await;
    }
    let removed = spawn_blocking(move || scratch.remove().map_err(Unrepaired::from)).await;
    if let Err(error) = removed.unwrap_or_else(|error| Err(error.into())) {
        warn!("error" = %error, "failed to remove the copy of a repair; the next start retries");
    }
    match &outcome {
        Ok(()) => info!("local-member-id" = %own, "repaired local member"),
        Err(error) => warn!("local-member-id" = %own, "error" = %error, "failed to repair"),
    }
    upkeep.replacement.needs_log.store(false, Ordering::SeqCst);
    upkeep.repairs.outcome.send_replace(Some(outcome));
}

async fn replace(upkeep: &Arc<Upkeep>, scratch: &Scratch) -> Outcome {
    // The room that is left must be enough for the engine, which stores the records once more.
    let has_room = &|bytes| bytes <= upkeep.free_space.spare();
    let destination = Destination { scratch, config: upkeep.config.state, has_room };
    let voters = Roster::of(&upkeep.latest.published().members).ids();
    let attempt = Attempt { calls: &**upkeep, member: upkeep.latest.identity.node, id: entropy() };
    let mut copy = attempt.fetch(&voters, &destination).await?;

    let (index, mut published) = (copy.published().applied.index, upkeep.latest.watch_published());
    let applied = published.wait_for(|state| state.applied.index >= index);
    if timeout(upkeep.config.request_timeout, applied).await.is_err() {
        return Err(Error::TimedOut(TimeoutCause::Applying).into());
    }
    // Most entries are applied here, where they do not delay the state machine.
    let (member, to) = (Arc::clone(upkeep), marker(&upkeep.latest.published()));
    let copy =
        spawn_blocking(move || member.replacement.replay(&mut copy, &to).map(|()| copy)).await??;

    // A leader could not renew leases while its engine is replaced.
    if let Some(successor) = upkeep.handover.successors().first().copied()
        && let Err(error) = upkeep.handover.transfer(successor).await
    {
        warn!("error" = %error, "failed to transfer leadership; the repair continues");
    }
    let (outcome, mut installed) = oneshot::channel();
    *upkeep.replacement.ready.lock() = Some((copy, outcome));
    upkeep.queues.applier.post(StateWork::Repair);
    tokio::select! {
        outcome = &mut installed => return outcome.map_err(|_| Error::Stopped)?,
        _ = upkeep.shutdown.stopped() => {}
    }
    // If the state machine's owner has taken the copy, its files must stay until it is done.
    drop(upkeep.replacement.ready.lock().take());
    installed.await.map_err(|_| Error::Stopped)?
}

async fn announce(upkeep: &Upkeep) -> Outcome {
    let mut announced = upkeep.propose_repaired().await;
    for _ in 1..ANNOUNCEMENTS_MAX {
        if announced.is_err() {
            sleep(upkeep.config.consensus.election_timeout).await;
            announced = upkeep.propose_repaired().await;
        }
    }
    announced.map_err(|error| {
        Unrepaired(format!("its data is repaired, but its alarm is not cleared: {error}"))
    })
}
