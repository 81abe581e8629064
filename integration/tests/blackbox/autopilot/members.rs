//! Tests how the autopilot bootstraps a cluster, replaces and drains members, and chooses the
//! leader.

use std::fs;

use harness::until;
use integration::{Cluster, Consistency, Load, Server, WAIT_MAX, eventually};

use super::{prepare_with_autopilot, wait_for_line, wait_for_roles};
use crate::doctor::members::set_faults;
use crate::migration::put;

const EVENTS: [&str; 2] = ["autopilot", "events"];

#[test]
fn a_lost_disk_is_repaired_and_a_lost_machine_is_replaced() {
    let mut cluster = prepare_with_autopilot(4, &["--autopilot-replace-after=15s"]);
    cluster.start_members(&[2, 1, 0]);
    let etcdctl = cluster.own_etcdctl();
    let load = Load::start("k", cluster.endpoints(), 1);
    wait_for_roles(&etcdctl, "m0 m1 m2", "");
    cluster.make_leader(1);
    cluster.members[0].kill();
    cluster.members[0].add_flag("--force-new-cluster".into());
    cluster.members[0].fail_to_start(&["the cluster still works"]);
    // The rejected start has consumed `--force-new-cluster`, so this start ignores the flag.
    cluster.members[0].start();
    cluster.members[0].kill();
    cluster.members[0].remove_flags("--force-new-cluster");
    cluster.members[0].wipe();
    cluster.members[0].start();
    wait_for_line(&etcdctl, &EVENTS, &["(m0) was repaired", "its data was lost"]);
    cluster.members[1].kill();
    cluster.members[3].start();
    wait_for_roles(&etcdctl, "m0 m2 m3", "");
    wait_for_line(&etcdctl, &EVENTS, &["(m1) was removed", "has been silent"]);
    cluster.members[1].start();
    wait_for_roles(&etcdctl, "m0 m2 m3", "m1");
    assert!(cluster.members[1].data_dir.join("member.replaced").exists());
    load.finish().check("k", &mut cluster.members[1].client(), Consistency::Linearizable);
    // A removal by an operator is final.
    assert!(cluster.remove(1).success());
}

#[test]
fn autopilot_set_changes_the_number_of_voters() {
    let mut cluster = prepare_with_autopilot(5, &[]);
    cluster.start_all();
    let etcdctl = cluster.own_etcdctl().to(&cluster.endpoints()[..3]);
    wait_for_roles(&etcdctl, "m0 m1 m2", "m3 m4");
    let mistyped = ["autopilot", "set", "--members=m0,m1,m2,m3,m4,mm", "--voters=6"];
    wait_for_line(&etcdctl, &mistyped, &["too few members have the wanted names"]);
    etcdctl.run(&["autopilot", "set", "--voters=3", "--members=", "--wait=1m"]);
    let status = etcdctl.run(&["autopilot", "set", "--voters=5", "--wait=1m"]);
    assert!(status.ends_with("voters: 5, wanted: 5\nnext: nothing\n"), "{status}");
    wait_for_roles(&etcdctl, "m0 m1 m2 m3 m4", "");
    put(&cluster.members[4], "kept");
    cluster.make_leader(4);
    etcdctl.wait_for_rejection(&["autopilot", "set", "--members=m0"], "at least as many names");
    etcdctl.run(&["autopilot", "set", "--voters=3", "--members=m0,m1,m2", "--wait=1m"]);
    wait_for_roles(&etcdctl, "m0 m1 m2", "");
    cluster.members[4].wait_for_log(&["not serving clients yet", "not among those"]);
    etcdctl.run(&["autopilot", "set", "--members="]);
    wait_for_roles(&etcdctl, "m0 m1 m2", "m3 m4");
    cluster.check_same_data();
}

#[test]
fn a_partitioned_member_rejoins_after_all_its_peers_were_replaced() {
    let mut cluster = prepare_with_autopilot(4, &["--strict-reconfig-check=false"]);
    let partition_file = cluster.path().join("cut");
    let spare = cluster.members[3].peer_url.clone();
    set_faults(&mut cluster, 2, &[&format!("FAULT_CUT_BY={}", partition_file.display())]);
    cluster.members[2].add_flag(format!("--autopilot-peers={spare}"));
    cluster.start_members(&[0, 1, 2]);
    wait_for_roles(&cluster.own_etcdctl(), "m0 m1 m2", "");
    fs::write(&partition_file, "").expect("the folder is writable");
    cluster.members[3].start();
    let etcdctl = cluster.own_etcdctl().to(&cluster.endpoints()[3..]);
    etcdctl.run(&["autopilot", "set", "--voters=1", "--members=m3", "--wait=1m"]);
    cluster.members[..2].iter_mut().for_each(|member| member.kill());
    etcdctl.run(&["autopilot", "set", "--members="]);
    fs::remove_file(&partition_file).expect("the file exists");
    wait_for_roles(&etcdctl, "m3", "m2");
}

