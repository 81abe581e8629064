//! Tests of members that use TLS for clients and peers.

use std::fs;
use std::path::PathBuf;

use harness::{loopback_ip, member_tls_flags};
use server::{Config, Error, Member};
use tempfile::TempDir;
use tls::authority::{Authority, Subject};
use tls::{Connector, Settings};

use crate::test_node::{
    TestNode, add_voter, file_names, get, initial_cluster, put, start, start_all, stop, stop_all,
};

/// The ALPN protocol of clients and peers.
const ALPN_PROTOCOLS: [&[u8]; 1] = [b"h2"];

/// The certificate files of the members and one client, which all trust the same CAs.
struct TestPki {
    files: TempDir,
}

impl TestPki {
    fn new() -> Self {
        Self { files: TempDir::new().expect("a temporary directory") }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.files.path().join(name)
    }

    /// Replaces the trusted CA bundle.
    fn trust(&self, cas: &[&Authority]) {
        let text: String = cas.iter().map(|ca| ca.certificate()).collect();
        fs::write(self.path("ca.pem"), text).expect("the disk is writable");
    }

    /// Replaces all certificates with new ones from `ca`.
    fn issue_all(&self, ca: &Authority, nodes: &[TestNode]) {
        ca.certify(Subject::here("client")).write(self.files.path(), "client");
        for node in nodes {
            let subject =
                Subject { hosts: &["127.0.0.1", &loopback_ip()], ..Subject::here(&node.name) };
            ca.certify(subject).write(self.files.path(), &node.name);
        }
    }

    fn client(&self) -> Connector {
        let pair =
            tls::Pair { certificate: self.path("client.pem"), key: self.path("client-key.pem") };
        let trusted = Some(self.path("ca.pem"));
        Connector::new(
            &Settings { own: Some(pair), trusted, ..Settings::default() },
            &ALPN_PROTOCOLS,
        )
    }

    fn config(&self, node: &TestNode, cluster: &str, extra_flags: &[&str]) -> Config {
        let tls = member_tls_flags(self.files.path(), &node.name);
        let mut flags: Vec<&str> = tls.iter().map(String::as_str).collect();
        // The strict check would reject membership changes until all members had been connected for
        // a while.
        flags.push("--strict-reconfig-check=false");
        flags.extend(extra_flags);
        node.config(cluster, &flags)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn certificates_and_their_ca_are_rotated_while_members_run() {
    let pki = TestPki::new();
    let nodes = ["a", "b", "c"].map(|name| TestNode::with_tls(name, pki.client()));
    let cluster = initial_cluster(&nodes);
    let old_ca = Authority::new("the former");
    let new_ca = Authority::new("the next");
    pki.trust(&[&old_ca]);
    pki.issue_all(&old_ca, &nodes);
    let starting = nodes.iter().map(|node| start(pki.config(node, &cluster, &[])));
    let mut members = futures_util::future::join_all(starting).await;
    put(&nodes[0], "k", "1").await;
    for node in &nodes {
        assert_eq!(get(node, "k").await.as_deref(), Some(&b"1"[..]));
    }

    pki.trust(&[&old_ca, &new_ca]);
    pki.issue_all(&new_ca, &nodes);
    pki.trust(&[&new_ca]);
    // The restarted member trusts only the new CA, so it can rejoin only if its peers present their
    // new certificates.
    let third = members.pop().expect("there are three");
    stop(third).await;
    put(&nodes[0], "k", "2").await;
    members.push(start(pki.config(&nodes[2], &cluster, &[])).await);
    for node in &nodes {
        assert_eq!(get(node, "k").await.as_deref(), Some(&b"2"[..]));
    }
    stop_all(members).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_joins_over_tls() {
    let pki = TestPki::new();
    let nodes = ["a", "b"].map(|name| TestNode::with_tls(name, pki.client()));
    let ca = Authority::new("an authority");
    pki.trust(&[&ca]);
    pki.issue_all(&ca, &nodes);
    let [first, second] = &nodes;
    let one = start(pki.config(first, &first.initial_cluster_entry(), &[])).await;
    add_voter(first, &second.peer_url).await.expect("it is added");
    let both = format!("{},{}", first.initial_cluster_entry(), second.initial_cluster_entry());
    let two = start(pki.config(second, &both, &["--initial-cluster-state=existing"])).await;
    put(second, "k", "v").await;
    assert_eq!(get(first, "k").await.as_deref(), Some(&b"v"[..]));
    stop(two).await;
    drop(one);
}

#[tokio::test(flavor = "multi_thread")]
async fn auto_tls_generates_self_signed_certificates() {
    let insecure = Settings { trusts_any_server: true, ..Settings::default() };
    let insecure = || Connector::new(&insecure, &ALPN_PROTOCOLS);
    let mut nodes = ["a", "b", "c"].map(|name| TestNode::with_tls(name, insecure()));
    let members = start_all(&nodes, &["--auto-tls", "--peer-auto-tls"]).await;
    put(&nodes[0], "k", "v").await;
    for node in &nodes {
        assert_eq!(get(node, "k").await.as_deref(), Some(&b"v"[..]));
        for kind in ["client", "peer"] {
            let mut generated = file_names(&node.dir.path().join("data/fixtures").join(kind));
            generated.sort();
            assert_eq!(generated, ["cert.pem", "key.pem"]);
        }
    }
    // A client can verify the member by trusting its self-signed certificate.
    let trusted = Some(nodes[0].dir.path().join("data/fixtures/client/cert.pem"));
    let verifying = Connector::new(&Settings { trusted, ..Settings::default() }, &ALPN_PROTOCOLS);
    nodes[0].connector = Some(verifying);
    assert_eq!(get(&nodes[0], "k").await.as_deref(), Some(&b"v"[..]));
    stop_all(members).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_certificate_files_prevent_startup() {
    let pki = TestPki::new();
    let node = TestNode::with_tls("a", pki.client());
    let error = Member::start(pki.config(&node, &node.initial_cluster_entry(), &[])).await;
    let error = error.err().expect("the files are missing");
    let path = pki.path("a.pem").display().to_string();
    assert_eq!(error.to_string(), format!("open {path}: no such file or directory"));
    assert!(matches!(error, Error::Tls(_)), "{error:?}");
    assert_eq!(file_names(node.dir.path()), [""; 0]);
}
