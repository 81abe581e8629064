//! One trait for each gRPC service, and [`Services`], which bundles an implementation of each.

use std::sync::Arc;

use async_trait::async_trait;
use futures_util::StreamExt;
use proto::{
    Method, etcdserverpb as pb, health, inspectpb, repairpb, spliced, v3electionpb, v3lockpb,
};
use tonic::Status;

use crate::caller::Caller;
use crate::extensions::{Autopilot, History, Limits, Migrate, Upgrade, traits};
use crate::spliced::{Messages, SplicedRange, WatchChunk, recoded};
use crate::status::unsupported;

/// Defines [`Services`] and [`Unsupported`] from the list of all services.
macro_rules! services {
    ($($field:ident: $service:ident,)*) => {
        /// An implementation of each service. Cheap to clone. In the default value, every call is
        /// unsupported.
        #[derive(Clone)]
        #[non_exhaustive]
        pub struct Services {
            $(
                #[doc = concat!("See [`", stringify!($service), "`].")]
                pub $field: Arc<dyn $service>,
            )*
        }

        impl Services {
            /// Uses `all` for every service.
            #[must_use]
            pub fn of(all: Arc<impl $($service +)* 'static>) -> Self {
                Self { $($field: all.clone(),)* }
            }
        }

        /// An implementation for which every call is unsupported.
        #[derive(Clone, Copy, Debug)]
        pub struct Unsupported;

        $(impl $service for Unsupported {})*
    };
}

services! {
    kv: Kv,
    watch: Watch,
    lease: Lease,
    cluster: Cluster,
    maintenance: Maintenance,
    auth: Auth,
    lock: Lock,
    election: Election,
    health: Health,
    inspect: Inspect,
    repair: Repair,
    autopilot: Autopilot,
    history: History,
    limits: Limits,
    migrate: Migrate,
    upgrade: Upgrade,
}

impl Default for Services {
    fn default() -> Self {
        Self::of(Arc::new(Unsupported))
    }
}

impl std::fmt::Debug for Services {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Services").finish_non_exhaustive()
    }
}

/// `etcdserverpb.KV`: keys and values.
///
/// Front ends call the `_spliced` methods, whose responses contain key-value records that are
/// already protobuf-encoded. An implementation that stores encoded records overrides these methods,
/// to avoid decoding and re-encoding them.
#[async_trait]
pub trait Kv: Send + Sync {
    /// Reads a key or a range of keys.
    async fn range(
        &self,
        _caller: &Caller,
        _request: pb::RangeRequest,
    ) -> Result<pb::RangeResponse, Status> {
        Err(unsupported(Method::KvRange))
    }

    /// Streams a range in chunks, all read at the same revision. Only the last chunk has a header.
    async fn range_stream(
        &self,
        _caller: &Caller,
        _request: pb::RangeRequest,
    ) -> Result<Messages<pb::RangeStreamResponse>, Status> {
        Err(unsupported(Method::KvRangeStream))
    }

    /// Sets the value of a key.
    async fn put(
        &self,
        _caller: &Caller,
        _request: pb::PutRequest,
    ) -> Result<pb::PutResponse, Status> {
        Err(unsupported(Method::KvPut))
    }

    /// Deletes a key or a range of keys.
    async fn delete_range(
        &self,
        _caller: &Caller,
        _request: pb::DeleteRangeRequest,
    ) -> Result<pb::DeleteRangeResponse, Status> {
        Err(unsupported(Method::KvDeleteRange))
    }

    /// Compares keys, and atomically executes one of two lists of operations.
    async fn txn(
        &self,
        _caller: &Caller,
        _request: pb::TxnRequest,
    ) -> Result<pb::TxnResponse, Status> {
        Err(unsupported(Method::KvTxn))
    }

    /// Removes the history before a revision.
    async fn compact(
        &self,
        _caller: &Caller,
        _request: pb::CompactionRequest,
    ) -> Result<pb::CompactionResponse, Status> {
        Err(unsupported(Method::KvCompact))
    }

    /// The same as [`range`](Self::range), with encoded records.
    async fn range_spliced(
        &self,
        caller: &Caller,
        request: pb::RangeRequest,
    ) -> Result<SplicedRange, Status> {
        recoded::<spliced::RangeResponse>(&self.range(caller, request).await?).map(Into::into)
    }

    /// The same as [`range_stream`](Self::range_stream), with encoded records.
    async fn range_stream_spliced(
        &self,
        caller: &Caller,
        request: pb::RangeRequest,
    ) -> Result<Messages<spliced::RangeStreamResponse>, Status> {
        Ok(self.range_stream(caller, request).await?.map(|chunk| recoded(&chunk?)).boxed())
    }

    /// The same as [`put`](Self::put), with encoded records.
    async fn put_spliced(
        &self,
        caller: &Caller,
        request: pb::PutRequest,
    ) -> Result<spliced::PutResponse, Status> {
        recoded(&self.put(caller, request).await?)
    }

