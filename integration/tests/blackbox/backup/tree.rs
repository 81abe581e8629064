//! Tests that the backups in a target form a tree: parents, tips, names and recorded retention.

use super::*;
use crate::autopilot::chains::roll_back_disk;
use crate::doctor::{commands_in, shell};

#[test]
fn a_rolled_back_disk_continues_its_last_ancestor_and_makes_a_second_tip() {
    let mut fixture = BackupFixture::start();
    fixture.run("put k shared");
    fixture.save("first");
    let target = fixture.path("backups");
    let ctl = fixture.ctl.clone().with_long_timeout();
    let save = || drop(ctl.run(&["backup", "save", &target]));
    roll_back_disk(&mut fixture.cluster.members[0], &ctl, save);
    fixture.run("put k later");
    fixture.save("changes");
    let tips = Vec::from_iter(fixture.backup("list").iter().map(|backup| backup["tip"].clone()));
    assert_eq!(tips, [Value::Null, "live".into(), "live".into()]);

    // Each printed command restores one of the tips.
    let error = fixture.try_backup("restore out --lease-ttl=5").unwrap_err();
    let restore = |command: &str| {
        assert!(command.ends_with("--lease-ttl=5"), "{command}");
        let line =
            format!("{command} > /dev/null && etcdctl get --prefix '' --snapshot out; rm out");
        succeed(shell(&line).current_dir(fixture.cluster.path()))
    };
    let restored = Vec::from_iter(commands_in(&error).map(restore));
    assert_eq!(restored, ["filler\nlost\nk\nshared\n", "k\nlater\n"]);

    // The shared backup stays as long as the other tip needs it.
    assert_eq!(fixture.backup("save --full --keep=1 --new-cluster")[1]["deleted"], 1);
    assert_eq!(fixture.numbers(), [1, 2, 4]);
    fixture.verify("--number=2");
    assert_eq!(fixture.backup("prune --keep=1 --new-cluster")[0]["deleted"], 2);
    assert_eq!(fixture.file_names("backups").len(), 4);
}

#[test]
fn concurrent_saves_all_succeed_and_make_no_second_tip() {
    let fixture = BackupFixture::start();
    let load = Load::start("load", fixture.cluster.endpoints(), 1);
    for _ in 0..4 {
        let mut saves = ["save", "save", "save --full"]
            .map(|line| Process::spawn(&mut fixture.command(line), None));
        for save in &mut saves {
            assert!(save.wait(WAIT_MAX).expect("it exits").success(), "{}", save.tail(5));
        }
        fixture.verify("");
    }
    load.finish();
    assert_eq!(fixture.numbers().len(), 12);
    fixture.backup("save --full --keep=1");
    assert_eq!(fixture.file_names("backups").len(), 4);
}

#[test]
fn a_chain_continues_after_a_compaction_and_a_restart() {
    let mut fixture = BackupFixture::start();
    fixture.run("put a 1; put a 2");
    fixture.save("first");
    fixture.compact();
    fixture.cluster.members[0].restart();
    fixture.run("put a 3");
    fixture.save("changes");
    fixture.verify("");
}

#[test]
fn only_prune_shortens_the_retention_that_a_backup_records() {
    let fixture = BackupFixture::start();
    fixture.backup("save --keep-for=1h");
    assert_eq!(fixture.backup("save --full --keep-for=1ns")[1]["deleted"], 0);
    assert_eq!(fixture.backup("prune --keep-for=1ns")[0]["deleted"], 1);
}

#[test]
fn the_files_of_an_interrupted_save_are_no_backup_and_expire() {
    let fixture = BackupFixture::start();
    fixture.save("first");
    fs::remove_file(manifest_path(fixture.path("backups"), 1).unwrap()).unwrap();
    assert_eq!(fixture.numbers(), [0; 0]);
    fixture.save("first");
    fixture.backup("save --full --keep=1");
    assert_eq!((fixture.numbers(), fixture.file_names("backups").len()), (vec![2.into()], 4));
}

#[test]
fn a_chain_is_kept_for_the_longest_period_that_one_of_its_backups_records() {
    let fixture = BackupFixture::start();
    fixture.backup("save --keep-for=1ns");
    fixture.backup("save --keep-for=1h");
    fixture.backup("save --keep-for=1ns");
    assert_eq!(fixture.backup("save --full --keep-for=1ns")[1]["deleted"], 0);
}

#[test]
fn an_archive_keeps_no_later_backup_and_makes_no_live_tip() {
    let fixture = BackupFixture::start();
    fixture.run("put k archived");
    fixture.backup("save --keep-for=1h");
    for _ in 0..3 {
        fixture.run("put k later");
        fixture.backup("save --full --keep-for=1ns");
    }
    assert_eq!(fixture.numbers(), [1, 4]);
    assert_eq!(fixture.backup("verify")[0]["number"], 4);
    assert_eq!(fixture.backup("verify --number=1")[0]["revision"], 2);
    fixture.compact();
    fixture.backup("save --full --keep-for=1ns");
    fixture.check_fails("verify --rev=2", "run `etcdctl backup verify backups --number=1-");
    fixture.backup("prune --keep=1");
    assert_eq!(fixture.file_names("backups").len(), 4);
}

