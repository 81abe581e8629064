//! Tests for the `Lock` and `Election` services.

use proto::etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest};
use proto::v3electionpb::{CampaignRequest, LeaderRequest, ProclaimRequest, ResignRequest};
use proto::v3lockpb::lock_client::LockClient;
use proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest};
use tonic::{Code, Status};

use crate::test_member::{InProcessChannel, TTL, TestMember, assert_refused, get, within};

async fn lease(server: &TestMember, id: i64) -> i64 {
    let granted = server.lease().lease_grant(LeaseGrantRequest { ttl: TTL, id }).await;
    granted.expect("the lease ID is unused").into_inner().id
}

async fn lock(
    mut client: LockClient<InProcessChannel>,
    lease: i64,
) -> Result<LockResponse, Status> {
    let request = LockRequest { name: "l".into(), lease };
    Ok(within("the lock", client.lock(request)).await?.into_inner())
}

#[tokio::test(flavor = "multi_thread")]
async fn unlocking_passes_the_lock_to_the_next_waiter() {
    let server = TestMember::new().await;
    let first = lease(&server, 0x1f).await;
    let locked = lock(server.lock(), first).await.expect("the lock is free");
    assert_eq!(
        (&locked.key[..], locked.header.map(|header| header.revision)),
        (&b"l/1f"[..], Some(2))
    );

    let second = lease(&server, 0x2f).await;
    let mut waiting = tokio::spawn(lock(server.lock(), second));
    // The second caller is waiting once its key exists.
    server.wait_until("the second key", |state| state.snapshot.revision().0 == 3).await;
    tokio::select! {
        biased;
        early = &mut waiting => panic!("the second caller should wait, but got {early:?}"),
        () = std::future::ready(()) => {}
    }
    server.lock().unlock(UnlockRequest { key: locked.key }).await.expect("unlock failed");
    let locked = waiting.await.expect("the task panicked");
    assert_eq!(locked.expect("the lock is free").key, "l/2f");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_canceled_lock_call_leaves_no_key() {
    let server = TestMember::new().await;
    let first = lease(&server, 1).await;
    lock(server.lock(), first).await.expect("the lock is free");
    let second = lease(&server, 2).await;
    let waiting = tokio::spawn(lock(server.lock(), second));
    server.wait_until("the second key", |state| state.snapshot.revision().0 == 3).await;
    waiting.abort();
    server.wait_until("the key's deletion", |state| state.snapshot.revision().0 == 4).await;
    let remaining =
        server.kv().range(get("l/", "l0")).await.expect("range failed").into_inner().kvs;
    assert_eq!(remaining.iter().map(|kv| &kv.key[..]).collect::<Vec<_>>(), [b"l/1"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_election_has_one_leader() {
    let server = TestMember::new().await;
    let mut election = server.election();
    let leader_request = || LeaderRequest { name: "e".into() };
    assert_refused(election.leader(leader_request()).await, Code::Unknown, "election: no leader");
    let mut observed =
        election.observe(leader_request()).await.expect("failed to open stream").into_inner();
    let campaign = CampaignRequest { name: "e".into(), lease: 0, value: "one".into() };
    let campaign_response = election.campaign(campaign).await.expect("there is no other candidate");
    let leader = campaign_response.into_inner().leader;
    let observation = within("the leader", observed.message()).await.expect("the stream failed");
    assert_eq!(
        observation.and_then(|observation| observation.kv).map(|kv| kv.value),
        Some("one".into())
    );

    let proclaim = ProclaimRequest { leader: leader.clone(), value: "two".into() };
    election.proclaim(proclaim).await.expect("the caller is the leader");
    let observation = within("the value", observed.message()).await.expect("the stream failed");
    assert_eq!(
        observation.and_then(|observation| observation.kv).map(|kv| kv.value),
        Some("two".into())
    );
    let current_leader =
        election.leader(leader_request()).await.expect("a leader is elected").into_inner();
    assert_eq!(current_leader.kv.map(|kv| kv.value), Some("two".into()));

    election
        .resign(ResignRequest { leader: leader.clone() })
        .await
        .expect("the caller is the leader");
    let late = ProclaimRequest { leader, value: "three".into() };
    assert_refused(election.proclaim(late).await, Code::Unknown, "election: not leader");
    let message = "\"leader\" field must be provided";
    assert_refused(election.resign(ResignRequest::default()).await, Code::Unknown, message);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_needs_an_existing_lease() {
    let server = TestMember::new().await;
    let message = "etcdserver: requested lease not found";
    assert_refused(lock(server.lock(), 99).await, Code::Unknown, message);
    let id = lease(&server, 5).await;
    lock(server.lock(), id).await.expect("the lock is free");
    // Revoking the lease releases the lock.
    server.lease().lease_revoke(LeaseRevokeRequest { id }).await.expect("the lease exists");
    lock(server.lock(), 0).await.expect("the lock is free");
}
