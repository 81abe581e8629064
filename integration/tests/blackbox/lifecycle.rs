//! Tests members that start in an unusual order, or that have lost their data.

use integration::{Cluster, Consistency, JoinMode, Member, Server, Tools, WAIT_MAX, eventually};

use crate::migration::put;

const REPAIRED: &str = "repaired local member";

#[track_caller]
fn check_has_key(member: &Member, key: &str) {
    let read =
        eventually(WAIT_MAX, "a read", || member.client().get(key, Consistency::Linearizable));
    assert!(read.is_some(), "{} lacks {key}", member.name);
}

#[test]
fn etcd_and_etcdd_bootstrap_a_mixed_cluster_in_any_order() {
    let etcd = Server::at(Tools::installed().etcd("3.6"));
    // The members that run etcd, and those that start first.
    for (etcd_members, first) in
        [(&[2][..], &[0, 1][..]), (&[2], &[0, 2]), (&[1, 2], &[1, 2]), (&[1, 2], &[])]
    {
        let mut cluster = Cluster::prepare(Server::under_test(), 3, &[]);
        etcd_members.iter().for_each(|position| cluster.members[*position].replace_binary(&etcd));
        cluster.start_members(first);
        first.iter().for_each(|position| put(&cluster.members[*position], "early"));
        cluster.start_all();
        for member in &cluster.members {
            put(member, "early");
            put(member, &member.name);
        }
        check_has_key(&cluster.members[2], "m0");
        let etcdctl = cluster.own_etcdctl();
        eventually(WAIT_MAX, "an open cluster", || {
            let status = etcdctl.try_run(&["migrate", "status"])?;
            if status.contains("open for etcd 3.6") { Ok(()) } else { Err(status) }
        });
        cluster.wait_for_same_hashes();
    }
}

#[test]
fn a_cluster_bootstrapped_with_etcd_gets_the_etcd_version_while_etcdd_leads() {
    for (release, version) in [("3.4.23", "3.4"), ("3.6", "3.6")] {
        let mut cluster = Cluster::prepare(Server::under_test(), 2, &[]);
        let etcd = &mut cluster.members[1];
        etcd.replace_binary(&Server::at(Tools::installed().etcd(release)));
        etcd.add_flag("--election-timeout=50000".into());
        etcd.add_flag("--initial-election-tick-advance=false".into());
        etcd.spawn();
        etcd.wait_for_log(&["serving peer traffic"]);
        cluster.members[0].start();
        // etcd serves no clients for two election timeouts if its first proposal is lost.
        let version = format!(r#""cluster-version":"{version}""#);
        cluster.members[1].wait_for_log(&["enabled capabilities for version", &version]);
    }
}

#[test]
fn a_converted_member_follows_a_majority_that_has_become_etcdd_only() {
    let mut cluster = Cluster::start_genuine("3.6", 3, &[]);
    put(&cluster.members[0], "by etcd");
    cluster.members[2].restart_as(Server::under_test());
    put(&cluster.members[2], "beside etcd");
    for position in [2, 1, 0] {
        cluster.terminate(position);
        cluster.members[position].replace_binary(Server::under_test());
    }
    cluster.start_members(&[0, 1]);
    put(&cluster.members[0], "closed");
    cluster.members[2].start();
    for key in ["by etcd", "beside etcd", "closed"] {
        check_has_key(&cluster.members[2], key);
    }
    cluster.check_same_data();
}

#[test]
fn a_wiped_bootstrap_member_elects_no_member_that_lacks_writes() {
    let mut cluster = Cluster::start(3);
    cluster.members.iter().for_each(|member| put(member, "by all"));
    cluster.terminate(2);
    put(&cluster.members[1], "acknowledged");
    cluster.members[..2].iter_mut().for_each(Member::kill);
    cluster.members[1].wipe();
    cluster.members[1].spawn();
    let waiting = cluster.members[1].wait_for_log(&["not serving clients yet"]);
    assert!(waiting.contains(&cluster.members[2].peer_url), "{waiting}");
    let (status, page) = cluster.members[1].client().http_get("readyz").expect("it answers");
    assert!(status == 503 && page.contains("waiting for a leader"), "{status}: {page}");

    cluster.members[2].spawn();
    cluster.members[1].wait_for_log(&["fatal", "has already been bootstrapped"]);
    assert!(!cluster.members[1].wait_for_exit().success());
    cluster.members[0].start();
    check_has_key(&cluster.members[2], "acknowledged");
    cluster.members[1].add_flag("--auto-repair".to_owned());
    cluster.members[1].start();
    check_has_key(&cluster.members[1], "acknowledged");
}

#[test]
fn a_member_keeps_its_data_if_the_others_have_bootstrapped_the_cluster_again() {
    let mut cluster = Cluster::start_with(3, &["--auto-repair"]);
    (0..20).for_each(|number| put(&cluster.members[0], &format!("kept {number}")));
    cluster.members.iter_mut().for_each(|member| _ = member.terminate());
    cluster.members[1..].iter_mut().for_each(Member::wipe);
    cluster.start_members(&[1, 2]);
    // Raise the new cluster's term above the old cluster's.
    for round in 0..8 {
        cluster.make_leader(1 + round % 2);
    }
    cluster.members[0].spawn();
    cluster.members[0].wait_for_log(&[crate::timelines::CONFLICT]);
    cluster.members.iter_mut().for_each(Member::kill);
    cluster.members[0].add_flag("--force-new-cluster".to_owned());
    cluster.members[0].start();
    check_has_key(&cluster.members[0], "kept 19");
}

#[test]
fn a_wiped_member_is_repaired_with_the_flags_of_its_first_start() {
    for state in ["new", "existing"] {
        let mut cluster = Cluster::start_with(3, &["--auto-repair"]);
        let first = format!("--initial-cluster={}", cluster.initial_cluster());
        put(&cluster.members[0], "kept");
        cluster.add_and_start(JoinMode::AsLearner);
        let member = &mut cluster.members[0];
        member.terminate();
        member.wipe();
        member.remove_flags("--initial-cluster=");
        member.remove_flags("--initial-cluster-state");
        member.add_flag(first);
        member.add_flag(format!("--initial-cluster-state={state}"));
        member.start();
        member.wait_for_log(&[REPAIRED]);
        check_has_key(member, "kept");
    }
}
