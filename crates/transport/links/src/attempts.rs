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
const PAUSE_MIN: Duration = Duration::from_millis(100);

/// The longest pause: a restarted peer is connected again within an election timeout.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The attempts to connect to one peer.
#[derive(Debug, Default)]
pub(crate) struct Attempts {
    /// Held during an attempt.
    turn: tokio::sync::Mutex<()>,
    failure: Mutex<Option<Failure>>,
    /// Is notified when the peer has connected to this member.
    returned: Notify,
}

/// The latest failed attempt. There is none after the peer has answered.
#[derive(Debug)]
struct Failure {
    reason: LinkError,
    pause: Duration,
    /// When the next attempt may begin.
    retry_at: Instant,
}

impl Attempts {
    /// Connects, unless an attempt has just failed: its error is then returned at once. Waits while
    /// another attempt is under way.
    pub(crate) async fn attempt<T>(
        &self,
        connect: impl Future<Output = Result<T, LinkError>>,
    ) -> Result<T, LinkError> {
        let _turn = self.turn.lock().await;
        // This check follows the wait for the turn, so that callers that waited share the failure.
        // Otherwise each of them would need a timeout of its own to find out that the peer is away.
        if let Some(reason) = self.recent_failure() {
            return Err(reason);
        }
        let (began, outcome) = (Instant::now(), connect.await);
        if let Err(reason) = &outcome {
            let mut failure = self.failure.lock();
            let pause = match &*failure {
                Some(former) => (former.pause * 2).min(PAUSE_MAX),
                None => PAUSE_MIN,
            };
            // An attempt that has timed out has paused already. Another second without a SYN would
            // prolong each partition.
            let retry_at = (began + pause).max(Instant::now() + PAUSE_MIN);
            *failure = Some(Failure { reason: reason.clone(), pause, retry_at });
        }
        outcome
    }

    /// Makes the next pause a short one, because the peer has answered. A connection alone does not
    /// show that, because a proxy accepts connections for a peer that is away.
    pub(crate) fn succeeded(&self) {
        *self.failure.lock() = None;
    }

    /// Shortens the current pause, because the peer has connected to this member. Otherwise a
    /// restarted peer could get no vote and no entry of this member for up to [`PAUSE_MAX`].
    pub(crate) fn peer_returned(&self) {
        *self.failure.lock() = None;
        self.returned.notify_waiters();
    }

    /// Waits before the next attempt.
    pub(crate) async fn pause(&self) {
        // This future is created before the failure is read, so that it misses no notification.
        let returned = self.returned.notified();
        let retry_at = self.failure.lock().as_ref().map(|failure| failure.retry_at);
        // A pause is needed even if no attempt has failed. A peer that accepts every connection and
        // then closes it would otherwise keep both members busy.
        let lost = Instant::now() + PAUSE_MIN;
        if let Some(retry_at) = retry_at {
            _ = time::timeout_at(retry_at, returned).await;
        }
        time::sleep_until(lost).await;
    }

    fn recent_failure(&self) -> Option<LinkError> {
        let failure = self.failure.lock();
        let recent = failure.as_ref().filter(|failure| Instant::now() < failure.retry_at);
        recent.map(|failure| failure.reason.clone())
    }
}

#[cfg(test)]
mod tests;
