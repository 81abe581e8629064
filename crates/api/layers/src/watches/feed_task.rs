//! The background task of a feed, which is an upstream watcher that several clients share. The task
//! keeps that watcher open, and copies its events into the ring buffer that the client streams
//! read.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use proto::Reason;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    RangeRequest, ResponseHeader, WatchCreateRequest, WatchProgressRequest, WatchRequest,
    WatchResponse,
};
use services::refusal::NO_WATCHER;
use services::{Caller, Code, Messages, Services, Status};
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::debug;

use super::batch::EventBatch;
use super::ring::{EventRing, FeedEnd};
use crate::upstream::{check_read, retryable_status, stream_ended};

/// How often a progress request is retried. etcd ignores the request while a watcher is catching
/// up, and syncs such watchers at this interval.
const PROGRESS_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The delay before a feed reconnects. It equals the Go client's maximum watch backoff.
pub(super) const RESUME_DELAY: Duration = Duration::from_millis(100);

/// Copies an upstream watcher's events into a ring. It never waits for a client.
pub(super) struct FeedTask {
    pub(super) ring: Arc<Mutex<EventRing>>,
    /// Notified when a client stream needs a progress request to be sent to the upstream.
    pub(super) progress_requested: Arc<Notify>,
    /// Dropped when the upstream watcher has been created for the first time, which wakes the
    /// clients that wait for it. So `None` means that any further attempt is a reconnect.
    pub(super) opened: Option<watch::Sender<()>>,
    /// The last revision that the ring has. Events at or before it are discarded.
    pub(super) last_revision: i64,
    /// Whether the upstream's responses to progress requests can overtake events, as in etcd before
    /// 3.5.8.
    pub(super) progress_can_overtake: bool,
}

/// An open upstream watch stream: a sender that triggers progress requests, and the responses.
type UpstreamWatcher = (mpsc::Sender<()>, Messages<WatchResponse>);

/// The reason why an upstream watcher ended.
enum FeedInterruption {
    /// The member or the connection was lost, so the watcher can resume.
    Unavailable(Status),
    /// The watcher cannot resume, so the feed ends.
    Fatal(FeedEnd),
}

impl From<FeedEnd> for FeedInterruption {
    fn from(end: FeedEnd) -> Self {
        Self::Fatal(end)
    }
}

impl FeedTask {
    /// Runs the watcher, and resumes it whenever its stream is lost. If the clients had to resume
    /// instead, they would start from their last events, whose revisions may be compacted.
    pub(super) async fn run(
        mut self,
        upstream: Services,
        mut caller: Caller,
        mut create: WatchCreateRequest,
    ) {
        // Ask the upstream to report the watcher's position after each compaction, so that a
        // watcher of an idle range has a recent revision to resume from.
        caller.wants_resume_points = true;
        let end = loop {
            let (end, may_resume) = match self.open(&upstream, &caller, create.clone()).await {
                Ok(stream) => {
                    self.opened = None;
                    let Err(end) = self.receive_loop(stream).await;
                    (end, true)
                }
                Err(end) => (end, self.opened.is_none()),
            };
            match end {
                FeedInterruption::Unavailable(status) if may_resume => {
                    debug!("error" = status.message(), "resuming an upstream watcher");
                    sleep(RESUME_DELAY).await;
                }
                FeedInterruption::Unavailable(status) => break FeedEnd::Failed(status),
                FeedInterruption::Fatal(end) => break end,
            }
            self.last_revision = self.last_revision.max(self.ring.lock().confirmed_revision);
            create.start_revision = 0;
        };
        self.ring.lock().close(end);
    }

    /// Opens an upstream watch stream, and creates a watcher that misses no event after
    /// `last_revision`.
    async fn open(
        &mut self,
        upstream: &Services,
        caller: &Caller,
        mut create: WatchCreateRequest,
    ) -> Result<UpstreamWatcher, FeedInterruption> {
        // A client that requires a leader wants to fail fast if no member is reachable.
        let connect_error = |status| match caller.requires_leader {
            true => FeedEnd::Failed(retryable_status(status)).into(),
            false => classify_error(status),
        };
        // The first attempt may watch from "now". If that would skip revisions, a second and final
        // attempt sets an explicit start revision.
        loop {
            let (progress_sender, requests) = request_stream(create.clone());
            let mut responses =
                upstream.watch.watch(caller, requests).await.map_err(connect_error)?;
            let header = self.wait_for_creation(&mut responses).await?;
            if self.opened.is_none() && !self.ring.lock().can_resume_from(header) {
                // The member may just be lagging. A linearizable read tells that apart from a
                // restored or replaced cluster.
                let key = create.key.clone();
                let range_end = create.range_end.clone();
                let range = RangeRequest { key, range_end, ..RangeRequest::default() };
                let current_header =
                    check_read(&*upstream.kv, caller, range).await.map_err(classify_error)?;
                if !self.ring.lock().can_resume_from(current_header) {
                    let status = Status::unavailable("the cluster was restored or replaced");
                    return Err(FeedEnd::Failed(status).into());
                }
            }
            if create.start_revision != 0 || header.revision <= self.last_revision {
                self.ring.lock().record_created(header);
                return Ok((progress_sender, responses));
            }
            create.start_revision = self.last_revision + 1;
        }
    }

