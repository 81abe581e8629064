//! Tests `etcdctl rollback`: its safety checks, its sources of old values, and its plan files.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use integration::{Cluster, Etcdctl, Server, WAIT_MAX, succeed};

use super::{check_fails, etcd, etcdd, fill, recorded_time, rows, run, start};
use crate::autopilot::{RECIPIENT, identity_files};
use crate::doctor::members::set_faults;

fn contents(ctl: &Etcdctl) -> String {
    ctl.run(&["get", "", "--prefix"]).trim().replace('\n', " ")
}

/// Runs the undo command that a rollback has printed, through a shell.
fn undo(ctl: &Etcdctl, stderr: &str) {
    let command =
        stderr.lines().find_map(|line| line.strip_prefix("To undo: etcdctl")).expect(stderr);
    succeed(Command::new("bash").args(["-c", &format!("echo y | \"$0\"{command}")]).arg(&ctl.path));
}

#[test]
fn a_small_rollback_is_one_transaction_and_prints_its_undo() {
    for (_cluster, ctl) in [etcdd(), etcd(&[])] {
        fill(&ctl, [("-'\t$x/gone", "1"), ("/a/changed", "1"), ("/b", "1")]);
        fill(&ctl, [("/a/changed", "2"), ("/a/new", "2"), ("/b", "2")]);
        run(&ctl, "del --prefix -- -");
        let before = contents(&ctl);
        let [plan, stderr] = run(&ctl, "rollback --rev=2 --yes --prefix -- /a/ /a/c -'\t$x/");
        assert_eq!(plan, "restore  -'\\t$x/gone\nrevert   /a/changed\ndelete   /a/new\n");
        assert!(
            stderr.contains("3 written, 0 already done, 0 left alone, at revision 5"),
            "{stderr}"
        );
        assert_eq!(contents(&ctl), "-'\t$x/gone 1 /a/changed 1 /b 2");
        run(&ctl, "put /a/later 3");
        undo(&ctl, &stderr);
        assert_eq!(contents(&ctl), before.replace("/a/new", "/a/later 3 /a/new"));
    }
}

#[test]
fn rollbacks_exports_and_imports_wait_at_a_rate_limit() {
    let (cluster, mut ctl) = etcdd();
    fill(&ctl, (0..8).map(|at| (format!("/{at}"), "v")));
    let setup = "del / --prefix; user add root:p; user grant-role root root; user add b:p; \
                 user grant-role b root; limit set b --requests-per-second=2; auth enable";
    setup.split("; ").for_each(|line| drop(run(&ctl, line)));
    ctl.flags.push("--user=b:p".to_owned());
    let file = cluster.path().join("plan").display().to_string();
    ctl.run(&["rollback", "/", "--rev=2", "-y", "--max-txn-ops=2", "--plan-file", &file]);
    let [exported, _] = run(&ctl, "export");
    assert_eq!(exported.matches("\"key\"").count(), 8, "{exported}");
    let imported = ctl.output(&["import", "-"], &exported);
    assert!(imported.status.success(), "{imported:?}");
}

#[test]
fn revisions_are_undone_from_the_newest_to_the_oldest() {
    let (_cluster, ctl) = etcdd();
    for line in ["put k 1", "put k 2", "put k 3"] {
        run(&ctl, line);
    }
    check_fails(
        &ctl,
        &["rollback", "k", "--prefix", "--undo-rev=3", "-y"],
        "0 to revert, 0 to delete, 1 to skip",
    );
    check_fails(
        &ctl,
        &["rollback", "k", "--prefix", "--undo-rev=4", "-y", "--max-request-bytes=50"],
        "of at least",
    );
    run(&ctl, "rollback k --prefix --undo-rev=4 -y");
    run(&ctl, "rollback k --prefix --undo-rev=3 -y");
    assert_eq!(contents(&ctl), "k 1");
}

