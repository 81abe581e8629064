//! Tests prefix quotas (`etcdctl quota`) and per-user limits (`etcdctl limit`).

use std::path::Path;
use std::process::Command;

use integration::{
    Cluster, Etcdctl, JoinMode, Load, RequestError, Server, Tools, User, WAIT_MAX, eventually,
    succeed,
};
use serde_json::{Value, json};

/// The gRPC code `ResourceExhausted`.
const EXHAUSTED: i64 = 8;

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

#[track_caller]
fn run(ctl: &Etcdctl, line: &str) -> String {
    ctl.run(&words(line))
}

/// Runs `etcdctl` until it succeeds. A new cluster rejects quotas and limits until it has raised
/// its command level, which enables these features.
#[track_caller]
fn run_with_retries(ctl: &Etcdctl, line: &str) -> String {
    eventually(WAIT_MAX, line, || ctl.try_run(&words(line)))
}

#[track_caller]
fn check_fails(ctl: &Etcdctl, line: &str, text: &str) {
    let error = ctl.try_run(&words(line)).expect_err(line);
    assert!(error.contains(text), "{line}: {error}");
}

fn json_rows(ctl: &Etcdctl, line: &str) -> Vec<Value> {
    let output = run_with_retries(ctl, &format!("{line} -w=json"));
    output.lines().map(|line| serde_json::from_str(line).expect(line)).collect()
}

/// Checks that a member has a quota of two keys for the prefix `a/`, and enforces it.
#[track_caller]
fn check_is_full(cluster: &Cluster, position: usize) {
    let member = &cluster.members[position];
    let ctl = cluster.own_etcdctl().to(std::slice::from_ref(&member.client_url));
    let expected = json!({"prefix": "a/", "bytes": 8, "keys": 2, "keys_max": 2});
    assert_eq!(json_rows(&ctl, "quota list"), [expected], "{}", member.name);
    let (code, message) = eventually(WAIT_MAX, "a refusal", || {
        match member.client().put("a/more", "v").expect_err("the prefix is full") {
            RequestError::Rejected { code, message } if message.contains("quota") => {
                Ok((code, message))
            }
            other => Err(other),
        }
    });
    assert!(code == EXHAUSTED && message.contains("a/"), "{code}: {message}");
}

/// Replaces the data of the only member with a snapshot file.
fn restore(cluster: &mut Cluster, etcdutl: &Path, file: &Path) {
    let member = &mut cluster.members[0];
    member.kill();
    member.wipe();
    succeed(&mut member.restore_command(etcdutl, file, &member.initial_cluster_entry()));
    member.start();
}

#[test]
fn a_full_prefix_refuses_growth_on_all_members_and_after_a_crash() {
    let mut cluster = Cluster::start(3);
    let ctl = cluster.own_etcdctl();
    run_with_retries(&ctl, "put a/1 v");
    assert_eq!(
        run_with_retries(&ctl, "quota set a/ --keys=2"),
        "\"a/\": bytes 4 B of unlimited, keys 1 of 2\n"
    );
    run_with_retries(&ctl, "put a/2 v");
    (0..3).for_each(|position| check_is_full(&cluster, position));
    run_with_retries(&ctl, "put b/1 v");
    assert_eq!(run_with_retries(&ctl, "alarm list"), "");
    let error = ctl.try_run_with_input(&["txn"], "\nput b/2 v\nput a/3 v\n\n\n");
    assert!(error.as_ref().is_err_and(|error| error.contains("quota")), "{error:?}");
    assert_eq!(run_with_retries(&ctl, "get b/2"), "");

    let (_, metrics) = cluster.members[0].client().http_get("metrics").expect("the member runs");
    let is_usage = |line: &str| line.contains("prefix=\"a/\"") && line.ends_with(" 8");
    assert!(metrics.lines().any(is_usage), "{metrics}");

    cluster.members.iter_mut().for_each(integration::Member::kill);
    cluster.start_all();
    (0..3).for_each(|position| check_is_full(&cluster, position));
    run_with_retries(&ctl, "del a/1");
    run_with_retries(&ctl, "put a/3 v");
    assert_eq!(run(&ctl, "quota delete a/"), "Quota of prefix \"a/\" deleted\n");
    run_with_retries(&ctl, "put a/4 v");
    cluster.check_same_data();
}

