//! Tests automatic compaction across a leader change.

use std::time::Duration;

use state::{Published, Retention};
use units::Revision;

use crate::cluster::{TestCluster, until, write};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_leader_compacts_revisions_beyond_the_retention() {
    let mut cluster = TestCluster::with_config(3, |config| {
        let every = Duration::from_millis(20);
        config.state.retention = Some(Retention::Revisions { kept: 3, every });
    });
    // The first write creates revision 2.
    for newest in [11, 21] {
        let leader = cluster.leader().await;
        for number in 0..10 {
            write(cluster.member(leader), "key", &format!("{number}")).await;
        }
        for (_, member) in cluster.running() {
            let is_compacted =
                |state: &Published| state.snapshot.compacted() >= Revision(newest - 3);
            until(member, "a compaction", is_compacted).await;
            let snapshot = &member.keyspace().published().snapshot;
            assert_eq!((snapshot.revision().0, snapshot.compacted().0), (newest, newest - 3));
        }
        if newest == 11 {
            cluster.kill(leader);
        }
    }
}
