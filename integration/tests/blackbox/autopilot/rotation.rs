//! Tests CA rotation, which has three steps: `ca start` makes members trust new CAs, `ca reissue`
//! moves their certificates to those CAs, and `ca finish` removes the old CAs.

use std::fs;
use std::io::Write;
use std::process::Command;

use harness::{READY_LINE, until};
use integration::{Machine, Server, WAIT_MAX, eventually, succeed};
use proto::etcdserverpb::PutRequest;
use proto::etcdserverpb::kv_client::KvClient;
use tempfile::TempDir;
use tokio::runtime::Runtime;
use tokio::sync::watch;

use super::identities::{TlsClient, cert_issue, http_exchange, make_certificate};
use super::leaks::StolenDisk;
use super::{
    RECIPIENT, check_fails, identity_files, new_token, put_and_wait_for_backup, rotate,
    run_for_stderr, run_interactive, three_machines, wait_for_roles,
};

/// Signs a certificate for the root user, as an attacker with the machine's current CA key could.
fn forge_root_certificate(machine: &Machine, ca: &str) -> TlsClient {
    let [certificate, key] = ["crt", "key"].map(|it| machine.file(&format!("{ca}.{it}")));
    let file = machine.dir.path().join(format!("forged-{ca}"));
    TlsClient::from_pem(Some(make_certificate(file, "root", Some([&certificate, &key]), &[])))
}

/// Writes through each member while `steps` runs, on both a persistent connection and new ones.
/// Panics if a write fails.
fn check_writes_succeed_during(machines: &[&Machine], user: &TlsClient, steps: impl FnOnce()) {
    let runtime = Runtime::new().expect("threads start");
    let (stop, stopped) = watch::channel(false);
    let write = |machine: &&Machine| {
        let user = user.clone();
        let url = machine.url();
        let stopped = stopped.clone();
        runtime.spawn(async move {
            let persistent = user.channel(&url);
            let mut is_last = false;
            while !is_last {
                is_last = *stopped.borrow();
                for channel in [persistent.clone(), user.channel(&url)] {
                    KvClient::new(channel)
                        .put(PutRequest { key: "app/".into(), ..Default::default() })
                        .await
                        .expect(&url);
                }
            }
        })
    };
    let writers = Vec::from_iter(machines.iter().map(write));
    steps();
    stop.send_replace(true);
    writers.into_iter().for_each(|writer| runtime.block_on(writer).expect("no request fails"));
}

#[test]
fn a_rotation_fails_no_request_and_invalidates_the_old_keys_and_tokens() {
    let ([a, mut b, c], _) = three_machines(&[]);
    let mut d = Machine::new("d");
    let token = new_token(&a.etcdctl());
    let user = TlsClient::issue(&a, "user", &["--prefix=app/"]);
    let etcdctl = a.etcdctl();
    let as_root = forge_root_certificate(&c, "ca");
    let as_peer = forge_root_certificate(&c, "peer-ca");
    let connect_peer = || as_peer.connect(&a.host, a.port + 1, "http/1.1").unwrap();
    assert!(as_root.can_put(&a) && http_exchange(connect_peer(), "GET /members", "").is_ok());
    check_fails(&etcdctl, "ca finish", "no rotation");
    check_writes_succeed_during(&[&a, &b, &c], &user, || {
        etcdctl.run(&["ca", "start", "--nothing-leaked"]);
        check_fails(&etcdctl, "ca reissue", &format!("revoke certificate {}", user.serial()));
        cert_issue(&a, "user", &["--renew"]);
        check_fails(&etcdctl, "ca reissue", "uses old certificate");
    });
    check_fails(&etcdctl, "ca abort", "has a certificate from the new CA");
    check_fails(&etcdctl, "ca finish", "ca reissue");
    b.spawn(&["join", &token]).wait_for(READY_LINE);
    d.spawn(&["join", &token]);
    wait_for_roles(&etcdctl, "a b c", "d");

    let mut open_stream = connect_peer();
    check_writes_succeed_during(&[&a, &b, &c, &d], &user, || {
        rotate(&d.etcdctl(), &["start", "reissue", "reissue"], &[]);
        open_stream = connect_peer();
        open_stream.flush().unwrap();
        rotate(&d.etcdctl(), &["finish", "finish"], &["--yes"]);
        assert_eq!(cert_issue(&a, "user", &["--renew"])["changed"], true);
    });
    assert!([&a, &b, &c, &d].iter().all(|machine| !as_root.can_put(machine)));
    assert!(
        [open_stream, connect_peer()]
            .into_iter()
            .all(|it| http_exchange(it, "GET /members", "").is_err())
    );
    for file in [user.files()[0].clone().into(), c.file("ca.key"), d.file("peer-ca.crt")] {
        assert_eq!(fs::read_to_string(file).unwrap().matches("BEGIN").count(), 1);
    }
    Machine::new("e").check_rejected(&["join", &token], "before a CA rotation");
    b.spawn(&["join", &token]).wait_for(READY_LINE);
}

