//! Tests for users, roles and permissions.

mod revocations;

use proto::authpb::permission::Type;
use proto::authpb::{Permission, UserAddOptions};
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    AlarmRequest, AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest,
    AuthRoleGrantPermissionRequest, AuthRoleRevokePermissionRequest, AuthStatusRequest,
    AuthUserAddRequest, AuthUserChangePasswordRequest, AuthUserGetRequest,
    AuthUserGrantRoleRequest, AuthUserListRequest, AuthenticateRequest, CompactionRequest,
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseLeasesRequest, LeaseRevokeRequest,
    LeaseTimeToLiveRequest, PutRequest, RequestOp, StatusRequest, TxnRequest, WatchCreateRequest,
    WatchRequest, request_op,
};
use state::Level;
use tonic::metadata::MetadataValue;
use tonic::{Code, Request};

use crate::test_member::{
    TTL, TestMember, assert_refused, get, put, retry_on_apply_timeout, within,
};

const DENIED: &str = "etcdserver: permission denied";
const NO_USER: &str = "etcdserver: user name is empty";
const INVALID_TOKEN: &str = "etcdserver: invalid auth token";

/// Wraps a message in a request that carries this auth token.
fn with_token<M>(token: &str, message: M) -> Request<M> {
    let mut request = Request::new(message);
    let token = MetadataValue::try_from(token).expect("tokens are ASCII");
    request.metadata_mut().insert("token", token);
    request
}

#[track_caller]
fn assert_denied<T: std::fmt::Debug>(response: Result<T, tonic::Status>) {
    assert_refused(response, Code::PermissionDenied, DENIED);
}

/// Sends one keep-alive, and returns the lease's TTL.
async fn renew(server: &TestMember, token: &str, id: i64) -> Result<i64, Code> {
    let requests = futures_util::stream::iter([LeaseKeepAliveRequest { id }]);
    let responses = server.lease().lease_keep_alive(with_token(token, requests)).await;
    let response =
        within("a response", responses.expect("failed to open stream").into_inner().message())
            .await;
    response.map(|response| response.expect("the stream ended").ttl).map_err(|status| status.code())
}

/// Revokes `ann`'s permission for the keys from `a` to `b`.
async fn revoke_write_permission(server: &TestMember, root: &str) {
    let role = "some".into();
    let key = "a".into();
    let range_end = "b".into();
    let revoke = AuthRoleRevokePermissionRequest { role, key, range_end };
    server.auth().role_revoke_permission(with_token(root, revoke)).await.expect("revoke failed");
}

async fn log_in(server: &TestMember, name: &str, password: &str) -> Result<String, tonic::Status> {
    let request = AuthenticateRequest { name: name.into(), password: password.into() };
    Ok(server.auth().authenticate(request).await?.into_inner().token)
}

