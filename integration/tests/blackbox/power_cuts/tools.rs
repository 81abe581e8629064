//! The power cut scenarios in which `etcdutl` or `etcdctl` loses power.

use std::fs;
use std::path::Path;
use std::process::Command;

use integration::{Cluster, Etcdctl, Server, Tools, WAIT_MAX, eventually, succeed};
use powercut::{Cut, Disk};
use serde_json::Value;
use tempfile::TempDir;

use super::site::{CheckResult, RecordedCluster, ScenarioResult, try_run};

pub(super) fn convert_in_place(disk: &Disk) -> ScenarioResult {
    let mut site = with_keys(disk);
    let etcdctl = site.cluster.own_etcdctl().with_long_timeout();
    eventually(WAIT_MAX, "an open cluster", || etcdctl.try_run(&["migrate", "reopen"]));
    site.member().terminate();
    site.member().replace_binary(&etcd());
    let mut convert = etcdutl("convert --to=etcd --data-dir", &site.member().data_dir);
    site.start_recording();
    succeed(&mut convert);
    site.check_after_cuts(6, |site, cut| {
        if cut.image.syncing.is_some() {
            try_run(&mut convert)?;
        }
        site.check_recovery(&[0], cut)
    })
}

pub(super) fn convert_to_etcd(disk: &Disk) -> ScenarioResult {
    convert(disk, "etcd", &etcd())
}

pub(super) fn convert_to_etcdd(disk: &Disk) -> ScenarioResult {
    convert(disk, "etcdd", Server::under_test())
}

pub(super) fn restore(disk: &Disk) -> ScenarioResult {
    let mut site = with_keys(disk);
    let file = site.cluster.path().join("saved.db");
    let listing = site.cluster.initial_cluster();
    site.cluster.own_etcdctl().with_long_timeout().run(&["snapshot", "save", path_str(&file)]);
    site.member().kill();
    site.member().data_dir = disk.path().join("new/parent/restored");
    let etcdutl = Server::under_test().sibling("etcdutl");
    let command = site.member().restore_command(&etcdutl, &file, &listing);
    check_directory_creation(site, command)
}

/// Saves a full backup, two incremental ones, and a full one that replaces them all.
pub(super) fn back_up(disk: &Disk) -> ScenarioResult {
    // This member is on another disk, and keeps running.
    let source = Cluster::start(1);
    let etcdctl = source.own_etcdctl().with_long_timeout();
    let target = disk.path().join("backups");
    let mut site = RecordedCluster::new(disk, 1, &[]);
    let mut saved = Vec::new();
    let save = |flags: &[&str]| {
        eventually(WAIT_MAX, "a put", || source.client().put("key", "value"));
        etcdctl.try_run(&[&["backup", "save", path_str(&target)], flags].concat())
    };
    site.start_recording();
    for flags in [&[][..], &[], &[], &["--full", "--keep=1"]] {
        save(flags).expect("it is saved");
        saved.push(disk.syncs());
    }
    site.check_after_cuts(8, |site, cut| {
        let saved = saved.iter().filter(|syncs| **syncs <= cut.image.syncs).count() as u64;
        if saved > 0 {
            check_backups(&etcdctl, &target, saved)?;
        }
        save(&[])?;
        site.crash();
        check_backups(&etcdctl, &target, saved + 1)
    })
}

/// Saves a snapshot of a running member with `etcdctl`, and then overwrites that file with a
/// snapshot of the data directory from `etcdutl`.
pub(super) fn save_snapshots(disk: &Disk) -> ScenarioResult {
    let mut site = with_keys(disk);
    let file = disk.path().join("saved.db");
    let mut save = etcdutl("snapshot save --data-dir", &site.member().data_dir);
    site.start_recording();
    site.cluster.own_etcdctl().with_long_timeout().run(&["snapshot", "save", path_str(&file)]);
    let first = (disk.syncs(), fs::read(&file).ok());
    site.write(1);
    site.member().kill();
    succeed(save.arg(&file));
    let versions = [(0, None), first, (disk.syncs(), fs::read(&file).ok())];
    site.check_after_cuts(8, |site, cut| {
        let found = fs::read(&file).ok();
        let found = versions.iter().rposition(|(_, content)| *content == found);
        let saved = versions.iter().rposition(|(syncs, _)| *syncs <= cut.image.syncs);
        if found < saved {
            return Err(format!("version {saved:?} was saved, but the file has {found:?}"));
        }
        try_run(&mut save)?;
        site.crash();
        try_run(&mut etcdutl("snapshot status", &file))
    })
}

fn convert(disk: &Disk, format: &str, server: &Server) -> ScenarioResult {
    let mut site = with_keys(disk);
    let output = disk.path().join("new/parent/converted");
    site.member().kill();
    let mut command = etcdutl("convert --data-dir", &site.member().data_dir);
    command.args(["--to", format, "--output-dir"]).arg(&output);
    site.member().data_dir = output;
    site.member().replace_binary(server);
    check_directory_creation(site, command)
}

/// Simulates power cuts during a command that creates the member's data directory. If a cut leaves
/// the directory unfinished, running the command again must complete it.
fn check_directory_creation(mut site: RecordedCluster<'_>, mut command: Command) -> ScenarioResult {
    site.start_recording();
    succeed(&mut command);
    site.check_after_cuts(6, |site, cut| {
        if cut.image.syncing.is_some() {
            let is_finished = is_finished(site, cut)?;
            site.disk.load(cut.image, cut.seed);
            if !is_finished {
                try_run(&mut command)?;
            }
        }
        site.check_recovery(&[0], cut)
    })
}

/// Returns whether the directory has data that the server accepts. If so, the server must have all
/// keys.
fn is_finished(site: &mut RecordedCluster<'_>, cut: &Cut<'_>) -> Result<bool, String> {
    let member = site.member().data_dir.join("member");
    let has_data = ["lsm", "snap", "wal"].iter().any(|name| member.join(name).exists());
    let is_finished = has_data && site.start(&[0]).is_ok();
    if is_finished {
        site.check_keys(cut)?;
    }
    site.member().kill();
    Ok(is_finished)
}

/// Checks that each listed backup can be restored, and that the newest has at least the number
/// `newest_min`.
fn check_backups(etcdctl: &Etcdctl, target: &Path, newest_min: u64) -> CheckResult {
    let directory = TempDir::new().expect("there is room");
    let mut newest = 0;
    for line in etcdctl.try_run(&["backup", "list", path_str(target), "-wjson"])?.lines() {
        let backup: Value = serde_json::from_str(line).expect("each line is JSON");
        newest = backup["number"].as_u64().expect("a backup has a number");
        let file = directory.path().join(newest.to_string());
        let number = format!("--number={newest}");
        etcdctl.try_run(&["backup", "restore", path_str(target), path_str(&file), &number])?;
    }
    (newest >= newest_min).then_some(()).ok_or_else(|| format!("backup {newest_min} is lost"))
}

fn with_keys(disk: &Disk) -> RecordedCluster<'_> {
    let mut site = RecordedCluster::new(disk, 1, &[]);
    site.member().start();
    site.write(3);
    site
}

fn etcd() -> Server {
    Server::at(Tools::installed().etcd("3.7"))
}

fn etcdutl(words: &str, path: &Path) -> Command {
    let mut command = Command::new(Server::under_test().sibling("etcdutl"));
    command.args(words.split(' ')).arg(path);
    command
}

fn path_str(path: &Path) -> &str {
    path.to_str().expect("the test's paths are UTF-8")
}
