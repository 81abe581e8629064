//! What the monitor knows about the member's peers.

use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use units::NodeId;

use crate::facts::MemberView;

/// What a running member knows without asking its peers.
#[derive(Clone, Debug)]
pub struct Observation {
    /// Its state and its connections.
    pub view: MemberView,
    /// Its leader, unless it has lost the connection to that.
    pub leader: Option<NodeId>,
    /// The peer URLs of the machines that may return.
    pub machine_urls: Vec<String>,
}

/// A request that is repeated, one at a time.
#[derive(Debug, Default)]
pub(super) struct Probe<T> {
    /// When the running request began.
    running: Option<Duration>,
    /// When the last finished request began, and its result.
    last: Option<(Duration, T)>,
}

impl Observation {
    /// The other members that this one checks. A follower leaves the learners to its leader,
    /// because there can be many.
    pub(super) fn checked_peers(&self) -> Vec<NodeId> {
        let own = self.view.identity.node;
        let is_follower = self.leader.is_some_and(|leader| leader != own);
        let members = self.view.members.current.iter();
        let checked = members.filter(|(id, it)| **id != own && !(is_follower && it.is_learner));
        checked.map(|(id, _)| *id).collect()
    }

    pub(super) fn urls_of(&self, peer: NodeId) -> &[String] {
        self.view.members.current.get(&peer).map_or(&[], |member| &member.peer_urls)
    }
}

impl<T> Probe<T> {
    /// Begins a request, unless one runs, or the last one began less than `pause` ago.
    pub(super) fn begin(&mut self, now: Duration, pause: Duration) -> bool {
        let is_due = self.running.is_none()
            && self.last.as_ref().is_none_or(|(began, _)| now >= *began + pause);
        if is_due {
            self.running = Some(now);
        }
        is_due
    }

    pub(super) fn finish(&mut self, result: T) {
        self.last = self.running.take().map(|began| (began, result));
    }

    pub(super) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// The last result.
    pub(super) fn result(&self) -> Option<&T> {
        self.since(Duration::ZERO)
    }

    /// The last result, if its request began at this time or later.
    pub(super) fn since(&self, time: Duration) -> Option<&T> {
        self.last.as_ref().filter(|(began, _)| *began >= time).map(|(_, result)| result)
    }
}
