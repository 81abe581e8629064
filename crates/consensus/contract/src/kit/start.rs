//! Checks what a member starts with: its first hard state, and what its configuration allows.

use core::time::Duration;

use units::HardState;

use crate::{Config, ReadPolicy, Start};

/// The hard state with which a member of a cluster of several members starts.
///
/// # Panics
///
/// If the start or the configuration contradicts itself.
#[must_use]
pub fn first_state(config: &Config, start: &Start) -> HardState {
    let (head, last) = (start.marker.position, start.last);
    // The commit index in the log may lag behind, because a change of it alone is not synced. The
    // engine applies only committed entries.
    let commit = start.hard_state.commit.max(start.applied);
    assert!(
        head.index <= start.applied && commit <= last.index,
        "the log from {head:?} to {last:?} does not fit commit index {commit} and applied index {}",
        start.applied
    );
    assert!(
        Duration::ZERO < config.heartbeat && config.heartbeat < config.election_timeout,
        "the heartbeat interval must be positive and shorter than the election timeout"
    );
    let by_lease = config.reads == ReadPolicy::Lease;
    assert!(config.check_quorum || !by_lease, "reads by lease require `check_quorum`");
    // The hard state can be older than the log if the member crashed between installing a snapshot
    // and the next write. The member has not voted in the newer term then, so it has no vote to
    // keep.
    match start.hard_state {
        old if old.term < last.term => HardState { term: last.term, vote: None, commit },
        state => HardState { commit, ..state },
    }
}

/// Whether a member with this configuration may ask for pre-votes before its election timeout.
/// Pre-votes change no term, and with `check_quorum` the members that have a live leader ignore
/// them. So an early campaign cannot depose that leader.
#[must_use]
pub fn may_campaign_early(config: &Config) -> bool {
    config.pre_vote && config.check_quorum
}

/// Whether a follower with this configuration may stop ignoring candidates before the election
/// timeout. A leader that answers reads by its lease relies on that whole timeout (§6.4.1).
#[must_use]
pub fn may_forget_leader(config: &Config) -> bool {
    may_campaign_early(config) && config.reads == ReadPolicy::Quorum
}
