//! Tests small requests that make a member read or change a lot of data. Each member's memory must
//! stay below a bound that does not depend on the amount of data.

use futures_util::{StreamExt, stream};
use integration::{Cluster, Member, WAIT_MAX, eventually};
use prost::Message;
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::lease_client::LeaseClient;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::watch_client::WatchClient;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RangeRequest, RequestOp,
    TxnRequest, TxnResponse, WatchCreateRequest, WatchRequest, WatchResponse,
};
use tokio::runtime::Runtime;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status, Streaming};

use super::{MIB, check_peak, reset_peak};
use crate::chaos::env_number;
use crate::frames::{RawHttp2Client, length_prefixed};

/// The number of keys if `ETCDD_KEYS` is not set. Deleting them takes two batches.
const KEYS: usize = 13_000;

/// The size of the engine's cache, which reads of old data fill.
const CACHE_BYTES: usize = 64 * MIB;

/// A connection's unsent watch events, and the copies that they are built from.
const UNSENT_BYTES_MAX: usize = 2 * 32 * MIB;

const FLAGS: [&str; 2] = ["--unsafe-no-fsync", "--max-txn-ops=1000"];

/// A connection to one member.
struct Connection {
    runtime: Runtime,
    channel: Channel,
}

impl Connection {
    fn connect(member: &Member) -> Self {
        let runtime = Runtime::new().expect("threads can be started");
        let endpoint = Endpoint::from_shared(member.client_url.clone()).expect("it is a URL");
        let channel = runtime.block_on(endpoint.connect()).expect("the member listens");
        Self { runtime, channel }
    }

    fn txn(&self, ops: impl IntoIterator<Item = Request>) -> Result<TxnResponse, Status> {
        let success = ops.into_iter().map(|op| RequestOp { request: Some(op) }).collect();
        let mut kv = KvClient::new(self.channel.clone()).max_decoding_message_size(usize::MAX);
        let response =
            self.runtime.block_on(kv.txn(TxnRequest { success, ..TxnRequest::default() }));
        response.map(tonic::Response::into_inner)
    }

    /// Writes `count` values of 1 MiB each.
    fn put_large_values(&self, count: usize) {
        for number in 0..count {
            let large = PutRequest { value: vec![7; MIB].into(), ..put(number) };
            eventually(WAIT_MAX, "a put", || self.txn([Request::RequestPut(large.clone())]));
        }
    }

    /// Creates a watcher, and waits until it exists.
    fn watch(&self, create: WatchCreateRequest) -> Streaming<WatchResponse> {
        let mut watch =
            WatchClient::new(self.channel.clone()).max_decoding_message_size(usize::MAX);
        let requests = stream::iter([create_request(create)]).chain(stream::pending());
        let opened = self.runtime.block_on(watch.watch(requests));
        let mut responses = opened.expect("the member serves").into_inner();
        assert!(self.next(&mut responses).created);
        responses
    }

    fn next(&self, responses: &mut Streaming<WatchResponse>) -> WatchResponse {
        // With a large `ETCDD_KEYS`, a response can take minutes in a debug build.
        let next = async { tokio::time::timeout(10 * WAIT_MAX, responses.message()).await };
        let next = self.runtime.block_on(next).expect("a response arrives");
        next.expect("the stream lasts").expect("the stream lasts")
    }
}

fn put(number: usize) -> PutRequest {
    PutRequest { key: format!("/k/{number:061}").into(), ..PutRequest::default() }
}

fn create_request(create: WatchCreateRequest) -> WatchRequest {
    WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
}

fn delete_all() -> Request {
    let key = "/k/".into();
    let range_end = "/k0".into();
    Request::RequestDeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false })
}

#[test]
fn ranges_in_a_transaction_are_read_only_by_the_member_that_responds() {
    const VALUES: usize = 8;
    let mut cluster = Cluster::start_with(2, &FLAGS);
    let connection = Connection::connect(&cluster.members[0]);
    connection.put_large_values(VALUES);
    cluster.check_same_data();
    let before = reset_peak(&mut cluster.members[1]);
    let with_ranges = |key: &'static str, count| {
        let put = Request::RequestPut(PutRequest { key: key.into(), ..PutRequest::default() });
        let all = RangeRequest { key: "/k/".into(), range_end: "/k0".into(), ..Default::default() };
        connection.txn([put].into_iter().chain(vec![Request::RequestRange(all); count]))
    };
    let response = with_ranges("answered", 20).expect("the answer is below the limit");
    assert!(response.encoded_len() > 20 * VALUES * MIB);
    let refused = with_ranges("refused", 400).map(drop).expect_err("the answer is too large");
    assert_eq!(refused.code(), Code::ResourceExhausted, "{refused}");
    assert_eq!(cluster.etcdctl("3.5.1").run(&["get", "refused"]), "");
    cluster.check_same_data();
    check_peak(&mut cluster.members[1], "ranges", before, 0);
}

