//! `snapshot save`, and backups with damaged files, full disks and interruptions.

use std::io::{self, Read};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::sync::{Arc, Once};
use std::thread;

use rustix::process::Signal;

use super::*;
use crate::large_stores::put_megabytes;

#[test]
fn snapshot_save_prints_and_stores_the_same_as_etcds() {
    let site = Site::of_etcd(Tools::installed().etcd_3_7());
    site.run("put k v");
    let [ours, genuine] = [site.ctl.path.clone(), Tools::installed().etcdctl("3.7")].map(|path| {
        let output = site.program(path).args(["snapshot", "save", "file"]).output().expect("runs");
        assert!(output.status.success(), "{output:?}");
        let mut log = objects(&output.stderr);
        for line in &mut log {
            line.as_object_mut().expect("an object").remove("caller");
            for varying in ["ts", "took"] {
                line.get_mut(varying).map(Value::take);
            }
        }
        // etcd's program logs from two threads.
        log.sort_by_key(|line| line["msg"].to_string());
        let file = fs::metadata(site.path("file")).expect("the file exists");
        (output.stdout, log, file.len(), file.permissions().mode())
    });
    assert_eq!(ours, genuine);
}

/// Runs `etcdctl` with a limit for the size of files. Writes then fail as on a full disk.
fn run_without_space(site: &Site, arguments: &str) {
    let mut shell = site.program("/bin/sh".into());
    shell.arg("-c").arg(format!("trap '' XFSZ; ulimit -f 20; exec \"$0\" {arguments}"));
    let output = shell.arg(&site.ctl.path).output().expect("the shell runs");
    let said = String::from_utf8_lossy(&output.stderr);
    let error = said.lines().last().unwrap_or_default();
    assert!(error.contains(".part\"") && error.contains("file too large"), "{said}");
    assert!(!output.status.success());
}

#[test]
fn a_failed_snapshot_save_keeps_the_old_file() {
    let mut site = Site::start();
    site.ctl.run(&["put", "k", &"x".repeat(30_000)]);
    let (ctl, file) = (site.ctl.clone(), site.path("tmp/file"));
    let refuses = |arguments: &[&str], expected: &str| {
        let error = ctl.attempt(&[&["snapshot", "save"], arguments].concat()).expect_err("fails");
        assert!(error.starts_with("exit status: 5") && error.contains(expected), "{error}");
    };
    fs::write(&file, "old").expect("written");
    refuses(&[&site.path("tmp")], "is not a regular file");
    refuses(&[&site.path("absent/file")], "no such file or directory");
    refuses(&[&file, "--endpoints", &ctl.endpoints[0]], "one selected node, not multiple");
    run_without_space(&site, "snapshot save tmp/file");
    assert_eq!(site.names("tmp"), ["file"]);

    site.cluster.members[0].pause();
    refuses(&[&file, "--command-timeout=50ms"], "context deadline exceeded");
    for (signal, names) in [(Signal::TERM, 1), (Signal::KILL, 2)] {
        let mut waiting = ctl.spawn(&["snapshot", "save", &file, "--command-timeout=1h"]);
        waiting.wait_for_line("created temporary db file", PATIENCE).expect("it begins");
        refuses(&[&file], "another process is writing this file");
        waiting.signal(signal);
        assert!(!waiting.wait(PATIENCE).expect("it exits").success());
        assert_eq!(site.names("tmp").len(), names);
    }
    assert_eq!(fs::read(&file).expect("read"), b"old");

    site.cluster.members[0].resume();
    ctl.run(&["snapshot", "save", &file]);
    assert_eq!(site.names("tmp"), ["file"]);
    site.restart_from(&file);
    assert_eq!(site.run("get k --keys-only").trim(), "k");
}

#[test]
fn damaged_files_are_named_and_nothing_is_left_behind() {
    let site = Site::start();
    for kind in ["first", "changes"] {
        site.ctl.run(&["put", "k", &"x".repeat(30_000)]);
        run_without_space(&site, "backup save backups");
        site.save(kind);
    }
    run_without_space(&site, "backup restore backups tmp/out");
    let names = site.names("backups");
    assert_eq!(names.len(), 4, "{names:?}");
    for name in &names {
        let path = site.path(&format!("backups/{name}"));
        let good = fs::read(&path).expect("read");
        let mut flipped = good.clone();
        flipped[good.len() / 2] ^= 1;
        for bad in [&flipped[..], &good[..good.len() - 1], b"", b"foreign"] {
            fs::write(&path, bad).expect("written");
            site.refuses("restore tmp/out", name);
        }
        fs::write(&path, good).expect("written");
    }

    site.backup("restore out");
    site.refuses("restore out", "\"out\" exists");
    fs::write(site.path("backups/backup-0000000001.json"), r#"{"format":5}"#).expect("written");
    site.refuses("list", "it has format 5");
    site.refuses("verify", "it has format 5");
    fs::remove_file(site.path(&format!("backups/{}", names[0]))).expect("removed");
    site.save("chain_incomplete");
    site.verify("");
}

#[test]
fn a_slow_backup_has_the_time_of_its_content() {
    let (mut site, release) = (Site::start(), Arc::new(Once::new()));
    put_megabytes(&site.cluster.members[0], 0..8);
    site.ctl.endpoints = vec![stall_responses(&site.cluster.endpoints()[0], 4 << 20, &release)];
    let mut saving = Process::spawn(&mut site.command("save"), None);
    wait_for_download(&site);
    let during = succeed(Command::new("date").args(["--utc", "+%FT%T.%NZ"]));
    release.call_once(|| ());
    assert!(saving.wait(PATIENCE).expect("it exits").success(), "{}", saving.tail(5));
    site.backup(&format!("restore restored.db --time={during}"));
}

fn wait_for_download(site: &Site) {
    harness::until("the download has begun", || {
        let files = fs::read_dir(site.path("backups")).into_iter().flatten().flatten();
        files.filter_map(|file| file.metadata().ok()).any(|about| about.len() > 1 << 20)
    });
}

/// Returns a URL that leads to `url`. Its responses stall after so many bytes, until `release`.
fn stall_responses(url: &str, bytes: u64, release: &Arc<Once>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let address = listener.local_addr().expect("it is bound");
    let (member, release) = (url.trim_start_matches("http://").to_owned(), Arc::clone(release));
    thread::spawn(move || {
        thread::scope(|scope| {
            for client in listener.incoming().flatten() {
                let server = TcpStream::connect(&member).expect("the member listens");
                let [mut from, mut to] = [&client, &server].map(|it| it.try_clone().expect("open"));
                scope.spawn(move || io::copy(&mut from, &mut to));
                let release = &release;
                scope.spawn(move || {
                    io::copy(&mut (&server).take(bytes), &mut &client)?;
                    release.wait();
                    io::copy(&mut &server, &mut &client)
                });
            }
        });
    });
    format!("http://{address}")
}
