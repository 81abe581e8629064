//! Tests TLS for clients and peers: certificate checks, revocation and rotation. The clients are
//! etcd's `etcdctl` and ours.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use harness::{client_tls_flags, loopback_ip, member_tls_flags};
use integration::{
    Client, Cluster, Etcdctl, Server, Tools, WAIT_MAX, eventually, free_address, retry_if_flaky,
};
use tempfile::TempDir;
use tls::authority::{Authority, Subject};

/// What a member logs when it rejects the certificate of a client or of a peer.
const CLIENT_REJECTED: &str = "rejected connection on client endpoint";
const PEER_REJECTED: &str = "rejected connection on peer endpoint";

/// A test CA, and a temporary directory with the certificates that it has signed.
pub(crate) struct Certificates {
    ca: Authority,
    files: TempDir,
}

impl Certificates {
    pub(crate) fn new() -> Self {
        let files = TempDir::with_prefix("etcdd-certificates-").expect("a temporary folder");
        let made = Self { ca: Authority::new("an authority"), files };
        made.trust(&made.ca);
        made.issue(&made.ca, "client", Subject::here("client"));
        made
    }

    fn path(&self, name: &str) -> PathBuf {
        self.files.path().join(name)
    }

    /// Makes `ca` the only CA that members and clients trust.
    fn trust(&self, ca: &Authority) {
        fs::write(self.path("ca.pem"), ca.certificate()).expect("the file can be written");
    }

    /// Issues a certificate with this common name, and writes it to the member's certificate files.
    fn issue_for_member(&self, ca: &Authority, member: &str, common_name: &str) {
        let subject =
            Subject { hosts: &["127.0.0.1", &loopback_ip()], ..Subject::here(common_name) };
        self.issue(ca, member, subject);
    }

    /// Issues a certificate, writes its files under `name`, and returns its serial number.
    fn issue(&self, ca: &Authority, name: &str, subject: Subject<'_>) -> u64 {
        let certified = ca.certify(subject);
        certified.write(self.files.path(), name);
        certified.serial
    }

    /// Issues a member's certificate, and returns the member's client and peer TLS flags.
    pub(crate) fn member_flags(&self, name: &str) -> Vec<String> {
        self.issue_for_member(&self.ca, name, name);
        member_tls_flags(self.files.path(), name)
    }

    /// Returns the `etcdctl` flags for the client certificate called `name`.
    pub(crate) fn client_flags(&self, name: &str) -> Vec<String> {
        client_tls_flags(self.files.path(), name)
    }
}

/// Prepares a cluster in which each member has a certificate for its address, with additional
/// flags.
fn prepare(certificates: &Certificates, members: usize, flags: &[&str]) -> Cluster {
    prepare_with_server(Server::under_test(), certificates, members, flags)
}

pub(crate) fn prepare_with_server(
    server: &Server,
    certificates: &Certificates,
    members: usize,
    flags: &[&str],
) -> Cluster {
    let mut cluster = Cluster::prepare_secured(server, members, flags);
    for member in &mut cluster.members {
        for flag in certificates.member_flags(&member.name) {
            member.add_flag(flag);
        }
    }
    cluster
}

/// Runs `etcdctl` with `flags` in front of `arguments`.
fn attempt(ctl: &Etcdctl, flags: &[String], arguments: &[&str]) -> Result<String, String> {
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    ctl.try_run(&[&flags[..], arguments].concat())
}

/// Retries a command that must fail until its error contains `why`, and returns the error. A
/// rejected client retries until its timeout, which can expire before the first handshake.
pub(crate) fn wait_for_tls_error(
    ctl: &Etcdctl,
    flags: &[String],
    arguments: &[&str],
    why: &str,
) -> String {
    eventually(WAIT_MAX, why, || {
        let arguments = [&["--command-timeout=1s"], arguments].concat();
        let error = attempt(ctl, flags, &arguments).expect_err("the handshake fails");
        if error.contains(why) { Ok(error) } else { Err(error) }
    })
}

