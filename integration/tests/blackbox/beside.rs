//! Tests mixed clusters, in which etcdd members run alongside etcd members: unusual log entries
//! that careless clients cause, and members whose states diverge.

use integration::{
    Cluster, Consistency, Etcdctl, JoinMode, Server, Tools, User, WAIT_MAX, eventually,
};
use proto::OUT_OF_SERVICE;

use crate::doctor::{Report, commands_in, run_in_shell, shell};
use crate::migration::{check_problem, put, put_v2};

/// A protobuf message whose first field is a name in Latin-1, which is not valid UTF-8.
const NON_UTF8_NAME: &[u8] = b"\x0a\x06m\xfcller";

/// Restarts these etcd members as etcdd, and makes the first member the leader.
fn migrate_members(cluster: &mut Cluster, positions: &[usize]) {
    for position in positions {
        cluster.members[*position].restart_as(Server::under_test());
    }
    cluster.make_leader(0);
}

/// Returns etcdd's `etcdctl`, connected to the first member.
fn first_etcdctl(cluster: &Cluster) -> Etcdctl {
    cluster.own_etcdctl().to(&cluster.endpoints()[..1])
}

fn run_all(etcdctl: &Etcdctl, commands: &str) {
    for command in commands.split(';') {
        etcdctl.run(&command.split_whitespace().collect::<Vec<_>>());
    }
}

/// Waits until all members serve and have the same state.
fn wait_until_equal(etcdctl: &Etcdctl) {
    eventually(WAIT_MAX, "equal states", || etcdctl.try_run(&["migrate", "status"]));
}

/// Waits until a member is out of service. Returns the error in its status.
fn wait_until_out_of_service(cluster: &Cluster, position: usize) -> String {
    let mut client = cluster.members[position].client();
    eventually(WAIT_MAX, "the member is out of service", || {
        let errors = client.status().map_err(|error| error.to_string())?.errors;
        errors.into_iter().find(|error| error.starts_with(OUT_OF_SERVICE)).ok_or(String::new())
    })
}

/// Creates a history for which the hashes of etcd and of release 0.1.2 differ.
fn delete_all_and_put_one(etcdctl: &Etcdctl) {
    run_all(etcdctl, "put a 1; put a 2; put b 1; compact 4 --physical");
    etcdctl.run_with_input(&["txn"], "\ndel a --from-key\nput a 3\n\n\n");
}

#[test]
fn names_that_are_not_utf_8_change_nothing() {
    let mut cluster = Cluster::start_genuine("3.6", 3, &["--bcrypt-cost=4"]);
    let mut etcdctl = first_etcdctl(&cluster);
    run_all(&etcdctl, "user add root:root; auth enable");
    cluster.user = Some(User("root"));
    etcdctl.flags = vec!["--user=root:root".to_owned()];
    let mut anonymous = cluster.members[0].client();
    let mut send_all = || {
        for method in ["UserGet", "UserDelete", "UserAdd", "RoleGet", "RoleAdd", "RoleDelete"] {
            let response = anonymous.send(&format!("/etcdserverpb.Auth/{method}"), NON_UTF8_NAME);
            assert!(
                response.as_ref().is_err_and(|it| it.has_message("user name is empty")),
                "{response:?}"
            );
        }
    };
    // etcdd first sees these entries in the WAL that it converts, and then while it runs, under
    // both an etcd and an etcdd leader.
    send_all();
    etcdctl.run(&["put", "stored", ""]);
    migrate_members(&mut cluster, &[1, 2]);
    send_all();
    cluster.make_leader(1);
    send_all();
    wait_until_equal(&etcdctl);
}

