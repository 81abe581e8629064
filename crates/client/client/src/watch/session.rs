//! A watch session: the background task that multiplexes a client's watchers over one watch stream.
//!
//! The session reopens the stream if it breaks, or if its member becomes unresponsive. It then
//! recreates each watch, starting after the last revision that the watcher has received. etcdd
//! members also send [resume points](proto::RESUME_POINT), unsolicited progress notifications that
//! advance this start revision.
//!
//! A watcher that reads too slowly is *parked*: its watch is canceled at the member, and recreated
//! once the watcher has caught up.
//!
//! Members respond to requests in order, so a create response belongs to the oldest pending create
//! request. The watch ID cannot be used to match them, because a rejected watch has none.

use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::stream;
use proto::Reason;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use services::Messages;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{self, Instant};
use tonic::Code;

use super::UNREAD_RESPONSES_MAX;
use crate::call::RetryBackoff;
use crate::error::Error;
use crate::incoming::ResponseStream;
use crate::liveness::abandoned_status;
use crate::pool::{FailoverSignal, Pool};
use crate::tokens::{ClientToken, TOKEN_REFRESHES_MAX, TokenCache};

/// The watch ID in responses that apply to no watch, or to all of them.
const NO_WATCH: i64 = -1;

/// A message to the session task.
#[derive(Debug)]
pub(super) enum WatchCommand {
    /// Creates a watch.
    Create(WatchRegistration),
    /// The parked watcher with this ID has read half of its unread responses.
    CaughtUp(u64),
    /// The watcher with this ID was dropped.
    Cancel(u64),
    /// Requests a progress notification from the member.
    RequestProgress,
}

/// A new watch, and the channels to its `Watcher`.
#[derive(Debug)]
pub(super) struct WatchRegistration {
    pub(super) id: u64,
    pub(super) request: WatchCreateRequest,
    pub(super) responses: mpsc::Sender<Result<WatchResponse, Error>>,
    /// Receives the revision at which the member created the watch, or the error.
    pub(super) created: oneshot::Sender<Result<i64, Error>>,
}

/// Returns a new client-side watcher ID. It is unrelated to the watch ID that a member assigns.
pub(super) fn next_watcher_id() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

/// Spawns a session task. The task exits when all its command senders are dropped.
pub(super) fn spawn(
    pool: &Arc<Pool>,
    tokens: &Arc<TokenCache>,
    require_leader: bool,
) -> mpsc::UnboundedSender<WatchCommand> {
    let (sender, receiver) = mpsc::unbounded_channel();
    // The session holds only a weak sender, because a strong one would keep it running forever.
    let commands = sender.downgrade();
    let pool = Arc::clone(pool);
    let tokens = Arc::clone(tokens);
    tokio::spawn(WatchMultiplexer::new(pool, tokens, require_leader, commands).run(receiver));
    sender
}

/// The state of the session task.
struct WatchMultiplexer {
    pool: Arc<Pool>,
    tokens: Arc<TokenCache>,
    require_leader: bool,
    /// Cloned for the tasks that report a watcher as caught up.
    commands: mpsc::WeakUnboundedSender<WatchCommand>,
    watches: BTreeMap<u64, WatchEntry>,
    stream: Option<SharedWatchStream>,
    /// Whether a progress request is waiting to be sent. It is deferred until the member has
    /// created all watches on the stream, because a watch that is created later would miss the
    /// notification.
    progress_pending: bool,
    backoff: RetryBackoff,
    /// The earliest time to open the next stream.
    reopen_at: Instant,
}

