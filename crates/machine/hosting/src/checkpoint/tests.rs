//! Tests that checkpoints round-trip through a journal, and that damage is detected.

use std::collections::VecDeque;

use backend::Table;
use journal::Memory;

use super::*;
use crate::{ChunkReader, SnapshotDecoder};

const TABLES: &[Table] = &[Table { id: 1, name: "one" }];
const ID: CheckpointId = CheckpointId(7);

type Record = (Table, Bytes, Bytes);

struct VecRecords(VecDeque<Record>);

impl Records for VecRecords {
    fn next(&mut self) -> Result<Option<Record>, backend::Fault> {
        Ok(self.0.pop_front())
    }
}

fn marker() -> Marker {
    let voters = vec![NodeId(3), NodeId(u64::MAX)];
    let learners = vec![NodeId(5)];
    let conf_state = ConfState { voters, learners, ..ConfState::default() };
    Marker { position: Position { term: Term(2), index: Index(90) }, conf_state }
}

/// Returns records that are each larger than a chunk.
fn records() -> Vec<Record> {
    let record = |number: u8| -> Record {
        (TABLES[0], vec![number].into(), vec![number; PIECE_BYTES_MAX + 9].into())
    };
    (0..3).map(record).collect()
}

fn store_in_journal(records: Vec<Record>) -> (Memory, Checkpoint) {
    let mut journal = Memory::default();
    let checkpoint =
        store(&mut journal, ID, &marker(), Box::new(VecRecords(records.into()))).unwrap();
    (journal, checkpoint)
}

/// Stores a checkpoint, applies `change` to its list of chunks, and returns a journal with the
/// result.
fn store_and_tamper(change: impl FnOnce(&mut Vec<Vec<u8>>)) -> (Memory, Checkpoint) {
    let (mut journal, checkpoint) = store_in_journal(records());
    let chunk = |number| journal.piece(ID, number).unwrap().unwrap().to_vec();
    let mut chunks: Vec<Vec<u8>> = (0..checkpoint.pieces).map(chunk).collect();
    change(&mut chunks);
    let mut journal = Memory::default();
    for (number, chunk) in (0..).zip(&chunks) {
        journal.put_piece(ID, number, chunk).unwrap();
    }
    (journal, checkpoint)
}

fn read_all((mut journal, checkpoint): (Memory, Checkpoint)) -> Result<Vec<Record>, String> {
    let (decoded, mut chunks) =
        read(&mut journal, checkpoint).map_err(|fault| fault.to_string())?;
    assert_eq!(decoded, marker());
    let mut decoder =
        SnapshotDecoder::new("checkpoint".into(), ChunkReader::new(&mut chunks), TABLES);
    let mut records = Vec::new();
    while let Some(record) = decoder.next().map_err(|fault| fault.to_string())? {
        records.push(record);
    }
    Ok(records)
}

#[test]
fn the_marker_and_the_records_round_trip() {
    for records in [vec![], records()] {
        assert!(read_all(store_in_journal(records.clone())) == Ok(records));
    }
}

#[test]
fn no_chunk_exceeds_the_size_limit() {
    store_and_tamper(|chunks| assert!(chunks.iter().all(|chunk| chunk.len() <= PIECE_BYTES_MAX)));
}

#[test]
fn the_error_identifies_a_missing_chunk() {
    let error = read_all(store_and_tamper(|chunks| chunks.truncate(2))).err().unwrap();
    assert!(error.contains("piece 2 is missing"), "{error}");
}

#[test]
fn corrupt_and_reordered_chunks_are_detected() {
    assert!(read_all(store_and_tamper(|chunks| chunks[2][100] ^= 1)).is_err());
    assert!(read_all(store_and_tamper(|chunks| chunks.swap(2, 3))).is_err());
}

#[test]
fn damage_anywhere_in_the_first_chunk_is_detected() {
    let chunk = encode_first_chunk(&marker());
    for offset in 0..chunk.len() {
        let mut damaged = chunk.clone();
        damaged[offset] ^= 1;
        assert_eq!(
            (decode_first_chunk(&damaged), decode_first_chunk(&chunk[..offset])),
            (None, None),
            "byte {offset}"
        );
    }
}

#[test]
fn chunks_of_a_different_log_position_are_rejected() {
    let (mut journal, mut checkpoint) = store_in_journal(vec![]);
    checkpoint.position.index = Index(91);
    let kind = read(&mut journal, checkpoint).err().map(|fault| fault.kind);
    assert_eq!(kind, Some(FaultKind::Damaged));
}

#[test]
fn a_newer_format_is_rejected_with_an_upgrade_hint() {
    let error =
        read_all(store_and_tamper(|chunks| chunks[0][MAGIC.len()] = VERSION + 1)).err().unwrap();
    assert!(error.contains("upgrade this member"), "{error}");
}
