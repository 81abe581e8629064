//! Tests for migration, and for mixed clusters, in which etcd can be a member alongside etcdd.

use axum::body::Body;
use axum::http::{Method, Request};
use http_body_util::BodyExt;
use proto::authpb::Permission;
use proto::authpb::permission::Type;
use proto::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthRoleGrantPermissionRequest,
    AuthRoleRevokePermissionRequest, AuthUserAddRequest, AuthUserGrantRoleRequest,
    AuthenticateRequest, DowngradeRequest, HashKvRequest, MemberAddRequest, MemberRemoveRequest,
    MemberUpdateRequest,
};
use proto::migratepb::migrate_client::MigrateClient;
use proto::migratepb::{FinishRequest, HashRequest, ReopenRequest, StatusRequest, StatusResponse};
use services::{Caller, v2};
use state::Level;
use tonic::codegen::Service as _;
use tonic::{Code, Status};
use units::NodeId;

use crate::test_member::{MEMBER, TestMember, assert_refused, put, within};

/// The command that error messages suggest when a mixed cluster rejects a request.
const REMEDY: &str = "etcdctl migrate finish";

async fn call_status(server: &TestMember) -> Result<StatusResponse, Status> {
    Ok(MigrateClient::new(server.channel()).status(StatusRequest::default()).await?.into_inner())
}

async fn call_finish(server: &TestMember) -> Result<(), Status> {
    MigrateClient::new(server.channel()).finish(FinishRequest::default()).await.map(drop)
}

async fn call_reopen(server: &TestMember, version: &str) -> Result<String, Status> {
    let mut request = ReopenRequest::default();
    request.version = version.to_owned();
    Ok(MigrateClient::new(server.channel()).reopen(request).await?.into_inner().version)
}

async fn call_hash(server: &TestMember, member: u64, revision: i64) -> Result<u32, Status> {
    let mut request = HashRequest::default();
    request.member_id = member;
    request.revision = revision;
    Ok(MigrateClient::new(server.channel()).hash(request).await?.into_inner().hash)
}

/// Starts a member of a mixed cluster that admits etcd 3.5.
async fn mixed_cluster() -> TestMember {
    reopen(TestMember::new().await).await
}

/// Turns the member's cluster into a mixed cluster that etcd 3.5 can join.
async fn reopen(server: TestMember) -> TestMember {
    server.wait_until("the newest level", |state| state.level == Level::NEWEST).await;
    assert_eq!(call_reopen(&server, "3.5.33").await.expect("reopen failed"), "3.5");
    server
}

async fn add_learner(server: &TestMember) -> u64 {
    let peer_urls = vec!["http://127.0.0.1:2381".to_owned()];
    let added = server.cluster().member_add(MemberAddRequest { peer_urls, is_learner: true }).await;
    added.expect("member add failed").into_inner().member.expect("missing member").id
}

/// Adds the user `root` with the `root` role, and returns its login request.
async fn add_root(server: &TestMember) -> AuthenticateRequest {
    let mut auth = server.auth();
    let name = "root".to_owned();
    let password = "secret".to_owned();
    let login = AuthenticateRequest { name: name.clone(), password: password.clone() };
    let user = AuthUserAddRequest { name, password, ..AuthUserAddRequest::default() };
    auth.user_add(user).await.expect("the name is unused");
    let grant = AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
    auth.user_grant_role(grant).await.expect("failed to grant the role");
    login
}

async fn peer_request(
    server: &TestMember,
    method: Method,
    path: &str,
    token: &str,
) -> (u16, String) {
    let mut request = Request::builder().method(method).uri(path);
    if !token.is_empty() {
        request = request.header("authorization", token);
    }
    let mut peers = server.peers.clone();
    let request = request.body(Body::empty());
    let response = within("a response", peers.call(request.expect("invalid request"))).await;
    let (head, body) = response.expect("routers do not fail").into_parts();
    let body = body.collect().await.expect("failed to read body").to_bytes();
    (head.status.as_u16(), String::from_utf8_lossy(&body).into_owned())
}

