//! Progress reporting for long-running operations on data directories.

use std::fmt;
use std::time::{Duration, Instant};

/// The minimum interval between two displayed reports of the same step.
const DISPLAY_INTERVAL: Duration = Duration::from_secs(1);

/// The number of records between two progress reports.
pub(crate) const RECORDS_PER_REPORT: u64 = 4096;

/// The progress of a conversion. Reports are frequent, so callers need not display every one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// The current step.
    pub step: Step,
    /// How much of the step is done, in the unit of the step.
    pub done: u64,
    /// The size of the whole step, if it is known.
    pub total: Option<u64>,
}

/// The steps of a conversion, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    /// Copies the source. The unit is bytes.
    Copy,
    /// Reads and hashes the copy. The unit is records.
    Hash,
    /// Writes the records with the new engine. The unit is records.
    Move,
    /// Writes the entries with the new Raft log. The unit is entries.
    MoveLog,
    /// Reads and hashes the new directory. The unit is records.
    Check,
}

/// A callback that receives progress reports.
pub(crate) type ProgressFn<'a> = &'a mut dyn FnMut(Progress);

/// Wraps `display` so that it receives only the first and last report of each step, and at most one
/// report per second in between.
pub fn throttled(mut display: impl FnMut(Progress)) -> impl FnMut(Progress) {
    let mut last_displayed: Option<(Step, Instant)> = None;
    move |progress| {
        let Progress { step, done, total } = progress;
        let is_recent = last_displayed
            .is_some_and(|(last, at)| last == step && at.elapsed() < DISPLAY_INTERVAL);
        if !is_recent || total == Some(done) {
            last_displayed = Some((step, Instant::now()));
            display(progress);
        }
    }
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { step, done, total } = *self;
        let (activity, unit) = match step {
            Step::Copy => ("copying the source", "bytes"),
            Step::Hash => ("hashing the source", "records"),
            Step::Move => ("writing the new database", "records"),
            Step::MoveLog => ("writing the new raft log", "entries"),
            Step::Check => ("verifying the new directory", "records"),
        };
        match total {
            Some(total) => {
                let percent = done.saturating_mul(100).checked_div(total).unwrap_or(100);
                write!(f, "{activity}: {done} of {total} {unit} ({percent} %)")
            }
            None => write!(f, "{activity}: {done} {unit}"),
        }
    }
}
