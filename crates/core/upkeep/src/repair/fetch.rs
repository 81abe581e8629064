//! Finds the state that a majority of the voters has, fetches a copy of it, and verifies that.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use node::Marker;
use units::{NodeId, planted};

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

/// An attempt goes through these phases from top to bottom.
enum FetchPhase {
    /// The other voters begin to wait for the mark.
    Preparing(Broadcast),
    /// One of them proposes it.
    Marking(SentStep),
    /// They are asked in turn for their digests. Those that have one are asked again, so that they
    /// keep their states.
    Comparing(SentStep),
    /// One member of the majority sends its state.
    Copying(CopyDownload),
    /// The voters drop their states. An error in any phase leads here.
    Releasing(Result<Marker, RepairError>, Broadcast),
}

impl CopyFetch {
    pub(super) fn start(io: &mut TaskIo, voters: Vec<NodeId>) -> Self {
        let (attempt, node) = (RepairAttempt::new(io, io.node), io.node);
        // The data of this member has no vote.
        let others = voters.iter().copied().filter(|id| *id != node || planted!(OwnDigestCounted));
        let broadcast = Broadcast::start(io, others, attempt.request(RepairAction::Prepare));
        let tally = DigestTally { voters, digests: BTreeMap::new(), failures: Vec::new() };
        Self { attempt, tally, phase: FetchPhase::Preparing(broadcast) }
    }

    /// Waits until the second engine has a verified copy. Returns its last entry.
    pub(super) fn wait(&mut self, io: &mut TaskIo) -> Option<Result<Marker, RepairError>> {
        loop {
            let (attempt, tally) = (self.attempt, &mut self.tally);
            let next = match &mut self.phase {
                FetchPhase::Preparing(broadcast) => {
                    for (id, response) in broadcast.wait(io)? {
                        tally.record(id, check_response(id, RepairAction::Prepare, response));
                    }
                    // No voter has a digest yet. This fails if too few voters take part.
                    tally.majority().map(|_| {
                        let proposer = attempt.choose_member(&tally.participants());
                        FetchPhase::Marking(attempt.send(io, proposer, RepairAction::Mark))
                    })
                }
                FetchPhase::Marking(step) => step.response(io)?.map(|_| {
                    FetchPhase::Comparing(attempt.send(
                        io,
                        tally.next_after(None),
                        RepairAction::Digest,
                    ))
                }),
                FetchPhase::Comparing(step) => {
                    tally.record(step.to, step.response(io)?);
                    tally.majority().map(|majority| match majority {
                        Some((digest, members)) => {
                            FetchPhase::Copying(CopyDownload::start(io, attempt, digest, &members))
                        }
                        None => {
                            let next = tally.next_after(Some(step.to));
                            FetchPhase::Comparing(attempt.send(io, next, RepairAction::Digest))
                        }
                    })
                }
                FetchPhase::Copying(download) => {
                    let copy = download.wait(io)?;
                    let verified = copy.and_then(|copy| download.verify(copy, &tally.voters));
                    Ok(self.release(io, verified))
                }
                FetchPhase::Releasing(result, broadcast) => {
                    // A state that is not released expires by itself.
                    broadcast.wait(io)?;
                    return Some(result.clone());
                }
            };
            self.phase = next.unwrap_or_else(|error| self.release(io, Err(error)));
        }
    }

    fn release(&self, io: &mut TaskIo, result: Result<Marker, RepairError>) -> FetchPhase {
        let request = self.attempt.request(RepairAction::Release);
        FetchPhase::Releasing(result, Broadcast::start(io, self.tally.participants(), request))
    }
}

/// The voters that take part in an attempt, and their answers.
struct DigestTally {
    /// All voters, including the member that is repaired if it is one.
    voters: Vec<NodeId>,
    /// The members that take part. The value is `None` until the member has hashed its state.
    digests: BTreeMap<NodeId, Option<Digest>>,
    /// Why the other members do not take part.
    failures: Vec<RepairError>,
}

impl DigestTally {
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

    /// The digest of a majority with its members; `None` if a majority is still possible.
    fn majority(&self) -> Result<Option<(Digest, Vec<NodeId>)>, RepairError> {
        let needed = if planted!(RepairFromMinority) { 1 } else { self.voters.len() / 2 + 1 };
        let groups =
            self.digests.values().flatten().map(|one| (*one, self.voters_with(Some(*one))));
        let largest = groups.max_by_key(|(_, members)| members.len());
        let agreeing = largest.as_ref().map_or(0, |(_, members)| members.len());
        if agreeing + self.voters_with(None).len() >= needed {
            return Ok(largest.filter(|_| agreeing >= needed));
        }
        let digests = self.digests.iter().filter_map(|(id, one)| Some((*id, (*one)?))).collect();
        let (voters, failures) = (self.voters.len(), self.failures.clone());
        Err(RepairError::NoMajority { voters, digests, failures })
    }

    fn voters_with(&self, digest: Option<Digest>) -> Vec<NodeId> {
        self.digests.iter().filter(|(_, one)| **one == digest).map(|(id, _)| *id).collect()
    }

    fn participants(&self) -> Vec<NodeId> {
        self.digests.keys().copied().collect()
    }

    /// The member whose turn follows that of `last`.
    fn next_after(&self, last: Option<NodeId>) -> NodeId {
        let mut later = self.digests.keys().filter(|id| Some(**id) > last);
        *later.next().or(self.digests.keys().next()).expect("a majority is still possible")
    }
}

#[cfg(test)]
mod tests;
