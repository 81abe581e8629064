//! [`Keyspace`], the interface for keys, revisions, leases, watches, alarms and the quota.

use std::sync::Arc;

use node::ProposalPriority;
use state::{Command, CommandOp, Fault, Outcome, Published, StorageQuota, TimeToLive};
use tokio::sync::watch;
use units::{LeaseId, NodeId, Revision};

use crate::disks::KeyspaceHash;
use crate::error::{Error, WriteError};
use crate::requests::{AllowedLeader, LeaseKeys, LeaseRequests, WatchStream};
use crate::running::MemberSubsystems;
use crate::tokens::SimpleTokens;

/// The data that clients see: keys and their revisions, leases, watches, users, alarms and the
/// quota. The log, the threads and the caches behind it belong to the
/// [member](crate::MemberHandle). Cheap to clone.
#[derive(Clone)]
pub struct Keyspace {
    member: Arc<MemberSubsystems>,
    leases: Arc<LeaseRequests>,
    tokens: Arc<SimpleTokens>,
}

impl Keyspace {
    pub(crate) fn new(member: Arc<MemberSubsystems>) -> Self {
        let leases = Arc::clone(&member.peer_rpc.leases);
        let tokens = Arc::clone(&member.tokens);
        Self { member, leases, tokens }
    }

    /// Returns the state that this member has applied. It may be behind what the cluster has
    /// committed; see [`linearize`](Self::linearize).
    #[must_use]
    pub fn published(&self) -> Arc<Published> {
        self.member.latest.published()
    }

    /// Calls `read` on the published state, to get a value from it. This is cheaper than
    /// [`published`](Self::published), but holds a lock: `read` must return quickly, and must not
    /// access the published state again.
    pub fn peek<T>(&self, read: impl FnOnce(&Published) -> T) -> T {
        self.member.latest.peek(|published| read(published))
    }

    /// Subscribes to the state that this member has applied.
    #[must_use]
    pub fn watch_published(&self) -> watch::Receiver<Arc<Published>> {
        self.member.latest.watch_published()
    }

    /// Subscribes to changes of users and roles, and of whether authentication is enabled.
    #[must_use]
    pub fn watch_auth(&self) -> watch::Receiver<()> {
        self.member.latest.auth_changed.subscribe()
    }

    /// Waits until the [published](Self::published) state contains every write that was completed
    /// anywhere in the cluster before this call.
    ///
    /// # Errors
    ///
    /// Returns an error if a leader and a quorum do not confirm the read in time.
    pub async fn linearize(&self) -> Result<(), Error> {
        self.member.requests.linearize_batched().await
    }

    /// Runs a short read on the calling thread. The read may access only a few records. Those are
    /// usually in the engine's caches, so passing the read to another thread would cost several
    /// times as much as the read itself.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::Stopped`] if the read hits an engine fault.
    pub fn read_inline<T>(
        &self,
        read: impl FnOnce(&Published) -> Result<T, Fault>,
    ) -> Result<T, Error> {
        self.member
            .stores
            .pace
            .run_short_read(|| read(&self.published()))
            .map_err(|fault| self.member.shutdown.fail(fault))
    }

    /// Runs a read that may take long, on a blocking thread. For short reads, see
    /// [`read_inline`](Self::read_inline).
    ///
    /// # Errors
    ///
    /// Fails with [`Error::TooManyRequests`] if too many reads are queued. Fails with
    /// [`Error::Stopped`] if the member has stopped, or stops because the read hit an engine fault.
    pub async fn read<T, F>(&self, read: F) -> Result<T, Error>
    where
        T: Send + 'static,
        F: FnOnce(&Published) -> Result<T, Fault> + Send + 'static,
    {
        self.member.reads.read_for_client(&self.member.stores.pace, read).await
    }

