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
use crate::apply::work::Work;
use crate::queries::range::wire;
use crate::records::limits::Used;
use crate::refusal::{Refusal, header};
use crate::tables::{LEASE_KEYS, lease_exists, lease_key_key};

/// Checks whether a put is allowed. A put that passes cannot fail, except by a fault.
pub(crate) fn check_put(
    reader: &Reader<'_>,
    lessor: &Lessor,
    request: &PutRequest,
) -> Result<Result<(), Refusal>, Fault> {
    if let Err(refusal) = check_key(request).and_then(|()| check_lease(lessor, request)) {
        return Ok(Err(refusal));
    }
    check_kept(reader, request)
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
    check_kept(reader, request)
}

/// Checks the length of the key again, because other members may propose a put without checking it.
fn check_key(request: &PutRequest) -> Result<(), Refusal> {
    if request.key.is_empty() { Err(Refusal::KeyLength) } else { Ok(()) }
}

fn check_lease(lessor: &Lessor, request: &PutRequest) -> Result<(), Refusal> {
    let lease = LeaseId(request.lease);
    let known = lease == LeaseId::NONE || lessor.record(lease).is_some();
    if known { Ok(()) } else { Err(Refusal::LeaseNotFound) }
}

/// Checks that the key exists, if the put keeps its value or its lease.
fn check_kept(reader: &Reader<'_>, request: &PutRequest) -> Result<Result<(), Refusal>, Fault> {
    let keeps = request.ignore_value || request.ignore_lease;
    if keeps && reader.meta(&request.key)?.is_none() {
        return Ok(Err(Refusal::KeyNotFound));
    }
    Ok(Ok(()))
}

impl Work<'_> {
    /// Executes a put that has passed [`check_put`]. An earlier operation of the same transaction
    /// may have deleted the key whose value or lease is to be kept. The put then uses an empty
    /// value and no lease. etcd panics in this case.
    pub(crate) fn put(&mut self, request: &PutRequest) -> Result<PutResponse, Fault> {
        let (mut value, mut lease) = (request.value.clone(), LeaseId(request.lease));
        let reader = self.group.reader();
        if request.ignore_lease {
            lease = reader.meta(&request.key)?.map_or(LeaseId::NONE, |kept| kept.lease);
        }
        if request.ignore_value {
            let kept = reader.get(&request.key, reader.newest())?;
            value = kept.as_ref().map(Record::value).unwrap_or_default();
        }
        if self.limits.covers(&request.key) {
            let before = Used::stored(&reader, &request.key)?;
            self.count_change(&request.key, before, Used::of(&request.key, &value));
        }
        let former = self.group.put(&request.key, &value, lease)?;
        let before = former.as_ref().map_or(LeaseId::NONE, |former| former.lease);
        attach(self.group.tables_mut(), &request.key, before, lease);
        if before == lease && lease != LeaseId::NONE {
            self.attach_again(&request.key, lease)?;
        }
        let prev_kv = match former.filter(|_| request.prev_kv) {
            Some(former) => self.answering.previous(&self.group.reader(), &former)?,
            None => None,
        };
        Ok(PutResponse { header: header(revision(&self.group)), prev_kv })
    }

    /// Executes a deletion, and detaches the keys from their leases. `rest` returns a command that
    /// begins with this deletion, and makes all later changes. After a crash, the deletion finds
    /// only the keys that it has not deleted yet.
    pub(crate) fn delete_range(
        &mut self,
        request: &DeleteRangeRequest,
        rest: &dyn Fn() -> Command,
    ) -> Result<DeleteRangeResponse, Fault> {
        let (mut deleted, mut prev_kvs) = (0, Vec::new());
        let mut left = Some(Interval::new(request.key.clone(), request.range_end.clone()));
        while let Some(keys) = left {
            self.make_room(rest)?;
            let gone;
            (gone, left) = self.group.delete_some(&keys, self.piece_bytes_max())?;
            deleted += gone.len() as u64;
            for former in &gone {
                attach(self.group.tables_mut(), &former.key, former.lease, LeaseId::NONE);
                if self.limits.covers(&former.key) {
                    let before =
                        Used::of(&former.key, &self.group.reader().record(former)?.value());
                    self.count_change(&former.key, before, Used::default());
                }
                if request.prev_kv {
                    prev_kvs.extend(self.answering.previous(&self.group.reader(), former)?);
                }
            }
        }
        let header = header(revision(&self.group));
        Ok(DeleteRangeResponse { header, deleted: wire(deleted), prev_kvs })
    }

    /// Counts the change of a key for the quotas of its prefixes.
    fn count_change(&mut self, key: &[u8], before: Used, after: Used) {
        if before != after {
            Arc::make_mut(&mut self.limits).count(key, before, after, self.group.tables_mut());
        }
    }
}

/// Moves a key from one lease to another. All changes of attached keys go through this function.
pub(crate) fn attach(tables: &mut Overlay, key: &[u8], from: LeaseId, to: LeaseId) {
    if from == to {
        return;
    }
    if from != LeaseId::NONE && !planted!(LeaseKeyStays) {
        tables.delete_folded(LEASE_KEYS, &lease_key_key(from, key));
    }
    if to != LeaseId::NONE {
        tables.put_folded(LEASE_KEYS, lease_key_key(to, key).into(), Bytes::new());
    }
}

/// The revision for the header of the current command's response.
pub(crate) fn revision(group: &Group) -> Revision {
    group.reader().newest()
}
