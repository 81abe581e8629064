//! Runs the conformance tests and randomized tests on `Raftrs`, with many members in one process.
//! The tests control the clock, the disks and the network.

// The randomized tests are shared with `etcdd-raft`.
#[path = "../../../raft/tests/raft/made_up.rs"]
mod made_up;
#[path = "../../../raft/tests/raft/oracle.rs"]
mod oracle;
#[path = "../../../raft/tests/raft/random.rs"]
mod random;
#[path = "../../../raft/tests/raft/show.rs"]
#[expect(dead_code, reason = "the other part's scripts show more")]
mod show;

use consensus::{Config, Consensus, Start};
use consensus_raftrs::Raftrs;
use raft::Raft;
use units::Time;

fn make(now: Time, config: Config, start: Start) -> Box<dyn Consensus> {
    Box::new(Raftrs::new(now, config, start))
}

/// Uses `Raftrs` if the sum of the member's ID and last index is even, and `etcdd-raft` otherwise.
/// A member can therefore switch implementations when it restarts.
fn make_either(now: Time, config: Config, start: Start) -> Box<dyn Consensus> {
    if (config.id.0 + start.last.index.0).is_multiple_of(2) {
        make(now, config, start)
    } else {
        Box::new(Raft::new(now, config, start))
    }
}

consensus::suite!(make);
consensus::suite_of_peers!(make);
consensus::suite!(make; a_heartbeat_commits_no_entry_of_an_old_copy);

/// Runs the conformance tests on clusters that combine both implementations.
mod mixed {
    consensus::suite_of_peers!(super::make_either);
}

#[test]
fn no_fault_loses_a_committed_entry() {
    random::nothing_committed_is_lost(make);
}

#[test]
fn mixed_clusters_lose_no_committed_entry() {
    random::nothing_committed_is_lost(make_either);
}

#[test]
fn no_message_panics() {
    made_up::no_message_panics(make);
}
