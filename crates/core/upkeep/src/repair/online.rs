//! Online repair: replaces a running member's data with a copy that a majority has confirmed.
//!
//! The copy is a voter's state at the mark, and is stored in a second storage engine. This member
//! replays its own log on the copy until the copy reaches this member's applied index. The copy
//! then replaces the main engine's content atomically. The applied index does not change, so
//! consensus and the log are not involved, and a crash leaves either the old or the new content.

use alloc::boxed::Box;

use tracing::{info, warn};
use units::{Index, Time};

use super::fetch::CopyFetch;
use crate::effect::{Effect, Task, TaskId};
use crate::error::RepairError;
use crate::facts::UpkeepFacts;
use crate::io::TaskIo;
use crate::mark::RepairMark;
use crate::peer_rpc::VoterList;
use crate::request_error::{RequestError, TimeoutCause};

/// How many times a repaired member proposes to clear its alarm. An election can drop a proposal.
const CLEAR_ALARM_ATTEMPTS_MAX: usize = 3;

type RepairResult = Result<(), RepairError>;

/// The state machine that repairs this member. The states are listed in order.
pub(crate) enum OnlineRepair {
    /// Fetching a verified copy.
    Fetching(Box<CopyFetch>),
    /// Waiting until this member has applied the mark's index, or until the deadline.
    AwaitingMark(Index, Time),
    /// Replaying most of the later entries on the copy, while the state machine keeps running.
    ReplayingOnCopy(TaskId),
    /// Transferring leadership, because a leader cannot renew leases while its data is being
    /// replaced.
    Transferring(TaskId),
    /// Replaying the last entries on the copy, and swapping it in.
    Replacing(TaskId),
    /// Proposing to clear the CORRUPT alarm. The number counts the attempts.
    ClearingAlarm(usize, TaskId),
    /// That proposal failed. Waiting for one election timeout before the next attempt.
    BackingOff(usize, Time),
    /// Deleting the copy. An error in any state leads here.
    Discarding(RepairResult, TaskId),
    /// No repair is running. Holds the outcome of the last one.
    Idle(RepairResult),
}

impl OnlineRepair {
    /// The state at startup. A peer requests the outcome only after it has started a repair. So if
    /// such a request arrives in this state, the member must have restarted during the repair.
    pub(crate) const INITIAL: Self = Self::Idle(Err(RepairError::Restarted));

    /// Starts a repair, unless one is running.
    pub(crate) fn start(&mut self, io: &mut TaskIo, facts: &UpkeepFacts) -> RepairResult {
        if !facts.config.supports_second_engine {
            return Err(RequestError::NotCapable.into());
        }
        if self.outcome().is_some() {
            info!("local-member-id" = %io.node, "starting a repair");
            // The replay needs the entries after the mark, so pin the log before the mark is
            // proposed.
            io.effects.push_back(Effect::PinLog);
            let voters = VoterList::of(&facts.state.members).ids();
            *self = Self::Fetching(Box::new(CopyFetch::start(io, voters)));
        }
        Ok(())
    }

    /// Returns the outcome of the last repair, or `None` while a repair is running.
    pub(crate) fn outcome(&self) -> Option<&RepairResult> {
        if let Self::Idle(outcome) = self { Some(outcome) } else { None }
    }

    /// Moves to the next state. Returns `None` if the current state has to wait, and is then called
    /// again after the next event.
    pub(crate) fn advance(&mut self, io: &mut TaskIo, facts: &UpkeepFacts) -> Option<()> {
        *self = self.next_state(io, facts)?.unwrap_or_else(|error| discard(io, Err(error)));
        Some(())
    }

    /// Completes the current state, and returns the next one. A `?` on an `Option` works like
    /// `.await`.
    fn next_state(
        &mut self,
        io: &mut TaskIo,
        facts: &UpkeepFacts,
    ) -> Option<Result<Self, RepairError>> {
        Some(match *self {
            Self::Fetching(ref mut fetch) => fetch.wait(io)?.map(|metadata| {
                Self::AwaitingMark(metadata.position.index, io.now + facts.config.request_timeout)
            }),
            Self::AwaitingMark(index, _) if io.has_reached(facts.state.applied.index, index) => {
                Ok(Self::ReplayingOnCopy(io.run(Task::ReplayOnCopy)))
            }
            Self::AwaitingMark(_, deadline) => {
                io.wait_until(deadline)?;
                Err(RequestError::TimedOut(TimeoutCause::Applying).into())
            }
            Self::ReplayingOnCopy(task) => match (io.result(task)?, facts.successor_if_leading()) {
                (Ok(_), Some(to)) => Ok(Self::Transferring(io.run(Task::TransferLeader(to)))),
                (Ok(_), None) => Ok(Self::Replacing(io.run(Task::ReplaceData))),
                (Err(error), _) => Err(error.into()),
            },
            Self::Transferring(task) => {
                if let Err(error) = io.result(task)? {
                    warn!("error" = %error, "failed to transfer leadership; the repair continues");
                }
                Ok(Self::Replacing(io.run(Task::ReplaceData)))
            }
            Self::Replacing(task) => {
                io.result(task)?.map(|_| clear_alarm(io, 1)).map_err(Into::into)
            }
            Self::ClearingAlarm(attempt, task) => match io.result(task)? {
                Ok(_) => Ok(discard(io, Ok(()))),
                Err(error) if attempt == CLEAR_ALARM_ATTEMPTS_MAX => {
                    Err(RepairError::AlarmStays(error))
                }
                Err(_) => Ok(Self::BackingOff(attempt, io.now + facts.config.election_timeout)),
            },
            Self::BackingOff(attempt, deadline) => {
                io.wait_until(deadline)?;
                Ok(clear_alarm(io, attempt + 1))
            }
            Self::Discarding(ref outcome, task) => {
                if let Err(error) = io.result(task)? {
                    warn!(
                        "error" = %error,
                        "failed to remove the copy of a repair; the next start retries"
                    );
                }
                match outcome {
                    Ok(()) => info!("local-member-id" = %io.node, "repaired local member"),
                    Err(reason) => {
                        warn!("local-member-id" = %io.node, "error" = %reason, "failed to repair");
                    }
                }
                io.effects.push_back(Effect::UnpinLog);
                Ok(Self::Idle(outcome.clone()))
            }
            Self::Idle(_) => return None,
        })
    }
}

fn clear_alarm(io: &mut TaskIo, attempt: usize) -> OnlineRepair {
    OnlineRepair::ClearingAlarm(
        attempt,
        io.propose_urgently(RepairMark::Repaired(io.node).command()),
    )
}

fn discard(io: &mut TaskIo, outcome: RepairResult) -> OnlineRepair {
    OnlineRepair::Discarding(outcome, io.run(Task::DiscardCopy))
}
