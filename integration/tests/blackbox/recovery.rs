//! Tests recovery with `--force-new-cluster` after all members were killed.

use integration::{Cluster, Consistency, JoinMode, Load};

#[test]
fn the_last_member_forces_a_new_cluster_that_can_grow() {
    // With two voters, each one has every acknowledged write in its log.
    let mut cluster = Cluster::start(2);
    let follower = 1 - cluster.leader();
    let load = Load::start("load", cluster.endpoints(), 4);
    load.wait_for_more(200);
    cluster.members[follower].kill();
    cluster.members[1 - follower].kill();
    let ledger = load.finish();
    let member = &mut cluster.members[follower];
    member.add_flag("--force-new-cluster".to_owned());
    for line in ["restarting local member", "forcing restart member"] {
        member.spawn();
        member.wait_for_log(&[line]);
        member.kill();
    }
    // Once the second of these lines is logged, the recovery is durable, so the flag can be
    // removed.
    member.remove_flags("--force-new-cluster");
    member.start();
    let new = cluster.add_and_start(JoinMode::AsVoter);
    let member = &cluster.members[new];
    ledger.check_exclusive("load/", &mut member.client(), Consistency::Linearizable);
    let etcdctl = cluster.etcdctl("3.5.1").to(&cluster.running_endpoints());
    assert_eq!(etcdctl.run(&["member", "list"]).lines().count(), 2);
    cluster.check_same_data();
}
