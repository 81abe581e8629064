//! Remembers which callers were refused, so that each change is logged once.

use std::collections::BTreeMap;

use units::{ClusterId, NodeId};

use crate::{Introduction, Refusal};

/// The most refused callers that are remembered: enough for the members of several clusters. The
/// limit protects the memory against callers that invent ids.
const REFUSED_MAX: usize = 64;

/// The callers that were refused, each with the reason, until they are admitted.
///
/// # Invariants
///
/// - There are at most [`REFUSED_MAX`]. To make room for another one, one is forgotten, and its
///   next refusal is logged again.
#[derive(Debug, Default)]
pub(crate) struct RefusedPeers(BTreeMap<(ClusterId, NodeId), Refusal>);

impl RefusedPeers {
    /// Records a verdict. Returns whether it differs from the caller's previous one. A caller
    /// without a previous verdict counts as admitted.
    pub(crate) fn is_news(&mut self, caller: &Introduction, verdict: Result<(), Refusal>) -> bool {
        let name = (caller.cluster, caller.from);
        let Err(refusal) = verdict else { return self.0.remove(&name).is_some() };
        if self.0.len() >= REFUSED_MAX && !self.0.contains_key(&name) {
            self.0.pop_first();
        }
        self.0.insert(name, refusal) != Some(refusal)
    }
}

#[cfg(test)]
mod tests {
    use units::{ClusterId, NodeId};

    use super::{REFUSED_MAX, RefusedPeers};
    use crate::{Introduction, Refusal};

    fn caller(cluster: u64, from: u64) -> Introduction {
        let (cluster, from) = (ClusterId(cluster), NodeId(from));
        Introduction { cluster, from, to: NodeId(1), urls: Vec::new() }
    }

    #[test]
    fn each_change_is_reported_once() {
        let mut refused_peers = RefusedPeers::default();
        let foreign = Err(Refusal::AnotherCluster);
        assert!(!refused_peers.is_news(&caller(1, 2), Ok(())), "it was never refused");
        for caller in [caller(9, 2), caller(9, 3), caller(8, 2)] {
            assert!(refused_peers.is_news(&caller, foreign));
            assert!(!refused_peers.is_news(&caller, foreign));
        }
        assert!(refused_peers.is_news(&caller(9, 2), Err(Refusal::Removed)), "for another reason");
        assert!(refused_peers.is_news(&caller(9, 2), Ok(())));
        assert!(!refused_peers.is_news(&caller(9, 2), Ok(())));
        assert!(refused_peers.is_news(&caller(9, 2), foreign), "it was admitted in between");
    }

    #[test]
    fn the_memory_is_bounded() {
        let mut refused_peers = RefusedPeers::default();
        for from in 0..1000 {
            assert!(refused_peers.is_news(&caller(9, from), Err(Refusal::Unknown)));
        }
        assert_eq!(refused_peers.0.len(), REFUSED_MAX);
    }
}
