//! Applies the lease commands: grant, revoke and checkpoint. A checkpoint stores a lease's
//! remaining TTL, so that the TTL does not start over after a leader change.

use alloc::vec::Vec;

use backend::{Fault, Step, View};
use bytes::Bytes;
use lease::{LeaseRecord, Lessor};
use mvcc::{Overlay, change_memory};
use prost::Message;
use proto::etcdserverpb::{
    DeleteRangeRequest, LeaseCheckpoint, LeaseCheckpointRequest, LeaseGrantRequest,
    LeaseGrantResponse, LeaseRevokeRequest, LeaseRevokeResponse,
};
use proto::leasepb;
use units::LeaseId;

use crate::Command;
use crate::apply::context::ApplyContext;
use crate::apply::keys::current_revision;
use crate::level::{ETCDD_ONLY_ID, Level, Version};
use crate::refusal::{Refusal, header};
use crate::tables::{LEASES, damaged, for_each_attached_key, for_each_record, lease_key};

/// The first cluster version in which all members persist lease checkpoints.
const CHECKPOINTS_PERSISTED_SINCE: Version = Version { major: 3, minor: 6, patch: 0 };

/// The maximum encoded size of a lease record: three integers with their protobuf tags.
const RECORD_BYTES_MAX: usize = 33;

/// Loads the stored leases into the lessor.
pub(crate) fn restore(lessor: &mut Lessor, view: &dyn View) -> Result<(), Fault> {
    for_each_lease(view, &mut |record| lessor.restore(record))
}

fn for_each_lease(view: &dyn View, visit: &mut dyn FnMut(LeaseRecord)) -> Result<(), Fault> {
    for_each_record(view, LEASES, &mut |_, value| {
        let lease =
            leasepb::Lease::decode(value).map_err(|_| damaged(LEASES, "a lease is malformed"))?;
        let id = LeaseId(lease.id);
        let ttl_s = lease.ttl;
        let remaining_s = lease.remaining_ttl;
        visit(LeaseRecord { id, ttl_s, remaining_s });
        Ok(())
    })
}

fn store_lease(tables: &mut Overlay, record: LeaseRecord) {
    let LeaseRecord { id, ttl_s, remaining_s } = record;
    let lease = leasepb::Lease { id: id.0, ttl: ttl_s, remaining_ttl: remaining_s };
    tables.put(LEASES, lease_key(id), lease.encode_to_vec());
}

impl ApplyContext<'_> {
    pub(crate) fn grant(
        &mut self,
        request: &LeaseGrantRequest,
    ) -> Result<LeaseGrantResponse, Refusal> {
        let id = LeaseId(request.id);
        // etcd refuses lease ID 0 with this error.
        if id == LeaseId::NONE {
            return Err(Refusal::LeaseNotFound);
        }
        let record = self.lessor.grant(self.now, id, request.ttl)?;
        store_lease(self.batch.tables_mut(), record);
        self.stats.granted_ttls_s.push(record.ttl_s);
        Ok(LeaseGrantResponse {
            header: header(current_revision(&self.batch)),
            id: id.0,
            ttl: record.ttl_s,
            ..LeaseGrantResponse::default()
        })
    }

    /// Revokes a lease, and deletes its keys in key order, all in one revision.
    pub(crate) fn revoke(
        &mut self,
        request: &LeaseRevokeRequest,
    ) -> Result<Result<LeaseRevokeResponse, Refusal>, Fault> {
        let id = LeaseId(request.id);
        if let Err(refusal) = self.lessor.revoke(id) {
            return Ok(Err(refusal.into()));
        }
        // The lease record is deleted last, so that the revoke can be resumed after a crash.
        let continuation = || Command { lease_revoke: Some(*request), ..Command::default() };
        let mut resume_at = Some(Bytes::new());
        while let Some(start_key) = resume_at.take() {
            let mut keys = Vec::new();
            let mut bytes = 0;
            for_each_attached_key(self.batch.tables(), id, &start_key, &mut |key| {
                let key = Bytes::copy_from_slice(key);
                if bytes >= self.batch_bytes_max {
                    resume_at = Some(key);
                    return Step::Stop;
                }
                bytes += change_memory(key.len(), 0);
                keys.push(key);
                Step::Next
            })?;
            for key in keys {
                let request = DeleteRangeRequest { key, ..DeleteRangeRequest::default() };
                self.delete_range(&request, &continuation)?;
            }
        }
        self.batch.tables_mut().delete(LEASES, lease_key(id));
        self.stats.revoked_leases += 1;
        Ok(Ok(LeaseRevokeResponse { header: header(current_revision(&self.batch)) }))
    }

    /// Stores or removes lease checkpoints. `command_id` is the command's `ID` field.
    pub(crate) fn checkpoint(&mut self, command_id: u64, request: &LeaseCheckpointRequest) {
        // This command is valid only in a cluster without etcd members, but the cluster was
        // made mixed after it was proposed. So ignore it. To its proposer, this looks like a
        // lost proposal.
        if command_id == ETCDD_ONLY_ID && self.level < Level::MIGRATION {
            return;
        }
        let is_persisted =
            self.cluster_version.is_some_and(|version| version >= CHECKPOINTS_PERSISTED_SINCE)
                || self.config.store_checkpoints;
        for LeaseCheckpoint { id, remaining_ttl } in &request.checkpoints {
            // The lessor keeps the remaining TTL even if it is not persisted, because this member
            // may be the next leader.
            let record = self.lessor.checkpoint(self.now, LeaseId(*id), *remaining_ttl);
            if let Some(record) = record.filter(|_| is_persisted) {
                store_lease(self.batch.tables_mut(), record);
            }
        }
    }

    /// Removes all lease checkpoints before etcd may join the cluster, because etcd renews a lease
    /// without removing its checkpoint. Call this before making any other change for `command`,
    /// because `command` runs again if a crash interrupts the removal.
    pub(crate) fn remove_checkpoints(&mut self, command: &Command) -> Result<(), Fault> {
        self.lessor.remove_checkpoints(self.now);
        // Read the checkpoints from the table, which is identical on all members. The lessors may
        // differ, because they can hold checkpoints that are not persisted.
        let mut cleared = Vec::new();
        for_each_lease(self.batch.tables(), &mut |record| {
            if record.remaining_s != 0 {
                cleared.push(LeaseRecord { remaining_s: 0, ..record });
            }
        })?;
        let per_chunk = self.batch_bytes_max / change_memory(size_of::<i64>(), RECORD_BYTES_MAX);
        for (number, chunk) in cleared.chunks(per_chunk.max(1)).enumerate() {
            if number > 0 {
                self.write_chunk(command)?;
            }
            for record in chunk {
                store_lease(self.batch.tables_mut(), *record);
            }
        }
        Ok(())
    }
}
