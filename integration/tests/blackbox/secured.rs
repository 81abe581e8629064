//! Members with certificates, tested with etcd's `etcdctl` and with ours.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use harness::{client_tls_flags, member_tls_flags, own_host};
use integration::{
    Client, Cluster, Etcdctl, PATIENCE, Server, Tools, eventually, free_address, repeat_if_spoiled,
};
use tempfile::TempDir;
use tls::authority::{Authority, Subject};

/// The log messages of a member that rejects the certificate of a client or of a peer.
const CLIENT_REJECTED: &str = "rejected connection on client endpoint";
const PEER_REJECTED: &str = "rejected connection on peer endpoint";

/// A folder with an authority and the certificates that it has signed.
pub(crate) struct Certificates {
    authority: Authority,
    files: TempDir,
}

impl Certificates {
    pub(crate) fn new() -> Self {
        let files = TempDir::with_prefix("etcdd-certificates-").expect("a temporary folder");
        let made = Self { authority: Authority::new("an authority"), files };
        made.trust(&made.authority);
        made.certify(&made.authority, "client", Subject::here("client"));
        made
    }

    fn path(&self, name: &str) -> PathBuf {
        self.files.path().join(name)
    }

    /// Makes this authority the only one that members and clients trust.
    fn trust(&self, authority: &Authority) {
        fs::write(self.path("ca.pem"), authority.certificate()).expect("the file can be written");
    }

    /// Creates the certificate in the files of a member, with this common name.
    fn certify_member(&self, authority: &Authority, member: &str, common_name: &str) {
        let subject = Subject { hosts: &["127.0.0.1", &own_host()], ..Subject::here(common_name) };
        self.certify(authority, member, subject);
    }

    /// Creates a certificate. Returns its serial number.
    fn certify(&self, authority: &Authority, name: &str, subject: Subject<'_>) -> u64 {
        let certified = authority.certify(subject);
        certified.write(self.files.path(), name);
        certified.serial
    }

    /// Certifies a member, and returns its flags for clients and for peers.
    pub(crate) fn of_member(&self, name: &str) -> Vec<String> {
        self.certify_member(&self.authority, name, name);
        member_tls_flags(self.files.path(), name)
    }

    /// The flags of an `etcdctl` that uses this certificate.
    pub(crate) fn of_client(&self, name: &str) -> Vec<String> {
        client_tls_flags(self.files.path(), name)
    }
}

/// Prepares a cluster in which each member has a certificate for its address, with additional
/// flags.
fn prepare(certificates: &Certificates, members: usize, flags: &[&str]) -> Cluster {
    prepare_of(Server::under_test(), certificates, members, flags)
}

pub(crate) fn prepare_of(
    server: &Server,
    certificates: &Certificates,
    members: usize,
    flags: &[&str],
) -> Cluster {
    let mut cluster = Cluster::prepare_secured(server, members, flags);
    for member in &mut cluster.members {
        for flag in certificates.of_member(&member.name) {
            member.add_flag(flag);
        }
    }
    cluster
}

/// Runs a command with these flags.
fn attempt(ctl: &Etcdctl, flags: &[String], arguments: &[&str]) -> Result<String, String> {
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    ctl.attempt(&[&flags[..], arguments].concat())
}

/// Repeats a command that must fail until its error contains `why`, and returns the error. A
/// rejected client retries until its timeout, which can end before the first handshake.
pub(crate) fn refusal(ctl: &Etcdctl, flags: &[String], arguments: &[&str], why: &str) -> String {
    eventually(PATIENCE, why, || {
        let arguments = [&["--command-timeout=1s"], arguments].concat();
        let error = attempt(ctl, flags, &arguments).expect_err("the handshake fails");
        if error.contains(why) { Ok(error) } else { Err(error) }
    })
}

#[test]
fn a_production_cluster_serves_clients_with_certificates() {
    repeat_if_spoiled(|| serve_clients_with_certificates(&[]));
    println!("three members, https for clients and peers; etcdctl 3.4.23, 3.5.1 and ours");
}

#[test]
fn a_production_cluster_over_quic_serves_clients_with_certificates() {
    repeat_if_spoiled(|| serve_clients_with_certificates(&["--peer-transport=quic"]));
    println!("three members, https for clients and QUIC for peers");
}

