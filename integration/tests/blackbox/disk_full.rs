//! Tests members whose disks are full. A member rejects writes before a disk write can fail, and
//! still serves reads. It accepts writes again as soon as there is free space.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use integration::{
    Client, Cluster, Consistency, JoinMode, Load, RequestError, Server, WAIT_MAX, eventually,
    succeed,
};
use rustix::fs::{FallocateFlags, fallocate, statvfs};
use rustix::io::Errno;
use tempfile::TempDir;

use crate::doctor::Report;
use crate::large_stores::{
    SHORT_LOG, SLOW_SNAPSHOTS, leave_behind, put_megabytes, start_slow_snapshot, write_past_a_trim,
};
use crate::migration::put;
use crate::timelines::{FENCED, force_new_cluster, wait_for_timeline};

/// The default disk size. The initial Raft log files fit, with a little space left.
const DISK_MIB: u32 = 400;

/// The gRPC status code `RESOURCE_EXHAUSTED`.
const RESOURCE_EXHAUSTED: i64 = 8;

#[test]
fn a_single_member_rejects_writes_and_serves_reads_while_its_disk_is_full() {
    harness::require_root();
    let disk = Disk::new();
    let mut cluster = Cluster::prepare(Server::under_test(), 1, &[]);
    cluster.members[0].data_dir = disk.data_dir();
    cluster.start_all();
    let load = Load::start("load", cluster.endpoints(), 4);
    load.wait_for_more(100);

    disk.fill();
    let mut client = cluster.client();
    write_until_rejected(&mut client);
    check_reads_succeed(&mut client);
    assert!(cluster.members[0].is_running(), "the member stopped because of a full disk");

    // The same holds after a crash, because the member has reserved the space it needs to start.
    cluster.members[0].kill();
    cluster.start_all();
    write_until_rejected(&mut client);
    check_reads_succeed(&mut client);

    disk.free_space();
    eventually(WAIT_MAX, "writes with room", || client.put("again", "written"));
    load.wait_for_more(100);
    let ledger = load.finish();
    ledger.check("load/", &mut client, Consistency::Linearizable);
    cluster.members[0].kill();
    cluster.start_all();
    ledger.check("load/", &mut client, Consistency::Linearizable);
    println!(
        "one member: refused when full, also after a crash; read; wrote with room; {} writes",
        ledger.len()
    );
}

#[test]
fn a_slow_snapshot_releases_its_obsolete_files_before_the_disk_is_full() {
    harness::require_root();
    let disk = Disk::of_size("1g");
    let flags = [&SHORT_LOG[..], &["--snapshot-rate-limit=10kB"]].concat();
    let mut cluster = Cluster::prepare(Server::under_test(), 1, &flags);
    cluster.members[0].data_dir = disk.data_dir();
    cluster.start_all();
    let etcdctl = cluster.own_etcdctl().with_long_timeout();
    put_megabytes(&cluster.members[0], 0..80);
    write_past_a_trim(&mut cluster.members[0]);
    let learner = cluster.add(JoinMode::AsLearner);
    cluster.members[learner].spawn();
    cluster.members[learner].wait_for_log(&["receiving database snapshot"]);
    let revision = put_megabytes(&cluster.members[0], 0..80).to_string();
    etcdctl.run(&["compaction", "--physical", &revision]);
    etcdctl.run(&["defrag"]);
    disk.fill_up_to(100 << 20);
    cluster.members[0].wait_for_log(&["the transfer keeps obsolete files"]);
    put(&cluster.members[0], "afterwards");
}

#[test]
fn three_members_with_full_disks_elect_a_leader_and_serve_reads() {
    harness::require_root();
    let disks = [Disk::new(), Disk::new(), Disk::new()];
    let mut cluster = Cluster::prepare(Server::under_test(), 3, &[]);
    for (member, disk) in cluster.members.iter_mut().zip(&disks) {
        member.data_dir = disk.data_dir();
    }
    cluster.start_all();
    let load = Load::start("load", cluster.endpoints(), 4);
    load.wait_for_more(100);

    disks.iter().for_each(Disk::fill);
    for member in &cluster.members {
        write_until_rejected(&mut member.client());
    }
    // Votes and terms are written to reserved space, so the members can still elect a new leader.
    let leader = cluster.leader();
    cluster.members[leader].kill();
    cluster.leader();
    for position in cluster.running() {
        check_reads_succeed(&mut cluster.members[position].client());
    }
    cluster.members[leader].start();

    disks.iter().for_each(Disk::free_space);
    for member in &cluster.members {
        let mut client = member.client();
        eventually(WAIT_MAX, "writes with room", || client.put("again", "written"));
    }
    load.wait_for_more(100);
    let ledger = load.finish();
    cluster.check_same_data();
    for member in &cluster.members {
        ledger.check("load/", &mut member.client(), Consistency::Serializable);
    }
    println!(
        "three members: refused when full, elected, read; wrote with room; {} writes",
        ledger.len()
    );
}

