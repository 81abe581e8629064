//! Tests how `etcdctl backup` decides whether a cluster continues the history in its backups (after
//! data loss, a compaction or an upgrade), and restores to a point in time.

use super::*;

impl BackupFixture {
    /// Restarts the only member with the same flags and an empty data directory.
    fn lose_data(&mut self) {
        let member = &mut self.cluster.members[0];
        member.kill();
        member.wipe();
        member.start();
    }

    /// Puts this many keys, each in its own revision.
    fn fill(&self, prefix: &str, count: usize) {
        let mut client = Client::with_timeout(self.cluster.endpoints(), WAIT_MAX);
        for number in 0..count {
            client.put(&format!("{prefix}{number}"), "v").expect("the key is written");
        }
    }
}

#[test]
fn a_wiped_and_compacted_member_does_not_displace_its_backup() {
    let mut fixture = BackupFixture::start();
    fixture.fill("good", 10);
    fixture.backup("save --keep=1");
    fixture.lose_data();
    fixture.fill("bad", 30);
    fixture.compact();
    assert_eq!(fixture.backup("save --keep=1")[0]["kind"], "new_history");
    fixture.check_fails("restore out", "has several tips");
    fixture.backup("save --keep=1 --new-cluster");
    assert_eq!(fixture.backup("restore out")[0]["number"], 3);
    assert_eq!(fixture.numbers(), [1, 2, 3]);
    fixture.backup("prune --keep=1 --new-cluster");
    assert_eq!(fixture.numbers(), [2, 3]);

    fixture.run("put bad0 changed; del bad1");
    fixture.compact();
    assert_eq!(fixture.backup("save --keep=1")[0]["kind"], "compacted");
    assert_eq!(fixture.numbers(), [4]);
}

#[test]
fn an_etcd_that_has_lost_data_does_not_displace_its_backups_after_a_compaction() {
    let mut fixture = BackupFixture::with_etcd(Tools::installed().etcd_3_7());
    fixture.run("put good 1; put good 2");
    fixture.save("first");
    fixture.lose_data();
    fixture.save("new_history");
    fixture.fill("bad", 10);
    fixture.compact();
    let output = fixture.command("save --keep=1").output().expect("etcdctl runs");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && stderr.contains("--new-cluster"), "{stderr}");
    assert_eq!(fixture.numbers(), [1, 3]);
    fixture.backup("save --full --keep=1 --new-cluster");
    assert_eq!(fixture.numbers(), [1, 4]);
    fixture.backup("prune --keep=1 --new-cluster");
    assert_eq!((fixture.numbers(), fixture.file_names("backups").len()), (vec![4.into()], 4));
}

#[test]
fn encrypted_backups_of_etcd_are_pruned_across_compactions() {
    let fixture = BackupFixture::with_etcd(Tools::installed().etcd_3_7());
    for _ in 0..4 {
        fixture.run("put a 1; put a 2");
        fixture.compact();
        fixture.backup(&format!("save --keep=2 --encrypt-to={}", crate::autopilot::RECIPIENT));
    }
    assert_eq!(
        (fixture.numbers(), fixture.file_names("backups").len()),
        (vec![3.into(), 4.into()], 7)
    );
    fixture.backup(&format!("save --encrypt-to={}", crate::autopilot::RECIPIENT));
    assert_eq!(fixture.backup("list")[2]["kind"], "changes", "an idle member needs no full backup");
}

#[test]
fn a_time_restores_the_state_between_two_backups() {
    let fixture = BackupFixture::start();
    crate::inspect::recorded_time(&fixture.ctl);
    fixture.save("first");
    fixture.run("put k 1");
    let time = crate::inspect::recorded_time(&fixture.ctl);
    fixture.run("del k");
    fixture.save("changes");
    let get = |source: &str, flags: &[&str]| {
        succeed(
            fixture
                .isolated_command(fixture.ctl.path.clone())
                .env_remove("ETCDCTL_ENDPOINTS")
                .args(["get", "k", "--snapshot", source])
                .args(flags),
        )
    };
    fixture.backup(&format!("restore out --time={time}"));
    assert_eq!([get("out", &[]), get("backups", &["--time", &time])], ["k\n1\n"; 2]);
    fixture.check_fails("restore other --time=10min", "has no backup from");
}

#[test]
fn a_time_that_no_backup_covers_fails_with_the_command_for_the_nearest_point() {
    for fixture in [BackupFixture::start(), BackupFixture::with_etcd(Tools::installed().etcd_3_7())]
    {
        fixture.run("put k saved");
        let name = fixture.save("first")["name"].clone();
        fixture.run("put k unsaved");
        let restore = format!("restore out --time={}", jiff::Timestamp::now());
        let error = fixture.try_backup(&restore).unwrap_err();
        assert!(error.contains("is after the last backup"), "{error}");
        let command = crate::doctor::commands_in(&error).next().expect("it has a command");
        let name = name.as_str().expect("a backup has a name");
        assert_eq!(command, format!("etcdctl backup restore backups out --number={name}"));
    }
}

#[test]
fn a_time_between_backups_of_etcd_is_restored_only_if_no_key_has_changed() {
    let fixture = BackupFixture::with_etcd(Tools::installed().etcd_3_7());
    let mut restores = Vec::new();
    for kind in ["first", "changes"] {
        fixture.save(kind);
        restores.push(format!("restore {kind} --time={}", jiff::Timestamp::now()));
    }
    fixture.run("put k later");
    fixture.save("changes");
    assert_eq!(fixture.backup(&restores[0])[0]["number"], 1);
    fixture.check_fails(&restores[1], "--number=2");
}

