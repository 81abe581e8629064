//! Implements the services other than `KV` for a read-only snapshot or data directory. Watches are
//! unsupported, because the data never changes.

use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::{
    ETCD_VERSION, Reason, etcdserverpb as pb, historypb, inspectpb, repairpb, v3electionpb,
    v3lockpb,
};
use services::{
    Auth, Caller, Cluster, Election, Health, History, Inspect, Lease, Lock, Maintenance, Messages,
    Repair, Status, Watch, async_trait, status,
};
use state::read;
use units::{LeaseId, Revision, Time};

use crate::store::ReadOnlyStore;

/// The TTL that etcd reports for a lease that does not exist.
const NO_TTL: i64 = -1;

/// Implements a service for [`ReadOnlyStore`]. The methods listed in brackets fail with a read-only
/// error. Ordinary method definitions may follow the brackets.
macro_rules! impl_read_only {
    ($service:ident [$($function:ident($request:ty) -> $response:ty;)*] $($others:tt)*) => {
        #[async_trait]
        impl $service for ReadOnlyStore {
            $(
                async fn $function(&self, _: &Caller, _: $request) -> Result<$response, Status> {
                    Err(self.read_only())
                }
            )*
            $($others)*
        }
    };
}

impl_read_only! {
    Lease [
        lease_grant(pb::LeaseGrantRequest) -> pb::LeaseGrantResponse;
        lease_revoke(pb::LeaseRevokeRequest) -> pb::LeaseRevokeResponse;
        lease_keep_alive(Messages<pb::LeaseKeepAliveRequest>)
            -> Messages<pb::LeaseKeepAliveResponse>;
    ]

    /// Reports the full TTL, because only a leader tracks lease deadlines.
    async fn lease_time_to_live(
        &self,
        _: &Caller,
        request: pb::LeaseTimeToLiveRequest,
    ) -> Result<pb::LeaseTimeToLiveResponse, Status> {
        let header = self.header();
        let id = LeaseId(request.id);
        let found = self.machine().time_to_live(Time::default(), id);
        let (ttl, granted_ttl) = found.map_or((NO_TTL, 0), |it| (it.remaining_s, it.ttl_s));
        let keys = if request.keys {
            self.read(move |state| read::lease_keys(state, id).map(Ok)).await?
        } else {
            Vec::new()
        };
        Ok(pb::LeaseTimeToLiveResponse { header, id: id.0, ttl, granted_ttl, keys })
    }

    async fn lease_leases(
        &self,
        _: &Caller,
        _: pb::LeaseLeasesRequest,
    ) -> Result<pb::LeaseLeasesResponse, Status> {
        let ids = self.machine().leases();
        let leases = ids.into_iter().map(|LeaseId(id)| pb::LeaseStatus { id }).collect();
        Ok(pb::LeaseLeasesResponse { header: self.header(), leases })
    }
}

#[async_trait]
impl History for ReadOnlyStore {
    /// Returns only the timeline ID, which identifies the cluster's history since its last
    /// bootstrap, restore or forced start. A file has no revision timestamps.
    async fn revision_times(
        &self,
        _: &Caller,
        _: historypb::TimesRequest,
    ) -> Result<historypb::TimesResponse, Status> {
        Ok(proto::message!(historypb::TimesResponse {
            header: self.header(),
            timeline: self.published().timeline().to_string()
        }))
    }
}

impl_read_only! {
    Cluster [
        member_add(pb::MemberAddRequest) -> pb::MemberAddResponse;
        member_remove(pb::MemberRemoveRequest) -> pb::MemberRemoveResponse;
        member_update(pb::MemberUpdateRequest) -> pb::MemberUpdateResponse;
        member_promote(pb::MemberPromoteRequest) -> pb::MemberPromoteResponse;
    ]

    async fn member_list(
        &self,
        _: &Caller,
        _: pb::MemberListRequest,
    ) -> Result<pb::MemberListResponse, Status> {
        let members = self.published().members.current.values().cloned().map(|member| {
            let state::Member { id, name, peer_urls, client_urls, is_learner } = member;
            pb::Member { id, name, peer_urls, client_urls, is_learner }
        });
        let header = self.header().map(|header| pb::ResponseHeader { revision: 0, ..header });
        Ok(pb::MemberListResponse { header, members: members.collect() })
    }
}

