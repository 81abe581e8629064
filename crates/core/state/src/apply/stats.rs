//! Counters that describe an applied batch of log entries, for metrics.

use alloc::vec::Vec;

use mvcc::Operations;

use crate::Command;
use crate::codec::operation::CommandOp;

/// Defines [`CommandKind`] from pairs of a [`Command`] field and a variant name. The fields are
/// checked in the order listed, so frequent kinds come first.
macro_rules! kinds {
    ($($field:ident $kind:ident,)*) => {
        /// The kind of a command. The names are those in etcd's metrics.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum CommandKind {
            $(
                #[doc = concat!("A command with the field `", stringify!($field), "`.")]
                $kind,
            )*
            /// One of etcdd's own commands, which are encoded as range requests (such as a v2 API
            /// write or a quota change), or a command without a known field.
            Unknown,
        }

        impl CommandKind {
            /// All kinds, indexed by `kind as usize`.
            pub const ALL: &[Self] = &[$(Self::$kind,)* Self::Unknown];

            /// Returns the kind of `command`.
            #[must_use]
            pub fn of(command: &Command) -> Self {
                $(
                    if command.$field.is_some() {
                        // etcdd encodes some of its own commands as ranges. They do not count as
                        // ranges.
                        let is_own = matches!(Self::$kind, Self::Range)
                            && !matches!(CommandOp::of(command), CommandOp::Range(_));
                        return if is_own { Self::Unknown } else { Self::$kind };
                    }
                )*
                Self::Unknown
            }

            /// Returns the name that etcd's metrics use.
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

/// Counters for one applied batch of entries.
#[derive(Clone, Debug, Default)]
pub struct ApplyStats {
    /// The numbers of refused and of successful commands, in that order, for each [`CommandKind`].
    pub commands: [[u32; 2]; CommandKind::ALL.len()],
    /// The key operations, including those in transactions and lease revocations.
    pub operations: Operations,
    /// The number of commands with more than one key operation.
    pub transactions: u64,
    /// The TTLs of the granted leases, in seconds.
    pub granted_ttls_s: Vec<i64>,
    /// The number of revoked leases.
    pub revoked_leases: u64,
}

impl ApplyStats {
    /// Counts a command. `before` and `after` are the batch's operation counters before and after
    /// the command.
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
