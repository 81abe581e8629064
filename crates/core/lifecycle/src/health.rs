//! Assesses a member's health, to decide whether its clients would be better served by another
//! member.
//!
//! A member makes its own linearizable read at short intervals: the *probe*. A probe is *late* if
//! it takes an election timeout or longer. That can be the member's own problem: it may be
//! partitioned in either direction, be far behind, or have a full or stalled disk. But probes are
//! also late during an election, and while all members apply a long command. So a member compares
//! its probe with those of its peers before it redirects its clients.

use alloc::collections::BTreeMap;
use core::time::Duration;

use state::Members;
use units::NodeId;
use upkeep::peer_rpc::ProbeReport;

/// A member's health, as assessed from its own probes and those of its peers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ServingHealth {
    /// The member serves normally, or no other member is likely to do better.
    #[default]
    Healthy,
    /// The member rejects writes that need disk space, and another member has space.
    LowOnSpace,
    /// Like [`LowOnSpace`](Self::LowOnSpace), but the disk is full. The member is about to fall
    /// behind.
    OutOfSpace,
    /// The probe is late, and the member cannot reach a quorum.
    Partitioned,
    /// The probe is late and has not completed, although another member serves normally.
    Stalled,
    /// The probes are late, although another member serves normally, but they do complete.
    Slow,
    /// Like [`Stalled`](Self::Stalled), and the disk is full. etcd would exit in this state.
    StalledOutOfSpace,
    /// The member serves normally, but an operator is about to stop it.
    Drained,
}

/// The probe status that each peer has reported. A peer that has not responded in time has no
/// entry.
#[derive(Debug, Default)]
pub struct PeerReports(pub BTreeMap<NodeId, ProbeReport>);

/// How long a probe may take before the member counts as partitioned or stalled. It adapts to
/// recent probe latency. On overloaded machines, both probes and peer responses are late, and
/// redirecting clients would only add load.
#[derive(Clone, Copy, Debug, Default)]
pub struct ProbeGracePeriod(Duration);

impl ProbeGracePeriod {
    /// Records the latency of a successful probe. The grace period becomes four times that latency,
    /// up to `request_timeout`, but shrinks by at most a quarter per probe.
    pub fn record(&mut self, latency: Duration, request_timeout: Duration) {
        self.0 = (4 * latency).min(request_timeout).max(self.0 * 3 / 4);
    }

    /// Returns whether `waited` is still within the grace period.
    #[must_use]
    pub fn covers(self, waited: Duration) -> bool {
        waited < self.0
    }
}

impl ServingHealth {
    /// Returns whether the member passes its readiness check.
    #[must_use]
    pub fn is_ready(self) -> bool {
        matches!(self, Self::Healthy | Self::LowOnSpace | Self::OutOfSpace)
    }

    /// Returns whether writes and linearizable reads make no progress on this member.
    #[must_use]
    pub fn is_stuck(self) -> bool {
        matches!(self, Self::Partitioned | Self::Stalled | Self::StalledOutOfSpace)
    }

    /// Returns whether a stream that could move to another member should stay on this one.
    #[must_use]
    pub fn can_keep_streams(self) -> bool {
        matches!(self, Self::Healthy | Self::LowOnSpace | Self::Drained)
    }

    /// Describes the problem, for the log and the health endpoints.
    #[must_use]
    pub fn problem(self) -> Option<&'static str> {
        match self {
            Self::Healthy => None,
            Self::LowOnSpace => Some("this member is low on disk space"),
            Self::Partitioned => Some("this member reaches no quorum"),
            Self::Stalled | Self::Slow => {
                Some("this member is behind the others, or does not reach the leader")
            }
            Self::OutOfSpace | Self::StalledOutOfSpace => Some("this member's disk is full"),
            Self::Drained => Some("this member is drained"),
        }
    }
}

