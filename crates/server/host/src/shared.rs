//! The state that all threads and tasks of a member share.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use pipeline::{Answer, Applier, LogWriter, Orderer};
use raftlog::Identity;
use state::{Outcome, Published};
use tokio::runtime::Handle as Runtime;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinError;
use transport::CallError;
use units::Time;

use crate::clock::Clock;
use crate::clock::Pause;
use crate::config::Config;
use crate::desk::Desk;
use crate::figures::Figures;
use crate::ids::Ids;
use crate::leading::Leading;
use crate::peers::Peers;
use crate::reading::Reads;
use crate::repair::{Loans, Repairs};
use crate::running::panic_message;
use crate::space::Seen;
use crate::spool::Spool;
use crate::stores::{Open, Stores};
use crate::streams::Streams;
use crate::tokens::Tokens;
use crate::waiters::Waiters;
use crate::{Ending, Error};

/// The answer to a proposal or a read: the outcome of a command, or `None` when the published state
/// can be read.
pub(crate) type Reply = Result<Option<Outcome>, Error>;

/// How long a removed member continues to run, so that its last messages are sent. etcd's value.
const REMOVED_GRACE: Duration = Duration::from_secs(1);

/// A member without its threads.
pub(crate) struct Shared {
    pub(crate) identity: Identity,
    pub(crate) config: Config,
    pub(crate) clock: Clock,
    pub(crate) ids: Ids,
    pub(crate) figures: Arc<Figures>,
    pub(crate) orderer: Desk<Orderer>,
    pub(crate) log_writer: Desk<LogWriter>,
    pub(crate) applier: Desk<Applier>,
    /// The wait between two syncs of the engine.
    pub(crate) durable: Pause,
    /// The bytes of the entries that were applied since the last of these syncs began.
    pub(crate) unsynced_bytes: AtomicU64,
    /// The wait between two checks of the disks.
    pub(crate) looking: Pause,
    /// Proposals and reads that wait for a reply.
    pub(crate) waiters: Waiters<Reply>,
    /// Questions to the owners of this member's node and state machine. They are counted apart from
    /// requests, so that leases can be renewed however many writes wait.
    pub(crate) inquiries: Waiters<Result<Answer, Error>>,
    /// Calls to other members that wait for an answer.
    pub(crate) calls: Waiters<Result<Bytes, CallError>>,
    pub(crate) streams: Streams,
    pub(crate) leading: watch::Sender<Leading>,
    pub(crate) published: watch::Sender<Arc<Published>>,
    pub(crate) ending: watch::Sender<Option<Ending>>,
    pub(crate) space: Arc<Seen>,
    pub(crate) spool: Spool,
    pub(crate) stores: Stores,
    pub(crate) peers: Peers,
    pub(crate) runtime: Runtime,
    pub(crate) reads: Reads,
    pub(crate) tokens: Tokens,
    pub(crate) repairs: Repairs,
    pub(crate) loans: Loans,
    /// Permits for proposals that no client has requested.
    pub(crate) own_proposals: Arc<Semaphore>,
    /// Permits for answering questions of other members.
    pub(crate) questions: Arc<Semaphore>,
    /// When the node last handled its timers, in milliseconds.
    worked_ms: AtomicU64,
    itself: Weak<Self>,
}

/// Everything that [`Shared`] is assembled from.
pub(crate) struct Made {
    pub(crate) identity: Identity,
    pub(crate) config: Config,
    pub(crate) clock: Clock,
    pub(crate) ids: Ids,
    pub(crate) figures: Arc<Figures>,
    pub(crate) orderer: Orderer,
    pub(crate) log_writer: LogWriter,
    pub(crate) applier: Applier,
    pub(crate) leading: Leading,
    pub(crate) published: Arc<Published>,
    pub(crate) space: Arc<Seen>,
    pub(crate) spool: Spool,
    pub(crate) stores: Open,
    pub(crate) runtime: Runtime,
}

/// Proposals that no client has requested and that may be in progress at once. They must not crowd
/// out clients, for example when many leases expire. etcd's value.
const OWN_PROPOSALS_MAX: usize = 16;

/// Questions of other members that are answered at the same time. Further questions get no answer.
const QUESTIONS_MAX: usize = 256;

