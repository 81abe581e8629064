//! Tests how `OsFiles` handles system calls that are interrupted or not supported, and how it
//! frees removed files.

use std::path::Path;
use std::{fs, io};

use nix::errno::Errno;

use super::{ALLOCATE_ATTEMPTS_MAX, Files, FsyncMode, OsFiles, rewards_zeros, try_allocate};

/// Runs an allocation whose system calls return `results` in a cycle. Returns its result and the
/// number of calls.
fn allocate_with(results: &[nix::Result<()>]) -> (io::Result<bool>, usize) {
    let mut remaining = results.iter().cycle();
    let mut calls = 0;
    let allocated = try_allocate(|| {
        calls += 1;
        *remaining.next().expect("`results` is not empty")
    });
    (allocated, calls)
}

#[test]
fn an_interrupted_fallocate_is_retried() {
    let interrupted = Err(Errno::EINTR);
    assert!(matches!(allocate_with(&[interrupted, interrupted, Ok(())]), (Ok(true), 3)));
    assert!(matches!(allocate_with(&[interrupted]), (Ok(false), ALLOCATE_ATTEMPTS_MAX)));
}

#[test]
fn an_unsupported_fallocate_is_skipped_but_a_full_disk_is_an_error() {
    for error in [Errno::EINVAL, Errno::ENOSYS, Errno::EOPNOTSUPP] {
        assert!(matches!(allocate_with(&[Err(error)]), (Ok(false), 1)), "{error}");
    }
    let (result, _) = allocate_with(&[Err(Errno::ENOSPC)]);
    assert_eq!(result.expect_err("the disk is full").kind(), io::ErrorKind::StorageFull);
}

#[test]
fn an_unsupported_directory_fsync_is_not_an_error() {
    // Linux returns `EINVAL` for directories in `/proc`.
    let synced = OsFiles { syncs: FsyncMode::Real }.sync_dir(Path::new("/proc"));
    assert!(synced.is_ok(), "{synced:?}");
    assert!(OsFiles { syncs: FsyncMode::Real }.sync_dir(Path::new("/nowhere")).is_err());
}

#[test]
fn only_a_removed_file_without_another_link_is_truncated_when_it_is_dropped() -> io::Result<()> {
    const BYTES: u64 = 1 << 20;
    let dir = tempfile::tempdir()?;
    let files = OsFiles { syncs: FsyncMode::Skipped };
    let [linked, sole] = ["linked", "sole"].map(|name| {
        let path = dir.path().join(name);
        let file = files.create(&path)?;
        file.set_length(BYTES)?;
        if name == "linked" {
            fs::hard_link(&path, dir.path().join("backup"))?;
        }
        let observer = fs::File::open(&path)?;
        file.prepare_removal();
        files.remove(&path).map(|()| observer)
    });
    // On a nearly full disk, files are freed at once instead.
    let disk = nix::sys::statvfs::statvfs(dir.path())?;
    let is_gradual = disk.blocks_available() * disk.fragment_size() >= 2 << 30;
    let sole = sole?;
    let expected = if is_gradual { 0 } else { BYTES };
    harness::eventually(harness::WAIT_MAX, "the truncation", || {
        let length = sole.metadata().expect("the file is open").len();
        if length == expected { Ok(()) } else { Err(length) }
    });
    assert_eq!(linked?.metadata()?.len(), BYTES);
    Ok(())
}

#[test]
fn no_zeros_are_written_on_a_copy_on_write_or_nearly_full_file_system() {
    use nix::sys::statfs::{BTRFS_SUPER_MAGIC, EXT4_SUPER_MAGIC};

    assert!(rewards_zeros(EXT4_SUPER_MAGIC.0.into(), 1 << 30));
    assert!(!rewards_zeros(EXT4_SUPER_MAGIC.0.into(), 32 << 20));
    assert!(!rewards_zeros(BTRFS_SUPER_MAGIC.0.into(), 1 << 30));
    // On a 32-bit machine, this type is negative.
    assert!(!rewards_zeros(0x9123_683e_u32.cast_signed().into(), 1 << 30));
}
