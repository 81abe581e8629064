//! Tests that snapshot content round-trips, and that damage is detected.

use super::*;

const TABLES: &[Table] = &[Table { id: 1, name: "one" }, Table { id: 7, name: "seven" }];

type Record = (Table, Bytes, Bytes);

struct VecRecords(VecDeque<Record>);

impl Records for VecRecords {
    fn next(&mut self) -> Result<Option<Record>, Fault> {
        Ok(self.0.pop_front())
    }
}

fn content(records: &[Record]) -> Vec<u8> {
    let mut encoder = SnapshotEncoder::new(Box::new(VecRecords(records.to_vec().into())));
    let mut content = Vec::new();
    while let Some(chunk) = Source::next(&mut encoder).expect("the records can be read") {
        content.extend_from_slice(&chunk);
    }
    content
}

fn read(content: &[u8]) -> Result<Vec<Record>, Fault> {
    let mut decoder = SnapshotDecoder::new("spool".into(), content, TABLES);
    let mut records = Vec::new();
    while let Some(record) = decoder.next()? {
        records.push(record);
    }
    Ok(records)
}

/// Returns records of many sizes, which span several blocks.
fn records() -> Vec<Record> {
    let record = |number: u32| {
        let key = Bytes::from(number.to_be_bytes().repeat(number as usize % 5));
        let value = Bytes::from(vec![number.to_le_bytes()[0]; number as usize * 37]);
        (TABLES[usize::from(number > 100)], key, value)
    };
    let mut records: Vec<_> = (0..200).map(record).collect();
    records.push((TABLES[1], "large".into(), vec![9; 2 * BLOCK_BYTES].into()));
    records
}

#[test]
fn records_round_trip() {
    for records in [vec![], records()] {
        assert_eq!(read(&content(&records)), Ok(records));
    }
}

#[test]
fn chunks_stay_near_the_block_size() {
    let mut encoder = SnapshotEncoder::new(Box::new(VecRecords(records().into())));
    while let Some(chunk) = Source::next(&mut encoder).expect("the records can be read") {
        assert!(chunk.len() < 4 * BLOCK_BYTES);
    }
}

#[test]
fn truncation_and_bit_flips_are_detected() {
    let records: Vec<_> = (0..3_u8)
        .map(|number| (TABLES[0], Bytes::from(vec![number; 3]), Bytes::from(vec![number; 5])))
        .collect();
    let content = content(&records);
    for end in 0..content.len() {
        assert!(read(&content[..end]).is_err(), "truncated at {end}");
    }
    for offset in 0..content.len() {
        for bit in 0..8 {
            let mut damaged = content.clone();
            damaged[offset] ^= 1 << bit;
            assert!(read(&damaged).is_err(), "bit {bit} of byte {offset}");
        }
    }
}

#[test]
fn reordered_missing_and_duplicated_blocks_are_detected() {
    let large =
        |number: u8| (TABLES[0], Bytes::from(vec![number]), vec![number; BLOCK_BYTES].into());
    let content = content(&[large(1), large(2), large(3)]);
    let block = 8 + RECORD_HEADER_BYTES + 1 + BLOCK_BYTES;
    let (magic, rest) = content.split_at(MAGIC.len());
    let (first, rest) = rest.split_at(block);
    let (second, rest) = rest.split_at(block);
    assert_eq!([magic, first, second, rest].concat(), content);
    let corrupted = [
        [magic, second, first, rest].concat(),
        [magic, first, rest].concat(),
        [magic, first, first, second, rest].concat(),
    ];
    for corrupted in corrupted {
        assert!(read(&corrupted).is_err());
    }
}

#[test]
fn an_unknown_table_is_rejected() {
    let unknown = Table { id: 9, name: "stranger" };
    let content = content(&[(unknown, "key".into(), "value".into())]);
    assert!(read(&content).is_err());
}

#[test]
fn a_huge_block_length_is_rejected() {
    let mut content = MAGIC.to_vec();
    content.put_u32_le(BLOCK_BYTES_MAX + 1);
    content.put_u32_le(0);
    let fault = read(&content).expect_err("the length exceeds the limit").to_string();
    assert!(fault.contains("larger than the limit"), "{fault}");
}
