//! Commands whose changes do not fit into one batch.
//!
//! A short entry can delete or rewrite the whole keyspace. Its changes are therefore written in
//! pieces of bounded size, and published after the last one. Where pieces end has no effect on the
//! state, so members need not agree on it.
//!
//! Each piece stores the entry's position as applied, followed by a command that makes the
//! remaining changes. After a crash, [`Machine::open`](crate::Machine::open) runs that command
//! before anything reads the state. The entry is committed, so this needs no log. Versions of this
//! program that do not know pieces cannot parse such a position, and stop.

use backend::Fault;
use bytes::{Buf, Bytes};
use prost::Message;

use crate::Command;
use crate::apply::context::ApplyContext;
use crate::codec::operation::{CommandOp, v2_request};
use crate::tables::{APPLIED, LEASE_KEYS, META, attachment_lease_id, damaged, encode_position};

/// The memory of changes after which a group ends, and after which a command is written in pieces.
/// These are about 14,000 short keys, so the cost of a further batch does not matter.
pub(crate) const BATCH_BYTES_MAX: usize = 16 << 20;

/// Only a command without pieces keeps its events. After the first piece, a smaller size is faster,
/// because it fits into the processor's cache.
const LATER_CHUNK_BYTES_MAX: usize = 1 << 20;

/// What remains of a command after one of its pieces.
pub(crate) struct UnfinishedCommand {
    /// The number of changes that the command has made.
    pub(crate) changes: u32,
    /// A command that makes the remaining changes.
    pub(crate) continuation: Command,
}

impl UnfinishedCommand {
    /// Parses the bytes that follow the applied position.
    pub(crate) fn read(mut bytes: Bytes) -> Result<Self, Fault> {
        let read = bytes.try_get_u32().ok().zip(Command::decode(bytes).ok());
        let (changes, continuation) =
            read.ok_or_else(|| damaged(META, "an unfinished command is malformed"))?;
        Ok(Self { changes, continuation })
    }
}

impl ApplyContext<'_> {
    /// The memory of the current command after which a piece is written.
    pub(crate) fn chunk_bytes_max(&self) -> usize {
        let limit = self.batch_bytes_max;
        if self.group.has_pieces() { limit.min(LATER_CHUNK_BYTES_MAX) } else { limit }
    }

    /// Writes a piece if the current command takes too much memory. Call this before each change.
    /// `continuation` returns a command that makes this change and all later ones.
    pub(crate) fn write_chunk_if_full(
        &mut self,
        continuation: &dyn Fn() -> Command,
    ) -> Result<(), Fault> {
        if self.group.command_bytes() < self.chunk_bytes_max() {
            return Ok(());
        }
        self.write_chunk(&continuation())
    }

    /// Writes the changes so far. `continuation` makes the remaining ones.
    pub(crate) fn write_chunk(&mut self, continuation: &Command) -> Result<(), Fault> {
        self.mark_applied(
            &[&self.group.changes().to_be_bytes()[..], &continuation.encode_to_vec()].concat(),
        );
        if let Some(after_chunk) = &mut self.after_chunk {
            after_chunk(self.lessor);
        }
        self.group.write_piece(self.backend)
    }

    /// Adds the position of the current entry to the batch, followed by these bytes, and notes
    /// which leases get keys in it.
    pub(crate) fn mark_applied(&mut self, unfinished: &[u8]) {
        for key in self.group.tables().written(LEASE_KEYS) {
            self.last_attached.record(attachment_lease_id(key), self.position.index);
        }
        let mut applied = encode_position(self.position);
        applied.extend_from_slice(unfinished);
        self.group.tables_mut().put(META, APPLIED, applied);
    }

    /// Makes the remaining changes of a command. It has passed all checks before its first piece.
    pub(crate) fn finish_command(&mut self, continuation: &Command) -> Result<(), Fault> {
        if let Some(request) = &continuation.txn {
            self.finish_txn(request)?;
        } else if let Some(request) = v2_request(continuation) {
            if let Err(rejection) = self.write_v2(&request)? {
                return Err(damaged(META, format_args!("an unfinished v2 write: {rejection:?}")));
            }
        } else if let Err(refusal) = self.execute(continuation, CommandOp::of(continuation))? {
            return Err(damaged(META, format_args!("an unfinished command is refused: {refusal}")));
        }
        self.group.end();
        Ok(())
    }
}
