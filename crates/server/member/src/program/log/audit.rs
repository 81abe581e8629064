//! Writes the audit log to its outputs.
//!
//! One thread writes, and can block for any time. Another one reports dropped records, because the
//! main log can block too.

use std::fs::OpenOptions;
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{io, thread};

use api::{AuditFilter, AuditLog};
use config::{AuditConfig, LogLevel, LogOutput};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::timeout;
use tracing::warn;

use super::Output;

/// The pause between writes, so that a busy member needs few system calls. A crash loses the
/// records of this time.
const BATCH_DELAY: Duration = Duration::from_millis(20);

/// How often an idle writer checks whether it must stop, or report dropped records.
const IDLE_CHECK: Duration = Duration::from_millis(250);

/// The time between warnings about dropped records.
const REPORT_EVERY: Duration = Duration::from_secs(5);

/// How long a stopping member waits for a slow output.
const STOP_WAIT: Duration = Duration::from_secs(2);

/// The size of a write. Files are rotated only between writes.
const CHUNK_BYTES: usize = 64 << 10;

/// The threads of an audit log. They exit when this is dropped.
pub(crate) struct AuditWriter(Arc<WriterState>);

#[derive(Default)]
struct WriterState {
    log: Arc<AuditLog>,
    is_stopping: AtomicBool,
    stopped: Notify,
    last_error: Mutex<Option<io::Error>>,
}

struct AuditOutput {
    output: Output,
    /// Whether the last write has failed, and may have left half a line.
    is_torn: bool,
    /// The dropped records that this output has been told about.
    reported: u64,
}

impl AuditWriter {
    /// Opens the outputs, if there are any.
    pub(crate) fn start(config: &AuditConfig) -> Result<Option<Self>, String> {
        if config.outputs.is_empty() {
            return Ok(None);
        }
        let outputs = config.outputs.iter().map(|output| AuditOutput::open(output, config));
        let outputs: Vec<_> = outputs
            .collect::<Result<_, _>>()
            .map_err(|why| format!("--audit-log-outputs: {why}"))?;
        let mut filter = AuditFilter::default();
        filter.includes_reads = config.includes_reads;
        filter.excluded_prefixes =
            config.excluded_prefixes.iter().cloned().map(Into::into).collect();
        let log = Arc::new(AuditLog::new(filter));
        let writer = Self(Arc::new(WriterState { log, ..WriterState::default() }));
        let (writing, reporting) = (Arc::clone(&writer.0), Arc::clone(&writer.0));
        let named = |name: &str| thread::Builder::new().name(name.to_owned());
        named("audit-log")
            .spawn(move || writing.write(outputs))
            .and_then(|_| named("audit-drops").spawn(move || reporting.report()))
            .map_err(|error| format!("cannot start the audit log: {error}"))?;
        Ok(Some(writer))
    }

    pub(crate) fn log(&self) -> Arc<AuditLog> {
        Arc::clone(&self.0.log)
    }

    /// Writes the remaining records.
    pub(crate) async fn stop(&self) {
        self.0.is_stopping.store(true, Ordering::Release);
        if timeout(STOP_WAIT, self.0.stopped.notified()).await.is_err() {
            warn!("stopping before the last audit records are written");
        }
    }
}

impl Drop for AuditWriter {
    fn drop(&mut self) {
        self.0.is_stopping.store(true, Ordering::Release);
    }
}

impl WriterState {
    fn write(&self, mut outputs: Vec<AuditOutput>) {
        let (mut lines, mut is_last) = (Vec::new(), false);
        while !is_last {
            thread::sleep(BATCH_DELAY);
            is_last = self.is_stopping.load(Ordering::Acquire);
            self.log.take(&mut lines, if is_last { Duration::ZERO } else { IDLE_CHECK });
            let lost = outputs.iter_mut().map(|output| self.write_lines(output, &lines)).max();
            self.log.count_dropped(lost.unwrap_or(0));
            let dropped = self.log.dropped();
            for output in outputs.iter_mut().filter(|output| output.reported < dropped) {
                if self.write_lines(output, &AuditLog::dropped_line(dropped - output.reported)) == 0
                {
                    output.reported = dropped;
                }
            }
        }
        self.stopped.notify_one();
    }

    /// Returns the number of lines that may be lost.
    fn write_lines(&self, output: &mut AuditOutput, mut lines: &[u8]) -> u64 {
        // The journal takes one line in each message.
        let bytes = if matches!(output.output, Output::Journal(_)) { 0 } else { CHUNK_BYTES };
        while !lines.is_empty() {
            let line_end = lines.iter().skip(bytes).position(|byte| *byte == b'\n');
            let (chunk, rest) = lines.split_at(line_end.map_or(lines.len(), |at| bytes + at + 1));
            if let Err(error) = output.write(chunk) {
                *self.last_error.lock() = Some(error);
                break;
            }
            lines = rest;
        }
        lines.iter().filter(|byte| **byte == b'\n').count() as u64
    }

    fn report(&self) {
        let mut reported = 0;
        while !self.is_stopping.load(Ordering::Acquire) {
            thread::sleep(REPORT_EVERY);
            let (total, error) = (self.log.dropped(), self.last_error.lock().take());
            if total > reported {
                let error = error.map_or("an output is too slow".to_owned(), |it| it.to_string());
                warn!("dropped" = total - reported, "error" = error, "dropped audit records");
                reported = total;
            }
        }
    }
}

impl AuditOutput {
    fn open(output: &LogOutput, config: &AuditConfig) -> Result<Self, String> {
        let (mut options, mut rotation) = (OpenOptions::new(), config.rotation.as_ref());
        if let LogOutput::File(path) = output
            && let Ok(found) = path.metadata()
        {
            // Opening a named pipe only for writing would wait for its reader.
            options.read(found.file_type().is_fifo());
            rotation = rotation.filter(|_| found.is_file());
        }
        Ok(Self {
            output: Output::open(output, rotation, options.mode(0o600))?,
            is_torn: false,
            reported: 0,
        })
    }

    fn write(&mut self, lines: &[u8]) -> io::Result<()> {
        let mut write = |text| self.output.write(LogLevel::Info, "audit/", text);
        let written = if self.is_torn { write(b"\n") } else { Ok(()) }.and_then(|()| write(lines));
        self.is_torn = written.is_err();
        written
    }
}
