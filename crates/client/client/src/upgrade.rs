//! Calls of the service `Upgrade`. etcd, and etcdd up to 0.1.2, reject them with
//! [`Code::Unimplemented`](crate::Code).

use proto::etcdserverpb::{HashKvRequest, HashKvResponse};
use proto::upgradepb::{FinishRequest, FinishResponse, StatusRequest, StatusResponse};

use crate::call::send;
use crate::client::Client;
use crate::error::Error;

impl Client {
    /// The release of each member, and what waits for [`upgrade_finish`](Self::upgrade_finish).
    ///
    /// # Errors
    ///
    /// [`Error::Refused`], or a connection error or timeout, as in every call.
    pub async fn upgrade_status(&self) -> Result<StatusResponse, Error> {
        self.call(StatusRequest::default(), send!(upgrade.upgrade_status)).await
    }

    /// Raises the cluster's command level to the one that all members know. Releases that lack this
    /// level refuse the data afterwards.
    ///
    /// # Errors
    ///
    /// [`Error::Refused`] with the obstacles, or a connection error or timeout, as in every call.
    pub async fn upgrade_finish(&self) -> Result<FinishResponse, Error> {
        self.call(FinishRequest::default(), send!(upgrade.upgrade_finish)).await
    }

    /// Like [`hash_kv`](Self::hash_kv), by the rules of etcdd up to 0.1.2.
    ///
    /// # Errors
    ///
    /// [`Error::Refused`], or a connection error or timeout, as in every call.
    pub async fn former_hash(&self, revision: i64) -> Result<HashKvResponse, Error> {
        self.call(HashKvRequest { revision }, send!(upgrade.former_hash)).await
    }
}