    /// The same as [`delete_range`](Self::delete_range), with encoded records.
    async fn delete_range_spliced(
        &self,
        caller: &Caller,
        request: pb::DeleteRangeRequest,
    ) -> Result<spliced::DeleteRangeResponse, Status> {
        recoded(&self.delete_range(caller, request).await?)
    }

    /// The same as [`txn`](Self::txn), with encoded records.
    async fn txn_spliced(
        &self,
        caller: &Caller,
        request: pb::TxnRequest,
    ) -> Result<spliced::TxnResponse, Status> {
        recoded(&self.txn(caller, request).await?)
    }
}

/// `etcdserverpb.Watch`: streams of events.
#[async_trait]
pub trait Watch: Send + Sync {
    /// Creates and cancels the watchers of one stream, and sends their events. Create requests get
    /// their responses in order. `requests` is read only while the returned stream is polled.
    async fn watch(
        &self,
        _caller: &Caller,
        _requests: Messages<pb::WatchRequest>,
    ) -> Result<Messages<pb::WatchResponse>, Status> {
        Err(unsupported(Method::WatchWatch))
    }

    /// The same as [`watch`](Self::watch), with encoded events. Front ends call this method.
    async fn watch_spliced(
        &self,
        caller: &Caller,
        requests: Messages<pb::WatchRequest>,
    ) -> Result<Messages<WatchChunk>, Status> {
        let responses = self.watch(caller, requests).await?;
        Ok(responses
            .map(|response| recoded::<spliced::WatchResponse>(&response?).map(Into::into))
            .boxed())
    }
}

