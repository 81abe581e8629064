//! Tests disaster recovery with the autopilot: `--force-new-cluster`, restores from backups, and
//! drills (trial restores alongside a production cluster).

use std::fs;
use std::path::Path;
use std::process::Command;

use harness::{READY_LINE, until};
use integration::{Cluster, Etcdctl, Machine, Member, Server, WAIT_MAX, eventually};
use rustix::process::Signal;
use tempfile::TempDir;

use super::{
    RECIPIENT, identity_files, new_token, prepare_with_autopilot, put_and_wait_for_backup, rotate,
    wait_for_line, wait_for_roles,
};
use crate::migration::put;
use crate::remedies::check_has_key;
use crate::stale_logs::copy;
use crate::timelines::{FENCED, FORCE, force_new_cluster};

/// Starts a cluster of three voters with `etcdd init` and `etcdd join`.
fn three_machines(flags: &[&str]) -> [Machine; 3] {
    let mut machines = ["a", "b", "c"].map(Machine::new);
    let token = machines[0].init(&[&["--", "--strict-reconfig-check=false"], flags].concat());
    machines[1..].iter_mut().for_each(|machine| _ = machine.spawn(&["join", &token]));
    wait_for_roles(&machines[0].etcdctl(), "a b c", "");
    until("the keys", || machines.iter().all(|machine| machine.file("peer-ca.key").exists()));
    machines
}

/// Prepares, but does not start, a member that restores from a backup if it has no data.
fn prepare_restoring_member(flags: &[&str]) -> Cluster {
    let flags = [&["--autopilot", "--autopilot-restore"], flags].concat();
    let mut cluster = Cluster::prepare(Server::under_test(), 1, &flags);
    let member = &mut cluster.members[0];
    member.add_flag(format!("--autopilot-founders={}", member.peer_url));
    cluster
}

#[test]
fn a_majority_stops_with_its_data_and_keys_when_a_partitioned_machine_is_forced() {
    let [mut a, b, c] = three_machines(&[]);
    a.process = None;
    wait_for_line(&b.etcdctl(), &["put", "original", "precious"], &["OK"]);
    let signal = |signal| [&b, &c].map(|it| it.process.as_ref().expect("it runs").signal(signal));
    signal(Signal::STOP);
    a.spawn(&["join", "--", FORCE]).wait_for(READY_LINE);
    signal(Signal::CONT);
    for machine in [&b, &c] {
        machine.wait_for("has 1 write that the successor lacks");
        assert!(machine.file("ca.key").exists() && !machine.file("data/member.replaced").exists());
    }
}

#[test]
fn empty_members_with_the_force_flag_wait_for_the_one_with_data() {
    let mut cluster = prepare_with_autopilot(3, &["--strict-reconfig-check=false"]);
    cluster.start_all();
    wait_for_roles(&cluster.own_etcdctl(), "m0 m1 m2", "");
    put(&cluster.members[2], "kept");
    cluster.members.iter_mut().for_each(Member::kill);
    for member in &mut cluster.members[..2] {
        member.wipe();
        member.add_flag(FORCE.into());
        member.spawn();
        member.wait_for_log(&["not serving clients yet"]);
    }
    force_new_cluster(&mut cluster.members[2]);
    wait_for_roles(&cluster.own_etcdctl(), "m0 m1 m2", "");
    cluster.members.iter_mut().for_each(Member::kill);
    cluster.start_all();
    wait_for_roles(&cluster.own_etcdctl(), "m0 m1 m2", "");
    check_has_key(&cluster.members[0], "kept");
}

#[test]
fn an_existing_cluster_that_loses_all_disks_waits_for_a_restore_or_a_new_start() {
    let mut cluster = prepare_with_autopilot(3, &[]);
    cluster.start_all();
    put(&cluster.members[0], "lost");
    cluster.members.iter_mut().for_each(Member::kill);
    for member in &mut cluster.members {
        member.add_flag("--initial-cluster-state=existing".into());
        member.wipe();
        member.spawn();
    }
    let first = cluster.members.iter_mut().min_by_key(|member| member.peer_url.clone()).unwrap();
    first.wait_for_log(&["not serving clients yet", "--initial-cluster-state is existing"]);
    first.remove_flags("--initial-cluster-state");
    first.restart();
    cluster.members.iter_mut().for_each(Member::wait_until_ready);
    assert_eq!(cluster.own_etcdctl().with_long_timeout().run(&["get", "lost"]), "");
}

