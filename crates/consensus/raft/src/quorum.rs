//! Decisions by a majority, or by a majority of each half of a joint configuration (§4.3).

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use units::{ConfState, NodeId};

/// The state of an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Lost,
    Open,
    Won,
}

/// The largest number that a quorum has reached. `of` returns the number that a voter has reached.
pub(crate) fn reached(conf: &ConfState, of: impl Fn(NodeId) -> u64) -> u64 {
    majority_reached(&conf.voters, &of).min(majority_reached(&conf.voters_outgoing, &of))
}

/// Whether the voters for which `of` returns true are a quorum.
pub(crate) fn holds(conf: &ConfState, of: impl Fn(NodeId) -> bool) -> bool {
    reached(conf, |voter| u64::from(of(voter))) > 0
}

/// What the votes decide.
pub(crate) fn outcome(conf: &ConfState, votes: &BTreeMap<NodeId, bool>) -> Outcome {
    if holds(conf, |voter| votes.get(&voter) == Some(&true)) {
        Outcome::Won
    } else if !holds(conf, |voter| votes.get(&voter) != Some(&false)) {
        // Even if all missing votes were granted, there would be no quorum.
        Outcome::Lost
    } else {
        Outcome::Open
    }
}

/// The voters of both halves, without duplicates.
pub(crate) fn voters(conf: &ConfState) -> impl Iterator<Item = NodeId> {
    let incoming = &conf.voters;
    let only_outgoing = |voter: &&NodeId| incoming.binary_search(voter).is_err();
    incoming.iter().chain(conf.voters_outgoing.iter().filter(only_outgoing)).copied()
}

/// Whether the member is a voter in one of the halves.
pub(crate) fn is_voter(conf: &ConfState, node: NodeId) -> bool {
    conf.voters.binary_search(&node).is_ok() || conf.voters_outgoing.binary_search(&node).is_ok()
}

/// The largest number that a majority has reached. An empty half does not restrict the result.
fn majority_reached(voters: &[NodeId], of: impl Fn(NodeId) -> u64) -> u64 {
    match voters {
        [] => u64::MAX,
        [only] => of(*only),
        // The median of the usual cluster needs no allocation.
        &[first, second, third] => {
            let (first, second) = (of(first), of(second));
            of(third).clamp(first.min(second), first.max(second))
        }
        _ => {
            let mut reached: Vec<u64> = voters.iter().map(|voter| of(*voter)).collect();
            reached.sort_unstable();
            // More than half of the voters have reached this number or a higher one: 3 of 4, or 3
            // of 5.
            reached[(voters.len() - 1) / 2]
        }
    }
}

#[cfg(test)]
mod tests;
