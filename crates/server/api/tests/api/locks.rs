//! The services for locks and elections.

use proto::etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest, RangeRequest};
use proto::v3electionpb::{CampaignRequest, LeaderRequest, ProclaimRequest, ResignRequest};
use proto::v3lockpb::{LockRequest, UnlockRequest};
use tonic::Code;

use crate::world::{TTL, World, assert_refused, within};

async fn lease(world: &World, id: i64) -> i64 {
    let granted = world.lease().lease_grant(LeaseGrantRequest { ttl: TTL, id }).await;
    granted.expect("the id is free").into_inner().id
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_goes_to_the_next_caller() {
    let world = World::new().await;
    let request = |lease| LockRequest { name: "l".into(), lease };
    let first = lease(&world, 0x1f).await;
    let locked = within("the lock", world.lock().lock(request(first))).await;
    let locked = locked.expect("the lock is free").into_inner();
    assert_eq!(
        (&locked.key[..], locked.header.map(|header| header.revision)),
        (&b"l/1f"[..], Some(2))
    );

    let second = lease(&world, 0x2f).await;
    let mut waiting = tokio::spawn({
        let (mut client, request) = (world.lock(), request(second));
        async move { client.lock(request).await }
    });
    // The second caller waits as soon as its key exists.
    world.until("the second key", |state| state.snapshot.revision().0 == 3).await;
    tokio::select! {
        biased;
        early = &mut waiting => panic!("the lock is held, but {early:?}"),
        () = std::future::ready(()) => {}
    }
    world.lock().unlock(UnlockRequest { key: locked.key }).await.expect("each key can be deleted");
    let locked = within("the lock", waiting).await.expect("it does not panic");
    assert_eq!(locked.expect("the lock is free").into_inner().key, "l/2f");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_caller_that_gives_up_leaves_no_key() {
    let world = World::new().await;
    let request = |lease| LockRequest { name: "l".into(), lease };
    let first = lease(&world, 1).await;
    world.lock().lock(request(first)).await.expect("the lock is free");
    let second = lease(&world, 2).await;
    let waiting = tokio::spawn({
        let (mut client, request) = (world.lock(), request(second));
        async move { client.lock(request).await }
    });
    world.until("the second key", |state| state.snapshot.revision().0 == 3).await;
    waiting.abort();
    world.until("its deletion", |state| state.snapshot.revision().0 == 4).await;
    let all = RangeRequest { key: "l/".into(), range_end: "l0".into(), ..Default::default() };
    let kept = world.kv().range(all).await.expect("it is readable").into_inner().kvs;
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
    let request = LockRequest { name: "l".into(), lease: 99 };
    assert_refused(world.lock().lock(request).await, Code::Unknown, words);
    let id = lease(&world, 5).await;
    world.lock().lock(LockRequest { name: "l".into(), lease: id }).await.expect("it is free");
    // The end of the lease releases the lock.
    world.lease().lease_revoke(LeaseRevokeRequest { id }).await.expect("the lease exists");
    let mut client = world.lock();
    let request = LockRequest { name: "l".into(), lease: 0 };
    within("the lock", client.lock(request)).await.expect("it is free");
}
