//! Tests of range streams, and of large range responses that are read in fragments.

use alloc::format;
use alloc::vec::Vec;

use prost::Message;
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{RangeRequest, RangeResponse, RequestOp, TxnRequest};

use super::ranges::sorted;
use super::world::{World, decode_as_client, delete, range};
use crate::read::{self, ReadBudget};
use crate::{ChunkedRange, RangeRemainder, Refusal, StreamRefusal};

fn world() -> World {
    let mut world = World::new();
    for number in 0..100 {
        world.put(&format!("{number:02}"), "value");
    }
    world
}

/// Reads all chunks, and writes and deletes keys between them.
fn chunks(world: &mut World, request: RangeRequest, bytes: usize) -> Vec<RangeResponse> {
    let mut stream = ChunkedRange::new(request, bytes).expect("it can be streamed");
    let mut chunks = Vec::new();
    while let Some(chunk) = stream.next(world.published()).expect("no faults").expect("it reads") {
        chunks.push(decode_as_client(&chunk));
        world.put(&format!("{:02}x", chunks.len() * 7), "");
        world.delete(delete(&format!("{:02}", 99 - chunks.len()), "")).expect("it is done");
    }
    chunks
}

#[test]
fn merged_chunks_equal_the_response_to_a_plain_range() {
    for (limit, revision) in [(0, 0), (5, 0), (10, 0), (11, 0), (60, 0), (100, 0), (0, 90)] {
        for (start, end) in [("00", "\0"), ("05", "95"), ("50", "50"), ("10", "")] {
            let mut world = world();
            let request = RangeRequest { limit, revision, ..range(start, end) };
            let expected = world.range(&request).expect("it can be read");
            let chunks = chunks(&mut world, request, 700);
            let (last, others) = chunks.split_last().expect("there is a last one");
            assert!(last.header.is_some());
            for chunk in others {
                assert!(chunk.header.is_none() && !chunk.more && chunk.count == 0);
            }
            let bytes: Vec<u8> = chunks.iter().flat_map(Message::encode_to_vec).collect();
            assert_eq!(RangeResponse::decode(&*bytes), Ok(expected));
        }
    }
}

#[test]
fn a_sort_target_without_an_order_sorts_the_whole_range() {
    use SortTarget::{Create, Mod, Value, Version};
    for (target, limit) in [(Mod, 0), (Create, 0), (Version, 0), (Value, 0), (Mod, 30), (Mod, 100)]
    {
        let mut world = world();
        for number in (0..100).rev().step_by(3) {
            world.put(&format!("{number:02}"), &format!("{}", number % 7));
        }
        let request = RangeRequest { sort_target: target.into(), limit, ..range("00", "\0") };
        let expected = world.range(&request).expect("it can be read");
        let chunks = chunks(&mut world, request, 700);
        assert!(chunks.len() > 1);
        let bytes: Vec<u8> = chunks.iter().flat_map(Message::encode_to_vec).collect();
        assert_eq!(RangeResponse::decode(&*bytes), Ok(expected), "{target:?} {limit}");
    }
}

#[test]
fn chunks_grow_while_they_are_small_and_shrink_when_they_are_large() {
    let mut world = world();
    let sizes = |world: &mut World, bytes| {
        let chunks = chunks(world, range("00", "\0"), bytes);
        chunks.iter().map(|chunk| chunk.kvs.len()).collect::<Vec<_>>()
    };
    assert_eq!(sizes(&mut world, 1 << 20), [10, 20, 40, 30]);
    let small = sizes(&mut world, 40);
    assert_eq!(small[..4], [10, 5, 2, 2], "about 20 bytes a record");
}

#[test]
fn a_count_only_stream_has_one_chunk() {
    let mut world = world();
    let request = RangeRequest { count_only: true, ..range("00", "50") };
    let chunks = chunks(&mut world, request, 1 << 20);
    assert_eq!((chunks.len(), chunks[0].count), (1, 50));
    assert!(chunks[0].header.is_some());
}

#[test]
fn ranges_that_cannot_be_streamed_are_refused() {
    let new = |request| ChunkedRange::new(request, 1).map(|_| ());
    assert_eq!(new(sorted(SortTarget::Key, SortOrder::Ascend, 0)), Ok(()));
    assert_eq!(new(sorted(SortTarget::Mod, SortOrder::None, 0)), Ok(()));
    assert_eq!(new(sorted(SortTarget::Key, SortOrder::Descend, 0)), Err(StreamRefusal::Order));
    assert_eq!(new(sorted(SortTarget::Mod, SortOrder::Ascend, 0)), Err(StreamRefusal::Order));
    let filtered = RangeRequest { min_mod_revision: 1, ..range("a", "z") };
    assert_eq!(new(filtered), Err(StreamRefusal::Filters));
}

#[test]
fn a_compaction_between_two_chunks_ends_the_stream() {
    let mut world = world();
    let mut stream = ChunkedRange::new(range("00", "\0"), 1 << 20).expect("it can be streamed");
    assert!(stream.next(world.published()).expect("no faults").is_ok());
    let revision = world.put("new", "");
    world.compact(revision).expect("it can be");
    assert_eq!(stream.next(world.published()), Ok(Err(Refusal::Compacted)));
    assert_eq!(stream.next(world.published()), Ok(Ok(None)), "it has ended");
}

