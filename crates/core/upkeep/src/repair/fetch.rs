//! Finds the state that a majority of the voters has, fetches a copy of it, and verifies that.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use backend::Fault;
use bytes::Bytes;
use node::Marker;
use tracing::info;
use transport::CallError;
use units::{NodeId, planted};

use super::step::{Attempt, SentStep, interpret};
use crate::digest::Digest;
use crate::effect::{Output, ReceivedCopy, Task, TaskId};
use crate::error::{RepairError, TaskError};
use crate::io::Io;
use crate::question::{Answer, RepairAction, copy_header};
use crate::survey::Survey;

/// One attempt to get a verified copy. The caller discards the copy if the attempt fails.
pub(crate) struct Fetch {
    attempt: Attempt,
    ballot: Ballot,
    phase: Phase,
}

/// An attempt goes through these phases from top to bottom.
enum Phase {
    /// The other voters begin to wait for the mark.
    Preparing(Survey),
    /// One of them proposes it.
    Marking(SentStep),
    /// They are asked in turn for their digests. Those that have one are asked again, so that they
    /// keep their states. A voter waits before it answers `Pending`, so this needs no pause.
    Voting(SentStep),
    /// One member of the majority sends its state.
    Copying(Download),
    /// The voters drop their states. An error in any phase leads here.
    Releasing(Result<Marker, RepairError>, Survey),
}

impl Fetch {
    pub(super) fn begin(io: &mut Io, voters: Vec<NodeId>) -> Self {
        let (attempt, node) = (Attempt::new(io, io.node), io.node);
        // The data of this member has no vote.
        let others = voters.iter().copied().filter(|id| *id != node || planted!(OwnDigestCounted));
        let survey = Survey::begin(io, others, attempt.question(RepairAction::Prepare));
        let ballot = Ballot { voters, digests: BTreeMap::new(), failures: Vec::new() };
        Self { attempt, ballot, phase: Phase::Preparing(survey) }
    }

    /// Waits until the second engine has a verified copy. Returns its last entry.
    pub(super) fn wait(&mut self, io: &mut Io) -> Option<Result<Marker, RepairError>> {
        loop {
            let (attempt, ballot) = (self.attempt, &mut self.ballot);
            let next = match &mut self.phase {
                Phase::Preparing(survey) => {
                    for (id, answer) in survey.wait(io)? {
                        ballot.note(id, interpret(id, RepairAction::Prepare, answer));
                    }
                    ballot.majority().map(|_| {
                        let proposer = attempt.choose(&ballot.members());
                        Phase::Marking(attempt.ask(io, proposer, RepairAction::Mark))
                    })
                }
                Phase::Marking(step) => step.answer(io)?.map(|_| {
                    Phase::Voting(attempt.ask(io, ballot.after(None), RepairAction::Digest))
                }),
                Phase::Voting(step) => {
                    ballot.note(step.to, step.answer(io)?);
                    ballot.majority().map(|majority| match majority {
                        Some((digest, members)) => {
                            Phase::Copying(Download::begin(io, attempt, digest, &members))
                        }
                        None => {
                            let next = ballot.after(Some(step.to));
                            Phase::Voting(attempt.ask(io, next, RepairAction::Digest))
                        }
                    })
                }
                Phase::Copying(download) => {
                    let copy = download.wait(io, attempt)?;
                    let verified = copy.and_then(|copy| download.verify(copy, &ballot.voters));
                    Ok(self.release(io, verified))
                }
                Phase::Releasing(result, survey) => {
                    // A state that is not released expires by itself.
                    survey.wait(io)?;
                    return Some(result.clone());
                }
            };
            self.phase = next.unwrap_or_else(|error| self.release(io, Err(error)));
        }
    }

    fn release(&self, io: &mut Io, result: Result<Marker, RepairError>) -> Phase {
        let question = self.attempt.question(RepairAction::Release);
        Phase::Releasing(result, Survey::begin(io, self.ballot.members(), question))
    }
}

/// The answers of the voters.
struct Ballot {
    /// All voters, including the member that is repaired if it is one.
    voters: Vec<NodeId>,
    /// The members that take part. The value is `None` until the member has hashed its state.
    digests: BTreeMap<NodeId, Option<Digest>>,
    /// Why the other members do not take part.
    failures: Vec<RepairError>,
}

