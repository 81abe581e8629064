//! Tests `etcdd init` and `etcdd join`, with their join tokens and machine certificates.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::time::SystemTime;

use harness::{READY_LINE, loopback_ip, until};
use integration::{Etcdctl, Machine, Process, Server, Tools, WAIT_MAX, eventually, succeed};
use tempfile::TempDir;

use super::{
    RECIPIENT, contains_on_disk, identity_files, put_and_wait_for_backup, wait_for_line,
    wait_for_roles,
};
use crate::timelines::FENCED;

/// Issues a client certificate. Returns an upstream `etcdctl` that uses it and connects to the
/// member on `at`.
fn issue(issuer: &Machine, user: &str, at: &Machine) -> Etcdctl {
    Etcdctl { path: Tools::installed().etcdctl("3.7"), ..issuer.issue(user, at) }
}

/// Sends a GET request to the peer port, and returns the HTTP status. `own` names the file with the
/// client certificate, and `protocol` is the ALPN protocol.
fn peer_http_status(
    machine: &Machine,
    path: &str,
    own: Option<&str>,
    protocol: &str,
) -> Result<u16, String> {
    let own = own.map(|it| tls::Pair { certificate: machine.file(it), key: machine.file(it) });
    let settings = tls::Settings { own, trusts_any_server: true, ..tls::Settings::default() };
    let connector = tls::Connector::new(&settings, &[protocol.as_bytes()]);
    let url = format!("https://{}:{}", loopback_ip(), machine.port + 1);
    let response = tls::http1::get(connector, (&url, None), path, 1 << 20);
    let response = tokio::runtime::Runtime::new().expect("threads start").block_on(response);
    response.map(|response| response.status().as_u16()).map_err(|error| error.to_string())
}

#[test]
fn a_cluster_from_init_and_join_survives_losing_its_first_machine_and_all_disks() {
    let [mut a, mut b, mut c] = ["a", "b", "c"].map(Machine::new);
    let backups = TempDir::new().unwrap();
    let target = &backups.path().display().to_string();
    let flags =
        ["--", "--backup-target", target, "--backup-interval=1s", "--backup-encrypt-to", RECIPIENT];
    let token = a.init(&flags);
    b.spawn(&["join", &token]);
    c.spawn(&["join", &token]);
    wait_for_roles(&a.etcdctl(), "a b c", "");
    let mut without_flags = Command::new(Server::under_test().sibling("etcdctl"));
    let status = succeed(without_flags.env("ETCDD_DIR", c.file("")).args(["auth", "status"]));
    assert!(status.contains("Status: true"), "{status}");
    until("the keys", || [&b, &c].iter().all(|machine| machine.file("peer-ca.key").exists()));
    assert_eq!(b.file("ca.key").metadata().unwrap().permissions().mode() & 0o777, 0o600);
    for secret in [&token[..32], "PRIVATE KEY"] {
        assert!(
            !contains_on_disk(&a.file("data"), secret)
                && !contains_on_disk(target.as_ref(), secret)
        );
        assert!(!b.process.as_ref().unwrap().lines().concat().contains(secret));
    }

    a.process = None;
    fs::remove_dir_all(a.file("")).unwrap();
    put_and_wait_for_backup(&b.etcdctl(), "app/first", target);
    let kept = issue(&b, "kept", &c).with_long_timeout();
    let revoked = issue(&b, "revoked", &c);
    kept.wait_for_rejection(&["put", "other", "1"], "permission denied");
    let watcher = revoked.spawn(&["watch", "--prefix", "app/", "--rev=1"]);
    watcher.wait_for_line("app/first", WAIT_MAX).unwrap();
    b.etcdctl().run(&["cert", "revoke", "revoked"]);
    c.etcdctl().run(&["put", "app/barrier", "1"]);
    let revision = put_and_wait_for_backup(&c.etcdctl(), "app/last", target);
    c.wait_for(" revoked");
    assert!(!watcher.lines().concat().contains("app/last"));
    drop(watcher);

    let [right, wrong] = identity_files(a.dir.path());
    a.check_rejected(&["init", "--restore", target, "--identity-file", &right], "still works");
    b.process = None;
    c.process = None;
    for machine in [&mut b, &mut c] {
        fs::remove_dir_all(machine.file("data")).unwrap();
        machine.spawn(&["join"]);
    }
    a.check_rejected(&[&["init"], &flags[..]].concat(), "has backups");
    a.check_rejected(&[&["init", "--restore=copy"], &flags[..]].concat(), "-- --backup-target=");
    a.check_rejected(&["init", "--restore", target, "--identity-file", &wrong], "wrong key");
    a.init(&["--restore", target, "--identity-file", &right]);
    wait_for_roles(&a.etcdctl(), "a b c", "");
    assert!(kept.run(&["get", "app/last"]).contains("precious"));
    Etcdctl { path: a.etcdctl().path, ..revoked }
        .wait_for_rejection(&["get", "app/last"], "revoked");
    assert!(put_and_wait_for_backup(&a.etcdctl(), "after", target) > revision + 1_000_000_000);
}

