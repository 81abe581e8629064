//! The part of a client's request that needs the upstream.

use std::mem;
use std::sync::Arc;

use proto::Reason;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{RangeRequest, ResponseHeader, WatchCreateRequest, WatchRequest};
use services::{Caller, Code, Status, refusal, status};
use tokio::time::sleep;
use tracing::warn;

use super::batch::ClientWatcher;
use super::feed::{Feed, Feeds, Start};
use super::feed_task::RESUME_PAUSE;
use crate::keys::KeyRange;
use crate::upstream::{broken, check_read};

/// A request that a stream can execute without waiting.
pub(super) enum Prepared {
    Create { id: i64, watcher: ClientWatcher, feed: Arc<Feed>, header: ResponseHeader },
    Refuse { reason: String, header: Option<ResponseHeader> },
    Cancel(i64),
    Progress,
    Nothing,
}

pub(super) async fn prepare(
    feeds: Arc<Feeds>,
    caller: Caller,
    request: WatchRequest,
) -> Result<Prepared, Status> {
    match request.request_union {
        Some(RequestUnion::CreateRequest(request)) => create(&feeds, &caller, request).await,
        Some(RequestUnion::CancelRequest(request)) => Ok(Prepared::Cancel(request.watch_id)),
        Some(RequestUnion::ProgressRequest(_)) => Ok(Prepared::Progress),
        None => Ok(Prepared::Nothing),
    }
}

/// Checks that the caller may read a range at a revision, and returns the cluster's revision.
pub(super) async fn check(
    feeds: &Feeds,
    caller: &Caller,
    range: &KeyRange,
    revision: i64,
) -> Result<ResponseHeader, Status> {
    let (key, range_end) = (range.key.clone(), range.end.clone());
    let request = RangeRequest { key, range_end, revision, ..RangeRequest::default() };
    let mut is_first = true;
    loop {
        match check_read(&*feeds.upstream.kv, caller, request.clone()).await {
            // An error would end the stream, and with it the client's other watchers.
            Err(status) if status.code() == Code::Unavailable && !caller.requires_leader => {
                if mem::take(&mut is_first) {
                    warn!("error" = status.message(), "a watch request waits for the cluster");
                }
                sleep(RESUME_PAUSE).await;
            }
            checked => return checked,
        }
    }
}

/// Makes the checks in the order of etcd's members.
async fn create(
    feeds: &Arc<Feeds>,
    caller: &Caller,
    request: WatchCreateRequest,
) -> Result<Prepared, Status> {
    // An empty key stands for the lowest one.
    let key = if request.key.is_empty() { &[0][..] } else { &request.key[..] };
    let range = KeyRange::new(key, &request.range_end);
    let checked = check(feeds, caller, &range, 0).await;
    if request.start_revision < 0 {
        let reason = status(Reason::Compacted).message().to_owned();
        return Ok(Prepared::Refuse { reason, header: checked.ok() });
    }
    let mut header = match checked {
        Ok(header) => header,
        Err(status) => return denied(status),
    };
    if range.is_empty() {
        let reason = refusal::EMPTY_RANGE.to_owned();
        return Ok(Prepared::Refuse { reason, header: Some(header) });
    }
    let known = header.revision;
    let start = match request.start_revision {
        0 => Start::After(known),
        next if next >= known => Start::At { next, known },
        next => match check(feeds, caller, &range, next).await {
            Ok(_) => Start::At { next, known },
            Err(status) if Reason::of(status.message()) == Reason::Compacted => {
                Start::Compacted(next)
            }
            Err(status) => return denied(status),
        },
    };
    let (feed, next) = feeds.find(caller, &range, start);
    if request.start_revision == 0 {
        header.revision = next - 1;
    }
    // Otherwise a compaction after the client's next writes could cancel the watcher.
    feed.opened().await;
    let watcher = ClientWatcher::new(&request, next);
    Ok(Prepared::Create { id: request.watch_id, watcher, feed, header })
}

/// An error about the caller refuses one watcher. Any other error ends the stream.
fn denied(status: Status) -> Result<Prepared, Status> {
    match Reason::of(status.message()) {
        Reason::AuthOldRevision
        | Reason::InvalidAuthToken
        | Reason::PermissionDenied
        | Reason::UserEmpty => {
            Ok(Prepared::Refuse { reason: refusal::denied(&status), header: None })
        }
        _ => Err(broken(status)),
    }
}
