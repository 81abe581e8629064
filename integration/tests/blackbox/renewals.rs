//! Tests lease TTLs and renewals across leader changes.

use std::fs;

use integration::{Cluster, Server, WAIT_MAX, eventually};

use crate::doctor::members::set_faults;

/// Long enough that a lease does not expire even on a slow machine.
const TTL_S: i64 = 100;

fn grant(cluster: &Cluster) -> String {
    let granted = cluster.own_etcdctl().json(&["lease", "grant", &TTL_S.to_string()]);
    format!("{:x}", granted["ID"].as_i64().expect("a lease has an id"))
}

fn remaining_ttl_s(cluster: &Cluster, position: usize, lease: &str) -> i64 {
    let etcdctl =
        cluster.own_etcdctl().to(&cluster.endpoints()[position..=position]).with_long_timeout();
    etcdctl.json(&["lease", "timetolive", lease])["ttl"].as_i64().expect("a lease has a TTL")
}

#[test]
fn the_remaining_ttl_never_exceeds_the_granted_ttl_after_a_leader_change() {
    let mut cluster = Cluster::start(2);
    let lease = grant(&cluster);
    let next = 1 - cluster.leader();
    cluster.make_leader(next);
    assert!((1..=TTL_S).contains(&remaining_ttl_s(&cluster, next, &lease)));
}

#[test]
fn a_deposed_leader_that_was_frozen_renews_no_lease() {
    let mut cluster = Cluster::prepare(Server::under_test(), 3, &[]);
    let cut = cluster.path().join("cut");
    set_faults(&mut cluster, 0, &[&format!("FAULT_CUT_BY={}", cut.display())]);
    cluster.start_all();
    cluster.make_leader(0);
    let lease = grant(&cluster);
    let [old_leader, other] =
        [0, 1].map(|at| cluster.own_etcdctl().to(&cluster.endpoints()[at..=at]));
    let renew = || old_leader.try_run(&["lease", "keep-alive", "--once", &lease]);
    eventually(WAIT_MAX, "a renewal", renew);
    cluster.members[0].pause();
    // Without its peers' messages, the former leader cannot learn of the new one.
    fs::write(&cut, "").expect("the folder is writable");
    eventually(WAIT_MAX, "a put at another leader", || other.try_run(&["put", "a", ""]));
    other.with_long_timeout().run(&["lease", "revoke", &lease]);
    cluster.members[0].resume();
    let renewal = renew();
    assert!(renewal.is_err(), "{renewal:?}");
}
