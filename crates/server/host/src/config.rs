//! The configuration of a member.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use budget::Memory;
use node::TrimPolicy;
use pipeline::Inline;
use state::Version;
use upkeep::Checks;

use crate::disks::{OpenJournal, Scratch};
use crate::removal_claims::RemovalClaims;

/// The default of [`JournalingConfig::checkpoint_bytes_min`]. A new member reads and applies this much in
/// about a second.
pub const CHECKPOINT_BYTES_MIN: u64 = 32 << 20;

/// Settings of a member.
#[derive(Clone, Debug)]
pub struct Config {
    /// The member's name. The member publishes it in the cluster.
    pub name: String,
    /// URLs at which clients reach the member. The member publishes them in the cluster.
    pub client_urls: Vec<String>,
    /// The version of etcd that this member implements.
    pub version: Version,
    /// Settings of consensus. The member sets `id` and `seed` itself.
    pub consensus: consensus::Config,
    /// Settings of the state machine. The member sets `node` itself.
    pub state: state::Config,
    /// Settings of watchers. The member sets `seed` itself.
    pub watch: watch::Config,
    /// How much of the log is kept.
    pub trim: TrimPolicy,
    /// How long a request may take (etcd: 5 s and two election timeouts).
    pub request_timeout: Duration,
    /// The largest command, in bytes (etcd: 1.5 MiB).
    pub request_bytes_max: usize,
    /// How long the token of a user is valid after its last use (etcd: 5 min).
    pub token_ttl: Duration,
    /// A group of entries that takes longer to apply is logged as a warning.
    pub slow_apply: Duration,
    /// The most versions in one step of a compaction; `None` for the default.
    pub compaction_versions_max: Option<usize>,
    /// The rest between two such steps; `None` if the scheduler decides it.
    pub compaction_rest: Option<Duration>,
    /// Whether a member that starts shortens its first election timeout once it is connected to a
    /// majority of the voters.
    pub hasten_first_election: bool,
    /// Whether the member refuses changes of members that could cost the cluster its quorum.
    pub strict_changes: bool,
    /// The largest number of members that the consensus part supports; `None` if it supports any
    /// number.
    pub members_max: Option<usize>,
    /// How often the engine is synced. After a crash, the member applies all later entries again.
    /// A member with few writes and several voters skips most of these syncs. With a log, only
    /// writes of keys and leases wait for more than five seconds.
    pub sync_every: Duration,
    /// The directory for received snapshots. They are removed when the member starts.
    pub spool: PathBuf,
    /// The largest snapshot that is accepted from a peer, in bytes.
    pub snapshot_bytes_max: u64,
    /// How many long reads may run at once.
    pub reads_max: usize,
    /// Which work the ordering thread does inline, if the thread that owns it is idle.
    pub inline: Inline,
    /// Whether clients can revoke leases while the state machine is further behind than other
    /// proposals allow (etcd: the feature gate `PriorityRequest`).
    pub urgent_revocations: bool,
    /// Whether a leader renews a lease only after it has applied every committed entry (etcd: when
    /// the feature gate `FastLeaseKeepAlive` is off).
    pub renewals_wait: bool,
    /// Whether the member removes all other members when it starts, without a quorum.
    pub force_new_cluster: bool,
    /// What the member checks regularly while it leads.
    pub checks: Checks,
    /// Where a repair verifies its copy; `None` if this member cannot be repaired. An engine of the
    /// same kind sorts the records of a snapshot from etcd.
    pub scratch: Option<Scratch>,
    /// Whether the member repairs itself when the alarm CORRUPT names it.
    pub auto_repair: bool,
}

/// How a member shares its memory and its time.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct MemberResources {
    /// The budget from which requests, answers and buffers draw. By default, it has no limit.
    pub memory: Memory,
    /// How many times slower requests may become while background work runs. 1 is the gentlest
    /// value. With 0, background work never waits.
    pub upkeep_slowdown: u32,
    /// Whether the member is a founder that waits for [`Handle::trust`](crate::Handle::trust).
    pub distrusts_peers: bool,
    /// The mark by which a start notices a stale log. Only a log that is synced can have one.
    pub high_water_mark: Option<home::HighWaterMark>,
    /// Receives the claims of peers that this member was removed, while it has a timeline. Without
    /// this, the member stops at the first claim.
    pub removal_claims: Option<Arc<RemovalClaims>>,
    /// The most log that a leader keeps for peers that lag, beyond [`Config::trim`]. The size of
    /// the store limits it, too.
    #[doc(hidden)]
    pub catch_up_bytes_max: u64,
    /// The disk space that the log takes at the start; 0 if that is unknown.
    #[doc(hidden)]
    pub log_bytes: u64,
}

impl Default for MemberResources {
    fn default() -> Self {
        Self {
            memory: Memory::unlimited(),
            upkeep_slowdown: scheduler::DEFAULT_SLOWDOWN,
            distrusts_peers: false,
            high_water_mark: None,
            removal_claims: None,
            catch_up_bytes_max: 0,
            log_bytes: 0,
        }
    }
}

/// The settings of a member whose consensus has a journal.
#[derive(Clone)]
#[non_exhaustive]
pub struct JournalingConfig {
    /// Makes a connection. Consensus has one, and each checkpoint has another.
    pub open: OpenJournal,
    /// The URLs at which peers reach the member. It registers them.
    pub peer_urls: Vec<String>,
    /// The leader stores a checkpoint when the journal's entries exceed this size and half of the
    /// state.
    pub checkpoint_bytes_min: u64,
}

impl JournalingConfig {
    /// The default settings for this journal and these URLs.
    #[must_use]
    pub fn new(open: OpenJournal, peer_urls: Vec<String>) -> Self {
        Self { open, peer_urls, checkpoint_bytes_min: CHECKPOINT_BYTES_MIN }
    }
}

impl fmt::Debug for JournalingConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Journaling")
            .field("peer_urls", &self.peer_urls)
            .field("checkpoint_bytes_min", &self.checkpoint_bytes_min)
            .finish_non_exhaustive()
    }
}
