//! Converts errors to gRPC statuses with etcd's codes and messages.
//!
//! Clients recognize errors by their messages, so the messages are part of the API. They match the
//! `ErrGRPC…` values in etcd's client library.
//!
//! Some errors have no counterpart in etcd.

use host::{MemberHandle, TimeoutCause};
use lifecycle::UnavailableReason;
use proto::{ApplyRule, Reason};
use state::admission::WriteRejection;
use state::check::InvalidRequest;
use state::mixed::Forbidden;
use state::{Refusal, auth};
use tonic::{Code, Status};
use units::NodeId;
use urls::{Scheme, Url};

use crate::policy::ApiPolicy;

/// Defines a constructor for each error that has a named constant in etcd.
macro_rules! named_errors {
    ($($name:ident => $reason:ident,)*) => {
        $(pub(crate) fn $name() -> Status {
            services::status(Reason::$reason)
        })*
    };
}

named_errors! {
    auth_failed => AuthFailed,
    auth_not_enabled => AuthNotEnabled,
    auth_old_revision => AuthOldRevision,
    bad_leader_transferee => BadLeaderTransferee,
    cluster_version_unavailable => ClusterVersionUnavailable,
    compacted => Compacted,
    corrupt => Corrupt,
    downgrade_in_process => DowngradeInProcess,
    duplicate_key => DuplicateKey,
    empty_key => EmptyKey,
    future_revision => FutureRevision,
    invalid_auth_management => InvalidAuthManagement,
    invalid_auth_token => InvalidAuthToken,
    invalid_client_api_version => InvalidClientApiVersion,
    invalid_downgrade_target => InvalidDowngradeTargetVersion,
    invalid_sort_option => InvalidSortOption,
    key_not_found => KeyNotFound,
    leader_changed => LeaderChanged,
    learner_not_ready => LearnerNotReady,
    lease_exists => LeaseExists,
    lease_not_found => LeaseNotFound,
    lease_provided => LeaseProvided,
    lease_ttl_too_large => LeaseTtlTooLarge,
    member_bad_urls => MemberBadUrls,
    member_exists => MemberExists,
    member_not_found => MemberNotFound,
    member_not_learner => MemberNotLearner,
    no_leader => NoLeader,
    no_space => NoSpace,
    not_capable => NotCapable,
    not_enough_started => NotEnoughStartedMembers,
    not_leader => NotLeader,
    not_supported_for_learner => NotSupportedForLearner,
    peer_url_exists => PeerUrlExists,
    permission_denied => PermissionDenied,
    permission_not_given => PermissionNotGiven,
    permission_not_granted => PermissionNotGranted,
    request_too_large => RequestTooLarge,
    role_already_exists => RoleAlreadyExists,
    role_empty => RoleEmpty,
    role_not_found => RoleNotFound,
    role_not_granted => RoleNotGranted,
    root_role_not_exist => RootRoleNotExist,
    root_user_not_exist => RootUserNotExist,
    stopped => Stopped,
    timed_out => Timeout,
    timed_out_connection_lost => TimeoutDueToConnectionLost,
    timed_out_leader_lost => TimeoutDueToLeaderFail,
    timed_out_waiting_for_applied => TimeoutWaitAppliedIndex,
    too_many_learners => TooManyLearners,
    too_many_operations => TooManyOperations,
    too_many_requests => TooManyRequests,
    unhealthy => Unhealthy,
    user_already_exists => UserAlreadyExists,
    user_empty => UserEmpty,
    user_not_found => UserNotFound,
    value_provided => ValueProvided,
    wrong_downgrade_format => WrongDowngradeVersionFormat,
}

/// Defines a constructor for each error that has no named constant in etcd, from a name, a code and
/// a message.
macro_rules! unnamed_errors {
    ($($name:ident => $code:ident $message:literal,)*) => {
        $(pub(crate) fn $name() -> Status {
            Status::new(Code::$code, $message)
        })*
    };
}

