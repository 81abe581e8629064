//! Tests that users, roles and permission checks behave as in etcd.

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use alloc::{format, vec};

use bytes::Bytes;
use proto::authpb::permission::Type;
use proto::authpb::{Permission, Role, User, UserAddOptions};

use crate::{Access, Auth, AuthRefusal, Caller, Change};

const WITH_PASSWORD: UserAddOptions = UserAddOptions { no_password: false };

fn permission(perm_type: Type, key: &[u8], range_end: &[u8]) -> Option<Permission> {
    let key = Bytes::copy_from_slice(key);
    let range_end = Bytes::copy_from_slice(range_end);
    Some(Permission { perm_type: perm_type.into(), key, range_end })
}

/// Creates an enabled auth store with the user `root`, and a user `ann` with the role `reader`.
fn enabled_auth() -> Auth {
    let mut auth = Auth::default();
    for user in ["root", "ann"] {
        auth.add_user(user, WITH_PASSWORD, Some(Bytes::from_static(b"hash"))).unwrap();
    }
    auth.grant_role("root", "root").unwrap();
    auth.add_role("reader").unwrap();
    auth.grant_role("ann", "reader").unwrap();
    auth.enable().unwrap();
    auth
}

fn check(
    auth: &Auth,
    user: &str,
    access: Access,
    range: (&[u8], &[u8]),
) -> Result<(), AuthRefusal> {
    auth.check(Caller { user, revision: auth.revision() }, access, range.0, range.1)
}

fn can_read(auth: &Auth, key: &str, range_end: &str) -> bool {
    check(auth, "ann", Access::Read, (key.as_bytes(), range_end.as_bytes())).is_ok()
}

#[test]
fn enabling_needs_the_user_root_with_its_role() {
    let mut auth = Auth::default();
    assert_eq!(auth.enable(), Err(AuthRefusal::RootUserMissing));
    auth.add_user("root", WITH_PASSWORD, Some(Bytes::new())).unwrap();
    assert_eq!(auth.enable(), Err(AuthRefusal::RootRoleMissing));
    // The role itself need not exist.
    auth.grant_role("root", "root").unwrap();
    assert_eq!(auth.permissions_of("root", "root"), Err(AuthRefusal::RoleNotFound));
    assert_eq!(auth.enable(), Ok(vec![Change::Enabled(true)]));
    assert_eq!(auth.enable(), Ok(vec![]), "it is enabled already");
}

#[test]
fn each_change_raises_the_revision_and_enabling_does_not() {
    let mut auth = Auth::default();
    assert_eq!(auth.revision(), 1);
    let revision = |changes: &[Change]| match changes.last() {
        Some(Change::Revision(revision)) => *revision,
        _ => 0,
    };
    let added = auth.add_user("root", WITH_PASSWORD, Some(Bytes::new())).unwrap();
    assert_eq!((revision(&added), auth.revision()), (2, 2));
    assert_eq!(revision(&auth.grant_role("root", "root").unwrap()), 3);
    assert_eq!(auth.grant_role("root", "root"), Ok(vec![]), "the user has the role already");
    assert_eq!(revision(&auth.enable().unwrap()), 0);
    assert_eq!(revision(&auth.disable()), 4);
    assert_eq!(auth.disable(), vec![], "it is disabled already");
    assert_eq!(auth.delete_user("bob"), Err(AuthRefusal::UserNotFound));
    assert_eq!(auth.revision(), 4, "a refused change does not count");
}

#[test]
fn administrators_cannot_lock_themselves_out() {
    let mut auth = enabled_auth();
    auth.add_role("root").unwrap();
    assert_eq!(auth.delete_user("root"), Err(AuthRefusal::InvalidManagement));
    assert_eq!(auth.revoke_role("root", "root"), Err(AuthRefusal::InvalidManagement));
    assert_eq!(auth.delete_role("root"), Err(AuthRefusal::InvalidManagement));
    auth.disable();
    assert!(auth.delete_role("root").is_ok());
    assert_eq!(auth.revoke_role("root", "root"), Err(AuthRefusal::RoleNotGranted));
    assert!(auth.delete_user("root").is_ok());
}

