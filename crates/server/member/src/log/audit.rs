//! Writes the audit log to its outputs, on background threads.
//!
//! Each output has a writer thread, which can block indefinitely. A second thread per output warns
//! about dropped records in the main log. It is separate from the writer, because the main log can
//! block too.

mod output;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use std::{io, thread};

use api::{AuditFilter, AuditLog, AuditQueue};
use config::AuditConfig;
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::timeout;
use tracing::warn;

use self::output::AuditOutput;
use crate::log::error::LogOutputError;

/// The delay between writes, which batches records so that a busy member makes few system calls. A
/// crash loses the records of this interval.
const BATCH_DELAY: Duration = Duration::from_millis(20);

/// How often an idle writer checks whether it must stop, or report dropped records.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The time between warnings about dropped records.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// How long a stopping member waits for a slow output.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// Owns the audit log's threads, which exit when this is dropped.
pub(crate) struct AuditWriter {
    log: Arc<AuditLog>,
    outputs: Vec<Arc<AuditOutputState>>,
}

/// The state that the writer thread and the drop reporter thread of one output share.
#[derive(Default)]
struct AuditOutputState {
    queue: Arc<AuditQueue>,
    /// The batch of lines that the writer thread is writing.
    in_flight: Mutex<Arc<Vec<u8>>>,
    is_stopping: AtomicBool,
    stopped: Notify,
    last_error: Mutex<Option<io::Error>>,
    /// The number of dropped records that have been reported in the main log.
    reported_drops: AtomicU64,
}

impl AuditWriter {
    /// Opens the outputs, and starts their threads. Returns `None` if no output is configured.
    pub(crate) fn start(config: &AuditConfig) -> Result<Option<Self>, LogOutputError> {
        let mut filter = AuditFilter::default();
        filter.includes_reads = config.includes_reads;
        filter.excluded_prefixes =
            config.excluded_prefixes.iter().cloned().map(Into::into).collect();
        let outputs: Vec<Arc<AuditOutputState>> =
            config.outputs.iter().map(|_| Arc::default()).collect();
        let queues = outputs.iter().map(|state| Arc::clone(&state.queue)).collect();
        let writer = Self { log: Arc::new(AuditLog::new(filter, queues)), outputs };
        for (name, state) in config.outputs.iter().zip(&writer.outputs) {
            let output = AuditOutput::open(name, config.rotation.as_ref())
                .map_err(|why| LogOutputError::Audit { error: Box::new(why) })?;
            let writer_state = Arc::clone(state);
            let reporter_state = Arc::clone(state);
            let thread_builder = |name: &str| thread::Builder::new().name(name.to_owned());
            thread_builder("audit-log")
                .spawn(move || writer_state.run_writer(output))
                .and_then(|_| {
                    thread_builder("audit-drops").spawn(move || reporter_state.run_drop_reporter())
                })
                .map_err(|error| LogOutputError::AuditThread { error })?;
        }
        Ok(Some(writer).filter(|writer| !writer.outputs.is_empty()))
    }

    pub(crate) fn log(&self) -> Arc<AuditLog> {
        Arc::clone(&self.log)
    }

    /// Flushes the remaining records. Those that cannot be written in time count as dropped.
    pub(crate) async fn stop(&self) {
        join_all(self.outputs.iter().map(|state| state.stop())).await;
    }
}

impl Drop for AuditWriter {
    fn drop(&mut self) {
        self.outputs.iter().for_each(|state| state.is_stopping.store(true, Ordering::Release));
    }
}

impl AuditOutputState {
    fn run_writer(&self, mut output: AuditOutput) {
        let mut lines = Arc::new(Vec::new());
        let mut recorded_drops = 0;
        let mut is_final_batch = false;
        while !is_final_batch {
            thread::sleep(BATCH_DELAY);
            is_final_batch = self.is_stopping.load(Ordering::Acquire);
            self.queue.take(
                Arc::make_mut(&mut lines),
                if is_final_batch { Duration::ZERO } else { IDLE_CHECK_INTERVAL },
            );
            *self.in_flight.lock() = Arc::clone(&lines);
            let mut unwritten = &lines[..];
            if let Err(error) = output.write(&mut unwritten) {
                *self.last_error.lock() = Some(error);
                self.count_dropped(unwritten);
            }
            *self.in_flight.lock() = Arc::default();
            // Record the number of dropped records in the audit log itself, so that the gap is
            // visible.
            let dropped = self.queue.dropped() - recorded_drops;
            if dropped > 0 && output.write(&mut &AuditQueue::dropped_line(dropped)[..]).is_ok() {
                recorded_drops += dropped;
            }
        }
        self.stopped.notify_one();
    }

    async fn stop(&self) {
        self.is_stopping.store(true, Ordering::Release);
        if timeout(STOP_TIMEOUT, self.stopped.notified()).await.is_err() {
            let mut queued = Vec::new();
            self.queue.take(&mut queued, Duration::ZERO);
            self.count_dropped(&queued);
            self.count_dropped(&self.in_flight.lock());
        }
        self.report_drops();
    }

    fn count_dropped(&self, lines: &[u8]) {
        self.queue.count_dropped(lines.iter().filter(|byte| **byte == b'\n').count() as u64);
    }

    fn run_drop_reporter(&self) {
        while !self.is_stopping.load(Ordering::Acquire) {
            thread::sleep(REPORT_INTERVAL);
            self.report_drops();
        }
    }

    fn report_drops(&self) {
        let total = self.queue.dropped();
        let dropped = total.saturating_sub(self.reported_drops.fetch_max(total, Ordering::Relaxed));
        if dropped > 0 {
            let cause = "an output is too slow, or a user has too many refused calls";
            let error = self.last_error.lock().take().map_or(cause.to_owned(), |it| it.to_string());
            warn!("dropped" = dropped, "error" = error, "dropped audit records");
        }
    }
}
