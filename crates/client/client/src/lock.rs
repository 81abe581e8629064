//! Distributed locks, each held by one session at a time.

use bytes::Bytes;

use crate::error::Error;
use crate::keeper::Lost;
use crate::session::{HeldKey, Session};
use crate::txn::Compare;

/// A guard for a lock that a session holds. Dropping it releases the lock in the background.
///
/// The session can lose the lock while the guard still exists, for example if the process stalls
/// for longer than the lease TTL. Put operations that must not run without the lock in a
/// transaction with [`Lock::compare`].
#[derive(Debug)]
#[must_use = "the lock is released when this value is dropped"]
pub struct Lock {
    held_key: HeldKey,
    revision: i64,
}

impl Session {
    /// Waits until this session holds the lock `name`. Sessions acquire the lock in arrival order.
    /// Calls on the same session also exclude each other. The client's timeout applies to each
    /// request, but not to the wait.
    ///
    /// If the caller drops the future, the session stops waiting.
    ///
    /// # Errors
    ///
    /// Returns [`Error::NotOwner`] if the lease ends during the wait. Also fails if a request
    /// fails.
    pub async fn lock(&self, name: impl AsRef<[u8]>) -> Result<Lock, Error> {
        let name = name.as_ref();
        let local_guard = self.local_lock(name).lock_owned().await;
        let (ownership, header) = locks::lock(self.client(), name, self.lease()).await?;
        Ok(Lock { held_key: HeldKey::new(self, ownership, local_guard), revision: header.revision })
    }

    /// Acquires the lock `name` if it is free. Returns `None` if it is not.
    ///
    /// # Errors
    ///
    /// Fails if the member rejects the request, is unreachable, or times out.
    pub async fn try_lock(&self, name: impl AsRef<[u8]>) -> Result<Option<Lock>, Error> {
        let name = name.as_ref();
        let Ok(local_guard) = self.local_lock(name).try_lock_owned() else { return Ok(None) };
        match locks::try_lock(self.client(), name, self.lease()).await {
            Ok((ownership, header)) => {
                let held_key = HeldKey::new(self, ownership, local_guard);
                Ok(Some(Lock { held_key, revision: header.revision }))
            }
            Err(locks::Error::Locked) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }
}

impl Lock {
    /// Returns the key that represents the lock. It exists until the lock is released or lost.
    pub fn key(&self) -> &Bytes {
        &self.held_key.ownership().key
    }

    /// Returns the revision at which the session acquired the lock.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Returns a transaction comparison that holds until the lock is released or lost.
    pub fn compare(&self) -> Compare {
        self.held_key.compare()
    }

    /// Waits until the lock's key is deleted, or the session has lost its lease. Returns the
    /// reason. Each call reads and watches the key, so keep the future instead of calling again.
    pub async fn lost(&self) -> Lost {
        self.held_key.lost().await
    }

    /// Releases the lock.
    ///
    /// # Errors
    ///
    /// Returns [`Error::NotOwner`] if the session had already lost the lock, in which case another
    /// session may have held it since. Also fails if the request fails.
    pub async fn release(self) -> Result<(), Error> {
        self.held_key.release().await
    }
}
