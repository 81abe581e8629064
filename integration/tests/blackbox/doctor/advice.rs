//! Runs the commands that `etcdctl doctor` suggests, exactly as printed, and checks that they fix
//! the findings.

use std::fs;

use harness::{loopback_ip, output};
use integration::{
    Cluster, Member, Server, Tools, User, WAIT_MAX, eventually, free_address, succeed,
};

use super::data::{QUOTA, fill_quota, put_large};
use super::members::set_faults;
use super::{Report, restart, run_in_shell, shell};
use crate::migration::put;
use crate::secured::Certificates;

#[test]
fn both_nospace_fixes_work_with_a_member_down_and_change_no_other_cluster() {
    let mut cluster = Cluster::start_with(3, &[QUOTA]);
    let other = Cluster::start(1);
    cluster.make_leader(0);
    cluster.members[2].kill();
    let etcdctl = cluster.own_etcdctl().to(&cluster.endpoints()[..1]);
    let mut client = cluster.members[0].client();
    put(&cluster.members[0], "kept");
    fill_quota(&mut client);
    let report = Report::wait_for(&etcdctl, &[], &["alarm-nospace", "member-down m2"]);
    let status = report.commands("member-down")[0];
    assert!(status.contains("endpoint status"), "{status}");

    (0..100).for_each(|_| put(&other.members[0], "key"));
    for command in report.commands("alarm-nospace").iter().filter(|it| !it.starts_with("etcdd ")) {
        output(shell(command).env("ETCDCTL_ENDPOINTS", &other.endpoints()[0]), "", WAIT_MAX);
    }
    other.own_etcdctl().run(&["get", "key", "--rev=2"]);

    run_in_shell(report.commands("alarm-nospace")[0]);
    put(&cluster.members[0], "writes resume");
    Report::wait_for(&etcdctl, &[], &["!alarm-nospace"]);
    fill_quota(&mut client);
    let report = Report::wait_for(&etcdctl, &[], &["alarm-nospace"]);
    cluster.members[2].start();
    report.restart_all("alarm-nospace", "--quota-backend-bytes", &mut cluster);
    run_in_shell(report.commands("alarm-nospace").last().expect("it disarms the alarm"));
    put(&cluster.members[0], "afterwards");
    Report::wait_for(&etcdctl, &[], &["!alarm-nospace", "!member-down", "!settings-differ"]);
    assert!(etcdctl.run(&["get", "kept"]).starts_with("kept"));
}

#[test]
fn peers_move_to_tls_while_all_members_serve() {
    let mut cluster = Cluster::start(3);
    let certificates = Certificates::new();
    let etcdctl = cluster.own_etcdctl();
    let restart = |member: &mut Member, command: &str| {
        let files = certificates.member_flags(&member.name);
        let fill = |word: &str| match word.strip_suffix("FILE") {
            Some(name) => files.iter().find(|own| own.starts_with(name)).expect(word).clone(),
            None => word.replace("ADDRESS:PORT", member.peer_url.trim_start_matches("http://")),
        };
        let command = command.split(' ').map(fill).collect::<Vec<_>>().join(" ");
        restart(member, &command);
    };
    let report = Report::wait_for(&etcdctl, &[], &["peers-without-tls"]);
    for member in &mut cluster.members {
        restart(member, report.commands("peers-without-tls")[0]);
    }
    for position in 0..3 {
        let report = Report::wait_for(&etcdctl, &[], &["peers-without-tls", "!member-down"]);
        report.follow("peers-without-tls", "member update");
        cluster.members.iter().for_each(|member| put(member, "updated"));
        restart(&mut cluster.members[position], report.commands("peers-without-tls")[2]);
        cluster.members.iter().for_each(|member| put(member, "moved"));
    }
    Report::wait_for(&etcdctl, &[], &["!peers-without-tls", "!member-isolated", "!member-down"]);
}

