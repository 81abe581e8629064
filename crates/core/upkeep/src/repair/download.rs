//! The download stage of a repair, which replaces a corrupt member's data. At this point, a
//! majority of the voters has reported the same digest of its state. This stage receives a copy of
//! the state from one of those voters, stores it in a second storage engine, and verifies it
//! against that digest.

use backend::Fault;
use node::Marker;
use tracing::info;
use units::{NodeId, injected_bug};

use super::step::{RepairAttempt, SentStep};
use crate::digest::Digest;
use crate::effect::{ReceivedCopy, Task, TaskId, TaskOutput};
use crate::error::{RepairError, TaskError};
use crate::io::TaskIo;
use crate::peer_rpc::{PeerResponse, RepairAction, copy_header};

/// A copy that is being downloaded into the second engine.
pub(super) struct CopyDownload {
    attempt: RepairAttempt,
    sender: NodeId,
    majority_digest: Digest,
    /// The task that receives the copy, and stores it in the second engine.
    receive_task: TaskId,
    /// The request in flight to the sender, until it has sent everything.
    step: Option<SentStep>,
    sender_error: Option<RepairError>,
}

impl CopyDownload {
    /// Prepares the second engine for the snapshot, and then requests it from one member of
    /// `majority`.
    pub(super) fn start(
        io: &mut TaskIo,
        attempt: RepairAttempt,
        majority_digest: Digest,
        majority: &[NodeId],
    ) -> Self {
        let sender = attempt.choose_member(majority);
        info!(
            "remote-peer-id" = %sender, "content" = %majority_digest,
            "fetching a copy for a repair"
        );
        let receive_task =
            io.run(Task::ReceiveCopy { from: sender, header: copy_header(attempt.id) });
        let step = Some(attempt.send(io, sender, RepairAction::Send));
        Self { attempt, sender, majority_digest, receive_task, step, sender_error: None }
    }

    /// Checks the digest that this member computed from the stored copy, and returns the copy's
    /// Raft snapshot metadata. The copy's membership must also have exactly these `voters`.
    /// Otherwise, the majority may have been counted in a different membership.
    pub(super) fn verify(
        &self,
        copy: ReceivedCopy,
        voters: &[NodeId],
    ) -> Result<Marker, RepairError> {
        let Self { sender, majority_digest, .. } = *self;
        if copy.digest != majority_digest && !injected_bug!(CopyUnverified) {
            return Err(RepairError::CopyDiffers {
                sender,
                found: copy.digest,
                confirmed: majority_digest,
            });
        }
        if copy.voters != voters {
            return Err(RepairError::OtherVoters);
        }
        info!("content" = %majority_digest, "verified the copy for a repair");
        Ok(copy.snapshot_metadata)
    }

    /// Drives the download. Returns `None` until the copy is stored or the download has failed.
    pub(super) fn wait(&mut self, io: &mut TaskIo) -> Option<Result<ReceivedCopy, RepairError>> {
        self.poll_sender(io);
        Some(match (io.result(self.receive_task)?, self.sender_error.take()) {
            (Ok(TaskOutput::Copy(copy)), _) => Ok(copy),
            (Ok(output), _) => unreachable!("expected a copy, got {output:?}"),
            // The copy looks corrupt only because the sender failed and left it incomplete, so
            // report the sender's error. With any other engine error, the local failure came first
            // and caused the sender's.
            (Err(TaskError::Engine(Fault::Corrupt { .. })), Some(sender_error)) => {
                Err(sender_error)
            }
            (Err(error), _) => Err(error.into()),
        })
    }

    /// Resends the request until the sender has sent everything or has failed.
    fn poll_sender(&mut self, io: &mut TaskIo) -> Option<()> {
        let step = self.step?;
        self.sender_error = match step.response(io)? {
            Ok(PeerResponse::Pending(())) => {
                self.step = Some(self.attempt.send(io, self.sender, RepairAction::Send));
                return None;
            }
            Ok(PeerResponse::Done(())) => None,
            Ok(_) => Some(step.unexpected_response()),
            Err(error) => Some(error),
        };
        self.step = None;
        io.run(Task::EndCopy);
        Some(())
    }
}
