//! Quorum calculations. A quorum is a majority of the voters. A joint configuration has two
//! *halves*, the incoming and the outgoing voters, and needs a majority of each (§4.3 of the Raft
//! dissertation).

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use units::{ConfState, NodeId};

/// The state of an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum VoteResult {
    Lost,
    Pending,
    Won,
}

/// Returns the highest value that a quorum has reached, such as a match index. `value_of` returns
/// each voter's value.
pub(crate) fn quorum_value(conf: &ConfState, value_of: impl Fn(NodeId) -> u64) -> u64 {
    majority_value(&conf.voters, &value_of).min(majority_value(&conf.voters_outgoing, &value_of))
}

/// Returns whether the voters that satisfy the predicate form a quorum.
pub(crate) fn is_quorum(conf: &ConfState, predicate: impl Fn(NodeId) -> bool) -> bool {
    quorum_value(conf, |voter| u64::from(predicate(voter))) > 0
}

/// Returns the result of an election with these votes.
pub(crate) fn vote_result(conf: &ConfState, votes: &BTreeMap<NodeId, bool>) -> VoteResult {
    if is_quorum(conf, |voter| votes.get(&voter) == Some(&true)) {
        VoteResult::Won
    } else if !is_quorum(conf, |voter| votes.get(&voter) != Some(&false)) {
        // Even if all missing votes were granted, there would be no quorum.
        VoteResult::Lost
    } else {
        VoteResult::Pending
    }
}

/// Returns the voters of both halves, without duplicates.
pub(crate) fn voters(conf: &ConfState) -> impl Iterator<Item = NodeId> {
    let incoming = &conf.voters;
    let only_outgoing = |voter: &&NodeId| incoming.binary_search(voter).is_err();
    incoming.iter().chain(conf.voters_outgoing.iter().filter(only_outgoing)).copied()
}

/// Returns whether the member is a voter in either half.
pub(crate) fn is_voter(conf: &ConfState, node: NodeId) -> bool {
    conf.voters.binary_search(&node).is_ok() || conf.voters_outgoing.binary_search(&node).is_ok()
}

/// Returns the highest value that a majority of `voters` has reached. An empty half of a
/// configuration does not restrict the result.
fn majority_value(voters: &[NodeId], value_of: impl Fn(NodeId) -> u64) -> u64 {
    match voters {
        [] => u64::MAX,
        [only] => value_of(*only),
        // Three voters are the common case, and their median needs no allocation.
        &[first, second, third] => {
            let first = value_of(first);
            let second = value_of(second);
            value_of(third).clamp(first.min(second), first.max(second))
        }
        _ => {
            let mut values: Vec<u64> = voters.iter().map(|voter| value_of(*voter)).collect();
            values.sort_unstable();
            // More than half of the voters have reached this value or a higher one: 3 of 4, or 3 of
            // 5.
            values[(voters.len() - 1) / 2]
        }
    }
}

#[cfg(test)]
mod tests;
