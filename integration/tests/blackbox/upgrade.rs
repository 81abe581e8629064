//! Upgrades the members of a cluster one after the other, while clients write.

use integration::{Cluster, Load, Missing, PATIENCE, Release, Server, eventually, skip};

use crate::exchange::has_placeholder;

/// The number of writes before, between and after the steps.
const WRITES: u64 = 100;

#[test]
fn a_cluster_of_release_0_1_0_is_upgraded_under_load() {
    upgrade(Release::V0_1_0);
}

#[test]
fn a_cluster_of_release_0_1_1_is_upgraded_under_load() {
    upgrade(Release::V0_1_1);
}

#[test]
fn a_cluster_of_release_0_1_2_is_upgraded_under_load() {
    upgrade(Release::V0_1_2);
}

fn upgrade(release: Release) {
    let Some(former) = Server::of_release(release) else { return skip(Missing::Release) };
    let present = Server::under_test();
    // With a low snapshot count the log is often trimmed, so members also exchange snapshots.
    let mut cluster = Cluster::start_of(&former, 3, &["--snapshot-count=200"]);
    let load = Load::start("load", cluster.endpoints(), 4);
    for position in 0..3 {
        load.wait_for_more(WRITES);
        // The second member is killed, and the others are stopped with SIGTERM.
        if position == 1 {
            cluster.members[position].kill();
        } else {
            cluster.terminate(position);
        }
        load.wait_for_more(WRITES);
        cluster.members[position].replace_program(present);
        cluster.members[position].start();
        cluster.check_same_data_so_far();
        if position < 2 {
            // Each member can return to the old program until all members have the new one.
            cluster.members[position].kill();
            cluster.members[position].replace_program(&former);
            cluster.members[position].start();
            load.wait_for_more(WRITES);
            cluster.check_same_data_so_far();
            cluster.terminate(position);
            cluster.members[position].replace_program(present);
            cluster.members[position].start();
        }
    }
    // The command level of 0.1.2 is still the newest one.
    let raises_level = release != Release::V0_1_2;
    for member in &mut cluster.members {
        let is_protected = || has_placeholder(&member.data_dir).then_some(()).ok_or("no file");
        eventually(PATIENCE, "the placeholder", is_protected);
        if raises_level {
            member.wait_for_log(&["updated command level"]);
        }
    }
    load.wait_for_more(WRITES);
    let ledger = load.finish();
    cluster.check_only_writes(&ledger);
    cluster.terminate(0);
    cluster.members[0].replace_program(&former);
    if raises_level {
        // The old program would skip commands that it does not know, so it must not start.
        cluster.members[0].fail_to_start(&[]);
    } else {
        cluster.members[0].start();
        cluster.check_same_data();
        cluster.terminate(0);
    }
    cluster.members[0].replace_program(present);
    cluster.members[0].start();
    cluster.check_same_data();
}
