//! Tests `etcdctl top`, and the permission checks of the `Inspect` service.

use integration::{Process, Server, WAIT_MAX, eventually};
use proto::inspectpb::UsageRequest;
use proto::inspectpb::inspect_client::InspectClient;
use serde_json::Value;
use tonic::transport::Channel;

use super::{check_fails, fill, rows, start};

/// Sums a column of the rows called `name` over all reports so far.
fn sum(top: &Process, name: &str, column: &str) -> u64 {
    let rows = top.lines().into_iter().map(|line| line.parse::<Value>().expect(&line));
    let rows = rows.filter(|row| row["name"] == name);
    rows.map(|row| row[column].as_u64().expect("a count")).sum()
}

#[test]
fn traffic_and_existing_watchers_are_summed_over_all_members() {
    let (mut cluster, ctl) = start(Server::under_test(), 2, &[]);
    let members = [0, 1].map(|at| ctl.to(&ctl.endpoints[at..=at]));
    ctl.run(&["put", "/w/x/1", "1"]);
    let watchers =
        members.each_ref().map(|ctl| ctl.spawn(&["watch", "/w/", "--prefix", "--rev=1"]));
    for watcher in &watchers {
        watcher.wait_for_line("PUT", WAIT_MAX).unwrap();
    }
    let arguments = ["top", "--cluster", "--by-host", "--interval=100ms", "-w=json"];
    let mut top = members[0].spawn(&arguments);
    top.wait_for_line_with(&["/w/", r#""watchers":2"#], WAIT_MAX).unwrap();
    // A loopback address is a different machine for each member, so `top` adds the member's name.
    let hosts = [0, 1].map(|at| format!("127.0.0.1 on {}", cluster.members[at].name));
    for host in &hosts {
        top.wait_for_line_with(&[host, r#""watchers":1"#], WAIT_MAX).unwrap();
    }
    for member in &members {
        member.run(&["put", "/w/x/y/z", &"x".repeat(10_000)]);
        member.run(&["get", "/w/x/y/z"]);
        member.run(&["get", "/w/x/y/z", "--stream"]);
        member.run(&["del", "/w/x/none"]);
        member.run_with_input(&["txn"], "\nput /t/a 1\nget /t/b\n\nput /never/a 1\n\n");
    }
    eventually(WAIT_MAX, "all traffic is reported", || {
        let requests = ["/w/x/", "/t/", "/never/"].map(|name| sum(&top, name, "requests"));
        let values = |name| ["received_bytes", "sent_bytes"].map(|of| sum(&top, name, of) / 10_000);
        match (requests, ["/w/x/", "/w/", &hosts[0], &hosts[1]].map(values)) {
            ([8, 4, 0], [[2, 4], [0, 4], [1, (4..)], [1, (4..)]]) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
    let lone = ctl.spawn(&["watch", "/t/a", "--rev=1"]);
    lone.wait_for_line("PUT", WAIT_MAX).unwrap();
    let once = ["top", "--count=1", "--interval=100ms", "--sort-by=watchers", "--limit=1"];
    let ranked = rows(&ctl, &once);
    assert!(ranked[0]["name"] == "/w/" && ranked[1]["name"].is_null(), "{ranked:?}");
    assert_eq!(ranked[1]["watchers"], 1);
    drop(watchers);
    eventually(WAIT_MAX, "closed watchers are not reported", || {
        let first = rows(&ctl, &once).remove(0);
        if first["name"] == "/t/" { Ok(()) } else { Err(first) }
    });
    cluster.members[1].kill();
    top.wait_for_line(&format!("Error: {}", ctl.endpoints[1]), WAIT_MAX).unwrap();
    assert_eq!(top.wait(WAIT_MAX).unwrap().code(), Some(1));
}

#[test]
fn permissions_are_checked() {
    let (_cluster, ctl) = start(Server::under_test(), 1, &["--bcrypt-cost=4"]);
    fill(&ctl, [("own/a/1", ""), ("secret", "")]);
    for command in [
        "user add root:r",
        "user add ann:a",
        "role add own",
        "role grant-permission own readwrite own/ --prefix",
        "user grant-role ann own",
        "auth enable",
    ] {
        ctl.run(&command.split(' ').collect::<Vec<_>>());
    }
    let ann = "--user=ann:a";
    let root = "--user=root:r";
    assert_eq!(rows(&ctl, &["du", "own/", ann])[0]["bytes"], 7);
    for command in ["du", "export", "top"] {
        check_fails(&ctl, &[command, ann], "permission denied");
    }
    // `du` already fails at its first range request, so only a direct call reaches the check in
    // `Usage`.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let refusal = runtime.block_on(async {
        let channel = Channel::from_shared(ctl.endpoints[0].clone()).unwrap().connect_lazy();
        let request = UsageRequest { key: "secret".into(), ..UsageRequest::default() };
        InspectClient::new(channel).usage(request).await.unwrap_err()
    });
    assert_eq!(refusal.message(), "etcdserver: user name is empty");
    let other = format!("--to-endpoints={}", ctl.endpoints[0]);
    check_fails(&ctl, &["diff", root, &other], "user name is empty");
    assert_eq!(ctl.run(&["diff", "own/", root, &other, "--to-user=ann:a"]), "");

    ctl.run(&["user", "grant-role", "ann", "root", root]);
    let top = ctl.spawn(&["top", "--interval=100ms", ann]);
    top.wait_for_line("PREFIX", WAIT_MAX).unwrap();
    ctl.run(&["user", "revoke-role", "ann", "root", root]);
    top.wait_for_line("permission denied", WAIT_MAX).unwrap();
}
