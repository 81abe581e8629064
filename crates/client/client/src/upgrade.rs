//! Client methods for etcdd's `Upgrade` service, which completes a rolling upgrade by raising the
//! command level: the set of replicated features that the cluster has enabled. etcd rejects
//! these RPCs with [`Code::Unimplemented`](crate::Code).

use proto::etcdserverpb::{HashKvRequest, HashKvResponse};
use proto::upgradepb::{FinishRequest, FinishResponse, StatusRequest, StatusResponse};

use crate::call::send;
use crate::client::Client;
use crate::error::Error;

impl Client {
    /// Returns each member's release, and the features that are waiting for
    /// [`upgrade_finish`](Self::upgrade_finish).
    ///
    /// # Errors
    ///
    /// Fails if the member rejects the request ([`Error::Refused`]), is unreachable, or times out.
    pub async fn upgrade_status(&self) -> Result<StatusResponse, Error> {
        self.call(StatusRequest::default(), send!(upgrade.upgrade_status)).await
    }

    /// Raises the cluster's command level to the highest one that all members support. Afterwards,
    /// releases that do not support this level cannot open the data.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Refused`] with the reasons if the level cannot be raised. Also fails on a
    /// connection error or timeout.
    pub async fn upgrade_finish(&self) -> Result<FinishResponse, Error> {
        self.call(FinishRequest::default(), send!(upgrade.upgrade_finish)).await
    }

    /// Like [`hash_kv`](Self::hash_kv), but uses the legacy hash algorithm of etcdd up to 0.1.2.
    /// Backups from those releases contain that hash.
    ///
    /// # Errors
    ///
    /// Fails if the member rejects the request ([`Error::Refused`]), is unreachable, or times out.
    pub async fn former_hash(&self, revision: i64) -> Result<HashKvResponse, Error> {
        self.call(HashKvRequest { revision }, send!(upgrade.former_hash)).await
    }
}
