//! Calls for the quotas of prefixes and the limits of users. Only etcdd answers them.

use proto::limits::{LimitChange, LimitList};
use proto::limitspb::{ChangeRequest, ListRequest};

use crate::call::send;
use crate::client::Client;
use crate::compat::is_unimplemented;
use crate::error::Error;

impl Client {
    /// All quotas with their usage, and all limits of users. This needs the role `root`.
    ///
    /// # Errors
    ///
    /// [`Error::Refused`], or a connection error or timeout, as in every call. The code is
    /// [`Unimplemented`](crate::Code) if the member runs etcd, or an etcdd without limits.
    pub async fn limits(&self) -> Result<LimitList, Error> {
        match self.call(ListRequest::default(), send!(limits.limits_list)).await {
            Err(error) if is_unimplemented(&error) => {
                self.legacy_limits(LimitList::request()).await
            }
            result => Ok(result?.limits.unwrap_or_default()),
        }
    }

    /// Sets or deletes a quota or the limits of a user. Returns all limits after this change.
    ///
    /// # Errors
    ///
    /// As [`limits`](Self::limits). The code is `NotFound` if there is nothing to delete.
    pub async fn change_limit(&self, change: &LimitChange) -> Result<LimitList, Error> {
        match self.call(ChangeRequest::from(change.clone()), send!(limits.limits_change)).await {
            Err(error) if is_unimplemented(&error) => self.legacy_limits(change.request()).await,
            result => Ok(result?.limits.unwrap_or_default()),
        }
    }
}
