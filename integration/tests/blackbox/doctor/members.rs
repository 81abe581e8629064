//! Tests the `etcdctl doctor` findings about members: their roles, hosts, settings and versions.

use std::fs;
use std::process::Command;

use integration::{Cluster, JoinMode, Load, Server, Tools, WAIT_MAX, eventually, succeed};

use super::{INTERVAL, Report};

/// A member that does not respond within this timeout counts as down.
const SHORT_TIMEOUT: &str = "--command-timeout=1s";

#[test]
fn learners_an_even_voter_count_and_down_members_are_reported() {
    // Without this flag, members can be added only after a few seconds.
    let mut cluster = Cluster::start_with(3, &["--strict-reconfig-check=false"]);
    let etcdctl = cluster.own_etcdctl().to(&cluster.endpoints()[..1]);
    let young = ["--threshold=learner-age=100ms"];
    let healthy = ["peers-without-tls", "!no-fault-tolerance", "!even-voters", "!learner-for-long"];
    Report::wait_for(&etcdctl, &young, &healthy);

    let learner = cluster.add(JoinMode::AsLearner);
    Report::wait_for(&etcdctl, &[], &["member-unstarted", "!member-down"]);
    cluster.members[learner].start();
    Report::wait_for(&etcdctl, &[], &["!member-unstarted", "!learner-for-long", "!even-voters"]);
    let output = cluster.own_etcdctl().to(&cluster.endpoints()[learner..]).output(&["doctor"], "");
    assert_eq!(output.status.code(), Some(2), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("add a voter"), "{output:?}");
    Report::wait_for(&etcdctl, &young, &["learner-for-long m3"])
        .follow("learner-for-long", "promote");
    Report::wait_for(&etcdctl, &young, &["even-voters", "!learner-for-long"]);

    cluster.make_leader(0);
    cluster.members[3].kill();
    let one_lost = ["member-down m3", "!member-down m2", "no-fault-tolerance", "!quorum-lost"];
    Report::wait_for(&etcdctl, &[], &one_lost);
    cluster.members[2].pause();
    let two_lost = ["member-down m2", "member-down m3", "quorum-lost"];
    let report = Report::wait_for(&etcdctl, &[SHORT_TIMEOUT], &two_lost);
    assert_eq!(report.findings()[0]["severity"], "critical", "{:#}", report.0);
    // The suggested command must work without a quorum.
    let command = report.finding("quorum-lost")["command"].as_str().expect("it is a text");
    let words: Vec<&str> = command.split(' ').skip(1).chain([SHORT_TIMEOUT]).collect();
    eventually(WAIT_MAX, command, || {
        let output = etcdctl.output(&words, "");
        let has_row = String::from_utf8_lossy(&output.stdout).contains(&cluster.endpoints()[0]);
        if has_row { Ok(()) } else { Err(format!("{output:?}")) }
    });

    cluster.members[0].kill();
    let output = etcdctl.output(&["doctor", INTERVAL, SHORT_TIMEOUT, "--dial-timeout=1s"], "");
    assert_eq!(output.status.code(), Some(2), "{output:?}");
}

#[test]
fn leader_changes_and_an_isolated_member_are_reported() {
    let mut cluster = Cluster::prepare(Server::under_test(), 3, &[]);
    let cut = cluster.path().join("cut");
    set_faults(&mut cluster, 2, &[&format!("FAULT_CUT_BY={}", cut.display())]);
    cluster.start_all();
    let etcdctl = cluster.own_etcdctl().to(&cluster.endpoints()[..1]);
    for position in [0, 1, 0, 1, 0] {
        cluster.make_leader(position);
    }
    Report::wait_for(&etcdctl, &[], &["leader-changes", "!member-isolated"]);

    fs::write(&cut, "").expect("the file can be written");
    let isolated = ["member-isolated m2", "!member-down", "!quorum-lost"];
    let report = Report::wait_for(&etcdctl, &[SHORT_TIMEOUT], &isolated);
    fs::remove_file(&cut).expect("the file can be removed");
    report.restart_all("leader-changes", "--election-timeout", &mut cluster);
    Report::wait_for(&etcdctl, &[], &["!leader-changes", "!member-isolated", "!settings-differ"]);
}

