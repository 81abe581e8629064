//! A cluster in which some members run raft-rs.

use proto::etcdserverpb::maintenance_client::MaintenanceClient;
use proto::etcdserverpb::{MoveLeaderRequest, StatusRequest};

use crate::parts::again;
use crate::seat::{Seat, get, listing, put, start_together, stop_all, within};

/// Both implementations send the same messages, so a cluster can change from one to the other,
/// member by member. Here a leader of each kind is killed, and restarts with the other
/// implementation.
#[tokio::test(flavor = "multi_thread")]
async fn members_of_raft_and_of_raftrs_lose_nothing_with_their_leaders() {
    let [ours, theirs] = ["--consensus=raft", "--consensus=raftrs"];
    let seats = ["a", "b", "c"].map(Seat::new);
    let mut choices = [ours, theirs, ours];
    let configs = [0, 1, 2].map(|nth| seats[nth].config(&listing(&seats), &[choices[nth]]));
    let mut members: Vec<_> = start_together(configs).await.into_iter().map(Some).collect();
    let mut keys = Vec::new();
    for (leader, before, after) in [(0, "a", "b"), (1, "c", "d")] {
        lead(&seats, leader).await;
        put(&seats[leader], before, "v").await;
        drop(members[leader].take());
        put(&seats[(leader + 1) % 3], after, "v").await;
        choices[leader] = if choices[leader] == ours { theirs } else { ours };
        let config = || seats[leader].config(&listing(&seats), &[choices[leader]]);
        members[leader] = Some(within("the end of the former one", again(&config)).await);
        keys.extend([before, after]);
        for (seat, choice) in seats.iter().zip(choices) {
            for key in &keys {
                let found = get(seat, key).await;
                assert_eq!(found.as_deref(), Some(&b"v"[..]), "{key}, {choice}");
            }
        }
    }
    stop_all(members.into_iter().flatten()).await;
}

/// Makes this member the leader.
async fn lead(seats: &[Seat; 3], wanted: usize) {
    let target_id = status(&seats[wanted]).await.0;
    within("the leader", async {
        loop {
            for seat in seats {
                let (id, leader) = status(seat).await;
                if leader == target_id {
                    return;
                }
                if leader == id {
                    let mut client = MaintenanceClient::new(seat.connect().await);
                    // The member may have lost its leadership meanwhile.
                    client.move_leader(MoveLeaderRequest { target_id }).await.ok();
                }
            }
        }
    })
    .await;
}

/// The ids of the member and of the leader that it knows.
async fn status(seat: &Seat) -> (u64, u64) {
    let mut client = MaintenanceClient::new(seat.connect().await);
    let status = within("the status", client.status(StatusRequest::default())).await;
    let status = status.expect("the member answers").into_inner();
    (status.header.expect("answers have a header").member_id, status.leader)
}
