//! The record of one call, from its request to its line.

use std::any::Any;
use std::sync::Arc;

use proto::{Reason, etcdserverpb as pb, spliced, v3electionpb, v3lockpb};
use services::v2::Failure;
use services::{Caller, SplicedRange};
use tonic::{Code, Status};

use crate::audit::AuditLog;
use crate::audit::line::JsonLine;
use crate::audit::subject::{AuditClass, Audited, KeyAccess, KeyOperation, Subject};
use crate::shared::Shared;

/// A call in progress. It is logged when it is dropped, so a canceled write is logged too.
pub(crate) struct AuditRecord<'a> {
    log: &'a AuditLog,
    shared: &'a Shared,
    caller: &'a Caller,
    path: &'static str,
    user: Option<Arc<str>>,
    subject: Subject,
    result: CallResult,
    revision: Option<i64>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum CallResult {
    Ok,
    Denied,
    Failed,
    /// The call was canceled or has timed out. It may still take effect.
    Unknown,
}

impl Shared {
    /// Starts the record of an RPC. If auditing is off, this is one comparison.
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
        shared: &'a Shared,
        caller: &'a Caller,
        path: &'static str,
        subject: Subject,
    ) -> Box<Self> {
        let user = match &subject.claimed_user {
            // An unknown name may be a password that was typed into the wrong field.
            Some(name) => Some(if shared.has_user(name) { name.as_str() } else { "" }.into()),
            // The call can invalidate its own token, so this cannot wait for its end.
            None => shared.known_user(caller),
        };
        Box::new(Self {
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

    /// Names a user that the v2 API has identified.
    pub(crate) fn set_user(&mut self, user: &str) {
        self.user = Some(user.into());
    }

    pub(crate) fn finish<T: Any>(&mut self, result: &Result<T, Status>) {
        match result {
            Ok(response) => self.succeed(response),
            Err(status) => self.fail(status),
        }
    }

    /// The v2 store has no revisions.
    pub(crate) fn finish_v2(&mut self, failure: Option<&Failure>) {
        match failure {
            None => self.result = CallResult::Ok,
            Some(Failure::Denied) => self.result = CallResult::Denied,
            Some(Failure::Member(status)) => self.fail(status),
            Some(_) => self.result = CallResult::Failed,
        }
    }

    fn succeed(&mut self, response: &dyn Any) {
        self.result = CallResult::Ok;
        let current = || self.shared.handle.peek(|state| state.snapshot.revision().0);
        self.revision = Some(header_of(response).map_or_else(current, |header| header.revision));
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
        } else if let Some(pb::MemberAddResponse { member: Some(added), .. }) =
            response.downcast_ref()
        {
            subject.member(added.id);
        }
        // Other calls report a revision that another one has created.
        let is_change = |it: &KeyAccess| it.operation == KeyOperation::Put || it.deleted > Some(0);
        if subject.keys.iter().any(is_change) {
            subject.details.bool("changed", true);
        }
    }

    fn fail(&mut self, status: &Status) {
        let reason = Reason::of(status.message());
        self.result = match (status.code(), reason) {
            (Code::PermissionDenied | Code::Unauthenticated, _)
            | (_, Reason::AuthFailed | Reason::AuthOldRevision | Reason::InvalidAuthToken)
            | (_, Reason::PermissionDenied | Reason::UserEmpty) => CallResult::Denied,
            (Code::Cancelled | Code::DeadlineExceeded | Code::Unavailable, _) => {
                CallResult::Unknown
            }
            _ if status.message() == crate::error::answer_dropped().message() => {
                CallResult::Unknown
            }
            _ => CallResult::Failed,
        };
        if self.result == CallResult::Failed {
            // A name that was rejected may be a mistyped secret.
            self.subject.details = JsonLine::default();
        }
        let error = reason.message().map_or_else(|| format!("{:?}", status.code()), str::to_owned);
        self.subject.details.text("error", error.as_bytes());
    }

    /// Removes the keys that are not logged, and returns whether the call is.
    fn apply_filter(&mut self) -> bool {
        let (filter, Subject { keys, class, .. }) = (&self.log.filter, &mut self.subject);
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

    fn line(&self) -> Vec<u8> {
        let mut line = JsonLine::start(self.path.rsplit('.').next().unwrap_or(self.path));
        line.text("user", self.user.as_deref().unwrap_or_default().as_bytes());
        match self.caller.connection.address {
            Some(address) => line.address("client", address),
            None => line.word("client", "local"),
        }
        if let Some(name) = &self.caller.connection.certificate {
            line.text("certificate", name.as_bytes());
        }
        line.objects(
            "keys",
            &self.subject.keys,
            |line, KeyAccess { operation, key, range_end, deleted }| {
                line.word("op", operation.word());
                line.text("key", key);
                if !range_end.is_empty() {
                    line.text("range_end", range_end);
                }
                if let Some(deleted) = deleted {
                    line.number("deleted", *deleted);
                }
            },
        );
        line.append(&self.subject.details);
        line.word(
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
        line.end()
    }
}

impl Drop for AuditRecord<'_> {
    fn drop(&mut self) {
        if let Some(txn) = self.subject.txn.take() {
            self.subject.add_txn(&txn, None);
        }
        if self.apply_filter() {
            // A lagging member learns of a token during the call.
            if self.user.is_none() && self.caller.token.is_some() {
                self.user = self.shared.known_user(self.caller);
            }
            self.log.push(&self.line());
        }
    }
}

/// The header of a response that has read or written keys.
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

/// Whether all keys of a range have a prefix.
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