#[test]
fn members_that_cannot_apply_an_entry_keep_voting_and_explain_how_to_replace_them() {
    let mut cluster = Cluster::start_genuine("3.6", 3, &[]);
    migrate_members(&mut cluster, &[1, 2]);
    cluster.make_leader(1);
    let etcdctl = first_etcdctl(&cluster);
    let etcd = cluster.members[0].server().clone();
    let watching = etcdctl.to(&cluster.endpoints()[1..2]).spawn(&["watch", "--prefix", ""]);
    eventually(WAIT_MAX, "an event", || {
        put(&cluster.members[0], "early");
        watching.lines().first().cloned().ok_or("none")
    });
    cluster.make_leader(0);
    cluster.members[0]
        .client()
        .send("/etcdserverpb.Auth/RoleAdd", NON_UTF8_NAME)
        .expect("etcd adds it");
    wait_until_out_of_service(&cluster, 2);
    for restarts in [false, true] {
        if restarts {
            cluster.members.iter_mut().for_each(integration::Member::kill);
            cluster.start_all();
        }
        put(&cluster.members[0], "later");
        let mut client = cluster.members[1].client();
        let read = client.get("early", Consistency::Serializable);
        assert!(read.as_ref().is_err_and(|it| it.has_message(OUT_OF_SERVICE)), "{read:?}");
        let code = |path| client.http_get(path).expect("the member answers").0;
        assert_eq!(["livez", "readyz", "health"].map(code), [200, 503, 503]);
        eventually(WAIT_MAX, "etcd leads", || (cluster.leader() == 0).then_some(()).ok_or("no"));
    }
    assert!(!watching.lines().iter().any(|line| line == "later"));
    // Clients that have all endpoints fail over to a healthy member.
    for etcdctl in [cluster.etcdctl("3.7"), cluster.own_etcdctl()] {
        (0..6).for_each(|_| drop(etcdctl.run(&["put", "any", "member"])));
    }
    let status = etcdctl.output(&["migrate", "status"], "");
    let is_open = String::from_utf8_lossy(&status.stdout).contains("cluster: open for etcd 3.6");
    assert!(is_open && status.status.code() == Some(1), "{status:?}");
    let at_etcdd = etcdctl.to(&cluster.endpoints()[1..2]);
    at_etcdd
        .wait_for_rejection(&["migrate", "status", "--command-timeout=1s"], "at another member");
    let report = Report::wait_for(&etcdctl, &[], &["member-out-of-service m1"]);
    let command = report.command("member-out-of-service", "migrate status", &[]);
    let status = harness::output(&mut shell(&command), "", WAIT_MAX);
    assert!(String::from_utf8_lossy(&status.stdout).contains("member remove"), "{status:?}");

    for position in [1, 2] {
        let notice = wait_until_out_of_service(&cluster, position);
        run_in_shell(commands_in(&notice).next().expect("it names a command"));
        cluster.members[position].wait_for_exit();
    }
    let added = cluster.add(JoinMode::AsLearner);
    cluster.wait_until_listed(added);
    cluster.members[added].replace_binary(&etcd);
    cluster.members[added].start();
}

#[test]
fn a_too_deep_v2_key_does_not_break_the_quorum_even_in_a_snapshot() {
    let mut cluster = Cluster::start_genuine("3.5.1", 3, &["--enable-v2", "--snapshot-count=5"]);
    migrate_members(&mut cluster, &[1]);
    let deep = "d/".repeat(100) + "key";
    assert_eq!(put_v2(&cluster.members[0], &deep).0, 201);
    wait_until_out_of_service(&cluster, 1);
    check_problem(&first_etcdctl(&cluster), "more than 60 levels");
    // etcd retains 5,000 entries for slow followers, so write more than that to force a snapshot.
    cluster.members[1].kill();
    let load = integration::Load::start("load", cluster.endpoints()[..1].to_vec(), 16);
    load.wait_for_more(5_100);
    drop(load);
    cluster.members[1].start();
    assert!(cluster.members[1].snapshots_applied() > 0);
    cluster.members[2].kill();
    put(&cluster.members[0], "with the vote of etcdd");
    assert!(wait_until_out_of_service(&cluster, 1).contains("too deep"));
}

#[test]
fn permissions_for_a_reversed_range_are_checked_as_in_etcd() {
    let mut cluster = Cluster::start_genuine("3.7", 2, &["--bcrypt-cost=4"]);
    migrate_members(&mut cluster, &[1]);
    let mut root = first_etcdctl(&cluster);
    run_all(&root, "user add root:root; user add u:u; role add r; user grant-role u r");
    for prefix in ["/a/", "/b/", "/c/"] {
        root.run(&["role", "grant-permission", "r", "--prefix", "readwrite", prefix]);
    }
    root.run(&["auth", "enable"]);
    let user = Etcdctl { flags: vec!["--user=u:u".to_owned()], ..root.clone() };
    let txn =
        |end| user.try_run_with_input(&["txn"], &format!("\ndel /c/old {end}\nput /c/x 1\n\n\n"));
    assert!(txn("/a/old").is_err_and(|error| error.contains("permission denied")));
    assert!(txn("/b/old").is_ok());
    root.flags.push("--user=root:root".to_owned());
    assert_eq!(root.to(&cluster.endpoints()[1..]).json(&["get", "/c/x"])["kvs"][0]["version"], 1);
    wait_until_equal(&root);
}

