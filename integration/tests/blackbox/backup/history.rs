//! Whether a cluster continues its backups: after a loss of data, a compaction and an upgrade.

use super::*;

impl Site {
    /// Starts the only member again, with the same flags and an empty directory.
    fn lose_data(&mut self) {
        let member = &mut self.cluster.members[0];
        member.kill();
        member.wipe();
        member.start();
    }

    /// Puts this many keys, each in its own revision.
    fn fill(&self, prefix: &str, count: usize) {
        let mut client = Client::with_timeout(self.cluster.endpoints(), PATIENCE);
        for number in 0..count {
            client.put(&format!("{prefix}{number}"), "v").expect("the key is written");
        }
    }
}

#[test]
fn an_emptied_and_compacted_member_does_not_displace_its_backup() {
    let mut site = Site::start();
    site.fill("good", 10);
    site.backup("save --keep=1");
    site.lose_data();
    site.fill("bad", 30);
    site.compact();
    site.refuses("save --keep=1", "pass --new-cluster");
    assert_eq!(site.names("backups").len(), 2);
    assert_eq!(site.backup("save --keep=1 --new-cluster")[0]["kind"], "new_history");
    assert_eq!(site.numbers(), [2]);

    site.run("put bad0 changed; del bad1");
    site.compact();
    assert_eq!(site.backup("save --keep=1")[0]["kind"], "compacted");
    assert_eq!(site.numbers(), [3]);
}

#[test]
fn an_etcd_that_has_lost_data_does_not_displace_its_backups_after_a_compaction() {
    let mut site = Site::of_etcd(Tools::installed().etcd_3_7());
    site.run("put good 1; put good 2");
    site.save("first");
    site.lose_data();
    site.refuses("save --keep=1", "pass --new-cluster");
    site.fill("bad", 10);
    site.compact();
    let output = site.command("save --keep=1").output().expect("etcdctl runs");
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && said.contains("--new-cluster"), "{said}");
    assert_eq!(site.numbers(), [1, 2]);
    site.backup("save --full --keep=1");
    assert_eq!(site.numbers(), [1, 3]);
    site.backup("prune --keep=1 --new-cluster");
    assert_eq!((site.numbers(), site.names("backups").len()), (vec![3.into()], 2));
}

#[test]
fn encrypted_backups_of_etcd_are_pruned_across_compactions() {
    let site = Site::of_etcd(Tools::installed().etcd_3_7());
    for _ in 0..4 {
        site.run("put a 1; put a 2");
        site.compact();
        site.backup(&format!("save --keep=2 --encrypt-to={}", crate::autopilot::RECIPIENT));
    }
    assert_eq!((site.numbers(), site.names("backups").len()), (vec![3.into(), 4.into()], 4));
    site.backup(&format!("save --encrypt-to={}", crate::autopilot::RECIPIENT));
    assert_eq!(site.backup("list")[2]["kind"], "changes", "an idle member needs no full backup");
}

#[test]
fn a_time_restores_the_state_between_two_backups() {
    let site = Site::start();
    crate::inspect::recorded_time(&site.ctl);
    site.save("first");
    site.run("put k 1");
    let time = crate::inspect::recorded_time(&site.ctl);
    site.run("del k");
    site.save("changes");
    let get = |source: &str, flags: &[&str]| {
        succeed(
            site.program(site.ctl.path.clone())
                .env_remove("ETCDCTL_ENDPOINTS")
                .args(["get", "k", "--snapshot", source])
                .args(flags),
        )
    };
    site.backup(&format!("restore out --time={time}"));
    assert_eq!([get("out", &[]), get("backups", &["--time", &time])], ["k\n1\n"; 2]);
    site.refuses("restore other --time=10min", "has no backup from");
}

#[test]
fn a_time_restores_the_users_and_leases_from_before_an_incident() {
    let mut site = Site::start();
    let lease = site.ctl.json(&["lease", "grant", "100000"])["ID"].as_i64().expect("a number");
    site.run(&format!("user add app:word; put leased 1 --lease={lease:x}"));
    crate::inspect::recorded_time(&site.ctl);
    site.save("first");
    site.run("put k before");
    let time = crate::inspect::recorded_time(&site.ctl);
    harness::until("the second has ended", || crate::inspect::recorded_time(&site.ctl) > time);
    site.run(&format!("user delete app; user add intruder:word; lease revoke {lease:x}"));
    site.save("auth_changed");

    assert_eq!(site.backup(&format!("restore restored --time={time}"))[0]["unknown_leases"], 0);
    site.restart_as("restored", "http://127.0.0.1:1");
    assert_eq!([site.run("get k"), site.run("user list")], ["k\nbefore\n", "app\n"]);
    assert!(site.run(&format!("lease timetolive {lease:x}")).contains("TTL(100000s)"));
}

