//! Selects the fields of each request that are written to its audit record. Together, these fields
//! are the record's *subject*. Every RPC's request type must be listed here, or the RPC table does
//! not compile.

use bytes::Bytes;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::request_op::Request;
use proto::limitspb::change_request::LimitChange;
use proto::spliced::{Response, TxnResponse};
use proto::{
    autopilotpb, etcdserverpb as pb, health, historypb, inspectpb, limitspb, migratepb, repairpb,
    upgradepb, v3electionpb, v3lockpb,
};
use services::Messages;

use self::KeyOperation::{Compare, Delete, Get, Lock, Put, Watch};
use super::line::{JsonLine, TEXT_BYTES_MAX};

/// The maximum logged length of the name in a revocation request, which should be a certificate's
/// common name or serial number, or a token ID. A longer name is omitted, because it may be a
/// complete join token, including its secret.
const REVOKED_NAME_BYTES_MAX: usize = 64;

/// Decides when a call is logged. Denied calls are always logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AuditClass {
    /// A write, a login, a snapshot or an administrative change.
    Always,
    /// A read, which is logged only if the filter includes reads.
    Read,
    /// A health probe or a keep-alive, which is logged only if it is denied.
    IfDenied,
}

/// The operation that a call performs on a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyOperation {
    Compare,
    Delete,
    Get,
    Lock,
    Put,
    Watch,
}

/// A key or a key range that a call accesses.
#[derive(Debug)]
pub(crate) struct KeyAccess {
    pub(crate) operation: KeyOperation,
    pub(crate) key: Bytes,
    pub(crate) range_end: Bytes,
    /// For a deletion, the number of keys removed.
    pub(crate) deleted: Option<i64>,
}

/// The fields of a request that go into its audit record.
#[derive(Debug)]
pub(crate) struct AuditSubject {
    pub(crate) class: AuditClass,
    pub(crate) keys: Vec<KeyAccess>,
    /// IDs, numbers and constant strings, which are always safe to log.
    pub(crate) details: JsonLine,
    /// Free text from the client, with field names. Unless the call succeeds, such text may be a
    /// mistyped secret.
    pub(crate) texts: Vec<(&'static str, Vec<u8>)>,
    /// The lease that the call revokes.
    pub(crate) revoked_lease: Option<i64>,
    /// The transaction, kept until its result shows which keys it accessed.
    pub(crate) txn: Option<pb::TxnRequest>,
    /// The unverified user name in a login request.
    pub(crate) claimed_user: Option<String>,
}

/// A request that can be audited.
pub(crate) trait Audited {
    fn subject(&self) -> AuditSubject;
}

impl KeyOperation {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Compare => "compare",
            Delete => "delete",
            Get => "get",
            Lock => "lock",
            Put => "put",
            Watch => "watch",
        }
    }

    pub(crate) fn is_write(self) -> bool {
        matches!(self, Delete | Lock | Put)
    }
}

impl AuditSubject {
    pub(crate) fn new(class: AuditClass) -> Self {
        Self {
            class,
            keys: Vec::new(),
            details: JsonLine::default(),
            texts: Vec::new(),
            revoked_lease: None,
            txn: None,
            claimed_user: None,
        }
    }

    pub(crate) fn key(&mut self, operation: KeyOperation, key: &Bytes) -> &mut Self {
        self.range(operation, key, &Bytes::new())
    }

    fn range(&mut self, operation: KeyOperation, key: &Bytes, end: &Bytes) -> &mut Self {
        self.keys.push(KeyAccess {
            operation,
            key: key.clone(),
            range_end: end.clone(),
            deleted: None,
        });
        self
    }

