//! Sessions: leases that are kept alive, on which locks and elections are built.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use locks::{Keyspace, Ownership, PendingLockRequests};
use parking_lot::Mutex;
use proto::etcdserverpb::{
    RangeRequest, RangeResponse, TxnRequest, TxnResponse, WatchCreateRequest, WatchResponse,
};
use tokio::{sync, time};

use crate::client::Client;
use crate::error::Error;
use crate::keeper::{Keeper, Lost};
use crate::kv::Get;
use crate::txn::{Compare, Txn};
use crate::watch::{Watch, Watcher};

/// The delay before a held key is read again after its watch has ended. If the user may create no
/// more watchers, this is how soon a deletion is noticed.
const RECHECK_DELAY: Duration = Duration::from_secs(1);

/// A lease that is kept alive, for locks and elections. If the process crashes or loses its
/// connection, the lease expires, and other sessions can take over.
///
/// Clones share the lease. It is kept alive until the last clone is dropped, including the clones
/// inside [`Lock`](crate::Lock) and [`Leadership`](crate::Leadership) guards. It then expires,
/// unless [`Session::close`] has revoked it.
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
    /// One local mutex per lock or election name, to serialize this session's own calls. The
    /// cluster cannot distinguish these calls, because they use the same lease.
    local_locks: Mutex<BTreeMap<Bytes, Weak<sync::Mutex<()>>>>,
}

impl Client {
    /// Starts a session whose lease has this TTL, in seconds. The TTL is also how long a lock stays
    /// held after its holder has crashed.
    ///
    /// # Errors
    ///
    /// Fails like [`Client::grant`] and [`Client::keep_alive`].
    pub async fn session(&self, ttl_s: i64) -> Result<Session, Error> {
        let lease = self.grant(ttl_s, 0).await?.id;
        let keeper = self.keep_alive(lease).await?;
        let local_locks = Mutex::default();
        Ok(Session(Arc::new(SessionState { client: self.clone(), lease, keeper, local_locks })))
    }
}

impl Session {
    /// Returns the lease ID. Keys attached to this lease are deleted when the session ends.
    pub fn lease(&self) -> i64 {
        self.0.lease
    }

    /// Waits until the lease is lost. The locks and leaderships of this session are then lost, too.
    pub async fn lost(&self) -> Lost {
        self.0.keeper.lost().await
    }

    /// Ends the session by revoking its lease, which releases all its locks and leaderships.
    ///
    /// # Errors
    ///
    /// Fails like [`Client::revoke`], in which case the lease is left to expire.
    pub async fn close(self) -> Result<(), Error> {
        self.0.client.revoke(self.0.lease).await.map(drop)
    }

    pub(crate) fn client(&self) -> &Client {
        &self.0.client
    }

    /// Returns the local mutex that serializes this session's calls for the lock or election
    /// `name`.
    pub(crate) fn local_lock(&self, name: &[u8]) -> Arc<sync::Mutex<()>> {
        let mut local_locks = self.0.local_locks.lock();
        if let Some(local_locks) = local_locks.get(name).and_then(Weak::upgrade) {
            return local_locks;
        }
        local_locks.retain(|_, local_locks| local_locks.strong_count() > 0);
        let mutex = Arc::default();
        local_locks.insert(Bytes::copy_from_slice(name), Arc::downgrade(&mutex));
        mutex
    }
}

/// The key through which a session holds a lock or leads an election. Dropping this value deletes
/// the key in the background.
#[derive(Debug)]
pub(crate) struct HeldKey {
    session: Session,
    /// The key, and the guard of the session's local mutex for its name. `None` once released.
    held: Option<(Ownership, sync::OwnedMutexGuard<()>)>,
}

impl HeldKey {
    pub(crate) fn new(
        session: &Session,
        ownership: Ownership,
        local_guard: sync::OwnedMutexGuard<()>,
    ) -> Self {
        Self { session: session.clone(), held: Some((ownership, local_guard)) }
    }

    pub(crate) fn session(&self) -> &Session {
        &self.session
    }

    pub(crate) fn ownership(&self) -> &Ownership {
        let (ownership, _) = self.held.as_ref().expect("the key is held until `release` or `drop`");
        ownership
    }

    /// Returns a transaction comparison that holds until the session loses the key.
    pub(crate) fn compare(&self) -> Compare {
        Compare(self.ownership().compare())
    }

    /// Waits until the key is deleted, or its lease is lost. The lease alone would not do: the next
    /// session takes over as soon as the key is gone, up to a third of the TTL before a renewal
    /// fails.
    pub(crate) async fn lost(&self) -> Lost {
        let deletion = async {
            // The session reports an outage once it has lasted for the TTL.
            while self.wait_for_deletion().await.is_err() {
                time::sleep(RECHECK_DELAY).await;
            }
        };
        tokio::select! {
            lost = self.session.lost() => lost,
            () = deletion => Lost::Ended,
        }
    }

    async fn wait_for_deletion(&self) -> Result<(), Error> {
        let client = self.session.client();
        let Ownership { key, revision, .. } = self.ownership();
        let response = client.get(Get::new(key.clone()).keys_only()).await?;
        if response.kvs.first().is_none_or(|record| record.create_revision != *revision) {
            return Ok(());
        }
        let next_revision = response.header.unwrap_or_default().revision + 1;
        let watch = Watch::new(key.clone()).start_revision(next_revision).without_puts();
        let mut watcher = client.watch(watch).await?;
        while Client::next(&mut watcher).await?.events.is_empty() {}
        Ok(())
    }

    /// Deletes the key. If the caller drops the future, the deletion continues in the background.
    pub(crate) async fn release(mut self) -> Result<(), Error> {
        let (ownership, _local_guard) = self.held.take().expect("the key is released only once");
        locks::unlock(self.session.client(), &ownership).await?;
        Ok(())
    }
}

impl Drop for HeldKey {
    fn drop(&mut self) {
        if let Some((ownership, local_guard)) = self.held.take() {
            let client = self.session.client().clone();
            self.session.client().spawn(async move {
                // If this fails, the key is deleted when the lease expires.
                drop(locks::unlock(&client, &ownership).await);
                // Release the local mutex only now, so that the session's next call cannot reuse
                // the key that is being deleted.
                drop(local_guard);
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
        let watch_ended = || Error::Transport { message: "the watch has ended".to_owned() };
        watcher.next().await.ok_or_else(watch_ended)?
    }

    fn is_compacted(error: &Error) -> bool {
        matches!(error, Error::Compacted { .. })
    }

    fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        drop(self.runtime.spawn(work));
    }

    fn pending_requests(&self) -> &PendingLockRequests {
        &self.pending_lock_requests
    }
}
