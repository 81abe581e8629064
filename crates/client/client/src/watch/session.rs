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
use crate::call::Pauses;
use crate::error::Error;
use crate::incoming::Incoming;
use crate::liveness::abandoned;
use crate::pool::{Pool, Silence};
use crate::tokens::{RENEWALS_MAX, Token, Tokens};

/// The watch id in responses that concern no watch, or all of them.
const NO_WATCH: i64 = -1;

/// A message to a session.
#[derive(Debug)]
pub(super) enum Command {
    /// Create this watch.
    Begin(Registration),
    /// A slow watcher has read half of its unread responses.
    CaughtUp(u64),
    /// A watcher was dropped.
    End(u64),
    /// Ask the member for a progress response.
    Progress,
}

/// A new watch.
#[derive(Debug)]
pub(super) struct Registration {
    pub(super) id: u64,
    pub(super) request: WatchCreateRequest,
    pub(super) responses: mpsc::Sender<Result<WatchResponse, Error>>,
    /// Receives the revision at which the watch begins.
    pub(super) created: oneshot::Sender<Result<i64, Error>>,
}

/// A new id for a watcher. Members choose other ids.
pub(super) fn fresh_id() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

/// Starts a session. It ends when all senders of its commands are dropped.
pub(super) fn spawn(
    pool: &Arc<Pool>,
    tokens: &Arc<Tokens>,
    leader_required: bool,
) -> mpsc::UnboundedSender<Command> {
    let (sender, receiver) = mpsc::unbounded_channel();
    // The session holds a weak sender, because with a strong one it would never end.
    let commands = sender.downgrade();
    let (pool, tokens) = (Arc::clone(pool), Arc::clone(tokens));
    tokio::spawn(Session::new(pool, tokens, leader_required, commands).run(receiver));
    sender
}

struct Session {
    pool: Arc<Pool>,
    tokens: Arc<Tokens>,
    leader_required: bool,
    /// For tasks that send commands to this session.
    commands: mpsc::WeakUnboundedSender<Command>,
    watches: BTreeMap<u64, Watched>,
    stream: Option<Stream>,
    /// Whether to ask for a progress response. The session asks once the member has created all
    /// watches on the stream, because a watch that is created later does not receive the answer.
    progress_wanted: bool,
    pauses: Pauses,
    /// The earliest time to open the next stream.
    open_from: Instant,
}

struct Watched {
    /// The request that creates the watch again. Its start is the first revision that the watcher
    /// has not received. If the watch starts with the next change, this is 0 until a member has
    /// created the watch.
    request: WatchCreateRequest,
    responses: mpsc::Sender<Result<WatchResponse, Error>>,
    /// Present until a member creates the watch for the first time.
    created: Option<oneshot::Sender<Result<i64, Error>>>,
    place: WatchState,
    /// How often in a row a member has rejected the token with which the watch was requested.
    rejections: usize,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum WatchState {
    /// Not on the stream.
    Away,
    /// Requested, but not answered yet.
    Beginning,
    /// Created. The member uses this watch id.
    Running(i64),
    /// Canceled until the slow watcher has caught up.
    Slow,
}

/// A stream that is open, or is being opened.
struct Stream {
    member: usize,
    /// Unbounded, but it holds at most one creation and one cancellation for each watch.
    requests: mpsc::UnboundedSender<WatchRequest>,
    answers: Answers,
    silence: Silence,
    /// The requested watches that the member has not answered, the oldest first. Some of their
    /// watchers may have been dropped since.
    beginning: VecDeque<u64>,
    running: BTreeMap<i64, u64>,
}

type Opening = Pin<Box<dyn Future<Output = Result<Open, Error>> + Send>>;

enum Answers {
    /// A member sends its response headers with its first answer. Requests are therefore sent
    /// before the stream is open.
    Opening(Opening),
    Open(Box<Open>),
}

struct Open {
    answers: Incoming<WatchResponse>,
    /// The token with which the stream was opened. It applies to all watches on it.
    token: Token,
}

impl Session {
    fn new(
        pool: Arc<Pool>,
        tokens: Arc<Tokens>,
        leader_required: bool,
        commands: mpsc::WeakUnboundedSender<Command>,
    ) -> Self {
        Self {
            pauses: Pauses::new(pool.members()),
            pool,
            tokens,
            leader_required,
            commands,
            watches: BTreeMap::new(),
            stream: None,
            progress_wanted: false,
            open_from: Instant::now(),
        }
    }

