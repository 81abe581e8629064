//! `etcdd init` and `etcdd join`, tokens, and certificates.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::time::SystemTime;

use harness::{READY_LINE, own_host, until};
use integration::{Etcdctl, Machine, PATIENCE, Process, Server, Tools, eventually, succeed};
use tempfile::TempDir;

use super::{
    RECIPIENT, identity_files, is_stored, put_and_wait_for_backup, wait_for_line, wait_for_roles,
};
use crate::timelines::FENCED;

/// Issues a certificate. Returns etcd's own `etcdctl` with it, for the member on `at`.
fn issue(issuer: &Machine, user: &str, at: &Machine) -> Etcdctl {
    Etcdctl { path: Tools::installed().etcdctl("3.7"), ..issuer.issue(user, at) }
}

/// Requests a page of the peer port, with this file as the certificate and this protocol.
fn peer_page(
    machine: &Machine,
    path: &str,
    own: Option<&str>,
    protocol: &str,
) -> Result<u16, String> {
    let own = own.map(|it| tls::Pair { certificate: machine.file(it), key: machine.file(it) });
    let settings = tls::Settings { own, trusts_any_server: true, ..tls::Settings::default() };
    let connector = tls::Connector::new(&settings, &[protocol.as_bytes()]);
    let url = format!("https://{}:{}", own_host(), machine.port + 1);
    let page = tls::http1::get(connector, (&url, None), path, 1 << 20);
    let page = tokio::runtime::Runtime::new().expect("threads start").block_on(page);
    page.map(|page| page.status().as_u16()).map_err(|error| error.to_string())
}

#[test]
fn three_commands_give_a_cluster_that_outlives_its_first_machine_and_all_its_disks() {
    let ([mut a, mut b, mut c], backups) =
        (["a", "b", "c"].map(Machine::new), TempDir::new().unwrap());
    let target = &backups.path().display().to_string();
    let flags =
        ["--", "--backup-target", target, "--backup-interval=1s", "--backup-encrypt-to", RECIPIENT];
    let token = a.init(&flags);
    b.spawn(&["join", &token]);
    c.spawn(&["join", &token]);
    wait_for_roles(&a.etcdctl(), "a b c", "");
    let mut without_flags = Command::new(Server::under_test().beside("etcdctl"));
    let status = succeed(without_flags.env("ETCDD_DIR", c.file("")).args(["auth", "status"]));
    assert!(status.contains("Status: true"), "{status}");
    until("the keys", || [&b, &c].iter().all(|machine| machine.file("peer-ca.key").exists()));
    assert_eq!(b.file("ca.key").metadata().unwrap().permissions().mode() & 0o777, 0o600);
    for secret in [&token[..32], "PRIVATE KEY"] {
        assert!(!is_stored(&a.file("data"), secret) && !is_stored(target.as_ref(), secret));
        assert!(!b.process.as_ref().unwrap().lines().concat().contains(secret));
    }

    a.process = None;
    fs::remove_dir_all(a.file("")).unwrap();
    put_and_wait_for_backup(&b.etcdctl(), "app/first", target);
    let (kept, revoked) = (issue(&b, "kept", &c).patient(), issue(&b, "revoked", &c));
    kept.wait_for_refusal(&["put", "other", "1"], "permission denied");
    let watcher = revoked.spawn(&["watch", "--prefix", "app/", "--rev=1"]);
    watcher.wait_for_line("app/first", PATIENCE).unwrap();
    b.etcdctl().run(&["cert", "revoke", "revoked"]);
    c.etcdctl().run(&["put", "app/barrier", "1"]);
    let revision = put_and_wait_for_backup(&c.etcdctl(), "app/last", target);
    c.wait_for(" revoked");
    assert!(!watcher.lines().concat().contains("app/last"));
    drop(watcher);

    let [right, wrong] = identity_files(a.folder.path());
    a.check_refused(&["init", "--restore", target, "--identity-file", &right], "still works");
    (b.process, c.process) = (None, None);
    for machine in [&mut b, &mut c] {
        fs::remove_dir_all(machine.file("data")).unwrap();
        machine.spawn(&["join"]);
    }
    a.check_refused(&[&["init"], &flags[..]].concat(), "has backups");
    a.check_refused(&[&["init", "--restore=copy"], &flags[..]].concat(), "-- --backup-target=");
    a.check_refused(&["init", "--restore", target, "--identity-file", &wrong], "wrong key");
    a.init(&["--restore", target, "--identity-file", &right]);
    wait_for_roles(&a.etcdctl(), "a b c", "");
    assert!(kept.run(&["get", "app/last"]).contains("precious"));
    Etcdctl { path: a.etcdctl().path, ..revoked }.wait_for_refusal(&["get", "app/last"], "revoked");
    assert!(put_and_wait_for_backup(&a.etcdctl(), "after", target) > revision + 1_000_000_000);
}

