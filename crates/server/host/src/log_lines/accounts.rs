//! Logs changes to users and roles with etcd's wording. Every member logs a change when it applies
//! the command.

use std::borrow::Cow;

use proto::authpb::permission::Type;
use state::auth::AuthRefusal;
use state::{AuthCommandReport, CommandOp, UserChange};
use tracing::{error, info, warn};

/// Logs the result of a user or role command. As in etcd, most failed commands are reported only to
/// the client, and not logged.
pub(crate) fn log(report: &AuthCommandReport) {
    let CommandOp::ChangeUsers(change) = CommandOp::of(&report.command) else { return };
    match (report.changed, change) {
        (Ok(false), UserChange::Disable) => {}
        (Ok(false), UserChange::Enable) => {
            info!("authentication is already enabled; ignored auth enable request");
        }
        (Ok(false), UserChange::GrantRole(request)) => warn!(
            "user-name" = request.user,
            "user-roles" = ?report.roles,
            "duplicate-role-name" = request.role,
            "ignored grant role request to a user"
        ),
        (Ok(_), _) => log_change(change, &report.previous_roles, &report.roles),
        (Err(AuthRefusal::InvalidManagement), _) => log_root_protection(change),
        (Err(_), _) => {}
    }
}

fn log_change(change: UserChange<'_>, previous_roles: &[String], roles: &[String]) {
    match change {
        UserChange::Enable => info!("enabled authentication"),
        UserChange::Disable => info!("disabled authentication"),
        UserChange::AddUser(user) => info!("user-name" = user.name, "added a user"),
        UserChange::DeleteUser(user) => {
            info!("user-name" = user.name, "user-roles" = ?previous_roles, "deleted a user");
        }
        UserChange::ChangePassword(user) => {
            info!("user-name" = user.name, "user-roles" = ?roles, "changed a password of a user");
        }
        UserChange::GrantRole(request) => info!(
            "user-name" = request.user,
            "user-roles" = ?roles,
            "added-role-name" = request.role,
            "granted a role to a user"
        ),
        UserChange::RevokeRole(request) => info!(
            "user-name" = request.name,
            "old-user-roles" = ?previous_roles,
            "new-user-roles" = ?roles,
            "revoked-role-name" = request.role,
            "revoked a role from a user"
        ),
        UserChange::AddRole(role) => info!("role-name" = role.name, "created a role"),
        UserChange::DeleteRole(request) => info!("role-name" = request.role, "deleted a role"),
        UserChange::GrantPermission(request) => {
            let permission = request.perm.clone().unwrap_or_default();
            let access = Type::try_from(permission.perm_type)
                .map_or("", |permission_type| permission_type.as_str_name());
            // etcd's log line says "user" here, although the name is that of a role.
            info!(
                "user-name" = request.name,
                "permission-name" = access,
                "key" = &*lossy_utf8(&permission.key),
                "range-end" = &*lossy_utf8(&permission.range_end),
                "granted/updated a permission to a user"
            );
        }
        UserChange::RevokePermission(request) => info!(
            "role-name" = request.role,
            "key" = &*lossy_utf8(&request.key),
            "range-end" = &*lossy_utf8(&request.range_end),
            "revoked a permission on range"
        ),
        _ => {}
    }
}

fn lossy_utf8(key: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(key)
}

/// Logs a command that was refused because it would have deleted or demoted the root user or role.
fn log_root_protection(change: UserChange<'_>) {
    match change {
        UserChange::DeleteUser(target) => {
            error!("user-name" = target.name, "cannot delete 'root' user")
        }
        UserChange::DeleteRole(target) => {
            error!("role-name" = target.role, "cannot delete 'root' role")
        }
        UserChange::RevokeRole(request) => error!(
            "user-name" = request.name,
            "role-name" = request.role,
            "'root' user cannot revoke 'root' role"
        ),
        _ => {}
    }
}
