//! Applies puts and range deletes, and maintains the index of the keys attached to each lease.

use alloc::sync::Arc;
use alloc::vec::Vec;

use backend::{Fault, View};
use bytes::Bytes;
use lease::Lessor;
use mvcc::{Group, Interval, Overlay, Reader, Record};
use proto::etcdserverpb::{DeleteRangeRequest, PutRequest};
use proto::spliced::{DeleteRangeResponse, PutResponse};
use units::{LeaseId, Revision, injected_bug};

use crate::Command;
use crate::apply::context::ApplyContext;
use crate::queries::range::count_to_i64;
use crate::records::limits::QuotaUsage;
use crate::refusal::{Refusal, header};
use crate::tables::{LEASE_KEYS, attachment_key, lease_exists};

/// Checks whether a put is allowed. A put that passes can only fail with a storage fault.
pub(crate) fn check_put(
    reader: &Reader<'_>,
    lessor: &Lessor,
    request: &PutRequest,
) -> Result<Result<(), Refusal>, Fault> {
    if let Err(refusal) = check_key(request).and_then(|()| check_lease(lessor, request)) {
        return Ok(Err(refusal));
    }
    check_key_exists(reader, request)
}

/// Like [`check_put`], but looks the lease up in `view`, for callers that have no lessor.
pub(crate) fn check_put_in_view(
    reader: &Reader<'_>,
    view: &dyn View,
    request: &PutRequest,
) -> Result<Result<(), Refusal>, Fault> {
    if let Err(refusal) = check_key(request) {
        return Ok(Err(refusal));
    }
    let lease = LeaseId(request.lease);
    if lease != LeaseId::NONE && !lease_exists(view, lease)? {
        return Ok(Err(Refusal::LeaseNotFound));
    }
    check_key_exists(reader, request)
}

/// Rejects an empty key. The API checks this too, but another member may propose a put without
/// checking it.
fn check_key(request: &PutRequest) -> Result<(), Refusal> {
    if request.key.is_empty() { Err(Refusal::KeyLength) } else { Ok(()) }
}

fn check_lease(lessor: &Lessor, request: &PutRequest) -> Result<(), Refusal> {
    let lease = LeaseId(request.lease);
    let exists = lease == LeaseId::NONE || lessor.record(lease).is_some();
    if exists { Ok(()) } else { Err(Refusal::LeaseNotFound) }
}

/// Checks that the key exists if the put sets `ignore_value` or `ignore_lease`.
fn check_key_exists(
    reader: &Reader<'_>,
    request: &PutRequest,
) -> Result<Result<(), Refusal>, Fault> {
    let needs_existing = request.ignore_value || request.ignore_lease;
    if needs_existing && reader.meta(&request.key)?.is_none() {
        return Ok(Err(Refusal::KeyNotFound));
    }
    Ok(Ok(()))
}

impl ApplyContext<'_> {
    /// Executes a put that has passed [`check_put`]. With `ignore_value` or `ignore_lease`, an
    /// earlier operation of the same transaction may have deleted the key. The put then uses an
    /// empty value and no lease, whereas etcd panics.
    pub(crate) fn put(&mut self, request: &PutRequest) -> Result<PutResponse, Fault> {
        let mut value = request.value.clone();
        let mut lease = LeaseId(request.lease);
        let reader = self.batch.reader();
        if request.ignore_lease {
            lease = reader.meta(&request.key)?.map_or(LeaseId::NONE, |existing| existing.lease);
        }
        if request.ignore_value {
            let existing = reader.get(&request.key, reader.newest())?;
            value = existing.as_ref().map(Record::value).unwrap_or_default();
        }
        if self.limits.covers(&request.key) {
            let before = QuotaUsage::stored(&reader, &request.key)?;
            self.update_usage(&request.key, before, QuotaUsage::of(&request.key, &value));
        }
        let previous = self.batch.put(&request.key, &value, lease)?;
        let before = previous.as_ref().map_or(LeaseId::NONE, |previous| previous.lease);
        move_attachment(self.batch.tables_mut(), &request.key, before, lease);
        if before == lease && lease != LeaseId::NONE {
            self.reattach(&request.key, lease)?;
        }
        let prev_kv = match previous.filter(|_| request.prev_kv) {
            Some(previous) => self.collector.prev_kv(&self.batch.reader(), &previous)?,
            None => None,
        };
        Ok(PutResponse { header: header(current_revision(&self.batch)), prev_kv })
    }

    /// Deletes a range of keys, and detaches them from their leases. A large range is written in
    /// chunks. `continuation` builds the command that resumes the work after a crash: this delete,
    /// followed by all later changes. Running the delete again is safe, because it finds only the
    /// keys that remain.
    pub(crate) fn delete_range(
        &mut self,
        request: &DeleteRangeRequest,
        continuation: &dyn Fn() -> Command,
    ) -> Result<DeleteRangeResponse, Fault> {
        let mut deleted = 0;
        let mut prev_kvs = Vec::new();
        let mut remaining = Some(Interval::new(request.key.clone(), request.range_end.clone()));
        while let Some(keys) = remaining {
            self.write_chunk_if_full(continuation)?;
            let removed;
            (removed, remaining) = self.batch.delete_some(&keys, self.chunk_bytes_max())?;
            deleted += removed.len() as u64;
            for previous in &removed {
                move_attachment(
                    self.batch.tables_mut(),
                    &previous.key,
                    previous.lease,
                    LeaseId::NONE,
                );
                if self.limits.covers(&previous.key) {
                    let previous_usage = QuotaUsage::of(
                        &previous.key,
                        &self.batch.reader().record(previous)?.value(),
                    );
                    self.update_usage(&previous.key, previous_usage, QuotaUsage::default());
                }
                if request.prev_kv {
                    prev_kvs.extend(self.collector.prev_kv(&self.batch.reader(), previous)?);
                }
            }
        }
        let header = header(current_revision(&self.batch));
        Ok(DeleteRangeResponse { header, deleted: count_to_i64(deleted), prev_kvs })
    }

    /// Updates the usage of the prefix quotas that cover `key`.
    fn update_usage(&mut self, key: &[u8], before: QuotaUsage, after: QuotaUsage) {
        if before != after {
            Arc::make_mut(&mut self.limits).update_usage(
                key,
                before,
                after,
                self.batch.tables_mut(),
            );
        }
    }
}

/// Moves a key from one lease to another in the index of attached keys. Either lease can be
/// [`LeaseId::NONE`]. Every put and delete updates the index through this function. The `_folded`
/// methods support keys that are longer than the engine's limit.
pub(crate) fn move_attachment(tables: &mut Overlay, key: &[u8], from: LeaseId, to: LeaseId) {
    if from == to {
        return;
    }
    if from != LeaseId::NONE && !injected_bug!(LeaseKeyStays) {
        tables.delete_folded(LEASE_KEYS, &attachment_key(from, key));
    }
    if to != LeaseId::NONE {
        tables.put_folded(LEASE_KEYS, attachment_key(to, key).into(), Bytes::new());
    }
}

/// Returns the revision for the response header of the current command.
pub(crate) fn current_revision(group: &Group) -> Revision {
    group.reader().newest()
}