#[test]
fn a_production_cluster_serves_clients_with_certificates() {
    retry_if_flaky(|| serve_clients_with_certificates(&[]));
    println!("three members, https for clients and peers; etcdctl 3.4.23, 3.5.1 and ours");
}

#[test]
fn a_production_cluster_over_quic_serves_clients_with_certificates() {
    retry_if_flaky(|| serve_clients_with_certificates(&["--peer-transport=quic"]));
    println!("three members, https for clients and QUIC for peers");
}

fn serve_clients_with_certificates(flags: &[&str]) {
    let certificates = &Certificates::new();
    let mut cluster = prepare(certificates, 3, flags);
    cluster.start_all();
    let client = certificates.client_flags("client");
    let clients: Vec<Etcdctl> =
        vec![cluster.etcdctl("3.4.23"), cluster.etcdctl("3.5.1"), cluster.own_etcdctl()];
    for (round, ctl) in clients.iter().enumerate() {
        let value = round.to_string();
        attempt(ctl, &client, &["put", "greeting", &value]).expect("the certificate is valid");
        for endpoint in cluster.endpoints() {
            let found = attempt(&ctl.to(&[endpoint]), &client, &["get", "greeting"]);
            assert_eq!(found, Ok(format!("greeting\n{value}\n")));
        }
        attempt(ctl, &client, &["endpoint", "health"]).expect("all members are healthy");
    }

    assert_eq!(cluster.members[1].terminate().code(), Some(0));
    let ctl = &clients[1];
    attempt(ctl, &client, &["put", "greeting", "meanwhile"]).expect("two members are a majority");
    cluster.start_all();
    let returned = ctl.to(&[cluster.members[1].client_url.clone()]);
    // A linearizable read returns the new value at once, because the member gets a read index from
    // the leader. A serializable read returns it when the member has caught up.
    let found = attempt(&returned, &client, &["get", "greeting"]);
    assert_eq!(found.as_deref(), Ok("greeting\nmeanwhile\n"));
    eventually(WAIT_MAX, "the restarted member to catch up", || {
        match attempt(&returned, &client, &["get", "greeting", "--consistency=s"])?.as_str() {
            "greeting\nmeanwhile\n" => Ok(()),
            other => Err(other.to_owned()),
        }
    });
}

#[test]
fn removing_a_ca_closes_peer_connections_only_once_new_ones_work() {
    let certificates = Certificates::new();
    let new_ca = Authority::new("a new authority");
    let mut cluster = prepare(&certificates, 3, &[]);
    cluster.start_all();
    let names = Vec::from_iter(cluster.members.iter().map(|member| member.name.clone()));
    for name in &names {
        certificates.issue(&new_ca, name, Subject { hosts: &["elsewhere"], ..Subject::here(name) });
    }
    certificates.trust(&new_ca);
    for member in &mut cluster.members {
        member.wait_for_log(&["keeping connections that the TLS files distrust"]);
        let line = member.process().wait_for_line("closed connections", Duration::ZERO);
        line.expect_err("they are all that is left");
    }
    names.iter().for_each(|name| certificates.issue_for_member(&new_ca, name, name));
    certificates.issue(&new_ca, "client", Subject::here("client"));
    let has_closed = |member: &mut integration::Member| {
        member.process().wait_for_line("closed connections", Duration::ZERO).is_ok()
    };
    harness::until("old connections are closed", || cluster.members.iter_mut().any(has_closed));
    let ctl = cluster.own_etcdctl();
    let client = certificates.client_flags("client");
    eventually(WAIT_MAX, "a write", || attempt(&ctl, &client, &["put", "key", "value"]));
}

