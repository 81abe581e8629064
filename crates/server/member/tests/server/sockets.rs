//! Members whose peers connect over Unix sockets, and members that share their ports.

use crate::seat::{Seat, add_voter, get, put, start, stop};

/// A member whose peers connect to a socket in its folder.
fn behind_a_socket(name: &str) -> Seat {
    let mut seat = Seat::new(name);
    seat.peer_url = format!("unix://{}", seat.folder.path().join("peers").display());
    seat
}

#[tokio::test(flavor = "multi_thread")]
async fn members_can_talk_over_unix_sockets() {
    let (first, second) = (behind_a_socket("a"), behind_a_socket("b"));
    let founder = start(first.alone(&[])).await;
    add_voter(&first, &second.peer_url).await.expect("it is added");
    // The new member asks the first one over its socket for the list of members.
    let cluster = format!("{},{}", first.listing(), second.listing());
    let joined = start(second.config(&cluster, &["--initial-cluster-state=existing"])).await;
    put(&second, "a", "1").await;
    assert_eq!(get(&first, "a").await.as_deref(), Some(&b"1"[..]));
    stop(joined).await;
    stop(founder).await;
}

/// A member can start while another process still has its port, if both ask for that.
#[tokio::test(flavor = "multi_thread")]
async fn two_members_can_share_a_port() {
    const SHARED: &[&str] = &["--socket-reuse-port", "--socket-reuse-address"];
    let (first, mut second) = (Seat::new("a"), Seat::new("a"));
    second.client_url.clone_from(&first.client_url);
    second.peer_url.clone_from(&first.peer_url);
    let member = start(first.alone(SHARED)).await;
    let successor = start(second.alone(SHARED)).await;
    stop(member).await;
    put(&second, "a", "1").await;
    assert_eq!(get(&second, "a").await.as_deref(), Some(&b"1"[..]));
    stop(successor).await;
}
