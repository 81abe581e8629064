//! Patroni and kube-apiserver behind HAProxy, while a cluster from `etcdd init` goes through the
//! changes of several years.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::mpsc::{self, TryRecvError};
use std::thread;

use harness::{READY_LINE, installed, own_host};
use integration::{Machine, PATIENCE, Process, eventually, free_address};
use serde_json::json;
use tempfile::TempDir;

use super::{Api, Node, START_TIMEOUT};
use crate::autopilot::identities::{Identity, cert_issue, certify, exchange};
use crate::autopilot::{three_machines, wait_for_roles};

const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";

#[test]
fn patroni_and_kubernetes_outlast_a_rotation_a_new_quota_a_move_and_a_replacement() {
    let (folder, mut spare, mut balancer) =
        (TempDir::new().unwrap(), Machine::new("c"), Machine::new("balancer"));
    let address = balancer.change_address().url().replace("https://", "");
    let ([a, mut b, mut c], _) = three_machines(&["--tls-san", &balancer.host]);
    let urls = [a.url(), b.url(), c.url(), b.change_address().url(), spare.url()];
    let _haproxy = start_haproxy(folder.path(), &address, &urls);

    let patroni = Identity::issue(&a, "patroni", &["--prefix=/service/"]);
    let [cacert, cert, key] = patroni.files();
    let connection = json!({
        "hosts": [address], "use_proxies": true, "protocol": "https", "cacert": cacert,
        "cert": cert, "key": key,
    });
    let mut database = Node::new("first", folder.path(), Api::V3, connection);
    database.start();
    let kubernetes = Identity::issue(&a, "kubernetes", &["--kubeadm"]);
    certify(folder.path().join("accounts.pem"), "accounts", None, &[]);
    let ports = [(); 2].map(|()| free_address().rsplit(':').next().unwrap().parse().unwrap());
    let start = |port: u16| start_api_server(folder.path(), port, &address, &kubernetes);
    let mut api_server = start(ports[0]);
    eventually(START_TIMEOUT, "a primary", || database.is("primary"));
    eventually(PATIENCE, "a table", || database.run("create table entries (name text)"));
    let etcdctl = a.etcdctl();
    let leader_key = || {
        etcdctl.json(&["get", "/service/pair/leader"])["kvs"][0]["create_revision"]
            .as_i64()
            .unwrap()
    };
    let (elected, database) = (leader_key(), &database);

    let count = thread::scope(|scope| {
        let (running, stopped) = mpsc::channel::<()>();
        let writer = scope.spawn(move || {
            let numbers = (0..).take_while(|_| stopped.try_recv() == Err(TryRecvError::Empty));
            numbers.inspect(|number| write(database, ports, *number)).count()
        });
        let former = patroni.serial();
        etcdctl.run(&["ca", "start"]);
        cert_issue(&a, "patroni", &["--renew"]);
        // Patroni reads its files for each connection, but an API server reads its CA only once.
        etcdctl.run(&["cert", "revoke", &former]);
        cert_issue(&a, "kubernetes", &["--renew", "--kubeadm"]);
        api_server = start(ports[1]);
        for step in ["reissue", "finish"] {
            eventually(PATIENCE, step, || etcdctl.attempt(&["ca", step]));
        }
        etcdctl.run(&["config", "set", "quota-backend-bytes=4000000000"]);
        b.stop().spawn(&["move"]).wait_for(READY_LINE);
        c.process = None;
        let token = eventually(PATIENCE, "a token", || etcdctl.attempt(&["token", "create"]));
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
    assert!(leader_key() == elected && !api_server.has_ended());
}

/// The database must accept each write at once. Clients of Kubernetes retry.
fn write(database: &Node, ports: [u16; 2], number: usize) {
    database.run("insert into entries values ('one')").expect("Patroni keeps its primary");
    let body = json!({ "metadata": { "name": format!("n-{number}") } }).to_string();
    harness::until("a config map", || {
        let mut responses =
            ports.into_iter().flat_map(|port| call(port, &format!("POST {CONFIG_MAPS}"), &body));
        responses.any(|it| it.starts_with("201") || it.contains("AlreadyExists"))
    });
}

fn call(port: u16, head: &str, body: &str) -> Result<String, String> {
    let head = format!("{head}\nAuthorization: Bearer token\nContent-Type: application/json");
    exchange(Identity::of_file(None).connect(&own_host(), port, "http/1.1")?, &head, body)
}

fn start_haproxy(folder: &Path, address: &str, urls: &[String]) -> Process {
    let mut settings =
        format!("listen etcd\nmode tcp\nbind {address}\noption redispatch 1\nretries 5\n");
    for (number, url) in urls.iter().enumerate() {
        settings += &format!("server s{number} {} check\n", url.replace("https://", ""));
    }
    fs::write(folder.join("haproxy"), settings).expect("the folder is writable");
    Process::spawn(
        Command::new(installed("proxies/bin/haproxy"))
            .args(["-n", "450", "-f"])
            .arg(folder.join("haproxy")),
        None,
    )
}

fn start_api_server(folder: &Path, port: u16, address: &str, identity: &Identity) -> Process {
    fs::write(folder.join("tokens"), "token,admin,1,system:masters\n").expect("it is writable");
    let ([ca, certificate, key], host) = (identity.files(), own_host());
    let flags = format!(
        "--etcd-servers=https://{address} --etcd-cafile={ca} --etcd-certfile={certificate} \
         --etcd-keyfile={key} --bind-address={host} --advertise-address={host} \
         --secure-port={port} --endpoint-reconciler-type=none --cert-dir=. \
         --token-auth-file=tokens --service-account-issuer=test \
         --service-account-key-file=accounts.pem --service-account-signing-key-file=accounts.pem"
    );
    let mut command = Command::new(installed("kubernetes/bin/kube-apiserver"));
    let process = Process::spawn(command.args(flags.split(' ')).current_dir(folder), None);
    eventually(START_TIMEOUT, "an API server", || {
        call(port, "GET /readyz", "")
            .ok()
            .filter(|it| it.starts_with("200"))
            .ok_or_else(|| process.tail(5))
    });
    process
}
