//! Checks the numbers that etcd's clients and users rely on: limits, defaults, and the initial
//! values of a new cluster.

use futures_util::stream;
use integration::{Cluster, free_address};
use proto::etcdserverpb::auth_client::AuthClient;
use proto::etcdserverpb::cluster_client::ClusterClient;
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::lease_client::LeaseClient;
use proto::etcdserverpb::maintenance_client::MaintenanceClient;
use proto::etcdserverpb::request_op::Request as Operation;
use proto::etcdserverpb::watch_client::WatchClient;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    AuthStatusRequest, HashKvRequest, LeaseGrantRequest, LeaseKeepAliveRequest,
    LeaseTimeToLiveRequest, MemberAddRequest, MemberListRequest, PutRequest, RangeRequest,
    RequestOp, StatusRequest, TxnRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest,
    WatchResponse,
};
use serde_json::Value;
use tokio::runtime::Builder;
use tonic::transport::{Channel, Endpoint};
use tonic::{Response, Status};

use crate::frames::RawHttp2Client;

/// The identifier of HTTP/2's `SETTINGS_MAX_CONCURRENT_STREAMS`.
pub(crate) const MAX_CONCURRENT_STREAMS: u16 = 3;

/// More revisions than fit into the first watch response.
const REVISIONS: usize = 1_005;

/// A description, the expected value, and the value that the member reports.
type Row = (&'static str, &'static str, String);

#[test]
fn limits_defaults_and_initial_values_match_etcd() {
    let mut cluster = Cluster::start(1);
    let url = cluster.members[0].client_url.clone();
    let mut rows = settings(&mut cluster);
    // etcd omits the setting, which means that there is no limit.
    let streams = RawHttp2Client::connect(&url).settings.get(&MAX_CONCURRENT_STREAMS).copied();
    let streams = streams.unwrap_or(u32::MAX);
    rows.push(("streams of a connection", "4294967295", streams.to_string()));
    let runtime = Builder::new_current_thread().enable_all().build();
    runtime.expect("a Tokio runtime can be created").block_on(async {
        let endpoint = Endpoint::from_shared(url).expect("the URL is valid");
        let channel = endpoint.connect().await.expect("the member listens");
        // This must come first, because it needs an empty store.
        rows.extend(first_numbers(&channel).await);
        rows.extend(sizes(&channel).await);
        rows.extend(leases(&channel).await);
        rows.extend(watches(&channel).await);
        rows.extend(members(&channel).await);
    });
    let wrong: Vec<&Row> = rows.iter().filter(|(_, expected, actual)| expected != actual).collect();
    assert!(wrong.is_empty(), "name, expected and actual value: {wrong:#?}");
    println!("{} figures", rows.len());
}

/// Reads the flag defaults from the member's log.
fn settings(cluster: &mut Cluster) -> Vec<Row> {
    let mut line = |text: &str| -> Value {
        let line = cluster.members[0].wait_for_log(&[text]);
        serde_json::from_str(&line).expect("a line of the log is JSON")
    };
    let settings = line("starting an etcd server");
    let published = line("published local member to cluster through raft");
    let table = [
        ("heartbeat-interval", "\"100ms\""),
        ("election-timeout", "\"1s\""),
        ("initial-election-tick-advance", "true"),
        ("snapshot-count", "10000"),
        ("max-wals", "5"),
        ("max-snapshots", "5"),
        ("snapshot-catchup-entries", "5000"),
        ("quota-backend-bytes", "2147483648"),
        ("max-request-bytes", "1572864"),
        ("max-concurrent-streams", "4294967295"),
        ("pre-vote", "true"),
        ("max-learners", "1"),
        ("downgrade-check-interval", "\"5s\""),
        ("auto-compaction-retention", "\"0s\""),
    ];
    let mut rows: Vec<Row> =
        table.iter().map(|(name, value)| (*name, *value, settings[name].to_string())).collect();
    // This is also the request timeout.
    rows.push(("publish-timeout", "\"7s\"", published["publish-timeout"].to_string()));
    rows
}

