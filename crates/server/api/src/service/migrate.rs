//! The `etcdd.migrate.v1.Migrate` service, which moves a running cluster from etcd to etcdd and
//! back.
//!
//! During a migration, the cluster is mixed: both etcd and etcdd can be members. `Finish` makes it
//! etcdd-only, and `Reopen` lets etcd join again.

use proto::migratepb::{
    FinishRequest, FinishResponse, HashRequest, HashResponse, MemberProgram, ReopenRequest,
    ReopenResponse, StatusRequest, StatusResponse,
};
use services::Caller;
use state::mixed::ClusterTransition;
use state::{Refusal, Version};
use tokio::time::timeout;
use tonic::Status;
use tracing::debug;
use units::{NodeId, Revision};

use crate::error;
use crate::service::downgrade::parse_major_minor;
use crate::shared::ApiContext;

/// Handles the RPCs of the `Migrate` service.
pub(crate) struct MigrateService {
    pub(crate) shared: ApiContext,
}

impl MigrateService {
    pub(crate) async fn migrate_status(
        &self,
        _: &Caller,
        _: StatusRequest,
    ) -> Result<StatusResponse, Status> {
        // Operators also request the status when the cluster has no quorum. In that case, continue
        // after a timeout, and report this member's possibly stale state.
        let linearized =
            timeout(self.shared.options.election_timeout, self.shared.linearize()).await;
        if !matches!(linearized, Ok(Ok(()))) {
            debug!("the status of the migration may be out of date");
        }
        // Query each member for the server binary that it runs, such as `etcdd` or `etcd 3.5.33`.
        let binaries = self.shared.handle.cluster().server_names().await.into_iter();
        let mut response = StatusResponse::default();
        response.members = binaries.map(|(id, name)| MemberProgram::named(id.0, &name)).collect();
        response.open_for = self.shared.policy().allowed_etcd_version.map(format_major_minor);
        response.header = Some(self.shared.header());
        Ok(response)
    }

    pub(crate) async fn migrate_hash(
        &self,
        _: &Caller,
        request: HashRequest,
    ) -> Result<HashResponse, Status> {
        let id = NodeId(request.member_id);
        let revision = Revision(request.revision);
        if !self.shared.handle.cluster().peek(|state| state.members.current.contains_key(&id)) {
            return Err(error::member_not_found());
        }
        let hashed =
            self.shared.keyspace.hash(id, revision).await.map_err(error::from_read_error)?;
        let mut response = HashResponse::default();
        response.header = Some(self.shared.header());
        response.hash = hashed.hash;
        response.compacted = hashed.compacted.0;
        response.newest = hashed.newest.0;
        Ok(response)
    }

    pub(crate) async fn migrate_finish(
        &self,
        _: &Caller,
        _: FinishRequest,
    ) -> Result<FinishResponse, Status> {
        self.migrate(ClusterTransition::Finish).await?;
        let mut response = FinishResponse::default();
        response.header = Some(self.shared.header());
        Ok(response)
    }

    pub(crate) async fn migrate_reopen(
        &self,
        _: &Caller,
        request: ReopenRequest,
    ) -> Result<ReopenResponse, Status> {
        let version = match request.version.as_str() {
            "" => self.version_to_reopen().await?,
            text => parse_cluster_version(text).ok_or_else(error::wrong_etcd_version)?,
        };
        self.migrate(ClusterTransition::Reopen(version)).await?;
        let mut response = ReopenResponse::default();
        response.header = Some(self.shared.header());
        response.version = format_major_minor(version);
        Ok(response)
    }

    /// Returns the default etcd version for `Reopen`. In order of preference, this is the version
    /// that may join now, the version that the cluster migrated from, or the newest supported
    /// version.
    async fn version_to_reopen(&self) -> Result<Version, Status> {
        self.shared.linearize().await?;
        let migrated_from = self.shared.read_inline(|state| Ok(Ok(state.origin()?)))?;
        let known_version = self.shared.policy().allowed_etcd_version.or(migrated_from);
        Ok(known_version.unwrap_or(self.shared.handle.config().version.without_patch()))
    }

    async fn migrate(&self, transition: ClusterTransition) -> Result<(), Status> {
        match self.shared.handle.cluster().migrate(transition).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(reasons)) => Err(Status::failed_precondition(reasons.join("; "))),
            // `Unsupported` normally maps to `unknown method`, from which the client would conclude
            // that this member runs etcd.
            Err(host::Error::Refused(Refusal::Unsupported)) => Err(error::cluster_changed()),
            Err(cause) => Err(error::from_host_error(cause)),
        }
    }
}

fn parse_cluster_version(text: &str) -> Option<Version> {
    let (major, minor) = parse_major_minor(text)?;
    Some(Version { major: major.try_into().ok()?, minor: minor.try_into().ok()?, patch: 0 })
}

fn format_major_minor(Version { major, minor, .. }: Version) -> String {
    format!("{major}.{minor}")
}
