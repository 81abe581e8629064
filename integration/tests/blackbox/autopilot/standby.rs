//! Tests standbys: read replicas in another region, which an operator promotes without the CA keys.

use std::fs;

use harness::READY_LINE;
use integration::{Cluster, Etcdctl, Machine, WAIT_MAX, eventually};
use tempfile::TempDir;

use super::{
    RECIPIENT, append_setting, check_fails, contains_on_disk, identity_files, new_token,
    put_and_wait_for_backup, rotate, wait_for_line,
};
use crate::doctor::{Report, commands_in, shell};
use crate::stale_logs::copy;

/// Starts a voter with these member flags, and a standby.
fn voter_and_standby(flags: &[&str]) -> [Machine; 2] {
    let [mut voter, mut standby] = ["a", "b"].map(Machine::new);
    let token = voter.init(&[&["--"], flags].concat());
    standby.spawn(&["join", &token, "--standby"]).wait_for(READY_LINE);
    wait_for_line(&voter.etcdctl(), &["autopilot", "status"], &["standby"]);
    [voter, standby]
}

fn can_write(etcdctl: &Etcdctl) {
    eventually(WAIT_MAX, "a put", || etcdctl.try_run(&["put", "app/key", "value"]));
}

#[test]
fn the_autopilot_neither_promotes_nor_removes_a_standby() {
    let [voter, mut standby] = voter_and_standby(&["--autopilot-replace-after=1s"]);
    standby.stop();
    // The standby has been down for longer by the time that this replica is removed.
    let mut replica = Machine::new("c");
    let token = new_token(&voter.etcdctl());
    replica.spawn(&["join", &token, "--", "--learner-serves"]).wait_for(READY_LINE);
    replica.stop();
    wait_for_line(&voter.etcdctl(), &["autopilot", "status"], &["may return"]);
    wait_for_line(&voter.etcdctl(), &["autopilot", "status"], &["standby", "silent"]);
    assert_eq!(voter.etcdctl().json(&["autopilot", "status"])["voters"], 1);
}

#[test]
fn doctor_shows_the_lag_and_a_working_cluster_prevents_a_promotion() {
    let [mut voter, mut standby] = voter_and_standby(&[]);
    Report::wait_for(&standby.etcdctl(), &[], &["!standby-lagging"]);
    standby.spawn(&["promote"]).wait_for("the cluster still works");
    standby.spawn(&["join"]).wait_for(READY_LINE);
    voter.stop();
    let flags = ["--threshold=standby-lag=3s", "--command-timeout=5s"];
    Report::wait_for(&standby.etcdctl(), &flags, &["standby-lagging"]);
}

#[test]
fn old_clients_work_after_a_promotion_until_the_new_cas_replace_the_lost_ones() {
    let [mut voter, mut standby] = voter_and_standby(&[]);
    let old_client = voter.issue("app", &standby);
    can_write(&old_client);
    voter.stop();
    let old_certificate = fs::read(standby.file("server.pem")).unwrap();
    standby.spawn(&["promote"]).wait_for("The standby had reached revision 2.");
    standby.wait_for(READY_LINE);
    can_write(&old_client);
    // A container reruns its command.
    let revision = standby.etcdctl().json(&["get", "app/key"])["header"]["revision"].clone();
    standby.spawn(&["promote"]).wait_for(READY_LINE);
    assert_eq!(standby.etcdctl().json(&["get", "app/key"])["header"]["revision"], revision);

    let mut joined = ["c", "d"].map(Machine::new);
    for machine in &mut joined {
        machine.spawn(&["join", &new_token(&standby.etcdctl())]).wait_for(READY_LINE);
    }
    let etcdctl = standby.etcdctl();
    etcdctl.run(&["config", "set", "tls-san=standby.example"]);
    wait_for_line(&etcdctl, &["autopilot", "status"], &["voters: 3, wanted: 3"]);
    can_write(&old_client);
    assert_eq!(fs::read(standby.file("server.pem")).unwrap(), old_certificate);
    check_fails(&etcdctl, "ca abort", "are lost");
    Report::wait_for(&etcdctl, &[], &["ca-keys-lost"]);
    let new_client = standby.issue("new", &joined[0]);
    can_write(&new_client);

    for step in ["reissue", "finish"] {
        eventually(WAIT_MAX, step, || etcdctl.try_run(&["ca", step, "--force"]));
    }
    can_write(&new_client.to(&[standby.url()]));
    Report::wait_for(&etcdctl, &[], &["!ca-keys-lost"]);
    old_client.try_run(&["get", "app/key", "--command-timeout=2s"]).expect_err("its CA is retired");
}