    /// Adds the keys of the comparisons and of the branch that ran. Without a response, adds the
    /// keys of both branches.
    pub(crate) fn add_txn(&mut self, txn: &pb::TxnRequest, response: Option<&TxnResponse>) {
        for compare in &txn.compare {
            self.range(Compare, &compare.key, &compare.range_end);
        }
        let branches = [(true, &txn.success), (false, &txn.failure)].into_iter();
        let executed = branches
            .filter(|branch| response.is_none_or(|response| response.succeeded == branch.0));
        for (index, operation) in executed.flat_map(|branch| branch.1).enumerate() {
            let result =
                response.and_then(|response| response.responses.get(index)?.response.as_ref());
            match (&operation.request, result) {
                (Some(Request::RequestRange(op)), _) => _ = self.range(Get, &op.key, &op.range_end),
                (Some(Request::RequestPut(op)), _) => _ = self.key(Put, &op.key),
                (Some(Request::RequestDeleteRange(op)), _) => {
                    let access = self.range(Delete, &op.key, &op.range_end).keys.last_mut();
                    if let (Some(access), Some(Response::ResponseDeleteRange(op_response))) =
                        (access, result)
                    {
                        access.deleted = Some(op_response.deleted);
                    }
                }
                (Some(Request::RequestTxn(op)), Some(Response::ResponseTxn(op_response))) => {
                    self.add_txn(op, Some(op_response))
                }
                (Some(Request::RequestTxn(op)), _) => self.add_txn(op, None),
                (None, _) => {}
            }
        }
    }

    pub(crate) fn text(&mut self, name: &'static str, text: impl AsRef<[u8]>) -> &mut Self {
        // Keep one byte more than the limit, so that the line writer marks the text as truncated.
        let truncated = text.as_ref().iter().take(TEXT_BYTES_MAX + 1).copied();
        self.texts
            .extend(Some((name, Vec::from_iter(truncated))).filter(|field| !field.1.is_empty()));
        self
    }

    fn literal(&mut self, name: &str, value: &str) -> &mut Self {
        self.details.literal(name, value);
        self
    }

    pub(crate) fn member(&mut self, id: u64) -> &mut Self {
        self.literal("member", &format!("{id:x}"))
    }

    pub(crate) fn lease(&mut self, id: i64) -> &mut Self {
        if id == 0 { self } else { self.literal("lease", &format!("{id:016x}")) }
    }

    /// Adds peer URLs without the `user:password@` that may precede the host.
    fn peer_urls(&mut self, urls: &[String]) -> &mut Self {
        self.text(
            "peer_urls",
            Vec::from_iter(urls.iter().filter_map(|url| url.rsplit('@').next())).join(","),
        )
    }
}

/// Implements [`Audited`]. Each row has the audit class, the request types, and an expression that
/// copies their fields.
macro_rules! subjects {
    ($it:ident, $subject:ident; $($class:ident $($request:ty),+ => $fill:expr;)*) => {
        $($(impl Audited for $request {
            fn subject(&self) -> AuditSubject {
                let ($it, mut $subject) = (self, AuditSubject::new(AuditClass::$class));
                _ = ($it, &mut $subject);
                _ = $fill;
                $subject
            }
        })+)*
    };
}