#[test]
fn an_existing_cluster_without_data_restores_its_backup() {
    let backups = TempDir::new().unwrap();
    let target = &backups.path().display().to_string();
    let mut cluster =
        prepare_restoring_member(&["--backup-target", target, "--backup-interval=1s"]);
    cluster.start_all();
    put_and_wait_for_backup(&cluster.own_etcdctl().with_long_timeout(), "kept", target);
    let member = &mut cluster.members[0];
    member.kill();
    member.wipe();
    member.add_flag("--initial-cluster-state=existing".into());
    member.start();
    check_has_key(member, "kept");
}

#[test]
fn old_machines_stay_fenced_while_a_machine_restored_to_an_earlier_revision_is_down() {
    let backups = TempDir::new().unwrap();
    let target = &backups.path().display().to_string();
    let [key, _] = identity_files(backups.path());
    let [mut a, mut b, mut c] = three_machines(&[
        "--backup-target",
        target,
        "--backup-interval=1s",
        "--backup-encrypt-to",
        RECIPIENT,
    ]);
    let revision = put_and_wait_for_backup(&a.etcdctl(), "kept", target).to_string();
    put_and_wait_for_backup(&a.etcdctl(), "mistake", target);
    a.process = None;
    b.process = None;
    c.process = None;

    let log = a.dir.path().join("log");
    copy(&a.file("data/member/wal"), &log);
    fs::remove_dir_all(a.file("data")).unwrap();
    let log_flag = format!("--wal-dir={}", log.display());
    let restore =
        ["init", "--restore", target, "--identity-file", &key, "--rev", &revision, "--", &log_flag];
    a.spawn(&restore).wait_for("log has the data of a member");
    fs::remove_dir_all(&log).and_then(|()| fs::create_dir_all(log.join("lost+found"))).unwrap();
    a.init(&restore[1..]);
    assert_eq!(a.etcdctl().run(&["get", "", "--prefix", "--keys-only"]).trim(), "kept");
    put_and_wait_for_backup(&a.etcdctl(), "later", target);
    for _ in ["while a runs", "while it is down"] {
        b.spawn(&["join"]).wait_for(FENCED);
        c.spawn(&["join"]).wait_for(FENCED);
        a.process = None;
    }
}

#[test]
fn a_drill_at_other_addresses_does_not_retire_the_tip_of_production() {
    let backups = TempDir::new().unwrap();
    let target = &backups.path().display().to_string();
    let flags = ["--backup-target", target, "--backup-interval=1s"];
    let mut production = Cluster::start_with(1, &flags);
    let etcdctl = production.own_etcdctl().with_long_timeout();
    put_and_wait_for_backup(&etcdctl, "saved", target);
    production.members[0].kill();

    let mut restored = prepare_restoring_member(&flags);
    restored.start_all();
    check_has_key(&restored.members[0], "saved");
    put_and_wait_for_backup(&restored.own_etcdctl().with_long_timeout(), "restored", target);
    etcdctl.wait_for_rejection(&["backup", "verify", target], "has several tips");
}

#[test]
fn the_autopilot_restores_a_number_a_revision_or_a_time_from_another_source() {
    let production = Cluster::start(1);
    let etcdctl = production.own_etcdctl().with_long_timeout();
    let source = production.path().join("backups").display().to_string();
    let saved = ["1", "2", "3", "4"].map(|value| {
        etcdctl.run(&["put", "key", value]);
        etcdctl.json(&["backup", "save", &source])
    });
    let time = format!("time={}", saved[2]["time"].as_str().expect("it is text"));
    for (point, expected) in [("number=1", "1"), ("rev=3", "2"), (&time, "3")] {
        let point = format!("--autopilot-restore-{point}");
        let mut restored = prepare_restoring_member(&["--autopilot-restore-from", &source, &point]);
        restored.start_all();
        assert_eq!(
            restored.own_etcdctl().run(&["get", "key", "--print-value-only"]).trim(),
            expected
        );
    }
    assert_eq!(crate::backup::files_below(source.as_ref()).len(), 10);
    let mut missing = prepare_restoring_member(&[
        "--autopilot-restore-from",
        &source,
        "--autopilot-restore-number=9",
    ]);
    missing.members[0].fail_to_start(&["has no backup 9"]);
}

