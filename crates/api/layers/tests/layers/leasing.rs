//! Tests of the leasing layer against a single member.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use futures_util::future::{Either, select};
use proto::etcdserverpb::request_op::Request;
use proto::mvccpb::KeyValue;
use proto::{Reason, etcdserverpb as pb};
use services::{Caller, Code, Kv, Services, Status, async_trait, suite};
use tokio::task::{JoinHandle, yield_now};

use super::{add_user, grant, keys, put, with_member};

/// Counts the range requests that reach the member.
struct CountedKv(Arc<dyn Kv>, AtomicUsize);

#[async_trait]
impl Kv for CountedKv {
    async fn range(
        &self,
        caller: &Caller,
        request: pb::RangeRequest,
    ) -> Result<pb::RangeResponse, Status> {
        self.1.fetch_add(1, Ordering::Relaxed);
        self.0.range(caller, request).await
    }

    async fn txn(
        &self,
        caller: &Caller,
        request: pb::TxnRequest,
    ) -> Result<pb::TxnResponse, Status> {
        self.0.txn(caller, request).await
    }
}

/// A leasing layer with the prefix `owners/`, and the task that runs its sessions.
struct Participant {
    services: Services,
    counted: Arc<CountedKv>,
    sessions: JoinHandle<()>,
}

impl Participant {
    fn start(member: &Services) -> Self {
        let counted = Arc::new(CountedKv(Arc::clone(&member.kv), AtomicUsize::new(0)));
        let mut upstream = member.clone();
        upstream.kv = counted.clone();
        let (services, mut owner) = layers::leasing(upstream, b"owners/");
        let sessions = tokio::spawn(async move {
            while owner.run_session(pending()).await.is_err() {
                yield_now().await;
            }
        });
        Self { services, counted, sessions }
    }

    async fn is_served_from_memory(&self, caller: &Caller, key: &'static str) -> bool {
        let before = self.counted.1.load(Ordering::Relaxed);
        let response = self.services.kv.range(caller, get(key)).await;
        response.is_ok() && self.counted.1.load(Ordering::Relaxed) == before
    }

    /// Reads `key` repeatedly until the layer serves it from memory.
    async fn acquire(&self, key: &'static str) {
        while !self.is_served_from_memory(&Caller::default(), key).await {
            yield_now().await;
        }
    }
}

impl Drop for Participant {
    fn drop(&mut self) {
        self.sessions.abort();
    }
}

fn get(key: &'static str) -> pb::RangeRequest {
    pb::RangeRequest { key: key.into(), ..Default::default() }
}

async fn read_record(services: &Services, key: &'static str) -> Option<KeyValue> {
    services.kv.range(&Caller::default(), get(key)).await.expect("the range is valid").kvs.pop()
}

fn puts(keys: impl Iterator<Item = Bytes>) -> pb::TxnRequest {
    let put = |key| Request::RequestPut(pb::PutRequest { key, ..Default::default() });
    let success = keys.map(|key| pb::RequestOp { request: Some(put(key)) }).collect();
    pb::TxnRequest { success, ..Default::default() }
}

/// No session runs, because the suite counts revisions and acquiring a key creates one.
#[tokio::test(flavor = "multi_thread")]
async fn guarded_writes_pass_the_suite() {
    with_member(async |member: Services| {
        suite::read_write(layers::leasing(member, b"owners/").0).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_owner_sees_every_kind_of_write_through_either_layer() {
    with_member(async |member: Services| {
        let one = Participant::start(&member);
        let other = Participant::start(&member);
        let kv = &other.services.kv;
        let caller = &Caller::default();
        let delete = |key: &'static str, end: &'static str| pb::DeleteRangeRequest {
            key: key.into(),
            range_end: end.into(),
            prev_kv: false,
        };
        for key in ["own", "put", "txn", "large", "range", "prefix"] {
            put(&member, key.as_bytes(), 0).await;
            one.acquire(key).await;
            let before = read_record(&one.services, key).await;
            assert_eq!(before, read_record(&member, key).await);
            match key {
                "own" => put(&one.services, b"own", 0).await,
                "put" => put(&other.services, b"put", 0).await,
                "txn" | "large" => {
                    let more = if key == "large" { 126 } else { 1 };
                    let more = (0..more).map(|number| Bytes::from(format!("{number}")));
                    kv.txn(caller, puts(more.chain([Bytes::from(key)]))).await.unwrap();
                }
                "range" => drop(kv.delete_range(caller, delete("r", "\0")).await.unwrap()),
                _ => drop(kv.delete_range(caller, delete("o", "q")).await.unwrap()),
            }
            let after = read_record(&one.services, key).await;
            assert_ne!(after, before, "{key}");
            assert_eq!(after, read_record(&member, key).await, "{key}");
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_waits_for_the_lease_of_an_unresponsive_owner() {
    with_member(async |member: Services| {
        let layer = layers::leasing(member.clone(), b"owners/").0;
        let id = grant(&member).await;
        put(&member, b"owners/a", id).await;
        let revoke_requested = Box::pin(async {
            while read_record(&member, "owners/a").await.unwrap().value != "REVOKE" {
                yield_now().await;
            }
        });
        let Either::Right(((), write)) =
            select(Box::pin(put(&layer, b"a", 0)), revoke_requested).await
        else {
            panic!("the write has not waited");
        };
        assert_eq!(read_record(&member, "a").await, None);
        member.lease.lease_revoke(&Caller::default(), pb::LeaseRevokeRequest { id }).await.unwrap();
        write.await;

        // A leasing key without a lease has no owner.
        put(&member, b"owners/b", 0).await;
        put(&layer, b"b", 0).await;
        let under_prefix = pb::PutRequest { key: "owners/c".into(), ..Default::default() };
        let error = layer.kv.put(&Caller::default(), under_prefix).await.unwrap_err();
        assert_eq!(error.code(), Code::InvalidArgument);
        assert_eq!(keys(&member).await, ["a", "b"]);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leased_keys_and_authenticated_reads_bypass_the_cache() {
    with_member(async |member: Services| {
        let one = Participant::start(&member);
        let anonymous = Caller::default();
        put(&member, b"leased", grant(&member).await).await;
        put(&member, b"a", 0).await;
        assert!(!one.is_served_from_memory(&anonymous, "leased").await);
        one.acquire("a").await;
        assert!(!one.is_served_from_memory(&anonymous, "leased").await);
        let mut with_token = Caller::default();
        with_token.token = Some("token".into());
        assert!(!one.is_served_from_memory(&with_token, "a").await);

        add_user(&member, "root").await;
        member.auth.auth_enable(&anonymous, pb::AuthEnableRequest {}).await.unwrap();
        let error = loop {
            match one.services.kv.range(&anonymous, get("a")).await {
                Ok(_) => yield_now().await,
                Err(status) => break status,
            }
        };
        assert_eq!(Reason::of(error.message()), Reason::UserEmpty);
    })
    .await;
}
