//! The key-value operations that the lock and election algorithms need.

use proto::etcdserverpb::{
    RangeRequest, RangeResponse, TxnRequest, TxnResponse, WatchCreateRequest, WatchResponse,
};

use crate::pending::PendingLockRequests;

/// Access to etcd's keys. The server implements it in process, and the client over the network.
///
/// Clones access the same keys. The algorithms clone this value often, so cloning must be cheap.
pub trait Keyspace: Clone + Send + Sync + 'static {
    /// Why a request or a watch failed.
    type Error: Send;

    /// A running watch. It ends when it is dropped.
    type Watcher: Send;

    /// Reads keys. The read must be linearizable.
    fn range(
        &self,
        request: RangeRequest,
    ) -> impl Future<Output = Result<RangeResponse, Self::Error>> + Send;

    /// Executes a transaction. An implementation must not retry one that may have been executed.
    fn txn(
        &self,
        request: TxnRequest,
    ) -> impl Future<Output = Result<TxnResponse, Self::Error>> + Send;

    /// Creates a watch.
    fn watch(
        &self,
        request: WatchCreateRequest,
    ) -> impl Future<Output = Result<Self::Watcher, Self::Error>> + Send;

    /// Waits for the next response of a watch. Responses without events are allowed.
    ///
    /// # Errors
    ///
    /// Fails if the watch has ended. A response that cancels the watch must be returned as an
    /// error.
    fn next(
        watcher: &mut Self::Watcher,
    ) -> impl Future<Output = Result<WatchResponse, Self::Error>> + Send;

    /// Returns whether a watch failed because the revisions that it needs were compacted. The
    /// algorithms then reread the keys and continue.
    fn is_compacted(error: &Self::Error) -> bool;

    /// Runs a future in the background, for example as a Tokio task. The future completes after a
    /// few requests.
    ///
    /// The algorithms call this when a caller drops one of their futures. The background work
    /// deletes the session's key, which would otherwise block all other sessions until the lease
    /// ends. This method is called from destructors, so it must not panic. `tokio::spawn` panics
    /// outside a runtime, but `spawn` on a stored runtime handle does not.
    fn spawn(&self, work: impl Future<Output = ()> + Send + 'static);

    /// Returns the tracker of in-flight requests. All callers that may use the same lease must
    /// share one tracker. So a server has a single tracker, and all clones of a client share one.
    fn pending_requests(&self) -> &PendingLockRequests;
}
