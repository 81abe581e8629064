//! Fuzz targets for etcdd's native peer protocol and for etcd's, from the bytes of a connection to
//! Raft messages.

use bytes::Bytes;
use fastrand::Rng;
use node::{Intake, frame};
use proto::raftpb::MessageType;
use recovery::{Timeline, TimelineGate};
use state::mixed::{V2Content, read_store, write_store};
use state::{Members, Version};
use transport_quic::fuzzing::reencode_hello;
use units::NodeId;
use upkeep::peer_rpc::{LeaseTtlQuery, PeerRequest, PeerResponse};

use crate::input::{chunks, number, pick, several};
use crate::protobuf::{delimited, numbers, varint};

const FROM: NodeId = NodeId(1);
const TO: NodeId = NodeId(2);

/// The frame size limit, which a receiver may allocate before a frame has arrived.
const FRAME_BYTES_MAX: usize = 64 << 10;

/// Generates length-prefixed frames, or a single frame, peer request or hello.
pub(crate) fn native_stream(random: &mut Rng) -> Vec<u8> {
    let frame = |random: &mut Rng| [vec![1], raft_message(random)].concat();
    let with_length = |frame: Vec<u8>| [&(frame.len() as u32).to_be_bytes(), &*frame].concat();
    match random.u8(..8) {
        0 => pick(random, &sample_requests()).into_wire().to_vec(),
        1 => [&[1; 32], &b"quic://a:1,quic://b:2"[..]].concat(),
        2 => {
            let binding = frame::TermBinding::new(units::Term(1), number(random), number(random));
            frame::encode_bound(FROM, TO, binding, vec![(units::EntryKind::Normal, "put".into())])
                .to_vec()
        }
        3..6 => frame(random),
        _ => several(random, 3, frame).into_iter().flat_map(with_length).collect(),
    }
}

/// Checks that the gRPC and QUIC transports decode the same frames however the input is chunked,
/// and that all contents round-trip.
pub(crate) fn check_native_stream(input: &[u8]) -> bool {
    let mut frames = transport_grpc::fuzzing::decode_frames(input, FRAME_BYTES_MAX);
    let quic_frames = transport_quic::fuzzing::decode_frames(&chunks(input), FRAME_BYTES_MAX);
    assert_eq!(quic_frames, transport_quic::fuzzing::decode_frames(&[input], FRAME_BYTES_MAX));
    // QUIC has no ping responses, so its decoder stops at the first one.
    assert!(frames.starts_with(&quic_frames));
    if let Some(record) = reencode_hello(input) {
        assert_eq!(reencode_hello(&record), Some(record));
    }
    if let Some(request) = PeerRequest::from_wire(input) {
        assert_eq!(PeerRequest::from_wire(&request.into_wire()), Some(request));
    }
    if let Some(response) = PeerResponse::from_wire(input) {
        check_response(response);
    }
    frames.push(Bytes::copy_from_slice(input));
    check_frames(&frames)
}

/// Generates one of etcd's two Raft stream formats, a response body, or the v2 store of a snapshot.
pub(crate) fn etcd_stream(random: &mut Rng) -> Vec<u8> {
    let with_length = |bytes: Vec<u8>| [&(bytes.len() as u64).to_be_bytes(), &*bytes].concat();
    let one = 1_u64.to_be_bytes().to_vec();
    match random.u8(..12) {
        0 => r#"{"etcdserver":"3.5.1","etcdcluster":"3.5.0"}"#.into(),
        1 => r#"{"header":{"revision":5},"hash":7,"compact_revision":-1}"#.into(),
        2 => write_store(
            &Members::default(),
            Some(Version { major: 3, minor: 5, patch: 0 }),
            &V2Content::default(),
        ),
        3..8 => several(random, 3, raft_message).into_iter().flat_map(with_length).collect(),
        _ => {
            // A full `MsgApp`, a keep-alive, and a continuation with one entry and a commit index.
            let whole = [vec![2], with_length(raft_message(random))].concat();
            [whole, vec![0, 1], one.clone(), with_length(numbers(&[0, 3, 2])), one].concat()
        }
    }
}

