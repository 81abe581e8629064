//! Tests of peer connections over Unix sockets, and of members that share their ports.

use crate::test_node::{TestNode, add_voter, get, put, start, stop};

/// Creates a node whose peer URL is a Unix socket in its temporary directory.
fn with_unix_peer_url(name: &str) -> TestNode {
    let mut node = TestNode::new(name);
    node.peer_url = format!("unix://{}", node.dir.path().join("peers").display());
    node
}

#[tokio::test(flavor = "multi_thread")]
async fn peers_can_connect_over_unix_sockets() {
    let first = with_unix_peer_url("a");
    let second = with_unix_peer_url("b");
    let first_member = start(first.solo_config(&[])).await;
    add_voter(&first, &second.peer_url).await.expect("it is added");
    // The new member fetches the member list from the first one over that socket.
    let cluster = format!("{},{}", first.initial_cluster_entry(), second.initial_cluster_entry());
    let joined = start(second.config(&cluster, &["--initial-cluster-state=existing"])).await;
    put(&second, "a", "1").await;
    assert_eq!(get(&first, "a").await.as_deref(), Some(&b"1"[..]));
    stop(joined).await;
    stop(first_member).await;
}

/// If both members have `--socket-reuse-port`, the second can start while the first is still bound
/// to the same ports.
#[tokio::test(flavor = "multi_thread")]
async fn two_members_can_share_a_port() {
    const SHARED: &[&str] = &["--socket-reuse-port", "--socket-reuse-address"];
    let first = TestNode::new("a");
    let mut second = TestNode::new("a");
    second.client_url.clone_from(&first.client_url);
    second.peer_url.clone_from(&first.peer_url);
    let member = start(first.solo_config(SHARED)).await;
    let successor = start(second.solo_config(SHARED)).await;
    stop(member).await;
    put(&second, "a", "1").await;
    assert_eq!(get(&second, "a").await.as_deref(), Some(&b"1"[..]));
    stop(successor).await;
}