unnamed_errors! {
    busy => Unavailable "etcdserver: too many requests are waiting, try again",
    cluster_changed =>
        FailedPrecondition "the cluster has changed while it was examined: repeat the command",
    deadline_exceeded => DeadlineExceeded "context deadline exceeded",
    leader_transfer_timed_out =>
        Unknown "etcdserver: request timed out, leader transfer took too long",
    limits_need_upgrade =>
        FailedPrecondition "etcdd: quotas and limits need command level 8: upgrade all members, \
                            and run `etcdctl upgrade finish`",
    needs_bootstrap_members =>
        FailedPrecondition "etcdserver: not capable: the cluster is new, and not all of its \
                            members have started: start or remove the others",
    needs_upgrade =>
        FailedPrecondition "etcdserver: not capable: the cluster's command level is too low: \
                            upgrade all members, and run `etcdctl upgrade finish`",
    no_password =>
        Unknown "auth: authentication failed, password was given for no password user",
    not_primary_lessor => Unknown "not a primary lessor",
    range_stream_filters => Unimplemented "RangeStream does not support revision filters",
    range_stream_sort => Unimplemented "RangeStream does not support custom sort orders",
    unknown_action => Unknown "etcdserver: unknown method",
    txn_response_missing =>
        Unknown "etcdd: the writes of the transaction were executed, but there is no answer: a \
                 range has an invalid revision or lacks a permission, or the answer is too large",
    watch_needs_login =>
        Unavailable "etcdserver: authentication was enabled: resume the watch with a login",
    wrong_etcd_version => InvalidArgument "etcdd: the version of etcd must look like 3.6",
    wrong_limit_argument => InvalidArgument "etcdd: expected an encoded change of limits",
}

/// Returns the status for a peer URL that the peer transport cannot connect to. It appends the
/// supported schemes to etcd's message.
pub(crate) fn unsupported_peer_url(url: &Url, schemes: &[Scheme]) -> Status {
    let supported: Vec<String> = schemes.iter().map(|scheme| format!("{scheme}://")).collect();
    let bad_urls = member_bad_urls();
    let supported = supported.join(" or ");
    let reason = format!("{url}: this cluster needs peer URLs with {supported}");
    Status::new(bad_urls.code(), format!("{} ({reason})", bad_urls.message()))
}

/// Returns the status for a write that was rejected before it was proposed.
pub(crate) fn from_write_rejection(rejection: WriteRejection) -> Status {
    match rejection {
        WriteRejection::MixedCluster(reason) => forbidden_in_mixed_cluster(reason),
        WriteRejection::BackendQuota | WriteRejection::DiskLow => no_space(),
    }
}

/// Returns the status for a request that is not allowed in a mixed cluster.
pub(crate) fn forbidden_in_mixed_cluster(reason: Forbidden) -> Status {
    Status::failed_precondition(format!("etcdd: {reason}"))
}

/// Returns the status for an attempt to enable authentication while a member runs an outdated etcd
/// release. `rule` is the state machine behavior that the release lacks.
pub(crate) fn outdated_etcd(member: NodeId, release: [u16; 3], rule: ApplyRule) -> Status {
    let dotted = |[major, minor, patch]: [u16; 3]| format!("{major}.{minor}.{patch}");
    let upgrade = rule.first_release(release).map_or("a newer version".to_owned(), dotted);
    Status::failed_precondition(format!(
        "etcdd: cannot enable authentication, because member {member} runs etcd {}, which {rule}: \
         upgrade it to {upgrade}, or replace it and run `etcdctl migrate finish`",
        dotted(release)
    ))
}

/// Returns the status for an attempt to enable authentication while a member of a mixed cluster is
/// unreachable.
pub(crate) fn unknown_member_version(member: NodeId) -> Status {
    Status::failed_precondition(format!(
        "etcdd: cannot enable authentication, because member {member} does not answer and may run \
         an outdated etcd: start or remove it, or replace it and run `etcdctl migrate finish`"
    ))
}

