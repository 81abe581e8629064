//! The commands that change leases.

use alloc::vec::Vec;

use backend::{Fault, Step, View};
use bytes::Bytes;
use lease::{Lessor, Record};
use mvcc::{Overlay, change_memory};
use prost::Message;
use proto::etcdserverpb::{
    DeleteRangeRequest, LeaseCheckpoint, LeaseCheckpointRequest, LeaseGrantRequest,
    LeaseGrantResponse, LeaseRevokeRequest, LeaseRevokeResponse,
};
use proto::leasepb;
use units::LeaseId;

use crate::Command;
use crate::apply::keys::revision;
use crate::apply::work::Work;
use crate::level::{CLOSED_ONLY_ID, Level, Version};
use crate::refusal::{Refusal, header};
use crate::tables::{LEASES, damaged, each, each_lease_key, lease_key};

/// The first cluster version in which all members store checkpoints of leases.
const CHECKPOINTS_STORED: Version = Version { major: 3, minor: 6, patch: 0 };

/// The most bytes of a stored lease: three numbers with their tags.
const RECORD_BYTES_MAX: usize = 33;

/// Passes the stored leases to the lessor.
pub(crate) fn restore(lessor: &mut Lessor, view: &dyn View) -> Result<(), Fault> {
    each_record(view, &mut |record| lessor.restore(record))
}

fn each_record(view: &dyn View, visit: &mut dyn FnMut(Record)) -> Result<(), Fault> {
    each(view, LEASES, &mut |_, value| {
        let lease =
            leasepb::Lease::decode(value).map_err(|_| damaged(LEASES, "a lease is malformed"))?;
        let (id, ttl_s, remaining_s) = (LeaseId(lease.id), lease.ttl, lease.remaining_ttl);
        visit(Record { id, ttl_s, remaining_s });
        Ok(())
    })
}

fn store(tables: &mut Overlay, record: Record) {
    let Record { id, ttl_s, remaining_s } = record;
    let lease = leasepb::Lease { id: id.0, ttl: ttl_s, remaining_ttl: remaining_s };
    tables.put(LEASES, lease_key(id), lease.encode_to_vec());
}

impl Work<'_> {
    pub(crate) fn grant(
        &mut self,
        request: &LeaseGrantRequest,
    ) -> Result<LeaseGrantResponse, Refusal> {
        let id = LeaseId(request.id);
        // etcd refuses the id 0 with this error.
        if id == LeaseId::NONE {
            return Err(Refusal::LeaseNotFound);
        }
        let record = self.lessor.grant(self.now, id, request.ttl)?;
        store(self.group.tables_mut(), record);
        self.tally.granted_s.push(record.ttl_s);
        Ok(LeaseGrantResponse {
            header: header(revision(&self.group)),
            id: id.0,
            ttl: record.ttl_s,
            ..LeaseGrantResponse::default()
        })
    }

    /// Revokes a lease. Its keys are deleted in the order of keys and in one revision.
    pub(crate) fn revoke(
        &mut self,
        request: &LeaseRevokeRequest,
    ) -> Result<Result<LeaseRevokeResponse, Refusal>, Fault> {
        let id = LeaseId(request.id);
        if let Err(refusal) = self.lessor.revoke(id) {
            return Ok(Err(refusal.into()));
        }
        // The lease's record is deleted last, so that the command can continue after a crash.
        let rest = || Command { lease_revoke: Some(*request), ..Command::default() };
        let mut next = Some(Bytes::new());
        while let Some(first) = next.take() {
            let (mut keys, mut bytes) = (Vec::new(), 0);
            each_lease_key(self.group.tables(), id, &first, &mut |key| {
                let key = Bytes::copy_from_slice(key);
                if bytes >= self.batch_bytes_max {
                    next = Some(key);
                    return Step::Stop;
                }
                bytes += change_memory(key.len(), 0);
                keys.push(key);
                Step::Next
            })?;
            for key in keys {
                let request = DeleteRangeRequest { key, ..DeleteRangeRequest::default() };
                self.delete_range(&request, &rest)?;
            }
        }
        self.group.tables_mut().delete(LEASES, lease_key(id));
        self.tally.revoked += 1;
        Ok(Ok(LeaseRevokeResponse { header: header(revision(&self.group)) }))
    }

    /// Stores or removes checkpoints. `command_id` is the field `ID` of the command.
    pub(crate) fn checkpoint(&mut self, command_id: u64, request: &LeaseCheckpointRequest) {
        // For its proposer, this command is lost.
        if command_id == CLOSED_ONLY_ID && self.level < Level::MIGRATION {
            return;
        }
        let stored = self.cluster_version.is_some_and(|version| version >= CHECKPOINTS_STORED)
            || self.config.store_checkpoints;
        for LeaseCheckpoint { id, remaining_ttl } in &request.checkpoints {
            // The lessor keeps the time even if it is not stored, because this member may lead
            // next.
            let record = self.lessor.checkpoint(self.now, LeaseId(*id), *remaining_ttl);
            if let Some(record) = record.filter(|_| stored) {
                store(self.group.tables_mut(), record);
            }
        }
    }

    /// Removes all checkpoints, because etcd renews a lease without removing its checkpoint. Call
    /// this before the other changes of `command`, which runs again after a crash.
    pub(crate) fn remove_checkpoints(&mut self, command: &Command) -> Result<(), Fault> {
        self.lessor.remove_checkpoints(self.now);
        // The table decides what is written, because it is equal on all members. Their lessors can
        // have checkpoints that are not stored.
        let mut cleared = Vec::new();
        each_record(self.group.tables(), &mut |record| {
            if record.remaining_s != 0 {
                cleared.push(Record { remaining_s: 0, ..record });
            }
        })?;
        let per_piece = self.batch_bytes_max / change_memory(size_of::<i64>(), RECORD_BYTES_MAX);
        for (number, piece) in cleared.chunks(per_piece.max(1)).enumerate() {
            if number > 0 {
                self.write_piece(command)?;
            }
            for record in piece {
                store(self.group.tables_mut(), *record);
            }
        }
        Ok(())
    }
}
