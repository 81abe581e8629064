//! What a group of entries has done, in plain numbers for metrics.

use alloc::vec::Vec;

use mvcc::Operations;

use crate::Command;
use crate::codec::operation::CommandOp;

/// Defines the kinds of commands, each with the field of [`Command`] that holds it. Frequent kinds
/// come first, because that is the order in which the fields are checked.
macro_rules! kinds {
    ($($field:ident $kind:ident,)*) => {
        /// The kind of a command. The names are those in etcd's metrics.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum CommandKind {
            $(
                #[doc = concat!("A command with the field `", stringify!($field), "`.")]
                $kind,
            )*
            /// A request of the v2 API, a change of limits, or a command without a known field.
            Unknown,
        }

        impl CommandKind {
            /// All kinds. The position of a kind is `kind as usize`.
            pub const ALL: &[Self] = &[$(Self::$kind,)* Self::Unknown];

            /// The kind of this command.
            #[must_use]
            pub fn of(command: &Command) -> Self {
                $(
                    if command.$field.is_some() {
                        let is_own = matches!(Self::$kind, Self::Range)
                            && !matches!(CommandOp::of(command), CommandOp::Range(_));
                        return if is_own { Self::Unknown } else { Self::$kind };
                    }
                )*
                Self::Unknown
            }

            /// The name in etcd's metrics.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$kind => stringify!($kind),)*
                    Self::Unknown => "unknown",
                }
            }
        }
    };
}

kinds! {
    put Put,
    txn Txn,
    delete_range DeleteRange,
    lease_grant LeaseGrant,
    lease_revoke LeaseRevoke,
    lease_checkpoint LeaseCheckpoint,
    range Range,
    compaction Compaction,
    alarm Alarm,
    authenticate Authenticate,
    auth_enable AuthEnable,
    auth_disable AuthDisable,
    auth_status AuthStatus,
    auth_user_add AuthUserAdd,
    auth_user_delete AuthUserDelete,
    auth_user_get AuthUserGet,
    auth_user_change_password AuthUserChangePassword,
    auth_user_grant_role AuthUserGrantRole,
    auth_user_revoke_role AuthUserRevokeRole,
    auth_user_list AuthUserList,
    auth_role_list AuthRoleList,
    auth_role_add AuthRoleAdd,
    auth_role_delete AuthRoleDelete,
    auth_role_get AuthRoleGet,
    auth_role_grant_permission AuthRoleGrantPermission,
    auth_role_revoke_permission AuthRoleRevokePermission,
    cluster_version_set ClusterVersionSet,
    cluster_member_attr_set ClusterMemberAttrSet,
    downgrade_info_set DowngradeInfoSet,
    downgrade_version_test DowngradeVersionTest,
}

/// What a group of entries has done.
#[derive(Clone, Debug, Default)]
pub struct ApplyStats {
    /// For each [`CommandKind`], how many commands were refused, and how many succeeded.
    pub commands: [[u32; 2]; CommandKind::ALL.len()],
    /// The operations on keys, also those in transactions and of revoked leases.
    pub operations: Operations,
    /// The commands with more than one operation on keys.
    pub transactions: u64,
    /// The TTLs of the leases that were granted, in seconds.
    pub granted_ttls_s: Vec<i64>,
    /// The leases that were revoked.
    pub revoked_leases: u64,
}

impl ApplyStats {
    /// Counts a command. `before` are the operations of the group before it, and `after` those with
    /// it.
    pub(crate) fn record(
        &mut self,
        kind: CommandKind,
        is_ok: bool,
        before: Operations,
        after: Operations,
    ) {
        self.commands[kind as usize][usize::from(is_ok)] += 1;
        self.transactions += u64::from(after.count() > before.count() + 1);
        self.operations = after;
    }
}