#[test]
fn a_leftover_restore_point_is_refused_in_the_next_disaster() {
    let backups = TempDir::new().unwrap();
    let target = &backups.path().display().to_string();
    let mut cluster =
        prepare_restoring_member(&["--backup-target", target, "--backup-interval=1s"]);
    cluster.start_all();
    let etcdctl = cluster.own_etcdctl().with_long_timeout();
    let member = &mut cluster.members[0];
    let revision = put_and_wait_for_backup(&etcdctl, "first", target);
    let number = etcdctl.run(&["backup", "list", target]).lines().count();
    member.add_flag(format!("--autopilot-restore-number={number}"));
    member.kill();
    let old_disk = member.data_dir.with_extension("old");
    fs::rename(&member.data_dir, &old_disk).unwrap();
    member.start();
    assert!(put_and_wait_for_backup(&etcdctl, "second", target) > revision);
    member.kill();
    member.wipe();
    member.fail_to_start(&["was restored before"]);
    member.remove_flags("--autopilot-restore-number");
    member.add_flag("--autopilot-restore-time=0s".into());
    member.fail_to_start(&["was restored before"]);

    // The replaced cluster saves last.
    member.remove_flags("--autopilot-restore-time");
    member.add_flag(format!("--autopilot-restore-number={number}"));
    copy(&old_disk, &member.data_dir);
    member.start();
    put_and_wait_for_backup(&etcdctl, "stale", target);
    member.kill();
    member.wipe();
    member.fail_to_start(&["was restored before"]);

    // The operator keeps that cluster, and retires the restored one.
    copy(&old_disk, &member.data_dir);
    member.start();
    etcdctl.run(&["backup", "save", target, "--new-cluster"]);
    member.kill();
    member.wipe();
    member.fail_to_start(&["was restored before"]);
}

#[test]
fn a_leftover_source_does_not_replace_the_clusters_own_backups() {
    let origin = Cluster::start(1);
    let backups = TempDir::new().unwrap();
    let [source, target] =
        [&origin.path().join("backups"), backups.path()].map(|it| it.display().to_string());
    origin.own_etcdctl().run(&["backup", "save", &source]);
    let mut cluster = prepare_restoring_member(&[
        "--autopilot-restore-from",
        &source,
        "--backup-target",
        &target,
    ]);
    cluster.start_all();
    let member = &mut cluster.members[0];
    member.wait_for_log(&["saved a backup"]);
    put(&origin.members[0], "later");
    origin.own_etcdctl().run(&["backup", "save", &source]);
    member.kill();
    member.wipe();
    member.fail_to_start(&["was restored before"]);
}

#[test]
fn a_failed_restore_is_not_resumed_on_the_old_data() {
    let mut machine = Machine::new("a");
    let backups = TempDir::new().unwrap();
    let target = &backups.path().display().to_string();
    machine.init(&[]);
    let saved = machine.etcdctl().json(&["backup", "save", target]);
    until("the lineage", || machine.file("data/member/lineage.json").exists());
    machine.process = None;
    let data = machine.file("data");
    let away = machine.dir.path().join("away");
    fs::rename(&data, &away).unwrap();
    let name = saved["file"].as_str().unwrap();
    fs::write(backups.path().join(name), "").unwrap();
    machine.spawn(&["init", "--restore", target]).wait_for(name);
    machine.process = None;
    copy(&away, &data);
    machine.spawn(&["init", "--restore", target]).wait_for("has the data of a member");
}

#[test]
fn a_restore_on_a_replica_fences_the_voter_until_it_is_unfenced() {
    let [mut a, mut b] = ["a", "b"].map(Machine::new);
    let backups = TempDir::new().unwrap();
    let target = &backups.path().display().to_string();
    let [key, _] = identity_files(backups.path());
    let token = a.init(&["--voters=1"]);
    b.spawn(&["join", &token]);
    wait_for_roles(&a.etcdctl(), "a", "b");
    a.etcdctl().run(&["backup", "save", target, "--encrypt-to", RECIPIENT]);
    let record = a.file("data/member/timeline.json");
    until("the replica's URL", || fs::read_to_string(&record).is_ok_and(|it| it.contains("https")));
    a.process = None;
    b.process = None;
    for _ in ["a child", "a grandchild"] {
        b.process = None;
        fs::remove_dir_all(b.file("data")).unwrap();
        b.init(&["--restore", target, "--identity-file", &key]);
        b.wait_for("saved a backup");
    }
    for _ in ["while b runs", "while it is down"] {
        a.spawn(&["join"]).wait_for(FENCED);
        b.process = None;
    }
    let mut unfence = Command::new(Server::under_test().sibling("etcdutl"));
    integration::succeed(unfence.args(["unfence", "--data-dir"]).arg(a.file("data")));
    a.spawn(&["join"]).wait_for(READY_LINE);
}

