//! The advice of findings is followed word for word.

use std::fs;

use harness::output;
use integration::{Cluster, Member, PATIENCE, Server, Tools, eventually};

use super::data::{QUOTA, fill_quota};
use super::{Report, shell};
use crate::migration::put;
use crate::secured::Certificates;

/// Restarts a member as a command `etcdd ... FLAGS` says. `fill` replaces the placeholders.
fn restart(member: &mut Member, command: &str, fill: impl Fn(&str) -> String) {
    let flags = command.strip_prefix("etcdd ... ").unwrap_or_else(|| panic!("{command}"));
    flags.split(' ').for_each(|flag| member.add_flag(fill(flag)));
    member.restart();
}

#[test]
fn a_full_cluster_with_a_member_down_recovers_in_both_ways_and_no_other_is_changed() {
    let (mut cluster, other) = (Cluster::start_with(3, &[QUOTA]), Cluster::start(1));
    cluster.make_leader(0);
    cluster.members[2].kill();
    let (etcdctl, mut client) =
        (cluster.own_etcdctl().to(&cluster.endpoints()[..1]), cluster.members[0].client());
    put(&cluster.members[0], "kept");
    fill_quota(&mut client);
    let report = Report::wait_for(&etcdctl, &[], &["alarm-nospace", "member-down m2"]);
    let status = report.commands("member-down")[0];
    assert!(status.contains("endpoint status"), "{status}");

    (0..100).for_each(|_| put(&other.members[0], "key"));
    for command in &report.commands("alarm-nospace")[1..] {
        output(shell(command).env("ETCDCTL_ENDPOINTS", &other.endpoints()[0]), "", PATIENCE);
    }
    other.own_etcdctl().run(&["get", "key", "--rev=2"]);

    report.follow("alarm-nospace", "compaction");
    Report::wait_for(&etcdctl, &[], &["!alarm-nospace"]);
    fill_quota(&mut client);
    let report = Report::wait_for(&etcdctl, &[], &["alarm-nospace"]);
    cluster.members[2].start();
    for member in &mut cluster.members {
        restart(member, report.commands("alarm-nospace")[0], str::to_owned);
    }
    report.follow("alarm-nospace", "alarm disarm");
    put(&cluster.members[0], "afterwards");
    Report::wait_for(&etcdctl, &[], &["!alarm-nospace", "!member-down", "!settings-differ"]);
    assert!(etcdctl.run(&["get", "kept"]).starts_with("kept"));
}

#[test]
fn peers_move_to_tls_while_all_members_serve() {
    let (mut cluster, certificates) = (Cluster::start(3), Certificates::new());
    let etcdctl = cluster.own_etcdctl();
    let fill = |name: String, url: String| {
        let files = certificates.of_member(&name);
        move |flag: &str| match flag.strip_suffix("FILE") {
            Some(name) => files.iter().find(|own| own.starts_with(name)).expect(flag).clone(),
            None => flag.replace("ADDRESS:PORT", url.trim_start_matches("http://")),
        }
    };
    let report = Report::wait_for(&etcdctl, &[], &["peers-without-tls"]);
    for member in &mut cluster.members {
        let fill = fill(member.name.clone(), member.peer_url.clone());
        restart(member, report.commands("peers-without-tls")[0], fill);
    }
    for position in 0..3 {
        let report = Report::wait_for(&etcdctl, &[], &["peers-without-tls", "!member-down"]);
        report.follow("peers-without-tls", "member update");
        cluster.members.iter().for_each(|member| put(member, "updated"));
        let member = &mut cluster.members[position];
        let fill = fill(member.name.clone(), member.peer_url.clone());
        restart(member, report.commands("peers-without-tls")[2], fill);
        cluster.members.iter().for_each(|member| put(member, "moved"));
    }
    Report::wait_for(&etcdctl, &[], &["!peers-without-tls", "!member-isolated", "!member-down"]);
}

#[test]
fn a_backup_without_its_file_or_of_another_cluster_is_none() {
    let (cluster, other) = (Cluster::start(1), Cluster::start(1));
    let (etcdctl, target) = (cluster.own_etcdctl(), cluster.path().join("my backups"));
    let flag = format!("--backup={}", target.display());
    for _ in 0..2 {
        Report::wait_for(&etcdctl, &[&flag], &["backup-missing"]).follow("backup-missing", "save");
        Report::wait_for(&etcdctl, &[&flag], &["!backup-missing"]);
        Report::wait_for(&other.own_etcdctl(), &[&flag], &["backup-missing"]);
        let files =
            fs::read_dir(&target).expect("it exists").map(|file| file.expect("it is read").path());
        for file in files.filter(|file| file.extension().is_some_and(|end| end != "json")) {
            fs::remove_file(file).expect("it can be removed");
        }
    }
}

#[test]
fn a_full_prefix_is_found_and_a_flag_hides_its_name() {
    let mut cluster = Cluster::start(1);
    let etcdctl = cluster.own_etcdctl();
    eventually(PATIENCE, "a quota", || etcdctl.attempt(&["quota", "set", "/team/", "--keys=0"]));
    etcdctl.wait_for_refusal(&["put", "/team/a", "1"], "quota of prefix");
    let report = Report::wait_for(&etcdctl, &[], &["requests-refused m0"]);
    assert_eq!(report.finding("requests-refused")["severity"], "warning");
    report.follow("requests-refused", "quota list");
    cluster.members[0].add_flag("--hide-tenant-metrics".to_owned());
    cluster.members[0].restart();
    let (_, page) = eventually(PATIENCE, "the metrics", || cluster.client().page("metrics"));
    assert!(page.contains("etcdd_build_info") && !page.contains("/team/"), "{page}");
}

#[test]
fn a_setting_that_etcd_does_not_show_is_unknown() {
    let mut cluster = Cluster::prepare(&Server::at(Tools::installed().etcd("3.6")), 1, &[]);
    cluster.members[0].run_by(&["env", "ETCD_AUTO_COMPACTION_RETENTION=72h"]);
    cluster.start_etcd();
    (0..3).for_each(|_| put(&cluster.members[0], "key"));
    let flags = ["--threshold=history-revisions=1"];
    let report = Report::wait_for(&cluster.own_etcdctl(), &flags, &["!history-uncompacted"]);
    assert!(report.0["unchecked"].to_string().contains("compacts"), "{:#}", report.0);
}