#[test]
fn a_member_that_was_down_for_a_whole_rotation_rejoins_with_a_new_token() {
    let ([a, _b, mut c], _) = three_machines(&[]);
    let etcdctl = a.etcdctl();
    let members = a.etcdctl().run(&["member", "list"]);
    c.stop();
    rotate(&etcdctl, &["start", "abort", "start"], &[]);
    for step in ["reissue", "finish"] {
        check_fails(&etcdctl, &format!("ca {step}"), "member \"c\": does not respond");
        etcdctl.run(&["ca", step, "--force"]);
    }
    c.spawn(&["join"]).wait_for("missed a CA rotation");
    c.spawn(&["join", etcdctl.run(&["token", "create"]).trim()]).wait_for(READY_LINE);
    assert_eq!(c.etcdctl().run(&["member", "list"]), members);
    assert_eq!(c.etcdctl().json(&["ca", "status"])["ready"], true);
}

#[test]
fn a_restore_of_an_older_backup_uses_the_newest_cas_that_it_can_find() {
    let mut a = Machine::new("a");
    let backups = TempDir::new().unwrap();
    let [key, _] = identity_files(a.dir.path());
    let target = backups.path().to_str().unwrap();
    a.init(&[
        "--",
        "--backup-target",
        target,
        "--backup-interval=1s",
        "--backup-encrypt-to",
        RECIPIENT,
    ]);
    let etcdctl = a.etcdctl();
    let old = forge_root_certificate(&a, "ca");
    let older = a.dir.path().join("older");
    put_and_wait_for_backup(&etcdctl, "before", target);
    etcdctl.run(&["backup", "save", older.to_str().unwrap(), "--encrypt-to", RECIPIENT]);
    rotate(&etcdctl, &["start", "reissue", "finish"], &[]);
    let new = TlsClient::issue(&a, "root", &[]);
    put_and_wait_for_backup(&etcdctl, "after", target);
    fs::remove_dir_all(a.stop().file("data")).unwrap();
    let older = older.to_str().unwrap();
    for (machine, source, has_new) in [
        (&mut Machine::new("b"), target, true),
        (&mut Machine::new("c"), older, false),
        (&mut a, older, true),
    ] {
        let own = TempDir::new().unwrap();
        let restore = ["--restore", source, "--number=1", "--identity-file", &key];
        machine.init(
            &[&restore[..], &["--", "--backup-target", own.path().to_str().unwrap()]].concat(),
        );
        assert_eq!([new.can_put(machine), old.can_put(machine)], [has_new, !has_new]);
        machine.etcdctl().run(&["ca", "start", "--nothing-leaked"]);
        machine.stop();
    }
}

