//! The table of all methods of etcd's services: which members answer them, what a caller needs, and
//! their handlers. It is the member's only implementation of the contract, so no front end and no
//! embedded client reaches a handler without the checks of its row.

use axum::http::HeaderMap;
use futures_util::StreamExt;
use prost::Message;
use proto::{
    Method, etcdserverpb as pb, health, inspectpb, repairpb, spliced, v3electionpb, v3lockpb,
};
use services::{Caller, Messages, SplicedRange, WatchPiece, async_trait, joined, recoded};
use tonic::Status;

use crate::service::Service;

/// What a caller needs if authentication is enabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permission {
    /// The state machine checks the permission when it applies the command. Questions about users
    /// and roles are checked like commands.
    Applied,
    /// The caller must have said who it is. An alarm request that changes something needs
    /// [`Root`](Self::Root), and calls about leases also need permission for the attached keys.
    Identity,
    /// Permission for the keys in the request.
    Keys,
    /// No permission.
    Nothing,
    /// The caller must be `root`.
    Root,
}

/// The member as an implementation of the contract.
pub(crate) struct Table {
    pub(crate) service: Service,
    pub(crate) origin: Origin,
}

/// Where the calls of a [`Table`] come from. Permissions are checked for both.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// A front end or an embedded client.
    Client,
    /// A call for a lock or an election, which has passed the gate. Its requests wait for a leader,
    /// because a refused deletion would leave the caller's key until its lease ends.
    Locks,
}

impl Table {
    /// The checks that come before each handler.
    async fn admit(&self, method: Method, caller: &Caller) -> Result<(), Status> {
        self.gate(method, caller)?;
        // No user can log in at such a member, and its status says how to replace it.
        if method == Method::MaintenanceStatus && self.service.handle.is_out_of_service() {
            return Ok(());
        }
        if self.is_counted(method) {
            // Boxed, so that the futures of all calls stay small.
            Box::pin(self.service.count_call(caller)).await?;
        }
        self.service.admit(method, caller).await
    }

    fn gate(&self, method: Method, caller: &Caller) -> Result<(), Status> {
        match self.origin {
            Origin::Client => self.service.gate(method, caller, &HeaderMap::new()),
            Origin::Locks => self.service.refuse_out_of_service(),
        }
    }

    /// Whether a call counts toward the rate of its user. A user at its limit keeps its leases and
    /// can release what others wait for. An administrator can change the limits, which are actions
    /// of `Downgrade`.
    fn is_counted(&self, method: Method) -> bool {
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
                | Method::MaintenanceDowngrade
        );
        !is_exempt && self.origin == Origin::Client && self.service.has_user_limits()
    }
}

/// Defines `needed` from the permission of each method. It is exported only for these tests:
///
/// ```
/// # use api::Permission;
/// enum Method { Put, Compact }
/// api::permissions! { Put Keys; Compact Root; }
/// assert_eq!(needed(Method::Put), Permission::Keys);
/// assert_eq!(needed(Method::Compact), Permission::Root);
/// ```
///
/// A method that declares no permission does not compile:
///
/// ```compile_fail,E0004
/// # use api::Permission;
/// enum Method { Put, Compact }
/// api::permissions! { Put Keys; }
/// assert_eq!(needed(Method::Put), Permission::Keys);
/// ```
#[doc(hidden)]
#[macro_export]
macro_rules! permissions {
    ($($method:ident $permission:ident;)*) => {
        /// What a caller of the method needs.
        #[must_use]
        pub fn needed(method: Method) -> Permission {
            match method {
                $(Method::$method => Permission::$permission,)*
            }
        }
    };
}

/// Implements the traits of the contract, and defines functions that depend on the method. A method
/// that is missing in the table is a compile error.
macro_rules! calls {
    ($(
        $service:ident {
            $(
                $method:ident $learner:ident $permission:ident $handler:ident
                    $(after $check:ident)?:
                    $function:ident($request:ty) -> $answer:ty;
            )*
        }
        $(plain {
            $($plain:ident($asked:ty) -> $decoded:ty = $decode:ident($spliced:ident);)*
        })?
        ;
    )*) => {
        permissions! { $($($method $permission;)*)* }

        /// Whether every learner answers the method. One with `--learner-serves` answers all.
        pub(crate) fn is_for_learners(method: Method) -> bool {
            match method {
                $($(Method::$method => learner!($learner),)*)*
            }
        }

        $(
            #[async_trait]
            impl services::$service for Table {
                $(
                    async fn $function(&self, caller: &Caller, request: $request)
                        -> Result<$answer, Status>
                    {
                        $(self.service.$check(&request)?;)?
                        self.admit(Method::$method, caller).await?;
                        self.service.$handler(caller, request).await
                    }
                )*

                $($(
                    async fn $plain(&self, caller: &Caller, request: $asked)
                        -> Result<$decoded, Status>
                    {
                        $decode(self.$spliced(caller, request).await?).await
                    }
                )*)?
            }
        )*
    };
}