#[test]
fn a_client_with_an_invalid_certificate_is_rejected_and_logged() {
    let certificates = Certificates::new();
    let list = certificates.path("revoked.crl");
    fs::write(&list, certificates.ca.revoke(&[])).expect("the file can be written");
    let flag = format!("--client-crl-file={}", list.display());
    let mut cluster = prepare(&certificates, 1, &[&flag]);
    cluster.start_all();
    let ctl = cluster.etcdctl("3.5.1");
    let valid = certificates.client_flags("client");
    attempt(&ctl, &valid, &["put", "k", "v"]).expect("the certificate is valid");

    let expired = Subject { is_expired: true, ..Subject::here("client") };
    certificates.issue(&certificates.ca, "expired", expired);
    let other_ca = Authority::new("another authority");
    certificates.issue(&other_ca, "stranger", Subject::here("client"));
    let member = &mut cluster.members[0];
    let mut refuse = |flags: &[String], why: &str| {
        // On a slow machine, the command can time out before its handshake.
        let line = eventually(WAIT_MAX, "the logged reason", || {
            let refused = attempt(&ctl, flags, &["--command-timeout=1s", "get", "k"]);
            refused.expect_err("the certificate is invalid");
            member.process().wait_for_line(why, Duration::ZERO)
        });
        assert!(line.contains(CLIENT_REJECTED), "{line}");
        assert!(line.contains("\"remote-addr\":\"127.0.0.1:"), "{line}");
    };
    refuse(&valid[..1], "tls: client didn't provide a certificate");
    refuse(&certificates.client_flags("expired"), "certificate has expired or is not yet valid");
    refuse(&certificates.client_flags("stranger"), "x509: certificate signed by unknown authority");

    let lost = certificates.issue(&certificates.ca, "lost", Subject::here("client"));
    attempt(&ctl, &certificates.client_flags("lost"), &["get", "k"])
        .expect("it is not revoked yet");
    fs::write(&list, certificates.ca.revoke(&[lost])).expect("the file can be written");
    let why = format!("transport: certificate serial {lost:04x} revoked");
    refuse(&certificates.client_flags("lost"), &why);
    let own = cluster.own_etcdctl();
    let lost = certificates.client_flags("lost");
    for command in [&["put", "k", "v"][..], &["lease", "grant", "5"]] {
        let error = wait_for_tls_error(&own, &lost, command, "error reading server preface");
        assert!(error.contains("context deadline exceeded"), "{error}");
    }
    attempt(&ctl, &valid, &["get", "k"]).expect("this certificate is not revoked");
    println!(
        "rejected: no certificate, an unknown authority, an expired and a revoked certificate"
    );
}

#[test]
fn connections_with_other_protocols_delay_no_client() {
    let certificates = Certificates::new();
    let mut cluster = prepare(&certificates, 1, &[]);
    cluster.start_all();
    let url = &cluster.members[0].client_url;
    let (_, address) = url.split_once("://").expect("the URL has a scheme");
    let address = address.to_owned();
    let silent: Vec<TcpStream> =
        (0..200).map(|_| TcpStream::connect(&address).expect("the member listens")).collect();
    let ctl = cluster.etcdctl("3.5.1");
    let valid = certificates.client_flags("client");
    attempt(&ctl, &valid, &["put", "k", "v"]).expect("silent connections delay no other client");

    let mut plain = TcpStream::connect(&address).expect("the member listens");
    plain.write_all(b"GET /health HTTP/1.1\r\nHost: x\r\n\r\n").expect("the member accepts it");
    let mut response = Vec::new();
    // The member closes the connection. It may send a TLS alert first.
    drop(plain.read_to_end(&mut response));
    assert!(!response.starts_with(b"HTTP"), "{response:?}");
    let why = "tls: first record does not look like a TLS handshake";
    cluster.members[0].wait_for_log(&[CLIENT_REJECTED, why]);

    let elsewhere = Subject { hosts: &["elsewhere.example"], ..Subject::here("m0") };
    certificates.issue(&certificates.ca, "m0", elsewhere);
    wait_for_tls_error(&ctl, &valid, &["get", "k"], "x509: ");
    // The silent connections are still open. They must not delay the member's shutdown either.
    assert_eq!(cluster.members[0].terminate().code(), Some(0));
    drop(silent);

    let mut plain = Cluster::start(1);
    let ctl = plain.etcdctl("3.5.1");
    let secured = ctl.to(&[plain.members[0].client_url.replacen("http", "https", 1)]);
    let refused = attempt(&secured, &valid, &["--command-timeout=1s", "get", "k"]);
    refused.expect_err("the member does not use TLS");
    ctl.run(&["put", "k", "v"]);
    assert!(plain.members[0].is_running());
    println!("200 silent connections, HTTP to HTTPS, HTTPS to HTTP, a certificate of another host");
}