/// The state of one watcher.
struct WatchEntry {
    /// The request that recreates the watch. Its `start_revision` is the first revision that the
    /// watcher has not received. For a watch that starts with the next change, it is 0 until a
    /// member has created the watch.
    request: WatchCreateRequest,
    responses: mpsc::Sender<Result<WatchResponse, Error>>,
    /// Present until a member creates the watch for the first time.
    created: Option<oneshot::Sender<Result<i64, Error>>>,
    state: SubscriptionState,
    /// The number of consecutive times that a member has rejected this watch's auth token.
    token_rejections: usize,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum SubscriptionState {
    /// Not requested on the current stream.
    Detached,
    /// The create request was sent, and its response is pending.
    Creating,
    /// Created. The member uses this watch ID.
    Running(i64),
    /// Canceled at the member until its slow watcher has caught up.
    Parked,
}

/// A watch stream to one member, which is open or being opened.
struct SharedWatchStream {
    member_index: usize,
    /// Unbounded, but holds at most one create and one cancel request per watch.
    requests: mpsc::UnboundedSender<WatchRequest>,
    responses: ResponseSource,
    failover: FailoverSignal,
    /// The IDs of the watchers whose create responses are pending, oldest first. Some of these
    /// watchers may have been dropped since.
    pending_creates: VecDeque<u64>,
    /// Maps the member's watch IDs to watcher IDs.
    watcher_ids: BTreeMap<i64, u64>,
}

type OpenFuture = Pin<Box<dyn Future<Output = Result<OpenedStream, Error>> + Send>>;

enum ResponseSource {
    /// The RPC is waiting for response headers. A member sends them with its first response, so
    /// requests are sent before the stream is open.
    Opening(OpenFuture),
    Open(Box<OpenedStream>),
}

struct OpenedStream {
    responses: ResponseStream<WatchResponse>,
    /// The token that the stream was opened with. It applies to all watches on the stream.
    token: ClientToken,
}

impl WatchMultiplexer {
    fn new(
        pool: Arc<Pool>,
        tokens: Arc<TokenCache>,
        require_leader: bool,
        commands: mpsc::WeakUnboundedSender<WatchCommand>,
    ) -> Self {
        Self {
            backoff: RetryBackoff::new(pool.member_count()),
            pool,
            tokens,
            require_leader,
            commands,
            watches: BTreeMap::new(),
            stream: None,
            progress_pending: false,
            reopen_at: Instant::now(),
        }
    }

    async fn run(mut self, mut commands: mpsc::UnboundedReceiver<WatchCommand>) {
        loop {
            let needs_stream =
                self.watches.values().any(|watch| watch.state != SubscriptionState::Parked);
            if !needs_stream {
                self.stream = None;
            }
            let has_stream = self.stream.is_some();
            tokio::select! {
                // Commands come first, so that a dropped watch receives no further responses.
                biased;
                command = commands.recv() => match command {
                    Some(command) => self.handle_command(command),
                    None => return,
                },
                next = next_response(&mut self.stream), if has_stream => match next {
                    Ok(response) => self.handle_response(response),
                    Err(error) => self.handle_stream_error(error),
                },
                () = time::sleep_until(self.reopen_at), if needs_stream && !has_stream => {
                    self.open_stream();
                }
            }
        }
    }

    fn handle_command(&mut self, command: WatchCommand) {
        match command {
            WatchCommand::Create(WatchRegistration { id, request, responses, created }) => {
                let created = Some(created);
                let state = SubscriptionState::Detached;
                let watch = WatchEntry { request, responses, created, state, token_rejections: 0 };
                self.watches.insert(id, watch);
                self.send_create(id);
            }
            WatchCommand::CaughtUp(id) => {
                if let Some(watch) = self.watches.get_mut(&id) {
                    assert_eq!(
                        watch.state,
                        SubscriptionState::Parked,
                        "watcher {id} must be parked when it reports that it has caught up"
                    );
                    watch.state = SubscriptionState::Detached;
                    self.send_create(id);
                }
            }
            WatchCommand::Cancel(id) => {
                // If the member has not created the watch yet, `handle_created` cancels it later.
                if let Some(WatchEntry { state: SubscriptionState::Running(watch_id), .. }) =
                    self.watches.remove(&id)
                {
                    self.send_cancel(watch_id);
                }
            }
            WatchCommand::RequestProgress => {
                self.progress_pending = true;
                self.send_progress_request();
            }
        }
    }

