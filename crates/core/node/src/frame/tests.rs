use alloc::vec;

use super::*;

const FROM: NodeId = NodeId(0x11);
const TO: NodeId = NodeId(0x22);

fn position(term: u64, index: u64) -> Position {
    Position { term: Term(term), index: Index(index) }
}

fn entry(kind: EntryKind, term: u64, index: u64, data: &'static [u8]) -> Entry {
    Entry { kind, term: Term(term), index: Index(index), data: Bytes::from_static(data) }
}

fn marker() -> Marker {
    let conf_state = ConfState {
        voters: vec![FROM, TO],
        learners: vec![NodeId(5)],
        voters_outgoing: vec![NodeId(7), FROM],
        learners_next: vec![NodeId(7)],
        auto_leave: true,
    };
    Marker { position: position(4, 99), conf_state }
}

/// Returns one message of each kind, with every field set that an encoding could lose.
fn bodies() -> Vec<Body> {
    let last = position(3, 8);
    let commit = Index(7);
    let matched = Index(8);
    let index = Index(9);
    let context = Bytes::from_static(b"\x05\0\0\0\0\0\0\0");
    let ticket = ReadTicket(u64::MAX - 1);
    let entries = vec![
        entry(EntryKind::Normal, 3, 9, b""),
        entry(EntryKind::Normal, 4, 10, b"put"),
        entry(EntryKind::ConfChange, 4, 11, b"add"),
        entry(EntryKind::ConfChangeV2, 5, 12, b""),
    ];
    let proposals = vec![
        (EntryKind::Normal, Bytes::from_static(b"put")),
        (EntryKind::ConfChange, Bytes::from_static(b"add")),
        (EntryKind::ConfChangeV2, Bytes::new()),
    ];
    vec![
        Body::Append { previous: last, entries, commit },
        Body::Append { previous: position(0, 0), entries: vec![], commit: Index(0) },
        Body::AppendAccepted { matched },
        Body::AppendAccepted { matched: Index(0) },
        Body::AppendRejected { refused: matched, hint: position(2, 6) },
        Body::AppendRejected { refused: matched, hint: position(0, 0) },
        Body::Heartbeat { commit, context: context.clone() },
        Body::Heartbeat { commit: Index(0), context: Bytes::new() },
        Body::HeartbeatAnswer { context },
        Body::PreVote { last, transfer: false, committed: position(0, 0) },
        Body::PreVote { last, transfer: true, committed: last },
        Body::PreVoteAnswer { granted: true, committed: position(0, 0) },
        Body::PreVoteAnswer { granted: false, committed: last },
        Body::ReadIndexAnswer { ticket, index },
        Body::Snapshot { marker: marker() },
        Body::TimeoutNow,
        Body::TransferLeader { transferee: NodeId(0x33) },
        Body::Vote { last, transfer: false, committed: last },
        Body::Vote { last, transfer: true, committed: position(0, 0) },
        Body::VoteAnswer { granted: true, committed: position(0, 0) },
        Body::VoteAnswer { granted: false, committed: last },
        Body::Propose { entries: proposals },
        Body::ReadIndex { ticket },
    ]
}

fn messages() -> Vec<Message> {
    let message = |body| {
        let termless = matches!(body, Body::Propose { .. } | Body::ReadIndex { .. });
        Message { from: FROM, to: TO, term: (!termless).then_some(Term(5)), body }
    };
    bodies().into_iter().map(message).collect()
}

/// Encodes the message as a version 1 frame.
fn to_v1_frame(wire: &raftpb::Message) -> Bytes {
    let mut frame = vec![VERSION];
    wire.encode(&mut frame).expect("a vector grows");
    frame.into()
}

/// A leader's appends and heartbeats say whether it accepts commands. Other messages are
/// unaffected.
#[test]
fn every_message_round_trips_with_the_intake_of_its_leader() {
    for message in messages() {
        let is_from_leader = matches!(message.body, Body::Append { .. } | Body::Heartbeat { .. });
        for intake in [Intake::Open, Intake::Closed] {
            let decoded = decode(FROM, TO, &encode(&message, intake));
            assert_eq!(
                decoded,
                Ok((message.clone(), is_from_leader.then_some(intake))),
                "{intake:?}"
            );
        }
    }
}

#[test]
fn a_frame_is_a_version_byte_followed_by_etcds_encoding() {
    let frame =
        |term, body| encode(&Message { from: NodeId(1), to: NodeId(2), term, body }, Intake::Open);
    let heartbeat = Body::Heartbeat { commit: Index(5), context: Bytes::new() };
    assert_eq!(*frame(Some(Term(3)), heartbeat), *b"\x01\x08\x08\x10\x02\x18\x01\x20\x03\x40\x05");
    // Captured between two etcd members: a forwarded proposal has no term, and its entry has only
    // data.
    let proposal = Body::Propose { entries: vec![(EntryKind::Normal, Bytes::from_static(b"x"))] };
    assert_eq!(*frame(None, proposal), *b"\x01\x08\x02\x10\x02\x18\x01\x3a\x03\x22\x01x");
}

