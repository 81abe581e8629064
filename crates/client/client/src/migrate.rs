//! Calls that move a cluster between etcd and etcdd. etcd refuses them.

use proto::MigrationAction;
use proto::migratepb::{
    FinishRequest, HashRequest, HashResponse, ReopenRequest, StatusRequest, StatusResponse,
};

use crate::call::send;
use crate::client::Client;
use crate::compat::is_unimplemented;
use crate::error::Error;

impl Client {
    /// The program of each member, and the version of etcd for which the cluster is open.
    ///
    /// # Errors
    ///
    /// [`Error::Refused`], or a connection error or timeout, as in every call.
    pub async fn migrate_status(&self) -> Result<StatusResponse, Error> {
        match self.call(StatusRequest::default(), send!(migrate.migrate_status)).await {
            Err(error) if is_unimplemented(&error) => self.legacy_migrate_status().await,
            result => result,
        }
    }

    /// Like [`hash_kv`](Self::hash_kv), for any member, also a learner.
    ///
    /// # Errors
    ///
    /// [`Error::Refused`], or a connection error or timeout, as in every call.
    pub async fn migrate_hash(&self, member: u64, revision: i64) -> Result<HashResponse, Error> {
        let mut request = HashRequest::default();
        (request.member_id, request.revision) = (member, revision);
        match self.call(request, send!(migrate.migrate_hash)).await {
            Err(error) if is_unimplemented(&error) => {
                self.legacy_migrate_hash(member, revision).await
            }
            result => result,
        }
    }

    /// Closes the cluster for etcd.
    ///
    /// # Errors
    ///
    /// [`Error::Refused`] with the reasons, or a connection error or timeout, as in every call.
    pub async fn migrate_finish(&self) -> Result<(), Error> {
        match self.call(FinishRequest::default(), send!(migrate.migrate_finish)).await {
            Err(error) if is_unimplemented(&error) => {
                self.send_migration_action(MigrationAction::Finish, "").await.map(drop)
            }
            result => result.map(drop),
        }
    }

    /// Opens the cluster for a version of etcd, such as `3.6`. An empty one stands for the version
    /// from which the cluster came. Returns the version without a patch.
    ///
    /// # Errors
    ///
    /// [`Error::Refused`] with the reasons, or a connection error or timeout, as in every call.
    pub async fn migrate_reopen(&self, version: &str) -> Result<String, Error> {
        let mut request = ReopenRequest::default();
        version.clone_into(&mut request.version);
        match self.call(request, send!(migrate.migrate_reopen)).await {
            Err(error) if is_unimplemented(&error) => self.legacy_migrate_reopen(version).await,
            result => Ok(result?.version),
        }
    }
}