    fn open_stream(&mut self) {
        assert!(
            self.stream.is_none(),
            "the previous stream must be dropped before another is opened"
        );
        let member = self.pool.pick();
        let (requests, mut receiver) = mpsc::unbounded_channel::<WatchRequest>();
        let outgoing: Messages<WatchRequest> = Box::pin(stream::poll_fn(move |context| {
            receiver.poll_recv(context).map(|next| next.map(Ok))
        }));
        let mut caller = self.pool.caller();
        caller.requires_leader = self.require_leader;
        // With several members, let a member close the stream if it cannot serve it. The session
        // then resumes the watches elsewhere.
        caller.moves_streams = self.pool.member_count() > 1;
        caller.wants_resume_points = true;
        let member_index = member.index;
        let failover = self.pool.failover_signal(&member);
        let tokens = Arc::clone(&self.tokens);
        let opening = Box::pin(async move {
            let token = tokens.get(None).await?;
            token.add_to(&mut caller);
            match member.services.watch.watch(&caller, outgoing).await {
                Ok(responses) => {
                    Ok(OpenedStream { responses: ResponseStream::new(responses), token })
                }
                Err(status) => {
                    tokens.invalidate(&token);
                    Err(Error::from_status(&status))
                }
            }
        });
        self.stream = Some(SharedWatchStream {
            member_index,
            requests,
            responses: ResponseSource::Opening(opening),
            failover,
            pending_creates: VecDeque::new(),
            watcher_ids: BTreeMap::new(),
        });
        let ids: Vec<u64> = self.watches.keys().copied().collect();
        for id in ids {
            self.send_create(id);
        }
        self.send_progress_request();
    }

    fn send_progress_request(&mut self) {
        let Some(stream) = &self.stream else { return };
        if self.progress_pending && stream.pending_creates.is_empty() {
            stream.send(RequestUnion::ProgressRequest(WatchProgressRequest {}));
            self.progress_pending = false;
        }
    }

    /// Sends the create request for a watch, if there is a stream and the watch is detached.
    fn send_create(&mut self, id: u64) {
        let Some(stream) = &mut self.stream else { return };
        let Some(watch) = self.watches.get_mut(&id) else { return };
        if watch.state == SubscriptionState::Detached {
            watch.state = SubscriptionState::Creating;
            stream.pending_creates.push_back(id);
            stream.send(RequestUnion::CreateRequest(watch.request.clone()));
        }
    }

