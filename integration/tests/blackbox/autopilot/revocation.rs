//! Tests certificate revocation, the output of the commands that revoke access, and the roles that
//! `cert issue` grants.

use std::fs;
use std::process::Command;

use harness::{READY_LINE, until};
use integration::{Machine, succeed};

use super::identities::{TlsClient, cert_issue, make_certificate};
use super::{check_fails, new_token, run_for_stderr, three_machines, wait_for_roles};

#[test]
fn each_command_lists_the_certificates_that_it_has_revoked() {
    let ([a, b, mut c], _) = three_machines(&[]);
    let etcdctl = a.etcdctl();
    let first = TlsClient::issue(&a, "al", &["--prefix=app/"]).serial();
    let second = TlsClient::issue(&a, "al", &[]);
    etcdctl.run(&["user", "add", "bo:secret"]);
    check_fails(&etcdctl, "cert revoke bo", "password still works");
    let mistyped = format!("5{}", &second.serial()[1..]);
    for _ in 0..2 {
        let output = etcdctl.output(&["cert", "revoke", &mistyped], "");
        assert!(output.status.code() == Some(1) && output.stdout.is_empty(), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains("no known certificate"));
    }
    c.stop();
    let stderr = run_for_stderr(&etcdctl, &format!("cert revoke serial={}", first.to_uppercase()));
    assert!(
        stderr.contains(&format!("other valid certificates (1): {}", second.serial())),
        "{stderr}"
    );
    assert!(stderr.contains("member c has not confirmed") && second.can_put(&b), "{stderr}");
    let stderr = run_for_stderr(&etcdctl, "user delete al");
    let line = |serial: &str| stderr.lines().find(|line| line.contains(serial)).expect(&stderr);
    assert!(line(&first).ends_with("revoked before") && line(&second.serial()).ends_with('Z'));

    let root = TlsClient::from_pem(Some(c.file("root.pem")));
    let id = etcdctl.json(&["autopilot", "status"])["members"][2]["id"].clone();
    let stderr = run_for_stderr(&etcdctl, &format!("member remove {}", id.as_str().unwrap()));
    assert!(
        stderr.starts_with("Revoked the credential") && stderr.contains(&root.serial()[..24]),
        "{stderr}"
    );
    until("the revocation", || !root.can_put(&a));
}

#[test]
fn a_machine_replaces_its_own_revoked_certificates() {
    let [mut a, mut b] = ["a", "b"].map(Machine::new);
    let token = a.init(&["--voters=1"]);
    b.spawn(&["join", &token]).wait_for(READY_LINE);
    for (owner, other) in [(&a, &b), (&b, &a)] {
        for name in ["root.pem", "peer.pem", "server.pem"] {
            let own = TlsClient::from_pem(Some(owner.file(name)));
            let copy = owner.dir.path().join(name);
            fs::copy(owner.file(name), &copy).unwrap();
            let leaked = TlsClient::from_pem(Some(copy));
            let report = other.etcdctl().json(&["cert", "revoke", &leaked.serial()]);
            let label = report["certificates"][0]["user"].as_str().unwrap();
            assert!(
                label.contains(name) && label.ends_with(&format!(" of {}", owner.name)),
                "{label}"
            );
            until("a new certificate", || own.serial() != leaked.serial());
            assert!(!leaked.can_put(other));
            wait_for_roles(&owner.etcdctl(), "a", "b");
        }
    }
    check_fails(&a.etcdctl(), "cert revoke root", "root.pem stays valid");
}

/// The peers must reject the old certificate in their outgoing connections too, because one
/// direction is enough for Raft.
#[test]
fn a_reinstalled_machine_cannot_rejoin_with_its_old_files() {
    let ([mut a, b, mut c], _) = three_machines(&[]);
    let token = new_token(&a.etcdctl());
    let etcdctl = b.etcdctl();
    let first = a.dir.path().join("first");
    fs::rename(c.stop().file(""), &first).unwrap();
    until("the new installation", || {
        c.command(&["join", &token, "--start=false"]).output().unwrap().status.success()
    });
    c.spawn(&["join"]).wait_for(READY_LINE);
    wait_for_roles(&etcdctl, "a b c", "");
    let root = TlsClient::from_pem(Some(c.file("root.pem"))).serial();
    let id = etcdctl.json(&["autopilot", "status"])["members"][2]["id"].clone();
    etcdctl.run(&["put", "key", "1"]);
    fs::remove_dir_all(c.stop().file("")).unwrap();
    fs::rename(&first, c.file("")).unwrap();
    a.stop();
    c.spawn(&["join"]);
    b.wait_for("the server's certificate is revoked");
    a.spawn(&["init"]).wait_for(READY_LINE);
    c.wait_for("its credential is revoked");
    let stderr = run_for_stderr(&etcdctl, &format!("member remove {}", id.as_str().unwrap()));
    assert!(stderr.contains(&root[..24]), "{stderr}");
}

#[test]
fn a_voter_whose_certificate_was_revoked_in_its_absence_restores_the_quorum() {
    let ([a, mut b, mut c], _) = three_machines(&[]);
    let serial = TlsClient::from_pem(Some(b.stop().file("peer.pem"))).serial();
    check_fails(&a.etcdctl(), &format!("cert revoke {serial}"), "it is revoked in case");
    c.stop();
    b.spawn(&["join"]).wait_for("one is revoked");
    b.wait_for(READY_LINE);
}