/// Returns a stopped standby that lacks the key `lost`, which a backup in `target` has.
fn standby_behind_backup(target: &str) -> Machine {
    let [mut voter, mut standby] =
        voter_and_standby(&["--backup-target", target, "--backup-interval=1s"]);
    standby.stop();
    put_and_wait_for_backup(&voter.etcdctl(), "lost", target);
    voter.stop();
    standby
}

#[test]
fn a_standby_that_is_behind_a_backup_is_restored_instead_of_promoted() {
    let backups = TempDir::new().unwrap();
    let mut standby = standby_behind_backup(&backups.path().display().to_string());
    let refusal = standby.spawn(&["promote"]).wait_for("has writes that this standby lacks");
    fs::remove_dir_all(standby.file("data")).unwrap();
    let restore = commands_in(&refusal).next().unwrap();
    integration::succeed(&mut shell(&format!("{restore} --start=false")));
    standby.spawn(&["init"]).wait_for(READY_LINE);
    assert_eq!(standby.etcdctl().run(&["get", "lost"]), "lost\nprecious\n");
    standby.spawn(&["promote"]).wait_for("is not a standby");
}

#[test]
fn a_forced_promotion_retires_the_backups_that_are_ahead_of_the_standby() {
    let backups = TempDir::new().unwrap();
    let target = &backups.path().display().to_string();
    let mut standby = standby_behind_backup(target);
    standby.spawn(&["promote", "--force"]).wait_for(READY_LINE);
    let etcdctl = standby.etcdctl();
    put_and_wait_for_backup(&etcdctl, "later", target);
    assert!(etcdctl.run(&["backup", "verify", target]).contains("1 keys"));
    assert!(etcdctl.run(&["backup", "list", target]).contains("retired tip"));
}

#[test]
fn of_two_standbys_only_the_one_that_is_ahead_is_promoted() {
    let [mut voter, mut ahead] = voter_and_standby(&[]);
    let mut behind = Machine::new("c");
    behind.spawn(&["join", &new_token(&voter.etcdctl()), "--standby"]).wait_for(READY_LINE);
    behind.stop();
    can_write(&ahead.etcdctl());
    voter.stop();
    behind.spawn(&["promote"]).wait_for("on that machine, run `etcdd promote`");
    behind.spawn(&["join"]).wait_for("serving peer traffic");
    ahead.spawn(&["promote"]).wait_for("The standby had reached revision 2.");
}

#[test]
fn a_member_that_is_ahead_is_found_although_the_standby_has_missed_its_new_cas() {
    let [mut voter, mut standby] = voter_and_standby(&[]);
    let mut replica = Machine::new("c");
    replica.spawn(&["join", &new_token(&voter.etcdctl()), "--standby"]).wait_for(READY_LINE);
    let address = format!("{}:{}", replica.host, replica.port + 1);
    harness::until("it knows the replica", || contains_on_disk(&standby.file("peers"), &address));
    standby.stop();
    rotate(&voter.etcdctl(), &["start"], &[]);
    eventually(WAIT_MAX, "reissue", || voter.etcdctl().try_run(&["ca", "reissue", "--force"]));
    can_write(&replica.etcdctl());
    voter.stop();
    standby.spawn(&["promote"]).wait_for("has writes that this standby lacks");
}

#[test]
fn the_backups_of_an_abandoned_promotion_are_not_recommended() {
    let backups = TempDir::new().unwrap();
    let target = &backups.path().display().to_string();
    let [mut voter, mut standby] = voter_and_standby(&["--backup-target", target]);
    voter.stop();
    let before = backups.path().join("before");
    copy(&standby.stop().file(""), &before);
    standby.spawn(&["promote"]).wait_for(READY_LINE);
    standby.etcdctl().run(&["backup", "save", target]);
    copy(&before, &standby.stop().file(""));
    standby.spawn(&["promote"]).wait_for("that this standby has not followed");
}

#[test]
fn a_forced_start_promotes_a_standby_and_retires_no_tip_of_an_unrelated_cluster() {
    let mut unrelated = Machine::new("c");
    unrelated.init(&[]);
    check_promotion_keeps_tip_of(&unrelated.etcdctl());
}

#[test]
fn a_promotion_retires_no_tip_of_etcd_which_has_no_timeline() {
    let etcd = Cluster::start_genuine("3.7", 1, &[]);
    check_promotion_keeps_tip_of(&etcd.own_etcdctl());
}

fn check_promotion_keeps_tip_of(unrelated: &Etcdctl) {
    let backups = TempDir::new().expect("there is room for a directory");
    let target = &backups.path().display().to_string();
    let [mut voter, mut standby] = voter_and_standby(&[]);
    voter.stop();
    unrelated.run(&["backup", "save", target]);
    append_setting(standby.stop(), &format!("ETCD_BACKUP_TARGET={target}"));
    standby.spawn(&["join", "--", "--force-new-cluster"]).wait_for("had reached revision 1.");
    standby.wait_for(READY_LINE);
    wait_for_line(&standby.etcdctl(), &["backup", "list", target], &["live tip 1-"]);
    standby.spawn(&["promote"]).wait_for("is promoted already");
}