#[test]
fn a_retention_by_time_honors_the_number_of_chains_that_a_backup_records() {
    let fixture = BackupFixture::start();
    fixture.backup("save --keep=3");
    (0..2).for_each(|_| drop(fixture.backup("save --full --keep-for=1ns")));
    assert_eq!(fixture.numbers(), [1, 2, 3]);
    (0..2).for_each(|_| drop(fixture.backup("save --full --keep-for=1ns")));
    assert_eq!(fixture.numbers(), [5]);
}

#[test]
fn prune_does_not_guess_between_live_tips() {
    let [mut other, production] = [(); 2].map(|()| BackupFixture::start());
    other.target = production.path("backups");
    for fixture in [&production, &production, &other, &other] {
        fixture.backup("save --full");
    }
    assert_eq!(production.backup("prune --keep=1")[0]["deleted"], 0);
}

#[test]
fn a_lost_data_file_is_listed_and_the_restore_offers_the_backup_before_it() {
    let fixture = BackupFixture::start();
    for kind in ["first", "changes", "changes"] {
        fixture.run("put k v");
        fixture.save(kind);
    }
    let file = fixture.backup("list")[1]["file"].as_str().unwrap().to_owned();
    fs::remove_file(fixture.path(&format!("backups/{file}"))).unwrap();
    let is_incomplete = |backup: &Value| backup["incomplete"] == true;
    assert_eq!(
        Vec::from_iter(fixture.backup("list").iter().map(is_incomplete)),
        [false, true, true]
    );
    fixture
        .check_fails("restore out", "the backup before: run `etcdctl backup restore backups out");
    fixture.check_fails("restore out", "--number=1-");

    fs::remove_file(manifest_path(fixture.path("backups"), 2).unwrap()).unwrap();
    fixture.check_fails("restore out", ", incomplete: run");
    fixture.save("chain_incomplete");
    fixture.verify("");
}

#[test]
fn a_revision_is_restored_from_a_backup_whose_key_is_at_hand() {
    let fixture = BackupFixture::start();
    let [identity, _] = crate::autopilot::identity_files(fixture.cluster.path());
    fixture.run("put k v");
    let lost_key = age::pq::Identity::generate().to_public();
    fixture.backup(&format!("save --encrypt-to={lost_key}"));
    fixture.backup(&format!("save --encrypt-to={}", crate::autopilot::RECIPIENT));
    let restored = fixture.backup(&format!("restore out --rev=2 --identity-file={identity}"));
    assert_eq!(restored[0]["number"], 2);
}

#[test]
fn a_time_that_only_a_retired_line_has_needs_its_name() {
    let [mut staging, production] = [(); 2].map(|()| BackupFixture::start());
    staging.target = production.path("backups");
    staging.run("put who staging");
    let time = staging.save("first")["time"].as_str().unwrap().to_owned();
    production.run("put who first; put who production");
    production.compact();
    production.backup("save --new-cluster");
    production.check_fails(&format!("restore out --time={time}"), "--number=1-");
}

#[test]
fn an_encrypted_backup_of_another_cluster_does_not_stop_unencrypted_ones() {
    let [mut other, production] = [(); 2].map(|()| BackupFixture::start());
    other.target = production.path("backups");
    production.save("first");
    other.backup(&format!("save --encrypt-to={}", crate::autopilot::RECIPIENT));
    let saved = production.command("save").output().unwrap();
    let warning = String::from_utf8_lossy(&saved.stderr);
    assert!(saved.status.success() && warning.contains("backups --new-cluster`"), "{warning}");
}

#[test]
fn etcd_does_not_guess_between_two_tips_after_a_compaction() {
    let mut fixture = BackupFixture::with_etcd(Tools::installed().etcd_3_7());
    fixture.run("put who first; put who first");
    fixture.save("first");
    fixture.roll_back("--rev=2");
    fixture.save("new_history");
    fixture.run(&"; put who second".repeat(10)[1..]);
    fixture.compact();
    fixture.save("new_history");
}

#[test]
fn the_command_for_a_quiet_time_in_a_retired_line_works() {
    let mut fixture = BackupFixture::start();
    fixture.run("put k quiet");
    fixture.save("first");
    let saved = crate::inspect::recorded_time(&fixture.ctl);
    let next_second = |time: &str| {
        harness::until("a second has passed", || {
            *crate::inspect::recorded_time(&fixture.ctl) > *time
        });
        crate::inspect::recorded_time(&fixture.ctl)
    };
    let time = next_second(&next_second(&saved));
    next_second(&next_second(&time));
    fixture.run("put k later");
    fixture.save("changes");
    fixture.roll_back("--number=1");
    fixture.backup("save --new-cluster");

    let error = fixture.try_backup(&format!("restore out --time={time}")).unwrap_err();
    let command = commands_in(&error).next().expect(&error);
    let restored = succeed(shell(command).current_dir(fixture.cluster.path()));
    assert!(restored.contains("revision 2"), "{restored}");
}
