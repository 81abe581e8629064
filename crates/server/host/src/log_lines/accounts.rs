//! Logs, in etcd's words, what commands have done to users and roles. Every member logs this when
//! it applies the command.

use std::borrow::Cow;

use proto::authpb::permission::Type;
use state::AuthCommandReport;
use state::auth::Refusal;
use tracing::{error, info, warn};

/// Logs the result of a command about users or roles. Most refusals are only reported to the
/// client, as in etcd.
pub(crate) fn log(managed: &AuthCommandReport) {
    match managed.changed {
        Ok(changed) => {
            log_switched(managed, changed);
            log_user(managed, changed);
            log_role(managed);
        }
        Err(Refusal::InvalidManagement) => log_protected(managed),
        Err(_) => {}
    }
}

fn log_switched(AuthCommandReport { command, .. }: &AuthCommandReport, changed: bool) {
    match (&command.auth_enable, &command.auth_disable) {
        (Some(_), _) if changed => info!("enabled authentication"),
        (Some(_), _) => info!("authentication is already enabled; ignored auth enable request"),
        (_, Some(_)) if changed => info!("disabled authentication"),
        _ => {}
    }
}

fn log_user(
    AuthCommandReport { command, former_roles, roles, .. }: &AuthCommandReport,
    changed: bool,
) {
    if let Some(request) = &command.auth_user_add {
        info!("user-name" = request.name, "added a user");
    }
    if let Some(request) = &command.auth_user_delete {
        info!("user-name" = request.name, "user-roles" = ?former_roles, "deleted a user");
    }
    if let Some(request) = &command.auth_user_change_password {
        info!("user-name" = request.name, "user-roles" = ?roles, "changed a password of a user");
    }
    if let Some(request) = &command.auth_user_grant_role {
        if changed {
            info!(
                "user-name" = request.user,
                "user-roles" = ?roles,
                "added-role-name" = request.role,
                "granted a role to a user"
            );
        } else {
            warn!(
                "user-name" = request.user,
                "user-roles" = ?roles,
                "duplicate-role-name" = request.role,
                "ignored grant role request to a user"
            );
        }
    }
    if let Some(request) = &command.auth_user_revoke_role {
        info!(
            "user-name" = request.name,
            "old-user-roles" = ?former_roles,
            "new-user-roles" = ?roles,
            "revoked-role-name" = request.role,
            "revoked a role from a user"
        );
    }
}

fn log_role(AuthCommandReport { command, .. }: &AuthCommandReport) {
    if let Some(request) = &command.auth_role_add {
        info!("role-name" = request.name, "created a role");
    }
    if let Some(request) = &command.auth_role_delete {
        info!("role-name" = request.role, "deleted a role");
    }
    if let Some(request) = &command.auth_role_grant_permission {
        let permission = request.perm.clone().unwrap_or_default();
        let access = Type::try_from(permission.perm_type).map_or("", |access| access.as_str_name());
        // etcd calls the role a user here.
        info!(
            "user-name" = request.name,
            "permission-name" = access,
            "key" = &*text(&permission.key),
            "range-end" = &*text(&permission.range_end),
            "granted/updated a permission to a user"
        );
    }
    if let Some(request) = &command.auth_role_revoke_permission {
        info!(
            "role-name" = request.role,
            "key" = &*text(&request.key),
            "range-end" = &*text(&request.range_end),
            "revoked a permission on range"
        );
    }
}

fn text(key: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(key)
}

/// Logs that the administrator would have lost the control over the cluster.
fn log_protected(AuthCommandReport { command, .. }: &AuthCommandReport) {
    if let Some(request) = &command.auth_user_delete {
        error!("user-name" = request.name, "cannot delete 'root' user");
    }
    if let Some(request) = &command.auth_user_revoke_role {
        error!(
            "user-name" = request.name,
            "role-name" = request.role,
            "'root' user cannot revoke 'root' role"
        );
    }
    if let Some(request) = &command.auth_role_delete {
        error!("role-name" = request.role, "cannot delete 'root' role");
    }
}
