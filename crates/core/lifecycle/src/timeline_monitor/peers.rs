//! The timeline monitor's view of the member's peers, and its bookkeeping for periodic requests to
//! them. The monitor is the background task that detects whether a restore or `--force-new-cluster`
//! has replaced the member's cluster.

use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use units::NodeId;

use crate::facts::MemberView;

/// The local state of a running member, which is known without contacting its peers.
#[derive(Clone, Debug)]
pub struct MonitorObservation {
    /// The member's applied state and connections.
    pub view: MemberView,
    /// The leader, unless the member has lost its connection to it.
    pub leader: Option<NodeId>,
    /// With `--autopilot`, the peer URLs of all hosts that the cluster knows. A host that is not a
    /// member now may rejoin later.
    pub machine_urls: Vec<String>,
}

/// The state of a request that is sent periodically, with at most one in flight.
#[derive(Debug, Default)]
pub(super) struct PeriodicRequest<T> {
    /// When the in-flight request started.
    in_flight_since: Option<Duration>,
    /// When the last completed request started, and its result.
    last_completed: Option<(Duration, T)>,
}

impl MonitorObservation {
    /// Returns the peers that this member monitors. A follower skips the learners, because there
    /// can be many, and the leader monitors them.
    pub(super) fn monitored_peers(&self) -> Vec<NodeId> {
        let own_id = self.view.identity.node;
        let is_follower = self.leader.is_some_and(|leader| leader != own_id);
        let members = self.view.members.current.iter();
        let monitored =
            members.filter(|(id, member)| **id != own_id && !(is_follower && member.is_learner));
        monitored.map(|(id, _)| *id).collect()
    }

    pub(super) fn urls_of(&self, peer: NodeId) -> &[String] {
        self.view.members.current.get(&peer).map_or(&[], |member| &member.peer_urls)
    }
}

impl<T> PeriodicRequest<T> {
    /// Marks a request as started and returns true, unless one is in flight or the last one started
    /// less than `interval` ago.
    pub(super) fn try_start(&mut self, now: Duration, interval: Duration) -> bool {
        let is_due = self.in_flight_since.is_none()
            && self
                .last_completed
                .as_ref()
                .is_none_or(|(started_at, _)| now >= *started_at + interval);
        if is_due {
            self.in_flight_since = Some(now);
        }
        is_due
    }

    pub(super) fn finish(&mut self, result: T) {
        self.last_completed = self.in_flight_since.take().map(|started_at| (started_at, result));
    }

    pub(super) fn is_in_flight(&self) -> bool {
        self.in_flight_since.is_some()
    }

    /// Returns the result of the last completed request.
    pub(super) fn result(&self) -> Option<&T> {
        self.result_since(Duration::ZERO)
    }

    /// Returns the last result, if its request started at `time` or later.
    pub(super) fn result_since(&self, time: Duration) -> Option<&T> {
        self.last_completed
            .as_ref()
            .filter(|(started_at, _)| *started_at >= time)
            .map(|(_, result)| result)
    }
}
