//! Tests damage that no request reads: cold engine files, and the small files next to them.

use std::fs;
use std::path::PathBuf;

use integration::{Cluster, JoinMode, Member};

use super::{REPAIRED, largest_file};
use crate::large_stores::{SHORT_LOG, leave_behind, put_megabytes, write_past_a_trim};
use crate::migration::put;
use crate::remedies::check_has_key;
use crate::timelines::{FENCED, force_new_cluster, wait_for_timeline};

fn largest_engine_file(member: &Member) -> PathBuf {
    largest_file(&member.data_dir.join("member/lsm")).1
}

/// Flips a bit in a large value. The defragmentation leaves no merge that could read it.
fn damage_cold_value(cluster: &Cluster, position: usize) {
    super::etcdctl(cluster, position).with_long_timeout().run(&["defrag"]);
    let file = largest_engine_file(&cluster.members[position]);
    let mut bytes = fs::read(&file).expect("it is readable");
    bytes[500_000] ^= 1;
    fs::write(file, bytes).expect("it is writable");
}

#[test]
fn a_leader_whose_snapshot_finds_damage_is_repaired_after_the_follower_has_caught_up() {
    let mut cluster = Cluster::start_with(3, &[SHORT_LOG[0], SHORT_LOG[1], "--auto-repair"]);
    let leader = leave_behind(&mut cluster, 2, 3);
    damage_cold_value(&cluster, leader);
    cluster.members[2].start();
    cluster.members[leader].wait_for_log(&["cannot read its snapshot"]);
    cluster.members[leader].wait_for_log(&[REPAIRED]);
    cluster.wait_for_same_hashes();
}

#[test]
fn a_sole_voter_whose_snapshot_finds_damage_keeps_serving() {
    let mut cluster = Cluster::start_with(1, &SHORT_LOG);
    put_megabytes(&cluster.members[0], 0..3);
    write_past_a_trim(&mut cluster.members[0]);
    damage_cold_value(&cluster, 0);
    let learner = cluster.add(JoinMode::AsLearner);
    cluster.members[learner].spawn();
    let voter = &mut cluster.members[0];
    voter.wait_for_log(&["cannot read its snapshot"]);
    write_past_a_trim(voter);
}

/// Every block of the file is valid, so a hash or any other read accepts it.
#[test]
fn the_scrub_finds_a_file_of_another_member_and_starts_a_repair() {
    let mut cluster = Cluster::start_with(3, &["--auto-repair"]);
    let revision = put_megabytes(&cluster.members[0], 0..1);
    cluster.wait_for_same_hashes();
    cluster.own_etcdctl().with_long_timeout().run(&["defrag"]);
    let [from, to] = [1, 2].map(|position| largest_engine_file(&cluster.members[position]));
    fs::copy(from, to).expect("it is writable");
    cluster.own_etcdctl().run(&["compaction", &revision.to_string()]);
    cluster.members[2].wait_for_log(&[REPAIRED]);
    put(&cluster.members[0], "after the compaction");
    cluster.wait_for_same_hashes();
}

#[test]
fn a_missing_engine_marker_starts_a_repair() {
    let mut cluster = Cluster::start_with(3, &["--auto-repair"]);
    put(&cluster.members[0], "key");
    cluster.terminate(2);
    let member = &mut cluster.members[2];
    fs::remove_file(member.data_dir.join("member/lsm/engine")).expect("it exists");
    member.start();
    member.wait_for_log(&[REPAIRED]);
    check_has_key(member, "key");
}

#[test]
fn damaged_records_are_rebuilt_unless_the_member_is_fenced() {
    let mut cluster = Cluster::start(2);
    wait_for_timeline(&mut cluster);
    put(&cluster.members[0], "key");
    let damage = |member: &mut Member| {
        member.kill();
        for name in ["member/parts", "member/timeline.json"] {
            fs::write(member.data_dir.join(name), [0xff; 40]).expect("it is writable");
        }
    };
    damage(&mut cluster.members[1]);
    cluster.members[1].start();
    check_has_key(&cluster.members[1], "key");
    let record = cluster.members[1].data_dir.join("member/timeline.json");
    harness::until("the record is rebuilt", || {
        fs::read_to_string(&record).is_ok_and(|text| text.contains(&cluster.members[0].peer_url))
    });

    force_new_cluster(&mut cluster.members[0]);
    cluster.members[1].wait_for_log(&[FENCED]);
    cluster.members[0].kill();
    let member = &mut cluster.members[1];
    member.kill();
    // A start adds the marker to a fence that was stored without one.
    fs::remove_file(member.data_dir.join("member/fenced")).expect("it exists");
    member.fail_to_start(&[FENCED]);
    damage(member);
    member.fail_to_start(&["timeline.json is damaged"]);
}
