//! The task that serves all watchers on one stream. It opens the stream, and opens it again when it
//! breaks or its member is silent. Then it creates each watch again, from the revision after the
//! last one that its watcher has received, or after the last [resume point](proto::RESUME_POINT).
//!
//! Members answer requests in order. The answer to a request for a watch therefore belongs to the
//! oldest such request. The watch id cannot identify it, because a rejected watch has none.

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

use super::UNREAD_MAX;
use crate::call::RetryBackoff;
use crate::error::Error;
use crate::incoming::ResponseStream;
use crate::liveness::abandoned_status;
use crate::pool::{FailoverSignal, Pool};
use crate::tokens::{ClientToken, TOKEN_REFRESHES_MAX, TokenCache};

/// The watch id in responses that concern no watch, or all of them.
const NO_WATCH: i64 = -1;

/// A message to a session.
#[derive(Debug)]
pub(super) enum WatchCommand {
    /// Create this watch.
    Create(WatchRegistration),
    /// A slow watcher has read half of its unread responses.
    CaughtUp(u64),
    /// A watcher was dropped.
    Cancel(u64),
    /// Ask the member for a progress response.
    RequestProgress,
}

/// A new watch.
#[derive(Debug)]
pub(super) struct WatchRegistration {
    pub(super) id: u64,
    pub(super) request: WatchCreateRequest,
    pub(super) responses: mpsc::Sender<Result<WatchResponse, Error>>,
    /// Receives the revision at which the watch begins.
    pub(super) created: oneshot::Sender<Result<i64, Error>>,
}

/// A new id for a watcher. Members choose other ids.
pub(super) fn next_watcher_id() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

/// Starts a session. It ends when all senders of its commands are dropped.
pub(super) fn spawn(
    pool: &Arc<Pool>,
    tokens: &Arc<TokenCache>,
    leader_required: bool,
) -> mpsc::UnboundedSender<WatchCommand> {
    let (sender, receiver) = mpsc::unbounded_channel();
    // The session holds a weak sender, because with a strong one it would never end.
    let commands = sender.downgrade();
    let (pool, tokens) = (Arc::clone(pool), Arc::clone(tokens));
    tokio::spawn(WatchMultiplexer::new(pool, tokens, leader_required, commands).run(receiver));
    sender
}

struct WatchMultiplexer {
    pool: Arc<Pool>,
    tokens: Arc<TokenCache>,
    leader_required: bool,
    /// For tasks that send commands to this session.
    commands: mpsc::WeakUnboundedSender<WatchCommand>,
    watches: BTreeMap<u64, WatchEntry>,
    stream: Option<SharedWatchStream>,
    /// Whether to ask for a progress response. The session asks once the member has created all
    /// watches on the stream, because a watch that is created later does not receive the answer.
    progress_pending: bool,
    backoff: RetryBackoff,
    /// The earliest time to open the next stream.
    reopen_at: Instant,
}

struct WatchEntry {
    /// The request that creates the watch again. Its start is the first revision that the watcher
    /// has not received. If the watch starts with the next change, this is 0 until a member has
    /// created the watch.
    request: WatchCreateRequest,
    responses: mpsc::Sender<Result<WatchResponse, Error>>,
    /// Present until a member creates the watch for the first time.
    created: Option<oneshot::Sender<Result<i64, Error>>>,
    state: SubscriptionState,
    /// How often in a row a member has rejected the token with which the watch was requested.
    token_rejections: usize,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum SubscriptionState {
    /// Not on the stream.
    Detached,
    /// Requested, but not answered yet.
    Creating,
    /// Created. The member uses this watch id.
    Running(i64),
    /// Canceled until the slow watcher has caught up.
    Parked,
}

/// A stream that is open, or is being opened.
struct SharedWatchStream {
    member: usize,
    /// Unbounded, but it holds at most one creation and one cancellation for each watch.
    requests: mpsc::UnboundedSender<WatchRequest>,
    responses: ResponseSource,
    failover: FailoverSignal,
    /// The requested watches that the member has not answered, the oldest first. Some of their
    /// watchers may have been dropped since.
    pending_creates: VecDeque<u64>,
    running: BTreeMap<i64, u64>,
}

type OpenFuture = Pin<Box<dyn Future<Output = Result<OpenedStream, Error>> + Send>>;

enum ResponseSource {
    /// A member sends its response headers with its first answer. Requests are therefore sent
    /// before the stream is open.
    Opening(OpenFuture),
    Open(Box<OpenedStream>),
}

struct OpenedStream {
    responses: ResponseStream<WatchResponse>,
    /// The token with which the stream was opened. It applies to all watches on it.
    token: ClientToken,
}

impl WatchMultiplexer {
    fn new(
        pool: Arc<Pool>,
        tokens: Arc<TokenCache>,
        leader_required: bool,
        commands: mpsc::WeakUnboundedSender<WatchCommand>,
    ) -> Self {
        Self {
            backoff: RetryBackoff::new(pool.member_count()),
            pool,
            tokens,
            leader_required,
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
            tokio::select! {
                // Commands come first, so that a dropped watch receives no further responses.
                biased;
                command = commands.recv() => match command {
                    Some(command) => self.handle(command),
                    None => return,
                },
                response = next_response(&mut self.stream), if self.stream.is_some() => match response {
                    Ok(response) => self.handle_response(response),
                    Err(error) => self.handle_stream_error(error),
                },
                () = time::sleep_until(self.reopen_at), if needs_stream && self.stream.is_none() => {
                    self.open_stream();
                }
            }
        }
    }

