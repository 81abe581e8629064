//! Fetches a copy for a member that cannot run, because its engine is damaged or missing, or
//! because its log lacks entries that it has acknowledged.
//!
//! Such a member does not know its peers, because the engine has the list of members. It waits
//! until one of them connects, and asks that one. It takes no part in consensus meanwhile.
//!
//! The copy also makes up for forgotten acknowledgements and votes. Its last entry, the mark, was
//! proposed after this member had stopped, and a majority has applied it without this member. So
//! the copy contains every entry that was committed with this member's help. A candidate that this
//! member has voted for lacks the mark, and neither that majority nor this member votes for it.

use alloc::collections::BTreeMap;
use alloc::string::ToString;
use core::time::Duration;

use node::Marker;
use tracing::warn;
use transport::Peer;
use units::{NodeId, Time};

use super::fetch::CopyFetch;
use super::step::{RepairAttempt, SentStep};
use crate::effect::{Effect, Task, TaskId, TaskOutput};
use crate::error::{RepairError, TaskError};
use crate::io::TaskIo;
use crate::peer_rpc::{PeerRequest, PeerResponse, RepairAction, VoterList};

/// No attempt begins after this time. It is enough for peers that start together with this member.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);

/// The pause between attempts: about the time of an election.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The machine of a member that fetches a copy before it starts. Its only effects are
/// [`Effect::SetPeers`], and the tasks `Ask`, `ReceiveCopy`, `StoreChunk` and `DiscardCopy`.
pub struct OfflineRepair {
    io: TaskIo,
    until: Time,
    /// The peer that has last sent a frame or a question.
    contact: Option<NodeId>,
    /// The voters that the attempts have found.
    peers: BTreeMap<u64, Peer>,
    phase: OfflinePhase,
}

enum OfflinePhase {
    /// The member waits until this time, and for a peer.
    Waiting(Time),
    ListingVoters(SentStep),
    Fetching(CopyFetch),
    /// An attempt has failed.
    Discarding(RepairError, TaskId),
    Ended(Result<Marker, RepairError>),
}

impl OfflineRepair {
    /// Begins the repair of this member. `seed` is an unpredictable number.
    #[must_use]
    pub fn new(now: Time, node: NodeId, seed: u64) -> Self {
        let (io, until) = (TaskIo::new(now, node, seed), now + RETRY_TIMEOUT);
        let (peers, phase) = (BTreeMap::new(), OfflinePhase::Waiting(now));
        let mut repair = Self { io, until, contact: None, peers, phase };
        repair.handle_timeout(now);
        repair
    }

    /// The answer of such a member to a question; `None` if it gives none.
    #[must_use]
    pub fn respond(request: PeerRequest) -> Option<PeerResponse> {
        let is_step = matches!(request, PeerRequest::Repair(_));
        is_step.then(|| PeerResponse::RepairFailed(RepairError::NoEngine.to_string()))
    }

    /// Reports that a peer has sent a frame or a question.
    pub fn peer_seen(&mut self, now: Time, by: NodeId) {
        self.contact = Some(by);
        self.handle_timeout(now);
    }

    /// Reports the result of a task.
    pub fn task_finished(&mut self, now: Time, id: TaskId, result: Result<TaskOutput, TaskError>) {
        self.io.finished = Some((id, result));
        self.handle_timeout(now);
    }

    /// Does everything that is due.
    pub fn handle_timeout(&mut self, now: Time) {
        (self.io.now, self.io.deadline) = (now, None);
        while let Some(next) = self.next() {
            self.phase = next.unwrap_or_else(|error| {
                OfflinePhase::Discarding(error, self.io.run(Task::DiscardCopy))
            });
        }
    }

    /// The next effect.
    pub fn poll(&mut self) -> Option<Effect> {
        self.io.effects.pop_front()
    }

    /// When [`handle_timeout`](Self::handle_timeout) must be called.
    #[must_use]
    pub fn deadline(&self) -> Option<Time> {
        self.io.deadline
    }

    /// The last entry of the verified copy in the second engine, or the error of the last attempt.
    /// `None` until the repair has ended.
    #[must_use]
    pub fn outcome(&self) -> Option<&Result<Marker, RepairError>> {
        if let OfflinePhase::Ended(outcome) = &self.phase { Some(outcome) } else { None }
    }

    fn next(&mut self) -> Option<Result<OfflinePhase, RepairError>> {
        let io = &mut self.io;
        Some(match &mut self.phase {
            OfflinePhase::Waiting(until) => Ok(match self.contact {
                Some(contact) => {
                    io.wait_until(*until)?;
                    let attempt = RepairAttempt::new(io, io.node);
                    OfflinePhase::ListingVoters(attempt.send(io, contact, RepairAction::ListVoters))
                }
                None => {
                    io.wait_until(self.until)?;
                    OfflinePhase::Ended(Err(RepairError::NoContact))
                }
            }),
            OfflinePhase::ListingVoters(step) => match step.response(io)? {
                Ok(PeerResponse::Voters(list)) => Ok(self.start_fetch(list)),
                other => Err(other.err().unwrap_or_else(|| step.unexpected_response())),
            },
            OfflinePhase::Fetching(fetch) => {
                fetch.wait(io)?.map(|copy| OfflinePhase::Ended(Ok(copy)))
            }
            OfflinePhase::Discarding(error, task) => {
                // The next attempt removes what is left, or fails with the reason.
                drop(io.result(*task)?);
                if io.now >= self.until {
                    return Some(Ok(OfflinePhase::Ended(Err(error.clone()))));
                }
                warn!("local-member-id" = %io.node, "error" = %error, "failed to repair");
                Ok(OfflinePhase::Waiting(io.now + RETRY_DELAY))
            }
            OfflinePhase::Ended(_) => return None,
        })
    }

    fn start_fetch(&mut self, list: VoterList) -> OfflinePhase {
        let voters = list.ids();
        // Peers are only added. The list can come from a member that lags, and the transport would
        // tell a peer that is left out that it was removed from the cluster.
        for voter in list.voters.into_iter().filter(|voter| voter.id != self.io.node.0) {
            self.peers.insert(voter.id, Peer { id: NodeId(voter.id), urls: voter.urls });
        }
        self.io.effects.push_back(Effect::SetPeers(self.peers.values().cloned().collect()));
        OfflinePhase::Fetching(CopyFetch::start(&mut self.io, voters))
    }
}
