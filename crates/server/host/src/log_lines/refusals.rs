//! The log lines of commands that the state machine has refused.

use std::time::Duration;

use state::{Applied, Operation, Refusal, auth, describe};
use tracing::warn;
use units::{Entry, EntryKind};

/// Logs each refused command of a group. `took` is the time for the whole group. As in etcd, a
/// revision that is compacted already is not worth a line.
pub(crate) fn log(entries: &[Entry], applied: &Applied, took: Duration) {
    for completion in &applied.completions {
        let Err(refusal) = completion.result else { continue };
        let entry = entries.binary_search_by_key(&completion.index, |entry| entry.index);
        let entry = entry.ok().map(|at| &entries[at]);
        if let Some(entry) = entry.filter(|entry| entry.kind == EntryKind::Normal)
            && refusal != Refusal::Compacted
        {
            let command = state::decode(entry.data.clone()).ok();
            // Only the member of etcd that has proposed a read answers it.
            if let Some(Operation::ReadUsers(_)) = command.as_ref().map(Operation::of) {
                continue;
            }
            warn!(
                "took" = ?took,
                "request" = command.as_ref().map(describe::command),
                "response" = "",
                "error" = words(refusal),
                "failed to apply request"
            );
        }
    }
}

/// A refusal as etcd's log has it. Clients get other texts.
pub(super) fn words(refusal: Refusal) -> String {
    let words = match refusal {
        Refusal::Auth(refusal) => return format!("auth: {}", auth_words(refusal)),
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
    words.to_owned()
}

fn auth_words(refusal: auth::Refusal) -> &'static str {
    match refusal {
        auth::Refusal::Denied => "permission denied",
        auth::Refusal::InvalidManagement => "invalid auth management",
        auth::Refusal::LoginFailed => "authentication failed, invalid user ID or password",
        auth::Refusal::NoPassword => {
            "authentication failed, password was given for no password user"
        }
        auth::Refusal::NotEnabled => "authentication is not enabled",
        auth::Refusal::OldRevision => "revision in header is old",
        auth::Refusal::PermissionMissing => "permission not given",
        auth::Refusal::PermissionNotGranted => "permission is not granted to the role",
        auth::Refusal::RoleEmpty => "role name is empty",
        auth::Refusal::RoleExists => "role already exists",
        auth::Refusal::RoleNotFound => "role not found",
        auth::Refusal::RoleNotGranted => "role is not granted to the user",
        auth::Refusal::RootRoleMissing => "root user does not have root role",
        auth::Refusal::RootUserMissing => "root user does not exist",
        auth::Refusal::UserEmpty => "user name is empty",
        auth::Refusal::UserExists => "user already exists",
        auth::Refusal::UserNotFound => "user not found",
    }
}
