//! Follows the fixes that `etcdctl migrate` and fatal errors suggest, exactly as printed, and
//! checks that they work.

use std::fs;
use std::process::Output;

use harness::output;
use integration::postgres::Postgres;
use integration::{
    Cluster, Consistency, Etcdctl, JoinMode, Member, Server, Tools, WAIT_MAX, eventually,
};
use rustix::fs::{FallocateFlags, fallocate, statvfs};
use serde_json::Value;

use crate::disk_full::Disk;
use crate::doctor::{commands_in, run_in_shell, shell};
use crate::migration::{check_problem, put};
use crate::secured::{Certificates, prepare_with_server};

/// Waits until `etcdctl migrate ACTION` prints a line that contains `text`, and runs the first
/// command quoted in that line.
#[track_caller]
fn follow_advice(etcdctl: &Etcdctl, action: &str, text: &str) -> String {
    run_in_shell(&eventually(WAIT_MAX, text, || {
        let Output { stdout, stderr, .. } = etcdctl.output(&["migrate", action], "");
        let report = String::from_utf8_lossy(&[stdout, stderr].concat()).into_owned();
        let line = report.lines().find(|line| line.contains(text));
        line.and_then(|line| commands_in(line).next()).map(str::to_owned).ok_or(report)
    }))
}

