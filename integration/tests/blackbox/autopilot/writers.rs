//! Tests conflicts between clusters that save to the same backup target, and the recovery commands
//! that the log and `etcdctl doctor` suggest. Each cluster's backups end in a *tip*, and no
//! cluster deletes those that another tip needs.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;

use integration::{Cluster, Etcdctl, Member, Server, WAIT_MAX, eventually, succeed};
use tempfile::TempDir;

use super::chains::roll_back_disk;
use super::{RECIPIENT, identity_files, put_and_wait_for_backup, wait_for_line};
use crate::backup::manifest_path;
use crate::debug::metric;
use crate::disk_full::Disk;
use crate::doctor::{Report, commands_in, run_in_shell};
use crate::stale_logs::copy;
use crate::timelines::{FORCE, force_new_cluster};

/// A backup directory whose name needs shell quoting, and whether its backups are encrypted.
struct BackupTarget {
    directory: TempDir,
    path: String,
    is_encrypted: bool,
}

impl BackupTarget {
    fn plain_and_encrypted() -> [Self; 2] {
        [false, true].map(|is_encrypted| {
            let directory = TempDir::new().expect("there is room");
            let path = directory.path().join("our backups").display().to_string();
            fs::create_dir(&path).expect("there is room");
            Self { directory, path, is_encrypted }
        })
    }

    fn prepare(&self, members: usize) -> Cluster {
        let mut flags = vec!["--backup-target", &self.path, "--backup-interval=1s"];
        flags.push("--backup-keep-for=2s");
        flags.extend(["--backup-encrypt-to", RECIPIENT].iter().filter(|_| self.is_encrypted));
        Cluster::prepare(Server::under_test(), members, &flags)
    }

    /// Starts a cluster, and waits for a backup that records the identity of its writer.
    fn start(&self, members: usize) -> (Cluster, Etcdctl) {
        let mut cluster = self.prepare(members);
        cluster.start_all();
        let etcdctl = cluster.own_etcdctl().with_long_timeout();
        wait_for_line(&etcdctl, &["upgrade", "status"], &["next: nothing"]);
        put_and_wait_for_backup(&etcdctl, "first", &self.path);
        (cluster, etcdctl)
    }

    /// Stops `original`, and starts a clone at other addresses. The clone writes a key, and saves a
    /// manual backup.
    fn save_from_clone(&self, original: &mut Cluster) -> Cluster {
        let mut clone = stop_and_clone(original);
        clone.start_all();
        let etcdctl = clone.own_etcdctl().with_long_timeout();
        etcdctl.run(&["put", "of-the-copy", ""]);
        etcdctl.run(&["backup", "save", &self.path]);
        clone
    }

    /// Returns the numbers of the backups whose `field` has this value in `backup list -wjson`.
    fn numbers_where(&self, etcdctl: &Etcdctl, field: &str, value: &serde_json::Value) -> Vec<u64> {
        // Retention can delete a manifest between the listing and the read.
        let list = ["backup", "list", &self.path, "-wjson"];
        let listed = eventually(WAIT_MAX, "the backups", || etcdctl.try_run(&list));
        let backups = listed.lines().map(|it| it.parse::<serde_json::Value>().expect("it is JSON"));
        backups
            .filter(|it| it[field] == *value)
            .map(|it| it["number"].as_u64().expect("a number"))
            .collect()
    }

    /// Returns the numbers of the live tips, or none if there is only one tip.
    fn live_tips(&self, etcdctl: &Etcdctl) -> Vec<u64> {
        self.numbers_where(etcdctl, "tip", &"live".into())
    }

    /// Returns the keys of each tip that a failed restore offers.
    fn keys_of_tips(&self, etcdctl: &Etcdctl) -> Vec<String> {
        let mut keys = eventually(WAIT_MAX, "the restore of each tip", || {
            let error = self.restore_keys(etcdctl, &[]).err().filter(|it| it.contains("tips"));
            let error = error.ok_or("there is one tip")?;
            let flags = error.split([' ', '`']).filter(|word| word.starts_with("--number="));
            flags.map(|flag| self.restore_keys(etcdctl, &[flag])).collect::<Result<Vec<_>, _>>()
        });
        keys.sort();
        keys
    }

