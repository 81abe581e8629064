/// A method of one of etcd's services, or of `Inspect` or `Repair`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method {
    /// `/etcdserverpb.KV/Range`
    KvRange,
    /// `/etcdserverpb.KV/RangeStream`
    KvRangeStream,
    /// `/etcdserverpb.KV/Put`
    KvPut,
    /// `/etcdserverpb.KV/DeleteRange`
    KvDeleteRange,
    /// `/etcdserverpb.KV/Txn`
    KvTxn,
    /// `/etcdserverpb.KV/Compact`
    KvCompact,
    /// `/etcdserverpb.Watch/Watch`
    WatchWatch,
    /// `/etcdserverpb.Lease/LeaseGrant`
    LeaseLeaseGrant,
    /// `/etcdserverpb.Lease/LeaseRevoke`
    LeaseLeaseRevoke,
    /// `/etcdserverpb.Lease/LeaseKeepAlive`
    LeaseLeaseKeepAlive,
    /// `/etcdserverpb.Lease/LeaseTimeToLive`
    LeaseLeaseTimeToLive,
    /// `/etcdserverpb.Lease/LeaseLeases`
    LeaseLeaseLeases,
    /// `/etcdserverpb.Cluster/MemberAdd`
    ClusterMemberAdd,
    /// `/etcdserverpb.Cluster/MemberRemove`
    ClusterMemberRemove,
    /// `/etcdserverpb.Cluster/MemberUpdate`
    ClusterMemberUpdate,
    /// `/etcdserverpb.Cluster/MemberList`
    ClusterMemberList,
    /// `/etcdserverpb.Cluster/MemberPromote`
    ClusterMemberPromote,
    /// `/etcdserverpb.Maintenance/Alarm`
    MaintenanceAlarm,
    /// `/etcdserverpb.Maintenance/Status`
    MaintenanceStatus,
    /// `/etcdserverpb.Maintenance/Defragment`
    MaintenanceDefragment,
    /// `/etcdserverpb.Maintenance/Hash`
    MaintenanceHash,
    /// `/etcdserverpb.Maintenance/HashKV`
    MaintenanceHashKV,
    /// `/etcdserverpb.Maintenance/Snapshot`
    MaintenanceSnapshot,
    /// `/etcdserverpb.Maintenance/MoveLeader`
    MaintenanceMoveLeader,
    /// `/etcdserverpb.Maintenance/Downgrade`
    MaintenanceDowngrade,
    /// `/etcdserverpb.Auth/AuthEnable`
    AuthAuthEnable,
    /// `/etcdserverpb.Auth/AuthDisable`
    AuthAuthDisable,
    /// `/etcdserverpb.Auth/AuthStatus`
    AuthAuthStatus,
    /// `/etcdserverpb.Auth/Authenticate`
    AuthAuthenticate,
    /// `/etcdserverpb.Auth/UserAdd`
    AuthUserAdd,
    /// `/etcdserverpb.Auth/UserGet`
    AuthUserGet,
    /// `/etcdserverpb.Auth/UserList`
    AuthUserList,
    /// `/etcdserverpb.Auth/UserDelete`
    AuthUserDelete,
    /// `/etcdserverpb.Auth/UserChangePassword`
    AuthUserChangePassword,
    /// `/etcdserverpb.Auth/UserGrantRole`
    AuthUserGrantRole,
    /// `/etcdserverpb.Auth/UserRevokeRole`
    AuthUserRevokeRole,
    /// `/etcdserverpb.Auth/RoleAdd`
    AuthRoleAdd,
    /// `/etcdserverpb.Auth/RoleGet`
    AuthRoleGet,
    /// `/etcdserverpb.Auth/RoleList`
    AuthRoleList,
    /// `/etcdserverpb.Auth/RoleDelete`
    AuthRoleDelete,
    /// `/etcdserverpb.Auth/RoleGrantPermission`
    AuthRoleGrantPermission,
    /// `/etcdserverpb.Auth/RoleRevokePermission`
    AuthRoleRevokePermission,
    /// `/grpc.health.v1.Health/Check`
    HealthCheck,
    /// `/grpc.health.v1.Health/List`
    HealthList,
    /// `/grpc.health.v1.Health/Watch`
    HealthWatch,
    /// `/v3electionpb.Election/Campaign`
    ElectionCampaign,
    /// `/v3electionpb.Election/Proclaim`
    ElectionProclaim,
    /// `/v3electionpb.Election/Leader`
    ElectionLeader,
    /// `/v3electionpb.Election/Observe`
    ElectionObserve,
    /// `/v3electionpb.Election/Resign`
    ElectionResign,
    /// `/v3lockpb.Lock/Lock`
    LockLock,
    /// `/v3lockpb.Lock/Unlock`
    LockUnlock,
    /// `/etcdd.inspect.v1.Inspect/Usage`
    InspectUsage,
    /// `/etcdd.inspect.v1.Inspect/Top`
    InspectTop,
    /// `/etcdd.repair.v1.Repair/Member`
    RepairMember,
}

