//! Tests that run many Raft instances in one process, with simulated clocks, disks and network.

mod made_up;
mod oracle;
mod random;
mod script;
mod show;

use consensus::{Config, Consensus, Start};
use raft::Raft;
use units::Time;

fn make(now: Time, config: Config, start: Start) -> Box<dyn Consensus> {
    Box::new(Raft::new(now, config, start))
}

#[test]
fn no_fault_loses_a_committed_entry() {
    random::nothing_committed_is_lost(make);
}

#[test]
fn no_message_panics() {
    made_up::no_message_panics(make);
}

/// Defines a test for each directory in `tests/scripts`, and a test that no directory is missing.
macro_rules! topics {
    ($($topic:ident),* $(,)?) => {
        $(#[test]
        fn $topic() {
            script::run_topic(stringify!($topic));
        })*

        #[test]
        fn every_topic_is_run() {
            let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/scripts");
            let listed = std::fs::read_dir(folder).expect("`tests/scripts` can be listed");
            let mut topics: Vec<_> = listed
                .map(|entry| entry.expect("a folder's entry is readable").file_name())
                .collect();
            topics.sort();
            assert_eq!(topics, [$(stringify!($topic)),*]);
        }
    };
}

topics! {
    async_writes,
    check_quorum,
    elections,
    flow_control,
    joint,
    learners,
    leases,
    limits,
    membership,
    pre_vote,
    proposals,
    reads,
    replication,
    restart,
    snapshots,
    stickiness,
    stray,
    transfer,
}

/// Runs the conformance suite of the `Consensus` contract.
mod suite {
    use crate::make;

    consensus::suite!(make);
    consensus::suite_of_peers!(make);
    consensus::suite!(make; a_heartbeat_commits_no_entry_of_an_old_copy);
}
