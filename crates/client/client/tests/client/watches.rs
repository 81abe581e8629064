//! Tests of watches: sharing one stream, and resuming after it breaks.

use client::{Client, Error, Keys, Reason, Watch, Watcher};
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{WatchCancelRequest, WatchResponse};
use proto::mvccpb::{Event, KeyValue};
use tonic::Status;

use crate::member::{MockMember, MockWatchStream, cluster, response, soon};

/// Returns a response with one event at each of these revisions.
fn events(watch_id: i64, revisions: impl IntoIterator<Item = i64>) -> WatchResponse {
    let event = |mod_revision| Event {
        kv: Some(KeyValue { mod_revision, ..KeyValue::default() }),
        ..Event::default()
    };
    let events: Vec<Event> = revisions.into_iter().map(event).collect();
    let revision = events.last().map_or(0, mod_revision);
    WatchResponse { events, ..response(watch_id, revision) }
}

fn revisions(response: &WatchResponse) -> Vec<i64> {
    response.events.iter().map(mod_revision).collect()
}

fn mod_revision(event: &Event) -> i64 {
    event.kv.as_ref().expect("an event has a key").mod_revision
}

async fn next(watcher: &mut Watcher) -> Result<WatchResponse, Error> {
    soon(watcher.next()).await.expect("the watch has not ended")
}

/// Creates a watch at a member that is at revision 10.
async fn start_watch(
    client: &Client,
    member: &mut MockMember,
    watch: Watch,
) -> (Watcher, MockWatchStream) {
    let (watcher, stream) = tokio::join!(client.watch(watch), async {
        let mut stream = member.watch_stream().await;
        stream.accept_create(0, 10).await;
        stream
    });
    (watcher.expect("the member creates the watch"), stream)
}

#[tokio::test]
async fn events_and_progress_arrive() {
    let ([mut member], client) = cluster();
    let (mut watcher, mut stream) = start_watch(&client, &mut member, Watch::new("a")).await;
    assert_eq!(watcher.created_revision(), 10);
    assert!(!stream.leader_required);
    stream.respond(events(0, [11, 11, 12]));
    assert_eq!(revisions(&next(&mut watcher).await.unwrap()), [11, 11, 12]);
    client.request_progress();
    assert!(matches!(stream.next_request().await, RequestUnion::ProgressRequest(_)));
    stream.respond(response(-1, 15));
    let progress = next(&mut watcher).await.unwrap();
    assert_eq!((revisions(&progress), progress.header.unwrap().revision), (vec![], 15));
}

#[tokio::test]
async fn progress_can_be_requested_before_the_stream_is_open() {
    let ([mut member], client) = cluster();
    let (watcher, request) = tokio::join!(client.watch(Watch::new("a")), async {
        client.request_progress();
        let mut stream = member.watch_stream().await;
        stream.accept_create(0, 10).await;
        stream.next_request().await
    });
    assert_eq!(watcher.expect("the member creates the watch").created_revision(), 10);
    assert!(matches!(request, RequestUnion::ProgressRequest(_)), "{request:?}");
}

/// A progress notification covers only the watches that the member has created. The client
/// therefore waits for the responses to all create requests, even if one is a rejection.
#[tokio::test]
async fn a_progress_request_waits_until_all_watches_are_created() {
    let ([mut member], client) = cluster();
    let (mut a, mut stream) = start_watch(&client, &mut member, Watch::new("a")).await;
    let (b, c, ()) = tokio::join!(client.watch(Watch::new("b")), client.watch(Watch::new("c")), {
        let client = &client;
        let stream = &mut stream;
        async move {
            client.request_progress();
            for _ in 0..2 {
                assert!(matches!(stream.next_request().await, RequestUnion::CreateRequest(_)));
            }
            stream.respond(WatchResponse { created: true, ..response(1, 10) });
            // If the client had sent the progress request too early, it would arrive before the
            // cancel request that this response triggers.
            stream.respond(WatchResponse { canceled: true, ..response(0, 10) });
            let cancel = stream.next_request().await;
            assert!(matches!(cancel, RequestUnion::CancelRequest(_)), "{cancel:?}");
            stream.respond(WatchResponse { created: true, canceled: true, ..response(-1, 10) });
            let request = stream.next_request().await;
            assert!(matches!(request, RequestUnion::ProgressRequest(_)), "{request:?}");
            stream.respond(response(-1, 15));
        }
    });
    assert!(matches!(next(&mut a).await, Err(Error::WatchCanceled { .. })));
    assert!(matches!(c, Err(Error::WatchCanceled { .. })));
    let progress =
        next(&mut b.expect("the watch was created")).await.expect("it is a progress response");
    assert_eq!(progress.header.map(|header| header.revision), Some(15));
}