#[test]
fn the_cluster_version_follows_an_etcd_upgrade() {
    let mut cluster = Cluster::start_genuine("3.6", 3, &[]);
    migrate_members(&mut cluster, &[2]);
    let newer = Server::at(Tools::installed().etcd("3.7"));
    cluster.members[..2].iter_mut().for_each(|member| member.restart_as(&newer));
    cluster.members[2].wait_for_log(&["the cluster is open for etcd", "3.7"]);
    let etcdctl = first_etcdctl(&cluster);
    run_all(&etcdctl, "put a 1; put a 2; compact 3");
    let refusal = etcdctl.try_run_with_input(&["txn"], "\nget a --rev=2\nput b 1\n\n\n");
    assert!(refusal.is_err_and(|error| error.contains("compacted")));
    wait_until_equal(&etcdctl);
}

#[test]
fn an_old_entry_on_which_etcd_may_diverge_raises_no_alarm_in_a_learner() {
    let mut cluster = Cluster::start_genuine("3.6", 1, &[]);
    let etcdctl = first_etcdctl(&cluster);
    // These large values make the learner receive the later role changes only after it has started
    // to serve.
    (0..8).for_each(|_| drop(etcdctl.run_with_input(&["put", "large"], &"v".repeat(1 << 20))));
    etcdctl.run(&["role", "add", "r"]);
    for key in 0..12 {
        etcdctl.run(&["role", "grant-permission", "r", "readwrite", &format!("k{key}")]);
    }
    run_all(&etcdctl, "role grant-permission r readwrite k z; role grant-permission r readwrite k");
    run_all(&etcdctl, "role grant-permission r read k; role delete r");
    let learner = cluster.add(JoinMode::AsLearner);
    cluster.members[learner].replace_binary(Server::under_test());
    cluster.members[learner].start();
    cluster.members[learner].wait_for_log(&["initial corruption checking passed"]);
    cluster.promote(learner);
    put(&cluster.members[learner], "later");
    assert_eq!(etcdctl.run(&["alarm", "list"]), "");
}

#[test]
fn members_whose_roles_differ_block_migrate_finish() {
    let mut cluster = Cluster::start_genuine("3.5.1", 3, &[]);
    migrate_members(&mut cluster, &[2]);
    let etcdctl = first_etcdctl(&cluster);
    // etcd and etcdd report the root role differently, which must not count as a difference.
    etcdctl.run(&["role", "add", "root"]);
    wait_until_equal(&etcdctl);
    // Only etcd 3.5.1 grants a reversed range.
    run_all(&etcdctl, "role add r; role grant-permission r readwrite z a");
    migrate_members(&mut cluster, &[1, 0]);
    let expected = format!("({}) differs from other members in its users", cluster.members[2].name);
    let status = etcdctl.output(&["migrate", "status"], "");
    assert!(
        !status.status.success() && String::from_utf8_lossy(&status.stdout).contains(&expected)
    );
    etcdctl.wait_for_rejection(&["migrate", "finish"], &expected);
}

/// etcd 3.6 applies the writes of a failed transaction on all members except the one that received
/// the request.
#[test]
fn an_etcd_member_that_lacks_a_write_is_reported_and_does_not_affect_etcdd() {
    let mut cluster = Cluster::start_genuine("3.6", 3, &[]);
    let etcdctl = first_etcdctl(&cluster);
    run_all(&etcdctl, "put a 1; put a 2; compact 3");
    assert!(etcdctl.try_run_with_input(&["txn"], "\nget a --rev=2\nput b 1\n\n\n").is_err());
    let expected =
        format!("({}) differs from other members in its revision", cluster.members[0].name);
    check_problem(&etcdctl, &expected);
    let status = etcdctl.output(&["migrate", "status"], "");
    assert!(
        !status.status.success() && String::from_utf8_lossy(&status.stdout).contains(&expected)
    );

    put(&cluster.members[1], "stored");
    cluster.members[2].restart_as(Server::under_test());
    cluster.members[2].wait_for_log(&["found data inconsistency with peers"]);
    put(&cluster.members[2], "it serves");
    assert_eq!(etcdctl.run(&["alarm", "list"]), "");
}

