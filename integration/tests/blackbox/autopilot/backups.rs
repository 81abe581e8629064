//! Tests scheduled backups, which the cluster saves to its `--backup-target`, and encrypted
//! backups.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::process::Command;

use integration::{Cluster, Machine, Server, free_address, succeed};
use tempfile::TempDir;

use super::{
    RECIPIENT, contains_on_disk, identity_files, prepare_with_autopilot, put_and_wait_for_backup,
    wait_for_line,
};
use crate::debug::metric;
use crate::disk_full::Disk;
use crate::migration::put;

#[test]
fn startup_removes_only_the_temporary_files_of_a_backup_even_without_a_quorum() {
    let spill = TempDir::new().expect("there is room");
    let flag = format!("--backup-spill-dir={}", spill.path().display());
    let mut cluster = Cluster::start_with(2, &[&flag]);
    let name = format!("etcdd-backup-{:x}", cluster.member_id(0));
    let member = &cluster.members[0];
    let directories = [member.data_dir.join("member/backup"), spill.path().join(name)];
    cluster.members.iter_mut().for_each(integration::Member::kill);
    let [temp_files, others] = ["etcdctl-backup-a1b2c3", "manual.db"]
        .map(|name| directories.each_ref().map(|directory| directory.join(name)));
    directories.iter().try_for_each(fs::create_dir).expect("there is room");
    temp_files
        .iter()
        .chain(&others)
        .try_for_each(|it| fs::write(it, "data"))
        .expect("there is room");
    cluster.members[0].spawn();
    harness::until("the drafts are gone", || !temp_files.iter().any(|it| it.exists()));
    assert!(others.iter().all(|it| it.exists()));
}

#[test]
fn an_encrypted_backup_spills_only_into_a_private_directory() {
    let disk = Disk::new();
    let [spill, target] = [(); 2].map(|()| TempDir::new().unwrap());
    let set_mode = |mode| fs::set_permissions(&spill, fs::Permissions::from_mode(mode)).unwrap();
    let mut cluster = Cluster::prepare(Server::under_test(), 1, &[]);
    let wal_dir = format!("--wal-dir={}", cluster.path().join("wal").display());
    cluster.members[0].data_dir = disk.path().join("data");
    cluster.members[0].add_flag(wal_dir);
    cluster.start_all();
    put(&cluster.members[0], "key");
    // This is less than the margin that a backup must leave.
    disk.fill_up_to(28 << 20);
    // The mode of an `emptyDir` volume.
    set_mode(0o777);
    let member = &mut cluster.members[0];
    member.add_flag(format!("--backup-spill-dir={}", spill.path().display()));
    member.add_flag(format!("--backup-target={}", target.path().display()));
    member.add_flag(format!("--backup-encrypt-to={RECIPIENT}"));
    member.add_flag("--backup-interval=1s".into());
    member.restart();
    member.wait_for_log(&["failed to save a backup", "may not go to the public directory"]);
    set_mode(0o700);
    member.wait_for_log(&["saved a backup"]);
}

#[test]
fn backups_continue_through_failures_and_no_empty_cluster_replaces_them() {
    let dir = TempDir::new().expect("there is room");
    let [target, away] = ["target", "away"].map(|it| dir.path().join(it).display().to_string());
    fs::create_dir(&target).expect("the folder is writable");
    let mut cluster =
        prepare_with_autopilot(3, &[&format!("--backup-target={target}"), "--backup-interval=1s"]);
    cluster.start_all();
    let etcdctl = cluster.own_etcdctl().with_long_timeout();
    put_and_wait_for_backup(&etcdctl, "first", &target);
    fs::rename(&target, &away).expect("the folder is writable");
    wait_for_line(&etcdctl, &["autopilot", "events"], &["failed to save a backup"]);
    put(&cluster.members[0], "unsaved");
    fs::rename(&away, &target).expect("the folder is writable");
    cluster.kill_leader();
    let before = put_and_wait_for_backup(&etcdctl, "second", &target);

    cluster.running().into_iter().for_each(|position| cluster.members[position].kill());
    for member in &mut cluster.members {
        member.wipe();
        member.spawn();
    }
    cluster.members[0].wait_for_log(&["not serving clients yet", "--backup-target has backups"]);
    cluster.members[0].add_flag("--autopilot-restore".into());
    cluster.members[0].restart();
    cluster.members[1..].iter_mut().for_each(|member| member.wait_until_ready());
    assert_eq!(etcdctl.run(&["get", "second"]).trim(), "second\nprecious");
    assert!(put_and_wait_for_backup(&etcdctl, "third", &target) > before + 1_000_000_000);
    assert!(etcdctl.run(&["backup", "list", &target]).contains("held, retired tip"));
}