/// Only peers with one of these common names are accepted.
const ALLOWED_PEERS_FLAG: &str = "--peer-cert-allowed-cn=m0,m1,m2";

#[test]
fn a_peer_with_a_wrong_name_is_rejected() {
    let certificates = Certificates::new();
    let cluster = prepare(&certificates, 3, &[ALLOWED_PEERS_FLAG]);
    let line = check_peer_is_rejected(&certificates, cluster);
    assert!(line.contains("\"ip-addresses\":[\"127.0.0.1\""), "{line}");
    println!("a peer with a wrong name is rejected until it has a valid certificate");
}

#[test]
fn a_peer_with_a_wrong_name_is_rejected_over_quic() {
    let certificates = Certificates::new();
    let cluster = prepare(&certificates, 3, &[ALLOWED_PEERS_FLAG, "--peer-transport=quic"]);
    check_peer_is_rejected(&certificates, cluster);
    println!("over QUIC, a peer with a wrong name is rejected too");
}

/// Starts the third member with a certificate that has a wrong common name, checks that the others
/// reject it, and then gives it a valid certificate. Returns the line in which the first member
/// logs the rejection.
fn check_peer_is_rejected(certificates: &Certificates, mut cluster: Cluster) -> String {
    // The trusted CA has signed this certificate, but its common name is not allowed.
    certificates.issue_for_member(&certificates.ca, "m2", "intruder");
    cluster.members[2].spawn();
    cluster.start_members(&[0, 1]);
    let expected = [PEER_REJECTED, "client certificate authentication failed"];
    let line = cluster.members[0].wait_for_log(&expected);
    assert!(line.contains("CN=intruder"), "the name of the certificate is not logged: {line}");
    // The rejected member logs the reason too, also for connections that it has opened.
    let expected = ["connection with remote peer", "remote error: tls: bad certificate"];
    cluster.members[2].wait_for_log(&expected);

    // With a valid certificate, the member joins without a restart of any member.
    certificates.issue_for_member(&certificates.ca, "m2", "m2");
    cluster.members[2].wait_until_ready();
    let ctl = cluster.etcdctl("3.5.1").to(&[cluster.members[2].client_url.clone()]);
    attempt(&ctl, &certificates.client_flags("client"), &["put", "k", "v"])
        .expect("the member serves clients");
    line
}

#[test]
fn certificates_and_the_ca_rotate_without_a_restart() {
    let certificates = Certificates::new();
    let mut cluster = prepare(&certificates, 1, &[]);
    cluster.start_all();
    let ctl = cluster.etcdctl("3.4.23");
    let client = certificates.client_flags("client");
    attempt(&ctl, &client, &["put", "k", "v"]).expect("the certificate is valid");
    certificates.issue(&certificates.ca, "former", Subject::here("client"));

    let next = Authority::new("the next authority");
    certificates.issue_for_member(&next, "m0", "m0");
    certificates.issue(&next, "client", Subject::here("client"));
    certificates.trust(&next);
    assert_eq!(attempt(&ctl, &client, &["get", "k"]).as_deref(), Ok("k\nv\n"));
    let former = certificates.client_flags("former");
    let refused = attempt(&ctl, &former, &["--command-timeout=1s", "get", "k"]);
    refused.expect_err("the old authority is not trusted any more");
    println!("certificate, key and authority are replaced while the member runs");
}

