//! Measures how long the check of a permission takes, for a user with many roles and for a user
//! without roles, and how long the first check after a change of a role takes.

use std::iter::repeat_with;

use auth::{Access, Auth, Caller};
use criterion::{Criterion, criterion_group, criterion_main};
use fastrand::Rng;
use proto::authpb::{Permission, Role, User, permission::Type};

/// The numbers of roles of the user.
const ROLES: [usize; 3] = [0, 1, 10_000];

/// The number of key ranges of each role.
const RANGES: usize = 100;

/// The number of random keys. The ranges that they use do not fit into the processor's caches.
const KEYS: usize = 200_000;

const USER: &str = "ann";

/// The keys that a range of a role permits begin with this text.
fn prefix(role: usize, range: usize) -> String {
    format!("/registry/tenant-{role:05}/{range:02}/")
}

fn permission(role: usize, range: usize) -> Permission {
    let key = prefix(role, range);
    // `0` follows `/`.
    let range_end = format!("{}0", key.trim_end_matches('/'));
    let perm_type = Type::Readwrite.into();
    Permission { perm_type, key: key.into(), range_end: range_end.into() }
}

/// A user with this number of roles.
fn auth_with_roles(roles: usize) -> Auth {
    let name = |role: usize| format!("tenant-{role:05}");
    let user = User { name: USER.into(), roles: (0..roles).map(name).collect(), ..User::default() };
    let role = |role| {
        let key_permission = (0..RANGES).map(|range| permission(role, range)).collect();
        Role { name: name(role).into(), key_permission }
    };
    let roles = (0..roles).map(role).collect();
    Auth::open(true, 1, vec![user], roles).expect("all names are text")
}

fn bench_checks(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("check a put");
    for roles in ROLES {
        let auth = auth_with_roles(roles);
        let caller = Caller { user: USER, revision: auth.revision() };
        let mut rng = Rng::with_seed(1);
        let key = || prefix(rng.usize(..roles.max(1)), rng.usize(..RANGES)) + "name";
        let keys: Vec<String> = repeat_with(key).take(KEYS).collect();
        let mut keys = keys.iter().cycle();
        group.bench_function(format!("{roles} roles"), |bencher| {
            bencher.iter(|| {
                let key = keys.next().expect("a cycle does not end");
                auth.check(caller, Access::Write, key.as_bytes(), &[]).is_ok()
            });
        });
    }
    group.finish();
}

/// Grants and revokes a permission. Each change is followed by a check.
fn bench_role_changes(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("change a role, and check a put");
    for roles in ROLES {
        let mut auth = auth_with_roles(roles);
        auth.add_role("changing").expect("the name is free");
        auth.grant_role(USER, "changing").expect("both exist");
        let permission = permission(roles / 2, RANGES);
        let key = permission.key.clone();
        let mut is_granted = false;
        group.bench_function(format!("{roles} roles"), |bencher| {
            bencher.iter(|| {
                // A group of commands changes a copy, because readers use the former state.
                let mut changed = auth.clone();
                let change = if is_granted {
                    changed.revoke_permission("changing", &key, &permission.range_end)
                } else {
                    changed.grant_permission("changing", Some(permission.clone()))
                };
                change.expect("the role exists");
                is_granted = !is_granted;
                let caller = Caller { user: USER, revision: changed.revision() };
                let checked = changed.check(caller, Access::Write, &key, &[]);
                assert_eq!(checked.is_ok(), is_granted);
                auth = changed;
            });
        });
    }
    group.finish();
}

criterion_group!(benches, bench_checks, bench_role_changes);
criterion_main!(benches);
