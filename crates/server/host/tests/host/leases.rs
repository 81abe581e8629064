//! Tests leases, including across leader changes.

use std::time::Duration;

use bytes::Bytes;
use host::{Error, Inline, LeaseKeys, MemberHandle, TimeoutCause};
use node::LAG_MAX;
use state::{Command, Level, Outcome, Published, Refusal, TABLES};
use tokio::task::JoinSet;
use units::{LeaseId, NodeId};

use crate::cluster::{
    TestCluster, put, put_with, read_local, retry_on_timeout, until, until_idle, until_status,
    value_in, within,
};
use crate::elections::NEVER;

pub(crate) const LEASE: LeaseId = LeaseId(77);

/// A lease TTL that is longer than any test.
const TTL_S: i64 = 3600;

pub(crate) fn grant(ttl_s: i64) -> Command {
    let mut command = Command::default();
    let grant = command.lease_grant.get_or_insert_default();
    grant.id = LEASE.0;
    grant.ttl = ttl_s;
    command
}

/// Grants the lease and attaches a key. Retries if a short lease expires in between.
async fn grant_with_key(cluster: &TestCluster, at: NodeId, ttl_s: i64) {
    within("a key with a lease", async {
        loop {
            let granted = cluster.member(at).keyspace().propose(grant(ttl_s)).await;
            assert!(matches!(granted, Ok(Outcome::LeaseGrant(_))), "{granted:?}");
            match cluster.member(at).keyspace().propose(put_with("leased", "1", LEASE)).await {
                Ok(_) => return,
                Err(error) => assert_eq!(error, Error::Refused(Refusal::LeaseNotFound)),
            }
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_expired_lease_deletes_its_keys_even_after_a_leader_change() {
    let mut cluster = TestCluster::new(3);
    // Each round has one revision for the put, and one for the deletion.
    for deleted in [3, 5] {
        let leader = cluster.leader().await;
        grant_with_key(&cluster, leader, 1).await;
        if deleted == 5 {
            cluster.kill(leader);
        }
        for (_, member) in cluster.running() {
            until(member, "its end", |state| state.snapshot.revision().0 == deleted).await;
            assert_eq!(read_local(member, "leased"), None);
        }
        let leader = cluster.member(cluster.leader().await);
        assert_eq!(
            retry_on_timeout(|| leader.keyspace().time_to_live(LEASE, LeaseKeys::Named)).await,
            Ok(None)
        );
    }
    cluster.assert_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_member_renews_a_lease() {
    let (cluster, leader) = TestCluster::with_leader(3).await;
    grant_with_key(&cluster, leader, TTL_S).await;
    for (_, member) in cluster.running() {
        assert_eq!(retry_on_timeout(|| member.keyspace().keep_alive(LEASE)).await, Ok(Some(TTL_S)));
        assert_eq!(retry_on_timeout(|| member.keyspace().keep_alive(LeaseId(5))).await, Ok(None));
        let ttl =
            retry_on_timeout(|| member.keyspace().time_to_live(LEASE, LeaseKeys::Named)).await;
        let ttl = ttl.expect("there is a leader").expect("there is the lease");
        assert!(ttl.ttl_s == TTL_S && (TTL_S / 2..=TTL_S).contains(&ttl.remaining_s));
        assert_eq!(ttl.keys, ["leased"]);
        let unknown =
            retry_on_timeout(|| member.keyspace().time_to_live(LeaseId(5), LeaseKeys::Omitted))
                .await;
        assert_eq!(unknown, Ok(None));
        until(member, "the lease", |state| value_in(state, "leased").is_some()).await;
        assert_eq!(within("an answer", member.keyspace().leases()).await, Ok(vec![LEASE]));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_leader_gives_leases_their_ttl_plus_two_election_timeouts() {
    let mut cluster =
        TestCluster::with_config(3, |config| config.state.lease.election_timeout = NEVER);
    let leader = cluster.leader().await;
    grant_with_key(&cluster, leader, TTL_S).await;
    assert!(remaining_s(&cluster).await <= TTL_S);
    cluster.kill(leader);
    // A lease reports at most its TTL. Without the extension, it would report less, because some
    // time has passed.
    assert_eq!(remaining_s(&cluster).await, TTL_S);
}

/// Returns the lease's remaining TTL, as the leader reports it.
async fn remaining_s(cluster: &TestCluster) -> i64 {
    let leader = cluster.member(cluster.leader().await);
    let ttl = retry_on_timeout(|| leader.keyspace().time_to_live(LEASE, LeaseKeys::Omitted)).await;
    ttl.expect("there is a leader").expect("there is the lease").remaining_s
}

/// Returns the lease's record in the engine.
fn stored_lease(state: &Published) -> Option<Bytes> {
    let leases = TABLES.into_iter().find(|table| table.name == "leases");
    let leases = leases.expect("leases have a table");
    state.snapshot.view().get(leases, &LEASE.0.to_be_bytes()).expect("the engine is sound")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_leader_resumes_leases_from_their_checkpoints() {
    let mut cluster = TestCluster::with_config(3, |config| {
        config.state.lease.checkpoint_every = Some(Duration::from_millis(100));
    });
    let leader = cluster.leader().await;
    grant_with_key(&cluster, leader, TTL_S).await;
    let granted = stored_lease(&cluster.member(leader).keyspace().published());
    assert!(granted.is_some());
    for (_, member) in cluster.running() {
        let is_checkpointed =
            |state: &Published| stored_lease(state).is_some_and(|_| stored_lease(state) != granted);
        until(member, "a checkpoint", is_checkpointed).await;
    }
    // A new leader takes the remaining time from memory, or after a restart from the engine.
    cluster.kill(leader);
    let in_memory = remaining_s(&cluster).await;
    let all: Vec<NodeId> = cluster.slots.keys().copied().collect();
    all.iter().for_each(|id| cluster.kill(*id));
    all.iter().for_each(|id| cluster.start(*id));
    let on_disk = remaining_s(&cluster).await;
    let below_ttl = 1..TTL_S;
    assert!(
        below_ttl.contains(&in_memory) && below_ttl.contains(&on_disk),
        "{in_memory} {on_disk}"
    );
    // A renewal restores the whole TTL.
    let leader = cluster.member(cluster.leader().await);
    assert_eq!(retry_on_timeout(|| leader.keyspace().keep_alive(LEASE)).await, Ok(Some(TTL_S)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_leader_checkpoints_an_inherited_lease_until_a_keep_alive_arrives() {
    let (mut cluster, leader) = TestCluster::with_leader(3).await;
    until(cluster.member(leader), "the level", |state| state.level == Level::NEWEST).await;
    grant_with_key(&cluster, leader, TTL_S).await;
    let granted = stored_lease(&cluster.member(leader).keyspace().published());
    cluster.kill(leader);
    let member = cluster.member(cluster.leader().await);
    let is_checkpointed =
        |state: &Published| stored_lease(state).is_some() && stored_lease(state) != granted;
    until(member, "a checkpoint", is_checkpointed).await;
    // Retry, because another election can write another checkpoint.
    within("a renewed lease without a checkpoint", async {
        loop {
            assert_eq!(
                retry_on_timeout(|| member.keyspace().keep_alive(LEASE)).await,
                Ok(Some(TTL_S))
            );
            if stored_lease(&member.keyspace().published()) == granted {
                break;
            }
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_keep_alive_does_not_revive_an_expired_lease() {
    let (cluster, one) = TestCluster::with_leader(1).await;
    grant_with_key(&cluster, one, 1).await;
    let member = cluster.member(one);
    // A renewal that arrives after the key is gone does not restore the lease.
    until(member, "its end", |state| value_in(state, "leased").is_none()).await;
    assert_eq!(retry_on_timeout(|| member.keyspace().keep_alive(LEASE)).await, Ok(None));
}

/// Disables inline work, so that a stalled engine blocks only the state machine's thread.
const NO_INLINE: Inline = Inline { apply: false, write_log: false };

/// Spawns `count` concurrent puts.
fn spawn_puts(member: &MemberHandle, count: u64) -> JoinSet<Result<Outcome, Error>> {
    let put = |_| {
        let member = member.clone();
        async move { member.keyspace().propose(put("a", "1")).await }
    };
    (0..count).map(put).collect()
}

/// Waits until at least `entries` committed entries are not applied yet.
async fn until_behind(member: &MemberHandle, entries: u64) {
    let is_behind = |commit, applied| commit >= applied + entries;
    until_status(member, "entries to be committed", is_behind).await;
}

/// Revokes the lease while the apply backlog is so large that a put is rejected.
async fn revoke_under_load(cluster: TestCluster) -> Result<Outcome, Error> {
    let one = cluster.leader().await;
    let member = cluster.member(one);
    let stall = &cluster.slots[&one].stall;
    grant_with_key(&cluster, one, TTL_S).await;
    until_idle(member).await;
    stall.begin();
    let puts = spawn_puts(member, LAG_MAX + 1);
    until_behind(member, LAG_MAX + 1).await;
    assert_eq!(member.keyspace().propose(put("a", "2")).await, Err(Error::TooManyRequests));
    let mut revoke = Command::default();
    revoke.lease_revoke.get_or_insert_default().id = LEASE.0;
    let revoking = member.clone();
    let mut revoked = tokio::spawn(async move { revoking.keyspace().propose(revoke).await });
    // An accepted revocation waits for the engine. A rejected one completes immediately.
    let accepted = until_behind(member, LAG_MAX + 2);
    let early = tokio::select! {
        refused = &mut revoked => Some(refused),
        () = accepted => None,
    };
    stall.end();
    let revoked = match early {
        Some(refused) => refused,
        None => revoked.await,
    };
    within("the puts", puts.join_all()).await;
    revoked.expect("a proposal does not panic")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_urgent_revocation_is_accepted_where_a_put_is_refused() {
    // The puts wait for the engine, and must not time out.
    let ordinary = TestCluster::with_config(1, |config| {
        config.inline = NO_INLINE;
        config.request_timeout = NEVER;
    });
    assert_eq!(revoke_under_load(ordinary).await, Err(Error::TooManyRequests));
    let urgent = TestCluster::with_config(1, |config| {
        config.inline = NO_INLINE;
        config.request_timeout = NEVER;
        config.urgent_revocations = true;
    });
    let revoked = revoke_under_load(urgent).await;
    assert!(matches!(revoked, Ok(Outcome::LeaseRevoke(_))), "{revoked:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_renewal_can_wait_for_committed_entries() {
    let cluster = TestCluster::with_config(1, |config| {
        config.inline = NO_INLINE;
        config.request_timeout = NEVER;
        config.renewals_wait = true;
    });
    let one = cluster.leader().await;
    let member = cluster.member(one);
    let stall = &cluster.slots[&one].stall;
    grant_with_key(&cluster, one, TTL_S).await;
    assert_eq!(retry_on_timeout(|| member.keyspace().keep_alive(LEASE)).await, Ok(Some(TTL_S)));
    until_idle(member).await;
    stall.begin();
    let puts = spawn_puts(member, 1);
    until_behind(member, 1).await;
    let renewed = within("an answer", member.keyspace().keep_alive(LEASE)).await;
    assert_eq!(renewed, Err(Error::TimedOut(TimeoutCause::Applying)));
    stall.end();
    within("the put", puts.join_all()).await;
    assert_eq!(retry_on_timeout(|| member.keyspace().keep_alive(LEASE)).await, Ok(Some(TTL_S)));
}
