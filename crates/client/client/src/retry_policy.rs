//! Classifies every request type by whether it is safe to retry, and by how long its response may
//! take.

use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::downgrade_request::DowngradeAction;
use proto::etcdserverpb::request_op::Request;
use proto::{
    DIVERTED, OUT_OF_SERVICE, Reason, autopilotpb, etcdserverpb as pb, health, historypb,
    inspectpb, limitspb, migratepb, repairpb, upgradepb, v3electionpb, v3lockpb,
};
use tonic::Code;

use crate::error::Error;

/// Determines the errors after which a request may be retried.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum RetryPolicy {
    /// For reads and other idempotent requests: retry after any error that another attempt may
    /// avoid.
    Idempotent,
    /// For writes: retry only if the failed attempt certainly had no effect.
    AtMostOnce,
}

impl RetryPolicy {
    /// Returns whether a request may be retried after `error`.
    pub(crate) fn allows(self, error: &Error) -> bool {
        match error {
            Error::Connect { .. } => true,
            // Members return these errors before they process the request. Another member may
            // accept it.
            Error::Refused {
                reason: Reason::NoLeader | Reason::NotSupportedForLearner, ..
            } => true,
            // The member has sent the client to another endpoint, or is out of service. In both
            // cases it has not executed the request.
            Error::Refused { message, .. }
                if message == DIVERTED || message.starts_with(OUT_OF_SERVICE) =>
            {
                true
            }
            Error::Refused { code: Code::Unavailable, .. } | Error::Transport { .. } => {
                self == Self::Idempotent
            }
            Error::Compacted { .. }
            | Error::Credentials { .. }
            | Error::Deadline { .. }
            | Error::Endpoint { .. }
            | Error::NotOwner { .. }
            | Error::Tls(_)
            | Error::Refused { .. }
            | Error::WatchCanceled { .. } => false,
        }
    }
}

/// How long a member is expected to take to respond.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum ResponseTime {
    /// A healthy member responds quickly.
    Short,
    /// The response may wait for other clients, as a lock does, or for work on the whole database.
    Unlimited,
}

/// The retry policy and expected response time of a request.
pub(crate) trait RequestPolicy {
    /// Returns the retry policy of the request.
    fn retry_policy(&self) -> RetryPolicy;

    /// Returns how long a proxy waits for the response if its caller has no timeout.
    fn response_time(&self) -> ResponseTime {
        ResponseTime::Short
    }
}

/// Implements [`RequestPolicy`] for request types whose policy does not depend on their fields.
/// Each row is a [`RetryPolicy`], a [`ResponseTime`], and the request types that have them.
macro_rules! rules {
    ($($policy:ident, $response_time:ident: $($request:ty),+;)+) => {$($(
        impl RequestPolicy for $request {
            fn retry_policy(&self) -> RetryPolicy {
                RetryPolicy::$policy
            }

            fn response_time(&self) -> ResponseTime {
                ResponseTime::$response_time
            }
        }
    )+)+};
}

rules! {
    Idempotent, Short:
        pb::RangeRequest, pb::WatchRequest, pb::LeaseKeepAliveRequest, pb::LeaseTimeToLiveRequest,
        pb::LeaseLeasesRequest, pb::MemberListRequest, pb::StatusRequest, pb::AuthStatusRequest,
        pb::AuthenticateRequest, pb::AuthUserGetRequest, pb::AuthUserListRequest,
        pb::AuthRoleGetRequest, pb::AuthRoleListRequest, v3electionpb::LeaderRequest,
        health::HealthCheckRequest, health::HealthListRequest, inspectpb::UsageRequest,
        inspectpb::TopRequest, limitspb::ListRequest, migratepb::StatusRequest,
        historypb::TimesRequest;
    Idempotent, Unlimited:
        pb::HashRequest, pb::HashKvRequest, pb::SnapshotRequest, upgradepb::StatusRequest,
        upgradepb::FinishRequest, migratepb::HashRequest, autopilotpb::StatusRequest,
        autopilotpb::EventsRequest, autopilotpb::BackupFactsRequest, autopilotpb::DrainRequest,
        autopilotpb::CaStatusRequest, autopilotpb::ConfigGetRequest;
    AtMostOnce, Short:
        pb::PutRequest, pb::DeleteRangeRequest, pb::LeaseGrantRequest, pb::LeaseRevokeRequest,
        pb::MemberAddRequest, pb::MemberRemoveRequest, pb::MemberUpdateRequest,
        pb::MemberPromoteRequest, pb::MoveLeaderRequest, pb::AuthEnableRequest,
        pb::AuthDisableRequest, pb::AuthUserAddRequest, pb::AuthUserDeleteRequest,
        pb::AuthUserChangePasswordRequest, pb::AuthUserGrantRoleRequest,
        pb::AuthUserRevokeRoleRequest, pb::AuthRoleAddRequest, pb::AuthRoleDeleteRequest,
        pb::AuthRoleGrantPermissionRequest, pb::AuthRoleRevokePermissionRequest,
        v3lockpb::UnlockRequest, v3electionpb::ProclaimRequest, v3electionpb::ResignRequest,
        limitspb::ChangeRequest, migratepb::FinishRequest, migratepb::ReopenRequest,
        autopilotpb::ConfigureRequest, autopilotpb::TokenCreateRequest, autopilotpb::RevokeRequest,
        autopilotpb::CertIssueRequest;
    AtMostOnce, Unlimited:
        pb::DefragmentRequest, v3lockpb::LockRequest, v3electionpb::CampaignRequest,
        repairpb::MemberRepairRequest, autopilotpb::CaRotateRequest, autopilotpb::ConfigSetRequest;
}

impl RequestPolicy for pb::TxnRequest {
    fn retry_policy(&self) -> RetryPolicy {
        if is_read_only(self) { RetryPolicy::Idempotent } else { RetryPolicy::AtMostOnce }
    }
}

impl RequestPolicy for pb::CompactionRequest {
    fn retry_policy(&self) -> RetryPolicy {
        RetryPolicy::AtMostOnce
    }

    fn response_time(&self) -> ResponseTime {
        if self.physical { ResponseTime::Unlimited } else { ResponseTime::Short }
    }
}

impl RequestPolicy for pb::AlarmRequest {
    fn retry_policy(&self) -> RetryPolicy {
        let is_query = self.action == i32::from(AlarmAction::Get);
        if is_query { RetryPolicy::Idempotent } else { RetryPolicy::AtMostOnce }
    }
}

impl RequestPolicy for pb::DowngradeRequest {
    fn retry_policy(&self) -> RetryPolicy {
        let is_query = self.action == i32::from(DowngradeAction::Validate);
        if is_query { RetryPolicy::Idempotent } else { RetryPolicy::AtMostOnce }
    }
}

fn is_read_only(txn: &pb::TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).all(|operation| match &operation.request {
        Some(Request::RequestRange(_)) => true,
        Some(Request::RequestTxn(txn)) => is_read_only(txn),
        Some(Request::RequestPut(_) | Request::RequestDeleteRange(_)) | None => false,
    })
}
