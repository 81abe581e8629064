//! Quotas of prefixes.

use axum::body::Body;
use axum::http::Request;
use proto::etcdserverpb::{AlarmRequest, DowngradeRequest};
use proto::limits::{LimitAction, LimitChange, LimitList, PrefixQuota};
use state::Level;
use tonic::{Code, Status};

use crate::world::{World, assert_refused, put};

async fn call(world: &World, request: DowngradeRequest) -> Result<LimitList, Status> {
    let answer = world.maintenance().downgrade(request).await?.into_inner();
    Ok(LimitList::from_answer(&answer.version).expect("it is a list"))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_prefix_is_named_in_the_error_and_in_the_metrics() {
    let world = World::new().await;
    world.until("the newest level", |state| state.level == Level::NEWEST).await;
    world.kv().put(put("a/1", "v")).await.expect("there is no quota");
    let set = LimitChange::SetQuota(PrefixQuota::new("a/", None, Some(1)));
    let list = call(&world, set.request()).await.expect("it is set");
    assert_eq!((list.quotas[0].keys, list.quotas[0].bytes), (1, 4));

    let words = "etcdserver: quota of prefix \"a/\" exceeded: it would have 2 of 1 keys";
    assert_refused(world.kv().put(put("a/2", "v")).await, Code::ResourceExhausted, words);
    world.kv().put(put("b", "v")).await.expect("it has another prefix");
    let alarms = world.maintenance().alarm(AlarmRequest::default()).await.expect("it is answered");
    assert!(alarms.into_inner().alarms.is_empty());
    assert_eq!(call(&world, LimitList::request()).await.expect("it is answered"), list);
    let request = Request::get("/metrics").body(Body::empty()).expect("it is a request");
    let (_, page) = world.page(request).await;
    assert!(page.contains("etcdd_quota_refusals_total{prefix=\"a/\"} 1\n"), "{page}");
    assert!(page.contains("etcdd_quota_used_bytes{prefix=\"a/\"} 4\n"), "{page}");

    let delete = LimitChange::DeleteQuota("a/".into());
    assert!(call(&world, delete.request()).await.expect("it exists").is_empty());
    let words = "etcdd: prefix \"a/\" has no quota";
    assert_refused(call(&world, delete.request()).await, Code::NotFound, words);
    world.kv().put(put("a/2", "v")).await.expect("there is no quota");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_malformed_change_is_refused() {
    let world = World::new().await;
    let request = DowngradeRequest { action: LimitAction::Change.number(), version: "3.6".into() };
    let words = "etcdd: expected an encoded change of limits";
    assert_refused(call(&world, request).await, Code::InvalidArgument, words);
}
