//! Tests the commands that fail in our `etcdctl`, where etcd's hangs or reports a success.

use std::fs;
use std::path::Path;
use std::process::Command;

use integration::{Cluster, Etcdctl, Member, Process, WAIT_MAX, eventually};

use crate::diversion::cluster_with_fault;

/// With this TTL, no renewal is due during a test, so only the lock's key can reveal a loss.
const TTL: &str = "--ttl=3600";

fn exit_code(process: &mut Process) -> Option<i32> {
    process.wait(WAIT_MAX).expect("the command exits").code()
}

/// Revokes the lease of the lock or election `job`, once `process` has printed its key.
fn revoke_lease(ctl: &Etcdctl, process: &Process) {
    let key = process.wait_for_line("job/", WAIT_MAX).expect("it holds the key");
    ctl.run(&["lease", "revoke", key.trim_start_matches("job/")]);
}

#[test]
fn a_command_and_its_children_are_stopped_when_their_lock_is_lost() {
    let cluster = Cluster::start(1);
    let ctl = cluster.own_etcdctl();
    // The outer shell survives SIGTERM, waits for the inner one, and exits with 0.
    let inner = r#"trap "echo stopped; exit" TERM; echo $ETCD_LOCK_KEY; while :; do sleep 1; done"#;
    let outer = format!("trap : TERM; sh -c '{inner}'; exit 0");
    let mut holder = ctl.spawn(&["lock", TTL, "job", "--", "sh", "-c", &outer]);
    revoke_lease(&ctl, &holder);
    holder.wait_for_line("stopped", WAIT_MAX).expect("the inner shell gets SIGTERM");
    holder.wait_for_line("Error: the lock was lost", WAIT_MAX).expect("the loss is reported");
    assert_eq!(exit_code(&mut holder), Some(1));

    let script = "echo $ETCD_LOCK_KEY; while [ ! -e $0 ]; do sleep 0.1; done; exit 7";
    let done = cluster.path().join("done").display().to_string();
    let mut holder = ctl.spawn(&["lock", TTL, "job", "--", "sh", "-c", script, &done]);
    let key = holder.wait_for_line("job/", WAIT_MAX).expect("it holds the lock");
    // Neither a new value nor a compaction takes the lock away.
    let put = ctl.json(&["put", &key, "value", "--ignore-lease"]);
    ctl.run(&["compaction", &put["header"]["revision"].to_string()]);
    fs::write(done, "").expect("the directory is writable");
    assert_eq!(exit_code(&mut holder), Some(7));
}

#[test]
fn a_lock_or_a_leadership_ends_when_its_key_is_deleted() {
    let cluster = Cluster::start(1);
    let ctl = cluster.own_etcdctl();
    for arguments in [["lock", "job", TTL], ["elect", "job", "me"]] {
        let mut holder = ctl.spawn(&arguments);
        let key = holder.wait_for_line("job/", WAIT_MAX).expect("it holds the key");
        ctl.run(&["del", &key]);
        assert_eq!(exit_code(&mut holder), Some(1), "{arguments:?}");
    }
}

#[test]
fn lease_commands_fail_without_a_quorum() {
    let mut cluster = Cluster::start(2);
    let ctl = cluster.own_etcdctl().to(&cluster.endpoints()[..1]);
    let (lease, mut renewing) = eventually(WAIT_MAX, "a renewal of a short lease", || {
        let lease = format!("{:x}", ctl.json(&["lease", "grant", "5"])["ID"].as_i64().unwrap());
        let renewing = ctl.spawn(&["lease", "keep-alive", &lease]);
        renewing.wait_for_line("keepalived", WAIT_MAX).map(|_| (lease, renewing))
    });
    cluster.members[1].kill();
    assert_eq!(exit_code(&mut renewing), Some(2), "{:?}", renewing.lines());
    let check_times_out = |command: &[&str]| {
        let mut process = ctl.spawn(&[&["lease", "--command-timeout=1s"], command].concat());
        assert_eq!(exit_code(&mut process), Some(2), "{command:?}");
        process.wait_for_line("deadline exceeded", WAIT_MAX).expect("the timeout has ended it");
    };
    check_times_out(&["timetolive", &lease]);
    check_times_out(&["keep-alive", &lease]);
    // A member lists its leases even without a quorum.
    cluster.members[0].pause();
    check_times_out(&["list"]);
}

