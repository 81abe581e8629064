//! Backward compatibility for released clients, which send limit and migration calls as extra
//! actions of `Maintenance.Downgrade`. Each such action is converted to a call of the `Limits` or
//! `Migrate` service.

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

/// Returns whether a learner serves this action. The gate cannot check that, because it runs before
/// the request is read.
pub(crate) fn is_for_learners(request: &DowngradeRequest) -> bool {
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
                let to_json =
                    |one: &migratepb::MemberProgram| json!({ "id": one.id, "program": one.name() });
                let members: Vec<Value> = status.members.iter().map(to_json).collect();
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
                let opened = migrate.migrate_reopen(caller, request).await?;
                (opened.header, opened.version)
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
