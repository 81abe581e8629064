//! Tests member repair: a member whose data has diverged or is damaged replaces it with a copy from
//! the other members.

mod damaged_files;
mod outdated;

use std::fs;
use std::path::{Path, PathBuf};

use integration::{
    Cluster, Consistency, Etcdctl, JoinMode, Load, Member, Server, WAIT_MAX, eventually,
    retry_if_flaky, succeed,
};

pub(crate) const HASH_CHECK_FLAG: &str = "--corrupt-check-time=300ms";
const REPAIRED: &str = "repaired local member";

/// The log line at the start of each step of a repair.
const REPAIR_STEPS: [&str; 4] =
    ["starting a repair", "fetching a copy", "verified the copy", "replacing the data"];

/// Prepares three members from snapshots of one history, in which `key` takes the values 0, 1 and
/// 2. Each member is restored from the snapshot with its entry of `values`, so members with
/// different values also have different revisions.
pub(crate) fn restore_from_snapshots(values: [usize; 3], flags: &[&str]) -> Cluster {
    let cluster = Cluster::prepare(Server::under_test(), 3, flags);
    let file = |value| format!("{}/{value}.db", cluster.path().display());
    // Take the snapshots from etcd. Snapshots from etcdd have a timeline, which would keep these
    // members from forming a cluster.
    let origin = Cluster::start_genuine("3.7", 1, &[]);
    for value in 0..3 {
        etcdctl(&origin, 0).run(&["put", "key", &value.to_string()]);
        etcdctl(&origin, 0).run(&["snapshot", "save", &file(value)]);
    }
    let etcdutl = Server::under_test().sibling("etcdutl");
    for (member, value) in cluster.members.iter().zip(values) {
        succeed(&mut member.restore_command(
            &etcdutl,
            file(value).as_ref(),
            &cluster.initial_cluster(),
        ));
    }
    cluster
}

fn etcdctl(cluster: &Cluster, position: usize) -> Etcdctl {
    cluster.own_etcdctl().to(&cluster.endpoints()[position..=position])
}

/// Requests a repair of the first member through the second one.
fn repair(cluster: &mut Cluster) -> Result<String, String> {
    let id = format!("{:x}", cluster.member_id(0));
    etcdctl(cluster, 1).try_run(&["member", "repair", &id])
}

/// Retries a repair until it fails with `reason`, because an election can make it fail for another
/// reason.
fn wait_for_repair_failure(cluster: &mut Cluster, reason: &str) {
    eventually(WAIT_MAX, reason, || {
        let why = repair(cluster).expect_err("there is no majority");
        if why.contains("no majority") && why.contains(reason) { Ok(()) } else { Err(why) }
    });
}

fn value(member: &Member) -> String {
    let found =
        eventually(WAIT_MAX, "a read", || member.client().get("key", Consistency::Serializable));
    found.expect("the key exists").value
}

fn wait_for_alarms(cluster: &Cluster, expected: &str) {
    eventually(WAIT_MAX, "the alarms", || {
        let listed = etcdctl(cluster, 1).try_run(&["alarm", "list"])?;
        if listed.trim() == expected { Ok(()) } else { Err(listed) }
    });
}

/// Checks that writes continue, and that the first member has all of them and the same hash as the
/// others.
fn check_intact(cluster: &mut Cluster, load: Load) {
    load.wait_for_more(50);
    let ledger = load.finish();
    cluster.check_same_data();
    ledger.check_exclusive("load/", &mut cluster.members[0].client(), Consistency::Serializable);
    wait_for_alarms(cluster, "");
}

/// Starts the cluster with the first member as its leader. Only that member runs periodic hash
/// checks, and it starts last, so that each check includes all members.
fn start_with_hash_check(cluster: &mut Cluster) {
    cluster.members[0].add_flag(HASH_CHECK_FLAG.to_owned());
    cluster.start_members(&[1, 2]);
    cluster.members[0].start();
    let id = format!("{:x}", cluster.member_id(0));
    let all = etcdctl(cluster, 0).to(&cluster.endpoints());
    eventually(WAIT_MAX, "move-leader", || all.try_run(&["move-leader", &id]));
}