#[test]
fn a_backup_without_its_file_or_from_another_cluster_counts_as_missing() {
    let cluster = Cluster::start(1);
    let other = Cluster::start(1);
    let etcdctl = cluster.own_etcdctl();
    let target = cluster.path().join("my backups");
    let flag = format!("--backup={}", target.display());
    for _ in 0..2 {
        Report::wait_for(&etcdctl, &[&flag], &["backup-missing"]).follow("backup-missing", "save");
        Report::wait_for(&etcdctl, &[&flag], &["!backup-missing"]);
        let old = [flag.as_str(), "--threshold=backup-age=1ms"];
        Report::wait_for(&etcdctl, &old, &["backup-old"]).follow("backup-old", "save");
        Report::wait_for(&other.own_etcdctl(), &[&flag], &["backup-missing"]);
        let files = crate::backup::files_below(&target).into_iter();
        for file in files.filter(|file| file.extension().is_some_and(|end| end != "json")) {
            fs::remove_file(file).expect("it can be removed");
        }
    }
}

#[test]
fn an_exceeded_prefix_quota_is_reported_even_with_hidden_tenant_metrics() {
    let mut cluster = Cluster::start(1);
    let etcdctl = cluster.own_etcdctl();
    eventually(WAIT_MAX, "a quota", || etcdctl.try_run(&["quota", "set", "/team/", "--keys=0"]));
    etcdctl.wait_for_rejection(&["put", "/team/a", "1"], "quota of prefix");
    let report = Report::wait_for(&etcdctl, &[], &["requests-refused m0"]);
    assert_eq!(report.finding("requests-refused")["severity"], "warning");
    report.follow("requests-refused", "quota list");
    cluster.members[0].add_flag("--hide-tenant-metrics".to_owned());
    cluster.members[0].restart();
    let (_, page) = eventually(WAIT_MAX, "the metrics", || cluster.client().http_get("metrics"));
    assert!(page.contains("etcdd_build_info") && !page.contains("/team/"), "{page}");
    etcdctl.wait_for_rejection(&["put", "/team/a", "1"], "quota of prefix");
    let report = Report::wait_for(&etcdctl, &[], &["requests-refused m0"]);
    assert_eq!(report.finding("requests-refused")["severity"], "warning");
    run_in_shell(&report.command(
        "requests-refused",
        "quota set",
        &[("PREFIX", "/team/"), ("KEYS", "1")],
    ));
    etcdctl.run(&["put", "/team/a", "1"]);
}

#[test]
fn history_quota_settings_and_authentication_are_fixed_with_a_member_down() {
    const LOW: &str = "--threshold=history-revisions=10,quota-percent=20,prefix-size=500kB";
    let mut cluster = Cluster::prepare(Server::under_test(), 3, &[QUOTA, "--bcrypt-cost=4"]);
    cluster.members[0].add_flag("--max-txn-ops=100".to_owned());
    cluster.start_all();
    let mut etcdctl = cluster.own_etcdctl().to(&cluster.endpoints()[..1]);
    let differing = Report::wait_for(&etcdctl, &[], &["settings-differ m0"]);
    cluster.members[2].kill();
    put_large(&mut cluster.members[0].client());
    let write =
        |cluster: &Cluster, count| (0..count).for_each(|_| put(&cluster.members[0], "kept"));
    write(&cluster, 20);
    let found = ["history-uncompacted", "large-prefix", "quota-filling"];
    let report = Report::wait_for(&etcdctl, &[LOW], &found);
    assert!(report.follow("large-prefix", " du ").contains("large/"));
    report.follow("history-uncompacted", " compaction ");
    Report::wait_for(&etcdctl, &[LOW], &["!history-uncompacted"]);
    write(&cluster, 60);
    let report = Report::wait_for(&etcdctl, &[LOW], &found);
    report.restart_all("history-uncompacted", "--auto-compaction-retention", &mut cluster);
    Report::wait_for(&etcdctl, &[LOW], &["!history-uncompacted", "quota-filling"]);
    report.follow("quota-filling", " compaction ");
    report.restart_all("quota-filling", "--quota-backend-bytes", &mut cluster);
    differing.restart_all("settings-differ", "--max-txn-ops", &mut cluster);
    let report = Report::wait_for(&etcdctl, &[LOW], &["!quota-filling", "!settings-differ"]);

    report.follow("auth-disabled", "user add");
    report.follow("auth-disabled", "auth enable");
    etcdctl.flags.push("--user=root:root".to_owned());
    Report::wait_for(&etcdctl, &[], &["!auth-disabled", "member-down m2"]);
    assert_eq!(etcdctl.json(&["get", "", "--prefix", "--keys-only"])["count"], 11);
}