#[test]
fn clock_skew_a_slow_disk_a_slow_network_and_differing_settings_are_reported() {
    let mut cluster = Cluster::prepare(Server::under_test(), 3, &[]);
    set_faults(&mut cluster, 1, &["FAULT_CLOCK_AHEAD_S=3600"]);
    let stall = cluster.path().join("stall");
    let stall_by = format!("FAULT_STALL_BY={}", stall.display());
    set_faults(&mut cluster, 2, &["FAULT_SYNC_MS=250", "FAULT_SEND_MS=30", &stall_by]);
    // The slow member must not become the leader, because a leader never lags.
    cluster.members[2].add_flag("--election-timeout=50000".to_owned());
    cluster.members[2].add_flag("--initial-election-tick-advance=false".to_owned());
    cluster.start_all();
    let etcdctl = cluster.own_etcdctl().to(&cluster.endpoints()[..1]);
    let report = Report::wait_for(&etcdctl, &[], &["clock-skew m1", "settings-differ"]);
    report.check_mentions("settings-differ", "election-timeout");

    let load = Load::start("load", cluster.endpoints()[..2].to_vec(), 1);
    let flags = ["--threshold=lag-entries=1,round-trip-time=20ms"];
    Report::wait_for(&etcdctl, &flags, &["slow-syncs m2"]);
    // Stall the member. If it were only slow, it could catch up between the two samples.
    fs::write(&stall, "").expect("the file can be written");
    let report = Report::wait_for(&etcdctl, &flags, &["member-behind m2"]);
    assert!(report.follow("member-behind", "status").contains(&cluster.endpoints()[2]));
    fs::remove_file(&stall).expect("the file can be removed");
    load.finish();
    let report = Report::wait_for(&etcdctl, &flags, &["slow-round-trips m2", "!member-behind"]);
    report.restart_all("slow-round-trips", "--election-timeout", &mut cluster);
    Report::wait_for(&etcdctl, &[], &["!slow-round-trips", "!settings-differ"]);
}

#[test]
fn differing_etcd_settings_and_an_unfinished_migration_are_reported() {
    let mut cluster = Cluster::prepare(&Server::at(Tools::installed().etcd("3.6")), 2, &[]);
    for (member, operations) in cluster.members.iter_mut().zip([100, 200]) {
        member.add_flag(format!("--max-txn-ops={operations}"));
    }
    cluster.start_etcd();
    let etcdctl = cluster.own_etcdctl();
    let only_etcd = ["settings-differ", "!versions-differ", "!migration-unfinished"];
    Report::wait_for(&etcdctl, &[], &only_etcd).check_mentions("settings-differ", "max-txn-ops");

    cluster.members[1].restart_as(Server::under_test());
    let mixed = ["settings-differ", "versions-differ", "migration-unfinished", "!hashes-differ"];
    let report = Report::wait_for(&etcdctl, &[], &mixed);
    report.check_mentions("settings-differ", "max-txn-ops");
    assert!(report.follow("versions-differ", "migrate status").contains("(m0) with etcdd"));

    cluster.members[0].add_flag("--max-txn-ops=200".to_owned());
    cluster.members[0].restart_as(Server::under_test());
    let moved = ["!settings-differ", "!versions-differ", "migration-unfinished"];
    Report::wait_for(&etcdctl, &[], &moved).follow("migration-unfinished", "migrate finish");
    Report::wait_for(&etcdctl, &[], &["!migration-unfinished"]);
}

/// Injects `faults` into a member from its next start on, by preloading the library built from
/// `machine.c`.
pub(crate) fn set_faults(cluster: &mut Cluster, position: usize, faults: &[&str]) {
    let library = cluster.path().join("machine.so");
    if !library.exists() {
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/blackbox/doctor/machine.c");
        succeed(Command::new("cc").args(["-shared", "-fPIC", source, "-o"]).arg(&library));
    }
    let member = &mut cluster.members[position];
    let (_, port) = member.client_url.rsplit_once(':').expect("the URL has a port");
    let port = format!("CLIENT_PORT={port}");
    let preload = format!("LD_PRELOAD={}", library.display());
    member.set_launcher(&[&["env", port.as_str(), preload.as_str()], faults].concat());
}