impl Shared {
    /// Assembles the shared state. No thread runs yet.
    pub(crate) fn new(made: Made) -> Arc<Self> {
        Arc::new_cyclic(|itself| Self {
            identity: made.identity,
            durable: Pause::default(),
            unsynced_bytes: AtomicU64::new(0),
            looking: Pause::default(),
            reads: Reads::new(made.config.reads_max),
            tokens: Tokens::new(made.config.token_ttl),
            repairs: Repairs::new(),
            loans: Loans::default(),
            config: made.config,
            clock: made.clock,
            ids: made.ids,
            figures: made.figures,
            orderer: Desk::new(made.orderer, made.clock),
            log_writer: Desk::new(made.log_writer, made.clock),
            applier: Desk::new(made.applier, made.clock),
            waiters: Waiters::new(),
            inquiries: Waiters::new(),
            calls: Waiters::new(),
            streams: Streams::default(),
            leading: watch::Sender::new(made.leading),
            published: watch::Sender::new(made.published),
            ending: watch::Sender::new(None),
            space: made.space,
            spool: made.spool,
            stores: Stores::new(made.stores),
            peers: Peers::new(made.identity.node),
            runtime: made.runtime,
            own_proposals: Arc::new(Semaphore::new(OWN_PROPOSALS_MAX)),
            questions: Arc::new(Semaphore::new(QUESTIONS_MAX)),
            worked_ms: AtomicU64::new(0),
            itself: itself.clone(),
        })
    }

    /// A weak reference, for tasks that must not keep the member alive.
    pub(crate) fn weak(&self) -> Weak<Self> {
        self.itself.clone()
    }

    /// The newest state that can be read.
    pub(crate) fn published(&self) -> Arc<Published> {
        Arc::clone(&self.published.borrow())
    }

    /// The current leader, as far as this member knows.
    pub(crate) fn leading(&self) -> Leading {
        *self.leading.borrow()
    }

    /// Whether this member leads.
    pub(crate) fn leads(&self) -> bool {
        self.leading().leadership.leader == Some(self.identity.node)
    }

    /// Makes this state readable, and connects the transport to its members.
    pub(crate) fn publish(&self, published: &Arc<Published>) {
        self.published.send_replace(Arc::clone(published));
        self.peers.update(&published.members);
    }

    /// Records that the node has handled its timers. Counts if a leader has done that so late that
    /// its followers missed a heartbeat.
    pub(crate) fn worked(&self, now: Time) {
        let ms = u64::try_from(now.0.as_millis()).unwrap_or(u64::MAX);
        let former = Duration::from_millis(self.worked_ms.swap(ms, Ordering::Relaxed));
        let is_late = now.0.saturating_sub(former) > 2 * self.config.consensus.heartbeat;
        if is_late && self.leads() && self.published().members.current.len() > 1 {
            self.figures.late_heartbeats.add(1);
        }
    }

    /// For how long the node has not handled its timers.
    pub(crate) fn absent(&self) -> Duration {
        let worked = Duration::from_millis(self.worked_ms.load(Ordering::Relaxed));
        self.clock.now().0.saturating_sub(worked)
    }

    /// Closes the engine and the log, so that they can be opened again. The threads and the long
    /// reads must have ended.
    pub(crate) fn close_stores(&self) {
        // Handles can outlive the member. The view in their published state would keep the engine's
        // files open.
        let closed = self.published().closed();
        self.published.send_replace(Arc::new(closed));
        self.loans.clear();
        self.stores.close();
    }

    /// Ends the member after a short while, because it was removed from the cluster.
    pub(crate) fn removed(&self) {
        let shared = self.weak();
        self.runtime.spawn(async move {
            tokio::time::sleep(REMOVED_GRACE).await;
            if let Some(shared) = shared.upgrade() {
                shared.end(Ending::Removed);
            }
        });
    }

    /// Ends the member at once, unless it has ended before. Work that waits is dropped, and
    /// requests that wait are answered with an error.
    pub(crate) fn end(&self, ending: Ending) {
        // The reason is set first, because the thread `durable` reads it when it ends. It must not
        // sync an engine that has failed.
        self.ending.send_if_modified(|ended| {
            let first = ended.is_none();
            if first {
                *ended = Some(ending);
            }
            first
        });
        self.orderer.lose();
        self.log_writer.lose();
        self.applier.lose();
        self.durable.close();
        self.looking.close();
        self.waiters.close(|| Err(Error::Stopped));
        self.inquiries.close(|| Err(Error::Stopped));
        self.calls.close(|| Err(CallError::NoAnswer));
        self.streams.close();
        self.peers.disconnect();
    }

    /// Ends the member if a call on a thread for blocking calls has panicked. Otherwise the runtime
    /// has ended, and the member ends with it.
    pub(crate) fn unfinished(&self, call: JoinError) -> Error {
        if let Ok(panic) = call.try_into_panic() {
            self.end(Ending::Bug(panic_message(&*panic)));
        }
        Error::Stopped
    }
}
