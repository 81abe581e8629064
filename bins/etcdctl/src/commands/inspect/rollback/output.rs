//! The output of the `rollback` command, which returns keys to an earlier revision. Keys go to
//! standard output, and totals and progress go to standard error.

use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, Instant};

use tools::inspect::rollback::{KeyOutcome, PlanStep, RollbackBatch, RollbackPlan, StepAction};
use tools::inspect::{Cell, describe_object, escape};

use crate::call::CommandCall;
use crate::commands::report::RowPrinter;
use crate::failure::{CliFailure, ExitKind};
use crate::print::OutputFormat;

/// The maximum number of keys listed per action before the confirmation prompt. The limit is per
/// action, so that many restored keys cannot hide a deletion.
const LISTED_MAX: u64 = 50;

/// The time between progress lines.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct RollbackPrinter {
    rows: RowPrinter<4>,
    listed_max: u64,
    send_bytes_max: u64,
    /// Whether the user has named each key, so that skipping a leased one is a failure.
    is_exact: bool,
    last_progress: Option<Instant>,
}

/// Counts the keys of a rollback by outcome.
#[derive(Default)]
pub(super) struct RollbackCounts {
    /// The keys that should be rolled back.
    planned: u64,
    written: u64,
    /// Keys that were already in their target state.
    already_done: u64,
    /// Keys that were skipped or rejected, or that another client has changed.
    pub(super) not_rolled_back: u64,
    /// Leased keys under a prefix that are skipped because `--include-leased` is not set. Unlike
    /// `not_rolled_back`, they do not make the command fail.
    leased: u64,
    /// The revision of the last write.
    pub(super) revision: Option<i64>,
}

impl RollbackPrinter {
    pub(super) fn new(call: &CommandCall) -> Result<Self, CliFailure> {
        let is_human_readable =
            matches!(call.settings()?.format, OutputFormat::Simple | OutputFormat::Table);
        let listed_max =
            if is_human_readable && !call.flags.bool("dry-run") { LISTED_MAX } else { u64::MAX };
        let rows = RowPrinter::new(call, ["action", "key", "object", "reason"])?;
        Ok(Self {
            rows,
            listed_max,
            send_bytes_max: call.settings()?.send_bytes_max as u64,
            is_exact: call.flags.bool("exact"),
            last_progress: None,
        })
    }

    /// Lists a conflict for `--resume`: a key that the interrupted run already processed, but that
    /// is not in its target state.
    pub(super) fn print_conflict(
        &mut self,
        step: &PlanStep,
        counts: &mut RollbackCounts,
    ) -> Result<(), CliFailure> {
        counts.planned += 1;
        counts.not_rolled_back += 1;
        self.print_row("conflict", step, Some("changed since; after an --undo, undo that instead"))
    }

    /// Lists the planned action for each key, and the totals. Returns the number of skipped keys.
    pub(super) fn print_plan(
        &mut self,
        plan: &mut RollbackPlan,
        counts: &mut RollbackCounts,
    ) -> Result<u64, CliFailure> {
        let mut keys_by_action: BTreeMap<&str, u64> = BTreeMap::new();
        plan.for_each(|step| {
            if step.is_write() && step.request_bytes() > self.send_bytes_max {
                let key = go::quote(&step.key);
                let bytes = step.request_bytes();
                return Err(CliFailure::bad_arguments(format!(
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
            if step.action() == StepAction::SkipLeased && !self.is_exact {
                counts.leased += 1;
            } else if !step.is_write() {
                counts.planned += 1;
                counts.not_rolled_back += 1;
            }
            let count = keys_by_action.entry(action).or_default();
            *count += 1;
            if *count > self.listed_max { Ok(()) } else { self.print_row(action, &step, reason) }
        })?;
        self.rows.finish()?;
        let hidden: u64 =
            keys_by_action.values().map(|count| count.saturating_sub(self.listed_max)).sum();
        if hidden > 0 {
            eprintln!("... and {hidden} more; --dry-run lists all");
        }
        let totals = ["restore", "revert", "delete", "skip"]
            .map(|action| format!("{} to {action}", keys_by_action.get(action).unwrap_or(&0)));
        eprintln!("Plan: {}", totals.join(", "));
        Ok(keys_by_action.remove("skip").unwrap_or(0))
    }

    /// Counts the outcomes of an applied batch, lists the keys that failed, and reports progress.
    pub(super) fn print_batch(
        &mut self,
        batch: RollbackBatch,
        counts: &mut RollbackCounts,
    ) -> Result<(), CliFailure> {
        counts.revision = batch.revision.or(counts.revision);
        for (step, outcome) in batch.outcomes {
            let count = match outcome {
                KeyOutcome::Written => &mut counts.written,
                KeyOutcome::AlreadyDone => &mut counts.already_done,
                KeyOutcome::Refused(error) => {
                    self.print_row("refused", &step, Some(&error.to_string()))?;
                    &mut counts.not_rolled_back
                }
                _ => {
                    self.print_row("conflict", &step, Some("changed after the plan"))?;
                    &mut counts.not_rolled_back
                }
            };
            *count += 1;
        }
        let handled = counts.written + counts.already_done + counts.not_rolled_back;
        if handled < counts.planned
            && self.last_progress.is_none_or(|time| time.elapsed() >= PROGRESS_INTERVAL)
        {
            eprintln!("{handled} of {} keys ({}%)", counts.planned, handled * 100 / counts.planned);
            self.last_progress = Some(Instant::now());
        }
        self.rows.finish()
    }

    fn print_row(
        &mut self,
        action: &str,
        step: &PlanStep,
        reason: Option<&str>,
    ) -> Result<(), CliFailure> {
        let object = step
            .target
            .iter()
            .chain(&step.current)
            .find_map(|record| describe_object(&record.value));
        let notes = [object.as_deref(), reason];
        let mut simple = format!("{action:8} {}", self.rows.format_key(&step.key));
        simple
            .extend(notes.iter().flatten().map(|note| format!("  ({})", escape(note.as_bytes()))));
        let [object, reason] = notes.map(|note| note.map_or(Cell::Absent, Cell::Text));
        self.rows.row(&simple, [Cell::Text(action), Cell::Bytes(&step.key), object, reason])
    }
}

impl RollbackCounts {
    pub(super) fn new(planned: u64) -> Self {
        Self { planned, ..Self::default() }
    }

    /// Fails if any planned key was not rolled back.
    pub(super) fn require_complete(&self) -> Result<(), CliFailure> {
        match self.not_rolled_back {
            0 => Ok(()),
            keys => Err(CliFailure::new(
                ExitKind::Error,
                format!("keys that were not rolled back: {keys}"),
            )),
        }
    }
}

impl fmt::Display for RollbackCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { written, already_done, .. } = self;
        let not_rolled_back = self.not_rolled_back + self.leased;
        write!(f, "{written} written, {already_done} already done, {not_rolled_back} left alone")?;
        self.revision.map_or(Ok(()), |revision| write!(f, ", at revision {revision}"))
    }
}