#[tokio::test]
async fn the_options_of_a_watch_are_sent() {
    let ([mut member], client) = cluster();
    let client = client.requiring_leader();
    let watch = Watch::new(Keys::prefix("a"))
        .start_revision(5)
        .with_previous()
        .progress_notify()
        .without_puts()
        .without_deletes();
    let (watcher, (request, leader_required)) = tokio::join!(client.watch(watch), async {
        let mut stream = member.watch_stream().await;
        (stream.accept_create(0, 10).await, stream.leader_required)
    });
    watcher.unwrap();
    assert!(leader_required);
    assert_eq!((&request.key[..], &request.range_end[..]), (&b"a"[..], &b"b"[..]));
    assert_eq!((request.start_revision, request.filters), (5, vec![0, 1]));
    assert!(request.prev_kv && request.progress_notify);
}

/// After each failure, the watch resumes after the last revision that it received, whether from the
/// create response, an event or a progress notification.
#[tokio::test]
async fn a_watch_resumes_where_the_stream_broke() {
    let (mut members, client) = cluster::<2>();
    let (mut watcher, stream) = start_watch(&client, &mut members[0], Watch::new("a")).await;
    stream.fail(Status::unavailable("etcdserver: server stopped"));

    let mut stream = members[1].watch_stream().await;
    assert_eq!(stream.accept_create(3, 20).await.start_revision, 11);
    stream.respond(events(3, [12, 14]));
    assert_eq!(revisions(&next(&mut watcher).await.unwrap()), [12, 14]);
    members[1].shut_down();

    let mut stream = members[0].watch_stream().await;
    assert_eq!(stream.accept_create(0, 20).await.start_revision, 15);
    stream.respond(response(0, 20));
    assert_eq!(next(&mut watcher).await.unwrap().header.unwrap().revision, 20);
    drop(stream);

    let mut stream = members[0].watch_stream().await;
    assert_eq!(stream.accept_create(0, 20).await.start_revision, 21);
}

#[tokio::test]
async fn a_watch_interrupted_before_creation_starts_at_the_current_revision() {
    let (mut members, client) = cluster::<2>();
    let (watcher, starts) = tokio::join!(client.watch(Watch::new("a")), async {
        let mut stream = members[0].watch_stream().await;
        let RequestUnion::CreateRequest(first) = stream.next_request().await else {
            panic!("no beginning")
        };
        stream.fail(Status::unavailable("etcdserver: server stopped"));
        let mut stream = members[1].watch_stream().await;
        (first.start_revision, stream.accept_create(0, 30).await.start_revision)
    });
    assert_eq!((watcher.unwrap().created_revision(), starts), (30, (0, 0)));
}

#[tokio::test]
async fn watches_share_a_stream_and_a_rejected_one_does_not_affect_the_others() {
    let ([mut member], client) = cluster();
    let (a, b, c, mut stream) = tokio::join!(
        client.watch(Watch::new("a")),
        client.watch(Watch::new(Keys::range("b", "a"))),
        client.watch(Watch::new("c")),
        async {
            let mut stream = member.watch_stream().await;
            for _ in 0..3 {
                assert!(matches!(stream.next_request().await, RequestUnion::CreateRequest(_)));
            }
            stream.respond(WatchResponse { created: true, ..response(0, 10) });
            stream.respond(WatchResponse {
                created: true,
                canceled: true,
                cancel_reason: "mvcc: watcher range is empty".to_owned(),
                ..response(-1, 10)
            });
            stream.respond(WatchResponse { created: true, ..response(1, 10) });
            stream
        }
    );
    let reason = "mvcc: watcher range is empty".to_owned();
    assert_eq!(b.unwrap_err(), Error::WatchCanceled { reason });
    let mut a = a.unwrap();
    let mut c = c.unwrap();
    stream.respond(events(1, [11]));
    stream.respond(events(0, [12]));
    assert_eq!(revisions(&next(&mut a).await.unwrap()), [12]);
    assert_eq!(revisions(&next(&mut c).await.unwrap()), [11]);

    drop(a);
    let cancel = stream.next_request().await;
    assert_eq!(cancel, RequestUnion::CancelRequest(WatchCancelRequest { watch_id: 0 }));
    // Responses to the dropped watch may still arrive, and are ignored.
    stream.respond(events(0, [13]));
    stream.respond(WatchResponse { canceled: true, ..response(0, 13) });
    stream.respond(events(1, [14]));
    assert_eq!(revisions(&next(&mut c).await.unwrap()), [14]);
}

