//! The RPC table, which maps every gRPC method to its admission checks and its handler.
//!
//! [`RpcTable`] is the member's only implementation of the [`Services`] traits, so no client can
//! reach a handler without passing these checks. The `calls!` macro generates the implementation
//! from one row per method. For example, this is the row for `KV.Compact`:
//!
//! ```text
//! KvCompact voter Root kv.compact class write:
//!     compact(pb::CompactionRequest) -> pb::CompactionResponse;
//! ```
//!
//! | part | meaning |
//! |---|---|
//! | `KvCompact` | the [`Method`] variant |
//! | `voter` | only voters serve the method; with `any`, learners serve it too |
//! | `Root` | the [`RequiredPermission`] variant |
//! | `kv.compact` | the handler: a field of [`RpcTable`], and the method to call on it |
//! | `class write` | optional: the function in [`classify`] that classifies the request |
//! | `compact(..) -> ..` | the signature of the trait method to implement |
//!
//! The classification is used for client failover. An unhealthy member diverts the requests that it
//! cannot serve. A row without `class` is never diverted in this way.
//!
//! Some methods return a *spliced* response, into which key-value records are copied in their
//! stored protobuf encoding, without being decoded. Each of these methods has a second trait method
//! that returns the ordinary, decoded message. A service's `plain` block lists them, in the form
//! `method(Request) -> Response = decode_function(spliced_method);`.

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use lifecycle::{Requirements, UnavailableReason};
use prost::Message;
use proto::{
    Method, OwnMethod, autopilotpb, etcdserverpb as pb, health, historypb, inspectpb, limitspb,
    migratepb, repairpb, spliced, upgradepb, v3electionpb, v3lockpb,
};
use services::{
    Caller, Messages, Services, SplicedRange, WatchChunk, async_trait, joined, recoded,
};
use tonic::Status;

use crate::admission::diversion::classify::{self, ClassifiedRequest};
use crate::error;
use crate::service::cluster::ClusterService;
use crate::service::downgrade::DowngradeService;
use crate::service::health::HealthService;
use crate::service::history::HistoryService;
use crate::service::inspect::InspectService;
use crate::service::kv::KvService;
use crate::service::lease::LeaseService;
use crate::service::limits::LimitsService;
use crate::service::maintenance::MaintenanceService;
use crate::service::migrate::MigrateService;
use crate::service::repair::RepairService;
use crate::service::secrets::SecretFilter;
use crate::service::snapshot::SnapshotService;
use crate::service::upgrade::UpgradeService;
use crate::service::users::AuthService;
use crate::service::watch::WatchService;
use crate::shared::ApiContext;

/// The permission that a caller needs while authentication is enabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequiredPermission {
    /// The state machine checks the permission when it applies the command. For a query about users
    /// or roles, the handler checks the permission by the same rules.
    OnApply,
    /// The caller must be authenticated as any user. The handler may check more: raising or
    /// clearing an alarm needs [`Root`](Self::Root), and a lease call needs permission for the keys
    /// that are attached to the lease.
    AnyUser,
    /// The caller needs permission for the keys in the request.
    Keys,
    /// No permission is needed.
    Nothing,
    /// The caller must have the `root` role.
    Root,
    /// The caller must have the `root` role. In a cluster whose CA was created by `etcdd init`, the
    /// caller must present a root user's certificate even while authentication is disabled.
    VerifiedRoot,
}