    /// Restores the newest backup, or the one that `flags` selects. Returns its keys, separated by
    /// spaces.
    fn restore_keys(&self, etcdctl: &Etcdctl, flags: &[&str]) -> Result<String, String> {
        let [key, _] = identity_files(self.directory.path());
        let scratch = TempDir::new().expect("there is room");
        let file = scratch.path().join("db").display().to_string();
        let restore = ["backup", "restore", &self.path, &file, "--identity-file", &key];
        etcdctl.try_run(&[&restore, flags].concat())?;
        let get = ["get", "", "--prefix", "--keys-only", "--snapshot", &file];
        let keys = succeed(Command::new(&etcdctl.path).args(get));
        Ok(Vec::from_iter(keys.split_whitespace()).join(" "))
    }

    /// Follows the advice of `doctor` or of the log to retire the other tips, and then to release
    /// them.
    fn keep_only(&self, member: &mut Member, etcdctl: &Etcdctl, use_doctor: bool) {
        for (finding, verb, logged) in [
            ("backup-second-writer", "save", "has several tips"),
            ("backup-retention", "prune", "a retired tip"),
        ] {
            let report = Report::wait_for(etcdctl, &[], &[finding]);
            match use_doctor {
                true => drop(report.follow(finding, verb)),
                false => run_logged_command(member, etcdctl, logged),
            }
        }
    }

    /// Checks that `doctor` reports no backup problem, that old backups expire, and that the newest
    /// backup has exactly these keys.
    fn check_healthy(&self, etcdctl: &Etcdctl, keys: &str) {
        let findings = ["!backup-refused", "!backup-second-writer", "!backup-retention"];
        Report::wait_for(etcdctl, &["--backup", &self.path], &findings);
        let earlier = self.numbers_where(etcdctl, "held", &serde_json::Value::Null);
        let has_expired = || manifest_path(&self.path, earlier[0]).is_none();
        harness::until("the oldest backup has expired", has_expired);
        assert_eq!(eventually(WAIT_MAX, "a restore", || self.restore_keys(etcdctl, &[])), keys);
        let plain = self.numbers_where(etcdctl, "encryption", &serde_json::Value::Null);
        assert_eq!(plain.is_empty(), self.is_encrypted);
    }
}

/// Stops the only member of `original`, and copies its data to a cluster at other addresses, which
/// is not started yet.
pub(super) fn stop_and_clone(original: &mut Cluster) -> Cluster {
    original.members[0].terminate();
    let clone = Cluster::prepare(Server::under_test(), 1, &[]);
    copy(&original.members[0].data_dir, &clone.members[0].data_dir);
    clone
}

/// Runs the command that a member's log line suggests, as an operator on that machine would.
fn run_logged_command(member: &mut Member, etcdctl: &Etcdctl, text: &str) {
    let line = member.wait_for_log(&[text]);
    let command = commands_in(&line).next().expect("the line has a command");
    run_in_shell(&format!("ETCDCTL_ENDPOINTS={} {command}", etcdctl.endpoints.join(",")));
}

