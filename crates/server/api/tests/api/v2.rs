//! Tests for the store behind the v2 API.

use futures_util::StreamExt;
use futures_util::future::join_all;
use services::Caller;
use services::v2::{Method, Path, Query, Request, Suffix};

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
    let (other, query) = (Path::key(b"/other"), Query::new(Path::key(b"/watched")));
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
