//! Prints a rollback: keys to standard output, and totals and progress to standard error.

use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, Instant};

use tools::inspect::rollback::{Batch, KeyOutcome, Plan, Step, StepAction};
use tools::inspect::{Cell, describe, escape};

use crate::call::Call;
use crate::commands::report::Report;
use crate::failure::{Exit, Failure};
use crate::print::Format;

/// The keys that are listed for each action before the question. Each action has its own limit, so
/// that many restored keys cannot hide a deletion.
const LISTED_MAX: u64 = 50;

/// The time between progress lines.
const PROGRESS_EVERY: Duration = Duration::from_secs(1);

pub(super) struct Output {
    report: Report<4>,
    listed_max: u64,
    send_bytes_max: u64,
    progress_shown: Option<Instant>,
}

/// The keys that a run has handled.
#[derive(Default)]
pub(super) struct Tally {
    planned: u64,
    written: u64,
    already_done: u64,
    pub(super) left_alone: u64,
    /// Leased keys that the user has not asked for. They are left alone, too, but are no failure.
    leased: u64,
    /// The revision of the last write.
    pub(super) revision: Option<i64>,
}

impl Output {
    pub(super) fn new(call: &Call) -> Result<Self, Failure> {
        let is_for_people = matches!(call.settings()?.format, Format::Simple | Format::Table);
        let listed_max =
            if is_for_people && !call.flags.bool("dry-run") { LISTED_MAX } else { u64::MAX };
        let report = Report::new(call, ["action", "key", "object", "reason"])?;
        Ok(Self {
            report,
            listed_max,
            send_bytes_max: call.settings()?.send_bytes_max as u64,
            progress_shown: None,
        })
    }

    /// Lists a key that an earlier run has handled, and that lacks its earlier state.
    pub(super) fn stale(&mut self, step: &Step, tally: &mut Tally) -> Result<(), Failure> {
        tally.planned += 1;
        tally.left_alone += 1;
        self.row("conflict", step, Some("changed since; after an --undo, undo that instead"))
    }

    /// Returns the number of keys that the plan skips.
    pub(super) fn plan(&mut self, plan: &mut Plan, tally: &mut Tally) -> Result<u64, Failure> {
        let mut counts: BTreeMap<&str, u64> = BTreeMap::new();
        plan.for_each(|step| {
            if step.is_write() && step.request_bytes() > self.send_bytes_max {
                let (key, bytes) = (go::quote(&step.key), step.request_bytes());
                return Err(Failure::arguments(format!(
                    "no key was changed: {key} needs a --max-request-bytes of at least {bytes}"
                )));
            }
            let (action, reason) = match step.action() {
                StepAction::Restore => ("restore", None),
                StepAction::Revert => ("revert", None),
                StepAction::Delete => ("delete", None),
                StepAction::SkipLeased => ("skip", Some("leased; see --include-leased")),
                StepAction::SkipExpired => ("skip", Some("its lease has ended")),
                _ => ("skip", Some("changed by another client")),
            };
            if step.action() == StepAction::SkipLeased {
                tally.leased += 1;
            } else if !step.is_write() {
                tally.planned += 1;
                tally.left_alone += 1;
            }
            let count = counts.entry(action).or_default();
            *count += 1;
            if *count > self.listed_max { Ok(()) } else { self.row(action, &step, reason) }
        })?;
        self.report.finish()?;
        let hidden: u64 = counts.values().map(|count| count.saturating_sub(self.listed_max)).sum();
        if hidden > 0 {
            eprintln!("... and {hidden} more; --dry-run lists all");
        }
        let totals = ["restore", "revert", "delete", "skip"]
            .map(|action| format!("{} to {action}", counts.get(action).unwrap_or(&0)));
        eprintln!("Plan: {}", totals.join(", "));
        Ok(counts.remove("skip").unwrap_or(0))
    }

    pub(super) fn batch(&mut self, batch: Batch, tally: &mut Tally) -> Result<(), Failure> {
        tally.revision = batch.revision.or(tally.revision);
        for (step, outcome) in batch.outcomes {
            let count = match outcome {
                KeyOutcome::Written => &mut tally.written,
                KeyOutcome::AlreadyDone => &mut tally.already_done,
                KeyOutcome::Refused(error) => {
                    self.row("refused", &step, Some(&error.to_string()))?;
                    &mut tally.left_alone
                }
                _ => {
                    self.row("conflict", &step, Some("changed after the plan"))?;
                    &mut tally.left_alone
                }
            };
            *count += 1;
        }
        let handled = tally.written + tally.already_done + tally.left_alone;
        if handled < tally.planned
            && self.progress_shown.is_none_or(|at| at.elapsed() >= PROGRESS_EVERY)
        {
            eprintln!("{handled} of {} keys ({}%)", tally.planned, handled * 100 / tally.planned);
            self.progress_shown = Some(Instant::now());
        }
        self.report.finish()
    }

    fn row(&mut self, action: &str, step: &Step, reason: Option<&str>) -> Result<(), Failure> {
        let object = step.target.iter().chain(&step.current).find_map(|it| describe(&it.value));
        let notes = [object.as_deref(), reason];
        let mut simple = format!("{action:8} {}", self.report.key(&step.key));
        simple
            .extend(notes.iter().flatten().map(|note| format!("  ({})", escape(note.as_bytes()))));
        let [object, reason] = notes.map(|note| note.map_or(Cell::Absent, Cell::Text));
        self.report.row(&simple, [Cell::Text(action), Cell::Bytes(&step.key), object, reason])
    }
}

impl Tally {
    pub(super) fn new(planned: u64) -> Self {
        Self { planned, ..Self::default() }
    }

    pub(super) fn require_complete(&self) -> Result<(), Failure> {
        match self.left_alone {
            0 => Ok(()),
            keys => {
                Err(Failure::new(Exit::Error, format!("keys that were not rolled back: {keys}")))
            }
        }
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { written, already_done, .. } = self;
        let left_alone = self.left_alone + self.leased;
        write!(f, "{written} written, {already_done} already done, {left_alone} left alone")?;
        self.revision.map_or(Ok(()), |revision| write!(f, ", at revision {revision}"))
    }
}