macro_rules! learner {
    (any) => {
        true
    };
    (voter) => {
        false
    };
}

calls! {
    // method, members that answer it, permission that it needs, handler: function of the contract
    // The check that follows `after` sees the request before the gate and the permission do.
    // The functions after `plain` decode the answers of those with encoded records.

    Kv {
        KvRange any Keys send_range: range_spliced(pb::RangeRequest) -> SplicedRange;
        KvRangeStream voter Keys range_stream:
            range_stream_spliced(pb::RangeRequest) -> Messages<spliced::RangeStreamResponse>;
        KvPut voter Keys put: put_spliced(pb::PutRequest) -> spliced::PutResponse;
        KvDeleteRange voter Keys delete_range:
            delete_range_spliced(pb::DeleteRangeRequest) -> spliced::DeleteRangeResponse;
        KvTxn voter Keys txn: txn_spliced(pb::TxnRequest) -> spliced::TxnResponse;
        KvCompact voter Root compact: compact(pb::CompactionRequest) -> pb::CompactionResponse;
    } plain {
        range(pb::RangeRequest) -> pb::RangeResponse = whole_range(range_spliced);
        range_stream(pb::RangeRequest) -> Messages<pb::RangeStreamResponse>
            = chunks(range_stream_spliced);
        put(pb::PutRequest) -> pb::PutResponse = decoded(put_spliced);
        delete_range(pb::DeleteRangeRequest) -> pb::DeleteRangeResponse
            = decoded(delete_range_spliced);
        txn(pb::TxnRequest) -> pb::TxnResponse = decoded(txn_spliced);
    };

    Watch {
        WatchWatch voter Keys watch:
            watch_spliced(Messages<pb::WatchRequest>) -> Messages<WatchPiece>;
    } plain {
        watch(Messages<pb::WatchRequest>) -> Messages<pb::WatchResponse> = responses(watch_spliced);
    };

    Lease {
        LeaseLeaseGrant voter Identity lease_grant:
            lease_grant(pb::LeaseGrantRequest) -> pb::LeaseGrantResponse;
        LeaseLeaseRevoke voter Identity lease_revoke:
            lease_revoke(pb::LeaseRevokeRequest) -> pb::LeaseRevokeResponse;
        LeaseLeaseKeepAlive voter Keys lease_keep_alive:
            lease_keep_alive(Messages<pb::LeaseKeepAliveRequest>)
            -> Messages<pb::LeaseKeepAliveResponse>;
        LeaseLeaseTimeToLive voter Identity lease_time_to_live:
            lease_time_to_live(pb::LeaseTimeToLiveRequest) -> pb::LeaseTimeToLiveResponse;
        LeaseLeaseLeases voter Identity lease_leases:
            lease_leases(pb::LeaseLeasesRequest) -> pb::LeaseLeasesResponse;
    };

    Cluster {
        ClusterMemberAdd voter Root member_add:
            member_add(pb::MemberAddRequest) -> pb::MemberAddResponse;
        ClusterMemberRemove voter Root member_remove:
            member_remove(pb::MemberRemoveRequest) -> pb::MemberRemoveResponse;
        ClusterMemberUpdate voter Root member_update:
            member_update(pb::MemberUpdateRequest) -> pb::MemberUpdateResponse;
        ClusterMemberList voter Identity member_list:
            member_list(pb::MemberListRequest) -> pb::MemberListResponse;
        ClusterMemberPromote voter Root member_promote:
            member_promote(pb::MemberPromoteRequest) -> pb::MemberPromoteResponse;
    };

    Repair {
        RepairMember voter Root member_repair:
            member_repair(repairpb::MemberRepairRequest) -> repairpb::MemberRepairResponse;
    };

    Maintenance {
        MaintenanceAlarm voter Identity alarm: alarm(pb::AlarmRequest) -> pb::AlarmResponse;
        MaintenanceStatus any Identity status: status(pb::StatusRequest) -> pb::StatusResponse;
        MaintenanceDefragment voter Root defragment:
            defragment(pb::DefragmentRequest) -> pb::DefragmentResponse;
        MaintenanceHash voter Root hash: hash(pb::HashRequest) -> pb::HashResponse;
        MaintenanceHashKV voter Root hash_kv: hash_kv(pb::HashKvRequest) -> pb::HashKvResponse;
        MaintenanceSnapshot any Root snapshot:
            snapshot(pb::SnapshotRequest) -> Messages<pb::SnapshotResponse>;
        MaintenanceMoveLeader voter Root move_leader:
            move_leader(pb::MoveLeaderRequest) -> pb::MoveLeaderResponse;
        MaintenanceDowngrade any Root downgrade_or_migrate after refuse_change_on_learner:
            downgrade(pb::DowngradeRequest) -> pb::DowngradeResponse;
    };

    Health {
        HealthCheck voter Nothing health_check:
            health_check(health::HealthCheckRequest) -> health::HealthCheckResponse;
        HealthList voter Nothing health_list:
            health_list(health::HealthListRequest) -> health::HealthListResponse;
        HealthWatch voter Nothing health_watch:
            health_watch(health::HealthCheckRequest) -> Messages<health::HealthCheckResponse>;
    };

    Auth {
        AuthAuthEnable voter Applied auth_enable:
            auth_enable(pb::AuthEnableRequest) -> pb::AuthEnableResponse;
        AuthAuthDisable voter Applied auth_disable:
            auth_disable(pb::AuthDisableRequest) -> pb::AuthDisableResponse;
        AuthAuthStatus voter Nothing auth_status:
            auth_status(pb::AuthStatusRequest) -> pb::AuthStatusResponse;
        AuthAuthenticate voter Nothing authenticate:
            authenticate(pb::AuthenticateRequest) -> pb::AuthenticateResponse;
        AuthUserAdd voter Applied user_add:
            user_add(pb::AuthUserAddRequest) -> pb::AuthUserAddResponse;
        AuthUserGet voter Applied user_get:
            user_get(pb::AuthUserGetRequest) -> pb::AuthUserGetResponse;
        AuthUserList voter Applied user_list:
            user_list(pb::AuthUserListRequest) -> pb::AuthUserListResponse;
        AuthUserDelete voter Applied user_delete:
            user_delete(pb::AuthUserDeleteRequest) -> pb::AuthUserDeleteResponse;
        AuthUserChangePassword voter Applied user_change_password:
            user_change_password(pb::AuthUserChangePasswordRequest)
            -> pb::AuthUserChangePasswordResponse;
        AuthUserGrantRole voter Applied user_grant_role:
            user_grant_role(pb::AuthUserGrantRoleRequest) -> pb::AuthUserGrantRoleResponse;
        AuthUserRevokeRole voter Applied user_revoke_role:
            user_revoke_role(pb::AuthUserRevokeRoleRequest) -> pb::AuthUserRevokeRoleResponse;
        AuthRoleAdd voter Applied role_add:
            role_add(pb::AuthRoleAddRequest) -> pb::AuthRoleAddResponse;
        AuthRoleGet voter Applied role_get:
            role_get(pb::AuthRoleGetRequest) -> pb::AuthRoleGetResponse;
        AuthRoleList voter Applied role_list:
            role_list(pb::AuthRoleListRequest) -> pb::AuthRoleListResponse;
        AuthRoleDelete voter Applied role_delete:
            role_delete(pb::AuthRoleDeleteRequest) -> pb::AuthRoleDeleteResponse;
        AuthRoleGrantPermission voter Applied role_grant_permission:
            role_grant_permission(pb::AuthRoleGrantPermissionRequest)
            -> pb::AuthRoleGrantPermissionResponse;
        AuthRoleRevokePermission voter Applied role_revoke_permission:
            role_revoke_permission(pb::AuthRoleRevokePermissionRequest)
            -> pb::AuthRoleRevokePermissionResponse;
    };

    Election {
        ElectionCampaign voter Keys campaign:
            campaign(v3electionpb::CampaignRequest) -> v3electionpb::CampaignResponse;
        ElectionProclaim voter Keys proclaim:
            proclaim(v3electionpb::ProclaimRequest) -> v3electionpb::ProclaimResponse;
        ElectionLeader voter Keys leader_of:
            leader(v3electionpb::LeaderRequest) -> v3electionpb::LeaderResponse;
        ElectionObserve voter Keys observe:
            observe(v3electionpb::LeaderRequest) -> Messages<v3electionpb::LeaderResponse>;
        ElectionResign voter Keys resign:
            resign(v3electionpb::ResignRequest) -> v3electionpb::ResignResponse;
    };

    Lock {
        LockLock voter Keys lock: lock(v3lockpb::LockRequest) -> v3lockpb::LockResponse;
        LockUnlock voter Keys unlock: unlock(v3lockpb::UnlockRequest) -> v3lockpb::UnlockResponse;
    };

    Inspect {
        InspectUsage voter Keys usage: usage(inspectpb::UsageRequest) -> inspectpb::UsageResponse;
        InspectTop any Root top: top(inspectpb::TopRequest) -> Messages<inspectpb::TopResponse>;
    };
}

async fn decoded<M: Message + Default>(answer: impl Message) -> Result<M, Status> {
    recoded(&answer)
}

async fn whole_range(answer: SplicedRange) -> Result<pb::RangeResponse, Status> {
    answer.decoded().await
}

async fn chunks(
    answers: Messages<spliced::RangeStreamResponse>,
) -> Result<Messages<pb::RangeStreamResponse>, Status> {
    Ok(answers.map(|chunk| recoded(&chunk?)).boxed())
}

async fn responses(pieces: Messages<WatchPiece>) -> Result<Messages<pb::WatchResponse>, Status> {
    Ok(joined(pieces))
}