#[test]
fn bad_tokens_servers_and_certificates_are_refused() {
    let [mut a, mut other, mut b] = ["a", "other", "b"].map(Machine::new);
    let token = a.init(&[]);
    let foreign = other.init(&[]);
    let etcdctl = a.etcdctl();
    let create = |life| etcdctl.run(&["token", "create", "--life", life]).trim().to_owned();
    let expired = create("1s");
    let revoked = create("1h");
    etcdctl.run(&["token", "revoke", &revoked]);
    until("the expiry", || etcdctl.json(&["token", "list"])[1].is_null());
    let at = token.find('@').unwrap();
    for (token, reason) in [
        (expired, "has expired"),
        (revoked, "was revoked"),
        (token[..50].to_owned(), "cut off"),
        (format!("{}{}", &foreign[..32], &token[32..]), "is wrong"),
        (format!("{}{}", &token[..at], &foreign[at..]), "does not have the authority"),
    ] {
        b.check_rejected(&["join", &token], reason);
    }
    assert!(!other.process.as_ref().unwrap().lines().concat().contains("refused a machine"));
    b.check_rejected(&["join", &token, "--name=a"], "has the name");
    b.check_rejected(&["join", &token, "--", "--no-such-flag"], "no-such-flag");
    b.check_rejected(&["init", "--backup-target=here"], "follow `--`");
    let wrong_port_token = format!("{}@{}:{}", &token[..at], loopback_ip(), a.port);
    b.check_rejected(&["join", &wrong_port_token, "--timeout=0s"], "the port for peers");
    assert!(etcdctl.json(&["member", "list"])["members"][1].is_null());

    let missing = format!("--backup-target={}", b.file("missing").display());
    b.spawn(&["join", &token, "--start=false", "--", &missing]).wait_for("This machine joins");
    b.wait_for("--backup-target is unusable");
    let absent = &etcdctl.json(&["autopilot", "status"])["members"][1];
    etcdctl.run(&["member", "remove", absent["id"].as_str().unwrap()]);
    b.spawn(&["join", &token]).wait_for("its credential is revoked");

    assert_eq!(peer_http_status(&a, "/members", Some("peer.pem"), "http/1.1"), Ok(200));
    assert_eq!(peer_http_status(&a, "/members", None, "etcdd-join"), Ok(404));
    for own in [None, Some("root.pem"), Some("server.pem")] {
        assert!(peer_http_status(&a, "/members", own, "http/1.1").is_err(), "{own:?}");
    }
}

