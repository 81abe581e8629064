//! Tests for the encoding of watch responses, including fragments and previous values.

use std::sync::Arc;
use std::time::Duration;

use backend::{MemBackend, MemDisk};
use bytes::Bytes;
use mvcc::{Changes, Event, EventKind, Previous};
use prost::Message;
use proto::etcdserverpb::{CompactionRequest, PutRequest, ResponseHeader, WatchResponse};
use proto::mvccpb;
use services::WatchChunk;
use state::{Command, Published, ReplicatedState};
use units::{Entry, EntryKind, Index, NodeId, Revision, Term, Time};
use watch::{Body, Delivery, PendingResponse, Response, RevisionEvents, WatchId, WatchRejection};

use super::{EncodeLimits, WatchEncoder};

mod stored;

/// Returns the published state of an empty store.
fn empty_state() -> Arc<Published> {
    machine().published().clone()
}

fn machine() -> ReplicatedState {
    let second = Duration::from_secs(1);
    let lease = state::LeaseConfig {
        ttl_min_s: 1,
        election_timeout: second,
        retry: second,
        checkpoint_every: None,
    };
    let config = state::Config {
        node: NodeId(1),
        lease,
        quota_bytes: None,
        learners_max: 1,
        store_checkpoints: false,
        retention: None,
        level: state::Level::NEWEST,
    };
    let backend = MemBackend::open(&MemDisk::new()).expect("memory has no faults");
    ReplicatedState::open(Arc::new(backend), config).expect("memory has no faults")
}

fn response(body: Body) -> PendingResponse {
    Response { id: WatchId(7), revision: Revision(9), body }.into()
}

fn encoder(response: PendingResponse) -> WatchEncoder {
    let header = ResponseHeader { cluster_id: 1, member_id: 2, revision: 0, raft_term: 3 };
    WatchEncoder::new(response, header)
}

/// Encodes a response, and returns the messages that a client decodes. Asserts that they do not
/// depend on the chunk size.
fn decode_all(body: Body, fragment_bytes_max: usize) -> Vec<WatchResponse> {
    decode_all_in(&empty_state(), &response(body), fragment_bytes_max)
}

fn decode_all_in(
    published: &Published,
    pending: &PendingResponse,
    fragment_bytes_max: usize,
) -> Vec<WatchResponse> {
    let [whole, chunked] = [usize::MAX, 1].map(|chunk_bytes| {
        let limits = EncodeLimits { fragment_bytes_max, chunk_bytes };
        let mut messages = Vec::new();
        let mut rest = Some(encoder(pending.clone()));
        while let Some(encoder) = rest {
            let encoded = encoder.next_chunk(limits, published).expect("memory has no faults");
            let (fields, begins);
            (WatchChunk { fields, begins, .. }, rest) = encoded.expect("nothing is compacted");
            assert!(fields.events.len() <= chunk_bytes);
            messages.extend(begins.map(|length| (length, Vec::new())));
            messages.last_mut().expect("a message was started").1.extend(fields.encode_to_vec());
        }
        assert!(messages.iter().all(|(length, bytes)| *length == bytes.len()));
        messages
    });
    assert_eq!(whole, chunked);
    let decode = |bytes: &[u8]| WatchResponse::decode(bytes).expect("valid protobuf");
    whole.iter().map(|(_, bytes)| decode(bytes)).collect()
}

