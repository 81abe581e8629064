//! Backward compatibility for older etcdd clients. They manage quotas, per-user limits and the
//! migration from etcd through extra actions of `Maintenance.Downgrade`. This module converts each
//! such action to a call of the `Limits` or `Migrate` service.
//!
//! These actions reuse the `version` field: in the request it contains the action's argument, and
//! in the response it contains the result.

use proto::etcdserverpb::{DowngradeRequest, DowngradeResponse};
use proto::limits::{LimitAction, LimitChange};
use proto::limitspb::{LimitsResponse, ListRequest};
use proto::migratepb::{FinishRequest, HashRequest, ReopenRequest, StatusRequest};
use proto::{MigrationAction, migratepb};
use serde_json::{Value, json};
use services::Caller;
use tonic::Status;

use crate::error;
use crate::service::downgrade::DowngradeService;
use crate::service::limits::LimitsService;
use crate::service::migrate::MigrateService;

/// Dispatches each `Downgrade` action to the service that implements it.
pub(crate) struct DowngradeDispatcher {
    pub(crate) downgrades: DowngradeService,
    pub(crate) limits: LimitsService,
    pub(crate) migrate: MigrateService,
}

/// Returns whether a learner serves this action. The general check for learners
/// (`admission/gate.rs`) cannot decide this, because it runs before the request is decoded.
pub(crate) fn is_allowed_on_learner(request: &DowngradeRequest) -> bool {
    MigrationAction::of(request.action).is_some_and(MigrationAction::only_reads)
}

impl DowngradeDispatcher {
    pub(crate) async fn downgrade(
        &self,
        caller: &Caller,
        request: DowngradeRequest,
    ) -> Result<DowngradeResponse, Status> {
        if let Some(action) = MigrationAction::of(request.action) {
            self.run_migration_action(caller, action, request.version).await
        } else if let Some(action) = LimitAction::of(request.action) {
            let LimitsResponse { header, limits, .. } = match action {
                LimitAction::List => {
                    self.limits.limits_list(caller, ListRequest::default()).await?
                }
                LimitAction::Change => {
                    let change = LimitChange::from_argument(&request.version);
                    let change = change.ok_or_else(error::wrong_limit_argument)?;
                    self.limits.limits_change(caller, change.into()).await?
                }
                _ => return Err(error::unknown_action()),
            };
            Ok(DowngradeResponse { header, version: limits.unwrap_or_default().to_answer() })
        } else {
            self.downgrades.downgrade(request).await
        }
    }

    async fn run_migration_action(
        &self,
        caller: &Caller,
        action: MigrationAction,
        argument: String,
    ) -> Result<DowngradeResponse, Status> {
        let migrate = &self.migrate;
        let (header, version) = match action {
            MigrationAction::Status => {
                let status = migrate.migrate_status(caller, StatusRequest::default()).await?;
                let to_json = |member: &migratepb::MemberProgram| {
                    let (id, program) = (member.id, member.name());
                    json!({ "id": id, "program": program })
                };
                let members: Vec<Value> = status.members.iter().map(to_json).collect();
                // In the JSON, `open` is the etcd version that may join the cluster, and `program`
                // is the server binary (etcd or etcdd) that a member runs.
                (status.header, json!({ "open": status.open_for, "members": members }).to_string())
            }
            MigrationAction::Hash => {
                let request =
                    parse_hash_argument(&argument).ok_or_else(error::wrong_hash_argument)?;
                let migratepb::HashResponse { header, hash, compacted, newest, .. } =
                    migrate.migrate_hash(caller, request).await?;
                let body = json!({ "hash": hash, "compacted": compacted, "newest": newest });
                (header, body.to_string())
            }
            MigrationAction::Finish => {
                let finished = migrate.migrate_finish(caller, FinishRequest::default()).await?;
                (finished.header, String::new())
            }
            MigrationAction::Reopen => {
                let mut request = ReopenRequest::default();
                request.version = argument;
                let reopened = migrate.migrate_reopen(caller, request).await?;
                (reopened.header, reopened.version)
            }
            _ => return Err(error::unknown_action()),
        };
        Ok(DowngradeResponse { header, version })
    }
}

/// Parses a member ID and a revision, separated by a space.
fn parse_hash_argument(argument: &str) -> Option<HashRequest> {
    let (id, revision) = argument.split_once(' ')?;
    let mut request = HashRequest::default();
    (request.member_id, request.revision) = (id.parse().ok()?, revision.parse().ok()?);
    Some(request)
}
