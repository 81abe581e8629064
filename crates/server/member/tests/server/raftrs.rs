//! Tests a cluster in which some members run the raft-rs library, and others run etcdd's own Raft.

use proto::etcdserverpb::maintenance_client::MaintenanceClient;
use proto::etcdserverpb::{MoveLeaderRequest, StatusRequest};

use crate::parts::start_when_released;
use crate::test_node::{TestNode, get, initial_cluster, put, start_together, stop_all, within};

/// Both implementations use the same messages, so a cluster can switch between them one member at a
/// time. This test kills a leader of each kind, and restarts it with the other implementation.
#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_of_raft_and_raftrs_members_loses_no_write_on_leader_failure() {
    let raft = "--consensus=raft";
    let raftrs = "--consensus=raftrs";
    let nodes = ["a", "b", "c"].map(TestNode::new);
    let mut choices = [raft, raftrs, raft];
    let configs = [0, 1, 2].map(|nth| nodes[nth].config(&initial_cluster(&nodes), &[choices[nth]]));
    let mut members: Vec<_> = start_together(configs).await.into_iter().map(Some).collect();
    let mut keys = Vec::new();
    for (leader, before, after) in [(0, "a", "b"), (1, "c", "d")] {
        transfer_leadership(&nodes, leader).await;
        put(&nodes[leader], before, "v").await;
        drop(members[leader].take());
        put(&nodes[(leader + 1) % 3], after, "v").await;
        choices[leader] = if choices[leader] == raft { raftrs } else { raft };
        let config = || nodes[leader].config(&initial_cluster(&nodes), &[choices[leader]]);
        members[leader] = Some(within("the restart", start_when_released(&config)).await);
        keys.extend([before, after]);
        for (node, choice) in nodes.iter().zip(choices) {
            for key in &keys {
                let found = get(node, key).await;
                assert_eq!(found.as_deref(), Some(&b"v"[..]), "{key}, {choice}");
            }
        }
    }
    stop_all(members.into_iter().flatten()).await;
}

/// Makes `nodes[target]` the leader.
async fn transfer_leadership(nodes: &[TestNode; 3], target: usize) {
    let target_id = id_and_leader(&nodes[target]).await.0;
    within("the leader", async {
        loop {
            for node in nodes {
                let (id, leader) = id_and_leader(node).await;
                if leader == target_id {
                    return;
                }
                if leader == id {
                    let mut client = MaintenanceClient::new(node.connect().await);
                    // The member may have lost its leadership meanwhile.
                    client.move_leader(MoveLeaderRequest { target_id }).await.ok();
                }
            }
        }
    })
    .await;
}

/// Returns the member's ID, and the leader ID that the member reports.
async fn id_and_leader(node: &TestNode) -> (u64, u64) {
    let mut client = MaintenanceClient::new(node.connect().await);
    let status = within("the status", client.status(StatusRequest::default())).await;
    let status = status.expect("the member responds").into_inner();
    (status.header.expect("responses have a header").member_id, status.leader)
}
