//! The deadlines of leases, which only the leader keeps.

use alloc::vec::Vec;

use bytes::Bytes;
use lease::{Effect, Renewal};
use proto::etcdserverpb::{
    LeaseCheckpoint, LeaseCheckpointRequest, LeaseRevokeRequest, RequestHeader,
};
use units::{LeaseId, Time};

use super::applying::Machine;
use crate::Command;
use crate::level::{CLOSED_ONLY_ID, Level};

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
        if self.all_remove_checkpoints() {
            self.lessor.checkpoint_inherited(now);
        }
    }

    /// Call this instead of [`promote`](Self::promote) if this machine replaces another one of the
    /// same member. It becomes the leader if the other one is.
    pub fn continue_term_of(&mut self, now: Time, former: &Self) {
        if former.is_primary() {
            self.promote(now);
            self.lessor.continue_term_of(&former.lessor);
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
    pub fn paused(&mut self, from: Time, to: Time) {
        self.lessor.paused(from, to);
    }

    /// Renews a lease. If the result is [`NeedsCheckpoint`](Renewal::NeedsCheckpoint),
    /// [`handle_timeout`](Self::handle_timeout) returns the removal of the checkpoint. Renew again
    /// once that command is applied.
    pub fn keep_alive(&mut self, now: Time, id: LeaseId) -> Renewal {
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
    pub fn time_to_live(&self, now: Time, id: LeaseId) -> Option<lease::Remaining> {
        self.lessor.remaining(now, id)
    }

    /// The ids of all leases. On the leader they are sorted by deadline.
    #[must_use]
    pub fn leases(&self) -> Vec<LeaseId> {
        self.lessor.ids()
    }

    /// The commands that this member must propose now for leases: revocations of those that have
    /// expired, checkpoints, and their removals.
    pub(crate) fn due_for_leases(&mut self, now: Time) -> Vec<Command> {
        if !self.all_remove_checkpoints() {
            self.lessor.forget_inherited();
        }
        self.lessor.handle_timeout(now);
        let mut commands = Vec::new();
        while let Some(effect) = self.lessor.poll() {
            match effect {
                Effect::Checkpoint(left) => {
                    let stores = left.iter().any(|(_, remaining_s)| *remaining_s > 0);
                    let is_closed_only = stores && self.all_remove_checkpoints();
                    let id = if is_closed_only { CLOSED_ONLY_ID } else { 0 };
                    commands.push(Command { id, ..checkpoints(&left) });
                }
                Effect::Expire(ids) => commands.extend(ids.into_iter().map(revocation)),
            }
        }
        commands
    }

    /// Whether every possible leader removes a checkpoint before it renews the lease. etcd does
    /// that only with a feature gate, and it can be a member below this level.
    fn all_remove_checkpoints(&self) -> bool {
        self.published().level >= Level::MIGRATION
    }
}

fn checkpoints(left: &[(LeaseId, i64)]) -> Command {
    let one = |(id, remaining_ttl): &(LeaseId, i64)| LeaseCheckpoint {
        id: id.0,
        remaining_ttl: *remaining_ttl,
    };
    let checkpoints = left.iter().map(one).collect();
    let lease_checkpoint = Some(LeaseCheckpointRequest { checkpoints });
    Command { lease_checkpoint, ..Command::default() }
}

/// The revocation of an expired lease. It is made for the administrator, because its keys may
/// belong to any user.
fn revocation(id: LeaseId) -> Command {
    let header = Some(RequestHeader { username: auth::ROOT.into(), ..RequestHeader::default() });
    let lease_revoke = Some(LeaseRevokeRequest { id: id.0 });
    Command { header, lease_revoke, ..Command::default() }
}
