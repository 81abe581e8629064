//! Tests of `member`, `endpoint`, `alarm`, `defrag` and `move-leader`.

use harness::{WAIT_MAX, eventually};

use crate::pair::{ComparisonSide, EtcdctlPair};

#[test]
fn member_commands_match_etcd() {
    let pair = EtcdctlPair::start();
    pair.assert_same_in_all_formats(&["member", "list"]);
    check_learner_commands(&pair.ours);
    pair.assert_same(&["member", "list", "-w", "json", "--hex"]);
}

/// Adds, updates and removes a learner. The expected output is that of 3.7, because 3.5 prints
/// less.
fn check_learner_commands(side: &ComparisonSide) {
    let urls = "http://127.0.0.1:1,http://127.0.0.2:1";
    let b1 = "b 1=http://127.0.0.1:1,b 1=http://127.0.0.2:1";
    let m0 = "m0=PEER";
    let unsorted = "--peer-urls=http://127.0.0.2:1,http://127.0.0.1:1";
    let added = side.run(&["member", "add", "b 1", "--learner", unsorted], "");
    let added = side.normalize(&String::from_utf8_lossy(&added.out));
    let id = added.split_whitespace().nth(1).expect("the output names the member").to_owned();
    // IDs are padded with spaces.
    let normal = |text: &str| {
        let text = side.normalize(text).replace(&format!("Member {id:>16}"), "Member ID");
        (0..16).fold(text.replace(&id, "ID"), |text, _| text.replace("  C", " C"))
    };
    let accepted = [format!("{b1},{m0}"), format!("{m0},{b1}")].map(|listing| {
        format!(
            "Member ID added as learner to cluster CLUSTER\n\nETCD_NAME=\"b 1\"\n\
             ETCD_INITIAL_CLUSTER=\"{listing}\"\n\
             ETCD_INITIAL_ADVERTISE_PEER_URLS=\"{urls}\"\n\
             ETCD_INITIAL_CLUSTER_STATE=\"existing\"\n"
        )
    });
    assert!(accepted.contains(&normal(&added)), "{added}");
    let run = |arguments: &[&str]| {
        let outcome = side.run(arguments, "");
        assert_eq!(outcome.code, Some(0), "{}", outcome.err);
        normal(&String::from_utf8_lossy(&outcome.out))
    };
    let promoted = side.run(&["member", "promote", &id], "");
    let why = "can only promote a learner member which is in sync with leader";
    assert_eq!(promoted.err, format!("Error: etcdserver: {why}\n"));
    assert_eq!(promoted.code, Some(1));
    let list = run(&["member", "list"]);
    let mut lines: Vec<&str> = list.lines().collect();
    lines.sort_unstable();
    let unstarted = format!("ID, unstarted, , {urls}, , true");
    assert_eq!(lines, [&*unstarted, "MEMBER, started, m0, PEER, http://ENDPOINT, false"]);
    let message = |what: &str| format!("Member ID {what} cluster CLUSTER\n");
    let update = ["member", "update", &id, "--peer-urls=http://127.0.0.3:1"];
    assert_eq!(run(&update), message("updated in"));
    assert_eq!(run(&["member", "remove", &id]), message("removed from"));
}

#[test]
fn invalid_member_arguments_fail_as_in_etcd() {
    let pair = EtcdctlPair::start();
    pair.assert_same_for_each(&[
        &["member", "add"],
        &["member", "add", "b1"],
        &["member", "add", "b1", "http://127.0.0.1:1"],
        &["member", "add", "b1", "b2"],
        &["member", "add", "b1", "--peer-urls=zzz"],
        &["member", "add", "b1", "--peer-urls=http://a"],
        &["member", "add", "b1", "--peer-urls=http://a:1/x"],
        &["member", "remove"],
        &["member", "remove", "zz"],
        &["member", "remove", "1234"],
        &["member", "update", "1234"],
        &["member", "update", "1234", "--peer-urls=http://127.0.0.1:1"],
        &["member", "update", "1234", "--peer-urls=zzz"],
        &["member", "update", "1234", "--peer-urls=http://a:1/x"],
        &["member", "promote", "1234"],
        &["member", "promote", "-w", "table", "zz"],
    ]);
}

