//! Tests mixed clusters, in which etcd and etcdd members run together: one full migration, and the
//! operations that are rejected. `etcdctl migrate` calls a mixed cluster "open", and an etcdd-only
//! cluster "closed". `tests/migration` covers the other etcd releases.

#[path = "../migration/row.rs"]
mod row;

use std::process::Command;

use integration::{
    Cluster, Consistency, Etcdctl, JoinMode, Member, Server, Tools, WAIT_MAX, eventually,
};
use ureq::Agent;

/// The command that errors suggest when a mixed cluster rejects an operation.
const FINISH: &str = "etcdctl migrate finish";

#[test]
fn members_of_etcd_3_6_move_to_etcdd_and_back() {
    row::run("3.6");
}

#[test]
fn an_outdated_etcd_with_authentication_needs_a_flag() {
    const FLAG: &str = "--unsafe-allow-outdated-etcd";
    let (mut cluster, etcd) = start_etcd("3.5.1", 2, &["--bcrypt-cost=4"]);
    let mut etcdctl = cluster.own_etcdctl().to(&cluster.endpoints()[1..]);
    for command in [&["user", "add", "root:root"][..], &["auth", "enable"]] {
        etcdctl.run(command);
    }
    etcdctl.flags.push("--user=root:root".to_owned());
    etcdctl.run(&["put", "kept", "by etcd"]);
    check_problem(&etcdctl, "3.5.30");
    check_conversion_is_rejected(&mut cluster.members[1], &etcd, FLAG);

    cluster.members[1].add_flag(FLAG.to_owned());
    cluster.members[1].restart_as(Server::under_test());
    let read = eventually(WAIT_MAX, "a read", || etcdctl.try_run(&["get", "kept"]));
    assert_eq!(read, "kept\nby etcd\n");
}

