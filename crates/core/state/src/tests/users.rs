//! Tests of users and roles, and of the permission checks on commands.

use alloc::string::ToString;
use alloc::vec;

use auth::{Access, AuthRefusal, Caller};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use proto::authpb::permission::Type;
use proto::authpb::{Permission, UserAddOptions};
use proto::etcdserverpb::{
    AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthRoleGrantPermissionRequest,
    AuthRoleRevokePermissionRequest, AuthUserAddRequest, AuthUserDeleteRequest,
    AuthUserGrantRoleRequest, InternalAuthenticateRequest, LeaseRevokeRequest, PutRequest,
    RequestHeader,
};
use units::LeaseId;

use super::world::{World, delete, op, put, range, txn_of};
use crate::{Command, Level, Outcome, Refusal, TokenChange, permit};

/// Adds a header with this user and auth revision to a command.
pub(super) fn with_user(user: &str, revision: u64, command: Command) -> Command {
    let username = user.to_string();
    let header = RequestHeader { id: 7, username, auth_revision: revision };
    Command { header: Some(header), ..command }
}

pub(super) fn user_add(name: &str) -> Command {
    let mut command = Command::default();
    let request = command.auth_user_add.get_or_insert_default();
    request.name = name.into();
    request.hashed_password = STANDARD.encode("a hash");
    command
}

fn grant_role(user: &str, role: &str) -> Command {
    let request = AuthUserGrantRoleRequest { user: user.into(), role: role.into() };
    Command { auth_user_grant_role: Some(request), ..Command::default() }
}

pub(super) fn grant(key: &'static str, range_end: &'static str) -> Command {
    let perm_type = Type::Write.into();
    let perm = Some(Permission { perm_type, key: key.into(), range_end: range_end.into() });
    let request = AuthRoleGrantPermissionRequest { name: "writer".into(), perm };
    Command { auth_role_grant_permission: Some(request), ..Command::default() }
}

/// Returns a fixture with authentication enabled, in which the user `ann` can write the keys from
/// `a` to `c`.
pub(super) fn with_auth() -> World {
    let mut world = World::new();
    assert_eq!(world.run(user_add("root")), Err(Refusal::Unsupported), "the level is too low");
    world.raise_level(Level::NEWEST);
    for command in auth_setup_commands() {
        assert_eq!(world.run(command.clone()), Ok(Outcome::Done), "{command:?}");
    }
    world
}

/// Returns the commands that set up the users and roles of [`with_auth`].
pub(super) fn auth_setup_commands() -> [Command; 7] {
    let role = Some(AuthRoleAddRequest { name: "writer".into() });
    let enable = Some(AuthEnableRequest {});
    [
        user_add("root"),
        user_add("ann"),
        Command { auth_role_add: role, ..Command::default() },
        grant("a", "c"),
        grant_role("root", "root"),
        grant_role("ann", "writer"),
        Command { auth_enable: enable, ..Command::default() },
    ]
}

pub(super) fn put_command(request: PutRequest) -> Command {
    Command { put: Some(request), ..Command::default() }
}

#[test]
fn permissions_are_checked_at_apply_time() {
    let mut world = with_auth();
    let denied = Err(Refusal::Auth(AuthRefusal::Denied));
    let revision = world.published().auth.revision();
    let mut run =
        |user, revision, command| world.run(with_user(user, revision, command)).map(|_| ());
    assert_eq!(run("", 0, put_command(put("a", "1"))), Err(Refusal::Auth(AuthRefusal::UserEmpty)));
    assert_eq!(run("ann", revision, put_command(put("a", "1"))), Ok(()));
    assert_eq!(run("ann", revision, put_command(put("c", "1"))), denied);
    assert_eq!(run("root", revision, put_command(put("c", "1"))), Ok(()));
    let old = Err(Refusal::Auth(AuthRefusal::OldRevision));
    assert_eq!(run("ann", revision - 1, put_command(put("a", "1"))), old);
    // `prev_kv` requires read permission.
    let with_prev_kv = PutRequest { prev_kv: true, ..put("a", "1") };
    assert_eq!(run("ann", revision, put_command(with_prev_kv)), denied);
    let txn = |ops| Command { txn: Some(ops), ..Command::default() };
    assert_eq!(run("ann", revision, txn(txn_of([op(delete("a", "c"))]))), Ok(()));
    assert_eq!(run("ann", revision, txn(txn_of([op(delete("a", "d"))]))), denied);
    let nested = txn_of([op(txn_of([op(put("d", "1"))]))]);
    assert_eq!(run("ann", revision, txn(nested)), denied);
    // The branch that does not run is checked, too.
    let mut other = txn_of([op(put("a", "1"))]);
    other.failure = vec![op(range("a", ""))];
    assert_eq!(run("ann", revision, txn(other)), denied);
    assert_eq!(run("ann", revision, user_add("bob")), denied);
}