#[test]
fn a_timeout_of_zero_means_no_limit() {
    let cluster = Cluster::start(1);
    let ctl = cluster.own_etcdctl();
    for line in ["user add root:secret", "auth enable", "put a b --user=root:secret"] {
        let zeros =
            "--dial-timeout=0s --command-timeout=0 --keepalive-time=0 --keepalive-timeout=0";
        ctl.run(&Vec::from_iter(line.split(' ').chain(zeros.split(' '))));
    }
}

#[test]
fn a_v2_read_has_no_timeout_at_zero_and_fails_if_it_cannot_print_the_value() {
    let cluster = Cluster::start_with(1, &["--enable-v2"]);
    let run = |line: &str| {
        let mut command = Command::new(cluster.own_etcdctl().path);
        command.env("ETCDCTL_API", "2").args(["--timeout=0s", "--total-timeout=0s", "--endpoints"]);
        let output =
            harness::output(command.args(cluster.endpoints()).args(line.split(' ')), "", WAIT_MAX);
        if output.status.success() { Ok(output.stdout) } else { Err(format!("{output:?}")) }
    };
    eventually(WAIT_MAX, "a v2 write", || run("set k v"));
    assert_eq!(run("get k").unwrap(), b"v\n");
    assert!(run("-o yaml get k").unwrap_err().contains("Unsupported output format: yaml"));
}

#[test]
fn a_partitioned_member_is_saved_only_on_request_or_if_no_quorum_is_left() {
    let (mut cluster, cut) = cluster_with_fault("FAULT_CUT_BY", &[]);
    let endpoints = cluster.endpoints();
    let [partitioned, leader] = [0, 1].map(|at| cluster.own_etcdctl().to(&endpoints[at..=at]));
    let file = cluster.path().join("saved").display().to_string();
    let save = |ctl: &Etcdctl, flag: &str| {
        let output = ctl.output(&["snapshot", "save", &file, flag], "");
        (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    fs::write(&cut, "").expect("the directory is writable");
    eventually(WAIT_MAX, "a write", || leader.try_run(&["put", "missed", "1"]));

    let (code, stderr) = save(&partitioned, "--consistency=l");
    let names = |url: &String| stderr.contains(&format!("etcdctl --endpoints={url} snapshot save"));
    assert!(code == Some(5) && endpoints[1..].iter().any(names), "{stderr}");
    assert!(!Path::new(&file).exists());
    for (ctl, flag) in [(&partitioned, "--consistency=s"), (&leader, "--consistency=l")] {
        let (code, stderr) = save(ctl, flag);
        assert!(code == Some(0) && !stderr.contains("stale"), "{stderr}");
    }

    cluster.members[2].kill();
    let (code, stderr) = save(&partitioned, "--consistency=l");
    assert!(code == Some(0) && stderr.contains("may be stale"), "{stderr}");
}

#[test]
fn the_only_copy_is_saved_next_to_an_emptied_majority() {
    let (mut cluster, cut) = cluster_with_fault("FAULT_CUT_BY", &[]);
    let survivor = cluster.own_etcdctl().to(&cluster.endpoints()[..1]);
    fs::write(&cut, "").expect("the directory is writable");
    cluster.members[1..].iter_mut().for_each(Member::kill);
    cluster.members[1..].iter_mut().for_each(Member::wipe);
    cluster.start_members(&[1, 2]);
    survivor.run(&["snapshot", "save", &cluster.path().join("saved").to_string_lossy()]);
}

#[test]
fn migrate_check_names_the_jobs_that_copy_the_database() {
    let cluster = Cluster::start_genuine("3.7", 1, &[]);
    let report =
        eventually(WAIT_MAX, "a report", || cluster.own_etcdctl().try_run(&["migrate", "check"]));
    assert!(report.contains("copies member/snap/db with `etcdctl snapshot save`"), "{report}");
}