/// Starts a member with authentication enabled, and returns it with the tokens of `root` and `ann`.
/// The user `ann` can read and write the keys from `a` to `b`, and read those from `b` to `c`.
async fn with_auth_enabled() -> (TestMember, String, String) {
    let server = TestMember::new().await;
    // Users can be added only at the newest command level.
    server.wait_until("the newest level", |state| state.level == Level::NEWEST).await;
    let mut auth = server.auth();
    for name in ["root", "ann"] {
        let password = format!("{name}-password");
        let name = name.to_owned();
        let request = AuthUserAddRequest { name, password, ..AuthUserAddRequest::default() };
        auth.user_add(request).await.expect("the name is unused");
    }
    auth.role_add(AuthRoleAddRequest { name: "some".into() }).await.expect("the name is unused");
    for (user, role) in [("root", "root"), ("ann", "some")] {
        let request = AuthUserGrantRoleRequest { user: user.into(), role: role.into() };
        auth.user_grant_role(request).await.expect("failed to grant the role");
    }
    for (perm_type, key, end) in [(Type::Readwrite, "a", "b"), (Type::Read, "b", "c")] {
        let perm_type = perm_type.into();
        let perm = Some(Permission { perm_type, key: key.into(), range_end: end.into() });
        let request = AuthRoleGrantPermissionRequest { name: "some".into(), perm };
        auth.role_grant_permission(request).await.expect("the role exists");
    }
    auth.auth_enable(AuthEnableRequest {}).await.expect("failed to enable authentication");
    let root = log_in(&server, "root", "root-password").await.expect("the password is right");
    let ann = log_in(&server, "ann", "ann-password").await.expect("the password is right");
    (server, root, ann)
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_are_read_and_written_with_permission() {
    let (server, root, ann) = with_auth_enabled().await;
    let mut kv = server.kv();
    assert_refused(kv.put(put("a", "v")).await, Code::InvalidArgument, NO_USER);
    assert_refused(
        kv.put(with_token("wrong.1", put("a", "v"))).await,
        Code::Unauthenticated,
        INVALID_TOKEN,
    );
    assert_refused(
        kv.put(with_token("wrong", put("a", "v"))).await,
        Code::Unauthenticated,
        INVALID_TOKEN,
    );
    kv.put(with_token(&ann, put("a", "v"))).await.expect("permission denied");
    assert_denied(kv.put(with_token(&ann, put("b", "v"))).await);
    kv.put(with_token(&root, put("z", "v"))).await.expect("root may write any key");

    let found =
        kv.range(with_token(&ann, get("a", "c"))).await.expect("adjacent ranges are joined");
    assert_eq!(found.into_inner().count, 1);
    assert_denied(kv.range(with_token(&ann, get("a", "d"))).await);
    assert_refused(kv.range(get("a", "")).await, Code::InvalidArgument, NO_USER);
    // A request is validated before its caller is checked.
    let message = "etcdserver: key is not provided";
    assert_refused(kv.range(get("", "")).await, Code::InvalidArgument, message);

    let op = |request| RequestOp { request: Some(request) };
    let txn = |failure| TxnRequest {
        success: vec![op(request_op::Request::RequestRange(get("b", "")))],
        failure: vec![op(failure)],
        ..TxnRequest::default()
    };
    let reads = txn(request_op::Request::RequestRange(get("c", "")));
    assert_denied(kv.txn(with_token(&ann, reads)).await);
    let writes = txn(request_op::Request::RequestPut(put("b", "v")));
    assert_denied(kv.txn(with_token(&ann, writes)).await);
    let permitted = txn(request_op::Request::RequestPut(put("ab", "v")));
    kv.txn(with_token(&ann, permitted)).await.expect("permission denied");
    kv.txn(TxnRequest::default()).await.expect("an empty transaction needs no user");
    let compaction = CompactionRequest { revision: 1, physical: false };
    assert_denied(kv.compact(with_token(&ann, compaction)).await);
    kv.compact(with_token(&root, compaction)).await.expect("root may compact");
}

#[tokio::test(flavor = "multi_thread")]
async fn lease_calls_need_permission_for_the_attached_keys() {
    let (server, root, ann) = with_auth_enabled().await;
    let mut lease = server.lease();
    let grant = LeaseGrantRequest { ttl: TTL, id: 7 };
    assert_refused(lease.lease_grant(grant).await, Code::InvalidArgument, NO_USER);
    lease.lease_grant(with_token(&ann, grant)).await.expect("any user may grant leases");
    let attached = PutRequest { lease: 7, ..put("z", "v") };
    server.kv().put(with_token(&root, attached)).await.expect("root may write any key");

    let attached = PutRequest { lease: 7, ..put("a", "v") };
    assert_denied(server.kv().put(with_token(&ann, attached)).await);
    let revoke = LeaseRevokeRequest { id: 7 };
    assert_denied(lease.lease_revoke(with_token(&ann, revoke)).await);
    assert_refused(lease.lease_revoke(revoke).await, Code::InvalidArgument, NO_USER);
    let request = LeaseTimeToLiveRequest { id: 7, keys: true };
    assert_denied(
        retry_on_apply_timeout(async || lease.lease_time_to_live(with_token(&ann, request)).await)
            .await,
    );
    let request = LeaseTimeToLiveRequest { id: 7, keys: false };
    let remaining =
        retry_on_apply_timeout(async || lease.lease_time_to_live(with_token(&ann, request)).await)
            .await;
    remaining.expect("a request without keys needs no key permission");
    assert_denied(lease.lease_leases(with_token(&ann, LeaseLeasesRequest {})).await);
    assert_eq!(renew(&server, &ann, 7).await, Err(Code::PermissionDenied));
    assert_eq!(renew(&server, &root, 7).await, Ok(TTL));
    lease.lease_revoke(with_token(&root, revoke)).await.expect("root may revoke any lease");
}

/// The permission for keep-alives is cached. Every change to the lease's keys or to the user's
/// permissions must invalidate it.
#[tokio::test(flavor = "multi_thread")]
async fn leases_are_renewed_as_long_as_their_keys_can_be_written() {
    let (server, root, ann) = with_auth_enabled().await;
    let renewed = || renew(&server, &ann, 8);
    let denied = Err(Code::PermissionDenied);
    let grant = LeaseGrantRequest { ttl: TTL, id: 8 };
    server.lease().lease_grant(with_token(&ann, grant)).await.expect("any user may grant leases");
    let attached = |key| PutRequest { lease: 8, ..put(key, "v") };
    server.kv().put(with_token(&ann, attached("a"))).await.expect("permission denied");
    assert_eq!([renewed().await, renewed().await], [Ok(TTL), Ok(TTL)]);

    server.kv().put(with_token(&root, attached("z"))).await.expect("root may write any key");
    assert_eq!([renewed().await, renewed().await], [denied, denied]);
    server.kv().put(with_token(&root, put("z", "v"))).await.expect("root may write any key");
    assert_eq!([renewed().await, renewed().await], [Ok(TTL), Ok(TTL)]);

    revoke_write_permission(&server, &root).await;
    assert_eq!(renewed().await, denied);
}

#[tokio::test(flavor = "multi_thread")]
async fn denied_watchers_are_canceled_in_request_order() {
    let (server, _, ann) = with_auth_enabled().await;
    let create = |key: &'static str| WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(WatchCreateRequest {
            key: key.into(),
            ..WatchCreateRequest::default()
        })),
    };
    let requests = futures_util::stream::iter(["z", "a"].repeat(20).into_iter().map(create));
    let responses =
        server.watch().watch(with_token(&ann, requests)).await.expect("failed to open stream");
    let mut responses = responses.into_inner();
    let refused = within("a response", responses.message()).await.expect("the stream failed");
    let refused = refused.expect("the stream ended");
    assert!(refused.created && refused.canceled && refused.watch_id == -1);
    let reason = format!("rpc error: code = PermissionDenied desc = {DENIED}");
    assert_eq!(refused.cancel_reason, reason);
    let created = within("a response", responses.message()).await.expect("the stream failed");
    assert!(created.is_some_and(|created| created.created && !created.canceled));
    for is_denied in [true, false].repeat(19) {
        let response = within("a response", responses.message()).await.expect("the stream failed");
        assert_eq!(response.map(|response| response.canceled), Some(is_denied), "wrong order");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_delayed_call_is_authorized_when_it_runs() {
    let (server, root, ann) = with_auth_enabled().await;
    let chunks =
        server.kv().range_stream(with_token(&ann, get("a", "b"))).await.expect("permission denied");
    revoke_write_permission(&server, &root).await;
    server.kv().put(with_token(&root, put("a", "secret"))).await.expect("root may write any key");
    let chunk = chunks.into_inner().message().await.expect("the read preceded the revocation");
    assert_eq!(chunk.and_then(|chunk| chunk.range_response).map(|range| range.kvs), Some(vec![]));

    for method in ["Snapshot", "Hash"] {
        let root = log_in(&server, "root", "root-password").await.expect("the password is right");
        server
            .auth()
            .auth_disable(with_token(&root, AuthDisableRequest {}))
            .await
            .expect("root may disable authentication");
        let mut auth = server.auth();
        let message = futures_util::stream::once(async move {
            auth.auth_enable(AuthEnableRequest {}).await.map(|_| vec![0_u8; 5])
        });
        let request = axum::http::Request::post(format!("/etcdserverpb.Maintenance/{method}"))
            .header("content-type", "application/grpc")
            .body(axum::body::Body::from_stream(message));
        let (response, _) = server.http_request(request.expect("invalid request")).await;
        let status =
            tonic::Status::from_header_map(response.headers()).expect("missing gRPC status");
        assert_eq!(status.message(), NO_USER);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn users_log_in_with_their_password() {
    let (server, root, ann) = with_auth_enabled().await;
    let message = "etcdserver: authentication failed, invalid user ID or password";
    assert_refused(log_in(&server, "ann", "wrong").await, Code::InvalidArgument, message);
    assert_refused(log_in(&server, "bob", "wrong").await, Code::InvalidArgument, message);
    let mut auth = server.auth();
    let passwordless_user = AuthUserAddRequest {
        name: "certified".into(),
        options: Some(UserAddOptions { no_password: true }),
        ..AuthUserAddRequest::default()
    };
    assert_denied(auth.user_add(with_token(&ann, passwordless_user.clone())).await);
    auth.user_add(with_token(&root, passwordless_user)).await.expect("the name is unused");
    let message = "auth: authentication failed, password was given for no password user";
    assert_refused(log_in(&server, "certified", "").await, Code::Unknown, message);

    let mut user_request = AuthUserGetRequest { name: "ann".into() };
    let roles = auth
        .user_get(with_token(&ann, user_request.clone()))
        .await
        .expect("a user may read its own roles");
    assert_eq!(roles.into_inner().roles, ["some"]);
    user_request.name = "root".into();
    assert_denied(auth.user_get(with_token(&ann, user_request)).await);
    let users =
        auth.user_list(with_token(&root, AuthUserListRequest {})).await.expect("permission denied");
    assert_eq!(users.into_inner().users, ["ann", "certified", "root"]);

    // Changing the password invalidates the user's existing tokens.
    let change = AuthUserChangePasswordRequest {
        name: "ann".into(),
        password: "new".into(),
        ..AuthUserChangePasswordRequest::default()
    };
    auth.user_change_password(with_token(&root, change)).await.expect("the user exists");
    let refused = server.kv().range(with_token(&ann, get("a", ""))).await;
    assert_refused(refused, Code::Unauthenticated, INVALID_TOKEN);
    log_in(&server, "ann", "new").await.expect("the password is right");

    auth.auth_disable(with_token(&root, AuthDisableRequest {})).await.expect("permission denied");
    server.kv().range(with_token("wrong", get("a", ""))).await.expect("tokens are ignored");
    let status = auth.auth_status(AuthStatusRequest {}).await.expect("no permission is needed");
    let status = status.into_inner();
    // The auth revision starts at 1. Seven changes preceded enabling authentication, and three
    // followed.
    assert_eq!((status.enabled, status.auth_revision), (false, 11));
    let message = "etcdserver: authentication is not enabled";
    assert_refused(log_in(&server, "ann", "new").await, Code::FailedPrecondition, message);
}

#[tokio::test(flavor = "multi_thread")]
async fn status_needs_a_user_and_changing_alarms_needs_root() {
    let (server, root, ann) = with_auth_enabled().await;
    let mut maintenance = server.maintenance();
    assert_refused(maintenance.status(StatusRequest {}).await, Code::InvalidArgument, NO_USER);
    maintenance.status(with_token(&ann, StatusRequest {})).await.expect("any user may query");
    let alarm =
        |action: AlarmAction| AlarmRequest { action: action.into(), ..AlarmRequest::default() };
    maintenance.alarm(with_token(&ann, alarm(AlarmAction::Get))).await.expect("any user may query");
    assert_denied(maintenance.alarm(with_token(&ann, alarm(AlarmAction::Deactivate))).await);
    let disarmed = maintenance.alarm(with_token(&root, alarm(AlarmAction::Deactivate))).await;
    disarmed.expect("root may disarm alarms");
}