#[test]
fn a_diverged_leader_is_identified_by_the_first_check_and_repaired_under_load() {
    let mut cluster = restore_from_snapshots([1, 0, 0], &[]);
    let load = Load::start("load", cluster.endpoints()[1..].to_vec(), 2);
    start_with_hash_check(&mut cluster);
    let id = cluster.member_id(0);
    wait_for_alarms(&cluster, &format!("memberID:{id} alarm:CORRUPT"));
    let lines = cluster.members[0].process().lines();
    let mut before = lines.iter().take_while(|line| !line.contains("found hash mismatch"));
    assert!(!before.any(|line| line.contains("\"number-of-peers-checked\":2")));
    let watch = cluster.etcdctl("3.5.1").to(&cluster.endpoints()[..1]);
    let watch = watch.spawn(&["watch", "key", "--rev=3"]);
    watch.wait_for_line("PUT", WAIT_MAX).expect("the member has the wrong revision");

    let output = eventually(WAIT_MAX, "the repair", || repair(&mut cluster));
    assert!(output.contains(&format!("{id:x} repaired in cluster")), "{output}");
    assert_eq!((cluster.member_id(0), value(&cluster.members[0])), (id, "0".to_owned()));
    check_intact(&mut cluster, load);
    watch.wait_for_line("has been compacted", WAIT_MAX).expect("the client must list again");
}

#[test]
fn an_alarm_without_a_member_is_replaced_once_there_is_a_majority() {
    let mut cluster = restore_from_snapshots([1, 0, 0], &[HASH_CHECK_FLAG]);
    cluster.start_members(&[0, 1]);
    wait_for_alarms(&cluster, "alarm:CORRUPT");
    cluster.members[2].start();
    let id = cluster.member_id(0);
    wait_for_alarms(&cluster, &format!("memberID:{id} alarm:CORRUPT"));
    eventually(WAIT_MAX, "the repair", || repair(&mut cluster));
    eventually(WAIT_MAX, "a put", || cluster.client().put("other", "1"));
}

#[test]
fn a_member_of_the_majority_passes_the_initial_check() {
    let mut cluster = restore_from_snapshots([1, 0, 0], &[]);
    cluster.start_all();
    eventually(WAIT_MAX, "a put", || cluster.client().put("other", "1"));
    for member in &cluster.members {
        eventually(WAIT_MAX, "a read", || member.client().get("other", Consistency::Linearizable));
    }
    let member = &mut cluster.members[1];
    member.terminate();
    member.add_flag("--feature-gates=InitialCorruptCheck=true".to_owned());
    // On a busy machine, the check can skip a peer.
    eventually(WAIT_MAX, "a start that compares all hashes", || {
        member.kill();
        member.spawn();
        member.process().wait_for_line("the majority has this member's hash", WAIT_MAX / 4)
    });
    member.wait_until_ready();
}

#[test]
fn a_history_with_a_lower_term_is_rejected_permanently() {
    let mut cluster = restore_from_snapshots([0, 0, 0], &["--auto-repair"]);
    let engine = cluster.members[0].data_dir.join("member/lsm");
    // As a forced single-member cluster, the first member commits entries in a new term at each
    // start.
    let member = &mut cluster.members[0];
    member.add_flag("--force-new-cluster".to_owned());
    for _ in 0..8 {
        member.start();
        member.terminate();
    }
    member.remove_flags("--force-new-cluster");
    // Without a timeline, only the terms reveal that the histories differ.
    fs::remove_file(member.data_dir.join("member/timeline.json")).expect("it exists");
    fs::remove_dir_all(&engine).expect("it exists");
    cluster.start_members(&[1, 2]);
    let load = Load::start("load", cluster.endpoints()[1..].to_vec(), 4);
    load.wait_for_more(100);
    load.finish();
    // The second start must also fail, although there is then no majority to query.
    for other in [1, 2] {
        cluster.members[0].fail_to_start(&["another history"]);
        assert!(!engine.exists());
        cluster.members[other].kill();
    }
}

