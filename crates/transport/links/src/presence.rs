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
const RETRY_AFTER: Duration = Duration::from_millis(10);

/// The streams between this member and one peer, in both directions. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Presence(watch::Sender<Streams>);

#[derive(Default)]
struct Streams {
    open: usize,
    /// Whether a stream was opened since the last probes began.
    has_opened: bool,
}

/// A stream to or from a peer. It counts as open until this is dropped.
#[must_use]
pub struct OpenStream(Presence);

impl Presence {
    /// Counts a stream.
    pub(crate) fn open(&self) -> OpenStream {
        self.0.send_modify(|streams| {
            streams.open += 1;
            streams.has_opened = true;
        });
        OpenStream(self.clone())
    }

    /// Whether a stream is open.
    pub(crate) fn has_streams(&self) -> bool {
        self.0.borrow().open > 0
    }

    /// Waits until the last stream has closed and `refuses` returns true. The probes after one loss
    /// take at most `patience`. Each loss ends at most one call.
    pub(crate) async fn ended<F>(&self, patience: Duration, refuses: &impl Fn() -> F)
    where
        F: Future<Output = bool>,
    {
        let mut changes = self.0.subscribe();
        loop {
            while !self.take_loss() {
                changes.changed().await.expect("this value holds a sender");
            }
            if time::timeout(patience, self.probe(refuses)).await == Ok(true) {
                return;
            }
        }
    }

    /// Whether all streams have closed, and no earlier call has returned this loss.
    fn take_loss(&self) -> bool {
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
            time::sleep(RETRY_AFTER).await;
        }
        false
    }
}

impl Drop for OpenStream {
    fn drop(&mut self) {
        self.0.0.send_modify(|streams| streams.open -= 1);
    }
}

#[cfg(test)]
mod tests;
