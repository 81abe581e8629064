//! The flags for compaction.

use std::num::NonZeroUsize;
use std::time::Duration;

use go::{NumberBase, format_duration, parse_int, parse_nanoseconds};
use state::Retention;

use crate::{BadConfig, RawSettings};

/// How much history automatic compaction keeps. It is disabled if the value is 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AutoCompaction {
    /// Keeps the history of this period.
    Periodic(Duration),
    /// Keeps this many revisions before the newest one.
    Revision(i64),
}

/// How a compaction is split into batches. By default, the batch size and the pauses adapt to the
/// load.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CompactionSteps {
    /// `--compaction-batch-limit`: the maximum number of versions per batch.
    pub versions_max: Option<NonZeroUsize>,
    /// `--compaction-sleep-interval`: the pause between two batches.
    pub rest: Option<Duration>,
}

const SECONDS_PER_HOUR: u64 = 3_600;

impl AutoCompaction {
    /// Reads `--auto-compaction-mode` and `--auto-compaction-retention`.
    pub(crate) fn from_settings(settings: &RawSettings) -> Result<Self, BadConfig> {
        let text = match settings.text("auto-compaction-retention") {
            "" => "0",
            text => text,
        };
        let count = parse_int(text, NumberBase::Ten).ok().filter(|count| *count >= 0);
        let nanoseconds = || match parse_nanoseconds(text) {
            // etcd accepts a negative value, and then either keeps no history or tries to compact a
            // future revision.
            Ok(..0) => Err(BadConfig::AutoCompactionRetention(format!("{text} is negative"))),
            Ok(nanoseconds) => Ok(nanoseconds),
            Err(error) => Err(BadConfig::AutoCompactionRetention(error.to_string())),
        };
        Ok(match (settings.text("auto-compaction-mode"), count) {
            ("periodic", Some(hours)) => {
                let seconds = hours.unsigned_abs().saturating_mul(SECONDS_PER_HOUR);
                Self::Periodic(Duration::from_secs(seconds))
            }
            ("periodic", None) => {
                Self::Periodic(Duration::from_nanos(nanoseconds()?.unsigned_abs()))
            }
            ("revision", Some(count)) => Self::Revision(count),
            // In this mode, etcd interprets a duration's nanoseconds as a number of revisions.
            ("revision", None) => Self::Revision(nanoseconds()?),
            (other, _) => return Err(BadConfig::AutoCompactionMode(other.to_owned())),
        })
    }

    /// Returns the retention policy for the state machine, or `None` if automatic compaction is
    /// disabled.
    pub fn retention(self) -> Option<Retention> {
        match self {
            Self::Periodic(Duration::ZERO) | Self::Revision(0) => None,
            Self::Periodic(period) => Some(Retention::Period(period)),
            Self::Revision(revisions) => Some(Retention::revisions(revisions)),
        }
    }

    /// Returns the mode and retention for the startup log line. etcd formats a number of revisions
    /// as a duration in nanoseconds.
    pub(crate) fn log_fields(self) -> (&'static str, String) {
        match self {
            Self::Periodic(period) => ("periodic", format_duration(period)),
            Self::Revision(revisions) => {
                ("revision", format_duration(Duration::from_nanos(revisions.unsigned_abs())))
            }
        }
    }
}

impl CompactionSteps {
    /// Reads the compaction flags. Zero or a negative value selects the default.
    pub(crate) fn from_settings(settings: &RawSettings) -> Self {
        let versions_max = usize::try_from(settings.int("compaction-batch-limit")).ok();
        Self {
            versions_max: versions_max.and_then(NonZeroUsize::new),
            rest: settings.value("compaction-sleep-interval").positive_duration(),
        }
    }
}
