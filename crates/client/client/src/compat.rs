//! Legacy fallbacks for two groups of etcdd RPCs: limits (prefix quotas and per-user limits), and
//! the migration of a cluster between etcd and etcdd.
//!
//! The legacy encoding sends each request as an extra action of `Maintenance.Downgrade`. The
//! `version` string of the request carries the argument, and that of the response carries the
//! result. Older etcdd releases understand only this encoding, and etcd's proxies forward no other.

use proto::MigrationAction;
use proto::etcdserverpb::DowngradeRequest;
use proto::limits::{LimitList, UNSUPPORTED};
use proto::migratepb::{HashResponse, MemberProgram, StatusResponse};
use serde_json::Value;
use tonic::Code;

use crate::call::send;
use crate::client::Client;
use crate::error::Error;

/// The error message for a server without limits. The server's own message only says that the call
/// is unknown.
const LIMITS_UNSUPPORTED_MESSAGE: &str = "quotas and limits are not supported by this member: it \
    runs etcd or an older version of etcdd";

/// Returns whether the server does not implement the RPC, in which case the call had no effect.
pub(crate) fn is_unimplemented(error: &Error) -> bool {
    matches!(error, Error::Refused { code: Code::Unimplemented, .. })
}

impl Client {
    /// Performs one action of a migration between etcd and etcdd: inspects the cluster, makes it
    /// etcdd-only, or lets etcd members join again. [`MigrationAction`] documents each action's
    /// argument and result. Prefer the typed methods, such as
    /// [`migrate_status`](Self::migrate_status).
    ///
    /// # Errors
    ///
    /// Fails if the member rejects the request ([`Error::Refused`]), is unreachable, or times out.
    /// etcd rejects all of these actions. If the cluster cannot be made etcdd-only, or cannot be
    /// opened to etcd members again, the code is `FailedPrecondition`, and the message lists the
    /// reasons.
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

    /// Returns whether each member runs etcd or etcdd, which the response calls its `program`.
    pub(crate) async fn legacy_migrate_status(&self) -> Result<StatusResponse, Error> {
        let response = self.send_migration_action(MigrationAction::Status, "").await?;
        let parse_member = |entry: &Value| {
            Some(MemberProgram::named(entry["id"].as_u64()?, entry["program"].as_str()?))
        };
        parse_json(&response, |json, status: &mut StatusResponse| {
            // `open` is the etcd version that can join, if the cluster accepts etcd members.
            status.open_for = json["open"].as_str().map(str::to_owned);
            status.members =
                json["members"].as_array()?.iter().map(parse_member).collect::<Option<_>>()?;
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

    /// Lets members that run this etcd version join the cluster again.
    pub(crate) async fn legacy_migrate_reopen(&self, version: &str) -> Result<String, Error> {
        match self.send_migration_action(MigrationAction::Reopen, version).await {
            // Release 0.1.2 does not record the etcd version that the cluster came from, so it
            // needs an explicit version.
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
        LimitList::from_answer(&response.version).ok_or_else(malformed_response)
    }
}

/// Parses a JSON response, and calls `fill` to copy its fields into a new message.
fn parse_json<M: Default>(
    text: &str,
    fill: impl FnOnce(&Value, &mut M) -> Option<()>,
) -> Result<M, Error> {
    let mut message = M::default();
    let filled = serde_json::from_str(text).ok().and_then(|json| fill(&json, &mut message));
    filled.map(|()| message).ok_or_else(malformed_response)
}

fn malformed_response() -> Error {
    Error::Transport { message: "the member's answer is malformed".to_owned() }
}

/// Replaces the error from a server that does not support limits with a clear message. etcd 3.4
/// lacks the `Downgrade` RPC, and later versions reject the action.
fn explain_unsupported(error: Error) -> Error {
    match error {
        Error::Refused { code, message, reason }
            if code == Code::Unimplemented || message == UNSUPPORTED =>
        {
            Error::Refused {
                code: Code::Unimplemented,
                message: LIMITS_UNSUPPORTED_MESSAGE.to_owned(),
                reason,
            }
        }
        error => error,
    }
}
