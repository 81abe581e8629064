//! Tests rolling upgrades from the previous release, and rollbacks, while clients write.

use integration::{Cluster, Etcdctl, Load, Server};
use tempfile::TempDir;

use crate::autopilot::wait_for_line;

/// The number of writes before, between and after the steps.
const WRITES: u64 = 100;

#[test]
fn a_cluster_of_release_0_1_5_is_upgraded_under_load() {
    // A member can be rolled back until `etcdctl upgrade finish`.
    let old = Server::of_previous_release();
    let current = Server::under_test();
    let backups = TempDir::new().unwrap();
    let target = backups.path().to_str().unwrap();
    let flags = ["--snapshot-count=200", "--backup-target", target, "--backup-interval=1s"];
    let mut cluster = Cluster::start_server(&old, 3, &flags);
    let load = Load::start("load", cluster.endpoints(), 4);
    rolling_restart([current, &old, current], &mut cluster, &load);
    let etcdctl = cluster.own_etcdctl().with_long_timeout();
    let old_etcdctl = Etcdctl { path: old.sibling("etcdctl"), ..etcdctl.clone() };
    let verify = ["backup", "verify", target];
    wait_for_line(&old_etcdctl, &["backup", "list", target], &["the upgrade is not finished"]);
    old_etcdctl.run(&verify);

    etcdctl.run(&["upgrade", "finish"]);
    assert!(etcdctl.run(&["upgrade", "status"]).contains("next: nothing"));
    wait_for_line(&etcdctl, &["backup", "list", target], &["the format has changed"]);
    etcdctl.run(&verify);
    old_etcdctl.wait_for_rejection(&verify, "it has format 5");
    load.wait_for_more(WRITES);
    cluster.check_only_writes(&load.finish());
}

/// Does one rolling restart for each of `servers`. Each member is made the leader before its
/// restart.
fn rolling_restart<const N: usize>(servers: [&Server; N], cluster: &mut Cluster, load: &Load) {
    for server in servers {
        for position in 0..3 {
            cluster.make_leader(position);
            load.wait_for_more(WRITES);
            cluster.members[position].restart_as(server);
            cluster.check_same_data_so_far();
        }
    }
}
