//! Repairs a member while it runs.
//!
//! The copy applies this member's log until it has the member's applied index. It then replaces the
//! engine's content atomically. The applied index stays the same, so consensus and the log are not
//! involved, and a crash leaves either the old or the new content.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use backend::Fault;
use bytes::Bytes;
use node::Marker;
use pipeline::{StateWork, marker};
use raftlog::ReadError;
use state::{Export, Machine, Published};
use tokio::sync::{oneshot, watch};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};
use transport::CallError;
use units::NodeId;

use super::delivery::Mailbox;
use super::fetch::Destination;
use super::wire::{Action, Attempt, Calls};
use super::{DONE, PENDING, Roster, Scratch, Step, Unrepaired};
use crate::ask::Answer;
use crate::corruption::has_alarm;
use crate::recovery::READ_BYTES_MAX;
use crate::shared::Shared;
use crate::start::entropy;
use crate::{Cause, Ending, Error};

/// How often a member with automatic repair looks for its alarm. To watch the published state
/// instead would wake a task for every group of entries.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// The pause after a failed automatic repair doubles up to this, because each attempt can make all
/// voters read their data.
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// How often a repaired member proposes to clear its alarm. An election can lose a proposal.
const ANNOUNCEMENTS_MAX: usize = 3;

type Outcome = Result<(), Unrepaired>;

/// A verified copy that waits for the state machine's owner, and the channel for the outcome.
type Ready = (Machine, oneshot::Sender<Outcome>);

/// The repairs of this member.
pub(crate) struct Repairs {
    /// The outcome of the newest repair; `None` while it runs.
    outcome: watch::Sender<Option<Outcome>>,
    ready: Mutex<Option<Ready>>,
    announcements: AtomicU64,
    pub(crate) mailbox: Mailbox,
}

impl Repairs {
    pub(crate) fn new() -> Self {
        // The outcome is asked for only after a repair has begun.
        let lost = Unrepaired::because("it has restarted during the repair; repeat the command");
        let outcome = watch::Sender::new(Some(Err(lost)));
        let (ready, mailbox) = Default::default();
        Self { outcome, ready, announcements: AtomicU64::new(0), mailbox }
    }

    /// Whether this member is being repaired. Its log must not be trimmed then.
    pub(crate) fn is_running(&self) -> bool {
        self.outcome.borrow().is_none()
    }

    /// How many finished repairs of any member this member has seen in the log.
    pub(crate) fn announcements(&self) -> u64 {
        self.announcements.load(Ordering::SeqCst)
    }

    pub(super) fn count_announcement(&self) {
        self.announcements.fetch_add(1, Ordering::SeqCst);
    }

    /// Waits until no repair runs, and the copy of the last one is removed.
    pub(crate) async fn idle(&self) {
        drop(self.outcome.subscribe().wait_for(Option::is_some).await);
    }

    fn ready(&self) -> MutexGuard<'_, Option<Ready>> {
        // No code that holds this lock panics in the middle of a change.
        self.ready.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Repairs this member whenever the alarm CORRUPT names it, if that is enabled.
pub(crate) async fn repair_when_named(shared: &Shared) {
    if !shared.config.auto_repair {
        return;
    }
    let own = shared.identity.node;
    let is_named = || has_alarm(shared, own);
    let mut pause = LOOK_EVERY;
    loop {
        sleep(pause).await;
        // A member that applies old entries after a start can have an alarm that is cleared later.
        let is_due =
            is_named() && shared.linearize(shared.request_timeout()).await.is_ok() && is_named();
        // The repair logs why it has failed.
        let has_failed = is_due && shared.repair(own).await.is_err();
        pause = if has_failed { PAUSE_MAX.min(pause * 2) } else { LOOK_EVERY };
    }
}

impl Calls for Shared {
    async fn send(&self, to: NodeId, step: Step) -> Result<Bytes, CallError> {
        if to == self.identity.node {
            return self.answer_step(step).await.map(Answer::into_wire).ok_or(CallError::NoAnswer);
        }
        self.call(to, step.into_wire()).await.unwrap_or(Err(CallError::Unreachable))
    }

    fn mailbox(&self) -> &Mailbox {
        &self.repairs.mailbox
    }
}

impl Shared {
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
        let shared = self.weak().upgrade().filter(|_| self.ending.borrow().is_none());
        let shared = shared.ok_or(Error::Stopped)?;
        if self.repairs.outcome.send_replace(None).is_some() {
            self.runtime.spawn(run(shared, scratch));
        }
        Ok(DONE)
    }

    pub(super) async fn repair_outcome(&self) -> Result<Answer, Unrepaired> {
        // After the timeout there is no outcome yet, and the question is repeated.
        _ = timeout(self.request_timeout() / 4, self.repairs.idle()).await;
        let outcome = self.repairs.outcome.borrow().clone();
        outcome.map_or(Ok(PENDING), |outcome| outcome.map(|()| DONE))
    }

