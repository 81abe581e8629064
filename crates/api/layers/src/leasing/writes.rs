//! The write path of the gRPC proxy's leasing layer.
//!
//! A key's owner may cache it while its leasing key exists. So a write runs in a transaction that
//! succeeds only if none of its keys has a leasing key. The ranges that it checks are its *guard
//! ranges*. If the transaction fails, the writer revokes the ownership, which requests that the
//! owner delete the leasing key, and retries.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::TryStreamExt;
use proto::etcdserverpb::compare::TargetUnion;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use proto::mvccpb::KeyValue;
use proto::mvccpb::event::EventType;
use proto::{Reason, etcdserverpb as pb};
use services::{Caller, Services, Status};
use tokio::time::{Instant, timeout};

use super::owned::OwnedKeys;
use super::requests::{BATCH_MAX, REVOKE, delete, equals, only_if, operation, watch_after};
use crate::keys::KeyRange;
use crate::namespace::KeyPrefix;
use crate::upstream::stream_ended;

/// How long a write waits for owners to release its keys. This exceeds the 60 seconds for which the
/// session of a crashed etcd proxy lasts.
const OWNER_WAIT_MAX: Duration = Duration::from_secs(90);

/// How long a write waits before it revokes again. An owner that runs etcd's implementation misses
/// a revocation if it reacquires the key in the meantime.
const REVOKE_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Executes writes on the upstream cluster once their keys have no owners.
pub(super) struct GuardedWrites {
    pub(super) upstream: Services,
    pub(super) prefix: KeyPrefix,
    pub(super) owned: Arc<OwnedKeys>,
}

impl GuardedWrites {
    /// Executes `request`, which must change only keys in `written`. All calls use the caller's
    /// credentials, so a write that the cluster rejects does not disturb any owner.
    pub(super) async fn apply(
        &self,
        caller: &Caller,
        request: Request,
        written: &[KeyRange],
    ) -> Result<(Option<pb::ResponseHeader>, Option<Response>), Status> {
        let mut guard_ranges =
            written.iter().map(|range| self.leasing_keys(range)).collect::<Result<Vec<_>, _>>()?;
        let deadline = Instant::now() + OWNER_WAIT_MAX;
        let mut waiting_guard = None;
        while Instant::now() < deadline {
            let response =
                match self.upstream.kv.txn(caller, guarded_txn(&request, &guard_ranges)).await {
                    // Each guard range counts towards the transaction's operation limit. A single
                    // range that covers all leasing keys may still fit.
                    Err(status)
                        if guard_ranges.len() > 1
                            && Reason::of(status.message()) == Reason::TooManyOperations =>
                    {
                        guard_ranges = vec![self.prefix.0.clone()];
                        continue;
                    }
                    response => response?,
                };
            if response.succeeded {
                self.owned.advance_header(response.header);
                let first = response.responses.into_iter().next();
                return Ok((response.header, first.and_then(|first| first.response)));
            }
            // Keep this proxy from acquiring more keys until the write is done.
            waiting_guard.get_or_insert_with(|| Arc::clone(&self.owned.waiting_writes));
            self.revoke(caller, response).await?;
        }
        Err(Status::unavailable("the owner of a leasing key has not given it up"))
    }

    /// Returns the range of leasing keys that must not exist when `written` is written.
    fn leasing_keys(&self, written: &KeyRange) -> Result<KeyRange, Status> {
        let mut range = written.clone();
        self.prefix.add_to_range(&mut range.key, &mut range.end)?;
        if !written.overlaps(&self.prefix.0) {
            Ok(range)
        } else if written.end.is_empty() {
            Err(Status::invalid_argument("keys with the leasing prefix cannot be written"))
        } else {
            // `written` covers leasing keys, so the write could delete them before their owners
            // notice. Require that no leasing key exists at all.
            Ok(self.prefix.0.clone())
        }
    }

    /// Revokes up to [`BATCH_MAX`] of the leasing keys that a failed attempt returned, and waits
    /// briefly for the last one to be deleted.
    async fn revoke(&self, caller: &Caller, attempt: pb::TxnResponse) -> Result<(), Status> {
        let mut leasing_keys = BTreeMap::new();
        for operation in attempt.responses {
            if let Some(Response::ResponseRange(range)) = operation.response {
                leasing_keys
                    .extend(range.kvs.into_iter().map(|record| (record.key.clone(), record)));
            }
        }
        let leasing_keys: Vec<KeyValue> = leasing_keys.into_values().take(BATCH_MAX).collect();
        let (Some(last), Some(header)) = (leasing_keys.last(), attempt.header) else {
            return Err(Status::internal("the cluster's answer has no leasing key"));
        };
        let success = leasing_keys.iter().map(revoke_operation).collect();
        self.upstream.kv.txn(caller, pb::TxnRequest { success, ..Default::default() }).await?;
        let deleted =
            self.wait_for_deletion(caller, KeyRange::new(&last.key, &[]), header.revision);
        timeout(REVOKE_RETRY_INTERVAL, deleted).await.unwrap_or(Ok(()))
    }

    /// Waits until `key` is deleted after `revision`, or that revision is compacted.
    async fn wait_for_deletion(
        &self,
        caller: &Caller,
        key: KeyRange,
        revision: i64,
    ) -> Result<(), Status> {
        let mut responses = watch_after(&self.upstream, caller, key, revision).await?;
        while let Some(response) = responses.try_next().await? {
            let mut kinds = response.events.iter().map(|event| event.r#type);
            if response.canceled || kinds.any(|kind| kind == i32::from(EventType::Delete)) {
                return Ok(());
            }
        }
        Err(stream_ended())
    }
}

/// Builds a transaction that executes `request` if no key exists in `guard_ranges`, and otherwise
/// reads some of the keys that do.
fn guarded_txn(request: &Request, guard_ranges: &[KeyRange]) -> pb::TxnRequest {
    let has_no_keys = |range: &KeyRange| equals(range.clone(), TargetUnion::CreateRevision(0));
    let read = |range: &KeyRange| {
        operation(Request::RequestRange(pb::RangeRequest {
            key: range.key.clone(),
            range_end: range.end.clone(),
            limit: BATCH_MAX as i64,
            ..Default::default()
        }))
    };
    pb::TxnRequest {
        compare: guard_ranges.iter().map(has_no_keys).collect(),
        success: vec![operation(request.clone())],
        failure: guard_ranges.iter().map(read).collect(),
    }
}

/// Builds an operation that asks the owner of a leasing key to delete it. A leasing key without a
/// lease, such as a mirrored copy, has no owner and is deleted directly.
fn revoke_operation(leasing_key: &KeyValue) -> pb::RequestOp {
    let key = leasing_key.key.clone();
    let request = if leasing_key.lease == 0 {
        delete(key)
    } else {
        let put = pb::PutRequest { key, value: REVOKE, ignore_lease: true, ..Default::default() };
        Request::RequestPut(put)
    };
    only_if(&leasing_key.key, TargetUnion::CreateRevision(leasing_key.create_revision), request)
}