/// Implements the service traits for this member. It runs the admission checks for each call, and
/// then dispatches the call to the handler in one of its fields.
pub(crate) struct RpcTable {
    pub(crate) origin: CallOrigin,
    pub(crate) shared: ApiContext,
    pub(crate) cluster: ClusterService,
    pub(crate) downgrades: DowngradeService,
    pub(crate) health: HealthService,
    pub(crate) history: HistoryService,
    pub(crate) inspect: InspectService,
    pub(crate) kv: KvService,
    pub(crate) lease: LeaseService,
    /// The optional services that other crates implement: locks, elections, and the autopilot.
    pub(crate) extensions: Services,
    pub(crate) limits: LimitsService,
    pub(crate) maintenance: MaintenanceService,
    pub(crate) migrate: MigrateService,
    pub(crate) repair: RepairService,
    pub(crate) secrets: SecretFilter,
    pub(crate) snapshots: SnapshotService,
    pub(crate) upgrade: UpgradeService,
    pub(crate) users: AuthService,
    pub(crate) watch: WatchService,
}

/// The source of the calls to an [`RpcTable`]. Permissions are checked for both sources.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CallOrigin {
    /// A client, either over the network or embedded in this process.
    Client,
    /// The lock or election service, which makes KV, lease and watch calls on behalf of a client
    /// call that was already admitted. These calls wait for a leader instead of failing, because a
    /// failed delete would leave the client's lock key in place until its lease expires.
    Locks,
}

/// Returns the conditions that the member must meet to serve a call: it must be a voter unless
/// learners serve the method, and it must have a leader if the client requires one.
pub(crate) fn requirements(method: Method, caller: &Caller) -> Requirements {
    Requirements {
        voter: !is_served_by_learners(method),
        leader: caller.requires_leader,
        ..Requirements::DATA
    }
}

/// Returns the reason why the member cannot serve a client's call, or `None` if it can.
pub(crate) fn unavailable_reason(
    shared: &ApiContext,
    method: Method,
    caller: &Caller,
) -> Option<UnavailableReason> {
    // With client failover, this call may be reopening a stream that another member has closed.
    // etcd would have kept that stream open until the leader had been missing for three election
    // timeouts. So the call must not fail with `no leader` any earlier than that.
    let may_be_reopened_stream = || {
        caller.moves_streams && shared.health_probe.is_some() && !shared.terminator.is_leader_lost()
    };
    let unavailable_reason = shared.unavailable_reason(requirements(method, caller));
    unavailable_reason.filter(|unavailable_reason| {
        *unavailable_reason != UnavailableReason::NoLeader || !may_be_reopened_stream()
    })
}

impl RpcTable {
    /// Runs the admission checks, in this order: the member's availability, diversion, the user's
    /// rate limit, and the permission.
    async fn admit(
        &self,
        method: Method,
        caller: &Caller,
        classified: Option<ClassifiedRequest>,
    ) -> Result<(), Status> {
        let unavailable_reason = match self.origin {
            CallOrigin::Client => unavailable_reason(&self.shared, method, caller),
            CallOrigin::Locks => self.shared.unavailable_reason(Requirements::DATA),
        };
        match unavailable_reason {
            // A member is out of service if its data is corrupt. Its `Status` response explains how
            // to replace it, and no user can log in to it, so skip the permission check.
            Some(UnavailableReason::OutOfService) if method == Method::MaintenanceStatus => {
                return Ok(());
            }
            Some(unavailable_reason) => {
                return Err(error::from_unavailable_reason(unavailable_reason));
            }
            None => {}
        }
        // The next two futures are boxed to keep the future of every call small.
        if let Some(classified) = classified {
            let timeout = self.shared.handle.config().request_timeout;
            Box::pin(self.shared.diversion.serve_or_divert(method, caller, classified, timeout))
                .await?;
        }
        if self.is_rate_limited(method) {
            Box::pin(self.shared.check_caller_rate(caller)).await?;
        }
        self.check_permission(required_permission(method), caller).await
    }

    /// Checks the permissions that do not depend on the request. Key permissions are checked where
    /// the keys are read or written.
    async fn check_permission(
        &self,
        permission: RequiredPermission,
        caller: &Caller,
    ) -> Result<(), Status> {
        match permission {
            RequiredPermission::Nothing
            | RequiredPermission::Keys
            | RequiredPermission::OnApply => Ok(()),
            RequiredPermission::AnyUser => self.shared.require_user(caller).await.map(drop),
            RequiredPermission::Root => self.shared.require_root(caller).await,
            RequiredPermission::VerifiedRoot => {
                Box::pin(self.shared.require_verified_root(caller)).await
            }
        }
    }