#[test]
fn revoking_a_lease_requires_write_access_to_its_keys() {
    let mut world = with_auth();
    let revision = world.published().auth.revision();
    assert_eq!(world.grant(5, 60), Ok(60));
    let attached = put_command(PutRequest { lease: 5, ..put("z", "1") });
    world.run(with_user("root", revision, attached)).expect("root can write it");
    let lease_revoke = Some(LeaseRevokeRequest { id: 5 });
    let revoke = Command { lease_revoke, ..Command::default() };
    let denied = Err(Refusal::Auth(AuthRefusal::Denied));
    assert_eq!(world.run(with_user("ann", revision, revoke.clone())).map(|_| ()), denied);
    let attach = put_command(PutRequest { lease: 5, ..put("a", "1") });
    assert_eq!(world.run(with_user("ann", revision, attach)).map(|_| ()), denied);
    let caller = Caller { user: "ann", revision };
    let read = permit::lease(world.published(), caller, Access::Read, LeaseId(5));
    assert_eq!(read.expect("no faults").map(|_| ()), denied);
    // The leader revokes expired leases as `root`. The auth revision does not matter.
    world.run(with_user("root", 0, revoke)).expect("root can revoke it");
}

/// A permit saves rechecking the lease's keys for as long as the check would have the same result.
#[test]
fn a_lease_permit_is_invalidated_by_a_new_key_or_a_role_change() {
    let mut world = with_auth();
    assert_eq!(world.grant(5, 60), Ok(60));
    let put_by = |world: &mut World, user, request| {
        let revision = world.published().auth.revision();
        world.run(with_user(user, revision, put_command(request))).expect("it is permitted");
    };
    let ann = |world: &World| Caller { user: "ann", revision: world.published().auth.revision() };
    let check = |world: &World| {
        let checked = permit::lease(world.published(), ann(world), Access::Write, LeaseId(5));
        checked.expect("no faults")
    };
    let attached = |key| PutRequest { lease: 5, ..put(key, "1") };
    put_by(&mut world, "ann", attached("a"));
    let permit = check(&world).expect("ann can write the key");
    put_by(&mut world, "ann", attached("a"));
    put_by(&mut world, "root", put("z", "1"));
    assert!(permit.is_valid(world.published(), ann(&world)), "the lease has the same keys");
    let outdated = Caller { revision: ann(&world).revision - 1, ..ann(&world) };
    assert!(!permit.is_valid(world.published(), outdated), "its token is too old");
    put_by(&mut world, "root", attached("z"));
    assert!(!permit.is_valid(world.published(), ann(&world)), "the lease has another key");
    let denied = Refusal::Auth(AuthRefusal::Denied);
    assert_eq!(check(&world).map(drop), Err(denied));

    put_by(&mut world, "root", put("z", "1"));
    let permit = check(&world).expect("ann can write the key that is left");
    world.run(with_user("root", 0, grant("x", "y"))).expect("root can change roles");
    assert!(!permit.is_valid(world.published(), ann(&world)), "the role has changed");

    // Authentication is enabled again without a new revision.
    let disable = Command { auth_disable: Some(AuthDisableRequest {}), ..Command::default() };
    world.run(with_user("root", 0, disable)).expect("root can disable it");
    let permit = check(&world).expect("nothing is checked");
    let enable = Command { auth_enable: Some(AuthEnableRequest {}), ..Command::default() };
    world.run(enable).expect("there is an administrator");
    assert!(!permit.is_valid(world.published(), ann(&world)), "the keys were not checked");
}

/// A user that has used a lease before can use it again, unless another user has attached a key
/// that the first one cannot write.
#[test]
fn a_lease_is_shared_by_users_that_can_write_all_of_its_keys() {
    let mut world = with_auth();
    assert_eq!(world.grant(5, 60), Ok(60));
    let mut attach = |user, key| {
        let revision = world.published().auth.revision();
        let attached = put_command(PutRequest { lease: 5, ..put(key, "1") });
        world.run(with_user(user, revision, attached)).map(drop)
    };
    let denied = Err(Refusal::Auth(AuthRefusal::Denied));
    assert_eq!(
        [attach("ann", "a"), attach("ann", "b"), attach("ann", "z")],
        [Ok(()), Ok(()), denied]
    );
    assert_eq!([attach("root", "b"), attach("ann", "a")], [Ok(()), Ok(())]);
    assert_eq!(
        [attach("root", "z"), attach("ann", "a"), attach("ann", "a")],
        [Ok(()), denied, denied]
    );
}