#[test]
fn a_learner_is_not_promoted_while_hashes_differ() {
    let mut cluster = restore_from_snapshots([1, 0, 0], &["--auto-promote-learners"]);
    cluster.start_all();
    let learner = cluster.add_and_start(JoinMode::AsLearner);
    let named = format!("memberID:{} alarm:CORRUPT", cluster.member_id(0));
    eventually(WAIT_MAX, "the alarm", || {
        let listed = etcdctl(&cluster, 1).try_run(&["alarm", "list"])?;
        // The alarm names no member if a voter has responded too late.
        let is_raised = listed.lines().any(|line| line == named || line == "alarm:CORRUPT");
        if is_raised { Ok(()) } else { Err(listed) }
    });
    let mut client = cluster.members[learner].client();
    assert!(eventually(WAIT_MAX, "the status", || client.status()).is_learner);
}

#[test]
fn writes_continue_during_a_repair_without_an_alarm() {
    let mut cluster = restore_from_snapshots(
        [0, 2, 2],
        &["--snapshot-count=5", "--snapshot-catchup-entries=500"],
    );
    cluster.start_all();
    let load = Load::start("load", cluster.endpoints()[1..].to_vec(), 8);
    load.wait_for_more(50);
    eventually(WAIT_MAX, "the repair", || repair(&mut cluster));
    assert!(!cluster.members[0].data_dir.join("member/repair/copy").exists());
    cluster.members[0].restart();
    assert_eq!(value(&cluster.members[0]), "2");
    check_intact(&mut cluster, load);
}

#[test]
fn nothing_changes_without_a_majority() {
    let mut cluster = restore_from_snapshots([1, 0, 2], &["--auto-repair"]);
    // One follower is behind the leader and one is ahead, so the alarm names no member.
    start_with_hash_check(&mut cluster);
    wait_for_alarms(&cluster, "alarm:CORRUPT");
    wait_for_repair_failure(&mut cluster, "revision 4");
    cluster.members[2].kill();
    wait_for_repair_failure(&mut cluster, "cannot be reached");
    assert_eq!(value(&cluster.members[0]), "1");
    wait_for_alarms(&cluster, "alarm:CORRUPT");
}

#[test]
fn a_corrupt_member_repairs_itself_despite_a_kill_at_each_step() {
    let mut cluster = restore_from_snapshots([0, 1, 1], &[]);
    let load = Load::start("load", cluster.endpoints()[1..].to_vec(), 2);
    start_with_hash_check(&mut cluster);
    let id = cluster.member_id(0);
    wait_for_alarms(&cluster, &format!("memberID:{id} alarm:CORRUPT"));
    let member = &mut cluster.members[0];
    member.terminate();
    member.add_flag("--auto-repair".to_owned());
    for step in REPAIR_STEPS {
        cluster.members[0].spawn();
        // On a busy machine, an earlier repair can finish before the signal arrives.
        eventually(WAIT_MAX, step, || {
            let has_started =
                cluster.members[0].process().wait_for_line(step, WAIT_MAX / 40).is_ok();
            let is_over =
                has_started || etcdctl(&cluster, 1).try_run(&["alarm", "list"])?.is_empty();
            if is_over { Ok(()) } else { Err("no such line".to_owned()) }
        });
        cluster.members[0].kill();
    }
    cluster.members[0].start();
    check_intact(&mut cluster, load);
    assert_eq!(value(&cluster.members[0]), "1");
}

fn largest_file(directory: &Path) -> (u64, PathBuf) {
    let files = fs::read_dir(directory).expect("it is readable").map(|entry| {
        let path = entry.expect("it is readable").path();
        let bytes = path.metadata().expect("it exists").len();
        if path.is_dir() { largest_file(&path) } else { (bytes, path) }
    });
    files.max().unwrap_or_default()
}

/// Stops a member, and applies `change` to the largest file of its engine.
fn damage(member: &mut Member, change: fn(&mut Vec<u8>)) {
    member.terminate();
    let (_, file) = largest_file(&member.data_dir.join("member/lsm"));
    let mut bytes = fs::read(&file).expect("it is readable");
    change(&mut bytes);
    fs::write(&file, bytes).expect("it is writable");
}