#[test]
fn a_returning_machine_drops_a_rotation_that_the_promoted_standby_has_missed() {
    let [mut voter, mut standby] = voter_and_standby(&[]);
    standby.stop();
    voter.etcdctl().run(&["autopilot", "set", "--voters=1"]);
    voter.etcdctl().run(&["ca", "start", "--nothing-leaked"]);
    fs::remove_dir_all(voter.stop().file("data")).unwrap();
    standby.spawn(&["promote"]).wait_for(READY_LINE);
    standby.etcdctl().run(&["autopilot", "set", "--voters=1"]);
    voter.spawn(&["init"]).wait_for(READY_LINE);
    can_write(&standby.issue("new", &voter));
}

#[test]
fn the_cas_of_an_undone_promotion_do_not_reach_the_cluster_that_is_kept() {
    let [mut voter, mut standby] = voter_and_standby(&[]);
    let cas = fs::read(voter.stop().file("ca.crt")).unwrap();
    standby.spawn(&["promote"]).wait_for(READY_LINE);
    fs::remove_dir_all(standby.stop().file("data")).unwrap();
    voter.spawn(&["init"]).wait_for(READY_LINE);
    standby.spawn(&["join", "--standby"]).wait_for("lacks the CAs of this machine's promotion");
    fs::remove_dir_all(standby.stop().file("")).unwrap();
    let token = new_token(&voter.etcdctl());
    standby.spawn(&["join", &token, "--standby", "--replace"]).wait_for(READY_LINE);
    can_write(&standby.etcdctl());
    assert_eq!([voter, standby].map(|it| fs::read(it.file("ca.crt")).unwrap() == cas), [true; 2]);
}

#[test]
fn a_voter_that_has_followed_a_promotion_runs_its_old_data_only_if_forced() {
    let [mut voter, mut standby] = voter_and_standby(&[]);
    standby.stop();
    can_write(&voter.etcdctl());
    let old_data = voter.dir.path().join("old");
    fs::rename(voter.stop().file("data"), &old_data).unwrap();
    standby.spawn(&["promote"]).wait_for(READY_LINE);
    voter.spawn(&["init"]).wait_for(READY_LINE);
    standby.stop();
    copy(&old_data, &voter.stop().file("data"));
    voter.spawn(&["init"]).wait_for("has the CAs of a promotion");
    voter.spawn(&["join", "--", "--force-new-cluster"]).wait_for(READY_LINE);
    assert_eq!(voter.etcdctl().run(&["get", "app/key"]), "app/key\nvalue\n");
}

#[test]
fn an_old_voter_that_the_promoted_side_has_removed_can_restore_its_backups() {
    let backups = TempDir::new().unwrap();
    let target = &backups.path().display().to_string();
    let [key, _] = identity_files(backups.path());
    let [mut voter, mut standby] = voter_and_standby(&[]);
    fs::remove_dir_all(voter.stop().file("data")).unwrap();
    standby.spawn(&["promote"]).wait_for(READY_LINE);
    let etcdctl = standby.etcdctl();
    let status = etcdctl.run(&["autopilot", "status"]);
    let row = status.lines().find(|line| line.contains(" a │")).expect("the old voter is listed");
    etcdctl.run(&["member", "remove", row.split_whitespace().nth(1).unwrap()]);
    etcdctl.run(&["backup", "save", target, "--encrypt-to", RECIPIENT]);
    standby.stop();
    voter.init(&["--restore", target, "--identity-file", &key]);
    voter.etcdctl().run(&["put", "key", "value"]);
}

#[test]
fn a_restore_of_the_site_that_was_kept_ignores_the_cas_of_an_undone_promotion() {
    let backups = TempDir::new().unwrap();
    let target = &backups.path().display().to_string();
    let [key, _] = identity_files(backups.path());
    let save = ["backup", "save", target, "--encrypt-to", RECIPIENT];
    let [mut voter, mut standby] = voter_and_standby(&[]);
    voter.etcdctl().run(&save);
    let cas = fs::read(voter.stop().file("ca.crt")).unwrap();
    standby.spawn(&["promote"]).wait_for(READY_LINE);
    standby.etcdctl().run(&save);
    standby.stop();
    voter.spawn(&["init"]).wait_for(READY_LINE);
    voter.etcdctl().run(&[&save[..], &["--new-cluster"]].concat());
    fs::remove_dir_all(voter.stop().file("")).unwrap();
    voter.init(&["--restore", target, "--number=1", "--identity-file", &key]);
    assert_eq!(fs::read(voter.file("ca.crt")).unwrap(), cas);
}
