//! One client's watch stream: executes its create, cancel and progress requests, and yields its
//! responses.
//!
//! The stream alternates between executing requests and running a delivery round
//! (`subscriptions.rs`).
//!
//! To respond to a progress request, the stream reads the cluster's revision, and sets a *barrier*
//! there: newer events are held back until all of its watchers have reached that revision.

use std::mem;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::pending;
use futures_util::{FutureExt, Stream, StreamExt, TryStreamExt};
use proto::etcdserverpb::{ResponseHeader, WatchRequest};
use proto::spliced::WatchResponse;
use services::refusal::{DUPLICATE_ID, NO_WATCHER};
use services::{Caller, Messages, Status, WatchChunk};
use tokio::time::{Sleep, sleep};
use tracing::debug;

use super::batch::empty_response;
use super::feed::FeedTable;
use super::request::{PreparedRequest, check_access, prepare};
use super::subscriptions::{RESPONSES_MAX, StreamSubscriptions};
use crate::upstream::{retryable_status, stream_ended};

/// The maximum number of requests that are prepared concurrently, and executed between two rounds.
/// A reconnecting client recreates all its watchers at once; flow control holds back the excess.
const REQUESTS_MAX: usize = 128;

/// The stream yields to other tasks after this many steps without a response. Each step can visit
/// all watchers.
const STEPS_MAX: usize = 16;

/// How long a barrier holds back newer events while it waits for a lagging watcher. After a
/// timeout, events flow for the same duration before the next attempt. This is long enough for a
/// feed to retry its upstream progress request several times.
const BARRIER_TIMEOUT: Duration = Duration::from_millis(500);

/// How long a stream that requires a leader may have no watchers before it opens an upstream stream
/// just to detect leader loss. The delay usually avoids that stream, because most clients create a
/// watcher immediately. Members take longer than this to report a lost leader anyway.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);

/// The response stream of one client's `Watch` call.
pub(super) struct ClientWatchStream {
    /// `None` once the client has closed its sending side, which does not end the stream.
    requests: Option<Messages<PreparedRequest>>,
    subscriptions: StreamSubscriptions,
    progress: ProgressState,
    /// The number of progress requests that `progress` is serving.
    active_progress_requests: usize,
    /// The number of progress requests that arrived after `progress` became active. They are served
    /// next.
    queued_progress_requests: usize,
    /// Detects leader loss while the stream has no feed that would report it.
    leader_loss: Option<BoxFuture<'static, Status>>,
    /// The error to return after the queued responses.
    error: Option<Status>,
    has_ended: bool,
}

/// The steps of responding to a progress request.
enum ProgressState {
    Idle,
    /// Reading the cluster's current revision.
    ReadingRevision(BoxFuture<'static, Result<ResponseHeader, Status>>),
    /// Holding back newer events until all watchers have reached that revision.
    AtBarrier(Pin<Box<Sleep>>),
    /// The barrier timed out, and events flow again until the next attempt.
    BackingOff(Pin<Box<Sleep>>),
}

impl ClientWatchStream {
    pub(super) fn new(
        feeds: Arc<FeedTable>,
        caller: Caller,
        requests: Messages<WatchRequest>,
    ) -> Self {
        let subscriptions = StreamSubscriptions::new(Arc::clone(&feeds), caller.clone());
        // Box the future, because otherwise every stream's queue would reserve space for one.
        let prepared = requests
            .map_ok(move |request| Box::pin(prepare(Arc::clone(&feeds), caller.clone(), request)));
        Self {
            requests: Some(prepared.try_buffered(REQUESTS_MAX).boxed()),
            subscriptions,
            progress: ProgressState::Idle,
            active_progress_requests: 0,
            queued_progress_requests: 0,
            leader_loss: None,
            error: None,
            has_ended: false,
        }
    }

    /// Does a bounded amount of work, and returns whether more may be ready. If it returns `false`,
    /// the task is woken when there is more.
    fn step(&mut self, context: &mut Context<'_>) -> Result<bool, Status> {
        let mut is_busy = true;
        if !self.subscriptions.is_in_round() {
            is_busy = self.execute_requests(context)?;
            self.check_leader(context)?;
            is_busy |= self.poll_progress(context)?;
            is_busy |= self.subscriptions.begin_round(context.waker());
        }
        self.subscriptions.continue_round()?;
        Ok(is_busy)
    }

    fn execute_requests(&mut self, context: &mut Context<'_>) -> Result<bool, Status> {
        for _ in 0..REQUESTS_MAX {
            let Some(requests) = &mut self.requests else { return Ok(false) };
            match requests.poll_next_unpin(context) {
                Poll::Ready(Some(request)) => self.execute(request?),
                Poll::Ready(None) => self.requests = None,
                Poll::Pending => return Ok(false),
            }
        }
        Ok(true)
    }

