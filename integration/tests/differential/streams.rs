//! Watch streams. Assigns responses to requests, and finds out when all expected events have
//! arrived.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::poll_fn;
use integration::PATIENCE;
use prost::Message;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use tokio::runtime::Runtime;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::{Instant, timeout_at};
use tonic::Status;
use tonic::client::Grpc;
use tonic::transport::Channel;

use crate::answer::{Addresses, Answer, Refusal};
use crate::callers::Identity;
use crate::script::{describe, watch_method};
use crate::session::{Plain, path, refusal};

/// The interval between two progress requests. A server does not answer them while a watcher is
/// behind.
const RETRY_INTERVAL: Duration = Duration::from_millis(15);

/// If no response arrives for this time, none is expected any more. etcd processes watchers that
/// are behind every 100 ms.
const SILENCE: Duration = Duration::from_millis(250);

/// The ids of additional watchers that [`WatchStream::let_catch_up`] creates.
const MARKERS: [i64; 2] = [1 << 50, (1 << 50) + 1];

/// The watcher id of a progress notification for the whole stream.
const WHOLE_STREAM: i64 = -1;

/// A watch stream. It stays open until the server restarts.
pub(crate) struct WatchStream {
    requests: UnboundedSender<Bytes>,
    responses: UnboundedReceiver<Result<Bytes, Status>>,
    /// The start revisions of the watchers, by id.
    watchers: BTreeMap<i64, i64>,
    /// Whether a watcher may still be behind.
    behind: bool,
    /// Watchers that the server has canceled, and for which a cancel request was sent too.
    leaving: BTreeSet<i64>,
    /// Responses that no step has received yet.
    received: Vec<Bytes>,
    /// The number of events in these responses, as [`count_events`] counts them.
    received_len: usize,
    /// The revision of the newest progress notification that is not the answer to a step.
    progress: Option<i64>,
    /// The error that ended the stream.
    end: Option<Refusal>,
    addresses: Addresses,
}

impl WatchStream {
    /// Opens a stream. The connection is made when the first request is sent.
    pub(crate) fn open(
        runtime: &Runtime,
        mut grpc: Grpc<Channel>,
        identity: Identity,
        addresses: &Addresses,
    ) -> Self {
        let (requests, mut outgoing) = unbounded_channel();
        let (incoming, responses) = unbounded_channel();
        let end = incoming.clone();
        let forward = async move {
            grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
            let outgoing = identity.sign(poll_fn(move |context| outgoing.poll_recv(context)));
            let opened = grpc.streaming(outgoing, path(&watch_method()), Plain).await?;
            let mut stream = opened.into_inner();
            while let Some(body) = stream.message().await? {
                if incoming.send(Ok(body)).is_err() {
                    break;
                }
            }
            Ok::<(), Status>(())
        };
        runtime.spawn(async move {
            if let Err(error) = forward.await {
                // This fails if the stream has been dropped.
                drop(end.send(Err(error)));
            }
        });
        Self {
            requests,
            responses,
            watchers: BTreeMap::new(),
            behind: false,
            leaving: BTreeSet::new(),
            received: Vec::new(),
            received_len: 0,
            progress: None,
            end: None,
            addresses: addresses.clone(),
        }
    }