#[test]
fn v2_keys_survive_the_migration() {
    let (mut cluster, _) = start_etcd("3.5.1", 2, &["--enable-v2"]);
    let member = &mut cluster.members[1];
    eventually(WAIT_MAX, "a put of the v2 API", || match put_v2(member, "a") {
        (200 | 201, _) => Ok(()),
        other => Err(format!("{other:?}")),
    });
    // Write once more, because the commit index becomes durable only with the next entry.
    put(member, "other");
    let output = cluster.own_etcdctl().output(&["migrate", "check"], "");
    assert!(String::from_utf8_lossy(&output.stdout).contains("has v2 keys"), "{output:?}");
    cluster.members.iter_mut().for_each(|member| member.restart_as(Server::under_test()));
    let etcdctl = cluster.own_etcdctl();
    eventually(WAIT_MAX, FINISH, || etcdctl.try_run(&["migrate", "finish"]));
    // After this write, the member has applied the entry that makes the cluster etcdd-only.
    put(&cluster.members[1], "closed");
    let (status, text) = cluster.members[1].client().http_get("v2/keys/a").expect("etcdd answers");
    assert!(status == 200 && text.contains(r#""value":"1""#), "{status}: {text}");
}

#[test]
fn a_mixed_cluster_refuses_what_etcd_cannot_apply() {
    let (mut cluster, _) = start_etcd("3.5.1", 2, &[]);
    cluster.members[1].add_flag("--enable-v2".to_owned());
    cluster.members[1].restart_as(Server::under_test());
    let etcdctl = cluster.own_etcdctl().to(&cluster.endpoints()[1..]);
    let (status, text) = put_v2(&cluster.members[1], "a");
    assert!(status >= 400 && text.contains(FINISH), "{status}: {text}");
    etcdctl.wait_for_rejection(&["downgrade", "enable", "3.4"], FINISH);
    let error = etcdctl.try_run(&["migrate", "finish"]).expect_err("a member runs etcd");
    assert!(error.contains("cannot finish: ") && error.contains("runs etcd"), "{error}");
    // This write needs both members, so it shows that no entry has crashed etcd.
    put(&cluster.members[0], "after the refusals");
    cluster.wait_for_same_hashes();
}

#[test]
fn etcd_joins_a_cluster_bootstrapped_by_etcdd_only_after_migrate_reopen() {
    let etcd = Server::at(Tools::installed().etcd("3.7"));
    let mut cluster = Cluster::start(1);
    put(&cluster.members[0], "before etcd");
    cluster.terminate(0);
    let mut etcdutl = Command::new(Server::under_test().sibling("etcdutl"));
    etcdutl.args(["convert", "--to", "etcd", "--data-dir"]).arg(&cluster.members[0].data_dir);
    let refusal = harness::output(&mut etcdutl, "", WAIT_MAX);
    let error = String::from_utf8_lossy(&refusal.stderr);
    assert!(!refusal.status.success() && error.contains("migrate reopen"), "{error}");
    cluster.start_all();

    let etcdctl = cluster.own_etcdctl();
    let early = cluster.add(JoinMode::AsLearner);
    let member = &mut cluster.members[early];
    member.replace_binary(&etcd);
    member.spawn();
    member.wait_for_log(&["failed to publish local member"]);
    let error = etcdctl.try_run(&["migrate", "reopen"]).expect_err("the learner does not answer");
    assert!(error.contains("cannot reopen: "), "{error}");
    member.kill();
    let listed = etcdctl.run(&["member", "list"]);
    let row = listed.lines().find(|row| row.contains(&member.peer_url)).expect("it was added");
    assert!(row.contains("unstarted"), "etcd has joined a closed cluster: {row}");
    etcdctl.remove_member(row.split(',').next().expect("a row begins with the id"));

    let output = eventually(WAIT_MAX, "reopen", || etcdctl.try_run(&["migrate", "reopen"]));
    assert!(output.contains("the cluster is open for etcd 3.7"), "{output}");
    let late = cluster.add(JoinMode::AsLearner);
    cluster.wait_until_listed(late);
    cluster.members[late].replace_binary(&etcd);
    cluster.members[late].start();
    cluster.promote(late);
    cluster.wait_for_same_hashes();
    let read = cluster.members[late].client().get("before etcd", Consistency::Serializable);
    assert!(matches!(read, Ok(Some(_))), "{read:?}");
}

fn start_etcd(release: &str, members: usize, flags: &[&str]) -> (Cluster, Server) {
    let cluster = Cluster::start_genuine(release, members, flags);
    let etcd = cluster.members[0].server().clone();
    (cluster, etcd)
}

/// Checks that `migrate check` fails, and reports a problem that contains `text`.
pub(crate) fn check_problem(etcdctl: &Etcdctl, text: &str) {
    let output = etcdctl.output(&["migrate", "check"], "");
    let report = String::from_utf8_lossy(&output.stdout);
    let is_named = report.lines().any(|line| line.starts_with("problem: ") && line.contains(text));
    let is_counted = report.lines().last().is_some_and(|last| last.starts_with("not ready: "));
    assert!(is_named && is_counted && output.status.code() == Some(1), "{output:?}");
}

/// Checks that etcdd exits with `text` when started on a member's data directory, and that etcd can
/// still start on that directory.
fn check_conversion_is_rejected(member: &mut Member, etcd: &Server, text: &str) {
    member.terminate();
    member.replace_binary(Server::under_test());
    member.fail_to_start(&[r#""level":"fatal""#, text]);
    member.replace_binary(etcd);
    member.start();
}

pub(crate) fn put(member: &Member, key: &str) {
    let mut client = member.client();
    eventually(WAIT_MAX, "a put", || client.put(key, ""));
}

/// Sets a key through the v2 API. Returns the response's status and body.
pub(crate) fn put_v2(member: &Member, key: &str) -> (u16, String) {
    let config = Agent::config_builder().http_status_as_error(false).proxy(None);
    let agent = config.timeout_global(Some(WAIT_MAX)).build().new_agent();
    let sent =
        agent.put(format!("{}/v2/keys/{key}", member.client_url)).send_form([("value", "1")]);
    let mut response = sent.expect("the member answers");
    let text = response.body_mut().read_to_string().expect("the answer is text");
    (response.status().as_u16(), text)
}
