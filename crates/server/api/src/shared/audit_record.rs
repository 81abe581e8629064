//! Builds the audit record of one call.
//!
//! When the call starts, the record stores a description of the request ([`AuditSubject`]). The
//! result is added when the call finishes, and the record is then written to the audit log as one
//! line of JSON.

use std::any::Any;
use std::sync::Arc;
use std::time::Instant;

use proto::autopilotpb::CertIssueResponse;
use proto::{Reason, etcdserverpb as pb, spliced, v3electionpb, v3lockpb};
use services::v2::Failure;
use services::{Caller, SplicedRange};
use state::auth::{self, Access, Auth};
use tonic::{Code, Status};
use units::{LeaseId, Revision};

use crate::audit::AuditLog;
use crate::audit::line::{JsonLine, TEXT_BYTES_MAX};
use crate::audit::subject::{AuditClass, AuditSubject, Audited, KeyAccess, KeyOperation};
use crate::shared::ApiContext;

/// The maximum size of a record, measured up to the end of its list of keys. The fields that follow
/// the list add at most four text values.
const KEYS_BYTES_MAX: usize = 47 << 10;

/// Like [`KEYS_BYTES_MAX`], for a rejected call. This limit is lower, because any client that can
/// connect can cause such records.
const REJECTED_KEYS_BYTES_MAX: usize = 3 << 10;

/// Keys are truncated so that they all fit into a record, but never below this length. Typical keys
/// are shorter.
const KEY_BYTES_MIN: usize = 256;

/// The audit record of a call in progress. The record is written on drop, so that a canceled call
/// is logged too.
pub(crate) struct AuditRecord<'a> {
    log: &'a AuditLog,
    shared: &'a ApiContext,
    caller: &'a Caller,
    path: &'static str,
    user: Option<Arc<str>>,
    subject: AuditSubject,
    result: CallResult,
    revision: Option<i64>,
    /// For a lease revocation, the revision before the call.
    revision_before: i64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum CallResult {
    Ok,
    Denied,
    Failed,
    /// The call was canceled or timed out. It may still take effect.
    Unknown,
}

impl ApiContext {
    /// Starts the audit record of an RPC. If auditing is disabled, this costs a single comparison.
    #[inline]
    pub(crate) fn audit<'a>(
        &'a self,
        path: &'static str,
        caller: &'a Caller,
        request: &dyn Audited,
    ) -> Option<Box<AuditRecord<'a>>> {
        let log = self.audit_log.as_ref()?;
        Some(AuditRecord::new(log, self, caller, path, request.subject()))
    }
}

impl<'a> AuditRecord<'a> {
    pub(crate) fn new(
        log: &'a AuditLog,
        shared: &'a ApiContext,
        caller: &'a Caller,
        path: &'static str,
        subject: AuditSubject,
    ) -> Box<Self> {
        let user = match &subject.claimed_user {
            // Log only existing user names: an unknown one may be a password typed into the wrong
            // field.
            Some(name) => Some(if shared.has_user(name) { name.as_str() } else { "" }.into()),
            // Resolve the user now, because the call may invalidate its own token.
            None => shared.identify_without_waiting(caller),
        };
        let revision = || shared.keyspace.peek(|state| state.snapshot.revision().0);
        let revision_before = subject.revoked_lease.map_or(0, |_| revision());
        Box::new(Self {
            revision_before,
            log,
            shared,
            caller,
            path,
            user,
            subject,
            result: CallResult::Unknown,
            revision: None,
        })
    }

    /// Sets the user of a v2 call. The v2 API authenticates its users separately.
    pub(crate) fn set_user(&mut self, user: &str) {
        self.user = Some(user.into());
    }

    /// Records the result of a v3 call.
    pub(crate) fn finish<T: Any>(&mut self, result: &Result<T, Status>) {
        match result {
            Ok(response) => self.record_success(response),
            Err(status) => self.record_failure(status),
        }
    }

    /// Records the result of a v2 call. It has no revision, because the v2 store has none.
    pub(crate) fn finish_v2(&mut self, failure: Option<&Failure>) {
        match failure {
            None => self.result = CallResult::Ok,
            Some(Failure::Denied) => self.result = CallResult::Denied,
            Some(Failure::Member(status)) => self.record_failure(status),
            Some(_) => self.result = CallResult::Failed,
        }
    }