    /// Sends a request. Waits for the response if a server at this revision must send one.
    pub(crate) async fn ask(&mut self, request: WatchRequest, revision: i64) -> Answer {
        self.send(request.request_union.clone());
        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => {
                let answer = self.take(|response| response.created, PATIENCE).await;
                if let Some(created) = answer.as_ref().filter(|created| !created.0.canceled) {
                    self.watchers.insert(created.0.watch_id, create.start_revision);
                    self.behind |= create.start_revision != 0;
                }
                self.answered(answer)
            }
            Some(RequestUnion::CancelRequest(cancel)) => {
                let id = cancel.watch_id;
                if self.watchers.remove(&id).is_none() {
                    return Answer::default();
                }
                let answer = self.take(|response| is_end_of(response, id), PATIENCE).await;
                self.answered(answer)
            }
            Some(RequestUnion::ProgressRequest(_)) => {
                let is_due = !self.behind && self.reports_progress(revision);
                let answer = self.take(is_progress, if is_due { PATIENCE } else { SILENCE }).await;
                self.answered(answer)
            }
            None => Answer::default(),
        }
    }

    /// Waits for all events up to a revision, and returns them.
    ///
    /// If the answer of another server is given, this waits until as many events have arrived. If
    /// not, it waits for the answer to a progress request. Watchers that the server has canceled
    /// are also canceled by a request, because the server sends no progress notifications while
    /// they exist.
    pub(crate) async fn settle(&mut self, revision: i64, other: Option<&Answer>) -> Answer {
        if !self.reports_progress(revision) {
            return Answer::default();
        }
        let was_behind = std::mem::take(&mut self.behind);
        if other.is_some() && was_behind {
            self.let_catch_up(revision).await;
        }
        let deadline = Instant::now() + PATIENCE;
        self.progress = None;
        let mut asked = None;
        loop {
            let settled = match other {
                Some(other) => self.received_len >= count_all_events(other),
                // A server sends no progress notifications on a stream without watchers.
                None => {
                    self.watchers.is_empty()
                        || self.progress.is_some_and(|progress| progress >= revision)
                }
            };
            if settled && self.leaving.is_empty() || self.end.is_some() {
                break;
            }
            let now = Instant::now();
            if now >= deadline {
                let message = format!("some events are missing after {PATIENCE:?}");
                self.end.get_or_insert(Refusal { code: -1, message });
                break;
            }
            if other.is_none() && asked.is_none_or(|asked| now >= asked + RETRY_INTERVAL) {
                self.send(Some(RequestUnion::ProgressRequest(WatchProgressRequest::default())));
                asked = Some(now);
            }
            if let Some((response, body)) = self.next(now + RETRY_INTERVAL).await {
                self.keep(&response, body);
            }
        }
        self.drain()
    }

    /// Receives all further responses that arrive within [`SILENCE`].
    pub(crate) async fn rest(&mut self) -> Answer {
        let silent = Instant::now() + SILENCE;
        while let Some((response, body)) = self.next(silent).await {
            self.keep(&response, body);
        }
        self.drain()
    }

    /// Waits until all watchers have caught up, without progress requests.
    ///
    /// A server processes all watchers that are behind together, in rounds. This creates another
    /// watcher that is behind and waits until it has caught up, and then repeats this once. The
    /// second one catches up in a round that has included all earlier watchers.
    async fn let_catch_up(&mut self, revision: i64) {
        for watch_id in MARKERS {
            let create = WatchCreateRequest {
                key: Bytes::from_static(b"\0"),
                range_end: Bytes::from_static(b"\0"),
                start_revision: revision,
                watch_id,
                ..WatchCreateRequest::default()
            };
            self.send(Some(RequestUnion::CreateRequest(create)));
            let caught_up = |response: &WatchResponse| {
                response.watch_id == watch_id && !response.events.is_empty()
            };
            // The revision may contain no events any more. Then this waits until the timeout.
            self.take(caught_up, SILENCE).await;
            self.send(Some(RequestUnion::CancelRequest(WatchCancelRequest { watch_id })));
            self.take(|response| is_end_of(response, watch_id), PATIENCE).await;
        }
        // Removes the responses to the additional watchers.
        let mut len = 0;
        self.received.retain(|body| {
            let response =
                WatchResponse::decode(body.clone()).expect("the server sends valid messages");
            let stays = !MARKERS.contains(&response.watch_id);
            len += if stays { count_events(&response) } else { 0 };
            stays
        });
        self.received_len = len;
    }

    /// Whether the stream has watchers, and none of them starts after this revision.
    fn reports_progress(&self, revision: i64) -> bool {
        self.watchers.values().max().is_some_and(|&start| start <= revision)
    }

    fn send(&self, request_union: Option<RequestUnion>) {
        let request = WatchRequest { request_union };
        // This fails if the stream has ended. The next answer contains the reason.
        drop(self.requests.send(request.encode_to_vec().into()));
    }

    /// The next response, or `None` if none arrives before the deadline.
    async fn next(&mut self, deadline: Instant) -> Option<(WatchResponse, Bytes)> {
        let received = timeout_at(deadline, self.responses.recv()).await.ok()?;
        match received {
            Some(Ok(body)) => {
                let response = WatchResponse::decode(body.clone());
                Some((response.expect("the server sends valid messages"), body))
            }
            Some(Err(status)) => {
                self.end = Some(refusal(&status));
                None
            }
            None => {
                let message = "the stream has ended".to_owned();
                self.end.get_or_insert(Refusal { code: 0, message });
                None
            }
        }
    }

    /// Waits for the first response for which `wanted` returns true. Earlier responses are kept.
    async fn take(
        &mut self,
        wanted: impl Fn(&WatchResponse) -> bool,
        within: Duration,
    ) -> Option<(WatchResponse, Bytes)> {
        let deadline = Instant::now() + within;
        while self.end.is_none() && Instant::now() < deadline {
            match self.next(deadline).await {
                Some((response, body)) if wanted(&response) => return Some((response, body)),
                Some((response, body)) => self.keep(&response, body),
                None => {}
            }
        }
        None
    }

    fn keep(&mut self, response: &WatchResponse, body: Bytes) {
        if is_progress(response) {
            self.progress = response.header.as_ref().map(|header| header.revision);
            return;
        }
        let id = response.watch_id;
        if response.canceled && self.leaving.remove(&id) {
            self.watchers.remove(&id);
        } else if response.canceled && self.watchers.contains_key(&id) {
            self.send(Some(RequestUnion::CancelRequest(WatchCancelRequest { watch_id: id })));
            self.leaving.insert(id);
        }
        self.received_len += count_events(response);
        self.received.push(body);
    }

    fn drain(&mut self) -> Answer {
        let kind = watch_method().output();
        self.received_len = 0;
        let messages = self.received.drain(..).map(|body| describe(kind.clone(), &body)).collect();
        Answer { refusal: self.end.clone(), ..Answer::of_watches(messages, &self.addresses) }
    }

    fn answered(&self, response: Option<(WatchResponse, Bytes)>) -> Answer {
        let kind = watch_method().output();
        let messages = response.map(|(_, body)| describe(kind, &body)).into_iter().collect();
        Answer { refusal: self.end.clone(), ..Answer::of_watches(messages, &self.addresses) }
    }
}

/// The number of events in an answer. It does not depend on how the events are grouped.
fn count_all_events(answer: &Answer) -> usize {
    let responses = answer.messages.iter().map(|message| message.transcode_to());
    responses.map(|response| count_events(&response.expect("it is a watch response"))).sum()
}

/// The number of events in a response. The creation and the end of a watcher count as one event.
fn count_events(response: &WatchResponse) -> usize {
    response.events.len().max(1)
}

fn is_progress(response: &WatchResponse) -> bool {
    response.watch_id == WHOLE_STREAM && !response.created && !response.canceled
}

fn is_end_of(response: &WatchResponse, id: i64) -> bool {
    response.canceled && response.watch_id == id
}
