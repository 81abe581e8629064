//! Tests `etcdd gateway start`, the TCP gateway that forwards connections to reachable members.

use std::process::Command;

use integration::{Cluster, Relay, Server, WAIT_MAX, eventually, free_address};

use crate::proxy::assert_refused;

#[test]
fn the_gateway_avoids_a_member_until_it_is_reachable_again() {
    // The members belong to different clusters, so that each serves requests without the other.
    let mut first = Cluster::start(1);
    let mut second = Cluster::start(1);
    let ids = [first.member_id(0), second.member_id(0)];
    let endpoints = [first.endpoints(), second.endpoints()].concat();
    let mut gateway = Relay::gateway(Server::under_test(), &endpoints, &["--retry-delay=50ms"]);
    let reached = || gateway.client().status().map(|status| status.member_id);
    let reach = |id: u64| {
        eventually(WAIT_MAX, "a connection to the member", || match reached() {
            Ok(found) if found == id => Ok(()),
            other => Err(format!("{other:?}")),
        });
    };
    ids.into_iter().for_each(reach);

    first.members[0].kill();
    assert_eq!([reached(), reached()], [Ok(ids[1]), Ok(ids[1])]);
    gateway.wait_for_log("deactivated endpoint");
    first.members[0].start();
    gateway.wait_for_log("\"activated\"");
    reach(ids[0]);

    gateway.process.terminate();
    assert_eq!(gateway.process.wait(WAIT_MAX).expect("it stops").code(), Some(0));
}

#[test]
fn the_gateway_refuses_bad_endpoints() {
    let own = free_address();
    for (endpoint, reason) in [
        (own.as_str(), "should not resolve to the gateway listen addr"),
        ("127.0.0.1", "error parsing endpoint"),
    ] {
        let mut command = Command::new(&Server::under_test().path);
        command.args(["gateway", "start", "--listen-addr", &own, "--endpoints", endpoint]);
        assert_refused(&mut command, reason);
    }
}

#[test]
fn the_help_lists_both_commands() {
    let help = integration::succeed(Command::new(&Server::under_test().path).arg("--help"));
    for name in ["gateway", "grpc-proxy"] {
        assert!(help.contains(&format!("\n  etcdd {name} start [flags]\n")), "{help}");
    }
}

#[test]
fn a_subcommand_name_can_be_a_flag_value() {
    for name in ["gateway", "grpc-proxy"] {
        let mut command = Command::new(&Server::under_test().path);
        let output = integration::succeed(command.args(["--name", name, "--version"]));
        assert!(output.starts_with("etcd Version"), "{output}");
    }
}