#[test]
fn bad_tokens_servers_and_certificates_are_refused() {
    let [mut a, mut other, mut b] = ["a", "other", "b"].map(Machine::new);
    let (token, foreign, etcdctl) = (a.init(&[]), other.init(&[]), a.etcdctl());
    let create = |life| etcdctl.run(&["token", "create", "--life", life]).trim().to_owned();
    let (expired, revoked) = (create("1s"), create("1h"));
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
        b.check_refused(&["join", &token], reason);
    }
    assert!(!other.process.as_ref().unwrap().lines().concat().contains("refused a machine"));
    b.check_refused(&["join", &token, "--name=a"], "has the name");
    b.check_refused(&["join", &token, "--", "--no-such-flag"], "no-such-flag");
    b.check_refused(&["init", "--backup-target=here"], "follow `--`");
    let misled = format!("{}@{}:{}", &token[..at], own_host(), a.port);
    b.check_refused(&["join", &misled, "--timeout=0s"], "the port for peers");
    assert!(etcdctl.json(&["member", "list"])["members"][1].is_null());

    let missing = format!("--backup-target={}", b.file("missing").display());
    b.spawn(&["join", &token, "--start=false", "--", &missing]).wait_for("This machine joins");
    b.wait_for("--backup-target is unusable");
    let absent = &etcdctl.json(&["autopilot", "status"])["members"][1];
    etcdctl.run(&["member", "remove", absent["id"].as_str().unwrap()]);
    b.spawn(&["join", &token]).wait_for("its credential is revoked");

    assert_eq!(peer_page(&a, "/members", Some("peer.pem"), "http/1.1"), Ok(200));
    assert_eq!(peer_page(&a, "/members", None, "etcdd-join"), Ok(404));
    for own in [None, Some("root.pem"), Some("server.pem")] {
        assert!(peer_page(&a, "/members", own, "http/1.1").is_err(), "{own:?}");
    }
}

#[test]
fn machines_return_with_expired_certificates_until_they_are_removed() {
    let [mut a, mut b] = ["a", "b"].map(Machine::new);
    let token = a.init(&["--voters=1", "--", "--certificate-life=15s"]);
    b.spawn(&["join", &token]).wait_for("renewed this machine's certificates");
    assert!(!b.file("ca.key").exists());
    (a.process, b.process) = (None, None);
    let expiry = |it: &Machine| tls::Expiry::of_file(&it.file("peer.pem")).unwrap()[0].not_after;
    until("the expiry", || expiry(&a).max(expiry(&b)) < SystemTime::now());
    fs::remove_dir_all(b.file("data")).unwrap();
    b.spawn(&["join"]);
    a.spawn(&["init"]).wait_for("already set up");
    b.wait_for(READY_LINE);
    issue(&b, "user", &b).patient().run(&["put", "app/key", "1"]);

    b.process = None;
    let members = a.etcdctl().json(&["autopilot", "status"]);
    a.etcdctl().remove_member(members["members"][1]["id"].as_str().unwrap());
    let removed = a.etcdctl_with(b.file("root.pem"), b.file("root.pem"));
    until("the revocation", || {
        removed.attempt(&["get", "k"]).is_err_and(|it| it.contains("certificate"))
    });
    fs::remove_dir_all(b.file("data")).unwrap();
    b.spawn(&["join"]).wait_for("its credential is revoked");
    assert!(b.process.unwrap().wait(PATIENCE).unwrap().success());
}

