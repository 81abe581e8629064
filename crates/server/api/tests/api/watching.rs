//! Tests for the `Watch` service.

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, WatchCancelRequest, WatchCreateRequest,
    WatchProgressRequest, WatchRequest, WatchResponse,
};
use services::Caller;
use tokio::sync::mpsc;
use tonic::{Code, Streaming};

use crate::test_member::{COMPACTED_ERROR, TestMember, assert_refused, put, within};

/// The client side of a watch stream.
struct WatchClientStream {
    send: mpsc::UnboundedSender<WatchRequest>,
    recv: Streaming<WatchResponse>,
}

impl WatchClientStream {
    async fn open(server: &TestMember) -> Self {
        let (send, outgoing) = mpsc::unbounded_channel();
        let outgoing = stream::unfold(outgoing, |mut outgoing| async {
            outgoing.recv().await.map(|request| (request, outgoing))
        });
        let recv = server
            .watch()
            .watch(outgoing.boxed())
            .await
            .expect("failed to open stream")
            .into_inner();
        Self { send, recv }
    }

    fn send(&self, request: RequestUnion) {
        let request = WatchRequest { request_union: Some(request) };
        self.send.send(request).expect("the stream is open");
    }

    fn create(&self, create: WatchCreateRequest) {
        self.send(RequestUnion::CreateRequest(create));
    }

    async fn recv(&mut self) -> WatchResponse {
        let response = within("a response", self.recv.message()).await;
        response.expect("the stream failed").expect("the stream ended")
    }
}

async fn write(server: &TestMember, key: &str, value: &str) {
    server.kv().put(put(key, value)).await.expect("put failed");
}

fn key(key: &str) -> WatchCreateRequest {
    WatchCreateRequest { key: Bytes::from(key.to_owned()), ..WatchCreateRequest::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watcher_receives_past_and_future_changes() {
    let server = TestMember::new().await;
    write(&server, "a", "1").await;
    let mut stream = WatchClientStream::open(&server).await;
    stream.create(WatchCreateRequest { start_revision: 2, prev_kv: true, ..key("a") });
    let created = stream.recv().await;
    assert!(created.created && created.watch_id == 0);
    assert_eq!(created.header.as_ref().map(|header| header.revision), Some(2));
    assert_eq!(stream.recv().await.events[0].kv.as_ref().map(|kv| kv.mod_revision), Some(2));
    write(&server, "other", "1").await;
    write(&server, "a", "2").await;
    let response = stream.recv().await;
    assert_eq!(response.header.as_ref().map(|header| header.revision), Some(4));
    let event = &response.events[0];
    assert_eq!(event.prev_kv.as_ref().map(|kv| &kv.value[..]), Some(&b"1"[..]));
    stream.send(RequestUnion::ProgressRequest(WatchProgressRequest {}));
    let progress = stream.recv().await;
    assert_eq!((progress.watch_id, progress.events.len()), (-1, 0));
    // An empty request is ignored, and a watcher is canceled only once.
    stream.send.send(WatchRequest::default()).expect("the stream is open");
    for _ in 0..2 {
        stream.send(RequestUnion::CancelRequest(WatchCancelRequest { watch_id: 0 }));
    }
    assert!(stream.recv().await.canceled);
    stream.create(key("b"));
    assert!(stream.recv().await.created, "the second cancellation should get no response");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_invalid_watcher_is_refused_on_its_stream() {
    let server = TestMember::new().await;
    let mut stream = WatchClientStream::open(&server).await;
    let range_end = Bytes::from_static(b"a");
    for (create, message) in [
        (WatchCreateRequest { start_revision: -1, ..key("b") }, COMPACTED_ERROR),
        (WatchCreateRequest { range_end, ..key("b") }, "mvcc: watcher range is empty"),
    ] {
        stream.create(create);
        let refused = stream.recv().await;
        assert!(refused.created && refused.canceled && refused.watch_id == -1);
        assert_eq!(refused.cancel_reason, message);
    }
    stream.create(WatchCreateRequest { watch_id: 7, ..key("b") });
    stream.create(WatchCreateRequest { watch_id: 7, ..key("b") });
    assert_eq!(stream.recv().await.watch_id, 7);
    let message = "mvcc: duplicate watch ID provided on the WatchStream";
    assert_eq!(stream.recv().await.cancel_reason, message);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_stays_open_after_the_last_request_until_the_member_stops() {
    let server = TestMember::new().await;
    let mut stream = WatchClientStream::open(&server).await;
    stream.create(key("a"));
    assert!(stream.recv().await.created);
    let WatchClientStream { send, mut recv } = stream;
    drop(send);
    write(&server, "a", "1").await;
    let response = within("an event", recv.message()).await.expect("the stream failed");
    assert_eq!(response.expect("the stream ended").events.len(), 1);
    server.stopping.send_replace(true);
    let end = within("the end of the stream", recv.message()).await;
    assert_refused(end, Code::Unavailable, "etcdserver: server stopped");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_ends_with_an_error_when_the_member_stops() {
    let server = TestMember::new().await;
    let mut stream = WatchClientStream::open(&server).await;
    stream.create(key("a"));
    assert!(stream.recv().await.created);
    // Stop the member without telling the API first, as happens when the member fails.
    server.handle.stop().await;
    let end = within("the end of the stream", stream.recv.message()).await;
    assert_refused(end, Code::Unavailable, "etcdserver: server stopped");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_can_create_many_watchers_without_waiting_for_responses() {
    const WATCHERS: usize = 20_000;
    let server = TestMember::new().await;
    let mut stream = WatchClientStream::open(&server).await;
    for _ in 0..WATCHERS {
        stream.create(key("a"));
    }
    for _ in 0..WATCHERS {
        assert!(stream.recv().await.created);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_paused_watcher_gets_all_previous_values_after_a_compaction() {
    const KEYS: usize = 80;
    let server = TestMember::with_memory(1 << 30).await;
    let value = "v".repeat(90_000);
    for number in 0..KEYS {
        write(&server, &format!("k{number}"), &value).await;
    }
    let services = server.api.services();
    let caller = Caller::default();
    let create = WatchCreateRequest { range_end: "l".into(), prev_kv: true, ..key("k") };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let opened = services.watch.watch_spliced(&caller, stream::iter([Ok(request)]).boxed()).await;
    let mut chunks = opened.expect("failed to open stream");
    within("the creation", chunks.next()).await.expect("the stream ended").expect("it failed");
    let delete = DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: false };
    let deleted = server.kv().delete_range(delete).await.expect("delete failed").into_inner();
    // The client stops reading after the first part of the response.
    let first = within("the first chunk", chunks.next()).await;
    let revision = deleted.header.expect("a response has a header").revision;
    server.kv().compact(CompactionRequest { revision, physical: true }).await.expect("it failed");
    let mut responses = services::joined(stream::iter(first).chain(chunks).boxed());
    let response = within("the response", responses.next()).await.expect("the stream ended");
    let events = response.expect("the stream failed").events;
    let previous = events.iter().filter_map(|event| event.prev_kv.as_ref());
    assert_eq!(previous.filter(|previous| previous.value == value).count(), KEYS);
}