    fn handle(&mut self, command: WatchCommand) {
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
                        "watch {id} has caught up, but was not slow"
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
        assert!(self.stream.is_none(), "one stream at a time");
        let link = self.pool.pick();
        let (requests, mut receiver) = mpsc::unbounded_channel::<WatchRequest>();
        let outgoing: Messages<WatchRequest> = Box::pin(stream::poll_fn(move |context| {
            receiver.poll_recv(context).map(|next| next.map(Ok))
        }));
        let mut caller = self.pool.caller();
        caller.requires_leader = self.leader_required;
        caller.moves_streams = self.pool.member_count() > 1;
        caller.wants_resume_points = true;
        let (member, failover) = (link.index, self.pool.failover_signal(&link));
        let tokens = Arc::clone(&self.tokens);
        let opening = Box::pin(async move {
            let token = tokens.get(None).await?;
            token.add_to(&mut caller);
            match link.services.watch.watch(&caller, outgoing).await {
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
            member,
            requests,
            responses: ResponseSource::Opening(opening),
            failover,
            pending_creates: VecDeque::new(),
            running: BTreeMap::new(),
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

    /// Requests a watch, if there is a stream and the watch is neither on it nor slow.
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
            stream.running.remove(&watch_id);
            stream.send(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }));
        }
    }

    /// Handles the failure of the stream. Its watches wait for the next one, or fail if every
    /// member would reject them.
    fn handle_stream_error(&mut self, error: Error) {
        let member = self.drop_stream();
        self.pool.record_failure(member);
        self.reopen_at = Instant::now() + self.backoff.next_delay();
        // Like etcd's clients, the session opens another stream after `Unavailable` and `Internal`,
        // but not if its watches require a leader and the member has none.
        let leaderless = self.leader_required && error.reason() == Reason::NoLeader;
        let is_transient = !matches!(
            &error,
            Error::Refused { code, .. } if !matches!(code, Code::Unavailable | Code::Internal)
        );
        if leaderless || !is_transient {
            let ids: Vec<u64> = self.watches.keys().copied().collect();
            for id in ids {
                self.retry_or_fail(id, error.clone());
            }
        }
    }

    /// Drops the stream, so that its watches wait for the next one. Returns its member.
    fn drop_stream(&mut self) -> usize {
        let stream = self.stream.take().expect("only an open stream is dropped");
        if let ResponseSource::Open(open) = &stream.responses {
            // The member may have restarted, and members forget tokens when they restart.
            self.tokens.invalidate(&open.token);
        }
        // Slow watches are on no stream. They return when their watchers have caught up.
        for watch in
            self.watches.values_mut().filter(|watch| watch.state != SubscriptionState::Parked)
        {
            watch.state = SubscriptionState::Detached;
        }
        stream.member
    }

