//! Tests that the files written by `etcdd init` in release 0.1.3 keep working. The fixture
//! `format-3-init` has throwaway keys, and these directories:
//!
//! - `machine`: the only voter, after `kill -9`. Its own certificates have expired.
//! - `backups`: its full and incremental backups, encrypted to [`super::RECIPIENT`].
//! - `users`: certificates of the users `kept` and `revoked`, which may access `app/`.

use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

use harness::READY_LINE;
use integration::{Etcdctl, Machine, Process, Server, WAIT_MAX, eventually};
use tempfile::TempDir;

use super::identities::TlsClient;
use super::{check_fails, identity_files, put_and_wait_for_backup, wait_for_line};
use crate::fixtures::{check_hash, unpack};

/// The directory and the client URL with which the fixture was recorded.
const DIRECTORY: &str = "/tmp/etcdd-fixture";
const CLIENT_URL: &str = "https://127.13.0.1:12379";

/// Concurrent test runs bind this port as a lock, because they all need the fixture's address.
const LOCK_ADDRESS: &str = "127.13.0.1:12378";

/// The checks are in one test, because a restore is rejected while the original member is running.
#[test]
fn an_init_directory_opens_and_its_encrypted_backup_is_restored() {
    let _lock = eventually(WAIT_MAX, "the address", || TcpListener::bind(LOCK_ADDRESS));
    for check in [restart, upgrade, restore] {
        let root = TempDir::new().expect("a temporary directory");
        unpack("format-3-init", root.path());
        check(root.path(), &root.path().join("backups").display().to_string());
    }
}

fn start_machine(root: &Path) -> Process {
    for file in ["backup-target", "etcdd.conf"].map(|name| root.join("machine").join(name)) {
        let text = fs::read_to_string(&file).expect("the fixture has it");
        fs::write(file, text.replace(DIRECTORY, &root.to_string_lossy())).expect("it is writable");
    }
    let mut init = Command::new(&Server::under_test().path);
    let member = Process::spawn(init.args(["init", "--dir"]).arg(root.join("machine")), None);
    member.wait_for_line(READY_LINE, WAIT_MAX).expect("the member starts");
    member
}

fn admin(root: &Path) -> Etcdctl {
    etcdctl(root, CLIENT_URL, "machine/root.pem", "machine/root.pem").with_long_timeout()
}

fn restart(root: &Path, backups: &str) {
    let _member = start_machine(root);
    check_users(root, CLIENT_URL);
    let admin = admin(root);
    check_hash(&admin, 5, 1_612_282_169);
    put_and_wait_for_backup(&admin, "later", backups);
    check_fails_before_upgrade_finish(root, &admin);
    admin.run(&["upgrade", "finish"]);
    wait_for_line(&admin, &["backup", "list", backups], &["the format has changed"]);
    put_and_wait_for_backup(&admin, "later", backups);
    let listed = admin.run(&["backup", "list", backups]);
    assert!(listed.ends_with("changes, encrypted\n"), "{listed}");
    let [identity, _] = identity_files(root);
    let verified = admin.run(&["backup", "verify", backups, "--identity-file", &identity]);
    assert!(verified.contains("3 keys"), "{verified}");
}

/// Checks the commands that need a higher command level than the fixture's.
fn check_fails_before_upgrade_finish(root: &Path, admin: &Etcdctl) {
    let own = TlsClient::from_pem(Some(root.join("machine/peer.pem"))).serial();
    for (line, reason) in [
        ("ca start --nothing-leaked", "upgrade finish"),
        ("config set tls-san=a.example", "upgrade finish"),
        ("cert revoke 4123456789abcdef", "until `etcdctl upgrade finish`"),
        (&format!("cert revoke {own}"), "cannot replace a revoked certificate"),
    ] {
        check_fails(admin, line, reason);
    }
}

/// Checks that the machine can use the features of later command levels.
fn upgrade(root: &Path, backups: &str) {
    let _member = start_machine(root);
    let admin = admin(root);
    put_and_wait_for_backup(&admin, "later", backups);
    check_fails(&admin, "user delete kept", "would inherit its certificates");
    let kept = TlsClient::from_pem(Some(root.join("users/client-kept.crt"))).serial();
    admin.run(&["upgrade", "finish"]);
    wait_for_line(&admin, &["cert", "list"], &[&kept, "revoked"]);
    admin.run(&["config", "set", "tls-san=a.example"]);
    admin.run(&["ca", "start", "--nothing-leaked"]);
}

fn restore(root: &Path, backups: &str) {
    let [identity, _] = identity_files(root);
    let mut machine = Machine::new("restored");
    let target = format!("--backup-target={backups}");
    machine.init(&["--restore", backups, "--identity-file", &identity, "--", &target]);
    check_users(root, &machine.etcdctl().endpoints[0]);
    assert_eq!(machine.etcdctl().json(&["get", "--prefix", ""])["count"], 2);
}

/// Checks the keys, and that the CA, the permissions and the revocation still apply.
fn check_users(root: &Path, url: &str) {
    let [kept, revoked] = ["users/client-kept", "users/client-revoked"]
        .map(|stem| etcdctl(root, url, &format!("{stem}.crt"), &format!("{stem}.key")));
    let keys = eventually(WAIT_MAX, "a read", || kept.try_run(&["get", "--prefix", "app/"]));
    assert_eq!(keys, "app/first\none\napp/last\ntwo\n");
    kept.wait_for_rejection(&["get", "other"], "permission denied");
    revoked.try_run(&["get", "app/first", "--command-timeout=2s"]).expect_err("it is revoked");
}

fn etcdctl(root: &Path, url: &str, certificate: &str, key: &str) -> Etcdctl {
    let files = [("cacert", "users/ca.crt"), ("cert", certificate), ("key", key)];
    Etcdctl {
        path: Server::under_test().sibling("etcdctl"),
        endpoints: vec![url.to_owned()],
        flags: files.map(|(flag, name)| format!("--{flag}={}", root.join(name).display())).into(),
    }
}
