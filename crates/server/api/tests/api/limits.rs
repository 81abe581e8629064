//! Tests for prefix quotas, which limit the storage under a key prefix.

use axum::body::Body;
use axum::http::Request;
use proto::etcdserverpb::AlarmRequest;
use proto::limits::{LimitChange, LimitList, PrefixQuota};
use proto::limitspb::limits_client::LimitsClient;
use proto::limitspb::{ChangeRequest, ListRequest};
use state::Level;
use tonic::{Code, Status};

use crate::test_member::{TestMember, assert_refused, put};

async fn call_limits(server: &TestMember, request: ChangeRequest) -> Result<LimitList, Status> {
    let response = LimitsClient::new(server.channel()).change(request).await?.into_inner();
    Ok(response.limits.expect("the response has a list"))
}

#[tokio::test(flavor = "multi_thread")]
async fn an_exceeded_prefix_quota_appears_in_the_error_and_in_the_metrics() {
    let server = TestMember::new().await;
    server.wait_until("the newest level", |state| state.level == Level::NEWEST).await;
    server.kv().put(put("a/1", "v")).await.expect("there is no quota");
    let set = LimitChange::SetQuota(PrefixQuota::new("a/", None, Some(1)));
    let list = call_limits(&server, set.into()).await.expect("failed to set the quota");
    assert_eq!((list.quotas[0].keys, list.quotas[0].bytes), (1, 4));

    let message = "etcdserver: quota of prefix \"a/\" exceeded: it would have 2 of 1 keys";
    assert_refused(server.kv().put(put("a/2", "v")).await, Code::ResourceExhausted, message);
    server.kv().put(put("b", "v")).await.expect("the key is outside the quota's prefix");
    let alarms =
        server.maintenance().alarm(AlarmRequest::default()).await.expect("the call failed");
    assert!(alarms.into_inner().alarms.is_empty());
    let listed = LimitsClient::new(server.channel()).list(ListRequest::default()).await;
    assert_eq!(listed.expect("the call failed").into_inner().limits, Some(list));
    let request = Request::get("/metrics").body(Body::empty()).expect("invalid request");
    let (_, metrics) = server.http_request(request).await;
    assert!(metrics.contains("etcdd_quota_refusals_total{prefix=\"a/\"} 1\n"), "{metrics}");
    assert!(metrics.contains("etcdd_quota_used_bytes{prefix=\"a/\"} 4\n"), "{metrics}");

    let delete = LimitChange::DeleteQuota("a/".into());
    assert!(call_limits(&server, delete.clone().into()).await.expect("the call failed").is_empty());
    let message = "etcdd: prefix \"a/\" has no quota";
    assert_refused(call_limits(&server, delete.into()).await, Code::NotFound, message);
    server.kv().put(put("a/2", "v")).await.expect("there is no quota");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_malformed_change_is_refused() {
    let server = TestMember::new().await;
    let request = ChangeRequest::default();
    let message = "etcdd: expected an encoded change of limits";
    assert_refused(call_limits(&server, request).await, Code::InvalidArgument, message);
}