#[test]
fn names_are_unique_and_not_empty() {
    let mut auth = enabled_auth();
    let add = |auth: &mut Auth, name| auth.add_user(name, WITH_PASSWORD, Some(Bytes::new()));
    assert_eq!(add(&mut auth, ""), Err(AuthRefusal::UserEmpty));
    assert_eq!(add(&mut auth, "ann"), Err(AuthRefusal::UserExists));
    assert_eq!(auth.add_role(""), Err(AuthRefusal::RoleEmpty));
    assert_eq!(auth.add_role("reader"), Err(AuthRefusal::RoleExists));
    assert_eq!(auth.grant_role("bob", "reader"), Err(AuthRefusal::UserNotFound));
    assert_eq!(auth.grant_role("ann", "writer"), Err(AuthRefusal::RoleNotFound));
    assert_eq!(auth.revoke_role("ann", "writer"), Err(AuthRefusal::RoleNotGranted));
}

#[test]
fn a_permission_must_cover_at_least_one_key() {
    let mut auth = enabled_auth();
    let mut grant = |key: &[u8], end: &[u8]| {
        auth.grant_permission("reader", permission(Type::Read, key, end)).map(|_| ())
    };
    assert_eq!(grant(b"", b"z"), Err(AuthRefusal::InvalidManagement));
    assert_eq!(grant(b"b", b"a"), Err(AuthRefusal::InvalidManagement));
    assert_eq!(grant(b"b", b"b"), Err(AuthRefusal::InvalidManagement));
    assert_eq!(grant(b"b", b"\0"), Ok(()));
    assert_eq!(grant(b"\0", b"\0"), Ok(()));
    assert_eq!(auth.grant_permission("reader", None), Err(AuthRefusal::PermissionMissing));
    assert_eq!(auth.revoke_permission("reader", b"b", b""), Err(AuthRefusal::PermissionNotGranted));
    assert!(auth.revoke_permission("reader", b"b", b"\0").is_ok());
}

#[test]
fn adjacent_permissions_of_different_roles_are_merged() {
    let mut auth = enabled_auth();
    auth.grant_permission("reader", permission(Type::Read, b"a", b"b")).unwrap();
    assert!(can_read(&auth, "a", "b") && can_read(&auth, "ab", "") && !can_read(&auth, "a", "c"));
    auth.add_role("more").unwrap();
    auth.grant_permission("more", permission(Type::Readwrite, b"b", b"c")).unwrap();
    assert!(!can_read(&auth, "a", "c"), "the user lacks the role");
    auth.grant_role("ann", "more").unwrap();
    assert!(can_read(&auth, "a", "c") && !can_read(&auth, "a", "\0"));
    // A permission for a single key ends before the next longer key.
    auth.grant_permission("more", permission(Type::Read, b"c", b"")).unwrap();
    assert!(can_read(&auth, "a", "c\0") && !can_read(&auth, "c\0", ""));
    auth.delete_role("more").unwrap();
    assert!(!can_read(&auth, "b", "") && can_read(&auth, "a", ""));
}

#[test]
fn an_empty_interval_needs_permission_for_its_start() {
    let mut auth = enabled_auth();
    auth.grant_permission("reader", permission(Type::Read, b"b", b"d")).unwrap();
    assert!(can_read(&auth, "c", "a") && !can_read(&auth, "d", "a"));
}

#[test]
fn reading_and_writing_are_separate() {
    let mut auth = enabled_auth();
    auth.grant_permission("reader", permission(Type::Read, b"a", b"")).unwrap();
    auth.grant_permission("reader", permission(Type::Write, b"b", b"")).unwrap();
    let allowed = |auth: &Auth, key: &str| {
        [Access::Read, Access::Write]
            .map(|access| check(auth, "ann", access, (key.as_bytes(), b"")).is_ok())
    };
    assert_eq!((allowed(&auth, "a"), allowed(&auth, "b")), ([true, false], [false, true]));
    // Granting the same range again replaces the permission.
    auth.grant_permission("reader", permission(Type::Write, b"a", b"")).unwrap();
    assert_eq!(allowed(&auth, "a"), [false, true]);
    assert_eq!(auth.permissions_of("reader", "root").unwrap().len(), 2);
}

#[test]
fn unknown_callers_and_old_auth_revisions_are_refused() {
    let mut auth = enabled_auth();
    let read = |auth: &Auth, user, revision| {
        auth.check(Caller { user, revision }, Access::Read, b"a", b"")
    };
    let now = auth.revision();
    assert_eq!(read(&auth, "", 0), Err(AuthRefusal::UserEmpty));
    assert_eq!(read(&auth, "bob", now), Err(AuthRefusal::Denied));
    assert_eq!(read(&auth, "root", now), Ok(()));
    assert_eq!(read(&auth, "root", now - 1), Err(AuthRefusal::OldRevision));
    assert_eq!(auth.check_root(""), Err(AuthRefusal::UserEmpty));
    assert_eq!(auth.check_root("bob"), Err(AuthRefusal::UserNotFound));
    assert_eq!(auth.check_root("ann"), Err(AuthRefusal::Denied));
    assert_eq!(auth.check_root("root"), Ok(()));
    auth.disable();
    assert_eq!((read(&auth, "", 0), auth.check_root("")), (Ok(()), Ok(())));
}