#[test]
fn entries_share_the_memory_of_their_frame() {
    let entries = vec![entry(EntryKind::Normal, 1, 1, b"some command")];
    let body = Body::Append { previous: position(0, 0), entries, commit: Index(0) };
    let frame = encode(&Message { from: FROM, to: TO, term: Some(Term(1)), body }, Intake::Open);
    let (message, _) = decode(FROM, TO, &frame).expect("the frame was just encoded");
    let Body::Append { entries, .. } = message.body else {
        panic!("an `Append` is decoded as another message")
    };
    assert!(frame.as_ptr_range().contains(&entries[0].data.as_ptr()));
}

#[test]
fn a_wrong_sender_or_recipient_is_rejected() {
    for message in messages() {
        let frame = encode(&message, Intake::Open);
        assert_eq!(decode(FROM, NodeId(9), &frame), Err(FrameError::WrongRecipient { to: TO.0 }));
        if !matches!(message.body, Body::TransferLeader { .. }) {
            assert_eq!(
                decode(NodeId(9), TO, &frame),
                Err(FrameError::WrongSender { from: FROM.0 })
            );
        }
    }
}

#[test]
fn an_unknown_version_is_rejected() {
    assert_eq!(decode(FROM, TO, &Bytes::new()), Err(FrameError::UnknownVersion { version: None }));
    let mut frame = encode(&messages()[0], Intake::Open).to_vec();
    frame[0] = 2;
    assert_eq!(
        decode(FROM, TO, &frame.into()),
        Err(FrameError::UnknownVersion { version: Some(2) })
    );
}

