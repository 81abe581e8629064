//! Tests of `lock` and `elect`. Their keys end with a lease ID, which differs between the two
//! servers.

use harness::Process;

use crate::pair::EtcdctlPair;

/// A lock's default lease is so short that it can expire on a slow machine.
const TTL: &str = "--ttl=3600";

/// Returns the next lines of a running command, with lease IDs replaced by `ID`.
fn lines(running: &Process, count: usize) -> Vec<String> {
    let line = |line: String| match line.split_once('/') {
        Some((name, id)) if i64::from_str_radix(id, 16).is_ok() => format!("{name}/ID"),
        _ => line,
    };
    running.next_lines(count).into_iter().map(line).collect()
}

#[test]
fn a_command_runs_under_a_lock() {
    let pair = EtcdctlPair::start();
    let script = "echo ${ETCD_LOCK_KEY%/*} $ETCD_LOCK_REV \"$@\"; cat; exit 3";
    for _ in 0..2 {
        pair.assert_same(&["lock", TTL, "l", "--", "sh", "-c", script, "sh", "-x", "y"]);
    }
    assert_eq!(pair.assert_same(&["lock", TTL, "l", "echo", "done"]), "done\n");
    pair.assert_same(&["lock", "l", "--ttl=0", "true"]);
    pair.assert_same(&["lock", TTL, "l", "--", "sh", "-c", "kill $$"]);
    pair.assert_same(&["lock", TTL, "l", "/nonexistent"]);
    pair.assert_same(&["lock", TTL, "l", "nonexistent"]);
    pair.assert_same(&["get", "l", "--prefix"]);
}

#[test]
fn a_signal_releases_a_lock() {
    let pair = EtcdctlPair::start();
    let holders = pair.start_both(&["lock", TTL, "l"]);
    for holder in &holders {
        assert_eq!(lines(holder, 2), ["l/ID", ""]);
    }
    let waiting = pair.start_both(&["lock", TTL, "l", "echo", "next"]);
    for (holder, waiting) in holders.into_iter().zip(waiting) {
        holder.terminate();
        assert_eq!(holder.wait_for_exit(), Some(0));
        assert_eq!(lines(&waiting, 1), ["next"]);
        assert_eq!(waiting.wait_for_exit(), Some(0));
    }
    assert_eq!(pair.assert_same(&["get", "l", "--prefix"]), "");
}

#[test]
fn a_leader_is_observed_until_it_resigns() {
    let pair = EtcdctlPair::start();
    let observers = pair.start_both(&["elect", "-l", "e"]);
    let leaders = pair.start_both(&["elect", "e", "v1"]);
    for running in leaders.iter().chain(&observers) {
        assert_eq!(lines(running, 2), ["e/ID", "v1"]);
    }
    let candidates = pair.start_both(&["elect", "e", "v2"]);
    for leader in leaders {
        leader.terminate();
        assert_eq!(leader.wait_for_exit(), Some(0));
    }
    for running in candidates.iter().chain(&observers) {
        assert_eq!(lines(running, 2), ["e/ID", "v2"]);
    }
    for running in candidates.into_iter().chain(observers) {
        running.terminate();
        assert_eq!(running.wait_for_exit(), Some(0));
    }
    assert_eq!(pair.assert_same(&["get", "e", "--prefix"]), "");
}

#[test]
fn invalid_arguments_fail_as_in_etcd() {
    let pair = EtcdctlPair::start();
    pair.assert_same_for_each(&[
        &["lock"],
        &["lock", "l", "-w", "table"],
        &["lock", "l", "--ttl=x"],
        &["lock", "l", "--ttl=99999999999", "true"],
        &["elect"],
        &["elect", "e"],
        &["elect", "e", "v", "-l"],
        &["elect", "e", "v", "w"],
        &["elect", "e", "v", "-w", "table"],
    ]);
}
