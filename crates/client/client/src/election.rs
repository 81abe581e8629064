//! Elections: one session of the cluster leads at a time, and others can observe which one.

use std::fmt;

use bytes::Bytes;
use proto::v3electionpb::LeaderResponse;

use crate::client::Client;
use crate::error::Error;
use crate::keeper::Lost;
use crate::session::{HeldKey, Session};
use crate::txn::Compare;

/// The leadership of a session in an election. Dropping it resigns in the background.
///
/// The session can lose the leadership before, for example if the program stops for longer than the
/// TTL of the lease. Operations that only the leader may execute belong in a transaction with
/// [`Leadership::compare`].
#[derive(Debug)]
#[must_use = "the session resigns when this value is dropped"]
pub struct Leadership {
    held_key: HeldKey,
}

impl Session {
    /// Waits until this session leads the election with this name. Candidates lead in the order in
    /// which they came. Observers see the value, for example the address of the leader. The
    /// client's timeout applies to each request, but not to the waiting.
    ///
    /// If the caller drops the future, the session is no candidate any more. If the session already
    /// leads, the call waits until the [`Leadership`] is dropped.
    ///
    /// # Errors
    ///
    /// [`Error::NotOwner`] if the lease ended meanwhile. Otherwise as in every call.
    pub async fn campaign(
        &self,
        name: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
    ) -> Result<Leadership, Error> {
        let name = name.as_ref();
        let permit = self.local_lock(name).lock_owned().await;
        let campaign = locks::campaign(self.client(), name, self.lease(), value.into());
        let (ownership, _) = campaign.await?;
        Ok(Leadership { held_key: HeldKey::new(self, ownership, permit) })
    }
}

impl Leadership {
    /// The key that proves the leadership. It exists until the session resigns or loses it.
    pub fn key(&self) -> &Bytes {
        &self.held_key.ownership().key
    }

    /// A comparison for transactions. It holds until the session resigns or loses the leadership.
    pub fn compare(&self) -> Compare {
        self.held_key.compare()
    }

    /// Changes the value that observers see.
    ///
    /// # Errors
    ///
    /// [`Error::NotOwner`] if the session has lost the leadership. Otherwise as in every call.
    pub async fn proclaim(&self, value: impl Into<Bytes>) -> Result<(), Error> {
        let client = self.held_key.session().client();
        locks::proclaim(client, self.held_key.ownership(), value.into()).await?;
        Ok(())
    }

    /// Waits until the session has lost its lease, and thereby the leadership.
    pub async fn lost(&self) -> Lost {
        self.held_key.session().lost().await
    }

    /// Gives up the leadership. The next candidate then leads. This succeeds, too, if the session
    /// had lost the leadership before.
    ///
    /// # Errors
    ///
    /// As in every call.
    pub async fn resign(self) -> Result<(), Error> {
        match self.held_key.release().await {
            Err(Error::NotOwner { .. }) => Ok(()),
            outcome => outcome,
        }
    }
}

impl Client {
    /// The key and the value of the leader of an election, or `None` if there is no leader.
    ///
    /// # Errors
    ///
    /// As in every call.
    pub async fn leader(&self, name: impl AsRef<[u8]>) -> Result<Option<LeaderResponse>, Error> {
        match locks::leader(self, name.as_ref()).await {
            Ok(leader) => Ok(Some(leader)),
            Err(locks::Error::NoLeader) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Observes who leads an election, from the current leader on.
    pub fn observe(&self, name: impl AsRef<[u8]>) -> Leaders {
        Leaders(locks::observe(self, name.as_ref()))
    }
}

/// The leaders of an election and their values, in order. It may skip those that were replaced
/// soon, but never the last one.
pub struct Leaders(locks::LeaderObserver<Client>);

impl Leaders {
    /// Waits for the next leader, or for a new value of the current one. If the caller drops the
    /// future, the next call continues.
    ///
    /// # Errors
    ///
    /// As in every call. The next call then tries again.
    pub async fn next(&mut self) -> Result<LeaderResponse, Error> {
        Ok(self.0.next().await?)
    }
}

impl fmt::Debug for Leaders {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Leaders").finish_non_exhaustive()
    }
}
