//! The settings of a member's upkeep.

use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use state::Common;
use units::NodeId;

/// The settings of a member's upkeep.
#[derive(Clone, Debug)]
pub struct Config {
    /// This member.
    pub node: NodeId,
    /// An unpredictable number. The ids of repairs and checks follow from it.
    pub seed: u64,
    /// The name that the member publishes.
    pub name: String,
    /// The client URLs that the member publishes.
    pub client_urls: Vec<String>,
    /// The version of etcd that the member implements, and the highest level that it knows.
    pub supported: Common,
    /// How long a request or a question may take.
    pub request_timeout: Duration,
    /// How long an election takes.
    pub election_timeout: Duration,
    /// What the member checks regularly while it leads.
    pub checks: Checks,
    /// Whether the member repairs itself when the alarm CORRUPT names it.
    pub auto_repair: bool,
    /// Whether the owner can store a copy. Otherwise the member refuses its repair.
    pub supports_second_engine: bool,
    /// Whether the member's transport speaks etcd's protocol. Otherwise its cluster stays closed.
    pub speaks_etcd: bool,
}

/// What a member tells its peers about its program.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Introduction {
    /// Its release of etcdd.
    pub release: String,
    /// Whether it serves as a learner, so that it must not be promoted automatically.
    pub is_replica: bool,
    /// How it steers the cluster while it leads; `None` if it does not.
    pub steering: Option<SteeringConfig>,
}

/// How a leader chooses the voters and its successor.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct SteeringConfig {
    /// For how long a member must be silent before it is replaced; `None` without the autopilot.
    pub replace_after: Option<Duration>,
    /// The healthy voter with the highest value leads.
    pub priority: i64,
    /// Whether the member starts with a target for backups. Its schedule reports later changes.
    pub saves_backups: bool,
}

/// The pauses between the leader's checks of the cluster. `None` disables a check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Checks {
    /// Whether all members have the same keyspace.
    pub keyspace: Option<Duration>,
    /// Whether all members had the same keyspace at their last compactions.
    pub compactions: Option<Duration>,
    /// Whether all members have the version that a downgrade asks for.
    pub downgrade: Option<Duration>,
    /// Whether a learner has caught up. It is promoted then.
    pub learners: Option<Duration>,
}