    fn record_success(&mut self, response: &dyn Any) {
        self.result = CallResult::Ok;
        let current_revision = || self.shared.keyspace.peek(|state| state.snapshot.revision().0);
        self.revision =
            Some(header_of(response).map_or_else(current_revision, |header| header.revision));
        let subject = &mut self.subject;
        if let Some(response) = response.downcast_ref::<spliced::TxnResponse>()
            && let Some(txn) = subject.txn.take()
        {
            subject.add_txn(&txn, Some(response));
            subject.details.bool("succeeded", response.succeeded);
        } else if let Some(response) = response.downcast_ref::<spliced::DeleteRangeResponse>() {
            subject.keys.iter_mut().for_each(|access| access.deleted = Some(response.deleted));
        } else if let Some(response) = response.downcast_ref::<pb::LeaseGrantResponse>() {
            subject.lease(response.id);
        } else if let Some(CertIssueResponse { certificate: Some(issued), .. }) =
            response.downcast_ref()
        {
            subject.text("serial", &issued.serial);
        } else if let Some(pb::MemberAddResponse { member: Some(added), .. }) =
            response.downcast_ref()
        {
            subject.member(added.id);
        }
        // Set the `changed` field if this call created the revision in its record. Without that
        // field, the revision is only the one that was current at the time of the call.
        let changes_keys = |key_access: &KeyAccess| {
            key_access.operation == KeyOperation::Put || key_access.deleted > Some(0)
        };
        let has_changed = subject.keys.iter().any(changes_keys);
        let lease = subject.revoked_lease;
        if let Some(lease) = lease {
            self.revision =
                self.revision.filter(|revision| self.revocation_created_revision(lease, *revision));
        }
        if has_changed || lease.is_some() && self.revision.is_some() {
            self.subject.details.bool("changed", true);
        }
    }

    /// Returns whether revoking the lease created this revision. Revoking a lease without keys
    /// creates no revision, so its response contains one that another write or a lease expiry
    /// created.
    fn revocation_created_revision(&self, lease: i64, revision: i64) -> bool {
        let state = self.shared.keyspace.published();
        // If the engine read fails, the member stops. In that case, do not attribute the revision
        // to this call.
        revision > self.revision_before
            && state
                .deletes_leased_key(Revision(revision), LeaseId(lease))
                .is_ok_and(|deleted| deleted)
    }

    fn record_failure(&mut self, status: &Status) {
        let reason = Reason::of(status.message());
        self.result = match (status.code(), reason) {
            (Code::PermissionDenied | Code::Unauthenticated, _)
            | (_, Reason::AuthFailed | Reason::AuthOldRevision | Reason::InvalidAuthToken)
            | (_, Reason::PermissionDenied | Reason::UserEmpty) => CallResult::Denied,
            (Code::Cancelled | Code::DeadlineExceeded | Code::Unavailable, _) => {
                CallResult::Unknown
            }
            _ if crate::error::is_response_dropped(status) => CallResult::Unknown,
            _ => CallResult::Failed,
        };
        let error = reason.message().map_or_else(|| format!("{:?}", status.code()), str::to_owned);
        self.subject.details.text("error", error.as_bytes());
    }

    /// Removes the keys that the filter excludes, and returns whether the call should be logged.
    fn apply_filter(&mut self) -> bool {
        let filter = &self.log.filter;
        let AuditSubject { keys, class, .. } = &mut self.subject;
        if self.result == CallResult::Denied {
            return true;
        }
        if keys.is_empty() {
            return *class == AuditClass::Always
                || *class == AuditClass::Read && filter.includes_reads;
        }
        keys.retain(|access| {
            (filter.includes_reads || access.operation.is_write())
                && !filter.excluded_prefixes.iter().any(|prefix| is_within(access, prefix))
        });
        !keys.is_empty()
    }

    /// Returns whether text from the client is safe to log. Unless the call succeeded, the text may
    /// be a mistyped secret, so only existing user and role names are logged.
    fn is_loggable(&self, field: &str, text: &[u8]) -> bool {
        let name = str::from_utf8(text).unwrap_or_default();
        self.result == CallResult::Ok
            || field == "target_user" && self.shared.has_user(name)
            || field == "role"
                && self.shared.keyspace.peek(|state| state.auth.roles().any(|role| role == name))
    }

    /// Returns whether the call was rejected, and so had no effect. A canceled call counts as
    /// rejected if its caller lacks permission. Otherwise any client could evade the limits on
    /// records of rejected calls, by canceling each call before it is denied.
    fn is_rejected(&self) -> bool {
        match self.result {
            CallResult::Ok => false,
            CallResult::Denied | CallResult::Failed => true,
            CallResult::Unknown => {
                !self.shared.keyspace.peek(|state| self.is_permitted(&state.auth))
            }
        }
    }

    /// Returns whether the caller has permission to change something with this call.
    fn is_permitted(&self, auth: &Auth) -> bool {
        let user = self.verified_user();
        let keys = &self.subject.keys;
        let caller = auth::Caller { user, revision: auth.revision() };
        let mut writes = keys.iter().filter(|access| access.operation.is_write()).peekable();
        let may_write = keys.is_empty() || writes.peek().is_some();
        let can_write = |access: &KeyAccess| {
            auth.check(caller, Access::Write, &access.key, &access.range_end).is_ok()
        };
        !auth.is_enabled() || !user.is_empty() && may_write && writes.all(can_write)
    }