#[test]
fn backup_commands_on_a_machine_use_the_target_and_the_key_of_its_cluster() {
    let mut machine = Machine::new("a");
    let targets = [(); 2].map(|()| TempDir::new().expect("there is room"));
    let [first, second] = targets.each_ref().map(|it| it.path().display().to_string());
    machine.init(&["--", "--backup-target", &first, "--backup-encrypt-to", RECIPIENT]);
    machine.wait_for("saved a backup");
    let directory = machine.file("");
    let etcdctl = |arguments: &[&str]| {
        let mut command = Command::new(Server::under_test().sibling("etcdctl"));
        let output = command.env("ETCDD_DIR", &directory).args(arguments).output().unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    let saved = etcdctl(&["backup", "save"]);
    assert!(saved.starts_with("Saved backup 2") && saved.contains("encrypted"), "{saved}");
    let elsewhere = etcdctl(&["backup", "save", &format!("--endpoints={}", free_address())]);
    assert!(elsewhere.contains("expects one argument"), "{elsewhere}");

    machine.etcdctl().run(&["config", "set", &format!("backup-target={second}")]);
    let lists_second = || etcdctl(&["backup", "list"]) == etcdctl(&["backup", "list", &second]);
    harness::until("the machine knows the new target", lists_second);
    machine.stop();
    assert!(lists_second());
    fs::write(machine.file("cluster.json"), "damage").unwrap();
    assert!(etcdctl(&["backup", "list"]).contains("is damaged; name the target"));
}

#[test]
fn a_confirmed_retention_shortens_only_that_of_scheduled_backups() {
    let mut machine = Machine::new("a");
    let backups = TempDir::new().expect("there is room");
    let target = &backups.path().display().to_string();
    machine.init(&["--", "--backup-target", target, "--backup-interval=1s"]);
    let etcdctl = machine.etcdctl();
    put_and_wait_for_backup(&etcdctl, "first", target);
    let saved = etcdctl.run(&["backup", "save", target, "--full", "--keep-for=90d"]);
    let manual: u64 = saved.split([' ', ':']).nth(2).unwrap().parse().unwrap();
    etcdctl.run(&["config", "set", "backup-keep-for=2s", "--yes"]);
    let exists = |number| crate::backup::manifest_path(target, number).is_some();
    harness::until("the first backup has expired", || !exists(1));
    harness::until("later chains exist", || exists(manual + 10));
    assert!(exists(manual));
}

#[test]
fn a_follower_saves_the_backups_if_the_leader_has_no_target() {
    let mut cluster = Cluster::prepare(Server::under_test(), 2, &[]);
    let target = cluster.path().display().to_string();
    cluster.members[1].add_flag(format!("--backup-target={target}"));
    cluster.members[1].add_flag("--backup-interval=1s".into());
    cluster.start_all();
    cluster.make_leader(0);
    put_and_wait_for_backup(&cluster.own_etcdctl().with_long_timeout(), "key", &target);
}

#[test]
fn scheduled_backups_do_not_count_toward_the_limits_of_root() {
    let dir = TempDir::new().expect("there is room");
    let target = &dir.path().display().to_string();
    let cluster = Cluster::start_with(1, &["--backup-target", target, "--backup-interval=1s"]);
    let mut etcdctl = cluster.own_etcdctl().with_long_timeout();
    wait_for_line(&etcdctl, &["upgrade", "status"], &["next: nothing"]);
    let setup = "user add root:p; user grant-role root root; user add b:p; user grant-role b root; \
                 limit set root --requests-per-second=1 --watchers=0; auth enable";
    setup.split("; ").for_each(|line| drop(etcdctl.run(&Vec::from_iter(line.split(' ')))));
    etcdctl.flags.push("--user=b:p".to_owned());
    for key in ["full", "incremental"] {
        put_and_wait_for_backup(&etcdctl, key, target);
    }
    let refusals = "etcdd_user_refusals_total";
    assert!(metric(&cluster, refusals) < 1.0);
}

#[test]
fn an_unmounted_mount_point_is_not_mistaken_for_an_empty_target() {
    let mut cluster =
        Cluster::prepare(Server::under_test(), 1, &["--autopilot", "--backup-interval=1s"]);
    let [target, away, table] =
        ["a disk", "away", "fstab"].map(|it| cluster.path().join(it).display().to_string());
    let row = format!("server:/backups\t{}/ nfs defaults 0 0\n", target.replace(' ', "\\040"));
    fs::create_dir(&target).and_then(|()| fs::write(&table, &row)).expect("it is writable");
    let etcdctl = cluster.own_etcdctl().with_long_timeout();
    let member = &mut cluster.members[0];
    member.add_flag(format!("--autopilot-founders={}", member.peer_url));
    member.add_flag(format!("--backup-target={target}"));
    member.set_launcher(&["env", &format!("LIBMOUNT_FSTAB={table}")]);
    member.spawn();
    member.wait_for_log(&["not serving clients yet", "is not mounted"]);
    fs::write(&table, format!("#{row}")).expect("it is writable");
    member.wait_until_ready();
    member.wait_for_log(&["saved a backup"]);
    put_and_wait_for_backup(&etcdctl, "first", &target);

    member.kill();
    fs::rename(&target, away).and_then(|()| fs::create_dir(&target)).expect("it is writable");
    member.start();
    put_and_wait_for_backup(&etcdctl, "second", &target);
}

#[test]
fn a_full_or_hung_target_blocks_neither_clients_nor_shutdown() {
    harness::require_root();
    let disk = Disk::of_size("8m");
    let target = &disk.path().display().to_string();
    let filler = disk.path().join("filler");
    fs::write(&filler, vec![1; 9 << 20]).expect_err("the disk is smaller");
    chown(target, Some(379), None).expect("root can do that");
    let mut cluster = Cluster::start_with(1, &["--backup-target", target, "--backup-interval=1s"]);
    let etcdctl = cluster.own_etcdctl().with_long_timeout();
    let member = &mut cluster.members[0];
    member.wait_for_log(&["failed to save a backup", "space left"]);
    etcdctl.run(&["put", "full", "1"]);
    fs::remove_file(filler).expect("the file exists");
    put_and_wait_for_backup(&etcdctl, "saved", target);
    let manifest = crate::backup::manifest_path(target, 1).unwrap();
    for path in [&manifest, manifest.parent().unwrap()] {
        assert_eq!(path.metadata().unwrap().uid(), 379);
    }

    // Opening a FIFO without a writer blocks, like opening a file on an unreachable file server.
    let name = format!("backup-0000099999-{:016x}-{:016x}-1.json", 1_u64 << 40, 0);
    succeed(Command::new("mkfifo").arg(manifest.with_file_name(name)));
    member.wait_for_log(&["still waiting for --backup-target"]);
    etcdctl.run(&["put", "hangs", "1"]);
    assert_eq!(etcdctl.json(&["get", "--prefix", ""])["count"], 3);
    assert!(member.terminate().success());
}

#[test]
fn encrypted_backups_expire_across_compactions_without_the_private_key() {
    let mut cluster = Cluster::start(1);
    let etcdctl = cluster.own_etcdctl().with_long_timeout();
    let dir = cluster.path().to_owned();
    let [target, file] = ["target", "file"].map(|it| dir.join(it).display().to_string());
    let save = ["backup", "save", &target, "--keep=1", "--encrypt-to", RECIPIENT];
    wait_for_line(&etcdctl, &["upgrade", "status"], &["next: nothing"]);
    let compact = |puts: usize| {
        let revisions = (0..puts).map(|_| etcdctl.json(&["put", "hidden-key", "hidden-value"]));
        let last = Vec::from_iter(revisions).pop().expect("there are puts");
        etcdctl.run(&["compaction", "--physical", &last["header"]["revision"].to_string()]);
    };
    for deleted in [0, 2, 2] {
        compact(2);
        assert!(etcdctl.run(&save).contains(&format!("Deleted backups: {deleted}")));
        etcdctl.run(&["put", "hidden-too", "hidden-value"]);
        assert!(etcdctl.run(&save).contains(" changes, encrypted"));
    }
    // A manifest would store a key as a list of byte values, so search for that form too.
    assert!(
        !contains_on_disk(target.as_ref(), "hidden")
            && !contains_on_disk(target.as_ref(), "104,105,100")
    );
    etcdctl.wait_for_rejection(&save[..3], "has encrypted backups");
    let [right, wrong] = identity_files(&dir);
    let restore = ["backup", "restore", &target, &file];
    etcdctl.wait_for_rejection(&restore, "no identity file");
    etcdctl.wait_for_rejection(&[&restore[..], &["--identity-file", &wrong]].concat(), "wrong key");
    etcdctl.run(&[&restore[..], &["--identity-file", &right]].concat());
    assert!(
        etcdctl.run(&["backup", "verify", &target, "--identity-file", &right]).contains("2 keys")
    );

    // Only the timeline (the ID of the cluster's history) reveals that this restore has happened.
    let member = &mut cluster.members[0];
    member.kill();
    member.wipe();
    let etcdutl = Server::under_test().sibling("etcdutl");
    succeed(&mut member.restore_command(&etcdutl, file.as_ref(), &member.initial_cluster_entry()));
    member.start();
    compact(20);
    assert!(etcdctl.run(&save).contains("Deleted backups: 0"));
}