#[test]
fn init_and_join_can_be_killed_at_each_file_and_use_an_existing_authority() {
    let [mut a, mut b] = ["a", "b"].map(Machine::new);
    let [certificate, key, token] =
        ["crt", "key", "token"].map(|it| a.folder.path().join(it).display().to_string());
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
            eventually(PATIENCE, file, || {
                machine.file(file).exists().then_some(()).ok_or_else(printed)
            });
        }
        machine.spawn(arguments).wait_for(READY_LINE);
    }
    wait_for_roles(&b.etcdctl(), "a b", "");
    let mut user = issue(&a, "user", &b).patient();
    user.flags[0] = format!("--cacert={certificate}");
    wait_for_line(&user, &["put", "app/key", "1"], &["OK"]);
}

#[test]
fn only_voters_keep_the_keys_of_the_authorities() {
    let [mut a, mut b, mut c] = ["a", "b", "c"].map(Machine::new);
    let token = a.init(&["--", "--strict-reconfig-check=false"]);
    b.spawn(&["join", &token]);
    c.spawn(&["join", &token]);
    let keys = |it: &Machine| ["ca.key", "peer-ca.key"].map(|name| it.file(name).exists());
    until("the keys", || keys(&b) == [true; 2] && keys(&c) == [true; 2]);
    wait_for_roles(&a.etcdctl(), "a b c", "");
    let members = a.etcdctl().json(&["autopilot", "status"]);
    a.etcdctl().remove_member(members["members"][2]["id"].as_str().unwrap());
    assert!(c.process.take().unwrap().wait(PATIENCE).unwrap().success());
    assert_eq!(keys(&c), [false; 2]);
    a.etcdctl().run(&["autopilot", "set", "--voters=1"]);
    until("a replica without keys", || keys(&b) == [false; 2]);
    assert_eq!(keys(&a), [true; 2]);
}

#[test]
fn one_machine_restores_and_the_former_cluster_does_not_start_beside_it() {
    let ([mut a, mut b], backups) = (["a", "b"].map(Machine::new), TempDir::new().unwrap());
    let (target, [key, _]) =
        (&backups.path().display().to_string(), identity_files(a.folder.path()));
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
    c.check_refused(&restore, "for a rehearsal");
    c.check_refused(&[&restore[..], &["--"], &flags].concat(), "only one machine may");

    b.spawn(&["init"]).wait_for(READY_LINE);
    a.wait_for(FENCED);
    let token = printed.split_whitespace().find(|it| it.contains('@')).unwrap().trim_matches('\'');
    for (arguments, reason) in [
        (&["join", token, "--start=false"][..], "this machine has data of cluster"),
        (&["init"], FENCED),
    ] {
        a.spawn(arguments).wait_for(reason);
        assert!(!a.process.take().unwrap().wait(PATIENCE).unwrap().success());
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
fn a_survivor_continues_by_one_command_and_emptied_machines_return() {
    let ([mut a, mut b], force) =
        (["a", "b"].map(Machine::new), ["join", "--", "--force-new-cluster"]);
    let token = a.init(&["--voters=2", "--", "--strict-reconfig-check=false"]);
    b.spawn(&["join", &token]);
    until("the keys", || b.file("peer-ca.key").exists());
    b.etcdctl().run(&["put", "key", "precious"]);
    Process::spawn(&mut b.command(&force), None).wait_for_line("still works", PATIENCE).unwrap();
    a.process = None;
    fs::remove_dir_all(a.file("data")).unwrap();
    a.spawn(&force).wait_for("needs this member's data");
    a.spawn(&["init", "--", "--log-level=debug"]).wait_for("--log-level is ignored");
    a.wait_for("use --force-new-cluster");
    Machine::new("c").check_refused(&["join", &token, "--timeout=0s"], "does not run yet");
    assert_eq!(peer_page(&a, "/autopilot", None, "etcdd-join"), Ok(409));
    b.spawn(&force);
    wait_for_roles(&b.etcdctl(), "a b", "");
    assert!(a.etcdctl().run(&["get", "key"]).contains("precious"));
}

#[test]
fn a_machine_follows_a_shorter_life_of_certificates_and_refuses_a_directory_of_etcd() {
    let mut a = Machine::new("a");
    succeed(&mut a.command(&["init", "--start=false"]));
    a.process =
        Some(Process::spawn(a.command(&["init"]).env("ETCD_CERTIFICATE_LIFE", "15s"), None));
    a.wait_for("renewed this machine's certificates");
    let (file, url) = (a.file("snapshot"), format!("https://{}:{}", own_host(), a.port + 1));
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
