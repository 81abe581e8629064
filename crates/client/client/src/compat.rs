//! The calls about limits and migrations as actions of `Maintenance.Downgrade`. Released members
//! know no other form, and proxies of etcd pass on no other.

use proto::MigrationAction;
use proto::etcdserverpb::DowngradeRequest;
use proto::limits::{LimitList, UNSUPPORTED};
use proto::migratepb::{HashResponse, MemberProgram, StatusResponse};
use serde_json::Value;
use tonic::Code;

use crate::call::send;
use crate::client::Client;
use crate::error::Error;

/// Replaces the server's text, which only says that it does not know the call.
const NOT_SUPPORTED: &str = "quotas and limits are not supported by this member: it runs etcd or \
    an older version of etcdd";

/// Whether the server lacks the service, so that the call has had no effect.
pub(crate) fn is_unimplemented(error: &Error) -> bool {
    matches!(error, Error::Refused { code: Code::Unimplemented, .. })
}

impl Client {
    /// Examines, closes or opens a cluster that moves between etcd and etcdd. The action describes
    /// its argument and its answer. The successors are [`migrate_status`](Self::migrate_status) and
    /// its siblings.
    ///
    /// # Errors
    ///
    /// [`Error::Refused`], or a connection error or timeout, as in every call. etcd refuses all of
    /// these actions. If the cluster cannot be closed or opened, the code is `FailedPrecondition`,
    /// and the message has the reasons.
    #[deprecated(since = "0.1.5", note = "use `migrate_status` and its siblings")]
    pub async fn migrate(&self, action: MigrationAction, argument: &str) -> Result<String, Error> {
        self.send_migration_action(action, argument).await
    }

    pub(crate) async fn send_migration_action(
        &self,
        action: MigrationAction,
        argument: &str,
    ) -> Result<String, Error> {
        let request = DowngradeRequest { action: action.number(), version: argument.to_owned() };
        Ok(self.call(request, send!(maintenance.downgrade)).await?.version)
    }

    pub(crate) async fn legacy_migrate_status(&self) -> Result<StatusResponse, Error> {
        let response = self.send_migration_action(MigrationAction::Status, "").await?;
        let member = |entry: &Value| {
            Some(MemberProgram::named(entry["id"].as_u64()?, entry["program"].as_str()?))
        };
        parse_json(&response, |json, status: &mut StatusResponse| {
            status.open_for = json["open"].as_str().map(str::to_owned);
            status.members =
                json["members"].as_array()?.iter().map(member).collect::<Option<_>>()?;
            Some(())
        })
    }

    pub(crate) async fn legacy_migrate_hash(
        &self,
        member: u64,
        revision: i64,
    ) -> Result<HashResponse, Error> {
        let response = self
            .send_migration_action(MigrationAction::Hash, &format!("{member} {revision}"))
            .await?;
        parse_json(&response, |json, parsed: &mut HashResponse| {
            parsed.hash = json["hash"].as_u64()?.try_into().ok()?;
            parsed.compacted = json["compacted"].as_i64()?;
            parsed.newest = json["newest"].as_i64()?;
            Some(())
        })
    }

    pub(crate) async fn legacy_migrate_reopen(&self, version: &str) -> Result<String, Error> {
        match self.send_migration_action(MigrationAction::Reopen, version).await {
            // Release 0.1.2 knows no origin.
            Err(Error::Refused { code: Code::InvalidArgument, .. }) if version.is_empty() => {
                self.send_migration_action(MigrationAction::Reopen, "3.7").await
            }
            response => response,
        }
    }

    pub(crate) async fn legacy_limits(
        &self,
        request: DowngradeRequest,
    ) -> Result<LimitList, Error> {
        let response =
            self.call(request, send!(maintenance.downgrade)).await.map_err(explain_unsupported)?;
        LimitList::from_answer(&response.version).ok_or_else(malformed)
    }
}

/// Fills a message from an answer in JSON.
fn parse_json<M: Default>(
    text: &str,
    fill: impl FnOnce(&Value, &mut M) -> Option<()>,
) -> Result<M, Error> {
    let mut message = M::default();
    let filled = serde_json::from_str(text).ok().and_then(|json| fill(&json, &mut message));
    filled.map(|()| message).ok_or_else(malformed)
}

fn malformed() -> Error {
    Error::Transport { message: "the member's answer is malformed".to_owned() }
}

/// etcd 3.4 lacks the method, and later versions reject the action.
fn explain_unsupported(error: Error) -> Error {
    match error {
        Error::Refused { code, message, reason }
            if code == Code::Unimplemented || message == UNSUPPORTED =>
        {
            Error::Refused { code: Code::Unimplemented, message: NOT_SUPPORTED.to_owned(), reason }
        }
        error => error,
    }
}
