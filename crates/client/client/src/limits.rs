//! Client methods for prefix quotas and per-user limits. Only etcdd implements these RPCs.

use proto::limits::{LimitChange, LimitList};
use proto::limitspb::{ChangeRequest, ListRequest};

use crate::call::send;
use crate::client::Client;
use crate::compat::is_unimplemented;
use crate::error::Error;

impl Client {
    /// Returns all prefix quotas with their usage, and all per-user limits. Requires the `root`
    /// role.
    ///
    /// # Errors
    ///
    /// Fails if the member rejects the request ([`Error::Refused`]), is unreachable, or times out.
    /// The code is [`Unimplemented`](crate::Code) if the member runs etcd, or an etcdd release
    /// without limits.
    pub async fn limits(&self) -> Result<LimitList, Error> {
        match self.call(ListRequest::default(), send!(limits.limits_list)).await {
            Err(error) if is_unimplemented(&error) => {
                self.legacy_limits(LimitList::request()).await
            }
            result => Ok(result?.limits.unwrap_or_default()),
        }
    }

    /// Sets or deletes a prefix quota or a user's limits. Returns all limits after the change.
    ///
    /// # Errors
    ///
    /// Fails like [`limits`](Self::limits). The code is `NotFound` if there is nothing to delete.
    pub async fn change_limit(&self, change: &LimitChange) -> Result<LimitList, Error> {
        match self.call(ChangeRequest::from(change.clone()), send!(limits.limits_change)).await {
            Err(error) if is_unimplemented(&error) => self.legacy_limits(change.request()).await,
            result => Ok(result?.limits.unwrap_or_default()),
        }
    }
}
