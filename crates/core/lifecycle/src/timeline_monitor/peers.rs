//! What the monitor knows about the member's peers.

use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use units::NodeId;

use crate::facts::MemberView;

/// What a running member knows without asking its peers.
#[derive(Clone, Debug)]
pub struct MonitorObservation {
    /// Its state and its connections.
    pub view: MemberView,
    /// Its leader, unless it has lost the connection to that.
    pub leader: Option<NodeId>,
    /// The peer URLs of the machines that may return.
    pub machine_urls: Vec<String>,
}

/// A request that is repeated, one at a time.
#[derive(Debug, Default)]
pub(super) struct PeriodicRequest<T> {
    /// When the running request began.
    in_flight_since: Option<Duration>,
    /// When the last finished request began, and its result.
    last: Option<(Duration, T)>,
}

impl MonitorObservation {
    /// The other members that this one checks. A follower leaves the learners to its leader,
    /// because there can be many.
    pub(super) fn monitored_peers(&self) -> Vec<NodeId> {
        let own = self.view.identity.node;
        let is_follower = self.leader.is_some_and(|leader| leader != own);
        let members = self.view.members.current.iter();
        let monitored = members.filter(|(id, it)| **id != own && !(is_follower && it.is_learner));
        monitored.map(|(id, _)| *id).collect()
    }

    pub(super) fn urls_of(&self, peer: NodeId) -> &[String] {
        self.view.members.current.get(&peer).map_or(&[], |member| &member.peer_urls)
    }
}

impl<T> PeriodicRequest<T> {
    /// Begins a request, unless one runs, or the last one began less than `interval` ago.
    pub(super) fn try_start(&mut self, now: Duration, interval: Duration) -> bool {
        let is_due = self.in_flight_since.is_none()
            && self.last.as_ref().is_none_or(|(started_at, _)| now >= *started_at + interval);
        if is_due {
            self.in_flight_since = Some(now);
        }
        is_due
    }

    pub(super) fn finish(&mut self, result: T) {
        self.last = self.in_flight_since.take().map(|started_at| (started_at, result));
    }

    pub(super) fn is_in_flight(&self) -> bool {
        self.in_flight_since.is_some()
    }

    /// The last result.
    pub(super) fn result(&self) -> Option<&T> {
        self.result_since(Duration::ZERO)
    }

    /// The last result, if its request began at this time or later.
    pub(super) fn result_since(&self, time: Duration) -> Option<&T> {
        self.last.as_ref().filter(|(started_at, _)| *started_at >= time).map(|(_, result)| result)
    }
}
