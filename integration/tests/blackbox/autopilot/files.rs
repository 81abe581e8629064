//! Tests the files in the directory that `etcdd init` and `etcdd join` set up, and where the
//! commands read their configuration from.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use harness::{READY_LINE, until};
use integration::{Machine, Process, Server, WAIT_MAX};

use super::append_setting;

#[test]
fn a_member_regenerates_the_files_that_it_derives() {
    let [mut a, mut b] = ["a", "b"].map(Machine::new);
    let token = a.init(&["--voters=1"]);
    b.spawn(&["join", &token]).wait_for(READY_LINE);
    for name in ["ca.crt", "peer-ca.crt", "ca.json", "etcdctl.env", "peers"] {
        let intact = fs::read(b.file(name)).unwrap();
        fs::remove_file(b.file(name)).unwrap();
        until(name, || fs::read(b.file(name)).is_ok_and(|it| it == intact));
    }
    // A directory from release 0.1.4 has no `ca.json`, so a voter must send the CA.
    for (machine, names) in [(&mut b, ["ca.crt", "ca.json"]), (&mut a, ["ca.crt", "peer-ca.crt"])] {
        machine.stop();
        names.iter().for_each(|name| fs::write(machine.file(name), "").unwrap());
        machine.spawn(&["join"]).wait_for(READY_LINE);
        machine.etcdctl().run(&["put", "key", "1"]);
    }
}

#[test]
fn a_member_names_each_file_that_it_cannot_read() {
    let mut a = Machine::new("a");
    a.init(&[]);
    a.stop();
    let names = ["ca.json", "ca.key", "peer-ca.key"];
    for name in names {
        fs::set_permissions(a.file(name), Permissions::from_mode(0o000)).unwrap();
    }
    for command in ["verify", "join"] {
        let mut unprivileged = Command::new("setpriv");
        unprivileged.args(["--bounding-set=-dac_override,-dac_read_search"]).arg(&a.binary);
        let process = Process::spawn(unprivileged.args([command, "--dir"]).arg(a.file("")), None);
        process
            .wait_for_line_with(&[&names[..], &["ermission denied"]].concat(), WAIT_MAX)
            .unwrap();
    }
}

#[test]
fn each_command_points_to_the_backup_copy_of_a_missing_config_file() {
    let mut a = Machine::new("a");
    a.init(&[]);
    fs::remove_file(a.stop().file("etcdd.conf")).unwrap();
    for command in ["init", "join", "move"] {
        a.spawn(&[command]).wait_for("etcdd.conf.orig");
    }
    fs::copy(a.file("etcdd.conf.orig"), a.file("etcdd.conf")).unwrap();
    a.spawn(&["join"]).wait_for(READY_LINE);
}

#[test]
fn move_accepts_unknown_environment_variables_that_a_member_ignores() {
    let mut a = Machine::new("a");
    a.init(&[]);
    append_setting(&a, "ETCD_UNSUPPORTED_ARCH=arm");
    let refused = a.change_address().command(&["move", "--start=false"]).output().unwrap();
    assert!(String::from_utf8_lossy(&refused.stderr).contains("still runs"), "{refused:?}");
    a.stop().spawn(&["move"]).wait_for(READY_LINE);
}

/// The test runs in a mount namespace that has its own `/etc/etcdd`, and no systemd.
#[test]
fn each_command_reads_the_system_wide_config_file() {
    let script = r#"
        ip link set lo up && mkdir upper work
        mount -t overlay -o lowerdir=/etc,upperdir=upper,workdir=work none /etc
        mount -t tmpfs none /run && rm -rf /etc/etcdd && mkdir /etc/etcdd && : > /etc/passwd
        cp "$1" /etc/etcdd/etcdd.conf && echo "ETCD_WAL_DIR=$PWD/wal" >> /etc/etcdd/etcdd.conf
        "$0" init --address 127.0.0.1 --data-dir data --start=false
        test -n "$(ls wal)"
        "$0" join --start=false -- --force-new-cluster --wal-dir other
        "$0" move --port 3379 --start=false
        exec "$0" join
    "#;
    let (dir, mut shell) = (tempfile::tempdir().unwrap(), Command::new("unshare"));
    shell.args(["--net", "--mount", "sh", "-ec", script]).arg(&Server::under_test().path);
    shell
        .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/../packaging/etcdd.conf"))
        .env_remove("ETCDD_DIR");
    let process = Process::spawn(shell.current_dir(&dir), None);
    for text in ["--wal-dir is ignored", "This member is the only voter", "changed the address"] {
        process.wait_for_line(text, WAIT_MAX).unwrap();
    }
}
