//! Tests that streams and metrics show data only while their user has the permission.

use std::sync::Arc;

use axum::body::Body;
use futures_util::{StreamExt, stream};
use proto::etcdserverpb::{AuthUserDeleteRequest, WatchResponse};
use proto::limits::{LimitChange, PrefixQuota};
use proto::limitspb::ChangeRequest;
use proto::limitspb::limits_client::LimitsClient;
use proto::v3electionpb::{CampaignRequest, LeaderRequest};
use proto::v3lockpb::LockRequest;
use services::{Caller, Connection, Messages};

use super::*;

fn caller_with_token(token: &str) -> Caller {
    let mut caller = Caller::default();
    caller.token = Some(token.into());
    caller
}

/// Opens a stream with one watcher for each key.
async fn watch(server: &TestMember, caller: &Caller, keys: &[&str]) -> Messages<WatchResponse> {
    let requests = Vec::from_iter(keys.iter().map(|key| {
        let create = WatchCreateRequest { key: (*key).to_owned().into(), ..Default::default() };
        Ok(WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) })
    }));
    let opened = server.api.services().watch.watch(caller, stream::iter(requests).boxed()).await;
    let mut responses = opened.expect("failed to open stream");
    for _ in keys {
        let response = next(&mut responses).await.expect("the stream failed");
        assert!(response.created && !response.canceled, "{response:?}");
    }
    responses
}

async fn next<T>(responses: &mut Messages<T>) -> Result<T, tonic::Status> {
    within("a response", responses.next()).await.expect("the stream ended")
}

async fn write(server: &TestMember, token: &str, key: &str) {
    server.kv().put(with_token(token, put(key, "secret"))).await.expect("put failed");
}

