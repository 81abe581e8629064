//! Users, roles and permissions.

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

use crate::world::{TTL, World, assert_refused, get, in_time, put, within};

const DENIED: &str = "etcdserver: permission denied";
const UNKNOWN: &str = "etcdserver: user name is empty";
const INVALID: &str = "etcdserver: invalid auth token";

/// A request with a token.
fn with<M>(token: &str, message: M) -> Request<M> {
    let mut request = Request::new(message);
    let token = MetadataValue::try_from(token).expect("tokens are ASCII");
    request.metadata_mut().insert("token", token);
    request
}

#[track_caller]
fn assert_denied<T: std::fmt::Debug>(answer: Result<T, tonic::Status>) {
    assert_refused(answer, Code::PermissionDenied, DENIED);
}

/// Sends one keep-alive, and returns the lease's TTL.
async fn renew(world: &World, token: &str, id: i64) -> Result<i64, Code> {
    let requests = futures_util::stream::iter([LeaseKeepAliveRequest { id }]);
    let answers = world.lease().lease_keep_alive(with(token, requests)).await;
    let answer = within("an answer", answers.expect("it is opened").into_inner().message()).await;
    answer.map(|answer| answer.expect("there is one").ttl).map_err(|status| status.code())
}

/// Revokes the permission of `ann` for the keys from `a` to `b`.
async fn revoke_writing(world: &World, root: &str) {
    let (role, key, range_end) = ("some".into(), "a".into(), "b".into());
    let revoke = AuthRoleRevokePermissionRequest { role, key, range_end };
    world.auth().role_revoke_permission(with(root, revoke)).await.expect("the role has it");
}

async fn log_in(world: &World, name: &str, password: &str) -> Result<String, tonic::Status> {
    let request = AuthenticateRequest { name: name.into(), password: password.into() };
    Ok(world.auth().authenticate(request).await?.into_inner().token)
}

