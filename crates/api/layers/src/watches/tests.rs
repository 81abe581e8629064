use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures_util::{FutureExt, StreamExt};
use harness::soon;
use proto::Reason;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse};
use proto::mvccpb::{Event, KeyValue};
use services::{Caller, Code, Messages, Services, Status, status};
use tokio::sync::mpsc;

use super::batch::EventBatch;
use super::merge_watches;
use super::ring::{ALL_RINGS_BYTES_MAX, EventRing, FeedEnd, RING_BYTES_MAX};
use crate::scripted::{ScriptedCall, ScriptedUpstream, channel, header, scripted_upstream};

type FeedCall = ScriptedCall<WatchRequest, WatchResponse>;

struct WatchClient {
    requests: mpsc::UnboundedSender<Result<WatchRequest, Status>>,
    responses: Messages<WatchResponse>,
}

impl WatchClient {
    async fn new(services: &Services) -> Self {
        Self::with_caller(services, &Caller::default()).await
    }

    async fn with_caller(services: &Services, caller: &Caller) -> Self {
        let (requests, received) = channel();
        let responses = services.watch.watch(caller, received).await.unwrap();
        Self { requests, responses }
    }

    fn send(&self, request: RequestUnion) {
        self.requests.send(Ok(WatchRequest { request_union: Some(request) })).unwrap();
    }

    async fn next(&mut self) -> WatchResponse {
        soon(self.responses.next()).await.unwrap().unwrap()
    }

    async fn revisions(&mut self) -> Vec<i64> {
        self.next().await.events.iter().map(|it| it.kv.as_ref().unwrap().mod_revision).collect()
    }

    /// Creates a watcher that joins an existing feed.
    async fn join_feed(&mut self, request: WatchCreateRequest) -> WatchResponse {
        self.send(RequestUnion::CreateRequest(request));
        self.next().await
    }

    /// Creates a watcher that needs a new feed, and returns the upstream's side of that feed.
    async fn open_feed(
        &mut self,
        upstream: &ScriptedUpstream,
        request: WatchCreateRequest,
        start: i64,
    ) -> FeedCall {
        let (created, call) = tokio::join!(self.join_feed(request), accept_feed(upstream, start));
        assert!(created.created && !created.canceled);
        call
    }
}

/// Accepts a feed's upstream call, and checks its initial requests: the progress probe, and a
/// create request at revision `start`.
async fn expect_feed(upstream: &ScriptedUpstream, start: i64) -> FeedCall {
    let mut call = upstream.watches.accept().await;
    expect_progress_request(&mut call).await;
    let Some(RequestUnion::CreateRequest(create)) = call.request().await.request_union else {
        panic!("a feed creates its watcher");
    };
    assert_eq!(create.start_revision, start);
    call
}

async fn accept_feed(upstream: &ScriptedUpstream, start: i64) -> FeedCall {
    let call = expect_feed(upstream, start).await;
    call.respond(Ok(created(10)));
    call
}

async fn expect_progress_request(call: &mut FeedCall) {
    let request = call.request().await.request_union;
    assert!(matches!(request, Some(RequestUnion::ProgressRequest(_))));
}

fn created(revision: i64) -> WatchResponse {
    WatchResponse { header: header(revision), created: true, ..WatchResponse::default() }
}

fn progress(watch_id: i64, revision: i64) -> WatchResponse {
    WatchResponse { header: header(revision), watch_id, ..WatchResponse::default() }
}

fn compacted(compact_revision: i64) -> WatchResponse {
    WatchResponse { canceled: true, compact_revision, ..WatchResponse::default() }
}

/// Returns a mock cluster at revision 10, and the watch layer on top of it.
fn merged_upstream() -> (Arc<ScriptedUpstream>, Services) {
    let (upstream, services) = scripted_upstream();
    upstream.revision.store(10, Ordering::Relaxed);
    (upstream, merge_watches(services))
}

fn watch_key(key: &'static str) -> WatchCreateRequest {
    WatchCreateRequest { key: key.into(), ..WatchCreateRequest::default() }
}

fn watch_from(start_revision: i64) -> WatchCreateRequest {
    WatchCreateRequest { start_revision, ..watch_key("a") }
}

