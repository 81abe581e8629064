//! Tests the conversion between etcd's Raft messages and frames, and the checks on both.

use proto::raftpb::{Entry, Snapshot};

use super::*;

/// A heartbeat as etcd 3.4.23 encodes it: with explicit zero fields and an empty snapshot.
const OLD_HEARTBEAT: &[u8] = b"\x08\x08\x10\x01\x18\x02\x20\x02\x28\x00\x30\x00\x40\x00\
    \x4a\x0a\x12\x08\x0a\x02\x28\x00\x10\x00\x18\x00\x50\x00\x58\x00";

fn message_of_kind(kind: MessageType) -> Message {
    let entries = vec![Entry { data: Some(Bytes::from_static(b"12345678")), ..Entry::default() }];
    Message { r#type: Some(kind as i32), to: Some(1), from: Some(2), entries, ..Message::default() }
}

fn is_sendable(message: &Message, floor: u64) -> bool {
    let frame = Bytes::from([vec![FRAME_VERSION], message.encode_to_vec()].concat());
    from_frame(&frame, Index(floor)).is_ok()
}

#[test]
fn a_frame_starts_with_the_message_type_and_omits_the_empty_snapshot() {
    let message = decode(Bytes::from_static(OLD_HEARTBEAT)).unwrap();
    assert!(message.snapshot.is_some());
    let (lane, frame) = to_frame(message.clone()).unwrap();
    assert_eq!(lane, Lane::Heartbeat);
    assert!(frame.starts_with(b"\x01\x08\x08"));
    let (kind, bytes) = from_frame(&frame, Index(9)).unwrap();
    assert_eq!(kind, MessageType::MsgHeartbeat);
    assert_eq!(decode(bytes), Ok(Message { snapshot: None, ..message }));
}

#[test]
fn the_message_type_determines_the_lane() {
    let lane = |kind: MessageType| to_frame(message_of_kind(kind)).ok().map(|(lane, _)| lane);
    assert_eq!(lane(MessageType::MsgAppResp), Some(Lane::Append));
    assert_eq!(lane(MessageType::MsgProp), Some(Lane::Bulk));
    assert_eq!(lane(MessageType::MsgReadIndex), Some(Lane::Heartbeat));
    assert_eq!(lane(MessageType::MsgSnap), None);
    assert_eq!(lane(MessageType::MsgHup), None);
}

#[test]
fn messages_that_would_crash_etcd_are_not_sent() {
    for kind in [MessageType::MsgProp, MessageType::MsgReadIndex] {
        assert!(is_sendable(&message_of_kind(kind), 0));
        assert!(!is_sendable(&Message { term: Some(1), ..message_of_kind(kind) }, 0));
        assert!(!is_sendable(&Message { entries: Vec::new(), ..message_of_kind(kind) }, 0));
    }
    for (length, expected) in [(0, true), (1, false), (7, false), (8, true)] {
        let context = Some(Bytes::from(vec![1; length]));
        let response = Message { context, ..message_of_kind(MessageType::MsgHeartbeatResp) };
        assert_eq!(is_sendable(&response, 0), expected);
    }
    let mut joint = message_of_kind(MessageType::MsgProp);
    joint.entries[0].r#type = Some(EntryType::EntryConfChangeV2 as i32);
    assert!(!is_sendable(&joint, 0));
    assert!(!is_sendable(&message_of_kind(MessageType::MsgSnap), 0));
    assert!(from_frame(&Bytes::from_static(b"\x02\x08\x08"), Index(0)).is_err());
}

#[test]
fn the_v2_frame_offer_is_sent_unchanged_and_stripped_on_receipt() {
    for (kind, expected_hint) in [
        (MessageType::MsgApp, None),
        (MessageType::MsgHeartbeat, None),
        (MessageType::MsgAppResp, Some(1)),
    ] {
        let hinted = Message { reject: Some(true), reject_hint: Some(1), ..message_of_kind(kind) };
        let expected = Ok(Message { reject_hint: expected_hint, ..hinted.clone() });
        let frame = Bytes::from([vec![FRAME_VERSION], hinted.encode_to_vec()].concat());
        assert_eq!(from_frame(&frame, Index(0)).unwrap().1, frame.slice(1..));
        assert_eq!(decode(to_frame(hinted).unwrap().1.slice(1..)), expected);
    }
}

#[test]
fn a_frame_of_another_version_is_not_sent() {
    for version in [0, 2, u8::MAX] {
        let frame = [vec![version], message_of_kind(MessageType::MsgProp).encode_to_vec()].concat();
        assert!(from_frame(&frame.into(), Index(0)).is_err());
    }
}

#[test]
fn an_append_from_below_the_floor_is_not_sent() {
    let append = Message { index: Some(10), ..message_of_kind(MessageType::MsgApp) };
    assert!(is_sendable(&append, 10));
    assert!(!is_sendable(&append, 11));
}

#[test]
fn messages_that_would_take_much_memory_are_rejected() {
    let data = Some(Bytes::from(vec![0; EMPTY_SNAPSHOT_BYTES_MAX]));
    let snapshot = Some(Snapshot { data, metadata: None });
    for bytes in [
        b"\x3a\x00".repeat(ENTRIES_MAX + 1),
        Message { snapshot, ..Message::default() }.encode_to_vec(),
        Message { responses: vec![Message::default()], ..Message::default() }.encode_to_vec(),
    ] {
        assert!(decode(bytes.into()).is_err());
    }
}

#[test]
fn a_corrupted_message_is_rejected_or_becomes_a_frame_that_starts_with_its_type() {
    let mut random = fastrand::Rng::with_seed(1);
    for _ in 0..10_000 {
        let mut bytes = OLD_HEARTBEAT[..random.usize(1..=OLD_HEARTBEAT.len())].to_vec();
        let at = random.usize(..bytes.len());
        bytes[at] = random.u8(..);
        let head = MessageHead::decode(bytes.as_slice());
        if let Ok((_, frame)) = decode(bytes.into()).and_then(to_frame) {
            assert_eq!(frame[..3], [FRAME_VERSION, 0x08, head.unwrap().kind as u8]);
        }
    }
}
