//! The settings for the keyspace, and for the log, the engine and the consensus behind it.

use std::path::PathBuf;
use std::time::Duration;

use datadir::JournalLocation;

use crate::compaction::{AutoCompaction, CompactionSteps};
use crate::gates::FeatureGates;
use crate::value::saturating_usize;
use crate::{BadConfig, RawSettings};

/// The default storage quota.
const QUOTA_BYTES_DEFAULT: u64 = 2 << 30;

/// The default interval of watch progress notifications.
const WATCH_PROGRESS_DEFAULT: Duration = Duration::from_secs(600);

/// The minimum interval of watch progress notifications. As in etcd, shorter settings are raised to
/// it.
pub(crate) const WATCH_PROGRESS_MIN: Duration = Duration::from_millis(100);

/// The settings of the keyspace: its quota, its history, its watches and its leases.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct KeyspaceConfig {
    /// `--quota-backend-bytes`; `None` for no limit.
    pub quota_bytes: Option<u64>,
    /// `--auto-compaction-mode` and `--auto-compaction-retention`.
    pub auto_compaction: AutoCompaction,
    /// `--max-txn-ops`
    pub txn_ops_max: usize,
    /// `--watch-progress-notify-interval`
    pub watch_progress_interval: Duration,
    /// The `LeaseCheckpoint` and `LeaseCheckpointPersist` feature gates.
    pub lease_checkpoints: LeaseCheckpoints,
    /// The `FastLeaseKeepAlive` feature gate: whether the leader renews a lease without waiting
    /// until it has applied every committed entry.
    pub fast_lease_keep_alive: bool,
    /// The `PriorityRequest` feature gate: whether clients can revoke leases while other writes are
    /// rejected because too many committed entries are unapplied.
    pub priority_request: bool,
}

/// Where and how a member stores its log and its engine.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct StorageConfig {
    /// `--data-dir`
    pub data_dir: PathBuf,
    /// `--wal-dir`, if it is not inside the data directory.
    pub wal_dir: Option<PathBuf>,
    /// The `--journal*` settings, or `None` if the member does not store its log in PostgreSQL.
    pub journal: Option<JournalConfig>,
    /// `--unsafe-no-fsync`
    pub unsafe_no_fsync: bool,
    /// `--backend-batch-interval`: how often a single-member cluster syncs its storage engine.
    pub backend_batch_interval: Option<Duration>,
    /// `--bootstrap-defrag-threshold-megabytes`, in bytes: the engine is defragmented at startup if
    /// that frees at least this much disk space. 0 means never.
    pub bootstrap_defrag_bytes: u64,
    /// `--compaction-batch-limit` and `--compaction-sleep-interval`.
    pub compaction_steps: CompactionSteps,
    /// `--upkeep-slowdown`: the factor by which background work may slow down requests.
    pub upkeep_slowdown: u32,
}

/// The timing of elections, and how much log is retained.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct RaftConfig {
    /// `--heartbeat-interval`
    pub heartbeat: Duration,
    /// `--election-timeout`
    pub election_timeout: Duration,
    /// `--initial-election-tick-advance`
    pub initial_election_tick_advance: bool,
    /// `--pre-vote`
    pub pre_vote: bool,
    /// `--snapshot-count`
    pub snapshot_count: u64,
    /// `--snapshot-catchup-entries`
    pub snapshot_catchup_entries: u64,
    /// Whether `--snapshot-catchup-entries` is set explicitly, even to its default.
    pub sets_catchup_entries: bool,
    /// `--max-snapshots`. It has no effect, and only appears in the startup log line.
    pub snapshots_max: u64,
    /// `--max-wals`. It has no effect, and only appears in the startup log line.
    pub wals_max: u64,
}

/// The names of the chosen components.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ComponentsConfig {
    /// `--raft-log`: the name of the Raft log implementation, or `None` for the default.
    pub raft_log: Option<String>,
    /// `--backend`: the name of the storage engine, or `None` for the default.
    pub backend: Option<String>,
    /// `--peer-transport`: the name of the peer transport, or `None` for the default.
    pub peer_transport: Option<String>,
    /// `--consensus`: the name of the consensus implementation, or `None` for the default.
    pub consensus: Option<String>,
}

/// Whether the remaining TTL of long leases is checkpointed periodically. Without checkpoints, a
/// new leader resets these leases to their full TTL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseCheckpoints {
    /// No checkpoints are taken. This is etcd's default.
    Never,
    /// Every member keeps the checkpoints in memory, and persists them once all members run version
    /// 3.6 or later.
    Noted,
    /// Checkpoints are always persisted.
    Stored,
}

/// The settings for the journal (`--consensus=journal`).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct JournalConfig {
    /// `--journal`, `--journal-cluster` and `--journal-password-file`.
    pub location: JournalLocation,
    /// `--journal-checkpoint-bytes`: the minimum total size of the journal's entries before a
    /// checkpoint is stored.
    pub checkpoint_bytes_min: u64,
}