    /// Ends a watch that a member has rejected, unless it may be accepted with a new token. Returns
    /// whether it may.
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
        let stream = self.stream.as_mut().expect("an answer comes from a stream");
        self.pool.record_success(stream.member);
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
            if let Some(id) = stream.running.remove(&response.watch_id) {
                // After a compaction, the member keeps the canceled watch's id in use until the
                // client cancels the watch, too.
                self.send_cancel(response.watch_id);
                self.fail(id, cancel_error(&response));
            }
        } else if response.cancel_reason == proto::RESUME_POINT {
            let next = response.header.map_or(0, |header| header.revision) + 1;
            let ids = match response.watch_id {
                NO_WATCH => Vec::from_iter(stream.running.values()),
                watch_id => Vec::from_iter(stream.running.get(&watch_id)),
            };
            for id in ids {
                let watch = self.watches.get_mut(id).expect("watches on the stream are registered");
                watch.request.start_revision = watch.request.start_revision.max(next);
            }
        } else if response.watch_id == NO_WATCH {
            let ids: Vec<u64> = stream.running.values().copied().collect();
            for id in ids {
                self.deliver(id, response.clone());
            }
        } else if let Some(&id) = stream.running.get(&response.watch_id) {
            self.deliver(id, response);
        }
    }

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
            // If the receiver is dropped, `WatchCommand::Cancel` follows.
            drop(created.send(Ok(revision)));
        }
        let stream = self.stream.as_mut().expect("an answer comes from a stream");
        stream.running.insert(watch_id, id);
    }

    fn deliver(&mut self, id: u64, response: WatchResponse) {
        let watch = self.watches.get_mut(&id).expect("watches on the stream are registered");
        let SubscriptionState::Running(watch_id) = watch.state else {
            panic!("watch {id} is not on the stream")
        };
        let seen = match response.events.last() {
            Some(event) => event.kv.as_ref().map_or(0, |kv| kv.mod_revision),
            None => response.header.map_or(0, |header| header.revision),
        };
        match watch.responses.try_send(Ok(response)) {
            Ok(()) => {
                let start = &mut watch.request.start_revision;
                // A watch may start at a future revision, which is above that of a progress
                // response.
                *start = (*start).max(seen + 1);
            }
            Err(TrySendError::Full(_)) => {
                // This response is dropped, but not lost: the start revision is unchanged, so the
                // member sends the response again when the watch is created again.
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
        // If the queue is full, the error follows the unread responses.
        if let Err(TrySendError::Full(last)) = watch.responses.try_send(Err(error)) {
            tokio::spawn(async move { drop(watch.responses.send(last).await) });
        }
    }
}

/// Reports when a slow watcher has read half of its responses.
async fn notify_when_caught_up(
    id: u64,
    responses: mpsc::Sender<Result<WatchResponse, Error>>,
    commands: mpsc::WeakUnboundedSender<WatchCommand>,
) {
    let capacity = responses.reserve_many(UNREAD_MAX / 2).await;
    if let (Ok(_), Some(commands)) = (capacity, commands.upgrade()) {
        drop(commands.send(WatchCommand::CaughtUp(id)));
    }
}

/// The next response. This function is cancel-safe: no response is lost if its future is dropped.
async fn next_response(stream: &mut Option<SharedWatchStream>) -> Result<WatchResponse, Error> {
    let stream = stream.as_mut().expect("asked only if there is a stream");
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
    let ResponseSource::Open(open) = responses else { unreachable!("it has been opened") };
    receive(&mut open.responses).await
}

/// The next response of an open stream. The end of the stream is an error.
pub(super) async fn receive(
    responses: &mut ResponseStream<WatchResponse>,
) -> Result<WatchResponse, Error> {
    let ended = || Error::Transport { message: "the member closed the watch stream".to_owned() };
    let response = responses.message().await.map_err(|status| Error::from_status(&status))?;
    response.ok_or_else(ended)
}

/// The error for a response that cancels a watch.
pub(super) fn cancel_error(response: &WatchResponse) -> Error {
    match response.compact_revision {
        0 => Error::WatchCanceled { reason: response.cancel_reason.clone() },
        revision => Error::Compacted { revision },
    }
}

impl SharedWatchStream {
    fn send(&self, request: RequestUnion) {
        // If the channel is closed, the stream has broken. Reading its answers then returns the
        // error.
        drop(self.requests.send(WatchRequest { request_union: Some(request) }));
    }
}