impl_read_only! {
    Maintenance [
        defragment(pb::DefragmentRequest) -> pb::DefragmentResponse;
        move_leader(pb::MoveLeaderRequest) -> pb::MoveLeaderResponse;
        downgrade(pb::DowngradeRequest) -> pb::DowngradeResponse;
    ]

    async fn alarm(
        &self,
        _: &Caller,
        request: pb::AlarmRequest,
    ) -> Result<pb::AlarmResponse, Status> {
        if request.action != i32::from(AlarmAction::Get) {
            return Err(self.read_only());
        }
        let mut alarms = self.published().alarms.of(pb::AlarmType::None);
        let wants_all = request.alarm == i32::from(pb::AlarmType::None);
        alarms.retain(|alarm| wants_all || alarm.alarm == request.alarm);
        Ok(pb::AlarmResponse { header: self.header(), alarms })
    }

    /// Reports no leader. Both database sizes are the size of the data, excluding free space in the
    /// source.
    async fn status(&self, _: &Caller, _: pb::StatusRequest) -> Result<pb::StatusResponse, Status> {
        let state = self.published();
        let header = self.header();
        let size = i64::try_from(state.size()).unwrap_or(i64::MAX);
        let own_id = header.map(|header| header.member_id);
        let mut members = state.members.current.values();
        Ok(pb::StatusResponse {
            header,
            version: ETCD_VERSION.to_owned(),
            db_size: size,
            db_size_in_use: size,
            raft_index: state.applied.index.0,
            raft_term: state.applied.term.0,
            raft_applied_index: state.applied.index.0,
            is_learner: members.any(|member| Some(member.id) == own_id && member.is_learner),
            ..pb::StatusResponse::default()
        })
    }

    async fn hash_kv(
        &self,
        _: &Caller,
        request: pb::HashKvRequest,
    ) -> Result<pb::HashKvResponse, Status> {
        let revision = Revision(request.revision);
        let response = self.read(move |state| read::hash_kv(state, revision)).await?;
        Ok(pb::HashKvResponse { header: self.header(), ..response })
    }
}

impl_read_only! {
    Auth [
        auth_enable(pb::AuthEnableRequest) -> pb::AuthEnableResponse;
        auth_disable(pb::AuthDisableRequest) -> pb::AuthDisableResponse;
        user_add(pb::AuthUserAddRequest) -> pb::AuthUserAddResponse;
        user_delete(pb::AuthUserDeleteRequest) -> pb::AuthUserDeleteResponse;
        user_change_password(pb::AuthUserChangePasswordRequest)
            -> pb::AuthUserChangePasswordResponse;
        user_grant_role(pb::AuthUserGrantRoleRequest) -> pb::AuthUserGrantRoleResponse;
        user_revoke_role(pb::AuthUserRevokeRoleRequest) -> pb::AuthUserRevokeRoleResponse;
        role_add(pb::AuthRoleAddRequest) -> pb::AuthRoleAddResponse;
        role_delete(pb::AuthRoleDeleteRequest) -> pb::AuthRoleDeleteResponse;
        role_grant_permission(pb::AuthRoleGrantPermissionRequest)
            -> pb::AuthRoleGrantPermissionResponse;
        role_revoke_permission(pb::AuthRoleRevokePermissionRequest)
            -> pb::AuthRoleRevokePermissionResponse;
    ]

    /// Reports that authentication is disabled, so that a client with a password continues without
    /// a token.
    async fn authenticate(
        &self,
        _: &Caller,
        _: pb::AuthenticateRequest,
    ) -> Result<pb::AuthenticateResponse, Status> {
        Err(status(Reason::AuthNotEnabled))
    }
}

impl_read_only! {
    Lock [
        lock(v3lockpb::LockRequest) -> v3lockpb::LockResponse;
        unlock(v3lockpb::UnlockRequest) -> v3lockpb::UnlockResponse;
    ]
}

impl_read_only! {
    Election [
        campaign(v3electionpb::CampaignRequest) -> v3electionpb::CampaignResponse;
        proclaim(v3electionpb::ProclaimRequest) -> v3electionpb::ProclaimResponse;
        resign(v3electionpb::ResignRequest) -> v3electionpb::ResignResponse;
    ]
}

impl_read_only! {
    Repair [
        member_repair(repairpb::MemberRepairRequest) -> repairpb::MemberRepairResponse;
    ]
}

#[async_trait]
impl Inspect for ReadOnlyStore {
    async fn usage(
        &self,
        _: &Caller,
        request: inspectpb::UsageRequest,
    ) -> Result<inspectpb::UsageResponse, Status> {
        if request.key.is_empty() {
            return Err(status(Reason::EmptyKey));
        }
        let response = self.read(move |state| read::usage(state, &request)).await?;
        Ok(inspectpb::UsageResponse { header: self.header(), ..response })
    }
}

impl Health for ReadOnlyStore {}
impl Watch for ReadOnlyStore {}
impl services::Autopilot for ReadOnlyStore {}
impl services::Limits for ReadOnlyStore {}
impl services::Migrate for ReadOnlyStore {}
impl services::Upgrade for ReadOnlyStore {}
