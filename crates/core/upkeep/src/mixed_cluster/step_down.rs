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
    /// The number of attempts so far. Each one picks the next voter, because a voter may be too far
    /// behind.
    attempts: usize,
    phase: StepDownPhase,
}

#[derive(Default)]
enum StepDownPhase {
    #[default]
    Idle,
    QueryingStatus(Broadcast),
    Transferring(TaskId),
    Pausing(Time),
}

impl LeaderStepDown {
    pub(crate) fn advance(&mut self, io: &mut TaskIo, facts: &UpkeepFacts) -> Option<()> {
        let pause = StepDownPhase::Pausing(io.now + facts.config.election_timeout / 4);
        self.phase = match &mut self.phase {
            StepDownPhase::Idle => {
                facts.leading.filter(|_| facts.is_out_of_service())?;
                let is_ready =
                    |id: &NodeId| !facts.is_learner(*id) && facts.connected.contains_key(id);
                StepDownPhase::QueryingStatus(Broadcast::start(
                    io,
                    facts.peers().filter(is_ready),
                    PeerRequest::Status(()),
                ))
            }
            StepDownPhase::QueryingStatus(broadcast) => {
                let mut statuses = broadcast.wait(io)?;
                statuses.retain(|_, response| {
                    matches!(response, Ok(PeerResponse::Status(_))) || is_unsupported(response)
                });
                let serving: Vec<NodeId> = statuses.into_keys().collect();
                self.attempts += 1;
                match self.attempts.checked_rem(serving.len()) {
                    Some(at) => {
                        StepDownPhase::Transferring(io.run(Task::TransferLeader(serving[at])))
                    }
                    None => {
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
