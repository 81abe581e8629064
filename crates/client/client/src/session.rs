//! Sessions: leases that are kept alive, for locks and elections.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use locks::{Keyspace, Ownership, PendingLockRequests};
use parking_lot::Mutex;
use proto::etcdserverpb::{
    RangeRequest, RangeResponse, TxnRequest, TxnResponse, WatchCreateRequest, WatchResponse,
};
use tokio::sync;

use crate::client::Client;
use crate::error::Error;
use crate::keeper::{Keeper, Lost};
use crate::kv::Get;
use crate::txn::{Compare, Txn};
use crate::watch::{Watch, Watcher};

/// A lease that is kept alive. Locks and elections use it: if the program crashes or loses its
/// connection, the lease expires, and other sessions get their turn.
///
/// Clones share the lease. It is kept alive until the last clone is dropped, including those in
/// [`Lock`](crate::Lock)s and [`Leadership`](crate::Leadership)s. Then it expires, unless
/// [`Session::close`] ends it at once.
///
/// ```no_run
/// # async fn example(client: client::Client) -> Result<(), client::Error> {
/// let session = client.session(10).await?;
/// let lock = session.lock("backup").await?;
/// // Here is the work that only one process may do at a time.
/// lock.release().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Session(Arc<SessionState>);

#[derive(Debug)]
struct SessionState {
    client: Client,
    lease: i64,
    keeper: Keeper,
    /// The turns of the calls of this session, by the name of the lock or election. The cluster
    /// cannot distinguish these calls, because they use the same lease.
    local_locks: Mutex<BTreeMap<Bytes, Weak<sync::Mutex<()>>>>,
}

impl Client {
    /// Starts a session whose lease has this TTL, in seconds. The TTL is also the time for which a
    /// lock stays occupied after its holder has crashed.
    ///
    /// # Errors
    ///
    /// As [`Client::grant`] and [`Client::keep_alive`].
    pub async fn session(&self, ttl_s: i64) -> Result<Session, Error> {
        let lease = self.grant(ttl_s, 0).await?.id;
        let keeper = self.keep_alive(lease).await?;
        let local_locks = Mutex::default();
        Ok(Session(Arc::new(SessionState { client: self.clone(), lease, keeper, local_locks })))
    }
}

impl Session {
    /// The id of the lease. Keys that a program attaches to it are deleted when the session ends.
    pub fn lease(&self) -> i64 {
        self.0.lease
    }

    /// Waits until the lease is lost. The locks and leaderships of this session are then lost, too.
    pub async fn lost(&self) -> Lost {
        self.0.keeper.lost().await
    }

    /// Ends the session. This releases all its locks and leaderships.
    ///
    /// # Errors
    ///
    /// As [`Client::revoke`]. The lease then expires.
    pub async fn close(self) -> Result<(), Error> {
        self.0.client.revoke(self.0.lease).await.map(drop)
    }

    pub(crate) fn client(&self) -> &Client {
        &self.0.client
    }

    /// The turns of the calls of this session for the lock or the election with this name.
    pub(crate) fn local_lock(&self, name: &[u8]) -> Arc<sync::Mutex<()>> {
        let mut local_locks = self.0.local_locks.lock();
        if let Some(local_locks) = local_locks.get(name).and_then(Weak::upgrade) {
            return local_locks;
        }
        local_locks.retain(|_, local_locks| local_locks.strong_count() > 0);
        let new = Arc::default();
        local_locks.insert(Bytes::copy_from_slice(name), Arc::downgrade(&new));
        new
    }
}

/// The key of a session that holds a lock or leads an election. Dropping this value deletes the key
/// in the background.
#[derive(Debug)]
pub(crate) struct HeldKey {
    session: Session,
    /// None after the key was deleted.
    held: Option<(Ownership, sync::OwnedMutexGuard<()>)>,
}

impl HeldKey {
    pub(crate) fn new(
        session: &Session,
        ownership: Ownership,
        permit: sync::OwnedMutexGuard<()>,
    ) -> Self {
        Self { session: session.clone(), held: Some((ownership, permit)) }
    }

    pub(crate) fn session(&self) -> &Session {
        &self.session
    }

    pub(crate) fn ownership(&self) -> &Ownership {
        let (ownership, _) = self.held.as_ref().expect("only `release` removes it");
        ownership
    }

    /// A comparison that holds until the session loses the key.
    pub(crate) fn compare(&self) -> Compare {
        Compare(self.ownership().compare())
    }

    /// Deletes the key. If the caller drops the future, the deletion continues in the background.
    pub(crate) async fn release(mut self) -> Result<(), Error> {
        let (ownership, _permit) = self.held.take().expect("a place is released once");
        locks::unlock(self.session.client(), &ownership).await?;
        Ok(())
    }
}

impl Drop for HeldKey {
    fn drop(&mut self) {
        if let Some((ownership, permit)) = self.held.take() {
            let client = self.session.client().clone();
            self.session.client().spawn(async move {
                // If this fails, the key is deleted when the lease expires.
                drop(locks::unlock(&client, &ownership).await);
                // The next call of this session must not use the key that was to be deleted.
                drop(permit);
            });
        }
    }
}

impl From<locks::Error<Error>> for Error {
    fn from(error: locks::Error<Error>) -> Self {
        match error {
            locks::Error::Keyspace(error) => error,
            error => Self::NotOwner { message: error.to_string() },
        }
    }
}

impl Keyspace for Client {
    type Error = Error;
    type Watcher = Watcher;

    async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Error> {
        self.get(Get(request)).await
    }

    async fn txn(&self, request: TxnRequest) -> Result<TxnResponse, Error> {
        self.txn(Txn(request)).await
    }

    async fn watch(&self, request: WatchCreateRequest) -> Result<Watcher, Error> {
        self.watch(Watch(request)).await
    }

    async fn next(watcher: &mut Watcher) -> Result<WatchResponse, Error> {
        let ended = || Error::Transport { message: "the watch has ended".to_owned() };
        watcher.next().await.ok_or_else(ended)?
    }

    fn is_compacted(error: &Error) -> bool {
        matches!(error, Error::Compacted { .. })
    }

    fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        drop(self.runtime.spawn(work));
    }

    fn pending_requests(&self) -> &PendingLockRequests {
        &self.lock_requests
    }
}
