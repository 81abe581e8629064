//! Tests how applications connect to a cluster from `etcdd init`, and how their certificates are
//! renewed and revoked.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use harness::until;
use integration::{Cluster, Machine, Server, WAIT_MAX, succeed};

use super::identities::{PUT, TlsClient, cert_issue, make_certificate};
use super::{RECIPIENT, check_fails, identity_files, rotate};

#[test]
fn the_gateway_authenticates_by_certificate_and_rejects_other_origins() {
    let mut a = Machine::new("a");
    a.init(&["--tls-san=Balancer.example", "--", "--cors=https://friend:443", "--enable-v2"]);
    let mut user = TlsClient::issue(&a, "user", &["--prefix=app/"]);
    user.0.server_name = Some("balancer.example".into());
    for (head, body, expected) in [
        ("POST /v3/kv/put", PUT, "revision"),
        ("POST /v3/kv/put", r#"{"key":"eA=="}"#, "permission denied"),
        ("POST /v3/kv/put\nOrigin: https://own", PUT, "revision"),
        ("POST /v3/kv/put\nOrigin: https://friend", PUT, "revision"),
        ("POST /v3/kv/put\nOrigin: https://other", PUT, "cross-origin"),
        ("POST /v2/keys/a\nOrigin: null", "", "cross-origin"),
        ("GET /v3/watch\nOrigin: https://other\nUpgrade: websocket", "", "cross-origin"),
    ] {
        let response = user.request(&a, head, body).unwrap();
        assert!(response.contains(expected), "{head}: {response}");
    }
    assert!(TlsClient::from_pem(None).request(&a, "GET /version", "").is_err());

    let mut etcdctl = Command::new(Server::under_test().sibling("etcdctl"));
    succeed(etcdctl.env("ETCDD_DIR", a.file("")).args(["get", "k", "--endpoints", &a.url()]));
}

#[test]
fn openssl_accepts_an_intermediate_ca_whose_root_cannot_certify_users() {
    let mut a = Machine::new("a");
    let dir = a.dir.path().to_owned();
    let is_ca = "basicConstraints=critical,CA:TRUE";
    let root = make_certificate(dir.join("company"), "Root", None, &[is_ca]);
    let [first, second] = ["first", "second"].map(|name| {
        let limits = [is_ca, "nameConstraints=critical,permitted;DNS:corp.example"];
        let own =
            make_certificate(dir.join(name), "Team/DC=example/DC=corp", Some([&root; 2]), &limits);
        let chain = own.with_extension("chain");
        fs::write(&chain, [&root, &own].map(|it| fs::read(it).unwrap()).concat()).unwrap();
        [
            format!("--authority-cert={}", chain.display()),
            format!("--authority-key={}", own.display()),
        ]
    });
    a.check_rejected(&["init", &first[0], &first[1], "--tls-san=other.example"], "not authorized");
    a.init(&[&first[0], &first[1], "--tls-san=etcd.corp.example"]);
    let check = |flag: &str| {
        let [ca, certificate, key] = TlsClient::issue(&a, "user", &[flag]).files();
        for trusted in [&ca, &root.display().to_string()] {
            let mut openssl = Command::new(harness::installed("bin/openssl"));
            openssl.args([
                "s_client",
                "-verify_return_error",
                "-CAfile",
                trusted,
                "-cert",
                &certificate,
                "-key",
                &key,
            ]);
            succeed(openssl.args(["-verify_hostname", "etcd.corp.example", &a.url()[8..]]));
        }
    };
    check("--prefix=app/");
    let [by_root, by_first] = [root.clone(), dir.join("first")].map(|ca| {
        TlsClient::from_pem(Some(make_certificate(
            ca.with_extension("user"),
            "root",
            Some([&ca; 2]),
            &[],
        )))
    });
    assert!(!by_root.can_put(&a) && by_first.can_put(&a));

    let etcdctl = a.etcdctl();
    check_fails(&etcdctl, "config set tls-san=other.example", "not authorized");
    check_fails(&etcdctl, "ca start --nothing-leaked", "your own client CA");
    check_fails(&etcdctl, &format!("ca start --nothing-leaked {}", first.join(" ")), "a new key");
    etcdctl.run(&["ca", "start", "--nothing-leaked", &second[0], &second[1]]);
    check_fails(&etcdctl, "ca abort", "for good");
    for step in ["reissue", "finish"] {
        etcdctl.run(&["ca", step, "--force"]);
    }
    check("--renew");
    assert!(!by_first.can_put(&a));

    rotate(&etcdctl, &["start", "reissue", "finish"], &["--force"]);
    let [ca, ..] = TlsClient::issue(&a, "user", &["--renew"]).files();
    assert_eq!(fs::read_to_string(ca).unwrap().matches("BEGIN").count(), 1, "the root is gone");
}

#[test]
fn cert_issue_renews_in_place_until_the_user_is_deleted() {
    let mut a = Machine::new("a");
    a.init(&[]);
    let user = TlsClient::issue(&a, "user", &["--prefix=app/", "--life=1s"]);
    let etcdctl = a.etcdctl();
    let warns = || {
        String::from_utf8_lossy(&etcdctl.output(&["doctor"], "").stdout)
            .contains("user certificates are expiring")
    };
    until("a finding", warns);
    let [_, certificate, key] = user.files();
    fs::set_permissions(&certificate, Permissions::from_mode(0o640)).unwrap();
    let old_key = fs::read(&key).unwrap();
    assert_eq!(cert_issue(&a, "user", &["--renew", "--life=7d"])["changed"], true);
    assert_eq!(cert_issue(&a, "user", &["--renew"])["changed"], false);
    assert_eq!(cert_issue(&a, "user", &["--renew", "--life=6d"])["changed"], true);
    assert_eq!(fs::read(&key).unwrap(), old_key);
    assert_eq!(fs::metadata(&certificate).unwrap().permissions().mode() & 0o777, 0o640);
    assert!(user.can_put(&a) && !warns());

    for line in ["user delete user", "user add user --no-password", "user grant-role user root"] {
        etcdctl.run(&Vec::from_iter(line.split(' ')));
    }
    assert!(!user.can_put(&a));
    check_fails(
        &etcdctl,
        &format!("cert issue user --renew --dir={}", a.dir.path().display()),
        "is revoked",
    );
}

/// The certificate is signed outside etcdd, so the registry (the autopilot's replicated state) has
/// no record of it. The same is true of a certificate that expired days ago.
#[test]
fn revoking_an_unregistered_certificate_closes_its_watch() {
    let mut a = Machine::new("a");
    a.init(&[]);
    let file = make_certificate(
        a.dir.path().join("own"),
        "root",
        Some([&a.file("ca.crt"), &a.file("ca.key")]),
        &[],
    );
    let watcher = a.etcdctl_with(file.clone(), file).spawn(&["watch", "key", "--rev=1"]);
    a.etcdctl().run(&["put", "key", "first"]);
    watcher.wait_for_line("first", WAIT_MAX).unwrap();
    assert_eq!(a.etcdctl().json(&["cert", "revoke", "root"])["revoked"], 1);
    a.wait_for("transport: certificate serial");
    a.etcdctl().run(&["put", "key", "second"]);
}

#[test]
fn members_with_a_root_password_file_never_serve_without_authentication() {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, "a b:c\r\n").unwrap();
    let flag = format!("--root-password-file={}", file.path().display());
    let mut cluster = Cluster::prepare(Server::under_test(), 3, &[&flag, "--bcrypt-cost=4"]);
    cluster.members.iter_mut().for_each(integration::Member::spawn);
    until("a refusal", || {
        cluster
            .own_etcdctl()
            .try_run(&["put", "key", "1"])
            .unwrap_err()
            .contains("user name is empty")
    });
    let mut etcdctl = Command::new(Server::under_test().sibling("etcdctl"));
    etcdctl.env("ETCDD_PASSWORD_FILE", file.path()).args(["--user=root", "put", "key", "1"]);
    succeed(etcdctl.arg("--endpoints").arg(cluster.endpoints().join(",")));
}