traits! {
    unsupported, Method;

    /// `etcdserverpb.Lease`: leases, which make keys expire.
    Lease {
        /// Creates a lease.
        LeaseLeaseGrant lease_grant(pb::LeaseGrantRequest) -> pb::LeaseGrantResponse;
        /// Deletes a lease and its keys.
        LeaseLeaseRevoke lease_revoke(pb::LeaseRevokeRequest) -> pb::LeaseRevokeResponse;
        /// Renews leases, and responds in request order. The stream ends when the requests do.
        LeaseLeaseKeepAlive lease_keep_alive(Messages<pb::LeaseKeepAliveRequest>)
            -> Messages<pb::LeaseKeepAliveResponse>;
        /// Returns the remaining TTL of a lease.
        LeaseLeaseTimeToLive lease_time_to_live(pb::LeaseTimeToLiveRequest)
            -> pb::LeaseTimeToLiveResponse;
        /// Lists all leases.
        LeaseLeaseLeases lease_leases(pb::LeaseLeasesRequest) -> pb::LeaseLeasesResponse;
    }

    /// `etcdserverpb.Cluster`: cluster membership.
    Cluster {
        /// Adds a member.
        ClusterMemberAdd member_add(pb::MemberAddRequest) -> pb::MemberAddResponse;
        /// Removes a member.
        ClusterMemberRemove member_remove(pb::MemberRemoveRequest) -> pb::MemberRemoveResponse;
        /// Changes the peer URLs of a member.
        ClusterMemberUpdate member_update(pb::MemberUpdateRequest) -> pb::MemberUpdateResponse;
        /// Lists all members.
        ClusterMemberList member_list(pb::MemberListRequest) -> pb::MemberListResponse;
        /// Promotes a learner to a voter.
        ClusterMemberPromote member_promote(pb::MemberPromoteRequest) -> pb::MemberPromoteResponse;
    }

    /// `etcdserverpb.Maintenance`: the status and maintenance of one member.
    Maintenance {
        /// Lists, raises or clears alarms.
        MaintenanceAlarm alarm(pb::AlarmRequest) -> pb::AlarmResponse;
        /// Returns the member's version, database sizes and leader.
        MaintenanceStatus status(pb::StatusRequest) -> pb::StatusResponse;
        /// Reclaims unused disk space.
        MaintenanceDefragment defragment(pb::DefragmentRequest) -> pb::DefragmentResponse;
        /// Hashes all data.
        MaintenanceHash hash(pb::HashRequest) -> pb::HashResponse;
        /// Hashes the keys up to a revision.
        MaintenanceHashKV hash_kv(pb::HashKvRequest) -> pb::HashKvResponse;
        /// Streams a snapshot file.
        MaintenanceSnapshot snapshot(pb::SnapshotRequest) -> Messages<pb::SnapshotResponse>;
        /// Transfers leadership to another member.
        MaintenanceMoveLeader move_leader(pb::MoveLeaderRequest) -> pb::MoveLeaderResponse;
        /// Validates, enables or cancels a downgrade.
        MaintenanceDowngrade downgrade(pb::DowngradeRequest) -> pb::DowngradeResponse;
    }

    /// `etcdserverpb.Auth`: users, roles and tokens.
    Auth {
        /// Enables authentication.
        AuthAuthEnable auth_enable(pb::AuthEnableRequest) -> pb::AuthEnableResponse;
        /// Disables authentication.
        AuthAuthDisable auth_disable(pb::AuthDisableRequest) -> pb::AuthDisableResponse;
        /// Reports whether authentication is enabled.
        AuthAuthStatus auth_status(pb::AuthStatusRequest) -> pb::AuthStatusResponse;
        /// Exchanges a password for a token.
        AuthAuthenticate authenticate(pb::AuthenticateRequest) -> pb::AuthenticateResponse;
        /// Adds a user.
        AuthUserAdd user_add(pb::AuthUserAddRequest) -> pb::AuthUserAddResponse;
        /// Lists the roles of a user.
        AuthUserGet user_get(pb::AuthUserGetRequest) -> pb::AuthUserGetResponse;
        /// Lists all users.
        AuthUserList user_list(pb::AuthUserListRequest) -> pb::AuthUserListResponse;
        /// Deletes a user.
        AuthUserDelete user_delete(pb::AuthUserDeleteRequest) -> pb::AuthUserDeleteResponse;
        /// Changes the password of a user.
        AuthUserChangePassword user_change_password(pb::AuthUserChangePasswordRequest)
            -> pb::AuthUserChangePasswordResponse;
        /// Grants a role to a user.
        AuthUserGrantRole user_grant_role(pb::AuthUserGrantRoleRequest)
            -> pb::AuthUserGrantRoleResponse;
        /// Revokes a role from a user.
        AuthUserRevokeRole user_revoke_role(pb::AuthUserRevokeRoleRequest)
            -> pb::AuthUserRevokeRoleResponse;
        /// Adds a role.
        AuthRoleAdd role_add(pb::AuthRoleAddRequest) -> pb::AuthRoleAddResponse;
        /// Lists the permissions of a role.
        AuthRoleGet role_get(pb::AuthRoleGetRequest) -> pb::AuthRoleGetResponse;
        /// Lists all roles.
        AuthRoleList role_list(pb::AuthRoleListRequest) -> pb::AuthRoleListResponse;
        /// Deletes a role.
        AuthRoleDelete role_delete(pb::AuthRoleDeleteRequest) -> pb::AuthRoleDeleteResponse;
        /// Grants a permission to a role.
        AuthRoleGrantPermission role_grant_permission(pb::AuthRoleGrantPermissionRequest)
            -> pb::AuthRoleGrantPermissionResponse;
        /// Revokes a permission from a role.
        AuthRoleRevokePermission role_revoke_permission(pb::AuthRoleRevokePermissionRequest)
            -> pb::AuthRoleRevokePermissionResponse;
    }

    /// `v3lockpb.Lock`: distributed locks, for clients that do not implement them on their own.
    Lock {
        /// Waits until the caller holds a lock.
        LockLock lock(v3lockpb::LockRequest) -> v3lockpb::LockResponse;
        /// Releases a lock.
        LockUnlock unlock(v3lockpb::UnlockRequest) -> v3lockpb::UnlockResponse;
    }

    /// `v3electionpb.Election`: leader election, for clients that do not implement it on their own.
    Election {
        /// Waits until the caller is elected.
        ElectionCampaign campaign(v3electionpb::CampaignRequest) -> v3electionpb::CampaignResponse;
        /// Changes the leader's value.
        ElectionProclaim proclaim(v3electionpb::ProclaimRequest) -> v3electionpb::ProclaimResponse;
        /// Reads the leader's value.
        ElectionLeader leader(v3electionpb::LeaderRequest) -> v3electionpb::LeaderResponse;
        /// Streams the values that successive leaders proclaim.
        ElectionObserve observe(v3electionpb::LeaderRequest)
            -> Messages<v3electionpb::LeaderResponse>;
        /// Gives up leadership.
        ElectionResign resign(v3electionpb::ResignRequest) -> v3electionpb::ResignResponse;
    }

    /// `grpc.health.v1.Health`: the standard gRPC health checks.
    Health {
        /// Reports the status of a service.
        HealthCheck health_check(health::HealthCheckRequest) -> health::HealthCheckResponse;
        /// Reports the status of all services.
        HealthList health_list(health::HealthListRequest) -> health::HealthListResponse;
        /// Sends the status of a service whenever it changes.
        HealthWatch health_watch(health::HealthCheckRequest)
            -> Messages<health::HealthCheckResponse>;
    }

    /// `etcdd.inspect.v1.Inspect`: reports on storage use and traffic. An etcdd extension.
    Inspect {
        /// Sums the sizes of keys by prefix.
        InspectUsage usage(inspectpb::UsageRequest) -> inspectpb::UsageResponse;
        /// Streams a traffic report for each interval.
        InspectTop top(inspectpb::TopRequest) -> Messages<inspectpb::TopResponse>;
    }

    /// `etcdd.repair.v1.Repair`: member repair. An etcdd extension.
    Repair {
        /// Replaces a member's data with a copy that a majority of members has confirmed.
        RepairMember member_repair(repairpb::MemberRepairRequest) -> repairpb::MemberRepairResponse;
    }
}