#[test]
fn a_time_before_the_first_backup_warns_of_later_users() {
    let site = Site::start();
    site.run("put k before");
    let time = crate::inspect::recorded_time(&site.ctl);
    harness::until("the second has ended", || crate::inspect::recorded_time(&site.ctl) > time);
    site.run("user add intruder:word");
    site.save("first");

    let restored = site.command(&format!("restore restored --time={time}")).output().unwrap();
    let said = String::from_utf8_lossy(&restored.stderr);
    assert!(restored.status.success() && said.contains("restored as in backup 1 of"), "{said}");
}

#[test]
fn a_deleted_key_does_not_prove_a_history() {
    let mut site = Site::start();
    site.run("put good 1; put brief 1; del brief");
    site.save("first");
    site.lose_data();
    site.fill("bad", 10);
    site.run("compaction --physical 2");
    site.refuses("save", "pass --new-cluster");
}

#[test]
fn a_compaction_at_the_revision_of_a_backup_is_no_new_history() {
    for site in [Site::start(), Site::of_etcd(Tools::installed().etcd_3_7())] {
        site.run("put a 1; put a 2; compaction --physical 3; del a");
        site.save("first");
        site.run("compaction --physical 4; put b 1");
        assert_eq!(site.backup("save --full --keep=1")[1]["deleted"], 1);

        site.run("put a 1; put a 2; compaction --physical 7; del a");
        site.save("compacted");
        site.run("compaction --physical 8; put c 1");
        assert_ne!(site.backup("save")[0]["kind"], "new_history");
        site.verify("");
    }
}

/// The archive has a full and two incremental backups of a member with authentication. Release
/// 93cde8e has written them.
#[test]
fn backups_of_an_earlier_release_are_restored_and_continued() {
    let mut site = Site::start();
    let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/blackbox/backup/93cde8e.tar.gz");
    succeed(Command::new("tar").args(["-xzf", archive, "-C", &site.path("")]));
    site.verify("--number=1");
    assert_eq!(site.backup("restore restored")[0]["unknown_leases"], 0);
    // The saved cluster had this peer URL. A single member does not connect to it.
    site.restart_as("restored", "http://127.0.0.1:1");

    assert_eq!(site.run("get a --user=reader:word"), "a\n2\n");
    assert!(site.ctl.attempt(&["get", "c", "--user=reader:word"]).is_err());
    site.ctl.flags = vec!["--user=root:secret".into()];
    assert_eq!(site.run("get a z"), "a\n2\nc\n1\nleased\n1\n");
    assert_eq!(site.state(), [7, 5, 2_697_702_326_u32].map(Value::from));
    let lease = site.run("lease timetolive --keys 462ca2b14efcdf11");
    assert!(lease.contains("TTL(100000s)") && lease.contains("[leased]"), "{lease}");

    // These requests advance the raft index to that of the saved cluster.
    site.run(&format!("put d 1{}", "; del absent".repeat(32)));
    let saved = site.backup("save --full-every=1000000h").remove(0);
    assert_eq!((&saved["number"], &saved["kind"]), (&4.into(), &"changes".into()));
    site.verify("");
}

#[test]
fn verify_finds_the_server_under_its_name_in_the_image() {
    let mut site = Site::start();
    site.save("first");
    fs::create_dir(site.path("bin")).expect("created");
    for (program, name) in [("etcdd", "etcd"), ("etcdutl", "etcdutl")] {
        let link = site.path(&format!("bin/{name}"));
        std::os::unix::fs::symlink(Server::under_test().beside(program), link).expect("linked");
    }
    // A program that is started through a link would search beside the link's target. `cp` writes
    // the copy, because a file that this process has open for writing cannot be executed.
    succeed(Command::new("cp").arg(&site.ctl.path).arg(site.path("bin")));
    site.ctl.path = site.path("bin/etcdctl").into();
    site.verify("");
}
