//! The log lines of compactions, in etcd's words.

use std::time::{Duration, Instant};

use go::{format_duration, format_size};
use state::{Command, Compacted, Outcome, Refusal, Retention};
use tracing::{info, warn};

use crate::Error;
use crate::shared::Shared;

impl Shared {
    /// Counts a step of a compaction, and logs the compaction's end. That line contains the hash of
    /// the compacted history, so it is written when the hash is computed, too.
    pub(crate) fn note_compaction_step(&self, step: &Compacted, took: Duration) {
        let totals = self.figures.compacted(step, took);
        let Some((revision, (took, dropped))) = step.finished.zip(totals) else { return };
        let (hashed, in_use) = (self.reads.hashes.computed(revision), step.published.size());
        let shared = self.weak();
        self.runtime.spawn(async move {
            let hashed = hashed.await;
            let Some(shared) = shared.upgrade() else { return };
            let size = shared.stores.stats().disk_bytes.max(in_use);
            info!(
                "compact-revision" = revision.0,
                "took" = format_duration(took),
                "number-of-keys-compacted" = dropped,
                "hash" = hashed.map(|hashed| hashed.hash),
                "current-db-size-bytes" = size,
                "current-db-size" = format_size(size),
                "current-db-size-in-use-bytes" = in_use,
                "current-db-size-in-use" = format_size(in_use),
                "finished scheduled compaction"
            );
            if let Some(hashed) = hashed {
                info!(
                    "hash" = hashed.hash,
                    "revision" = revision.0,
                    "compact-revision" = hashed.compacted,
                    "storing new hash"
                );
            }
        });
    }
}

/// An automatic compaction that is in progress.
pub(crate) struct Compacting {
    revision: i64,
    retention: Retention,
    /// The least time after which a lost compaction is proposed again.
    retry: Duration,
    began: Instant,
}

impl Compacting {
    /// Logs the beginning of a compaction. Returns `None` if the command is not one.
    pub(crate) fn begin(command: &Command, config: &state::Config) -> Option<Self> {
        let (revision, retention) = (command.compaction.as_ref()?.revision, config.retention?);
        let retry = retention.interval().max(config.lease.retry);
        let compacting = Self { revision, retention, retry, began: Instant::now() };
        let (mode, period, kept) = compacting.kind();
        info!(
            "revision" = revision,
            "compact-period" = period,
            "revision-compaction-retention" = kept,
            "starting auto {mode} compaction"
        );
        Some(compacting)
    }

    /// Logs the outcome.
    pub(crate) fn end(self, outcome: &Result<Outcome, Error>) {
        let (mode, period, kept) = self.kind();
        match outcome {
            // A client may have compacted to the same revision or a later one.
            Ok(_) | Err(Error::Refused(Refusal::Compacted)) => info!(
                "revision" = self.revision,
                "compact-period" = period,
                "revision-compaction-retention" = kept,
                "took" = format_duration(self.began.elapsed()),
                "completed auto {mode} compaction"
            ),
            Err(error) => warn!(
                "revision" = self.revision,
                "compact-period" = period,
                "revision-compaction-retention" = kept,
                "retry-interval" = format_duration(self.retry),
                "error" = %error,
                "failed auto {mode} compaction"
            ),
        }
    }

    /// The mode, and the retention. A field of the log is left out if its value is `None`.
    fn kind(&self) -> (&'static str, Option<String>, Option<i64>) {
        match self.retention {
            Retention::Period(period) => ("periodic", Some(format_duration(period)), None),
            Retention::Revisions { kept, .. } => ("revision", None, Some(kept)),
        }
    }
}