const PATHS: &[(Method, &str)] = &[
    (Method::KvRange, "/etcdserverpb.KV/Range"),
    (Method::KvRangeStream, "/etcdserverpb.KV/RangeStream"),
    (Method::KvPut, "/etcdserverpb.KV/Put"),
    (Method::KvDeleteRange, "/etcdserverpb.KV/DeleteRange"),
    (Method::KvTxn, "/etcdserverpb.KV/Txn"),
    (Method::KvCompact, "/etcdserverpb.KV/Compact"),
    (Method::WatchWatch, "/etcdserverpb.Watch/Watch"),
    (Method::LeaseLeaseGrant, "/etcdserverpb.Lease/LeaseGrant"),
    (Method::LeaseLeaseRevoke, "/etcdserverpb.Lease/LeaseRevoke"),
    (Method::LeaseLeaseKeepAlive, "/etcdserverpb.Lease/LeaseKeepAlive"),
    (Method::LeaseLeaseTimeToLive, "/etcdserverpb.Lease/LeaseTimeToLive"),
    (Method::LeaseLeaseLeases, "/etcdserverpb.Lease/LeaseLeases"),
    (Method::ClusterMemberAdd, "/etcdserverpb.Cluster/MemberAdd"),
    (Method::ClusterMemberRemove, "/etcdserverpb.Cluster/MemberRemove"),
    (Method::ClusterMemberUpdate, "/etcdserverpb.Cluster/MemberUpdate"),
    (Method::ClusterMemberList, "/etcdserverpb.Cluster/MemberList"),
    (Method::ClusterMemberPromote, "/etcdserverpb.Cluster/MemberPromote"),
    (Method::MaintenanceAlarm, "/etcdserverpb.Maintenance/Alarm"),
    (Method::MaintenanceStatus, "/etcdserverpb.Maintenance/Status"),
    (Method::MaintenanceDefragment, "/etcdserverpb.Maintenance/Defragment"),
    (Method::MaintenanceHash, "/etcdserverpb.Maintenance/Hash"),
    (Method::MaintenanceHashKV, "/etcdserverpb.Maintenance/HashKV"),
    (Method::MaintenanceSnapshot, "/etcdserverpb.Maintenance/Snapshot"),
    (Method::MaintenanceMoveLeader, "/etcdserverpb.Maintenance/MoveLeader"),
    (Method::MaintenanceDowngrade, "/etcdserverpb.Maintenance/Downgrade"),
    (Method::AuthAuthEnable, "/etcdserverpb.Auth/AuthEnable"),
    (Method::AuthAuthDisable, "/etcdserverpb.Auth/AuthDisable"),
    (Method::AuthAuthStatus, "/etcdserverpb.Auth/AuthStatus"),
    (Method::AuthAuthenticate, "/etcdserverpb.Auth/Authenticate"),
    (Method::AuthUserAdd, "/etcdserverpb.Auth/UserAdd"),
    (Method::AuthUserGet, "/etcdserverpb.Auth/UserGet"),
    (Method::AuthUserList, "/etcdserverpb.Auth/UserList"),
    (Method::AuthUserDelete, "/etcdserverpb.Auth/UserDelete"),
    (Method::AuthUserChangePassword, "/etcdserverpb.Auth/UserChangePassword"),
    (Method::AuthUserGrantRole, "/etcdserverpb.Auth/UserGrantRole"),
    (Method::AuthUserRevokeRole, "/etcdserverpb.Auth/UserRevokeRole"),
    (Method::AuthRoleAdd, "/etcdserverpb.Auth/RoleAdd"),
    (Method::AuthRoleGet, "/etcdserverpb.Auth/RoleGet"),
    (Method::AuthRoleList, "/etcdserverpb.Auth/RoleList"),
    (Method::AuthRoleDelete, "/etcdserverpb.Auth/RoleDelete"),
    (Method::AuthRoleGrantPermission, "/etcdserverpb.Auth/RoleGrantPermission"),
    (Method::AuthRoleRevokePermission, "/etcdserverpb.Auth/RoleRevokePermission"),
    (Method::HealthCheck, "/grpc.health.v1.Health/Check"),
    (Method::HealthList, "/grpc.health.v1.Health/List"),
    (Method::HealthWatch, "/grpc.health.v1.Health/Watch"),
    (Method::ElectionCampaign, "/v3electionpb.Election/Campaign"),
    (Method::ElectionProclaim, "/v3electionpb.Election/Proclaim"),
    (Method::ElectionLeader, "/v3electionpb.Election/Leader"),
    (Method::ElectionObserve, "/v3electionpb.Election/Observe"),
    (Method::ElectionResign, "/v3electionpb.Election/Resign"),
    (Method::LockLock, "/v3lockpb.Lock/Lock"),
    (Method::LockUnlock, "/v3lockpb.Lock/Unlock"),
    (Method::InspectUsage, "/etcdd.inspect.v1.Inspect/Usage"),
    (Method::InspectTop, "/etcdd.inspect.v1.Inspect/Top"),
    (Method::RepairMember, "/etcdd.repair.v1.Repair/Member"),
];