#[test]
fn many_keys_are_deleted_and_revoked_in_bounded_memory() {
    /// Besides the engine's cache: one chunk of changes with its write batch, eight memtables, and
    /// the cache of each key's newest version.
    const DELETION_BYTES_MAX: usize = CACHE_BYTES + (32 + 8 * 16 + 32) * MIB;
    const TXN_KEYS: usize = 1_000;
    let keys = env_number("ETCDD_KEYS").unwrap_or(KEYS);
    let mut cluster = Cluster::start_with(2, &FLAGS);
    let etcdctl = cluster.etcdctl("3.5.1").with_long_timeout();
    let leader = cluster.leader();
    let [connection, follower] =
        [leader, 1 - leader].map(|at| Connection::connect(&cluster.members[at]));
    let mut leases = LeaseClient::new(connection.channel.clone());
    let granted =
        connection.runtime.block_on(leases.lease_grant(LeaseGrantRequest { id: 1, ttl: 86_400 }));
    granted.expect("the member serves");
    for (what, lease) in [("a deletion", 0), ("a revocation", 1)] {
        for first in (0..keys).step_by(TXN_KEYS) {
            let puts = (first..keys.min(first + TXN_KEYS))
                .map(|number| Request::RequestPut(PutRequest { lease, ..put(number) }));
            eventually(WAIT_MAX, "puts", || connection.txn(puts.clone()));
        }
        etcdctl.check_same_data();
        let last =
            WatchCreateRequest { key: put(keys - 1).key, prev_kv: true, ..Default::default() };
        let mut watchers =
            [&connection, &follower].map(|connection| (connection, connection.watch(last.clone())));
        let before: Vec<_> = cluster.members.iter_mut().map(reset_peak).collect();
        let done = match lease {
            0 => connection.txn([delete_all()]).map(drop),
            id => connection
                .runtime
                .block_on(leases.lease_revoke(LeaseRevokeRequest { id }))
                .map(drop),
        };
        // On a slow machine, the request times out while it is applied.
        assert!(
            done.as_ref().err().is_none_or(|it| it.message().contains("timed out")),
            "{done:?}"
        );
        for (connection, responses) in &mut watchers {
            let events = connection.next(responses).events;
            assert!(events.len() == 1 && events[0].r#type == 1 && events[0].prev_kv.is_some());
        }
        for (member, before) in cluster.members.iter_mut().zip(before) {
            check_peak(member, what, before, DELETION_BYTES_MAX);
        }
        etcdctl.check_same_data();
        let left = ["get", "--prefix", "/k/", "--limit=1"];
        assert_eq!(eventually(WAIT_MAX, "a range", || etcdctl.try_run(&left)), "");
    }
}

/// The number of 1 MiB values that one revision changes, and the number of streams that watch that
/// revision without reading.
const UNREAD_VALUES: usize = 40;
const UNREAD_STREAMS: u32 = 12;

fn member_with_large_values() -> (Cluster, Connection) {
    let cluster = Cluster::start_with(1, &FLAGS);
    let connection = Connection::connect(&cluster.members[0]);
    connection.put_large_values(UNREAD_VALUES);
    (cluster, connection)
}

#[test]
fn unread_watch_events_with_previous_values_use_bounded_memory() {
    let (mut cluster, connection) = member_with_large_values();
    let deleted = connection.txn([delete_all()]).expect("the member serves");
    let start_revision = deleted.header.expect("there is one").revision;
    let before = reset_peak(&mut cluster.members[0]);
    let key = "/k/".into();
    let range_end = "/k0".into();
    let create =
        WatchCreateRequest { key, range_end, start_revision, prev_kv: true, ..Default::default() };
    let mut unread = RawHttp2Client::connect(&cluster.members[0].client_url);
    let first = unread.open("/etcdserverpb.Watch/Watch", UNREAD_STREAMS);
    for number in 0..UNREAD_STREAMS {
        unread.send(
            first + 2 * number,
            &length_prefixed(&create_request(create.clone()).encode_to_vec()),
        );
    }
    unread.ping();
    // A client that does read gets the revision in one message. This also gives the member time to
    // serve the unread streams.
    for _ in 0..2 {
        let response = connection.next(&mut connection.watch(create.clone()));
        let values = response.events.iter().filter_map(|event| event.prev_kv.as_ref());
        assert!(
            values.map(|previous| previous.value.len()).eq([MIB; UNREAD_VALUES])
                && !response.fragment
        );
    }
    let bytes_max = CACHE_BYTES + UNSENT_BYTES_MAX;
    check_peak(&mut cluster.members[0], "unread previous values", before, bytes_max);
}

#[test]
fn unread_watch_events_of_ignore_value_puts_use_bounded_memory() {
    let (mut cluster, connection) = member_with_large_values();
    let key = "/k/".into();
    let range_end = "/k0".into();
    let all = WatchCreateRequest { key, range_end, ..Default::default() };
    let mut live = connection.watch(all.clone());
    let rewrite = |number| Request::RequestPut(PutRequest { ignore_value: true, ..put(number) });
    let rewritten = connection.txn((0..UNREAD_VALUES).map(rewrite)).expect("the member serves");
    let start_revision = rewritten.header.expect("there is one").revision;
    let values = connection.next(&mut live).events.into_iter().filter_map(|event| event.kv);
    assert!(values.map(|kv| kv.value.len()).eq([MIB; UNREAD_VALUES]));
    let before = reset_peak(&mut cluster.members[0]);
    let create = create_request(WatchCreateRequest { start_revision, ..all }).encode_to_vec();
    let mut unread = RawHttp2Client::connect(&cluster.members[0].client_url);
    let first = unread.open("/etcdserverpb.Watch/Watch", UNREAD_STREAMS);
    for number in 0..UNREAD_STREAMS {
        unread.send(first + 2 * number, &length_prefixed(&create));
        unread.ping();
        // Wait for a read of the revision, so that the streams do not all share a single read.
        let one = WatchCreateRequest { key: put(0).key, start_revision, ..Default::default() };
        assert_eq!(connection.next(&mut connection.watch(one)).events.len(), 1);
    }
    let bytes_max = CACHE_BYTES + UNSENT_BYTES_MAX;
    check_peak(&mut cluster.members[0], "unread values", before, bytes_max);
}
