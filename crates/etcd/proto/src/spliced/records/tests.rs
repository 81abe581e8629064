use alloc::vec;

use prost::Message;

use super::*;
use crate::spliced::RangeResponse;

/// A `prost`-generated message with the same field, as the reference encoding.
#[derive(Message)]
struct ProstKvs {
    #[prost(bytes = "bytes", repeated, tag = "2")]
    kvs: Vec<Bytes>,
}

/// Record lengths around each boundary: varint sizes, chunk sizes and the sharing threshold.
const LENGTHS: [usize; 16] = [
    0,
    1,
    127,
    128,
    300,
    SHARED_BYTES_MIN - 1,
    SHARED_BYTES_MIN,
    SHARED_BYTES_MIN + 1,
    (16 << 10) - 1,
    16 << 10,
    CHUNK_BYTES_MAX - 4,
    CHUNK_BYTES_MAX - 3,
    CHUNK_BYTES_MAX,
    CHUNK_BYTES_MAX + 1,
    2 * CHUNK_BYTES_MAX,
    0,
];

#[track_caller]
fn assert_records(expected: &[Bytes], records: &Records) {
    assert_eq!(records.len(), expected.len());
    assert_eq!(records.is_empty(), expected.is_empty());
    assert!(records.iter().eq(expected.iter().map(|record| &record[..])));
    assert_eq!(records.last(), expected.last().map(|record| &record[..]));
    assert!(records.chunks().all(|chunk| !chunk.is_empty()));
    let plain = ProstKvs { kvs: expected.to_vec() }.encode_to_vec();
    let chunks: Vec<&[u8]> = records.chunks().collect();
    assert_eq!(chunks.concat(), plain);
    assert_eq!(records.encoded_len(), plain.len());
    assert_eq!(records.clone().into_chunks().concat(), plain);
}

#[test]
fn the_encoding_matches_prost() {
    let mut random = fastrand::Rng::with_seed(1);
    for round in 0..300 {
        let mut expected = Vec::new();
        let mut records = Records::default();
        for _ in 0..round % 40 {
            // Most records are small, so that many share a chunk.
            let length = match random.usize(..8) {
                0 => LENGTHS[random.usize(..LENGTHS.len())],
                _ => LENGTHS[random.usize(..5)],
            };
            let record = Bytes::from(vec![u8::try_from(expected.len()).expect("few"); length]);
            match random.usize(..2) {
                0 => records.push(&record),
                _ => records.push_shared(record.clone()),
            }
            expected.push(record);
        }
        assert_records(&expected, &records);
        let copied: Records = expected.iter().collect();
        assert_eq!(records, copied, "the chunks differ");
        assert_records(&expected, &copied);
        let response = RangeResponse { kvs: records, ..RangeResponse::default() };
        assert_eq!(RangeResponse::decode(&*response.encode_to_vec()), Ok(response));
    }
}

#[test]
fn large_shared_records_are_not_copied() {
    let large = Bytes::from(vec![7; SHARED_BYTES_MIN]);
    let mut records = Records::default();
    records.push(b"small");
    records.push_shared(large.clone());
    records.push(b"small");
    assert!(records.into_chunks().iter().any(|chunk| chunk.as_ptr() == large.as_ptr()));
}

#[test]
fn a_single_record_is_allocated_exactly_and_many_use_few_chunks() {
    let mut records = Records::default();
    records.push(&[1; 300]);
    let capacity = records.0.as_ref().map(|encoded| encoded.tail.capacity());
    assert_eq!(capacity, Some(records.encoded_len()));
    (1..10_000).for_each(|_| records.push(&[1; 300]));
    let bytes = records.encoded_len();
    assert!(records.chunks().count() < bytes / CHUNK_BYTES_MAX + 10);
}

#[test]
fn different_records_are_not_equal() {
    let records_of = |records: &[&str]| records.iter().collect::<Records>();
    assert_eq!(records_of(&["a", "b"]), records_of(&["a", "b"]));
    assert_ne!(records_of(&["a", "b"]), records_of(&["b", "a"]));
    assert_ne!(records_of(&["a", "bc"]), records_of(&["ab", "c"]));
    assert_ne!(records_of(&[""]), records_of(&[]));
}
