//! Decides who gives way when members of an open cluster differ.
//!
//! Members that run one program can all be wrong in the same way, and etcd has the data that
//! clients had before. So etcdd gives way wherever the cluster can serve without it.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use state::Members;
use units::NodeId;

/// How a peer's data compares with this member's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DataMatch {
    Equal,
    Different,
    /// The peer is out of service, so its data does not matter.
    OutOfService,
}

/// What this member does.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum MismatchAction {
    /// It serves on. A peer that runs etcdd and differs decides about itself.
    Serve,
    LeaveService,
    /// It raises the alarm CORRUPT for these voters, which run etcd.
    Alarm(Vec<NodeId>),
}

/// The verdict of the member `node`. `peers` lacks those that could not be compared.
pub(super) fn decide_action(
    node: NodeId,
    members: &Members,
    peers: &BTreeMap<NodeId, DataMatch>,
    etcd: &BTreeSet<NodeId>,
) -> MismatchAction {
    let has_result = |id: NodeId, result| peers.get(&id) == Some(&result);
    let voters = members.current.iter().filter(|(id, member)| !member.is_learner && **id != node);
    let voters = voters.map(|(id, _)| *id);
    if members.current.get(&node).is_none_or(|own| own.is_learner) {
        let any = |result| voters.clone().any(|id| has_result(id, result));
        let is_alone = any(DataMatch::Different) && !any(DataMatch::Equal);
        return if is_alone { MismatchAction::LeaveService } else { MismatchAction::Serve };
    }
    if members.is_majority(|id| has_result(id, DataMatch::Different)) {
        return MismatchAction::LeaveService;
    }
    let etcd_voters: Vec<NodeId> = voters.clone().filter(|id| etcd.contains(id)).collect();
    if etcd_voters.is_empty() || !etcd_voters.iter().all(|id| has_result(*id, DataMatch::Different))
    {
        // If members that run etcd differ among themselves, they would also serve without etcdd.
        MismatchAction::Serve
    } else if members.is_majority(|id| id == node || has_result(id, DataMatch::Equal)) {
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

    /// The verdict of the member 0. Each character is a peer that is equal, different, void or
    /// silent. Capitals run etcd.
    fn action_for(is_learner: bool, text: &str) -> MismatchAction {
        let (mut members, mut peers, mut etcd) =
            (Members::default(), BTreeMap::new(), BTreeSet::new());
        for (id, letter) in (0..).map(NodeId).zip("-".chars().chain(text.chars())) {
            let (peer_urls, client_urls, name) = Default::default();
            let is_learner = is_learner && id.0 == 0;
            let member = state::Member { id: id.0, is_learner, peer_urls, client_urls, name };
            members.current.insert(id, member);
            etcd.extend(letter.is_uppercase().then_some(id));
            let result = match letter.to_ascii_lowercase() {
                'e' => DataMatch::Equal,
                'd' => DataMatch::Different,
                'v' => DataMatch::OutOfService,
                _ => continue,
            };
            peers.insert(id, result);
        }
        decide_action(NodeId(0), &members, &peers, &etcd)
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
