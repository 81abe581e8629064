//! The options and thresholds of `etcdctl doctor`.

use std::time::{Duration, SystemTime};

use go::{parse_period, parse_size};
use proto::autopilotpb::BackupProblem;
use recovery::Timeline;

use crate::QueryError;

/// Options for [`examine`](super::examine()).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct DoctorOptions {
    /// The time between the two samples that rates are computed from.
    pub interval: Duration,
    /// The limits at which a measurement becomes a finding.
    pub thresholds: Thresholds,
    /// The state of the cluster's backup target, or `None` to skip checking it.
    pub backups: Option<BackupTargetInfo>,
    /// The flags that connect `etcdctl` to this cluster. They are added to each suggested command.
    pub etcdctl_flags: Vec<String>,
}

impl Default for DoctorOptions {
    fn default() -> Self {
        Self {
            interval: Duration::from_secs(2),
            thresholds: Thresholds::default(),
            backups: None,
            etcdctl_flags: Vec::new(),
        }
    }
}

/// A summary of a backup target and its newest backup.
#[derive(Clone, Debug)]
pub struct BackupTargetInfo {
    pub(super) target: String,
    pub(super) newest: Result<SystemTime, QueryError>,
    pub(super) cluster_id: Option<String>,
    pub(super) timeline: Timeline,
    /// The revision of the newest backup.
    pub revision: i64,
    /// The flags that `etcdctl backup save` needs to reach the target and keep the same encryption.
    pub save_flags: Vec<String>,
    /// The problem with the tips of the target, if any.
    pub problem: Option<BackupProblem>,
}

impl BackupTargetInfo {
    /// Describes `target`. `newest` is the time of its newest backup, or the reason why it has
    /// none.
    pub fn new(target: String, newest: Result<SystemTime, QueryError>) -> Self {
        let (timeline, revision, save_flags) = Default::default();
        Self { target, newest, cluster_id: None, timeline, revision, save_flags, problem: None }
    }

    /// Sets the timeline of the newest backup.
    #[must_use]
    pub fn with_timeline(self, timeline: &Timeline) -> Self {
        Self { timeline: timeline.clone(), ..self }
    }

    /// Sets the cluster ID of the newest backup, in hexadecimal.
    #[must_use]
    pub fn with_cluster_id(self, id: &str) -> Self {
        Self { cluster_id: Some(id.to_owned()), ..self }
    }
}

/// The limits at which a measurement becomes a finding.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Thresholds {
    /// The age of the newest backup. The default allows a daily backup to be an hour late.
    pub backup_age: Duration,
    /// A certificate's remaining validity. The default of 30 days leaves time to replace it.
    pub certificate_life: Duration,
    /// The request rate, per second, at which a client that sends most of the load is reported. The
    /// default of 1,000 is noticeable on a small cluster.
    pub client_rate: u64,
    /// The clock difference between members. The default is one second, at which etcd also warns.
    pub clock_skew: Duration,
    /// The free disk space. The default of 1 GB is about twice what etcdd keeps free.
    pub disk_free_bytes: u64,
    /// The largest database size for which hashes are compared. To compute a hash, a member reads
    /// its whole database, and continues even after the request has timed out. The default is 1 GB,
    /// which takes seconds to hash.
    pub hash_bytes: u64,
    /// The number of revisions that may accumulate without automatic compaction. The default is
    /// 100,000. Kubernetes compacts by itself, long before the retained revisions both reach this
    /// number and make up half of all revisions.
    pub history_revisions: u64,
    /// How far ahead to warn that a quota or disk will be full. The default is four hours, as in
    /// etcd's own alerts.
    pub horizon: Duration,
    /// The apply lag: the number of committed entries that a member has still not applied one
    /// interval later. The default of 1,000 is a fifth of the lag at which etcd rejects requests.
    pub lag_entries: u64,
    /// The number of leader changes per hour. The default is 4, which a rolling restart of three
    /// members does not reach.
    pub leader_changes: u64,
    /// The age of a learner. The default of an hour is enough to copy a large database.
    pub learner_age: Duration,
    /// The size of a prefix. The default of 500 MB is a quarter of the default quota.
    pub prefix_bytes: u64,
    /// The percentage of the quota in use. The default of 80% leaves time to compact.
    pub quota_percent: u64,
    /// The round-trip time between members. The default is the member's heartbeat interval.
    pub round_trip_time: Option<Duration>,
    /// The lag of a standby. The default of 30 seconds outlasts an election and a brief outage.
    pub standby_lag: Duration,
    /// The fsync latency of the Raft log. The default is the member's heartbeat interval.
    pub sync_time: Option<Duration>,
}

impl Default for Thresholds {
    fn default() -> Self {
        Self {
            backup_age: Duration::from_hours(25),
            certificate_life: Duration::from_hours(30 * 24),
            client_rate: 1_000,
            clock_skew: Duration::from_secs(1),
            disk_free_bytes: 1_000_000_000,
            hash_bytes: 1_000_000_000,
            history_revisions: 100_000,
            horizon: Duration::from_hours(4),
            lag_entries: 1_000,
            leader_changes: 4,
            learner_age: Duration::from_hours(1),
            prefix_bytes: 500_000_000,
            quota_percent: 80,
            round_trip_time: None,
            standby_lag: Duration::from_secs(30),
            sync_time: None,
        }
    }
}

/// An error from [`Thresholds::set`].
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum ThresholdError {
    /// No threshold has this name.
    #[error("unknown threshold {0:?}")]
    Name(String),
    /// The value is not valid for the threshold.
    #[error("the threshold {name} must be {expected}, not {value:?}")]
    Value {
        /// The name of the threshold.
        name: String,
        /// The rejected value.
        value: String,
        /// The kind of value that the threshold takes.
        expected: &'static str,
    },
}

impl Thresholds {
    /// Sets a threshold by its name in `etcdctl doctor --threshold`, such as `learner-age`.
    ///
    /// # Errors
    ///
    /// Fails if the name is unknown, or if the value is not valid for that threshold.
    pub fn set(&mut self, name: &str, value: &str) -> Result<(), ThresholdError> {
        let invalid = |expected| ThresholdError::Value {
            name: name.to_owned(),
            value: value.to_owned(),
            expected,
        };
        let duration = || parse_period(value).map_err(|_| invalid("a duration such as 90m"));
        let number = || value.parse::<u64>().map_err(|_| invalid("a whole number"));
        let size = || parse_size(value).ok_or_else(|| invalid("a size such as 500MB"));
        match name {
            "backup-age" => self.backup_age = duration()?,
            "certificate-life" => self.certificate_life = duration()?,
            "client-rate" => self.client_rate = number()?,
            "clock-skew" => self.clock_skew = duration()?,
            "disk-free" => self.disk_free_bytes = size()?,
            "hash-size" => self.hash_bytes = size()?,
            "history-revisions" => self.history_revisions = number()?,
            "horizon" => self.horizon = duration()?,
            "lag-entries" => self.lag_entries = number()?,
            "leader-changes" => self.leader_changes = number()?,
            "learner-age" => self.learner_age = duration()?,
            "prefix-size" => self.prefix_bytes = size()?,
            "quota-percent" => self.quota_percent = number()?,
            "round-trip-time" => self.round_trip_time = Some(duration()?),
            "standby-lag" => self.standby_lag = duration()?,
            "sync-time" => self.sync_time = Some(duration()?),
            _ => return Err(ThresholdError::Name(name.to_owned())),
        }
        Ok(())
    }
}
