//! The download stage of a repair: receives a copy of the state from one voter of the majority,
//! stores it in a second storage engine, and verifies it against the majority's digest.

use backend::Fault;
use bytes::Bytes;
use node::Marker;
use tracing::info;
use transport::CallError;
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
    confirmed: Digest,
    receiving: TaskId,
    /// The request in flight to the sender, until it has sent everything.
    step: Option<SentStep>,
    /// The task that stores the current chunk, if the sender responds with chunks.
    storing: Option<TaskId>,
    /// Whether the sender has shown that it implements `Send`.
    supports_send: bool,
    sender_error: Option<RepairError>,
}

impl CopyDownload {
    /// Prepares the second engine for the snapshot, and then requests it from one member of
    /// `majority`.
    pub(super) fn start(
        io: &mut TaskIo,
        attempt: RepairAttempt,
        confirmed: Digest,
        majority: &[NodeId],
    ) -> Self {
        let sender = attempt.choose_member(majority);
        info!("remote-peer-id" = %sender, "content" = %confirmed, "fetching a copy for a repair");
        let receiving = io.run(Task::ReceiveCopy { from: sender, header: copy_header(attempt.id) });
        let step = Some(attempt.send(io, sender, RepairAction::Send));
        let (storing, supports_send, sender_error) = (None, false, None);
        Self { attempt, sender, confirmed, receiving, step, storing, supports_send, sender_error }
    }

    /// Checks the digest that this member computed from the stored copy. The copy must also list
    /// the voters that were counted, or else the majority may belong to a different membership.
    pub(super) fn verify(
        &self,
        copy: ReceivedCopy,
        voters: &[NodeId],
    ) -> Result<Marker, RepairError> {
        let Self { sender, confirmed, .. } = *self;
        if copy.digest != confirmed && !injected_bug!(CopyUnverified) {
            return Err(RepairError::CopyDiffers { sender, found: copy.digest, confirmed });
        }
        if copy.voters != voters {
            return Err(RepairError::OtherVoters);
        }
        info!("content" = %confirmed, "verified the copy for a repair");
        Ok(copy.marker)
    }

    /// Drives the download. Returns `None` until the copy is stored or the download has failed.
    pub(super) fn wait(&mut self, io: &mut TaskIo) -> Option<Result<ReceivedCopy, RepairError>> {
        self.poll_sender(io);
        Some(match (io.result(self.receiving)?, self.sender_error.take()) {
            (Ok(TaskOutput::Copy(copy)), _) => Ok(copy),
            (Ok(output), _) => unreachable!("expected a copy, got {output:?}"),
            // The data is truncated because the sender failed, so report the sender's error. Any
            // other engine error is itself the cause of the sender's failure.
            (Err(TaskError::Engine(Fault::Corrupt { .. })), Some(sender_error)) => {
                Err(sender_error)
            }
            (Err(error), _) => Err(error.into()),
        })
    }

    /// Resends the request until the sender has sent everything or has failed. An older release
    /// does not respond to `Send`, so this falls back to fetching the copy with `Chunk` requests.
    fn poll_sender(&mut self, io: &mut TaskIo) -> Option<()> {
        let (attempt, sender) = (self.attempt, self.sender);
        if self.storing.and_then(|task| io.result(task)).is_some_and(|stored| stored.is_ok()) {
            self.step = Some(attempt.send(io, sender, RepairAction::Chunk));
        }
        let step = self.step?;
        let may_be_older = step.action == RepairAction::Send && !self.supports_send;
        let unsupported = TaskError::Call(CallError::NoAnswer).into();
        self.step = match step.response(io)? {
            Ok(PeerResponse::Pending(())) => {
                self.supports_send = true;
                Some(attempt.send(io, sender, step.action))
            }
            Err(RepairError::Member(_, error)) if may_be_older && *error == unsupported => {
                Some(attempt.send(io, sender, RepairAction::Chunk))
            }
            Ok(PeerResponse::Chunk(chunk)) if !chunk.is_empty() => {
                self.storing = Some(io.run(Task::StoreChunk(chunk)));
                None
            }
            last => {
                if !matches!(last, Ok(PeerResponse::Done(()) | PeerResponse::Chunk(_))) {
                    self.sender_error =
                        Some(last.err().unwrap_or_else(|| step.unexpected_response()));
                }
                // An empty chunk marks the end, so `receiving` finishes even if data is missing.
                io.run(Task::StoreChunk(Bytes::new()));
                None
            }
        };
        Some(())
    }
}