    /// Replaces the engine's content with the copy that is ready. Only the owner of the state
    /// machine calls this, so `current` stays the newest state meanwhile.
    pub(crate) fn install_copy(&self, current: &Published) -> Result<Option<Machine>, Ending> {
        let Some((mut copy, outcome)) = self.repairs.ready().take() else { return Ok(None) };
        let mut replaced = self.replay(&mut copy, &marker(current));
        if replaced.is_ok() {
            info!("index" = current.applied.index.0, "replacing the data with the verified copy");
            match self.stores.replace(&mut Export::new(copy.published())) {
                Err(full @ Fault::Full { .. }) => replaced = Err(full.into()),
                other => other?,
            }
        }
        drop(copy);
        let mut machine = None;
        if replaced.is_ok() {
            machine = Some(self.stores.open_machine(self.config.state)?);
            self.reads.hashes.forget();
        }
        // The receiver is gone if the member stops.
        drop(outcome.send(replaced));
        Ok(machine)
    }

    /// Applies this member's log to the copy, up to a position that this member has applied.
    fn replay(&self, copy: &mut Machine, to: &Marker) -> Outcome {
        let last = to.position.index;
        while copy.published().applied.index < last {
            let first = copy.published().applied.index.next();
            let read = self.stores.with(|open| open.reader.read(first, last, READ_BYTES_MAX));
            let entries = read.ok_or(Error::Stopped)?.map_err(|error| match error {
                ReadError::Fault(fault) => Unrepaired::from(fault),
                _ => {
                    Unrepaired(format!("a snapshot has replaced entry {first}; repeat the repair"))
                }
            })?;
            copy.apply(self.clock.now(), &entries)?;
        }
        if marker(copy.published()) != *to {
            return Err(Unrepaired::because("the copy has other members or another last entry"));
        }
        Ok(())
    }
}

async fn run(shared: Arc<Shared>, scratch: Scratch) {
    let own = shared.identity.node;
    info!("local-member-id" = %own, "starting a repair");
    let mut outcome = replace(&shared, &scratch).await;
    if outcome.is_ok() {
        outcome = announce(&shared).await;
    }
    let removed = spawn_blocking(move || scratch.remove().map_err(Unrepaired::from)).await;
    if let Err(error) = removed.unwrap_or_else(|error| Err(error.into())) {
        warn!("error" = %error, "failed to remove the copy of a repair; the next start retries");
    }
    match &outcome {
        Ok(()) => info!("local-member-id" = %own, "repaired local member"),
        Err(error) => warn!("local-member-id" = %own, "error" = %error, "failed to repair"),
    }
    shared.repairs.outcome.send_replace(Some(outcome));
}

async fn replace(shared: &Arc<Shared>, scratch: &Scratch) -> Outcome {
    // The room that is left must be enough for the engine, which stores the records once more.
    let has_room = &|bytes| bytes <= shared.space.spare();
    let destination = Destination { scratch, config: shared.config.state, has_room };
    let voters = Roster::of(&shared.published().members).ids();
    let attempt = Attempt { calls: &**shared, member: shared.identity.node, id: entropy() };
    let mut copy = attempt.fetch(&voters, &destination).await?;

    let (index, mut published) = (copy.published().applied.index, shared.published.subscribe());
    let applied = published.wait_for(|state| state.applied.index >= index);
    if timeout(shared.request_timeout(), applied).await.is_err() {
        return Err(Error::TimedOut(Cause::Applying).into());
    }
    // Most entries are applied here, where they do not delay the state machine.
    let (member, to) = (Arc::clone(shared), marker(&shared.published()));
    let copy = spawn_blocking(move || member.replay(&mut copy, &to).map(|()| copy)).await??;

    // A leader could not renew leases while its engine is replaced.
    if let Some(successor) = shared.successors().first().copied()
        && let Err(error) = shared.transfer(successor).await
    {
        warn!("error" = %error, "failed to transfer leadership; the repair continues");
    }
    let (outcome, mut installed) = oneshot::channel();
    *shared.repairs.ready() = Some((copy, outcome));
    shared.applier.post(StateWork::Repair);
    let mut ending = shared.ending.subscribe();
    tokio::select! {
        outcome = &mut installed => return outcome.map_err(|_| Error::Stopped)?,
        _ = ending.wait_for(Option::is_some) => {}
    }
    // If the state machine's owner has taken the copy, its files must stay until it is done.
    drop(shared.repairs.ready().take());
    installed.await.map_err(|_| Error::Stopped)?
}

async fn announce(shared: &Shared) -> Outcome {
    let mut announced = shared.propose_repaired().await;
    for _ in 1..ANNOUNCEMENTS_MAX {
        if announced.is_err() {
            sleep(shared.config.consensus.election_timeout).await;
            announced = shared.propose_repaired().await;
        }
    }
    announced.map_err(|error| {
        Unrepaired(format!("its data is repaired, but its alarm is not cleared: {error}"))
    })
}
