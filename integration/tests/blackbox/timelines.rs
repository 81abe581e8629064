//! Tests what happens when a restored, forced (`--force-new-cluster`) or wiped member meets the
//! cluster that it came from.
//!
//! Each bootstrap, restore and forced start begins a new *timeline*, and members on different
//! timelines exchange no data. A member whose timeline is superseded is *fenced*: it stops, and
//! refuses to start until an operator runs `etcdutl unfence`.

use std::fs;
use std::process::Command;

use harness::until;
use integration::{Cluster, Etcdctl, JoinMode, Member, Server, WAIT_MAX, eventually, succeed};

use crate::doctor::Report;
use crate::exchange::{AS_ROOT, unpack_cluster};
use crate::migration::put;
use crate::remedies::check_has_key;
use crate::stale_logs::copy;

pub(crate) const FORCE: &str = "--force-new-cluster";
pub(crate) const CONFLICT: &str = "a peer is on another timeline";
pub(crate) const FENCED: &str = "this member is fenced";
pub(crate) const RESTORED_ALONE: &str = "this member was restored alone";
const TIMELINE_FILE: &str = "member/timeline.json";

/// Waits until all members have recorded their timeline.
pub(crate) fn wait_for_timeline(cluster: &mut Cluster) {
    for member in &mut cluster.members {
        member.wait_for_log(&["updated command level"]);
        wait_for_timeline_file(member);
    }
}