    /// Returns the name of the authenticated user. Returns an empty string for a login request,
    /// whose user name is unverified.
    fn verified_user(&self) -> &str {
        self.user.as_deref().filter(|_| self.subject.claimed_user.is_none()).unwrap_or_default()
    }

    /// Returns the record's JSON line, and whether the call was rejected.
    fn to_line(&self) -> (Vec<u8>, bool) {
        let mut line = JsonLine::start(self.path.rsplit('.').next().unwrap_or(self.path));
        let user = self.user.as_deref().unwrap_or_default();
        line.text_with_limit("user", user.as_bytes(), KEY_BYTES_MIN);
        match self.caller.connection.address {
            Some(address) => line.address("client", address),
            None => line.literal("client", "local"),
        }
        if let Some(name) = &self.caller.connection.certificate {
            line.text_with_limit("certificate", name.as_bytes(), KEY_BYTES_MIN);
        }
        let is_rejected = self.is_rejected();
        let keys = &self.subject.keys;
        let limit = if is_rejected { REJECTED_KEYS_BYTES_MAX } else { KEYS_BYTES_MAX };
        // Divide the limit evenly among the keys. A key may use a third of its share, which leaves
        // space for its range end and for the other fields.
        let key_bytes_max = (limit / (3 * keys.len().max(1))).clamp(KEY_BYTES_MIN, TEXT_BYTES_MAX);
        let omitted = line.objects("keys", (keys, limit), |line, access| {
            line.literal("op", access.operation.as_str());
            line.text_with_limit("key", &access.key, key_bytes_max);
            if !access.range_end.is_empty() {
                line.text_with_limit("range_end", &access.range_end, key_bytes_max);
            }
            if let Some(deleted) = access.deleted {
                line.number("deleted", deleted);
            }
        });
        if omitted > 0 {
            line.number("keys_omitted", omitted);
        }
        for (field, text) in
            self.subject.texts.iter().filter(|entry| self.is_loggable(entry.0, &entry.1))
        {
            line.text_with_limit(
                field,
                text,
                if is_rejected { KEY_BYTES_MIN } else { TEXT_BYTES_MAX },
            );
        }
        line.append(&self.subject.details);
        line.literal(
            "result",
            match self.result {
                CallResult::Ok => "ok",
                CallResult::Denied => "denied",
                CallResult::Failed => "failed",
                CallResult::Unknown => "unknown",
            },
        );
        if let Some(revision) = self.revision {
            line.number("revision", revision);
        }
        (line.end(), is_rejected)
    }
}

impl Drop for AuditRecord<'_> {
    fn drop(&mut self) {
        if let Some(txn) = self.subject.txn.take() {
            self.subject.add_txn(&txn, None);
        }
        if self.apply_filter() {
            // List writes first, so that reads cannot push them out of a full record.
            if self.subject.keys.len() > KEYS_BYTES_MAX / (3 * KEY_BYTES_MIN) {
                self.subject.keys.sort_by_key(|access| !access.operation.is_write());
            }
            // A lagging member may not have applied the token's login when the call started, so
            // look up the user again.
            if self.user.is_none() && self.caller.token.is_some() {
                self.user = self.shared.identify_without_waiting(self.caller);
            }
            match self.to_line() {
                (line, true) => {
                    self.log.push_rejection(self.verified_user(), &line, Instant::now())
                }
                (line, false) => self.log.push(&line),
            }
        }
    }
}

/// Returns the header of a response to a call that read or wrote keys.
fn header_of(response: &dyn Any) -> Option<pb::ResponseHeader> {
    macro_rules! first_of {
        ($($response:ty),*) => {
            None$(.or_else(|| response.downcast_ref::<$response>()?.header))*
        };
    }
    first_of!(
        spliced::PutResponse,
        spliced::TxnResponse,
        spliced::DeleteRangeResponse,
        pb::LeaseRevokeResponse,
        v3lockpb::LockResponse,
        v3lockpb::UnlockResponse,
        v3electionpb::CampaignResponse,
        v3electionpb::ProclaimResponse,
        v3electionpb::ResignResponse
    )
    .or_else(|| response.downcast_ref::<SplicedRange>()?.first.header)
}

/// Returns whether all keys in the range start with `prefix`.
fn is_within(KeyAccess { key, range_end, .. }: &KeyAccess, prefix: &[u8]) -> bool {
    let is_prefix_end = || {
        prefix.split_last().zip(range_end.split_last()).is_some_and(|(prefix, end)| {
            prefix.1 == end.1 && prefix.0.checked_add(1) == Some(*end.0)
        })
    };
    key.starts_with(prefix)
        && range_end[..] != [0]
        && (range_end.is_empty() || range_end.starts_with(prefix) || is_prefix_end())
}
