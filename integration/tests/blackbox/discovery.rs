//! Tests cluster discovery: members find each other through DNS SRV records, or through keys in
//! another cluster (the discovery service).

mod name_server;
mod unusable_records;

use std::fs;
use std::process::Command;

use integration::{Cluster, Member, Process, Server, WAIT_MAX, eventually, free_address};
use tls::authority::{Authority, Subject};

use self::name_server::NameServer;

/// Prepares members that have no `--initial-cluster` flag.
fn prepare_without_initial_cluster(members: usize, flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::prepare(Server::under_test(), members, flags);
    cluster.members.iter_mut().for_each(|member| member.remove_flags("--initial-cluster="));
    cluster
}

/// Runs a command until it exits, and checks its exit code and that its output contains `text`.
/// Returns the output.
#[track_caller]
fn check_exit(command: &mut Command, code: i32, text: &str) -> String {
    let mut process = Process::spawn(command, None);
    let status = process.wait(WAIT_MAX).unwrap_or_else(|why| panic!("{text}: {why}"));
    let output = process.lines().join("\n");
    assert!(status.code() == Some(code) && output.contains(text), "{status}: {output}");
    output
}

/// Builds an `etcdctl` command that discovers a cluster in the domain `a.test`.
fn etcdctl(dns: &NameServer, arguments: &[&str]) -> Command {
    let mut command = dns.for_command(Command::new(Server::under_test().sibling("etcdctl")));
    command.args(["--discovery-srv=a.test", "--endpoints=,"]).args(arguments);
    command
}

#[test]
fn members_and_clients_find_a_cluster_in_srv_records() {
    let cluster =
        prepare_without_initial_cluster(3, &["--discovery-srv=a.test", "--discovery-srv-name=x"]);
    let [a, b, other] = &cluster.members[..] else { panic!("there are three") };
    let dns = NameServer::start(&[
        ("_etcd-server-x._tcp.a.test", &a.peer_url),
        ("_etcd-server-x._tcp.a.test", &b.peer_url),
        ("_etcd-client-x._tcp.a.test", &b.client_url),
        ("_etcd-client-bad._tcp.a.test", "http://a,b=c:1"),
    ]);
    let command = |member: &Member| dns.for_command(member.command());
    check_exit(&mut command(other), 1, "cannot find local etcd member");
    check_exit(command(other).arg("--discovery-srv-name=y"), 1, "y._tcp.a.test: no such host");
    assert!(!other.data_dir.exists());
    let running = [a, b].map(|member| Process::spawn(&mut command(member), None));
    for process in &running {
        process.wait_for_line(Server::under_test().ready_line(), WAIT_MAX).expect("it joins");
    }
    let list = |suffix| etcdctl(&dns, &["member", "list", "--discovery-srv-name", suffix]);
    check_exit(&mut list("x"), 0, &format!("started, m0, {}", a.peer_url));
    check_exit(
        list("x").arg("--insecure-discovery=false"),
        2,
        "ignoring discovered insecure endpoint",
    );
    check_exit(&mut list("y"), 1, "dns lookup errors: ");
    check_exit(&mut list("bad"), 1, "invalid host name");
}

#[test]
fn secure_discovery_verifies_certificates() {
    let mut service = Cluster::prepare_secured(Server::under_test(), 1, &["--peer-auto-tls"]);
    let ca_issuer = Authority::new("an authority");
    let ca = service.path().join("ca.pem");
    fs::write(&ca, ca_issuer.certificate()).expect("it can be written");
    let url = service.members[0].client_url.clone();
    let subject =
        Subject { hosts: &["a.test", name_server::address(&url).0], ..Subject::here("m") };
    let pair = ca_issuer.certify(subject).write(service.path(), "m");
    let [ca, cert, key] =
        [&ca, &pair.certificate, &pair.key].map(|path| path.display().to_string());
    for (flag, file) in [("trusted-ca", &ca), ("cert", &cert), ("key", &key)] {
        service.members[0].add_flag(format!("--{flag}-file={file}"));
    }
    service.start_all();
    let dns = NameServer::start(&[
        ("_etcd-client-ssl._tcp.a.test", &url),
        ("_etcd-client-ssl._tcp.b.test", &url),
    ]);
    let mut put = etcdctl(&dns, &["put", "/_etcd/registry/t/_config/size", "1"]);
    put.args(["--insecure-discovery=false", "--cacert", &ca, "--cert", &cert, "--key", &key]);
    check_exit(&mut put, 0, "OK");
    // The certificate is valid for the member's address, but not for this domain.
    check_exit(
        put.args(["--discovery-srv=b.test", "--command-timeout=1s"]),
        1,
        "deadline exceeded",
    );

    let mut cluster = prepare_without_initial_cluster(1, &["--discovery-token=t"]);
    for (flag, value) in [("endpoints", url), ("cacert", ca), ("cert", cert), ("key", key)] {
        cluster.members[0].add_flag(format!("--discovery-{flag}={value}"));
    }
    cluster.start_all();
}