#[tokio::test(flavor = "multi_thread")]
async fn busy_and_idle_watches_end_when_their_user_is_deleted() {
    let (server, root, ann) = with_auth_enabled().await;
    let mut busy = watch(&server, &caller_with_token(&ann), &["a", "b"]).await;
    let mut idle = watch(&server, &caller_with_token(&ann), &["a2"]).await;
    let delete = AuthUserDeleteRequest { name: "ann".into() };
    server.auth().user_delete(with_token(&root, delete)).await.expect("the user exists");
    write(&server, &root, "a").await;
    assert_denied(next(&mut busy).await);
    assert_denied(next(&mut idle).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_ends_although_its_user_is_soon_created_again() {
    let (server, root, ann) = with_auth_enabled().await;
    let mut responses = watch(&server, &caller_with_token(&ann), &["a"]).await;
    let recreate = async {
        let delete = AuthUserDeleteRequest { name: "ann".into() };
        server.auth().user_delete(with_token(&root, delete)).await.expect("the user exists");
        let name = "ann".into();
        let password = "fresh".into();
        let add = AuthUserAddRequest { name, password, ..Default::default() };
        server.auth().user_add(with_token(&root, add)).await.expect("the name is free");
        let grant = AuthUserGrantRoleRequest { user: "ann".into(), role: "root".into() };
        server.auth().user_grant_role(with_token(&root, grant)).await.expect("both exist");
        write(&server, &root, "a").await;
    };
    assert_denied(tokio::join!(next(&mut responses), recreate).0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revoked_permission_cancels_only_the_watchers_that_need_it() {
    let (server, root, ann) = with_auth_enabled().await;
    let mut responses = watch(&server, &caller_with_token(&ann), &["a", "b"]).await;
    revoke_write_permission(&server, &root).await;
    write(&server, &root, "a").await;
    let canceled = next(&mut responses).await.expect("the stream failed");
    assert!(canceled.canceled && !canceled.created && canceled.events.is_empty());
    assert!(canceled.watch_id == 0 && canceled.cancel_reason.ends_with(DENIED), "{canceled:?}");
    write(&server, &root, "b").await;
    let event = next(&mut responses).await.expect("the stream failed");
    assert_eq!((event.watch_id, event.events.len()), (1, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_outlives_its_token() {
    let (server, root, ann) = with_auth_enabled().await;
    let mut responses = watch(&server, &caller_with_token(&ann), &["a"]).await;
    let name = "ann".into();
    let password = "new".into();
    let change = AuthUserChangePasswordRequest { name, password, ..Default::default() };
    server.auth().user_change_password(with_token(&root, change)).await.expect("it is changed");
    let read = server.kv().range(with_token(&ann, get("a", ""))).await;
    assert_refused(read, Code::Unauthenticated, INVALID_TOKEN);
    write(&server, &root, "a").await;
    assert_eq!(next(&mut responses).await.expect("the stream failed").events.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn enabling_authentication_ends_anonymous_watches_but_not_those_with_a_certificate() {
    let (server, root, _) = with_auth_enabled().await;
    server.auth().auth_disable(with_token(&root, AuthDisableRequest {})).await.expect("it is off");
    let mut connection = Connection::default();
    connection.certificate = Some("ann".into());
    let with_certificate = Caller::new(&Arc::new(connection), &Default::default());
    let mut certified = watch(&server, &with_certificate, &["a"]).await;
    let mut connection = Connection::default();
    connection.certificate = Some("transport".into());
    let unknown_name = Caller::new(&Arc::new(connection), &Default::default());
    let mut unknown = watch(&server, &unknown_name, &["a"]).await;
    let mut anonymous = watch(&server, &Caller::default(), &["a"]).await;
    server.auth().auth_enable(AuthEnableRequest {}).await.expect("root exists");
    let root = log_in(&server, "root", "root-password").await.expect("the password is right");
    write(&server, &root, "a").await;
    assert_eq!(next(&mut certified).await.expect("the stream failed").events.len(), 1);
    // A client retries after this code, and logs in if it has a password.
    assert_eq!(next(&mut anonymous).await.unwrap_err().code(), Code::Unavailable);
    assert_eq!(next(&mut unknown).await.unwrap_err().code(), Code::Unavailable);
}

#[tokio::test(flavor = "multi_thread")]
async fn observers_and_lock_waiters_end_with_their_permission() {
    let (server, root, ann) = with_auth_enabled().await;
    let services = server.api.services();
    let owner = caller_with_token(&root);
    for id in [1, 2] {
        services.lease.lease_grant(&owner, LeaseGrantRequest { ttl: TTL, id }).await.unwrap();
    }
    let campaign = CampaignRequest { name: "a".into(), lease: 1, value: "leader".into() };
    services.election.campaign(&owner, campaign).await.expect("there is no other candidate");
    let ann = caller_with_token(&ann);
    let observed = services.election.observe(&ann, LeaderRequest { name: "a".into() }).await;
    let mut leaders = observed.expect("failed to open stream");
    next(&mut leaders).await.expect("there is a leader");
    let lock = services.lock.lock(&ann, LockRequest { name: "a".into(), lease: 2 });
    let revoke = async {
        // The lock waiter watches its own key and its predecessor.
        let watchers = "etcd_debugging_mvcc_watcher_total 3\n";
        while !server.api.metrics_text().await.contains(watchers) {}
        revoke_write_permission(&server, &root).await;
    };
    let both = async { tokio::join!(next(&mut leaders), lock, revoke) };
    let (leader, lock, ()) = within("the end of both calls", both).await;
    assert_refused(leader, Code::Unknown, DENIED);
    assert_refused(lock, Code::Unknown, DENIED);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_root_sees_the_names_of_prefixes_in_the_metrics() {
    let (server, root, ann) = with_auth_enabled().await;
    let set = ChangeRequest::from(LimitChange::SetQuota(PrefixQuota::new("/team/", None, Some(1))));
    let mut limits = LimitsClient::new(server.channel());
    limits.change(with_token(&root, set)).await.expect("failed to set the quota");
    for token in [None, Some(&ann), Some(&root)] {
        let request =
            token.into_iter().fold(axum::http::Request::get("/metrics"), |head, token| {
                head.header("authorization", token)
            });
        let (_, page) = server.http_request(request.body(Body::empty()).unwrap()).await;
        assert!(page.contains("\netcdd_quota_refusals_total"), "{page}");
        assert_eq!(page.contains("/team/"), token == Some(&root));
    }
}
