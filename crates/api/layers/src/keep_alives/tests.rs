use futures_util::{StreamExt, stream};
use harness::soon;
use proto::Reason;
use proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use services::{Caller, Code, Services, Status, status};
use tokio::task::JoinHandle;

use super::merge_keep_alives;
use crate::scripted::scripted;

/// A client that renews these leases, and returns the TTL or the error of each answer.
fn client(services: &Services, token: &str, ids: Vec<i64>) -> JoinHandle<Vec<Result<i64, Code>>> {
    let (lease, mut caller) = (services.lease.clone(), Caller::default());
    caller.token = Some(token.into());
    let requests = ids.into_iter().map(|id| Ok::<_, Status>(LeaseKeepAliveRequest { id }));
    let requests = stream::iter(requests).boxed();
    tokio::spawn(async move {
        let mut answers = lease.lease_keep_alive(&caller, requests).await.unwrap();
        let mut found = Vec::new();
        while let Some(answer) = answers.next().await {
            found.push(answer.map(|answer| answer.ttl).map_err(|status| status.code()));
        }
        found
    })
}

fn renewed(id: i64, ttl: i64) -> Result<LeaseKeepAliveResponse, Status> {
    Ok(LeaseKeepAliveResponse { header: None, id, ttl })
}

#[tokio::test]
async fn renewals_that_arrive_after_a_request_share_the_next_one() {
    let (upstream, services) = scripted();
    let services = merge_keep_alives(services);
    let first = client(&services, "a", vec![1]);
    let mut call = upstream.keep_alives.accept().await;
    assert_eq!(call.request().await.id, 1);
    let second = client(&services, "a", vec![1, 1, 2]);
    assert_eq!(call.request().await.id, 2);
    call.answer(renewed(1, 10));
    call.answer(renewed(2, 20));
    assert_eq!(call.request().await.id, 1);
    call.answer(renewed(1, 11));
    assert_eq!(soon(first).await.unwrap(), [Ok(10)]);
    assert_eq!(soon(second).await.unwrap(), [Ok(11), Ok(11), Ok(20)]);
    call.dropped().await;
}

#[tokio::test]
async fn a_refusal_reaches_only_its_lease_and_its_credentials() {
    let (upstream, services) = scripted();
    let services = merge_keep_alives(services);
    let refused = client(&services, "a", vec![1]);
    let mut call = upstream.keep_alives.accept().await;
    assert_eq!(call.request().await.id, 1);
    let stranger = client(&services, "b", vec![1]);
    let of_stranger = upstream.keep_alives.accept().await;
    let neighbor = client(&services, "a", vec![2]);
    assert_eq!(call.request().await.id, 2);
    call.answer(Err(status(Reason::PermissionDenied)));
    assert_eq!(soon(refused).await.unwrap(), [Err(Code::PermissionDenied)]);
    let mut again = upstream.keep_alives.accept().await;
    assert_eq!(again.request().await.id, 2);
    again.answer(renewed(2, 20));
    assert_eq!(soon(neighbor).await.unwrap(), [Ok(20)]);
    drop(of_stranger);
    assert_eq!(soon(stranger).await.unwrap(), [Err(Code::Unavailable)]);
}
