//! The task that keeps one upstream watcher open, and reads its events.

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
use crate::upstream::{broken, check_read, ended};

/// etcd ignores a progress request while a watcher catches up, which it does at this interval.
const PROGRESS_RETRY: Duration = Duration::from_millis(100);

/// The pause before a feed resumes. It is the longest pause of Go's client.
pub(super) const RESUME_PAUSE: Duration = Duration::from_millis(100);

/// Reads an upstream watcher into a ring. It never waits for a client.
pub(super) struct FeedTask {
    pub(super) ring: Arc<Mutex<EventRing>>,
    pub(super) asked: Arc<Notify>,
    pub(super) opened: Option<watch::Sender<()>>,
    /// The ring needs no event up to this revision.
    pub(super) newest: i64,
    /// Whether the upstream's answers to progress requests can overtake events.
    pub(super) answers_overtake: bool,
}

/// The sender of a stream's progress requests, and its responses.
type UpstreamWatcher = (mpsc::Sender<()>, Messages<WatchResponse>);

/// Why an upstream watcher has ended.
enum Interruption {
    /// Its member or its connection is gone, so it can resume.
    Unavailable(Status),
    Final(FeedEnd),
}

impl From<FeedEnd> for Interruption {
    fn from(end: FeedEnd) -> Self {
        Self::Final(end)
    }
}

impl FeedTask {
    /// Resumes the watcher after each lost stream. If the clients had to do that, they would resume
    /// at their last events, which may be compacted.
    pub(super) async fn run(
        mut self,
        upstream: Services,
        mut caller: Caller,
        mut create: WatchCreateRequest,
    ) {
        caller.wants_resume_points = true;
        let end = loop {
            let (end, may_resume) = match self.open(&upstream, &caller, create.clone()).await {
                Ok(stream) => {
                    self.opened = None;
                    let Err(end) = self.follow(stream).await;
                    (end, true)
                }
                Err(end) => (end, self.opened.is_none()),
            };
            match end {
                Interruption::Unavailable(status) if may_resume => {
                    debug!("error" = status.message(), "resuming an upstream watcher");
                    sleep(RESUME_PAUSE).await;
                }
                Interruption::Unavailable(status) => break FeedEnd::Broken(status),
                Interruption::Final(end) => break end,
            }
            self.newest = self.newest.max(self.ring.lock().confirmed);
            create.start_revision = 0;
        };
        self.ring.lock().close(end);
    }

    async fn open(
        &mut self,
        upstream: &Services,
        caller: &Caller,
        mut create: WatchCreateRequest,
    ) -> Result<UpstreamWatcher, Interruption> {
        // A client that requires a leader wants to know if no member can be reached.
        let unreached = |status| match caller.requires_leader {
            true => FeedEnd::Broken(broken(status)).into(),
            false => failed(status),
        };
        // A second attempt names its revision, and is the last one.
        loop {
            let (ask, requests) = requests(create.clone());
            let mut responses = upstream.watch.watch(caller, requests).await.map_err(unreached)?;
            let header = self.created(&mut responses).await?;
            if self.opened.is_none() && !self.ring.lock().continues_at(header) {
                // The member may only be behind, which a linearizable read shows.
                let (key, range_end) = (create.key.clone(), create.range_end.clone());
                let range = RangeRequest { key, range_end, ..RangeRequest::default() };
                let newest = check_read(&*upstream.kv, caller, range).await.map_err(failed)?;
                if !self.ring.lock().continues_at(newest) {
                    let status = Status::unavailable("the cluster was restored or replaced");
                    return Err(FeedEnd::Broken(status).into());
                }
            }
            if create.start_revision != 0 || header.revision <= self.newest {
                self.ring.lock().open(header);
                return Ok((ask, responses));
            }
            create.start_revision = self.newest + 1;
        }
    }

    async fn follow(
        &mut self,
        (ask, mut responses): UpstreamWatcher,
    ) -> Result<Infallible, Interruption> {
        let mut retry = Instant::now();
        loop {
            let lacks_progress = self.ring.lock().lacks_progress();
            let response = tokio::select! {
                response = responses.next() => Some(response),
                () = self.asked.notified() => None,
                () = sleep_until(retry), if lacks_progress => None,
            };
            if let Some(response) = response {
                let response = Self::checked(response)?;
                self.receive(response)?;
                // The streams must get a turn before a burst fills the ring.
                yield_now().await;
            } else {
                // If the channel is full, a request is about to be sent. If it is closed, the
                // responses report the reason.
                ask.try_send(()).ok();
                retry = Instant::now() + PROGRESS_RETRY;
            }
        }
    }

    /// Waits until the upstream has created the watcher, and returns the header of that response.
    async fn created(
        &mut self,
        responses: &mut Messages<WatchResponse>,
    ) -> Result<ResponseHeader, Interruption> {
        let first = responses.next().await;
        let mut response = Self::checked(first)?;
        self.answers_overtake = !response.created;
        if self.answers_overtake {
            let second = responses.next().await;
            response = Self::checked(second)?;
        }
        if !response.created {
            return Err(failed(Status::internal("a watcher was not created")));
        }
        Ok(response.header.unwrap_or_default())
    }

    /// The response, unless it ends the feed.
    fn checked(
        response: Option<Result<WatchResponse, Status>>,
    ) -> Result<WatchResponse, Interruption> {
        let response = response.unwrap_or_else(|| Err(ended())).map_err(failed)?;
        if response.compact_revision > 0 {
            return Err(FeedEnd::Compacted(response.compact_revision).into());
        }
        if response.canceled {
            let message = format!("the cluster has canceled a watcher: {}", response.cancel_reason);
            return Err(FeedEnd::Broken(Status::unavailable(message)).into());
        }
        Ok(response)
    }

    fn receive(&mut self, response: WatchResponse) -> Result<(), FeedEnd> {
        let (header, mut events) = (response.header.unwrap_or_default(), response.events);
        let is_progress = events.is_empty();
        // A member that is behind begins with earlier events.
        events.retain(|event| event.kv.as_ref().is_some_and(|kv| kv.mod_revision > self.newest));
        let batch = EventBatch::new(header, events);
        let mut ring = self.ring.lock();
        ring.describe(header);
        match batch {
            Some(batch) => {
                self.newest = batch.last;
                ring.publish(batch)?;
            }
            None if !is_progress => {}
            None if response.watch_id == NO_WATCHER => {
                ring.advance(header.revision);
                if !self.answers_overtake {
                    ring.confirm(header.revision);
                }
            }
            None => ring.report(header.revision),
        }
        Ok(())
    }
}

fn failed(status: Status) -> Interruption {
    let has_no_leader = status.message() == services::status(Reason::NoLeader).message();
    if status.code() == Code::Unavailable && !has_no_leader {
        Interruption::Unavailable(status)
    } else {
        FeedEnd::Broken(broken(status)).into()
    }
}

/// The requests of a feed: a progress request that only an upstream whose answers overtake events
/// answers, the request that creates the watcher, and a progress request for each message.
fn requests(create: WatchCreateRequest) -> (mpsc::Sender<()>, Messages<WatchRequest>) {
    let (ask, mut asked) = mpsc::channel(1);
    let progress = || RequestUnion::ProgressRequest(WatchProgressRequest {});
    let later = stream::poll_fn(move |context| asked.poll_recv(context)).map(move |()| progress());
    let all = stream::iter([progress(), RequestUnion::CreateRequest(create)]).chain(later);
    (ask, all.map(|request| Ok(WatchRequest { request_union: Some(request) })).boxed())
}