    /// Cancels a watch at the member, if there is a stream.
    fn send_cancel(&mut self, watch_id: i64) {
        if let Some(stream) = &mut self.stream {
            stream.watcher_ids.remove(&watch_id);
            stream.send(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }));
        }
    }

    /// Handles a stream failure. The watches wait for the next stream, or fail if every member
    /// would reject them.
    fn handle_stream_error(&mut self, error: Error) {
        let member_index = self.drop_stream();
        self.pool.record_failure(member_index);
        self.reopen_at = Instant::now() + self.backoff.next_delay();
        // Like etcd's clients, the session reopens the stream after `Unavailable` and `Internal`,
        // unless its watches require a leader and the member has none.
        let lacks_leader = self.require_leader && error.reason() == Reason::NoLeader;
        let is_transient = !matches!(
            &error,
            Error::Refused { code, .. } if !matches!(code, Code::Unavailable | Code::Internal)
        );
        if lacks_leader || !is_transient {
            let ids: Vec<u64> = self.watches.keys().copied().collect();
            for id in ids {
                self.retry_or_fail(id, error.clone());
            }
        }
    }

    /// Drops the stream and detaches its watches. Returns the pool index of the stream's member.
    fn drop_stream(&mut self) -> usize {
        let stream = self.stream.take().expect("there must be a stream to drop");
        if let ResponseSource::Open(open) = &stream.responses {
            // The member may have restarted, and members forget tokens when they restart.
            self.tokens.invalidate(&open.token);
        }
        // Parked watches stay parked. They are recreated when their watchers have caught up.
        for watch in
            self.watches.values_mut().filter(|watch| watch.state != SubscriptionState::Parked)
        {
            watch.state = SubscriptionState::Detached;
        }
        stream.member_index
    }

    /// Fails a watch that a member has rejected, unless a new token may help. Returns `true` if the
    /// watch should be retried with a new token.
    fn retry_or_fail(&mut self, id: u64, error: Error) -> bool {
        if let Some(watch) = self.watches.get_mut(&id)
            && self.tokens.allows_retry(&error)
            && watch.token_rejections < TOKEN_REFRESHES_MAX
        {
            watch.token_rejections += 1;
            return true;
        }
        self.fail(id, error);
        false
    }

    fn handle_response(&mut self, response: WatchResponse) {
        let stream = self.stream.as_mut().expect("a response implies that there is a stream");
        self.pool.record_success(stream.member_index);
        self.backoff = RetryBackoff::new(self.pool.member_count());
        if response.created {
            match stream.pending_creates.pop_front() {
                Some(id) => {
                    self.handle_created(id, &response);
                    self.send_progress_request();
                }
                None => self.handle_stream_error(Error::Transport {
                    message: "the member created a watch that was not requested".to_owned(),
                }),
            }
        } else if response.canceled {
            if let Some(id) = stream.watcher_ids.remove(&response.watch_id) {
                // After a compaction, the member keeps the canceled watch's ID reserved until the
                // client cancels the watch, too.
                self.send_cancel(response.watch_id);
                self.fail(id, cancel_error(&response));
            }
        } else if response.cancel_reason == proto::RESUME_POINT {
            let next_revision = response.header.map_or(0, |header| header.revision) + 1;
            let ids = match response.watch_id {
                NO_WATCH => Vec::from_iter(stream.watcher_ids.values()),
                watch_id => Vec::from_iter(stream.watcher_ids.get(&watch_id)),
            };
            for id in ids {
                let watch = self
                    .watches
                    .get_mut(id)
                    .expect("every watch on the stream must be in `watches`");
                watch.request.start_revision = watch.request.start_revision.max(next_revision);
            }
        } else if response.watch_id == NO_WATCH {
            let ids: Vec<u64> = stream.watcher_ids.values().copied().collect();
            for id in ids {
                self.deliver(id, response.clone());
            }
        } else if let Some(&id) = stream.watcher_ids.get(&response.watch_id) {
            self.deliver(id, response);
        }
    }

    /// Handles the member's response to the create request of watcher `id`.
    fn handle_created(&mut self, id: u64, response: &WatchResponse) {
        let watch_id = response.watch_id;
        let Some(watch) = self.watches.get_mut(&id) else {
            // The watcher was dropped meanwhile.
            if !response.canceled {
                self.send_cancel(watch_id);
            }
            return;
        };
        if response.canceled {
            if self.retry_or_fail(id, cancel_error(response)) {
                // The token belongs to the stream, so a new token needs a new stream.
                self.drop_stream();
            }
            return;
        }
        watch.token_rejections = 0;
        let revision = response.header.map_or(0, |header| header.revision);
        watch.state = SubscriptionState::Running(watch_id);
        if watch.request.start_revision == 0 {
            watch.request.start_revision = revision + 1;
        }
        if let Some(created) = watch.created.take() {
            // If the receiver was dropped, `WatchCommand::Cancel` follows.
            drop(created.send(Ok(revision)));
        }
        let stream = self.stream.as_mut().expect("a response implies that there is a stream");
        stream.watcher_ids.insert(watch_id, id);
    }

    /// Passes a response to its watcher, or parks the watcher if its queue is full.
    fn deliver(&mut self, id: u64, response: WatchResponse) {
        let watch =
            self.watches.get_mut(&id).expect("every watch on the stream must be in `watches`");
        let SubscriptionState::Running(watch_id) = watch.state else {
            panic!("watcher {id} must be running to receive a response")
        };
        let last_revision = match response.events.last() {
            Some(event) => event.kv.as_ref().map_or(0, |kv| kv.mod_revision),
            None => response.header.map_or(0, |header| header.revision),
        };
        match watch.responses.try_send(Ok(response)) {
            Ok(()) => {
                let start_revision = &mut watch.request.start_revision;
                // Never move the start revision backwards. The watch may start at a future
                // revision, which is higher than that of a progress notification.
                *start_revision = (*start_revision).max(last_revision + 1);
            }
            Err(TrySendError::Full(_)) => {
                // The response is dropped, but no event is lost: the start revision is unchanged,
                // so the member resends the events when the watch is recreated.
                watch.state = SubscriptionState::Parked;
                tokio::spawn(notify_when_caught_up(
                    id,
                    watch.responses.clone(),
                    self.commands.clone(),
                ));
                self.send_cancel(watch_id);
            }
            // The watcher was dropped. `WatchCommand::Cancel` follows.
            Err(TrySendError::Closed(_)) => {}
        }
    }

    /// Ends a watch with an error.
    fn fail(&mut self, id: u64, error: Error) {
        let Some(mut watch) = self.watches.remove(&id) else { return };
        if let Some(created) = watch.created.take() {
            drop(created.send(Err(error)));
            return;
        }
        // If the queue is full, a task delivers the error after the unread responses.
        if let Err(TrySendError::Full(error_message)) = watch.responses.try_send(Err(error)) {
            tokio::spawn(async move { drop(watch.responses.send(error_message).await) });
        }
    }
}

