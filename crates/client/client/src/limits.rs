//! Client methods for prefix quotas and per-user limits. Only etcdd implements these RPCs.

use proto::limits::{LimitChange, LimitList};
use proto::limitspb::{ChangeRequest, ListRequest};
use tonic::Code;

use crate::call::send;
use crate::client::Client;
use crate::error::Error;

impl Client {
    /// Returns all prefix quotas with their usage, and all per-user limits. Requires the `root`
    /// role.
    ///
    /// # Errors
    ///
    /// Fails if the member rejects the request ([`Error::Refused`]), is unreachable, or times out.
    /// The code is [`Unimplemented`](crate::Code) if the endpoint is etcd, or etcd's proxy.
    pub async fn limits(&self) -> Result<LimitList, Error> {
        let response = self.call(ListRequest::default(), send!(limits.limits_list)).await;
        Ok(response.map_err(explain_unimplemented)?.limits.unwrap_or_default())
    }

    /// Sets or deletes a prefix quota or a user's limits. Returns all limits after the change.
    ///
    /// # Errors
    ///
    /// Fails like [`limits`](Self::limits). The code is `NotFound` if there is nothing to delete.
    pub async fn change_limit(&self, change: &LimitChange) -> Result<LimitList, Error> {
        let request = ChangeRequest::from(change.clone());
        let response = self.call(request, send!(limits.limits_change)).await;
        Ok(response.map_err(explain_unimplemented)?.limits.unwrap_or_default())
    }
}

/// Replaces the message of a server that does not know the service, which names no remedy.
fn explain_unimplemented(mut error: Error) -> Error {
    if let Error::Refused { code: Code::Unimplemented, message, .. } = &mut error {
        "quotas and limits are not supported by this endpoint, which is etcd or etcd's gRPC proxy: \
         use a member that runs etcdd"
            .clone_into(message);
    }
    error
}
