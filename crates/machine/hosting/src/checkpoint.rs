//! Writes and reads checkpoints, which a [`Journal`] stores in numbered chunks.
//!
//! ```text
//! chunk 0    magic "etcddcp"   version: u8   term: u64   index: u64   auto_leave: u8
//!            voters   learners   outgoing voters   next learners   checksum: u32
//! each list  count: u32   ids: u64 …
//! the rest   the snapshot's content, split into chunks
//! ```
//!
//! Integers are little-endian. The checksum is the CRC-32C of the preceding bytes. The content has
//! its own checksums, which [`Spool`](crate::Spool) and [`SnapshotDecoder`](crate::SnapshotDecoder)
//! verify.

use backend::Records;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use journal::{Checkpoint, CheckpointId, Fault, FaultKind, Journal, PIECE_BYTES_MAX};
use node::Marker;
use transport::{Source, UnreadableSnapshot};
use units::{ConfState, Index, NodeId, Position, Term};

use crate::snapshot_format::SnapshotEncoder;

const MAGIC: &[u8] = b"etcddcp";

/// The format version. A release rejects versions that it does not know.
const VERSION: u8 = 1;

/// An error that occurred while storing a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CheckpointStoreError {
    /// The records cannot be read from the engine.
    #[error(transparent)]
    Engine(#[from] backend::Fault),
    /// A journal call failed.
    #[error(transparent)]
    Journal(#[from] Fault),
}

/// Stores the chunks of a checkpoint. The caller then passes the result to [`Journal::create`] or
/// [`Journal::put_checkpoint`].
///
/// # Errors
///
/// Fails if the engine or the journal fails. Any chunks that were already stored are removed when
/// the journal is next trimmed.
pub fn store(
    journal: &mut dyn Journal,
    id: CheckpointId,
    marker: &Marker,
    records: Box<dyn Records + Send>,
) -> Result<Checkpoint, CheckpointStoreError> {
    let mut checkpoint = Checkpoint { id, position: marker.position, pieces: 0, bytes: 0 };
    let mut put = |chunk: &[u8]| -> Result<(), Fault> {
        journal.put_piece(id, checkpoint.pieces, chunk)?;
        checkpoint.pieces += 1;
        checkpoint.bytes += chunk.len() as u64;
        Ok(())
    };
    put(&encode_first_chunk(marker))?;
    let mut content = SnapshotEncoder::new(records);
    let mut buffer = BytesMut::new();
    while let Some(block) = content.next_chunk()? {
        buffer.put(block);
        while buffer.len() > PIECE_BYTES_MAX {
            put(&buffer.split_to(PIECE_BYTES_MAX))?;
        }
    }
    put(&buffer)?;
    Ok(checkpoint)
}

/// Opens a checkpoint. Returns its log position and membership, and a reader for its content.
///
/// # Errors
///
/// Fails if the journal fails. The kind is [`FaultKind::Damaged`] if the first chunk is missing or
/// corrupt, and [`FaultKind::Refused`] if a newer release wrote it. A missing chunk does not always
/// mean corruption: the chunks are deleted once a newer checkpoint replaces this one.
pub fn read(
    journal: &mut dyn Journal,
    checkpoint: Checkpoint,
) -> Result<(Marker, CheckpointReader<'_>), Fault> {
    let mut reader =
        CheckpointReader { journal, checkpoint, next_chunk_index: 0, bytes: 0, fault: None };
    let first = reader.next_chunk()?.unwrap_or_default();
    if let Some([version, ..]) = first.strip_prefix(MAGIC)
        && *version > VERSION
    {
        let detail = format!("its checkpoint has format {version}; upgrade this member");
        return Err(Fault::new(FaultKind::Refused, detail));
    }
    let marker = decode_first_chunk(&first).filter(|marker| marker.position == checkpoint.position);
    Ok((marker.ok_or_else(|| reader.damaged("its first piece has changed"))?, reader))
}

/// Reads the content of a checkpoint, with one journal call per chunk.
pub struct CheckpointReader<'a> {
    journal: &'a mut dyn Journal,
    checkpoint: Checkpoint,
    next_chunk_index: u32,
    /// The total size of the chunks read so far.
    bytes: u64,
    fault: Option<Fault>,
}

