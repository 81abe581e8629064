//! Tests for the store behind the v2 API.

use futures_util::StreamExt;
use futures_util::future::join_all;
use services::Caller;
use services::v2::{ENABLED, Failure, GUEST, Method, Path, Query, Request, Role, Suffix};

use crate::test_member::{TestMember, within};

/// The number of watches. It exceeds the number of long reads that a member can queue.
const WATCHES: usize = 4_200;

/// The number of events that each watch must skip. It is large enough that the watch reads them on
/// the blocking thread pool.
const SKIPPED_EVENTS: usize = 20;

#[tokio::test]
async fn many_watches_that_are_far_behind_all_get_their_event() {
    let server = TestMember::new().await;
    let session = server.api.v2_store().log_in(&Caller::default(), None).await.unwrap();
    let other = Path::key(b"/other");
    let query = Query::new(Path::key(b"/watched"));
    let mut indexes = Vec::new();
    for path in [&other; SKIPPED_EVENTS].into_iter().chain([&query.path]) {
        let event = session.apply(&Request::new(Method::Put, path), Suffix::Name).await.unwrap();
        indexes.push(event.node.modified);
    }
    let watches = join_all((0..WATCHES).map(|_| session.watch(&query, indexes[0])));
    for watch in within("the watches", watches).await {
        let (mut events, _) = watch.expect("no watch is refused");
        let event = within("an event", events.next()).await.unwrap().unwrap();
        assert_eq!(event.node.modified, indexes[SKIPPED_EVENTS]);
    }
}

#[tokio::test]
async fn a_watch_fails_instead_of_showing_an_event_that_its_role_no_longer_covers() {
    let server = TestMember::new().await;
    let store = server.api.v2_store();
    let root = store.log_in(&Caller::default(), None).await.unwrap();
    let put = async |path: &Path, value: &str| {
        let mut request = Request::new(Method::Put, path);
        request.value = value.to_owned().into();
        root.apply(&request, Suffix::Name).await.unwrap();
    };
    let role = |pattern| format!(r#"{{"permissions":{{"kv":{{"read":["{pattern}"]}}}}}}"#);
    put(&Role::path(GUEST), &role("/*")).await;
    put(&Path::auth(ENABLED.as_bytes()), "true").await;
    let guest = store.log_in(&Caller::default(), None).await.unwrap();
    let query = Query::new(Path::key(b"/watched"));
    let (mut events, _) = guest.watch(&query, 0).await.unwrap();
    put(&query.path, "public").await;
    within("an event", events.next()).await.unwrap().expect("the role covers the key");
    put(&Role::path(GUEST), &role("/other")).await;
    put(&query.path, "secret").await;
    let end = within("the end", events.next()).await.unwrap();
    assert!(matches!(end, Err(Failure::Denied)), "{end:?}");
}