subjects! {
    it, subject;

    Always pb::PutRequest => subject.key(Put, &it.key).lease(it.lease);
    Always pb::DeleteRangeRequest => subject.range(Delete, &it.key, &it.range_end);
    Read pb::RangeRequest, inspectpb::UsageRequest => subject.range(Get, &it.key, &it.range_end);
    Read pb::WatchCreateRequest => subject.range(Watch, &it.key, &it.range_end);
    Read pb::TxnRequest => subject.txn.insert(it.clone());
    Always pb::CompactionRequest => subject.details.number("compact_revision", it.revision);

    Always pb::LeaseRevokeRequest => subject.lease(it.id).revoked_lease.insert(it.id);
    Read pb::LeaseTimeToLiveRequest => subject.lease(it.id);
    IfDenied pb::LeaseKeepAliveRequest => subject.lease(it.id);

    Always v3lockpb::LockRequest, v3electionpb::CampaignRequest => subject.key(Lock, &it.name);
    Always v3lockpb::UnlockRequest => subject.key(Delete, &it.key);
    Always v3electionpb::ProclaimRequest => it.leader.as_ref().map(|it| subject.key(Put, &it.key));
    Always v3electionpb::ResignRequest => it.leader.as_ref().map(|it| subject.key(Delete, &it.key));
    Read v3electionpb::LeaderRequest => subject.key(Get, &it.name);

    Always pb::AuthenticateRequest => subject.claimed_user.insert(it.name.clone());
    Always pb::AuthUserAddRequest, pb::AuthUserDeleteRequest, pb::AuthUserChangePasswordRequest
        => subject.text("target_user", &it.name);
    Always pb::AuthUserGrantRoleRequest
        => subject.text("target_user", &it.user).text("role", &it.role);
    Always pb::AuthUserRevokeRoleRequest
        => subject.text("target_user", &it.name).text("role", &it.role);
    Always pb::AuthRoleAddRequest => subject.text("role", &it.name);
    Always pb::AuthRoleDeleteRequest => subject.text("role", &it.role);
    Always pb::AuthRoleGrantPermissionRequest => it.perm.as_ref().map(|granted| {
        subject.text("role", &it.name).literal("permission", granted.perm_type().as_str_name());
        subject.text("key", &granted.key).text("range_end", &granted.range_end)
    });
    Always pb::AuthRoleRevokePermissionRequest
        => subject.text("role", &it.role).text("key", &it.key).text("range_end", &it.range_end);
    Read pb::AuthUserGetRequest => subject.text("target_user", &it.name);
    Read pb::AuthRoleGetRequest => subject.text("role", &it.role);

    Always pb::MemberAddRequest => subject.peer_urls(&it.peer_urls);
    Always pb::MemberUpdateRequest => subject.member(it.id).peer_urls(&it.peer_urls);
    Always pb::MemberRemoveRequest, pb::MemberPromoteRequest, repairpb::MemberRepairRequest
        => subject.member(it.id);
    Always pb::MoveLeaderRequest => subject.member(it.target_id);
    Always pb::DowngradeRequest => subject.details.number("downgrade_action", it.action);
    IfDenied pb::AlarmRequest => if it.action() != AlarmAction::Get {
        subject.class = AuditClass::Always;
        subject.literal("action", it.action().as_str_name());
        subject.literal("alarm", it.alarm().as_str_name());
    };

    Always limitspb::ChangeRequest => it.limit_change.as_ref().map(|change| match change {
        LimitChange::SetQuota(quota) => {
            subject.literal("action", "SET").text("prefix", &quota.prefix)
        }
        LimitChange::DeleteQuota(prefix) => {
            subject.literal("action", "DELETE").text("prefix", prefix)
        }
        LimitChange::SetUserLimit(it) => {
            subject.literal("action", "SET").text("target_user", &it.user)
        }
        LimitChange::DeleteUserLimit(user) => {
            subject.literal("action", "DELETE").text("target_user", user)
        }
        _ => &mut subject,
    });
    Always autopilotpb::DrainRequest => subject.member(it.member).details.bool("undo", it.undo);
    Always autopilotpb::CertIssueRequest => subject.text("target_user", &it.user);
    Always autopilotpb::RevokeRequest
        => (it.name.len() <= REVOKED_NAME_BYTES_MAX).then(|| subject.text("revoked", &it.name));
    Always autopilotpb::CaRotateRequest => {
        subject.literal("action", it.step().as_str_name()).details.bool("force", it.force);
        subject.text("lost_machines", it.lost_machines.join(","));
        subject.text("leaked_recipients", it.leaked_recipients.join(","));
        subject.text("new_recipients", it.new_recipients.join(","))
    };
    Always autopilotpb::ConfigSetRequest => {
        let unset = it.unset.iter().filter_map(|name| name.split('=').next());
        subject.text("set", Vec::from_iter(it.set.keys().cloned()).join(","));
        subject.text("unset", Vec::from_iter(unset).join(","))
    };

    Always pb::LeaseGrantRequest, pb::AuthEnableRequest, pb::AuthDisableRequest,
        pb::DefragmentRequest, pb::SnapshotRequest, autopilotpb::ConfigureRequest,
        autopilotpb::TokenCreateRequest, autopilotpb::BackupFactsRequest, migratepb::FinishRequest,
        migratepb::ReopenRequest, upgradepb::FinishRequest => ();
    Read pb::LeaseLeasesRequest, pb::MemberListRequest, pb::HashRequest, pb::HashKvRequest,
        pb::AuthStatusRequest, pb::AuthUserListRequest, pb::AuthRoleListRequest,
        inspectpb::TopRequest, autopilotpb::StatusRequest, autopilotpb::EventsRequest,
        autopilotpb::CaStatusRequest, autopilotpb::ConfigGetRequest, historypb::TimesRequest,
        limitspb::ListRequest, migratepb::StatusRequest, migratepb::HashRequest,
        upgradepb::StatusRequest => ();
    IfDenied pb::StatusRequest, health::HealthCheckRequest, health::HealthListRequest,
        Messages<pb::WatchRequest>, Messages<pb::LeaseKeepAliveRequest> => ();
}