/// A method of one of etcdd's administrative services.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OwnMethod {
    /// `/etcdd.history.v1.History/Times`
    HistoryTimes,
    /// `/etcdd.history.v1.History/CachedHash`
    HistoryCachedHash,
    /// `/etcdd.upgrade.v1.Upgrade/Status`
    UpgradeStatus,
    /// `/etcdd.upgrade.v1.Upgrade/Finish`
    UpgradeFinish,
    /// `/etcdd.upgrade.v1.Upgrade/FormerHash`
    UpgradeFormerHash,
    /// `/etcdd.limits.v1.Limits/List`
    LimitsList,
    /// `/etcdd.limits.v1.Limits/Change`
    LimitsChange,
    /// `/etcdd.migrate.v1.Migrate/Status`
    MigrateStatus,
    /// `/etcdd.migrate.v1.Migrate/Hash`
    MigrateHash,
    /// `/etcdd.migrate.v1.Migrate/Finish`
    MigrateFinish,
    /// `/etcdd.migrate.v1.Migrate/Reopen`
    MigrateReopen,
    /// `/etcdd.autopilot.v1.Autopilot/Status`
    AutopilotStatus,
    /// `/etcdd.autopilot.v1.Autopilot/Configure`
    AutopilotConfigure,
    /// `/etcdd.autopilot.v1.Autopilot/Drain`
    AutopilotDrain,
    /// `/etcdd.autopilot.v1.Autopilot/Events`
    AutopilotEvents,
    /// `/etcdd.autopilot.v1.Autopilot/TokenCreate`
    AutopilotTokenCreate,
    /// `/etcdd.autopilot.v1.Autopilot/TokenRevoke`
    AutopilotTokenRevoke,
    /// `/etcdd.autopilot.v1.Autopilot/CertIssue`
    AutopilotCertIssue,
    /// `/etcdd.autopilot.v1.Autopilot/CertRevoke`
    AutopilotCertRevoke,
    /// `/etcdd.autopilot.v1.Autopilot/BackupFacts`
    AutopilotBackupFacts,
    /// `/etcdd.autopilot.v1.Ca/Status`
    CaStatus,
    /// `/etcdd.autopilot.v1.Ca/Rotate`
    CaRotate,
    /// `/etcdd.autopilot.v1.Config/Get`
    ConfigGet,
    /// `/etcdd.autopilot.v1.Config/Set`
    ConfigSet,
    /// `/etcdd.autopilot.v1.ConfigPreview/Get`
    ConfigPreviewGet,
    /// `/etcdd.autopilot.v1.Revocation/Revoke`
    RevocationRevoke,
}