/// Starts a member with the flags that kubeadm passes to etcd 3.6 and later, and sends the probes
/// of kubeadm's manifest.
#[test]
fn a_member_accepts_kubeadms_flags_and_passes_its_probes() {
    let certificates = Certificates::new();
    let metrics = free_address();
    let flags = [
        "--feature-gates=InitialCorruptCheck=true",
        "--snapshot-count=10000",
        "--watch-progress-notify-interval=5s",
        &format!("--listen-metrics-urls=http://{metrics}"),
    ];
    let mut cluster = prepare(&certificates, 1, &flags);
    cluster.start_all();
    let prober = Client::new(vec![format!("http://{metrics}")]);
    for probe in ["livez", "readyz", "health?exclude=NOSPACE&serializable=true"] {
        eventually(WAIT_MAX, probe, || match prober.http_get(probe) {
            Ok((200, _)) => Ok(()),
            other => Err(format!("{other:?}")),
        });
    }
    println!("kubeadm's flags, and its probes");
}

#[test]
fn auto_tls_generates_self_signed_certificates() {
    let server = Server::under_test();
    let mut cluster = Cluster::prepare_secured(server, 1, &["--auto-tls", "--peer-auto-tls"]);
    cluster.start_all();
    let made = cluster.members[0].data_dir.join("fixtures/client/cert.pem");
    let trusting = [format!("--cacert={}", made.display())];
    for ctl in [cluster.etcdctl("3.4.23"), cluster.etcdctl("3.5.1")] {
        attempt(&ctl, &trusting, &["put", "k", "v"]).expect("the client trusts the certificate");
        let unverified = ["--insecure-transport=false", "--insecure-skip-tls-verify"];
        let unverified = unverified.map(str::to_owned);
        assert_eq!(attempt(&ctl, &unverified, &["get", "k"]).as_deref(), Ok("k\nv\n"));
    }
    println!("--auto-tls, --peer-auto-tls");
}

#[test]
fn the_gateway_works_over_tls_with_every_protocol() {
    let certificates = Certificates::new();
    // `--host-whitelist` does not apply with TLS.
    let mut cluster = prepare(&certificates, 1, &["--host-whitelist=other", "--bcrypt-cost=4"]);
    cluster.start_all();
    let check_all_protocols = |expected: &str| {
        let mut node = Command::new(harness::installed("bin/node"));
        node.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/blackbox/gateway.js"));
        node.arg(&cluster.members[0].client_url).arg(certificates.files.path());
        let output = node.output().expect("Node is installed");
        let printed = String::from_utf8_lossy(&output.stdout);
        assert_eq!(printed.matches(expected).count(), 3, "{output:?}");
    };
    check_all_protocols(r#""ID":"7""#);
    let ctl = cluster.etcdctl("3.5.1");
    let client = certificates.client_flags("client");
    attempt(&ctl, &client, &["user", "add", "root:r"]).expect("the user is new");
    attempt(&ctl, &client, &["auth", "enable"]).expect("the user root exists");
    check_all_protocols("CommonName of client sending a request against gateway");
}

#[test]
fn top_reports_that_it_needs_etcdd_if_the_server_is_etcd_with_tls() {
    let certificates = Certificates::new();
    let etcd = Server::at(Tools::installed().etcd_3_7());
    let mut cluster = prepare_with_server(&etcd, &certificates, 1, &[]);
    cluster.start_all();
    let result = attempt(&cluster.own_etcdctl(), &certificates.client_flags("client"), &["top"]);
    let result = result.expect_err("etcd has no such call");
    assert!(result.contains("status: 4") && result.contains("top needs etcdd"), "{result}");
}