    /// Returns whether a call counts against its user's rate limit.
    ///
    /// The exemptions let a throttled user keep its leases alive, and release the locks and leases
    /// that other clients are waiting for.
    fn is_rate_limited(&self, method: Method) -> bool {
        let is_exempt = matches!(
            method,
            Method::AuthAuthenticate
                | Method::ElectionResign
                | Method::HealthCheck
                | Method::HealthList
                | Method::HealthWatch
                | Method::LeaseLeaseKeepAlive
                | Method::LeaseLeaseRevoke
                | Method::LockUnlock
        );
        !is_exempt && self.origin == CallOrigin::Client && self.shared.has_user_limits()
    }
}

/// Generates the service trait implementations and the per-method lookup functions from the RPC
/// table. A method that is missing from the table is a compile error.
macro_rules! calls {
    ($(
        $service:ident {
            $(
                $method:ident $served_by:ident $permission:ident $($handler:ident).+
                    $(class $classifier:ident)?:
                    $function:ident($request:ty) -> $response:ty;
            )*
        }
        $(plain {
            $($plain:ident($plain_request:ty) -> $decoded:ty = $decode:ident($spliced:ident);)*
        })?
        ;
    )*) => {
        /// Returns the permission that a caller of `method` needs.
        #[must_use]
        pub fn required_permission(method: Method) -> RequiredPermission {
            match method {
                $($(Method::$method => RequiredPermission::$permission,)*)*
            }
        }

        /// Returns whether learners serve the method by default. A learner that is started with
        /// `--learner-serves` serves all methods.
        fn is_served_by_learners(method: Method) -> bool {
            match method {
                $($(Method::$method => includes_learners!($served_by),)*)*
            }
        }

        $(
            impl services::$service for RpcTable {
                $(service_method!(|table, caller, request| {
                    let classified = None $(.or_else(|| {
                        let may_divert = table.shared.diversion.applies_to(caller);
                        may_divert.then(|| classify::$classifier(&request))?
                    }))?;
                    let mut record = table.shared.audit(Method::$method.path(), caller, &request);
                    let result = match table.admit(Method::$method, caller, classified).await {
                        Ok(()) => table.$($handler).+(caller, request).await,
                        Err(status) => Err(status),
                    };
                    record.iter_mut().for_each(|record| record.finish(&result));
                    result
                } as $function($request) -> $response);)*

                $($(service_method!(|table, caller, request| {
                    $decode(table.$spliced(caller, request).await?).await
                } as $plain($plain_request) -> $decoded);)*)?
            }
        )*
    };
}

/// Defines a method as `#[async_trait]` would, but creates its future in a function without
/// `where` clauses. The compiler then reuses its proof that [`RpcTable`] is `Sync`, instead of
/// repeating it for each method, which takes a third of this crate's unoptimized build time.
macro_rules! service_method {
    (
        |$table:ident, $caller:ident, $request:ident| $body:block
            as $function:ident($request_type:ty) -> $response:ty
    ) => {
        fn $function<'table: 'future, 'caller: 'future, 'future>(
            &'table self,
            caller: &'caller Caller,
            request: $request_type,
        ) -> BoxFuture<'future, Result<$response, Status>> {
            fn call<'a>(
                $table: &'a RpcTable,
                $caller: &'a Caller,
                $request: $request_type,
            ) -> BoxFuture<'a, Result<$response, Status>> {
                Box::pin(async move $body)
            }
            call(self, caller, request)
        }
    };
}

/// Converts the `any` or `voter` column of a row to whether learners serve the method.
macro_rules! includes_learners {
    (any) => {
        true
    };
    (voter) => {
        false
    };
}

