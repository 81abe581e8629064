//! Tests the simulated disk through ordinary file system calls.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Write;
use std::process::Command;
use std::{env, thread};

use harness::{Process, WAIT_MAX, until};

use super::*;
use crate::{KEEP_NAMES, KILL_ONLY, LOSE_ALL};

fn sync(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Applies 200 different power cuts to the current state, and returns the distinct results of
/// `observe`.
fn outcomes<T: Ord>(disk: &Disk, observe: impl Fn() -> T) -> BTreeSet<T> {
    let image = disk.images().remove(0);
    (0..200).inspect(|seed| disk.load(&image, *seed)).map(|_| observe()).collect()
}

fn is_mounted(path: &Path) -> bool {
    fs::read_to_string("/proc/mounts").unwrap().contains(path.to_str().unwrap())
}

#[test]
fn a_file_is_durable_only_after_syncing_it_and_its_directory() {
    let disk = Disk::temporary();
    let file = disk.path().join("file");
    disk.record();
    fs::write(&file, "text").unwrap();
    sync(&file).and_then(|()| sync(disk.path())).unwrap();
    let expected = [[None, Some("")], [None, Some("text")], [Some("text"); 2]];
    let images = disk.images();
    assert_eq!(images.len(), expected.len());
    for (image, expected) in images.iter().zip(expected) {
        for (seed, expected) in [LOSE_ALL, KEEP_NAMES].into_iter().zip(expected) {
            disk.load(image, seed);
            assert_eq!(fs::read_to_string(&file).ok().as_deref(), expected, "{image}");
        }
    }
    disk.load(&images[0], KILL_ONLY);
    assert_eq!(fs::read(&file).unwrap(), b"text");
    disk.crash(LOSE_ALL, || disk.write_back());
    assert!(!file.exists());
}

#[test]
fn unsynced_sectors_survive_in_any_combination() {
    let disk = Disk::temporary();
    let file = disk.path().join("file");
    fs::write(&file, [1; 512]).unwrap();
    disk.write_back();
    File::options().append(true).open(&file).unwrap().write_all(&[2; 1024]).unwrap();
    let found = outcomes(&disk, || fs::read(&file).unwrap());
    let sectors: [&[u8]; _] = [&[1], &[1, 0, 0], &[1, 0, 2], &[1, 2, 0], &[1, 2, 2]];
    let bytes = |sectors: &[u8]| sectors.iter().flat_map(|byte| [*byte; 512]).collect();
    assert!(found == sectors.map(bytes).into());
}

#[test]
fn a_rename_is_atomic_and_precedes_the_removal_of_its_directory() {
    let disk = Disk::temporary();
    let names = ["a", "a/old", "new", "other"];
    let [dir, old, new, other] = names.map(|name| disk.path().join(name));
    fs::create_dir(&dir).and_then(|()| fs::write(&old, "")).unwrap();
    disk.write_back();
    fs::rename(old, new).and_then(|()| fs::remove_dir(dir)).unwrap();
    fs::write(other, "").unwrap();
    let exists = |name: &&str| disk.path().join(name).exists();
    let found = outcomes(&disk, || Vec::from_iter(names.into_iter().filter(exists)).join(" "));
    let expected = ["a a/old", "a a/old other", "a new", "a new other", "new", "new other"];
    assert_eq!(Vec::from_iter(found), expected);
}

#[test]
fn a_scheduled_power_cut_fails_the_sync_and_invalidates_open_files() {
    let disk = Disk::temporary();
    let path = disk.path().join("file");
    let mut file = File::create(&path).unwrap();
    disk.write_back();
    disk.cut_power_at_sync(3, LOSE_ALL);
    let mut append = || file.write_all(b"x").and_then(|()| file.sync_data()).is_ok();
    assert_eq!([append(), append(), append(), disk.is_on()], [true, true, false, false]);
    disk.power_on();
    assert!(!append());
    assert_eq!(fs::read(path).unwrap(), b"xx");
}

#[test]
fn failing_and_full_disks_recover() {
    let disk = Disk::temporary();
    let file = disk.path().join("file");
    disk.fail(IoCalls::Syncs);
    assert!(fs::write(&file, "").is_ok() && sync(&file).is_err());
    disk.fail(IoCalls::Writes);
    assert!(fs::read(&file).is_ok() && fs::write(&file, "x").is_err());
    disk.resume();
    disk.set_capacity(1 << 20);
    disk.fill(4096);
    let space = rustix::fs::statvfs(&file).unwrap();
    assert_eq!((space.f_blocks, space.f_bavail, space.f_frsize), (256, 1, 4096));
    assert_eq!(fs::write(&file, [1; 4097]).unwrap_err().kind(), io::ErrorKind::StorageFull);
    disk.unfill();
    fs::write(&file, [1; 4097]).unwrap();
}

#[test]
fn a_stalled_call_waits_until_the_disk_resumes_or_its_process_is_killed() {
    let disk = Disk::temporary();
    let start = |name| {
        let path = disk.path().join(name);
        fs::write(&path, "").unwrap();
        Process::spawn(Command::new("sync").arg(path), None)
    };
    disk.stall(IoCalls::Syncs);
    let [mut killed, resumed] = ["a", "b"].map(start);
    until("both syncs wait", || disk.stalled_calls() == 2);
    killed.kill();
    disk.resume();
    assert_eq!((resumed.wait_for_exit(), disk.syncs()), (Some(0), 1));
}

#[test]
fn a_mount_ends_when_the_disk_is_dropped_or_its_process_is_killed() {
    /// The test runs itself as a child process, and passes the mount point in this environment
    /// variable.
    const CHILD: &str = "ETCDD_POWERCUT_CHILD";
    if let Some(path) = env::var_os(CHILD) {
        let disk = Disk::mount(path.as_ref()).unwrap();
        disk.stall(IoCalls::Syncs);
        let syncing = thread::spawn(move || sync(path.as_ref()));
        until("the sync waits", || disk.stalled_calls() == 1);
        println!("stalled");
        panic!("the sync has ended with {:?}", syncing.join());
    }
    let disk = Disk::temporary();
    let path = disk.path().to_owned();
    let _open = File::create(disk.path().join("file")).unwrap();
    drop(disk);
    assert!(!is_mounted(&path) && !path.exists());

    let dir = TempDir::new().unwrap();
    let mut test = Command::new(env::current_exe().unwrap());
    test.args(["a_mount_ends", "--nocapture"]).env(CHILD, dir.path());
    let mut child = Process::spawn(&mut test, None);
    child.wait_for_line("stalled", WAIT_MAX).unwrap();
    assert!(is_mounted(dir.path()));
    child.kill();
    until("the mount ends", || !is_mounted(dir.path()));
}