/// The Helm chart adds the port `founded` to its headless Service once the cluster serves.
#[test]
fn an_empty_pod_bootstraps_only_if_dns_says_that_its_service_is_unmarked() {
    const SERVICE: &str = "etcd-peers.shop.svc.cluster.test";
    let mut cluster = prepare_without_initial_cluster(1, &["--autopilot"]);
    let hosts = cluster.path().join("hosts").display().to_string();
    let member = &mut cluster.members[0];
    let url = member.peer_url.clone();
    let (address, port) = name_server::address(&url);
    fs::write(&hosts, format!("{address} {SERVICE}\n")).expect("it is writable");
    let script = r#"mount --bind "$0" /etc/hosts && exec "$@""#;
    member.set_launcher(&["unshare", "--mount", "sh", "-c", script, &hosts]);
    member.add_flag(format!("--autopilot-founders={url}"));
    member.add_flag(format!("--autopilot-peers=http://{SERVICE}:{port}"));
    let run_until = |command: &mut Command, text: &str| {
        Process::spawn(command, None).wait_for_line(text, WAIT_MAX).expect(text);
    };
    let marked = NameServer::start(&[(&format!("_founded._tcp.{SERVICE}"), &url)]);
    let unmarked = NameServer::start(&[(&format!("_peer._tcp.{SERVICE}"), &url)]);
    let ready = Server::under_test().ready_line();

    run_until(member.command().env("ETCDD_DNS_SERVER", free_address()), "waiting for DNS");
    run_until(&mut unmarked.for_command(member.command()), ready);
    run_until(&mut marked.for_command(member.command()), ready);
    member.wipe();
    let advice = "kubectl delete service etcd-peers --namespace shop";
    run_until(&mut marked.for_command(member.command()), advice);
    run_until(&mut unmarked.for_command(member.command()), ready);
}

#[test]
fn the_first_members_to_register_bootstrap_the_cluster() {
    let service = Cluster::start_with(1, &["--bcrypt-cost=4"]);
    let etcdctl = service.etcdctl("3.5.1");
    let endpoints = format!("--discovery-endpoints={}", service.members[0].client_url);
    let mut cluster = prepare_without_initial_cluster(
        3,
        &[&endpoints, "--discovery-token=t", "--discovery-user=root"],
    );
    let mut late = cluster.members[2].command();
    for (why, size) in [("size key not found", "0"), ("size key is bad", "2")] {
        check_exit(&mut late, 1, &format!("failed to join discovery cluster (discovery: {why})"));
        etcdctl.run(&["put", "/_etcd/registry/t/_config/size", size]);
    }
    eventually(WAIT_MAX, "a user", || etcdctl.try_run(&["user", "add", "root:sesame"]));
    etcdctl.run(&["auth", "enable"]);
    check_exit(late.env("ETCD_DISCOVERY_PASSWORD", "other"), 1, "authentication failed");
    cluster.members[0].add_flag("--discovery-password=sesame".to_owned());
    cluster.members[1].add_flag("--discovery-user=root:sesame".to_owned());
    // A member that is killed while it waits for peers keeps its registration.
    for _ in 0..2 {
        let first = &mut cluster.members[0];
        first.kill();
        first.spawn();
        first.wait_for_log(&["waiting for peers"]);
    }
    cluster.members[1].start();
    cluster.members[0].wait_until_ready();
    let key = format!("/_etcd/registry/t/members/{:x}", cluster.member_id(0));
    let registered = etcdctl.run(&["get", &key, "--user=root:sesame"]);
    assert_eq!(registered, format!("{key}\nm0={}\n", cluster.members[0].peer_url));
    let log =
        check_exit(late.env("ETCD_DISCOVERY_PASSWORD", "sesame"), 1, "discovery: cluster is full");
    for log in cluster.members.iter().map(|member| member.log_tail(usize::MAX)).chain([log]) {
        assert!(!log.contains("sesame"), "{log}");
    }
    // A member with data does not need the discovery service.
    drop(service);
    cluster.members[0].restart();
}