calls! {
    // The module documentation explains the columns.

    Kv {
        KvRange any Keys kv.send_range class range: range_spliced(pb::RangeRequest) -> SplicedRange;
        KvRangeStream voter Keys kv.range_stream class range:
            range_stream_spliced(pb::RangeRequest) -> Messages<spliced::RangeStreamResponse>;
        KvPut voter Keys kv.put class growing_write:
            put_spliced(pb::PutRequest) -> spliced::PutResponse;
        KvDeleteRange voter Keys kv.delete_range class write:
            delete_range_spliced(pb::DeleteRangeRequest) -> spliced::DeleteRangeResponse;
        KvTxn voter Keys kv.txn class txn: txn_spliced(pb::TxnRequest) -> spliced::TxnResponse;
        KvCompact voter Root kv.compact class write:
            compact(pb::CompactionRequest) -> pb::CompactionResponse;
    } plain {
        range(pb::RangeRequest) -> pb::RangeResponse = decode_range(range_spliced);
        range_stream(pb::RangeRequest) -> Messages<pb::RangeStreamResponse>
            = decode_range_stream(range_stream_spliced);
        put(pb::PutRequest) -> pb::PutResponse = decode_response(put_spliced);
        delete_range(pb::DeleteRangeRequest) -> pb::DeleteRangeResponse
            = decode_response(delete_range_spliced);
        txn(pb::TxnRequest) -> pb::TxnResponse = decode_response(txn_spliced);
    };

    Watch {
        WatchWatch voter Keys watch.watch:
            watch_spliced(Messages<pb::WatchRequest>) -> Messages<WatchChunk>;
    } plain {
        watch(Messages<pb::WatchRequest>) -> Messages<pb::WatchResponse>
            = decode_watch_stream(watch_spliced);
    };

    Lease {
        LeaseLeaseGrant voter AnyUser lease.lease_grant class growing_write:
            lease_grant(pb::LeaseGrantRequest) -> pb::LeaseGrantResponse;
        LeaseLeaseRevoke voter AnyUser lease.lease_revoke class write:
            lease_revoke(pb::LeaseRevokeRequest) -> pb::LeaseRevokeResponse;
        LeaseLeaseKeepAlive voter Keys lease.lease_keep_alive:
            lease_keep_alive(Messages<pb::LeaseKeepAliveRequest>)
            -> Messages<pb::LeaseKeepAliveResponse>;
        LeaseLeaseTimeToLive voter AnyUser lease.lease_time_to_live class time_to_live:
            lease_time_to_live(pb::LeaseTimeToLiveRequest) -> pb::LeaseTimeToLiveResponse;
        LeaseLeaseLeases voter AnyUser lease.lease_leases:
            lease_leases(pb::LeaseLeasesRequest) -> pb::LeaseLeasesResponse;
    };

    Cluster {
        ClusterMemberAdd voter Root cluster.member_add:
            member_add(pb::MemberAddRequest) -> pb::MemberAddResponse;
        ClusterMemberRemove voter Root cluster.member_remove:
            member_remove(pb::MemberRemoveRequest) -> pb::MemberRemoveResponse;
        ClusterMemberUpdate voter Root cluster.member_update:
            member_update(pb::MemberUpdateRequest) -> pb::MemberUpdateResponse;
        ClusterMemberList voter AnyUser cluster.member_list class member_list:
            member_list(pb::MemberListRequest) -> pb::MemberListResponse;
        ClusterMemberPromote voter Root cluster.member_promote:
            member_promote(pb::MemberPromoteRequest) -> pb::MemberPromoteResponse;
    };

    Repair {
        RepairMember voter Root repair.member_repair:
            member_repair(repairpb::MemberRepairRequest) -> repairpb::MemberRepairResponse;
    };

    Maintenance {
        MaintenanceAlarm voter AnyUser maintenance.alarm:
            alarm(pb::AlarmRequest) -> pb::AlarmResponse;
        MaintenanceStatus any AnyUser maintenance.status:
            status(pb::StatusRequest) -> pb::StatusResponse;
        MaintenanceDefragment voter Root maintenance.defragment:
            defragment(pb::DefragmentRequest) -> pb::DefragmentResponse;
        MaintenanceHash voter Root maintenance.hash: hash(pb::HashRequest) -> pb::HashResponse;
        MaintenanceHashKV voter Root maintenance.hash_kv:
            hash_kv(pb::HashKvRequest) -> pb::HashKvResponse;
        MaintenanceSnapshot any Root snapshots.snapshot:
            snapshot(pb::SnapshotRequest) -> Messages<pb::SnapshotResponse>;
        MaintenanceMoveLeader voter Root maintenance.move_leader:
            move_leader(pb::MoveLeaderRequest) -> pb::MoveLeaderResponse;
        MaintenanceDowngrade voter Root downgrades.downgrade:
            downgrade(pb::DowngradeRequest) -> pb::DowngradeResponse;
    };

    Health {
        HealthCheck voter Nothing health.health_check:
            health_check(health::HealthCheckRequest) -> health::HealthCheckResponse;
        HealthList voter Nothing health.health_list:
            health_list(health::HealthListRequest) -> health::HealthListResponse;
        HealthWatch voter Nothing health.health_watch:
            health_watch(health::HealthCheckRequest) -> Messages<health::HealthCheckResponse>;
    };

    Auth {
        AuthAuthEnable voter OnApply users.auth_enable class write:
            auth_enable(pb::AuthEnableRequest) -> pb::AuthEnableResponse;
        AuthAuthDisable voter OnApply users.auth_disable class write:
            auth_disable(pb::AuthDisableRequest) -> pb::AuthDisableResponse;
        AuthAuthStatus voter Nothing users.auth_status class read:
            auth_status(pb::AuthStatusRequest) -> pb::AuthStatusResponse;
        AuthAuthenticate voter Nothing users.authenticate class write:
            authenticate(pb::AuthenticateRequest) -> pb::AuthenticateResponse;
        AuthUserAdd voter OnApply users.user_add class write:
            user_add(pb::AuthUserAddRequest) -> pb::AuthUserAddResponse;
        AuthUserGet voter OnApply users.user_get class read:
            user_get(pb::AuthUserGetRequest) -> pb::AuthUserGetResponse;
        AuthUserList voter OnApply users.user_list class read:
            user_list(pb::AuthUserListRequest) -> pb::AuthUserListResponse;
        AuthUserDelete voter OnApply users.user_delete class write:
            user_delete(pb::AuthUserDeleteRequest) -> pb::AuthUserDeleteResponse;
        AuthUserChangePassword voter OnApply users.user_change_password class write:
            user_change_password(pb::AuthUserChangePasswordRequest)
            -> pb::AuthUserChangePasswordResponse;
        AuthUserGrantRole voter OnApply users.user_grant_role class write:
            user_grant_role(pb::AuthUserGrantRoleRequest) -> pb::AuthUserGrantRoleResponse;
        AuthUserRevokeRole voter OnApply users.user_revoke_role class write:
            user_revoke_role(pb::AuthUserRevokeRoleRequest) -> pb::AuthUserRevokeRoleResponse;
        AuthRoleAdd voter OnApply users.role_add class write:
            role_add(pb::AuthRoleAddRequest) -> pb::AuthRoleAddResponse;
        AuthRoleGet voter OnApply users.role_get class read:
            role_get(pb::AuthRoleGetRequest) -> pb::AuthRoleGetResponse;
        AuthRoleList voter OnApply users.role_list class read:
            role_list(pb::AuthRoleListRequest) -> pb::AuthRoleListResponse;
        AuthRoleDelete voter OnApply users.role_delete class write:
            role_delete(pb::AuthRoleDeleteRequest) -> pb::AuthRoleDeleteResponse;
        AuthRoleGrantPermission voter OnApply users.role_grant_permission class write:
            role_grant_permission(pb::AuthRoleGrantPermissionRequest)
            -> pb::AuthRoleGrantPermissionResponse;
        AuthRoleRevokePermission voter OnApply users.role_revoke_permission class write:
            role_revoke_permission(pb::AuthRoleRevokePermissionRequest)
            -> pb::AuthRoleRevokePermissionResponse;
    };

    Election {
        ElectionCampaign voter Keys extensions.election.campaign class growing_write:
            campaign(v3electionpb::CampaignRequest) -> v3electionpb::CampaignResponse;
        ElectionProclaim voter Keys extensions.election.proclaim class growing_write:
            proclaim(v3electionpb::ProclaimRequest) -> v3electionpb::ProclaimResponse;
        ElectionLeader voter Keys extensions.election.leader class read:
            leader(v3electionpb::LeaderRequest) -> v3electionpb::LeaderResponse;
        ElectionObserve voter Keys extensions.election.observe:
            observe(v3electionpb::LeaderRequest) -> Messages<v3electionpb::LeaderResponse>;
        ElectionResign voter Keys extensions.election.resign class write:
            resign(v3electionpb::ResignRequest) -> v3electionpb::ResignResponse;
    };

    Lock {
        LockLock voter Keys extensions.lock.lock class growing_write:
            lock(v3lockpb::LockRequest) -> v3lockpb::LockResponse;
        LockUnlock voter Keys extensions.lock.unlock class write:
            unlock(v3lockpb::UnlockRequest) -> v3lockpb::UnlockResponse;
    };

    Inspect {
        InspectUsage voter Keys inspect.usage class read:
            usage(inspectpb::UsageRequest) -> inspectpb::UsageResponse;
        InspectTop any Root inspect.top:
            top(inspectpb::TopRequest) -> Messages<inspectpb::TopResponse>;
    };
}

