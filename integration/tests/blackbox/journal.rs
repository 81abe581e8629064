//! Tests clusters with `--consensus=journal`, whose entries are ordered by a log in PostgreSQL (the
//! journal) instead of by Raft. The tests run a real PostgreSQL.
//!
//! A leader steps down if its database stalls, so each step waits for its result.

mod durability;
mod losses;
mod members;
mod networks;
mod outages;
mod settings;
mod tools;

use std::path::Path;
use std::process::Command;

use integration::postgres::Postgres;
use integration::{
    Cluster, Consistency, Etcdctl, Member, Server, WAIT_MAX, eventually, retry_if_flaky,
};
use rustix::process::Signal;

/// Members expire after ten election timeouts, and some tests wait for that.
const SHORT_TIMEOUTS: [&str; 2] = ["--heartbeat-interval=50", "--election-timeout=500"];

#[test]
fn keys_watches_leases_locks_and_users_are_shared_by_all_members() {
    retry_if_flaky(|| {
        let database = Postgres::start();
        // The tables and the cluster do not exist yet, so all members race to create them.
        let mut cluster = Cluster::start_journaled(&database.url(), 3, &["--bcrypt-cost=4"]);
        let leader = cluster.leader();
        let [leader, first, second] =
            [0, 1, 2].map(|offset| etcdctl_at(&cluster, (leader + offset) % 3));

        let watch = second.spawn(&["watch", "key", "--rev=1"]);
        for (value, writer, reader) in [("one", &first, &second), ("two", &leader, &first)] {
            writer.run(&["put", "key", value]);
            assert_eq!(reader.run(&["get", "key"]), format!("key\n{value}\n"));
            watch.wait_for_line(value, WAIT_MAX).expect("the event arrives");
        }
        check_leases(&first, &second);
        check_lock(&first, &second);
        cluster.check_same_data();

        first.run(&["user", "add", "root:root"]);
        first.run(&["user", "add", "guest:guest"]);
        second.run(&["auth", "enable"]);
        leader.run(&["--user=root:root", "put", "key", "three"]);
        assert_eq!(first.run(&["--user=root:root", "get", "key"]), "key\nthree\n");
        second.wait_for_rejection(&["--user=guest:guest", "get", "key"], "permission denied");
    });
}

fn check_leases(first: &Etcdctl, second: &Etcdctl) {
    let grant = |ttl: &str| {
        let id = first.json(&["lease", "grant", ttl])["ID"].as_i64();
        format!("{:x}", id.expect("a lease has an id"))
    };
    let short = grant("2");
    let long = grant("600");
    second.run(&["put", "leased", "here", &format!("--lease={long}")]);
    assert!(second.run(&["lease", "keep-alive", "--once", &long]).contains("TTL(600)"));
    assert!(first.run(&["lease", "timetolive", "--keys", &long]).contains("[leased]"));
    second.run(&["lease", "revoke", &long]);
    assert_eq!(first.run(&["get", "leased"]), "");
    eventually(WAIT_MAX, "the expiry of a lease", || {
        let listed = second.try_run(&["lease", "list"])?;
        if listed.contains(&short) { Err(listed) } else { Ok(()) }
    });
}

fn check_lock(first: &Etcdctl, second: &Etcdctl) {
    let holder = first.spawn(&["lock", "--ttl=600", "mutex"]);
    holder.wait_for_line("mutex/", WAIT_MAX).expect("the lock is free");
    let waiter = second.spawn(&["lock", "--ttl=600", "mutex"]);
    eventually(WAIT_MAX, "a waiting key", || {
        let keys = first.try_run(&["get", "mutex/", "--prefix", "--keys-only"])?;
        if keys.matches("mutex/").count() == 2 { Ok(()) } else { Err(keys) }
    });
    assert!(!waiter.lines().concat().contains("mutex/"), "two clients hold the lock");
    holder.signal(Signal::INT);
    waiter.wait_for_line("mutex/", WAIT_MAX).expect("the lock is handed on");
}

/// Returns etcd's own `etcdctl`, with one member as its only endpoint.
fn etcdctl_at(cluster: &Cluster, position: usize) -> Etcdctl {
    cluster.etcdctl("3.7").to(&cluster.endpoints()[position..=position])
}

/// Writes a key through a member.
#[track_caller]
fn put(member: &Member, key: &str) {
    let mut client = member.client();
    eventually(WAIT_MAX, "a put", || client.put(key, "value"));
}

/// Returns whether a linearizable read finds `key`. Afterwards, the member has applied all earlier
/// writes.
#[track_caller]
fn has_key(member: &Member, key: &str) -> bool {
    let mut client = member.client();
    eventually(WAIT_MAX, "a read", || client.get(key, Consistency::Linearizable)).is_some()
}

/// Sums the member's metric series that start with `prefix`. Returns 0 if there are none.
#[track_caller]
fn metric(member: &Member, prefix: &str) -> f64 {
    let (_, page) = eventually(WAIT_MAX, "the metrics", || member.client().http_get("metrics"));
    let series = page.lines().filter(|line| line.starts_with(prefix));
    series.filter_map(|line| line.rsplit_once(' ')?.1.parse::<f64>().ok()).sum()
}

/// Builds the command that restores a snapshot file into the database, as a cluster called `name`.
fn restore_command(file: &Path, database: &Postgres, name: &str) -> Command {
    let mut command = Command::new(Server::under_test().sibling("etcdutl"));
    command.args(["snapshot", "restore"]).arg(file);
    command.args(["--journal", &database.url(), "--journal-cluster", name]);
    command
}