#[test]
fn a_restore_keeps_removed_machines_out_and_can_revoke_later_certificates() {
    let [mut a, mut b] = ["a", "b"].map(Machine::new);
    let backups = TempDir::new().unwrap();
    let [key, _] = identity_files(a.dir.path());
    let target = backups.path().to_str().unwrap();
    let token = a.init(&["--voters=1"]);
    let etcdctl = a.etcdctl();
    b.spawn(&["join", &token]).wait_for(READY_LINE);
    let names = ["kept", "named", "numbered", "deleted", "stale"];
    let [kept, named, numbered, deleted, stale] =
        names.map(|name| TlsClient::issue(&a, name, &["--prefix=app/"]));
    etcdctl.run(&["backup", "save", target, "--encrypt-to", RECIPIENT]);
    etcdctl.run(&["ca", "start", "--nothing-leaked"]);
    fs::remove_dir_all(b.stop().file("data")).unwrap();
    etcdctl.remove_member(
        etcdctl.json(&["autopilot", "status"])["members"][1]["id"].as_str().unwrap(),
    );
    for name in &names[..4] {
        cert_issue(&a, name, &["--renew"]);
    }
    for step in ["reissue", "finish"] {
        etcdctl.run(&["ca", step, "--force"]);
    }
    fs::remove_dir_all(a.stop().file("data")).unwrap();
    a.init(&["--restore", target, "--identity-file", &key]);
    b.spawn(&["join"]).wait_for("its credential is revoked");
    assert!(etcdctl.json(&["token", "list"])[1].is_null());

    assert!([&named, &numbered, &deleted].iter().all(|user| user.can_put(&a)));
    etcdctl.run(&["cert", "revoke", "named"]);
    check_fails(&etcdctl, &format!("cert revoke {}", numbered.serial()), "no known certificate");
    for line in
        ["user delete deleted", "user add deleted --no-password", "user grant-role deleted root"]
    {
        etcdctl.run(&Vec::from_iter(line.split(' ')));
    }
    assert!([&named, &numbered, &deleted].iter().all(|user| !user.can_put(&a)));
    check_fails(
        &etcdctl,
        &format!("cert issue named --renew --dir={}", a.dir.path().display()),
        "is revoked",
    );
    for (name, flag, user) in
        [("kept", "--renew", kept), ("stale", "--renew", stale), ("named", "--life=1d", named)]
    {
        cert_issue(&a, name, &[flag]);
        until(name, || user.can_put(&a));
        assert!(etcdctl.run(&["cert", "list"]).contains(&user.serial()));
    }
}

#[test]
fn a_voter_that_missed_a_rotation_completes_the_quorum_with_copied_keys() {
    let ([mut a, b, mut c], _) = three_machines(&[]);
    c.stop();
    rotate(&a.etcdctl(), &["start", "reissue", "finish"], &["--force"]);
    a.process = None;
    for name in ["ca.json", "ca.key", "peer-ca.key"] {
        fs::copy(b.file(name), c.file(name)).unwrap();
    }
    c.spawn(&["join"]).wait_for(READY_LINE);
    c.etcdctl().run(&["put", "key", "1"]);
}

#[test]
fn an_expired_ca_is_replaced_on_one_voter() {
    let ([a, b, c], _) = three_machines(&[]);
    let user = TlsClient::issue(&a, "user", &["--prefix=app/"]);
    let expired = a.dir.path().join("expired");
    let mut openssl = Command::new(harness::installed("bin/openssl"));
    openssl
        .args(["x509", "-days", "0", "-in"])
        .arg(a.file("ca.crt"))
        .arg("-key")
        .arg(a.file("ca.key"));
    succeed(openssl.arg("-out").arg(&expired));
    for machine in [&a, &b, &c] {
        fs::copy(&expired, machine.file("ca.crt")).unwrap();
    }
    until("the expiry", || !user.can_put(&b));
    let ca = make_certificate(b.dir.path().join("new"), "New", None, &["basicConstraints=CA:TRUE"]);
    let ca = ca.to_str().unwrap();
    succeed(&mut b.command(&[
        "init",
        "--start=false",
        "--authority-cert",
        ca,
        "--authority-key",
        ca,
    ]));
    cert_issue(&a, "user", &["--renew"]);
    until("the new CA", || [&a, &b, &c].iter().all(|machine| user.can_put(machine)));
}

