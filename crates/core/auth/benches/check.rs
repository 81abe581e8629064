//! Benchmarks permission checks for users with up to 10,000 roles, and the first check after a role
//! changes.

use std::iter::repeat_with;

use auth::{Access, Auth, Caller};
use criterion::{Criterion, criterion_group, criterion_main};
use fastrand::Rng;
use proto::authpb::{Permission, Role, User, permission::Type};

/// The role counts to benchmark.
const ROLES: [usize; 3] = [0, 1, 10_000];

/// The number of key ranges per role.
const RANGES: usize = 100;

/// The number of random keys, large enough that the ranges they hit do not fit in the CPU caches.
const KEYS: usize = 200_000;

const USER: &str = "ann";

/// Returns the key prefix that one range of a role permits.
fn prefix(role: usize, range: usize) -> String {
    format!("/registry/tenant-{role:05}/{range:02}/")
}

fn permission(role: usize, range: usize) -> Permission {
    let key = prefix(role, range);
    // `0` is the byte after `/`, so this is the end of the prefix.
    let range_end = format!("{}0", key.trim_end_matches('/'));
    let perm_type = Type::Readwrite.into();
    Permission { perm_type, key: key.into(), range_end: range_end.into() }
}

/// Creates an enabled auth store with one user that has this many roles.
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
                // Change a copy, as the server does, because readers still use the previous state.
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
