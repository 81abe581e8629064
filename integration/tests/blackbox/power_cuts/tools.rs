//! The scenarios in which `etcdutl` or `etcdctl` loses its power.

use std::fs;
use std::path::Path;
use std::process::Command;

use integration::{Cluster, Etcdctl, PATIENCE, Server, Tools, eventually, succeed};
use powercut::{Cut, Disk};
use serde_json::Value;
use tempfile::TempDir;

use super::site::{Check, Outcome, Site, attempt};

pub(super) fn convert_in_place(disk: &Disk) -> Outcome {
    let mut site = with_keys(disk);
    let etcdctl = site.cluster.own_etcdctl().patient();
    eventually(PATIENCE, "an open cluster", || etcdctl.attempt(&["migrate", "reopen"]));
    site.member().terminate();
    site.member().replace_program(&etcd());
    let mut convert = etcdutl("convert --to=etcd --data-dir", &site.member().data_dir);
    site.record();
    succeed(&mut convert);
    site.after_cuts(6, |site, cut| {
        if cut.image.syncing.is_some() {
            attempt(&mut convert)?;
        }
        site.recovers(&[0], cut)
    })
}

pub(super) fn convert_for_etcd(disk: &Disk) -> Outcome {
    convert(disk, "etcd", &etcd())
}

pub(super) fn convert_for_etcdd(disk: &Disk) -> Outcome {
    convert(disk, "etcdd", Server::under_test())
}

pub(super) fn restore(disk: &Disk) -> Outcome {
    let mut site = with_keys(disk);
    let (file, listing) = (site.cluster.path().join("saved.db"), site.cluster.listing());
    site.cluster.own_etcdctl().patient().run(&["snapshot", "save", text(&file)]);
    site.member().kill();
    site.member().data_dir = disk.path().join("new/parent/restored");
    let etcdutl = Server::under_test().beside("etcdutl");
    let command = site.member().restore_command(&etcdutl, &file, &listing);
    create_directory(site, command)
}

/// Saves a full backup, two with changes, and a full one that replaces them.
pub(super) fn back_up(disk: &Disk) -> Outcome {
    // This member is on another disk, and keeps running.
    let source = Cluster::start(1);
    let (etcdctl, target) = (source.own_etcdctl().patient(), disk.path().join("backups"));
    let (mut site, mut saved) = (Site::new(disk, 1, &[]), Vec::new());
    let save = |flags: &[&str]| {
        eventually(PATIENCE, "a put", || source.client().put("key", "value"));
        etcdctl.attempt(&[&["backup", "save", text(&target)], flags].concat())
    };
    site.record();
    for flags in [&[][..], &[], &[], &["--full", "--keep=1"]] {
        save(flags).expect("it is saved");
        saved.push(disk.syncs());
    }
    site.after_cuts(8, |site, cut| {
        let saved = saved.iter().filter(|syncs| **syncs <= cut.image.syncs).count() as u64;
        if saved > 0 {
            check_backups(&etcdctl, &target, saved)?;
        }
        save(&[])?;
        site.crash();
        check_backups(&etcdctl, &target, saved + 1)
    })
}

/// Saves a running member with `etcdctl`, and then its directory to the same file with `etcdutl`.
pub(super) fn save_snapshots(disk: &Disk) -> Outcome {
    let (mut site, file) = (with_keys(disk), disk.path().join("saved.db"));
    let mut save = etcdutl("snapshot save --data-dir", &site.member().data_dir);
    site.record();
    site.cluster.own_etcdctl().patient().run(&["snapshot", "save", text(&file)]);
    let first = (disk.syncs(), fs::read(&file).ok());
    site.write(1);
    site.member().kill();
    succeed(save.arg(&file));
    let versions = [(0, None), first, (disk.syncs(), fs::read(&file).ok())];
    site.after_cuts(8, |site, cut| {
        let found = fs::read(&file).ok();
        let found = versions.iter().rposition(|(_, content)| *content == found);
        let saved = versions.iter().rposition(|(syncs, _)| *syncs <= cut.image.syncs);
        if found < saved {
            return Err(format!("version {saved:?} was saved, but the file has {found:?}"));
        }
        attempt(&mut save)?;
        site.crash();
        attempt(&mut etcdutl("snapshot status", &file))
    })
}

fn convert(disk: &Disk, program: &str, server: &Server) -> Outcome {
    let (mut site, output) = (with_keys(disk), disk.path().join("new/parent/converted"));
    site.member().kill();
    let mut command = etcdutl("convert --data-dir", &site.member().data_dir);
    command.args(["--to", program, "--output-dir"]).arg(&output);
    site.member().data_dir = output;
    site.member().replace_program(server);
    create_directory(site, command)
}

/// Cuts the power under a command that creates the member's data directory.
fn create_directory(mut site: Site<'_>, mut command: Command) -> Outcome {
    site.record();
    succeed(&mut command);
    site.after_cuts(6, |site, cut| {
        if cut.image.syncing.is_some() {
            let is_finished = is_finished(site, cut)?;
            site.disk.load(cut.image, cut.seed);
            if !is_finished {
                attempt(&mut command)?;
            }
        }
        site.recovers(&[0], cut)
    })
}

/// Whether the directory has data that the server accepts. The server must then have all keys.
fn is_finished(site: &mut Site<'_>, cut: &Cut<'_>) -> Result<bool, String> {
    let member = site.member().data_dir.join("member");
    let has_data = ["lsm", "snap", "wal"].iter().any(|name| member.join(name).exists());
    let is_finished = has_data && site.start(&[0]).is_ok();
    if is_finished {
        site.has_keys(cut)?;
    }
    site.member().kill();
    Ok(is_finished)
}

/// Checks that each listed backup can be restored, and that one has at least this number.
fn check_backups(etcdctl: &Etcdctl, target: &Path, newest_min: u64) -> Check {
    let (folder, mut newest) = (TempDir::new().expect("there is room"), 0);
    for line in etcdctl.attempt(&["backup", "list", text(target), "-wjson"])?.lines() {
        let backup: Value = serde_json::from_str(line).expect("each line is JSON");
        newest = backup["number"].as_u64().expect("a backup has a number");
        let (file, number) = (folder.path().join(newest.to_string()), format!("--number={newest}"));
        etcdctl.attempt(&["backup", "restore", text(target), text(&file), &number])?;
    }
    (newest >= newest_min).then_some(()).ok_or_else(|| format!("backup {newest_min} is lost"))
}

fn with_keys(disk: &Disk) -> Site<'_> {
    let mut site = Site::new(disk, 1, &[]);
    site.member().start();
    site.write(3);
    site
}

fn etcd() -> Server {
    Server::at(Tools::installed().etcd("3.7"))
}

fn etcdutl(words: &str, path: &Path) -> Command {
    let mut command = Command::new(Server::under_test().beside("etcdutl"));
    command.args(words.split(' ')).arg(path);
    command
}

fn text(path: &Path) -> &str {
    path.to_str().expect("the test's paths are UTF-8")
}
