//! Tests for revisions whose events are read from the storage engine while they are sent.

use std::num::NonZeroUsize;
use std::time::Duration;

use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, PutRequest, RequestOp, TxnRequest,
};
use state::{AppliedBatch, Budget, Command, ReplicatedState};
use units::{Entry, EntryKind, Revision, Term, Time};
use watch::{
    Config, Create, Effect, Event, Filters, Hub, PendingResponse, ReadRequest, StreamId,
    StreamItem, WatchId,
};

use super::{EncodeLimits, decode_all_in, encoder, machine};

const STREAM: StreamId = StreamId(1);

fn put(key: &str, value: &str) -> Request {
    let key = key.to_owned().into();
    let value = value.to_owned().into();
    Request::RequestPut(PutRequest { key, value, ..PutRequest::default() })
}

fn apply(machine: &mut ReplicatedState, command: &Command) -> AppliedBatch {
    let index = machine.published().applied.index.next();
    let data = state::encode(command);
    let entry = Entry { kind: EntryKind::Normal, term: Term(1), index, data };
    machine.apply(Time::ZERO, &[entry]).expect("memory has no faults")
}

fn txn(machine: &mut ReplicatedState, requests: impl Iterator<Item = Request>) -> AppliedBatch {
    let success = requests.map(|request| RequestOp { request: Some(request) }).collect();
    let txn = Some(TxnRequest { success, ..TxnRequest::default() });
    apply(machine, &Command { txn, ..Command::default() })
}

/// Returns the responses that several watchers get for revision 3, which overwrites and deletes
/// keys with values of `value_bytes` bytes. `adapt` can modify the watch hub's read requests.
fn deliveries(
    (batch_bytes_max, value_bytes): (NonZeroUsize, usize),
    adapt: fn(ReadRequest) -> ReadRequest,
) -> (ReplicatedState, Hub, Vec<PendingResponse>) {
    let mut machine = machine().with_batch_bytes_max(batch_bytes_max);
    let value = "v".repeat(value_bytes);
    txn(&mut machine, (0..10).map(|number| put(&format!("k{number}"), &value)));
    let config = Config { ring_bytes_max: 0, progress_every: Duration::from_secs(600), seed: 1 };
    let mut hub = Hub::new(config, Revision(2), Revision(-1));
    hub.handle(Time::ZERO, Event::Open { stream: STREAM });
    for (key, range_end, deletes, fragment) in [
        ("k", "l", false, false),
        ("k", "l", true, true),
        ("k3", "", false, false),
        ("k33", "", false, false),
    ] {
        let key = key.into();
        let range_end = range_end.into();
        let filters = Filters { omits_puts: false, omits_deletes: deletes };
        let id = WatchId(0);
        let start = Revision(0);
        let previous = true;
        let progress = false;
        let create = Create { id, key, range_end, start, filters, previous, progress, fragment };
        hub.handle(Time::ZERO, Event::Create { stream: STREAM, create });
    }
    let key = "k2".into();
    let range_end = "k5".into();
    let delete = Request::RequestDeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false });
    let puts = (0..10).map(|number| put(&format!("k{number}"), &value));
    let applied = txn(&mut machine, puts.chain([delete, put("k3", "again"), put("kk", "new")]));
    let snapshot = &applied.published.snapshot;
    hub.handle(
        Time::ZERO,
        match applied.large_revision {
            Some(summary) => Event::ChangedLarge { summary, keys: snapshot.clone() },
            None => Event::Changed { changes: applied.events },
        },
    );
    let mut responses = Vec::new();
    loop {
        let made_progress = hub.catch_up();
        match hub.poll() {
            Some(Effect::Deliver { item: StreamItem::Response(response), .. })
                if response.events() > 0 =>
            {
                responses.push(response);
            }
            Some(Effect::Read(request)) => {
                let token = request.token;
                let outcome = adapt(request).read(snapshot).expect("memory has no faults");
                hub.handle(Time::ZERO, Event::ReadDone { token, outcome });
            }
            None if !made_progress => return (machine, hub, responses),
            Some(Effect::Deliver { .. }) | None => {}
        }
    }
}

fn small_limit(request: ReadRequest) -> ReadRequest {
    ReadRequest { revision_bytes_max: 1, ..request }
}

#[test]
fn the_events_of_a_large_revision_take_no_memory_until_they_are_sent() {
    let (machine, _hub, responses) = deliveries((NonZeroUsize::MIN, 500_000), |request| request);
    let sizes = responses.iter().map(|pending| (pending.events(), pending.response.events()));
    assert_eq!(Vec::from_iter(sizes), [(15, 0), (12, 0), (3, 0)]);
    let messages = decode_all_in(machine.published(), &responses[0], usize::MAX);
    assert_eq!((messages.len(), messages[0].events.len()), (1, 15));
}

#[test]
fn stored_events_are_encoded_like_those_in_memory_even_after_a_compaction() {
    let messages = |machine: &ReplicatedState, responses: &[PendingResponse]| {
        Vec::from_iter(
            responses.iter().map(|pending| decode_all_in(machine.published(), pending, 300)),
        )
    };
    let (machine, _hub, responses) = deliveries((NonZeroUsize::MAX, 20), small_limit);
    let expected = messages(&machine, &responses);
    assert!(expected.len() == 3 && expected[1].len() > 1);
    let (mut machine, mut hub, responses) = deliveries((NonZeroUsize::MIN, 20), small_limit);
    txn(&mut machine, [put("k0", "later")].into_iter());
    let compaction = Some(CompactionRequest { revision: 4, physical: false });
    apply(&mut machine, &Command { compaction, ..Command::default() });
    let budget = Budget { versions_max: 100, bytes_max: usize::MAX };
    while machine.compaction_step(budget).expect("memory has no faults").is_some() {}
    assert_eq!(messages(&machine, &responses), expected);

    // Once the hub releases its snapshot, the events are gone, so the stream must end.
    hub.handle_timeout(hub.deadline().expect("the snapshot is kept"));
    let limits = EncodeLimits { fragment_bytes_max: usize::MAX, chunk_bytes: 1 };
    let chunk = encoder(responses[0].clone()).next_chunk(limits, machine.published());
    assert!(chunk.expect("memory has no faults").is_none());
}