#[test]
fn machines_with_expired_certificates_can_rejoin_unless_they_were_removed() {
    let [mut a, mut b] = ["a", "b"].map(Machine::new);
    let token = a.init(&["--voters=1", "--", "--certificate-life=15s"]);
    b.spawn(&["join", &token]).wait_for("renewed this machine's certificates");
    assert!(!b.file("ca.key").exists());
    a.process = None;
    b.process = None;
    let expiry = |it: &Machine| tls::Expiry::of_file(&it.file("peer.pem")).unwrap()[0].not_after;
    until("the expiry", || expiry(&a).max(expiry(&b)) < SystemTime::now());
    fs::remove_dir_all(b.file("data")).unwrap();
    b.spawn(&["join"]);
    a.spawn(&["init"]).wait_for("already set up");
    b.wait_for(READY_LINE);
    issue(&b, "user", &b).with_long_timeout().run(&["put", "app/key", "1"]);

    b.process = None;
    let members = a.etcdctl().json(&["autopilot", "status"]);
    a.etcdctl().remove_member(members["members"][1]["id"].as_str().unwrap());
    let removed = a.etcdctl_with(b.file("root.pem"), b.file("root.pem"));
    until("the revocation", || {
        removed.try_run(&["get", "k"]).is_err_and(|it| it.contains("certificate"))
    });
    fs::remove_dir_all(b.file("data")).unwrap();
    b.spawn(&["join"]).wait_for("its credential is revoked");
    assert!(b.process.unwrap().wait(WAIT_MAX).unwrap().success());
}

#[test]
fn init_and_join_resume_after_a_kill_at_each_file_and_use_an_existing_ca() {
    let [mut a, mut b] = ["a", "b"].map(Machine::new);
    let [certificate, key, token] =
        ["crt", "key", "token"].map(|it| a.dir.path().join(it).display().to_string());
    let request = "req -x509 -newkey rsa:2048 -nodes -subj /C=DE/O=Example/CN=Root".split(' ');
    succeed(Command::new(harness::installed("bin/openssl")).args(request).args([
        "-out",
        &certificate,
        "-keyout",
        &key,
    ]));
    let init = [
        "init",
        "--voters=2",
        "--token-file",
        &token,
        "--authority-cert",
        &certificate,
        "--authority-key",
        &key,
    ];
    for (machine, arguments) in [(&mut a, &init[..]), (&mut b, &["join", "--token-file", &token])] {
        for file in
            ["", "credential.json", "root.pem", "data/member", "data/member/wal", "etcdd.conf"]
        {
            machine.spawn(arguments);
            let printed = || machine.process.as_ref().expect("it was started").tail(20);
            eventually(WAIT_MAX, file, || {
                machine.file(file).exists().then_some(()).ok_or_else(printed)
            });
        }
        machine.spawn(arguments).wait_for(READY_LINE);
    }
    wait_for_roles(&b.etcdctl(), "a b", "");
    let mut user = issue(&a, "user", &b).with_long_timeout();
    user.flags[0] = format!("--cacert={certificate}");
    wait_for_line(&user, &["put", "app/key", "1"], &["OK"]);
}

#[test]
fn only_voters_keep_the_ca_keys() {
    let [mut a, mut b, mut c] = ["a", "b", "c"].map(Machine::new);
    let token = a.init(&["--", "--strict-reconfig-check=false"]);
    b.spawn(&["join", &token]);
    c.spawn(&["join", &token]);
    let keys = |it: &Machine| ["ca.key", "peer-ca.key"].map(|name| it.file(name).exists());
    until("the keys", || keys(&b) == [true; 2] && keys(&c) == [true; 2]);
    wait_for_roles(&a.etcdctl(), "a b c", "");
    let members = a.etcdctl().json(&["autopilot", "status"]);
    a.etcdctl().remove_member(members["members"][2]["id"].as_str().unwrap());
    assert!(c.process.take().unwrap().wait(WAIT_MAX).unwrap().success());
    assert_eq!(keys(&c), [false; 2]);
    a.etcdctl().run(&["autopilot", "set", "--voters=1"]);
    until("a replica without keys", || keys(&b) == [false; 2]);
    assert_eq!(keys(&a), [true; 2]);
}

