//! Tests a cluster in which one member runs another CPU architecture under an emulator, alongside
//! native members.
//!
//! `ETCDD_FOREIGN` is the directory with the foreign binaries, and `ETCDD_EMULATOR` is the command
//! that runs them. `cargo xtask integration arm64` sets both.

use std::env;
use std::path::PathBuf;

use integration::{
    Cluster, Consistency, Etcdctl, Ledger, Load, Member, Server, WAIT_MAX, eventually,
};

/// More writes than the log retains, so that a member which has missed them needs a snapshot.
const WRITES: u64 = 200;

/// The long timeouts allow for the slow emulator.
const FLAGS: [&str; 4] = [
    "--election-timeout=5000",
    "--heartbeat-interval=500",
    "--snapshot-catchup-entries=10",
    "--snapshot-count=20",
];

fn required_env(name: &str) -> String {
    env::var(name)
        .unwrap_or_else(|_| panic!("{name} is not set: run cargo xtask integration arm64"))
}

/// Makes a member run the foreign binary from its next start on.
fn make_foreign(member: &mut Member) {
    let path = PathBuf::from(required_env("ETCDD_FOREIGN")).join("etcdd");
    member.replace_binary(&Server { path, ..Server::under_test().clone() });
    member.set_launcher(&Vec::from_iter(required_env("ETCDD_EMULATOR").split_whitespace()));
}

fn make_native(member: &mut Member) {
    member.replace_binary(Server::under_test());
    member.set_launcher(&[]);
}

/// Writes keys with a new prefix through one member, and records them. A continuous load on other
/// members would outrun an emulated one, which would then never catch up.
fn write_through(member: &Member, writes: u64, ledgers: &mut Vec<(String, Ledger)>) {
    let prefix = format!("load-{:02}", ledgers.len());
    let load = Load::start(&prefix, vec![member.client_url.clone()], 4);
    load.wait_for_more(writes);
    ledgers.push((prefix, load.finish()));
}

#[test]
fn both_architectures_exchange_writes_snapshots_and_directories() {
    let mut cluster = Cluster::prepare(Server::under_test(), 3, &FLAGS);
    make_foreign(&mut cluster.members[2]);
    cluster.start_all();
    let mut ledgers = Vec::new();
    for (sender, receiver) in [(0, 2), (2, 0)] {
        cluster.make_leader(sender);
        // The sender trims its log in the background, after it has synced its engine. Until then,
        // the receiver can still catch up from the log.
        let has_received = [1, 2, 4, 8].into_iter().any(|factor| {
            cluster.members[receiver].kill();
            write_through(&cluster.members[sender], factor * WRITES, &mut ledgers);
            cluster.members[receiver].start();
            write_through(&cluster.members[receiver], WRITES, &mut ledgers);
            cluster.members[receiver].snapshots_applied() > 0
        });
        assert!(has_received, "member {sender} has sent no snapshot");
        cluster.check_same_data_so_far();
    }
    cluster.check_same_data();

    // A snapshot file from the foreign member must have the same hash as the cluster.
    let etcdctl = cluster.own_etcdctl().with_long_timeout();
    let file = cluster.path().join("saved.db");
    let file = file.to_str().expect("temporary paths are UTF-8");
    etcdctl.to(&cluster.endpoints()[2..]).run(&["snapshot", "save", file]);
    let hash =
        |etcdctl: &Etcdctl| etcdctl.json(&["endpoint", "hashkv"])[0]["HashKV"]["hash"].clone();
    let before = hash(&etcdctl);
    let mut etcdutl = std::process::Command::new(Server::under_test().sibling("etcdutl"));
    let hashed = integration::succeed(etcdutl.args(["hashkv", file]));
    assert!(hashed.starts_with(&format!("{before}, ")), "{hashed} instead of {before}");

    // Both members that start now have a data directory that the other architecture has written.
    cluster.members.iter_mut().for_each(Member::kill);
    make_foreign(&mut cluster.members[0]);
    make_native(&mut cluster.members[2]);
    cluster.start_members(&[0, 2]);
    for position in [0, 2] {
        let mut client = cluster.members[position].client();
        eventually(WAIT_MAX, "a read", || client.get("any", Consistency::Linearizable));
        for (prefix, ledger) in &ledgers {
            ledger.check_exclusive(prefix, &mut client, Consistency::Serializable);
        }
        assert_eq!(hash(&etcdctl.to(&cluster.endpoints()[position..=position])), before);
    }
}
