//! Conformance tests for watches. Each runs through both `watch` and `watch_spliced`, the variant
//! whose events stay protobuf-encoded.

use futures_util::TryStreamExt;
use proto::etcdserverpb::watch_create_request::FilterType;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use proto::mvccpb::Event;
use tokio::sync::mpsc;

use super::calls::{
    bytes, compact, delete, format_records, operation_put, put, request_channel, revision, txn,
    write,
};
use crate::{Caller, Messages, Services, joined};

const KEY_A: &str = "suite/watches/a";
const KEY_B: &str = "suite/watches/b";

#[derive(Clone, Copy)]
enum ResponseFormat {
    Plain,
    Spliced,
}

pub(super) async fn check(services: &Services) {
    for format in [ResponseFormat::Plain, ResponseFormat::Spliced] {
        check_live_events(services, format).await;
        check_start_revisions(services, format).await;
        check_ids_and_rejections(services, format).await;
    }
}

fn watch_all() -> WatchCreateRequest {
    let key = bytes("suite/watches/");
    let range_end = bytes("suite/watches0");
    WatchCreateRequest { key, range_end, ..WatchCreateRequest::default() }
}

fn watch_from(start_revision: i64) -> WatchCreateRequest {
    WatchCreateRequest { start_revision, ..watch_all() }
}

async fn check_live_events(services: &Services, format: ResponseFormat) {
    let caller = Caller::default();
    let initial_revision = write(services, put(KEY_A, "1")).await;
    let without =
        |filter: FilterType| WatchCreateRequest { filters: vec![filter.into()], ..watch_all() };
    let mut watches = Vec::new();
    for (request, expected) in [
        (watch_all(), vec!["b=2", "a=3", "a="]),
        (WatchCreateRequest { prev_kv: true, ..watch_all() }, vec!["b=2", "a=3 a=1", "a= a=3"]),
        (without(FilterType::Noput), vec!["a="]),
        (without(FilterType::Nodelete), vec!["b=2", "a=3"]),
        (
            WatchCreateRequest { key: bytes(KEY_B), range_end: bytes(""), ..watch_all() },
            vec!["b=2"],
        ),
    ] {
        let (watch, created) = WatchCall::open(services, format, request).await;
        assert_eq!((created.watch_id, revision(created.header)), (0, initial_revision));
        watches.push((watch, expected));
    }
    let put_both_keys = txn(vec![operation_put(KEY_B, "2"), operation_put(KEY_A, "3")]);
    services.kv.txn(&caller, put_both_keys).await.expect("the transaction must succeed");
    services.kv.delete_range(&caller, delete(KEY_A, "")).await.expect("the delete must succeed");
    let current_revision = write(services, put("suite/unwatched", "")).await;
    for (mut watch, expected) in watches {
        assert_eq!(watch.events(expected.len()).await, expected);
        watch.send(RequestUnion::ProgressRequest(WatchProgressRequest {}));
        let progress = watch.next().await;
        assert_eq!(
            (progress.watch_id, revision(progress.header)),
            (-1, current_revision),
            "{progress:?}"
        );
    }
    services.kv.delete_range(&caller, delete(KEY_B, "")).await.expect("the delete must succeed");
}

async fn check_start_revisions(services: &Services, format: ResponseFormat) {
    let (mut live, _) = WatchCall::open(services, format, watch_all()).await;
    let first_revision = write(services, put(KEY_A, "1")).await;
    write(services, put(KEY_A, "2")).await;
    let (mut past, created) = WatchCall::open(services, format, watch_from(first_revision)).await;
    assert_eq!(revision(created.header), first_revision + 1);
    let (mut future, _) = WatchCall::open(services, format, watch_from(first_revision + 3)).await;
    // Closing the request stream does not cancel the watchers.
    future.requests = None;
    write(services, put(KEY_A, "3")).await;
    write(services, put(KEY_A, "4")).await;
    assert_eq!(live.events(4).await, ["a=1", "a=2", "a=3", "a=4"]);
    assert_eq!(past.events(4).await, ["a=1", "a=2", "a=3", "a=4"]);
    assert_eq!(future.events(1).await, ["a=4"]);

    compact(services, first_revision + 2).await;
    let (mut compacted, _) =
        WatchCall::open(services, format, watch_from(first_revision + 1)).await;
    let canceled = compacted.next().await;
    assert_eq!((canceled.canceled, canceled.compact_revision), (true, first_revision + 2));
    let (mut oldest, _) = WatchCall::open(services, format, watch_from(first_revision + 2)).await;
    assert_eq!(oldest.events(2).await, ["a=3", "a=4"]);
}

