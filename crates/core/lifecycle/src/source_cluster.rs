//! Keeps a member that was restored alone from serving next to the cluster that it came from.
//!
//! The member from which a cluster has grown still has flags that name only itself, as with
//! kubeadm. If an operator restores it with those flags, it is the sole voter of a second cluster,
//! at an address that clients use. So before such a member first runs, it asks the voters that its
//! snapshot lists: the *source cluster*.
//!
//! The member waits if one of them has a leader on the snapshot's timeline or a later one, and
//! lists the member's peer URL as a voter. Only an operator ends that wait. A cluster that is
//! silent may just be partitioned or restarting, and the member would fence it.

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
    /// The peer URL at which the restored member has found the cluster working.
    working_at: Option<String>,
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
        Some(Self { timeline: timeline.id?, voters, working_at: None })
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
        responses: &[SourceResponse],
    ) -> Option<String> {
        let is_own_voter = |member: &Member| {
            !member.is_learner && member.peer_urls.iter().any(|url| own_urls.contains(&&**url))
        };
        let is_source = |response: &&SourceResponse| {
            response.timeline.continues(self.timeline) && response.members.iter().any(is_own_voter)
        };
        let sources = Vec::from_iter(responses.iter().filter(is_source));
        // A quorum without a leader is electing one, perhaps because this member was its leader.
        let working = sources.iter().find(|response| {
            let voters = response.members.iter().filter(|member| !member.is_learner).count();
            response.has_leader || 2 * sources.len() > voters
        });
        self.working_at = self.working_at.take().or(working.map(|it| it.url.clone()));
        self.working_at.clone()
    }

    /// Makes the next start ask the cluster again. Returns whether the member was waiting.
    pub fn release(&mut self) -> bool {
        self.working_at.take().is_some()
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;

    fn source() -> SourceCluster {
        let voters = vec!["own".into(), "other".into()];
        SourceCluster { timeline: TimelineId(0xa), voters, working_at: None }
    }

    /// Builds a response whose member list has the restored member if `is_learner` is set.
    fn response(timeline: &str, has_leader: bool, is_learner: Option<bool>) -> [SourceResponse; 1] {
        let own = |is_learner| {
            let peer_urls = vec!["own".into()];
            let name = String::new();
            let client_urls = Vec::new();
            Member { id: 1, peer_urls, is_learner, name, client_urls }
        };
        let other = Member { id: 2, peer_urls: vec!["other".into()], ..own(false) };
        [SourceResponse {
            url: "other".into(),
            timeline: timeline.parse().unwrap(),
            has_leader,
            members: is_learner.map(own).into_iter().chain([other]).collect(),
        }]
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
    fn a_quorum_that_is_electing_a_leader_blocks_the_member() {
        let [response] = response("a", false, Some(false));
        assert!(source().find_blocker(&["own"], &[response.clone(), response]).is_some());
    }

    #[test]
    fn a_blocked_member_waits_until_it_is_released() {
        let mut source = source();
        assert!(source.find_blocker(&["own"], &response("a", true, Some(false))).is_some());
        assert_eq!(source.find_blocker(&["own"], &[]).as_deref(), Some("other"));
        assert!(source.release());
        assert_eq!(source.find_blocker(&["own"], &[]), None);
    }
}
