//! Decides when the server closes a client's stream. There are three reasons:
//!
//! - The member is stopping.
//! - The member is *out of service*, because its data is corrupt.
//! - The member has lost its leader, and the client requires one (etcd's `hasleader` header).

use std::sync::Arc;
use std::time::Duration;

use host::MemberHandle;
use lifecycle::{Requirements, UnavailableReason};
use services::Caller;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time;
use tonic::Status;

use crate::error;

/// The leader counts as lost after this many consecutive checks without one. There is one check per
/// election timeout. etcd uses the same number.
const LEADERLESS_CHECKS: u32 = 3;

/// Notifies streams when they must close. A background task checks for a leader until the last
/// clone of this value is dropped.
#[derive(Clone)]
pub(crate) struct StreamTerminator {
    /// How long watch streams stay open after the member is asked to stop.
    pub(crate) stop_delay: Option<Duration>,
    stopping: watch::Receiver<bool>,
    leader_lost: watch::Receiver<bool>,
    out_of_service: watch::Receiver<bool>,
    _task: Arc<LeaderCheckTask>,
}

/// The receiver through which one stream learns that it must close.
pub(crate) struct StreamEndSignal {
    stopping: watch::Receiver<bool>,
    out_of_service: watch::Receiver<bool>,
    /// `None` if the client does not require a leader.
    leader_lost: Option<watch::Receiver<bool>>,
}

/// The task that polls for a leader. It is aborted on drop.
struct LeaderCheckTask(JoinHandle<()>);

/// Detects the loss of the leader from periodic checks.
#[derive(Default)]
struct LeaderMonitor {
    /// The number of consecutive checks that found no leader.
    leaderless_checks: u32,
    /// Notified by each check at which the leader counts as lost, which closes the streams that are
    /// open at that moment. A stream opened later is not affected, because a leader may have been
    /// elected in between.
    leader_lost: watch::Sender<bool>,
}

impl StreamTerminator {
    /// Spawns the task that polls for a leader, on the current Tokio runtime.
    pub(crate) fn new(
        handle: MemberHandle,
        election_timeout: Duration,
        stopping: watch::Receiver<bool>,
    ) -> Self {
        let mut monitor = LeaderMonitor::default();
        let leader_lost = monitor.leader_lost.subscribe();
        let (out_of_service_sender, out_of_service) = watch::channel(false);
        let task = tokio::spawn(async move {
            loop {
                time::sleep(election_timeout).await;
                let unavailable_reason = || {
                    handle
                        .serving_status(Requirements::LEADER)
                        .unavailable_reason(Requirements::LEADER)
                };
                monitor.check(|| unavailable_reason() != Some(UnavailableReason::NoLeader));
                let is_out_of_service =
                    unavailable_reason() == Some(UnavailableReason::OutOfService);
                out_of_service_sender.send_if_modified(|previous| {
                    std::mem::replace(previous, is_out_of_service) != is_out_of_service
                });
            }
        });
        Self {
            stop_delay: None,
            stopping,
            leader_lost,
            out_of_service,
            _task: Arc::new(LeaderCheckTask(task)),
        }
    }

    /// Returns whether the last check closed the streams that require a leader.
    pub(crate) fn is_leader_lost(&self) -> bool {
        *self.leader_lost.borrow()
    }

    /// Returns the signal that closes a stream of this caller.
    pub(crate) fn signal_for(&self, caller: &Caller) -> StreamEndSignal {
        let leader_lost = caller.requires_leader.then_some(&self.leader_lost);
        StreamEndSignal::new(&self.stopping, &self.out_of_service, leader_lost)
    }
}

impl LeaderMonitor {
    fn check(&mut self, has_leader: impl FnOnce() -> bool) {
        // The check runs under the channel's lock, so no stream can open between the check and its
        // notification.
        self.leader_lost.send_if_modified(|is_lost| {
            self.leaderless_checks =
                if has_leader() { 0 } else { LEADERLESS_CHECKS.min(self.leaderless_checks + 1) };
            *is_lost = self.leaderless_checks == LEADERLESS_CHECKS;
            *is_lost
        });
    }
}

impl StreamEndSignal {
    fn new(
        stopping: &watch::Receiver<bool>,
        out_of_service: &watch::Receiver<bool>,
        leader_lost: Option<&watch::Receiver<bool>>,
    ) -> Self {
        let mut leader_lost = leader_lost.cloned();
        if let Some(lost) = &mut leader_lost {
            drop(lost.borrow_and_update());
        }
        Self { stopping: stopping.clone(), out_of_service: out_of_service.clone(), leader_lost }
    }

    /// Fails if [`wait`](Self::wait) would return immediately.
    pub(crate) fn check(&self) -> Result<(), Status> {
        if *self.stopping.borrow() {
            Err(error::stopped())
        } else if *self.out_of_service.borrow() {
            Err(error::out_of_service())
        } else if self
            .leader_lost
            .as_ref()
            .is_some_and(|receiver| receiver.has_changed().unwrap_or(false))
        {
            Err(error::no_leader())
        } else {
            Ok(())
        }
    }

    /// Waits until the stream must close, and returns the reason.
    pub(crate) async fn wait(&mut self) -> Status {
        let Self { stopping, out_of_service, leader_lost } = self;
        let lost = async {
            let lost = leader_lost.as_mut()?;
            lost.changed().await.ok()?;
            // Keep the notification pending, so that later calls return the same reason.
            lost.mark_changed();
            Some(())
        };
        tokio::select! {
            true = async { stopping.wait_for(|stopping| *stopping).await.is_ok() } => {
                error::stopped()
            }
            true = async { out_of_service.wait_for(|is_out| *is_out).await.is_ok() } => {
                error::out_of_service()
            }
            Some(()) = lost => error::no_leader(),
            // The senders are gone.
            else => std::future::pending().await,
        }
    }
}

impl Drop for LeaderCheckTask {
    fn drop(&mut self) {
        self.0.abort();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn leader_loss_closes_only_the_streams_that_are_open_when_it_is_detected() {
        let (_stop, stopping) = watch::channel(false);
        let mut monitor = LeaderMonitor::default();
        let leader_lost = monitor.leader_lost.subscribe();
        let open = || StreamEndSignal::new(&stopping, &stopping, Some(&leader_lost));
        let reason =
            |end: &mut StreamEndSignal| Some(end.wait().now_or_never()?.message().to_owned());
        let no_leader = Some(error::no_leader().message().to_owned());
        let mut early = open();
        let mut leader_optional = StreamEndSignal::new(&stopping, &stopping, None);
        for _ in 0..LEADERLESS_CHECKS {
            assert_eq!(reason(&mut early), None);
            monitor.check(|| false);
        }
        // A leader is elected between two checks.
        let mut late = open();
        assert_eq!(reason(&mut late), None);
        monitor.check(|| true);
        assert_eq!((reason(&mut late), reason(&mut leader_optional)), (None, None));
        assert_eq!(reason(&mut early), no_leader);
        (0..LEADERLESS_CHECKS).for_each(|_| monitor.check(|| false));
        assert_eq!((reason(&mut late), reason(&mut early)), (no_leader.clone(), no_leader));
    }
}