#[test]
fn the_501st_revoked_name_fails_and_revives_no_certificate() {
    let mut a = Machine::new("a");
    a.init(&["--", "--unsafe-no-fsync"]);
    let etcdctl = a.etcdctl();
    let ca = [a.file("ca.crt"), a.file("ca.key")];
    let file = make_certificate(a.dir.path().join("first"), "first", Some([&ca[0], &ca[1]]), &[]);
    let [first, root] = [file, a.file("root.pem")].map(|it| TlsClient::from_pem(Some(it)));
    let connects = |client: &TlsClient| client.request(&a, "GET /version", "").is_ok();
    assert!(connects(&first));
    check_fails(&etcdctl, "cert revoke first", "unlisted ones are revoked");
    for number in 1..500 {
        let body = format!(r#"{{"name":"user{number}"}}"#);
        let response = root.request(&a, "POST /v3/auth/user/delete", &body).unwrap();
        assert!(response.contains("user name not found"), "{response}");
    }
    let last = TlsClient::issue(&a, "last", &["--prefix=app/"]);
    check_fails(&etcdctl, "cert revoke last", "(revoked: 1): the list of revoked names is full");
    check_fails(&etcdctl, "user delete last", "the user is deleted, but");
    until("the revocation", || !connects(&last));
    assert!(!connects(&first));

    // A name that is on the list can be revoked again.
    cert_issue(&a, "user1", &["--prefix=app/"]);
    etcdctl.run(&["cert", "revoke", "user1"]);
}

#[test]
fn cert_issue_fails_rather_than_ignore_a_flag() {
    let mut a = Machine::new("a");
    a.init(&[]);
    let etcdctl = a.etcdctl();
    let dir = a.dir.path().display();
    let check =
        |line: &str, why| check_fails(&etcdctl, &format!("cert issue --dir={dir} {line}"), why);
    etcdctl.run(&["role", "add", "reader"]);
    for (line, why) in [
        ("al --prefix=/a/ --kubeadm", "to confine the user"),
        ("al --role=reader --kubeadm", "to confine the user"),
        ("al --prefix=/a/ --role=root", "to confine the user"),
        ("root --prefix=/a/", "has the root role"),
        ("al --prefix=", "an empty --prefix"),
        ("al --role=", "--role is empty"),
        ("al --dir=", "--dir is empty"),
        ("al --no-common-name --kubeadm", "has no permissions"),
    ] {
        check(line, why);
    }
    assert_eq!(etcdctl.json(&["cert", "list"]), serde_json::json!([]));
    assert_eq!(etcdctl.run(&["user", "list"]), "root\n");
    cert_issue(&a, "apiserver", &["--kubeadm", "--role=root"]);

    // A timer may repeat the first command's flags, and renews even if they are outdated.
    let user = TlsClient::issue(&a, "al", &["--prefix=app/", "--role=reader"]);
    cert_issue(&a, "al", &["--renew", "--prefix=app/", "--role=reader"]);
    let serial = user.serial();
    check("al --renew --life=1d --prefix=other/", "--renew changes no permissions");
    assert!(user.serial() != serial && user.can_put(&a));
    check("al --renew --no-common-name", "--renew keeps the common name");
}

#[test]
fn users_with_the_same_prefix_get_separate_roles() {
    let mut a = Machine::new("a");
    a.init(&[]);
    let etcdctl = a.etcdctl();
    let roles = |user: &str| {
        cert_issue(&a, user, &["--prefix=app/"]);
        etcdctl.json(&["user", "get", user])["roles"].to_string()
    };
    assert_eq!([roles("al"), roles("al")], [r#"["prefix:app/"]"#; 2]);
    run_for_stderr(&etcdctl, "role grant-permission prefix:app/ read app/ --prefix");
    let edited = etcdctl.run(&["role", "get", "prefix:app/"]);
    assert_eq!([roles("bo"), roles("bo")], [r#"["prefix:app/:bo"]"#; 2]);
    run_for_stderr(&etcdctl, "role grant-permission prefix:app/:bo read pay/ --prefix");
    run_for_stderr(&etcdctl, "user delete bo");
    assert_eq!(roles("bo"), r#"["prefix:app/:bo:2"]"#);
    assert_eq!(etcdctl.run(&["role", "get", "prefix:app/"]), edited);
}

#[test]
fn a_name_constrained_ca_caps_the_expiry_and_allows_a_dotted_member_name() {
    let mut a = Machine::new("ip-10-0-0-2.ec2.internal");
    let limits = [
        "basicConstraints=critical,CA:TRUE",
        "nameConstraints=critical,permitted;DNS:corp.example",
    ];
    let ca = make_certificate(a.dir.path().join("ca"), "Team", None, &limits);
    a.init(&["--authority-cert", ca.to_str().unwrap(), "--authority-key", ca.to_str().unwrap()]);
    let end = tls::ParsedCertificate::from_file(&ca).unwrap()[0].validity()[1];
    let end = jiff::Timestamp::try_from(end).unwrap().to_string();
    assert_eq!(cert_issue(&a, "al", &["--life=500d"])["expires"], end);
    assert_eq!(a.etcdctl().json(&["cert", "list"])[0]["expires"], end);

    let [ca, certificate, key] = TlsClient::issue(&a, "bo", &[]).files();
    let mut curl = Command::new("curl");
    curl.args(["-sSf", "--cacert", &ca, "--cert", &certificate, "--key", &key]);
    assert!(succeed(curl.arg(a.url() + "/version")).contains("etcdserver"));
}
