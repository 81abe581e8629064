//! Leader election for applications: one session leads at a time, and others can observe the
//! leader.

use std::fmt;

use bytes::Bytes;
use proto::v3electionpb::LeaderResponse;

use crate::client::Client;
use crate::error::Error;
use crate::keeper::Lost;
use crate::session::{HeldKey, Session};
use crate::txn::Compare;

/// A guard for a session's leadership in an election. Dropping it resigns in the background.
///
/// The session can lose the leadership while the guard still exists, for example if the process
/// stalls for longer than the lease TTL. Put operations that only the leader may execute in a
/// transaction with [`Leadership::compare`].
#[derive(Debug)]
#[must_use = "the session resigns when this value is dropped"]
pub struct Leadership {
    held_key: HeldKey,
}

impl Session {
    /// Waits until this session wins the election `name`. Candidates win in arrival order.
    /// Observers see `value`, for example the leader's address. The client's timeout applies to
    /// each request, but not to the wait.
    ///
    /// Dropping the future withdraws the candidacy. If the session already leads this election, the
    /// call waits until that [`Leadership`] is dropped.
    ///
    /// # Errors
    ///
    /// Returns [`Error::NotOwner`] if the lease ends during the wait. Also fails if a request
    /// fails.
    pub async fn campaign(
        &self,
        name: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
    ) -> Result<Leadership, Error> {
        let name = name.as_ref();
        let local_guard = self.local_lock(name).lock_owned().await;
        let campaign = locks::campaign(self.client(), name, self.lease(), value.into());
        let (ownership, _) = campaign.await?;
        Ok(Leadership { held_key: HeldKey::new(self, ownership, local_guard) })
    }
}

impl Leadership {
    /// Returns the key that proves the leadership. The key exists until the session resigns or
    /// loses the leadership.
    pub fn key(&self) -> &Bytes {
        &self.held_key.ownership().key
    }

    /// Returns a transaction comparison that holds until the session resigns or loses the
    /// leadership.
    pub fn compare(&self) -> Compare {
        self.held_key.compare()
    }

    /// Changes the value that observers see.
    ///
    /// # Errors
    ///
    /// Returns [`Error::NotOwner`] if the session has lost the leadership. Also fails if the
    /// request fails.
    pub async fn proclaim(&self, value: impl Into<Bytes>) -> Result<(), Error> {
        let client = self.held_key.session().client();
        locks::proclaim(client, self.held_key.ownership(), value.into()).await?;
        Ok(())
    }

    /// Waits until the leadership is lost, like [`Lock::lost`](crate::Lock::lost).
    pub async fn lost(&self) -> Lost {
        self.held_key.lost().await
    }

    /// Gives up the leadership, so that the next candidate leads. Also succeeds if the session has
    /// already lost the leadership.
    ///
    /// # Errors
    ///
    /// Fails if the member rejects the request, is unreachable, or times out.
    pub async fn resign(self) -> Result<(), Error> {
        match self.held_key.release().await {
            Err(Error::NotOwner { .. }) => Ok(()),
            outcome => outcome,
        }
    }
}

impl Client {
    /// Returns the current leader's key and value, or `None` if the election has no leader.
    ///
    /// # Errors
    ///
    /// Fails if the member rejects the request, is unreachable, or times out.
    pub async fn leader(&self, name: impl AsRef<[u8]>) -> Result<Option<LeaderResponse>, Error> {
        match locks::leader(self, name.as_ref()).await {
            Ok(leader) => Ok(Some(leader)),
            Err(locks::Error::NoLeader) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Observes the leaders of an election, starting with the current one.
    pub fn observe(&self, name: impl AsRef<[u8]>) -> Leaders {
        Leaders(locks::observe(self, name.as_ref()))
    }
}

/// A stream of an election's leaders and their values, in order. It may skip short-lived leaders or
/// values, but never the latest one.
pub struct Leaders(locks::LeaderObserver<Client>);

impl Leaders {
    /// Waits for the next leader, or for a new value from the current one. This method is
    /// cancel-safe.
    ///
    /// # Errors
    ///
    /// Fails if a request to the cluster fails. The next call tries again.
    pub async fn next(&mut self) -> Result<LeaderResponse, Error> {
        Ok(self.0.next().await?)
    }
}

impl fmt::Debug for Leaders {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Leaders").finish_non_exhaustive()
    }
}
