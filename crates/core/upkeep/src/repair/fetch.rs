//! Obtains a verified copy of the state for a repair. Each voter retains and hashes its state at
//! the mark. This member finds the digest that a majority agrees on, downloads a copy from one of
//! those voters into a second storage engine, and verifies it.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use node::Marker;
use units::{NodeId, injected_bug};

use super::download::CopyDownload;
use super::step::{RepairAttempt, SentStep, check_response};
use crate::broadcast::Broadcast;
use crate::digest::Digest;
use crate::error::{RepairError, TaskError};
use crate::io::TaskIo;
use crate::peer_rpc::{PeerResponse, RepairAction};

/// One attempt to get a verified copy. The caller discards the copy if the attempt fails.
pub(crate) struct CopyFetch {
    attempt: RepairAttempt,
    tally: DigestTally,
    phase: FetchPhase,
}

/// The phases of an attempt, in order.
enum FetchPhase {
    /// Telling the other voters to wait for the mark.
    Preparing(Broadcast),
    /// One voter proposes the mark.
    ProposingMark(SentStep),
    /// Polling the voters round-robin for their digests. Voters that have already reported one are
    /// polled too, so that their retained states do not expire.
    Comparing(SentStep),
    /// One member of the majority sends its state.
    Downloading(CopyDownload),
    /// Telling the voters to drop their states. An error in any phase leads here.
    Releasing(Result<Marker, RepairError>, Broadcast),
}

impl CopyFetch {
    pub(super) fn start(io: &mut TaskIo, voters: Vec<NodeId>) -> Self {
        let attempt = RepairAttempt::new(io, io.node);
        let node = io.node;
        // This member's own data does not count toward the majority.
        let others =
            voters.iter().copied().filter(|id| *id != node || injected_bug!(OwnDigestCounted));
        let broadcast = Broadcast::start(io, others, attempt.request(RepairAction::Prepare));
        let tally = DigestTally { voters, digests: BTreeMap::new(), failures: Vec::new() };
        Self { attempt, tally, phase: FetchPhase::Preparing(broadcast) }
    }

    /// Drives the attempt, and returns `None` until it has finished. On success, the second engine
    /// holds a verified copy, and the result is its Raft snapshot metadata (`Marker`).
    pub(super) fn wait(&mut self, io: &mut TaskIo) -> Option<Result<Marker, RepairError>> {
        loop {
            let attempt = self.attempt;
            let tally = &mut self.tally;
            let next = match &mut self.phase {
                FetchPhase::Preparing(broadcast) => {
                    for (id, response) in broadcast.wait(io)? {
                        tally.record(id, check_response(id, response));
                    }
                    // No voter has a digest yet. `majority` is called only to fail early if too few
                    // voters participate.
                    tally.majority().map(|_| {
                        let proposer = attempt.choose_member(&tally.participants());
                        FetchPhase::ProposingMark(attempt.send(io, proposer, RepairAction::Mark))
                    })
                }
                FetchPhase::ProposingMark(step) => step.response(io)?.map(|_| {
                    FetchPhase::Comparing(attempt.send(
                        io,
                        tally.next_after(None),
                        RepairAction::Digest,
                    ))
                }),
                FetchPhase::Comparing(step) => {
                    tally.record(step.to, step.response(io)?);
                    tally.majority().map(|majority| match majority {
                        Some((digest, members)) => FetchPhase::Downloading(CopyDownload::start(
                            io, attempt, digest, &members,
                        )),
                        None => {
                            let next = tally.next_after(Some(step.to));
                            FetchPhase::Comparing(attempt.send(io, next, RepairAction::Digest))
                        }
                    })
                }
                FetchPhase::Downloading(download) => {
                    let copy = download.wait(io)?;
                    let verified = copy.and_then(|copy| download.verify(copy, &tally.voters));
                    Ok(self.release(io, verified))
                }
                FetchPhase::Releasing(result, broadcast) => {
                    // Errors are ignored, because a state that is not released expires by itself.
                    broadcast.wait(io)?;
                    return Some(result.clone());
                }
            };
            self.phase = next.unwrap_or_else(|error| self.release(io, Err(error)));
        }
    }

    /// Tells the participants to drop their retained states. The attempt then ends with `result`.
    fn release(&self, io: &mut TaskIo, result: Result<Marker, RepairError>) -> FetchPhase {
        let request = self.attempt.request(RepairAction::Release);
        FetchPhase::Releasing(result, Broadcast::start(io, self.tally.participants(), request))
    }
}

/// The voters that participate in an attempt, and their digests.
struct DigestTally {
    /// All voters, including the member under repair if it is one.
    voters: Vec<NodeId>,
    /// The participating voters. A value is `None` until that voter has hashed its state.
    digests: BTreeMap<NodeId, Option<Digest>>,
    /// The errors of the voters that do not participate.
    failures: Vec<RepairError>,
}

impl DigestTally {
    /// Records a voter's response to `Prepare` or `Digest`. A voter that fails stops participating.
    fn record(&mut self, id: NodeId, response: Result<PeerResponse, RepairError>) {
        match response {
            Ok(PeerResponse::Digest(digest)) => self.digests.insert(id, Some(digest)),
            Ok(PeerResponse::Done(()) | PeerResponse::Pending(())) => self.digests.insert(id, None),
            other => {
                let unexpected =
                    || RepairError::Member(id, Box::new(TaskError::UnexpectedAnswer.into()));
                self.failures.push(other.err().unwrap_or_else(unexpected));
                self.digests.remove(&id)
            }
        };
    }

    /// Returns the majority's digest and its members, or `None` if there is no majority yet. Fails
    /// once a majority is impossible.
    fn majority(&self) -> Result<Option<(Digest, Vec<NodeId>)>, RepairError> {
        let quorum = if injected_bug!(RepairFromMinority) { 1 } else { self.voters.len() / 2 + 1 };
        let groups = self
            .digests
            .values()
            .flatten()
            .map(|digest| (*digest, self.voters_with(Some(*digest))));
        let largest = groups.max_by_key(|(_, members)| members.len());
        let agreeing = largest.as_ref().map_or(0, |(_, members)| members.len());
        if agreeing + self.voters_with(None).len() >= quorum {
            return Ok(largest.filter(|_| agreeing >= quorum));
        }
        let digests =
            self.digests.iter().filter_map(|(id, digest)| Some((*id, (*digest)?))).collect();
        let voters = self.voters.len();
        let failures = self.failures.clone();
        Err(RepairError::NoMajority { voters, digests, failures })
    }

    /// Returns the voters that reported `digest`. `None` selects those that are still hashing.
    fn voters_with(&self, digest: Option<Digest>) -> Vec<NodeId> {
        self.digests
            .iter()
            .filter(|(_, reported)| **reported == digest)
            .map(|(id, _)| *id)
            .collect()
    }

    fn participants(&self) -> Vec<NodeId> {
        self.digests.keys().copied().collect()
    }

    /// Returns the participant after `last`, in round-robin order.
    fn next_after(&self, last: Option<NodeId>) -> NodeId {
        let mut later = self.digests.keys().filter(|id| Some(**id) > last);
        *later
            .next()
            .or(self.digests.keys().next())
            .expect("at least one voter must participate while a majority is possible")
    }
}

#[cfg(test)]
mod tests;
