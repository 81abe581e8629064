//! Watches: streams of changes to keys.

mod fragments;
mod session;

use std::sync::{Arc, OnceLock};

use proto::etcdserverpb::watch_create_request::FilterType;
use proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use tokio::sync::{mpsc, oneshot};

use crate::client::Client;
use crate::error::Error;
use crate::keys::Keys;
use crate::pool::Pool;
use crate::tokens::TokenCache;

pub use fragments::Fragments;
use session::{WatchCommand, WatchRegistration};

/// The maximum number of unread responses per watcher. If a watcher exceeds it, the client cancels
/// the watch at the member. Once the watcher has read half of its responses, the client recreates
/// the watch from where it stopped. A slow watcher therefore neither delays others nor exhausts
/// memory.
const UNREAD_RESPONSES_MAX: usize = 128;

/// The keys to watch, and the options of the watch.
#[derive(Clone, Debug, PartialEq)]
#[must_use]
pub struct Watch(pub(crate) WatchCreateRequest);

impl Watch {
    /// Watches `keys`, starting with the next change.
    pub fn new(keys: impl Into<Keys>) -> Self {
        let Keys { key, range_end } = keys.into();
        Self(WatchCreateRequest { key, range_end, ..WatchCreateRequest::default() })
    }

    /// Starts at this revision, past or future; 0 means the next change.
    pub fn start_revision(mut self, revision: i64) -> Self {
        self.0.start_revision = revision;
        self
    }

    /// Adds the previous key-value pair to each event.
    pub fn with_previous(mut self) -> Self {
        self.0.prev_kv = true;
        self
    }

    /// Requests periodic progress notifications while there are no changes. A notification is a
    /// response without events, and means that the watcher has received all changes up to its
    /// revision.
    pub fn progress_notify(mut self) -> Self {
        self.0.progress_notify = true;
        self
    }

    /// Omits puts.
    pub fn without_puts(mut self) -> Self {
        self.0.filters.push(FilterType::Noput.into());
        self
    }

    /// Omits deletions.
    pub fn without_deletes(mut self) -> Self {
        self.0.filters.push(FilterType::Nodelete.into());
        self
    }
}

/// A running watch. It ends when it is dropped.
#[derive(Debug)]
pub struct Watcher {
    id: u64,
    created_revision: i64,
    responses: mpsc::Receiver<Result<WatchResponse, Error>>,
    commands: mpsc::UnboundedSender<WatchCommand>,
}

impl Watcher {
    /// Returns the member's revision when it created the watch. A watch without a start revision
    /// receives all changes after this one.
    pub fn created_revision(&self) -> i64 {
        self.created_revision
    }

    /// Returns the next response, which contains the events of one or more whole revisions. A
    /// response without events means that the watcher has received all changes up to the header's
    /// revision. Returns `None` after an error, and after the runtime has shut down.
    pub async fn next(&mut self) -> Option<Result<WatchResponse, Error>> {
        self.responses.recv().await
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        // Sending fails only if the session task has exited, and then the watch is already gone.
        drop(self.commands.send(WatchCommand::Cancel(self.id)));
    }
}

/// A client's watch sessions. A session is a background task that multiplexes watchers over one
/// stream. There is one session for watches that require a leader and one for the rest, because
/// that requirement applies to a whole stream. Each session is spawned when its first watch is
/// created.
#[derive(Debug)]
pub(crate) struct WatchSessions {
    pool: Arc<Pool>,
    tokens: Arc<TokenCache>,
    /// The command channel of each session, indexed by `require_leader`. Unbounded channels are
    /// safe here. The session handles commands without blocking, and a watcher sends only three
    /// kinds: its registration, its cancellation, and a message when it has caught up.
    commands: [OnceLock<mpsc::UnboundedSender<WatchCommand>>; 2],
}

impl WatchSessions {
    pub(crate) fn new(pool: &Arc<Pool>, tokens: &Arc<TokenCache>) -> Self {
        let pool = Arc::clone(pool);
        let tokens = Arc::clone(tokens);
        Self { pool, tokens, commands: [OnceLock::new(), OnceLock::new()] }
    }

    fn get_or_spawn(&self, require_leader: bool) -> &mpsc::UnboundedSender<WatchCommand> {
        self.commands[usize::from(require_leader)]
            .get_or_init(|| session::spawn(&self.pool, &self.tokens, require_leader))
    }
}

impl Client {
    /// Creates a watch, which resumes when connections break and ends when it is dropped. Waits
    /// until a member has created the watch. The client's timeout does not apply.
    ///
    /// # Errors
    ///
    /// Fails if a member rejects the watch.
    pub async fn watch(&self, watch: Watch) -> Result<Watcher, Error> {
        let commands = self.watch_sessions.get_or_spawn(self.require_leader).clone();
        let (sender, responses) = mpsc::channel(UNREAD_RESPONSES_MAX);
        let (created, creation) = oneshot::channel();
        let id = session::next_watcher_id();
        let registration = WatchRegistration { id, request: watch.0, responses: sender, created };
        // Create the `Watcher` before the member responds. If the caller drops this future, the
        // watcher's `Drop` then cancels the watch.
        let mut watcher = Watcher { id, created_revision: 0, responses, commands };
        let shut_down = || Error::Transport {
            message: "the Tokio runtime of this client has shut down".to_owned(),
        };
        watcher.commands.send(WatchCommand::Create(registration)).map_err(|_| shut_down())?;
        watcher.created_revision = creation.await.map_err(|_| shut_down())??;
        Ok(watcher)
    }

    /// Requests a progress notification for all watchers of this client. The notification reports
    /// the revision up to which they have received all changes. A member does not send it while any
    /// of the watchers is behind.
    pub fn request_progress(&self) {
        // Without a session there are no watchers, so there is no need to open a stream.
        if let Some(commands) = self.watch_sessions.commands[usize::from(self.require_leader)].get()
        {
            drop(commands.send(WatchCommand::RequestProgress));
        }
    }
}
