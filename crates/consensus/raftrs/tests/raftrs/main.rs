//! Tests with many machines in one process. The tests control the clock, the disks and the network.

// The random tests of `etcdd-raft` also run with this part.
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

/// Members with an even sum of ID and last index use this part, and the others use `etcdd-raft`. So
/// a member can change its part when it restarts.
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

/// The contract also holds in clusters with both parts.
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
