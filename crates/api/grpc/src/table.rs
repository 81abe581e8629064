//! The method table: for each gRPC method, how it is framed and which `Services` method serves it.

use proto::Method;

/// Passes the method table to the macro `$define`. The columns are the gRPC method, the macro in
/// `dispatch.rs` that serves it, the field of `Services`, and the method to call on that field.
///
/// | Macro | Kind of call |
/// |---|---|
/// | `often` | Unary, on the hot path. |
/// | `range` | Unary, on the hot path, and its records are sent without copying. |
/// | `seldom` | Unary, rarely called. |
/// | `stream` | Server streaming. |
/// | `talk` | Bidirectional streaming. |
/// | `framed` | The watch stream, whose large responses are sent in chunks. |
///
/// A `_spliced` method returns key-value records that are already protobuf-encoded.
macro_rules! with_methods {
    ($define:ident) => {
        $define! {
            KvRange range kv range_spliced;
            KvRangeStream stream kv range_stream_spliced;
            KvPut often kv put_spliced;
            KvDeleteRange often kv delete_range_spliced;
            KvTxn often kv txn_spliced;
            KvCompact seldom kv compact;

            WatchWatch framed watch watch_spliced;

            LeaseLeaseGrant seldom lease lease_grant;
            LeaseLeaseRevoke seldom lease lease_revoke;
            LeaseLeaseKeepAlive talk lease lease_keep_alive;
            LeaseLeaseTimeToLive seldom lease lease_time_to_live;
            LeaseLeaseLeases seldom lease lease_leases;

            ClusterMemberAdd seldom cluster member_add;
            ClusterMemberRemove seldom cluster member_remove;
            ClusterMemberUpdate seldom cluster member_update;
            ClusterMemberList seldom cluster member_list;
            ClusterMemberPromote seldom cluster member_promote;

            RepairMember seldom repair member_repair;

            MaintenanceAlarm seldom maintenance alarm;
            MaintenanceStatus seldom maintenance status;
            MaintenanceDefragment seldom maintenance defragment;
            MaintenanceHash seldom maintenance hash;
            MaintenanceHashKV seldom maintenance hash_kv;
            MaintenanceSnapshot stream maintenance snapshot;
            MaintenanceMoveLeader seldom maintenance move_leader;
            MaintenanceDowngrade seldom maintenance downgrade;

            HealthCheck seldom health health_check;
            HealthList seldom health health_list;
            HealthWatch stream health health_watch;

            AuthAuthEnable seldom auth auth_enable;
            AuthAuthDisable seldom auth auth_disable;
            AuthAuthStatus seldom auth auth_status;
            AuthAuthenticate seldom auth authenticate;
            AuthUserAdd seldom auth user_add;
            AuthUserGet seldom auth user_get;
            AuthUserList seldom auth user_list;
            AuthUserDelete seldom auth user_delete;
            AuthUserChangePassword seldom auth user_change_password;
            AuthUserGrantRole seldom auth user_grant_role;
            AuthUserRevokeRole seldom auth user_revoke_role;
            AuthRoleAdd seldom auth role_add;
            AuthRoleGet seldom auth role_get;
            AuthRoleList seldom auth role_list;
            AuthRoleDelete seldom auth role_delete;
            AuthRoleGrantPermission seldom auth role_grant_permission;
            AuthRoleRevokePermission seldom auth role_revoke_permission;

            ElectionCampaign seldom election campaign;
            ElectionProclaim seldom election proclaim;
            ElectionLeader seldom election leader;
            ElectionObserve stream election observe;
            ElectionResign seldom election resign;

            LockLock seldom lock lock;
            LockUnlock seldom lock unlock;

            InspectUsage seldom inspect usage;
            InspectTop stream inspect top;
        }
    };
}
pub(crate) use with_methods;

/// The directions in which a method streams messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StreamingKind {
    /// A unary call: each side sends one message.
    None,
    /// The client sends one message, and the server a stream.
    FromServer,
    /// Both sides send a stream.
    Both,
}

/// Maps the name of a macro in the method table to its [`StreamingKind`].
macro_rules! streams_of {
    (stream) => {
        StreamingKind::FromServer
    };
    (talk) => {
        StreamingKind::Both
    };
    (framed) => {
        StreamingKind::Both
    };
    ($how:ident) => {
        StreamingKind::None
    };
}

/// Defines `streams` from the method table. A method that is missing from the table is a compile
/// error.
macro_rules! define_streams {
    ($($method:ident $how:ident $service:ident $function:ident;)*) => {
        /// Returns the directions in which `method` streams messages.
        pub(crate) fn streams(method: Method) -> StreamingKind {
            match method {
                $(Method::$method => streams_of!($how),)*
            }
        }
    };
}

with_methods!(define_streams);
