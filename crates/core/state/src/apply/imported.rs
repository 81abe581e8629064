//! Handles two oddities that occur only in data imported from etcd: permissions with an empty key,
//! and keys that refer to a lease that does not exist.
//!
//! In etcd, such a permission grants nothing, and such a key is not attached to any lease. Older
//! etcdd releases treat both differently, and all members must agree. So etcd's rules take effect
//! only once the cluster has enabled them, by raising its command level to [`Level::IMPORTED`].
//! Below that level, a member does not propose a command whose result depends on them.
//!
//! etcd's rules also apply at [`Level::FIRST`], the level of a mixed cluster that etcd can join.
//! The first etcdd release uses that level too, but is not affected, because its data never
//! contains such records.

use alloc::vec::Vec;
use core::ops::Bound;

use backend::{Direction, Fault, Projection, Step, View};
use bytes::Bytes;
use mvcc::{Unfolded, change_memory};
use units::LeaseId;

use crate::Command;
use crate::apply::context::ApplyContext;
use crate::apply::keys::move_attachment;
use crate::codec::entry::required_level;
use crate::codec::operation::CommandOp;
use crate::level::Level;
use crate::permit::{self, LeaseWriterCache, PermissionRules};
use crate::published::Published;
use crate::refusal::Refusal;
use crate::tables::{
    LEASE_KEYS, attachment_key, attachment_lease_id, attachments_end, for_each_attached_key,
    lease_exists,
};

impl Level {
    /// The level from which a permission with an empty key grants nothing, and a key is not
    /// attached to a lease that does not exist.
    pub const IMPORTED: Self = Self(5);

    /// Returns whether the rules of [`IMPORTED`](Self::IMPORTED) apply at this level.
    pub(crate) fn has_imported_rules(self) -> bool {
        self >= Self::IMPORTED || self == Self::FIRST
    }
}

impl Published {
    /// Returns the lowest level at which `command` has the same result as in etcd. Call this before
    /// proposing the command, if the cluster is below [`Level::IMPORTED`]. In a mixed cluster, the
    /// result is always the first level.
    ///
    /// # Errors
    ///
    /// Fails if the storage engine does. The inner error means that the caller lacks permission.
    pub fn level_for(&self, command: &Command) -> Result<Result<Level, Refusal>, Fault> {
        if self.mixed_version.is_some() {
            return Ok(Ok(Level::FIRST));
        }
        let view = &**self.snapshot.view();
        let auth = &self.auth;
        let user = command.header.as_ref().map_or("", |header| &header.username);
        if auth.is_enabled()
            && auth.has_empty_key(user)
            && let Err(refusal) = permit::command(
                auth,
                PermissionRules::of(Level::IMPORTED, None),
                command,
                view,
                &mut LeaseWriterCache::default(),
            )?
        {
            return Ok(Err(refusal));
        }
        let mut needed_level = required_level(command);
        // Below `IMPORTED`, a new lease would adopt the keys that already refer to its ID. In etcd
        // it does not.
        if let CommandOp::Grant(grant) = CommandOp::of(command)
            && !lease_exists(view, LeaseId(grant.id))?
        {
            for_each_attached_key(view, LeaseId(grant.id), &[], &mut |_| {
                needed_level = needed_level.max(Level::IMPORTED);
                Step::Stop
            })?;
        }
        Ok(Ok(needed_level))
    }
}

impl ApplyContext<'_> {
    /// Detaches all keys from leases that do not exist. `command` is the one that raises the
    /// cluster to [`Level::IMPORTED`]. If a crash interrupts the work, that command runs again and
    /// finishes it.
    pub(crate) fn detach_orphaned_keys(&mut self, command: &Command) -> Result<(), Fault> {
        // The cached permission checks were made under the rules of a lower level.
        *self.lease_writers = LeaseWriterCache::default();
        let mut resume_at = Bytes::new();
        loop {
            let mut orphaned = Vec::new();
            let mut bytes = 0;
            let bounds = (Bound::Included(&resume_at[..]), Bound::Unbounded);
            // Long keys are stored in a shortened form. `Unfolded` restores the original keys.
            let view = Unfolded(self.batch.tables());
            view.scan(
                LEASE_KEYS,
                bounds,
                Direction::Ascending,
                Projection::Keys,
                &mut |key, _| {
                    let id = attachment_lease_id(key);
                    if self.lessor.record(id).is_some() {
                        return attachments_end(id).map_or(Step::Stop, Step::Seek);
                    }
                    orphaned.push(Bytes::copy_from_slice(key));
                    bytes += change_memory(key.len(), 0);
                    if bytes < self.batch_bytes_max { Step::Next } else { Step::Stop }
                },
            )?;
            orphaned.iter().for_each(|key| self.batch.tables_mut().delete_folded(LEASE_KEYS, key));
            match orphaned.pop() {
                Some(last) if bytes >= self.batch_bytes_max => resume_at = last,
                Some(_) | None => return Ok(()),
            }
            self.write_chunk(command)?;
        }
    }

    /// Handles a put that keeps the key's lease ID, by attaching the key if it is not attached yet.
    /// That happens if the key referred to the lease ID before that lease was granted.
    pub(crate) fn reattach(&mut self, key: &[u8], id: LeaseId) -> Result<(), Fault> {
        if self.level.has_imported_rules()
            && self.lessor.record(id).is_some()
            && Unfolded(self.batch.tables()).get(LEASE_KEYS, &attachment_key(id, key))?.is_none()
        {
            move_attachment(self.batch.tables_mut(), key, LeaseId::NONE, id);
            self.lease_writers.invalidate(id);
        }
        Ok(())
    }
}
