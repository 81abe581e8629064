//! The calls of the `History` service.

use proto::etcdserverpb::{HashKvRequest, HashKvResponse};
use proto::historypb::{TimesRequest, TimesResponse};

use crate::call::send;
use crate::client::Client;
use crate::error::Error;

impl Client {
    /// Like [`hash_kv`](Self::hash_kv), but the member reads only what has changed since the
    /// previous such call, so this does not detect corruption. etcd, and etcdd up to 0.1.3, read
    /// everything.
    ///
    /// # Errors
    ///
    /// As [`hash_kv`](Self::hash_kv).
    pub async fn cached_hash(&self, revision: i64) -> Result<HashKvResponse, Error> {
        match self.call(HashKvRequest { revision }, send!(history.cached_hash)).await {
            Err(Error::Refused { code: tonic::Code::Unimplemented, .. }) => {
                self.hash_kv(revision).await
            }
            response => response,
        }
    }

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