impl CheckpointReader<'_> {
    /// Returns the journal error behind a failed [`Source::next`] call, if there was one.
    #[must_use]
    pub fn fault(&self) -> Option<&Fault> {
        self.fault.as_ref()
    }

    fn next_chunk(&mut self) -> Result<Option<Bytes>, Fault> {
        debug_assert!(
            self.next_chunk_index <= self.checkpoint.pieces,
            "read past the end: chunk {}",
            self.next_chunk_index
        );
        if self.next_chunk_index == self.checkpoint.pieces {
            let is_complete = self.bytes == self.checkpoint.bytes;
            return if is_complete { Ok(None) } else { Err(self.damaged("its size has changed")) };
        }
        let chunk = self.journal.piece(self.checkpoint.id, self.next_chunk_index)?;
        let missing = || self.damaged(&format!("piece {} is missing", self.next_chunk_index));
        let chunk = chunk.ok_or_else(missing)?;
        self.next_chunk_index += 1;
        self.bytes += chunk.len() as u64;
        Ok(Some(chunk))
    }

    fn damaged(&self, problem: &str) -> Fault {
        let index = self.checkpoint.position.index;
        Fault::new(FaultKind::Damaged, format!("the checkpoint at index {index}: {problem}"))
    }
}

impl Source for CheckpointReader<'_> {
    fn next(&mut self) -> Result<Option<Bytes>, UnreadableSnapshot> {
        self.next_chunk().map_err(|fault| UnreadableSnapshot(self.fault.insert(fault).to_string()))
    }
}

/// Encodes the first chunk, which contains the checkpoint's log position and membership.
fn encode_first_chunk(Marker { position, conf_state }: &Marker) -> Vec<u8> {
    let ConfState { voters, learners, voters_outgoing, learners_next, auto_leave } = conf_state;
    let mut chunk = MAGIC.to_vec();
    chunk.put_u8(VERSION);
    chunk.put_u64_le(position.term.0);
    chunk.put_u64_le(position.index.0);
    chunk.put_u8(u8::from(*auto_leave));
    for list in [voters, learners, voters_outgoing, learners_next] {
        chunk.put_u32_le(u32::try_from(list.len()).expect("a cluster has few members"));
        list.iter().for_each(|id| chunk.put_u64_le(id.0));
    }
    let checksum = crc32c::crc32c(&chunk);
    chunk.put_u32_le(checksum);
    chunk
}

/// Decodes the first chunk. Returns `None` if it is corrupt or has another format version.
fn decode_first_chunk(chunk: &[u8]) -> Option<Marker> {
    let (body, checksum) = chunk.split_last_chunk::<4>()?;
    if crc32c::crc32c(body) != u32::from_le_bytes(*checksum) {
        return None;
    }
    let mut rest = body.strip_prefix(MAGIC)?.strip_prefix(&[VERSION])?;
    let term = Term(rest.try_get_u64_le().ok()?);
    let index = Index(rest.try_get_u64_le().ok()?);
    let auto_leave = rest.try_get_u8().ok()? != 0;
    let mut read_id_list = || -> Option<Vec<NodeId>> {
        let count = rest.try_get_u32_le().ok()?;
        (0..count).map(|_| rest.try_get_u64_le().ok().map(NodeId)).collect()
    };
    let conf_state = ConfState {
        voters: read_id_list()?,
        learners: read_id_list()?,
        voters_outgoing: read_id_list()?,
        learners_next: read_id_list()?,
        auto_leave,
    };
    rest.is_empty().then_some(Marker { position: Position { term, index }, conf_state })
}

#[cfg(test)]
mod tests;
