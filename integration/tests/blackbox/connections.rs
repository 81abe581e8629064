//! Tests a single connection that carries as many leases, watchers and cancelled requests as
//! thousands of clients would, while its member is temporarily paused.

use std::time::Duration;

use futures_util::stream::{self, Stream, StreamExt};
use harness::within;
use integration::{Cluster, retry_if_flaky};
use proto::etcdserverpb::kv_client::KvClient;
use proto::etcdserverpb::lease_client::LeaseClient;
use proto::etcdserverpb::request_op::Request as Operation;
use proto::etcdserverpb::watch_client::WatchClient;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseLeasesRequest, PutRequest, RangeRequest,
    RequestOp, TxnRequest, WatchCreateRequest, WatchRequest,
};
use tokio::runtime::Builder;
use tokio::sync::oneshot;
use tokio::task::yield_now;
use tokio::time::timeout;
use tonic::Streaming;
use tonic::transport::{Channel, Endpoint};

use crate::chaos::env_number;

/// The number of leases if `ETCDD_LEASES` is not set. The connection has one watcher for every five
/// leases.
const LEASES: i64 = 12_000;

/// The number of reads that are cancelled while the member is paused.
const CANCELLED_READS: usize = 2_000;

/// The timeout after which the client cancels these reads.
const CANCEL_AFTER: Duration = Duration::from_millis(500);

/// The TTL of the leases. No lease expires during the test, which only checks that each renewal
/// gets a response.
const TTL_S: i64 = 3_600;

/// The number of concurrent requests while the leases are granted.
const CONCURRENT_GRANTS: usize = 512;

/// The number of writes in a transaction. This is etcd's limit.
const OPERATIONS_MAX: usize = 128;

/// The number of renewals that are sent while the member is paused and not reading. They fit into
/// the flow-control window of one stream.
const PIPELINED_RENEWALS: i64 = 15_000;

/// The flow-control window of the connection. The `h2` crate uses it to limit how many small unread
/// messages it accepts.
const WINDOW_BYTES: u32 = 1 << 30;

#[test]
fn a_busy_connection_survives_a_pause_of_its_member() {
    retry_if_flaky(|| {
        let leases = env_number("ETCDD_LEASES").unwrap_or(LEASES);
        let watchers = leases / 5;
        let mut cluster = Cluster::start(3);
        let follower = (cluster.leader() + 1) % 3;
        let member = &mut cluster.members[follower];
        let runtime = Builder::new_current_thread().enable_all().build();
        runtime.expect("a Tokio runtime can be created").block_on(async {
            let channel = connect(&member.client_url).await;
            grant(&channel, leases).await;
            write(&channel, leases).await;

            member.pause();
            let (sent, sending) = oneshot::channel();
            let renewed = tokio::spawn(renew(channel.clone(), leases, sent));
            within("the renewals fit the window", sending).await.expect("the task runs");
            let (created, creating) = oneshot::channel();
            let watched = tokio::spawn(watch(channel.clone(), watchers, created));
            let put = PutRequest { key: "patient".into(), ..PutRequest::default() };
            let mut kv = KvClient::new(channel.clone());
            let pending_put = tokio::spawn(async move { kv.put(put).await });
            cancel_reads(&channel).await;
            member.resume();

            let written = within("a put is answered", pending_put).await.expect("the task runs");
            written.expect("a put on the same connection succeeds");
            renewed.await.expect("all renewals are answered");
            creating.await.expect("all watchers are created");
            write(&channel, watchers).await;
            within("all watchers get an event", watched).await.expect("the task runs");
            check_leases_exist(&channel, leases).await;
        });
        println!(
            "{leases} leases, {watchers} watchers, {CANCELLED_READS} cancelled reads, one \
             connection"
        );
    });
}

async fn connect(url: &str) -> Channel {
    let endpoint = Endpoint::from_shared(url.to_owned()).expect("the URL is valid");
    let endpoint = endpoint.initial_connection_window_size(WINDOW_BYTES);
    endpoint.connect().await.expect("a server that is ready can be reached")
}

fn key(lease: i64) -> bytes::Bytes {
    format!("leased/{lease:08}").into()
}

async fn grant(channel: &Channel, leases: i64) {
    let grants = stream::iter(1..=leases).map(|id| {
        let mut client = LeaseClient::new(channel.clone());
        async move { client.lease_grant(LeaseGrantRequest { id, ttl: TTL_S }).await }
    });
    let granted = grants.buffer_unordered(CONCURRENT_GRANTS);
    granted.for_each(async |granted| drop(granted.expect("a lease is granted"))).await;
}