#[test]
fn a_small_store_needs_little_free_space_even_after_a_restart() {
    harness::require_root();
    let disk = Disk::of_size("1g");
    disk.fill_up_to(100 << 20);
    let mut cluster = Cluster::prepare(Server::under_test(), 1, &[]);
    cluster.members[0].data_dir = disk.data_dir();
    for _ in 0..2 {
        cluster.members[0].restart();
        cluster.client().put("key", "value").expect("there is enough space");
    }
}

#[test]
fn a_member_can_be_fenced_and_unfenced_on_a_full_disk() {
    harness::require_root();
    let disk = Disk::new();
    let mut cluster = Cluster::prepare(Server::under_test(), 2, &[]);
    cluster.members[1].data_dir = disk.data_dir();
    cluster.start_all();
    wait_for_timeline(&mut cluster);
    disk.fill();
    cluster.members[1].wait_for_log(&["removed the reserve file"]);
    disk.fill();
    force_new_cluster(&mut cluster.members[0]);
    cluster.members[1].wait_for_log(&[FENCED]);
    cluster.members.iter_mut().for_each(integration::Member::kill);
    disk.free_space();
    cluster.members[1].fail_to_start(&[FENCED]);
    disk.fill();
    let mut unfence = Command::new(Server::under_test().sibling("etcdutl"));
    succeed(unfence.args(["unfence", "--data-dir"]).arg(disk.data_dir()));
    disk.free_space();
    force_new_cluster(&mut cluster.members[1]);
}

#[test]
fn a_forced_member_serves_if_there_is_no_space_for_its_history() {
    harness::require_root();
    let disk = Disk::of_size("1g");
    let mut cluster = Cluster::prepare(Server::under_test(), 1, &[]);
    cluster.members[0].data_dir = disk.data_dir();
    cluster.start_all();
    let mut client = cluster.client();
    for _ in 0..100 {
        client.put("key", &"v".repeat(1 << 20)).expect("there is enough space");
    }
    let member = &mut cluster.members[0];
    member.terminate();
    disk.fill_up_to(250 << 20);
    member.add_flag("--force-new-cluster-on=m0".into());
    member.start();
    member.wait_for_log(&["discarding the key history"]);
    put(member, "later");
}

#[test]
fn a_follower_restarted_on_a_full_disk_reports_it_and_waits_for_free_space() {
    harness::require_root();
    let disk = Disk::new();
    let mut cluster = Cluster::prepare(Server::under_test(), 3, &[]);
    cluster.members[2].data_dir = disk.data_dir();
    cluster.start_all();
    disk.fill();
    cluster.members[2].wait_for_log(&["removed the reserve file"]);
    cluster.members[2].kill();
    disk.fill();
    put(&cluster.members[0], "missed");
    cluster.members[2].spawn();
    cluster.members[2].wait_for_log(&["waiting for free disk space", "enlarge the disk"]);
    let etcdctl = cluster.own_etcdctl().to(&cluster.endpoints()[..1]);
    Report::wait_for(&etcdctl, &[], &["member-down m2"])
        .check_mentions("member-down", "waiting for free disk space");
    disk.free_space();
    cluster.members[2].wait_until_ready();
    cluster.check_same_data();
}

#[test]
fn a_snapshot_has_no_rate_limit_while_a_full_disk_stalls_the_writes() {
    harness::require_root();
    let disk = Disk::new();
    let mut cluster = Cluster::prepare(Server::under_test(), 3, &SLOW_SNAPSHOTS);
    cluster.members[1].data_dir = disk.data_dir();
    cluster.start_all();
    cluster.make_leader(0);
    start_slow_snapshot(&mut cluster);
    disk.fill();
    cluster.members[1].wait_for_log(&["removed the reserve file"]);
    disk.fill();
    cluster.members[1].wait_for_log(&["disk is full"]);
    put_megabytes(&cluster.members[0], 0..1);
    cluster.members[0].wait_for_log(&["writes are stalled"]);
}

