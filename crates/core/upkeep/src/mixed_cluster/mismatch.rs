//! Decides which members stop serving when the data in a mixed cluster has diverged.
//!
//! A majority alone does not prove which data is right: all etcdd members run the same code, and
//! can be wrong in the same way. etcd also holds the data that clients saw before the migration. So
//! an etcdd member that differs takes itself out of service whenever the cluster can keep serving
//! without it.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use state::Members;
use units::NodeId;

/// How a peer's data compares with this member's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DataMatch {
    Equal,
    Different,
    /// The peer has already stopped serving its data, so that data is ignored.
    OutOfService,
}

/// This member's reaction to a comparison.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum MismatchAction {
    /// Keep serving. A diverged peer that runs etcdd makes its own decision.
    Serve,
    /// Stop serving this member's data. The member still stores the log and votes.
    LeaveService,
    /// Raise the CORRUPT alarm for these voters, which run etcd.
    Alarm(Vec<NodeId>),
}

/// Decides how the member `node` reacts to a comparison. `peers` omits the peers that could not be
/// compared, and `etcd_peers` contains those that run etcd.
pub(super) fn decide_action(
    node: NodeId,
    members: &Members,
    peers: &BTreeMap<NodeId, DataMatch>,
    etcd_peers: &BTreeSet<NodeId>,
) -> MismatchAction {
    let has_result = |id: NodeId, result| peers.get(&id) == Some(&result);
    let voters = members.current.iter().filter(|(id, member)| !member.is_learner && **id != node);
    let voters = voters.map(|(id, _)| *id);
    if members.current.get(&node).is_none_or(|local_member| local_member.is_learner) {
        let any_voter_has = |result| voters.clone().any(|id| has_result(id, result));
        let matches_no_voter =
            any_voter_has(DataMatch::Different) && !any_voter_has(DataMatch::Equal);
        return if matches_no_voter { MismatchAction::LeaveService } else { MismatchAction::Serve };
    }
    if members.is_majority(|id| has_result(id, DataMatch::Different)) {
        return MismatchAction::LeaveService;
    }
    let etcd_voters: Vec<NodeId> = voters.clone().filter(|id| etcd_peers.contains(id)).collect();
    if etcd_voters.is_empty() || !etcd_voters.iter().all(|id| has_result(*id, DataMatch::Different))
    {
        // At least one etcd voter is not known to differ from this member, or there is none. If the
        // etcd members differ among themselves, keep serving: they would also do so in a cluster
        // without etcdd.
        MismatchAction::Serve
    } else if members.is_majority(|id| id == node || has_result(id, DataMatch::Equal)) {
        // All etcd voters differ from a majority that agrees with this member.
        MismatchAction::Alarm(etcd_voters)
    } else if voters.clone().all(|id| peers.contains_key(&id)) {
        MismatchAction::LeaveService
    } else {
        MismatchAction::Serve
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;

    /// Returns the action of member 0. Each character of `text` describes a peer: `e` is equal, `d`
    /// is different, `v` is out of service (it only votes), and `s` is silent (it does not
    /// respond). Uppercase peers run etcd.
    fn action_for(is_learner: bool, text: &str) -> MismatchAction {
        let mut members = Members::default();
        let mut peers = BTreeMap::new();
        let mut etcd_peers = BTreeSet::new();
        for (id, letter) in (0..).map(NodeId).zip("-".chars().chain(text.chars())) {
            let (peer_urls, client_urls, name) = Default::default();
            let is_learner = is_learner && id.0 == 0;
            let member = state::Member { id: id.0, is_learner, peer_urls, client_urls, name };
            members.current.insert(id, member);
            etcd_peers.extend(letter.is_uppercase().then_some(id));
            let result = match letter.to_ascii_lowercase() {
                'e' => DataMatch::Equal,
                'd' => DataMatch::Different,
                'v' => DataMatch::OutOfService,
                _ => continue,
            };
            peers.insert(id, result);
        }
        decide_action(NodeId(0), &members, &peers, &etcd_peers)
    }

    #[test]
    fn an_etcdd_minority_leaves_service_and_only_a_majority_raises_the_alarm() {
        for peers in ["DD", "D", "dd", "Dv", "DDDe", "DDe"] {
            assert_eq!(action_for(false, peers), MismatchAction::LeaveService, "{peers}");
        }
        for peers in ["", "EE", "ED", "Ds", "DS", "Ed", "ed", "DDSe"] {
            assert_eq!(action_for(false, peers), MismatchAction::Serve, "{peers}");
        }
        assert_eq!(action_for(false, "De"), MismatchAction::Alarm(vec![NodeId(1)]));
    }

    #[test]
    fn a_learner_never_raises_the_alarm() {
        assert_eq!(action_for(true, "DSS"), MismatchAction::LeaveService);
        assert_eq!(action_for(true, "Dee"), MismatchAction::Serve);
    }
}
