//! Tests client applications that compete for one lock. Some implement the lock with keys, and
//! others use the server's lock service. At most one may hold the lock at a time, even during a
//! leader change.

use std::collections::BTreeMap;
use std::process::Command;
use std::thread;

use integration::{Cluster, Consistency, Etcdctl, Process, Server, Tools, WAIT_MAX};

use crate::accounts;

/// How many times each client acquires the lock.
const ACQUISITIONS: usize = 15;

/// Commands that create the clients' user, and enable authentication.
const ACCOUNTS: [&str; 9] = [
    "user add root:root",
    "user grant-role root root",
    "user add alice:alice",
    "role add worker",
    "role grant-permission worker readwrite shared/ --prefix",
    "role grant-permission worker readwrite turns/ --prefix",
    "user grant-role alice worker",
    "auth enable",
    "auth status --user=root:root",
];

#[test]
fn lock_holders_never_overlap_across_a_leader_change() {
    let mut cluster = accounts::start(Server::under_test());
    let ctl = cluster.etcdctl("3.5.1");
    for command in ACCOUNTS {
        ctl.run(&command.split(' ').collect::<Vec<_>>());
    }
    let tools = Tools::installed();
    let clients = [
        ("go", Command::new(tools.client("client-go"))),
        ("rust", Command::new(tools.client("client-rust"))),
        ("java", tools.java_client()),
    ];
    let start = |(name, mut command): (&str, Command)| {
        command.env("ENDPOINTS", cluster.endpoints().join(","));
        command.args(["turns", "shared/lock", name, &ACQUISITIONS.to_string()]);
        Process::spawn(&mut command, None)
    };
    let clients: Vec<Process> = clients.into_iter().map(start).collect();
    let commands = ["3.5.1", "3.7"].map(|version| {
        let ctl = cluster.etcdctl(version);
        thread::spawn(move || lock_repeatedly(&ctl, version))
    });
    let wait_for_round = |round: usize| {
        for client in &clients {
            let line = client.wait_for_line(&format!("turn {round}"), WAIT_MAX);
            line.expect("each program gets the lock");
        }
    };
    wait_for_round(0);
    cluster.kill_leader();
    wait_for_round(ACQUISITIONS / 2);
    cluster.start_all();
    for mut client in clients {
        let status = client.wait(WAIT_MAX).expect("the program ends after its last turn");
        assert!(status.success(), "{status}:\n{}", client.tail(20));
    }
    for command in commands {
        command.join().expect("etcdctl gets the lock");
    }
    ctl.run(&["auth", "disable", "--user=root:root"]);
    check_mutual_exclusion(&cluster);
    cluster.check_same_data();
}

/// Acquires the lock repeatedly with `etcdctl`, and each time writes a `begin` and an `end` key
/// while holding it.
fn lock_repeatedly(ctl: &Etcdctl, worker: &str) {
    let flags = format!("--endpoints={} --user=alice:alice", ctl.endpoints.join(","));
    let mut acquired = 0;
    for attempt in 0.. {
        let put = |event: &str| {
            format!("{} {flags} put turns/{worker}/{attempt}/{event} x", ctl.path.display())
        };
        let script = format!("{} && {}", put("begin"), put("end"));
        let lock = ["--user=alice:alice", "lock", "shared/lock", "--", "sh", "-c", &script];
        // An attempt may fail while the leader changes.
        acquired += usize::from(ctl.try_run(&lock).is_ok());
        if acquired == ACQUISITIONS {
            return;
        }
    }
}

/// Checks that the critical sections do not overlap, using the revisions of their `begin` and `end`
/// keys.
fn check_mutual_exclusion(cluster: &Cluster) {
    let (_, records) = cluster
        .client()
        .prefix("turns/", Consistency::Linearizable)
        .expect("the cluster has a leader");
    let mut sections: BTreeMap<&str, (i64, Option<i64>)> = BTreeMap::new();
    for record in &records {
        let (section, event) = record.key.rsplit_once('/').expect("the key has several parts");
        match event {
            "begin" => sections.entry(section).or_default().0 = record.create_revision,
            _ => sections.entry(section).or_default().1 = Some(record.mod_revision),
        }
    }
    // A section without an `end` key was interrupted by the leader change.
    let mut sections: Vec<(i64, i64, &str)> = sections
        .into_iter()
        .filter_map(|(section, (begin, end))| Some((begin, end?, section)))
        .collect();
    sections.sort_unstable();
    for pair in sections.windows(2) {
        assert!(pair[0].1 < pair[1].0, "{} and {} overlap: {sections:?}", pair[0].2, pair[1].2);
    }
    assert!(sections.len() >= 4 * ACQUISITIONS, "{} turns", sections.len());
    println!("{} turns that do not overlap, leader killed and restarted", sections.len());
}
