//! The hashes that a member contributes to the leader's checks.
//!
//! A hash of a large keyspace takes longer than a question may. It is therefore computed in the
//! background, and the leader repeats its question.
//!
//! A sample is either of the stored keyspace or of a compaction, as the leader asks. `HashKV`
//! answers with whichever it has. That does not suit a check, because by etcd's rules the two
//! hashes of one revision can differ if the revision has deleted the last key.

use units::{Index, Revision, Time};

use crate::effect::{Task, TaskId, TaskOutput};
use crate::error::TaskError;
use crate::facts::UpkeepFacts;
use crate::io::TaskIo;
use crate::peer_rpc::{CheckHashRequest, PeerResponse};
use crate::request_error::{RequestError, TimeoutCause};

/// The newest sample of each kind: of the keyspace, and of a compaction.
#[derive(Default)]
pub(crate) struct CheckHasher([Option<(CheckHashRequest, HashPhase)>; 2]);

enum HashPhase {
    /// The member waits for the sample's index, at most until this time.
    Applying(Time),
    Hashing(TaskId),
    Done(PeerResponse),
}

impl CheckHasher {
    /// Waits for the hash. Begins to compute it if no other one of its kind is computed.
    pub(crate) fn respond(
        &mut self,
        io: &TaskIo,
        facts: &UpkeepFacts,
        request: CheckHashRequest,
    ) -> Option<PeerResponse> {
        match &mut self.0[usize::from(request.is_compaction)] {
            Some((current, HashPhase::Done(response))) if *current == request => {
                Some(response.clone())
            }
            slot @ (None | Some((_, HashPhase::Done(_)))) => {
                *slot = Some((request, HashPhase::Applying(io.now + facts.config.request_timeout)));
                None
            }
            Some((current, _)) => {
                (*current != request).then(|| RequestError::TooManyRequests.into())
            }
        }
    }

    pub(crate) fn advance(&mut self, io: &mut TaskIo, facts: &UpkeepFacts) -> Option<()> {
        self.0.iter_mut().flatten().find_map(|(request, phase)| {
            *phase = match *phase {
                // A member that has applied the index but lacks the revision has lost a write. It
                // answers with the revision that it has, so that the leader sees the difference.
                HashPhase::Applying(_)
                    if io.has_reached(facts.state.applied.index, Index(request.index)) =>
                {
                    let revision = Revision(request.revision);
                    HashPhase::Hashing(io.run(if request.is_compaction {
                        Task::HashOfCompaction(revision)
                    } else {
                        // Wrong data can be compacted beyond the leader's newest revision.
                        Task::Hash(revision.max(facts.state.snapshot.compacted()))
                    }))
                }
                HashPhase::Applying(deadline) => {
                    io.wait_until(deadline)?;
                    HashPhase::Done(RequestError::TimedOut(TimeoutCause::Applying).into())
                }
                HashPhase::Hashing(task) => HashPhase::Done(match io.result(task)? {
                    Ok(TaskOutput::Hashed(hashed)) => PeerResponse::Hashed(hashed),
                    Ok(output) => unreachable!("expected a hash, got {output:?}"),
                    Err(TaskError::Request(error)) => error.into(),
                    // A fault of the engine stops the member.
                    Err(_) => RequestError::Stopped.into(),
                }),
                HashPhase::Done(_) => return None,
            };
            Some(())
        })
    }
}
