//! Logs compactions with etcd's wording.

use std::time::{Duration, Instant};

use go::{format_duration, format_size};
use state::{Command, CommandOp, Outcome, Refusal, Retention};
use tracing::{info, warn};
use units::Revision;

use crate::error::Error;

/// Logs the end of a compaction. `hash_and_previous` is the hash of the compacted history and the
/// revision of the previous compaction. `file_bytes` is the size of the engine's files, and
/// `in_use_bytes` is the size of the live data in them.
pub(crate) fn log_finished(
    revision: Revision,
    (took, dropped_versions): (Duration, u64),
    hash_and_previous: Option<(u32, Revision)>,
    (file_bytes, in_use_bytes): (u64, u64),
) {
    info!(
        "compact-revision" = revision.0,
        "took" = format_duration(took),
        "number-of-keys-compacted" = dropped_versions,
        "hash" = hash_and_previous.map(|(hash, _)| hash),
        "current-db-size-bytes" = file_bytes,
        "current-db-size" = format_size(file_bytes),
        "current-db-size-in-use-bytes" = in_use_bytes,
        "current-db-size-in-use" = format_size(in_use_bytes),
        "finished scheduled compaction"
    );
    if let Some((hash, Revision(previous))) = hash_and_previous {
        info!(
            "hash" = hash,
            "revision" = revision.0,
            "compact-revision" = previous,
            "storing new hash"
        );
    }
}

/// Logs the start and the end of one automatic compaction.
pub(crate) struct AutoCompactionLog {
    revision: i64,
    retention: Retention,
    /// The minimum time after which a lost compaction proposal is retried.
    retry_interval: Duration,
    started: Instant,
}

impl AutoCompactionLog {
    /// Logs the start of a compaction. Returns `None` if the command is not a compaction.
    pub(crate) fn begin(command: &Command, config: &state::Config) -> Option<Self> {
        let CommandOp::Compact(request) = CommandOp::of(command) else { return None };
        let revision = request.revision;
        let retention = config.retention?;
        let retry_interval = retention.interval().max(config.lease.retry);
        let compaction_log = Self { revision, retention, retry_interval, started: Instant::now() };
        let (mode, period, retained_revisions) = compaction_log.log_fields();
        info!(
            "revision" = revision,
            "compact-period" = period,
            "revision-compaction-retention" = retained_revisions,
            "starting auto {mode} compaction"
        );
        Some(compaction_log)
    }

    /// Logs the result of the compaction command.
    pub(crate) fn end(self, result: &Result<Outcome, Error>) {
        let (mode, period, retained_revisions) = self.log_fields();
        match result {
            // A client may have compacted to the same revision or a later one.
            Ok(_) | Err(Error::Refused(Refusal::Compacted)) => info!(
                "revision" = self.revision,
                "compact-period" = period,
                "revision-compaction-retention" = retained_revisions,
                "took" = format_duration(self.started.elapsed()),
                "completed auto {mode} compaction"
            ),
            Err(error) => warn!(
                "revision" = self.revision,
                "compact-period" = period,
                "revision-compaction-retention" = retained_revisions,
                "retry-interval" = format_duration(self.retry_interval),
                "error" = %error,
                "failed auto {mode} compaction"
            ),
        }
    }

    /// Returns the compaction mode, the retention period and the number of retained revisions. A
    /// field that is `None` is omitted from the log line.
    fn log_fields(&self) -> (&'static str, Option<String>, Option<i64>) {
        match self.retention {
            Retention::Period(period) => ("periodic", Some(format_duration(period)), None),
            Retention::Revisions { kept: retained_revisions, .. } => {
                ("revision", None, Some(retained_revisions))
            }
        }
    }
}
