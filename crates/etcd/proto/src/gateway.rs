//! The HTTP paths and message descriptors of etcd's JSON gateway.

use crate::Method;

/// The descriptors of the messages and services that the JSON gateway uses: an encoded
/// `google.protobuf.FileDescriptorSet`.
pub const DESCRIPTORS: &[u8] = include_bytes!("../generated/descriptors.bin");

/// Each path and the method that it calls. Some lease methods have a second path, because early
/// etcd releases had them under `/v3/kv/`.
const PATHS: &[(&str, Method)] = &[
    ("/v3/kv/range", Method::KvRange),
    ("/v3/kv/put", Method::KvPut),
    ("/v3/kv/deleterange", Method::KvDeleteRange),
    ("/v3/kv/txn", Method::KvTxn),
    ("/v3/kv/compaction", Method::KvCompact),
    ("/v3/watch", Method::WatchWatch),
    ("/v3/lease/grant", Method::LeaseLeaseGrant),
    ("/v3/lease/revoke", Method::LeaseLeaseRevoke),
    ("/v3/lease/keepalive", Method::LeaseLeaseKeepAlive),
    ("/v3/lease/timetolive", Method::LeaseLeaseTimeToLive),
    ("/v3/lease/leases", Method::LeaseLeaseLeases),
    ("/v3/kv/lease/revoke", Method::LeaseLeaseRevoke),
    ("/v3/kv/lease/timetolive", Method::LeaseLeaseTimeToLive),
    ("/v3/kv/lease/leases", Method::LeaseLeaseLeases),
    ("/v3/cluster/member/add", Method::ClusterMemberAdd),
    ("/v3/cluster/member/remove", Method::ClusterMemberRemove),
    ("/v3/cluster/member/update", Method::ClusterMemberUpdate),
    ("/v3/cluster/member/list", Method::ClusterMemberList),
    ("/v3/cluster/member/promote", Method::ClusterMemberPromote),
    ("/v3/maintenance/alarm", Method::MaintenanceAlarm),
    ("/v3/maintenance/status", Method::MaintenanceStatus),
    ("/v3/maintenance/defragment", Method::MaintenanceDefragment),
    ("/v3/maintenance/hash", Method::MaintenanceHash),
    ("/v3/maintenance/hashkv", Method::MaintenanceHashKV),
    ("/v3/maintenance/snapshot", Method::MaintenanceSnapshot),
    ("/v3/maintenance/transfer-leadership", Method::MaintenanceMoveLeader),
    ("/v3/maintenance/downgrade", Method::MaintenanceDowngrade),
    ("/v3/auth/enable", Method::AuthAuthEnable),
    ("/v3/auth/disable", Method::AuthAuthDisable),
    ("/v3/auth/status", Method::AuthAuthStatus),
    ("/v3/auth/authenticate", Method::AuthAuthenticate),
    ("/v3/auth/user/add", Method::AuthUserAdd),
    ("/v3/auth/user/get", Method::AuthUserGet),
    ("/v3/auth/user/list", Method::AuthUserList),
    ("/v3/auth/user/delete", Method::AuthUserDelete),
    ("/v3/auth/user/changepw", Method::AuthUserChangePassword),
    ("/v3/auth/user/grant", Method::AuthUserGrantRole),
    ("/v3/auth/user/revoke", Method::AuthUserRevokeRole),
    ("/v3/auth/role/add", Method::AuthRoleAdd),
    ("/v3/auth/role/get", Method::AuthRoleGet),
    ("/v3/auth/role/list", Method::AuthRoleList),
    ("/v3/auth/role/delete", Method::AuthRoleDelete),
    ("/v3/auth/role/grant", Method::AuthRoleGrantPermission),
    ("/v3/auth/role/revoke", Method::AuthRoleRevokePermission),
    ("/v3/lock/lock", Method::LockLock),
    ("/v3/lock/unlock", Method::LockUnlock),
    ("/v3/election/campaign", Method::ElectionCampaign),
    ("/v3/election/proclaim", Method::ElectionProclaim),
    ("/v3/election/leader", Method::ElectionLeader),
    ("/v3/election/observe", Method::ElectionObserve),
    ("/v3/election/resign", Method::ElectionResign),
];

impl Method {
    /// Returns the method that the JSON gateway calls for an HTTP path.
    #[must_use]
    pub fn of_gateway(path: &str) -> Option<Self> {
        PATHS.iter().find(|(known, _)| *known == path).map(|(_, method)| *method)
    }

    /// Returns all paths of the JSON gateway, each with its method.
    pub fn gateway_paths() -> impl Iterator<Item = (&'static str, Self)> {
        PATHS.iter().copied()
    }
}
