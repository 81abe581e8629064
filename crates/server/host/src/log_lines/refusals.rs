//! Logs the commands that the state machine has refused, with etcd's wording.

use std::time::Duration;

use state::{AppliedBatch, CommandOp, Refusal, auth, describe};
use tracing::warn;
use units::{Entry, EntryKind};

/// Logs each refused command in a batch of entries. `took` is the time for the whole batch. As in
/// etcd, "revision already compacted" is not logged. Neither is a conflict in the registry, which
/// is retried.
pub(crate) fn log(entries: &[Entry], applied: &AppliedBatch, took: Duration) {
    for completion in &applied.completions {
        let Err(refusal) = completion.result else { continue };
        let entry = entries.binary_search_by_key(&completion.index, |entry| entry.index);
        let entry = entry.ok().map(|position| &entries[position]);
        if let Some(entry) = entry.filter(|entry| entry.kind == EntryKind::Normal)
            && !matches!(refusal, Refusal::Compacted | Refusal::RegistryChanged)
        {
            let command = state::decode(entry.data.clone()).ok();
            // etcd also sends reads of users and roles through the log, but only the member that
            // proposed such a read executes it. Their failures are therefore not logged here.
            if let Some(CommandOp::ReadUsers(_)) = command.as_ref().map(CommandOp::of) {
                continue;
            }
            warn!(
                "took" = ?took,
                "request" = command.as_ref().map(describe::command),
                "response" = "",
                "error" = etcd_log_text(refusal),
                "failed to apply request"
            );
        }
    }
}

/// Returns the text that etcd logs for a refusal. Clients receive different texts.
pub(super) fn etcd_log_text(refusal: Refusal) -> String {
    let text = match refusal {
        Refusal::Auth(refusal) => return format!("auth: {}", etcd_auth_log_text(refusal)),
        Refusal::Corrupt => "etcdserver: corrupt cluster",
        Refusal::Future => "mvcc: required revision is a future revision",
        Refusal::KeyNotFound => "etcdserver: key not found",
        Refusal::LeaseExists => "lease already exists",
        Refusal::LeaseNotFound => "lease not found",
        Refusal::LeaseTtlTooLarge => "too large lease TTL",
        Refusal::MemberExists => "membership: ID exists",
        Refusal::MemberNotFound => "membership: ID not found",
        Refusal::MemberNotLearner => "membership: can only promote a learner member",
        Refusal::NoSpace => "etcdserver: no space",
        Refusal::PeerUrlExists => "membership: peerURL exists",
        Refusal::TooManyLearners => "membership: too many learner members in cluster",
        other => return other.to_string(),
    };
    text.to_owned()
}

fn etcd_auth_log_text(refusal: auth::AuthRefusal) -> &'static str {
    match refusal {
        auth::AuthRefusal::Denied => "permission denied",
        auth::AuthRefusal::InvalidManagement => "invalid auth management",
        auth::AuthRefusal::LoginFailed => "authentication failed, invalid user ID or password",
        auth::AuthRefusal::NoPassword => {
            "authentication failed, password was given for no password user"
        }
        auth::AuthRefusal::NotEnabled => "authentication is not enabled",
        auth::AuthRefusal::OldRevision => "revision in header is old",
        auth::AuthRefusal::PermissionMissing => "permission not given",
        auth::AuthRefusal::PermissionNotGranted => "permission is not granted to the role",
        auth::AuthRefusal::RoleEmpty => "role name is empty",
        auth::AuthRefusal::RoleExists => "role already exists",
        auth::AuthRefusal::RoleNotFound => "role not found",
        auth::AuthRefusal::RoleNotGranted => "role is not granted to the user",
        auth::AuthRefusal::RootRoleMissing => "root user does not have root role",
        auth::AuthRefusal::RootUserMissing => "root user does not exist",
        auth::AuthRefusal::UserEmpty => "user name is empty",
        auth::AuthRefusal::UserExists => "user already exists",
        auth::AuthRefusal::UserNotFound => "user not found",
    }
}
