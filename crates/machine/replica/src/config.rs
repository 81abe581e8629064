//! The configuration of a member that runs a custom state machine.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use consensus::{Limits, ReadPolicy};
use node::TrimPolicy;
use transport::Peer;
use units::NodeId;

use crate::error::StopReason;

/// The configuration of a [`Replica`](crate::Replica).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Config {
    /// All members, including this one. The IDs must be the same on every member and at every
    /// start. The URLs can change.
    pub members: Vec<Peer>,
    /// The spool directory, which stages snapshots received from peers. Its contents must survive a
    /// restart.
    pub spool: PathBuf,
    /// The leader's heartbeat interval; 100 ms by default.
    pub heartbeat: Duration,
    /// How long a follower waits for its leader before it starts an election; 1 s by default.
    pub election_timeout: Duration,
    /// How long a request may take; 7 s by default.
    pub request_timeout: Duration,
    /// The size limit of a command, including those that the state machine proposes; 1 MiB by
    /// default. The transport must accept frames that are 2 MiB larger.
    pub command_bytes_max: usize,
    /// The largest snapshot that is accepted from a peer; 16 GiB by default.
    pub snapshot_bytes_max: u64,
    /// How much of the log is retained for lagging members; 5000 entries by default.
    pub trim: TrimPolicy,
}

impl Config {
    /// Returns the default configuration for a member of this cluster.
    #[must_use]
    pub fn new(members: Vec<Peer>, spool: PathBuf) -> Self {
        Self {
            members,
            spool,
            heartbeat: Duration::from_millis(100),
            election_timeout: Duration::from_secs(1),
            request_timeout: Duration::from_secs(7),
            command_bytes_max: 1 << 20,
            snapshot_bytes_max: 16 << 30,
            trim: TrimPolicy {
                kept_entries_max: 5000,
                kept_bytes_max: 64 << 20,
                step_entries: 1000,
                step_bytes: 16 << 20,
            },
        }
    }

    /// Validates the configuration for the member `id`, and returns the sorted IDs of all members.
    pub(crate) fn validated_voters(&self, id: NodeId) -> Result<Vec<NodeId>, StopReason> {
        let voters: BTreeSet<NodeId> = self.members.iter().map(|member| member.id).collect();
        // The low 16 bits of a member ID are the prefix of its request IDs, so they must be unique.
        let prefixes: BTreeSet<u64> = voters.iter().map(|voter| voter.0 & 0xffff).collect();
        let problem = if prefixes.len() != self.members.len() || voters.contains(&NodeId(0)) {
            "the ids of the members must differ in their lowest 16 bits, and must not be 0".into()
        } else if !voters.contains(&id) {
            format!("the log belongs to {id}, but the list of members does not contain that id")
        } else if self.heartbeat.is_zero() || self.election_timeout / 2 < self.heartbeat {
            "the heartbeat must be above 0, and at most half of the election timeout".into()
        } else {
            return Ok(voters.into_iter().collect());
        };
        Err(StopReason::Config(problem))
    }

    /// Returns the consensus settings for the member `id`. `seed` randomizes election timeouts.
    pub(crate) fn consensus_config(&self, id: NodeId, seed: u64) -> consensus::Config {
        consensus::Config {
            id,
            heartbeat: self.heartbeat,
            election_timeout: self.election_timeout,
            pre_vote: true,
            check_quorum: true,
            reads: ReadPolicy::Quorum,
            limits: LIMITS,
            seed,
        }
    }
}

/// With these limits, a message or an apply batch takes a few milliseconds to process, and a leader
/// buffers at most a few tens of megabytes per peer.
const LIMITS: Limits = Limits {
    message_bytes_max: 1 << 20,
    inflight_messages_max: 512,
    inflight_bytes_max: 32 << 20,
    uncommitted_bytes_max: 64 << 20,
    cached_bytes_max: 16 << 20,
    apply_bytes_max: 1 << 20,
};