#[tokio::test]
async fn a_compacted_watch_fails_with_the_compaction_revision() {
    let ([mut member], client) = cluster();
    let watch = Watch::new("a").start_revision(3);
    let (mut watcher, mut stream) = start_watch(&client, &mut member, watch).await;
    let (other, _) = tokio::join!(client.watch(Watch::new("b")), stream.accept_create(1, 10));
    stream.respond(WatchResponse { canceled: true, compact_revision: 8, ..response(0, 0) });
    let error = next(&mut watcher).await.unwrap_err();
    assert_eq!(error, Error::Compacted { revision: 8 });
    assert_eq!(error.reason(), Reason::Compacted);
    assert!(soon(watcher.next()).await.is_none());
    // The client cancels the watch, too, so that the member can reuse its ID.
    let cancel = stream.next_request().await;
    assert_eq!(cancel, RequestUnion::CancelRequest(WatchCancelRequest { watch_id: 0 }));
    drop(other);
}

#[tokio::test]
async fn a_watch_that_requires_a_leader_ends_without_one() {
    let ([mut member], client) = cluster();
    let (mut unaffected, other) = start_watch(&client, &mut member, Watch::new("a")).await;
    let (mut watcher, stream) =
        start_watch(&client.requiring_leader(), &mut member, Watch::new("a")).await;
    stream.fail(Status::unavailable("etcdserver: no leader"));
    assert_eq!(next(&mut watcher).await.unwrap_err().reason(), Reason::NoLeader);
    assert!(soon(watcher.next()).await.is_none());
    other.respond(events(0, [11]));
    assert_eq!(revisions(&next(&mut unaffected).await.unwrap()), [11]);
}

#[tokio::test]
async fn a_watch_fails_on_a_non_transient_stream_error() {
    let ([mut member], client) = cluster();
    let (watcher, ()) = tokio::join!(client.watch(Watch::new("a")), async {
        let stream = member.watch_stream().await;
        stream.fail(Status::unimplemented("no watches here"));
    });
    assert!(matches!(watcher.unwrap_err(), Error::Refused { .. }));
}

/// The client cancels the watch of a watcher that does not read, and creates it again when the
/// watcher has read half of its responses. The watcher misses no event, and other watchers are not
/// delayed.
#[tokio::test]
async fn a_slow_watcher_is_parked_and_misses_nothing() {
    let ([mut member], client) = cluster();
    let (mut slow, mut stream) = start_watch(&client, &mut member, Watch::new("a")).await;
    let (fast, _) = tokio::join!(client.watch(Watch::new("b")), stream.accept_create(1, 10));
    let mut fast = fast.unwrap();
    // One more than the watcher's queue holds.
    for revision in 11..=139 {
        stream.respond(events(0, [revision]));
    }
    let cancel = stream.next_request().await;
    assert_eq!(cancel, RequestUnion::CancelRequest(WatchCancelRequest { watch_id: 0 }));
    stream.respond(events(1, [140]));
    assert_eq!(revisions(&next(&mut fast).await.unwrap()), [140]);

    for revision in 11..11 + 64 {
        assert_eq!(revisions(&next(&mut slow).await.unwrap()), [revision]);
    }
    assert_eq!(stream.accept_create(2, 140).await.start_revision, 139);
    stream.respond(events(2, [139, 141]));
    for revision in 11 + 64..139 {
        assert_eq!(revisions(&next(&mut slow).await.unwrap()), [revision]);
    }
    assert_eq!(revisions(&next(&mut slow).await.unwrap()), [139, 141]);
}

#[tokio::test]
async fn the_stream_ends_with_its_last_watch() {
    let ([mut member], client) = cluster();
    let (watcher, mut stream) = start_watch(&client, &mut member, Watch::new("a")).await;
    drop(watcher);
    // The cancellation may arrive before the end of the stream.
    let end = loop {
        match soon(stream.requests.message()).await {
            Ok(Some(_)) => {}
            end => break end,
        }
    };
    assert!(!matches!(end, Ok(Some(_))), "{end:?}");
    let (_watcher, _peer) = start_watch(&client, &mut member, Watch::new("a")).await;
}
