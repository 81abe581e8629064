//! The trait of the service for upgrades.

use async_trait::async_trait;
use proto::{etcdserverpb as pb, upgradepb};
use tonic::Status;

use crate::caller::Caller;

/// `etcdd.upgrade.v1.Upgrade`: the move of a cluster to a newer release. etcd does not have it.
#[async_trait]
pub trait Upgrade: Send + Sync {
    /// Asks each member for its release, and says what waits for the end of the upgrade.
    async fn upgrade_status(
        &self,
        _caller: &Caller,
        _request: upgradepb::StatusRequest,
    ) -> Result<upgradepb::StatusResponse, Status> {
        Err(unknown_service())
    }

    /// Raises the cluster's command level to the one that all members know.
    async fn upgrade_finish(
        &self,
        _caller: &Caller,
        _request: upgradepb::FinishRequest,
    ) -> Result<upgradepb::FinishResponse, Status> {
        Err(unknown_service())
    }

    /// Hashes the keyspace as releases up to 0.1.2 do.
    async fn former_hash(
        &self,
        _caller: &Caller,
        _request: pb::HashKvRequest,
    ) -> Result<pb::HashKvResponse, Status> {
        Err(unknown_service())
    }
}

/// The answer of etcd.
fn unknown_service() -> Status {
    Status::unimplemented("unknown service etcdd.upgrade.v1.Upgrade")
}
