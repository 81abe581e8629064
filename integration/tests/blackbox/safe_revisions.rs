//! Tests that etcdd's own recovery commands never use a revision twice, and that etcd's flag and
//! snapshots keep etcd's revisions.

use std::path::Path;
use std::process::Command;

use harness::READY_LINE;
use integration::{Cluster, Etcdctl, JoinMode, Machine, Member, Server, Tools, succeed};

use crate::migration::put;
use crate::timelines::{FENCED, FORCE, wait_for_timeline};

const FORCE_FIRST: &str = "--force-new-cluster-on=m0";

fn revision(etcdctl: &Etcdctl) -> i64 {
    etcdctl.json(&["get", "any"])["header"]["revision"].as_i64().expect("it is a number")
}

/// Checks what a client with a cache needs after it has seen revision `seen`: the cluster is beyond
/// that revision, and refuses to resume a watch there, so that the client lists again.
#[track_caller]
fn check_cache_is_dropped(etcdctl: &Etcdctl, seen: i64) {
    assert!(revision(etcdctl) > seen + 1);
    let error = etcdctl.try_run(&["watch", "", "--prefix", &format!("--rev={}", seen + 1)]);
    assert!(error.expect_err("the watch ends").contains("required revision has been compacted"));
}

/// Returns a stopped cluster of three whose first member lacks the last two writes, and the
/// revision of the last one.
fn cluster_with_lagging_survivor() -> (Cluster, i64) {
    let mut cluster = Cluster::start_with(3, &["--strict-reconfig-check=false"]);
    wait_for_timeline(&mut cluster);
    for value in ["first", "second"] {
        cluster.own_etcdctl().run(&["put", "/kept", value]);
    }
    cluster.check_same_data();
    cluster.make_leader(1);
    cluster.members[0].kill();
    (0..2).for_each(|_| put(&cluster.members[1], "lost"));
    let seen = revision(&cluster.own_etcdctl().to(&cluster.endpoints()[1..2]));
    cluster.members.iter_mut().for_each(Member::kill);
    (cluster, seen)
}

#[test]
fn a_forced_member_raises_the_revision_saves_its_history_and_fences_the_others() {
    let (mut cluster, seen) = cluster_with_lagging_survivor();
    let etcdctl = cluster.own_etcdctl().to(&cluster.endpoints()[..1]);
    cluster.members[0].add_flag(FORCE_FIRST.into());
    cluster.members[0].start();
    check_cache_is_dropped(&etcdctl, seen);
    cluster.members[1].fail_to_start(&[FENCED, "at revision 3", "2 writes that the successor"]);

    let raised = revision(&etcdctl);
    cluster.members[0].kill();
    cluster.members[0].start();
    assert_eq!(revision(&etcdctl), raised, "the leftover flag does not act again");

    let history = cluster.members[0].data_dir.join("member/before-force.db");
    let history = history.to_str().expect("the path is text");
    etcdctl.run(&["rollback", "/", "--rev=2", "--from-snapshot", history, "--yes"]);
    assert_eq!(etcdctl.run(&["get", "/kept"]), "/kept\nfirst\n");

    cluster.members[1].wipe();
    cluster.members.truncate(1);
    let joiner = cluster.add_and_start(JoinMode::AsVoter);
    assert_eq!(cluster.members[joiner].snapshots_applied(), 1);
    cluster.check_same_data();
}

#[test]
fn a_forced_start_compacts_nothing_after_an_io_error_and_can_be_repeated() {
    let (mut cluster, seen) = cluster_with_lagging_survivor();
    let etcdctl = cluster.own_etcdctl().to(&cluster.endpoints()[..1]);
    let member = &mut cluster.members[0];
    let obstacle = member.data_dir.join("member/before-force.db.tmp");
    std::fs::create_dir(&obstacle).unwrap();
    member.add_flag(FORCE_FIRST.into());
    member.fail_to_start(&["saving the key history", "before-force.db.tmp"]);
    member.remove_flags(FORCE_FIRST);
    member.fail_to_start(&["was interrupted"]);

    std::fs::remove_dir(&obstacle).unwrap();
    member.add_flag(FORCE_FIRST.into());
    member.start();
    check_cache_is_dropped(&etcdctl, seen);
    let history = member.data_dir.join("member/before-force.db");
    let history = history.to_str().expect("the path is text");
    etcdctl.run(&["rollback", "/", "--rev=2", "--from-snapshot", history, "--yes"]);
    assert_eq!(etcdctl.run(&["get", "/kept"]), "/kept\nfirst\n");
}