#[test]
fn a_leftover_force_flag_in_a_join_command_takes_effect_only_once() {
    let mut machine = Machine::new("a");
    machine.init(&[]);
    let force = &["join", "--", FORCE][..];
    for (arguments, line) in [
        (force, "is the only voter"),
        (force, "ignoring --force-new-cluster"),
        (&["join"], "already set up"),
        (force, "is the only voter"),
    ] {
        machine.process = None;
        machine.spawn(arguments).wait_for(line);
        machine.wait_for(READY_LINE);
    }
}

#[test]
fn an_old_backup_can_be_restored_again_unless_the_cluster_or_its_data_still_exists() {
    let backups = TempDir::new().unwrap();
    let target = &backups.path().display().to_string();
    let [key, _] = identity_files(backups.path());
    let flags =
        ["--backup-target", target, "--backup-interval=1s", "--backup-encrypt-to", RECIPIENT];
    let [mut a, mut b, mut c] = three_machines(&flags);
    a.process = None;
    wait_for_line(&b.etcdctl(), &["put", "without a", ""], &["OK"]);
    put_and_wait_for_backup(&b.etcdctl(), "later", target);
    let restore = ["init", "--restore", target, "--identity-file", &key, "--number=1"];
    Machine::new("d").check_rejected(&restore, "the cluster still works");

    b.process = None;
    c.process = None;
    fs::remove_dir_all(a.file("data")).unwrap();
    a.init(&restore[1..]);
    a.wait_for("saved a backup");
    a.process = None;
    a.spawn(&restore).wait_for("has the data of a member");
    a.process = None;
    fs::remove_dir_all(a.file("data")).unwrap();
    a.spawn(&restore).wait_for("was restored before");
    a.wait_for(READY_LINE);
    a.wait_for("saved a backup");
    assert_eq!(a.etcdctl().run(&["get", "later"]).trim(), "");
}

#[test]
fn init_needs_a_name_to_restore_after_a_disk_was_rolled_back() {
    let mut machine = Machine::new("a");
    let backups = TempDir::new().unwrap();
    let target = &backups.path().display().to_string();
    let old = machine.dir.path().join("old");
    machine.init(&["--", "--backup-target", target, "--backup-interval=1s"]);
    put_and_wait_for_backup(&machine.etcdctl(), "first", target);
    machine.stop();
    copy(&machine.file("data"), &old);
    machine.spawn(&["init"]).wait_for(READY_LINE);
    put_and_wait_for_backup(&machine.etcdctl(), "lost", target);
    machine.stop();
    copy(&old, &machine.file("data"));
    machine.spawn(&["init"]).wait_for("saved a backup");
    machine.stop();
    fs::remove_dir_all(machine.file("data")).unwrap();
    let line = machine.spawn(&["init", "--restore", target]).wait_for("pass `--number=");
    let flag = crate::doctor::commands_in(&line).next().unwrap();
    machine.init(&["--restore", target, flag]);
    assert_eq!(machine.etcdctl().run(&["get", "lost"]), "lost\nprecious\n");
}

#[test]
fn an_earlier_unencrypted_backup_brings_back_no_revoked_certificate_and_no_retired_ca() {
    let mut machine = Machine::new("a");
    let backups = TempDir::new().unwrap();
    let [target, users, old] =
        ["target", "users", "old"].map(|it| backups.path().join(it).display().to_string());
    machine.init(&[]);
    let etcdctl = machine.etcdctl();
    etcdctl.run(&["user", "add", "app", "--no-password"]);
    etcdctl.run(&["cert", "issue", "app", &format!("--dir={users}")]);
    etcdctl.run(&["backup", "save", &target]);
    etcdctl.run(&["cert", "revoke", "app"]);
    etcdctl.run(&["backup", "save", &target]);
    fs::remove_dir_all(machine.stop().file("data")).unwrap();
    let restore = ["--restore", &target, "--number=1"];
    machine.init(&restore);
    check_is_revoked(&etcdctl, "app");

    machine.stop();
    copy(&machine.file(""), old.as_ref());
    machine.spawn(&["init"]).wait_for(READY_LINE);
    rotate(&etcdctl, &["start", "reissue"], &[]);
    rotate(&etcdctl, &["finish"], &["--yes"]);
    etcdctl.run(&["backup", "save", &target]);
    machine.stop();
    copy(old.as_ref(), &machine.file(""));
    fs::remove_dir_all(machine.file("data")).unwrap();
    machine.spawn(&[&["init"], &restore[..]].concat()).wait_for("has retired this machine's CAs");
}

