//! Tests `etcdctl snapshot save`, and backups with damaged files, full disks and interruptions.

use std::io::{self, Read};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::sync::{Arc, Once};
use std::thread;

use rustix::process::Signal;

use super::*;
use crate::large_stores::put_megabytes;

#[test]
fn snapshot_save_has_the_same_output_and_file_as_upstream_etcdctl() {
    let fixture = BackupFixture::with_etcd(Tools::installed().etcd_3_7());
    fixture.run("put k v");
    let [ours, genuine] =
        [fixture.ctl.path.clone(), Tools::installed().etcdctl("3.7")].map(|path| {
            let output = fixture
                .isolated_command(path)
                .args(["snapshot", "save", "file"])
                .output()
                .expect("runs");
            assert!(output.status.success(), "{output:?}");
            let mut log = parse_json_lines(&output.stderr);
            for line in &mut log {
                line.as_object_mut().expect("an object").remove("caller");
                for varying in ["ts", "took"] {
                    line.get_mut(varying).map(Value::take);
                }
            }
            // Upstream `etcdctl` logs from two threads, so the order of its lines varies.
            log.sort_by_key(|line| line["msg"].to_string());
            let file = fs::metadata(fixture.path("file")).expect("the file exists");
            (output.stdout, log, file.len(), file.permissions().mode())
        });
    assert_eq!(ours, genuine);
}

/// Runs `etcdctl` with a file size limit, so that writes fail as on a full disk, and checks the
/// error.
fn run_without_space(fixture: &BackupFixture, arguments: &str) {
    let mut shell = fixture.isolated_command("/bin/sh".into());
    shell.arg("-c").arg(format!("trap '' XFSZ; ulimit -f 20; exec \"$0\" {arguments}"));
    let output = shell.arg(&fixture.ctl.path).output().expect("the shell runs");
    let stderr = String::from_utf8_lossy(&output.stderr);
    let error = stderr.lines().last().unwrap_or_default();
    assert!(error.contains(".part\"") && error.contains("file too large"), "{stderr}");
    assert!(!output.status.success());
}

#[test]
fn a_failed_snapshot_save_keeps_the_old_file() {
    let mut fixture = BackupFixture::start();
    fixture.ctl.run(&["put", "k", &"x".repeat(30_000)]);
    let ctl = fixture.ctl.clone();
    let file = fixture.path("tmp/file");
    let check_fails = |arguments: &[&str], expected: &str| {
        let error = ctl.try_run(&[&["snapshot", "save"], arguments].concat()).expect_err("fails");
        assert!(error.starts_with("exit status: 5") && error.contains(expected), "{error}");
    };
    fs::write(&file, "old").expect("written");
    check_fails(&[&fixture.path("tmp")], "is not a regular file");
    check_fails(&[&fixture.path("absent/file")], "no such file or directory");
    check_fails(&[&file, "--endpoints", &ctl.endpoints[0]], "one selected node, not multiple");
    run_without_space(&fixture, "snapshot save tmp/file");
    assert_eq!(fixture.file_names("tmp"), ["file"]);

    fixture.cluster.members[0].pause();
    check_fails(&[&file, "--command-timeout=50ms"], "context deadline exceeded");
    for (signal, names) in [(Signal::TERM, 1), (Signal::KILL, 2)] {
        let mut waiting = ctl.spawn(&["snapshot", "save", &file, "--command-timeout=1h"]);
        waiting.wait_for_line("created temporary db file", WAIT_MAX).expect("it begins");
        check_fails(&[&file], "another process is writing this file");
        waiting.signal(signal);
        assert!(!waiting.wait(WAIT_MAX).expect("it exits").success());
        assert_eq!(fixture.file_names("tmp").len(), names);
    }
    assert_eq!(fs::read(&file).expect("read"), b"old");

    fixture.cluster.members[0].resume();
    ctl.run(&["snapshot", "save", &file]);
    assert_eq!(fixture.file_names("tmp"), ["file"]);
    fixture.restart_from(&file);
    assert_eq!(fixture.run("get k --keys-only").trim(), "k");
}

#[test]
fn errors_name_the_damaged_file_and_leave_no_temporary_files() {
    let fixture = BackupFixture::start();
    for kind in ["first", "changes"] {
        fixture.ctl.run(&["put", "k", &"x".repeat(30_000)]);
        run_without_space(&fixture, "backup save backups");
        fixture.save(kind);
    }
    run_without_space(&fixture, "backup restore backups tmp/out");
    let mut names = fixture.file_names("backups");
    names.retain(|name| name.contains('/') && !name.ends_with(".open"));
    assert_eq!(names.len(), 4, "{names:?}");
    for name in &names {
        let path = fixture.path(&format!("backups/{name}"));
        let good = fs::read(&path).expect("read");
        let mut flipped = good.clone();
        flipped[good.len() / 2] ^= 1;
        for bad in [&flipped[..], &good[..good.len() - 1], b"", b"foreign"] {
            fs::write(&path, bad).expect("written");
            fixture.check_fails("restore tmp/out", name);
        }
        fs::write(&path, good).expect("written");
    }

    fixture.backup("restore out");
    fixture.check_fails("restore out", "\"out\" exists");
    let first = manifest_path(fixture.path("backups"), 1).expect("it is saved");
    fs::write(&first, r#"{"format":6}"#).expect("written");
    fixture.check_fails("list", "it has format 6");
    fixture.check_fails("verify", "it has format 6");
    fs::remove_file(first).expect("removed");
    fixture.save("chain_incomplete");
    fixture.verify("");
}

#[test]
fn a_slow_backup_is_timestamped_when_its_data_was_captured() {
    let mut fixture = BackupFixture::start();
    let release = Arc::new(Once::new());
    put_megabytes(&fixture.cluster.members[0], 0..8);
    fixture.ctl.endpoints =
        vec![stall_responses(&fixture.cluster.endpoints()[0], 4 << 20, &release)];
    let mut saving = Process::spawn(&mut fixture.command("save"), None);
    wait_for_download(&fixture);
    let during = succeed(Command::new("date").args(["--utc", "+%FT%T.%NZ"]));
    release.call_once(|| ());
    assert!(saving.wait(WAIT_MAX).expect("it exits").success(), "{}", saving.tail(5));
    let saved = fixture.backup("list")[0]["time"].as_str().map(str::parse::<jiff::Timestamp>);
    assert!(saved.unwrap().unwrap() <= during.trim().parse().unwrap());
}

fn wait_for_download(fixture: &BackupFixture) {
    harness::until("the download has begun", || {
        let files = fs::read_dir(fixture.path("backups")).into_iter().flatten().flatten();
        files.filter_map(|file| file.metadata().ok()).any(|metadata| metadata.len() > 1 << 20)
    });
}

/// Starts a TCP proxy to `url`, and returns its URL. Each connection's responses stall after
/// `bytes` bytes, until `release` has been called.
fn stall_responses(url: &str, bytes: u64, release: &Arc<Once>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let address = listener.local_addr().expect("it is bound");
    let member = url.trim_start_matches("http://").to_owned();
    let release = Arc::clone(release);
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
