//! Computes this member's hash for the leader's corruption checks.
//!
//! Hashing a large keyspace takes longer than the peer RPC timeout. So the hash is computed in the
//! background, and the leader resends its request until the hash is ready.
//!
//! The leader specifies whether it needs the hash of the stored keyspace or that of a compaction.
//! `HashKV` returns whichever one the member has. That is unsuitable for a check, because by etcd's
//! rules the two hashes of one revision can differ if that revision deleted the last key.

use units::{Index, Revision, Time};

use crate::effect::{Task, TaskId, TaskOutput};
use crate::error::TaskError;
use crate::facts::UpkeepFacts;
use crate::io::TaskIo;
use crate::peer_rpc::{CheckHashRequest, PeerResponse};
use crate::request_error::{RequestError, TimeoutCause};

/// The latest hash request of each kind, and its progress. Slot 0 is for the keyspace, and slot 1
/// for a compaction.
#[derive(Default)]
pub(crate) struct CheckHasher([Option<(CheckHashRequest, HashPhase)>; 2]);

enum HashPhase {
    /// Waiting until the request's index is applied, or until this deadline.
    Applying(Time),
    Hashing(TaskId),
    Done(PeerResponse),
}

impl CheckHasher {
    /// Returns the response to `request`, or `None` while the hash is being computed. A new request
    /// starts the computation, or is rejected if another hash of the same kind is in progress.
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
                // responds with the revision that it has, so that the leader sees the mismatch.
                HashPhase::Applying(_)
                    if io.has_reached(facts.state.applied.index, Index(request.index)) =>
                {
                    let revision = Revision(request.revision);
                    HashPhase::Hashing(io.run(if request.is_compaction {
                        Task::HashOfCompaction(revision)
                    } else {
                        // A corrupt member may have compacted beyond the leader's latest revision.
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
                    // Any other error is an engine fault, which stops the member.
                    Err(_) => RequestError::Stopped.into(),
                }),
                HashPhase::Done(_) => return None,
            };
            Some(())
        })
    }
}