fn events(revisions: &[i64], bytes: usize) -> Result<WatchResponse, Status> {
    let event = |revision: &i64| {
        let value = vec![0_u8; bytes].into();
        let kv = Some(KeyValue { mod_revision: *revision, value, ..KeyValue::default() });
        Event { kv, ..Event::default() }
    };
    let header = header(revisions[revisions.len() - 1]);
    let events = revisions.iter().map(event);
    Ok(WatchResponse { header, events: events.collect(), ..WatchResponse::default() })
}

#[tokio::test]
async fn watchers_share_one_upstream_watcher_until_the_last_is_dropped() {
    let (upstream, services) = merged_upstream();
    let mut one = WatchClient::new(&services).await;
    let mut other = WatchClient::new(&services).await;
    let feed = one.open_feed(&upstream, watch_key("a"), 0).await;
    for id in 0..1_000 {
        assert_eq!(other.join_feed(watch_key("a")).await.watch_id, id);
    }
    feed.respond(events(&[11], 1));
    assert_eq!(one.revisions().await, [11]);
    for id in 0..1_000 {
        assert_eq!(other.next().await.watch_id, id);
    }
    assert!(upstream.watches.is_empty().await);
    drop((one, other));
    feed.wait_until_dropped().await;
}

#[tokio::test]
async fn a_new_watcher_is_authorized_and_gets_no_earlier_events() {
    let (upstream, services) = merged_upstream();
    let mut one = WatchClient::new(&services).await;
    let mut late = WatchClient::new(&services).await;
    let feed = one.open_feed(&upstream, watch_key("a"), 0).await;
    upstream.denies_access.store(true, Ordering::Relaxed);
    let denied = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
    assert_eq!(late.join_feed(watch_key("a")).await.cancel_reason, denied);
    upstream.denies_access.store(false, Ordering::Relaxed);
    upstream.revision.store(11, Ordering::Relaxed);
    assert_eq!(late.join_feed(watch_key("a")).await.header, header(11));
    feed.respond(events(&[11, 12], 1));
    assert_eq!(one.revisions().await, [11, 12]);
    assert_eq!(late.revisions().await, [12]);
}

#[tokio::test]
async fn a_permission_check_that_times_out_is_retried() {
    let (upstream, services) = merged_upstream();
    let mut client = WatchClient::new(&services).await;
    let _feed = client.open_feed(&upstream, watch_key("a"), 0).await;
    upstream.times_out.store(true, Ordering::Relaxed);
    let response = client.join_feed(watch_key("a")).await;
    assert!(response.created && !response.canceled);
    assert!(!upstream.times_out.load(Ordering::Relaxed));
}

#[tokio::test]
async fn a_historical_watcher_joins_the_live_feed_after_catching_up() {
    let (upstream, services) = merged_upstream();
    let mut one = WatchClient::new(&services).await;
    let mut past = WatchClient::new(&services).await;
    let feed = one.open_feed(&upstream, watch_key("a"), 0).await;
    let catch_up = past.open_feed(&upstream, watch_from(5), 5).await;
    feed.respond(events(&[11], 1));
    feed.respond(events(&[12], 1));
    catch_up.respond(events(&[7, 11], 1));
    assert_eq!(past.revisions().await, [7, 11]);
    assert_eq!(past.revisions().await, [12]);
    catch_up.wait_until_dropped().await;
}

#[tokio::test]
async fn historical_watchers_of_an_idle_range_share_one_feed() {
    let (upstream, services) = merged_upstream();
    let mut client = WatchClient::new(&services).await;
    let feed = client.open_feed(&upstream, watch_key("a"), 0).await;
    let mut catch_up = client.open_feed(&upstream, watch_from(5), 5).await;
    expect_progress_request(&mut catch_up).await;
    catch_up.respond(events(&[7], 1));
    assert_eq!(client.revisions().await, [7]);
    catch_up.respond(Ok(progress(-1, 10)));
    tokio::select! {
        response = client.next() => panic!("{response:?} is not expected"),
        () = catch_up.wait_until_dropped() => {}
    }
    // The layer now knows that the range has no events from revision 8 to 10.
    assert!(client.join_feed(watch_from(8)).await.created);
    feed.respond(events(&[11], 1));
    for _ in 0..3 {
        assert_eq!(client.revisions().await, [11]);
    }
    assert!(upstream.watches.is_empty().await);
}

