//! Remembers which incoming peer connections were rejected and why, so that a caller that keeps
//! retrying is logged only once.

use std::collections::BTreeMap;

use units::{ClusterId, NodeId};

use crate::{HelloRejection, PeerHello};

/// The maximum number of remembered callers, which is enough for the members of several clusters.
/// The limit bounds memory use if callers make up IDs.
const REJECTED_MAX: usize = 64;

/// The latest rejection reason of each caller. An entry is removed when its caller is admitted.
///
/// # Invariants
///
/// - There are at most [`REJECTED_MAX`] entries. When the map is full, one is evicted, and that
///   caller's next rejection is logged again.
#[derive(Debug, Default)]
pub(crate) struct RejectedPeers(BTreeMap<(ClusterId, NodeId), HelloRejection>);

impl RejectedPeers {
    /// Records whether a caller was admitted. Returns whether that differs from its previous
    /// outcome. A caller without an entry counts as previously admitted.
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
        let cluster = ClusterId(cluster);
        let from = NodeId(from);
        PeerHello { cluster, from, to: NodeId(1), urls: Vec::new() }
    }

    #[test]
    fn a_repeated_rejection_is_reported_only_once() {
        let mut rejected = RejectedPeers::default();
        let cluster_mismatch = Err(HelloRejection::ClusterMismatch);
        assert!(!rejected.record(&caller(1, 2), Ok(())), "there is no earlier rejection");
        for caller in [caller(9, 2), caller(9, 3), caller(8, 2)] {
            assert!(rejected.record(&caller, cluster_mismatch));
            assert!(!rejected.record(&caller, cluster_mismatch));
        }
        assert!(rejected.record(&caller(9, 2), Err(HelloRejection::Removed)), "the reason changed");
        assert!(rejected.record(&caller(9, 2), Ok(())));
        assert!(!rejected.record(&caller(9, 2), Ok(())));
        assert!(rejected.record(&caller(9, 2), cluster_mismatch), "admission resets the entry");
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