impl Ballot {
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

    fn members(&self) -> Vec<NodeId> {
        self.digests.keys().copied().collect()
    }

    /// The member whose turn follows that of `last`.
    fn after(&self, last: Option<NodeId>) -> NodeId {
        let mut later = self.digests.keys().filter(|id| Some(**id) > last);
        *later.next().or(self.digests.keys().next()).expect("a majority is still possible")
    }
}

/// A copy on its way into the second engine.
struct Download {
    sender: NodeId,
    confirmed: Digest,
    receiving: TaskId,
    /// The question to the sender, until it has sent everything.
    step: Option<SentStep>,
    /// The chunk that is stored, if the sender answers with chunks.
    storing: Option<TaskId>,
    /// Whether the sender has shown that it knows `Send`.
    is_sending: bool,
    /// The error of the sender.
    failure: Option<RepairError>,
}

impl Download {
    fn begin(io: &mut Io, attempt: Attempt, confirmed: Digest, majority: &[NodeId]) -> Self {
        let sender = attempt.choose(majority);
        info!("remote-peer-id" = %sender, "content" = %confirmed, "fetching a copy for a repair");
        let receiving = io.run(Task::ReceiveCopy { from: sender, header: copy_header(attempt.id) });
        let step = Some(attempt.ask(io, sender, RepairAction::Send));
        Self { sender, confirmed, receiving, step, storing: None, is_sending: false, failure: None }
    }

    /// Waits until the copy is stored.
    fn wait(&mut self, io: &mut Io, attempt: Attempt) -> Option<Result<ReceivedCopy, RepairError>> {
        self.follow_sender(io, attempt);
        Some(match (io.result(self.receiving)?, self.failure.take()) {
            (Ok(Output::Copy(copy)), _) => Ok(copy),
            (Ok(output), _) => unreachable!("expected a copy, got {output:?}"),
            // The content has ended early because of the sender. After any other error of the
            // engine, the sender fails because of that.
            (Err(TaskError::Engine(Fault::Corrupt { .. })), Some(failure)) => Err(failure),
            (Err(error), _) => Err(error.into()),
        })
    }

    /// Repeats the question to the sender until it has sent everything or has failed. An older
    /// version does not answer `Send`. It answers `Chunk` with the next bytes of the copy.
    fn follow_sender(&mut self, io: &mut Io, attempt: Attempt) -> Option<()> {
        if self.storing.and_then(|task| io.result(task)).is_some_and(|stored| stored.is_ok()) {
            self.step = Some(attempt.ask(io, self.sender, RepairAction::Chunk));
        }
        let step = self.step?;
        let may_be_older = step.action == RepairAction::Send && !self.is_sending;
        let no_answer = TaskError::Call(CallError::NoAnswer).into();
        self.step = match step.answer(io)? {
            Ok(Answer::Pending(())) => {
                self.is_sending = true;
                Some(attempt.ask(io, self.sender, step.action))
            }
            Err(RepairError::Member(_, error)) if may_be_older && *error == no_answer => {
                Some(attempt.ask(io, self.sender, RepairAction::Chunk))
            }
            Ok(Answer::Chunk(chunk)) if !chunk.is_empty() => {
                self.storing = Some(io.run(Task::StoreChunk(chunk)));
                None
            }
            last => {
                if !matches!(last, Ok(Answer::Done(()) | Answer::Chunk(_))) {
                    self.failure = Some(last.err().unwrap_or_else(|| step.unexpected()));
                }
                // This ends the content, so `receiving` ends even if some of it is missing.
                io.run(Task::StoreChunk(Bytes::new()));
                None
            }
        };
        Some(())
    }

    /// Checks that the second engine has what a majority of the right voters has confirmed.
    fn verify(&self, copy: ReceivedCopy, voters: &[NodeId]) -> Result<Marker, RepairError> {
        let Self { sender, confirmed, .. } = *self;
        if copy.digest != confirmed && !planted!(CopyUnverified) {
            return Err(RepairError::CopyDiffers { sender, found: copy.digest, confirmed });
        }
        if copy.voters != voters {
            return Err(RepairError::OtherVoters);
        }
        info!("content" = %confirmed, "verified the copy for a repair");
        Ok(copy.marker)
    }
}

#[cfg(test)]
mod tests;