const OWN_PATHS: &[(OwnMethod, &str)] = &[
    (OwnMethod::HistoryTimes, "/etcdd.history.v1.History/Times"),
    (OwnMethod::HistoryCachedHash, "/etcdd.history.v1.History/CachedHash"),
    (OwnMethod::UpgradeStatus, "/etcdd.upgrade.v1.Upgrade/Status"),
    (OwnMethod::UpgradeFinish, "/etcdd.upgrade.v1.Upgrade/Finish"),
    (OwnMethod::UpgradeFormerHash, "/etcdd.upgrade.v1.Upgrade/FormerHash"),
    (OwnMethod::LimitsList, "/etcdd.limits.v1.Limits/List"),
    (OwnMethod::LimitsChange, "/etcdd.limits.v1.Limits/Change"),
    (OwnMethod::MigrateStatus, "/etcdd.migrate.v1.Migrate/Status"),
    (OwnMethod::MigrateHash, "/etcdd.migrate.v1.Migrate/Hash"),
    (OwnMethod::MigrateFinish, "/etcdd.migrate.v1.Migrate/Finish"),
    (OwnMethod::MigrateReopen, "/etcdd.migrate.v1.Migrate/Reopen"),
    (OwnMethod::AutopilotStatus, "/etcdd.autopilot.v1.Autopilot/Status"),
    (OwnMethod::AutopilotConfigure, "/etcdd.autopilot.v1.Autopilot/Configure"),
    (OwnMethod::AutopilotDrain, "/etcdd.autopilot.v1.Autopilot/Drain"),
    (OwnMethod::AutopilotEvents, "/etcdd.autopilot.v1.Autopilot/Events"),
    (OwnMethod::AutopilotTokenCreate, "/etcdd.autopilot.v1.Autopilot/TokenCreate"),
    (OwnMethod::AutopilotTokenRevoke, "/etcdd.autopilot.v1.Autopilot/TokenRevoke"),
    (OwnMethod::AutopilotCertIssue, "/etcdd.autopilot.v1.Autopilot/CertIssue"),
    (OwnMethod::AutopilotCertRevoke, "/etcdd.autopilot.v1.Autopilot/CertRevoke"),
    (OwnMethod::AutopilotBackupFacts, "/etcdd.autopilot.v1.Autopilot/BackupFacts"),
    (OwnMethod::CaStatus, "/etcdd.autopilot.v1.Ca/Status"),
    (OwnMethod::CaRotate, "/etcdd.autopilot.v1.Ca/Rotate"),
    (OwnMethod::ConfigGet, "/etcdd.autopilot.v1.Config/Get"),
    (OwnMethod::ConfigSet, "/etcdd.autopilot.v1.Config/Set"),
    (OwnMethod::ConfigPreviewGet, "/etcdd.autopilot.v1.ConfigPreview/Get"),
    (OwnMethod::RevocationRevoke, "/etcdd.autopilot.v1.Revocation/Revoke"),
];