#[test]
fn damaged_files_are_replaced_at_runtime_and_at_startup() {
    let mut cluster = Cluster::start_with(3, &["--auto-repair"]);
    // A copy of these values takes more than one chunk.
    for number in 0..30 {
        let value: String = (0..50_000).map(|_| fastrand::alphanumeric()).collect();
        eventually(WAIT_MAX, "a put", || cluster.client().put(&format!("large/{number}"), &value));
    }
    let id = cluster.member_id(0);
    let reader = etcdctl(&cluster, 0);
    let load = Load::start("load", cluster.endpoints()[1..].to_vec(), 1);
    let member = &mut cluster.members[0];
    damage(member, |bytes| {
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
    });
    member.start();
    // This read hits the damage. It fails, unless the repair finishes before its timeout.
    drop(reader.spawn(&["endpoint", "hashkv", "--command-timeout=1s"]).wait(WAIT_MAX));
    member.wait_for_log(&[REPAIRED]);
    eventually(WAIT_MAX, "a hash", || reader.try_run(&["endpoint", "hashkv"]));

    damage(member, |bytes| bytes.truncate(100));
    member.start();
    member.wait_for_log(&[REPAIRED]);
    assert!(!member.data_dir.join("member/repair/damaged").exists());
    assert!(member.data_dir.join("member/repair/former").exists());
    assert_eq!(cluster.member_id(0), id);
    check_intact(&mut cluster, load);
}

#[test]
fn a_lost_engine_is_replaced_once_there_is_a_majority_despite_kills() {
    replace_a_lost_engine("--peer-transport=grpc", &REPAIR_STEPS[1..]);
}

/// This test kills no member, because QUIC peers would take five seconds to detect each kill.
#[test]
fn a_lost_engine_is_replaced_once_there_is_a_majority_over_quic() {
    replace_a_lost_engine("--peer-transport=quic", &[]);
}

fn replace_a_lost_engine(transport: &str, kills: &[&str]) {
    let mut cluster = Cluster::start_with(3, &["--auto-repair", transport]);
    let load = Load::start("load", cluster.endpoints()[1..].to_vec(), 1);
    load.wait_for_more(20);
    let engine = cluster.members[0].data_dir.join("member/lsm");
    cluster.terminate(0);
    cluster.terminate(2);
    fs::remove_dir_all(&engine).expect("it exists");
    cluster.members[0].spawn();
    cluster.members[0].wait_for_log(&["no majority"]);
    assert!(!engine.exists());
    cluster.members[2].spawn();
    for step in kills {
        cluster.members[0].wait_for_log(&[step]);
        cluster.members[0].kill();
        let is_replaced = engine.exists();
        cluster.members[0].spawn();
        if is_replaced {
            break;
        }
    }
    cluster.members[0].wait_until_ready();
    check_intact(&mut cluster, load);
}

#[test]
fn voters_of_release_0_1_5_send_a_copy() {
    let old_release = Server::of_previous_release();
    let mut cluster = Cluster::prepare(Server::under_test(), 3, &[]);
    cluster.members[1..].iter_mut().for_each(|member| member.replace_binary(&old_release));
    cluster.start_all();
    let load = Load::start("load", cluster.endpoints()[1..].to_vec(), 2);
    load.wait_for_more(50);
    eventually(WAIT_MAX, "the repair", || repair(&mut cluster));
    check_intact(&mut cluster, load);
}

#[test]
fn only_root_may_request_a_repair() {
    retry_if_flaky(|| {
        let mut cluster = Cluster::start_with(3, &["--bcrypt-cost=4"]);
        let id = format!("{:x}", cluster.member_id(0));
        let etcdctl = etcdctl(&cluster, 0);
        eventually(WAIT_MAX, "a user", || etcdctl.try_run(&["user", "add", "root:root"]));
        etcdctl.run(&["user", "add", "ann:ann"]);
        etcdctl.run(&["auth", "enable"]);
        let repair = |user, id| etcdctl.try_run(&["--user", user, "member", "repair", id]);
        assert!(repair("ann:ann", &id).unwrap_err().contains("permission denied"));
        assert!(repair("root:root", "1").unwrap_err().contains("member not found"));
        eventually(WAIT_MAX, "the repair", || repair("root:root", &id));

        cluster.members[0].terminate();
        cluster.members[0].start();
        cluster.members[0]
            .wait_for_log(&["authentication is enabled, but peers are not authenticated"]);
    });
}
