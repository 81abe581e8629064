//! The errors of locks and elections, with the same messages as in etcd.

/// Why a lock or an election failed. `E` is the error of the [`Keyspace`](crate::Keyspace).
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum Error<E> {
    /// A request or a watch failed.
    #[error(transparent)]
    Keyspace(E),
    /// Another session holds the lock.
    #[error("mutex: Locked by another session")]
    Locked,
    /// The election has no leader.
    #[error("election: no leader")]
    NoLeader,
    /// The session does not lead the election, or its key was deleted while it waited.
    #[error("election: not leader")]
    NotLeader,
    /// The session did not hold the lock when it unlocked it.
    #[error("mutex: lock has already been released")]
    Released,
    /// The session's key was deleted while it waited for the lock. Usually its lease has expired.
    #[error("mutex: session is expired")]
    SessionExpired,
}