/// Like `calls!`, for the services that etcdd adds to etcd's API. Each row lists only the handler's
/// field, because the handler has the same name as the trait method.
///
/// These calls are not diverted. They also skip the rate limit check, so that an administrator can
/// always change the limits.
macro_rules! etcdd_calls {
    ($($service:ident {
        $($method:ident $served_by:ident $permission:ident $($field:ident).+:
            $function:ident($request:ty) -> $response:ty;)*
    })*) => {$(
        #[async_trait]
        impl services::$service for RpcTable {
            $(async fn $function(&self, caller: &Caller, request: $request)
                -> Result<$response, Status>
            {
                let voter = !includes_learners!($served_by);
                let leader = caller.requires_leader;
                self.shared.require(Requirements { voter, leader, ..Requirements::DATA })?;
                let mut record = self.shared.audit(OwnMethod::$method.path(), caller, &request);
                let required = RequiredPermission::$permission;
                let result = match self.check_permission(required, caller).await {
                    Ok(()) => self.$($field).+.$function(caller, request).await,
                    Err(status) => Err(status),
                };
                record.iter_mut().for_each(|record| record.finish(&result));
                result
            })*
        }
    )*};
}

etcdd_calls! {
    Autopilot {
        AutopilotStatus any Root secrets:
            autopilot_status(autopilotpb::StatusRequest) -> autopilotpb::StatusResponse;
        AutopilotConfigure any Root extensions.autopilot:
            autopilot_configure(autopilotpb::ConfigureRequest) -> autopilotpb::Done;
        AutopilotDrain any Root extensions.autopilot:
            member_drain(autopilotpb::DrainRequest) -> autopilotpb::Done;
        AutopilotEvents any Root secrets:
            events(autopilotpb::EventsRequest) -> autopilotpb::EventList;
        AutopilotTokenCreate any VerifiedRoot extensions.autopilot:
            token_create(autopilotpb::TokenCreateRequest) -> autopilotpb::TokenCreateResponse;
        AutopilotTokenRevoke any VerifiedRoot extensions.autopilot:
            token_revoke(autopilotpb::RevokeRequest) -> autopilotpb::RevokeResponse;
        AutopilotCertIssue any VerifiedRoot extensions.autopilot:
            cert_issue(autopilotpb::CertIssueRequest) -> autopilotpb::CertIssueResponse;
        AutopilotCertRevoke any VerifiedRoot extensions.autopilot:
            cert_revoke(autopilotpb::RevokeRequest) -> autopilotpb::RevokeResponse;
        AutopilotBackupFacts any Root secrets:
            backup_facts(autopilotpb::BackupFactsRequest) -> autopilotpb::BackupFactsResponse;
        CaStatus any VerifiedRoot extensions.autopilot:
            ca_status(autopilotpb::CaStatusRequest) -> autopilotpb::CaStatusResponse;
        CaRotate any VerifiedRoot extensions.autopilot:
            ca_rotate(autopilotpb::CaRotateRequest) -> autopilotpb::CaStatusResponse;
        ConfigGet any VerifiedRoot extensions.autopilot:
            config_get(autopilotpb::ConfigGetRequest) -> autopilotpb::ConfigResponse;
        ConfigSet any VerifiedRoot extensions.autopilot:
            config_set(autopilotpb::ConfigSetRequest) -> autopilotpb::ConfigResponse;
        ConfigPreviewGet any VerifiedRoot extensions.autopilot:
            config_preview(autopilotpb::ConfigSetRequest) -> autopilotpb::ConfigPreviewResponse;
        RevocationRevoke any VerifiedRoot extensions.autopilot:
            revoke_with_report(autopilotpb::RevokeRequest) -> autopilotpb::RevocationReport;
    }
    History {
        HistoryTimes any AnyUser history:
            revision_times(historypb::TimesRequest) -> historypb::TimesResponse;
        HistoryCachedHash voter Root maintenance:
            cached_hash(pb::HashKvRequest) -> pb::HashKvResponse;
    }
    Limits {
        LimitsList voter Root limits:
            limits_list(limitspb::ListRequest) -> limitspb::LimitsResponse;
        LimitsChange voter Root limits:
            limits_change(limitspb::ChangeRequest) -> limitspb::LimitsResponse;
    }
    Migrate {
        MigrateStatus any Root migrate:
            migrate_status(migratepb::StatusRequest) -> migratepb::StatusResponse;
        MigrateHash any Root migrate:
            migrate_hash(migratepb::HashRequest) -> migratepb::HashResponse;
        MigrateFinish voter Root migrate:
            migrate_finish(migratepb::FinishRequest) -> migratepb::FinishResponse;
        MigrateReopen voter Root migrate:
            migrate_reopen(migratepb::ReopenRequest) -> migratepb::ReopenResponse;
    }
    Upgrade {
        UpgradeStatus any AnyUser upgrade:
            upgrade_status(upgradepb::StatusRequest) -> upgradepb::StatusResponse;
        UpgradeFinish any Root upgrade:
            upgrade_finish(upgradepb::FinishRequest) -> upgradepb::FinishResponse;
        UpgradeFormerHash any Root upgrade:
            former_hash(pb::HashKvRequest) -> pb::HashKvResponse;
    }
}

async fn decode_response<M: Message + Default>(response: impl Message) -> Result<M, Status> {
    recoded(&response)
}

async fn decode_range(response: SplicedRange) -> Result<pb::RangeResponse, Status> {
    response.decoded().await
}

async fn decode_range_stream(
    responses: Messages<spliced::RangeStreamResponse>,
) -> Result<Messages<pb::RangeStreamResponse>, Status> {
    Ok(responses.map(|chunk| recoded(&chunk?)).boxed())
}

async fn decode_watch_stream(
    chunks: Messages<WatchChunk>,
) -> Result<Messages<pb::WatchResponse>, Status> {
    Ok(joined(chunks))
}
