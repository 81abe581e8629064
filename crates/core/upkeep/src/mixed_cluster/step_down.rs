//! Transfers leadership away from a member that is out of service, that is, one that still votes
//! but whose data must not be served.
//!
//! Such a member still campaigns, because its log may be the only complete one. As leader it can
//! neither expire leases nor send snapshots, so it brings a serving voter up to date, and transfers
//! leadership to that voter.

use alloc::vec::Vec;

use tracing::warn;
use units::{NodeId, Time};

use crate::broadcast::{Broadcast, is_unsupported};
use crate::effect::{Task, TaskId};
use crate::facts::UpkeepFacts;
use crate::io::TaskIo;
use crate::peer_rpc::{PeerRequest, PeerResponse};

/// The state machine that retries the leadership transfer until it succeeds.
#[derive(Default)]
pub(crate) struct LeaderStepDown {
    /// The number of attempts so far. Each attempt picks the next voter, round-robin, because a
    /// voter may be too far behind to become the leader.
    attempts: usize,
    phase: StepDownPhase,
}

#[derive(Default)]
enum StepDownPhase {
    #[default]
    Idle,
    /// Finding out which of the connected voters are in service.
    QueryingStatus(Broadcast),
    Transferring(TaskId),
    /// Waiting until this time before the next attempt.
    Pausing(Time),
}

impl LeaderStepDown {
    /// Moves to the next phase. Returns `None` if the current phase has to wait, so `?` works like
    /// `.await`: the method is called again after the next event.
    pub(crate) fn advance(&mut self, io: &mut TaskIo, facts: &UpkeepFacts) -> Option<()> {
        let pause = StepDownPhase::Pausing(io.now + facts.config.election_timeout / 4);
        self.phase = match &mut self.phase {
            StepDownPhase::Idle => {
                facts.leader_term.filter(|_| facts.is_out_of_service())?;
                let is_connected_voter =
                    |id: &NodeId| !facts.is_learner(*id) && facts.connected.contains_key(id);
                StepDownPhase::QueryingStatus(Broadcast::start(
                    io,
                    facts.peers().filter(is_connected_voter),
                    PeerRequest::Status(()),
                ))
            }
            StepDownPhase::QueryingStatus(broadcast) => {
                let mut statuses = broadcast.wait(io)?;
                // etcd does not implement the request, and is never out of service.
                statuses.retain(|_, response| {
                    matches!(response, Ok(PeerResponse::Status(_))) || is_unsupported(response)
                });
                let serving_voters: Vec<NodeId> = statuses.into_keys().collect();
                self.attempts += 1;
                match self.attempts.checked_rem(serving_voters.len()) {
                    Some(index) => StepDownPhase::Transferring(
                        io.run(Task::TransferLeader(serving_voters[index])),
                    ),
                    None => {
                        // No voter is in service. Log that with exponentially decreasing frequency.
                        if self.attempts.is_power_of_two() {
                            warn!(
                                "this leader is out of service, and waits for a voter that serves"
                            );
                        }
                        pause
                    }
                }
            }
            StepDownPhase::Transferring(task) => {
                if let Err(error) = io.result(*task)? {
                    warn!("error" = %error, "a leader out of service failed to hand over");
                }
                pause
            }
            StepDownPhase::Pausing(until) => {
                io.wait_until(*until)?;
                StepDownPhase::Idle
            }
        };
        Some(())
    }
}
