//! Finds the state that a majority of the voters has, fetches a copy of it, and verifies that.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use node::Marker;
use units::{NodeId, planted};

use super::download::Download;
use super::step::{Attempt, SentStep, interpret};
use crate::broadcast::Broadcast;
use crate::digest::Digest;
use crate::error::{RepairError, TaskError};
use crate::io::Io;
use crate::question::{Answer, RepairAction};

/// One attempt to get a verified copy. The caller discards the copy if the attempt fails.
pub(crate) struct Fetch {
    attempt: Attempt,
    answers: VoterAnswers,
    phase: Phase,
}

/// An attempt goes through these phases from top to bottom.
enum Phase {
    /// The other voters begin to wait for the mark.
    Preparing(Broadcast),
    /// One of them proposes it.
    Marking(SentStep),
    /// They are asked in turn for their digests. Those that have one are asked again, so that they
    /// keep their states.
    Comparing(SentStep),
    /// One member of the majority sends its state.
    Copying(Download),
    /// The voters drop their states. An error in any phase leads here.
    Releasing(Result<Marker, RepairError>, Broadcast),
}

impl Fetch {
    pub(super) fn begin(io: &mut Io, voters: Vec<NodeId>) -> Self {
        let (attempt, node) = (Attempt::new(io, io.node), io.node);
        // The data of this member has no vote.
        let others = voters.iter().copied().filter(|id| *id != node || planted!(OwnDigestCounted));
        let broadcast = Broadcast::begin(io, others, attempt.question(RepairAction::Prepare));
        let answers = VoterAnswers { voters, digests: BTreeMap::new(), failures: Vec::new() };
        Self { attempt, answers, phase: Phase::Preparing(broadcast) }
    }

    /// Waits until the second engine has a verified copy. Returns its last entry.
    pub(super) fn wait(&mut self, io: &mut Io) -> Option<Result<Marker, RepairError>> {
        loop {
            let (attempt, answers) = (self.attempt, &mut self.answers);
            let next = match &mut self.phase {
                Phase::Preparing(broadcast) => {
                    for (id, answer) in broadcast.wait(io)? {
                        answers.note(id, interpret(id, RepairAction::Prepare, answer));
                    }
                    // No voter has a digest yet. This fails if too few voters take part.
                    answers.majority().map(|_| {
                        let proposer = attempt.choose(&answers.participants());
                        Phase::Marking(attempt.ask(io, proposer, RepairAction::Mark))
                    })
                }
                Phase::Marking(step) => step.answer(io)?.map(|_| {
                    Phase::Comparing(attempt.ask(io, answers.after(None), RepairAction::Digest))
                }),
                Phase::Comparing(step) => {
                    answers.note(step.to, step.answer(io)?);
                    answers.majority().map(|majority| match majority {
                        Some((digest, members)) => {
                            Phase::Copying(Download::begin(io, attempt, digest, &members))
                        }
                        None => {
                            let next = answers.after(Some(step.to));
                            Phase::Comparing(attempt.ask(io, next, RepairAction::Digest))
                        }
                    })
                }
                Phase::Copying(download) => {
                    let copy = download.wait(io)?;
                    let verified = copy.and_then(|copy| download.verify(copy, &answers.voters));
                    Ok(self.release(io, verified))
                }
                Phase::Releasing(result, broadcast) => {
                    // A state that is not released expires by itself.
                    broadcast.wait(io)?;
                    return Some(result.clone());
                }
            };
            self.phase = next.unwrap_or_else(|error| self.release(io, Err(error)));
        }
    }

    fn release(&self, io: &mut Io, result: Result<Marker, RepairError>) -> Phase {
        let question = self.attempt.question(RepairAction::Release);
        Phase::Releasing(result, Broadcast::begin(io, self.answers.participants(), question))
    }
}

/// The voters that take part in an attempt, and their answers.
struct VoterAnswers {
    /// All voters, including the member that is repaired if it is one.
    voters: Vec<NodeId>,
    /// The members that take part. The value is `None` until the member has hashed its state.
    digests: BTreeMap<NodeId, Option<Digest>>,
    /// Why the other members do not take part.
    failures: Vec<RepairError>,
}

impl VoterAnswers {
    fn note(&mut self, id: NodeId, answer: Result<Answer, RepairError>) {
        match answer {
            Ok(Answer::Digest(digest)) => self.digests.insert(id, Some(digest)),
            Ok(Answer::Done(()) | Answer::Pending(())) => self.digests.insert(id, None),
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
        let groups = self.digests.values().flatten().map(|one| (*one, self.having(Some(*one))));
        let largest = groups.max_by_key(|(_, members)| members.len());
        let agreeing = largest.as_ref().map_or(0, |(_, members)| members.len());
        if agreeing + self.having(None).len() >= needed {
            return Ok(largest.filter(|_| agreeing >= needed));
        }
        let digests = self.digests.iter().filter_map(|(id, one)| Some((*id, (*one)?))).collect();
        let (voters, failures) = (self.voters.len(), self.failures.clone());
        Err(RepairError::NoMajority { voters, digests, failures })
    }

    fn having(&self, digest: Option<Digest>) -> Vec<NodeId> {
        self.digests.iter().filter(|(_, one)| **one == digest).map(|(id, _)| *id).collect()
    }

    fn participants(&self) -> Vec<NodeId> {
        self.digests.keys().copied().collect()
    }

    /// The member whose turn follows that of `last`.
    fn after(&self, last: Option<NodeId>) -> NodeId {
        let mut later = self.digests.keys().filter(|id| Some(**id) > last);
        *later.next().or(self.digests.keys().next()).expect("a majority is still possible")
    }
}

#[cfg(test)]
mod tests;
