//! The `etcdd.limits.v1.Limits` service, which lists and changes prefix quotas and per-user limits.

use host::WriteError;
use proto::limits::{LimitChange, NAME_BYTES_MAX};
use proto::limitspb::{ChangeRequest, LimitsResponse, ListRequest};
use services::Caller;
use state::{Command, Refusal};
use tonic::Status;

use crate::error;
use crate::shared::ApiContext;

/// Handles the RPCs of the `Limits` service.
pub(crate) struct LimitsService {
    pub(crate) shared: ApiContext,
}

impl LimitsService {
    pub(crate) async fn limits_list(
        &self,
        _: &Caller,
        _: ListRequest,
    ) -> Result<LimitsResponse, Status> {
        self.shared.linearize().await?;
        Ok(self.current_limits())
    }

    pub(crate) async fn limits_change(
        &self,
        caller: &Caller,
        request: ChangeRequest,
    ) -> Result<LimitsResponse, Status> {
        let change = request.limit_change.ok_or_else(error::wrong_limit_argument)?;
        self.apply_change(caller, change).await?;
        Ok(self.current_limits())
    }

    fn current_limits(&self) -> LimitsResponse {
        let limits = self.shared.keyspace.published().limits().list();
        // Drop this member's counters for limits that no longer exist.
        self.shared.tenants.retain(&limits);
        let mut response = LimitsResponse::default();
        response.header = Some(self.shared.header());
        response.limits = Some(limits);
        response
    }

    async fn apply_change(&self, caller: &Caller, mut change: LimitChange) -> Result<(), Status> {
        if !change.is_valid() {
            return Err(Status::invalid_argument(format!(
                "etcdd: a prefix can have up to {NAME_BYTES_MAX} bytes, and the name of a user 1 \
                 to {NAME_BYTES_MAX}"
            )));
        }
        if let LimitChange::SetQuota(quota) = change {
            // A new quota starts from the current usage of its prefix, so measure that before
            // proposing.
            let flow = self.shared.queues.flow(caller, "");
            let quota_with_usage = self.shared.read_fairly(flow, move |state| {
                state.limits().counted(&state.snapshot.reader(), &quota).map(Ok)
            });
            change = LimitChange::SetQuota(quota_with_usage.await?);
        }
        let header = self.shared.identify(caller).await?.header();
        let command = Command { header, ..state::OwnCommand::ChangeLimits(change.clone()).into() };
        let failure = match self.shared.keyspace.write(command).await {
            Ok(_) => return Ok(()),
            Err(WriteError::Rejected(rejection)) => {
                return Err(error::from_write_rejection(rejection));
            }
            Err(WriteError::Failed(failure)) => failure,
        };
        Err(match failure {
            host::Error::NotCapable => error::limits_need_upgrade(),
            // `Unsupported` normally maps to `unknown method`, from which the client would conclude
            // that this member runs etcd.
            host::Error::Refused(Refusal::Unsupported) => error::cluster_changed(),
            host::Error::Refused(Refusal::LimitNotFound) => limit_not_found(&change),
            other => error::from_write_error(&self.shared.handle, other),
        })
    }
}

/// Returns the status for an attempt to delete a limit that does not exist.
fn limit_not_found(change: &LimitChange) -> Status {
    Status::not_found(match change {
        LimitChange::DeleteQuota(prefix) => {
            format!("etcdd: prefix \"{}\" has no quota", prefix.escape_ascii())
        }
        LimitChange::DeleteUserLimit(user) => format!("etcdd: user {user:?} has no limits"),
        _ => "etcdd: there is no such limit".to_owned(),
    })
}
