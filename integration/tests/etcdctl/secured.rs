//! Tests our `etcdctl` against an etcd 3.5.1 server that requires client certificates.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use harness::{Process, WAIT_MAX, eventually};
use tempfile::TempDir;
use tls::authority::{Authority, Subject};

use crate::process::{LONG_TIMEOUTS, Member, Outcome, our_etcdctl, run};

const GET_WITH_SHORT_TIMEOUT: [&str; 3] = ["get", "k", "--command-timeout=1s"];

/// A member that requires client certificates, and a directory with valid and invalid ones.
struct TlsFixture {
    files: TempDir,
    member: Member,
}

impl TlsFixture {
    fn new() -> Self {
        let files =
            TempDir::with_prefix("etcdctl-test-").expect("a temporary folder can be created");
        let path = |name: &str| files.path().join(name);
        let ours = Authority::new("ours");
        let other = Authority::new("another");
        fs::write(path("ca.pem"), ours.certificate()).expect("the file can be written");
        fs::write(path("other-ca.pem"), other.certificate()).expect("the file can be written");
        ours.certify(Subject::here("client")).write(files.path(), "client");
        other.certify(Subject::here("stranger")).write(files.path(), "stranger");
        let hosts = [&*harness::loopback_ip()];
        ours.certify(Subject { hosts: &hosts, ..Subject::here("server") })
            .write(files.path(), "server");
        let flags = [
            format!("--cert-file={}", path("server.pem").display()),
            format!("--key-file={}", path("server-key.pem").display()),
            format!("--trusted-ca-file={}", path("ca.pem").display()),
            "--client-cert-auth".to_owned(),
        ];
        let member = Member::start_with("https", &flags);
        Self { files, member }
    }

    fn file(&self, name: &str) -> PathBuf {
        self.files.path().join(name)
    }

    fn etcdctl(&self, endpoint: &str, files: &[(&str, &str)], more: &[&str]) -> Outcome {
        run(self.command(endpoint, files, more), "")
    }

    fn command(&self, endpoint: &str, files: &[(&str, &str)], more: &[&str]) -> Command {
        let mut command = Command::new(our_etcdctl());
        command.arg(format!("--endpoints={endpoint}")).args(LONG_TIMEOUTS);
        for (flag, name) in files {
            command.arg(format!("--{flag}={}", self.file(name).display()));
        }
        command.args(more);
        command
    }
}

#[test]
fn certificates_are_presented_and_verified() {
    let fixture = TlsFixture::new();
    let valid = [("cacert", "ca.pem"), ("cert", "client.pem"), ("key", "client-key.pem")];
    let https = format!("https://{}", fixture.member.endpoint);
    let outcome = fixture.etcdctl(&https, &valid, &["put", "k", "v"]);
    assert_eq!(outcome.code, Some(0), "{outcome:?}");
    // An endpoint without a scheme uses TLS if TLS flags are set.
    let outcome = fixture.etcdctl(&fixture.member.endpoint, &valid, &["get", "k"]);
    assert_eq!(String::from_utf8_lossy(&outcome.out), "k\nv\n", "{outcome:?}");

    let skips = fixture.etcdctl(&https, &valid[1..], &["--insecure-skip-tls-verify", "get", "k"]);
    assert_eq!(String::from_utf8_lossy(&skips.out), "k\nv\n", "{skips:?}");

    let mut command = Command::new(our_etcdctl());
    command.args(LONG_TIMEOUTS).args(["get", "k"]).env("ETCDCTL_ENDPOINTS", &https);
    for (flag, name) in valid {
        command.env(format!("ETCDCTL_{}", flag.to_uppercase()), fixture.file(name));
    }
    let outcome = run(command, "");
    assert_eq!(String::from_utf8_lossy(&outcome.out), "k\nv\n", "{outcome:?}");
}

#[test]
fn a_failed_handshake_is_reported_with_its_reason() {
    let fixture = TlsFixture::new();
    let https = format!("https://{}", fixture.member.endpoint);
    let unknown = "x509: certificate signed by unknown authority";
    let refused = "remote error: tls: bad certificate";
    for (files, why) in [
        (
            &[("cacert", "other-ca.pem"), ("cert", "client.pem"), ("key", "client-key.pem")][..],
            unknown,
        ),
        (&[("cert", "client.pem"), ("key", "client-key.pem")], unknown),
        (&[("cacert", "ca.pem")], refused),
        (&[("cacert", "ca.pem"), ("cert", "stranger.pem"), ("key", "stranger-key.pem")], refused),
    ] {
        // A rejected client retries until its timeout, which can expire before the first handshake.
        eventually(WAIT_MAX, why, || {
            let outcome = fixture.etcdctl(&https, files, &GET_WITH_SHORT_TIMEOUT);
            assert_eq!(outcome.code, Some(1), "{files:?}: {outcome:?}");
            if outcome.err.contains(why) { Ok(()) } else { Err(outcome.err) }
        });
    }
    let outcome = fixture.etcdctl(&https, &[("cacert", "none.pem")], &["get", "k"]);
    assert_eq!(outcome.code, Some(128));
    let path = fixture.file("none.pem");
    assert_eq!(outcome.err, format!("Error: open {}: no such file or directory\n", path.display()));
    let plain = fixture.etcdctl(
        &format!("http://{}", fixture.member.endpoint),
        &[],
        &GET_WITH_SHORT_TIMEOUT,
    );
    assert_eq!(plain.code, Some(1), "{plain:?}");
}

#[test]
fn mirrors_and_checks_use_certificates() {
    let fixture = TlsFixture::new();
    let source = Member::start();
    let secured = &fixture.member.endpoint;
    let own = [("cacert", "ca.pem"), ("cert", "client.pem"), ("key", "client-key.pem")];
    let destination = [("dest-cacert", own[0].1), ("dest-cert", own[1].1), ("dest-key", own[2].1)];
    assert_eq!(run(fixture.command(&source.endpoint, &[], &["put", "k", "v"]), "").code, Some(0));
    let _mirror = Process::spawn_without_stderr(fixture.command(
        &source.endpoint,
        &destination,
        &["make-mirror", secured],
    ));
    let watch =
        Process::spawn_without_stderr(fixture.command(secured, &own, &["watch", "k", "--rev=1"]));
    assert_eq!(watch.next_lines(3), ["PUT", "k", "v"]);

    // The check prints this line after it has read the `/metrics` endpoint.
    let first =
        Process::spawn_without_stderr(fixture.command(secured, &own, &["check", "datascale"]))
            .next_lines(1);
    assert!(first[0].starts_with("Start data scale check"), "{first:?}");
}