/// Returns the status for a permission grant whose effect in etcd depends on the order of the
/// role's permissions.
pub(crate) fn ambiguous_grant() -> Status {
    Status::failed_precondition(
        "etcdd: etcd may keep the role's former access to this range, because the role is large \
         and has several permissions with this key: revoke the permission before you grant it, or \
         run `etcdctl migrate finish` when all members run etcdd",
    )
}

/// Returns the status for a command that the state machine has refused.
pub(crate) fn from_refusal(refusal: Refusal) -> Status {
    match refusal {
        Refusal::AlarmAction | Refusal::Unsupported => unknown_action(),
        Refusal::Auth(refusal) => from_auth_refusal(refusal),
        Refusal::Compacted => compacted(),
        Refusal::Corrupt => corrupt(),
        Refusal::Future => future_revision(),
        Refusal::KeyLength => request_too_large(),
        Refusal::KeyNotFound => key_not_found(),
        Refusal::LastVoter => not_enough_started(),
        Refusal::LeaseExists => lease_exists(),
        Refusal::LeaseNotFound => lease_not_found(),
        Refusal::LeaseTtlTooLarge => lease_ttl_too_large(),
        Refusal::LimitNotFound => Status::not_found(format!("etcdd: {refusal}")),
        Refusal::LimitOutOfBounds => Status::failed_precondition(format!(
            "etcdd: a cluster can have up to {} quotas, and as many limits of users",
            proto::limits::LIMITS_MAX
        )),
        Refusal::RegistryChanged => Status::aborted(format!("etcdd: {refusal}")),
        Refusal::RegistryFull => Status::failed_precondition(
            "the registry is full; wait until certificates expire, or revoke tokens",
        ),
        Refusal::MemberExists => member_exists(),
        Refusal::MemberNotFound => member_not_found(),
        Refusal::MemberNotLearner => member_not_learner(),
        Refusal::NoSpace => no_space(),
        Refusal::PeerUrlExists => peer_url_exists(),
        Refusal::TooManyLearners => too_many_learners(),
    }
}

/// Returns the status for a request that was not executed, because its response would be too large.
pub(crate) fn response_too_large() -> Status {
    exceeds_response_limit("the answer would be")
}

/// Logs a warning, and returns the status for a request that was executed, but whose response is
/// too large to send.
pub(crate) fn response_dropped() -> Status {
    tracing::warn!("a request was executed, but its answer is too large");
    exceeds_response_limit(RESPONSE_DROPPED)
}

/// Returns whether this status was created by [`response_dropped`].
pub(crate) fn is_response_dropped(status: &Status) -> bool {
    status.message() == exceeds_response_limit(RESPONSE_DROPPED).message()
}

const RESPONSE_DROPPED: &str = "the request was executed, but its answer is";

/// Builds the status for an oversized response, with a code that clients do not retry.
fn exceeds_response_limit(subject: &str) -> Status {
    let limit = state::RESPONSE_BYTES_MAX >> 20;
    Status::resource_exhausted(format!(
        "etcdserver: {subject} larger than {limit} MiB; read the keys with a range request"
    ))
}

/// Returns the status for a refusal that concerns users, roles or permissions.
fn from_auth_refusal(refusal: auth::AuthRefusal) -> Status {
    match refusal {
        auth::AuthRefusal::Denied => permission_denied(),
        auth::AuthRefusal::InvalidManagement => invalid_auth_management(),
        auth::AuthRefusal::LoginFailed => auth_failed(),
        auth::AuthRefusal::NoPassword => no_password(),
        auth::AuthRefusal::NotEnabled => auth_not_enabled(),
        auth::AuthRefusal::OldRevision => auth_old_revision(),
        auth::AuthRefusal::PermissionMissing => permission_not_given(),
        auth::AuthRefusal::PermissionNotGranted => permission_not_granted(),
        auth::AuthRefusal::RoleEmpty => role_empty(),
        auth::AuthRefusal::RoleExists => role_already_exists(),
        auth::AuthRefusal::RoleNotFound => role_not_found(),
        auth::AuthRefusal::RoleNotGranted => role_not_granted(),
        auth::AuthRefusal::RootRoleMissing => root_role_not_exist(),
        auth::AuthRefusal::RootUserMissing => root_user_not_exist(),
        auth::AuthRefusal::UserEmpty => user_empty(),
        auth::AuthRefusal::UserExists => user_already_exists(),
        auth::AuthRefusal::UserNotFound => user_not_found(),
    }
}

