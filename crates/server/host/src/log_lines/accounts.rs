//! Logs, in etcd's words, what commands have done to users and roles. Every member logs this when
//! it applies the command.

use std::borrow::Cow;

use proto::authpb::permission::Type;
use state::auth::Refusal;
use state::{AuthCommandReport, Operation, UserChange};
use tracing::{error, info, warn};

/// Logs the result of a command about users or roles. Most refusals are only reported to the
/// client, as in etcd.
pub(crate) fn log(managed: &AuthCommandReport) {
    let Operation::ChangeUsers(change) = Operation::of(&managed.command) else { return };
    match (managed.changed, change) {
        (Ok(false), UserChange::Disable) => {}
        (Ok(false), UserChange::Enable) => {
            info!("authentication is already enabled; ignored auth enable request");
        }
        (Ok(false), UserChange::GrantRole(request)) => warn!(
            "user-name" = request.user,
            "user-roles" = ?managed.roles,
            "duplicate-role-name" = request.role,
            "ignored grant role request to a user"
        ),
        (Ok(_), _) => log_change(change, &managed.former_roles, &managed.roles),
        (Err(Refusal::InvalidManagement), _) => log_protected(change),
        (Err(_), _) => {}
    }
}

fn log_change(change: UserChange<'_>, former_roles: &[String], roles: &[String]) {
    match change {
        UserChange::Enable => info!("enabled authentication"),
        UserChange::Disable => info!("disabled authentication"),
        UserChange::AddUser(user) => info!("user-name" = user.name, "added a user"),
        UserChange::DeleteUser(user) => {
            info!("user-name" = user.name, "user-roles" = ?former_roles, "deleted a user");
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
            "old-user-roles" = ?former_roles,
            "new-user-roles" = ?roles,
            "revoked-role-name" = request.role,
            "revoked a role from a user"
        ),
        UserChange::AddRole(role) => info!("role-name" = role.name, "created a role"),
        UserChange::DeleteRole(request) => info!("role-name" = request.role, "deleted a role"),
        UserChange::GrantPermission(request) => {
            let permission = request.perm.clone().unwrap_or_default();
            let access = Type::try_from(permission.perm_type).map_or("", |one| one.as_str_name());
            // etcd calls the role a user here.
            info!(
                "user-name" = request.name,
                "permission-name" = access,
                "key" = &*text(&permission.key),
                "range-end" = &*text(&permission.range_end),
                "granted/updated a permission to a user"
            );
        }
        UserChange::RevokePermission(request) => info!(
            "role-name" = request.role,
            "key" = &*text(&request.key),
            "range-end" = &*text(&request.range_end),
            "revoked a permission on range"
        ),
        _ => {}
    }
}

fn text(key: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(key)
}

/// Logs that the administrator would have lost the control over the cluster.
fn log_protected(change: UserChange<'_>) {
    match change {
        UserChange::DeleteUser(one) => error!("user-name" = one.name, "cannot delete 'root' user"),
        UserChange::DeleteRole(one) => error!("role-name" = one.role, "cannot delete 'root' role"),
        UserChange::RevokeRole(request) => error!(
            "user-name" = request.name,
            "role-name" = request.role,
            "'root' user cannot revoke 'root' role"
        ),
        _ => {}
    }
}
