//! Finds out that a peer's process has ended: all its streams close, and it refuses connections.
//!
//! Neither sign suffices alone. A proxy before the peer refuses connections while it restarts, but
//! the peer's own streams stay open. A broken network closes all streams, but refuses nothing.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time;

/// How often a peer that has not refused is probed again. The kernel closes the sockets of a
/// process one after the other, so its listener can outlast its streams for a moment.
const RETRIES_MAX: usize = 5;

/// The pause between two probes. All of them together take half a default heartbeat interval.
const RETRY_DELAY: Duration = Duration::from_millis(10);

/// The streams between this member and one peer, in both directions. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct StreamTracker(watch::Sender<StreamCount>);

#[derive(Default)]
struct StreamCount {
    open: usize,
    /// Whether a stream was opened since the last probes began.
    has_opened: bool,
}

/// A stream to or from a peer. It counts as open until this is dropped.
#[must_use]
pub struct StreamGuard(StreamTracker);

impl StreamTracker {
    /// Counts a stream.
    pub(crate) fn track_stream(&self) -> StreamGuard {
        self.0.send_modify(|streams| {
            streams.open += 1;
            streams.has_opened = true;
        });
        StreamGuard(self.clone())
    }

    /// Whether a stream is open.
    pub(crate) fn has_streams(&self) -> bool {
        self.0.borrow().open > 0
    }

    /// Waits until the last stream has closed and `refuses` returns true. The probes after one loss
    /// take at most `timeout`. Each loss ends at most one call.
    pub(crate) async fn wait_for_exit<F>(&self, timeout: Duration, refuses: &impl Fn() -> F)
    where
        F: Future<Output = bool>,
    {
        let mut changes = self.0.subscribe();
        loop {
            while !self.take_disconnection() {
                changes.changed().await.expect("this value holds a sender");
            }
            if time::timeout(timeout, self.probe(refuses)).await == Ok(true) {
                return;
            }
        }
    }

    /// Whether all streams have closed, and no earlier call has returned this loss.
    fn take_disconnection(&self) -> bool {
        self.0.send_if_modified(|streams| {
            streams.open == 0 && std::mem::take(&mut streams.has_opened)
        })
    }

    /// Whether the peer refuses a connection before it has a stream again.
    async fn probe<F>(&self, refuses: &impl Fn() -> F) -> bool
    where
        F: Future<Output = bool>,
    {
        for _ in 0..=RETRIES_MAX {
            let has_refused = refuses().await;
            if self.0.borrow().has_opened {
                return false;
            }
            if has_refused {
                return true;
            }
            time::sleep(RETRY_DELAY).await;
        }
        false
    }
}

impl Drop for StreamGuard {
    fn drop(&mut self) {
        self.0.0.send_modify(|streams| streams.open -= 1);
    }
}

#[cfg(test)]
mod tests;