#[test]
fn the_fragments_of_a_response_add_up_to_its_encoding_despite_later_writes() {
    let mut world = world();
    for number in (0..100).step_by(3) {
        world.put(&format!("{number:02}"), &"long".repeat(number * 5));
        world.delete(delete(&format!("{:02}", number + 1), "")).expect("it is done");
    }
    let mut started = Vec::new();
    for (limit, bytes_max) in [(0, 1), (0, 90), (-1, 90), (2, 1), (30, 90), (67, 90), (66, 1)] {
        for bits in 0..32 {
            let has = |bit: u8| bits >> bit & 1 == 1;
            let request = RangeRequest {
                limit,
                keys_only: has(0),
                revision: if has(1) { 150 } else { 0 },
                min_mod_revision: if has(2) { 60 } else { 0 },
                sort_order: if has(3) { SortOrder::Descend } else { SortOrder::None }.into(),
                ..if has(4) { range("05", "95") } else { range("00", "\0") }
            };
            let whole = world.range(&request).expect("it can be read");
            let first =
                RangeRemainder::start(world.published(), &request, bytes_max, join_sequential);
            started.push((whole, first.expect("no faults").expect("it can be read"), bytes_max));
        }
    }
    world.delete(delete("00", "\0")).expect("it is done");
    world.compact(world.revision()).expect("it is done");
    world.finish_compaction();
    for (whole, (first, mut next), bytes_max) in started {
        let mut bytes = first.encode_to_vec();
        let mut records = first.kvs.len();
        assert!(next.is_some());
        while let Some(rest) = next {
            assert_eq!(bytes.len() + rest.bytes(), whole.encoded_len());
            assert_eq!(records + rest.records(), whole.kvs.len());
            let fragment;
            (fragment, next) = rest.read(bytes_max).expect("no faults");
            assert!(fragment.kvs.len() <= bytes_max.div_ceil(10));
            bytes.extend(fragment.encode_to_vec());
            records += fragment.kvs.len();
        }
        assert_eq!(bytes, whole.encode_to_vec());
    }
}

fn join_sequential(one: &mut (dyn FnMut() + Send), other: &mut dyn FnMut()) {
    one();
    other();
}

#[test]
fn a_range_read_in_two_halves_equals_a_plain_range() {
    let mut world = World::new();
    for number in 0..2100 {
        world.put(&format!("{number:04}"), &"v".repeat(if number < 1700 { 1 } else { 1000 }));
    }
    let keys = mvcc::Interval::new("0003".into(), "1795".into());
    assert!(world.published().snapshot.reader().middle(&keys, 100..2000).is_some());
    // The first fragment ends in the first half, ends in the second half, or covers the whole
    // range.
    for bytes_max in [10_000, 100_000, usize::MAX] {
        for (revision, min_mod_revision) in [(0, 0), (300, 0), (0, 1750)] {
            let request = RangeRequest { revision, min_mod_revision, ..range("0003", "1795") };
            let started =
                RangeRemainder::start(world.published(), &request, bytes_max, join_sequential);
            let (mut fragment, mut next) = started.expect("no faults").expect("it can be read");
            let mut bytes = fragment.encode_to_vec();
            assert_eq!(
                (fragment.encoded_len(), fragment.kvs.len()),
                (bytes.len(), fragment.kvs.iter().count())
            );
            while let Some(rest) = next {
                (fragment, next) = rest.read(bytes_max).expect("no faults");
                bytes.extend(fragment.encode_to_vec());
            }
            assert_eq!(bytes, world.range(&request).expect("it can be read").encode_to_vec());
        }
    }
}

#[test]
fn a_read_gives_up_when_it_exceeds_its_budget() {
    let world = world();
    let all = range("00", "\0");
    let sort_target = SortTarget::Mod.into();
    let sort_order = SortOrder::Descend.into();
    let newest = RangeRequest { sort_target, sort_order, ..all.clone() };
    let few_newest = RangeRequest { limit: 3, ..newest.clone() };
    for (request, keys, bytes, is_served) in [
        (&all, Some(100), 1 << 20, true),
        (&all, Some(99), 1 << 20, false),
        (&all, Some(100), 500, false),
        (&RangeRequest { limit: 5, ..all.clone() }, Some(5), 500, true),
        (&newest, None, 1 << 20, true),
        (&newest, None, 2_000, false),
        (&few_newest, None, 2_000, true),
        (&few_newest, Some(99), 1 << 20, false),
    ] {
        let state = world.published();
        let budget = ReadBudget::new(keys, bytes);
        let response =
            RangeRemainder::start_within(state, request, budget, join_sequential).unwrap().unwrap();
        let expected = is_served.then(|| world.range(request).unwrap());
        assert_eq!(response.map(|(whole, _)| decode_as_client(&whole)), expected, "{budget:?}");
        let success = [RequestOp { request: Some(Request::RequestRange(request.clone())) }].into();
        let txn = TxnRequest { success, ..TxnRequest::default() };
        let response = read::txn_within(state, &txn, budget).unwrap().unwrap();
        assert_eq!(response.is_some(), is_served, "{budget:?}");
    }
    let keys = world.range(&few_newest).unwrap().kvs.into_iter().map(|record| record.key);
    assert_eq!(keys.collect::<Vec<_>>(), ["99", "98", "97"]);
}

#[test]
fn chunks_end_at_the_byte_limit() {
    let world = world();
    for sort_target in [SortTarget::Key, SortTarget::Mod].map(i32::from) {
        let request = RangeRequest { sort_target, ..range("00", "\0") };
        let mut stream = ChunkedRange::new(request, 1 << 20).unwrap();
        let mut lengths = Vec::new();
        while let Some(chunk) = stream.next_within(world.published(), 1).unwrap().unwrap() {
            lengths.push(chunk.kvs.len());
        }
        assert_eq!(lengths, [1; 100]);
    }
}
