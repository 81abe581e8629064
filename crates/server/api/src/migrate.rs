//! The actions of `Maintenance.Downgrade` for a move between etcd and etcdd.

use proto::MigrationAction;
use proto::etcdserverpb::{DowngradeRequest, DowngradeResponse};
use proto::limits::LimitAction;
use serde_json::{Value, json};
use services::Caller;
use state::open::ClusterTransition;
use state::{Refusal, Version};
use tokio::time::timeout;
use tonic::Status;
use tracing::debug;
use units::{NodeId, Revision};

use crate::downgrade::major_and_minor;
use crate::error;
use crate::service::Service;

impl Service {
    /// Refuses the actions that a learner does not answer. The gate admits all of them, because it
    /// has not read the request. As in etcd, this comes before the check of the caller.
    pub(crate) fn refuse_change_on_learner(
        &self,
        request: &DowngradeRequest,
    ) -> Result<(), Status> {
        let only_reads =
            MigrationAction::of(request.action).is_some_and(MigrationAction::only_reads);
        if only_reads { Ok(()) } else { self.refuse_learner() }
    }

    pub(crate) async fn downgrade_or_migrate(
        &self,
        caller: &Caller,
        request: DowngradeRequest,
    ) -> Result<DowngradeResponse, Status> {
        let version = match MigrationAction::of(request.action) {
            None => match LimitAction::of(request.action) {
                Some(action) => self.limit_action(caller, action, &request.version).await?,
                None => return self.downgrade(caller, request).await,
            },
            Some(MigrationAction::Status) => self.migration_status().await.to_string(),
            Some(MigrationAction::Hash) => self.member_hash(&request.version).await?.to_string(),
            Some(MigrationAction::Finish) => {
                self.migrate(ClusterTransition::Finish).await?;
                String::new()
            }
            Some(MigrationAction::Reopen) => {
                let version = match request.version.as_str() {
                    "" => self.version_to_reopen().await?,
                    text => cluster_version(text).ok_or_else(error::wrong_etcd_version)?,
                };
                self.migrate(ClusterTransition::Reopen(version)).await?;
                short(version)
            }
            Some(_) => return Err(error::unknown_action()),
        };
        Ok(DowngradeResponse { header: Some(self.header()), version })
    }

    /// The version of etcd for which the cluster is or was open, or else the newest.
    async fn version_to_reopen(&self) -> Result<Version, Status> {
        self.linearize().await?;
        let origin = self.glance(|state| Ok(Ok(state.open_version().or(state.origin()?))))?;
        Ok(origin.unwrap_or(self.handle.config().version.without_patch()))
    }

    async fn migration_status(&self) -> Value {
        // Operators also ask when the cluster has no quorum. They then get what this member knows.
        let linearized = timeout(self.options.election_timeout, self.linearize()).await;
        if !matches!(linearized, Ok(Ok(()))) {
            debug!("the status of the migration may be out of date");
        }
        let programs = self.handle.programs().await.into_iter();
        let members: Vec<Value> =
            programs.map(|(id, program)| json!({ "id": id.0, "program": program })).collect();
        json!({ "open": self.open_version().map(short), "members": members })
    }

    async fn member_hash(&self, argument: &str) -> Result<Value, Status> {
        let (id, revision) =
            member_and_revision(argument).ok_or_else(error::wrong_hash_argument)?;
        if !self.handle.peek(|state| state.members.current.contains_key(&id)) {
            return Err(error::member_not_found());
        }
        let hashed = self.handle.hash(id, revision).await.map_err(error::of_read)?;
        let (compacted, newest) = (hashed.compacted.0, hashed.newest.0);
        Ok(json!({ "hash": hashed.hash, "compacted": compacted, "newest": newest }))
    }

    async fn migrate(&self, transition: ClusterTransition) -> Result<(), Status> {
        match self.handle.migrate(transition).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(reasons)) => Err(Status::failed_precondition(reasons.join("; "))),
            // The usual status of this refusal would tell the client that this member runs etcd.
            Err(host::Error::Refused(Refusal::Unsupported)) => Err(error::changed_meanwhile()),
            Err(why) => Err(error::of_host(why)),
        }
    }
}

fn cluster_version(text: &str) -> Option<Version> {
    let (major, minor) = major_and_minor(text)?;
    Some(Version { major: major.try_into().ok()?, minor: minor.try_into().ok()?, patch: 0 })
}

fn short(Version { major, minor, .. }: Version) -> String {
    format!("{major}.{minor}")
}

fn member_and_revision(text: &str) -> Option<(NodeId, Revision)> {
    let (id, revision) = text.split_once(' ')?;
    Some((NodeId(id.parse().ok()?), Revision(revision.parse().ok()?)))
}
