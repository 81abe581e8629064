//! Formats requests for log messages, such as slow request warnings. A description contains the
//! size of a value instead of the value itself.
//!
//! The format matches etcd's log messages.

use alloc::format;
use alloc::string::String;

use proto::describe::{cut, delete_range, put};
pub use proto::describe::{range, txn};

use crate::Command;
use crate::codec::operation::{ClusterTransition, CommandOp};
use crate::codec::users::{UserChange, UserQuery};

/// Describes a command.
#[must_use]
pub fn command(command: &Command) -> String {
    let id = command.header.as_ref().map_or(command.id, |header| header.id);
    let operation = match CommandOp::of(command) {
        CommandOp::Alarm(request) | CommandOp::RecordOrigin(_, request) => {
            format!("alarm:{{memberID:{}}}", request.member_id)
        }
        CommandOp::RecordBackup(_) => "record_backup:{}".into(),
        CommandOp::SetRegistry(registry) => {
            format!("set_registry:{{size:{}}}", registry.bytes().len())
        }
        CommandOp::ChangeLimits(change) => {
            format!("change_limits:{{size:{}}}", change.bytes().len())
        }
        CommandOp::ChangeUsers(change) => user_change(change),
        CommandOp::Checkpoint(request) => {
            format!("lease_checkpoint:{{checkpoints:{}}}", request.checkpoints.len())
        }
        CommandOp::Compact(request) => format!("compaction:{{revision:{}}}", request.revision),
        CommandOp::DeleteRange(request) => format!("delete_range:{{{}}}", delete_range(request)),
        CommandOp::Grant(request) => {
            format!("lease_grant:<ttl:{}-second id:{:016x}>", request.ttl, request.id)
        }
        CommandOp::LogIn(user) => format!("authenticate:{{name:{:?}}}", user.name),
        CommandOp::Put(request) => format!("put:<{}>", put(request)),
        CommandOp::Range(request) => format!("range:{{{}}}", range(request)),
        CommandOp::ReadUsers(query) => user_query(query),
        CommandOp::Revoke(request) => format!("lease_revoke:<id:{:016x}>", request.id),
        CommandOp::SetAttributes(request) => {
            format!("cluster_member_attr_set:{{member_ID:{}}}", request.member_id)
        }
        CommandOp::SetDowngrade(request) => {
            format!("downgrade_info_set:{{enabled:{} ver:{:?}}}", request.enabled, request.ver)
        }
        CommandOp::SetVersion(request) => format!("cluster_version_set:{{ver:{:?}}}", request.ver),
        CommandOp::TestDowngrade(request) => {
            format!("downgrade_version_test:{{ver:{:?}}}", request.ver)
        }
        CommandOp::Transition(ClusterTransition::Finish, _) => String::from("migrate_finish:{}"),
        CommandOp::Transition(ClusterTransition::Reopen(version), _) => {
            format!("migrate_reopen:{{ver:\"{version}\"}}")
        }
        CommandOp::Txn(request) => format!("txn:<{}>", txn(request)),
        CommandOp::Unknown => String::from("unsupported command"),
        CommandOp::V2(write) => format!("v2:{{size:{}}}", write.encoded_len()),
    };
    // `cut` truncates a description that is too long for a log message.
    cut(format!("header:<ID:{id}> {operation}"))
}

/// Describes a change of users or roles, without passwords.
fn user_change(change: UserChange<'_>) -> String {
    let (action, field, name) = match change {
        UserChange::AddRole(role) => ("role_add", "name", &role.name),
        UserChange::AddUser(user) => ("user_add", "name", &user.name),
        UserChange::ChangePassword(user) => ("user_change_password", "name", &user.name),
        UserChange::DeleteRole(request) => ("role_delete", "role", &request.role),
        UserChange::DeleteUser(user) => ("user_delete", "name", &user.name),
        UserChange::Disable => return String::from("auth_disable:{}"),
        UserChange::Enable => return String::from("auth_enable:{}"),
        UserChange::GrantPermission(role) => ("role_grant_permission", "name", &role.name),
        UserChange::GrantRole(grant) => {
            return format!("auth_user_grant_role:{{user:{:?} role:{:?}}}", grant.user, grant.role);
        }
        UserChange::RevokePermission(request) => ("role_revoke_permission", "role", &request.role),
        UserChange::RevokeRole(user) => {
            return format!("auth_user_revoke_role:{{name:{:?} role:{:?}}}", user.name, user.role);
        }
    };
    format!("auth_{action}:{{{field}:{name:?}}}")
}

fn user_query(query: UserQuery<'_>) -> String {
    match query {
        UserQuery::Role(role) => format!("auth_role_get:{{role:{role:?}}}"),
        UserQuery::Roles => String::from("auth_role_list:{}"),
        UserQuery::Status => String::from("auth_status:{}"),
        UserQuery::User(name) => format!("auth_user_get:{{name:{name:?}}}"),
        UserQuery::Users => String::from("auth_user_list:{}"),
    }
}
