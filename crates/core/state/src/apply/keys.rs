//! Writing keys, and updating the keys that are attached to leases.

use alloc::sync::Arc;
use alloc::vec::Vec;

use backend::{Fault, View};
use bytes::Bytes;
use lease::Lessor;
use mvcc::{Group, Interval, Overlay, Reader, Record};
use proto::etcdserverpb::{DeleteRangeRequest, PutRequest};
use proto::spliced::{DeleteRangeResponse, PutResponse};
use units::{LeaseId, Revision, planted};

use crate::Command;
use crate::apply::context::ApplyContext;
use crate::queries::range::count_to_i64;
use crate::records::limits::QuotaUsage;
use crate::refusal::{Refusal, header};
use crate::tables::{LEASE_KEYS, attachment_key, lease_exists};

/// Checks whether a put is allowed. A put that passes cannot fail, except by a fault.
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

/// Like [`check_put`], for a caller without the lessor.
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

/// Checks the length of the key again, because other members may propose a put without checking it.
fn check_key(request: &PutRequest) -> Result<(), Refusal> {
    if request.key.is_empty() { Err(Refusal::KeyLength) } else { Ok(()) }
}

fn check_lease(lessor: &Lessor, request: &PutRequest) -> Result<(), Refusal> {
    let lease = LeaseId(request.lease);
    let exists = lease == LeaseId::NONE || lessor.record(lease).is_some();
    if exists { Ok(()) } else { Err(Refusal::LeaseNotFound) }
}

/// Checks that the key exists, if the put keeps its value or its lease.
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
    /// Executes a put that has passed [`check_put`]. An earlier operation of the same transaction
    /// may have deleted the key whose value or lease is to be kept. The put then uses an empty
    /// value and no lease. etcd panics in this case.
    pub(crate) fn put(&mut self, request: &PutRequest) -> Result<PutResponse, Fault> {
        let (mut value, mut lease) = (request.value.clone(), LeaseId(request.lease));
        let reader = self.group.reader();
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
        let previous = self.group.put(&request.key, &value, lease)?;
        let before = previous.as_ref().map_or(LeaseId::NONE, |previous| previous.lease);
        attach(self.group.tables_mut(), &request.key, before, lease);
        if before == lease && lease != LeaseId::NONE {
            self.reattach(&request.key, lease)?;
        }
        let prev_kv = match previous.filter(|_| request.prev_kv) {
            Some(previous) => self.collector.prev_kv(&self.group.reader(), &previous)?,
            None => None,
        };
        Ok(PutResponse { header: header(current_revision(&self.group)), prev_kv })
    }

    /// Executes a deletion, and detaches the keys from their leases. `continuation` returns a command that
    /// begins with this deletion, and makes all later changes. After a crash, the deletion finds
    /// only the keys that it has not deleted yet.
    pub(crate) fn delete_range(
        &mut self,
        request: &DeleteRangeRequest,
        continuation: &dyn Fn() -> Command,
    ) -> Result<DeleteRangeResponse, Fault> {
        let (mut deleted, mut prev_kvs) = (0, Vec::new());
        let mut remaining = Some(Interval::new(request.key.clone(), request.range_end.clone()));
        while let Some(keys) = remaining {
            self.write_chunk_if_full(continuation)?;
            let removed;
            (removed, remaining) = self.group.delete_some(&keys, self.chunk_bytes_max())?;
            deleted += removed.len() as u64;
            for previous in &removed {
                attach(self.group.tables_mut(), &previous.key, previous.lease, LeaseId::NONE);
                if self.limits.covers(&previous.key) {
                    let before = QuotaUsage::of(
                        &previous.key,
                        &self.group.reader().record(previous)?.value(),
                    );
                    self.update_usage(&previous.key, before, QuotaUsage::default());
                }
                if request.prev_kv {
                    prev_kvs.extend(self.collector.prev_kv(&self.group.reader(), previous)?);
                }
            }
        }
        let header = header(current_revision(&self.group));
        Ok(DeleteRangeResponse { header, deleted: count_to_i64(deleted), prev_kvs })
    }

    /// Counts the change of a key for the quotas of its prefixes.
    fn update_usage(&mut self, key: &[u8], before: QuotaUsage, after: QuotaUsage) {
        if before != after {
            Arc::make_mut(&mut self.limits).update_usage(
                key,
                before,
                after,
                self.group.tables_mut(),
            );
        }
    }
}

/// Moves a key from one lease to another. All changes of attached keys go through this function.
pub(crate) fn attach(tables: &mut Overlay, key: &[u8], from: LeaseId, to: LeaseId) {
    if from == to {
        return;
    }
    if from != LeaseId::NONE && !planted!(LeaseKeyStays) {
        tables.delete_folded(LEASE_KEYS, &attachment_key(from, key));
    }
    if to != LeaseId::NONE {
        tables.put_folded(LEASE_KEYS, attachment_key(to, key).into(), Bytes::new());
    }
}

/// The revision for the header of the current command's response.
pub(crate) fn current_revision(group: &Group) -> Revision {
    group.reader().newest()
}
