//! Client methods for etcdd's `History` service: incremental keyspace hashes, and the mapping from
//! wall-clock time to revision.

use proto::etcdserverpb::{HashKvRequest, HashKvResponse};
use proto::historypb::{TimesRequest, TimesResponse};

use crate::call::send;
use crate::client::Client;
use crate::error::Error;

impl Client {
    /// Like [`hash_kv`](Self::hash_kv), but the member reads only the data that has changed since
    /// the previous call of this RPC. It therefore does not detect corruption. For etcd and its
    /// proxy, this falls back to `hash_kv`, which reads everything.
    ///
    /// # Errors
    ///
    /// Fails like [`hash_kv`](Self::hash_kv).
    pub async fn cached_hash(&self, revision: i64) -> Result<HashKvResponse, Error> {
        match self.call(HashKvRequest { revision }, send!(history.cached_hash)).await {
            Err(Error::Refused { code: tonic::Code::Unimplemented, .. }) => {
                self.hash_kv(revision).await
            }
            response => response,
        }
    }

    /// Returns a member's map from time to revision, or `None` for etcd and its proxy.
    ///
    /// # Errors
    ///
    /// Fails if the member rejects the request ([`Error::Refused`]), is unreachable, or times out.
    pub async fn revision_times(&self) -> Result<Option<TimesResponse>, Error> {
        match self.call(TimesRequest::default(), send!(history.revision_times)).await {
            Err(Error::Refused { code: tonic::Code::Unimplemented, .. }) => Ok(None),
            response => response.map(Some),
        }
    }
}
