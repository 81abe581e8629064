//! The state machine's lease methods: keep-alives, expiry and checkpoints. Only the leader tracks
//! lease deadlines. A checkpoint stores a lease's remaining TTL through the Raft log, so that the
//! TTL does not start over after a leader change.

use alloc::vec::Vec;

use bytes::Bytes;
use lease::{Effect, RenewalOutcome};
use proto::etcdserverpb::{
    LeaseCheckpoint, LeaseCheckpointRequest, LeaseRevokeRequest, RequestHeader,
};
use units::{LeaseId, Time};

use super::applying::ReplicatedState;
use crate::Command;
use crate::level::{ETCDD_ONLY_ID, Level};

/// The remaining TTL of a lease, and its keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimeToLive {
    /// The remaining time in whole seconds; 0 or less if the deadline has passed.
    pub remaining_s: i64,
    /// The granted TTL in seconds.
    pub ttl_s: i64,
    /// The keys that are attached to the lease, if the request asked for them.
    pub keys: Vec<Bytes>,
}

impl ReplicatedState {
    /// Starts tracking lease deadlines. Call this when this member has become the leader, and has
    /// applied the first entry of its term.
    pub fn promote(&mut self, now: Time) {
        self.lessor.promote(now);
        if self.can_rely_on_checkpoint_removal() {
            self.lessor.checkpoint_inherited(now);
        }
    }

    /// Takes over the leader's lease tracking from `previous`, the state machine that this one
    /// replaces on the same member. Call this instead of [`promote`](Self::promote). Has no effect
    /// unless the member is the leader.
    pub fn continue_term_of(&mut self, now: Time, previous: &Self) {
        if previous.is_primary() {
            self.promote(now);
            self.lessor.continue_term_of(&previous.lessor);
        }
    }

    /// Stops tracking lease deadlines. Call this when this member loses leadership.
    pub fn demote(&mut self) {
        self.lessor.demote();
    }

    /// Returns whether this member is the leader, whose lease deadlines are authoritative.
    #[must_use]
    pub fn is_primary(&self) -> bool {
        self.lessor.is_primary()
    }

    /// Records that this member could not renew leases between `from` and `to`. Leases that expired
    /// in that period get a grace period.
    pub fn record_pause(&mut self, from: Time, to: Time) {
        self.lessor.record_pause(from, to);
    }

    /// Renews a lease. If the result is [`NeedsCheckpoint`](RenewalOutcome::NeedsCheckpoint),
    /// [`handle_timeout`](Self::handle_timeout) returns a command that removes the lease's
    /// checkpoint. Renew again once that command is applied.
    pub fn keep_alive(&mut self, now: Time, id: LeaseId) -> RenewalOutcome {
        self.lessor.renew(now, id)
    }

    /// Builds the command that removes a lease's checkpoint.
    #[must_use]
    pub fn clear_checkpoint(id: LeaseId) -> Command {
        checkpoint_command(&[(id, 0)])
    }

    /// Returns the remaining TTL of a lease, or `None` if there is no such lease. Use
    /// [`read::lease_keys`](crate::read::lease_keys) for its keys.
    #[must_use]
    pub fn time_to_live(&self, now: Time, id: LeaseId) -> Option<lease::RemainingTtl> {
        self.lessor.remaining(now, id)
    }

    /// Returns all lease IDs. On the leader, they are sorted by deadline.
    #[must_use]
    pub fn leases(&self) -> Vec<LeaseId> {
        self.lessor.ids()
    }

    /// Returns the lease commands that this member must propose at `now`: revocations of expired
    /// leases, checkpoints, and checkpoint removals.
    pub(crate) fn due_lease_commands(&mut self, now: Time) -> Vec<Command> {
        if !self.can_rely_on_checkpoint_removal() {
            self.lessor.stop_inherited_checkpoints();
        }
        self.lessor.handle_timeout(now);
        let mut commands = Vec::new();
        while let Some(effect) = self.lessor.poll() {
            match effect {
                Effect::Checkpoint(remaining) => {
                    // Mark the command, so that it is ignored if etcd is allowed to join the
                    // cluster before it is applied.
                    let stores_ttl = remaining.iter().any(|(_, remaining_s)| *remaining_s > 0);
                    let is_etcdd_only = stores_ttl && self.can_rely_on_checkpoint_removal();
                    let id = if is_etcdd_only { ETCDD_ONLY_ID } else { 0 };
                    commands.push(Command { id, ..checkpoint_command(&remaining) });
                }
                Effect::Expire(ids) => commands.extend(ids.into_iter().map(revoke_command)),
            }
        }
        commands
    }

    /// Returns whether every possible leader removes a lease's checkpoint before renewing the
    /// lease. etcd does that only with a feature gate. So this requires the command level
    /// [`Level::MIGRATION`], from which etcd cannot be a member.
    fn can_rely_on_checkpoint_removal(&self) -> bool {
        self.published().level >= Level::MIGRATION
    }
}

fn checkpoint_command(remaining: &[(LeaseId, i64)]) -> Command {
    let to_proto = |(id, remaining_ttl): &(LeaseId, i64)| LeaseCheckpoint {
        id: id.0,
        remaining_ttl: *remaining_ttl,
    };
    let encoded = remaining.iter().map(to_proto).collect();
    let lease_checkpoint = Some(LeaseCheckpointRequest { checkpoints: encoded });
    Command { lease_checkpoint, ..Command::default() }
}

/// Builds the command that revokes an expired lease. It runs as `root`, because the lease's keys
/// may belong to any user.
fn revoke_command(id: LeaseId) -> Command {
    let header = Some(RequestHeader { username: auth::ROOT.into(), ..RequestHeader::default() });
    let lease_revoke = Some(LeaseRevokeRequest { id: id.0 });
    Command { header, lease_revoke, ..Command::default() }
}
