//! Detects that a peer's process has exited: all its streams have closed, and it refuses new
//! connections.
//!
//! Neither sign is enough on its own. A proxy in front of the peer refuses connections while it
//! restarts, but the peer's own streams stay open. A network failure closes all streams, but
//! refuses no connections.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time;

/// How many times the probe is retried if the peer does not refuse it. The kernel closes the
/// sockets of a process one by one, so the listener can briefly outlive the streams.
const RETRIES_MAX: usize = 5;

/// The delay between probes. All retries together take half the default heartbeat interval.
const RETRY_DELAY: Duration = Duration::from_millis(10);

/// Counts the open streams between this member and one peer, in both directions. Clones share the
/// count.
#[derive(Clone, Default)]
pub(crate) struct StreamTracker(watch::Sender<StreamCount>);

#[derive(Default)]
struct StreamCount {
    open_count: usize,
    /// Whether a stream has been opened since the last round of probes started.
    has_opened: bool,
}

/// Counts a stream to or from a peer as open until this guard is dropped.
#[must_use]
pub struct StreamGuard(StreamTracker);

impl StreamTracker {
    /// Counts a new stream as open.
    pub(crate) fn track_stream(&self) -> StreamGuard {
        self.0.send_modify(|streams| {
            streams.open_count += 1;
            streams.has_opened = true;
        });
        StreamGuard(self.clone())
    }

    /// Returns whether any stream is open.
    pub(crate) fn has_streams(&self) -> bool {
        self.0.borrow().open_count > 0
    }

    /// Waits until the peer has exited: its last stream has closed, and `is_refused` reports that a
    /// test connection (a probe) was refused. The probes after one disconnection take at most
    /// `timeout` in total. Each disconnection is reported at most once.
    pub(crate) async fn wait_for_exit<F>(&self, timeout: Duration, is_refused: &impl Fn() -> F)
    where
        F: Future<Output = bool>,
    {
        let mut changes = self.0.subscribe();
        loop {
            while !self.take_disconnection() {
                changes.changed().await.expect("this value holds a sender");
            }
            if time::timeout(timeout, self.probe(is_refused)).await == Ok(true) {
                return;
            }
        }
    }

    /// Returns true once for each time that all streams have closed.
    fn take_disconnection(&self) -> bool {
        self.0.send_if_modified(|streams| {
            streams.open_count == 0 && std::mem::take(&mut streams.has_opened)
        })
    }

    /// Returns whether the peer refuses a connection before a new stream is opened.
    async fn probe<F>(&self, is_refused: &impl Fn() -> F) -> bool
    where
        F: Future<Output = bool>,
    {
        for _ in 0..=RETRIES_MAX {
            let was_refused = is_refused().await;
            if self.0.borrow().has_opened {
                return false;
            }
            if was_refused {
                return true;
            }
            time::sleep(RETRY_DELAY).await;
        }
        false
    }
}

impl Drop for StreamGuard {
    fn drop(&mut self) {
        self.0.0.send_modify(|streams| streams.open_count -= 1);
    }
}

#[cfg(test)]
mod tests;