/// Writes a key for each lease.
async fn write(channel: &Channel, leases: i64) {
    let mut client = KvClient::new(channel.clone());
    let leases: Vec<i64> = (1..=leases).collect();
    for chunk in leases.chunks(OPERATIONS_MAX) {
        let put = |lease: &i64| {
            let put = PutRequest { key: key(*lease), lease: *lease, ..PutRequest::default() };
            RequestOp { request: Some(Operation::RequestPut(put)) }
        };
        let success = chunk.iter().map(put).collect();
        let written = client.txn(TxnRequest { success, ..TxnRequest::default() }).await;
        assert!(written.expect("the leases exist").into_inner().succeeded);
    }
}

/// Returns a stream that yields to the scheduler before each message, so that each message is sent
/// in its own frame, as other client libraries do. tonic would otherwise combine all messages that
/// are ready.
fn one_by_one<T: Send + 'static>(
    messages: impl Iterator<Item = T> + Send + 'static,
) -> impl Stream<Item = T> + Send + 'static {
    stream::iter(messages).then(async |message| {
        yield_now().await;
        message
    })
}

/// Waits for the next response on a stream. The timeout applies to each response, so their number
/// does not matter.
async fn next<T>(responses: &mut Streaming<T>) -> T {
    let response = within("the next answer", responses.message()).await;
    response.expect("the stream does not fail").expect("each request has an answer")
}

/// Renews all leases on one stream without waiting for responses, as etcd's Go client does.
/// Notifies `sent` when [`PIPELINED_RENEWALS`] requests have been sent.
async fn renew(channel: Channel, leases: i64, sent: oneshot::Sender<()>) {
    let mut sent = Some(sent);
    let requests = (1..=leases).map(move |id| {
        if id == leases.min(PIPELINED_RENEWALS) {
            sent.take().into_iter().for_each(|sent| sent.send(()).expect("the test waits for it"));
        }
        LeaseKeepAliveRequest { id }
    });
    let requests = one_by_one(requests);
    let responses = LeaseClient::new(channel).lease_keep_alive(requests).await;
    let mut responses = responses.expect("the stream is opened").into_inner();
    for id in 1..=leases {
        let response = next(&mut responses).await;
        assert_eq!((response.id, response.ttl), (id, TTL_S));
    }
}

/// Creates this number of watchers on one stream, each for the key of one lease. Notifies `created`
/// when all of them exist, and then waits until each has received one event.
async fn watch(channel: Channel, watchers: i64, created: oneshot::Sender<()>) {
    let requests = (1..=watchers).map(|lease| {
        let create = WatchCreateRequest { key: key(lease), ..WatchCreateRequest::default() };
        WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
    });
    let responses = WatchClient::new(channel).watch(one_by_one(requests)).await;
    let mut responses = responses.expect("the stream is opened").into_inner();
    for _ in 0..watchers {
        assert!(next(&mut responses).await.created);
    }
    created.send(()).expect("the test waits for it");
    let mut seen = vec![false; usize::try_from(watchers).expect("the number is positive")];
    for _ in 0..watchers {
        // This wait has no timeout, because the keys are written later. The test applies a timeout
        // to the whole task.
        let response = responses.message().await.expect("the stream does not fail");
        let response = response.expect("each watcher gets an event");
        assert_eq!(response.events.len(), 1);
        let watcher = usize::try_from(response.watch_id).expect("ids begin with 0");
        assert!(!std::mem::replace(&mut seen[watcher], true), "watcher {watcher} got two events");
    }
}

/// Sends many reads at the same time, and cancels all of them after [`CANCEL_AFTER`].
async fn cancel_reads(channel: &Channel) {
    let reads = (0..CANCELLED_READS).map(|_| {
        let mut client = KvClient::new(channel.clone());
        let request = RangeRequest { key: key(1), ..RangeRequest::default() };
        async move { timeout(CANCEL_AFTER, client.range(request)).await }
    });
    let responses = futures_util::future::join_all(reads).await;
    assert!(responses.iter().all(Result::is_err), "a paused member answered a read");
}

/// Checks that all leases and their keys still exist.
async fn check_leases_exist(channel: &Channel, leases: i64) {
    let known = LeaseClient::new(channel.clone()).lease_leases(LeaseLeasesRequest {}).await;
    let known = known.expect("the leases can be listed").into_inner().leases.len();
    let all = RangeRequest {
        key: "leased/".into(),
        range_end: "leased0".into(),
        count_only: true,
        ..RangeRequest::default()
    };
    let keys = KvClient::new(channel.clone()).range(all).await;
    let keys = keys.expect("the keys can be counted").into_inner().count;
    assert_eq!((known as i64, keys), (leases, leases));
}
