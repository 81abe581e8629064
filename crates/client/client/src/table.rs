//! The RPC table. `Services` is the set of traits for the client API, one per gRPC service. This
//! file implements each trait twice: for the connection to one member (`MemberConnection`), and for
//! a whole cluster with retries (`RemoteCluster`).
//!
//! The `_spliced` methods are the same RPCs, but their responses keep key-value records in wire
//! format, so that they can be passed on without decoding. A `WatchChunk` is such a watch response,
//! or a chunk of one. `Messages` is a boxed stream.

use futures_util::TryStreamExt;
use proto::{
    Method, OwnMethod, autopilotpb, etcdserverpb as pb, health, historypb, inspectpb, limitspb,
    migratepb, repairpb, spliced, upgradepb, v3electionpb, v3lockpb,
};
use services::{
    Auth, Autopilot, Caller, Cluster, Election, Health, History, Inspect, Kv, Lease, Limits, Lock,
    Maintenance, Messages, Migrate, Repair, SplicedRange, Upgrade, Watch, WatchChunk, async_trait,
};
use tonic::Status;

use crate::call::send;
use crate::connection::MemberConnection;
use crate::remote::RemoteCluster;

/// Implements each service for both types. The first argument is the enum of RPC methods:
/// [`Method`], or [`OwnMethod`] for most of etcdd's extensions.
///
/// Each row lists the kind of call (`unary`, `streaming` or `duplex`, which are methods of both
/// types), the enum variant, and the trait method with its request and response types. If the
/// trait's response type differs from the wire type, a conversion function follows `=>`.
macro_rules! calls {
    ($methods:ident; $($field:ident: $service:ident {
        $(
            $kind:ident $method:ident $function:ident($request:ty)
                -> $response:ty $(=> $convert:ident)?;
        )*
    })*) => {$(
        #[async_trait]
        impl $service for MemberConnection {
            $(async fn $function(&self, caller: &Caller, request: $request)
                -> Result<$response, Status>
            {
                self.$kind($methods::$method, caller, request).await $(.map($convert))?
            })*
        }

        #[async_trait]
        impl $service for RemoteCluster {
            $(async fn $function(&self, caller: &Caller, request: $request)
                -> Result<$response, Status>
            {
                self.$kind($methods::$method, caller, request, send!($field.$function)).await
            })*
        }
    )*};
}