#[test]
fn a_reissue_is_undone_without_a_failed_request() {
    let ([a, b, mut c], _) = three_machines(&[]);
    let etcdctl = a.etcdctl();
    let old_ca = fs::read_to_string(a.file("ca.crt")).unwrap();
    cert_issue(&a, "user", &["--prefix=app/"]);
    etcdctl.run(&["ca", "start", "--nothing-leaked"]);
    let user = TlsClient::issue(&a, "user", &["--renew"]);
    // Simulate a Go client, which reloads a renewed certificate, but keeps the CA that it loaded at
    // startup.
    let mut stale = user.clone();
    fs::write(stale.0.trusted.insert(b.dir.path().join("old.crt")), &old_ca).unwrap();
    check_writes_succeed_during(&[&a, &b, &c], &user, || {
        let mut open_stream = stale.connect(&b.host, b.port, "http/1.1").unwrap();
        open_stream.flush().unwrap();
        assert!(etcdctl.run(&["ca", "reissue"]).contains("cannot know which CAs"));
        assert!(!stale.can_put(&b));
        let (has_finished, transcript) = run_interactive(&etcdctl, "ca finish", &["n"]);
        assert!(!has_finished && transcript.contains("restart them: {\"user\"}"), "{transcript}");
        check_fails(&etcdctl, "ca finish", "pass --yes");
        assert!(run_for_stderr(&etcdctl, "ca abort").contains("return to the old CAs"));
        assert!([&a, &b, &c].iter().all(|it| stale.can_put(it) && user.can_put(it)));
    });
    c.stop();
    check_fails(&etcdctl, "ca abort", "member c does not respond, and may have certificates");
    c.spawn(&["join"]).wait_for(READY_LINE);
    check_fails(&etcdctl, "ca abort", "has a certificate from the new CA");
    etcdctl.run(&["ca", "abort", "--force"]);
    assert!(TlsClient::issue(&a, "user", &["--renew"]).can_put(&c));
    assert_eq!(fs::read_to_string(c.file("ca.crt")).unwrap(), old_ca);
}

#[test]
fn a_rotation_renews_all_certificates_of_a_full_registry() {
    let mut a = Machine::new("a");
    a.init(&["--voters=1"]);
    let etcdctl = a.etcdctl();
    // These long names take as much space in the registry (the autopilot's replicated state) as
    // about 2,500 certificates.
    let names = ["x", "y"].map(|it| format!("--members=a,{}", it.repeat(92_000)));
    etcdctl.run(&["autopilot", "set", &names[0], &names[1]]);
    let directory = format!("--dir={}", a.dir.path().display());
    let users = (0..).map(|number| format!("{number:064}"));
    let is_issued = |user: &String| etcdctl.try_run(&["cert", "issue", user, &directory]).is_ok();
    let users = Vec::from_iter(users.take_while(is_issued));
    assert!(users.len() > 50, "{}", users.len());
    check_fails(&etcdctl, &format!("cert issue {:064} {directory}", 9_999), "too many");
    etcdctl.run(&["ca", "start", "--nothing-leaked"]);
    users.iter().for_each(|user| assert_eq!(cert_issue(&a, user, &["--renew"])["changed"], true));
    for step in ["reissue", "finish"] {
        etcdctl.run(&["ca", step]);
    }
}

#[test]
fn a_cluster_of_release_0_1_5_keeps_its_clients_during_an_upgrade() {
    let mut machines = ["a", "b", "c"].map(Machine::new);
    machines.iter_mut().for_each(|it| it.binary = Server::of_previous_release().path);
    let token = machines[0].init(&[]);
    machines[1..].iter_mut().for_each(|it| _ = it.spawn(&["join", &token]));
    let etcdctl = machines[0].etcdctl();
    wait_for_roles(&etcdctl, "a b c", "");
    let old_disk = StolenDisk::copy_from(&machines[2]);
    rotate(&etcdctl, &["start", "reissue", "finish"], &[]);
    let user = TlsClient::issue(&machines[0], "user", &["--prefix=app/"]);
    for at in 0..3 {
        let [mut upgraded, one, other] = machines;
        check_writes_succeed_during(&[&one, &other], &user, || {
            upgraded.binary.clone_from(&Server::under_test().path);
            upgraded.stop().spawn(&["join"]).wait_for(READY_LINE);
        });
        assert!(user.can_put(&upgraded), "{at}");
        machines = [one, other, upgraded];
    }
    eventually(WAIT_MAX, "the upgrade", || etcdctl.try_run(&["upgrade", "finish"]));
    assert!(machines.iter().all(|it| user.can_put(it) && !old_disk.can_get_certificates(it)));
    assert!(StolenDisk::copy_from(&machines[2]).can_get_certificates(&machines[0]));
}
