//! Tests of failover from frozen members, with in-process fake members and a paused Tokio clock.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    LeaseKeepAliveRequest, LeaseKeepAliveResponse, PutRequest, PutResponse, RangeRequest,
    RangeResponse, ResponseHeader, WatchRequest, WatchResponse,
};
use proto::health::{HealthCheckRequest, HealthCheckResponse};
use services::{Caller, Health, Kv, Lease, Messages, Services, Watch, async_trait};
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::{Code, Status};

use crate::pool::Pool;
use crate::{Client, Get, Options, Put};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

/// The response time of a high-latency member. It exceeds the default probe timeout.
const ROUND_TRIP: Duration = Duration::from_millis(730);

/// A lease with this TTL is renewed once a minute.
const TTL_S: i64 = 180;

/// The revision that every member reports.
const REVISION: i64 = 7;

#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
enum MemberState {
    #[default]
    Running,
    /// Responds only to probes.
    Busy,
    HighLatency,
    Frozen,
}

#[derive(Clone, Default)]
struct FakeMember {
    state: Arc<watch::Sender<MemberState>>,
    received: Arc<Mutex<Vec<String>>>,
}

impl FakeMember {
    fn set(&self, state: MemberState) {
        self.state.send_replace(state);
    }

    fn count(&self, request: &str) -> usize {
        self.received.lock().iter().filter(|received| *received == request).count()
    }

    /// Records a request, and waits until the member's state lets it respond.
    async fn receive(&self, request: &str) {
        self.received.lock().push(request.to_owned());
        let mut states = self.state.subscribe();
        loop {
            let state = *states.borrow_and_update();
            if state == MemberState::HighLatency {
                advance(ROUND_TRIP).await;
                break;
            }
            if state == MemberState::Running || (state == MemberState::Busy && request == "probe") {
                break;
            }
            states.changed().await.expect("the member owns the sender");
        }
    }

    fn services(&self) -> Services {
        let mut all = Services::default();
        all.kv = Arc::new(self.clone());
        all.watch = Arc::new(self.clone());
        all.lease = Arc::new(self.clone());
        all.health = Arc::new(self.clone());
        all
    }
}

#[async_trait]
impl Health for FakeMember {
    /// Returns an error status, which must also count as a sign of life.
    async fn health_check(
        &self,
        _caller: &Caller,
        _request: HealthCheckRequest,
    ) -> Result<HealthCheckResponse, Status> {
        self.receive("probe").await;
        Err(Status::unavailable("etcdserver: rpc not supported for learner"))
    }
}

#[async_trait]
impl Kv for FakeMember {
    async fn range(&self, _caller: &Caller, _: RangeRequest) -> Result<RangeResponse, Status> {
        self.receive("range").await;
        Ok(RangeResponse::default())
    }

    async fn put(&self, _caller: &Caller, _: PutRequest) -> Result<PutResponse, Status> {
        self.receive("put").await;
        Ok(PutResponse::default())
    }
}

#[async_trait]
impl Watch for FakeMember {
    async fn watch(
        &self,
        _caller: &Caller,
        requests: Messages<WatchRequest>,
    ) -> Result<Messages<WatchResponse>, Status> {
        Ok(requests.zip(stream::repeat(self.clone())).then(create_watch).boxed())
    }
}

async fn create_watch(
    (request, member): (Result<WatchRequest, Status>, FakeMember),
) -> Result<WatchResponse, Status> {
    let Some(RequestUnion::CreateRequest(create)) = request?.request_union else {
        return Ok(WatchResponse { canceled: true, ..WatchResponse::default() });
    };
    member.receive(&format!("watch from {}", create.start_revision)).await;
    let header = Some(ResponseHeader { revision: REVISION, ..ResponseHeader::default() });
    Ok(WatchResponse { header, created: true, ..WatchResponse::default() })
}

#[async_trait]
impl Lease for FakeMember {
    async fn lease_keep_alive(
        &self,
        _caller: &Caller,
        requests: Messages<LeaseKeepAliveRequest>,
    ) -> Result<Messages<LeaseKeepAliveResponse>, Status> {
        Ok(requests.zip(stream::repeat(self.clone())).then(renew).boxed())
    }
}

async fn renew(
    (request, member): (Result<LeaseKeepAliveRequest, Status>, FakeMember),
) -> Result<LeaseKeepAliveResponse, Status> {
    let id = request?.id;
    member.receive("renewal").await;
    Ok(LeaseKeepAliveResponse { header: None, id, ttl: TTL_S })
}

/// Returns two members, and a client without a timeout.
fn cluster() -> ([FakeMember; 2], Client) {
    let members = [FakeMember::default(), FakeMember::default()];
    let pool = Arc::new(Pool::in_process_members(members.iter().map(FakeMember::services)));
    let client = Client::from_pool(pool, Options::new(Vec::<String>::new())).unwrap();
    (members, client.with_timeout(None))
}

/// Advances the clock from timer to timer, and lets all tasks run.
async fn advance(time: Duration) {
    timeout(time, pending::<()>()).await.unwrap_err();
}

async fn get(client: Client) {
    client.get(Get::new("a")).await.unwrap();
}

