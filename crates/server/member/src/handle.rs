//! [`Handle`], through which an embedding application reads a member's keys and its leadership.

use host::{LeaderStatus, MemberHandle};
use state::{Fault, Published};

/// A running member, for the application that embeds it. Cheap to clone. To write or to watch, pass
/// [`Member::services`](crate::Member::services) to a client.
#[derive(Clone)]
pub struct Handle(pub(crate) MemberHandle);

impl Handle {
    /// Returns the current leader, as far as this member knows.
    #[must_use]
    pub fn leading(&self) -> LeaderStatus {
        self.0.cluster().leader_status()
    }

    /// Waits until this member has applied every write that was completed anywhere in the cluster
    /// before this call.
    ///
    /// # Errors
    ///
    /// Returns an error if a leader and a quorum do not confirm the read in time.
    pub async fn linearize(&self) -> Result<(), host::Error> {
        self.0.keyspace().linearize().await
    }

    /// Runs `read` on the state that this member has applied, on a blocking thread. It checks no
    /// permissions.
    ///
    /// # Errors
    ///
    /// Fails if too many reads are queued, or if the member has stopped. A [`Fault`] from `read`
    /// stops the member.
    pub async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Published) -> Result<T, Fault> + Send + 'static,
    ) -> Result<T, host::Error> {
        self.0.keyspace().read(read).await
    }
}