#[test]
fn a_time_restores_the_users_and_leases_from_before_an_incident() {
    let mut fixture = BackupFixture::start();
    let lease = fixture.ctl.json(&["lease", "grant", "100000"])["ID"].as_i64().expect("a number");
    fixture.run(&format!("user add app:word; put leased 1 --lease={lease:x}"));
    crate::inspect::recorded_time(&fixture.ctl);
    fixture.save("first");
    fixture.run("put k before");
    let time = crate::inspect::recorded_time(&fixture.ctl);
    harness::until("the second has ended", || crate::inspect::recorded_time(&fixture.ctl) > time);
    fixture.run(&format!("user delete app; user add intruder:word; lease revoke {lease:x}"));
    fixture.save("changes");

    assert_eq!(fixture.backup(&format!("restore restored --time={time}"))[0]["unknown_leases"], 0);
    fixture.restart_with_peer_url("restored", "http://127.0.0.1:1");
    assert_eq!([fixture.run("get k"), fixture.run("user list")], ["k\nbefore\n", "app\n"]);
    assert!(fixture.run(&format!("lease timetolive {lease:x}")).contains("TTL(100000s)"));
}

#[test]
fn a_time_before_the_first_backup_warns_of_later_users() {
    let fixture = BackupFixture::start();
    fixture.run("put k before");
    let time = crate::inspect::recorded_time(&fixture.ctl);
    harness::until("the second has ended", || crate::inspect::recorded_time(&fixture.ctl) > time);
    fixture.run("user add intruder:word");
    fixture.save("first");

    let restored = fixture.command(&format!("restore restored --time={time}")).output().unwrap();
    let stderr = String::from_utf8_lossy(&restored.stderr);
    assert!(restored.status.success() && stderr.contains("restored as in backup 1 of"), "{stderr}");
}

#[test]
fn a_key_missing_from_both_does_not_prove_that_a_cluster_continues_its_backup() {
    let mut fixture = BackupFixture::start();
    fixture.run("put good 1; put brief 1; del brief");
    fixture.save("first");
    fixture.lose_data();
    fixture.fill("bad", 10);
    fixture.run("compaction --physical 2");
    fixture.save("new_history");
}

#[test]
fn a_compaction_at_a_backups_revision_is_not_mistaken_for_a_new_history() {
    for fixture in [BackupFixture::start(), BackupFixture::with_etcd(Tools::installed().etcd_3_7())]
    {
        fixture.run("put a 1; put a 2; compaction --physical 3; del a");
        fixture.save("first");
        fixture.run("compaction --physical 4; put b 1");
        assert_eq!(fixture.backup("save --full --keep=1")[1]["deleted"], 1);

        fixture.run("put a 1; put a 2; compaction --physical 7; del a");
        fixture.save("compacted");
        fixture.run("compaction --physical 8; put c 1");
        assert_ne!(fixture.backup("save")[0]["kind"], "new_history");
        fixture.verify("");
    }
}

/// The archive has one full and two incremental backups of a member with authentication, written by
/// release 0.1.1 (commit 93cde8e).
#[test]
fn backups_of_an_earlier_release_are_restored_and_continued() {
    let mut fixture = BackupFixture::start();
    let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/blackbox/backup/93cde8e.tar.gz");
    succeed(Command::new("tar").args(["-xzf", archive, "-C", &fixture.path("")]));
    fixture.verify("--number=1");
    assert_eq!(fixture.backup("restore restored")[0]["unknown_leases"], 0);
    // The saved cluster had this peer URL. A single member does not connect to it.
    fixture.restart_with_peer_url("restored", "http://127.0.0.1:1");

    assert_eq!(fixture.run("get a --user=reader:word"), "a\n2\n");
    assert!(fixture.ctl.try_run(&["get", "c", "--user=reader:word"]).is_err());
    fixture.ctl.flags = vec!["--user=root:secret".into()];
    assert_eq!(fixture.run("get a z"), "a\n2\nc\n1\nleased\n1\n");
    assert_eq!(fixture.state(), [7, 5, 2_697_702_326_u32].map(Value::from));
    let lease = fixture.run("lease timetolive --keys 462ca2b14efcdf11");
    assert!(lease.contains("TTL(100000s)") && lease.contains("[leased]"), "{lease}");

    // The extra deletes advance the Raft index to that of the saved cluster.
    fixture.run(&format!("put d 1{}", "; del absent".repeat(32)));
    let saved = fixture.backup("save --full-every=1000000h").remove(0);
    assert_eq!((&saved["number"], &saved["kind"]), (&4.into(), &"due".into()));
    fixture.verify("");
    fixture.backup("prune --keep=1");
    assert_eq!((fixture.numbers(), fixture.file_names("backups").len()), (vec![4.into()], 4));
}

#[test]
fn verify_finds_the_server_under_its_name_in_the_image() {
    let mut fixture = BackupFixture::start();
    fixture.save("first");
    fs::create_dir(fixture.path("bin")).expect("created");
    for (binary, name) in [("etcdd", "etcd"), ("etcdutl", "etcdutl")] {
        let link = fixture.path(&format!("bin/{name}"));
        std::os::unix::fs::symlink(Server::under_test().sibling(binary), link).expect("linked");
    }
    // A binary that is started through a symlink would search the directory of the link's target,
    // so copy it. `cp` writes the copy, because a file that this process has open for writing
    // cannot be executed.
    succeed(Command::new("cp").arg(&fixture.ctl.path).arg(fixture.path("bin")));
    fixture.ctl.path = fixture.path("bin/etcdctl").into();
    fixture.verify("");
}
