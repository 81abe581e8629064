use futures_util::{StreamExt, stream};
use harness::soon;
use proto::Reason;
use proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use services::{Caller, Code, Services, Status, status};
use tokio::task::JoinHandle;

use super::merge_keep_alives;
use crate::scripted::scripted_upstream;

/// Spawns a client that renews the leases `ids`, and collects the TTL or error code of each
/// response.
fn spawn_client(
    services: &Services,
    token: &str,
    ids: Vec<i64>,
) -> JoinHandle<Vec<Result<i64, Code>>> {
    let lease = services.lease.clone();
    let mut caller = Caller::default();
    caller.token = Some(token.into());
    let requests = ids.into_iter().map(|id| Ok::<_, Status>(LeaseKeepAliveRequest { id }));
    let requests = stream::iter(requests).boxed();
    tokio::spawn(async move {
        let mut responses = lease.lease_keep_alive(&caller, requests).await.unwrap();
        let mut results = Vec::new();
        while let Some(response) = responses.next().await {
            results.push(response.map(|response| response.ttl).map_err(|status| status.code()));
        }
        results
    })
}

fn renewed(id: i64, ttl: i64) -> Result<LeaseKeepAliveResponse, Status> {
    Ok(LeaseKeepAliveResponse { header: None, id, ttl })
}

#[tokio::test]
async fn renewals_that_arrive_after_a_request_share_the_next_one() {
    let (upstream, services) = scripted_upstream();
    let services = merge_keep_alives(services);
    let first = spawn_client(&services, "a", vec![1]);
    let mut call = upstream.keep_alives.accept().await;
    assert_eq!(call.request().await.id, 1);
    let second = spawn_client(&services, "a", vec![1, 1, 2]);
    assert_eq!(call.request().await.id, 2);
    call.respond(renewed(1, 10));
    call.respond(renewed(2, 20));
    assert_eq!(call.request().await.id, 1);
    call.respond(renewed(1, 11));
    assert_eq!(soon(first).await.unwrap(), [Ok(10)]);
    assert_eq!(soon(second).await.unwrap(), [Ok(11), Ok(11), Ok(20)]);
    call.wait_until_dropped().await;
}

#[tokio::test]
async fn a_permission_error_affects_no_other_lease_or_user() {
    let (upstream, services) = scripted_upstream();
    let services = merge_keep_alives(services);
    let denied = spawn_client(&services, "a", vec![1]);
    let mut call = upstream.keep_alives.accept().await;
    assert_eq!(call.request().await.id, 1);
    let other_user = spawn_client(&services, "b", vec![1]);
    let other_user_call = upstream.keep_alives.accept().await;
    let same_user = spawn_client(&services, "a", vec![2]);
    assert_eq!(call.request().await.id, 2);
    call.respond(Err(status(Reason::PermissionDenied)));
    assert_eq!(soon(denied).await.unwrap(), [Err(Code::PermissionDenied)]);
    let mut reopened = upstream.keep_alives.accept().await;
    assert_eq!(reopened.request().await.id, 2);
    reopened.respond(renewed(2, 20));
    assert_eq!(soon(same_user).await.unwrap(), [Ok(20)]);
    drop(other_user_call);
    assert_eq!(soon(other_user).await.unwrap(), [Err(Code::Unavailable)]);
}
