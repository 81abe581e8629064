//! The method table: for each gRPC method, how it is framed and which `Services` method serves it.

use proto::Method;

/// Passes the method table to the macro `$define`. The columns are the gRPC method, the macro in
/// `dispatch.rs` that serves it, the field of `Services`, and the method to call on that field.
///
/// | Macro | Kind of call |
/// |---|---|
/// | `unary_hot` | Unary, on the hot path. |
/// | `range` | Unary, on the hot path, and its records are sent without copying. |
/// | `unary_cold` | Unary, rarely called. |
/// | `server_stream` | Server streaming. |
/// | `bidi_stream` | Bidirectional streaming. |
/// | `watch_stream` | The watch stream, whose large responses are sent in chunks. |
///
/// A `_spliced` method returns key-value records that are already protobuf-encoded.
macro_rules! with_methods {
    ($define:ident) => {
        $define! {
            KvRange range kv range_spliced;
            KvRangeStream server_stream kv range_stream_spliced;
            KvPut unary_hot kv put_spliced;
            KvDeleteRange unary_hot kv delete_range_spliced;
            KvTxn unary_hot kv txn_spliced;
            KvCompact unary_cold kv compact;

            WatchWatch watch_stream watch watch_spliced;

            LeaseLeaseGrant unary_cold lease lease_grant;
            LeaseLeaseRevoke unary_cold lease lease_revoke;
            LeaseLeaseKeepAlive bidi_stream lease lease_keep_alive;
            LeaseLeaseTimeToLive unary_cold lease lease_time_to_live;
            LeaseLeaseLeases unary_cold lease lease_leases;

            ClusterMemberAdd unary_cold cluster member_add;
            ClusterMemberRemove unary_cold cluster member_remove;
            ClusterMemberUpdate unary_cold cluster member_update;
            ClusterMemberList unary_cold cluster member_list;
            ClusterMemberPromote unary_cold cluster member_promote;

            RepairMember unary_cold repair member_repair;

            MaintenanceAlarm unary_cold maintenance alarm;
            MaintenanceStatus unary_cold maintenance status;
            MaintenanceDefragment unary_cold maintenance defragment;
            MaintenanceHash unary_cold maintenance hash;
            MaintenanceHashKV unary_cold maintenance hash_kv;
            MaintenanceSnapshot server_stream maintenance snapshot;
            MaintenanceMoveLeader unary_cold maintenance move_leader;
            MaintenanceDowngrade unary_cold maintenance downgrade;

            HealthCheck unary_cold health health_check;
            HealthList unary_cold health health_list;
            HealthWatch server_stream health health_watch;

            AuthAuthEnable unary_cold auth auth_enable;
            AuthAuthDisable unary_cold auth auth_disable;
            AuthAuthStatus unary_cold auth auth_status;
            AuthAuthenticate unary_cold auth authenticate;
            AuthUserAdd unary_cold auth user_add;
            AuthUserGet unary_cold auth user_get;
            AuthUserList unary_cold auth user_list;
            AuthUserDelete unary_cold auth user_delete;
            AuthUserChangePassword unary_cold auth user_change_password;
            AuthUserGrantRole unary_cold auth user_grant_role;
            AuthUserRevokeRole unary_cold auth user_revoke_role;
            AuthRoleAdd unary_cold auth role_add;
            AuthRoleGet unary_cold auth role_get;
            AuthRoleList unary_cold auth role_list;
            AuthRoleDelete unary_cold auth role_delete;
            AuthRoleGrantPermission unary_cold auth role_grant_permission;
            AuthRoleRevokePermission unary_cold auth role_revoke_permission;

            ElectionCampaign unary_cold election campaign;
            ElectionProclaim unary_cold election proclaim;
            ElectionLeader unary_cold election leader;
            ElectionObserve server_stream election observe;
            ElectionResign unary_cold election resign;

            LockLock unary_cold lock lock;
            LockUnlock unary_cold lock unlock;

            InspectUsage unary_cold inspect usage;
            InspectTop server_stream inspect top;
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
    (server_stream) => {
        StreamingKind::FromServer
    };
    (bidi_stream) => {
        StreamingKind::Both
    };
    (watch_stream) => {
        StreamingKind::Both
    };
    ($serve_macro:ident) => {
        StreamingKind::None
    };
}

/// Defines `streams` from the method table. A method that is missing from the table is a compile
/// error.
macro_rules! define_streams {
    ($($method:ident $serve_macro:ident $service:ident $function:ident;)*) => {
        /// Returns the directions in which `method` streams messages.
        pub(crate) fn streams(method: Method) -> StreamingKind {
            match method {
                $(Method::$method => streams_of!($serve_macro),)*
            }
        }
    };
}

with_methods!(define_streams);
