//! The asynchronous first step of handling a client's watch request: checking permissions with the
//! upstream, and finding the feed (shared upstream watcher) that will serve it.

use std::mem;
use std::sync::Arc;

use proto::Reason;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{RangeRequest, ResponseHeader, WatchCreateRequest, WatchRequest};
use services::{Caller, Code, Status, refusal, status};
use tokio::time::sleep;
use tracing::warn;

use super::batch::ClientWatcher;
use super::feed::{FeedTable, WatchFeed, WatchStart};
use super::feed_task::RESUME_DELAY;
use crate::keys::KeyRange;
use crate::upstream::{check_read, retryable_status};

/// A watch request that the client stream can execute without waiting.
pub(super) enum PreparedRequest {
    /// Add `watcher` under the watch ID `id`. It gets its events from `feed`.
    Create { id: i64, watcher: ClientWatcher, feed: Arc<WatchFeed>, header: ResponseHeader },
    /// Reject a create request, and keep the stream open.
    Reject { reason: String, header: Option<ResponseHeader> },
    /// Cancel the watcher with this watch ID.
    Cancel(i64),
    /// Respond to a progress request.
    Progress,
    /// The request has no content, and is ignored.
    Empty,
}

/// Makes the upstream calls that `request` needs. An error ends the client's stream.
pub(super) async fn prepare(
    feeds: Arc<FeedTable>,
    caller: Caller,
    request: WatchRequest,
) -> Result<PreparedRequest, Status> {
    match request.request_union {
        Some(RequestUnion::CreateRequest(request)) => {
            prepare_create(&feeds, &caller, request).await
        }
        Some(RequestUnion::CancelRequest(request)) => Ok(PreparedRequest::Cancel(request.watch_id)),
        Some(RequestUnion::ProgressRequest(_)) => Ok(PreparedRequest::Progress),
        None => Ok(PreparedRequest::Empty),
    }
}

/// Checks that the caller may read `range` at `revision`, and returns a header with the cluster's
/// current revision.
pub(super) async fn check_access(
    feeds: &FeedTable,
    caller: &Caller,
    range: &KeyRange,
    revision: i64,
) -> Result<ResponseHeader, Status> {
    let key = range.key.clone();
    let range_end = range.end.clone();
    let request = RangeRequest { key, range_end, revision, ..RangeRequest::default() };
    let mut is_first_failure = true;
    loop {
        match check_read(&*feeds.upstream.kv, caller, request.clone()).await {
            // Retry, because an error would end the stream and all of the client's other watchers.
            Err(status) if status.code() == Code::Unavailable && !caller.requires_leader => {
                if mem::take(&mut is_first_failure) {
                    warn!("error" = status.message(), "a watch request waits for the cluster");
                }
                sleep(RESUME_DELAY).await;
            }
            check_result => return check_result,
        }
    }
}

/// Validates a create request, in the same order as an etcd member, and finds a feed for it.
async fn prepare_create(
    feeds: &Arc<FeedTable>,
    caller: &Caller,
    request: WatchCreateRequest,
) -> Result<PreparedRequest, Status> {
    // An empty key means the lowest possible key.
    let key = if request.key.is_empty() { &[0][..] } else { &request.key[..] };
    let range = KeyRange::new(key, &request.range_end);
    let check_result = check_access(feeds, caller, &range, 0).await;
    if request.start_revision < 0 {
        let reason = status(Reason::Compacted).message().to_owned();
        return Ok(PreparedRequest::Reject { reason, header: check_result.ok() });
    }
    let mut header = match check_result {
        Ok(header) => header,
        Err(status) => return reject_or_fail(status),
    };
    if range.is_empty() {
        let reason = refusal::EMPTY_RANGE.to_owned();
        return Ok(PreparedRequest::Reject { reason, header: Some(header) });
    }
    let cluster_revision = header.revision;
    let start = match request.start_revision {
        0 => WatchStart::After(cluster_revision),
        next_revision if next_revision >= cluster_revision => {
            WatchStart::At { next: next_revision, cluster_revision }
        }
        next_revision => match check_access(feeds, caller, &range, next_revision).await {
            Ok(_) => WatchStart::At { next: next_revision, cluster_revision },
            Err(status) if Reason::of(status.message()) == Reason::Compacted => {
                WatchStart::Compacted(next_revision)
            }
            Err(status) => return reject_or_fail(status),
        },
    };
    let (feed, next_revision) = feeds.find_or_open(caller, &range, start);
    if request.start_revision == 0 {
        header.revision = next_revision - 1;
    }
    // Wait for the upstream watcher before confirming the creation to the client. Otherwise the
    // client could write and compact first, and the upstream watcher would be canceled as
    // compacted.
    feed.wait_until_open().await;
    let watcher = ClientWatcher::new(&request, next_revision);
    Ok(PreparedRequest::Create { id: request.watch_id, watcher, feed, header })
}

/// Rejects only this watcher for an authentication or permission error. Any other error ends the
/// stream.
fn reject_or_fail(status: Status) -> Result<PreparedRequest, Status> {
    match Reason::of(status.message()) {
        Reason::AuthOldRevision
        | Reason::InvalidAuthToken
        | Reason::PermissionDenied
        | Reason::UserEmpty => {
            Ok(PreparedRequest::Reject { reason: refusal::denied(&status), header: None })
        }
        _ => Err(retryable_status(status)),
    }
}
