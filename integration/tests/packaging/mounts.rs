//! Tests the systemd unit's check that the disk of the data directory is mounted.

use std::fs;
use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

const UNIT: &str = include_str!("../../../packaging/etcdd.service");

#[test]
fn the_unit_does_not_start_an_empty_member_on_a_bare_mount_point() {
    let directory = TempDir::new().expect("a temporary directory");
    let [disk, table] = ["disk", "fstab"].map(|name| directory.path().join(name));
    let rows = ["/", "/dev", &format!("{}/", disk.display())]
        .map(|point| format!("LABEL=data {point} ext4 nofail 0 0\n"));
    fs::create_dir(&disk).and_then(|()| fs::write(&table, rows.concat())).expect("it is writable");
    let mut checks = UNIT.lines().filter_map(|line| line.strip_prefix("ExecStartPre="));
    let check = checks.find(|line| line.contains("fstab")).expect("the unit reads /etc/fstab");
    let starts = |data_dir: &Path| {
        let mut shell = Command::new("sh");
        shell.args(["-c", &check.replace("$$", "$")]).env("LIBMOUNT_FSTAB", &table);
        shell.env("ETCD_DATA_DIR", data_dir).output().expect("sh runs").status.success()
    };

    assert!(!starts(&disk) && !starts(&disk.join("etcd")));
    let link = directory.path().join("link");
    std::os::unix::fs::symlink(disk.join("etcd"), &link).expect("it is writable");
    assert!(!starts(&link));
    assert!(starts(&directory.path().join("disk2")), "no entry of the table contains it");
    assert!(starts(Path::new("/dev/etcd")), "its file system is mounted");
    fs::create_dir_all(disk.join("etcd/member")).expect("it is writable");
    assert!(starts(&disk.join("etcd")), "the data is there, so the entry is stale");
}