#[tokio::test]
async fn a_progress_response_that_overtakes_events_moves_no_watcher() {
    let (upstream, services) = merged_upstream();
    let mut client = WatchClient::new(&services).await;
    let _feed = client.open_feed(&upstream, watch_key("a"), 0).await;
    let old_etcd = async {
        let call = expect_feed(&upstream, 5).await;
        for response in [progress(-1, 10), created(10), progress(-1, 10)] {
            call.respond(Ok(response));
        }
        call
    };
    let (_, catch_up) = tokio::join!(client.join_feed(watch_from(5)), old_etcd);
    for revision in [7, 8] {
        catch_up.respond(events(&[revision], 1));
        assert_eq!(client.revisions().await, [revision]);
    }
}

#[tokio::test]
async fn a_compaction_does_not_cancel_live_watchers() {
    let (upstream, services) = merged_upstream();
    let mut client = WatchClient::new(&services).await;
    let past = client.open_feed(&upstream, watch_from(5), 5).await;
    let live = client.open_feed(&upstream, watch_key("a"), 0).await;
    live.respond(events(&[11], 1));
    assert_eq!(client.revisions().await, [11]);
    past.respond(Ok(compacted(8)));
    let canceled = client.next().await;
    assert_eq!((canceled.watch_id, canceled.compact_revision), (0, 8));
    live.respond(events(&[12], 1));
    let response = client.next().await;
    assert_eq!((response.watch_id, response.events.len()), (1, 1));
}

#[tokio::test]
async fn a_compacted_feed_cancels_all_of_its_watchers() {
    let (upstream, services) = merged_upstream();
    let mut client = WatchClient::new(&services).await;
    let feed = client.open_feed(&upstream, watch_from(5), 5).await;
    client.join_feed(watch_from(9)).await;
    feed.respond(Ok(compacted(8)));
    for id in [0, 1] {
        let response = client.next().await;
        assert_eq!(
            (response.watch_id, response.canceled, response.compact_revision),
            (id, true, 8)
        );
    }
}

#[tokio::test]
async fn a_replaced_history_also_cancels_a_slow_client() {
    let (upstream, services) = merged_upstream();
    let mut fast = WatchClient::new(&services).await;
    let mut slow = WatchClient::new(&services).await;
    let feed = fast.open_feed(&upstream, watch_key("a"), 0).await;
    slow.join_feed(watch_key("a")).await;
    for revision in [20, 21] {
        feed.respond(events(&[revision], RING_BYTES_MAX / 2));
        assert_eq!(fast.revisions().await, [revision]);
    }
    feed.respond(Ok(compacted(1)));
    assert!(fast.next().await.canceled);
    assert!(slow.next().await.canceled);
}

#[tokio::test]
async fn a_replaced_history_cancels_all_watchers() {
    let (upstream, services) = merged_upstream();
    let mut client = WatchClient::new(&services).await;
    let feed = client.open_feed(&upstream, watch_key("a"), 0).await;
    feed.respond(Ok(compacted(1)));
    let response = client.next().await;
    assert_eq!((response.canceled, response.compact_revision), (true, 1));
}

#[tokio::test]
async fn a_watcher_gets_no_progress_before_its_start() {
    let (upstream, services) = merged_upstream();
    let mut client = WatchClient::new(&services).await;
    let request = WatchCreateRequest { progress_notify: true, ..watch_from(11) };
    let feed = client.open_feed(&upstream, request, 0).await;
    client.join_feed(WatchCreateRequest { progress_notify: true, ..watch_key("a") }).await;
    client.send(RequestUnion::ProgressRequest(WatchProgressRequest {}));
    assert!(client.responses.next().now_or_never().is_none());
    feed.respond(Ok(progress(0, 10)));
    assert_eq!(client.next().await, progress(1, 10));
}

#[tokio::test(start_paused = true)]
async fn a_stream_without_watchers_ends_when_the_leader_is_lost() {
    let (upstream, services) = merged_upstream();
    let mut caller = Caller::default();
    caller.requires_leader = true;
    let mut client = WatchClient::with_caller(&services, &caller).await;
    let lose = async { upstream.watches.accept().await.respond(Err(status(Reason::NoLeader))) };
    let (end, ()) = tokio::join!(soon(client.responses.next()), lose);
    assert_eq!(Reason::of(end.unwrap().unwrap_err().message()), Reason::NoLeader);
}

