//! The call of the `History` service.

use proto::historypb::{TimesRequest, TimesResponse};

use crate::call::send;
use crate::client::Client;
use crate::error::Error;

impl Client {
    /// A member's map from time to revision. etcd, and etcdd up to 0.1.3, have none.
    ///
    /// # Errors
    ///
    /// [`Error::Refused`], or a connection error or timeout, as in every call.
    pub async fn revision_times(&self) -> Result<Option<TimesResponse>, Error> {
        match self.call(TimesRequest::default(), send!(history.revision_times)).await {
            Err(Error::Refused { code: tonic::Code::Unimplemented, .. }) => Ok(None),
            response => response.map(Some),
        }
    }
}
