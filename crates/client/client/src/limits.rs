//! Calls for the quotas of prefixes and the limits of users. Only etcdd answers them.

use proto::etcdserverpb::DowngradeRequest;
use proto::limits::{LimitChange, LimitList, UNSUPPORTED};
use tonic::Code;

use crate::call::send;
use crate::client::Client;
use crate::error::Error;

/// Replaces the server's text, which only says that it does not know the call.
const NOT_SUPPORTED: &str = "quotas and limits are not supported by this member: it runs etcd or \
    an older version of etcdd";

impl Client {
    /// All quotas with their usage, and all limits of users. This needs the role `root`.
    ///
    /// # Errors
    ///
    /// [`Error::Refused`], or a connection error or timeout, as in every call. The code is
    /// [`Code::Unimplemented`] if the member runs etcd, or an etcdd without limits.
    pub async fn limits(&self) -> Result<LimitList, Error> {
        self.call_limits(LimitList::request()).await
    }

    /// Sets or deletes a quota or the limits of a user. Returns all limits after this change.
    ///
    /// # Errors
    ///
    /// As [`limits`](Self::limits). The code is [`Code::NotFound`] if there is nothing to delete.
    pub async fn change_limit(&self, change: &LimitChange) -> Result<LimitList, Error> {
        self.call_limits(change.request()).await
    }

    async fn call_limits(&self, request: DowngradeRequest) -> Result<LimitList, Error> {
        let answer = self.call(request, send!(maintenance.downgrade)).await.map_err(explained)?;
        LimitList::from_answer(&answer.version).ok_or_else(|| Error::Transport {
            message: "the member's list of limits is malformed".to_owned(),
        })
    }
}

/// etcd 3.4 lacks the method, and later versions reject the action.
fn explained(error: Error) -> Error {
    match error {
        Error::Refused { code, message, reason }
            if code == Code::Unimplemented || message == UNSUPPORTED =>
        {
            Error::Refused { code: Code::Unimplemented, message: NOT_SUPPORTED.to_owned(), reason }
        }
        error => error,
    }
}