    fn execute(&mut self, request: PreparedRequest) {
        let subscriptions = &mut self.subscriptions;
        let response = match request {
            PreparedRequest::Create { id, watcher, feed, header } => {
                subscriptions.advance_header(header);
                match subscriptions.add(id, watcher, &feed) {
                    Some(id) => WatchResponse { created: true, ..empty_response(id, header) },
                    None => rejection(DUPLICATE_ID.to_owned(), header),
                }
            }
            PreparedRequest::Reject { reason, header } => {
                rejection(reason, header.unwrap_or(subscriptions.header))
            }
            PreparedRequest::Cancel(id) => {
                if !subscriptions.remove(id) {
                    return;
                }
                WatchResponse { canceled: true, ..empty_response(id, subscriptions.header) }
            }
            PreparedRequest::Progress => {
                // Excess requests are dropped. etcd also drops progress responses when its queue is
                // full.
                self.queued_progress_requests =
                    RESPONSES_MAX.min(self.queued_progress_requests + 1);
                return;
            }
            PreparedRequest::Empty => return,
        };
        subscriptions.responses.push_back(response);
    }

    /// Fails if the caller requires a leader and the upstream has lost it. This check runs only
    /// while the stream has no watchers, because otherwise their feeds report the loss.
    fn check_leader(&mut self, context: &mut Context<'_>) -> Result<(), Status> {
        let StreamSubscriptions { feeds, caller, .. } = &self.subscriptions;
        if !caller.requires_leader || !self.subscriptions.is_empty() {
            self.leader_loss = None;
            return Ok(());
        }
        let start_waiting = || wait_for_leader_loss(Arc::clone(feeds), caller.clone()).boxed();
        match self.leader_loss.get_or_insert_with(start_waiting).poll_unpin(context) {
            Poll::Ready(status) => Err(status),
            Poll::Pending => Ok(()),
        }
    }

    /// Advances the progress request state machine by one step, and returns whether it advanced.
    fn poll_progress(&mut self, context: &mut Context<'_>) -> Result<bool, Status> {
        let subscriptions = &mut self.subscriptions;
        self.progress = match &mut self.progress {
            ProgressState::Idle if self.queued_progress_requests == 0 => return Ok(false),
            ProgressState::Idle => {
                self.active_progress_requests = mem::take(&mut self.queued_progress_requests);
                let Some(range) = subscriptions.any_range() else { return Ok(false) };
                let feeds = Arc::clone(&subscriptions.feeds);
                let caller = subscriptions.caller.clone();
                ProgressState::ReadingRevision(
                    async move { check_access(&feeds, &caller, &range, 0).await }.boxed(),
                )
            }
            ProgressState::ReadingRevision(read) => {
                let Poll::Ready(header) = read.poll_unpin(context) else { return Ok(false) };
                match header {
                    Ok(header) => subscriptions.advance_header(header),
                    // Respond anyway, as a member does even without a leader or a valid token.
                    Err(status) => {
                        debug!("error" = status.message(), "reporting the last known progress");
                        subscriptions.advance_header_from_feeds();
                    }
                }
                ProgressState::AtBarrier(Box::pin(sleep(BARRIER_TIMEOUT)))
            }
            ProgressState::AtBarrier(timer) => {
                if subscriptions.hold_at_barrier() {
                    // As in etcd, send no response while any watcher has a future start revision.
                    let count = if subscriptions.have_all_started() {
                        self.active_progress_requests
                    } else {
                        0
                    };
                    let response = empty_response(NO_WATCHER, subscriptions.header);
                    subscriptions.responses.extend(std::iter::repeat_n(response, count));
                    subscriptions.release_barrier();
                    ProgressState::Idle
                } else if timer.poll_unpin(context).is_ready() {
                    subscriptions.release_barrier();
                    ProgressState::BackingOff(Box::pin(sleep(BARRIER_TIMEOUT)))
                } else {
                    return Ok(false);
                }
            }
            ProgressState::BackingOff(timer) => {
                if timer.poll_unpin(context).is_pending() {
                    return Ok(false);
                }
                ProgressState::AtBarrier(Box::pin(sleep(BARRIER_TIMEOUT)))
            }
        };
        Ok(true)
    }
}

impl Stream for ClientWatchStream {
    type Item = Result<WatchChunk, Status>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        for _ in 0..STEPS_MAX {
            if let Some(response) = this.subscriptions.responses.pop_front() {
                return Poll::Ready(Some(Ok(response.into())));
            }
            if this.has_ended {
                return Poll::Ready(this.error.take().map(Err));
            }
            match this.step(context) {
                Ok(false) if this.subscriptions.responses.is_empty() => return Poll::Pending,
                Ok(_) => {}
                Err(status) => {
                    this.subscriptions.queue_resume_points();
                    this.error = Some(status);
                    this.has_ended = true;
                }
            }
        }
        context.waker().wake_by_ref();
        Poll::Pending
    }
}

/// Opens an upstream stream without watchers, and returns the error that ends it.
async fn wait_for_leader_loss(feeds: Arc<FeedTable>, caller: Caller) -> Status {
    sleep(IDLE_TIMEOUT).await;
    let requests: Messages<WatchRequest> = Box::pin(pending());
    let opened = feeds.upstream.watch.watch(&caller, requests).await;
    let error = match opened {
        Ok(mut responses) => responses.next().await.and_then(Result::err),
        Err(status) => Some(status),
    };
    error.map_or_else(stream_ended, retryable_status)
}

fn rejection(cancel_reason: String, header: ResponseHeader) -> WatchResponse {
    WatchResponse {
        created: true,
        canceled: true,
        cancel_reason,
        ..empty_response(NO_WATCHER, header)
    }
}
