//! Locks that one session of the cluster holds at a time.

use bytes::Bytes;

use crate::error::Error;
use crate::keeper::Lost;
use crate::session::{HeldKey, Session};
use crate::txn::Compare;

/// A lock that a session holds. Dropping it releases the lock in the background.
///
/// The session can lose the lock before, for example if the program stops for longer than the TTL
/// of the lease. Operations that must not run without the lock belong in a transaction with
/// [`Lock::compare`].
#[derive(Debug)]
#[must_use = "the lock is released when this value is dropped"]
pub struct Lock {
    held_key: HeldKey,
    revision: i64,
}

impl Session {
    /// Waits until this session holds the lock with this name. The cluster gives the lock to
    /// waiting sessions in the order in which they came. Calls of the same session also exclude
    /// each other. The client's timeout applies to each request, but not to the waiting.
    ///
    /// If the caller drops the future, the session stops waiting.
    ///
    /// # Errors
    ///
    /// [`Error::NotOwner`] if the lease ended meanwhile. Otherwise as in every call.
    pub async fn lock(&self, name: impl AsRef<[u8]>) -> Result<Lock, Error> {
        let name = name.as_ref();
        let permit = self.local_lock(name).lock_owned().await;
        let (ownership, header) = locks::lock(self.client(), name, self.lease()).await?;
        Ok(Lock { held_key: HeldKey::new(self, ownership, permit), revision: header.revision })
    }

    /// Takes the lock with this name if it is free. Returns `None` if it is not.
    ///
    /// # Errors
    ///
    /// As in every call.
    pub async fn try_lock(&self, name: impl AsRef<[u8]>) -> Result<Option<Lock>, Error> {
        let name = name.as_ref();
        let Ok(permit) = self.local_lock(name).try_lock_owned() else { return Ok(None) };
        match locks::try_lock(self.client(), name, self.lease()).await {
            Ok((ownership, header)) => {
                let held_key = HeldKey::new(self, ownership, permit);
                Ok(Some(Lock { held_key, revision: header.revision }))
            }
            Err(locks::Error::Locked) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }
}

impl Lock {
    /// The key that holds the lock. It exists until the lock is released or lost.
    pub fn key(&self) -> &Bytes {
        &self.held_key.ownership().key
    }

    /// The revision at which the session had the lock for the first time.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// A comparison for transactions. It holds until the lock is released or lost.
    pub fn compare(&self) -> Compare {
        self.held_key.compare()
    }

    /// Waits until the session has lost its lease, and thereby the lock.
    pub async fn lost(&self) -> Lost {
        self.held_key.session().lost().await
    }

    /// Releases the lock.
    ///
    /// # Errors
    ///
    /// [`Error::NotOwner`] if the session had lost the lock before. Another session may have held
    /// it since. Otherwise as in every call.
    pub async fn release(self) -> Result<(), Error> {
        self.held_key.release().await
    }
}
