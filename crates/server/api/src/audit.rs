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

use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use metrics::Page;
use parking_lot::{Condvar, Mutex};

use self::line::JsonLine;

/// Lines that wait for an output. This is about 20,000 puts.
const BUFFER_BYTES_MAX: usize = 4 << 20;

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
        Self { filter, queues }
    }

    pub(crate) fn push(&self, line: &[u8]) {
        self.queues.iter().for_each(|queue| queue.push(line));
    }

    pub(crate) fn show(&self, page: &mut Page) {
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