fn serve_clients_with_certificates(flags: &[&str]) {
    let certificates = &Certificates::new();
    let mut cluster = prepare(certificates, 3, flags);
    cluster.start_all();
    let client = certificates.of_client("client");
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
    // A linearizable read returns the new value at once, because the member asks the leader. A
    // serializable read returns it when the member has caught up.
    let found = attempt(&returned, &client, &["get", "greeting"]);
    assert_eq!(found.as_deref(), Ok("greeting\nmeanwhile\n"));
    eventually(PATIENCE, "the restarted member to catch up", || {
        match attempt(&returned, &client, &["get", "greeting", "--consistency=s"])?.as_str() {
            "greeting\nmeanwhile\n" => Ok(()),
            other => Err(other.to_owned()),
        }
    });
}

#[test]
fn a_client_with_an_invalid_certificate_is_rejected_and_logged() {
    let certificates = Certificates::new();
    let list = certificates.path("revoked.crl");
    fs::write(&list, certificates.authority.revoke(&[])).expect("the file can be written");
    let flag = format!("--client-crl-file={}", list.display());
    let mut cluster = prepare(&certificates, 1, &[&flag]);
    cluster.start_all();
    let ctl = cluster.etcdctl("3.5.1");
    let valid = certificates.of_client("client");
    attempt(&ctl, &valid, &["put", "k", "v"]).expect("the certificate is valid");

    let expired = Subject { is_expired: true, ..Subject::here("client") };
    certificates.certify(&certificates.authority, "expired", expired);
    let stranger = Authority::new("another authority");
    certificates.certify(&stranger, "stranger", Subject::here("client"));
    let member = &mut cluster.members[0];
    let mut refuse = |flags: &[String], why: &str| {
        // On a slow machine, the command can time out before its handshake.
        let line = eventually(PATIENCE, "the logged reason", || {
            let refused = attempt(&ctl, flags, &["--command-timeout=1s", "get", "k"]);
            refused.expect_err("the certificate is invalid");
            member.process().wait_for_line(why, Duration::ZERO)
        });
        assert!(line.contains(CLIENT_REJECTED), "{line}");
        assert!(line.contains("\"remote-addr\":\"127.0.0.1:"), "{line}");
    };
    refuse(&valid[..1], "tls: client didn't provide a certificate");
    refuse(&certificates.of_client("expired"), "certificate has expired or is not yet valid");
    refuse(&certificates.of_client("stranger"), "x509: certificate signed by unknown authority");

    let lost = certificates.certify(&certificates.authority, "lost", Subject::here("client"));
    attempt(&ctl, &certificates.of_client("lost"), &["get", "k"]).expect("it is not revoked yet");
    fs::write(&list, certificates.authority.revoke(&[lost])).expect("the file can be written");
    let why = format!("transport: certificate serial {lost:04x} revoked");
    refuse(&certificates.of_client("lost"), &why);
    let (own, lost) = (cluster.own_etcdctl(), certificates.of_client("lost"));
    for command in [&["put", "k", "v"][..], &["lease", "grant", "5"]] {
        let error = refusal(&own, &lost, command, "error reading server preface");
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
    let valid = certificates.of_client("client");
    attempt(&ctl, &valid, &["put", "k", "v"]).expect("silent connections delay no other client");

    let mut plain = TcpStream::connect(&address).expect("the member listens");
    plain.write_all(b"GET /health HTTP/1.1\r\nHost: x\r\n\r\n").expect("the member accepts it");
    let mut answer = Vec::new();
    // The member closes the connection. It may send a TLS alert first.
    drop(plain.read_to_end(&mut answer));
    assert!(!answer.starts_with(b"HTTP"), "{answer:?}");
    let why = "tls: first record does not look like a TLS handshake";
    cluster.members[0].wait_for_log(&[CLIENT_REJECTED, why]);

    let elsewhere = Subject { hosts: &["elsewhere.example"], ..Subject::here("m0") };
    certificates.certify(&certificates.authority, "m0", elsewhere);
    refusal(&ctl, &valid, &["get", "k"], "x509: ");
    // The silent connections are still open. They do not delay the exit of the member either.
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
const ALLOWED: &str = "--peer-cert-allowed-cn=m0,m1,m2";

#[test]
fn a_peer_with_a_wrong_name_is_rejected() {
    let certificates = Certificates::new();
    let cluster = prepare(&certificates, 3, &[ALLOWED]);
    let line = keep_outside(&certificates, cluster);
    assert!(line.contains("\"ip-addresses\":[\"127.0.0.1\""), "{line}");
    println!("a peer with a wrong name is rejected until it has a valid certificate");
}

#[test]
fn a_peer_with_a_wrong_name_is_rejected_over_quic() {
    let certificates = Certificates::new();
    let cluster = prepare(&certificates, 3, &[ALLOWED, "--peer-transport=quic"]);
    keep_outside(&certificates, cluster);
    println!("over QUIC, a peer with a wrong name is rejected too");
}

/// Starts the third member with a certificate that has a wrong name, checks that the others reject
/// it, and then gives it a valid certificate. Returns the log line of the first member.
fn keep_outside(certificates: &Certificates, mut cluster: Cluster) -> String {
    // The trusted authority has signed this certificate, but its name is not allowed.
    certificates.certify_member(&certificates.authority, "m2", "intruder");
    cluster.members[2].spawn();
    cluster.start_these(&[0, 1]);
    let told = [PEER_REJECTED, "client certificate authentication failed"];
    let line = cluster.members[0].wait_for_log(&told);
    assert!(line.contains("CN=intruder"), "the name of the certificate is not logged: {line}");
    // The rejected member logs the reason too, also for connections that it has opened.
    let told = ["connection with remote peer", "remote error: tls: bad certificate"];
    cluster.members[2].wait_for_log(&told);

    // With a valid certificate, the member joins without a restart of any member.
    certificates.certify_member(&certificates.authority, "m2", "m2");
    cluster.members[2].wait_until_ready();
    let ctl = cluster.etcdctl("3.5.1").to(&[cluster.members[2].client_url.clone()]);
    attempt(&ctl, &certificates.of_client("client"), &["put", "k", "v"])
        .expect("the member serves clients");
    line
}

#[test]
fn certificates_and_their_authority_are_replaced_without_a_restart() {
    let certificates = Certificates::new();
    let mut cluster = prepare(&certificates, 1, &[]);
    cluster.start_all();
    let ctl = cluster.etcdctl("3.4.23");
    let client = certificates.of_client("client");
    attempt(&ctl, &client, &["put", "k", "v"]).expect("the certificate is valid");
    certificates.certify(&certificates.authority, "former", Subject::here("client"));

    let next = Authority::new("the next authority");
    certificates.certify_member(&next, "m0", "m0");
    certificates.certify(&next, "client", Subject::here("client"));
    certificates.trust(&next);
    assert_eq!(attempt(&ctl, &client, &["get", "k"]).as_deref(), Ok("k\nv\n"));
    let former = certificates.of_client("former");
    let refused = attempt(&ctl, &former, &["--command-timeout=1s", "get", "k"]);
    refused.expect_err("the old authority is not trusted any more");
    println!("certificate, key and authority are replaced while the member runs");
}

/// Starts a member with the flags that kubeadm passes to etcd 3.6 and later, and sends the probes
/// of kubeadm's manifest.
#[test]
fn a_static_pod_of_kubeadm_is_started_and_probed() {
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
        eventually(PATIENCE, probe, || match prober.page(probe) {
            Ok((200, _)) => Ok(()),
            other => Err(format!("{other:?}")),
        });
    }
    println!("kubeadm's flags, and its probes");
}

#[test]
fn a_member_makes_certificates_for_itself() {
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
    // The list of hosts does not apply with TLS.
    let mut cluster = prepare(&certificates, 1, &["--host-whitelist=other", "--bcrypt-cost=4"]);
    cluster.start_all();
    let all_answer = |expected: &str| {
        let mut node = Command::new(harness::installed("bin/node"));
        node.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/blackbox/gateway.js"));
        node.arg(&cluster.members[0].client_url).arg(certificates.files.path());
        let output = node.output().expect("Node is installed");
        let printed = String::from_utf8_lossy(&output.stdout);
        assert_eq!(printed.matches(expected).count(), 3, "{output:?}");
    };
    all_answer(r#""ID":"7""#);
    let (ctl, client) = (cluster.etcdctl("3.5.1"), certificates.of_client("client"));
    attempt(&ctl, &client, &["user", "add", "root:r"]).expect("the user is new");
    attempt(&ctl, &client, &["auth", "enable"]).expect("the user root exists");
    all_answer("CommonName of client sending a request against gateway");
}

#[test]
fn top_names_etcdd_if_the_server_is_etcd_with_tls() {
    let certificates = Certificates::new();
    let etcd = Server::at(Tools::installed().etcd_3_7());
    let mut cluster = prepare_of(&etcd, &certificates, 1, &[]);
    cluster.start_all();
    let told = attempt(&cluster.own_etcdctl(), &certificates.of_client("client"), &["top"]);
    let told = told.expect_err("etcd has no such call");
    assert!(told.contains("status: 4") && told.contains("top needs etcdd"), "{told}");
}