#[test]
fn a_per_user_rate_limit_is_raised() {
    let cluster = Cluster::start_with(1, &["--bcrypt-cost=4"]);
    let mut etcdctl = cluster.own_etcdctl();
    for line in ["user add root:root", "user add u:u", "user grant-role u root", "auth enable"] {
        etcdctl.run(&line.split(' ').collect::<Vec<_>>());
    }
    let mut user = cluster.client().with_user(Some(User("u")));
    etcdctl.flags.push("--user=root:root".to_owned());
    etcdctl.run(&["limit", "set", "u", "--requests-per-second=1"]);
    eventually(WAIT_MAX, "a refusal", || user.put("a", "").err().ok_or("it was served"));
    let report = Report::wait_for(&etcdctl, &[], &["requests-refused m0"]);
    assert!(report.follow("requests-refused", "limit list").contains('u'));
    run_in_shell(&report.command(
        "requests-refused",
        "limit set",
        &[("USER", "u"), ("RATE", "100000")],
    ));
    (0..20).for_each(|_| assert!(user.put("a", "").is_ok()));
}

#[test]
fn a_lost_member_is_replaced_and_a_forced_start_recovers_from_quorum_loss() {
    let mut cluster = Cluster::start(3);
    let etcdctl = cluster.own_etcdctl().to(&cluster.endpoints()[..1]);
    put(&cluster.members[0], "kept");
    cluster.members[2].kill();
    cluster.members[2].wipe();
    let report = Report::wait_for(&etcdctl, &[], &["member-down m2", "no-fault-tolerance"]);
    let health = output(&mut shell(report.commands("no-fault-tolerance")[0]), "", WAIT_MAX);
    assert!(String::from_utf8_lossy(&health.stderr).contains("is unhealthy"), "{health:?}");
    report.follow("member-down", "member remove");

    let new = [("NAME", "m2"), ("URL", &cluster.members[2].peer_url.clone())];
    for (finding, is_wanted) in [("no-fault-tolerance", false), ("even-voters", true)] {
        let report = Report::wait_for(&etcdctl, &[], &[finding, "!member-unstarted"]);
        run_in_shell(&report.command(finding, "member add", &new));
        let report = Report::wait_for(&etcdctl, &[], &["member-unstarted"]);
        match is_wanted {
            true => restart(&mut cluster.members[2], report.commands("member-unstarted")[0]),
            false => drop(report.follow("member-unstarted", "member remove")),
        }
    }
    Report::wait_for(&etcdctl, &[], &["even-voters", "!member-unstarted", "!member-down"])
        .follow("even-voters", "member promote");
    Report::wait_for(&etcdctl, &[], &["!even-voters", "!no-fault-tolerance"]);

    cluster.members[1..].iter_mut().for_each(Member::kill);
    let report = Report::wait_for(&etcdctl, &["--command-timeout=1s"], &["quorum-lost"]);
    let force = report.command("quorum-lost", "--force-new-cluster-on", &[("NAME", "m0")]);
    restart(&mut cluster.members[0], &force);
    Report::wait_for(&etcdctl, &[], &["!quorum-lost", "!member-down"]);
    assert!(etcdctl.run(&["get", "kept"]).starts_with("kept"));
}

#[test]
fn a_wrong_peer_url_is_corrected() {
    let mut cluster = Cluster::start(3);
    let etcdctl = cluster.own_etcdctl().to(&cluster.endpoints()[..1]);
    let id = cluster.member_id(2);
    let id = format!("{id:x}");
    let wrong = format!("--peer-urls=http://{}", free_address());
    eventually(WAIT_MAX, "an update", || etcdctl.try_run(&["member", "update", &id, &wrong]));
    cluster.members[..2].iter().for_each(|member| put(member, "updated"));
    // Stop the members gracefully. A killed member can forget that the update is committed, and
    // connect to the old URL.
    for position in 0..2 {
        assert!(cluster.terminate(position).success());
    }
    cluster.start_all();
    let report = Report::wait_for(&etcdctl, &[], &["one-way-link m2"]);
    put(&cluster.members[2], "it serves");
    let right = [("URL", cluster.members[2].peer_url.as_str())];
    let update = report.command("one-way-link", "member update", &right);
    run_in_shell(&update);
    assert!(report.follow("one-way-link", "member list").contains(right[0].1));
}

