//! The audit log, which records who did what as JSON lines.
//!
//! A call starts a record (`shared/audit_record.rs`) before its handler consumes the request, and
//! finishes it with the result. The line goes into a bounded buffer for each output, which the
//! application drains. A call never blocks on an output: if the buffer is full, the record is
//! dropped and counted.
//!
//! `audit/subject.rs` copies only selected fields from each request, so no value, password or token
//! can end up in a record. An error message may quote parts of the request, so it is logged only if
//! it is one of etcd's fixed messages.

pub(crate) mod line;
pub(crate) mod subject;

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use metrics::Page;
use parking_lot::{Condvar, Mutex};

use self::line::JsonLine;

/// The size limit of each output's buffer, enough for about 20,000 puts.
const BUFFER_BYTES_MAX: usize = 4 << 20;

/// The per-user rate limit for records of rejected calls. It is needed because any client can cause
/// such records. At this rate, one user needs three days to fill a gigabyte of log files.
const REJECTION_BYTES_PER_SECOND: f64 = 4096.0;

/// The burst allowance for [`REJECTION_BYTES_PER_SECOND`], expressed as time at that rate. It
/// amounts to 1 MiB, or about 5,000 records.
const REJECTION_BURST: Duration = Duration::from_secs(256);

/// Selects the calls to audit, in addition to logins, denied calls and administrative calls.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct AuditFilter {
    /// Whether reads are logged too.
    pub includes_reads: bool,
    /// Reads and writes of keys with these prefixes are not logged.
    pub excluded_prefixes: Vec<Vec<u8>>,
}

/// The audit log of a member.
#[derive(Debug)]
pub struct AuditLog {
    pub(crate) filter: AuditFilter,
    queues: Vec<Arc<AuditQueue>>,
    /// For each user with recently rejected calls, the time at which its burst allowance is full
    /// again.
    rejection_budgets: Mutex<BTreeMap<String, Instant>>,
}

/// Buffers the records for one audit output, such as a file, until its writer takes them.
#[derive(Debug, Default)]
pub struct AuditQueue {
    lines: Mutex<Vec<u8>>,
    has_lines: Condvar,
    dropped: AtomicU64,
}

impl AuditLog {
    /// Creates a log that appends each record to all of `queues`.
    #[must_use]
    pub fn new(filter: AuditFilter, queues: Vec<Arc<AuditQueue>>) -> Self {
        Self { filter, queues, rejection_budgets: Mutex::default() }
    }

    pub(crate) fn push(&self, line: &[u8]) {
        self.queues.iter().for_each(|queue| queue.push(line));
    }

    /// Appends the record of a rejected call, unless the user has exceeded the rate limit for such
    /// records.
    pub(crate) fn push_rejection(&self, user: &str, line: &[u8], now: Instant) {
        let mut budgets = self.rejection_budgets.lock();
        let full_at = budgets.get(user).map_or(now, |time| now.max(*time));
        if full_at > now + REJECTION_BURST {
            return self.queues.iter().for_each(|queue| queue.count_dropped(1));
        }
        let cost = Duration::from_secs_f64(line.len() as f64 / REJECTION_BYTES_PER_SECOND);
        if budgets.insert(user.to_owned(), full_at + cost).is_none() {
            budgets.retain(|_, time| *time > now);
        }
        self.push(line);
    }

    pub(crate) fn add_metrics(&self, page: &mut Page) {
        let dropped: u64 = self.queues.iter().map(|queue| queue.dropped()).sum();
        page.add("etcdd_audit_records_dropped_total", &[], dropped);
    }
}

impl AuditQueue {
    /// Replaces the contents of `lines` with the buffered lines. Blocks for up to `wait` if there
    /// are none.
    pub fn take(&self, lines: &mut Vec<u8>, wait: Duration) {
        lines.clear();
        lines.shrink_to(BUFFER_BYTES_MAX);
        let mut buffered = self.lines.lock();
        if buffered.is_empty() {
            self.has_lines.wait_for(&mut buffered, wait);
        }
        mem::swap(&mut *buffered, lines);
    }

    /// Adds to the count of lost records.
    pub fn count_dropped(&self, records: u64) {
        self.dropped.fetch_add(records, Ordering::Relaxed);
    }

    /// Returns the total number of lost records.
    pub fn dropped(&self) -> u64 {
        self.dropped.load(Ordering::Relaxed)
    }

    /// Returns a line that reports how many records were lost.
    #[must_use]
    pub fn dropped_line(records: u64) -> Vec<u8> {
        let mut line = JsonLine::start("audit/Dropped");
        line.number("dropped", records);
        line.end()
    }

    fn push(&self, line: &[u8]) {
        let mut lines = self.lines.lock();
        if lines.len() >= BUFFER_BYTES_MAX {
            return self.count_dropped(1);
        }
        lines.extend_from_slice(line);
        self.has_lines.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_rejected_calls_drops_only_that_users_rejection_records() {
        let queue = Arc::<AuditQueue>::default();
        let start = Instant::now();
        let log = AuditLog::new(AuditFilter::default(), vec![Arc::clone(&queue)]);
        (0..1_000).for_each(|_| log.push_rejection("al", &[b'x'; 4_096], start));
        assert_eq!(queue.dropped(), 743);
        log.push_rejection("bo", b"bo;", start);
        log.push(b"write;");
        log.push_rejection("al", b"al", start + Duration::from_secs(1));
        let mut lines = Vec::new();
        queue.take(&mut lines, Duration::ZERO);
        assert!(lines.ends_with(b"xbo;write;al") && queue.dropped() == 743);
    }
}
