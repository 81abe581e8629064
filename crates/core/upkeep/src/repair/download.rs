//! Receives the copy from one member of the majority, and verifies it.

use backend::Fault;
use bytes::Bytes;
use node::Marker;
use tracing::info;
use transport::CallError;
use units::{NodeId, planted};

use super::step::{RepairAttempt, SentStep};
use crate::digest::Digest;
use crate::effect::{ReceivedCopy, Task, TaskId, TaskOutput};
use crate::error::{RepairError, TaskError};
use crate::io::TaskIo;
use crate::peer_rpc::{PeerResponse, RepairAction, copy_header};

/// A copy on its way into the second engine.
pub(super) struct CopyDownload {
    attempt: RepairAttempt,
    sender: NodeId,
    confirmed: Digest,
    receiving: TaskId,
    /// The question to the sender, until it has sent everything.
    step: Option<SentStep>,
    /// The chunk that is stored, if the sender answers with chunks.
    storing: Option<TaskId>,
    /// Whether the sender has shown that it knows `Send`.
    supports_send: bool,
    /// The error of the sender.
    sender_error: Option<RepairError>,
}

impl CopyDownload {
    /// Prepares the second engine for the snapshot, and then asks a member to send it.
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

    /// Checks the digest that this member has computed from the stored copy. The voters in the copy
    /// must be those that were counted. Otherwise the majority may be one of another membership.
    pub(super) fn verify(
        &self,
        copy: ReceivedCopy,
        voters: &[NodeId],
    ) -> Result<Marker, RepairError> {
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

    /// Waits until the copy is stored.
    pub(super) fn wait(&mut self, io: &mut TaskIo) -> Option<Result<ReceivedCopy, RepairError>> {
        self.poll_sender(io);
        Some(match (io.result(self.receiving)?, self.sender_error.take()) {
            (Ok(TaskOutput::Copy(copy)), _) => Ok(copy),
            (Ok(output), _) => unreachable!("expected a copy, got {output:?}"),
            // The content has ended early because of the sender. After any other error of the
            // engine, the sender fails because of that.
            (Err(TaskError::Engine(Fault::Corrupt { .. })), Some(sender_error)) => {
                Err(sender_error)
            }
            (Err(error), _) => Err(error.into()),
        })
    }

    /// Repeats the question to the sender until it has sent everything or has failed. An older
    /// version does not answer `Send`. It answers `Chunk` with the next bytes of the copy.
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
                // This ends the content, so `receiving` ends even if some of it is missing.
                io.run(Task::StoreChunk(Bytes::new()));
                None
            }
        };
        Some(())
    }
}