#[test]
fn users_can_read_their_own_roles_and_permissions() {
    let auth = enabled_auth();
    assert_eq!(auth.roles_of("ann", "ann").unwrap(), ["reader"]);
    assert_eq!(auth.roles_of("ann", "root").unwrap(), ["reader"]);
    assert_eq!(auth.roles_of("root", "ann"), Err(AuthRefusal::Denied));
    assert_eq!(auth.permissions_of("reader", "ann"), Ok(vec![]));
    assert_eq!(auth.permissions_of("root", "ann"), Err(AuthRefusal::Denied));
    assert_eq!(auth.permissions_of("writer", "root"), Err(AuthRefusal::RoleNotFound));
}

#[test]
fn users_without_a_password_cannot_log_in() {
    let mut auth = enabled_auth();
    let options = UserAddOptions { no_password: true };
    auth.add_user("certified", options, Some(Bytes::from_static(b"ignored"))).unwrap();
    assert_eq!(auth.password("certified"), Err(AuthRefusal::NoPassword));
    auth.change_password("certified", Some(Bytes::from_static(b"ignored"))).unwrap();
    assert_eq!(auth.password("certified"), Err(AuthRefusal::NoPassword));
    assert_eq!(auth.password("bob"), Err(AuthRefusal::LoginFailed));
    auth.change_password("ann", Some(Bytes::from_static(b"another"))).unwrap();
    assert_eq!(auth.password("ann"), Ok(&Bytes::from_static(b"another")));
    auth.disable();
    assert_eq!(auth.password("bob"), Err(AuthRefusal::NotEnabled));
}

fn reopen(auth: &Auth) -> Auth {
    let users = auth.users.values().map(|user| (*user.stored).clone()).collect();
    let roles = auth.roles.values().map(|role| (**role).clone()).collect();
    Auth::open(auth.is_enabled(), auth.revision(), users, roles).unwrap()
}

/// The stored records alone restore the same state.
#[test]
fn stored_records_restore_the_state() {
    let mut auth = enabled_auth();
    auth.grant_permission("reader", permission(Type::Read, b"a", b"c")).unwrap();
    let restored = reopen(&auth);
    assert!(can_read(&restored, "a", "c") && !can_read(&restored, "a", "d"));
    let names = |auth: &Auth| (auth.users().map(String::from).collect::<Vec<_>>(), auth.revision());
    assert_eq!(names(&restored), names(&auth));
}

#[test]
fn debug_output_omits_password_hashes() {
    let mut auth = enabled_auth();
    let changes = auth.change_password("ann", Some(Bytes::from_static(b"secret"))).unwrap();
    for output in [format!("{auth:?}"), format!("{changes:?}")] {
        assert!(!output.contains("secret") && !output.contains("115, 101"), "{output}");
    }
}

/// Checks random ranges against random permissions, and compares the result with a check of each
/// key separately.
#[test]
fn a_range_is_permitted_if_each_of_its_keys_is() {
    let mut random = fastrand::Rng::with_seed(1);
    /// All keys are one letter, so that they can be enumerated.
    const LETTERS: &[u8] = b"abcdefgh";
    for _ in 0..2_000 {
        let mut auth = enabled_auth();
        let mut permitted = [false; LETTERS.len()];
        for _ in 0..random.usize(..5) {
            let from = random.usize(..LETTERS.len());
            let to = random.usize(..=LETTERS.len());
            let end = LETTERS.get(to).map_or(vec![0], |end| vec![*end]);
            let grant = permission(Type::Read, &LETTERS[from..=from], &end);
            if auth.grant_permission("reader", grant).is_ok() {
                permitted[from..to].fill(true);
            }
        }
        let from = random.usize(..LETTERS.len());
        let to = random.usize(..LETTERS.len());
        if from >= to {
            continue;
        }
        let start = char::from(LETTERS[from]);
        let end = char::from(LETTERS[to]);
        let expected = permitted[from..to].iter().all(|one| *one);
        let ranges = auth.permissions_of("reader", "root").unwrap();
        let result = can_read(&auth, &start.to_string(), &end.to_string());
        assert_eq!(result, expected, "[{start}, {end}) with {ranges:?}");
    }
}

