//! Whether a member's clients would fare better at another member.
//!
//! A member makes a linearizable read of its own at short intervals: the *probe*. It is late if the
//! member is cut off in any direction or is far behind, and if its disk is full or stalls. It is
//! also late in an election, and while all members apply a long command. So a member asks its peers
//! before it gives up its clients.

use alloc::collections::BTreeMap;
use core::time::Duration;

use state::Members;
use units::NodeId;
use upkeep::peer_rpc::ProbeReport;

/// What a member's probes and peers say about it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ServingHealth {
    /// It serves, or no other member is likely to do better.
    #[default]
    Healthy,
    /// It refuses writes for lack of disk space, and another member has space.
    LowOnSpace,
    /// Like [`LowOnSpace`](Self::LowOnSpace), and its disk is full. It is about to fall behind.
    OutOfSpace,
    /// Its probe is late, and it reaches no quorum.
    Partitioned,
    /// Its probe is late, although another member serves.
    Behind,
    /// Like [`Behind`](Self::Behind), but its probes do complete.
    Slow,
    /// Like [`Behind`](Self::Behind), and its disk is full. etcd would exit.
    BehindAndFull,
    /// It serves, and an operator is about to stop it.
    Drained,
}

/// The answers of a member's peers. A peer that has not answered in time is missing.
#[derive(Debug, Default)]
pub struct PeerReports(pub BTreeMap<NodeId, ProbeReport>);

/// How long a probe may take before silent peers count as lost. On overloaded machines, probes and
/// answers are both late, and clients that were sent away would only add work.
#[derive(Clone, Copy, Debug, Default)]
pub struct ProbeGracePeriod(Duration);

impl ProbeGracePeriod {
    /// Takes the duration of a probe that has succeeded. Its effect fades within some probes.
    pub fn record(&mut self, took: Duration, request_timeout: Duration) {
        self.0 = (4 * took).min(request_timeout).max(self.0 * 3 / 4);
    }

    /// Whether it is usual for a probe to wait for so long.
    #[must_use]
    pub fn covers(self, waited: Duration) -> bool {
        waited < self.0
    }
}

impl ServingHealth {
    /// Whether the member passes its readiness check.
    #[must_use]
    pub fn is_ready(self) -> bool {
        matches!(self, Self::Healthy | Self::LowOnSpace | Self::OutOfSpace)
    }

    /// Whether writes and linearizable reads make no progress at the member.
    #[must_use]
    pub fn is_stuck(self) -> bool {
        matches!(self, Self::Partitioned | Self::Behind | Self::BehindAndFull)
    }

    /// Whether a stream that could move to another member should stay.
    #[must_use]
    pub fn can_keep_streams(self) -> bool {
        matches!(self, Self::Healthy | Self::LowOnSpace | Self::Drained)
    }

    /// What is wrong, for the log and the health pages.
    #[must_use]
    pub fn problem(self) -> Option<&'static str> {
        match self {
            Self::Healthy => None,
            Self::LowOnSpace => Some("this member is low on disk space"),
            Self::Partitioned => Some("this member reaches no quorum"),
            Self::Behind | Self::Slow => {
                Some("this member is behind the others, or does not reach the leader")
            }
            Self::OutOfSpace | Self::BehindAndFull => Some("this member's disk is full"),
            Self::Drained => Some("this member is drained"),
        }
    }
}

impl PeerReports {
    /// The fitness of the member `own`, whose probe has `waited` for an election timeout or longer.
    #[must_use]
    pub fn assess_late(
        &self,
        own: NodeId,
        members: &Members,
        waited: Duration,
        election_timeout: Duration,
    ) -> ServingHealth {
        if self.has(ProbeReport::Timely) || self.has(ProbeReport::LowOnSpace) {
            return ServingHealth::Behind;
        }
        let may_be_election = waited < 2 * election_timeout;
        let is_also_waiting = |id| match self.0.get(&id) {
            Some(ProbeReport::Unknown) => may_be_election,
            report => id == own || report.is_some(),
        };
        if members.is_majority(is_also_waiting) {
            ServingHealth::Healthy
        } else {
            ServingHealth::Partitioned
        }
    }

    /// The fitness of a member that is current, and is low on space. `None` if no answer says
    /// anything about space.
    #[must_use]
    pub fn assess_low_on_space(&self) -> Option<ServingHealth> {
        if [ProbeReport::Timely, ProbeReport::Slow, ProbeReport::Unknown]
            .into_iter()
            .any(|it| self.has(it))
        {
            return Some(ServingHealth::LowOnSpace);
        }
        self.has(ProbeReport::LowOnSpace).then_some(ServingHealth::Healthy)
    }

    fn has(&self, expected: ProbeReport) -> bool {
        self.0.values().any(|report| *report == expected)
    }

    /// Whether this leader still has a quorum, as far as its report shows.
    #[must_use]
    pub fn confirms_leader(&self, leader: NodeId) -> bool {
        matches!(self.0.get(&leader), Some(ProbeReport::Timely | ProbeReport::LowOnSpace))
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use ProbeReport::{Late, LowOnSpace, Slow, Timely, Unknown};
    use state::Member;

    use super::*;

    fn member(id: u64) -> Member {
        Member { id, peer_urls: vec![], is_learner: false, name: "".into(), client_urls: vec![] }
    }

    fn reports(of_peers: &[ProbeReport]) -> PeerReports {
        PeerReports((2..).map(NodeId).zip(of_peers.iter().copied()).collect())
    }

    #[test]
    fn a_member_with_a_late_probe_is_healthy_only_while_a_quorum_is_late_too() {
        for (voters, of_peers, waited_s, expected) in [
            (3, &[][..], 1, ServingHealth::Partitioned),
            (3, &[Late], 9, ServingHealth::Healthy),
            (5, &[Late], 1, ServingHealth::Partitioned),
            (3, &[Late, Timely], 1, ServingHealth::Behind),
            (3, &[LowOnSpace], 1, ServingHealth::Behind),
            (3, &[Unknown], 1, ServingHealth::Healthy),
            (3, &[Unknown], 2, ServingHealth::Partitioned),
            (1, &[], 9, ServingHealth::Healthy),
        ] {
            let mut members = Members::default();
            members.current.extend((1..=voters).map(|id| (NodeId(id), member(id))));
            let [waited, election] = [waited_s, 1].map(Duration::from_secs);
            let found = reports(of_peers).assess_late(NodeId(1), &members, waited, election);
            assert_eq!(found, expected, "{voters} voters, {of_peers:?} after {waited:?}");
        }
    }

    #[test]
    fn slow_probes_extend_the_grace_period_temporarily() {
        let (mut grace, [one, two, seven]) =
            (ProbeGracePeriod::default(), [1, 2, 7].map(Duration::from_secs));
        grace.record(one, seven);
        assert!(grace.covers(two) && !grace.covers(seven));
        (0..5).for_each(|_| grace.record(Duration::ZERO, seven));
        assert!(!grace.covers(one));
    }

    #[test]
    fn writes_are_diverted_only_if_another_member_has_space() {
        assert_eq!(
            reports(&[LowOnSpace, Late]).assess_low_on_space(),
            Some(ServingHealth::Healthy)
        );
        assert_eq!(reports(&[Late]).assess_low_on_space(), None);
        assert_eq!(reports(&[Slow]).assess_low_on_space(), Some(ServingHealth::LowOnSpace));
        assert_eq!(
            reports(&[LowOnSpace, Timely]).assess_low_on_space(),
            Some(ServingHealth::LowOnSpace)
        );
    }
}