#[test]
fn endpoint_commands_match_etcd() {
    let pair = EtcdctlPair::start();
    for format in ["simple", "json"] {
        pair.assert_same(&["endpoint", "health", "-w", format]);
        pair.assert_same(&["endpoint", "health", "--cluster", "-w", format]);
    }
    let healthy = "ENDPOINT is healthy: successfully committed proposal: took = \n";
    assert_eq!(pair.assert_same(&["endpoint", "health"]), healthy);
    for side in [&pair.ours, &pair.theirs] {
        let out = side.run(&["endpoint", "status", "-w", "json"], "").out;
        let text = side.normalize(&String::from_utf8_lossy(&out));
        let prefix = "[{\"Endpoint\":\"ENDPOINT\",\"Status\":{\"header\":{\"cluster_id\":CLUSTER,\
                      \"member_id\":MEMBER,\"revision\":1,\"raft_term\":2},\"version\":\"3.5.1\",\
                      \"dbSize\":";
        assert!(text.starts_with(prefix), "{text}");
    }
    pair.assert_same(&["endpoint", "hashkv", "-w", "json"]);
    pair.assert_same(&["endpoint", "status", "-w", "protobuf"]);
    pair.assert_same(&["endpoint", "hashkv", "--rev=500"]);
    let no_member = ["--endpoints=127.0.0.1:1", "--command-timeout=2s"];
    // On a slow machine, the running member can miss the timeout, too.
    let outcome = eventually(WAIT_MAX, "answers of the running member", || {
        let [ours, theirs] = pair.outcomes(&[&no_member[..], &["endpoint", "health"]].concat(), "");
        let status = pair.ours.run(&[&no_member[..], &["endpoint", "status"]].concat(), "");
        if ours != theirs || status.out.is_empty() || !status.err.contains("connection refused") {
            return Err(format!("{ours:?}, {theirs:?}, {status:?}"));
        }
        Ok(status)
    });
    let why = "context deadline exceeded";
    let (logged, printed) = outcome.err.split_once('\n').expect("standard error has two lines");
    assert!(logged.contains("connection refused"), "{logged}");
    assert_eq!(printed, format!("Failed to get the status of endpoint 127.0.0.1:1 ({why})\n"));
    assert_eq!(outcome.code, Some(1));
    let out = pair.ours.normalize(&String::from_utf8_lossy(&outcome.out));
    assert!(out.starts_with("ENDPOINT, MEMBER, 3.5.1, , "), "{out}");
}

#[test]
fn alarm_defrag_and_move_leader_match_etcd() {
    let pair = EtcdctlPair::start();
    pair.assert_same_for_each(&[
        &["alarm", "list"],
        &["alarm", "list", "-w", "json"],
        &["alarm", "list", "-w", "fields"],
        &["alarm", "list", "-w", "table"],
        &["alarm", "list", "x"],
        &["alarm", "disarm", "x"],
        &["alarm", "disarm"],
        &["alarm", "disarm", "-w", "json"],
        &["move-leader"],
        &["move-leader", "zz"],
        &["move-leader", "1234"],
        &["move-leader", "MEMBER"],
        &["move-leader", "MEMBER", "-w", "json"],
    ]);
    for side in [&pair.ours, &pair.theirs] {
        let outcome = side.run(&["defrag"], "");
        let text = side.normalize(&String::from_utf8_lossy(&outcome.out));
        assert!(text.starts_with("Finished defragmenting etcd member[ENDPOINT]"), "{text}");
    }
}

#[test]
fn requests_fail_over_to_a_reachable_endpoint() {
    let pair = EtcdctlPair::start();
    let endpoints_flag = "--endpoints=127.0.0.1:1,ENDPOINT,127.0.0.1:2";
    for number in 0..4 {
        let value = number.to_string();
        assert_eq!(pair.assert_same(&["put", "k", &value, endpoints_flag]), "OK\n");
        assert_eq!(pair.assert_same(&["get", "k", endpoints_flag]), format!("k\n{value}\n"));
    }
}