async fn put(client: Client) {
    client.put(Put::new("a", "1")).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn fast_calls_cause_no_probe() {
    let (members, client) = cluster();
    get(client.clone()).await;
    put(client.clone()).await;
    advance(MINUTE).await;
    assert_eq!(members.map(|member| member.count("probe")), [0, 0]);
}

#[tokio::test(start_paused = true)]
async fn reads_fail_over_from_a_frozen_member_within_a_second_and_share_one_probe() {
    let ([frozen, other], client) = cluster();
    frozen.set(MemberState::Frozen);
    let reads = [(); 6].map(|()| tokio::spawn(get(client.clone())));
    advance(SECOND).await;
    assert!(reads.iter().all(|read| read.is_finished()));
    assert_eq!((frozen.count("range"), other.count("range"), frozen.count("probe")), (3, 6, 1));
}

#[tokio::test(start_paused = true)]
async fn a_sent_write_waits_for_a_frozen_member_while_later_calls_avoid_it() {
    let ([frozen, other], client) = cluster();
    frozen.set(MemberState::Frozen);
    let write = tokio::spawn(put(client.clone()));
    advance(MINUTE).await;
    assert!(!write.is_finished() && other.count("put") == 0);
    for _ in 0..4 {
        timeout(SECOND, put(client.clone())).await.unwrap();
    }
    assert_eq!((frozen.count("put"), other.count("put")), (1, 4));

    frozen.set(MemberState::Running);
    write.await.unwrap();
    advance(SECOND).await;
    put(client.clone()).await;
    put(client).await;
    assert_eq!((frozen.count("put"), other.count("put")), (2, 5));
}

#[tokio::test(start_paused = true)]
async fn a_slow_read_does_not_fail_over_while_probes_succeed() {
    let ([busy, other], client) = cluster();
    busy.set(MemberState::Busy);
    let read = tokio::spawn(get(client.clone()));
    advance(MINUTE).await;
    busy.set(MemberState::Running);
    read.await.unwrap();
    let probes = busy.count("probe");
    advance(MINUTE).await;
    assert_eq!((other.count("range"), busy.count("probe")), (0, probes));
}

#[tokio::test(start_paused = true)]
async fn a_read_waits_while_all_members_are_frozen_and_uses_the_first_to_recover() {
    let (members, client) = cluster();
    members.iter().for_each(|member| member.set(MemberState::Frozen));
    let read = tokio::spawn(get(client));
    advance(MINUTE).await;
    assert_eq!((members[0].count("range"), members[1].count("range")), (1, 1));
    members[0].set(MemberState::Running);
    timeout(SECOND, read).await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_idle_watch_fails_over_within_a_second() {
    let ([frozen, other], client) = cluster();
    let _watcher = client.watch(crate::Watch::new("a")).await.unwrap();
    advance(MINUTE).await;
    let resumed = format!("watch from {}", REVISION + 1);
    assert_eq!(other.count(&resumed), 0);
    frozen.set(MemberState::Frozen);
    advance(SECOND).await;
    assert_eq!(other.count(&resumed), 1);
}

#[tokio::test(start_paused = true)]
async fn a_watch_stops_failing_over_if_all_members_have_high_latency() {
    let (members, client) = cluster();
    members.iter().for_each(|member| member.set(MemberState::HighLatency));
    let _watcher = timeout(MINUTE, client.watch(crate::Watch::new("a"))).await.unwrap().unwrap();
    advance(MINUTE).await;
    let resumed = format!("watch from {}", REVISION + 1);
    let failovers = || members.each_ref().map(|member| member.count(&resumed));
    let before = failovers();
    advance(MINUTE).await;
    assert_eq!(failovers(), before);
}

#[tokio::test(start_paused = true)]
async fn failover_is_as_fast_when_a_member_freezes_again() {
    let ([frozen, _other], client) = cluster();
    for round in 1..=3 {
        frozen.set(MemberState::Frozen);
        // Clear the failure cooldown, which the pool measures with the real clock, not the paused
        // one.
        client.pool.record_success(0);
        timeout(SECOND, get(client.clone())).await.unwrap();
        assert_eq!(frozen.count("range"), round);
        advance(MINUTE).await;
        frozen.set(MemberState::Running);
        advance(SECOND).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_lease_keep_alive_fails_over_within_a_second() {
    let ([other, frozen], client) = cluster();
    let mut keeper = client.keep_alive(7).await.unwrap();
    keeper.renewed().await.unwrap();
    frozen.set(MemberState::Frozen);
    timeout(MINUTE + SECOND, keeper.renewed()).await.unwrap().unwrap();
    assert_eq!((other.count("renewal"), frozen.count("renewal")), (2, 2));
}

#[tokio::test(start_paused = true)]
async fn a_proxied_stream_ends_when_its_member_freezes() {
    let ([frozen, _other], client) = cluster();
    let remote = client.remote();
    let caller = Caller::default();
    let requests: Messages<WatchRequest> = Box::pin(stream::pending());
    let mut responses = remote.watch.watch(&caller, requests).await.unwrap();
    timeout(MINUTE, responses.next()).await.unwrap_err();
    frozen.set(MemberState::Frozen);
    let status = timeout(SECOND, responses.next()).await.unwrap().unwrap().unwrap_err();
    assert_eq!(status.code(), Code::Unavailable);
    assert!(responses.next().await.is_none());
}

#[tokio::test(start_paused = true)]
async fn probes_stop_when_the_client_is_dropped() {
    let ([frozen, _other], client) = cluster();
    frozen.set(MemberState::Frozen);
    timeout(SECOND, get(client.clone())).await.unwrap();
    assert_eq!(frozen.state.receiver_count(), 1, "the probe waits for its answer");
    drop(client);
    advance(SECOND).await;
    assert_eq!(frozen.state.receiver_count(), 0);
}