#[tokio::test(start_paused = true)]
async fn progress_follows_the_events_of_all_watchers_and_precedes_later_ones() {
    let (upstream, services) = merged_upstream();
    let mut client = WatchClient::new(&services).await;
    let busy = client.open_feed(&upstream, watch_key("a"), 0).await;
    let mut quiet = client.open_feed(&upstream, watch_key("b"), 0).await;
    upstream.revision.store(12, Ordering::Relaxed);
    client.send(RequestUnion::ProgressRequest(WatchProgressRequest {}));
    assert!(client.responses.next().now_or_never().is_none());
    busy.respond(events(&[13], 1));
    // The upstream ignores the first request.
    for _ in 0..2 {
        expect_progress_request(&mut quiet).await;
    }
    assert!(client.responses.next().now_or_never().is_none());
    quiet.respond(events(&[11], 1));
    quiet.respond(Ok(progress(-1, 13)));
    assert_eq!(client.revisions().await, [11]);
    assert_eq!(client.next().await, progress(-1, 12));
    assert_eq!(client.revisions().await, [13]);
}

#[tokio::test]
async fn a_slow_client_delays_only_itself_and_loses_nothing() {
    let (upstream, services) = merged_upstream();
    let mut fast = WatchClient::new(&services).await;
    let mut slow = WatchClient::new(&services).await;
    let feed = fast.open_feed(&upstream, watch_key("a"), 0).await;
    slow.join_feed(watch_key("a")).await;
    for revision in [20, 21] {
        feed.respond(events(&[revision], RING_BYTES_MAX / 2));
        assert_eq!(fast.revisions().await, [revision]);
    }
    assert!(slow.responses.next().now_or_never().is_none());
    let catch_up = accept_feed(&upstream, 20).await;
    catch_up.respond(events(&[20], 1));
    assert_eq!(slow.revisions().await, [20]);
    assert_eq!(slow.revisions().await, [21]);
    catch_up.wait_until_dropped().await;
}

#[tokio::test]
async fn a_feed_that_no_client_reads_ends_and_is_resumed() {
    let (upstream, services) = merged_upstream();
    let mut slow = WatchClient::new(&services).await;
    let feed = slow.open_feed(&upstream, watch_key("a"), 0).await;
    feed.respond(events(&[11], RING_BYTES_MAX));
    feed.respond(events(&[12], 1));
    feed.wait_until_dropped().await;
    assert_eq!(slow.revisions().await, [11]);
    assert_eq!(slow.revisions().await, [12]);
    // The cluster has advanced, so the feed must retry with an explicit start revision.
    let too_late = expect_feed(&upstream, 0).await;
    too_late.respond(Ok(created(14)));
    accept_feed(&upstream, 13).await.respond(events(&[13], 1));
    assert_eq!(slow.revisions().await, [13]);
}

#[test]
fn a_ring_fills_sooner_when_the_shared_memory_budget_is_exceeded() {
    let batch = |revision: i64| {
        let response = events(&[revision], RING_BYTES_MAX / 8).unwrap();
        EventBatch::new(response.header.unwrap(), response.events).unwrap()
    };
    for (others, is_full) in [(0, false), (ALL_RINGS_BYTES_MAX, true)] {
        let all_bytes = Arc::new(AtomicUsize::new(others));
        let mut ring = EventRing::new(0, 10, 10, Arc::clone(&all_bytes));
        assert!(ring.publish(batch(11)).is_ok());
        assert_eq!(matches!(ring.publish(batch(12)), Err(FeedEnd::Lagged(13))), is_full);
        assert!(all_bytes.load(Ordering::Relaxed) > others);
        drop(ring);
        assert_eq!(all_bytes.load(Ordering::Relaxed), others);
    }
}