/// Returns the status for an invalid request.
pub(crate) fn from_invalid_request(invalid: InvalidRequest) -> Status {
    match invalid {
        InvalidRequest::DuplicateKey => duplicate_key(),
        InvalidRequest::EmptyKey => empty_key(),
        // etcd returns this error for an empty operation.
        InvalidRequest::EmptyOperation => key_not_found(),
        InvalidRequest::LeaseProvided => lease_provided(),
        InvalidRequest::SortOption => invalid_sort_option(),
        InvalidRequest::TooManyOperations => too_many_operations(),
        InvalidRequest::ValueProvided => value_provided(),
    }
}

/// Converts a member's error to a gRPC status.
///
/// If too many requests are queued, the result is the `busy` status, whose `Unavailable` code makes
/// clients retry. That is the closest match to etcd, which would let the request wait. etcd's
/// `too many requests` error is unsuitable here: the Go client would cancel all its watches, and
/// would not retry a read.
pub fn from_host_error(error: host::Error) -> Status {
    match error {
        host::Error::BadTransferee => bad_leader_transferee(),
        host::Error::LeaderChanged => leader_changed(),
        host::Error::LearnerNotReady => learner_not_ready(),
        host::Error::NoLeader => no_leader(),
        host::Error::NotCapable => not_capable(),
        host::Error::NotEnoughStarted => not_enough_started(),
        host::Error::NotLeader => not_leader(),
        host::Error::NotPrimary => not_primary_lessor(),
        host::Error::Refused(refusal) => from_refusal(refusal),
        host::Error::Stopped => stopped(),
        host::Error::TimedOut(cause) => match cause {
            TimeoutCause::Applying => timed_out_waiting_for_applied(),
            TimeoutCause::ConnectionLost => timed_out_connection_lost(),
            TimeoutCause::LeaderFailed => timed_out_leader_lost(),
            TimeoutCause::Transfer | TimeoutCause::Unknown => timed_out(),
        },
        host::Error::TooLarge => request_too_large(),
        host::Error::TooManyRequests => busy(),
        host::Error::Unhealthy => unhealthy(),
    }
}

/// Returns the status for a failed proposal. etcd's proposals wait for a leader until their
/// deadline, so a missing leader is reported as an exceeded deadline. As in etcd,
/// `too_many_requests` reports that too many entries are committed but not yet applied.
pub(crate) fn from_proposal_error(error: host::Error) -> Status {
    match error {
        host::Error::NoLeader => deadline_exceeded(),
        host::Error::TooManyRequests => too_many_requests(),
        error => from_host_error(error),
    }
}

/// Returns the status for a failed linearizable read. etcd reports a timeout whether or not there
/// was a leader.
pub(crate) fn from_read_error(error: host::Error) -> Status {
    match error {
        host::Error::NoLeader => timed_out(),
        error => from_host_error(error),
    }
}

/// Returns the status for a write that failed because of a journal fault, or `None` if it failed
/// for another reason. A write that was proposed before the fault may still be applied.
pub(crate) fn from_journal_fault(handle: &MemberHandle, error: host::Error) -> Option<Status> {
    let fault = handle.journal_refusal()?;
    match error {
        // Avoid `Unavailable`: clients would retry until their deadline, and never show the
        // message.
        host::Error::NoLeader => Some(from_unavailable_reason(UnavailableReason::Journal(fault))),
        host::Error::TimedOut(_) => {
            Some(Status::unavailable(format!("etcdd: {fault}; the write may still be applied")))
        }
        _ => None,
    }
}

/// Returns the status that diverts a call to another member. The client retries even a write, so
/// the call must have had no effect.
pub(crate) fn diverted() -> Status {
    Status::unavailable(proto::DIVERTED)
}

