//! Offline repair: fetches a verified copy of the state for a member that cannot start, because its
//! storage engine is damaged or missing, or because its log lacks entries that it has acknowledged.
//!
//! Such a member does not know its peers, because the membership is stored in the engine. It waits
//! until a peer connects, and requests the voter list from that peer. It does not participate in
//! consensus meanwhile. The copy is stored in a second storage engine, and the result of the repair
//! is the copy's Raft snapshot metadata (`Marker`).
//!
//! The member may also have forgotten which entries it acknowledged, and how it voted. The copy
//! makes that safe. The copy's last entry, the mark, was proposed after this member stopped, and a
//! majority applied it without this member. Therefore:
//! - The copy contains every entry that was committed with this member's acknowledgement.
//! - If this member voted for a candidate before it stopped, that candidate's log lacks the mark.
//!   So neither the majority nor this member votes for that candidate again.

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

/// How long the repair keeps starting new attempts. This is long enough to wait for peers that are
/// starting at the same time as this member.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);

/// The delay between attempts, about one election timeout.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The state machine of a member that fetches a copy before it starts. Its only effects are
/// [`Effect::SetPeers`], and the tasks `Call`, `ReceiveCopy`, `EndCopy` and `DiscardCopy`.
pub struct OfflineRepair {
    io: TaskIo,
    retry_deadline: Time,
    /// The peer that most recently sent a Raft message or a request.
    last_seen_peer: Option<NodeId>,
    /// The voters discovered by all attempts so far.
    peers: BTreeMap<u64, Peer>,
    phase: OfflinePhase,
}

enum OfflinePhase {
    /// Waiting until this time has passed and a peer has connected.
    Waiting(Time),
    ListingVoters(SentStep),
    Fetching(CopyFetch),
    /// Deleting the copy of a failed attempt.
    Discarding(RepairError, TaskId),
    Ended(Result<Marker, RepairError>),
}

impl OfflineRepair {
    /// Starts the repair of the member `node`. `seed` must be random.
    #[must_use]
    pub fn new(now: Time, node: NodeId, seed: u64) -> Self {
        let io = TaskIo::new(now, node, seed);
        let retry_deadline = now + RETRY_TIMEOUT;
        let peers = BTreeMap::new();
        let phase = OfflinePhase::Waiting(now);
        let mut repair = Self { io, retry_deadline, last_seen_peer: None, peers, phase };
        repair.handle_timeout(now);
        repair
    }

    /// Returns the response that a member in offline repair sends to a peer request, or `None` if
    /// it does not respond.
    #[must_use]
    pub fn respond(request: PeerRequest) -> Option<PeerResponse> {
        let is_repair_request = matches!(request, PeerRequest::Repair(_));
        is_repair_request.then(|| PeerResponse::RepairFailed(RepairError::NoEngine.to_string()))
    }

    /// Reports that a peer has sent a Raft message or a request.
    pub fn peer_seen(&mut self, now: Time, peer: NodeId) {
        self.last_seen_peer = Some(peer);
        self.handle_timeout(now);
    }

    /// Reports the result of a task.
    pub fn task_finished(&mut self, now: Time, id: TaskId, result: Result<TaskOutput, TaskError>) {
        self.io.finished_task = Some((id, result));
        self.handle_timeout(now);
    }

    /// Runs all work that is due.
    pub fn handle_timeout(&mut self, now: Time) {
        self.io.now = now;
        self.io.deadline = None;
        while let Some(next) = self.next_phase() {
            self.phase = next.unwrap_or_else(|error| {
                OfflinePhase::Discarding(error, self.io.run(Task::DiscardCopy))
            });
        }
    }

    /// Returns the next effect.
    pub fn poll(&mut self) -> Option<Effect> {
        self.io.effects.pop_front()
    }

    /// Returns when [`handle_timeout`](Self::handle_timeout) must be called next.
    #[must_use]
    pub fn deadline(&self) -> Option<Time> {
        self.io.deadline
    }

    /// Returns the Raft snapshot metadata of the verified copy, or the last attempt's error.
    /// Returns `None` until the repair has finished.
    #[must_use]
    pub fn outcome(&self) -> Option<&Result<Marker, RepairError>> {
        if let OfflinePhase::Ended(outcome) = &self.phase { Some(outcome) } else { None }
    }

    /// Completes the current phase, and returns the next one. Returns `None` if the phase has to
    /// wait, so `?` works like `.await`: the method is called again after the next event.
    fn next_phase(&mut self) -> Option<Result<OfflinePhase, RepairError>> {
        let io = &mut self.io;
        Some(match &mut self.phase {
            OfflinePhase::Waiting(start_at) => Ok(match self.last_seen_peer {
                Some(last_seen_peer) => {
                    io.wait_until(*start_at)?;
                    let attempt = RepairAttempt::new(io, io.node);
                    OfflinePhase::ListingVoters(attempt.send(
                        io,
                        last_seen_peer,
                        RepairAction::ListVoters,
                    ))
                }
                None => {
                    io.wait_until(self.retry_deadline)?;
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
                // A failed deletion is ignored: the next attempt deletes the leftover files, or
                // fails with the same error.
                drop(io.result(*task)?);
                if io.now >= self.retry_deadline {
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
        // Never remove a peer. The list may come from a lagging member, and the transport would
        // tell an omitted peer that it was removed from the cluster.
        for voter in list.voters.into_iter().filter(|voter| voter.id != self.io.node.0) {
            self.peers.insert(voter.id, Peer { id: NodeId(voter.id), urls: voter.urls });
        }
        self.io.effects.push_back(Effect::SetPeers(self.peers.values().cloned().collect()));
        OfflinePhase::Fetching(CopyFetch::start(&mut self.io, voters))
    }
}
