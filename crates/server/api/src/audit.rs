//! The audit log: who has done what, as JSON lines.
//!
//! A call starts a record (`shared/audit_record.rs`) before its handler consumes the request, and
//! finishes it with the result. The line goes into a bounded buffer for each output, which the
//! program drains. A call never waits for that: a full buffer drops the record, and counts it.
//!
//! `subject.rs` copies named fields from each request, so no value, password or token can reach a
//! record. Error messages can quote a request, so only etcd's fixed ones are logged.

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

/// Lines that wait for an output. This is about 20,000 puts.
const BUFFER_BYTES_MAX: usize = 4 << 20;

/// The bytes per second for the records of one user's refused calls. Any client can cause those. At
/// this rate, one user needs three days to fill a gigabyte of rotated files.
const REJECTION_BYTES_PER_SECOND: f64 = 4096.0;

/// How much of that rate a user can save up: a mebibyte, or about 5,000 records.
const REJECTION_BURST: Duration = Duration::from_secs(256);

/// Which calls are audited, besides logins, denials and administrative calls.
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
    /// For each user with recent refusals, the time at which its budget is full again.
    rejection_budgets: Mutex<BTreeMap<String, Instant>>,
}

/// The records that one output has not taken yet.
#[derive(Debug, Default)]
pub struct AuditQueue {
    lines: Mutex<Vec<u8>>,
    has_lines: Condvar,
    dropped: AtomicU64,
}

impl AuditLog {
    /// A log that puts each record into all of these queues.
    #[must_use]
    pub fn new(filter: AuditFilter, queues: Vec<Arc<AuditQueue>>) -> Self {
        Self { filter, queues, rejection_budgets: Mutex::default() }
    }

    pub(crate) fn push(&self, line: &[u8]) {
        self.queues.iter().for_each(|queue| queue.push(line));
    }

    /// Adds the record of a call that had no effect, unless its user has had too many of those.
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
    /// Replaces `lines` with the waiting ones. Blocks for up to `wait` if there are none.
    pub fn take(&self, lines: &mut Vec<u8>, wait: Duration) {
        lines.clear();
        lines.shrink_to(BUFFER_BYTES_MAX);
        let mut waiting = self.lines.lock();
        if waiting.is_empty() {
            self.has_lines.wait_for(&mut waiting, wait);
        }
        mem::swap(&mut *waiting, lines);
    }

    /// Counts records that were lost.
    pub fn count_dropped(&self, records: u64) {
        self.dropped.fetch_add(records, Ordering::Relaxed);
    }

    /// The number of records that were lost since the start.
    pub fn dropped(&self) -> u64 {
        self.dropped.load(Ordering::Relaxed)
    }

    /// The line that stands for lost records.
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
        let (queue, start) = (Arc::<AuditQueue>::default(), Instant::now());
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