#[test]
fn a_byte_quota_allows_shrinking_and_makes_du_exact() {
    let cluster = Cluster::start(1);
    let ctl = cluster.own_etcdctl();
    // With more than 1,000 keys, `du` normally reports an estimate.
    let line = |at: usize| json!({"key": format!("a/b/{at}"), "value": "v".repeat(at % 7)});
    let lines: String = (0..3_000).map(|at| line(at).to_string() + "\n").collect();
    ctl.run_with_input(&["import", "-"], &lines);
    let quota = json_rows(&ctl, "quota set a/ --bytes=1KiB").remove(0);
    assert_eq!((&quota["bytes_max"], &quota["keys"]), (&json!(1024), &json!(3_000)));
    for flags in ["", "--depth=0", "--exact"] {
        let total =
            json_rows(&ctl, &format!("du a/ {flags}")).pop().expect("the last row is the sum");
        assert_eq!((&total["bytes"], &total["estimated"]), (&quota["bytes"], &json!(false)));
    }
    check_fails(&ctl, "put a/b/2 longer", "a/");
    run(&ctl, "put a/b/2 v");
    assert!(run(&ctl, "quota list -w=table").contains("BYTES MAX"));
    assert!(run(&ctl, "quota list -w=fields").contains("\"bytes_max\" : 1024\n"));
    assert!(run(&ctl, "quota list -w=protobuf").contains("a/"));
    run(&ctl, "del a/ --prefix");
    assert_eq!(run(&ctl, "quota list"), "\"a/\": bytes 0 B of 1.0 kB, keys 0 of unlimited\n");
}

#[test]
fn setting_one_limit_keeps_the_other_unless_it_is_replaced() {
    let cluster = Cluster::start(1);
    let ctl = cluster.own_etcdctl();
    run_with_retries(&ctl, "quota set a/b/ --bytes=1 --keys=1");
    for (line, expected) in [
        ("quota set a/ --keys=5", "bytes 0 B of unlimited, keys 0 of 5"),
        ("quota set a/ --bytes=2MB", "bytes 0 B of 2.0 MB, keys 0 of 5"),
        ("quota set a/ --keys=0", "bytes 0 B of 2.0 MB, keys 0 of 0"),
        ("quota set a/ --keys=7 --replace", "bytes 0 B of unlimited, keys 0 of 7"),
        ("limit set ann --watchers=3", "second unlimited, watchers 3"),
        ("limit set ann --requests-per-second=9", "second 9, watchers 3"),
        ("limit set ann --watchers=4", "second 9, watchers 4"),
        ("limit set ann --watchers=4 --replace", "second unlimited, watchers 4"),
    ] {
        let printed = run_with_retries(&ctl, line);
        assert!(printed.trim_end().ends_with(expected), "{line}: {printed}");
    }
}

#[test]
fn a_member_that_joins_by_a_snapshot_has_the_quotas() {
    let flags = ["--snapshot-count=100", "--snapshot-catchup-entries=50"];
    let mut cluster = Cluster::start_with(1, &flags);
    let ctl = cluster.own_etcdctl();
    for line in ["quota set a/ --keys=2", "put a/1 v", "put a/2 v"] {
        run_with_retries(&ctl, line);
    }
    let load = Load::start("load", cluster.endpoints(), 32);
    load.wait_for_more(1_000);
    load.finish();
    cluster.members[0].wait_for_log(&["saved snapshot"]);
    let joined = cluster.add_and_start(JoinMode::AsLearner);
    cluster.members[joined].wait_for_log(&["\"applied snapshot\""]);
    cluster.promote(joined);
    check_is_full(&cluster, joined);
    cluster.check_same_data();
}

