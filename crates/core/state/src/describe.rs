//! Describes requests in log messages, for example those about slow requests. Descriptions contain
//! the size of a value instead of the value.
//!
//! The format is the one of etcd's log messages.

use alloc::format;
use alloc::string::String;

use proto::describe::{cut, delete_range, put};
pub use proto::describe::{range, txn};

use crate::Command;
use crate::envelope::{Envelope, limit_change};
use crate::open::{ClusterTransition, transition};

/// Describes a command.
#[must_use]
pub fn command(command: &Command) -> String {
    let id = command.header.as_ref().map_or(command.id, |header| header.id);
    let what = if let Some(request) = &command.put {
        format!("put:<{}>", put(request))
    } else if let Some(request) = &command.txn {
        format!("txn:<{}>", txn(request))
    } else if let Some(request) = &command.delete_range {
        format!("delete_range:{{{}}}", delete_range(request))
    } else if let Some(envelope) = Envelope::of(command) {
        format!("v2:{{size:{}}}", envelope.bytes())
    } else if let Some(change) = limit_change(command) {
        format!("change_limits:{{size:{}}}", change.len())
    } else if let Some(request) = &command.range {
        format!("range:{{{}}}", range(request))
    } else if let Some(request) = &command.lease_grant {
        format!("lease_grant:<ttl:{}-second id:{:016x}>", request.ttl, request.id)
    } else if let Some(request) = &command.lease_revoke {
        format!("lease_revoke:<id:{:016x}>", request.id)
    } else if let Some(request) = &command.lease_checkpoint {
        format!("lease_checkpoint:{{checkpoints:{}}}", request.checkpoints.len())
    } else if let Some(request) = &command.compaction {
        format!("compaction:{{revision:{}}}", request.revision)
    } else if let Some(request) = &command.cluster_member_attr_set {
        format!("cluster_member_attr_set:{{member_ID:{}}}", request.member_id)
    } else if let Some(request) = &command.cluster_version_set {
        format!("cluster_version_set:{{ver:{:?}}}", request.ver)
    } else if let Some(request) = &command.downgrade_info_set {
        format!("downgrade_info_set:{{enabled:{} ver:{:?}}}", request.enabled, request.ver)
    } else if let Some(request) = &command.downgrade_version_test {
        format!("downgrade_version_test:{{ver:{:?}}}", request.ver)
    } else if let Some(transition) = transition(command) {
        match transition {
            ClusterTransition::Finish => String::from("migrate_finish:{}"),
            ClusterTransition::Reopen(version) => format!("migrate_reopen:{{ver:\"{version}\"}}"),
        }
    } else if let Some(request) = &command.alarm {
        format!("alarm:{{memberID:{}}}", request.member_id)
    } else {
        users(command)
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
