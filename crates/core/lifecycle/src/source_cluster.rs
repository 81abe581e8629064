//! Keeps a member that was restored alone from serving next to the cluster that it came from.
//!
//! The member from which a cluster has grown still has flags that name only itself, as with
//! kubeadm. If an operator restores it with those flags, it is the sole voter of a second cluster,
//! at an address that clients use. So before such a member first runs, it asks the voters that its
//! snapshot lists: the *source cluster*.
//!
//! The member waits if one of them has a leader on the snapshot's timeline or a later one, and
//! lists the member's peer URL as a voter. It then keeps waiting, also after a restart, until no
//! such voter responds, and the last one that did refuses connections. Otherwise an election, a
//! partition or the removal of the member would let it serve.

use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use recovery::{Timeline, TimelineId};
use serde::{Deserialize, Serialize};
use state::{Member, Members};

/// How long the voters have to respond. If they are lost, this delays the recovery.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The cluster that a snapshot was saved from.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct SourceCluster {
    timeline: TimelineId,
    /// The peer URLs of its voters.
    voters: Vec<String>,
    /// The peer URL of the voter for which the restored member has last waited.
    blocker: Option<String>,
}

/// The result of asking the voters of the source cluster. A voter that is in neither list is
/// unreachable.
#[derive(Clone, Debug, Default)]
pub struct SourceRound {
    /// The responses.
    pub responses: Vec<SourceResponse>,
    /// The peer URLs that refuse connections, so that no member runs there.
    pub stopped: Vec<String>,
}

/// The response of one voter of the source cluster.
#[derive(Clone, Debug)]
pub struct SourceResponse {
    /// The peer URL that was asked.
    pub url: String,
    /// The voter's timeline.
    pub timeline: Timeline,
    /// Whether the voter is the leader, or is connected to its leader.
    pub has_leader: bool,
    /// The voter's member list.
    pub members: Vec<Member>,
}

impl SourceCluster {
    /// Describes the cluster of a snapshot. Returns `None` if the snapshot has no timeline.
    #[must_use]
    pub fn of(timeline: &Timeline, members: &Members) -> Option<Self> {
        let voters = members.current.values().filter(|member| !member.is_learner);
        let voters = voters.flat_map(|member| member.peer_urls.clone()).collect();
        Some(Self { timeline: timeline.id?, voters, blocker: None })
    }

    /// Returns the peer URLs that a member with `own_urls` must ask.
    pub(crate) fn urls_to_ask(&self, own_urls: &[&str]) -> Vec<String> {
        self.voters.iter().filter(|url| !own_urls.contains(&url.as_str())).cloned().collect()
    }

    /// Returns the URL of a voter for which the member with `own_urls` must wait, and remembers
    /// that there was one.
    pub(crate) fn find_blocker(
        &mut self,
        own_urls: &[&str],
        round: &SourceRound,
    ) -> Option<String> {
        let is_own_voter = |member: &Member| {
            !member.is_learner && member.peer_urls.iter().any(|url| own_urls.contains(&&**url))
        };
        let running = round.responses.iter().find(|response| {
            let works = response.has_leader && response.members.iter().any(is_own_voter);
            response.timeline.continues(self.timeline) && (works || self.blocker.is_some())
        });
        if let Some(response) = running {
            self.blocker = Some(response.url.clone());
            return self.blocker.clone();
        }
        self.blocker.clone().filter(|url| {
            !round.stopped.contains(url) && round.responses.iter().all(|it| it.url != *url)
        })
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;

    fn source() -> SourceCluster {
        let voters = vec!["own".into(), "other".into()];
        SourceCluster { timeline: TimelineId(0xa), voters, blocker: None }
    }

    /// Builds a response whose member list has the restored member if `is_learner` is set.
    fn response(timeline: &str, has_leader: bool, is_learner: Option<bool>) -> SourceRound {
        let own = |is_learner| {
            let (peer_urls, name, client_urls) = (vec!["own".into()], String::new(), Vec::new());
            Member { id: 1, peer_urls, is_learner, name, client_urls }
        };
        let response = SourceResponse {
            url: "other".into(),
            timeline: timeline.parse().unwrap(),
            has_leader,
            members: Vec::from_iter(is_learner.map(own)),
        };
        SourceRound { responses: vec![response], stopped: Vec::new() }
    }

    #[test]
    fn only_a_working_cluster_on_the_timeline_that_lists_the_member_as_a_voter_blocks_it() {
        assert_eq!(source().urls_to_ask(&["own"]), ["other"]);
        for (timeline, has_leader, is_learner, is_blocked) in [
            ("a", true, Some(false), true),
            ("b,a@5+0", true, Some(false), true),
            ("a", false, Some(false), false),
            ("a", true, Some(true), false),
            ("a", true, None, false),
            ("b", true, Some(false), false),
        ] {
            let responses = response(timeline, has_leader, is_learner);
            let blocker = source().find_blocker(&["own"], &responses);
            assert_eq!(blocker.is_some(), is_blocked, "{responses:?}");
        }
    }

    #[test]
    fn a_blocked_member_waits_until_the_last_voter_has_stopped() {
        let mut source = source();
        let mut waits = |round| source.find_blocker(&["own"], &round).is_some();
        assert!(!waits(SourceRound::default()));
        assert!(waits(response("a", true, Some(false))));
        assert!(waits(response("a", false, None)));
        assert!(waits(SourceRound::default()), "it may be partitioned");
        assert!(!waits(SourceRound { stopped: vec!["other".into()], ..SourceRound::default() }));
        assert!(!waits(response("b", true, Some(false))));
    }
}