/// Runs a shell command that must fail. Returns its standard error.
#[track_caller]
fn run_expecting_error(line: &str) -> String {
    let output = output(&mut shell(line), "", WAIT_MAX);
    assert!(!output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[track_caller]
pub(crate) fn check_has_key(member: &Member, key: &str) {
    let read = eventually(WAIT_MAX, key, || member.client().get(key, Consistency::Linearizable));
    assert!(read.is_some(), "{} lacks {key}", member.name);
}

#[test]
fn the_suggested_steps_migrate_a_tls_cluster_with_a_member_down() {
    let certificates = Certificates::new();
    let etcd = Server::at(Tools::installed().etcd("3.6"));
    let mut cluster = prepare_with_server(&etcd, &certificates, 3, &[]);
    cluster.start_etcd();
    let etcdctl = Etcdctl { flags: certificates.client_flags("client"), ..cluster.own_etcdctl() };
    etcdctl.run(&["put", "kept", ""]);
    assert!(follow_advice(&etcdctl, "status", "migrate check").ends_with("ready to migrate\n"));
    cluster.terminate(2);
    check_problem(&etcdctl, "start it");
    let next = || {
        let status = etcdctl.output(&["migrate", "status", "-w", "json"], "");
        let status: Value = serde_json::from_slice(&status.stdout).unwrap_or_default();
        // The step of a rollback follows that of the migration.
        let next = status["next"].as_str().unwrap_or_default();
        next.split_once("; to ").map_or(next, |(forward, _)| forward).to_owned()
    };
    let mut steps = 0;
    eventually(WAIT_MAX, "the last step", || {
        let next = next();
        let is_one_down = cluster.running().len() < 3;
        let named =
            cluster.members.iter_mut().find(|one| next.contains(&format!("({})", one.name)));
        match named {
            Some(member) if next.starts_with("start ") && is_one_down => member.start(),
            Some(member) if next.ends_with(" with etcdd") => {
                member.restart_as(Server::under_test())
            }
            _ if next.contains("migrate finish") => return Ok(()),
            _ => return Err(next),
        }
        steps += 1;
        Err(next)
    });
    assert_eq!(steps, 4);
    assert_eq!(follow_advice(&etcdctl, "status", "migrate finish"), "the cluster is closed\n");
    assert!(etcdctl.run(&["get", "kept"]).starts_with("kept"));
}

#[test]
fn a_pending_downgrade_and_a_learner_are_resolved_before_a_migration() {
    let mut cluster = Cluster::start_genuine("3.6", 1, &[]);
    let etcdctl = cluster.own_etcdctl();
    eventually(WAIT_MAX, "a downgrade", || etcdctl.try_run(&["downgrade", "enable", "3.5"]));
    follow_advice(&etcdctl, "check", "downgrade cancel");
    eventually(WAIT_MAX, "a check", || etcdctl.try_run(&["migrate", "check"]));
    let learner = cluster.add(JoinMode::AsLearner);
    cluster.members[learner].replace_binary(Server::under_test());
    cluster.members[learner].start();
    follow_advice(&etcdctl, "status", "member promote");
    put(&cluster.members[learner], "it serves");
}

#[test]
fn authentication_on_etcd_3_4_is_disabled_with_the_current_credentials() {
    let cluster = Cluster::start_genuine("3.4.23", 1, &["--bcrypt-cost=4"]);
    let mut etcdctl = cluster.own_etcdctl();
    etcdctl.run(&["user", "add", "root:root"]);
    etcdctl.run(&["auth", "enable"]);
    etcdctl.flags.push("--user=root:root".to_owned());
    follow_advice(&etcdctl, "check", "auth disable");
    assert!(cluster.own_etcdctl().run(&["migrate", "check"]).ends_with("ready to migrate\n"));
}

#[test]
fn migrate_check_predicts_whether_the_disk_has_enough_space() {
    harness::require_root();
    let disk = Disk::of_size("600m");
    let mut cluster = Cluster::prepare(&Server::at(Tools::installed().etcd("3.6")), 1, &[]);
    cluster.members[0].data_dir = disk.path().join("data");
    cluster.start_etcd();
    let etcdctl = cluster.own_etcdctl();
    let flag = format!("--data-dir={}", disk.path().display());
    let filler = fs::File::create(disk.path().join("filler")).expect("there is room");
    let stats = statvfs(disk.path()).expect("it is mounted");
    let mut filled = stats.f_bavail * stats.f_frsize - 73_000_000;
    fallocate(&filler, FallocateFlags::empty(), 0, filled).expect("there is room");
    put(&cluster.members[0], "kept");
    assert!(etcdctl.try_run(&["migrate", "check", &flag]).is_err());
    // As soon as the check passes, the space must be enough.
    while etcdctl.try_run(&["migrate", "check", &flag]).is_err() {
        filled -= 10_000_000;
        filler.set_len(filled).expect("it can shrink");
    }
    cluster.members[0].restart_as(Server::under_test());
    put(&cluster.members[0], "afterwards");
    check_has_key(&cluster.members[0], "kept");
}

#[test]
fn a_member_with_a_damaged_or_missing_log_or_an_empty_directory_is_replaced() {
    type Damage = fn(&mut Member);
    let cases: [(Damage, &str); 3] = [
        (damage_log, "replace this member"),
        (|member| fs::remove_dir_all(wal_dir(member)).expect("it exists"), "add it again"),
        (Member::wipe, "add it again"),
    ];
    let mut cluster = Cluster::start_with(3, &["--strict-reconfig-check=false"]);
    let etcdctl = cluster.own_etcdctl().to(&cluster.endpoints()[..1]);
    cluster.members[2].add_flag("--initial-cluster-state=existing".to_owned());
    for (damage, remedy) in cases {
        let id = cluster.member_id(2);
        let member = &mut cluster.members[2];
        (0..20).for_each(|_| put(member, remedy));
        member.terminate();
        damage(member);
        member.fail_to_start(&["fatal", remedy]);
        etcdctl.remove_member(&format!("{id:x}"));
        let urls = format!("--peer-urls={}", member.peer_url);
        eventually(WAIT_MAX, "an addition", || etcdctl.try_run(&["member", "add", "m2", &urls]));
        if member.data_dir.exists() {
            member.wipe();
        }
        member.start();
        check_has_key(member, remedy);
    }
    cluster.check_same_data();
}

fn wal_dir(member: &Member) -> std::path::PathBuf {
    member.data_dir.join("member/wal")
}

/// Flips a bit in an early WAL entry.
fn damage_log(member: &mut Member) {
    let files = fs::read_dir(wal_dir(member)).expect("there is a log").flatten();
    let file = files.map(|file| file.path()).find(|path| path.extension() == Some("wal".as_ref()));
    let file = file.expect("the log has a segment");
    let mut bytes = fs::read(&file).expect("it is readable");
    let at = bytes.windows(7).position(|text| text == b"replace").expect("it has the key");
    bytes[at] ^= 1;
    fs::write(file, bytes).expect("it is writable");
}

#[test]
fn error_messages_guide_the_conversion_back_to_etcd() {
    let mut cluster = Cluster::prepare(&Server::at(Tools::installed().etcd_3_7()), 1, &[]);
    let etcd = cluster.members[0].server().clone();
    let root = cluster.path().join("it's my data");
    cluster.members[0].data_dir.clone_from(&root);
    cluster.start_etcd();
    let etcdctl = cluster.own_etcdctl();
    let member = &mut cluster.members[0];
    put(member, "kept");
    member.restart_as(Server::under_test());
    let line: Value = serde_json::from_str(&member.wait_for_log(&["remove-with"])).expect("JSON");
    run_in_shell(line["remove-with"].as_str().expect("it is a command"));
    assert!(!root.join("member/etcd-former").exists());
    eventually(WAIT_MAX, "a quota", || etcdctl.try_run(&["quota", "set", "a", "--keys=1"]));

    let convert = format!("etcdutl convert --to etcd --data-dir \"{}\"", root.display());
    member.terminate();
    let error = run_expecting_error(&format!("{convert} --output-dir \"{}.new\"", root.display()));
    assert!(error.contains("etcdctl quota delete"), "{error}");
    member.start();
    etcdctl.run(&["quota", "delete", "a"]);
    member.terminate();
    let error = run_expecting_error(&convert);
    member.start();
    run_in_shell(commands_in(&error).next().unwrap_or_else(|| panic!("{error}")));
    put(member, "reopened");
    member.terminate();
    run_in_shell(&convert);
    member.replace_binary(&etcd);
    member.start();
    check_has_key(member, "kept");
}

#[test]
fn a_journal_member_loads_its_state_into_redb_after_its_directory_is_removed() {
    let database = Postgres::start();
    let mut cluster = Cluster::start_journaled(&database.url(), 1, &[]);
    let member = &mut cluster.members[0];
    put(member, "kept");
    member.terminate();
    member.add_flag("--backend=redb".to_owned());
    member.fail_to_start(&["remove it to use --backend=redb"]);
    member.wipe();
    member.start();
    check_has_key(member, "kept");
    member.terminate();
    fs::remove_dir_all(member.data_dir.join("member/witness")).expect("it exists");
    member.fail_to_start(&["the witness", "remove the data directory"]);
    member.wipe();
    member.start();
    check_has_key(member, "kept");
}
