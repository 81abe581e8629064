//! Runs Patroni and kube-apiserver behind HAProxy, while a cluster from `etcdd init` goes through
//! years' worth of maintenance: a CA rotation, a new quota, an address change and a machine
//! replacement.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::mpsc::{self, TryRecvError};
use std::thread;

use harness::{READY_LINE, installed, loopback_ip};
use integration::{Machine, Process, WAIT_MAX, eventually, free_address};
use serde_json::json;
use tempfile::TempDir;

use super::{EtcdApi, PatroniNode, START_TIMEOUT};
use crate::autopilot::identities::{TlsClient, cert_issue, http_exchange, make_certificate};
use crate::autopilot::{three_machines, wait_for_roles};

const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";

#[test]
fn patroni_and_kubernetes_survive_ca_rotation_reconfiguration_and_machine_changes() {
    let directory = TempDir::new().unwrap();
    let mut spare = Machine::new("c");
    let mut balancer = Machine::new("balancer");
    let address = balancer.change_address().url().replace("https://", "");
    let ([a, mut b, mut c], _) = three_machines(&["--tls-san", &balancer.host]);
    let urls = [a.url(), b.url(), c.url(), b.change_address().url(), spare.url()];
    let _haproxy = start_haproxy(directory.path(), &address, &urls);

    let patroni = TlsClient::issue(&a, "patroni", &["--prefix=/service/"]);
    let [cacert, cert, key] = patroni.files();
    let connection = json!({
        "hosts": [address], "use_proxies": true, "protocol": "https", "cacert": cacert,
        "cert": cert, "key": key,
    });
    let mut database = PatroniNode::new("first", directory.path(), EtcdApi::V3, connection);
    database.start();
    let kubernetes = TlsClient::issue(&a, "kubernetes", &["--kubeadm"]);
    make_certificate(directory.path().join("accounts.pem"), "accounts", None, &[]);
    let ports = [(); 2].map(|()| free_address().rsplit(':').next().unwrap().parse().unwrap());
    let start = |port: u16| start_api_server(directory.path(), port, &address, &kubernetes);
    let mut api_server = start(ports[0]);
    eventually(START_TIMEOUT, "a primary", || database.check_role("primary"));
    eventually(WAIT_MAX, "a table", || database.run_sql("create table entries (name text)"));
    let etcdctl = a.etcdctl();
    let leader_key = || {
        etcdctl.json(&["get", "/service/pair/leader"])["kvs"][0]["create_revision"]
            .as_i64()
            .unwrap()
    };
    let elected = leader_key();
    let database = &database;

    let count = thread::scope(|scope| {
        let (running, stopped) = mpsc::channel::<()>();
        let writer = scope.spawn(move || {
            let numbers = (0..).take_while(|_| stopped.try_recv() == Err(TryRecvError::Empty));
            numbers.inspect(|number| write(database, ports, *number)).count()
        });
        let old_serial = patroni.serial();
        etcdctl.run(&["ca", "start", "--nothing-leaked"]);
        cert_issue(&a, "patroni", &["--renew"]);
        // Patroni rereads its certificate files for each connection, but kube-apiserver reads its
        // CA only once, so a second one is started.
        etcdctl.run(&["cert", "revoke", &old_serial]);
        cert_issue(&a, "kubernetes", &["--renew", "--kubeadm"]);
        api_server = start(ports[1]);
        for step in [&["ca", "reissue"][..], &["ca", "finish", "--yes"]] {
            eventually(WAIT_MAX, step[1], || etcdctl.try_run(step));
        }
        etcdctl.run(&["config", "set", "quota-backend-bytes=4000000000"]);
        b.stop().spawn(&["move"]).wait_for(READY_LINE);
        c.process = None;
        let token = eventually(WAIT_MAX, "a token", || etcdctl.try_run(&["token", "create"]));
        spare.spawn(&["join", &token, "--replace"]).wait_for(READY_LINE);
        wait_for_roles(&etcdctl, "a b c", "");
        drop(running);
        writer.join().unwrap()
    });
    write(database, ports, count);
    let stored =
        spare.etcdctl().json(&["get", "--prefix", "/registry/configmaps/default/n-", "--limit=1"]);
    assert_eq!(stored["count"], count + 1);
    let process = database.process.as_ref().unwrap();
    let seen = process.lines().len();
    harness::until("a round of Patroni", || {
        process.lines()[seen..].concat().contains("the leader with the lock")
    });
    assert!(leader_key() == elected && !api_server.has_exited());
}

/// Writes to PostgreSQL and Kubernetes. PostgreSQL must accept the write on the first attempt,
/// while Kubernetes clients retry.
fn write(database: &PatroniNode, ports: [u16; 2], number: usize) {
    database.run_sql("insert into entries values ('one')").expect("Patroni keeps its primary");
    let body = json!({ "metadata": { "name": format!("n-{number}") } }).to_string();
    harness::until("a config map", || {
        let mut responses =
            ports.into_iter().flat_map(|port| call(port, &format!("POST {CONFIG_MAPS}"), &body));
        responses.any(|it| it.starts_with("201") || it.contains("AlreadyExists"))
    });
}

fn call(port: u16, head: &str, body: &str) -> Result<String, String> {
    let head = format!("{head}\nAuthorization: Bearer token\nContent-Type: application/json");
    http_exchange(TlsClient::from_pem(None).connect(&loopback_ip(), port, "http/1.1")?, &head, body)
}

fn start_haproxy(directory: &Path, address: &str, urls: &[String]) -> Process {
    let mut settings =
        format!("listen etcd\nmode tcp\nbind {address}\noption redispatch 1\nretries 5\n");
    for (number, url) in urls.iter().enumerate() {
        settings += &format!("server s{number} {} check\n", url.replace("https://", ""));
    }
    fs::write(directory.join("haproxy"), settings).expect("the folder is writable");
    Process::spawn(
        Command::new(installed("proxies/bin/haproxy"))
            .args(["-n", "450", "-f"])
            .arg(directory.join("haproxy")),
        None,
    )
}

fn start_api_server(directory: &Path, port: u16, address: &str, identity: &TlsClient) -> Process {
    fs::write(directory.join("tokens"), "token,admin,1,system:masters\n").expect("it is writable");
    let [ca, certificate, key] = identity.files();
    let host = loopback_ip();
    let flags = format!(
        "--etcd-servers=https://{address} --etcd-cafile={ca} --etcd-certfile={certificate} \
         --etcd-keyfile={key} --bind-address={host} --advertise-address={host} \
         --secure-port={port} --endpoint-reconciler-type=none --cert-dir=. \
         --token-auth-file=tokens --service-account-issuer=test \
         --service-account-key-file=accounts.pem --service-account-signing-key-file=accounts.pem"
    );
    let mut command = Command::new(installed("kubernetes/bin/kube-apiserver"));
    let process = Process::spawn(command.args(flags.split(' ')).current_dir(directory), None);
    eventually(START_TIMEOUT, "an API server", || {
        call(port, "GET /readyz", "")
            .ok()
            .filter(|it| it.starts_with("200"))
            .ok_or_else(|| process.tail(5))
    });
    process
}
