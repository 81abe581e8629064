//! The settings of a member: [`Config`], and [`JournalingConfig`] if its log is in a journal.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use backend::Fault;
use node::TrimPolicy;
use pipeline::Inline;
use state::{Published, Version};
use upkeep::Checks;

use crate::disks::{OpenJournal, Scratch};

/// The default for [`JournalingConfig::checkpoint_bytes_min`]. A new member reads and applies this
/// many bytes of entries in about a second.
pub const CHECKPOINT_BYTES_MIN: u64 = 32 << 20;

/// Makes a forced start continue at a [safe revision](recovery::safe_revision), and compact all
/// earlier ones.
#[derive(Clone)]
pub struct RevisionRaise {
    /// Receives the last state that still has the history. An error stops the start.
    pub save_history: Arc<SaveHistory>,
}

type SaveHistory = dyn Fn(&Published) -> Result<(), Fault> + Send + Sync;

impl fmt::Debug for RevisionRaise {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RevisionRaise").finish_non_exhaustive()
    }
}

/// Settings of a member.
#[derive(Clone, Debug)]
pub struct Config {
    /// The member's name. The member publishes it in the cluster.
    pub name: String,
    /// URLs at which clients reach the member. The member publishes them in the cluster.
    pub client_urls: Vec<String>,
    /// The version of etcd that this member implements.
    pub version: Version,
    /// Consensus settings. The member sets `id` and `seed` itself.
    pub consensus: consensus::Config,
    /// State machine settings. The member sets `node` itself.
    pub state: state::Config,
    /// Watch settings. The member sets `seed` itself.
    pub watch: watch::Config,
    /// How much of the Raft log is retained.
    pub trim: TrimPolicy,
    /// The maximum bytes of log that a leader retains for lagging peers, in addition to
    /// [`trim`](Self::trim). The leader also retains no more than the size of the store.
    pub catch_up_bytes_max: u64,
    /// The request timeout (etcd: 5 s plus two election timeouts).
    pub request_timeout: Duration,
    /// The maximum size of a command, in bytes (etcd: 1.5 MiB).
    pub request_bytes_max: usize,
    /// How long an auth token is valid after its last use (etcd: 5 min).
    pub token_ttl: Duration,
    /// A warning is logged if a batch of entries takes longer than this to apply.
    pub slow_apply: Duration,
    /// The maximum number of key versions that one compaction step processes; `None` for the
    /// default.
    pub compaction_versions_max: Option<usize>,
    /// The pause between two compaction steps; `None` to let the scheduler decide.
    pub compaction_rest: Option<Duration>,
    /// The factor by which background work may increase request latency. A factor of 1 throttles
    /// background work the most, and 0 disables throttling.
    pub upkeep_slowdown: u32,
    /// Whether a starting member shortens its first election timeout once it is connected to a
    /// majority of the voters.
    pub hasten_first_election: bool,
    /// Whether this member ignores each peer that has already had a leader, until
    /// [`trust`](crate::MemberHandle::trust) is called for that peer. Set for a member that is
    /// bootstrapping a cluster.
    pub distrusts_peers: bool,
    /// Whether the member rejects membership changes that could cost the cluster its quorum.
    pub strict_changes: bool,
    /// The maximum number of members that the consensus implementation supports; `None` if there is
    /// no limit.
    pub members_max: Option<usize>,
    /// The interval between syncs of the storage engine. After a crash, the member reapplies all
    /// entries since the last sync.
    ///
    /// Two cases deviate from the interval. In a cluster with several voters, a member that applies
    /// few writes skips most syncs. And a member with a Raft log syncs within five seconds after
    /// any entry that is not a key or lease write, even if the interval is longer.
    pub sync_every: Duration,
    /// The directory that buffers received snapshots until they are installed. Leftover snapshots
    /// are removed when the member starts.
    pub spool: PathBuf,
    /// The largest snapshot that is accepted from a peer, in bytes.
    pub snapshot_bytes_max: u64,
    /// The maximum number of long reads, such as ranges, that run concurrently.
    pub reads_max: usize,
    /// Which work the consensus thread may run inline, instead of waking the idle thread that
    /// normally runs it.
    pub inline: Inline,
    /// Whether lease revocations are still accepted when the apply backlog is so large that other
    /// proposals are rejected (etcd: the `PriorityRequest` feature gate).
    pub urgent_revocations: bool,
    /// Whether a leader renews a lease only after it has applied every committed entry (as etcd
    /// does when the `FastLeaseKeepAlive` feature gate is off).
    pub renewals_wait: bool,
    /// Whether the member removes all other members when it starts, without a quorum.
    pub force_new_cluster: bool,
    /// If set, [such a start](Self::force_new_cluster) also raises the revision.
    pub revision_raise: Option<RevisionRaise>,
    /// The intervals of the periodic checks, such as corruption checks, that the member runs while
    /// it is the leader.
    pub checks: Checks,
    /// The temporary engine for repairs. A repair replaces this member's damaged data with a copy
    /// from a peer, which it first verifies in this engine. `None` if this member cannot be
    /// repaired. Converting a snapshot from etcd also uses an engine of this kind, to sort the
    /// records.
    pub scratch: Option<Scratch>,
    /// Whether the member repairs itself when a CORRUPT alarm is raised for it.
    pub auto_repair: bool,
}

/// The settings of a member whose consensus uses a journal.
#[derive(Clone)]
#[non_exhaustive]
pub struct JournalingConfig {
    /// Opens a connection to the journal. Consensus uses one connection, and each transfer of a
    /// checkpoint opens its own.
    pub open: OpenJournal,
    /// The URLs at which peers reach the member. The member adds them to the member list.
    pub peer_urls: Vec<String>,
    /// The leader stores a checkpoint when the journal's entries exceed both this size and half the
    /// size of the state.
    pub checkpoint_bytes_min: u64,
}

impl JournalingConfig {
    /// Returns the default settings for this journal and these peer URLs.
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