fn event(kind: EventKind, value: &[u8]) -> Event {
    let key = Bytes::from_static(b"k");
    let value = Bytes::copy_from_slice(value);
    let number = i32::from(kind == EventKind::Delete);
    let kv = Some(mvccpb::KeyValue { key: key.clone(), value, ..Default::default() });
    let encoded = mvccpb::Event { r#type: number, kv, prev_kv: None }.encode_to_vec().into();
    let previous_kv = mvccpb::KeyValue { value: Bytes::from_static(b"old"), ..Default::default() };
    let previous = match kind {
        EventKind::Delete => Previous::Record(previous_kv.encode_to_vec().into()),
        EventKind::Put => Previous::None,
    };
    Event { key, kind, create: false, encoded, previous }
}

fn events(events: Vec<Event>, previous: bool, fragment: bool) -> Body {
    let changes = Arc::new(Changes { revision: Revision(9), events });
    let revisions = vec![RevisionEvents { changes, places: None }];
    Body::Events(Delivery { revisions, previous, fragment })
}

#[test]
fn responses_without_events_are_encoded() {
    let decode_one = |body| decode_all(body, usize::MAX).remove(0);
    let created = decode_one(Body::Created);
    let header = created.header.expect("a response should have a header");
    assert_eq!((header.cluster_id, header.member_id, header.revision), (1, 2, 9));
    assert_eq!((header.raft_term, created.watch_id), (3, 7));
    assert!(created.created && !created.canceled);
    let canceled = decode_one(Body::Canceled);
    assert!(canceled.canceled && !canceled.created && canceled.cancel_reason.is_empty());
    let compacted = decode_one(Body::Compacted { revision: Revision(4) });
    assert!(compacted.canceled && compacted.compact_revision == 4);
    assert!(compacted.cancel_reason.is_empty());
    let progress = decode_one(Body::Progress);
    assert!(!progress.created && !progress.canceled && progress.events.is_empty());
}

#[test]
fn rejections_use_etcds_messages() {
    for (refusal, message) in [
        (WatchRejection::DuplicateId, "mvcc: duplicate watch ID provided on the WatchStream"),
        (WatchRejection::EmptyRange, "mvcc: watcher range is empty"),
        (WatchRejection::NegativeStart, "etcdserver: mvcc: required revision has been compacted"),
    ] {
        let refused = decode_all(Body::Refused(refusal), usize::MAX).remove(0);
        assert!(refused.created && refused.canceled && refused.compact_revision == 0);
        assert_eq!((refused.watch_id, refused.cancel_reason.as_str()), (-1, message));
    }
}

#[test]
fn previous_values_are_sent_only_on_request() {
    let changed = || vec![event(EventKind::Put, b"new"), event(EventKind::Delete, b"")];
    let plain = decode_all(events(changed(), false, false), usize::MAX).remove(0);
    assert!(plain.events.iter().all(|event| event.prev_kv.is_none()));
    let with_previous = decode_all(events(changed(), true, false), usize::MAX).remove(0);
    assert_eq!(with_previous.events.len(), 2);
    assert_eq!(with_previous.events[0].prev_kv, None);
    let previous_kv =
        with_previous.events[1].prev_kv.as_ref().map(|previous_kv| previous_kv.value.clone());
    assert_eq!(previous_kv, Some(Bytes::from_static(b"old")));
    assert_eq!(with_previous.events[1].r#type, 1);
}

#[test]
fn large_responses_are_fragmented_if_the_client_allows_it() {
    let large = || (0..10).map(|_| event(EventKind::Put, &[7; 100])).collect::<Vec<_>>();
    assert_eq!(decode_all(events(large(), false, false), 300).len(), 1);
    let fragments = decode_all(events(large(), false, true), 300);
    assert!(fragments.len() > 1);
    assert_eq!(fragments.iter().map(|decoded| decoded.events.len()).sum::<usize>(), 10);
    let (last, others) = fragments.split_last().expect("there should be fragments");
    assert!(!last.fragment && others.iter().all(|decoded| decoded.fragment));
    assert!(fragments.iter().all(|decoded| decoded.watch_id == 7 && decoded.encoded_len() < 300));
    // A large event is sent alone, and a single event is not split.
    let fragments = decode_all(events(large(), false, true), 50);
    assert!(fragments.len() == 10 && fragments.iter().all(|decoded| decoded.events.len() == 1));
    let decoded = decode_all(events(vec![event(EventKind::Put, &[7; 100])], false, true), 50);
    assert!(decoded.len() == 1 && !decoded[0].fragment);
}

#[test]
fn a_message_outlasts_a_compaction_until_its_snapshot_is_released() {
    let limits = EncodeLimits { fragment_bytes_max: usize::MAX, chunk_bytes: 1 };
    let body = events(vec![event(EventKind::Delete, b""); 3], true, false);
    let first =
        encoder(response(body)).next_chunk(limits, &empty_state()).expect("memory has no faults");
    let rest = first.and_then(|(_, rest)| rest).expect("two events are left");
    let put = Some(PutRequest { key: "k".into(), ..PutRequest::default() });
    let mut commands = vec![Command { put, ..Command::default() }; 8];
    let compaction = Some(CompactionRequest { revision: 9, physical: false });
    commands.push(Command { compaction, ..Command::default() });
    let entries = commands.iter().zip(1..).map(|(command, index)| {
        let data = state::encode(command);
        Entry { kind: EntryKind::Normal, term: Term(1), index: Index(index), data }
    });
    let applied = machine().apply(Time::ZERO, &Vec::from_iter(entries)).expect("no faults");
    let retained = rest.retained.clone().expect("previous values need a snapshot");
    assert!(retained.refresh(&empty_state().snapshot));
    assert!(!retained.refresh(&applied.published.snapshot));
    let second = rest.next_chunk(limits, &applied.published).expect("memory has no faults");
    let rest = second.and_then(|(_, rest)| rest).expect("the third event is left");
    retained.release();
    assert!(rest.next_chunk(limits, &applied.published).expect("memory has no faults").is_none());
}
