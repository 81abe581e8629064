//! Opens the state machine of a stopped member, for offline tools.

use std::sync::Arc;
use std::time::Duration;

use backend::Backend;
use raftlog::Marker;
use state::{Budget, LeaseConfig, Published, ReplicatedState};
use units::NodeId;

use crate::Error;

/// The limits of one compaction step. Latency does not matter offline, so they only bound memory
/// use.
const COMPACTION_BUDGET: Budget = Budget { versions_max: 4096, bytes_max: 16 << 20 };

/// The minimum lease TTL with etcd's default timeouts, in seconds.
const TTL_MIN_S: i64 = 2;

/// Opens the state machine without writing to the engine. `learners_max` matters only if the caller
/// applies an entry that adds a learner.
pub(crate) fn open(
    backend: &Arc<dyn Backend>,
    learners_max: usize,
) -> Result<ReplicatedState, Error> {
    // This state machine is never the leader, so lease timing does not matter.
    let lease = LeaseConfig {
        ttl_min_s: TTL_MIN_S,
        election_timeout: Duration::ZERO,
        retry: Duration::ZERO,
        checkpoint_every: None,
    };
    let config = state::Config {
        node: NodeId(u64::MAX),
        lease,
        quota_bytes: None,
        learners_max,
        store_checkpoints: false,
        retention: None,
        level: state::Level::NEWEST,
    };
    let machine = ReplicatedState::open(Arc::clone(backend), config)?;
    if let Some(reason) = machine.published().out_of_service() {
        return Err(Error::DataDir(format!(
            "this member is out of service {reason}; use the data of another member"
        )));
    }
    Ok(machine)
}

/// Returns the state that a member would serve if it started with this engine.
pub(crate) fn published(backend: &Arc<dyn Backend>) -> Result<Arc<Published>, Error> {
    Ok(open(backend, 0)?.published().clone())
}

/// Runs the pending compaction to completion, if there is one.
pub(crate) fn finish_compaction(machine: &mut ReplicatedState) -> Result<(), Error> {
    while machine.compaction_step(COMPACTION_BUDGET)?.is_some() {}
    Ok(())
}

/// Returns the snapshot marker for this state: its applied position and its membership. The
/// member's Raft log continues after that position.
pub(crate) fn marker(published: &Published) -> Marker {
    Marker { position: published.applied, conf_state: published.conf_state.as_ref().clone() }
}
