//! Tests DNS discovery with SRV records that lead to no member.

use std::process::Command;

use integration::{Client, Cluster, JoinMode, Process, Server, WAIT_MAX, eventually, free_address};

use super::check_exit;
use super::name_server::NameServer;

#[test]
fn a_record_that_does_not_resolve_stops_a_bootstrap_but_not_a_join() {
    let mut cluster = Cluster::start(1);
    let position = cluster.add(JoinMode::AsLearner);
    let dns = NameServer::start(&[
        ("_etcd-server._tcp.a.test", &cluster.members[0].peer_url),
        ("_etcd-server._tcp.a.test", &cluster.members[position].peer_url),
        // The system resolver rejects a name that starts with a hyphen, without a query.
        ("_etcd-server._tcp.a.test", "http://-absent.invalid:1"),
    ]);
    let member = &mut cluster.members[position];
    member.remove_flags("--initial-cluster=");
    member.add_flag("--discovery-srv=a.test".to_owned());
    let command = || dns.for_command(member.command());
    check_exit(command().arg("--initial-cluster-state=new"), 1, "delete its SRV record");
    let joining = Process::spawn(&mut command(), None);
    joining.wait_for_line(Server::under_test().ready_line(), WAIT_MAX).expect("it joins");
}

#[test]
fn a_gateway_without_a_valid_record_falls_back_only_to_explicit_endpoints() {
    let cluster = Cluster::start(1);
    let url = &cluster.members[0].client_url;
    let address = free_address();
    let dns = NameServer::start(&[("_etcd-client._tcp.a.test", url)]);
    let mut command = dns.for_command(Command::new(&Server::under_test().path));
    command.args(["gateway", "start", "--discovery-srv=a.test", "--listen-addr", &address]);
    check_exit(&mut command, 1, "--insecure-discovery or --endpoints");
    let _gateway = Process::spawn(command.args(["--endpoints", url]), None);
    let mut client = Client::new(vec![format!("http://{address}")]);
    eventually(WAIT_MAX, "a put", || client.put("a", "1"));
}
