use std::collections::VecDeque;

use backend::Table;
use journal::Memory;

use super::*;
use crate::{Chunks, Import};

const TABLES: &[Table] = &[Table { id: 1, name: "one" }];
const ID: CheckpointId = CheckpointId(7);

type Record = (Table, Bytes, Bytes);

struct Given(VecDeque<Record>);

impl Records for Given {
    fn next(&mut self) -> Result<Option<Record>, backend::Fault> {
        Ok(self.0.pop_front())
    }
}

fn marker() -> Marker {
    let (voters, learners) = (vec![NodeId(3), NodeId(u64::MAX)], vec![NodeId(5)]);
    let conf_state = ConfState { voters, learners, ..ConfState::default() };
    Marker { position: Position { term: Term(2), index: Index(90) }, conf_state }
}

/// Records that are larger than a piece.
fn records() -> Vec<Record> {
    let record = |number: u8| -> Record {
        (TABLES[0], vec![number].into(), vec![number; PIECE_BYTES_MAX + 9].into())
    };
    (0..3).map(record).collect()
}

fn stored(records: Vec<Record>) -> (Memory, Checkpoint) {
    let mut journal = Memory::default();
    let checkpoint = store(&mut journal, ID, &marker(), Box::new(Given(records.into()))).unwrap();
    (journal, checkpoint)
}

/// A journal with the same pieces, after a change of their list.
fn changed(change: impl FnOnce(&mut Vec<Vec<u8>>)) -> (Memory, Checkpoint) {
    let (mut journal, checkpoint) = stored(records());
    let piece = |number| journal.piece(ID, number).unwrap().unwrap().to_vec();
    let mut pieces: Vec<Vec<u8>> = (0..checkpoint.pieces).map(piece).collect();
    change(&mut pieces);
    let mut journal = Memory::default();
    for (number, piece) in (0..).zip(&pieces) {
        journal.put_piece(ID, number, piece).unwrap();
    }
    (journal, checkpoint)
}

fn read_all((mut journal, checkpoint): (Memory, Checkpoint)) -> Result<Vec<Record>, String> {
    let (found, mut pieces) = read(&mut journal, checkpoint).map_err(|fault| fault.to_string())?;
    assert_eq!(found, marker());
    let mut import = Import::new("checkpoint".into(), Chunks::new(&mut pieces), TABLES);
    let mut records = Vec::new();
    while let Some(record) = import.next().map_err(|fault| fault.to_string())? {
        records.push(record);
    }
    Ok(records)
}

#[test]
fn the_marker_and_the_records_come_back_as_they_were() {
    for records in [vec![], records()] {
        assert!(read_all(stored(records.clone())) == Ok(records));
    }
}

#[test]
fn no_piece_exceeds_the_limit() {
    changed(|pieces| assert!(pieces.iter().all(|piece| piece.len() <= PIECE_BYTES_MAX)));
}

#[test]
fn a_missing_piece_is_named() {
    let error = read_all(changed(|pieces| pieces.truncate(2))).err().unwrap();
    assert!(error.contains("piece 2 is missing"), "{error}");
}

#[test]
fn changed_and_misplaced_pieces_are_found() {
    assert!(read_all(changed(|pieces| pieces[2][100] ^= 1)).is_err());
    assert!(read_all(changed(|pieces| pieces.swap(2, 3))).is_err());
}

#[test]
fn damage_anywhere_in_the_first_piece_is_found() {
    let piece = encode(&marker());
    for place in 0..piece.len() {
        let mut damaged = piece.clone();
        damaged[place] ^= 1;
        assert_eq!((decode(&damaged), decode(&piece[..place])), (None, None), "byte {place}");
    }
}

#[test]
fn the_pieces_of_another_position_are_refused() {
    let (mut journal, mut checkpoint) = stored(vec![]);
    checkpoint.position.index = Index(91);
    let kind = read(&mut journal, checkpoint).err().map(|fault| fault.kind);
    assert_eq!(kind, Some(FaultKind::Damaged));
}

#[test]
fn a_later_format_asks_for_an_upgrade() {
    let error = read_all(changed(|pieces| pieces[0][MAGIC.len()] = VERSION + 1)).err().unwrap();
    assert!(error.contains("upgrade this member"), "{error}");
}