#[test]
fn only_a_name_restores_a_point_whose_later_revocations_are_unreadable() {
    let mut machine = Machine::new("a");
    let backups = TempDir::new().unwrap();
    let [target, users] =
        ["target", "users"].map(|it| backups.path().join(it).display().to_string());
    machine.init(&[]);
    let etcdctl = machine.etcdctl();
    etcdctl.run(&["cert", "issue", "app", "--prefix=app/", &format!("--dir={users}")]);
    etcdctl.run(&["backup", "save", &target]);
    etcdctl.run(&["cert", "revoke", "app"]);
    let saved = etcdctl.json(&["backup", "save", &target]);
    fs::write(format!("{target}/{}", saved["file"].as_str().unwrap()), "damage").unwrap();
    fs::remove_dir_all(machine.stop().file("data")).unwrap();
    machine.spawn(&["init", "--restore", &target, "--rev=1"]).wait_for("Error: ");
    machine.wait_for("the nearest point: pass `--number=1-");
    machine.init(&["--restore", &target, "--number=1"]);
    machine.wait_for("later revocations are undone");
}

/// Starts a machine with the user `app`, saves an encrypted backup, and copies the machine. Returns
/// the machine, and the paths in `directory` of the target, the identity file and the copy.
fn back_up_and_clone(directory: &Path) -> (Machine, [String; 3]) {
    let mut machine = Machine::new("a");
    let [target, users, clone] =
        ["target", "users", "clone"].map(|it| directory.join(it).display().to_string());
    let [key, _] = identity_files(directory);
    machine.init(&[]);
    let etcdctl = machine.etcdctl();
    etcdctl.run(&["cert", "issue", "app", "--prefix=app/", &format!("--dir={users}")]);
    etcdctl.run(&["backup", "save", &target, "--encrypt-to", RECIPIENT]);
    copy(&machine.stop().file(""), clone.as_ref());
    machine.spawn(&["init"]).wait_for(READY_LINE);
    (machine, [target, key, clone])
}

#[test]
fn a_retired_descendant_keeps_its_revocations_and_a_machine_that_it_has_removed_can_restore() {
    let backups = TempDir::new().unwrap();
    let (mut machine, [target, key, clone]) = back_up_and_clone(backups.path());
    let save = ["backup", "save", &target, "--encrypt-to", RECIPIENT];
    let etcdctl = machine.etcdctl();
    etcdctl.run(&["cert", "revoke", "app"]);
    let mut other = Machine::new("b");
    other.spawn(&["join", &new_token(&etcdctl)]).wait_for(READY_LINE);
    etcdctl.run(&["autopilot", "set", "--voters=2"]);
    wait_for_line(&etcdctl, &["autopilot", "status"], &["voters: 2, wanted: 2"]);
    let id = etcdctl.json(&["member", "list"])["header"]["member_id"].as_u64().unwrap();
    let remove = ["member", "remove", &format!("{id:x}")];
    eventually(WAIT_MAX, "the removal", || other.etcdctl().try_run(&remove));
    eventually(WAIT_MAX, "a backup", || other.etcdctl().try_run(&save));
    other.stop();
    // The disk is rolled back, and the operator keeps that state.
    copy(clone.as_ref(), &machine.stop().file(""));
    machine.spawn(&["init"]).wait_for(READY_LINE);
    etcdctl.run(&[&save[..], &["--new-cluster"]].concat());
    let old_credential = fs::read(machine.stop().file("credential.json")).unwrap();
    fs::remove_dir_all(machine.file("data")).unwrap();
    machine.init(&["--restore", &target, "--number=1", "--identity-file", &key]);
    check_is_revoked(&etcdctl, "app");
    assert_ne!(fs::read(machine.file("credential.json")).unwrap(), old_credential);
}