#[tokio::test]
async fn only_watchers_that_request_fragments_get_them() {
    let (upstream, services) = merged_upstream();
    let mut client = WatchClient::new(&services).await;
    let feed = client
        .open_feed(&upstream, WatchCreateRequest { fragment: true, ..watch_key("a") }, 0)
        .await;
    client.join_feed(watch_key("a")).await;
    feed.respond(events(&[11, 11], 1 << 20));
    for expected in [(0, true, 1), (0, false, 1), (1, false, 2)] {
        let response = client.next().await;
        assert_eq!((response.watch_id, response.fragment, response.events.len()), expected);
    }
}

#[tokio::test]
async fn only_watchers_with_progress_notify_get_periodic_progress() {
    let (upstream, services) = merged_upstream();
    let mut client = WatchClient::new(&services).await;
    let feed = client.open_feed(&upstream, watch_key("a"), 0).await;
    client.join_feed(WatchCreateRequest { progress_notify: true, ..watch_key("a") }).await;
    feed.respond(Ok(progress(0, 15)));
    assert_eq!(client.next().await, progress(1, 15));
}

#[tokio::test]
async fn a_broken_upstream_ends_the_stream_after_its_events() {
    for (error, text) in [(status(Reason::NoLeader), "no leader"), (Status::internal("cut"), "cut")]
    {
        let (upstream, services) = merged_upstream();
        let mut client = WatchClient::new(&services).await;
        let feed = client.open_feed(&upstream, watch_key("a"), 0).await;
        feed.respond(events(&[11], 1));
        feed.respond(Err(error));
        assert_eq!(client.revisions().await, [11]);
        let error = soon(client.responses.next()).await.unwrap().unwrap_err();
        assert!(error.code() == Code::Unavailable && error.message().ends_with(text), "{error}");
        assert!(client.responses.next().await.is_none());
    }
}

#[tokio::test]
async fn a_feed_resumes_at_its_resume_point_unless_the_cluster_was_restored() {
    let (upstream, services) = scripted_upstream();
    upstream.revision.store(10, Ordering::Relaxed);
    let mut client = WatchClient::new(&merge_watches(services)).await;
    let request = WatchCreateRequest { key: "a".into(), ..WatchCreateRequest::default() };
    let first = client.open_feed(&upstream, request, 0).await;
    first.respond(Ok(WatchResponse {
        cancel_reason: proto::RESUME_POINT.into(),
        ..progress(-1, 20)
    }));
    first.respond(Err(Status::unavailable("the member stops")));

    expect_feed(&upstream, 0).await.respond(Ok(created(30)));
    let resumed = expect_feed(&upstream, 21).await;
    resumed.respond(Ok(created(30)));
    resumed.respond(Err(Status::unavailable("the member stops")));

    let _restored = accept_feed(&upstream, 0).await;
    let end = soon(client.responses.next()).await.unwrap().unwrap_err();
    assert_eq!(end.message(), "the cluster was restored or replaced");
}

#[tokio::test]
async fn a_client_that_must_log_in_again_gets_the_resume_point_of_each_watcher() {
    let (upstream, services) = merged_upstream();
    let mut caller = Caller::default();
    caller.wants_resume_points = true;
    let mut client = WatchClient::with_caller(&services, &caller).await;
    let _behind = client.open_feed(&upstream, watch_key("a"), 0).await;
    let feed = client.open_feed(&upstream, watch_key("b"), 0).await;
    feed.respond(Ok(progress(-1, 20)));
    feed.respond(Err(status(Reason::InvalidAuthToken)));
    let point = client.next().await;
    assert_eq!(point.cancel_reason, proto::RESUME_POINT);
    assert_eq!((point.watch_id, point.header.unwrap().revision), (1, 20));
    assert!(soon(client.responses.next()).await.unwrap().is_err());
}

#[tokio::test]
async fn a_progress_request_without_permission_is_served_from_the_feeds() {
    let (upstream, services) = merged_upstream();
    let mut client = WatchClient::new(&services).await;
    let mut feed = client.open_feed(&upstream, watch_key("a"), 0).await;
    upstream.denies_access.store(true, Ordering::Relaxed);
    client.send(RequestUnion::ProgressRequest(WatchProgressRequest {}));
    assert_eq!(client.next().await, progress(-1, 10));
    expect_progress_request(&mut feed).await;
    feed.respond(events(&[11], 1));
    assert_eq!(client.revisions().await, [11]);
}
