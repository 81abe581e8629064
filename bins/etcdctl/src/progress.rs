//! Shows the progress of a download on a terminal.

use std::io::{IsTerminal, stderr};
use std::time::{Duration, Instant};

use client::Download;
use go::format_size;

/// The time between updates. Faster changes would be unreadable.
pub(crate) const INTERVAL: Duration = Duration::from_millis(200);
/// Moves the cursor to the start of its line, and erases the line.
const ERASE_LINE: &str = "\r\x1b[K";

/// A progress line on standard error, which is erased on drop.
pub(crate) struct DownloadProgress {
    is_terminal: bool,
    last_update: Option<Instant>,
}

impl DownloadProgress {
    pub(crate) fn new() -> Self {
        Self { is_terminal: stderr().is_terminal(), last_update: None }
    }

    pub(crate) fn show(&mut self, download: &Download) {
        let is_due = self.last_update.is_none_or(|last_update| last_update.elapsed() >= INTERVAL);
        if self.is_terminal && (is_due || download.remaining_bytes == 0) {
            let total = download.bytes.saturating_add(download.remaining_bytes);
            let percent = download.bytes * 100 / total.max(1);
            let [received, total] = [download.bytes, total].map(format_size);
            eprint!("{ERASE_LINE}received {received} of {total} ({percent}%)");
            self.last_update = Some(Instant::now());
        }
    }
}

impl Drop for DownloadProgress {
    fn drop(&mut self) {
        if self.last_update.is_some() {
            eprint!("{ERASE_LINE}");
        }
    }
}