#[test]
fn a_clone_that_has_saved_last_undoes_no_revocation_and_no_rotation() {
    let backups = TempDir::new().unwrap();
    let (mut machine, [target, key, clone]) = back_up_and_clone(backups.path());
    let save = ["backup", "save", &target, "--encrypt-to", RECIPIENT];
    let etcdctl = machine.etcdctl();
    etcdctl.run(&["cert", "revoke", "app"]);
    rotate(&etcdctl, &["start", "reissue"], &[]);
    rotate(&etcdctl, &["finish"], &["--yes"]);
    etcdctl.run(&save);
    let new_ca = fs::read(machine.file("ca.crt")).unwrap();
    copy(clone.as_ref(), &machine.stop().file(""));
    machine.spawn(&["init"]).wait_for(READY_LINE);
    etcdctl.run(&save);
    fs::remove_dir_all(machine.stop().file("")).unwrap();
    machine.init(&["--restore", &target, "--number=1", "--identity-file", &key]);
    assert_eq!(fs::read(machine.file("ca.crt")).unwrap(), new_ca);
    check_is_revoked(&etcdctl, "app");
}

#[test]
fn a_named_tip_keeps_its_settings_and_gets_the_revocations_of_a_clone() {
    let backups = TempDir::new().unwrap();
    let (mut machine, [target, key, clone]) = back_up_and_clone(backups.path());
    let save = ["backup", "save", &target, "--encrypt-to", RECIPIENT];
    let etcdctl = machine.etcdctl();
    // Both lines change the registry equally often.
    for hours in [47, 48] {
        etcdctl.run(&["config", "set", &format!("auto-compaction-retention={hours}h"), "--yes"]);
    }
    etcdctl.run(&save);
    copy(clone.as_ref(), &machine.stop().file(""));
    machine.spawn(&["init"]).wait_for(READY_LINE);
    etcdctl.run(&["cert", "revoke", "app"]);
    etcdctl.run(&save);
    let restored = machine.dir.path().join("restored").display().to_string();
    etcdctl.run(&["backup", "restore", &target, &restored, "--number=2", "--identity-file", &key]);
    fs::remove_dir_all(machine.stop().file("data")).unwrap();
    machine.init(&["--restore", &restored]);
    check_is_revoked(&etcdctl, "app");
    fs::remove_dir_all(machine.stop().file("data")).unwrap();
    machine.init(&["--restore", &target, "--number=2", "--identity-file", &key]);
    let settings = etcdctl.run(&["config", "get"]);
    assert!(settings.contains("48h"), "{settings}");
}

#[test]
fn an_archive_gets_the_revocations_of_lines_that_are_not_its_descendants() {
    let mut machine = Machine::new("a");
    let backups = TempDir::new().unwrap();
    let [target, users] =
        ["target", "users"].map(|it| backups.path().join(it).display().to_string());
    machine.init(&[]);
    let etcdctl = machine.etcdctl();
    etcdctl.run(&["cert", "issue", "app", "--prefix=app/", &format!("--dir={users}")]);
    etcdctl.run(&["backup", "save", &target, "--keep-for=1h"]);
    etcdctl.run(&["cert", "revoke", "app"]);
    (0..2)
        .for_each(|_| drop(etcdctl.run(&["backup", "save", &target, "--full", "--keep-for=1ns"])));
    // The first restore leaves no live tip.
    for _ in 0..2 {
        fs::remove_dir_all(machine.stop().file("data")).unwrap();
        let restore = ["init", "--restore", &target, "--number=1", "--start=false"];
        integration::succeed(&mut machine.command(&restore));
    }
    machine.spawn(&["init"]).wait_for(READY_LINE);
    check_is_revoked(&etcdctl, "app");
}

#[track_caller]
fn check_is_revoked(etcdctl: &Etcdctl, user: &str) {
    let listed = etcdctl.run(&["cert", "list", "--all"]);
    assert!(listed.lines().any(|it| it.contains(user) && it.contains("revoked")), "{listed}");
}

#[test]
fn a_salvaged_snapshot_is_restored_and_its_backups_continue() {
    let mut machine = Machine::new("a");
    let backups = TempDir::new().unwrap();
    let target = &backups.path().display().to_string();
    machine.init(&["--", "--backup-target", target, "--backup-interval=1s"]);
    let revision = put_and_wait_for_backup(&machine.etcdctl(), "kept", target);
    machine.stop();
    let file = machine.dir.path().join("salvaged.db").display().to_string();
    let mut salvage = Command::new(Server::under_test().sibling("etcdutl"));
    salvage.args(["snapshot", "salvage", &file, "--data-dir"]).arg(machine.file("data"));
    integration::succeed(&mut salvage);
    fs::remove_dir_all(machine.file("data")).unwrap();
    machine.init(&["--restore", &file]);
    assert_eq!(machine.etcdctl().run(&["get", "kept"]).trim(), "kept\nprecious");
    assert!(
        put_and_wait_for_backup(&machine.etcdctl(), "later", target) > revision + 1_000_000_000
    );
}