#[test]
fn nothing_is_written_without_a_scope_a_revision_and_confirmation() {
    let (_cluster, ctl) = etcdd();
    fill(&ctl, [("a", "1"), ("ab", "1")]);
    check_fails(&ctl, &["rollback", "--rev=1", "-y"], "--all for the whole keyspace");
    check_fails(&ctl, &["rollback", "a", "", "--rev=1", "-y"], "--all for the whole keyspace");
    check_fails(&ctl, &["rollback", "a", "--prefix", "-y"], "rollback needs --rev");
    check_fails(&ctl, &["rollback", "a", "--prefix", "--rev=9", "-y"], "future revision");
    check_fails(
        &ctl,
        &["rollback", "a", "--prefix", "--rev=1", "--from-backup=", "-y"],
        "empty string",
    );
    check_fails(&ctl, &["rollback", "a", "--prefix", "--rev=1"], "not confirmed");
    assert_eq!(rows(&ctl, &["rollback", "--all", "--rev=1", "--dry-run", "-y"]).len(), 2);
    assert_eq!(contents(&ctl), "a 1 ab 1");
    run(&ctl, "rollback a --exact --rev=1 -y");
    assert_eq!(contents(&ctl), "ab 1");
}

#[test]
fn a_name_without_a_final_slash_is_a_prefix_only_on_request() {
    let (_cluster, ctl) = etcdd();
    fill(&ctl, [("/app/new", "1"), ("/apple/new", "1")]);
    for source in ["--rev=1", "--undo-rev=2"] {
        check_fails(&ctl, &["rollback", "/b/", "/app", source, "-y"], r#"write "/app/""#);
    }
    run(&ctl, "rollback /app/ --rev=1 -y");
    assert_eq!(contents(&ctl), "/apple/new 1");
    let [_, stderr] = run(&ctl, "rollback /app --prefix --rev=1 -y");
    assert_eq!(contents(&ctl), "");
    undo(&ctl, &stderr);
    assert_eq!(contents(&ctl), "/apple/new 1");
}

#[test]
fn a_rollback_does_not_guess_which_of_two_clocks_a_time_comes_from() {
    let mut cluster = Cluster::prepare(Server::under_test(), 1, &[]);
    set_faults(&mut cluster, 0, &["FAULT_CLOCK_AHEAD_S=3600"]);
    cluster.start_all();
    let ctl = cluster.own_etcdctl();
    run(&ctl, "put /k old");
    let time = recorded_time(&ctl);
    run(&ctl, "put /k new");
    let advice = "--rev 2  (by the member's clock)";
    check_fails(&ctl, &["rollback", "/", "-y", "--time", &time], advice);
    assert_eq!(ctl.run(&["get", "/k", "--time", &time]), "/k\nold\n");
    recorded_time(&ctl);
    run(&ctl, "rollback / -y --time=0s");
    assert_eq!(contents(&ctl), "/k new");
}

#[test]
fn a_key_that_changes_after_the_plan_is_reported_and_left_alone() {
    let (_cluster, ctl) = etcdd();
    fill(&ctl, [("/a", "1"), ("/b", "1")]);
    run(&ctl, "del / --prefix");
    let mut rollback = ctl.spawn(&["rollback", "/", "--rev=2"]);
    rollback.wait_for_line("are atomic", WAIT_MAX).expect("it has planned");
    run(&ctl, "put /a newer");
    rollback.write_line("y");
    rollback.wait_for_line("conflict /a", WAIT_MAX).expect("it reports the key");
    assert_eq!(rollback.wait(WAIT_MAX).expect("it exits").code(), Some(1));
    assert_eq!(contents(&ctl), "/a newer /b 1");
}

#[test]
fn leased_keys_are_listed_and_never_outlive_their_lease() {
    let (_cluster, ctl) = etcdd();
    let [alive, ended] = ["/alive", "/ended"].map(|key| {
        let id =
            format!("{:x}", ctl.json(&["lease", "grant", "3600"])["ID"].as_u64().expect("an ID"));
        ctl.run(&["put", key, "1", "--lease", &id]);
        id
    });
    run(&ctl, "del /alive");
    ctl.run(&["lease", "revoke", &ended]);
    assert_eq!(run(&ctl, "rollback / --rev=3 -y")[0].matches("(leased;").count(), 2);
    check_fails(&ctl, &["rollback", "/alive", "--exact", "--rev=3", "-y"], "not rolled back: 1");
    run(&ctl, "put /plain 1");
    let [_, stderr] = run(&ctl, "rollback / --prefix --rev=3 -y");
    assert!(stderr.contains("1 written, 0 already done, 2 left alone"), "{stderr}");
    let output = ctl.output(&["rollback", "/", "--rev=3", "-y", "--include-leased"], "");
    assert_eq!(output.stdout, b"restore  /alive\nskip     /ended  (its lease has ended)\n");
    assert_eq!(output.status.code(), Some(1));
    assert_eq!(rows(&ctl, &["export"])[0]["lease"], format!("{alive:0>16}"));
}

#[test]
fn a_stopped_rollback_is_resumed_and_undone_from_its_file_after_a_compaction() {
    let (cluster, ctl) = etcdd();
    fill(&ctl, (0..10).map(|at| (format!("/{at}"), "v")));
    run(&ctl, "del / --prefix");
    run(&ctl, "quota set / --keys=4");
    let file = cluster.path().join("plan").display().to_string();
    check_fails(
        &ctl,
        &["rollback", "/", "--rev=2", "-y", "--max-txn-ops=2", "--plan-file", &file],
        "Stopped: 4 written",
    );
    assert_eq!(fs::metadata(&file).expect("it is saved").permissions().mode() & 0o777, 0o600);
    let (_other_cluster, other) = etcdd();
    check_fails(&other, &["rollback", "--resume", &file, "-y"], "another cluster");

    for line in ["quota delete /", "del /0", "put /1 newer", "compaction 7"] {
        run(&ctl, line);
    }
    let resume = ["rollback", "-y", "--resume", &file];
    check_fails(&ctl, &resume, "6 written, 0 already done, 2 left alone");
    assert_eq!(contents(&ctl), "/1 newer /2 v /3 v /4 v /5 v /6 v /7 v /8 v /9 v");
    check_fails(
        &ctl,
        &["rollback", "-y", "--undo", &file, &format!("--plan-file={file}.undo")],
        "not rolled back: 1",
    );
    check_fails(&ctl, &resume, "keys that were not rolled back: 10");
    assert_eq!(contents(&ctl), "/1 newer");
}

#[test]
fn a_history_that_a_restore_has_discarded_is_used_only_on_request() {
    let (mut cluster, ctl) = etcdd();
    integration::eventually(WAIT_MAX, "a timeline", || {
        let status = ctl.run(&["upgrade", "status"]);
        if status.contains("next: nothing") { Ok(()) } else { Err(status) }
    });
    let [db, plan, backups] =
        ["db", "plan", "backups"].map(|it| cluster.path().join(it).display().to_string());
    for line in [
        "put k shared",
        &format!("snapshot save {db}"),
        "put k discarded",
        &format!("backup save {backups}"),
    ] {
        run(&ctl, line);
    }
    run(&ctl, &format!("rollback k --prefix --rev=1 --dry-run --plan-file={plan}"));
    let member = &mut cluster.members[0];
    member.kill();
    member.wipe();
    succeed(&mut member.restore_command(
        &member.server().sibling("etcdutl"),
        db.as_ref(),
        &member.initial_cluster_entry(),
    ));
    member.start();
    run(&ctl, "put k new");
    check_fails(&ctl, &["rollback", "-y", "--resume", &plan], "before this one was restored");
    check_fails(
        &ctl,
        &[
            "rollback",
            "k",
            "--prefix",
            "-y",
            "--from-snapshot",
            &db,
            "--time",
            &recorded_time(&ctl),
        ],
        "no times",
    );
    check_fails(
        &ctl,
        &["rollback", "k", "--prefix", "-y", "--from-backup", &backups],
        "pass --other-history",
    );
    for (flags, expected) in
        [("--rev=2", "k shared"), ("--number=1 --other-history", "k discarded")]
    {
        run(&ctl, &format!("rollback k --prefix -y --from-backup={backups} {flags}"));
        assert_eq!(contents(&ctl), expected);
    }
}

/// etcd has no timelines, so only the keys can show that the cluster's history is a different one.
#[test]
fn the_keys_reveal_a_plan_or_a_snapshot_of_another_history() {
    let (mut cluster, ctl) = etcd(&[]);
    let [db, plan] = ["db", "plan"].map(|it| cluster.path().join(it).display().to_string());
    for line in [
        "put k old",
        &format!("snapshot save {db}"),
        &format!("rollback k --prefix --rev=1 --dry-run --plan-file={plan}"),
    ] {
        run(&ctl, line);
    }
    cluster.members[0].kill();
    cluster.members[0].wipe();
    cluster.members[0].start();
    run(&ctl, "put k new");
    check_fails(&ctl, &["rollback", "-y", "--resume", &plan], "another cluster");
    check_fails(
        &ctl,
        &["rollback", "k", "--prefix", "-y", "--from-snapshot", &db],
        "pass --other-history",
    );
    assert_eq!(contents(&ctl), "k new");
}

#[test]
fn a_snapshot_of_another_cluster_is_used_only_on_request() {
    for [(staging, other), (_cluster, ctl)] in [[etcdd(), etcdd()], [etcd(&[]), etcd(&[])]] {
        let db = staging.path().join("db").display().to_string();
        run(&other, &format!("snapshot save {db}"));
        run(&ctl, "put /app/k precious");
        let rollback = ["rollback", "/app/", "-y", "--from-snapshot", &db, "--other-history"];
        check_fails(&ctl, &rollback[..5], "pass --other-history");
        assert_eq!(contents(&ctl), "/app/k precious");
        ctl.run(&rollback);
        assert_eq!(contents(&ctl), "");
    }
}

#[test]
fn a_quota_does_not_block_a_rollback_whose_result_fits() {
    for prefix in ["/t/", "/registry/t/"] {
        let (cluster, ctl) = etcdd();
        let fill_with = |letter: char| {
            fill(&ctl, (0..30).map(|at| (format!("{prefix}{letter}{at}"), "v")));
            contents(&ctl)
        };
        let before = fill_with('a');
        let deleted = ctl.json(&["del", "/", "--prefix"])["header"]["revision"].as_i64();
        let revision = deleted.expect("a number") - 1;
        fill_with('b');
        run(&ctl, &format!("quota set {prefix} --keys=30"));
        let file = cluster.path().join("plan").display().to_string();
        run(&ctl, &format!("rollback / --rev={revision} -y --max-txn-ops=8 --plan-file={file}"));
        assert_eq!(contents(&ctl), before);
    }
}

#[test]
fn a_quota_blocks_an_import_of_kubernetes_objects_only_if_the_result_does_not_fit() {
    let (cluster, ctl) = etcdd();
    let file = cluster.path().join("export").display().to_string();
    let large = "v".repeat(900);
    fill(&ctl, [("/registry/t/a".to_owned(), &*large), ("/registry/t/z".to_owned(), "v")]);
    let before = contents(&ctl);
    fs::write(&file, ctl.run(&["export", "/"])).unwrap();
    fill(&ctl, [("/registry/t/a".to_owned(), "v"), ("/registry/t/z".to_owned(), &*large)]);
    run(&ctl, "quota set /registry/t/ --bytes=1000");
    assert!(ctl.run(&["import", &file]).contains("0 created, 2 updated, 0 unchanged"));
    assert_eq!(contents(&ctl), before);

    run(&ctl, "del /registry/t/a");
    run(&ctl, "quota set /registry/t/ --bytes=500");
    check_fails(&ctl, &["import", &file], "stopped at line 1");
}

/// Counts the current keys per `mod_revision`, oldest revision first.
fn keys_per_revision(ctl: &Etcdctl) -> Vec<usize> {
    let mut counts = std::collections::BTreeMap::<i64, usize>::new();
    for record in ctl.json(&["get", "", "--prefix"])["kvs"].as_array().expect("there are keys") {
        *counts.entry(record["mod_revision"].as_i64().expect("a number")).or_default() += 1;
    }
    counts.into_values().collect()
}

#[test]
fn each_kubernetes_object_gets_a_revision_and_other_keys_share_one() {
    let (cluster, ctl) = etcdd();
    let custom = r#"{"apiVersion":"a/v1","kind":"A","metadata":{"name":"a"}}"#;
    let objects = [("/b/a", custom), ("/b/b", "k8s:enc:aescbc:v1:k:x"), ("/registry/a", "v")];
    for (key, value) in [("/a", "v"), ("/c", "v"), ("/z", "v")].into_iter().chain(objects) {
        ctl.run(&["put", key, value]);
    }
    let [exported, _] = run(&ctl, "export");
    let before = contents(&ctl);
    run(&ctl, "del / --prefix");
    let file = cluster.path().join("plan").display().to_string();
    let [_, stderr] = run(&ctl, &format!("rollback / --rev=7 -y --plan-file={file}"));
    assert!(stderr.contains("Kubernetes objects: 3;") && stderr.contains("share one"), "{stderr}");
    assert_eq!((keys_per_revision(&ctl), contents(&ctl)), (vec![3, 1, 1, 1], before));

    run(&ctl, "del / --prefix");
    let stderr = String::from_utf8(ctl.output(&["import", "-"], &exported).stderr).expect("text");
    assert!(stderr.contains("Kubernetes objects: 3;"), "{stderr}");
    assert_eq!(keys_per_revision(&ctl), [1, 1, 1, 3]);
}

#[test]
fn objects_under_an_encryption_key_that_no_current_object_uses_are_refused() {
    let (_cluster, ctl) = etcdd();
    let put = |key: &str, value: &str| run(&ctl, &format!("put /registry/{key} {value}"));
    let refusal = |revision: i64| {
        let revision = format!("--rev={revision}");
        let export = ctl.run(&["export", &revision]);
        let rollback = ctl.try_run(&["rollback", "/registry/secrets/", "--dry-run", &revision]);
        let import = ctl.try_run_with_input(&["import", "-", "--dry-run"], &export);
        let [rollback, import] = [rollback, import].map(|result| {
            let stderr = result.err().unwrap_or_default();
            stderr.rsplit("Error: ").next().unwrap_or_default().to_owned()
        });
        assert_eq!(rollback, import);
        rollback
    };
    for value in ["plain", "k8s:enc:aescbc:v1:old:1", "k8s:enc:aescbc:v1:new:1"] {
        put("secrets/shop/login", value);
    }
    put("secrets/shop/login", "k8s:enc:aescbc:v1:new:2");
    assert!(refusal(2).contains("are not encrypted"));
    assert!(refusal(3).contains("the key aescbc:v1:old, which no current object"));
    assert_eq!(refusal(4), "");

    run(&ctl, "del /registry/secrets/ --prefix");
    assert_eq!(refusal(3), "", "without any object, no key is retired");
    put("configmaps/shop/prices", "k8s:enc:aescbc:v1:new:3");
    assert!(refusal(3).contains("aescbc:v1:old"));
    assert_eq!([refusal(2), refusal(4)], ["", ""]);

    let before = contents(&ctl);
    let export = ctl.run(&["export", "--rev=3"]);
    let rollback = ["rollback", "/registry/secrets/", "--rev=3", "-y", "--skip-encryption-check"];
    check_fails(&ctl, &rollback[..4], "pass --skip-encryption-check");
    ctl.try_run_with_input(&["import", "-"], &export).expect_err("the key is retired");
    assert_eq!(contents(&ctl), before);
    ctl.run(&rollback);
    run(&ctl, "del /registry/secrets/shop/login");
    let imported = ctl.run_with_input(&["import", "-", "--skip-encryption-check"], &export);
    assert!(imported.contains("1 created"), "{imported}");
}

#[test]
fn plaintext_objects_need_no_permission_for_their_whole_resource_type() {
    let (_cluster, mut ctl) = etcdd();
    let setup = "put /registry/pods/shop/web 1; del /registry/pods/shop/web; user add root:p; \
                 user add app:p; role add app; user grant-role app app; \
                 role grant-permission app readwrite --prefix /registry/pods/shop/; auth enable";
    setup.split("; ").for_each(|line| drop(run(&ctl, line)));
    ctl.flags.push("--user=app:p".to_owned());
    let [plan, _] = run(&ctl, "rollback /registry/pods/shop/ --rev=2 -y");
    assert_eq!(plan, "restore  /registry/pods/shop/web\n");
}

#[test]
fn a_plan_of_release_0_1_5_is_resumed_where_it_stopped() {
    let (cluster, ctl) = etcdd();
    let released = Server::of_previous_release();
    let former = Etcdctl { path: released.sibling("etcdctl"), ..ctl.clone() };
    fill(&ctl, (0..6).map(|at| (format!("/{at}"), "v")));
    for line in ["del / --prefix", "put /later v", "quota set / --keys=3"] {
        run(&ctl, line);
    }
    let file = cluster.path().join("plan").display().to_string();
    let rollback = ["rollback", "/", "--rev=2", "-y", "--max-txn-ops=2", "--plan-file", &file];
    check_fails(&former, &rollback, "Stopped: 4 written");
    run(&ctl, "quota delete /");
    let [_, stderr] = run(&ctl, &format!("rollback -y --resume={file}"));
    assert!(stderr.contains("3 written, 0 already done, 0 left alone"), "{stderr}");
}

#[test]
fn a_namespace_works_with_the_history_but_not_with_backups() {
    let (cluster, ctl) = etcdd();
    let proxy =
        integration::Relay::proxy(Server::under_test(), &cluster.endpoints(), &["--namespace=/t/"]);
    let inside = ctl.to(std::slice::from_ref(&proxy.url));
    for line in ["put k 1", "del k", "rollback k --prefix --rev=2 -y"] {
        run(&inside, line);
    }
    assert_eq!(contents(&ctl), "/t/k 1");
    check_fails(
        &inside,
        &["rollback", "k", "--prefix", "--from-backup=backups"],
        "this proxy has a namespace",
    );
}

#[test]
fn lower_server_limits_never_split_an_atomic_rollback() {
    let (cluster, ctl) = start(Server::under_test(), 1, &["--max-txn-ops=3"]);
    fill(&ctl, (0..10).map(|at| (format!("/{at}"), "v")));
    check_fails(&ctl, &["rollback", "/", "--rev=1", "-y"], "lower --max-txn-ops");
    assert_eq!(rows(&ctl, &["export"]).len(), 10);
    run(
        &ctl,
        &format!(
            "rollback / --rev=1 -y --max-txn-ops=9 --plan-file={}/plan",
            cluster.path().display()
        ),
    );
    assert_eq!(contents(&ctl), "");
}

#[test]
fn compacted_keys_come_from_a_snapshot_or_from_encrypted_backups() {
    let (cluster, ctl) = etcdd();
    let dir = cluster.path().display();
    let [identity, _] = identity_files(cluster.path());
    let save = format!("backup save {dir}/backups --encrypt-to={RECIPIENT}");
    for line in ["put k first", &format!("snapshot save {dir}/db"), &save, "put k second"] {
        run(&ctl, line);
    }
    let time = recorded_time(&ctl);
    for line in ["del k", &save, "compaction 4", &format!("{save} --full")] {
        run(&ctl, line);
    }
    check_fails(&ctl, &["rollback", "k", "--prefix", "--time", &time], "pass --from-backup");
    let flags = format!("{dir}/backups --identity-file={identity} --time={time}");
    run(&ctl, &format!("rollback k --prefix -y --from-backup={flags}"));
    assert_eq!(contents(&ctl), "k second");
    run(&ctl, &format!("rollback k --prefix -y --from-snapshot={dir}/db"));
    assert_eq!(contents(&ctl), "k first");
    let offline = format!("get k --snapshot={flags}");
    assert_eq!(succeed(Command::new(&ctl.path).args(offline.split(' '))), "k\nsecond\n");
}

/// With one `Range` call per page, the server would count all remaining keys for every page.
#[test]
fn old_keys_are_streamed_across_pages() {
    // Each of the two revisions takes one `Range` call. On etcdd, a third call counts the keys,
    // which rules out reading the change history instead.
    for ((cluster, ctl), expected) in [(etcdd(), " 3"), (etcd(&[]), " 2")] {
        fill(&ctl, (0..2_000).map(|at| (format!("/{at:04}"), "v".repeat(10_000))));
        let revision = ctl.json(&["del", "/", "--prefix"])["header"]["revision"].take();
        let [plan, _] = run(
            &ctl,
            &format!("rollback / --rev={} --dry-run", revision.as_i64().expect("a number") - 1),
        );
        assert_eq!(plan, String::from_iter((0..2_000).map(|at| format!("restore  /{at:04}\n"))));
        let (_, metrics) = cluster.client().http_get("/metrics").expect("the member responds");
        let ranges = metrics
            .lines()
            .find(|it| it.starts_with("grpc_server_started_total{grpc_method=\"Range\""));
        assert!(ranges.is_some_and(|line| line.ends_with(expected)), "{ranges:?}");
    }
}

#[test]
fn a_rollback_needs_permission_only_for_its_keys() {
    for (_cluster, mut ctl) in [etcdd(), etcd(&[])] {
        for line in [
            "put k 1",
            "del k",
            "user add root:pw",
            "user add app:pw",
            "role add app",
            "role grant-permission app readwrite k",
            "user grant-role app app",
            "auth enable",
        ] {
            run(&ctl, line);
        }
        ctl.flags.push("--user=app:pw".to_owned());
        check_fails(&ctl, &["rollback", "k", "--prefix", "--rev=2", "-y"], "permission denied");
        assert!(!run(&ctl, "rollback k --exact --rev=2 -y")[1].contains(":pw"));
        assert_eq!(rows(&ctl, &["history", "k"]).len(), 3);
    }
}

#[test]
fn a_few_changes_among_many_keys_are_found_without_a_scan() {
    let (cluster, ctl) = etcdd();
    let has_scanned = || {
        let (_, page) = cluster.client().http_get("/metrics").expect("the member responds");
        let mut started = page.lines().filter(|it| it.starts_with("grpc_server_started_total"));
        started.any(|line| line.contains("\"RangeStream\"") && !line.ends_with(" 0"))
    };
    fill(&ctl, (10_000..31_000).map(|number| (format!("k{number}"), "1")));
    let before = ctl.json(&["get", "k"])["header"]["revision"].take();
    let writes = "put k10001 2, del k10002, put k10003 1, put k4 1, put k5 1, del k5, put other 1";
    writes.split(", ").for_each(|line| drop(run(&ctl, line)));
    let keys = |flag: &str| -> Vec<_> {
        let rows = rows(&ctl, &["diff", "k", flag, &before.to_string()]);
        rows.into_iter().map(|mut row| row["key"].take()).collect()
    };
    assert_eq!([keys("--from-rev"), keys("--to-rev")], [["k10001", "k10002", "k4"]; 2]);
    let [plan, _] = run(&ctl, &format!("rollback k --prefix --rev={before} --yes"));
    assert_eq!(plan, "revert   k10001\nrestore  k10002\ndelete   k4\n");
    assert!(!has_scanned());

    run(&ctl, "del k200 --prefix");
    assert_eq!(keys("--from-rev").len(), 100);
    assert!(has_scanned());
}