/// Members log the roles before and after a command.
#[test]
fn user_changes_are_reported_without_secrets() {
    let mut world = with_auth();
    let mut run = |command| {
        let applied = world.apply(command);
        assert!(!alloc::format!("{applied:?}").contains(&STANDARD.encode("a hash")));
        let [report] = &applied.auth_reports[..] else { panic!("one command was applied") };
        let roles = (report.previous_roles.join(" "), report.roles.join(" "));
        (roles, report.changed)
    };
    let roles = |before: &str, after: &str| (before.to_string(), after.to_string());
    assert_eq!(run(with_user("root", 0, user_add("bob"))), (roles("", ""), Ok(true)));
    assert_eq!(
        run(with_user("root", 0, grant_role("bob", "writer"))),
        (roles("", "writer"), Ok(true))
    );
    let again = run(with_user("root", 0, grant_role("bob", "writer")));
    assert_eq!(again, (roles("writer", "writer"), Ok(false)));
    let delete = |name: &str| {
        let auth_user_delete = Some(AuthUserDeleteRequest { name: name.into() });
        with_user("root", 0, Command { auth_user_delete, ..Command::default() })
    };
    assert_eq!(run(delete("bob")), (roles("writer", ""), Ok(true)));
    let refused = (roles("root", "root"), Err(AuthRefusal::InvalidManagement));
    assert_eq!(run(delete("root")), refused);
}

#[test]
fn users_and_roles_survive_a_restart() {
    let world = with_auth().restart(usize::MAX);
    let auth = &world.published().auth;
    assert!(auth.is_enabled() && auth.users().eq(["ann", "root"]) && auth.roles().eq(["writer"]));
    assert_eq!(auth.revision(), 7);
    assert_eq!(auth.password("ann").map(|hash| &hash[..]), Ok(&b"a hash"[..]));
}

#[test]
fn tokens_are_issued_and_invalidated_through_the_log() {
    let mut world = with_auth();
    let authenticate = InternalAuthenticateRequest {
        name: "ann".into(),
        simple_token: "abc".into(),
        ..InternalAuthenticateRequest::default()
    };
    let log_in = Command { authenticate: Some(authenticate), ..Command::default() };
    let applied = world.apply(log_in);
    // The token ends with the index of the entry.
    let token = alloc::format!("abc.{}", applied.completions[0].index);
    assert_eq!(applied.token_changes, [TokenChange::Granted { user: "ann".into(), token }]);
    assert!(!alloc::format!("{applied:?}").contains("abc"), "the token is not shown");
    let auth_disable = Some(AuthDisableRequest {});
    let disable = with_user("root", 0, Command { auth_disable, ..Command::default() });
    assert_eq!(world.apply(disable).token_changes, [TokenChange::AllEnded]);
}

#[test]
fn revoking_a_permission_takes_effect_at_once() {
    let mut world = with_auth();
    let revoke = AuthRoleRevokePermissionRequest {
        role: "writer".into(),
        key: "a".into(),
        range_end: "c".into(),
    };
    let revoke = Command { auth_role_revoke_permission: Some(revoke), ..Command::default() };
    world.run(with_user("root", 0, revoke)).expect("root can revoke it");
    let revision = world.published().auth.revision();
    let refused = world.run(with_user("ann", revision, put_command(put("a", "1"))));
    assert_eq!(refused.map(|_| ()), Err(Refusal::Auth(AuthRefusal::Denied)));
}

/// A malformed hash is an error only where a hash is needed, and after the check of the name.
#[test]
fn a_malformed_password_hash_is_refused_only_if_it_is_needed() {
    let mut world = with_auth();
    let mut add = |name: &str, no_password| {
        let request = AuthUserAddRequest {
            name: name.into(),
            hashed_password: "not base64!".into(),
            options: Some(UserAddOptions { no_password }),
            ..AuthUserAddRequest::default()
        };
        let command = Command { auth_user_add: Some(request), ..Command::default() };
        world.run(with_user("root", 0, command)).map(|_| ())
    };
    assert_eq!(add("", false), Err(Refusal::Auth(AuthRefusal::UserEmpty)));
    assert_eq!(add("ann", false), Err(Refusal::Auth(AuthRefusal::UserExists)));
    assert_eq!(add("new", false), Err(Refusal::Auth(AuthRefusal::NoPassword)));
    assert_eq!(add("new", true), Ok(()));
}

/// No description of a command contains a password or its hash.
#[test]
fn descriptions_contain_no_secrets() {
    let request = AuthUserAddRequest {
        name: "ann".into(),
        hashed_password: "secret".into(),
        ..AuthUserAddRequest::default()
    };
    let command = Command { auth_user_add: Some(request), ..Command::default() };
    let description = crate::describe::command(&command);
    assert!(description.contains("ann") && !description.contains("secret"), "{description}");
}