    async fn receive_loop(
        &mut self,
        (progress_sender, mut responses): UpstreamWatcher,
    ) -> Result<Infallible, FeedInterruption> {
        let mut retry_at = Instant::now();
        loop {
            let needs_progress = self.ring.lock().needs_progress();
            let response = tokio::select! {
                response = responses.next() => Some(response),
                () = self.progress_requested.notified() => None,
                () = sleep_until(retry_at), if needs_progress => None,
            };
            if let Some(response) = response {
                let response = Self::check_response(response)?;
                self.receive(response)?;
                // Let the client streams run before a burst of events fills the ring.
                yield_now().await;
            } else {
                // If the channel is full, a request is about to be sent. If it is closed, the
                // response stream reports why.
                progress_sender.try_send(()).ok();
                retry_at = Instant::now() + PROGRESS_RETRY_INTERVAL;
            }
        }
    }

    /// Waits until the upstream has created the watcher, and returns the header of that response.
    async fn wait_for_creation(
        &mut self,
        responses: &mut Messages<WatchResponse>,
    ) -> Result<ResponseHeader, FeedInterruption> {
        let first = responses.next().await;
        let mut response = Self::check_response(first)?;
        self.progress_can_overtake = !response.created;
        if self.progress_can_overtake {
            let second = responses.next().await;
            response = Self::check_response(second)?;
        }
        if !response.created {
            return Err(classify_error(Status::internal("a watcher was not created")));
        }
        Ok(response.header.unwrap_or_default())
    }

    /// Returns the response, or an error if it ends the upstream watcher.
    fn check_response(
        response: Option<Result<WatchResponse, Status>>,
    ) -> Result<WatchResponse, FeedInterruption> {
        let response = response.unwrap_or_else(|| Err(stream_ended())).map_err(classify_error)?;
        if response.compact_revision > 0 {
            return Err(FeedEnd::Compacted(response.compact_revision).into());
        }
        if response.canceled {
            let message = format!("the cluster has canceled a watcher: {}", response.cancel_reason);
            return Err(FeedEnd::Failed(Status::unavailable(message)).into());
        }
        Ok(response)
    }

    fn receive(&mut self, response: WatchResponse) -> Result<(), FeedEnd> {
        let header = response.header.unwrap_or_default();
        let mut events = response.events;
        let is_progress = events.is_empty();
        // A lagging member starts with events that the ring does not need.
        events.retain(|event| {
            event.kv.as_ref().is_some_and(|kv| kv.mod_revision > self.last_revision)
        });
        let batch = EventBatch::new(header, events);
        let mut ring = self.ring.lock();
        ring.update_header(header);
        match batch {
            Some(batch) => {
                self.last_revision = batch.last_revision;
                ring.publish(batch)?;
            }
            None if !is_progress => {}
            None if response.watch_id == NO_WATCHER => {
                ring.record_progress_response(header.revision);
                if !self.progress_can_overtake {
                    ring.confirm(header.revision);
                }
            }
            None => ring.record_progress_notify(header.revision),
        }
        Ok(())
    }
}

/// Decides whether the watcher can resume after an upstream error. It can after `Unavailable`,
/// unless the error is "no leader".
fn classify_error(status: Status) -> FeedInterruption {
    let has_no_leader = status.message() == services::status(Reason::NoLeader).message();
    if status.code() == Code::Unavailable && !has_no_leader {
        FeedInterruption::Unavailable(status)
    } else if status.code() == Code::PermissionDenied {
        FeedEnd::Denied(status).into()
    } else {
        FeedEnd::Failed(retryable_status(status)).into()
    }
}

/// Builds a feed's request stream. It starts with a progress request as a probe: only etcd before
/// 3.5.8, whose progress responses can overtake events, responds to one while the stream has no
/// watchers. The stream then creates the watcher, and sends a progress request for each message on
/// the returned channel.
fn request_stream(create: WatchCreateRequest) -> (mpsc::Sender<()>, Messages<WatchRequest>) {
    let (progress_sender, mut progress_requested) = mpsc::channel(1);
    let progress = || RequestUnion::ProgressRequest(WatchProgressRequest {});
    let progress_requests = stream::poll_fn(move |context| progress_requested.poll_recv(context))
        .map(move |()| progress());
    let requests =
        stream::iter([progress(), RequestUnion::CreateRequest(create)]).chain(progress_requests);
    (
        progress_sender,
        requests.map(|request| Ok(WatchRequest { request_union: Some(request) })).boxed(),
    )
}
