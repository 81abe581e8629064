//! Configuration of a member's background maintenance: corruption checks, repairs, and the
//! autopilot's automatic membership changes.

use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use state::CommonVersion;
use units::NodeId;

/// The configuration of [`Upkeep`](crate::Upkeep).
#[derive(Clone, Debug)]
pub struct Config {
    /// This member's ID.
    pub node: NodeId,
    /// A random seed, from which repair and check IDs are derived.
    pub seed: u64,
    /// The name that the member publishes.
    pub name: String,
    /// The client URLs that the member publishes.
    pub client_urls: Vec<String>,
    /// The etcd version that the member implements, and the highest command level that it supports.
    pub supported: CommonVersion,
    /// The timeout of a client request or a peer RPC.
    pub request_timeout: Duration,
    /// The Raft election timeout.
    pub election_timeout: Duration,
    /// The periodic checks that the member runs while it is the leader.
    pub checks: Checks,
    /// Whether the member repairs itself when the CORRUPT alarm is raised for it.
    pub auto_repair: bool,
    /// Whether a second storage engine can be created. A repair downloads a copy of the data into
    /// it, so without one, the member rejects requests to repair it.
    pub supports_second_engine: bool,
    /// Whether the member's transport speaks etcd's peer protocol. If not, its cluster cannot admit
    /// etcd members.
    pub speaks_etcd: bool,
}

/// The information that a member reports about itself to its peers: its release, and its role
/// settings.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Introduction {
    /// The member's etcdd release.
    pub release: String,
    /// Whether the member is a read replica: a learner that must not be promoted automatically.
    pub is_replica: bool,
    /// The member's settings for the reconciler (see [`SteeringConfig`]); `None` disables the
    /// reconciler.
    pub steering: Option<SteeringConfig>,
}

/// Settings for the reconciler, the loop in which the leader "steers" the cluster: it replaces dead
/// members, and transfers leadership to a preferred voter.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct SteeringConfig {
    /// How long a member must be unresponsive before it is replaced; `None` if the autopilot is
    /// off.
    pub replace_after: Option<Duration>,
    /// The member's leader priority. Leadership moves to the healthy voter with the highest value.
    pub priority: i64,
    /// Whether a backup target is configured for the member at startup. If that changes later, the
    /// backup scheduler reports the new value.
    pub saves_backups: bool,
}

/// The intervals of the leader's periodic checks. `None` disables a check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Checks {
    /// How often to check that all members have the same keyspace.
    pub keyspace: Option<Duration>,
    /// How often to check that all members had the same keyspace at their recent compactions.
    pub compactions: Option<Duration>,
    /// How often to check whether all members run a downgrade's target version.
    pub downgrade: Option<Duration>,
    /// How often to look for learners that have caught up, and promote them.
    pub learners: Option<Duration>,
}