/// Formats a response with `format_response`, or returns the error message.
fn describe<T>(
    response: Result<Response<T>, Status>,
    format_response: impl FnOnce(T) -> String,
) -> String {
    match response {
        Ok(response) => format_response(response.into_inner()),
        Err(status) => status.message().to_owned(),
    }
}

fn outcome<T>(response: Result<Response<T>, Status>) -> String {
    describe(response, |_| "done".to_owned())
}

fn put(key: &'static str, length: usize) -> PutRequest {
    PutRequest { key: key.into(), value: vec![b'x'; length].into(), ..PutRequest::default() }
}

/// Reads the initial hash, quota, revisions and key version of a new cluster.
async fn first_numbers(channel: &Channel) -> Vec<Row> {
    let mut maintenance = MaintenanceClient::new(channel.clone());
    let mut kv = KvClient::new(channel.clone());
    let mut auth = AuthClient::new(channel.clone());
    let hash = maintenance.hash_kv(HashKvRequest { revision: 0 }).await;
    let hash = describe(hash, |hash| {
        format!("{} at {}, {}", hash.hash, hash.hash_revision, hash.compact_revision)
    });
    let status = maintenance.status(StatusRequest {}).await;
    let quota = describe(status, |status| status.db_size_quota.to_string());
    let users = auth.auth_status(AuthStatusRequest {}).await;
    let users = describe(users, |status| status.auth_revision.to_string());
    let first = describe(kv.put(put("key", 1)).await, |response| {
        response.header.map_or(0, |header| header.revision).to_string()
    });
    let range = RangeRequest { key: "key".into(), ..RangeRequest::default() };
    let version = describe(kv.range(range).await, |response| response.kvs[0].version.to_string());
    vec![
        ("hash of an empty store, its revision and compact revision", "1084519789 at 1, -1", hash),
        ("quota of a member", "2147483648", quota),
        ("first revision of the users", "1", users),
        ("revision of the first write", "2", first),
        ("first version of a key", "1", version),
    ]
}

async fn oversized_watch_error(channel: &Channel) -> String {
    let create = WatchCreateRequest { key: vec![b'k'; 40 << 20].into(), ..Default::default() };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let response = WatchClient::new(channel.clone()).watch(stream::iter([request])).await;
    let first = async { response?.into_inner().message().await.map(Response::new) };
    outcome(first.await)
}

async fn sizes(channel: &Channel) -> Vec<Row> {
    let mut kv = KvClient::new(channel.clone());
    let txn = |length: usize| {
        let range = RangeRequest { key: "absent".into(), ..RangeRequest::default() };
        let operation = RequestOp { request: Some(Operation::RequestRange(range)) };
        TxnRequest { success: vec![operation; length], ..TxnRequest::default() }
    };
    let mut keys = Vec::new();
    for number in 0..75 {
        let key = format!("many/{number:02}").into();
        keys.push(kv.put(PutRequest { key, ..PutRequest::default() }).await);
    }
    assert!(keys.iter().all(Result::is_ok));
    let all =
        RangeRequest { key: "many/".into(), range_end: "many0".into(), ..RangeRequest::default() };
    let mut chunks = kv.range_stream(all).await.expect("it begins").into_inner();
    let mut keys = Vec::new();
    while let Some(chunk) = chunks.message().await.expect("it does not fail") {
        keys.push(chunk.range_response.expect("a chunk has an answer").kvs.len());
    }
    vec![
        ("a request of nearly 1.5 MiB", "done", outcome(kv.put(put("key", 1_572_700)).await)),
        (
            "a longer request",
            "etcdserver: request is too large",
            outcome(kv.put(put("key", 1_572_864)).await),
        ),
        (
            "a message that is longer by 512 KiB",
            "grpc: received message larger than max (2097153 vs. 2097152)",
            // The field's tag and length take four bytes.
            outcome(kv.put(put("", 2_097_149)).await),
        ),
        (
            "a stream message that exceeds a connection's memory budget",
            "grpc: received message larger than max (41943050 vs. 2097152)",
            oversized_watch_error(channel).await,
        ),
        ("a transaction with 128 operations", "done", outcome(kv.txn(txn(128)).await)),
        (
            "a transaction with 129 operations",
            "etcdserver: too many operations in txn request",
            outcome(kv.txn(txn(129)).await),
        ),
        ("keys in the parts of a streamed range", "[10, 20, 40, 5]", format!("{keys:?}")),
    ]
}