/// Makes a follower whose free space is below its margin catch up from members with `sender_flag`.
fn check_small_snapshot(sender_flag: &str) {
    harness::require_root();
    let disk = Disk::new();
    let mut cluster = Cluster::prepare(Server::under_test(), 3, &SHORT_LOG);
    cluster.members[2].data_dir = disk.data_dir();
    cluster.members[..2].iter_mut().for_each(|member| member.add_flag(sender_flag.to_owned()));
    cluster.start_all();
    leave_behind(&mut cluster, 2, 0);
    disk.fill_up_to(28 << 20);
    cluster.members[2].start();
    cluster.members[2].wait_for_log(&["disk space is low"]);
    cluster.members[2].wait_for_log(&["applied snapshot"]);
    cluster.terminate(1);
    put(&cluster.members[0], "with two members");
}

#[test]
fn a_follower_below_its_margin_takes_a_small_snapshot_of_records_from_redb() {
    check_small_snapshot("--backend=redb");
}

#[test]
fn a_follower_below_its_margin_takes_a_small_snapshot() {
    check_small_snapshot("--backend=lsm");
}

/// A new leader sends the entries of earlier terms even to a follower whose disk is full.
#[test]
fn a_follower_without_a_free_byte_keeps_voting_after_missing_more_than_a_log_segment() {
    harness::require_root();
    let disk = Disk::new();
    let mut cluster = Cluster::prepare(Server::under_test(), 3, &[]);
    cluster.members[2].data_dir = disk.data_dir();
    cluster.start_all();
    cluster.make_leader(0);
    disk.fill();
    cluster.members[2].wait_for_log(&["removed the reserve file"]);
    disk.fill();
    cluster.members[2].wait_for_log(&["disk is full"]);
    put_megabytes(&cluster.members[0], 0..12);
    for _ in 0..3 {
        // The next leader needs the vote of the full member, and has until the put to send it
        // entries.
        let leader = cluster.leader();
        cluster.members[leader].kill();
        cluster.leader();
        cluster.members[leader].start();
        put(&cluster.members[leader], "key");
        disk.fill();
    }
    disk.free_space();
    cluster.wait_for_same_hashes();
}

/// Writes until the member rejects writes for lack of space.
fn write_until_rejected(client: &mut Client) {
    let filler = "x".repeat(100_000);
    eventually(WAIT_MAX, "a refusal", || match client.put("filler", &filler) {
        Err(RequestError::Rejected { code: RESOURCE_EXHAUSTED, message })
            if message == "etcdserver: mvcc: database space exceeded" =>
        {
            Ok(())
        }
        other => Err(format!("{other:?}")),
    });
}

fn check_reads_succeed(client: &mut Client) {
    for consistency in [Consistency::Linearizable, Consistency::Serializable] {
        let read = eventually(WAIT_MAX, "a read", || client.get("load/0/00000000", consistency));
        assert!(read.is_some(), "an acknowledged write is lost");
    }
}

/// A small tmpfs, which is unmounted on drop. Declare it before the cluster that uses it, so that
/// it is dropped after the members.
pub(crate) struct Disk {
    dir: TempDir,
}

impl Disk {
    pub(crate) fn new() -> Self {
        Self::of_size(&format!("{DISK_MIB}m"))
    }

    pub(crate) fn of_size(size: &str) -> Self {
        let dir = tempfile::tempdir().expect("a temporary folder");
        let size = format!("size={size}");
        succeed(Command::new("mount").args(["-t", "tmpfs", "-o", &size, "tmpfs"]).arg(dir.path()));
        Self { dir }
    }

    pub(crate) fn path(&self) -> &Path {
        self.dir.path()
    }

    fn data_dir(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    fn filler(&self) -> PathBuf {
        self.dir.path().join("filler")
    }

    /// Fills the space that is currently free. The filler file grows in steps, because a failed
    /// allocation is undone entirely, and the members write concurrently.
    pub(crate) fn fill(&self) {
        self.fill_up_to(0);
    }

    /// Fills the disk until only `left_bytes` are free.
    pub(crate) fn fill_up_to(&self, left_bytes: u64) {
        const STEP_BYTES: u64 = 8 << 20;
        let file = File::options().create(true).append(true).open(self.filler());
        let file = file.expect("the filler's inode");
        let size = || file.metadata().expect("the filler's size").len();
        let free =
            || statvfs(self.path()).map(|stats| stats.f_bavail * stats.f_frsize).expect("statvfs");
        let target_size = size() + free() - left_bytes;
        while let bytes @ 1.. = (target_size - size()).min(free()).min(STEP_BYTES) {
            match fallocate(&file, FallocateFlags::empty(), size(), bytes) {
                Ok(()) | Err(Errno::NOSPC) => {}
                Err(error) => panic!("the disk cannot be filled: {error}"),
            }
        }
    }

    pub(crate) fn free_space(&self) {
        fs::remove_file(self.filler()).expect("the filler exists");
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        succeed(Command::new("umount").arg("--lazy").arg(self.dir.path()));
    }
}