#[test]
fn wiped_members_do_not_bootstrap_while_a_bootstrap_member_is_down_or_has_data() {
    let mut cluster = prepare_with_autopilot(4, &[]);
    cluster.start_members(&[0, 1, 2]);
    put(&cluster.members[2], "kept");
    cluster.members[2].pause();
    cluster.members[..2].iter_mut().for_each(|member| member.kill());
    cluster.members[..2].iter_mut().for_each(|member| member.wipe());
    [0, 1, 3].into_iter().for_each(|position| cluster.members[position].spawn());
    cluster.members[0].wait_for_log(&["not serving clients yet", "is empty", "does not answer"]);
    cluster.members[2].resume();
    eventually(WAIT_MAX, "the reason", || match cluster.members[0].client().http_get("readyz") {
        Ok((503, body)) if body.contains("without a quorum") => Ok(()),
        other => Err(format!("{other:?}")),
    });
    assert!([0, 1, 3].iter().all(|position| !cluster.members[*position].data_dir.exists()));
}

#[test]
fn a_cluster_from_etcd_adopts_the_autopilot_and_backups_member_by_member() {
    let mut cluster = Cluster::start_genuine("3.6", 3, &[]);
    let load = Load::start("k", cluster.endpoints(), 1);
    let target = cluster.path().join("backups");
    fs::create_dir(&target).expect("the folder is writable");
    for member in &mut cluster.members {
        member.add_flag("--autopilot".into());
        member.add_flag(format!("--backup-target={}", target.display()));
        member.restart_as(Server::under_test());
        load.wait_for_more(10);
    }
    let etcdctl = cluster.own_etcdctl();
    wait_for_line(&etcdctl, &["autopilot", "status"], &["migrate finish"]);
    eventually(WAIT_MAX, "the end of the move", || etcdctl.try_run(&["migrate", "finish"]));
    wait_for_roles(&etcdctl, "m0 m1 m2", "");
    let ledger = load.finish();
    until("a backup", || crate::backup::manifest_path(&target, 1).is_some());
    cluster.members[1].kill();
    cluster.members[1].wipe();
    cluster.members[1].start();
    ledger.check("k", &mut cluster.members[1].client(), Consistency::Linearizable);
}

#[test]
fn a_drained_member_loses_leadership_and_clients_until_it_starts_again() {
    let mut cluster = Cluster::start(3);
    let etcdctl = cluster.own_etcdctl();
    cluster.make_leader(0);
    eventually(WAIT_MAX, "the drain", || etcdctl.try_run(&["member", "drain", "m0"]));
    assert_ne!(cluster.leader(), 0);
    cluster.members[0].wait_for_log(&["sending clients to other members", "drained"]);
    etcdctl.wait_for_rejection(&["member", "drain", "m1"], "would cost the quorum");
    cluster.members[0].restart();
    wait_for_line(&etcdctl, &EVENTS, &["became the leader", "(m0) was drained"]);
    eventually(WAIT_MAX, "the next drain", || etcdctl.try_run(&["member", "drain", "m1"]));
    etcdctl.run(&["member", "drain", "--undo", "m1"]);
    cluster.members[2].kill();
    etcdctl.wait_for_rejection(&["member", "drain", "m1"], "would cost the quorum");
}

#[test]
fn the_preferred_member_leads_unless_its_disk_stalls() {
    let mut cluster = Cluster::prepare(Server::under_test(), 3, &[]);
    let stall = cluster.path().join("stall");
    set_faults(&mut cluster, 2, &[&format!("FAULT_STALL_BY={}", stall.display())]);
    cluster.members[2].add_flag("--leader-priority=1".into());
    cluster.start_members(&[0, 1]);
    cluster.members[2].start();
    let etcdctl = cluster.own_etcdctl().to(&cluster.endpoints()[..2]);
    wait_for_line(&etcdctl, &EVENTS, &["(m2) became the leader", "--leader-priority"]);
    fs::write(&stall, "").expect("the folder is writable");
    put(&cluster.members[0], "key");
    wait_for_line(&etcdctl, &EVENTS, &["became the leader", "disk stalled"]);
    fs::remove_file(&stall).expect("the file exists");
    put(&cluster.members[2], "key");
    assert_ne!(cluster.leader(), 2);
}

#[test]
fn a_forced_start_with_an_id_is_not_repeated_after_a_normal_start() {
    let mut cluster = Cluster::start(1);
    let member = &mut cluster.members[0];
    for (flag, line) in [
        ("m0@1", "forcing restart member"),
        ("", harness::READY_LINE),
        ("m0@1", "an earlier start had the same ID"),
        ("m0@2", "the previous start had it too"),
        ("", harness::READY_LINE),
        ("m0@2", "an earlier start had the same ID"),
        ("", harness::READY_LINE),
        ("m0@3", "forcing restart member"),
    ] {
        member.kill();
        member.remove_flags("--force-new-cluster-on");
        member.add_flag(format!("--force-new-cluster-on={flag}"));
        member.start();
        member.process().wait_for_line(line, WAIT_MAX).unwrap();
    }
}