#[test]
fn invalid_messages_are_rejected() {
    use MessageType::{MsgApp, MsgHeartbeat, MsgHup, MsgProp, MsgReadIndex, MsgSnap};
    let kind = |kind: MessageType| raftpb::Message {
        r#type: Some(kind as i32),
        to: Some(TO.0),
        from: Some(FROM.0),
        term: Some(5),
        ..raftpb::Message::default()
    };
    let wire_entry = |term, index| raftpb::Entry {
        term: Some(term),
        index: Some(index),
        ..raftpb::Entry::default()
    };
    let append = |entries: &[(u64, u64)]| raftpb::Message {
        index: Some(8),
        log_term: Some(3),
        entries: entries.iter().map(|(term, index)| wire_entry(*term, *index)).collect(),
        ..kind(MsgApp)
    };
    let transfer = kind(MessageType::MsgTransferLeader);
    let bare = raftpb::Entry::default();
    let refused = [
        ("a gap", append(&[(3, 10)])),
        ("a repeat", append(&[(3, 9), (3, 9)])),
        ("a term that goes back", append(&[(2, 9)])),
        ("a term of the future", append(&[(6, 9)])),
        ("no term", raftpb::Message { term: None, ..append(&[]) }),
        ("a huge index", raftpb::Message { index: Some(u64::MAX), ..append(&[]) }),
        ("a huge commit", raftpb::Message { commit: Some(u64::MAX), ..append(&[]) }),
        ("a huge term", raftpb::Message { term: Some(u64::MAX), ..append(&[]) }),
        ("a local message", kind(MsgHup)),
        ("another local message", kind(MessageType::MsgStorageApply)),
        ("no type", raftpb::Message { r#type: None, ..append(&[]) }),
        ("an unknown type", raftpb::Message { r#type: Some(77), ..append(&[]) }),
        ("no proposals", kind(MsgProp)),
        ("no question", kind(MsgReadIndex)),
        ("a snapshot of nothing", kind(MsgSnap)),
        ("a transfer to member 0", raftpb::Message { from: None, ..transfer }),
        ("answers", raftpb::Message { responses: vec![append(&[])], ..kind(MsgHeartbeat) }),
        ("a bare entry", raftpb::Message { entries: vec![bare], ..kind(MsgProp) }),
    ];
    for (name, wire) in refused {
        let answer = decode(FROM, TO, &to_v1_frame(&wire));
        assert!(answer.is_err(), "{name}: {answer:?}");
    }
}

/// The first bytes of a frame show whether it contains proposals. A frame that encodes its message
/// type elsewhere or differently is invalid.
#[test]
fn a_proposal_is_recognized_by_its_first_bytes() {
    for message in messages() {
        let proposal = matches!(message.body, Body::Propose { .. });
        assert_eq!(is_proposal(&encode(&message, Intake::Open)), proposal, "{message:?}");
    }
    let body = b"\x10\x22\x18\x11\x3a\x03\x22\x01x";
    let heads: [(&[u8], bool); 5] = [
        (b"\x08\x02", true),
        (b"", false),
        (b"\x08\x82\x00", false),
        (b"\x08\x00\x08\x02", false),
        (b"\x88\x00\x02", false),
    ];
    for (head, is_valid) in heads {
        let frame = Bytes::from([&[VERSION], head, body].concat());
        assert_eq!(
            (decode(FROM, TO, &frame).is_ok(), is_proposal(&frame)),
            (is_valid, is_valid),
            "{head:?}"
        );
        let last = Bytes::from([&[VERSION], &body[..], head].concat());
        assert!(decode(FROM, TO, &last).is_err() && !is_proposal(&last), "{head:?} comes last");
    }
}

#[test]
fn only_appends_and_heartbeats_advertise_bound_proposals() {
    for message in messages() {
        let plain = encode(&message, Intake::Closed);
        let offering = encode_with_offer(&message, Intake::Closed);
        let offers = |frame: &Bytes| decode_all(FROM, TO, frame).map(|all| all.offers_binding);
        assert_eq!(
            (offers(&plain), offers(&offering)),
            (Ok(false), Ok(is_leader_message(&message.body)))
        );
        assert_eq!(decode(FROM, TO, &offering), decode(FROM, TO, &plain));
        assert!(offering[0] == VERSION && !is_bound(&offering));
    }
}

fn bound_frame(binding: TermBinding) -> Bytes {
    encode_bound(FROM, TO, binding, vec![(EntryKind::Normal, Bytes::from_static(b"x"))])
}

#[test]
fn a_bound_frame_has_version_2_and_keeps_its_binding() {
    let binding = TermBinding::new(Term(5), u64::MAX - 1, 9);
    let frame = bound_frame(binding);
    assert!(frame[0] == 2 && is_bound(&frame) && is_proposal(&frame));
    let body = Body::Propose { entries: vec![(EntryKind::Normal, Bytes::from_static(b"x"))] };
    let message = Message { from: FROM, to: TO, term: None, body };
    assert_eq!(decode(FROM, TO, &frame), Ok((message, None)));
    assert_eq!(decode_all(FROM, TO, &frame).map(|all| all.binding), Ok(Some(binding)));
}

#[test]
fn an_invalid_binding_is_rejected() {
    let frame = bound_frame(TermBinding::new(Term(5), 7, 9));
    let valid = raftpb::Message::decode(frame.slice(1..)).expect("the frame was just encoded");
    let refused = [
        ("no life", raftpb::Message { context: None, ..valid.clone() }),
        ("a short life", raftpb::Message { context: Some("short".into()), ..valid.clone() }),
        ("no term", raftpb::Message { log_term: None, ..valid.clone() }),
        ("a second term", raftpb::Message { term: Some(5), ..valid.clone() }),
        ("a huge number", raftpb::Message { index: Some(u64::MAX), ..valid.clone() }),
        ("no proposals", raftpb::Message { entries: vec![], ..valid }),
    ];
    for (name, wire) in refused {
        let answer = decode(FROM, TO, &to_frame(VERSION_BOUND, &wire, &[]));
        assert!(matches!(answer, Err(FrameError::Invalid { .. })), "{name}: {answer:?}");
    }
    for end in 0..frame.len() {
        assert!(decode(FROM, TO, &frame.slice(..end)).is_err(), "{end} bytes");
    }
}

#[test]
fn snapshot_members_are_sorted_and_deduplicated() {
    let metadata = raftpb::SnapshotMetadata {
        conf_state: Some(raftpb::ConfState {
            voters: vec![9, 3, 9, 5],
            ..raftpb::ConfState::default()
        }),
        index: Some(4),
        term: Some(2),
    };
    let snapshot = raftpb::Snapshot { data: None, metadata: Some(metadata) };
    let marker = snapshot_from_wire(Some(snapshot)).expect("the snapshot is valid");
    assert_eq!(marker.conf_state.voters, [NodeId(3), NodeId(5), NodeId(9)]);
}

/// Decoding a truncated, mutated or random frame returns an error or a message, but never panics.
/// Any decoded message survives another round trip.
#[test]
fn corrupt_frames_never_cause_a_panic() {
    let mut random = fastrand::Rng::with_seed(1);
    let check = |frame: Vec<u8>| {
        if let Ok((message, intake)) = decode(FROM, TO, &frame.into()) {
            let again = decode(FROM, TO, &encode(&message, intake.unwrap_or_default()));
            assert_eq!(again, Ok((message, intake)));
        }
    };
    for message in messages() {
        let frame = encode(&message, Intake::Open);
        for end in 0..frame.len() {
            check(frame[..end].to_vec());
        }
        for offset in 0..frame.len() {
            for bit in 0..8 {
                let mut damaged = frame.to_vec();
                damaged[offset] ^= 1 << bit;
                check(damaged);
            }
        }
        for _ in 0..500 {
            let mut damaged = frame.to_vec();
            for _ in 0..random.u8(1..=4) {
                let offset = random.usize(..damaged.len());
                damaged[offset] = random.u8(..);
            }
            check(damaged);
        }
    }
    for length in 0..2000 {
        let mut noise = vec![VERSION];
        noise.extend((0..length % 64).map(|_| random.u8(..)));
        check(noise);
    }
}
