//! Tests the files in the directory that `etcdd init` and `etcdd join` set up, and where the
//! commands read their configuration from.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use harness::{READY_LINE, until};
use integration::{Machine, Process, Server, WAIT_MAX, succeed};

use super::leaks::BackupKey;
use super::{RECIPIENT, append_setting};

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

/// Checks that a command exits with 1, and prints `reason`.
#[track_caller]
fn check_exits(command: &mut Command, reason: &str) {
    let output = harness::output(command, "", WAIT_MAX);
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(1) && error.contains(reason), "{reason}: {error}");
}

#[test]
fn a_line_that_the_member_would_not_get_stops_the_commands_and_the_member() {
    let a = Machine::new("a");
    succeed(&mut a.command(&["init", "--start=false"]));
    let path = a.file("etcdd.conf");
    let intact = fs::read_to_string(&path).unwrap();
    let number = intact.lines().count() + 1;
    // Like systemd, start the member with the variables of the valid lines.
    let mut member = Command::new("sh");
    member.args(["-ac", r#". "$1"; exec "$0""#]).args([&a.binary, &a.file("etcdd.conf.orig")]);
    for (line, reason) in [
        ("ETCDD_BACKUP_ENCRYPT_TO=", "ETCDD_BACKUP_ENCRYPT_TO has no effect; write ETCD_BACKUP"),
        ("etcd_log_level=warn", "etcd_log_level has no effect; write ETCD_LOG_LEVEL="),
        ("--max-txn-ops=1", "--max-txn-ops has no effect; write ETCD_MAX_TXN_OPS="),
        ("export ETCD_LOG_LEVEL=warn", "systemd skips this line"),
    ] {
        fs::write(&path, format!("{intact}{line}\r\n")).unwrap();
        let reason = format!("etcdd.conf:{number}: {reason}");
        check_exits(&mut a.command(&["init"]), &reason);
        check_exits(&mut member, &reason);
    }
    fs::write(&path, format!("{intact}NAME=prod\nETCD_QUOTA_BACKEND_BYTE=1\n")).unwrap();
    let mut verify = Command::new(&a.binary);
    verify.args(["verify", "--dir"]).arg(a.file(""));
    check_exits(&mut verify, "ETCD_QUOTA_BACKEND_BYTE in etcdd.conf sets no flag");
    let force_on = ["join", "--", "--force-new-cluster-on=a"];
    check_exits(&mut a.command(&force_on), "takes --force-new-cluster without");
    fs::write(&path, format!("{intact}ETCD_CONFIG_FILE=etcdd.yaml\n")).unwrap();
    check_exits(&mut a.command(&["join"]), "with ETCD_CONFIG_FILE");
}

#[test]
fn init_fails_rather_than_ignore_a_flag() {
    let a = Machine::new("a");
    let other = BackupKey::generate().recipient();
    let target = format!("--backup-target={}", a.dir.path().display());
    a.check_rejected(&["init", "--", &target, "--backup-encrypt-to="], "encrypt-to is empty");
    a.check_rejected(&["init", "--", "--backup-target", ""], "--backup-target is empty");
    a.check_rejected(&["init", "--token-file="], "--token-file is empty");
    let keys = ["--backup-encrypt-to", RECIPIENT, "--backup-encrypt-to", &other];
    let init = [&["init", "--start=false", "--", &target, "--max-txn-ops=200"][..], &keys].concat();
    succeed(&mut a.command(&init));
    let saved = fs::read_to_string(a.file("etcdd.conf")).unwrap();
    assert!(saved.contains(&format!("{RECIPIENT},{other}")), "{saved}");

    check_exits(&mut a.command(&["init", "--", "--max-txn-ops=300"]), "set ETCD_MAX_TXN_OPS in");
    check_exits(&mut a.command(&["init", "--data-dir=other"]), "--data-dir would have no effect");
    // After an edit, a container can run either its first command or an updated one.
    append_setting(&a, "ETCD_MAX_TXN_OPS=300");
    succeed(&mut a.command(&init));
    succeed(&mut a.command(&["init", "--start=false", "--", "--max-txn-ops=300"]));
}

/// The test runs in a mount namespace that has its own `/etc/etcdd`, and no systemd.
#[test]
fn each_command_reads_the_system_wide_config_file() {
    let script = r#"
        ip link set lo up && mkdir upper work
        mount -t overlay -o lowerdir=/etc,upperdir=upper,workdir=work none /etc
        mount -t tmpfs none /run && rm -rf /etc/etcdd && mkdir /etc/etcdd && : > /etc/passwd
        cp "$1" /etc/etcdd/etcdd.conf && echo "ETCD_WAL_DIR=$PWD/wal" >> /etc/etcdd/etcdd.conf
        cp /etc/etcdd/etcdd.conf intact && echo 'export ETCD_CORS=a' >> /etc/etcdd/etcdd.conf
        "$0" init --address 127.0.0.1 --data-dir data --start=false && exit 1
        cp intact /etc/etcdd/etcdd.conf
        echo ETCD_AUTO_COMPACTION_RETENTION=9h >> /etc/etcdd/etcdd.conf
        "$0" init --address 127.0.0.1 --data-dir data --start=false
        grep -q RETENTION=.9h /etc/etcdd/machine/etcdd.conf
        test -n "$(ls wal)"
        "$0" join --start=false -- --force-new-cluster --wal-dir other && exit 1
        "$0" join --start=false -- --force-new-cluster
        "$0" move --port 3379 --start=false
        exec "$0" join
    "#;
    let dir = tempfile::tempdir().unwrap();
    let mut shell = Command::new("unshare");
    shell.args(["--net", "--mount", "sh", "-ec", script]).arg(&Server::under_test().path);
    shell
        .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/../packaging/etcdd.conf"))
        .env_remove("ETCDD_DIR");
    let process = Process::spawn(shell.current_dir(&dir), None);
    for text in [
        "remove `export`",
        "--wal-dir would have no effect",
        "This member is the only voter",
        "changed the address",
    ] {
        process.wait_for_line(text, WAIT_MAX).unwrap();
    }
}