calls! {
    Method;
    kv: Kv {
        unary KvRange range(pb::RangeRequest) -> pb::RangeResponse;
        unary KvRange range_spliced(pb::RangeRequest) -> SplicedRange => to_spliced_range;
        streaming KvRangeStream range_stream(pb::RangeRequest) -> Messages<pb::RangeStreamResponse>;
        streaming KvRangeStream range_stream_spliced(pb::RangeRequest)
            -> Messages<spliced::RangeStreamResponse>;
        unary KvPut put(pb::PutRequest) -> pb::PutResponse;
        unary KvPut put_spliced(pb::PutRequest) -> spliced::PutResponse;
        unary KvDeleteRange delete_range(pb::DeleteRangeRequest) -> pb::DeleteRangeResponse;
        unary KvDeleteRange delete_range_spliced(pb::DeleteRangeRequest)
            -> spliced::DeleteRangeResponse;
        unary KvTxn txn(pb::TxnRequest) -> pb::TxnResponse;
        unary KvTxn txn_spliced(pb::TxnRequest) -> spliced::TxnResponse;
        unary KvCompact compact(pb::CompactionRequest) -> pb::CompactionResponse;
    }
    watch: Watch {
        duplex WatchWatch watch(Messages<pb::WatchRequest>) -> Messages<pb::WatchResponse>;
        duplex WatchWatch watch_spliced(Messages<pb::WatchRequest>)
            -> Messages<WatchChunk> => to_spliced_watch;
    }
    lease: Lease {
        unary LeaseLeaseGrant lease_grant(pb::LeaseGrantRequest) -> pb::LeaseGrantResponse;
        unary LeaseLeaseRevoke lease_revoke(pb::LeaseRevokeRequest) -> pb::LeaseRevokeResponse;
        duplex LeaseLeaseKeepAlive lease_keep_alive(Messages<pb::LeaseKeepAliveRequest>)
            -> Messages<pb::LeaseKeepAliveResponse>;
        unary LeaseLeaseTimeToLive lease_time_to_live(pb::LeaseTimeToLiveRequest)
            -> pb::LeaseTimeToLiveResponse;
        unary LeaseLeaseLeases lease_leases(pb::LeaseLeasesRequest) -> pb::LeaseLeasesResponse;
    }
    cluster: Cluster {
        unary ClusterMemberAdd member_add(pb::MemberAddRequest) -> pb::MemberAddResponse;
        unary ClusterMemberRemove member_remove(pb::MemberRemoveRequest)
            -> pb::MemberRemoveResponse;
        unary ClusterMemberUpdate member_update(pb::MemberUpdateRequest)
            -> pb::MemberUpdateResponse;
        unary ClusterMemberList member_list(pb::MemberListRequest) -> pb::MemberListResponse;
        unary ClusterMemberPromote member_promote(pb::MemberPromoteRequest)
            -> pb::MemberPromoteResponse;
    }
    maintenance: Maintenance {
        unary MaintenanceAlarm alarm(pb::AlarmRequest) -> pb::AlarmResponse;
        unary MaintenanceStatus status(pb::StatusRequest) -> pb::StatusResponse;
        unary MaintenanceDefragment defragment(pb::DefragmentRequest) -> pb::DefragmentResponse;
        unary MaintenanceHash hash(pb::HashRequest) -> pb::HashResponse;
        unary MaintenanceHashKV hash_kv(pb::HashKvRequest) -> pb::HashKvResponse;
        streaming MaintenanceSnapshot snapshot(pb::SnapshotRequest)
            -> Messages<pb::SnapshotResponse>;
        unary MaintenanceMoveLeader move_leader(pb::MoveLeaderRequest) -> pb::MoveLeaderResponse;
        unary MaintenanceDowngrade downgrade(pb::DowngradeRequest) -> pb::DowngradeResponse;
    }
    auth: Auth {
        unary AuthAuthEnable auth_enable(pb::AuthEnableRequest) -> pb::AuthEnableResponse;
        unary AuthAuthDisable auth_disable(pb::AuthDisableRequest) -> pb::AuthDisableResponse;
        unary AuthAuthStatus auth_status(pb::AuthStatusRequest) -> pb::AuthStatusResponse;
        unary AuthAuthenticate authenticate(pb::AuthenticateRequest) -> pb::AuthenticateResponse;
        unary AuthUserAdd user_add(pb::AuthUserAddRequest) -> pb::AuthUserAddResponse;
        unary AuthUserGet user_get(pb::AuthUserGetRequest) -> pb::AuthUserGetResponse;
        unary AuthUserList user_list(pb::AuthUserListRequest) -> pb::AuthUserListResponse;
        unary AuthUserDelete user_delete(pb::AuthUserDeleteRequest) -> pb::AuthUserDeleteResponse;
        unary AuthUserChangePassword user_change_password(pb::AuthUserChangePasswordRequest)
            -> pb::AuthUserChangePasswordResponse;
        unary AuthUserGrantRole user_grant_role(pb::AuthUserGrantRoleRequest)
            -> pb::AuthUserGrantRoleResponse;
        unary AuthUserRevokeRole user_revoke_role(pb::AuthUserRevokeRoleRequest)
            -> pb::AuthUserRevokeRoleResponse;
        unary AuthRoleAdd role_add(pb::AuthRoleAddRequest) -> pb::AuthRoleAddResponse;
        unary AuthRoleGet role_get(pb::AuthRoleGetRequest) -> pb::AuthRoleGetResponse;
        unary AuthRoleList role_list(pb::AuthRoleListRequest) -> pb::AuthRoleListResponse;
        unary AuthRoleDelete role_delete(pb::AuthRoleDeleteRequest) -> pb::AuthRoleDeleteResponse;
        unary AuthRoleGrantPermission role_grant_permission(pb::AuthRoleGrantPermissionRequest)
            -> pb::AuthRoleGrantPermissionResponse;
        unary AuthRoleRevokePermission role_revoke_permission(pb::AuthRoleRevokePermissionRequest)
            -> pb::AuthRoleRevokePermissionResponse;
    }
    lock: Lock {
        unary LockLock lock(v3lockpb::LockRequest) -> v3lockpb::LockResponse;
        unary LockUnlock unlock(v3lockpb::UnlockRequest) -> v3lockpb::UnlockResponse;
    }
    election: Election {
        unary ElectionCampaign campaign(v3electionpb::CampaignRequest)
            -> v3electionpb::CampaignResponse;
        unary ElectionProclaim proclaim(v3electionpb::ProclaimRequest)
            -> v3electionpb::ProclaimResponse;
        unary ElectionLeader leader(v3electionpb::LeaderRequest) -> v3electionpb::LeaderResponse;
        streaming ElectionObserve observe(v3electionpb::LeaderRequest)
            -> Messages<v3electionpb::LeaderResponse>;
        unary ElectionResign resign(v3electionpb::ResignRequest) -> v3electionpb::ResignResponse;
    }
    health: Health {
        unary HealthCheck health_check(health::HealthCheckRequest) -> health::HealthCheckResponse;
        unary HealthList health_list(health::HealthListRequest) -> health::HealthListResponse;
        streaming HealthWatch health_watch(health::HealthCheckRequest)
            -> Messages<health::HealthCheckResponse>;
    }
    inspect: Inspect {
        unary InspectUsage usage(inspectpb::UsageRequest) -> inspectpb::UsageResponse;
        streaming InspectTop top(inspectpb::TopRequest) -> Messages<inspectpb::TopResponse>;
    }
    repair: Repair {
        unary RepairMember member_repair(repairpb::MemberRepairRequest)
            -> repairpb::MemberRepairResponse;
    }
}