#[test]
fn a_cold_copy_and_the_returning_original_both_keep_their_backups() {
    for (target, use_doctor) in BackupTarget::plain_and_encrypted().iter().zip([true, false]) {
        let (mut original, etcdctl) = target.start(1);
        original.members[0].terminate();
        let mut clone = target.prepare(1);
        copy(&original.members[0].data_dir, &clone.members[0].data_dir);
        clone.start_all();
        put_and_wait_for_backup(
            &clone.own_etcdctl().with_long_timeout(),
            "of-the-copy",
            &target.path,
        );
        original.members[0].start();
        etcdctl.run(&["put", "of-the-original", ""]);

        let report = Report::wait_for(&etcdctl, &[], &["backup-second-writer"]);
        report.check_mentions("backup-second-writer", &clone.members[0].peer_url);
        assert!(metric(&original, r#"etcdd_backup_blocked{reason="second_writer"}"#) > 0.0);
        let expected = ["first of-the-copy", "first of-the-original"];
        let first = target.live_tips(&etcdctl).pop().unwrap();
        harness::until("both have pruned", || target.live_tips(&etcdctl)[0] > first + 8);
        assert_eq!(target.keys_of_tips(&etcdctl), expected);
        let listed = etcdctl.output(&["backup", "list", &target.path], "");
        assert!(String::from_utf8_lossy(&listed.stderr).contains("has several tips"));

        clone.members[0].kill();
        target.keep_only(&mut original.members[0], &etcdctl, use_doctor);
        target.check_healthy(&etcdctl, "first of-the-original");
    }
}

#[test]
fn the_manual_backup_of_a_copy_becomes_a_second_tip() {
    let [target, _] = BackupTarget::plain_and_encrypted();
    let (mut original, etcdctl) = target.start(1);
    let _clone = target.save_from_clone(&mut original);
    original.members[0].start();
    assert_eq!(target.keys_of_tips(&etcdctl), ["first", "first of-the-copy"]);
}

/// After the compaction, only the identity shows that the data does not continue the backup.
#[test]
fn a_rolled_back_disk_keeps_the_manual_backup_with_its_lost_writes() {
    let [target, _] = BackupTarget::plain_and_encrypted();
    let (mut cluster, etcdctl) = target.start(1);
    let member = &mut cluster.members[0];
    member.remove_flags("--backup-");
    member.remove_flags(&target.path);
    let save = || drop(etcdctl.run(&["backup", "save", &target.path]));
    roll_back_disk(member, &etcdctl, save);
    (0..5).for_each(|_| drop(etcdctl.run(&["put", "later", ""])));
    etcdctl.run(&["compact", "3"]);
    save();
    assert_eq!(target.keys_of_tips(&etcdctl), ["filler first", "first later"]);
}

#[test]
fn a_restore_does_not_silently_choose_the_manual_backup_of_an_old_copy() {
    for (has_moved, forced_starts) in [(true, 0), (false, 0), (false, 2)] {
        let [target, _] = BackupTarget::plain_and_encrypted();
        let mut original = Cluster::start(1);
        let old = original.path().join("old");
        let etcdctl = original.own_etcdctl().with_long_timeout();
        wait_for_line(&etcdctl, &["upgrade", "status"], &["next: nothing"]);
        etcdctl.run(&["put", "first", ""]);
        original.members[0].terminate();
        copy(&original.members[0].data_dir, &old);
        original.members[0].start();
        etcdctl.run(&["put", "second", ""]);
        etcdctl.run(&["backup", "save", &target.path]);
        original.members[0].terminate();

        let mut clone =
            if has_moved { Cluster::prepare(Server::under_test(), 1, &[]) } else { original };
        copy(&old, &clone.members[0].data_dir);
        clone.start_all();
        let etcdctl = clone.own_etcdctl().with_long_timeout();
        (0..3).for_each(|_| drop(etcdctl.run(&["put", "of-the-copy", ""])));
        for _ in 0..forced_starts {
            force_new_cluster(&mut clone.members[0]);
            clone.members[0].remove_flags(FORCE);
            clone.members[0].restart();
            etcdctl.run(&["backup", "save", &target.path]);
        }
        etcdctl.run(&["backup", "save", &target.path]);
        assert_eq!(target.keys_of_tips(&etcdctl), ["first of-the-copy", "first second"]);
        let get = ["get", "second", "--snapshot", &target.path];
        let read = Command::new(&etcdctl.path).args(get).output().unwrap();
        assert!(String::from_utf8_lossy(&read.stderr).contains("--number=1-"), "{read:?}");
    }
}

#[test]
fn a_forced_survivor_that_has_every_backup_continues_the_line() {
    let [target, _] = BackupTarget::plain_and_encrypted();
    let (mut cluster, etcdctl) = target.start(1);
    force_new_cluster(&mut cluster.members[0]);
    put_and_wait_for_backup(&etcdctl, "second", &target.path);
    target.check_healthy(&etcdctl, "first second");
}

#[test]
fn backups_expire_although_manual_ones_are_saved_in_each_interval() {
    let [target, _] = BackupTarget::plain_and_encrypted();
    let (_cluster, etcdctl) = target.start(1);
    harness::until("the first backup has expired", || {
        etcdctl.run(&["backup", "save", &target.path]);
        manifest_path(&target.path, 1).is_none()
    });
    target.check_healthy(&etcdctl, "first");
}

#[test]
fn a_forced_survivor_keeps_the_backups_with_the_writes_that_it_lacks() {
    for (target, use_doctor) in BackupTarget::plain_and_encrypted().iter().zip([false, true]) {
        let (mut cluster, _) = target.start(3);
        cluster.make_leader(0);
        let [first, last] = [0, 2]
            .map(|at| cluster.own_etcdctl().to(&cluster.endpoints()[at..=at]).with_long_timeout());
        last.run(&["get", "first"]);
        cluster.members[2].kill();
        (0..4).for_each(|_| drop(first.run(&["put", "lost", ""])));
        put_and_wait_for_backup(&first, "lost", &target.path);
        cluster.members.iter_mut().for_each(Member::kill);
        force_new_cluster(&mut cluster.members[2]);

        assert_eq!(target.keys_of_tips(&last), ["first", "first lost"]);
        target.keep_only(&mut cluster.members[2], &last, use_doctor);
        target.check_healthy(&last, "first");
    }
}

#[test]
fn a_wiped_cluster_gets_backups_and_deletes_none_of_the_earlier_ones() {
    let [target, _] = BackupTarget::plain_and_encrypted();
    let (mut cluster, etcdctl) = target.start(1);
    cluster.members[0].kill();
    cluster.members[0].wipe();
    cluster.members[0].start();
    etcdctl.run(&["put", "second", ""]);
    harness::until("both are saved", || target.keys_of_tips(&etcdctl) == ["first", "second"]);
    target.keep_only(&mut cluster.members[0], &etcdctl, true);
    target.check_healthy(&etcdctl, "second");
}

#[test]
fn doctor_reports_a_target_that_refuses_unencrypted_backups() {
    let [_, target] = BackupTarget::plain_and_encrypted();
    let (mut cluster, etcdctl) = target.start(1);
    cluster.members[0].remove_flags("--backup-encrypt-to");
    cluster.members[0].remove_flags(RECIPIENT);
    cluster.members[0].restart();
    let report = Report::wait_for(&etcdctl, &[], &["backup-refused"]);
    report.check_mentions("backup-refused", "has encrypted backups");
}

#[test]
fn a_disk_that_is_rolled_back_twice_prunes_only_its_own_backups() {
    let [target, _] = BackupTarget::plain_and_encrypted();
    let (mut cluster, etcdctl) = target.start(1);
    let member = &mut cluster.members[0];
    let old = member.data_dir.with_extension("old");
    member.kill();
    copy(&member.data_dir, &old);
    for (key, tips) in [("lost", 0), ("lost-again", 2)] {
        member.start();
        etcdctl.run(&["put", key, ""]);
        let has_key = || match tips {
            0 => target.restore_keys(&etcdctl, &[]).is_ok_and(|keys| keys.ends_with(key)),
            _ => target.keys_of_tips(&etcdctl).iter().any(|keys| keys.ends_with(key)),
        };
        harness::until("the key is saved", has_key);
        member.kill();
        copy(&old, &member.data_dir);
    }
    member.start();
    harness::until("it has made a third tip", || target.live_tips(&etcdctl).len() == 3);
    let [.., other, own] = target.live_tips(&etcdctl)[..] else { panic!("a tip is gone") };
    harness::until("its first backup has expired", || manifest_path(&target.path, own).is_none());
    assert_eq!(target.keys_of_tips(&etcdctl), ["first", "first lost", "first lost-again"]);

    // The damaged manifest of another tip blocks neither backups nor restores.
    fs::write(manifest_path(&target.path, other).unwrap(), "{").unwrap();
    etcdctl.run(&["backup", "save", &target.path, "--new-cluster"]);
    etcdctl.run(&["put", "last", ""]);
    let is_saved = || target.restore_keys(&etcdctl, &[]).is_ok_and(|keys| keys == "first last");
    harness::until("the key is saved", is_saved);
    let report = Report::wait_for(&etcdctl, &[], &["backup-retention"]);
    report.check_mentions("backup-retention", "not a valid manifest");
}

#[test]
fn doctor_reports_backups_that_cannot_be_deleted() {
    let [target, _] = BackupTarget::plain_and_encrypted();
    // This name counts as the data of an interrupted save, and even root cannot unlink a directory.
    let obstacle = Path::new(&target.path).join("backup-0000000001-00000000.snapshot");
    fs::create_dir(&obstacle).unwrap();
    let (_cluster, etcdctl) = target.start(1);
    let report = Report::wait_for(&etcdctl, &[], &["backup-retention"]);
    report.check_mentions("backup-retention", "could not remove");
    fs::remove_dir(&obstacle).unwrap();
    target.check_healthy(&etcdctl, "first");
}

#[test]
fn an_unmounted_target_needs_an_operator_but_a_replaced_disk_does_not() {
    harness::require_root();
    for mut target in BackupTarget::plain_and_encrypted() {
        let disk = Disk::of_size("8m");
        target.path = disk.path().display().to_string();
        let (mut cluster, etcdctl) = target.start(1);
        let run = |words: &str| {
            let mut words = words.split(' ');
            succeed(Command::new(words.next().unwrap()).args(words).arg(&target.path))
        };
        cluster.members[0].kill();
        run("umount");
        run("mount -t tmpfs tmpfs");
        cluster.members[0].start();
        put_and_wait_for_backup(&etcdctl, "second", &target.path);

        cluster.members[0].kill();
        run("umount");
        cluster.members[0].start();
        cluster.members[0].wait_for_log(&["is not mounted"]);
        assert_eq!(fs::read_dir(&target.path).unwrap().count(), 0);
        let mut manual_save = vec!["backup", "save", &target.path];
        manual_save.extend(["--encrypt-to", RECIPIENT].iter().filter(|_| target.is_encrypted));
        etcdctl.run(&manual_save);
        cluster.members[0].restart();
        run_logged_command(&mut cluster.members[0], &etcdctl, "is not mounted");
        target.check_healthy(&etcdctl, "first second");
        cluster.members[0].kill();
        run("mount -t tmpfs tmpfs");
    }
}

#[test]
fn a_follower_saves_while_the_leader_cannot_use_the_target() {
    for hangs in [false, true] {
        let mut cluster = Cluster::prepare(Server::under_test(), 2, &["--backup-interval=1s"]);
        let [broken, target] = ["broken", "target"].map(|it| cluster.path().join(it));
        fs::create_dir(&target).unwrap();
        if hangs {
            fs::create_dir(&broken).unwrap();
            succeed(Command::new("mkfifo").arg(broken.join("backup-0000000001.json")));
        }
        for (member, path) in cluster.members.iter_mut().zip([&broken, &target]) {
            member.add_flag(format!("--backup-target={}", path.display()));
        }
        cluster.start_all();
        cluster.make_leader(0);
        put_and_wait_for_backup(
            &cluster.own_etcdctl().with_long_timeout(),
            "key",
            target.to_str().unwrap(),
        );
    }
}

#[test]
fn a_lock_left_by_a_dead_machine_does_not_block_backups() {
    let [target, _] = BackupTarget::plain_and_encrypted();
    let unfinished = ["backup-next.part", "backup-0000000001.json.part"]
        .map(|name| Path::new(&target.path).join(name));
    let locks = unfinished.each_ref().map(|path| File::create(path).unwrap());
    locks.iter().for_each(|file| file.lock().unwrap());
    // A concurrent save has just created this file, and is about to lock it.
    let new = File::create(Path::new(&target.path).join("backup-0000000002.json.part")).unwrap();
    let (_cluster, _) = target.start(1);
    assert_eq!(new.metadata().unwrap().nlink(), 1);
    assert!(unfinished.iter().all(|path| path.exists()));
    locks[0].set_modified(std::time::UNIX_EPOCH).unwrap();
    locks[1].set_len(1).and_then(|()| locks[1].unlock()).unwrap();
    harness::until("they are removed", || !unfinished.iter().any(|path| path.exists()));
}

#[test]
fn a_repair_starts_a_new_chain_and_marks_the_members_backups_as_suspect() {
    let [target, _] = BackupTarget::plain_and_encrypted();
    let mut cluster = crate::repair::restore_from_snapshots([0, 1, 1], &[]);
    cluster.start_all();
    let etcdctl = cluster.own_etcdctl().to(&cluster.endpoints()[..1]).with_long_timeout();
    wait_for_line(&etcdctl, &["upgrade", "status"], &["next: nothing"]);
    let save = ["backup", "save", &target.path];
    etcdctl.run(&["put", "more", ""]);
    etcdctl.run(&save);
    etcdctl.run(&["compaction", "--physical", "2"]);
    let repair = ["member", "repair", &format!("{:x}", cluster.member_id(0))];
    eventually(WAIT_MAX, "the repair", || etcdctl.try_run(&repair));

    assert!(etcdctl.run(&save).contains("full (a member was corrupt"));
    assert!(etcdctl.run(&save).contains("changes"));
    assert_eq!(target.restore_keys(&etcdctl, &[]).unwrap(), "key more");
    assert_eq!(target.numbers_where(&etcdctl, "suspect", &true.into()), [1]);
    let verified = etcdctl.output(&["backup", "verify", &target.path, "--number=1"], "");
    assert!(String::from_utf8_lossy(&verified.stderr).contains("later found corrupt"));
    let error = target.restore_keys(&etcdctl, &["--rev=2"]).unwrap_err();
    assert!(error.contains("later found corrupt") && error.contains("--rev=2 "), "{error}");

    // The backup stays marked as suspect after another cluster has saved the newest backup.
    let other = Cluster::start(1);
    other.own_etcdctl().with_long_timeout().run(&[&save[..], &["--new-cluster"]].concat());
    assert_eq!(target.numbers_where(&etcdctl, "suspect", &true.into()), [1]);
    let verified = etcdctl.output(&["backup", "verify", &target.path, "--number=1"], "");
    assert!(String::from_utf8_lossy(&verified.stderr).contains("later found corrupt"));
}
