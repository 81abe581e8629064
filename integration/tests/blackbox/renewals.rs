//! Leases when the leader changes.

use std::fs;

use integration::{Cluster, PATIENCE, Server, eventually};

use crate::doctor::members::set_faults;

/// Leases of 100 s, so that no machine is too slow for them.
const TTL_S: i64 = 100;

fn grant(cluster: &Cluster) -> String {
    let granted = cluster.own_etcdctl().json(&["lease", "grant", &TTL_S.to_string()]);
    format!("{:x}", granted["ID"].as_i64().expect("a lease has an id"))
}

fn left_s(cluster: &Cluster, position: usize, lease: &str) -> i64 {
    let etcdctl = cluster.own_etcdctl().to(&cluster.endpoints()[position..=position]).patient();
    etcdctl.json(&["lease", "timetolive", lease])["ttl"].as_i64().expect("a lease has a TTL")
}

#[test]
fn a_lease_shows_at_most_its_ttl_after_a_change_of_leader() {
    let mut cluster = Cluster::start(2);
    let (lease, next) = (grant(&cluster), 1 - cluster.leader());
    cluster.make_leader(next);
    assert!((1..=TTL_S).contains(&left_s(&cluster, next, &lease)));
}

#[test]
fn a_leader_that_was_frozen_renews_no_lease_alone() {
    let mut cluster = Cluster::prepare(Server::under_test(), 3, &[]);
    let cut = cluster.path().join("cut");
    set_faults(&mut cluster, 0, &[&format!("FAULT_CUT_BY={}", cut.display())]);
    cluster.start_all();
    cluster.make_leader(0);
    let lease = grant(&cluster);
    let [former, other] = [0, 1].map(|at| cluster.own_etcdctl().to(&cluster.endpoints()[at..=at]));
    let renew = || former.attempt(&["lease", "keep-alive", "--once", &lease]);
    eventually(PATIENCE, "a renewal", renew);
    cluster.members[0].pause();
    // Without its peers' messages, the former leader cannot learn of the new one.
    fs::write(&cut, "").expect("the folder is writable");
    eventually(PATIENCE, "a put at another leader", || other.attempt(&["put", "a", ""]));
    other.patient().run(&["lease", "revoke", &lease]);
    cluster.members[0].resume();
    let renewal = renew();
    assert!(renewal.is_err(), "{renewal:?}");
}
