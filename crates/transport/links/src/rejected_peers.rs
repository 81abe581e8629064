//! Remembers which callers were refused, so that each change is logged once.

use std::collections::BTreeMap;

use units::{ClusterId, NodeId};

use crate::{HelloRejection, PeerHello};

/// The most refused callers that are remembered: enough for the members of several clusters. The
/// limit protects the memory against callers that invent ids.
const REJECTED_MAX: usize = 64;

/// The callers that were refused, each with the reason, until they are admitted.
///
/// # Invariants
///
/// - There are at most [`REJECTED_MAX`]. To make room for another one, one is forgotten, and its
///   next refusal is logged again.
#[derive(Debug, Default)]
pub(crate) struct RejectedPeers(BTreeMap<(ClusterId, NodeId), HelloRejection>);

impl RejectedPeers {
    /// Records a verdict. Returns whether it differs from the caller's previous one. A caller
    /// without a previous verdict counts as admitted.
    pub(crate) fn record(
        &mut self,
        caller: &PeerHello,
        admission: Result<(), HelloRejection>,
    ) -> bool {
        let key = (caller.cluster, caller.from);
        let Err(rejection) = admission else { return self.0.remove(&key).is_some() };
        if self.0.len() >= REJECTED_MAX && !self.0.contains_key(&key) {
            self.0.pop_first();
        }
        self.0.insert(key, rejection) != Some(rejection)
    }
}

#[cfg(test)]
mod tests {
    use units::{ClusterId, NodeId};

    use super::{REJECTED_MAX, RejectedPeers};
    use crate::{HelloRejection, PeerHello};

    fn caller(cluster: u64, from: u64) -> PeerHello {
        let (cluster, from) = (ClusterId(cluster), NodeId(from));
        PeerHello { cluster, from, to: NodeId(1), urls: Vec::new() }
    }

    #[test]
    fn each_change_is_reported_once() {
        let mut rejected = RejectedPeers::default();
        let foreign = Err(HelloRejection::ClusterMismatch);
        assert!(!rejected.record(&caller(1, 2), Ok(())), "it was never refused");
        for caller in [caller(9, 2), caller(9, 3), caller(8, 2)] {
            assert!(rejected.record(&caller, foreign));
            assert!(!rejected.record(&caller, foreign));
        }
        assert!(rejected.record(&caller(9, 2), Err(HelloRejection::Removed)), "for another reason");
        assert!(rejected.record(&caller(9, 2), Ok(())));
        assert!(!rejected.record(&caller(9, 2), Ok(())));
        assert!(rejected.record(&caller(9, 2), foreign), "it was admitted in between");
    }

    #[test]
    fn the_number_of_remembered_callers_is_bounded() {
        let mut rejected = RejectedPeers::default();
        for from in 0..1000 {
            assert!(rejected.record(&caller(9, from), Err(HelloRejection::UnknownSender)));
        }
        assert_eq!(rejected.0.len(), REJECTED_MAX);
    }
}
