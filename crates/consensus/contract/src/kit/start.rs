//! Derives a member's initial Raft hard state, and decides which fast-failover optimizations are
//! safe with its configuration. Each § refers to the Raft dissertation.

use core::time::Duration;

use units::HardState;

use crate::{Config, ReadPolicy, Start};

/// Returns the hard state with which a member of a multi-member cluster starts. `start` is the
/// state recovered from disk, and its `marker` is the snapshot position after which the log begins.
///
/// # Panics
///
/// Panics if `start` or `config` is inconsistent.
#[must_use]
pub fn first_state(config: &Config, start: &Start) -> HardState {
    let head = start.marker.position;
    let last = start.last;
    // The stored commit index may lag, because a write that changes only the commit index is not
    // synced. The engine applies only committed entries, so its applied index is a lower bound too.
    let commit = start.hard_state.commit.max(start.applied);
    assert!(
        head.index <= start.applied && commit <= last.index,
        "the log from {head:?} to {last:?} must cover commit index {commit} and applied index {}",
        start.applied
    );
    assert!(
        Duration::ZERO < config.heartbeat && config.heartbeat < config.election_timeout,
        "the heartbeat interval must be positive and shorter than the election timeout"
    );
    let has_lease_reads = config.reads == ReadPolicy::Lease;
    assert!(config.check_quorum || !has_lease_reads, "lease-based reads require `check_quorum`");
    // The hard state can be older than the log if the member crashed between installing a snapshot
    // and the next write. In that case the member has not voted in the newer term, so there is no
    // vote to preserve.
    match start.hard_state {
        stale if stale.term < last.term => HardState { term: last.term, vote: None, commit },
        state => HardState { commit, ..state },
    }
}

/// Returns whether a member with this configuration may request pre-votes before its election
/// timeout. Pre-votes do not change the term, and with `check_quorum`, members that have a live
/// leader ignore them. An early campaign therefore cannot depose that leader.
#[must_use]
pub fn may_campaign_early(config: &Config) -> bool {
    config.pre_vote && config.check_quorum
}

/// Returns whether a follower with this configuration may forget a leader that seems to be down,
/// and so accept vote requests before the election timeout. This is unsafe with lease-based reads,
/// because the leader then relies on followers waiting for the full timeout (§6.4.1).
#[must_use]
pub fn may_forget_leader(config: &Config) -> bool {
    may_campaign_early(config) && config.reads == ReadPolicy::Quorum
}