/// Checks that a stream decodes to the same messages however it is chunked, and that all contents
/// round-trip.
pub(crate) fn check_etcd_stream(input: &[u8]) -> bool {
    let frames_in = |chunks: &[&[u8]]| {
        transport_etcd::fuzzing::decode_frames(chunks, FROM, TO, FRAME_BYTES_MAX)
    };
    let frames = frames_in(&[input]);
    assert_eq!(frames, frames_in(&chunks(input)));
    let body = Bytes::copy_from_slice(input);
    let responses =
        sample_requests().map(|request| transport_etcd::fuzzing::decode_response(request, &body));
    responses.into_iter().flatten().for_each(check_response);
    check_frames(&frames.concat()) || read_store(input).is_some()
}

fn sample_requests() -> [PeerRequest; 4] {
    let lease = LeaseTtlQuery { id: 0, keys: true };
    [
        PeerRequest::KeepAlive(0),
        PeerRequest::TimeToLive(lease),
        PeerRequest::Version(()),
        PeerRequest::Hash(5),
    ]
}

fn raft_message(random: &mut Rng) -> Vec<u8> {
    use MessageType as Type;
    let kind = pick(
        random,
        &[
            Type::MsgApp,
            Type::MsgAppResp,
            Type::MsgHeartbeat,
            Type::MsgHeartbeatResp,
            Type::MsgPreVote,
            Type::MsgPreVoteResp,
            Type::MsgProp,
            Type::MsgReadIndex,
            Type::MsgReadIndexResp,
            Type::MsgSnap,
            Type::MsgTimeoutNow,
            Type::MsgTransferLeader,
            Type::MsgVote,
            Type::MsgVoteResp,
        ],
    );
    let term = 3;
    let index = number(random);
    let entry = [numbers(&[0, term, index.wrapping_add(1)]), delimited(4, "8 bytes.")].concat();
    let marker = [delimited(1, numbers(&[1, 2])), varint(2, index), varint(3, term)].concat();
    let head = numbers(&[kind as u64, TO.0, FROM.0, term, number(random), index]);
    let body = match kind {
        Type::MsgSnap => delimited(9, delimited(2, marker)),
        _ => delimited(7, entry),
    };
    let rest = [8, 10, 11].map(|tag| varint(tag, random.u64(..2))).concat();
    [head, body, rest, delimited(12, pick(random, &["", "CampaignTransfer"]))].concat()
}

/// Checks that the messages in `frames` round-trip. Returns whether there are any.
fn check_frames(frames: &[Bytes]) -> bool {
    let messages: Vec<_> = frames.iter().flat_map(|bytes| frame::decode(FROM, TO, bytes)).collect();
    for decoded in &messages {
        let again = frame::encode(&decoded.0, decoded.1.unwrap_or(Intake::Open));
        assert_eq!(frame::decode(FROM, TO, &again).as_ref(), Ok(decoded));
    }
    !messages.is_empty()
}

fn check_response(response: PeerResponse) {
    assert_eq!(PeerResponse::from_wire(&response.clone().into_wire()), Some(response));
}

/// Generates the text form of a timeline, which identifies a cluster's history across restores and
/// forced starts.
pub(crate) fn timeline(random: &mut Rng) -> Vec<u8> {
    let mut text = format!("{:x}", random.u8(..4));
    for _ in 0..random.u8(..4) {
        text += &format!(",{:x}@{}", random.u8(..4), random.i64(..));
        text.extend(random.bool().then(|| format!("+{}", random.u64(..))));
    }
    text.into_bytes()
}

/// Checks that a timeline round-trips, and that [`TimelineGate`] and a direct comparison agree on
/// whether it conflicts.
pub(crate) fn check_timeline(input: &[u8]) -> bool {
    let own: Timeline = "2,1@5+7".parse().expect("it is valid");
    let Ok(Ok(other)) = str::from_utf8(input).map(str::parse::<Timeline>) else { return false };
    assert_eq!(other.to_string().parse().as_ref(), Ok(&other));
    let message = [&[1], TimelineGate::new(&other).tag()].concat();
    assert_eq!(TimelineGate::new(&own).accepts(&message), !other.compare(&own).differs());
    let [fewest, most] = [1, i64::MAX].map(|revision| other.writes_since_fork(&own, revision));
    assert!(most.is_none() || fewest <= most);
    true
}
