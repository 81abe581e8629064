//! Writes a command in several chunks if its changes do not fit into one batch.
//!
//! A short entry can delete or rewrite the whole keyspace. Its changes are therefore written in
//! chunks of bounded size, and published to readers only after the last chunk. Chunk boundaries
//! have no effect on the resulting state, so members need not agree on them.
//!
//! Each chunk stores the entry's position as the applied position, followed by a *continuation*: a
//! command that makes the remaining changes. After a crash,
//! [`ReplicatedState::open`](crate::ReplicatedState::open) runs the continuation before anything
//! reads the state. The entry is already committed, so this does not need the Raft log. Releases
//! without chunking cannot parse such a position, and stop.

use backend::Fault;
use bytes::{Buf, Bytes};
use prost::Message;

use crate::Command;
use crate::apply::context::ApplyContext;
use crate::codec::operation::{CommandOp, v2_request};
use crate::tables::{APPLIED, LEASE_KEYS, META, attachment_lease_id, damaged, encode_position};

/// The memory that pending changes may use before the batch is written, or a single command is
/// split into chunks. It fits about 14,000 short keys, so the fixed cost of each batch is
/// negligible.
pub(crate) const BATCH_BYTES_MAX: usize = 16 << 20;

/// The size of every chunk after the first. The first chunk may be larger so that few commands are
/// split, because a split command does not keep its watch events in memory. Once a command is
/// split, smaller chunks are faster, because they fit into the CPU cache.
const LATER_CHUNK_BYTES_MAX: usize = 1 << 20;

/// The progress of a partly written command, as stored with each chunk.
pub(crate) struct UnfinishedCommand {
    /// The number of changes that the command has made so far.
    pub(crate) changes: u32,
    /// A command that makes the remaining changes.
    pub(crate) continuation: Command,
}

impl UnfinishedCommand {
    /// Parses the bytes that follow the applied position.
    pub(crate) fn decode(mut bytes: Bytes) -> Result<Self, Fault> {
        let decoded = bytes.try_get_u32().ok().zip(Command::decode(bytes).ok());
        let (changes, continuation) =
            decoded.ok_or_else(|| damaged(META, "an unfinished command is malformed"))?;
        Ok(Self { changes, continuation })
    }
}

impl ApplyContext<'_> {
    /// Returns how much memory the current command may use before a chunk is written.
    pub(crate) fn chunk_bytes_max(&self) -> usize {
        let limit = self.batch_bytes_max;
        if self.batch.has_chunks() { limit.min(LATER_CHUNK_BYTES_MAX) } else { limit }
    }

    /// Writes a chunk if the current command has reached its memory limit. Call this before each
    /// change. `continuation` builds a command that makes that change and all later ones.
    pub(crate) fn write_chunk_if_full(
        &mut self,
        continuation: &dyn Fn() -> Command,
    ) -> Result<(), Fault> {
        if self.batch.command_bytes() < self.chunk_bytes_max() {
            return Ok(());
        }
        self.write_chunk(&continuation())
    }

    /// Writes the changes so far as a chunk. `continuation` must make the remaining changes.
    pub(crate) fn write_chunk(&mut self, continuation: &Command) -> Result<(), Fault> {
        self.mark_applied(
            &[&self.batch.changes().to_be_bytes()[..], &continuation.encode_to_vec()].concat(),
        );
        if let Some(after_chunk) = &mut self.after_chunk {
            after_chunk(self.lessor);
        }
        self.batch.write_chunk(self.backend)
    }

    /// Adds the position of the current entry to the batch as the applied position. `unfinished` is
    /// stored after it: an encoded [`UnfinishedCommand`], or nothing if the entry is complete. Also
    /// records which leases gain keys in this batch.
    pub(crate) fn mark_applied(&mut self, unfinished: &[u8]) {
        for key in self.batch.tables().written(LEASE_KEYS) {
            self.last_attached.record(attachment_lease_id(key), self.position.index);
        }
        let mut applied = encode_position(self.position);
        applied.extend_from_slice(unfinished);
        self.batch.tables_mut().put(META, APPLIED, applied);
    }

    /// Runs the continuation of an interrupted command. Alarms, permissions and quotas are not
    /// checked again, because the command passed them before its first chunk.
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
        self.batch.end();
        Ok(())
    }
}