    async fn run(mut self, mut commands: mpsc::UnboundedReceiver<Command>) {
        loop {
            let wanted = self.watches.values().any(|watch| watch.place != WatchState::Slow);
            if !wanted {
                self.stream = None;
            }
            tokio::select! {
                // Commands come first, so that a dropped watch receives no further responses.
                biased;
                command = commands.recv() => match command {
                    Some(command) => self.handle(command),
                    None => return,
                },
                answer = answer(&mut self.stream), if self.stream.is_some() => match answer {
                    Ok(answer) => self.take(answer),
                    Err(error) => self.lose_stream(error),
                },
                () = time::sleep_until(self.open_from), if wanted && self.stream.is_none() => {
                    self.open_stream();
                }
            }
        }
    }

    fn handle(&mut self, command: Command) {
        match command {
            Command::Begin(Registration { id, request, responses, created }) => {
                let created = Some(created);
                let place = WatchState::Away;
                let watch = Watched { request, responses, created, place, rejections: 0 };
                self.watches.insert(id, watch);
                self.begin(id);
            }
            Command::CaughtUp(id) => {
                if let Some(watch) = self.watches.get_mut(&id) {
                    assert_eq!(
                        watch.place,
                        WatchState::Slow,
                        "watch {id} has caught up, but was not slow"
                    );
                    watch.place = WatchState::Away;
                    self.begin(id);
                }
            }
            Command::End(id) => {
                // If the member has not created the watch yet, `take_beginning` cancels it later.
                if let Some(Watched { place: WatchState::Running(name), .. }) =
                    self.watches.remove(&id)
                {
                    self.end_at_member(name);
                }
            }
            Command::Progress => {
                self.progress_wanted = true;
                self.ask_for_progress();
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
        caller.moves_streams = self.pool.members() > 1;
        caller.wants_resume_points = true;
        let (member, silence) = (link.member, self.pool.silence(&link));
        let tokens = Arc::clone(&self.tokens);
        let opening = Box::pin(async move {
            let token = tokens.get(None).await?;
            token.add_to(&mut caller);
            match link.services.watch.watch(&caller, outgoing).await {
                Ok(answers) => Ok(Open { answers: Incoming::new(answers), token }),
                Err(status) => {
                    tokens.forget(&token);
                    Err(Error::of_status(&status))
                }
            }
        });
        self.stream = Some(Stream {
            member,
            requests,
            answers: Answers::Opening(opening),
            silence,
            beginning: VecDeque::new(),
            running: BTreeMap::new(),
        });
        let ids: Vec<u64> = self.watches.keys().copied().collect();
        for id in ids {
            self.begin(id);
        }
        self.ask_for_progress();
    }

    fn ask_for_progress(&mut self) {
        let Some(stream) = &self.stream else { return };
        if self.progress_wanted && stream.beginning.is_empty() {
            stream.ask(RequestUnion::ProgressRequest(WatchProgressRequest {}));
            self.progress_wanted = false;
        }
    }

    /// Requests a watch, if there is a stream and the watch is neither on it nor slow.
    fn begin(&mut self, id: u64) {
        let Some(stream) = &mut self.stream else { return };
        let Some(watch) = self.watches.get_mut(&id) else { return };
        if watch.place == WatchState::Away {
            watch.place = WatchState::Beginning;
            stream.beginning.push_back(id);
            stream.ask(RequestUnion::CreateRequest(watch.request.clone()));
        }
    }

    /// Cancels a watch at the member, if there is a stream.
    fn end_at_member(&mut self, name: i64) {
        if let Some(stream) = &mut self.stream {
            stream.running.remove(&name);
            stream.ask(RequestUnion::CancelRequest(WatchCancelRequest { watch_id: name }));
        }
    }

    /// Handles the failure of the stream. Its watches wait for the next one, or fail if every
    /// member would reject them.
    fn lose_stream(&mut self, error: Error) {
        let member = self.drop_stream();
        self.pool.record_failure(member);
        self.open_from = Instant::now() + self.pauses.next();
        // Like etcd's clients, the session opens another stream after `Unavailable` and `Internal`,
        // but not if its watches require a leader and the member has none.
        let leaderless = self.leader_required && error.reason() == Reason::NoLeader;
        let passing = !matches!(
            &error,
            Error::Refused { code, .. } if !matches!(code, Code::Unavailable | Code::Internal)
        );
        if leaderless || !passing {
            let ids: Vec<u64> = self.watches.keys().copied().collect();
            for id in ids {
                self.reject(id, error.clone());
            }
        }
    }

    /// Drops the stream, so that its watches wait for the next one. Returns its member.
    fn drop_stream(&mut self) -> usize {
        let stream = self.stream.take().expect("only an open stream is dropped");
        if let Answers::Open(open) = &stream.answers {
            // The member may have restarted, and members forget tokens when they restart.
            self.tokens.forget(&open.token);
        }
        // Slow watches are on no stream. They return when their watchers have caught up.
        for watch in self.watches.values_mut().filter(|watch| watch.place != WatchState::Slow) {
            watch.place = WatchState::Away;
        }
        stream.member
    }

    /// Ends a watch that a member has rejected, unless it may be accepted with a new token. Returns
    /// whether it may.
    fn reject(&mut self, id: u64, error: Error) -> bool {
        if let Some(watch) = self.watches.get_mut(&id)
            && self.tokens.allows_retry(&error)
            && watch.rejections < RENEWALS_MAX
        {
            watch.rejections += 1;
            return true;
        }
        self.fail(id, error);
        false
    }

    fn take(&mut self, answer: WatchResponse) {
        let stream = self.stream.as_mut().expect("an answer comes from a stream");
        self.pool.record_success(stream.member);
        self.pauses = Pauses::new(self.pool.members());
        if answer.created {
            match stream.beginning.pop_front() {
                Some(id) => {
                    self.take_beginning(id, &answer);
                    self.ask_for_progress();
                }
                None => self.lose_stream(Error::Transport {
                    message: "the member created a watch that was not requested".to_owned(),
                }),
            }
        } else if answer.canceled {
            if let Some(id) = stream.running.remove(&answer.watch_id) {
                // After a compaction, the member keeps the canceled watch's id in use until the
                // client cancels the watch, too.
                self.end_at_member(answer.watch_id);
                self.fail(id, ending(&answer));
            }
        } else if answer.cancel_reason == proto::RESUME_POINT {
            let next = answer.header.map_or(0, |header| header.revision) + 1;
            let ids = match answer.watch_id {
                NO_WATCH => Vec::from_iter(stream.running.values()),
                one => Vec::from_iter(stream.running.get(&one)),
            };
            for id in ids {
                let watch = self.watches.get_mut(id).expect("watches on the stream are registered");
                watch.request.start_revision = watch.request.start_revision.max(next);
            }
        } else if answer.watch_id == NO_WATCH {
            let ids: Vec<u64> = stream.running.values().copied().collect();
            for id in ids {
                self.deliver(id, answer.clone());
            }
        } else if let Some(&id) = stream.running.get(&answer.watch_id) {
            self.deliver(id, answer);
        }
    }

    fn take_beginning(&mut self, id: u64, answer: &WatchResponse) {
        let name = answer.watch_id;
        let Some(watch) = self.watches.get_mut(&id) else {
            // The watcher was dropped meanwhile.
            if !answer.canceled {
                self.end_at_member(name);
            }
            return;
        };
        if answer.canceled {
            if self.reject(id, ending(answer)) {
                // The token belongs to the stream, so a new token needs a new stream.
                self.drop_stream();
            }
            return;
        }
        watch.rejections = 0;
        let revision = answer.header.map_or(0, |header| header.revision);
        watch.place = WatchState::Running(name);
        if watch.request.start_revision == 0 {
            watch.request.start_revision = revision + 1;
        }
        if let Some(created) = watch.created.take() {
            // If the receiver is dropped, `Command::End` follows.
            drop(created.send(Ok(revision)));
        }
        let stream = self.stream.as_mut().expect("an answer comes from a stream");
        stream.running.insert(name, id);
    }

    fn deliver(&mut self, id: u64, answer: WatchResponse) {
        let watch = self.watches.get_mut(&id).expect("watches on the stream are registered");
        let WatchState::Running(name) = watch.place else {
            panic!("watch {id} is not on the stream")
        };
        let seen = match answer.events.last() {
            Some(event) => event.kv.as_ref().map_or(0, |kv| kv.mod_revision),
            None => answer.header.map_or(0, |header| header.revision),
        };
        match watch.responses.try_send(Ok(answer)) {
            Ok(()) => {
                let start = &mut watch.request.start_revision;
                // A watch may start at a future revision, which is above that of a progress
                // response.
                *start = (*start).max(seen + 1);
            }
            Err(TrySendError::Full(_)) => {
                // This response is dropped, but not lost: the start revision is unchanged, so the
                // member sends the response again when the watch is created again.
                watch.place = WatchState::Slow;
                tokio::spawn(report(id, watch.responses.clone(), self.commands.clone()));
                self.end_at_member(name);
            }
            // The watcher was dropped. `Command::End` follows.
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
async fn report(
    id: u64,
    responses: mpsc::Sender<Result<WatchResponse, Error>>,
    commands: mpsc::WeakUnboundedSender<Command>,
) {
    let room = responses.reserve_many(UNREAD_MAX / 2).await;
    if let (Ok(_), Some(commands)) = (room, commands.upgrade()) {
        drop(commands.send(Command::CaughtUp(id)));
    }
}

/// The next response. This function is cancel-safe: no response is lost if its future is dropped.
async fn answer(stream: &mut Option<Stream>) -> Result<WatchResponse, Error> {
    let stream = stream.as_mut().expect("asked only if there is a stream");
    tokio::select! {
        biased;
        answer = open_and_receive(&mut stream.answers) => answer,
        () = &mut stream.silence => Err(Error::of_status(&abandoned())),
    }
}

async fn open_and_receive(answers: &mut Answers) -> Result<WatchResponse, Error> {
    if let Answers::Opening(opening) = answers {
        *answers = Answers::Open(Box::new(opening.await?));
    }
    let Answers::Open(open) = answers else { unreachable!("it has been opened") };
    receive(&mut open.answers).await
}

/// The next response of an open stream. The end of the stream is an error.
pub(super) async fn receive(answers: &mut Incoming<WatchResponse>) -> Result<WatchResponse, Error> {
    let ended = || Error::Transport { message: "the member closed the watch stream".to_owned() };
    let answer = answers.message().await.map_err(|status| Error::of_status(&status))?;
    answer.ok_or_else(ended)
}

/// The error for a response that cancels a watch.
pub(super) fn ending(answer: &WatchResponse) -> Error {
    match answer.compact_revision {
        0 => Error::WatchCanceled { reason: answer.cancel_reason.clone() },
        revision => Error::Compacted { revision },
    }
}

impl Stream {
    fn ask(&self, request: RequestUnion) {
        // If the channel is closed, the stream has broken. Reading its answers then returns the
        // error.
        drop(self.requests.send(WatchRequest { request_union: Some(request) }));
    }
}
