//! Client methods that migrate a cluster between etcd and etcdd. During a migration, the cluster is
//! mixed: it can have members of both kinds. etcd and etcd's proxy reject these RPCs.

use proto::migratepb::{
    FinishRequest, HashRequest, HashResponse, ReopenRequest, StatusRequest, StatusResponse,
};

use crate::call::send;
use crate::client::Client;
use crate::error::Error;

impl Client {
    /// Returns whether each member runs etcd or etcdd and, for a mixed cluster, which etcd version
    /// can join it.
    ///
    /// # Errors
    ///
    /// Fails if the member rejects the request ([`Error::Refused`]), is unreachable, or times out.
    pub async fn migrate_status(&self) -> Result<StatusResponse, Error> {
        self.call(StatusRequest::default(), send!(migrate.migrate_status)).await
    }

    /// Like [`hash_kv`](Self::hash_kv), but returns the hash of the member with the given ID, which
    /// may be a learner.
    ///
    /// # Errors
    ///
    /// Fails if the member rejects the request ([`Error::Refused`]), is unreachable, or times out.
    pub async fn migrate_hash(&self, member: u64, revision: i64) -> Result<HashResponse, Error> {
        let mut request = HashRequest::default();
        request.member_id = member;
        request.revision = revision;
        self.call(request, send!(migrate.migrate_hash)).await
    }

    /// Finishes the migration. The cluster becomes etcdd-only, so etcd members can no longer join.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Refused`] with the reasons if the migration cannot be finished. Also fails
    /// on a connection error or timeout.
    pub async fn migrate_finish(&self) -> Result<(), Error> {
        self.call(FinishRequest::default(), send!(migrate.migrate_finish)).await.map(drop)
    }

    /// Makes the cluster mixed again, so that the given etcd version, such as `3.6`, can join. An
    /// empty `version` means the version that the cluster was migrated from. Returns the version as
    /// `major.minor`.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Refused`] with the reasons if the cluster cannot be made mixed again. Also
    /// fails on a connection error or timeout.
    pub async fn migrate_reopen(&self, version: &str) -> Result<String, Error> {
        let mut request = ReopenRequest::default();
        version.clone_into(&mut request.version);
        Ok(self.call(request, send!(migrate.migrate_reopen)).await?.version)
    }
}