async fn check_ids_and_rejections(services: &Services, format: ResponseFormat) {
    let with_id = |watch_id| WatchCreateRequest { watch_id, ..watch_all() };
    let (mut watch, created) = WatchCall::open(services, format, with_id(1)).await;
    assert_eq!(created.watch_id, 1);
    let cases = [
        (watch_all(), 0, ""),
        (with_id(1), -1, "mvcc: duplicate watch ID provided on the WatchStream"),
        (
            WatchCreateRequest { range_end: watch_all().key, ..watch_all() },
            -1,
            "mvcc: watcher range is empty",
        ),
        (watch_all(), 2, ""),
    ];
    for (request, ..) in &cases {
        watch.send(RequestUnion::CreateRequest(request.clone()));
    }
    for (_, id, reason) in cases {
        let response = watch.next().await;
        assert_eq!((response.watch_id, response.cancel_reason.as_str()), (id, reason));
        assert_eq!((response.created, response.canceled), (true, id < 0));
    }
    // Canceling an unknown watch ID gets no response.
    for watch_id in [9, 0, 1] {
        watch.send(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }));
    }
    for id in [0, 1] {
        let response = watch.next().await;
        assert_eq!((response.watch_id, response.canceled), (id, true));
    }
    for value in ["1", "2"] {
        write(services, put(KEY_A, value)).await;
        let response = watch.next().await;
        assert_eq!((response.watch_id, response.events.len()), (2, 1));
    }
}

/// One watch stream, which can have several watchers.
struct WatchCall {
    requests: Option<mpsc::UnboundedSender<WatchRequest>>,
    responses: Messages<WatchResponse>,
}

impl WatchCall {
    /// Opens a stream with one watcher, and returns the stream and the `created` response.
    async fn open(
        services: &Services,
        format: ResponseFormat,
        create_request: WatchCreateRequest,
    ) -> (Self, WatchResponse) {
        let caller = Caller::default();
        let (sender, requests) = request_channel::<WatchRequest>();
        // Queue the request first, because etcd sends its response headers only with the first
        // response.
        let request_union = Some(RequestUnion::CreateRequest(create_request));
        sender.send(WatchRequest { request_union }).expect("the receiver has not been dropped yet");
        let responses = match format {
            ResponseFormat::Plain => services.watch.watch(&caller, requests).await,
            ResponseFormat::Spliced => {
                services.watch.watch_spliced(&caller, requests).await.map(joined)
            }
        };
        let mut call =
            Self { requests: Some(sender), responses: responses.expect("the stream must open") };
        let created = call.next().await;
        assert!(created.created && !created.canceled, "{created:?}");
        (call, created)
    }

    fn send(&self, request: RequestUnion) {
        let requests = self.requests.as_ref().expect("the request stream must still be open");
        requests
            .send(WatchRequest { request_union: Some(request) })
            .expect("the stream must stay open");
    }

    async fn next(&mut self) -> WatchResponse {
        self.responses
            .try_next()
            .await
            .expect("the watch must not fail")
            .expect("the stream must stay open")
    }

    /// Reads at least `count` events, and formats each with its previous value, if any.
    async fn events(&mut self, count: usize) -> Vec<String> {
        let format_event = |event: &Event| format_records(event.kv.iter().chain(&event.prev_kv));
        let mut events = Vec::new();
        while events.len() < count {
            let response = self.next().await;
            assert!(!response.events.is_empty(), "{response:?}");
            events.extend(response.events.iter().map(format_event));
        }
        events
    }
}