/// Returns the status of a member that is out of service because its data is corrupt.
pub(crate) fn out_of_service() -> Status {
    Status::unavailable(format!("{}: see `etcdctl endpoint status`", proto::OUT_OF_SERVICE))
}

/// Returns the status for a call that the member currently cannot serve.
pub(crate) fn from_unavailable_reason(reason: UnavailableReason) -> Status {
    match reason {
        UnavailableReason::Journal(fault) => Status::failed_precondition(format!("etcdd: {fault}")),
        UnavailableReason::Learner => not_supported_for_learner(),
        UnavailableReason::NoLeader => no_leader(),
        UnavailableReason::OutOfService => out_of_service(),
    }
}

/// Like [`from_proposal_error`], but with a more specific message if the cause is a journal fault,
/// or a command level that is too low.
pub(crate) fn from_write_error(handle: &MemberHandle, error: host::Error) -> Status {
    if error == host::Error::NotCapable && ApiPolicy::for_member(handle).has_command_levels {
        let is_bootstrapping = handle.cluster().peek(state::Published::is_undecided);
        return if is_bootstrapping { needs_bootstrap_members() } else { needs_upgrade() };
    }
    from_journal_fault(handle, error).unwrap_or_else(|| from_proposal_error(error))
}

/// Like [`from_read_error`], but with a more specific message if the cause is a journal fault.
pub(crate) fn from_linearize_error(handle: &MemberHandle, error: host::Error) -> Status {
    let is_timeout = matches!(error, host::Error::TimedOut(_));
    let cause = if is_timeout { host::Error::NoLeader } else { error };
    from_journal_fault(handle, cause).unwrap_or_else(|| from_read_error(error))
}

/// Returns the status for a failed leadership transfer.
pub(crate) fn from_transfer_error(error: host::Error) -> Status {
    match error {
        host::Error::TimedOut(_) => leader_transfer_timed_out(),
        error => from_host_error(error),
    }
}

/// Returns an error as etcd's HTTP endpoints show it: the message without the code.
pub(crate) fn http_body(status: &Status) -> String {
    status.message().to_owned()
}

#[cfg(test)]
mod tests {
    use host::{Error, TimeoutCause};
    use tonic::Code;

    use super::{from_host_error, from_proposal_error, from_read_error};

    /// Errors that clear up on their own: overload, shutdown, or a missing leader.
    const TRANSIENT: [Error; 9] = [
        Error::LeaderChanged,
        Error::NoLeader,
        Error::Stopped,
        Error::TimedOut(TimeoutCause::Applying),
        Error::TimedOut(TimeoutCause::ConnectionLost),
        Error::TimedOut(TimeoutCause::LeaderFailed),
        Error::TimedOut(TimeoutCause::Unknown),
        Error::TooManyRequests,
        Error::Unhealthy,
    ];

    /// etcd's Go client retries reads and resumes watches only after `Unavailable`. If it
    /// recognizes an error message, it takes the code from its own table instead, and that table
    /// has a different code for `etcdserver: too many requests`.
    #[test]
    fn transient_errors_get_a_status_that_clients_retry() {
        for error in TRANSIENT {
            for status in [from_host_error(error), from_read_error(error)] {
                assert_eq!(status.code(), Code::Unavailable, "{error:?}");
                assert_ne!(status.message(), "etcdserver: too many requests", "{error:?}");
            }
        }
    }

    /// A command that may already be in the log must not be retried, so the statuses match etcd's.
    #[test]
    fn proposal_errors_match_etcd() {
        let code_and_message = |error| {
            let status = from_proposal_error(error);
            (status.code(), status.message().to_owned())
        };
        let too_many = (Code::Unknown, "etcdserver: too many requests".to_owned());
        assert_eq!(code_and_message(Error::TooManyRequests), too_many);
        let leaderless = (Code::DeadlineExceeded, "context deadline exceeded".to_owned());
        assert_eq!(code_and_message(Error::NoLeader), leaderless);
    }
}