#[test]
fn backups_keep_limits_and_etcd_restores_them() {
    let mut cluster = Cluster::start(1);
    let ctl = cluster.own_etcdctl();
    let file = cluster.path().join("restored");
    let target = cluster.path().join("backups").display().to_string();
    let save = || ctl.json(&["backup", "save", &target])["kind"].clone();
    run(&ctl, "put a/1 v");
    run(&ctl, "user add ann:ann");
    assert_eq!(save(), "first");
    run_with_retries(&ctl, "quota set a/ --keys=2");
    let limit = run(&ctl, "limit set ann --watchers=3");
    assert_eq!(limit, "\"ann\": requests per second unlimited, watchers 3\n");
    assert_eq!(save(), "changes");
    run(&ctl, "put a/2 v");
    assert_eq!(save(), "changes");
    ctl.run(&["backup", "restore", &target, &file.display().to_string()]);

    let etcdutl = Server::under_test().sibling("etcdutl");
    restore(&mut cluster, &etcdutl, &file);
    check_is_full(&cluster, 0);
    assert_eq!(run(&ctl, "limit list"), limit);

    cluster.members[0].terminate();
    let mut convert = Command::new(&etcdutl);
    convert.args(["convert", "--to=etcd", "--data-dir"]).arg(&cluster.members[0].data_dir);
    let output = convert.arg("--output-dir").arg(cluster.path().join("etcd")).output();
    let error = String::from_utf8_lossy(&output.expect("etcdutl runs").stderr).into_owned();
    assert!(error.contains("etcdctl quota delete"), "{error}");

    let tools = Tools::installed();
    let mut etcd = Cluster::start_server(&Server::at(tools.etcd_3_7()), 1, &[]);
    restore(&mut etcd, &tools.etcdctl("3.7").with_file_name("etcdutl"), &file);
    let ctl = etcd.own_etcdctl();
    assert_eq!(run(&ctl, "get a/ --prefix"), "a/1\nv\na/2\nv\n");
    run(&ctl, "put a/3 v");
}

#[test]
fn per_user_request_rate_and_watcher_limits_are_enforced() {
    let cluster = Cluster::start_with(1, &["--bcrypt-cost=4"]);
    let ctl = cluster.own_etcdctl();
    let setup = "user add root:root; user add ann:ann; role add all; user grant-role ann all; \
        role grant-permission all readwrite k; put k v; auth enable";
    for line in setup.split(';') {
        run(&ctl, line);
    }
    let [root, ann] = ["root", "ann"]
        .map(|name| Etcdctl { flags: vec![format!("--user={name}:{name}")], ..ctl.clone() });
    check_fails(&ann, "limit list", "permission denied");
    run_with_retries(&root, "limit set ann --watchers=1");
    let watch = words("watch k --rev=1");
    let first = ann.spawn(&watch);
    first.wait_for_line("PUT", WAIT_MAX).expect("the first watcher is created");
    let refused = ann.spawn(&watch).wait_for_line_with(&["watch was canceled", "ann"], WAIT_MAX);
    refused.expect("the second one is refused");
    root.spawn(&watch).wait_for_line("PUT", WAIT_MAX).expect("other users have no limit");
    drop(first);

    run(&root, "limit set ann --requests-per-second=1");
    let [mut limited, mut other] =
        ["ann", "root"].map(|name| cluster.client().with_user(Some(User(name))));
    let refusal = eventually(WAIT_MAX, "a refusal", || match limited.put("k", "v") {
        Err(failure @ RequestError::Rejected { code: EXHAUSTED, .. }) => Ok(failure),
        other => Err(format!("{other:?}")),
    });
    assert!(refusal.has_message("ann"), "{refusal}");
    run(&root, "limit delete ann");
    for _ in 0..10 {
        for client in [&mut limited, &mut other] {
            client.put("k", "v").expect("there is no limit");
        }
    }
}

#[test]
fn invalid_arguments_and_unsupported_servers_give_clear_errors() {
    let etcd = Cluster::start_server(&Server::at(Tools::installed().etcd_3_7()), 1, &[]);
    let ctl = etcd.own_etcdctl();
    for (line, text) in [
        ("quota list", "not supported"),
        ("quota set a/ --keys=1", "not supported"),
        ("limit delete ann", "not supported"),
        ("quota set a/", "needs --bytes or --keys"),
        ("quota set --keys=1", "needs one argument <prefix>"),
        ("quota set a/ --bytes=10XB", "\"10XB\" is not a size"),
        ("quota set a/ --keys=-1", "--keys must be at least 0"),
        ("quota list a/", "accepts no arguments"),
        ("limit set ann", "needs --requests-per-second or --watchers"),
        ("limit set ann --requests-per-second=0", "must be at least 1"),
    ] {
        check_fails(&ctl, line, text);
    }
}
