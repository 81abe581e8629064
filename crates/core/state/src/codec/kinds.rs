//! Which commands concern users and roles.

use crate::Command;

/// Whether the command logs a user in, or changes users or roles.
pub(crate) fn is_about_users(command: &Command) -> bool {
    command.authenticate.is_some() || is_for_root(command)
}

/// Whether the command changes users or roles, which only the administrator can do.
pub(crate) fn is_for_root(command: &Command) -> bool {
    command.auth_enable.is_some()
        || command.auth_disable.is_some()
        || command.auth_user_add.is_some()
        || command.auth_user_delete.is_some()
        || command.auth_user_change_password.is_some()
        || command.auth_user_grant_role.is_some()
        || command.auth_user_revoke_role.is_some()
        || command.auth_role_add.is_some()
        || command.auth_role_delete.is_some()
        || command.auth_role_grant_permission.is_some()
        || command.auth_role_revoke_permission.is_some()
}

/// Whether the command only reads users or roles. etcd sends such requests through the log.
pub(crate) fn reads_users(command: &Command) -> bool {
    command.auth_status.is_some()
        || command.auth_user_get.is_some()
        || command.auth_user_list.is_some()
        || command.auth_role_get.is_some()
        || command.auth_role_list.is_some()
}
