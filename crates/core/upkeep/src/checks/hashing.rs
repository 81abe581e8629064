//! Computes this member's hash for the leader's corruption checks.
//!
//! Hashing a large keyspace takes longer than the peer RPC timeout. So the hash is computed in the
//! background, and the leader resends its request until the hash is ready.
//!
//! The leader specifies which of two hashes it needs: a fresh hash of the stored keyspace, or the
//! hash that was recorded during a compaction. etcd's `HashKV` returns whichever of them the member
//! has, which is unsuitable for a check. By etcd's rules, the two hashes of one revision can differ
//! if that revision deleted the last key.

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
    AwaitingIndex(Time),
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
                *slot = Some((
                    request,
                    HashPhase::AwaitingIndex(io.now + facts.config.request_timeout),
                ));
                None
            }
            Some((current, _)) => {
                (*current != request).then(|| RequestError::TooManyRequests.into())
            }
        }
    }

    /// Moves one request to its next phase. Returns `None` if all requests have to wait, so `?`
    /// works like `.await`: the method is called again after the next event.
    pub(crate) fn advance(&mut self, io: &mut TaskIo, facts: &UpkeepFacts) -> Option<()> {
        self.0.iter_mut().flatten().find_map(|(request, phase)| {
            *phase = match *phase {
                // If this member has applied the index but lacks the requested revision, it has
                // lost a write. It then hashes at its own latest revision, so that the leader sees
                // the mismatch.
                HashPhase::AwaitingIndex(_)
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
                HashPhase::AwaitingIndex(deadline) => {
                    io.wait_until(deadline)?;
                    HashPhase::Done(RequestError::TimedOut(TimeoutCause::Applying).into())
                }
                HashPhase::Hashing(task) => HashPhase::Done(match io.result(task)? {
                    Ok(TaskOutput::HashReport(report)) => PeerResponse::HashReport(report),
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