/// A member with the users `root` and `ann`, and their tokens. The user `ann` can read and write
/// the keys from `a` to `b`, and read those from `b` to `c`.
async fn secured() -> (World, String, String) {
    let world = World::new().await;
    // Users can be added once all members know such commands.
    world.until("the newest level", |state| state.level == Level::NEWEST).await;
    let mut auth = world.auth();
    for name in ["root", "ann"] {
        let (name, password) = (name.to_owned(), format!("{name}-password"));
        let request = AuthUserAddRequest { name, password, ..AuthUserAddRequest::default() };
        auth.user_add(request).await.expect("the name is free");
    }
    auth.role_add(AuthRoleAddRequest { name: "some".into() }).await.expect("the name is free");
    for (user, role) in [("root", "root"), ("ann", "some")] {
        let request = AuthUserGrantRoleRequest { user: user.into(), role: role.into() };
        auth.user_grant_role(request).await.expect("both exist");
    }
    for (perm_type, key, end) in [(Type::Readwrite, "a", "b"), (Type::Read, "b", "c")] {
        let perm_type = perm_type.into();
        let perm = Some(Permission { perm_type, key: key.into(), range_end: end.into() });
        let request = AuthRoleGrantPermissionRequest { name: "some".into(), perm };
        auth.role_grant_permission(request).await.expect("the role exists");
    }
    auth.auth_enable(AuthEnableRequest {}).await.expect("there is an administrator");
    let root = log_in(&world, "root", "root-password").await.expect("the password is right");
    let ann = log_in(&world, "ann", "ann-password").await.expect("the password is right");
    (world, root, ann)
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_are_read_and_written_with_permission() {
    let (world, root, ann) = secured().await;
    let mut kv = world.kv();
    assert_refused(kv.put(put("a", "v")).await, Code::InvalidArgument, UNKNOWN);
    assert_refused(kv.put(with("wrong.1", put("a", "v"))).await, Code::Unauthenticated, INVALID);
    assert_refused(kv.put(with("wrong", put("a", "v"))).await, Code::Unauthenticated, INVALID);
    kv.put(with(&ann, put("a", "v"))).await.expect("it is permitted");
    assert_denied(kv.put(with(&ann, put("b", "v"))).await);
    kv.put(with(&root, put("z", "v"))).await.expect("the administrator can write all keys");

    let found = kv.range(with(&ann, get("a", "c"))).await.expect("adjacent ranges are joined");
    assert_eq!(found.into_inner().count, 1);
    assert_denied(kv.range(with(&ann, get("a", "d"))).await);
    assert_refused(kv.range(get("a", "")).await, Code::InvalidArgument, UNKNOWN);
    // The shape of a request is checked first.
    let words = "etcdserver: key is not provided";
    assert_refused(kv.range(get("", "")).await, Code::InvalidArgument, words);

    let op = |request| RequestOp { request: Some(request) };
    let txn = |failure| TxnRequest {
        success: vec![op(request_op::Request::RequestRange(get("b", "")))],
        failure: vec![op(failure)],
        ..TxnRequest::default()
    };
    let reads = txn(request_op::Request::RequestRange(get("c", "")));
    assert_denied(kv.txn(with(&ann, reads)).await);
    let writes = txn(request_op::Request::RequestPut(put("b", "v")));
    assert_denied(kv.txn(with(&ann, writes)).await);
    let fine = txn(request_op::Request::RequestPut(put("ab", "v")));
    kv.txn(with(&ann, fine)).await.expect("it is permitted");
    kv.txn(TxnRequest::default()).await.expect("an empty transaction needs no user");
    let compaction = CompactionRequest { revision: 1, physical: false };
    assert_denied(kv.compact(with(&ann, compaction)).await);
    kv.compact(with(&root, compaction)).await.expect("the administrator can compact");
}

#[tokio::test(flavor = "multi_thread")]
async fn leases_belong_to_those_who_can_write_their_keys() {
    let (world, root, ann) = secured().await;
    let mut lease = world.lease();
    let grant = LeaseGrantRequest { ttl: TTL, id: 7 };
    assert_refused(lease.lease_grant(grant).await, Code::InvalidArgument, UNKNOWN);
    lease.lease_grant(with(&ann, grant)).await.expect("each user can have leases");
    let attached = PutRequest { lease: 7, ..put("z", "v") };
    world.kv().put(with(&root, attached)).await.expect("the administrator can write it");

    let attached = PutRequest { lease: 7, ..put("a", "v") };
    assert_denied(world.kv().put(with(&ann, attached)).await);
    let revoke = LeaseRevokeRequest { id: 7 };
    assert_denied(lease.lease_revoke(with(&ann, revoke)).await);
    assert_refused(lease.lease_revoke(revoke).await, Code::InvalidArgument, UNKNOWN);
    let asked = LeaseTimeToLiveRequest { id: 7, keys: true };
    assert_denied(in_time(async || lease.lease_time_to_live(with(&ann, asked)).await).await);
    let asked = LeaseTimeToLiveRequest { id: 7, keys: false };
    let left = in_time(async || lease.lease_time_to_live(with(&ann, asked)).await).await;
    left.expect("the keys are not shown");
    assert_denied(lease.lease_leases(with(&ann, LeaseLeasesRequest {})).await);
    assert_eq!(renew(&world, &ann, 7).await, Err(Code::PermissionDenied));
    assert_eq!(renew(&world, &root, 7).await, Ok(TTL));
    lease.lease_revoke(with(&root, revoke)).await.expect("the administrator can revoke it");
}

/// Keep-alives are not checked again as long as nothing changes. Each change must be noticed.
#[tokio::test(flavor = "multi_thread")]
async fn leases_are_renewed_as_long_as_their_keys_can_be_written() {
    let (world, root, ann) = secured().await;
    let renewed = || renew(&world, &ann, 8);
    let denied = Err(Code::PermissionDenied);
    let grant = LeaseGrantRequest { ttl: TTL, id: 8 };
    world.lease().lease_grant(with(&ann, grant)).await.expect("each user can have leases");
    let attached = |key| PutRequest { lease: 8, ..put(key, "v") };
    world.kv().put(with(&ann, attached("a"))).await.expect("it is permitted");
    assert_eq!([renewed().await, renewed().await], [Ok(TTL), Ok(TTL)]);

    world.kv().put(with(&root, attached("z"))).await.expect("the administrator can write it");
    assert_eq!([renewed().await, renewed().await], [denied, denied]);
    world.kv().put(with(&root, put("z", "v"))).await.expect("the administrator can write it");
    assert_eq!([renewed().await, renewed().await], [Ok(TTL), Ok(TTL)]);

    revoke_writing(&world, &root).await;
    assert_eq!(renewed().await, denied);
}

#[tokio::test(flavor = "multi_thread")]
async fn watchers_are_refused_in_their_stream() {
    let (world, _, ann) = secured().await;
    let create = |key: &'static str| WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(WatchCreateRequest {
            key: key.into(),
            ..WatchCreateRequest::default()
        })),
    };
    let requests = futures_util::stream::iter(["z", "a"].repeat(20).into_iter().map(create));
    let answers = world.watch().watch(with(&ann, requests)).await.expect("it is opened");
    let mut answers = answers.into_inner();
    let refused = within("an answer", answers.message()).await.expect("the stream goes on");
    let refused = refused.expect("the stream goes on");
    assert!(refused.created && refused.canceled && refused.watch_id == -1);
    let reason = format!("rpc error: code = PermissionDenied desc = {DENIED}");
    assert_eq!(refused.cancel_reason, reason);
    let created = within("an answer", answers.message()).await.expect("the stream goes on");
    assert!(created.is_some_and(|created| created.created && !created.canceled));
    for is_denied in [true, false].repeat(19) {
        let answer = within("an answer", answers.message()).await.expect("the stream goes on");
        assert_eq!(answer.map(|answer| answer.canceled), Some(is_denied), "in their order");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_delayed_call_needs_the_permission_when_it_runs() {
    let (world, root, ann) = secured().await;
    let chunks = world.kv().range_stream(with(&ann, get("a", "b"))).await.expect("it is permitted");
    revoke_writing(&world, &root).await;
    world.kv().put(with(&root, put("a", "secret"))).await.expect("the administrator can write it");
    let chunk = chunks.into_inner().message().await.expect("it was read before the revocation");
    assert_eq!(chunk.and_then(|chunk| chunk.range_response).map(|range| range.kvs), Some(vec![]));

    for method in ["Snapshot", "Hash"] {
        let root = log_in(&world, "root", "root-password").await.expect("the password is right");
        world.auth().auth_disable(with(&root, AuthDisableRequest {})).await.expect("root may");
        let mut auth = world.auth();
        let message = futures_util::stream::once(async move {
            auth.auth_enable(AuthEnableRequest {}).await.map(|_| vec![0_u8; 5])
        });
        let request = axum::http::Request::post(format!("/etcdserverpb.Maintenance/{method}"))
            .header("content-type", "application/grpc")
            .body(axum::body::Body::from_stream(message));
        let (answer, _) = world.page(request.expect("it is valid")).await;
        let status = tonic::Status::from_header_map(answer.headers()).expect("it is refused");
        assert_eq!(status.message(), UNKNOWN);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn users_log_in_with_their_password() {
    let (world, root, ann) = secured().await;
    let words = "etcdserver: authentication failed, invalid user ID or password";
    assert_refused(log_in(&world, "ann", "wrong").await, Code::InvalidArgument, words);
    assert_refused(log_in(&world, "bob", "wrong").await, Code::InvalidArgument, words);
    let mut auth = world.auth();
    let certified = AuthUserAddRequest {
        name: "certified".into(),
        options: Some(UserAddOptions { no_password: true }),
        ..AuthUserAddRequest::default()
    };
    assert_denied(auth.user_add(with(&ann, certified.clone())).await);
    auth.user_add(with(&root, certified)).await.expect("the name is free");
    let words = "auth: authentication failed, password was given for no password user";
    assert_refused(log_in(&world, "certified", "").await, Code::Unknown, words);

    let mut itself = AuthUserGetRequest { name: "ann".into() };
    let roles = auth.user_get(with(&ann, itself.clone())).await.expect("users know their roles");
    assert_eq!(roles.into_inner().roles, ["some"]);
    itself.name = "root".into();
    assert_denied(auth.user_get(with(&ann, itself)).await);
    let users = auth.user_list(with(&root, AuthUserListRequest {})).await.expect("it is permitted");
    assert_eq!(users.into_inner().users, ["ann", "certified", "root"]);

    // A new password ends the tokens of the old one.
    let change = AuthUserChangePasswordRequest {
        name: "ann".into(),
        password: "new".into(),
        ..AuthUserChangePasswordRequest::default()
    };
    auth.user_change_password(with(&root, change)).await.expect("the user exists");
    let refused = world.kv().range(with(&ann, get("a", ""))).await;
    assert_refused(refused, Code::Unauthenticated, INVALID);
    log_in(&world, "ann", "new").await.expect("the password is right");

    auth.auth_disable(with(&root, AuthDisableRequest {})).await.expect("it is permitted");
    world.kv().range(with("wrong", get("a", ""))).await.expect("tokens are ignored");
    let status = auth.auth_status(AuthStatusRequest {}).await.expect("it is always permitted");
    let status = status.into_inner();
    // Nine changes before authentication was enabled, then three more.
    assert_eq!((status.enabled, status.auth_revision), (false, 11));
    let words = "etcdserver: authentication is not enabled";
    assert_refused(log_in(&world, "ann", "new").await, Code::FailedPrecondition, words);
}

#[tokio::test(flavor = "multi_thread")]
async fn upkeep_is_for_administrators() {
    let (world, root, ann) = secured().await;
    let mut maintenance = world.maintenance();
    assert_refused(maintenance.status(StatusRequest {}).await, Code::InvalidArgument, UNKNOWN);
    maintenance.status(with(&ann, StatusRequest {})).await.expect("each user can ask");
    let alarm =
        |action: AlarmAction| AlarmRequest { action: action.into(), ..AlarmRequest::default() };
    maintenance.alarm(with(&ann, alarm(AlarmAction::Get))).await.expect("each user can ask");
    assert_denied(maintenance.alarm(with(&ann, alarm(AlarmAction::Deactivate))).await);
    let disarmed = maintenance.alarm(with(&root, alarm(AlarmAction::Deactivate))).await;
    disarmed.expect("the administrator can disarm");
}