calls! {
    OwnMethod;
    autopilot: Autopilot {
        unary AutopilotStatus autopilot_status(autopilotpb::StatusRequest)
            -> autopilotpb::StatusResponse;
        unary AutopilotConfigure autopilot_configure(autopilotpb::ConfigureRequest)
            -> autopilotpb::Done;
        unary AutopilotDrain member_drain(autopilotpb::DrainRequest) -> autopilotpb::Done;
        unary AutopilotEvents events(autopilotpb::EventsRequest) -> autopilotpb::EventList;
        unary AutopilotTokenCreate token_create(autopilotpb::TokenCreateRequest)
            -> autopilotpb::TokenCreateResponse;
        unary AutopilotTokenRevoke token_revoke(autopilotpb::RevokeRequest)
            -> autopilotpb::RevokeResponse;
        unary AutopilotCertIssue cert_issue(autopilotpb::CertIssueRequest)
            -> autopilotpb::CertIssueResponse;
        unary AutopilotCertRevoke cert_revoke(autopilotpb::RevokeRequest)
            -> autopilotpb::RevokeResponse;
        unary AutopilotBackupFacts backup_facts(autopilotpb::BackupFactsRequest)
            -> autopilotpb::BackupFactsResponse;
        unary CaStatus ca_status(autopilotpb::CaStatusRequest) -> autopilotpb::CaStatusResponse;
        unary CaRotate ca_rotate(autopilotpb::CaRotateRequest) -> autopilotpb::CaStatusResponse;
        unary ConfigGet config_get(autopilotpb::ConfigGetRequest) -> autopilotpb::ConfigResponse;
        unary ConfigSet config_set(autopilotpb::ConfigSetRequest) -> autopilotpb::ConfigResponse;
        unary ConfigPreviewGet config_preview(autopilotpb::ConfigSetRequest)
            -> autopilotpb::ConfigPreviewResponse;
        unary RevocationRevoke revoke_with_report(autopilotpb::RevokeRequest)
            -> autopilotpb::RevocationReport;
    }
    history: History {
        unary HistoryTimes revision_times(historypb::TimesRequest) -> historypb::TimesResponse;
        unary HistoryCachedHash cached_hash(pb::HashKvRequest) -> pb::HashKvResponse;
    }
    limits: Limits {
        unary LimitsList limits_list(limitspb::ListRequest) -> limitspb::LimitsResponse;
        unary LimitsChange limits_change(limitspb::ChangeRequest) -> limitspb::LimitsResponse;
    }
    migrate: Migrate {
        unary MigrateStatus migrate_status(migratepb::StatusRequest) -> migratepb::StatusResponse;
        unary MigrateHash migrate_hash(migratepb::HashRequest) -> migratepb::HashResponse;
        unary MigrateFinish migrate_finish(migratepb::FinishRequest) -> migratepb::FinishResponse;
        unary MigrateReopen migrate_reopen(migratepb::ReopenRequest) -> migratepb::ReopenResponse;
    }
    upgrade: Upgrade {
        unary UpgradeStatus upgrade_status(upgradepb::StatusRequest) -> upgradepb::StatusResponse;
        unary UpgradeFinish upgrade_finish(upgradepb::FinishRequest) -> upgradepb::FinishResponse;
        unary UpgradeFormerHash former_hash(pb::HashKvRequest) -> pb::HashKvResponse;
    }
}

fn to_spliced_range(response: spliced::RangeResponse) -> SplicedRange {
    response.into()
}

fn to_spliced_watch(responses: Messages<spliced::WatchResponse>) -> Messages<WatchChunk> {
    Box::pin(responses.map_ok(WatchChunk::from))
}
