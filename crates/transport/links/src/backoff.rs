//! Serializes the connection attempts to one peer, with an exponential backoff that all connections
//! to it share.
//!
//! A transport may have several connections to a peer. If each one retried independently, a
//! restarting peer would get a burst of connections, which can overwhelm simple proxies and
//! firewalls in front of it.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{self, Instant};

use crate::LinkError;

/// The backoff after the first failed attempt. etcd retries at this interval.
const BACKOFF_MIN: Duration = Duration::from_millis(100);

/// The maximum backoff, so that a restarted peer is reconnected within an election timeout.
const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// The reconnect state of one peer.
#[derive(Debug, Default)]
pub(crate) struct DialBackoff {
    /// Locked for the duration of a connection attempt.
    dial_lock: tokio::sync::Mutex<()>,
    failure: Mutex<Option<FailedDial>>,
    /// Notified when the peer connects to this member.
    peer_connected: Notify,
}

/// The latest failed attempt. It is cleared when the peer responds.
#[derive(Debug)]
struct FailedDial {
    reason: LinkError,
    backoff: Duration,
    /// When the next attempt may start.
    retry_at: Instant,
}

impl DialBackoff {
    /// Runs `connect`, after waiting for any attempt in progress. During the backoff after a
    /// failure, returns that failure's error instead of connecting.
    pub(crate) async fn try_connect<T>(
        &self,
        connect: impl Future<Output = Result<T, LinkError>>,
    ) -> Result<T, LinkError> {
        let _guard = self.dial_lock.lock().await;
        // Check after taking the lock, so that all waiting callers share one failure. Otherwise
        // each of them would have to time out separately to find that the peer is down.
        if let Some(reason) = self.recent_failure() {
            return Err(reason);
        }
        let start = Instant::now();
        let outcome = connect.await;
        if let Err(reason) = &outcome {
            let mut failure = self.failure.lock();
            let backoff = match &*failure {
                Some(previous) => (previous.backoff * 2).min(BACKOFF_MAX),
                None => BACKOFF_MIN,
            };
            // Measure the backoff from the start of the attempt, because an attempt that timed out
            // has already waited long enough. Waiting another second would only delay reconnecting
            // after a partition heals.
            let retry_at = (start + backoff).max(Instant::now() + BACKOFF_MIN);
            *failure = Some(FailedDial { reason: reason.clone(), backoff, retry_at });
        }
        outcome
    }

    /// Resets the backoff once the peer has responded. An established connection is not enough for
    /// that, because a proxy accepts connections for a peer that is down.
    pub(crate) fn reset(&self) {
        *self.failure.lock() = None;
    }

    /// Cuts the current backoff short, because the peer has connected to this member. Otherwise a
    /// restarted peer could get no votes or entries from this member for up to [`BACKOFF_MAX`].
    pub(crate) fn on_peer_connected(&self) {
        *self.failure.lock() = None;
        self.peer_connected.notify_waiters();
    }

    /// Waits until the next attempt may start.
    pub(crate) async fn wait(&self) {
        // Create this future before reading the failure, so that no notification is missed.
        let peer_connected = self.peer_connected.notified();
        let retry_at = self.failure.lock().as_ref().map(|failure| failure.retry_at);
        // Wait even if no attempt has failed. Otherwise a peer that accepts and then closes every
        // connection would keep both members in a busy loop.
        let earliest_retry = Instant::now() + BACKOFF_MIN;
        if let Some(retry_at) = retry_at {
            _ = time::timeout_at(retry_at, peer_connected).await;
        }
        time::sleep_until(earliest_retry).await;
    }

    fn recent_failure(&self) -> Option<LinkError> {
        let failure = self.failure.lock();
        let recent = failure.as_ref().filter(|failure| Instant::now() < failure.retry_at);
        recent.map(|failure| failure.reason.clone())
    }
}

#[cfg(test)]
mod tests;