#[test]
fn revocations_apply_to_earlier_restore_points_and_to_certificates_from_a_drill() {
    let [mut a, mut drill] = ["a", "drill"].map(Machine::new);
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let [key, _] = identity_files(a.dir.path());
    let [target, own] = dirs.each_ref().map(|it| it.path().to_str().unwrap());
    a.init(&[]);
    let etcdctl = a.etcdctl();
    let save = ["backup", "save", target, "--encrypt-to", RECIPIENT];
    cert_issue(&a, "web.a", &["--prefix=app/"]);
    check_fails(
        &etcdctl,
        &format!("cert issue web_a --dir={}", a.dir.path().display()),
        "belongs to the user",
    );
    etcdctl.run(&save);
    let later = TlsClient::issue(&a, "web.a", &[]);
    etcdctl.run(&["cert", "revoke", &later.serial()]);
    etcdctl.run(&save);
    a.stop();
    let restore = [
        "init",
        "--restore",
        target,
        "--number=1",
        "--identity-file",
        &key,
        "--",
        "--backup-target",
    ];
    drill.init(&[&restore[1..], &[own]].concat());
    let drill_identity = TlsClient::issue(&drill, "web.a", &[]);
    assert!(drill_identity.can_put(&drill) && !later.can_put(&drill));
    drill.spawn(&[&restore[..], &[target]].concat()).wait_for("has the data of a member");

    a.spawn(&["init"]).wait_for(harness::READY_LINE);
    assert!(drill_identity.can_put(&a));
    etcdctl.run(&["cert", "revoke", "web.a"]);
    until("the revocation", || !drill_identity.can_put(&a));
}

#[test]
fn a_certificate_from_a_second_ca_is_revoked_by_its_serial_number_or_its_user() {
    let mut a = Machine::new("a");
    a.init(&[]);
    let dir = a.dir.path();
    let ca = make_certificate(
        dir.join("second"),
        "Second",
        None,
        &["basicConstraints=critical,CA:TRUE"],
    );
    let [own, second] = [&a.file("ca.crt"), &ca].map(|it| fs::read_to_string(it).unwrap());
    let without_key = &second[second.find("-----BEGIN CERTIFICATE").unwrap()..];
    fs::write(a.file("ca.crt"), own + without_key).unwrap();
    cert_issue(&a, "user", &["--prefix=app/"]);
    let [one, other] = ["one", "other"].map(|name| {
        TlsClient::from_pem(Some(make_certificate(dir.join(name), "user", Some([&ca; 2]), &[])))
    });
    for (identity, name) in [(&one, one.serial()), (&other, "user".to_owned())] {
        assert!(identity.can_put(&a));
        // The command fails for the serial number, which the registry does not list, but still
        // revokes it. It succeeds for the user, who has a listed certificate.
        assert_eq!(a.etcdctl().try_run(&["cert", "revoke", &name]).is_ok(), name == "user");
        until("the revocation", || !identity.can_put(&a));
    }
}
