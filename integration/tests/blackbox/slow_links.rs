//! Tests that a member catches up over a slow link: a router limited to 5 Mbit/s, with a queue of
//! 1,000 packets. Pings and new connections wait for over two seconds in that queue.

use std::process::{self, Command};

use harness::READY_LINE;
use integration::{Cluster, MemberNetwork, Server, WAIT_MAX, succeed};

use crate::large_stores::{SHORT_LOG, count_lines, leave_behind};

/// The network namespaces of a router and of three members. Dropping it removes them.
struct Router {
    namespaces: Vec<String>,
    members: Vec<MemberNetwork>,
}

impl Router {
    fn new() -> Self {
        let id = process::id();
        let router = format!("slow{id}");
        let subnet = format!("198.19.{}", id % 256);
        let mut this = Self { namespaces: Vec::new(), members: Vec::new() };
        this.add_namespace(&router, "ip_forward", "1");
        // The first three ports lead to the members, and the last one to the test process.
        for port in 0..4 {
            let name = format!("{router}-{port}");
            let [gateway, host] = [1, 2].map(|number| format!("{subnet}.{}", 4 * port + number));
            let mut inside = String::new();
            if port < 3 {
                this.add_namespace(&name, "tcp_congestion_control", "reno");
                inside = format!("-n {name}");
                let prefix = ["ip", "netns", "exec", &name].map(str::to_owned).to_vec();
                let client_host = host.clone();
                let peer_host = host.clone();
                this.members.push(MemberNetwork { prefix, client_host, peer_host });
            }
            ip(&format!("{inside} link add {name} up type veth peer port{port} netns {router}"));
            ip(&format!("-n {router} link set port{port} up"));
            ip(&format!("-n {router} addr add {gateway}/30 dev port{port}"));
            ip(&format!("{inside} addr add {host}/30 dev {name}"));
            ip(&format!("{inside} route add {subnet}.0/24 via {gateway}"));
        }
        let limit = "tbf rate 5mbit burst 32kb limit 1514000";
        ip(&format!("netns exec {router} tc qdisc add dev port2 root {limit}"));
        this
    }

    fn add_namespace(&mut self, name: &str, setting: &str, value: &str) {
        ip(&format!("netns add {name}"));
        self.namespaces.push(name.to_owned());
        ip(&format!("-n {name} link set lo up"));
        let script = format!("echo {value} > /proc/sys/net/ipv4/{setting}");
        succeed(Command::new("ip").args(["netns", "exec", name, "sh", "-c", &script]));
    }
}

impl Drop for Router {
    fn drop(&mut self) {
        self.namespaces.iter().for_each(|name| ip(&format!("netns delete {name}")));
    }
}

fn ip(arguments: &str) {
    succeed(Command::new("ip").args(arguments.split_whitespace()));
}

#[test]
fn a_member_receives_24_mb_in_one_snapshot_or_from_the_log() {
    let router = Router::new();
    for (flags, snapshots) in [(&SHORT_LOG[..], 1), (&SHORT_LOG[..1], 0)] {
        let mut cluster =
            Cluster::prepare_in_networks(&router.members, Server::under_test(), 3, flags);
        cluster.start_all();
        leave_behind(&mut cluster, 2, 24);
        let member = &mut cluster.members[2];
        member.spawn();
        // At the link's rate, the transfer alone takes 40 seconds.
        member.process().wait_for_line(READY_LINE, 3 * WAIT_MAX).expect("the member catches up");
        cluster.wait_for_same_hashes();
        assert_eq!(count_lines(&mut cluster.members[2], "receiving database snapshot"), snapshots);
    }
}