/// Sends `WatchCommand::CaughtUp` once a parked watcher has read half of its responses.
async fn notify_when_caught_up(
    id: u64,
    responses: mpsc::Sender<Result<WatchResponse, Error>>,
    commands: mpsc::WeakUnboundedSender<WatchCommand>,
) {
    let capacity = responses.reserve_many(UNREAD_RESPONSES_MAX / 2).await;
    if let (Ok(_), Some(commands)) = (capacity, commands.upgrade()) {
        drop(commands.send(WatchCommand::CaughtUp(id)));
    }
}

/// Returns the next response, or an error if the member becomes unresponsive. Cancel-safe.
async fn next_response(stream: &mut Option<SharedWatchStream>) -> Result<WatchResponse, Error> {
    let stream = stream.as_mut().expect("`next_response` is called only while there is a stream");
    tokio::select! {
        biased;
        response = open_and_receive(&mut stream.responses) => response,
        () = &mut stream.failover => Err(Error::from_status(&abandoned_status())),
    }
}

async fn open_and_receive(responses: &mut ResponseSource) -> Result<WatchResponse, Error> {
    if let ResponseSource::Opening(opening) = responses {
        *responses = ResponseSource::Open(Box::new(opening.await?));
    }
    let ResponseSource::Open(open) = responses else {
        unreachable!("the stream has just been opened")
    };
    receive(&mut open.responses).await
}

/// Returns the next response of an open stream. The end of the stream is an error.
pub(super) async fn receive(
    responses: &mut ResponseStream<WatchResponse>,
) -> Result<WatchResponse, Error> {
    let stream_closed =
        || Error::Transport { message: "the member closed the watch stream".to_owned() };
    let response = responses.message().await.map_err(|status| Error::from_status(&status))?;
    response.ok_or_else(stream_closed)
}

/// Returns the error for a response that cancels a watch.
pub(super) fn cancel_error(response: &WatchResponse) -> Error {
    match response.compact_revision {
        0 => Error::WatchCanceled { reason: response.cancel_reason.clone() },
        revision => Error::Compacted { revision },
    }
}

impl SharedWatchStream {
    fn send(&self, request: RequestUnion) {
        // If the channel is closed, the stream has broken, and reading its responses returns the
        // error.
        drop(self.requests.send(WatchRequest { request_union: Some(request) }));
    }
}