#[track_caller]
fn assert_failed_precondition<T: std::fmt::Debug>(response: Result<T, Status>, message: &str) {
    let status = response.expect_err(message);
    assert!(
        status.code() == Code::FailedPrecondition && status.message().contains(message),
        "{status}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mixed_cluster_reports_etcds_version_only_to_peers() {
    let server = mixed_cluster().await;
    let status = call_status(&server).await.expect("the call failed");
    assert_eq!(status.open_for.as_deref(), Some("3.5"));
    let members = Vec::from_iter(status.members.iter().map(|member| (member.id, member.name())));
    assert_eq!(members, [(MEMBER.0, "etcdd".to_owned())]);
    let (_, body) = peer_request(&server, Method::GET, "/version", "").await;
    assert!(body.starts_with("{\"etcdserver\":\"3.5.0\",\"etcdcluster\":\"3.5.0\""), "{body}");
    let request = Request::get("/version").body(Body::empty()).expect("invalid request");
    assert!(server.http_request(request).await.1.starts_with("{\"etcdserver\":\"3.7.5\""));

    call_finish(&server).await.expect("no member runs etcd");
    assert_eq!(call_status(&server).await.expect("the call failed").open_for, None);
    let (_, body) = peer_request(&server, Method::GET, "/version", "").await;
    assert!(body.starts_with("{\"etcdserver\":\"3.7.5\""), "{body}");
    let promotion = peer_request(&server, Method::POST, "/members/promote/5", "").await;
    assert_eq!(promotion, (404, "404 page not found\n".to_owned()));
}

#[tokio::test(flavor = "multi_thread")]
async fn migration_calls_return_hashes_and_reject_invalid_arguments() {
    let server = TestMember::new().await;
    server.kv().put(put("k", "v")).await.expect("put failed");
    let local_hash = server.maintenance().hash_kv(HashKvRequest { revision: 2 }).await;
    let hash = call_hash(&server, MEMBER.0, 2).await.expect("the call failed");
    assert_eq!(hash, local_hash.expect("the revision exists").into_inner().hash);
    let unknown = call_hash(&server, 5, 2).await;
    assert_refused(unknown, Code::NotFound, "etcdserver: member not found");
    for argument in ["x", "3.99999"] {
        let status = call_reopen(&server, argument).await.expect_err("invalid argument");
        assert_eq!(status.code(), Code::InvalidArgument, "{argument}");
    }
    assert_failed_precondition(call_reopen(&server, "3.3").await, "3.");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mixed_cluster_rejects_commands_that_etcd_would_apply_differently() {
    let server = mixed_cluster().await;
    server.kv().put(put("k", "v")).await.expect("a mixed cluster should accept puts");
    let downgrade = DowngradeRequest { action: 1, version: "3.4".to_owned() };
    assert_failed_precondition(server.maintenance().downgrade(downgrade).await, REMEDY);
    let session = server.api.v2_store().log_in(&Caller::default(), None).await;
    let write = v2::Request::new(v2::Method::Put, &v2::Path::key(b"/k"));
    let written = session.expect("no user is needed").apply(&write, v2::Suffix::Name).await;
    assert!(written.is_err_and(|failure| failure.to_string().contains(REMEDY)));

    let peer_urls = vec!["quic://127.0.0.1:2381".to_owned()];
    let added = server.cluster().member_add(MemberAddRequest { peer_urls, is_learner: true }).await;
    assert_failed_precondition(added, REMEDY);
    let id = add_learner(&server).await;
    let update = MemberUpdateRequest { id, peer_urls: vec!["http://127.0.0.1:2382".to_owned()] };
    assert_failed_precondition(server.cluster().member_update(update).await, REMEDY);
    assert_failed_precondition(
        server.auth().auth_enable(AuthEnableRequest {}).await,
        "upgrade it to 3.5.30",
    );
    assert_failed_precondition(call_finish(&server).await, "runs etcd");
}

#[tokio::test(flavor = "multi_thread")]
async fn promotion_over_http_needs_a_root_token_and_returns_etcds_errors() {
    let server = mixed_cluster().await;
    let mut auth = server.auth();
    let login = add_root(&server).await;
    let learner = add_learner(&server).await;
    let promote = async |id: u64, token: &str| {
        peer_request(&server, Method::POST, &format!("/members/promote/{id}"), token).await
    };
    let not_in_sync =
        "etcdserver: can only promote a learner member which is in sync with leader\n";
    assert_eq!(promote(learner, "").await, (412, not_in_sync.to_owned()));
    let removal = MemberRemoveRequest { id: learner };
    server.cluster().member_remove(removal).await.expect("failed to remove the learner");

    auth.auth_enable(AuthEnableRequest {}).await.expect("no member runs etcd");
    let token = auth.authenticate(login).await.expect("the password is right").into_inner().token;
    assert_eq!(promote(5, "").await.0, 401);
    assert_eq!(promote(5, "wrong.1").await.0, 401);
    assert_eq!(promote(5, &token).await, (404, "membership: ID not found\n".to_owned()));
    let voter = "membership: can only promote a learner member\n";
    assert_eq!(promote(MEMBER.0, &token).await, (412, voter.to_owned()));
    assert_eq!(peer_request(&server, Method::GET, "/members/promote/5", &token).await.0, 405);
    assert_eq!(peer_request(&server, Method::POST, "/members/promote/x", &token).await.0, 404);
    let status = call_finish(&server).await.expect_err("finishing requires root");
    assert_eq!(status.message(), "etcdserver: user name is empty");
}

#[tokio::test(flavor = "multi_thread")]
async fn auth_cannot_be_enabled_while_a_members_version_is_unknown() {
    let server = reopen(TestMember::with_peer_binary(None).await).await;
    add_root(&server).await;
    let id = add_learner(&server).await;
    let message = format!("member {} does not answer", NodeId(id));
    assert_failed_precondition(server.auth().auth_enable(AuthEnableRequest {}).await, &message);
    assert!(!server.handle.keyspace().published().auth.is_enabled());
    server
        .cluster()
        .member_remove(MemberRemoveRequest { id })
        .await
        .expect("failed to remove the learner");
    server.auth().auth_enable(AuthEnableRequest {}).await.expect("all members are reachable");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mixed_cluster_rejects_a_grant_that_is_order_dependent_in_etcd() {
    let server = mixed_cluster().await;
    server.auth().role_add(AuthRoleAddRequest { name: "r".into() }).await.expect("creation failed");
    let grant = async |kind: Type, key: char, range_end: &'static str| {
        let key = key.to_string().into();
        let range_end = range_end.into();
        let perm = Some(Permission { perm_type: kind.into(), key, range_end });
        let request = AuthRoleGrantPermissionRequest { name: "r".into(), perm };
        server.auth().role_grant_permission(request).await
    };
    for key in 'a'..='l' {
        grant(Type::Readwrite, key, "").await.expect("the key is new");
    }
    grant(Type::Readwrite, 'g', "z").await.expect("the range is new");
    assert_failed_precondition(grant(Type::Read, 'g', "z").await, "revoke the permission");
    let revoke = AuthRoleRevokePermissionRequest {
        role: "r".into(),
        key: "g".into(),
        range_end: "z".into(),
    };
    server.auth().role_revoke_permission(revoke).await.expect("revoke failed");
    grant(Type::Read, 'g', "z").await.expect("the conflicting permission is revoked");
    assert_failed_precondition(grant(Type::Read, 'g', "").await, REMEDY);
    call_finish(&server).await.expect("no member runs etcd");
    grant(Type::Read, 'g', "").await.expect("an etcdd-only cluster should accept the grant");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_learner_refuses_a_downgrade_before_it_checks_the_caller() {
    let server = TestMember::with_peer_binary(None).await;
    server.wait_until("the newest level", |state| state.level == Level::NEWEST).await;
    add_root(&server).await;
    let learner = server.start_peer(NodeId(add_learner(&server).await)).await;
    server.auth().auth_enable(AuthEnableRequest {}).await.expect("root exists");
    learner.wait_until("authentication", |state| state.auth.is_enabled()).await;
    let message = "etcdserver: rpc not supported for learner";
    let downgrade = DowngradeRequest { action: 0, version: "3.6".to_owned() };
    assert_failed_precondition(learner.maintenance().downgrade(downgrade).await, message);
    assert_failed_precondition(call_finish(&learner).await, message);
    let status = call_status(&learner).await.expect_err("root is required");
    assert_eq!(status.message(), "etcdserver: user name is empty");
}
