//! The power cut scenarios in which a member loses power.

use std::path::Path;
use std::{fs, thread};

use harness::until;
use integration::{Member, Server, Tools, WAIT_MAX, eventually};
use powercut::Disk;

use super::site::{RecordedCluster, ScenarioResult};
use crate::large_stores::put_megabytes;

/// Flags that make a member flush its engine and trim its Raft log after a few entries.
const SHORT_LOG: [&str; 2] = ["--snapshot-count=5", "--snapshot-catchup-entries=2"];

const FIRST_SEGMENT: &str = "wal/0000000000000000-0000000000000000.wal";

pub(super) fn first_start(disk: &Disk) -> ScenarioResult {
    first_start_with(disk, &[])
}

pub(super) fn first_start_with(disk: &Disk, flags: &[&str]) -> ScenarioResult {
    let mut site = RecordedCluster::new(disk, 1, flags);
    site.start_recording();
    site.member().start();
    site.write(3);
    site.check_after_cuts(10, |site, cut| site.check_recovery(&[0], cut))
}

pub(super) fn flush_merge_and_trim(disk: &Disk) -> ScenarioResult {
    let mut site = RecordedCluster::new(disk, 1, &SHORT_LOG);
    site.member().start();
    let mut client = site.member().client();
    let megabyte = "x".repeat(1_000_000);
    let mut put_megabyte = || eventually(WAIT_MAX, "a put", || client.put("large", &megabyte));
    let member = site.member().data_dir.join("member");
    let segment = member.join(FIRST_SEGMENT);
    let files = || {
        let files = fs::read_dir(member.join("lsm/tree-1/tables")).expect("the engine exists");
        files.map(|file| file.expect("it is listed").path()).collect::<Vec<_>>()
    };
    site.write(3);
    assert!(has_data(&segment));
    site.start_recording();
    // Write more than one WAL segment, which has 8 MB.
    let revision = (0..9).map(|_| put_megabyte()).max().expect("there are puts");
    site.write(12);
    until("the first segment is trimmed", || !has_data(&segment));
    let flushed: Vec<_> = files().into_iter().filter(has_data).collect();
    let etcdctl = site.cluster.own_etcdctl().with_long_timeout();
    etcdctl.run(&["compaction", "--physical", &revision.to_string()]);
    etcdctl.run(&["defrag"]);
    until("a file is merged", || !flushed.iter().all(has_data));
    site.write(2);
    site.member().terminate();
    site.check_after_cuts(10, |site, cut| site.check_recovery(&[0], cut))
}

pub(super) fn install_snapshot(disk: &Disk) -> ScenarioResult {
    let mut site = RecordedCluster::new(disk, 3, &SHORT_LOG);
    site.cluster.start_all();
    // The leader trims its log in the background, so an attempt can end without a snapshot.
    let mut missed = 10;
    until("the member needs a snapshot", || {
        site.member().terminate();
        missed *= 2;
        site.write(missed);
        site.start_recording();
        site.member().start();
        site.write(1);
        site.member().snapshots_applied() > 0
    });
    // Of the two members that restart after a cut, only the first has these keys.
    site.cluster.members[2].kill();
    site.write(2);
    site.check_after_cuts(5, |site, cut| site.check_recovery(&[0, 2], cut))
}

pub(super) fn keep_log_for_follower(disk: &Disk) -> ScenarioResult {
    let mut site =
        RecordedCluster::new(disk, 3, &["--snapshot-count=500", "--election-timeout=3000"]);
    site.cluster.start_all();
    site.cluster.make_leader(0);
    // The leader retains log for a follower up to the size of the store. A WAL segment has 8 MB.
    put_megabytes(site.member(), 0..6);
    site.cluster.terminate(2);
    put_megabytes(site.member(), 0..3);
    // Write more than the 5,000 entries that are retained by default.
    put_small_keys(site.member(), 7_000);
    site.write(3);
    let segment = site.member().data_dir.join("member").join(FIRST_SEGMENT);
    assert!(has_data(&segment));
    site.start_recording();
    site.cluster.members[2].start();
    until("the first segment is trimmed", || {
        site.write(1);
        !has_data(&segment)
    });
    assert_eq!(site.cluster.members[2].snapshots_applied(), 0);
    site.check_after_cuts(3, |site, cut| site.check_recovery(&[0, 1, 2], cut))
}

/// Repairs a running member, one whose engine is damaged, and one without any data.
pub(super) fn repair(disk: &Disk) -> ScenarioResult {
    let mut site = RecordedCluster::new(disk, 3, &["--auto-repair"]);
    site.cluster.start_all();
    site.write(3);
    let id = format!("{:x}", site.cluster.member_id(0));
    let etcdctl = site.cluster.own_etcdctl().with_long_timeout();
    site.member().remove_flags("--initial-cluster-state");
    site.member().add_flag("--initial-cluster-state=existing".to_owned());
    site.start_recording();
    eventually(WAIT_MAX, "the repair", || etcdctl.try_run(&["member", "repair", &id]));
    for is_wiped in [false, true] {
        site.member().terminate();
        if is_wiped {
            site.member().wipe();
        } else {
            let marker = site.member().data_dir.join("member/lsm/engine");
            let text = fs::read_to_string(&marker).expect("the engine exists");
            fs::write(marker, text + "damage").expect("there is room");
        }
        disk.write_back();
        site.member().start();
        site.member().wait_for_log(&["repaired local member"]);
        site.write(1);
    }
    // Start the peers first, because a member without data exits if no peer responds.
    site.check_after_cuts(3, |site, cut| {
        site.start(&[1, 2]).and_then(|()| site.check_recovery(&[0, 1, 2], cut))
    })
}

pub(super) fn convert_from_etcd(disk: &Disk) -> ScenarioResult {
    let mut site =
        RecordedCluster::with_server(&Server::at(Tools::installed().etcd("3.6")), disk, 1, &[]);
    site.cluster.start_etcd();
    site.write(3);
    site.member().terminate();
    site.member().replace_binary(Server::under_test());
    site.start_recording();
    site.member().start();
    site.write(2);
    site.check_after_cuts(6, |site, cut| site.check_recovery(&[0], cut))
}

fn has_data(file: &impl AsRef<Path>) -> bool {
    fs::metadata(file).is_ok_and(|metadata| metadata.len() > 0)
}

/// Writes `count` small values from concurrent clients, so that the puts share fsyncs.
fn put_small_keys(member: &Member, count: usize) {
    const CLIENTS: usize = 20;
    thread::scope(|scope| {
        for mut client in (0..CLIENTS).map(|_| member.client()) {
            scope.spawn(move || {
                for _ in 0..count / CLIENTS {
                    eventually(WAIT_MAX, "a put", || client.put("small", ""));
                }
            });
        }
    });
}
