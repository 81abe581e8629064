//! Attempts to connect to one peer: one at a time, with one outcome for all its lanes.
//!
//! A transport may have several connections to a peer. If each of them were retried on its own, a
//! peer that restarts would get a burst of connections, which overruns simple proxies and firewalls
//! in front of it.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{self, Instant};

use crate::LinkError;

/// The pause after the first failed attempt. etcd's members retry at this interval.
const BACKOFF_MIN: Duration = Duration::from_millis(100);

/// The longest pause: a restarted peer is connected again within an election timeout.
const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// The attempts to connect to one peer.
#[derive(Debug, Default)]
pub(crate) struct DialBackoff {
    /// Held during an attempt.
    dial_lock: tokio::sync::Mutex<()>,
    failure: Mutex<Option<FailedDial>>,
    /// Is notified when the peer has connected to this member.
    peer_connected: Notify,
}

/// The latest failed attempt. There is none after the peer has answered.
#[derive(Debug)]
struct FailedDial {
    reason: LinkError,
    backoff: Duration,
    /// When the next attempt may begin.
    retry_at: Instant,
}

impl DialBackoff {
    /// Connects, unless an attempt has just failed: its error is then returned at once. Waits while
    /// another attempt is under way.
    pub(crate) async fn try_connect<T>(
        &self,
        connect: impl Future<Output = Result<T, LinkError>>,
    ) -> Result<T, LinkError> {
        let _guard = self.dial_lock.lock().await;
        // This check follows the wait for the turn, so that callers that waited share the failure.
        // Otherwise each of them would need a timeout of its own to find out that the peer is away.
        if let Some(reason) = self.recent_failure() {
            return Err(reason);
        }
        let (start, outcome) = (Instant::now(), connect.await);
        if let Err(reason) = &outcome {
            let mut failure = self.failure.lock();
            let backoff = match &*failure {
                Some(previous) => (previous.backoff * 2).min(BACKOFF_MAX),
                None => BACKOFF_MIN,
            };
            // An attempt that has timed out has paused already. Another second without a SYN would
            // prolong each partition.
            let retry_at = (start + backoff).max(Instant::now() + BACKOFF_MIN);
            *failure = Some(FailedDial { reason: reason.clone(), backoff, retry_at });
        }
        outcome
    }

    /// Makes the next pause a short one, because the peer has answered. A connection alone does not
    /// show that, because a proxy accepts connections for a peer that is away.
    pub(crate) fn reset(&self) {
        *self.failure.lock() = None;
    }

    /// Shortens the current pause, because the peer has connected to this member. Otherwise a
    /// restarted peer could get no vote and no entry of this member for up to [`BACKOFF_MAX`].
    pub(crate) fn on_peer_connected(&self) {
        *self.failure.lock() = None;
        self.peer_connected.notify_waiters();
    }

    /// Waits before the next attempt.
    pub(crate) async fn wait(&self) {
        // This future is created before the failure is read, so that it misses no notification.
        let peer_connected = self.peer_connected.notified();
        let retry_at = self.failure.lock().as_ref().map(|failure| failure.retry_at);
        // A pause is needed even if no attempt has failed. A peer that accepts every connection and
        // then closes it would otherwise keep both members busy.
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