/// Waits until the member's timeline file names a timeline. A restore writes the file without one.
fn wait_for_timeline_file(member: &Member) {
    let read = || fs::read_to_string(member.data_dir.join(TIMELINE_FILE));
    until("the timeline is recorded", || read().is_ok_and(|it| !it.contains(r#""timeline":"""#)));
}

/// Starts three members, and writes the key `shared`.
fn start(flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::start_with(3, flags);
    wait_for_timeline(&mut cluster);
    put(&cluster.members[0], "shared");
    cluster.check_same_data();
    cluster
}

pub(crate) fn force_new_cluster(member: &mut Member) {
    member.kill();
    member.add_flag(FORCE.into());
    member.start();
}

/// Waits until a member is fenced and exits with an error. Returns the log line about the fencing.
fn wait_until_fenced(member: &mut Member) -> String {
    let line = member.wait_for_log(&[FENCED]);
    assert!(!member.wait_for_exit().success());
    line
}

#[test]
fn a_forced_start_fences_the_old_majority_which_reports_its_lost_writes() {
    let mut cluster = start(&[]);
    cluster.members[1..].iter_mut().for_each(Member::kill);
    force_new_cluster(&mut cluster.members[0]);
    cluster.terminate(0);
    cluster.start_members(&[1, 2]);
    (0..3).for_each(|_| put(&cluster.members[2], "original"));
    cluster.check_same_data();
    // One member detects the forced start while it runs, and the other at startup.
    cluster.members[2].kill();
    cluster.members[0].start();
    assert!(
        wait_until_fenced(&mut cluster.members[1])
            .contains("has 3 writes that the successor lacks")
    );
    for _ in ["measured", "stored"] {
        cluster.members[2].fail_to_start(&[FENCED, " 3 writes that", "snapshot save", "unfence"]);
    }
}

#[test]
fn a_forced_learner_fences_the_voters_only_if_they_were_down() {
    for is_down in [false, true] {
        let mut cluster = start(&["--strict-reconfig-check=false"]);
        let learner = cluster.add_and_start(JoinMode::AsLearner);
        wait_for_timeline_file(&cluster.members[learner]);
        for voter in &cluster.members[..learner] {
            let record =
                || fs::read_to_string(voter.data_dir.join(TIMELINE_FILE)).expect("it exists");
            let has_learner =
                |it: String| it.contains(r#""learners":[""#) && it.contains(r#""unstarted":[]"#);
            until("the learner is recorded", || has_learner(record()));
        }
        if is_down {
            cluster.members[..learner].iter_mut().for_each(Member::kill);
            force_new_cluster(&mut cluster.members[learner]);
            cluster.members[0].fail_to_start(&[FENCED, "was forced from"]);
        } else {
            force_new_cluster(&mut cluster.members[learner]);
            until("the learner knows that the cluster has survived", || {
                let record =
                    fs::read_to_string(cluster.members[learner].data_dir.join(TIMELINE_FILE));
                record.expect("it exists").contains(r#""coexisting":[""#)
            });
            cluster.members[..learner].iter_mut().for_each(Member::kill);
            cluster.start_members(&[0, 1]);
            put(&cluster.members[0], "original");
        }
    }
}

/// Restores a snapshot of the first member on the last one, as a cluster of its own.
fn restore_last(cluster: &mut Cluster) {
    let file = cluster.path().join("snapshot");
    let etcdctl = cluster.own_etcdctl().to(&cluster.endpoints()[..1]);
    etcdctl.run(&["snapshot", "save", &file.to_string_lossy()]);
    let member = cluster.members.last_mut().expect("there are members");
    member.kill();
    member.wipe();
    succeed(&mut member.restore_command(
        &Server::under_test().sibling("etcdutl"),
        &file,
        &member.initial_cluster_entry(),
    ));
}

/// Restores the last member alone, and starts it while it cannot reach the others.
fn restore_last_alone(cluster: &mut Cluster) {
    restore_last(cluster);
    let others = cluster.running();
    let last = cluster.members.len() - 1;
    others.iter().for_each(|at| cluster.members[*at].pause());
    cluster.members[last].start();
    others.iter().for_each(|at| cluster.members[*at].resume());
    cluster.members[last].wait_for_log(&[CONFLICT]);
}

#[test]
fn a_member_that_is_restored_alone_waits_until_an_operator_releases_it() {
    let mut cluster = start(&[]);
    cluster.make_leader(0);
    restore_last(&mut cluster);
    cluster.members[2].spawn();
    cluster.members[2].wait_for_log(&[RESTORED_ALONE, "member add", "stop all other voters"]);
    put(&cluster.members[0], "original");
    // The wait outlasts a restart of all members.
    cluster.members.iter_mut().for_each(Member::kill);
    cluster.members[2].spawn();
    cluster.members[2].wait_for_log(&["not serving clients yet", "from the working cluster"]);
    cluster.start_members(&[0, 1]);
    check_has_key(&cluster.members[1], "original");

    cluster.members[..2].iter_mut().for_each(Member::kill);
    let mut unfence = Command::new(Server::under_test().sibling("etcdutl"));
    succeed(unfence.args(["unfence", "--data-dir"]).arg(&cluster.members[2].data_dir));
    cluster.members[2].restart();
    check_has_key(&cluster.members[2], "shared");
    cluster.members[0].fail_to_start(&[FENCED]);
}

#[test]
fn a_restore_at_another_address_or_after_a_lost_quorum_does_not_wait() {
    let mut cluster = start(&[]);
    cluster.make_leader(0);
    restore_last(&mut cluster);
    let mut drill = Cluster::prepare(Server::under_test(), 1, &[]);
    let etcdutl = Server::under_test().sibling("etcdutl");
    let listing = drill.initial_cluster();
    let file = cluster.path().join("snapshot");
    succeed(&mut drill.members[0].restore_command(&etcdutl, &file, &listing));
    drill.start_all();
    check_has_key(&drill.members[0], "shared");

    cluster.members[..2].iter_mut().for_each(Member::kill);
    cluster.members[1].spawn();
    cluster.members[1].wait_for_log(&["serving peer traffic"]);
    cluster.members[2].start();
    check_has_key(&cluster.members[2], "shared");
}

#[test]
fn doctor_reports_a_restore_alongside_a_quorum_on_both_sides_without_member_advice() {
    let mut cluster = start(&[]);
    restore_last_alone(&mut cluster);
    put(&cluster.members[2], "restored");
    (0..3).for_each(|_| put(&cluster.members[0], "original"));
    for side in [0, 2] {
        let etcdctl = cluster.own_etcdctl().to(&cluster.endpoints()[side..=side]);
        eventually(WAIT_MAX, "the newest revisions", || {
            let text =
                String::from_utf8(etcdctl.output(&["doctor"], "").stdout).expect("it is text");
            assert!(!text.contains("split-brain") || !text.contains("etcdctl member "), "{text}");
            let facts = ["has 3 writes since the fork at revision 2", "has 1 write since"];
            if facts.iter().all(|fact| text.contains(fact)) { Ok(()) } else { Err(text) }
        });
    }
    cluster.members[2].kill();
    Report::wait_for(&cluster.own_etcdctl().to(&cluster.endpoints()[..1]), &[], &["!split-brain"]);
}

#[test]
fn doctor_finds_a_split_brain_whose_sides_do_not_reach_each_other() {
    let mut original = Cluster::start(1);
    wait_for_timeline(&mut original);
    original.terminate(0);
    let mut other = Cluster::prepare(Server::under_test(), 1, &[FORCE]);
    copy(&original.members[0].data_dir, &other.members[0].data_dir);
    original.start_all();
    other.start_all();
    put(&other.members[0], "forced");
    let etcdctl = original.own_etcdctl().to(&[original.endpoints(), other.endpoints()].concat());
    Report::wait_for(&etcdctl, &[], &["split-brain"])
        .check_mentions("split-brain", "1 write since");
}

#[test]
fn a_member_that_has_missed_a_harmless_restore_is_not_fenced_even_if_it_returns_first() {
    let mut cluster = Cluster::start(5);
    wait_for_timeline(&mut cluster);
    cluster.members[3].kill();
    restore_last_alone(&mut cluster);
    let record = cluster.members[4].data_dir.join(TIMELINE_FILE);
    until("it is recorded", || {
        fs::read_to_string(&record).is_ok_and(|it| it.contains(r#""coexisting":[""#))
    });
    cluster.members.iter_mut().for_each(Member::kill);
    cluster.members[4].start();
    cluster.members[3].spawn();
    // Logging this line twice takes longer than the six election timeouts after which a restored
    // cluster fences an old member.
    until("it waits", || {
        let lines = cluster.members[3].process().lines();
        assert!(!lines.iter().any(|line| line.contains(FENCED)), "{lines:?}");
        lines.iter().filter(|line| line.contains("not serving clients yet")).count() > 1
    });
    cluster.start_members(&[0, 1]);
    put(&cluster.members[3], "original");
}

#[test]
fn former_members_stay_fenced_across_restarts_until_they_are_unfenced() {
    let mut cluster = start(&[]);
    cluster.members[2].kill();
    force_new_cluster(&mut cluster.members[0]);
    cluster.members[1].wait_for_log(&[FENCED]);
    assert!(!cluster.members[1].wait_for_exit().success());
    cluster.members[2].fail_to_start(&[FENCED]);

    cluster.members[0].kill();
    for member in &mut cluster.members[1..] {
        member.add_flag(FORCE.into());
        member.fail_to_start(&[FENCED]);
        member.remove_flags(FORCE);
        member.fail_to_start(&[FENCED, "etcdutl unfence"]);
        let mut unfence = Command::new(Server::under_test().sibling("etcdutl"));
        succeed(unfence.args(["unfence", "--data-dir"]).arg(&member.data_dir));
        succeed(&mut unfence);
        let mistyped = unfence.arg("--data-dir").arg(member.data_dir.join("typo")).output();
        assert!(!mistyped.expect("it runs").status.success());
    }
    cluster.start_members(&[1, 2]);
    check_has_key(&cluster.members[1], "shared");
}

#[test]
fn members_that_are_restored_separately_form_one_cluster_without_the_old_member() {
    let cluster = start(&[]);
    let etcdctl = cluster.own_etcdctl().to(&cluster.endpoints()[..1]);
    restore_next_to_old_member(cluster, &etcdctl, FENCED);
}

#[test]
fn a_snapshot_without_a_timeline_does_not_merge_with_an_old_member() {
    let etcd = Cluster::start_genuine("3.7", 1, &[]);
    restore_next_to_old_member(start(&[]), &etcd.own_etcdctl(), CONFLICT);
}

/// Restores two members. The third one returns with its old data, logs `line`, and is restored too.
fn restore_next_to_old_member(mut cluster: Cluster, etcdctl: &Etcdctl, line: &str) {
    let file = cluster.path().join("snapshot");
    let listing = cluster.initial_cluster();
    etcdctl.run(&["snapshot", "save", &file.to_string_lossy()]);
    cluster.members.iter_mut().for_each(Member::kill);
    let restore = |member: &mut Member| {
        member.wipe();
        succeed(&mut member.restore_command(
            &Server::under_test().sibling("etcdutl"),
            &file,
            &listing,
        ));
    };
    cluster.members[..2].iter_mut().for_each(restore);
    cluster.start_members(&[0, 1]);
    cluster.members[..2].iter().for_each(wait_for_timeline_file);
    cluster.members[2].spawn();
    cluster.members[2].wait_for_log(&[line]);
    put(&cluster.members[0], "next to the old member");
    cluster.members[2].kill();
    restore(&mut cluster.members[2]);
    cluster.members[2].start();
    put(&cluster.members[2], "restored");
    cluster.check_same_data();
}

/// Starts and kills a cluster, and restores its first `count` members from one snapshot.
fn restore_first(count: usize) -> Cluster {
    let mut cluster = start(&[]);
    let file = cluster.path().join("snapshot");
    let listing = cluster.initial_cluster();
    let etcdctl = cluster.own_etcdctl().to(&cluster.endpoints()[..1]);
    etcdctl.run(&["snapshot", "save", &file.to_string_lossy()]);
    cluster.members.iter_mut().for_each(Member::kill);
    for member in &mut cluster.members[..count] {
        member.wipe();
        succeed(&mut member.restore_command(
            &Server::under_test().sibling("etcdutl"),
            &file,
            &listing,
        ));
    }
    cluster
}

/// Wipes a member and removes its cluster token, so that it bootstraps with the same IDs as the
/// restored members.
fn wipe_and_use_default_token(member: &mut Member) {
    member.wipe();
    member.remove_flags("--initial-cluster-token");
}

#[test]
fn an_empty_member_does_not_bootstrap_with_restored_ones() {
    for starts_first in [true, false] {
        let mut cluster = restore_first(2);
        wipe_and_use_default_token(&mut cluster.members[2]);
        if starts_first {
            cluster.members[2].spawn();
            cluster.members[2].wait_for_log(&["serving peer traffic"]);
        }
        cluster.start_members(&[0, 1]);
        let empty = &mut cluster.members[2];
        if !starts_first {
            empty.spawn();
        }
        empty.wait_for_log(&["this member has started empty"]);
        assert!(!empty.wait_for_exit().success());
        empty.fail_to_start(&["restore the same snapshot here"]);
        check_has_key(&cluster.members[0], "shared");
    }
}

#[test]
fn a_restored_member_does_not_follow_members_that_have_bootstrapped_empty() {
    let mut cluster = restore_first(1);
    cluster.members[1..].iter_mut().for_each(wipe_and_use_default_token);
    cluster.start_members(&[1, 2]);
    (0..5).for_each(|_| put(&cluster.members[1], "of the empty cluster"));
    let restored = &mut cluster.members[0];
    restored.spawn();
    restored.wait_for_log(&["ignoring a peer that was not restored"]);
    restored.wait_for_log(&["not serving clients yet", "waiting for a leader"]);
}

#[test]
fn a_force_flag_is_refused_next_to_a_restored_member_that_has_no_leader_yet() {
    let mut cluster = restore_first(3);
    cluster.members[1].spawn();
    cluster.members[1].wait_for_log(&["waiting for a leader"]);
    cluster.members[0].add_flag(FORCE.into());
    cluster.members[0].fail_to_start(&["omit --force-new-cluster"]);
    cluster.members[0].start();
    check_has_key(&cluster.members[1], "shared");
}

#[test]
fn a_forced_copy_from_before_the_others_joined_does_not_fence_them() {
    let mut cluster = Cluster::start_with(1, &["--strict-reconfig-check=false"]);
    wait_for_timeline(&mut cluster);
    cluster.terminate(0);
    let old = cluster.path().join("old");
    copy(&cluster.members[0].data_dir, &old);
    cluster.start_all();
    (0..2).for_each(|_| _ = cluster.add_and_start(JoinMode::AsVoter));
    cluster.make_leader(1);
    cluster.members[0].kill();
    copy(&old, &cluster.members[0].data_dir);
    force_new_cluster(&mut cluster.members[0]);
    cluster.members.iter_mut().for_each(|member| drop(member.wait_for_log(&[CONFLICT])));
    cluster.members[1].restart();
    put(&cluster.members[1], "original");
}

#[test]
fn a_member_that_is_forced_right_after_a_restore_reports_the_other_restored_ones() {
    let mut cluster = restore_first(3);
    force_new_cluster(&mut cluster.members[0]);
    wait_for_timeline_file(&cluster.members[0]);
    cluster.terminate(0);
    cluster.start_members(&[1, 2]);
    cluster.members[1..].iter().for_each(wait_for_timeline_file);
    cluster.members[0].start();
    cluster.members.iter_mut().for_each(|member| drop(member.wait_for_log(&[CONFLICT])));
}

#[test]
fn an_old_member_that_still_runs_does_not_stop_the_restored_ones() {
    let mut cluster = restore_first(2);
    cluster.members[2].spawn();
    cluster.members[2].wait_for_log(&["serving peer traffic"]);
    cluster.start_members(&[0, 1]);
    cluster.members[2].wait_for_log(&[FENCED]);
    check_has_key(&cluster.members[0], "shared");
}

#[test]
fn forced_data_without_a_timeline_does_not_remove_an_upgraded_majority() {
    let mut cluster = unpack_cluster("format-2-cluster", 3, &[]);
    let old = cluster.path().join("old");
    copy(&cluster.members[0].data_dir, &old);
    cluster.start_all();
    for command in [["upgrade", "finish"], ["auth", "disable"]] {
        let run = || cluster.own_etcdctl().try_run(&[AS_ROOT, command[0], command[1]]);
        eventually(WAIT_MAX, "the command", run);
    }
    cluster.members.iter().for_each(wait_for_timeline_file);
    cluster.make_leader(1);
    cluster.members[0].kill();
    copy(&old, &cluster.members[0].data_dir);
    force_new_cluster(&mut cluster.members[0]);
    for member in &mut cluster.members[1..] {
        member.wait_for_log(&[CONFLICT]);
        put(member, "original");
    }
}

#[test]
fn a_leftover_force_flag_does_not_split_a_restored_cluster() {
    let mut cluster = restore_first(3);
    cluster.start_members(&[1, 2]);
    cluster.members[0].add_flag(FORCE.into());
    cluster.members[0].fail_to_start(&["omit --force-new-cluster"]);
}

#[test]
fn an_interrupted_forced_start_must_be_retried() {
    let mut cluster = start(&[]);
    cluster.members.iter_mut().for_each(Member::kill);
    let member = &mut cluster.members[0];
    // A directory in place of the temporary file makes the last step of the forced start fail.
    let obstacle = member.data_dir.join(TIMELINE_FILE).with_added_extension("tmp");
    fs::create_dir(&obstacle).unwrap();
    member.add_flag(FORCE.into());
    member.fail_to_start(&["cannot write"]);
    fs::remove_dir(obstacle).unwrap();
    member.remove_flags(FORCE);
    member.fail_to_start(&["--force-new-cluster was interrupted"]);
    force_new_cluster(member);
    member.remove_flags(FORCE);
    member.restart();
    check_has_key(member, "shared");
}

#[test]
fn a_wiped_majority_neither_overwrites_nor_repairs_the_member_with_the_data() {
    let mut cluster = start(&[
        "--auto-repair",
        "--corrupt-check-time=200ms",
        "--feature-gates=InitialCorruptCheck=true",
    ]);
    cluster.members.iter_mut().for_each(Member::kill);
    cluster.members[1..].iter_mut().for_each(Member::wipe);
    cluster.start_members(&[1, 2]);
    (0..20).for_each(|_| put(&cluster.members[1], "of the new cluster"));
    cluster.members[0].spawn();
    cluster.members.iter_mut().for_each(|member| drop(member.wait_for_log(&[CONFLICT])));
    put(&cluster.members[1], "of the new cluster");

    cluster.members.iter_mut().for_each(Member::kill);
    force_new_cluster(&mut cluster.members[0]);
    let etcdctl = cluster.own_etcdctl().to(&cluster.endpoints()[..1]);
    assert_eq!(etcdctl.run(&["get", "", "--prefix", "--keys-only"]).trim(), "shared");
    let emptied = &mut cluster.members[1];
    emptied.fail_to_start(&[FENCED, "bootstrapped again", "writes that the successor lacks"]);
    emptied.wipe();
    emptied.spawn();
    emptied.wait_for_log(&["already runs without this member", "member add"]);
    assert!(emptied.wait_for_exit().success(), "a removed member exits with status 0");
}

#[test]
fn a_lost_engine_is_not_repaired_from_another_timeline() {
    let mut cluster = start(&["--auto-repair"]);
    cluster.members.iter_mut().for_each(Member::kill);
    cluster.members[1..].iter_mut().for_each(Member::wipe);
    cluster.start_members(&[1, 2]);
    cluster.members[1..].iter().for_each(wait_for_timeline_file);
    let member = &mut cluster.members[0];
    fs::remove_dir_all(member.data_dir.join("member/lsm")).unwrap();
    member.fail_to_start(&["the other voters are on another timeline"]);
}

#[test]
fn a_copy_of_a_forced_member_is_not_mistaken_for_the_original() {
    let mut cluster = Cluster::start_with(1, &["--strict-reconfig-check=false"]);
    wait_for_timeline(&mut cluster);
    force_new_cluster(&mut cluster.members[0]);
    cluster.add_and_start(JoinMode::AsVoter);
    let record = cluster.members[0].data_dir.join(TIMELINE_FILE);
    let url = &cluster.members[1].peer_url;
    until("the voter is recorded", || fs::read_to_string(&record).unwrap().contains(url));
    cluster.members[0].kill();
    let mut clone = Cluster::prepare(Server::under_test(), 1, &[FORCE]);
    copy(&cluster.members[0].data_dir, &clone.members[0].data_dir);
    clone.members[0].fail_to_start(&["if this is a copy, add --force-new-cluster-again="]);
}

#[test]
fn a_leftover_force_flag_takes_effect_with_its_override_or_if_the_one_other_voter_is_silent() {
    let mut cluster = Cluster::start_with(1, &["--strict-reconfig-check=false"]);
    force_new_cluster(&mut cluster.members[0]);
    cluster.add_and_start(JoinMode::AsVoter);
    let etcdctl = cluster.own_etcdctl().to(&cluster.endpoints()[..1]).with_long_timeout();
    let members = || etcdctl.run(&["member", "list"]).lines().count();
    let member = &mut cluster.members[0];
    member.restart();
    member.wait_for_log(&["ignoring --force-new-cluster", "another voter responds"]);
    assert_eq!(members(), 2);
    Report::wait_for(&etcdctl, &[], &["force-flag-set m0"]);

    let warning = member.wait_for_log(&["--force-new-cluster-again="]);
    let flag = warning.split('"').find(|word| word.starts_with("--force-new-cluster-again="));
    member.add_flag(flag.expect("the warning names the override").into());
    member.restart();
    assert_eq!(members(), 1);

    let voter = cluster.add_and_start(JoinMode::AsVoter);
    cluster.members[voter].kill();
    cluster.members[0].restart();
    cluster.members[0].wait_for_log(&["--force-new-cluster acts again"]);
    assert_eq!(members(), 1);
}

#[test]
fn a_leftover_force_flag_keeps_the_writes_of_two_voters_that_boot_later() {
    let mut cluster = Cluster::start_with(1, &["--strict-reconfig-check=false"]);
    force_new_cluster(&mut cluster.members[0]);
    (0..2).for_each(|_| _ = cluster.add_and_start(JoinMode::AsVoter));
    cluster.make_leader(1);
    cluster.members[0].kill();
    put(&cluster.members[1], "acknowledged");
    cluster.members.iter_mut().for_each(Member::kill);

    cluster.members[0].spawn();
    cluster.members[0].wait_for_log(&["ignoring --force-new-cluster", "may have writes"]);
    Report::wait_for(&cluster.own_etcdctl(), &[], &["quorum-lost"])
        .check_mentions("quorum-lost", "add --force-new-cluster-again=t");
    cluster.start_members(&[1, 2]);
    cluster.members[0].wait_until_ready();
    check_has_key(&cluster.members[0], "acknowledged");
}

#[test]
fn a_member_of_release_0_1_5_is_fenced_by_this_one_and_the_reverse() {
    let old_release = Server::of_previous_release();
    for [forced, other] in
        [[&old_release, Server::under_test()], [Server::under_test(), &old_release]]
    {
        let mut cluster = Cluster::prepare(other, 2, &[]);
        cluster.members[0].replace_binary(forced);
        cluster.start_all();
        wait_for_timeline(&mut cluster);
        force_new_cluster(&mut cluster.members[0]);
        wait_until_fenced(&mut cluster.members[1]);
        cluster.members[0].kill();
        cluster.members[1].replace_binary(forced);
        cluster.members[1].fail_to_start(&[FENCED]);
    }
}

#[test]
fn members_without_a_quorum_report_their_last_log_index() {
    let mut cluster = start(&[]);
    let status = cluster.own_etcdctl().json(&["endpoint", "status"]);
    let index = status[0]["Status"]["raftIndex"].as_u64().expect("it is a number");
    cluster.members.iter_mut().for_each(Member::kill);
    cluster.members[0].spawn();
    let report = Report::wait_for(&cluster.own_etcdctl(), &[], &["quorum-lost"]);
    report.check_mentions("quorum-lost", &format!("its raft log ends at index {index} of term"));
}

#[test]
fn a_joining_member_waits_for_a_slow_peer() {
    let mut cluster = Cluster::start(1);
    let learner = cluster.add(JoinMode::AsLearner);
    cluster.members[0].pause();
    cluster.members[learner].spawn();
    cluster.members[learner].wait_for_log(&["not serving clients yet", "the list of members"]);
    cluster.members[0].resume();
    cluster.members[learner].wait_until_ready();
}
