//! The download stage of a repair, which replaces a corrupt member's data. At this point, a
//! majority of the voters has reported the same digest of its state. This stage receives a copy of
//! the state from one of those voters, stores it in a second storage engine, and verifies it
//! against that digest.
//!
//! Nothing here blocks. A function that has to wait returns `None`, and is called again after the
//! next event, so `?` on an `Option` works like `.await`.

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
    majority_digest: Digest,
    /// The task that receives the copy, and stores it in the second engine.
    receive_task: TaskId,
    /// The request in flight to the sender, until it has sent everything.
    step: Option<SentStep>,
    /// The task that stores the current chunk, if the sender responds with chunks.
    store_task: Option<TaskId>,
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
        let (store_task, supports_send, sender_error) = (None, false, None);
        Self {
            attempt,
            sender,
            majority_digest,
            receive_task,
            step,
            store_task,
            supports_send,
            sender_error,
        }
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

    /// Resends the request until the sender has sent everything or has failed. An older release
    /// does not respond to `Send`, so this falls back to fetching the copy with `Chunk` requests.
    fn poll_sender(&mut self, io: &mut TaskIo) -> Option<()> {
        let (attempt, sender) = (self.attempt, self.sender);
        if self.store_task.and_then(|task| io.result(task)).is_some_and(|stored| stored.is_ok()) {
            self.step = Some(attempt.send(io, sender, RepairAction::Chunk));
        }
        let step = self.step?;
        let may_lack_send = step.action == RepairAction::Send && !self.supports_send;
        let unsupported = TaskError::Call(CallError::NoAnswer).into();
        self.step = match step.response(io)? {
            Ok(PeerResponse::Pending(())) => {
                self.supports_send = true;
                Some(attempt.send(io, sender, step.action))
            }
            Err(RepairError::Member(_, error)) if may_lack_send && *error == unsupported => {
                Some(attempt.send(io, sender, RepairAction::Chunk))
            }
            Ok(PeerResponse::Chunk(chunk)) if !chunk.is_empty() => {
                self.store_task = Some(io.run(Task::StoreChunk(chunk)));
                None
            }
            final_response => {
                if !matches!(final_response, Ok(PeerResponse::Done(()) | PeerResponse::Chunk(_))) {
                    self.sender_error =
                        Some(final_response.err().unwrap_or_else(|| step.unexpected_response()));
                }
                // An empty chunk marks the end, so `receiving` finishes even if data is missing.
                io.run(Task::StoreChunk(Bytes::new()));
                None
            }
        };
        Some(())
    }
}
