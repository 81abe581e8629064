//! The scenarios in which a member loses its power.

use std::fs;
use std::path::PathBuf;

use harness::until;
use integration::{PATIENCE, Server, Tools, eventually};
use powercut::Disk;

use super::site::{Outcome, Site};

/// The engine is flushed and the log is trimmed after a few entries.
const SHORT_LOG: [&str; 2] = ["--snapshot-count=5", "--snapshot-catchup-entries=2"];

pub(super) fn first_start(disk: &Disk) -> Outcome {
    first_start_with(disk, &[])
}

pub(super) fn first_start_with(disk: &Disk, flags: &[&str]) -> Outcome {
    let mut site = Site::new(disk, 1, flags);
    site.record();
    site.member().start();
    site.write(3);
    site.after_cuts(10, |site, cut| site.recovers(&[0], cut))
}

pub(super) fn flush_merge_and_trim(disk: &Disk) -> Outcome {
    let mut site = Site::new(disk, 1, &SHORT_LOG);
    site.member().start();
    let (mut client, megabyte) = (site.member().client(), "x".repeat(1_000_000));
    let mut put_megabyte = || eventually(PATIENCE, "a put", || client.put("large", &megabyte));
    let member = site.member().data_dir.join("member");
    let segment = member.join("wal/0000000000000000-0000000000000000.wal");
    let files = || {
        let files = fs::read_dir(member.join("lsm/tree-1/tables")).expect("the engine exists");
        files.map(|file| file.expect("it is listed").path()).collect::<Vec<_>>()
    };
    let is_used = |file: &PathBuf| fs::metadata(file).is_ok_and(|about| about.len() > 0);
    site.write(3);
    assert!(is_used(&segment));
    site.record();
    // A segment has 8 MB.
    let revision = (0..9).map(|_| put_megabyte()).max().expect("there are puts");
    site.write(12);
    until("the first segment is trimmed", || !is_used(&segment));
    let flushed: Vec<_> = files().into_iter().filter(is_used).collect();
    let etcdctl = site.cluster.own_etcdctl().patient();
    etcdctl.run(&["compaction", "--physical", &revision.to_string()]);
    etcdctl.run(&["defrag"]);
    until("a file is merged", || !flushed.iter().all(is_used));
    site.write(2);
    site.member().terminate();
    site.after_cuts(10, |site, cut| site.recovers(&[0], cut))
}

pub(super) fn install_snapshot(disk: &Disk) -> Outcome {
    let mut site = Site::new(disk, 3, &SHORT_LOG);
    site.cluster.start_all();
    // The leader trims its log in the background, so an attempt can end without a snapshot.
    let mut missed = 10;
    until("the member needs a snapshot", || {
        site.member().terminate();
        missed *= 2;
        site.write(missed);
        site.record();
        site.member().start();
        site.write(1);
        site.member().snapshots_applied() > 0
    });
    // Of the two members that start again, only the first one has these keys.
    site.cluster.members[2].kill();
    site.write(2);
    site.after_cuts(5, |site, cut| site.recovers(&[0, 2], cut))
}

/// Repairs a running member, one whose engine is damaged, and one without any data.
pub(super) fn repair(disk: &Disk) -> Outcome {
    let mut site = Site::new(disk, 3, &["--auto-repair"]);
    site.cluster.start_all();
    site.write(3);
    let id = format!("{:x}", site.cluster.member_id(0));
    let etcdctl = site.cluster.own_etcdctl().patient();
    site.member().remove_flags("--initial-cluster-state");
    site.member().add_flag("--initial-cluster-state=existing".to_owned());
    site.record();
    eventually(PATIENCE, "the repair", || etcdctl.attempt(&["member", "repair", &id]));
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
    // A member without data ends if no peer answers.
    site.after_cuts(3, |site, cut| {
        site.start(&[1, 2]).and_then(|()| site.recovers(&[0, 1, 2], cut))
    })
}

pub(super) fn convert_from_etcd(disk: &Disk) -> Outcome {
    let mut site = Site::of(&Server::at(Tools::installed().etcd("3.6")), disk, 1, &[]);
    site.cluster.start_etcd();
    site.write(3);
    site.member().terminate();
    site.member().replace_program(Server::under_test());
    site.record();
    site.member().start();
    site.write(2);
    site.after_cuts(6, |site, cut| site.recovers(&[0], cut))
}