#[test]
fn only_one_machine_restores_and_the_old_cluster_is_fenced() {
    let [mut a, mut b] = ["a", "b"].map(Machine::new);
    let backups = TempDir::new().unwrap();
    let target = &backups.path().display().to_string();
    let [key, _] = identity_files(a.dir.path());
    let flags =
        ["--backup-target", target, "--backup-interval=1s", "--backup-encrypt-to", RECIPIENT];
    let token =
        a.init(&[&["--voters=2", "--", "--strict-reconfig-check=false"], &flags[..]].concat());
    b.spawn(&["join", &token]).wait_for(READY_LINE);
    until("the keys", || b.file("peer-ca.key").exists());
    put_and_wait_for_backup(&a.etcdctl(), "key", target);
    b.process = None;
    fs::remove_dir_all(b.file("data")).unwrap();
    let restore =
        ["init", "--restore", target, "--identity-file", &key, "--voters=1", "--start=false"];
    let printed = succeed(&mut b.command(&restore));
    let c = Machine::new("c");
    c.check_rejected(&restore, "for a rehearsal");
    c.check_rejected(&[&restore[..], &["--"], &flags].concat(), "only one machine may");

    b.spawn(&["init"]).wait_for(READY_LINE);
    a.wait_for(FENCED);
    let token = printed.split_whitespace().find(|it| it.contains('@')).unwrap().trim_matches('\'');
    for (arguments, reason) in [
        (&["join", token, "--start=false"][..], "this machine has data of cluster"),
        (&["init"], FENCED),
    ] {
        a.spawn(arguments).wait_for(reason);
        assert!(!a.process.take().unwrap().wait(WAIT_MAX).unwrap().success());
    }
    assert!(a.file("ca.key").exists());
    fs::remove_dir_all(a.file("data")).unwrap();
    a.spawn(&["init"]);
    wait_for_roles(&b.etcdctl(), "b", "a");

    a.process = None;
    fs::remove_file(b.file("ca.key")).unwrap();
    b.wait_for("without the authorities");
    b.wait_for("copy ca.key");
    put_and_wait_for_backup(&b.etcdctl(), "later", target);
}

#[test]
fn a_survivor_is_forced_with_one_command_and_wiped_machines_rejoin() {
    let [mut a, mut b] = ["a", "b"].map(Machine::new);
    let force = ["join", "--", "--force-new-cluster"];
    let token = a.init(&["--voters=2", "--", "--strict-reconfig-check=false"]);
    b.spawn(&["join", &token]);
    until("the keys", || b.file("peer-ca.key").exists());
    b.etcdctl().run(&["put", "key", "precious"]);
    Process::spawn(&mut b.command(&force), None).wait_for_line("still works", WAIT_MAX).unwrap();
    a.process = None;
    fs::remove_dir_all(a.file("data")).unwrap();
    a.spawn(&force).wait_for("needs this member's data");
    a.spawn(&["init"]).wait_for("use --force-new-cluster");
    Machine::new("c").check_rejected(&["join", &token, "--timeout=0s"], "does not run yet");
    assert_eq!(peer_http_status(&a, "/autopilot", None, "etcdd-join"), Ok(409));
    b.spawn(&force);
    wait_for_roles(&b.etcdctl(), "a b", "");
    assert!(a.etcdctl().run(&["get", "key"]).contains("precious"));
}

#[test]
fn a_machine_adopts_a_shorter_certificate_lifetime_and_rejects_an_etcd_data_dir() {
    let mut a = Machine::new("a");
    succeed(&mut a.command(&["init", "--start=false"]));
    a.process =
        Some(Process::spawn(a.command(&["init"]).env("ETCD_CERTIFICATE_LIFE", "15s"), None));
    a.wait_for("renewed this machine's certificates");
    let file = a.file("snapshot");
    let url = format!("https://{}:{}", loopback_ip(), a.port + 1);
    a.etcdctl().run(&["snapshot", "save", file.to_str().unwrap()]);
    a.process = None;
    fs::remove_dir_all(a.file("data")).unwrap();
    let mut restore = Command::new(Tools::installed().etcdctl("3.6").with_file_name("etcdutl"));
    restore.args(["snapshot", "restore", "--name=a", "--initial-advertise-peer-urls", &url]);
    restore
        .arg(format!("--initial-cluster=a={url}"))
        .arg("--data-dir")
        .args([a.file("data"), file]);
    succeed(&mut restore);
    a.spawn(&["init"]).wait_for("revoked certificates would be valid");
}
