//! The services for locks and elections.

use proto::etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest};
use proto::v3electionpb::{CampaignRequest, LeaderRequest, ProclaimRequest, ResignRequest};
use proto::v3lockpb::lock_client::LockClient;
use proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest};
use tonic::{Code, Status};

use crate::world::{Plain, TTL, World, assert_refused, get, within};

async fn lease(world: &World, id: i64) -> i64 {
    let granted = world.lease().lease_grant(LeaseGrantRequest { ttl: TTL, id }).await;
    granted.expect("the id is free").into_inner().id
}

async fn lock(mut client: LockClient<Plain>, lease: i64) -> Result<LockResponse, Status> {
    let request = LockRequest { name: "l".into(), lease };
    Ok(within("the lock", client.lock(request)).await?.into_inner())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_goes_to_the_next_caller() {
    let world = World::new().await;
    let first = lease(&world, 0x1f).await;
    let locked = lock(world.lock(), first).await.expect("the lock is free");
    assert_eq!(
        (&locked.key[..], locked.header.map(|header| header.revision)),
        (&b"l/1f"[..], Some(2))
    );

    let second = lease(&world, 0x2f).await;
    let mut waiting = tokio::spawn(lock(world.lock(), second));
    // The second caller waits as soon as its key exists.
    world.until("the second key", |state| state.snapshot.revision().0 == 3).await;
    tokio::select! {
        biased;
        early = &mut waiting => panic!("the lock is held, but {early:?}"),
        () = std::future::ready(()) => {}
    }
    world.lock().unlock(UnlockRequest { key: locked.key }).await.expect("each key can be deleted");
    let locked = waiting.await.expect("it does not panic");
    assert_eq!(locked.expect("the lock is free").key, "l/2f");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_caller_that_gives_up_leaves_no_key() {
    let world = World::new().await;
    let first = lease(&world, 1).await;
    lock(world.lock(), first).await.expect("the lock is free");
    let second = lease(&world, 2).await;
    let waiting = tokio::spawn(lock(world.lock(), second));
    world.until("the second key", |state| state.snapshot.revision().0 == 3).await;
    waiting.abort();
    world.until("its deletion", |state| state.snapshot.revision().0 == 4).await;
    let kept = world.kv().range(get("l/", "l0")).await.expect("it is readable").into_inner().kvs;
    assert_eq!(kept.iter().map(|kv| &kv.key[..]).collect::<Vec<_>>(), [b"l/1"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_election_has_one_leader() {
    let world = World::new().await;
    let mut election = world.election();
    let ask = || LeaderRequest { name: "e".into() };
    assert_refused(election.leader(ask()).await, Code::Unknown, "election: no leader");
    let mut observed = election.observe(ask()).await.expect("it is opened").into_inner();
    let campaign = CampaignRequest { name: "e".into(), lease: 0, value: "one".into() };
    let won = election.campaign(campaign).await.expect("there is no other candidate");
    let leader = won.into_inner().leader;
    let seen = within("the leader", observed.message()).await.expect("the stream goes on");
    assert_eq!(seen.and_then(|seen| seen.kv).map(|kv| kv.value), Some("one".into()));

    let proclaim = ProclaimRequest { leader: leader.clone(), value: "two".into() };
    election.proclaim(proclaim).await.expect("it leads");
    let seen = within("the value", observed.message()).await.expect("the stream goes on");
    assert_eq!(seen.and_then(|seen| seen.kv).map(|kv| kv.value), Some("two".into()));
    let known = election.leader(ask()).await.expect("there is one").into_inner();
    assert_eq!(known.kv.map(|kv| kv.value), Some("two".into()));

    election.resign(ResignRequest { leader: leader.clone() }).await.expect("it leads");
    let late = ProclaimRequest { leader, value: "three".into() };
    assert_refused(election.proclaim(late).await, Code::Unknown, "election: not leader");
    let words = "\"leader\" field must be provided";
    assert_refused(election.resign(ResignRequest::default()).await, Code::Unknown, words);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_needs_an_existing_lease() {
    let world = World::new().await;
    let words = "etcdserver: requested lease not found";
    assert_refused(lock(world.lock(), 99).await, Code::Unknown, words);
    let id = lease(&world, 5).await;
    lock(world.lock(), id).await.expect("it is free");
    // The end of the lease releases the lock.
    world.lease().lease_revoke(LeaseRevokeRequest { id }).await.expect("the lease exists");
    lock(world.lock(), 0).await.expect("it is free");
}
