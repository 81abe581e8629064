//! Leases when the leader changes.

use integration::{Cluster, PATIENCE, eventually};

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
    let mut cluster = Cluster::start(3);
    let (lease, former) = (grant(&cluster), cluster.leader());
    let etcdctl = cluster.own_etcdctl().to(&cluster.endpoints()[former..=former]);
    let renewing = etcdctl.spawn(&["lease", "keep-alive", &lease]);
    renewing.next_lines(1);
    cluster.members[former].pause();
    let others = [(former + 1) % 3, (former + 2) % 3];
    eventually(PATIENCE, "a put at another leader", || {
        cluster.members[others[0]].client().put("a", "")
    });
    // Without answers of its peers, the former leader cannot learn of the new one.
    others.iter().for_each(|other| cluster.members[*other].pause());
    cluster.members[former].resume();
    let renewal =
        etcdctl.attempt(&["lease", "keep-alive", "--once", &lease, "--command-timeout=2s"]);
    assert!(renewal.is_err(), "{renewal:?}");
}
