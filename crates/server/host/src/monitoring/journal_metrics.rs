//! The metrics of a member that uses a journal instead of Raft.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use journal::{Error, Fault, FaultKind, Head};
use metrics::{Counter, Histogram, Page};
use parking_lot::Mutex;

/// Metrics of journal calls and checkpoints.
#[derive(Debug)]
pub(crate) struct JournalMetrics {
    /// The number of calls, by method name and outcome.
    calls: Mutex<BTreeMap<(&'static str, &'static str), u64>>,
    /// The latency of successful appends.
    pub(crate) appends: Histogram,
    /// The number of checkpoints that this member has stored.
    pub(crate) checkpoints: Counter,
    /// The last result of [`Journal::held_transactions`](journal::Journal::held_transactions).
    pub(crate) held_transactions: AtomicU64,
}

impl JournalMetrics {
    pub(super) fn new(appends: Histogram) -> Self {
        Self {
            calls: Mutex::default(),
            appends,
            checkpoints: Counter::default(),
            held_transactions: AtomicU64::new(0),
        }
    }

    pub(crate) fn count_call<T, E>(&self, call: &'static str, result: &Result<T, E>)
    where
        E: Clone + Into<Error>,
    {
        let error: Option<Error> = result.as_ref().err().cloned().map(Into::into);
        // A write is "fenced" if a newer leader has taken over, and "unknown" if the call failed
        // and may or may not have taken effect.
        let outcome = match error {
            None => "done",
            Some(Error::Fenced) => "fenced",
            Some(Error::Unknown(_)) => "unknown",
        };
        *self.calls.lock().entry((call, outcome)).or_default() += 1;
    }

    /// Adds the metrics to `page`, the body of a Prometheus scrape. `fault` is the journal's
    /// current error, and `head` is the latest journal metadata that this member has seen.
    pub(crate) fn add_metrics(&self, page: &mut Page, fault: Option<&Fault>, head: Option<&Head>) {
        page.add("etcdd_journal_healthy", &[], fault.is_none());
        if let Some(fault) = fault {
            page.add("etcdd_journal_fault", &[("kind", fault_label(fault.kind))], true);
        }
        page.add("etcdd_journal_bytes", &[], head.map_or(0, |head| head.bytes));
        for (&(call, outcome), &count) in &*self.calls.lock() {
            page.add("etcdd_journal_calls_total", &[("call", call), ("outcome", outcome)], count);
        }
        page.histogram("etcdd_journal_append_duration_seconds", &[], &self.appends);
        page.add(
            "etcdd_journal_held_transactions",
            &[],
            self.held_transactions.load(Ordering::Relaxed),
        );
        page.add("etcdd_journal_checkpoints_total", &[], self.checkpoints.get());
    }
}

fn fault_label(kind: FaultKind) -> &'static str {
    match kind {
        FaultKind::Damaged => "damaged",
        FaultKind::Full => "full",
        FaultKind::ReadOnly => "read_only",
        FaultKind::Refused => "refused",
        FaultKind::Unreachable => "unreachable",
        _ => "other",
    }
}