    /// Runs the next step of a streamed [`read`](Self::read), on the engine view that the caller
    /// has kept. The step is never rejected for overload, because the client has already received
    /// some of the response.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::Stopped`] if the member has stopped, or if the read hits an engine
    /// fault.
    pub async fn read_next<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> Result<T, Fault> + Send + 'static,
    ) -> Result<T, Error> {
        self.member.reads.read(|_| read()).await
    }

    /// Runs `work`, which keeps a view of the engine open. If the member stops first, `work` is
    /// dropped before the engine is closed, and this returns `None`.
    pub async fn with_view<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        self.member.reads.with_view(work).await
    }

    /// Proposes a command, and waits until it is applied. Sets the ID in the command's header, and
    /// leaves the other fields unchanged. If the response would exceed
    /// [`state::RESPONSE_BYTES_MAX`], the command takes effect, but the result is only
    /// [`Outcome::Done`].
    ///
    /// # Errors
    ///
    /// Returns an error if the request is refused, or if its outcome is unknown.
    #[inline]
    pub fn propose(&self, command: Command) -> impl Future<Output = Result<Outcome, Error>> + Send {
        let priority = self.proposal_priority(&command);
        self.member.requests.propose(command, priority, AllowedLeader::AnyLeader)
    }

    /// Like [`propose`](Self::propose), but for a client's command. It also rejects a command that
    /// would exceed the backend quota, and its error says why a command was rejected.
    #[inline]
    pub fn write(
        &self,
        command: Command,
    ) -> impl Future<Output = Result<Outcome, WriteError>> + Send {
        let quota = StorageQuota { bytes_max: self.member.config.state.quota_bytes };
        let priority = self.proposal_priority(&command);
        self.member.requests.write(command, priority, AllowedLeader::AnyLeader, Some(quota))
    }

    /// Opens a watch stream.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::Stopped`] or [`Error::TooManyRequests`].
    pub fn watch(&self) -> Result<WatchStream, Error> {
        WatchStream::open(&self.member.requests, &self.member.memory)
    }

    /// Generates an ID that is unique in the cluster. Request IDs and lease IDs both come from this
    /// generator, so they never collide.
    #[must_use]
    pub fn next_id(&self) -> u64 {
        self.member.ids.next_id()
    }

    /// Renews a lease, if necessary through the leader. Returns its TTL in seconds, or `None` if
    /// there is no such lease.
    ///
    /// # Errors
    ///
    /// Returns an error if the leader does not respond.
    pub async fn keep_alive(&self, id: LeaseId) -> Result<Option<i64>, Error> {
        self.leases.keep_alive(id).await
    }

    /// Returns the remaining TTL of a lease, as the leader knows it; `None` if there is no such
    /// lease.
    ///
    /// # Errors
    ///
    /// Returns an error if the leader does not respond.
    pub async fn time_to_live(
        &self,
        id: LeaseId,
        keys: LeaseKeys,
    ) -> Result<Option<TimeToLive>, Error> {
        self.leases.time_to_live(id, keys).await
    }

    /// Lists all leases that this member knows of. On the leader, the lease that expires next comes
    /// first.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::Stopped`] or [`Error::TooManyRequests`].
    pub async fn leases(&self) -> Result<Vec<LeaseId>, Error> {
        self.leases.list().await
    }

    /// Returns the user to whom an auth token was issued; `None` if the token is not valid. Each
    /// use extends the token's lifetime.
    #[must_use]
    pub fn user_of(&self, token: &str) -> Option<Arc<str>> {
        self.tokens.user(token)
    }

    /// Returns the hash of a member's keyspace at a revision; 0 means that member's latest
    /// revision.
    ///
    /// # Errors
    ///
    /// Returns an error if the member does not respond, or cannot read the revision.
    pub async fn hash(&self, member: NodeId, revision: Revision) -> Result<KeyspaceHash, Error> {
        self.member.peer_rpc.hash(member, revision).await
    }

    /// Like [`hash`](Self::hash) for this member, but reads only what has changed since the
    /// previous call. It therefore does not detect corruption.
    ///
    /// # Errors
    ///
    /// Returns an error if the member cannot read the revision.
    pub async fn cached_hash(&self, revision: Revision) -> Result<KeyspaceHash, Error> {
        self.member.peer_rpc.cached_hash(revision).await
    }

    fn proposal_priority(&self, command: &Command) -> ProposalPriority {
        let is_urgent = matches!(CommandOp::of(command), CommandOp::Revoke(_))
            && self.member.config.urgent_revocations;
        if is_urgent { ProposalPriority::Urgent } else { ProposalPriority::Normal }
    }
}
