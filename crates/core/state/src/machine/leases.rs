//! The deadlines of leases, which only the leader keeps.

use alloc::vec::Vec;

use bytes::Bytes;
use lease::{Effect, RenewalOutcome};
use proto::etcdserverpb::{
    LeaseCheckpoint, LeaseCheckpointRequest, LeaseRevokeRequest, RequestHeader,
};
use units::{LeaseId, Time};

use super::applying::Machine;
use crate::Command;
use crate::level::{ETCDD_ONLY_ID, Level};

/// The remaining time of a lease, and its keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimeToLive {
    /// The remaining time in whole seconds; 0 or less if the deadline has passed.
    pub remaining_s: i64,
    /// The granted TTL in seconds.
    pub ttl_s: i64,
    /// The keys that are attached to the lease, if the request asked for them.
    pub keys: Vec<Bytes>,
}

impl Machine {
    /// Call this when this member has become the leader and has applied the first entry of its
    /// term.
    pub fn promote(&mut self, now: Time) {
        self.lessor.promote(now);
        if self.can_rely_on_checkpoint_removal() {
            self.lessor.checkpoint_inherited(now);
        }
    }

    /// Call this instead of [`promote`](Self::promote) if this machine replaces another one of the
    /// same member. It becomes the leader if the other one is.
    pub fn continue_term_of(&mut self, now: Time, previous: &Self) {
        if previous.is_primary() {
            self.promote(now);
            self.lessor.continue_term_of(&previous.lessor);
        }
    }

    /// Call this when this member stops being the leader.
    pub fn demote(&mut self) {
        self.lessor.demote();
    }

    /// Whether this member is the leader, so that its deadlines count.
    #[must_use]
    pub fn is_primary(&self) -> bool {
        self.lessor.is_primary()
    }

    /// Reports that this member could not renew leases between these times.
    pub fn record_pause(&mut self, from: Time, to: Time) {
        self.lessor.record_pause(from, to);
    }

    /// Renews a lease. If the result is [`NeedsCheckpoint`](RenewalOutcome::NeedsCheckpoint),
    /// [`handle_timeout`](Self::handle_timeout) returns the removal of the checkpoint. Renew again
    /// once that command is applied.
    pub fn keep_alive(&mut self, now: Time, id: LeaseId) -> RenewalOutcome {
        self.lessor.renew(now, id)
    }

    /// The command that removes the stored remaining time of a lease.
    #[must_use]
    pub fn clear_checkpoint(id: LeaseId) -> Command {
        checkpoints(&[(id, 0)])
    }

    /// The remaining time of a lease; `None` if there is no such lease.
    /// [`read::lease_keys`](crate::read::lease_keys) returns its keys.
    #[must_use]
    pub fn time_to_live(&self, now: Time, id: LeaseId) -> Option<lease::RemainingTtl> {
        self.lessor.remaining(now, id)
    }

    /// The ids of all leases. On the leader they are sorted by deadline.
    #[must_use]
    pub fn leases(&self) -> Vec<LeaseId> {
        self.lessor.ids()
    }

    /// The commands that this member must propose now for leases: revocations of those that have
    /// expired, checkpoints, and their removals.
    pub(crate) fn due_lease_commands(&mut self, now: Time) -> Vec<Command> {
        if !self.can_rely_on_checkpoint_removal() {
            self.lessor.stop_inherited_checkpoints();
        }
        self.lessor.handle_timeout(now);
        let mut commands = Vec::new();
        while let Some(effect) = self.lessor.poll() {
            match effect {
                Effect::Checkpoint(remaining) => {
                    let stores_ttl = remaining.iter().any(|(_, remaining_s)| *remaining_s > 0);
                    let is_etcdd_only = stores_ttl && self.can_rely_on_checkpoint_removal();
                    let id = if is_etcdd_only { ETCDD_ONLY_ID } else { 0 };
                    commands.push(Command { id, ..checkpoints(&remaining) });
                }
                Effect::Expire(ids) => commands.extend(ids.into_iter().map(revoke_command)),
            }
        }
        commands
    }

    /// Whether every possible leader removes a checkpoint before it renews the lease. etcd does
    /// that only with a feature gate, and it can be a member below this level.
    fn can_rely_on_checkpoint_removal(&self) -> bool {
        self.published().level >= Level::MIGRATION
    }
}

fn checkpoints(remaining: &[(LeaseId, i64)]) -> Command {
    let to_proto = |(id, remaining_ttl): &(LeaseId, i64)| LeaseCheckpoint {
        id: id.0,
        remaining_ttl: *remaining_ttl,
    };
    let checkpoints = remaining.iter().map(to_proto).collect();
    let lease_checkpoint = Some(LeaseCheckpointRequest { checkpoints });
    Command { lease_checkpoint, ..Command::default() }
}

/// The revocation of an expired lease. It is made for the administrator, because its keys may
/// belong to any user.
fn revoke_command(id: LeaseId) -> Command {
    let header = Some(RequestHeader { username: auth::ROOT.into(), ..RequestHeader::default() });
    let lease_revoke = Some(LeaseRevokeRequest { id: id.0 });
    Command { header, lease_revoke, ..Command::default() }
}
