//! Drives a script's watch streams: matches responses to requests, and detects when all expected
//! events have arrived.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::poll_fn;
use integration::WAIT_MAX;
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

use crate::callers::AuthHeader;
use crate::script::{decode_dynamic, watch_method};
use crate::session::{RawCodec, path, rpc_error};
use crate::step_result::{RpcError, ServerUrls, StepResult};

/// The interval between two progress requests. A server ignores them while a watcher is behind.
const RETRY_INTERVAL: Duration = Duration::from_millis(15);

/// If no response arrives for this long, no more are expected. etcd syncs its unsynced watchers
/// every 100 ms.
const SILENCE: Duration = Duration::from_millis(250);

/// The IDs of the additional watchers that [`WatchStream::wait_for_catch_up`] creates.
const MARKERS: [i64; 2] = [1 << 50, (1 << 50) + 1];

/// The watch ID of a progress notification for the whole stream.
const WHOLE_STREAM: i64 = -1;

/// A watch stream. It stays open until the server restarts.
pub(crate) struct WatchStream {
    requests: UnboundedSender<Bytes>,
    responses: UnboundedReceiver<Result<Bytes, Status>>,
    /// The start revisions of the watchers, by watch ID.
    watchers: BTreeMap<i64, i64>,
    /// Whether a watcher may still be behind.
    may_be_behind: bool,
    /// Watchers that the server has canceled, and for which a cancel request was sent too.
    canceling: BTreeSet<i64>,
    /// Responses that no step has received yet.
    received: Vec<Bytes>,
    /// The number of events in these responses, as [`count_events`] counts them.
    received_events: usize,
    /// The revision of the latest progress notification that is not the result of a step.
    progress: Option<i64>,
    /// The error that ended the stream.
    end: Option<RpcError>,
    addresses: ServerUrls,
}

impl WatchStream {
    /// Opens a stream. The connection is made when the first request is sent.
    pub(crate) fn open(
        runtime: &Runtime,
        mut grpc: Grpc<Channel>,
        auth_header: AuthHeader,
        addresses: &ServerUrls,
    ) -> Self {
        let (requests, mut outgoing) = unbounded_channel();
        let (incoming, responses) = unbounded_channel();
        let end = incoming.clone();
        let forward = async move {
            grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
            let outgoing = auth_header.attach(poll_fn(move |context| outgoing.poll_recv(context)));
            let opened = grpc.streaming(outgoing, path(&watch_method()), RawCodec).await?;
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
            may_be_behind: false,
            canceling: BTreeSet::new(),
            received: Vec::new(),
            received_events: 0,
            progress: None,
            end: None,
            addresses: addresses.clone(),
        }
    }