#[test]
fn the_old_side_that_is_kept_after_a_force_can_be_raised_above_the_new_one() {
    let (mut cluster, _) = cluster_with_lagging_survivor();
    cluster.members[0].add_flag(FORCE_FIRST.into());
    cluster.members[0].start();
    let new_side = cluster.own_etcdctl().to(&cluster.endpoints()[..1]);
    // A safe revision counts whole seconds, so the new side must serve for one.
    new_side.run(&["lease", "grant", "2"]);
    harness::until("the lease expires", || new_side.run(&["lease", "list"]).contains("found 0"));
    let seen = revision(&new_side);
    cluster.members[1].fail_to_start(&[FENCED]);
    cluster.members[0].kill();
    let mut unfence = Command::new(Server::under_test().sibling("etcdutl"));
    let output = unfence.args(["unfence", "--data-dir"]).arg(&cluster.members[1].data_dir).output();
    let log = String::from_utf8(output.expect("it runs").stderr).expect("it is text");
    assert!(log.contains("raise the revision"), "{log}");

    cluster.members[1].add_flag("--force-new-cluster-on=m1".into());
    cluster.members[1].start();
    check_cache_is_dropped(&cluster.own_etcdctl().to(&cluster.endpoints()[1..2]), seen);
    crate::remedies::check_has_key(&cluster.members[1], "lost");
}

#[test]
fn etcds_force_flag_keeps_the_revision_and_the_history() {
    let (mut cluster, _) = cluster_with_lagging_survivor();
    cluster.members[0].add_flag(FORCE.into());
    cluster.members[0].start();
    let etcdctl = cluster.own_etcdctl().to(&cluster.endpoints()[..1]);
    assert_eq!(revision(&etcdctl), 3);
    assert_eq!(etcdctl.run(&["get", "/kept", "--rev=2"]), "/kept\nfirst\n");
}

#[test]
fn join_raises_the_revision_of_a_lagging_read_replica() {
    let [mut voter, mut replica] = ["a", "b"].map(Machine::new);
    let token = voter.init(&["--voters=1"]);
    replica.spawn(&["join", &token]).wait_for(READY_LINE);
    crate::autopilot::wait_for_roles(&voter.etcdctl(), "a", "b");
    voter.etcdctl().run(&["put", "kept", "value"]);
    replica.etcdctl().run(&["get", "kept"]);
    replica.process = None;
    (0..3).for_each(|_| drop(voter.etcdctl().run(&["put", "lost", "value"])));
    let seen = revision(&voter.etcdctl());
    voter.process = None;
    replica.spawn(&["join", "--", FORCE]).wait_for("member/before-force.db, for `etcdctl rollback");
    replica.wait_for(READY_LINE);
    check_cache_is_dropped(&replica.etcdctl(), seen);
    assert_eq!(replica.etcdctl().run(&["get", "", "--prefix", "--keys-only"]).trim(), "kept");
}

/// Restores `file` on a member of a new cluster with the members in `listing`.
fn restore(member: &mut Member, etcdutl: &Path, file: &Path, listing: &str, flags: &[&str]) {
    member.kill();
    if member.data_dir.exists() {
        member.wipe();
    }
    succeed(member.restore_command(etcdutl, file, listing).args(flags));
}

#[test]
fn files_from_backups_and_salvage_are_raised_unless_a_bump_is_given() {
    let mut cluster = Cluster::start(1);
    let etcdctl = cluster.own_etcdctl();
    let etcdutl = Server::under_test().sibling("etcdutl");
    let [target, merged, salvaged, snapshot] = ["backups", "merged", "salvaged", "snapshot"]
        .map(|name| cluster.path().join(name).display().to_string());
    etcdctl.run(&["put", "kept", "value"]);
    etcdctl.run(&["backup", "save", &target]);
    etcdctl.run(&["backup", "restore", &target, &merged]);
    etcdctl.run(&["snapshot", "save", &snapshot]);
    let listing = cluster.initial_cluster();
    let member = &mut cluster.members[0];
    member.terminate();
    let mut salvage = Command::new(&etcdutl);
    succeed(salvage.args(["snapshot", "salvage", &salvaged, "--data-dir"]).arg(&member.data_dir));

    for file in [&merged, &salvaged] {
        let status = succeed(Command::new(&etcdutl).args(["snapshot", "status", file]));
        assert_eq!(status.split(", ").nth(1), Some("2"), "the file keeps its revision");
        restore(member, &etcdutl, file.as_ref(), &listing, &[]);
        member.start();
        check_cache_is_dropped(&etcdctl, 1_000_000);
    }
    for (file, flags, expected) in [
        (&snapshot, &[][..], 2),
        (&merged, &["--bump-revision=0"], 2),
        (&merged, &["--bump-revision=10", "--mark-compacted"], 12),
    ] {
        restore(member, &etcdutl, file.as_ref(), &listing, flags);
        member.start();
        assert_eq!(revision(&etcdctl), expected, "{file} {flags:?}");
    }
}