impl KeyspaceConfig {
    pub(crate) fn from_settings(settings: &RawSettings) -> Result<Self, BadConfig> {
        Ok(Self {
            quota_bytes: quota(settings.int("quota-backend-bytes")),
            auto_compaction: AutoCompaction::from_settings(settings)?,
            txn_ops_max: saturating_usize(settings.uint("max-txn-ops")),
            watch_progress_interval: watch_progress(
                settings.value("watch-progress-notify-interval").positive_duration(),
            ),
            lease_checkpoints: lease_checkpoints(settings.gates())?,
            fast_lease_keep_alive: settings.gates().is_on("FastLeaseKeepAlive"),
            priority_request: settings.gates().is_on("PriorityRequest"),
        })
    }
}

impl StorageConfig {
    pub(crate) fn from_settings(settings: &RawSettings) -> Self {
        Self {
            data_dir: data_dir(settings.text("data-dir"), settings.text("name")),
            wal_dir: Some(settings.text("wal-dir")).filter(|dir| !dir.is_empty()).map(Into::into),
            journal: journal(settings),
            unsafe_no_fsync: settings.bool("unsafe-no-fsync"),
            backend_batch_interval: settings.value("backend-batch-interval").positive_duration(),
            bootstrap_defrag_bytes: settings
                .uint("bootstrap-defrag-threshold-megabytes")
                .saturating_mul(1 << 20),
            compaction_steps: CompactionSteps::from_settings(settings),
            upkeep_slowdown: u32::try_from(settings.uint("upkeep-slowdown")).unwrap_or(u32::MAX),
        }
    }

    /// Returns the location of the member's data.
    pub fn location(&self) -> datadir::DataLocation<'_> {
        datadir::DataLocation {
            root: &self.data_dir,
            wal_dir: self.wal_dir.as_deref(),
            skips_syncs: self.unsafe_no_fsync,
        }
    }
}

impl RaftConfig {
    pub(crate) fn from_settings(settings: &RawSettings) -> Self {
        Self {
            heartbeat: Duration::from_millis(settings.uint("heartbeat-interval")),
            election_timeout: Duration::from_millis(settings.uint("election-timeout")),
            initial_election_tick_advance: settings.bool("initial-election-tick-advance"),
            pre_vote: settings.bool("pre-vote"),
            snapshot_count: settings.uint("snapshot-count"),
            snapshot_catchup_entries: settings.uint("snapshot-catchup-entries"),
            sets_catchup_entries: settings.is_set_explicitly("snapshot-catchup-entries"),
            snapshots_max: settings.uint("max-snapshots"),
            wals_max: settings.uint("max-wals"),
        }
    }
}

impl ComponentsConfig {
    pub(crate) fn from_settings(settings: &RawSettings) -> Self {
        let component = |flag| Some(settings.text(flag).to_owned()).filter(|name| !name.is_empty());
        Self {
            raft_log: component("raft-log"),
            backend: component("backend"),
            peer_transport: component("peer-transport"),
            consensus: component("consensus"),
        }
    }
}

/// Converts `--quota-backend-bytes` to a limit. A negative number means no limit, and 0 means the
/// default.
pub(crate) fn quota(bytes: i64) -> Option<u64> {
    if bytes == 0 { Some(QUOTA_BYTES_DEFAULT) } else { u64::try_from(bytes).ok() }
}

fn watch_progress(interval: Option<Duration>) -> Duration {
    interval.map_or(WATCH_PROGRESS_DEFAULT, |interval| interval.max(WATCH_PROGRESS_MIN))
}

fn lease_checkpoints(gates: &FeatureGates) -> Result<LeaseCheckpoints, BadConfig> {
    match (gates.is_on("LeaseCheckpoint"), gates.is_on("LeaseCheckpointPersist")) {
        (false, false) => Ok(LeaseCheckpoints::Never),
        (true, false) => Ok(LeaseCheckpoints::Noted),
        (true, true) => Ok(LeaseCheckpoints::Stored),
        (false, true) => Err(BadConfig::LeaseCheckpointPersist),
    }
}

/// Returns `dir`, or `<name>.etcd` if it is empty.
fn data_dir(dir: &str, name: &str) -> PathBuf {
    if dir.is_empty() { format!("{name}.etcd").into() } else { dir.into() }
}

fn journal(settings: &RawSettings) -> Option<JournalConfig> {
    let flags = ["journal", "journal-cluster", "journal-password-file"];
    let texts = flags.map(|flag| settings.text(flag));
    let [url, cluster, password_file] = texts;
    texts.iter().any(|text| !text.is_empty()).then(|| JournalConfig {
        location: JournalLocation::new(url, cluster, password_file),
        checkpoint_bytes_min: settings.uint("journal-checkpoint-bytes"),
    })
}
