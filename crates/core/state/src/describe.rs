//! Describes requests in log messages, for example those about slow requests. Descriptions contain
//! the size of a value instead of the value.
//!
//! The format is the one of etcd's log messages.

use alloc::format;
use alloc::string::String;

use proto::describe::{cut, delete_range, put};
pub use proto::describe::{range, txn};

use crate::Command;
use crate::codec::operation::{ClusterTransition, Operation};

/// Describes a command.
#[must_use]
pub fn command(command: &Command) -> String {
    let id = command.header.as_ref().map_or(command.id, |header| header.id);
    let what = match Operation::of(command) {
        Operation::Alarm(request) | Operation::RememberOrigin(_, request) => {
            format!("alarm:{{memberID:{}}}", request.member_id)
        }
        Operation::ChangeLimits(change) => format!("change_limits:{{size:{}}}", change.len()),
        Operation::ChangeUsers | Operation::ReadUsers | Operation::Unknown => users(command),
        Operation::Checkpoint(request) => {
            format!("lease_checkpoint:{{checkpoints:{}}}", request.checkpoints.len())
        }
        Operation::Compact(request) => format!("compaction:{{revision:{}}}", request.revision),
        Operation::DeleteRange(request) => format!("delete_range:{{{}}}", delete_range(request)),
        Operation::Grant(request) => {
            format!("lease_grant:<ttl:{}-second id:{:016x}>", request.ttl, request.id)
        }
        Operation::Put(request) => format!("put:<{}>", put(request)),
        Operation::Range(request) => format!("range:{{{}}}", range(request)),
        Operation::Revoke(request) => format!("lease_revoke:<id:{:016x}>", request.id),
        Operation::SetAttributes(request) => {
            format!("cluster_member_attr_set:{{member_ID:{}}}", request.member_id)
        }
        Operation::SetDowngrade(request) => {
            format!("downgrade_info_set:{{enabled:{} ver:{:?}}}", request.enabled, request.ver)
        }
        Operation::SetVersion(request) => format!("cluster_version_set:{{ver:{:?}}}", request.ver),
        Operation::TestDowngrade(request) => {
            format!("downgrade_version_test:{{ver:{:?}}}", request.ver)
        }
        Operation::Transition(ClusterTransition::Finish, _) => String::from("migrate_finish:{}"),
        Operation::Transition(ClusterTransition::Reopen(version), _) => {
            format!("migrate_reopen:{{ver:\"{version}\"}}")
        }
        Operation::Txn(request) => format!("txn:<{}>", txn(request)),
        Operation::V2(write) => format!("v2:{{size:{}}}", write.bytes()),
    };
    cut(format!("header:<ID:{id}> {what}"))
}

/// Describes a command about users or roles, without passwords and tokens.
fn users(command: &Command) -> String {
    let (what, name) = if command.auth_enable.is_some() {
        return String::from("auth_enable:{}");
    } else if command.auth_disable.is_some() {
        return String::from("auth_disable:{}");
    } else if command.auth_status.is_some() {
        return String::from("auth_status:{}");
    } else if command.auth_user_list.is_some() {
        return String::from("auth_user_list:{}");
    } else if command.auth_role_list.is_some() {
        return String::from("auth_role_list:{}");
    } else if let Some(request) = &command.auth_user_get {
        ("auth_user_get", &request.name)
    } else if let Some(request) = &command.auth_role_get {
        return format!("auth_role_get:{{role:{:?}}}", request.role);
    } else if let Some(request) = &command.authenticate {
        ("authenticate", &request.name)
    } else if let Some(request) = &command.auth_user_add {
        ("auth_user_add", &request.name)
    } else if let Some(request) = &command.auth_user_delete {
        ("auth_user_delete", &request.name)
    } else if let Some(request) = &command.auth_user_change_password {
        ("auth_user_change_password", &request.name)
    } else if let Some(request) = &command.auth_user_grant_role {
        return format!("auth_user_grant_role:{{user:{:?} role:{:?}}}", request.user, request.role);
    } else if let Some(request) = &command.auth_user_revoke_role {
        return format!(
            "auth_user_revoke_role:{{name:{:?} role:{:?}}}",
            request.name, request.role
        );
    } else if let Some(request) = &command.auth_role_add {
        ("auth_role_add", &request.name)
    } else if let Some(request) = &command.auth_role_delete {
        return format!("auth_role_delete:{{role:{:?}}}", request.role);
    } else if let Some(request) = &command.auth_role_grant_permission {
        ("auth_role_grant_permission", &request.name)
    } else if let Some(request) = &command.auth_role_revoke_permission {
        return format!("auth_role_revoke_permission:{{role:{:?}}}", request.role);
    } else {
        return String::from("unsupported command");
    };
    format!("{what}:{{name:{name:?}}}")
}