#[test]
fn etcd_ignores_the_safe_revision_and_its_later_snapshots_are_not_raised() {
    let mut etcd = Cluster::start_genuine("3.7", 1, &[]);
    let etcdctl = etcd.own_etcdctl();
    let listing = etcd.initial_cluster();
    let [target, merged, later] =
        ["backups", "merged", "later"].map(|name| etcd.path().join(name).display().to_string());
    etcdctl.run(&["put", "kept", "value"]);
    etcdctl.run(&["backup", "save", &target]);
    etcdctl.run(&["backup", "restore", &target, &merged]);
    let member = &mut etcd.members[0];
    let etcds_etcdutl = Tools::installed().etcdctl("3.7").with_file_name("etcdutl");
    restore(member, &etcds_etcdutl, merged.as_ref(), &listing, &[]);
    member.start();
    etcdctl.run(&["put", "later", "value"]);
    assert_eq!(revision(&etcdctl), 3);
    etcdctl.run(&["snapshot", "save", &later]);

    restore(member, &Server::under_test().sibling("etcdutl"), later.as_ref(), &listing, &[]);
    member.replace_binary(Server::under_test());
    member.start();
    assert_eq!(revision(&etcdctl), 3);
}

/// etcd's backups have no timeline, which otherwise keeps members at different revisions apart.
#[test]
fn members_form_a_cluster_only_from_files_with_the_same_safe_revision() {
    let etcd = Cluster::start_genuine("3.7", 1, &[]);
    let etcdctl = etcd.own_etcdctl();
    let target = etcd.path().join("backups").display().to_string();
    etcdctl.run(&["put", "kept", "value"]);
    etcdctl.run(&["backup", "save", &target]);
    let merge = |name: &str| {
        let file = etcd.path().join(name);
        drop(std::fs::remove_file(&file));
        etcdctl.run(&["backup", "restore", &target, &file.to_string_lossy()]);
        (std::fs::read(&file).expect("it was written"), file)
    };
    let (content, first) = merge("first");
    harness::until("the clock gives another revision", || merge("second").0 != content);

    let mut cluster = Cluster::prepare(Server::under_test(), 3, &[]);
    let etcdutl = Server::under_test().sibling("etcdutl");
    let listing = cluster.initial_cluster();
    for (member, file) in
        cluster.members.iter_mut().zip([&first, &first, &etcd.path().join("second")])
    {
        restore(member, &etcdutl, file, &listing, &[]);
    }
    cluster.members[2].spawn();
    cluster.start_members(&[0, 1]);
    cluster.members[2].wait_for_log(&["cluster ID mismatch"]);
    // etcd's tool keeps the revision of the file.
    let etcds_etcdutl = Tools::installed().etcdctl("3.7").with_file_name("etcdutl");
    restore(&mut cluster.members[2], &etcds_etcdutl, &first, &listing, &[]);
    cluster.members[2].spawn();
    cluster.members[2].wait_for_log(&["the server belongs to another cluster"]);
    restore(&mut cluster.members[2], &etcdutl, &first, &listing, &[]);
    cluster.members[2].start();
    cluster.check_same_data();

    // An empty member does not bootstrap, although its flags give other IDs.
    cluster.members[2].kill();
    cluster.members[2].wipe();
    cluster.members[2].fail_to_start(&["this member has started empty"]);

    for member in &mut cluster.members {
        restore(member, &etcds_etcdutl, &first, &listing, &[]);
    }
    cluster.start_all();
    assert_eq!(revision(&cluster.own_etcdctl()), 2);
}