async fn leases(channel: &Channel) -> Vec<Row> {
    let mut client = LeaseClient::new(channel.clone());
    let mut grant = async |ttl| {
        let granted = client.lease_grant(LeaseGrantRequest { id: 0, ttl }).await;
        describe(granted, |lease| lease.ttl.to_string())
    };
    let least = grant(1).await;
    let most = grant(9_000_000_000).await;
    let more = grant(9_000_000_001).await;
    let unknown = LeaseTimeToLiveRequest { id: 77, keys: false };
    let left = describe(client.lease_time_to_live(unknown).await, |left| {
        format!("{} of {}", left.ttl, left.granted_ttl)
    });
    let requests = stream::iter([LeaseKeepAliveRequest { id: 77 }]);
    let renewals = client.lease_keep_alive(requests).await;
    let renewal = renewals.expect("it begins").into_inner().message().await;
    let renewal = renewal.expect("it does not fail").expect("there is an answer");
    vec![
        ("shortest TTL", "2", least),
        ("longest TTL", "9000000000", most),
        ("a longer TTL", "etcdserver: too large lease TTL", more),
        ("remaining and granted TTL of an unknown lease", "-1 of 0", left),
        ("TTL of an unknown lease when it is renewed", "0", renewal.ttl.to_string()),
    ]
}

async fn watches(channel: &Channel) -> Vec<Row> {
    let puts = (0..REVISIONS).map(|_| {
        let mut kv = KvClient::new(channel.clone());
        async move { kv.put(put("often", 1)).await.expect("it is written") }
    });
    futures_util::future::join_all(puts).await;
    let create = |start_revision| {
        let key = "often".into();
        let create = WatchCreateRequest { key, start_revision, ..WatchCreateRequest::default() };
        WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
    };
    let requests = stream::iter([create(0), create(1)]);
    // Keep the request stream open, because closing it ends the watch stream.
    let requests = futures_util::StreamExt::chain(requests, stream::pending());
    let responses = WatchClient::new(channel.clone()).watch(requests).await;
    let mut responses = responses.expect("it begins").into_inner();
    let mut next = async || -> WatchResponse {
        let response = responses.message().await.expect("it does not fail");
        response.expect("the stream is open")
    };
    let first = next().await;
    let second = next().await;
    let events = next().await;

    let (sender, receiver) = tokio::sync::mpsc::channel(2);
    let receiver =
        stream::unfold(receiver, |mut receiver| async { Some((receiver.recv().await?, receiver)) });
    sender.send(create(0)).await.expect("the stream is open");
    let responses = WatchClient::new(channel.clone()).watch(receiver).await;
    let mut responses = responses.expect("it begins").into_inner();
    responses.message().await.expect("it does not fail").expect("the watcher is created");
    let progress = Some(RequestUnion::ProgressRequest(WatchProgressRequest {}));
    sender.send(WatchRequest { request_union: progress }).await.expect("the stream is open");
    let progress = responses.message().await.expect("it does not fail");
    let progress = progress.expect("all changes were sent");
    vec![
        ("id of the first watcher", "0", first.watch_id.to_string()),
        ("id of the second watcher", "1", second.watch_id.to_string()),
        ("changes in the first response of the past", "1000", events.events.len().to_string()),
        ("id in the progress of all watchers", "-1", progress.watch_id.to_string()),
    ]
}

async fn members(channel: &Channel) -> Vec<Row> {
    let mut client = ClusterClient::new(channel.clone());
    let list = client.member_list(MemberListRequest { linearizable: true }).await;
    let revision =
        describe(list, |list| list.header.map_or(-1, |header| header.revision).to_string());
    let mut add = async || {
        let peer_urls = vec![format!("http://{}", free_address())];
        outcome(client.member_add(MemberAddRequest { peer_urls, is_learner: true }).await)
    };
    let first = add().await;
    let second = add().await;
    vec![
        ("revision in the headers of calls about members", "0", revision),
        ("the first learner", "done", first),
        ("a second learner", "etcdserver: too many learner members in cluster", second),
    ]
}