impl PeerReports {
    /// Assesses the local member, whose probe has been pending for `waited`, which is at least an
    /// election timeout.
    #[must_use]
    pub fn assess_late_probe(
        &self,
        local_id: NodeId,
        members: &Members,
        waited: Duration,
        election_timeout: Duration,
    ) -> ServingHealth {
        if self.contains(ProbeReport::Timely) || self.contains(ProbeReport::LowOnSpace) {
            return ServingHealth::Stalled;
        }
        // No peer serves normally. If a quorum is reachable and waiting too, no other member would
        // do better. A peer that runs no probes counts as waiting only as long as an election may
        // take.
        let may_be_election = waited < 2 * election_timeout;
        let is_also_waiting = |id| match self.0.get(&id) {
            Some(ProbeReport::Unknown) => may_be_election,
            report => id == local_id || report.is_some(),
        };
        if members.is_majority(is_also_waiting) {
            ServingHealth::Healthy
        } else {
            ServingHealth::Partitioned
        }
    }

    /// Assesses a member that has caught up, but is low on disk space. It counts as healthy if its
    /// peers are low on space too. Returns `None` if no report says anything about disk space.
    #[must_use]
    pub fn assess_low_on_space(&self) -> Option<ServingHealth> {
        if [ProbeReport::Timely, ProbeReport::SucceededLate, ProbeReport::Unknown]
            .into_iter()
            .any(|report| self.contains(report))
        {
            return Some(ServingHealth::LowOnSpace);
        }
        self.contains(ProbeReport::LowOnSpace).then_some(ServingHealth::Healthy)
    }

    fn contains(&self, expected: ProbeReport) -> bool {
        self.0.values().any(|report| *report == expected)
    }

    /// Returns whether the leader's report shows that it still has a quorum.
    #[must_use]
    pub fn confirms_leader(&self, leader: NodeId) -> bool {
        matches!(self.0.get(&leader), Some(ProbeReport::Timely | ProbeReport::LowOnSpace))
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use ProbeReport::{LowOnSpace, Overdue, SucceededLate, Timely, Unknown};
    use state::Member;

    use super::*;

    fn member(id: u64) -> Member {
        Member { id, peer_urls: vec![], is_learner: false, name: "".into(), client_urls: vec![] }
    }

    fn reports(peer_reports: &[ProbeReport]) -> PeerReports {
        PeerReports((2..).map(NodeId).zip(peer_reports.iter().copied()).collect())
    }

    #[test]
    fn a_member_with_a_late_probe_is_healthy_only_while_a_quorum_is_late_too() {
        for (voters, peer_reports, waited_s, expected) in [
            (3, &[][..], 1, ServingHealth::Partitioned),
            (3, &[Overdue], 9, ServingHealth::Healthy),
            (5, &[Overdue], 1, ServingHealth::Partitioned),
            (3, &[Overdue, Timely], 1, ServingHealth::Stalled),
            (3, &[LowOnSpace], 1, ServingHealth::Stalled),
            (3, &[Unknown], 1, ServingHealth::Healthy),
            (3, &[Unknown], 2, ServingHealth::Partitioned),
            (1, &[], 9, ServingHealth::Healthy),
        ] {
            let mut members = Members::default();
            members.current.extend((1..=voters).map(|id| (NodeId(id), member(id))));
            let [waited, election] = [waited_s, 1].map(Duration::from_secs);
            let health =
                reports(peer_reports).assess_late_probe(NodeId(1), &members, waited, election);
            assert_eq!(health, expected, "{voters} voters, {peer_reports:?} after {waited:?}");
        }
    }

    #[test]
    fn slow_probes_extend_the_grace_period_temporarily() {
        let mut grace = ProbeGracePeriod::default();
        let [one, two, seven] = [1, 2, 7].map(Duration::from_secs);
        grace.record(one, seven);
        assert!(grace.covers(two) && !grace.covers(seven));
        (0..5).for_each(|_| grace.record(Duration::ZERO, seven));
        assert!(!grace.covers(one));
    }

    #[test]
    fn writes_are_diverted_only_if_another_member_has_space() {
        assert_eq!(
            reports(&[LowOnSpace, Overdue]).assess_low_on_space(),
            Some(ServingHealth::Healthy)
        );
        assert_eq!(reports(&[Overdue]).assess_low_on_space(), None);
        assert_eq!(
            reports(&[SucceededLate]).assess_low_on_space(),
            Some(ServingHealth::LowOnSpace)
        );
        assert_eq!(
            reports(&[LowOnSpace, Timely]).assess_low_on_space(),
            Some(ServingHealth::LowOnSpace)
        );
    }
}
