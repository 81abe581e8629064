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
use crate::apply::work::Work;
use crate::codec::operation::{Operation, v2_request};
use crate::tables::{APPLIED, LEASE_KEYS, META, damaged, encode_position, read_lease};

/// The memory of changes after which a group ends, and after which a command is written in pieces.
/// These are about 14,000 short keys, so the cost of a further batch does not matter.
pub(crate) const BATCH_BYTES_MAX: usize = 16 << 20;

/// Only a command without pieces keeps its events. After the first piece, a smaller size is faster,
/// because it fits into the processor's cache.
const LATER_PIECE_BYTES_MAX: usize = 1 << 20;

/// What remains of a command after one of its pieces.
pub(crate) struct Unfinished {
    /// The number of changes that the command has made.
    pub(crate) changes: u32,
    /// A command that makes the remaining changes.
    pub(crate) rest: Command,
}

impl Unfinished {
    /// Parses the bytes that follow the applied position.
    pub(crate) fn read(mut bytes: Bytes) -> Result<Self, Fault> {
        let read = bytes.try_get_u32().ok().zip(Command::decode(bytes).ok());
        let (changes, rest) =
            read.ok_or_else(|| damaged(META, "an unfinished command is malformed"))?;
        Ok(Self { changes, rest })
    }
}

impl Work<'_> {
    /// The memory of the current command after which a piece is written.
    pub(crate) fn piece_bytes_max(&self) -> usize {
        let limit = self.batch_bytes_max;
        if self.group.has_pieces() { limit.min(LATER_PIECE_BYTES_MAX) } else { limit }
    }

    /// Writes a piece if the current command takes too much memory. Call this before each change.
    /// `rest` returns a command that makes this change and all later ones.
    pub(crate) fn make_room(&mut self, rest: &dyn Fn() -> Command) -> Result<(), Fault> {
        if self.group.command_bytes() < self.piece_bytes_max() {
            return Ok(());
        }
        self.write_piece(&rest())
    }

    /// Writes the changes so far. `rest` makes the remaining ones.
    pub(crate) fn write_piece(&mut self, rest: &Command) -> Result<(), Fault> {
        self.mark_applied(
            &[&self.group.changes().to_be_bytes()[..], &rest.encode_to_vec()].concat(),
        );
        if let Some(after_piece) = &mut self.after_piece {
            after_piece(self.lessor);
        }
        self.group.write_piece(self.backend)
    }

    /// Adds the position of the current entry to the batch, followed by these bytes, and notes
    /// which leases get keys in it.
    pub(crate) fn mark_applied(&mut self, unfinished: &[u8]) {
        for key in self.group.tables().written(LEASE_KEYS) {
            self.attached.add(read_lease(key), self.position.index);
        }
        let mut applied = encode_position(self.position);
        applied.extend_from_slice(unfinished);
        self.group.tables_mut().put(META, APPLIED, applied);
    }

    /// Makes the remaining changes of a command. It has passed all checks before its first piece.
    pub(crate) fn finish_command(&mut self, rest: &Command) -> Result<(), Fault> {
        if let Some(request) = &rest.txn {
            self.finish_txn(request)?;
        } else if let Some(request) = v2_request(rest) {
            if let Err(rejection) = self.write_v2(&request)? {
                return Err(damaged(META, format_args!("an unfinished v2 write: {rejection:?}")));
            }
        } else if let Err(refusal) = self.run(rest, Operation::of(rest))? {
            return Err(damaged(META, format_args!("an unfinished command is refused: {refusal}")));
        }
        self.group.end();
        Ok(())
    }
}
