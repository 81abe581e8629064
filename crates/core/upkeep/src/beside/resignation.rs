//! A member that is out of service leads only to hand over.
//!
//! It still campaigns, because its log can be the only complete one. As the leader it cannot expire
//! leases or send snapshots, so it brings a voter that serves up to date, and transfers to it.

use alloc::vec::Vec;

use tracing::warn;
use units::{NodeId, Time};

use crate::broadcast::{Broadcast, is_unknown};
use crate::effect::{Task, TaskId};
use crate::facts::Facts;
use crate::io::Io;
use crate::question::{Answer, Question};

/// The attempts to hand over.
#[derive(Default)]
pub(crate) struct Resignation {
    /// Each attempt chooses another voter, because one may be too far behind.
    attempts: usize,
    phase: Phase,
}

#[derive(Default)]
enum Phase {
    #[default]
    Following,
    Asking(Broadcast),
    Transferring(TaskId),
    Pausing(Time),
}

impl Resignation {
    pub(crate) fn advance(&mut self, io: &mut Io, facts: &Facts) -> Option<()> {
        let pause = Phase::Pausing(io.now + facts.config.election_timeout / 4);
        self.phase = match &mut self.phase {
            Phase::Following => {
                facts.leading.filter(|_| facts.is_out_of_service())?;
                let is_ready =
                    |id: &NodeId| !facts.is_learner(*id) && facts.connected.contains_key(id);
                Phase::Asking(Broadcast::begin(
                    io,
                    facts.peers().filter(is_ready),
                    Question::Standing(()),
                ))
            }
            Phase::Asking(broadcast) => {
                let mut standings = broadcast.wait(io)?;
                standings
                    .retain(|_, one| matches!(one, Ok(Answer::Standing(_))) || is_unknown(one));
                let serving: Vec<NodeId> = standings.into_keys().collect();
                self.attempts += 1;
                match self.attempts.checked_rem(serving.len()) {
                    Some(at) => Phase::Transferring(io.run(Task::Transfer(serving[at]))),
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
            Phase::Transferring(task) => {
                if let Err(error) = io.result(*task)? {
                    warn!("error" = %error, "a leader out of service failed to hand over");
                }
                pause
            }
            Phase::Pausing(until) => {
                io.wait_until(*until)?;
                Phase::Following
            }
        };
        Some(())
    }
}