#[test]
fn a_slow_disk_is_fixed_by_longer_timeouts_or_by_moving_the_wal() {
    let mut cluster = Cluster::prepare(Server::under_test(), 1, &["--heartbeat-interval=20"]);
    set_faults(&mut cluster, 0, &["FAULT_SYNC_MS=70"]);
    cluster.start_all();
    let etcdctl = cluster.own_etcdctl();
    let examine = |cluster: &Cluster, pattern| {
        (0..12).for_each(|_| put(&cluster.members[0], "kept"));
        Report::wait_for(&etcdctl, &[], &[pattern])
    };
    let report = examine(&cluster, "slow-syncs m0");
    report.restart_all("slow-syncs", "--heartbeat-interval", &mut cluster);
    examine(&cluster, "!slow-syncs");

    cluster.terminate(0);
    let old = cluster.members[0].data_dir.clone();
    let new = cluster.path().join("fast");
    let [old, new] = [&old, &new].map(|path| path.to_str().expect("the path is text"));
    let places = [("DATA_DIRECTORY", old), ("NEW_DIRECTORY", new)];
    run_in_shell(&report.command("slow-syncs", "mv ", &places));
    restart(&mut cluster.members[0], &report.command("slow-syncs", "--wal-dir", &places));
    assert_eq!(etcdctl.json(&["get", "kept"])["kvs"][0]["version"], 24);
}

#[test]
fn an_expiring_certificate_is_reissued() {
    const KEY: &str = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";
    let mut cluster = Cluster::prepare_secured(Server::under_test(), 1, &["--peer-auto-tls"]);
    let directory = cluster.path().to_owned();
    let run = |line: &str| succeed(shell(line).current_dir(&directory));
    run(&format!(
        "openssl req -x509 {KEY} -subj /CN=ca -days 900 -keyout ca.key -out ca.pem && \
         openssl req {KEY} -subj /CN=m0 -addext subjectAltName=IP:{} -keyout m.key -out m.csr && \
         openssl x509 -req -in m.csr -CA ca.pem -CAkey ca.key -copy_extensions copy -days 1 \
         -out m.pem",
        loopback_ip()
    ));
    let flag = |name: &str, file: &str| format!("--{name}={}", directory.join(file).display());
    cluster.members[0].add_flag(flag("cert-file", "m.pem"));
    cluster.members[0].add_flag(flag("key-file", "m.key"));
    cluster.start_all();
    let mut etcdctl = cluster.own_etcdctl();
    etcdctl.flags.push(flag("cacert", "ca.pem"));
    let files = [
        ("REQUEST", "m.csr"),
        ("CA_KEY", "ca.key"),
        (" CA ", " ca.pem "),
        ("CERTIFICATE", "m.pem"),
    ];
    let report = Report::wait_for(&etcdctl, &[], &["certificate-expiry m0"]);
    run(&report.command("certificate-expiry", "openssl", &files));
    Report::wait_for(&etcdctl, &[], &["!certificate-expiry"]);
}

#[test]
fn a_setting_that_etcd_does_not_expose_is_listed_as_unchecked() {
    let mut cluster = Cluster::prepare(&Server::at(Tools::installed().etcd("3.6")), 1, &[]);
    cluster.members[0].set_launcher(&["env", "ETCD_AUTO_COMPACTION_RETENTION=72h"]);
    cluster.start_etcd();
    (0..3).for_each(|_| put(&cluster.members[0], "key"));
    let flags = ["--threshold=history-revisions=1"];
    let report = Report::wait_for(&cluster.own_etcdctl(), &flags, &["!history-uncompacted"]);
    assert!(report.0["unchecked"].to_string().contains("compacts"), "{:#}", report.0);
}