    /// Sends a request. Waits for the response if a server at this revision must send one.
    pub(crate) async fn request(&mut self, request: WatchRequest, revision: i64) -> StepResult {
        self.send(request.request_union.clone());
        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => {
                let received = self.wait_for(|response| response.created, WAIT_MAX).await;
                if let Some(created) = received.as_ref().filter(|created| !created.0.canceled) {
                    self.watchers.insert(created.0.watch_id, create.start_revision);
                    self.may_be_behind |= create.start_revision != 0;
                }
                self.to_result(received)
            }
            Some(RequestUnion::CancelRequest(cancel)) => {
                let id = cancel.watch_id;
                if self.watchers.remove(&id).is_none() {
                    return StepResult::default();
                }
                let received =
                    self.wait_for(|response| is_cancellation_of(response, id), WAIT_MAX).await;
                self.to_result(received)
            }
            Some(RequestUnion::ProgressRequest(_)) => {
                let is_due = !self.may_be_behind && self.can_report_progress(revision);
                let received =
                    self.wait_for(is_progress, if is_due { WAIT_MAX } else { SILENCE }).await;
                self.to_result(received)
            }
            None => StepResult::default(),
        }
    }

    /// Waits for all events up to a revision, and returns them.
    ///
    /// If `other` has another server's result, this waits until as many events have arrived.
    /// Otherwise, it waits for the response to a progress request. Watchers that the server has
    /// canceled are also canceled by a request, because the server sends no progress notifications
    /// while they exist.
    pub(crate) async fn settle(&mut self, revision: i64, other: Option<&StepResult>) -> StepResult {
        if !self.can_report_progress(revision) {
            return StepResult::default();
        }
        let was_behind = std::mem::take(&mut self.may_be_behind);
        if other.is_some() && was_behind {
            self.wait_for_catch_up(revision).await;
        }
        let deadline = Instant::now() + WAIT_MAX;
        self.progress = None;
        let mut last_request = None;
        loop {
            let settled = match other {
                Some(other) => self.received_events >= count_all_events(other),
                // A server sends no progress notifications on a stream without watchers.
                None => {
                    self.watchers.is_empty()
                        || self.progress.is_some_and(|progress| progress >= revision)
                }
            };
            if settled && self.canceling.is_empty() || self.end.is_some() {
                break;
            }
            let now = Instant::now();
            if now >= deadline {
                let message = format!("some events are missing after {WAIT_MAX:?}");
                self.end.get_or_insert(RpcError { code: -1, message });
                break;
            }
            if other.is_none()
                && last_request.is_none_or(|last_request| now >= last_request + RETRY_INTERVAL)
            {
                self.send(Some(RequestUnion::ProgressRequest(WatchProgressRequest::default())));
                last_request = Some(now);
            }
            if let Some((response, body)) = self.next(now + RETRY_INTERVAL).await {
                self.buffer(&response, body);
            }
        }
        self.drain()
    }

    /// Receives all further responses that arrive within [`SILENCE`].
    pub(crate) async fn receive_remaining(&mut self) -> StepResult {
        let silent = Instant::now() + SILENCE;
        while let Some((response, body)) = self.next(silent).await {
            self.buffer(&response, body);
        }
        self.drain()
    }

    /// Waits until all watchers have caught up, without progress requests.
    ///
    /// A server syncs all unsynced watchers together, in rounds. So this creates a marker watcher
    /// that is behind and waits until it has caught up, and then does the same again. The second
    /// marker catches up in a round that has included all earlier watchers.
    async fn wait_for_catch_up(&mut self, revision: i64) {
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
            // The revision may no longer have any events. Then this waits until the timeout.
            self.wait_for(caught_up, SILENCE).await;
            self.send(Some(RequestUnion::CancelRequest(WatchCancelRequest { watch_id })));
            self.wait_for(|response| is_cancellation_of(response, watch_id), WAIT_MAX).await;
        }
        // Remove the responses to the marker watchers.
        let mut len = 0;
        self.received.retain(|body| {
            let response =
                WatchResponse::decode(body.clone()).expect("the server sends valid messages");
            let stays = !MARKERS.contains(&response.watch_id);
            len += if stays { count_events(&response) } else { 0 };
            stays
        });
        self.received_events = len;
    }

    /// Returns whether the stream has watchers, and none of them starts after this revision.
    fn can_report_progress(&self, revision: i64) -> bool {
        self.watchers.values().max().is_some_and(|&start| start <= revision)
    }

    fn send(&self, request_union: Option<RequestUnion>) {
        let request = WatchRequest { request_union };
        // This fails if the stream has ended. The next result contains the reason.
        drop(self.requests.send(request.encode_to_vec().into()));
    }

    /// Returns the next response, or `None` if none arrives before the deadline.
    async fn next(&mut self, deadline: Instant) -> Option<(WatchResponse, Bytes)> {
        let received = timeout_at(deadline, self.responses.recv()).await.ok()?;
        match received {
            Some(Ok(body)) => {
                let response = WatchResponse::decode(body.clone());
                Some((response.expect("the server sends valid messages"), body))
            }
            Some(Err(status)) => {
                self.end = Some(rpc_error(&status));
                None
            }
            None => {
                let message = "the stream has ended".to_owned();
                self.end.get_or_insert(RpcError { code: 0, message });
                None
            }
        }
    }

    /// Waits for the first response for which `is_match` returns true, and buffers earlier ones.
    async fn wait_for(
        &mut self,
        is_match: impl Fn(&WatchResponse) -> bool,
        within: Duration,
    ) -> Option<(WatchResponse, Bytes)> {
        let deadline = Instant::now() + within;
        while self.end.is_none() && Instant::now() < deadline {
            match self.next(deadline).await {
                Some((response, body)) if is_match(&response) => return Some((response, body)),
                Some((response, body)) => self.buffer(&response, body),
                None => {}
            }
        }
        None
    }

    fn buffer(&mut self, response: &WatchResponse, body: Bytes) {
        if is_progress(response) {
            self.progress = response.header.as_ref().map(|header| header.revision);
            return;
        }
        let id = response.watch_id;
        if response.canceled && self.canceling.remove(&id) {
            self.watchers.remove(&id);
        } else if response.canceled && self.watchers.contains_key(&id) {
            self.send(Some(RequestUnion::CancelRequest(WatchCancelRequest { watch_id: id })));
            self.canceling.insert(id);
        }
        self.received_events += count_events(response);
        self.received.push(body);
    }

    fn drain(&mut self) -> StepResult {
        let kind = watch_method().output();
        self.received_events = 0;
        let messages =
            self.received.drain(..).map(|body| decode_dynamic(kind.clone(), &body)).collect();
        StepResult {
            error: self.end.clone(),
            ..StepResult::from_watch_stream(messages, &self.addresses)
        }
    }

    fn to_result(&self, response: Option<(WatchResponse, Bytes)>) -> StepResult {
        let kind = watch_method().output();
        let messages = response.map(|(_, body)| decode_dynamic(kind, &body)).into_iter().collect();
        StepResult {
            error: self.end.clone(),
            ..StepResult::from_watch_stream(messages, &self.addresses)
        }
    }
}

/// Counts the events in a result, regardless of how they are grouped into responses.
fn count_all_events(result: &StepResult) -> usize {
    let responses = result.messages.iter().map(|message| message.transcode_to());
    responses.map(|response| count_events(&response.expect("it is a watch response"))).sum()
}

/// Counts the events in a response. A watcher's creation or cancellation counts as one event.
fn count_events(response: &WatchResponse) -> usize {
    response.events.len().max(1)
}

fn is_progress(response: &WatchResponse) -> bool {
    response.watch_id == WHOLE_STREAM && !response.created && !response.canceled
}

fn is_cancellation_of(response: &WatchResponse, id: i64) -> bool {
    response.canceled && response.watch_id == id
}