/// A user's permissions are computed once and then updated incrementally. After random changes,
/// they must match the permissions computed from the stored records.
#[test]
fn cached_permissions_match_recomputed_ones_after_every_change() {
    const NAMES: [&str; 3] = ["ann", "bob", "root"];
    const KEYS: [&[u8]; 6] = [b"a", b"b", b"c", b"d", b"", b"\0"];
    let mut random = fastrand::Rng::with_seed(1);
    let mut auth = enabled_auth();
    let mut granted = 0;
    let mut denied = 0;
    for _ in 0..3_000 {
        let user = NAMES[random.usize(..2)];
        let role = NAMES[random.usize(..3)];
        let key = KEYS[random.usize(..KEYS.len())];
        let end = KEYS[random.usize(..KEYS.len())];
        let access = [Type::Read, Type::Write, Type::Readwrite][random.usize(..3)];
        // Some changes are refused.
        drop(match random.u8(..16) {
            0 => auth.add_user(user, WITH_PASSWORD, Some(Bytes::new())),
            1 => auth.delete_user(user),
            2 => auth.change_password(user, Some(Bytes::new())),
            3 | 4 => auth.add_role(role),
            5 => auth.delete_role(role),
            6..9 => auth.grant_role(user, role),
            9 => auth.revoke_role(user, role),
            10..14 => auth.grant_permission(role, permission(access, key, end)),
            _ => auth.revoke_permission(role, key, end),
        });
        let restored = reopen(&auth);
        for user in NAMES {
            for access in [Access::Read, Access::Write] {
                for range in KEYS.iter().flat_map(|key| KEYS.map(|end| (*key, end))) {
                    let result = check(&auth, user, access, range);
                    assert_eq!(result, check(&restored, user, access, range), "{user} {range:?}");
                    *(if result.is_ok() { &mut granted } else { &mut denied }) += 1;
                }
            }
        }
    }
    assert!(granted > 10_000 && denied > 10_000, "{granted} {denied}");
}

#[test]
fn a_stored_permission_with_an_empty_key_permits_nothing() {
    for range_end in [&b"\0"[..], b"z"] {
        let key_permission = [(&b""[..], range_end), (b"m", b"")]
            .map(|(key, range_end)| permission(Type::Readwrite, key, range_end).unwrap());
        let role = Role { name: "reader".into(), key_permission: key_permission.into() };
        let user = User { name: "ann".into(), roles: vec!["reader".into()], ..User::default() };
        let mut auth = Auth::open(true, 5, vec![user], vec![role]).unwrap();
        assert!(
            can_read(&auth, "m", "") && !can_read(&auth, "a", "") && !can_read(&auth, "a", "n")
        );
        assert_eq!(check(&auth, "ann", Access::Write, (b"a", b"")), Err(AuthRefusal::Denied));
        let as_older_members = |auth: &Auth| {
            let caller = Caller { user: "ann", revision: auth.revision() };
            auth.check_from_empty_key(caller, Access::Write, b"a", b"n")
        };
        assert_eq!(as_older_members(&auth), Ok(()));
        auth.revoke_permission("reader", b"", range_end).unwrap();
        assert!(can_read(&auth, "m", "") && !can_read(&auth, "a", ""));
        assert_eq!(as_older_members(&auth), Err(AuthRefusal::Denied));
    }
}

#[test]
fn only_a_narrower_grant_for_a_repeated_key_of_a_large_role_depends_on_the_order() {
    let depends = |auth: &Auth, kind, key: &[u8], range_end: &[u8]| {
        auth.grant_depends_on_order("reader", &permission(kind, key, range_end).unwrap())
    };
    let mut auth = enabled_auth();
    auth.grant_permission("reader", permission(Type::Readwrite, b"g", b"")).unwrap();
    auth.grant_permission("reader", permission(Type::Read, b"g", b"z")).unwrap();
    for key in b"abcdefhijkl".chunks(1) {
        assert!(!depends(&auth, Type::Read, b"g", b""), "the role is small");
        auth.grant_permission("reader", permission(Type::Write, key, b"")).unwrap();
    }
    assert!(depends(&auth, Type::Read, b"g", b""));
    assert!(depends(&auth, Type::Write, b"g", b"z"));
    assert!(!depends(&auth, Type::Readwrite, b"g", b"z"), "it is wider");
    assert!(!depends(&auth, Type::Read, b"g", b"z"), "it is the same");
    assert!(!depends(&auth, Type::Read, b"g", b"y"), "the range is new");
    assert!(!depends(&auth, Type::Read, b"a", b""), "the key is not repeated");
    assert!(!depends(&Auth::default(), Type::Read, b"g", b""), "there is no such role");
}