/// etcd 3.5.1 checks no permissions in a nested transaction.
#[test]
fn a_diverged_minority_goes_out_of_service_instead_of_stopping_the_cluster() {
    let mut cluster = Cluster::start_genuine("3.5.1", 3, &["--bcrypt-cost=4"]);
    let mut etcdctl = first_etcdctl(&cluster);
    run_all(&etcdctl, "user add root:root; user add u:u; auth enable");
    cluster.user = Some(User("root"));
    etcdctl.flags = vec!["--user=root:root".to_owned()];
    etcdctl.run(&["put", "stored", ""]);
    cluster.members[2].add_flag("--unsafe-allow-outdated-etcd".to_owned());
    migrate_members(&mut cluster, &[2]);
    let nested_put = b"\x12\x09\x22\x07\x12\x05\x12\x03\x0a\x01k";
    let mut user = cluster.members[0].client().with_user(Some(User("u")));
    user.send("/etcdserverpb.KV/Txn", nested_put).expect("etcd applies it");
    assert!(wait_until_out_of_service(&cluster, 2).contains("its data differs"));
    etcdctl.run(&["put", "later", ""]);
}

#[test]
fn the_hash_matches_etcd_after_a_txn_deletes_all_keys_and_puts_one_again() {
    let mut cluster = Cluster::start_genuine("3.7", 2, &[]);
    migrate_members(&mut cluster, &[1]);
    let etcdctl = first_etcdctl(&cluster);
    delete_all_and_put_one(&etcdctl);
    wait_until_equal(&etcdctl);
    let file = cluster.path().join("snapshot.db");
    let file = file.to_str().expect("the path is text");
    etcdctl.run(&["snapshot", "save", file]);
    let mut etcdutl = std::process::Command::new(Server::under_test().sibling("etcdutl"));
    let of_file = integration::succeed(etcdutl.args(["hashkv", file]));
    let of_etcd = etcdctl.json(&["endpoint", "hashkv"])[0]["HashKV"]["hash"].to_string();
    assert!(of_file.starts_with(&format!("{of_etcd},")), "{of_file} is not {of_etcd}");
}

#[test]
fn migrate_reopen_uses_the_etcd_version_from_before_the_migration() {
    let mut cluster = Cluster::start_genuine("3.6", 2, &[]);
    migrate_members(&mut cluster, &[1, 0]);
    let etcdctl = first_etcdctl(&cluster);
    eventually(WAIT_MAX, "the end of the migration", || etcdctl.try_run(&["migrate", "finish"]));
    assert!(etcdctl.run(&["upgrade", "status"]).ends_with("next: nothing\n"));
    assert_eq!(etcdctl.run(&["migrate", "reopen"]), "the cluster is open for etcd 3.6\n");
}

#[test]
fn a_converted_single_member_is_reopened_for_its_previous_etcd_version() {
    let mut cluster = Cluster::start_genuine("3.6", 1, &[]);
    cluster.members[0].restart_as(Server::under_test());
    let etcdctl = cluster.own_etcdctl();
    let response = eventually(WAIT_MAX, "reopen", || etcdctl.try_run(&["migrate", "reopen"]));
    assert_eq!(response, "the cluster is open for etcd 3.6\n");
}

#[test]
fn migrate_check_warns_that_status_will_require_a_login() {
    let cluster = Cluster::start_genuine("3.5.1", 1, &["--bcrypt-cost=4"]);
    let mut etcdctl = cluster.own_etcdctl();
    let warns = |etcdctl: &Etcdctl| {
        let report = etcdctl.output(&["migrate", "check"], "").stdout;
        String::from_utf8_lossy(&report).contains("require a login for `Status`")
    };
    assert!(!warns(&etcdctl));
    etcdctl.run(&["user", "add", "root:root"]);
    etcdctl.run(&["auth", "enable"]);
    etcdctl.flags.push("--user=root:root".to_owned());
    assert!(warns(&etcdctl));
}

#[test]
fn migrate_check_reports_data_that_etcdd_would_reject() {
    let cluster = Cluster::start_genuine("3.6", 1, &[]);
    let etcdctl = first_etcdctl(&cluster);
    etcdctl.run(&["migrate", "check"]);
    let file = cluster.path().join("snapshot.db");
    etcdctl.run(&["snapshot", "save", file.to_str().expect("the path is text")]);
    let mut bumped = Cluster::prepare(cluster.members[0].server(), 1, &[]);
    let member = &bumped.members[0];
    let listing = bumped.initial_cluster();
    let mut restore = member.restore_command(&member.server().sibling("etcdutl"), &file, &listing);
    integration::succeed(restore.args(["--bump-revision=1000", "--mark-compacted"]));
    bumped.start_all();
    check_problem(&first_etcdctl(&bumped), "bump-revision");
}
